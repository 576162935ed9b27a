//! Decides which clients and peers have a valid certificate, as Go's `crypto/x509` does for etcd.

use std::fmt::{self, Debug, Formatter};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName, SignatureVerificationAlgorithm,
    TrustAnchor, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};
use webpki::{EndEntityCert, VerifiedPath};

use super::certificate::{Certificate, Purpose, Rewritten};
use super::p224;

/// The certificates of a file of trusted authorities.
pub struct Trust {
    trusted: Vec<Trusted>,
    anchors: Vec<TrustAnchor<'static>>,
    subjects: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
}

struct Trusted {
    der: CertificateDer<'static>,
    certificate: Certificate,
    anchor: TrustAnchor<'static>,
    /// Why it is no valid issuer, for example because of an unknown critical extension. webpki ignores these here.
    fault: Option<webpki::Error>,
}

impl Debug for Trust {
    fn fmt(&self, f: &mut Formatter) -> fmt::Result {
        f.debug_struct("Trust").field("certificates", &self.trusted.len()).finish_non_exhaustive()
    }
}

impl Trust {
    pub fn new(
        certificates: Vec<CertificateDer<'static>>,
        provider: &CryptoProvider,
    ) -> Result<Trust, String> {
        let trusted = certificates
            .into_iter()
            .map(|der| {
                let certificate = Certificate::parse(&der).map_err(|error| error.to_string())?;
                let anchor =
                    webpki::anchor_from_trusted_cert(&der).map_err(|error| error.to_string())?.to_owned();
                let readable = readable(&der, false).map_err(|error| error.to_string())?;
                let fault = EndEntityCert::try_from(&readable).err();
                Ok(Trusted { der, certificate, anchor, fault })
            })
            .collect::<Result<Vec<_>, String>>()?;
        let anchors: Vec<_> = trusted.iter().map(|trusted| trusted.anchor.clone()).collect();
        let subjects = anchors.iter().map(|anchor| DistinguishedName::in_sequence(&anchor.subject)).collect();
        Ok(Trust { trusted, anchors, subjects, algorithms: provider.signature_verification_algorithms })
    }

    /// Checks the chain from `last` to a trusted certificate, and returns `last` in a form that webpki can read.
    pub(super) fn check(
        &self,
        last: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
        purpose: Purpose,
    ) -> Result<CertificateDer<'static>, Error> {
        let certificate = Certificate::parse(last).map_err(malformed)?;
        if let Some(weakness) = certificate.weak_key() {
            return Err(refused(weakness));
        }
        let mut rewritten = Vec::new();
        let mut readable = |der: &CertificateDer<'_>, is_last| {
            let Some(new) = Rewritten::new(der, is_last).map_err(malformed)? else {
                return Ok(der.clone().into_owned());
            };
            rewritten.push(new);
            Ok::<_, Error>(rewritten[rewritten.len() - 1].der.clone())
        };
        let last_readable = readable(last, true)?;
        let others = others.iter().map(|der| readable(der, false)).collect::<Result<Vec<_>, _>>()?;
        let refusal = |error| self.refusal(error, &certificate, &others);
        let parsed = EndEntityCert::try_from(&last_readable).map_err(refusal)?;

        // A certificate in the file is trusted regardless of its issuer.
        if self.trusted.iter().any(|trusted| trusted.der == *last) {
            return match certificate.check_use(now, purpose) {
                Ok(()) => Ok(last_readable),
                Err(error) => Err(refusal(error)),
            };
        }
        let algorithms: Vec<_> = self
            .algorithms
            .all
            .iter()
            .chain(&p224::ALL)
            .map(|algorithm| OverOriginal { algorithm: *algorithm, rewritten: &rewritten })
            .collect();
        let algorithms: Vec<_> =
            algorithms.iter().map(|algorithm| algorithm as &dyn SignatureVerificationAlgorithm).collect();
        let check_issuers = |path: &VerifiedPath| self.check_issuers(path, now, purpose);
        parsed
            .verify_for_usage(&algorithms, &self.anchors, &others, now, purpose, None, Some(&check_issuers))
            .map_err(refusal)?;
        drop(parsed);
        Ok(last_readable)
    }

    /// The rules of Go that webpki does not have: every issuer must be allowed to sign, and the trusted one is
    /// checked like the others.
    fn check_issuers(
        &self,
        path: &VerifiedPath<'_>,
        now: UnixTime,
        purpose: Purpose,
    ) -> Result<(), webpki::Error> {
        let mut issuers = 0;
        for issuer in path.intermediate_certificates() {
            let certificate = Certificate::parse(&issuer.der()).map_err(|_| webpki::Error::BadDer)?;
            certificate.check_signing(issuers)?;
            issuers += 1;
        }
        let check = |trusted: &Trusted| {
            trusted.fault.clone().map_or(Ok(()), Err)?;
            trusted.certificate.check_signing(issuers)?;
            trusted.certificate.check_use(now, purpose)
        };
        // A renewed authority may be in the file twice, with the same name and key. One of them must be valid.
        let mut result = Err(webpki::Error::UnknownIssuer);
        for trusted in self.trusted.iter().filter(|trusted| trusted.anchor == *path.anchor()) {
            result = check(trusted);
            if result.is_ok() {
                break;
            }
        }
        result
    }

    /// The real cause why a chain is refused.
    fn refusal(&self, error: webpki::Error, last: &Certificate, others: &[CertificateDer<'_>]) -> Error {
        let (not_before, not_after_own) = last.validity();
        refused(match error {
            webpki::Error::CertExpired { time, not_after } if not_after == not_after_own => {
                return CertificateError::ExpiredContext { time, not_after }.into();
            }
            webpki::Error::CertNotValidYet { time, .. } if time < not_before => {
                return CertificateError::NotValidYetContext { time, not_before }.into();
            }
            webpki::Error::CertExpired { .. } => "is issued by a certificate that has expired".into(),
            webpki::Error::CertNotValidYet { .. } => {
                "is issued by a certificate that is not valid yet".into()
            }
            webpki::Error::EndEntityUsedAsCa => "is issued by a certificate that may not sign others".into(),
            webpki::Error::PathLenConstraintViolated => "has more issuers than one of them allows".into(),
            webpki::Error::NameConstraintViolation => "has names that its issuer may not sign".into(),
            webpki::Error::UnsupportedCriticalExtension => {
                "or an issuer has an unknown critical extension".into()
            }
            webpki::Error::RequiredEkuNotFoundContext(context) => {
                let is_client = context.required == webpki::KeyUsage::client_auth();
                let users = if is_client { "clients" } else { "servers" };
                format!("or an issuer is not valid for {users} (extended key usage)")
            }
            error => match (self.weakness(last, others), error) {
                (Some(weakness), _) => weakness,
                (None, webpki::Error::UnknownIssuer) => return CertificateError::UnknownIssuer.into(),
                (None, webpki::Error::InvalidSignatureForPublicKey) => {
                    return CertificateError::BadSignature.into();
                }
                (None, error) => format!("is invalid: {error}"),
            },
        })
    }

    /// A weak key or signature in a chain. webpki does not name it: it only finds no valid issuer.
    fn weakness(&self, last: &Certificate, others: &[CertificateDer<'_>]) -> Option<String> {
        let others: Vec<_> = others.iter().filter_map(|der| Certificate::parse(der).ok()).collect();
        let has_issued =
            |issuer: &&Certificate| others.iter().chain([last]).any(|one| one.is_issued_by(issuer));
        let presented = others.iter().filter(has_issued);
        let presented =
            presented.filter_map(|issuer| issuer.weak_issuer_key().or_else(|| issuer.weak_signature()));
        // Nobody checks the signature of a trusted certificate.
        let trusted = self.trusted.iter().map(|trusted| &trusted.certificate).filter(has_issued);
        let issuers = presented.chain(trusted.filter_map(Certificate::weak_issuer_key));
        let mut issuers = issuers.map(|weakness| format!("is issued by a certificate that {weakness}"));
        last.weak_signature().or_else(|| issuers.next())
    }
}

fn malformed(_: x509_cert::der::Error) -> Error {
    CertificateError::BadEncoding.into()
}

/// A certificate in a form that webpki can read. `is_last`: it is that of a client or peer.
fn readable(certificate: &CertificateDer<'_>, is_last: bool) -> Result<CertificateDer<'static>, Error> {
    let rewritten = Rewritten::new(certificate, is_last).map_err(malformed)?;
    Ok(rewritten.map_or_else(|| certificate.clone().into_owned(), |rewritten| rewritten.der))
}

/// A refusal for which TLS has no code. The text continues "its certificate".
fn refused(text: String) -> Error {
    let error: Box<dyn std::error::Error + Send + Sync> = text.into();
    CertificateError::Other(OtherError(error.into())).into()
}

/// Checks the signature of a rewritten certificate over what its issuer has signed.
#[derive(Debug)]
struct OverOriginal<'a> {
    algorithm: &'a dyn SignatureVerificationAlgorithm,
    rewritten: &'a [Rewritten],
}

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let rewritten = self.rewritten.iter().find(|one| one.signed == message);
        let signed = rewritten.map_or(message, |one| &one.signed_originally);
        self.algorithm.verify_signature(key, signed, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

impl ClientCertVerifier for Trust {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        last: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(last, others, now, Purpose::Client).map(|_| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, &readable(certificate, true)?, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, &readable(certificate, true)?, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        last: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let last = self.check(last, others, now, Purpose::Server)?;
        verify_server_name(&ParsedCertificate::try_from(&last)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ClientCertVerifier::verify_tls12_signature(self, message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ClientCertVerifier::verify_tls13_signature(self, message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
