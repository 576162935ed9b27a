//! This member's key and the certificates of the cluster's own CA: in the data directory, and in memory for handshakes.

use std::path::{Path, PathBuf};
use std::sync::{Arc, RwLock};

use dqlited_credentials::{Certificates, LIFETIME, PrivateKey, enrolment, to_pem};
use dqlited_raft::program_files::TLS_FOLDER;
use rustls::client::ResolvesClientCert;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::certificate::{Certificate, Purpose};
use super::trust::Trust;
use crate::config::address::{CA_FILE, CERTIFICATE_FILE, KEY_FILE};
use crate::failure::Failure;
use crate::private_file;

/// The member's key, its certificate and the trusted CAs.
#[derive(Debug)]
pub struct OwnCertificates {
    folder: PathBuf,
    key: PrivateKey,
    current: RwLock<Arc<Current>>,
}

/// The certificates between two renewals.
#[derive(Debug)]
pub struct Current {
    /// The chain and the CAs.
    pub certificates: Certificates,
    own: Certificate,
    certified: Arc<CertifiedKey>,
    pub(super) trust: Trust,
}

impl Current {
    fn new(key: &PrivateKey, certificates: Certificates) -> Result<Current, String> {
        let provider = aws_lc_rs::default_provider();
        let list = |all: &[Vec<u8>]| all.iter().cloned().map(CertificateDer::from).collect();
        let own = Certificate::parse(certificates.chain.first().ok_or("no certificate")?)
            .map_err(|error| error.to_string())?;
        let key = PrivateKeyDer::Pkcs8(key.to_der().into());
        let certified = CertifiedKey::from_der(list(&certificates.chain), key, &provider)
            .map_err(|error| error.to_string())?;
        let trust = Trust::new(list(&certificates.trusted), &provider)?;
        if !certificates.trusted.is_empty() {
            trust
                .check(&certified.cert[0], &[], own.validity().0, Purpose::Server)
                .map_err(|error| error.to_string())?;
        }
        Ok(Current { certificates, own, certified: Arc::new(certified), trust })
    }

    /// When the member's certificate expires, in seconds since 1970.
    pub fn expires(&self) -> u64 {
        self.own.validity().1.as_secs()
    }

    /// Whether the certificate is valid, has a third of its time left, and fits these CAs and hosts.
    pub fn is_fresh(&self, trusted: &[Vec<u8>], hosts: &[String], now: u64) -> bool {
        let is_current = self.own.validity().0.as_secs() <= now && now + LIFETIME / 3 < self.expires();
        is_current && self.certificates.trusted == trusted && self.own.hosts() == hosts
    }
}

impl OwnCertificates {
    /// Reads the files, and writes nothing. A missing key is made. Missing or damaged certificates are replaced by a
    /// self-signed one until the next renewal, which is enough for the other members.
    pub fn load(data_dir: &Path) -> Result<Arc<OwnCertificates>, Failure> {
        let folder = data_dir.join(TLS_FOLDER);
        let key = read_or_generate_key(&folder.join(KEY_FILE))?;
        let read = |name| {
            let found = super::certificates(name, &folder.join(name)).unwrap_or_default();
            found.iter().map(|der| der.to_vec()).collect()
        };
        let current =
            Current::new(&key, Certificates { chain: read(CERTIFICATE_FILE), trusted: read(CA_FILE) })
                .or_else(|_| {
                    Current::new(&key, Certificates { chain: vec![key.self_signed()], trusted: Vec::new() })
                })
                .map_err(Failure::new)?;
        Ok(Arc::new(OwnCertificates { folder, key, current: RwLock::new(Arc::new(current)) }))
    }

    /// The member's public key.
    pub fn public_key(&self) -> &[u8] {
        self.key.public_key()
    }

    /// The certificates that handshakes use now.
    pub fn current(&self) -> Arc<Current> {
        self.current.read().expect("no holder of this lock panics").clone()
    }

    /// Whether this is one of the files whose contents are kept here.
    pub fn has_file(&self, path: &Path) -> bool {
        [CERTIFICATE_FILE, CA_FILE].iter().any(|name| self.folder.join(name) == path)
    }

    /// Writes the key. This must happen before the cluster learns of it.
    pub fn save_key(&self) -> Result<(), Failure> {
        private_file::write(&self.folder.join(KEY_FILE), &self.key.to_pem())
    }

    /// Uses these certificates from the next handshake on.
    pub fn replace(&self, certificates: Certificates) -> Result<(), Failure> {
        let next = Current::new(&self.key, certificates).map_err(Failure::new)?;
        *self.current.write().expect("no holder of this lock panics") = Arc::new(next);
        Ok(())
    }

    /// Writes the present certificates.
    pub fn save_certificates(&self) -> Result<(), Failure> {
        let Certificates { chain, trusted } = &self.current().certificates;
        private_file::write(&self.folder.join(CERTIFICATE_FILE), &to_pem(chain))?;
        private_file::write(&self.folder.join(CA_FILE), &to_pem(trusted))
    }
}

/// The key in a file, or a new one if there is no such file.
pub fn read_or_generate_key(path: &Path) -> Result<PrivateKey, Failure> {
    let Some(text) = private_file::read(path)? else { return Ok(PrivateKey::generate()) };
    PrivateKey::from_pem(&text).map_err(|error| {
        Failure::new(format!("{}: {error}", path.display()))
            .hint("put the right file back, or move it away to get a new key")
    })
}

impl ResolvesServerCert for OwnCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let current = self.current();
        let mut certified = current.certified.clone();
        // A joining machine has only the fingerprint of the CA.
        if hello.alpn().is_some_and(|mut offered| offered.any(|name| name == enrolment::PROTOCOL)) {
            let trusted = current.certificates.trusted.iter().cloned().map(CertificateDer::from);
            Arc::make_mut(&mut certified).cert.extend(trusted);
        }
        Some(certified)
    }
}

impl ResolvesClientCert for OwnCertificates {
    fn resolve(&self, _issuers: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current().certified.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for OwnCertificates {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        last: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.current().trust.verify_client_cert(last, others, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.current().trust.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.current().trust.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.current().trust.supported_verify_schemes()
    }
}
