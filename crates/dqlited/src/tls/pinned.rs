//! TLS on the peer port of a cluster with its own CA, where keys count and names do not (docs/decisions/0017-own-ca.md).
//!
//! The handshake proves only that each side has the key of its certificate. [`Connector::connect`] then checks the
//! server, and the peer service checks the caller against the member list.

use std::io;
use std::sync::Arc;

use dqlited_credentials::{Fingerprint, enrolment};
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme,
};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::certificate::{Certificate, Purpose};
use super::own::OwnCertificates;
use super::trust::Trust;

/// The name of the members' protocol in the handshake.
pub const MEMBER_PROTOCOL: &[u8] = b"h2";

/// Who must answer a connection.
#[derive(Clone, Copy, Debug)]
pub enum Expected<'a> {
    /// The member with this key.
    Key(&'a [u8]),
    /// Any server that this member's CA has signed. For a new member, which has no member list yet.
    OwnAuthority,
    /// Any server that the CA in a join token has signed.
    Authority(Fingerprint),
}

/// Accepts members and joining machines.
pub fn acceptor(own: &Arc<OwnCertificates>) -> TlsAcceptor {
    let mut config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_protocol_versions(&[&TLS13])
        .expect("the provider has TLS 1.3")
        .with_client_cert_verifier(AnyKey::new())
        .with_cert_resolver(own.clone());
    config.alpn_protocols = vec![MEMBER_PROTOCOL.to_vec(), enrolment::PROTOCOL.to_vec()];
    config.send_tls13_tickets = 0;
    Arc::new(config).into()
}

/// Connects to peer ports.
#[derive(Clone)]
pub struct Connector {
    tls: TlsConnector,
    own: Arc<OwnCertificates>,
}

impl Connector {
    /// A connector for this protocol, which presents the member's own certificate.
    pub fn new(own: &Arc<OwnCertificates>, protocol: &[u8]) -> Connector {
        let mut config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_protocol_versions(&[&TLS13])
            .expect("the provider has TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(AnyKey::new())
            .with_client_cert_resolver(own.clone());
        config.alpn_protocols = vec![protocol.to_vec()];
        config.resumption = Resumption::disabled();
        Connector { tls: Arc::new(config).into(), own: own.clone() }
    }

    /// Runs the handshake. Fails with [`io::ErrorKind::PermissionDenied`] if somebody else than expected answers.
    pub async fn connect(
        &self,
        stream: TcpStream,
        expected: Expected<'_>,
    ) -> io::Result<TlsStream<TcpStream>> {
        let stream = self.tls.connect(stream.peer_addr()?.ip().into(), stream).await?;
        match self.is_expected(stream.get_ref().1.peer_certificates().unwrap_or_default(), expected) {
            true => Ok(stream),
            false => Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "another machine answers at this address",
            )),
        }
    }

    fn is_expected(&self, chain: &[CertificateDer<'static>], expected: Expected<'_>) -> bool {
        let [last, others @ ..] = chain else { return false };
        let Ok(certificate) = Certificate::parse(last) else { return false };
        // Not by this machine's clock: if that is wrong, the cluster says so in a clearer message.
        let has_signed =
            |trust: &Trust| trust.check(last, others, certificate.validity().0, Purpose::Server).is_ok();
        match expected {
            Expected::Key(key) => certificate.public_key() == key,
            // The certificate of a machine whose join has failed.
            _ if certificate.hosts().is_empty() => false,
            Expected::OwnAuthority => has_signed(&self.own.current().trust),
            Expected::Authority(pin) => {
                let pinned = others.iter().filter(|der| has_fingerprint(der, pin)).cloned().collect();
                Trust::new(pinned, &aws_lc_rs::default_provider()).is_ok_and(|trust| has_signed(&trust))
            }
        }
    }
}

/// Whether the key of a certificate in DER has this fingerprint.
pub fn has_fingerprint(der: &[u8], pin: Fingerprint) -> bool {
    Certificate::parse(der).is_ok_and(|certificate| Fingerprint::of(certificate.public_key()) == pin)
}

/// Accepts every well-formed certificate whose key has signed the handshake.
#[derive(Debug)]
struct AnyKey(WebPkiSupportedAlgorithms);

impl AnyKey {
    fn new() -> Arc<AnyKey> {
        Arc::new(AnyKey(aws_lc_rs::default_provider().signature_verification_algorithms))
    }
}

impl ClientCertVerifier for AnyKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        last: &CertificateDer<'_>,
        _others: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Certificate::parse(last).map_err(|_| CertificateError::BadEncoding)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

impl ServerCertVerifier for AnyKey {
    fn verify_server_cert(
        &self,
        _last: &CertificateDer<'_>,
        _others: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

#[cfg(test)]
mod tests {
    use dqlited_credentials::{Certificates, Credentials, OldAuthorities, PrivateKey, Subject, TokenRecord};

    use super::*;

    #[test]
    fn only_a_server_that_the_pinned_ca_has_signed_gets_the_token() {
        let [mut cluster, mut foreign] = [Credentials::default(), Credentials::default()];
        cluster.renew_authority(OldAuthorities::Trust, 0).unwrap();
        foreign.renew_authority(OldAuthorities::Trust, 0).unwrap();
        let pin = cluster.add_token(String::new(), TokenRecord::default(), 0).unwrap().0.pin;
        let folder = tempfile::tempdir().unwrap();
        let connector = Connector::new(&OwnCertificates::load(folder.path()).unwrap(), enrolment::PROTOCOL);
        let (key, public) = (PrivateKey::generate(), cluster.trusted(0));
        let is_accepted = |signer: &Credentials, subject, expected| {
            let Certificates { chain, trusted } = signer.issue(subject, key.public_key(), 0).unwrap();
            // Anybody can present the certificate of the pinned CA.
            let presented = [chain, trusted, public.clone()].concat();
            connector.is_expected(&Vec::from_iter(presented.into_iter().map(Into::into)), expected)
        };
        let member = Subject::Member { name: "a", hosts: &["a.example".into()] };
        assert!(is_accepted(&cluster, member, Expected::Authority(pin)));
        assert!(!is_accepted(&cluster, Subject::Client("a"), Expected::Authority(pin)));
        assert!(!is_accepted(&cluster, Subject::Joining("a"), Expected::Authority(pin)));
        assert!(!is_accepted(&foreign, member, Expected::Authority(pin)));
        assert!(!is_accepted(&cluster, member, Expected::Key(b"of another member")));
        cluster.renew_authority(OldAuthorities::Trust, 0).unwrap();
        assert!(is_accepted(&cluster, member, Expected::Authority(pin)));
    }
}
