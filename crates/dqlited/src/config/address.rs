//! `--address`: one setting from which a member's URLs, its name and the paths of its certificates follow.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::path::Path;
use std::str::FromStr;

use dqlited_raft::program_files::TLS_FOLDER;
use rustls::pki_types::ServerName;

use crate::failure::Failure;
use crate::settings::{Settings, Source};
use crate::{names, urls};

/// The member's private key, in the folder `tls` of the data directory.
pub const KEY_FILE: &str = "member.key";
/// The member's certificate chain, in that folder.
pub const CERTIFICATE_FILE: &str = "member.crt";
/// The trusted generations of the cluster's CA, in that folder.
pub const CA_FILE: &str = "ca.crt";

/// Settings that cannot be combined with `--address`.
pub const REPLACES: [&str; 6] = [
    "initial-advertise-peer-urls",
    "initial-cluster",
    "initial-cluster-state",
    "peer-cert-file",
    "peer-key-file",
    "peer-trusted-ca-file",
];

const PEER_PORT: u16 = 2380;

/// The host and the peer port of a member. Its client port is the one below.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort {
    /// A name in lower case, or an IP address without brackets.
    pub host: String,
    /// At least 2.
    pub port: u16,
}

impl HostPort {
    /// Parses `HOST`, `HOST:PORT`, `IPV6`, `[IPV6]` or `[IPV6]:PORT`.
    fn parse(text: &str, default_port: u16) -> Result<HostPort, String> {
        let invalid = || format!("{text:?} is not an address, expected HOST or HOST:PORT");
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        let (host, port) = match urls::host_port(text) {
            Ok(urls::Address::Tcp(host, port)) => (host, port),
            _ => (bare.to_string(), default_port),
        };
        if port < 2 || ServerName::try_from(host.as_str()).is_err() {
            return Err(invalid());
        }
        // One spelling for each address, so that a taken one is recognised.
        let host = host
            .parse()
            .map_or_else(|_| host.trim_end_matches('.').to_lowercase(), |ip: IpAddr| ip.to_string());
        Ok(HostPort { host, port })
    }

    /// The URL for other members.
    pub fn peer_url(&self) -> String {
        format!("https://{self}")
    }

    fn client_url(&self, scheme: &str) -> String {
        format!("{scheme}://{}", HostPort { host: self.host.clone(), port: self.port - 1 })
    }

    /// Its IP address, if that is known without a lookup.
    pub fn ip(&self) -> Option<IpAddr> {
        if self.host == "localhost" { Some(Ipv4Addr::LOCALHOST.into()) } else { self.host.parse().ok() }
    }
}

impl FromStr for HostPort {
    type Err = String;

    /// Parses an address to which others can connect.
    fn from_str(text: &str) -> Result<HostPort, String> {
        let address = HostPort::parse(text, PEER_PORT)?;
        if address.ip().is_some_and(|ip| ip.is_unspecified()) {
            return Err(format!(
                "others cannot connect to {text:?}, expected a name or an IP address of the machine"
            ));
        }
        Ok(address)
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HostPort { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// Reads `--address`, and fills in the settings that follow from it.
pub fn derive(settings: &mut Settings) -> Result<Option<HostPort>, Failure> {
    let Some(text) = settings.optional("address") else {
        return match settings.is_given("listen-address") {
            true => Err(settings.error("listen-address", "requires --address")),
            false => Ok(None),
        };
    };
    let address: HostPort = text.parse().map_err(|error: String| settings.error("address", error))?;
    if let Some(name) = REPLACES.into_iter().find(|name| settings.is_given(name)) {
        let failure = settings.error(name, format!("cannot be combined with {}", settings.label("address")));
        return Err(failure
            .hint("leave it out: this cluster makes its own certificates, and grows by `dqlited join`"));
    }
    let mut derived = derived_urls(&address, &listen_address(settings, &address)?);
    let file = |name| Path::new(settings.text("data-dir")).join(TLS_FOLDER).join(name).display().to_string();
    if !settings.is_given("cert-file") && !settings.is_given("key-file") {
        derived.extend([("cert-file", file(CERTIFICATE_FILE)), ("key-file", file(KEY_FILE))]);
    }
    derived.extend([("trusted-ca-file", file(CA_FILE)), ("name", host_name())]);
    for (name, text) in derived {
        settings.fall_back(name, text, Source::Address)?;
    }
    names::check(settings.text("name")).map_err(|error| settings.error("name", error))?;
    Ok(Some(address))
}

fn derived_urls(address: &HostPort, listen: &HostPort) -> Vec<(&'static str, String)> {
    let loopback = HostPort { host: Ipv4Addr::LOCALHOST.to_string(), port: listen.port };
    let plain = loopback.client_url("http");
    let (listen_client, advertise_client) = match listen.ip() == loopback.ip() {
        true => (plain.clone(), plain),
        false => (format!("{plain},{}", listen.client_url("https")), address.client_url("https")),
    };
    vec![
        ("listen-peer-urls", listen.peer_url()),
        ("initial-advertise-peer-urls", address.peer_url()),
        ("listen-client-urls", listen_client),
        ("advertise-client-urls", advertise_client),
    ]
}

/// A name may resolve differently here than elsewhere, and a cloud machine may not have its public address on an
/// interface. Both listen on all addresses.
fn listen_address(settings: &Settings, address: &HostPort) -> Result<HostPort, Failure> {
    if let Some(text) = settings.optional("listen-address") {
        let given = HostPort::parse(&text, address.port).ok().filter(|given| given.ip().is_some());
        return given
            .ok_or_else(|| settings.error("listen-address", format!("{text:?} is not IP or IP:PORT")));
    }
    let mut choices = address.ip().into_iter().chain([Ipv6Addr::UNSPECIFIED.into()]);
    let ip = choices.find(|ip| UdpSocket::bind((*ip, 0)).is_ok()).unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    Ok(HostPort { host: ip.to_string(), port: address.port })
}

/// The name of this machine without its domain. Empty if it is unknown.
fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.trim().split('.').next().unwrap_or_default().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_ip_addresses_are_read_with_or_without_a_port() {
        for (text, expected) in [
            ("Do1.Example.com.", "do1.example.com:2380"),
            ("192.0.2.1:99", "192.0.2.1:99"),
            ("0:0::1", "[::1]:2380"),
            ("[::1]", "[::1]:2380"),
            ("[::1]:99", "[::1]:99"),
        ] {
            assert_eq!(text.parse::<HostPort>().unwrap().to_string(), expected);
        }
        for text in ["", "a b", "https://a", "a:", "a:1", "a:70000", "0.0.0.0", "::", "a,b", "1.2.3.400"] {
            assert!(text.parse::<HostPort>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_member_may_listen_elsewhere_than_it_is_reached() {
        let flags = vec![("address", "a.example:3000".into()), ("listen-address", "192.0.2.1:4000".into())];
        let mut settings = Settings::read(flags, []).unwrap();
        derive(&mut settings).unwrap();
        assert_eq!(settings.text("listen-peer-urls"), "https://192.0.2.1:4000");
        assert_eq!(settings.text("listen-client-urls"), "http://127.0.0.1:3999,https://192.0.2.1:3999");
        assert_eq!(settings.text("advertise-client-urls"), "https://a.example:2999");
    }
}
