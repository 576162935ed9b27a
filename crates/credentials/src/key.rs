//! The keys of members, clients and the CA. All are ECDSA keys on P-256, which every TLS client accepts.

use std::fmt;

use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm};
use sha2::{Digest, Sha256};

/// Why a key cannot be read, or a certificate cannot be made.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// The cluster has not made its CA yet.
    #[error("the cluster has no CA")]
    NoAuthority,
    /// The key is of another kind.
    #[error("the key is not an ECDSA key on P-256")]
    KeyKind,
    /// A key or a name is malformed.
    #[error(transparent)]
    Malformed(#[from] rcgen::Error),
}

/// A private key. Its `Debug` output does not contain it.
#[derive(Debug)]
pub struct PrivateKey(pub(crate) KeyPair);

impl PrivateKey {
    /// A new random key.
    pub fn generate() -> PrivateKey {
        PrivateKey(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("Linux has a random generator"))
    }

    /// Reads what [`PrivateKey::to_pem`] has written.
    ///
    /// # Errors
    /// If the text is no key, or one of another kind.
    pub fn from_pem(text: &str) -> Result<PrivateKey, CertificateError> {
        let key = KeyPair::from_pem(text)?;
        PublicKey::new(key.public_key_raw())?;
        Ok(PrivateKey(key))
    }

    /// The key as PKCS #8 in PEM.
    pub fn to_pem(&self) -> String {
        self.0.serialize_pem()
    }

    /// The key as PKCS #8 in DER.
    pub fn to_der(&self) -> Vec<u8> {
        self.0.serialize_der()
    }

    /// The public key as an uncompressed point, as certificates and the member list have it.
    pub fn public_key(&self) -> &[u8] {
        self.0.public_key_raw()
    }

    /// A certificate in DER that proves nothing but this key, for the time before the CA has signed one.
    pub fn self_signed(&self) -> Vec<u8> {
        CertificateParams::default().self_signed(&self.0).expect("the defaults are valid").der().to_vec()
    }
}

/// The public key of somebody else.
pub(crate) struct PublicKey<'a>(&'a [u8]);

impl PublicKey<'_> {
    pub(crate) fn new(point: &[u8]) -> Result<PublicKey<'_>, CertificateError> {
        // SEC 1, section 2.3.3: the byte 4 and two coordinates of 32 bytes.
        if point.len() == 65 && point[0] == 4 { Ok(PublicKey(point)) } else { Err(CertificateError::KeyKind) }
    }
}

impl PublicKeyData for PublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

/// The first half of the SHA-256 of a public key or a secret. It is displayed by its first eight hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint(pub [u8; 16]);

impl Fingerprint {
    /// The fingerprint of these bytes.
    pub fn of(bytes: &[u8]) -> Fingerprint {
        Fingerprint(*Sha256::digest(bytes).first_chunk().expect("a SHA-256 has 32 bytes"))
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0[..4].iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

pub(crate) fn random_bytes() -> [u8; 16] {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("Linux has a random generator");
    bytes
}
