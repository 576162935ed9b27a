//! TLS for client and peer connections. Certificate files are reloaded when they change, without a restart.

use std::fs::{self, File};
use std::io::BufReader;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use rustls::client::ResolvesClientCert;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ServerConfig, SignatureScheme};

use crate::config::{NamedFile, TlsFiles};
use crate::failure::Failure;

pub mod certificate;
pub mod own;
mod p224;
pub mod pinned;
#[cfg(test)]
mod tests;
pub(crate) mod trust;

use self::certificate::Certificate;
use self::own::OwnCertificates;
use self::trust::Trust;

/// Minimum time between two checks whether the files have changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The configuration of a listener.
pub fn server(files: &TlsFiles) -> Result<Arc<ServerConfig>, Failure> {
    server_with(files, None)
}

/// The configuration of a listener whose files may be those of the cluster's own CA. These are taken from memory, so
/// that a renewal has its effect at once, and also on a full disk.
pub fn server_with(
    files: &TlsFiles,
    own: Option<&Arc<OwnCertificates>>,
) -> Result<Arc<ServerConfig>, Failure> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let owner_of = |file: &NamedFile| own.filter(|own| own.has_file(&file.path)).cloned();
    let resolver: Arc<dyn ResolvesServerCert> = match owner_of(&files.cert) {
        Some(own) => own,
        None => Arc::new(FileCertificate::open(files, provider.clone())?),
    };
    let versions: &[_] = match (files.without_tls12, files.without_tls13) {
        (true, _) => &[&TLS13],
        (_, true) => &[&TLS12],
        _ => &[&TLS13, &TLS12],
    };
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(versions)
        .map_err(|error| Failure::new(format!("TLS: {error}")))?;
    let builder = match &files.client_ca {
        Some(ca) => match owner_of(ca) {
            Some(own) => builder.with_client_cert_verifier(own),
            None => builder.with_client_cert_verifier(trust(&ca.setting, &ca.path, &provider)?),
        },
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(resolver);
    if own.is_some() {
        // A resumed session shows no certificate, and would outlive `renew-ca --distrust-old`.
        config.session_storage = Arc::new(NoServerSessionStorage {});
    }
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// The configuration of `dqlited status`: trusts `ca`, and presents `identity` (certificate and key) if
/// given.
pub fn client(ca: &Path, identity: Option<(&Path, &Path)>) -> Result<Arc<ClientConfig>, Failure> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let trust = trust("--cacert", ca, &provider)?;
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| Failure::new(format!("TLS: {error}")))?
        .dangerous()
        .with_custom_certificate_verifier(trust);
    let mut config = match identity {
        Some((cert, key)) => {
            let named = |path: &Path, setting: &str| NamedFile { path: path.into(), setting: setting.into() };
            let certified = read(&named(cert, "--cert"), &named(key, "--key"), &provider)?;
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified)))
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// The configuration of connections to peers. A member presents the same certificate as a client and as a
/// server.
pub fn peer_client(files: &TlsFiles) -> Result<Arc<ClientConfig>, Failure> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let trust = match &files.client_ca {
        Some(ca) => trust(&ca.setting, &ca.path, &provider)?,
        None => Arc::new(Trust::new(Vec::new(), &provider).map_err(Failure::usage)?),
    };
    let resolver = FileCertificate::open(files, provider.clone())?;
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| Failure::new(format!("TLS: {error}")))?
        .dangerous()
        .with_custom_certificate_verifier(trust)
        .with_client_cert_resolver(Arc::new(resolver));
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

/// When the first certificate in a file expires, in seconds since 1970.
pub fn expiry(file: &NamedFile) -> Option<u64> {
    let chain = certificates(&file.setting, &file.path).ok()?;
    Some(Certificate::parse(&chain[0]).ok()?.validity().1.as_secs())
}

/// The name of the issuer of the first certificate in a file.
pub fn issuer(path: &Path) -> Option<String> {
    Some(Certificate::parse(&certificates("", path).ok()?[0]).ok()?.issuer())
}

fn trust(setting: &str, path: &Path, provider: &CryptoProvider) -> Result<Arc<Trust>, Failure> {
    Trust::new(certificates(setting, path)?, provider)
        .map(Arc::new)
        .map_err(|error| Failure::usage(format!("{setting}: {}: {error}", path.display())))
}

fn certificates(setting: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, Failure> {
    let found = rustls_pemfile::certs(&mut open(setting, path)?)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| Failure::usage(format!("{setting}: {}: {error}", path.display())))?;
    if found.is_empty() {
        return Err(Failure::usage(format!(
            "{setting}: no certificate (PEM) in {:?}",
            path.display().to_string()
        )));
    }
    Ok(found)
}

fn private_key(setting: &str, path: &Path) -> Result<PrivateKeyDer<'static>, Failure> {
    let key = match rustls_pemfile::private_key(&mut open(setting, path)?) {
        Ok(Some(key)) => key,
        _ if fs::read_to_string(path).is_ok_and(|text| text.contains("ENCRYPTED")) => {
            let path = path.display().to_string();
            return Err(Failure::usage(format!("{setting}: the key in {path:?} is encrypted"))
                .hint("decrypt it with `openssl pkey -in ENCRYPTED -out NEW`"));
        }
        Ok(None) => {
            let path = path.display().to_string();
            return Err(Failure::usage(format!("{setting}: no private key (PEM) in {path:?}")));
        }
        Err(error) => return Err(Failure::usage(format!("{setting}: {}: {error}", path.display()))),
    };
    // The kind of key is read from its content: like Go, this ignores a wrong kind in the PEM label.
    let by_content = PrivateKeyDer::try_from(key.secret_der()).map(|key| key.clone_key());
    Ok(by_content.unwrap_or(key))
}

fn open(setting: &str, path: &Path) -> Result<BufReader<File>, Failure> {
    let file = File::open(path).map_err(|error| {
        Failure::usage(format!("{setting}: cannot read {:?}: {error}", path.display().to_string()))
    })?;
    Ok(BufReader::new(file))
}

/// The certificate from two files, reloaded when they change.
#[derive(Debug)]
struct FileCertificate {
    cert: NamedFile,
    key: NamedFile,
    provider: Arc<CryptoProvider>,
    current: Mutex<Current>,
}

#[derive(Debug)]
struct Current {
    certified: Arc<CertifiedKey>,
    /// The state of both files when they were last read.
    file_states: [FileState; 2],
    checked_at: Instant,
}

/// Tells whether a file has changed since it was last read. Symbolic links are followed, because Kubernetes
/// updates mounted secrets by replacing a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct FileState {
    modified: Option<SystemTime>,
    len: u64,
}

impl FileState {
    fn of(path: &Path) -> FileState {
        fs::metadata(path)
            .map(|metadata| FileState { modified: metadata.modified().ok(), len: metadata.len() })
            .unwrap_or_default()
    }
}

impl FileCertificate {
    fn open(files: &TlsFiles, provider: Arc<CryptoProvider>) -> Result<Self, Failure> {
        let file_states = [FileState::of(&files.cert.path), FileState::of(&files.key.path)];
        let certified = read(&files.cert, &files.key, &provider)?;
        Ok(FileCertificate {
            cert: files.cert.clone(),
            key: files.key.clone(),
            provider,
            current: Mutex::new(Current {
                certified: Arc::new(certified),
                file_states,
                checked_at: Instant::now(),
            }),
        })
    }

    fn at(&self, now: Instant) -> Arc<CertifiedKey> {
        // Even a poisoned lock contains a complete certificate, because it is replaced in one step.
        let mut current = self.current.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        if now.saturating_duration_since(current.checked_at) >= CHECK_INTERVAL {
            current.checked_at = now;
            let file_states = [FileState::of(&self.cert.path), FileState::of(&self.key.path)];
            if file_states != current.file_states {
                // Also stored if the two files do not match, as between the two writes of a renewal: the
                // second write changes the state again.
                current.file_states = file_states;
                match read(&self.cert, &self.key, &self.provider) {
                    Ok(certified) => {
                        current.certified = Arc::new(certified);
                        tracing::info!(file = %self.cert.path.display(), "certificate reloaded");
                    }
                    Err(failure) => {
                        tracing::warn!(
                            error = failure.text,
                            "cannot reload certificate, keeping the previous one"
                        )
                    }
                }
            }
        }
        current.certified.clone()
    }
}

impl ResolvesServerCert for FileCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.at(Instant::now()))
    }
}

impl ResolvesClientCert for FileCertificate {
    fn resolve(&self, _issuers: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.at(Instant::now()))
    }
    fn has_certs(&self) -> bool {
        true
    }
}

fn read(cert: &NamedFile, key: &NamedFile, provider: &CryptoProvider) -> Result<CertifiedKey, Failure> {
    let quoted = |file: &NamedFile| format!("{:?}", file.path.display().to_string());
    let chain = certificates(&cert.setting, &cert.path)?;
    let own = Certificate::parse(&chain[0])
        .map_err(|error| Failure::usage(format!("{}: {}: {error}", cert.setting, quoted(cert))))?;
    if let Some(weakness) = own.weak_key() {
        return Err(Failure::usage(format!(
            "{}: the certificate in {} {weakness}",
            cert.setting,
            quoted(cert)
        )));
    }
    let signer = provider
        .key_provider
        .load_private_key(private_key(&key.setting, &key.path)?)
        .map_err(|error| Failure::usage(format!("{}: {}: {error}", key.setting, quoted(key))))?;
    if signer.public_key().is_some_and(|public_key| !own.has_key(&public_key)) {
        return Err(Failure::usage(format!(
            "{}: {} is not the key of the certificate in {}",
            key.setting,
            quoted(key),
            quoted(cert)
        )));
    }
    Ok(CertifiedKey::new(chain, signer))
}
