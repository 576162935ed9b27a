//! One generation of the cluster's CA, and the certificates that it signs.

use std::time::Duration;

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};

use crate::key::{CertificateError, Fingerprint, PrivateKey, PublicKey, random_bytes};

/// The common name of a CA, before the fingerprint of its key.
pub const AUTHORITY_NAME: &str = "dqlited CA";
/// A day in seconds.
pub const DAY: u64 = 86_400;
/// How long the certificates of members and clients last, in seconds.
pub const LIFETIME: u64 = 365 * DAY;
const AUTHORITY_LIFETIME: u64 = 3653 * DAY;
/// Certificates begin this much earlier, so that a machine whose clock is slow accepts them.
const BACKDATED: u64 = 3600;

/// Who gets a certificate.
#[derive(Clone, Copy, Debug)]
pub enum Subject<'a> {
    /// A member, as a server and as a client of other members.
    Member {
        /// Its name.
        name: &'a str,
        /// The DNS names and IP addresses under which it is reached.
        hosts: &'a [String],
    },
    /// A machine with this name whose join may still fail. Its certificate lasts a day, names no host, and does not open
    /// the client port.
    Joining(&'a str),
    /// A client with this name.
    Client(&'a str),
}

/// What the holder of a key needs for TLS. All certificates are in DER.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct Certificates {
    /// Its own certificate, then those that lead to earlier generations of the CA.
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub chain: Vec<Vec<u8>>,
    /// The generations of the CA that are trusted.
    #[prost(bytes = "vec", repeated, tag = "2")]
    pub trusted: Vec<Vec<u8>>,
}

/// Certificates in DER as the text of a PEM file.
pub fn to_pem(certificates: &[Vec<u8>]) -> String {
    let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    certificates
        .iter()
        .map(|der| pem::encode_config(&pem::Pem::new("CERTIFICATE", der.clone()), config))
        .collect()
}

/// One generation of the CA. It has no `Debug` output, because of its key.
#[derive(Clone, PartialEq, ::prost::Message)]
#[prost(skip_debug)]
pub(crate) struct Authority {
    /// In PEM. Empty once there is a successor.
    #[prost(string, tag = "1")]
    pub private_key: String,
    /// Its self-signed certificate.
    #[prost(bytes = "vec", tag = "2")]
    pub certificate: Vec<u8>,
    /// The certificate that it has signed for its successor, if it has one.
    #[prost(bytes = "vec", optional, tag = "3")]
    pub successor: Option<Vec<u8>>,
    #[prost(uint64, tag = "4")]
    pub expires: u64,
}

impl Authority {
    pub(crate) fn new(now: u64) -> Result<Authority, CertificateError> {
        let (key, expires) = (PrivateKey::generate(), now + AUTHORITY_LIFETIME);
        let certificate = authority_params(&key, expires).self_signed(&key.0)?.der().to_vec();
        Ok(Authority { private_key: key.to_pem(), certificate, successor: None, expires })
    }

    pub(crate) fn key(&self) -> Result<PrivateKey, CertificateError> {
        PrivateKey::from_pem(&self.private_key)
    }

    fn issuer(&self) -> Result<Issuer<'static, KeyPair>, CertificateError> {
        let key = self.key()?;
        Ok(Issuer::new(authority_params(&key, self.expires), key.0))
    }

    /// Signs the next generation, so that a client that knows only this one accepts it, and forgets the own key.
    pub(crate) fn hand_over(&mut self, next: &Authority) -> Result<(), CertificateError> {
        let key = next.key()?;
        let signed = authority_params(&key, self.expires).signed_by(&key.0, &self.issuer()?)?;
        (self.successor, self.private_key) = (Some(signed.der().to_vec()), String::new());
        Ok(())
    }

    pub(crate) fn sign(
        &self,
        subject: Subject<'_>,
        public_key: &[u8],
        now: u64,
    ) -> Result<Vec<u8>, CertificateError> {
        let (name, hosts, usages, lifetime) = match subject {
            Subject::Member { name, hosts } => (name, hosts, vec![ServerAuth, ClientAuth], LIFETIME),
            Subject::Joining(name) => (name, &[][..], vec![ServerAuth], DAY),
            Subject::Client(name) => (name, &[][..], vec![ClientAuth], LIFETIME),
        };
        let mut params = params(name, now.saturating_sub(BACKDATED)..now + lifetime);
        params.subject_alt_names = CertificateParams::new(hosts)?.subject_alt_names;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        Ok(params.signed_by(&PublicKey::new(public_key)?, &self.issuer()?)?.der().to_vec())
    }
}

/// A CA is valid since 1970. Otherwise one that a member makes while its clock is far ahead would lock all clients out.
fn authority_params(key: &PrivateKey, expires: u64) -> CertificateParams {
    let mut params = params(&format!("{AUTHORITY_NAME} {}", Fingerprint::of(key.public_key())), 0..expires);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
    params
}

fn params(name: &str, validity: std::ops::Range<u64>) -> CertificateParams {
    let date = |seconds| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = (date(validity.start), date(validity.end));
    params.serial_number = Some(random_bytes().to_vec().into());
    params.use_authority_key_identifier_extension = true;
    params
}
