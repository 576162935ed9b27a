//! The settings of clusters with several members: the initial members, peer connections, heartbeats and
//! elections.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use dqlited_raft::{InitialMember, Timing, is_initialised};

use super::{NamedFile, Notices, TlsFiles, strings, timers};
use crate::failure::Failure;
use crate::names;
use crate::settings::{Settings, Source};
use crate::urls::{self, Url};

const INITIAL_CLUSTER: &str = "initial-cluster";
const SAME_URLS: &str =
    "--initial-cluster and --initial-advertise-peer-urls must list the same URLs for this member";

/// If one of these settings differs from its default, this member accepts peer connections, even if it is
/// still the only member.
const OPENS_PEER_LISTENER: [&str; 3] = ["listen-peer-urls", "initial-advertise-peer-urls", INITIAL_CLUSTER];
/// Settings without effect if there are no peer connections.
const NEEDS_PEERS: [&str; 5] = [
    "peer-cert-file",
    "peer-client-cert-auth",
    "peer-key-file",
    "peer-trusted-ca-file",
    "heartbeat-interval",
];
/// Restrictions of peer connections, not supported yet. An error, because ignoring them would accept peers
/// that they exclude.
const NOT_SUPPORTED: [&str; 6] = [
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "peer-crl-file",
    "peer-auto-tls",
    "peer-client-cert-file",
    "peer-client-key-file",
];

/// The other members and the connections to them.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// `--initial-cluster`: all members of a new cluster, or members that can admit this one to a running
    /// cluster. Empty if this is the only member.
    pub members: Vec<InitialMember>,
    /// Whether `--initial-cluster-state` is `existing`: this member joins a running cluster.
    pub joins: bool,
    /// `--listen-peer-urls`. Empty if this member accepts no peer connections.
    pub listen_peer: Vec<Url>,
    /// TLS of peer connections, unless the cluster has its own CA.
    pub tls: Option<TlsFiles>,
    /// The address from which this member connects to others. `None` leaves it to the operating system.
    pub local_address: Option<IpAddr>,
    /// Heartbeat interval and election timeout.
    pub timing: Timing,
    /// `--site`.
    pub site: String,
    /// `--voters`; 0 if it is not set.
    pub voters_max: u32,
}

impl Cluster {
    /// Whether no other member is configured.
    pub fn is_alone(&self) -> bool {
        !self.joins && self.members.len() < 2
    }

    /// The peer URLs without TLS that other machines can use. The peer port of a single member needs
    /// protection too: anyone who can connect to it could join the cluster or impersonate a member.
    pub fn open_urls(&self) -> impl Iterator<Item = &Url> {
        self.listen_peer.iter().filter(|url| !url.is_secure && !url.is_local())
    }

    /// Parses and checks these settings.
    pub fn read(
        settings: &Settings,
        name: &str,
        listen_peer: Vec<Url>,
        advertise_peer: &[Url],
        notices: &mut Notices,
    ) -> Result<Cluster, Failure> {
        // Like in etcd, a member that belongs to a cluster uses its data directory and not --initial-cluster.
        let has_started = is_initialised(Path::new(settings.text("data-dir")));
        let members = match initial_cluster(settings, name, advertise_peer) {
            Err(failure) if has_started => {
                let text = format!("{} (ignored: this member already belongs to a cluster)", failure.text);
                notices.infos.push(text);
                Vec::new()
            }
            members => members?,
        };
        let (site, voters_max) = (site(settings)?, settings.optional("voters"));
        let voters_max = voters_max.map_or(0, |text| text.parse().expect("one of the values in the table"));
        let (heartbeat_interval, election_timeout) = timers(settings)?;
        let timing = Timing { client_election_timeout: election_timeout, ..Timing::default() };
        let joins = settings.text("initial-cluster-state") == "existing";
        let has_listened = matches!(settings.source("listen-peer-urls"), Some(Source::Remembered(_)));
        if !joins && !has_listened && !OPENS_PEER_LISTENER.iter().any(|name| settings.is_changed(name)) {
            for name in NEEDS_PEERS.into_iter().filter(|name| settings.is_given(name)) {
                let label = settings.label(name);
                notices.infos.push(format!("{label}: has no effect: there are no peer connections"));
            }
            return Ok(Cluster { members, timing, site, voters_max, ..Cluster::default() });
        }
        if let Some(name) = NOT_SUPPORTED.iter().find(|name| settings.is_changed(name)) {
            return Err(settings.error(name, "not supported for peer connections yet"));
        }
        let tls = tls_files(settings, &listen_peer, if has_started { &[] } else { &members })?;
        // Users who set one of etcd's two times expect its behaviour. Without them, elections start sooner
        // than in etcd.
        let is_timed = ["heartbeat-interval", "election-timeout"].iter().any(|name| settings.is_given(name));
        let timing =
            if is_timed { Timing { heartbeat_interval, election_timeout, ..timing } } else { timing };
        let local_address = (settings.text("experimental-set-member-localaddr") == "true")
            .then(|| advertise_peer.iter().find_map(Url::ip))
            .flatten();
        Ok(Cluster { members, joins, listen_peer, tls, local_address, timing, site, voters_max })
    }
}

/// `--site`, which appears in tables and may become part of a metric.
fn site(settings: &Settings) -> Result<String, Failure> {
    let Some(site) = settings.optional("site") else { return Ok(String::new()) };
    names::check(&site).map_err(|error| settings.error("site", error))?;
    Ok(site)
}

/// Parses `--initial-cluster`. It must contain this member with the URLs that it advertises.
fn initial_cluster(
    settings: &Settings,
    name: &str,
    advertise_peer: &[Url],
) -> Result<Vec<InitialMember>, Failure> {
    let text = settings.text(INITIAL_CLUSTER);
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let error = |text: String| settings.error(INITIAL_CLUSTER, text);
    let mut members: BTreeMap<&str, Vec<Url>> = BTreeMap::new();
    for pair in text.split(',').filter(|pair| !pair.is_empty()) {
        let Some((member, url)) = pair.split_once('=') else {
            return Err(error(format!("no = in {pair:?}, expected NAME=URL")));
        };
        let url = match urls::list(url) {
            Ok(mut urls) if urls.len() == 1 => urls.remove(0),
            Ok(_) => return Err(error(format!("no URL in {pair:?}, expected NAME=URL"))),
            Err(text) => return Err(error(text)),
        };
        if members.values().flatten().any(|known| *known == url) {
            return Err(error(format!("\"{url}\" is listed twice")));
        }
        members.entry(member.trim()).or_default().push(url);
    }
    let Some(urls) = members.get(name) else {
        let names: Vec<&str> = members.keys().copied().collect();
        return Err(error(format!("no member {name:?} in the list, found {}", names.join(", ")))
            .hint("--name must be one of the names in --initial-cluster"));
    };
    let label = settings.label("initial-advertise-peer-urls");
    if let Some(url) = urls.iter().find(|url| !advertise_peer.contains(url)) {
        let advertised = strings(advertise_peer).join(",");
        return Err(error(format!("{name}={url} is missing from {label}={advertised}")).hint(SAME_URLS));
    }
    if let Some(url) = advertise_peer.iter().find(|url| !urls.contains(url)) {
        return Err(error(format!("{name}={url} is missing, but {label} contains it")).hint(SAME_URLS));
    }
    let member =
        |(name, urls): (&str, Vec<Url>)| InitialMember { name: name.to_string(), peer_urls: strings(&urls) };
    Ok(members.into_iter().map(member).collect())
}

/// The certificate files of peer connections. A member presents the same certificate as a server and as a
/// client.
fn tls_files(
    settings: &Settings,
    listen_peer: &[Url],
    members: &[InitialMember],
) -> Result<Option<TlsFiles>, Failure> {
    const NEEDED: [&str; 3] = ["peer-cert-file", "peer-key-file", "peer-trusted-ca-file"];
    let has_own_ca = settings.is_given("address");
    let is_secure = has_own_ca
        || listen_peer.iter().any(|url| url.is_secure)
        || members.iter().flat_map(|member| &member.peer_urls).any(|url| url.starts_with("https:"));
    if !is_secure {
        return match NEEDED.iter().find(|name| settings.is_given(name)) {
            Some(name) => Err(settings.error(name, "set, but no peer URL uses TLS").hint(
                "use https:// in --listen-peer-urls, --initial-advertise-peer-urls and --initial-cluster",
            )),
            None => Ok(None),
        };
    }
    if let Some(url) = listen_peer.iter().find(|url| !url.is_secure) {
        let text =
            format!("\"{url}\" does not use TLS but other peer URLs do, expected https:// in all of them");
        return Err(settings.error("listen-peer-urls", text));
    }
    if has_own_ca {
        return Ok(None);
    }
    let file = |name: &str| match settings.optional(name) {
        Some(path) => Ok(NamedFile { path: path.into(), setting: settings.label(name) }),
        None => Err(settings.error(name, "required if a peer URL begins with https://")),
    };
    let [cert, key, ca] = NEEDED.map(file);
    let (cert, key, ca) = (cert?, key?, ca?);
    // Like in etcd, a CA is enough to require certificates, even without --peer-client-cert-auth.
    Ok(Some(TlsFiles { cert, key, client_ca: Some(ca), without_tls12: false, without_tls13: false }))
}

#[cfg(test)]
mod tests;
