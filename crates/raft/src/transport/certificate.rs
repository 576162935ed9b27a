//! What a caller's TLS certificate must show: that it belongs to a server, and to the member that the caller
//! says it is.
//!
//! Other certificates of the same CA prove less. That of kube-apiserver, for example, is for clients only.

use std::net::IpAddr;

use crate::environment::PeerCertificate;

/// Why a certificate does not prove who calls.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unproven {
    #[error(
        "the certificate is for clients only: that of a member must be valid for servers too (extended key usage serverAuth, \
         or none)"
    )]
    ClientOnly,
    #[error("the certificate names {}, but must name {}", list(found), list(expected))]
    OtherHost { found: Vec<String>, expected: Vec<String> },
    #[error("the certificate does not have the key that is registered for this member")]
    OtherKey,
}

fn list(hosts: &[String]) -> String {
    if hosts.is_empty() { "no host (subject alternative name)".to_string() } else { hosts.join(" or ") }
}

/// Checks that a certificate belongs to the member with these peer URLs: it names the host of one of them.
/// Other members check the same when they connect to that URL, so a certificate that works in one direction
/// works in the other.
pub(crate) fn check(certificate: &PeerCertificate, peer_urls: &[String]) -> Result<(), Unproven> {
    if !certificate.is_for_servers {
        return Err(Unproven::ClientOnly);
    }
    let expected: Vec<String> = peer_urls.iter().filter_map(|url| host(url)).collect();
    let names = |host: &String| certificate.hosts.iter().any(|name| is_same_host(name, host));
    if expected.iter().any(names) {
        return Ok(());
    }
    Err(Unproven::OtherHost { found: certificate.hosts.clone(), expected })
}

/// Checks that a certificate has a member's registered key. In a cluster with its own CA, names prove nothing: every
/// machine that has ever been a member can sign them.
pub(crate) fn check_key(certificate: &PeerCertificate, registered: &[u8]) -> Result<(), Unproven> {
    if !registered.is_empty() && certificate.public_key == registered {
        Ok(())
    } else {
        Err(Unproven::OtherKey)
    }
}

fn host(url: &str) -> Option<String> {
    let url: http::Uri = url.parse().ok()?;
    Some(url.host()?.trim_matches(['[', ']']).to_string())
}

/// Whether a name in a certificate covers a host. As usual, `*` stands for one label.
fn is_same_host(name: &str, host: &str) -> bool {
    if let Ok(address) = host.parse::<IpAddr>() {
        return name.parse() == Ok(address);
    }
    let (name, host) = (name.trim_end_matches('.'), host.trim_end_matches('.'));
    match (name.strip_prefix("*."), host.split_once('.')) {
        (Some(parent), Some((_label, of_host))) => parent.eq_ignore_ascii_case(of_host),
        _ => name.eq_ignore_ascii_case(host),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_names(names: &[&str], urls: &[&str]) -> Result<(), Unproven> {
        let hosts = names.iter().map(|name| name.to_string()).collect();
        let urls: Vec<String> = urls.iter().map(|url| url.to_string()).collect();
        check(&PeerCertificate { hosts, is_for_servers: true, public_key: Vec::new() }, &urls)
    }

    #[test]
    fn a_certificate_proves_a_member_if_it_names_a_host_of_its_peer_urls() {
        for (names, urls, is_proof) in [
            (&["a.example"][..], &["https://a.example:2380"][..], true),
            (&["A.Example."], &["https://a.example:2380"], true),
            (&["b.example", "a.example"], &["https://10.0.0.1:2380", "https://a.example:2380"], true),
            (&["b.example"], &["https://a.example:2380"], false),
            (&["a.example"], &["https://example:2380"], false),
            (&["*.example"], &["https://a.example:2380"], true),
            (&["*.example"], &["https://a.b.example:2380"], false),
            (&["*.example"], &["https://example:2380"], false),
            (&["127.0.0.1", "localhost"], &["https://127.0.0.1:2380"], true),
            (&["127.0.0.1"], &["https://localhost:2380"], false),
            (&["0:0:0:0:0:0:0:1"], &["https://[::1]:2380"], true),
            (&["*.0.0.1"], &["https://10.0.0.1:2380"], false),
            (&[], &["https://a.example:2380"], false),
            (&["a.example"], &[], false),
            (&["a.example"], &["no URL"], false),
        ] {
            assert_eq!(check_names(names, urls).is_ok(), is_proof, "{names:?} for {urls:?}");
        }
    }

    #[test]
    fn a_refusal_says_what_the_certificate_names_and_what_it_should_name() {
        let urls = &["https://a.example:2380", "https://10.0.0.1:2380"];
        let error = check_names(&["b.example", "c.example"], urls).unwrap_err().to_string();
        let expected = "the certificate names b.example or c.example, but must name a.example or 10.0.0.1";
        assert_eq!(error, expected);
        let error = check_names(&[], urls).unwrap_err().to_string();
        assert!(error.starts_with("the certificate names no host"), "{error}");
    }

    #[test]
    fn a_certificate_for_clients_proves_no_member() {
        let certificate = PeerCertificate {
            hosts: vec!["a.example".to_string()],
            is_for_servers: false,
            public_key: Vec::new(),
        };
        assert_eq!(check(&certificate, &["https://a.example:2380".to_string()]), Err(Unproven::ClientOnly));
    }
}
