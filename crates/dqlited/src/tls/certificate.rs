//! What the program reads in X.509 certificates itself, because webpki refuses some of those that Go accepts.

use std::net::IpAddr;

use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer, UnixTime};
use webpki::{ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter, RequiredEkuNotFoundContext};
use x509_cert::certificate::{CertificateInner, Raw, Version};
use x509_cert::der::asn1::{ObjectIdentifier, UintRef};
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::{self, Decode, Encode, Header, Reader, SliceReader};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{
    BasicConstraints, CertificatePolicies, ExtendedKeyUsage, InhibitAnyPolicy, KeyUsage, PolicyMappings,
    SubjectAltName,
};
use x509_cert::spki::{AlgorithmIdentifierOwned, SubjectPublicKeyInfoOwned};

const CLIENT_USAGE: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.2");
const SERVER_USAGE: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1");
const ANY_USAGE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.37.0");
const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");
const EC: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
const ED25519: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.101.112");
/// P-256, P-384 and P-521.
const CURVES: [ObjectIdentifier; 3] = [
    ObjectIdentifier::new_unwrap("1.2.840.10045.3.1.7"),
    ObjectIdentifier::new_unwrap("1.3.132.0.34"),
    ObjectIdentifier::new_unwrap("1.3.132.0.35"),
];
/// An authority may have such a key. In TLS no client and no server can use it.
const P224: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.132.0.33");
/// Signatures over MD5 and SHA-1, for which anybody can make a second certificate.
const BROKEN_SIGNATURES: [ObjectIdentifier; 3] = [
    ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.4"),
    ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.5"),
    ObjectIdentifier::new_unwrap("1.2.840.10045.4.1"),
];
/// Smaller RSA keys are within reach of a large attacker. Larger ones take too long to check.
const RSA_BITS: (usize, usize) = (2048, 8192);
/// Extensions about certificate policies that change nothing unless a policy is required, which nobody can do here.
/// Their critical form is common, and webpki refuses it.
const IGNORED_POLICIES: [ObjectIdentifier; 3] =
    [CertificatePolicies::OID, PolicyMappings::OID, InhibitAnyPolicy::OID];

/// What a certificate is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// To connect.
    Client,
    /// To accept connections.
    Server,
}

impl Purpose {
    /// Whether a certificate with this extended key usage may be used for it.
    fn includes(self, usage: &[u8]) -> bool {
        let own = if self == Purpose::Client { CLIENT_USAGE } else { SERVER_USAGE };
        usage == own.as_bytes() || usage == ANY_USAGE.as_bytes()
    }

    fn not_allowed(self) -> webpki::Error {
        let required = match self {
            Purpose::Client => webpki::KeyUsage::client_auth(),
            Purpose::Server => webpki::KeyUsage::server_auth(),
        };
        webpki::Error::RequiredEkuNotFoundContext(RequiredEkuNotFoundContext {
            required,
            present: Vec::new(),
        })
    }
}

impl ExtendedKeyUsageValidator for Purpose {
    fn validate(&self, usages: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        let mut is_limited = false;
        for usage in usages {
            let usage = usage?;
            is_limited = true;
            if [CLIENT_USAGE, SERVER_USAGE, ANY_USAGE]
                .iter()
                .any(|known| usage == KeyPurposeId::new(known.as_bytes()) && self.includes(known.as_bytes()))
            {
                return Ok(());
            }
        }
        if is_limited { Err(self.not_allowed()) } else { Ok(()) }
    }
}

/// A parsed certificate.
#[derive(Debug)]
pub struct Certificate(CertificateInner<Raw>);

impl Certificate {
    pub fn parse(der: &[u8]) -> Result<Certificate, der::Error> {
        CertificateInner::from_der(der).map(Certificate)
    }

    /// Whether this is its public key.
    pub fn has_key(&self, key: &SubjectPublicKeyInfoDer<'_>) -> bool {
        SubjectPublicKeyInfoOwned::from_der(key)
            .is_ok_and(|key| key.subject_public_key.raw_bytes() == self.public_key())
    }

    /// Its public key, without the name of the algorithm.
    pub fn public_key(&self) -> &[u8] {
        self.0.tbs_certificate.subject_public_key_info.subject_public_key.raw_bytes()
    }

    /// The name of its issuer, as in RFC 4514.
    pub fn issuer(&self) -> String {
        self.0.tbs_certificate.issuer.to_string()
    }

    /// Whether this certificate names the other one as its issuer.
    pub fn is_issued_by(&self, other: &Certificate) -> bool {
        self.0.tbs_certificate.issuer == other.0.tbs_certificate.subject
    }

    /// The first and the last second at which it is valid.
    pub fn validity(&self) -> (UnixTime, UnixTime) {
        let validity = &self.0.tbs_certificate.validity;
        let [not_before, not_after] = [validity.not_before, validity.not_after]
            .map(|time| UnixTime::since_unix_epoch(time.to_unix_duration()));
        (not_before, not_after)
    }

    /// Checks the time and the extended key usages, as webpki does for certificates that are not trusted
    /// themselves.
    pub fn check_use(&self, time: UnixTime, purpose: Purpose) -> Result<(), webpki::Error> {
        let (not_before, not_after) = self.validity();
        if time < not_before {
            return Err(webpki::Error::CertNotValidYet { time, not_before });
        }
        if time > not_after {
            return Err(webpki::Error::CertExpired { time, not_after });
        }
        if self.allows(purpose) { Ok(()) } else { Err(purpose.not_allowed()) }
    }

    /// Whether its extended key usages include this one. Without any, all uses are allowed.
    pub fn allows(&self, purpose: Purpose) -> bool {
        self.0.tbs_certificate.get::<ExtendedKeyUsage>().is_ok_and(|usages| {
            usages.is_none_or(|(_, usages)| usages.0.iter().any(|usage| purpose.includes(usage.as_bytes())))
        })
    }

    /// The DNS names and IP addresses that it names.
    pub fn hosts(&self) -> Vec<String> {
        let names = self.extension::<SubjectAltName>();
        names.map(|names| names.0.iter().filter_map(host).collect()).unwrap_or_default()
    }

    /// Checks that it may sign other certificates, with `issuers_below` further issuers below it. As Go, this
    /// accepts certificates of version 1, which cannot say that they belong to an authority.
    pub fn check_signing(&self, issuers_below: usize) -> Result<(), webpki::Error> {
        let constraints = self.extension::<BasicConstraints>();
        let is_authority =
            constraints.as_ref().map_or(self.0.tbs_certificate.version != Version::V3, |basic| basic.ca);
        if !is_authority || self.extension::<KeyUsage>().is_some_and(|usage| !usage.key_cert_sign()) {
            return Err(webpki::Error::EndEntityUsedAsCa);
        }
        match constraints.and_then(|basic| basic.path_len_constraint) {
            Some(most) if issuers_below > usize::from(most) => Err(webpki::Error::PathLenConstraintViolated),
            _ => Ok(()),
        }
    }

    /// A malformed extension counts as absent here. webpki refuses it.
    fn extension<'a, T: Decode<'a> + AssociatedOid>(&'a self) -> Option<T> {
        self.0.tbs_certificate.get::<T>().ok().flatten().map(|(_, extension)| extension)
    }

    /// Why its key is refused. The text continues "the certificate".
    pub fn weak_key(&self) -> Option<String> {
        match self.key_kind().oid {
            RSA => {
                let (bits, (least, most)) = (rsa_bits(self.public_key()).ok()?, RSA_BITS);
                (bits < least || bits > most)
                    .then(|| format!("has an RSA key of {bits} bits, expected {least} to {most}"))
            }
            EC if self.curve().is_some_and(|curve| CURVES.contains(&curve)) => None,
            ED25519 => None,
            _ => Some("has a key of an unknown kind, expected RSA, P-256, P-384, P-521 or Ed25519".into()),
        }
    }

    /// Why its key is refused in a certificate that signs others. The text continues "the certificate".
    pub fn weak_issuer_key(&self) -> Option<String> {
        if self.curve() == Some(P224) { None } else { self.weak_key() }
    }

    fn key_kind(&self) -> &AlgorithmIdentifierOwned {
        &self.0.tbs_certificate.subject_public_key_info.algorithm
    }

    fn curve(&self) -> Option<ObjectIdentifier> {
        self.key_kind().parameters.as_ref().and_then(|curve| curve.decode_as().ok())
    }

    /// Why its signature is refused. The text continues "the certificate".
    pub fn weak_signature(&self) -> Option<String> {
        BROKEN_SIGNATURES
            .contains(&self.0.signature_algorithm.oid)
            .then(|| "is signed with SHA-1 or MD5, which is not secure".to_string())
    }
}

fn host(name: &GeneralName) -> Option<String> {
    match name {
        GeneralName::DnsName(name) => Some(name.to_string()),
        GeneralName::IpAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes.as_bytes()).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes.as_bytes()).map(IpAddr::from));
            address.ok().map(|address| address.to_string())
        }
        _ => None,
    }
}

fn rsa_bits(public_key: &[u8]) -> der::Result<usize> {
    SliceReader::new(public_key)?.sequence(|key| {
        let modulus = UintRef::decode(key)?;
        key.tlv_bytes()?;
        let leading_zeros = modulus.as_bytes().first().map_or(0, |byte| byte.leading_zeros() as usize);
        Ok(modulus.as_bytes().len() * 8 - leading_zeros)
    })
}

/// A certificate in a form that webpki accepts, and what its issuer has signed instead.
///
/// webpki knows only certificates of version 3, none of an authority at the end of a chain, and no critical
/// policies. Go accepts all of them.
#[derive(Debug)]
pub struct Rewritten {
    pub der: CertificateDer<'static>,
    /// The part of `der` over which webpki checks the signature.
    pub signed: Vec<u8>,
    /// The same part of the original.
    pub signed_originally: Vec<u8>,
}

impl Rewritten {
    /// `None` if webpki can read the certificate as it is. `is_last`: it is not used to check other ones.
    pub fn new(original: &[u8], is_last: bool) -> der::Result<Option<Rewritten>> {
        let mut certificate = CertificateInner::<Raw>::from_der(original)?;
        let body = &mut certificate.tbs_certificate;
        let before = body.clone();
        if body.version != Version::V3 {
            // Only version 3 has extensions: others could not have meant them.
            body.extensions = None;
        }
        body.version = Version::V3;
        body.issuer_unique_id = None;
        body.subject_unique_id = None;
        if let Some(extensions) = &mut body.extensions {
            extensions.retain(|extension| {
                let is_policy = extension.critical && IGNORED_POLICIES.contains(&extension.extn_id);
                let is_unneeded = is_last && extension.extn_id == BasicConstraints::OID;
                !is_policy && !is_unneeded
            });
        }
        if *body == before {
            return Ok(None);
        }
        let mut reader = SliceReader::new(original)?;
        Header::decode(&mut reader)?;
        Ok(Some(Rewritten {
            signed: body.to_der()?,
            der: certificate.to_der()?.into(),
            signed_originally: reader.tlv_bytes()?.to_vec(),
        }))
    }
}
