//! Reads from the certificate of a connecting peer what shows which member it is.

use dqlited_raft::environment::PeerCertificate;
use rustls::pki_types::CertificateDer;

use crate::tls::certificate::{Certificate, Purpose};

/// Reads a certificate. One that cannot be read names no host, so it belongs to no member.
pub(super) fn read(certificate: Option<&CertificateDer<'_>>) -> PeerCertificate {
    let Some(certificate) = certificate.and_then(|der| Certificate::parse(der).ok()) else {
        return PeerCertificate::default();
    };
    PeerCertificate {
        hosts: certificate.hosts(),
        is_for_servers: certificate.allows(Purpose::Server),
        public_key: certificate.public_key().to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, KeyPair};

    use super::*;

    fn issued(names: &[&str], usages: &[ExtendedKeyUsagePurpose]) -> PeerCertificate {
        let names: Vec<String> = names.iter().map(|name| name.to_string()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.extended_key_usages = usages.to_vec();
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        read(Some(certificate.der()))
    }

    #[test]
    fn names_addresses_and_usages_are_read() {
        use ExtendedKeyUsagePurpose::{Any, ClientAuth, ServerAuth};
        let names = ["node-1.example", "127.0.0.1", "::1"];
        assert_eq!(issued(&names, &[]).hosts, names);
        for (usages, is_for_servers) in [
            (&[][..], true),
            (&[ClientAuth, ServerAuth][..], true),
            (&[Any][..], true),
            (&[ClientAuth][..], false),
        ] {
            assert_eq!(issued(&names, usages).is_for_servers, is_for_servers, "{usages:?}");
        }
    }

    #[test]
    fn what_is_no_certificate_names_nobody() {
        assert_eq!(read(None), PeerCertificate::default());
        assert_eq!(read(Some(&CertificateDer::from(vec![1, 2, 3]))), PeerCertificate::default());
        assert!(issued(&[], &[]).hosts.is_empty());
    }
}
