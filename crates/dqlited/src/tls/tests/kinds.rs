//! Certificates of every kind in `tests/fixtures/certificates` get the answers that etcd gives.

use std::collections::BTreeSet;
use std::time::Duration;

use dqlited_etcd::server::tls_failure;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::UnixTime;
use rustls::server::danger::ClientCertVerifier;
use rustls::time_provider::TimeProvider;

use super::*;

/// A time at which the certificates are valid, except for those that say otherwise.
const NOW: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(1_893_456_000));

#[derive(Debug)]
struct Clock;

impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(NOW)
    }
}

/// What dqlited refuses although etcd accepts it, with the reason in its message.
const REFUSED_AS_UNSAFE: [(&str, &str); 4] = [
    ("key-rsa-1024", "RSA key of 1024 bits"),
    ("key-rsa-2047", "RSA key of 2047 bits"),
    ("signature-rsa-1024", "RSA key of 1024 bits"),
    ("extension-critical-require-policy", "unknown critical extension"),
];
/// What etcd refuses although it does no harm.
const HARMLESS: [&str; 2] = ["serial-negative", "key-file-explicit-curve"];

/// The files of one kind: trusted certificates, presented ones, and the key.
struct Kind {
    dir: tempfile::TempDir,
}

impl Kind {
    fn read(path: &Path) -> Kind {
        let dir = tempfile::tempdir().unwrap();
        let text = fs::read_to_string(path).unwrap();
        let (trusted, rest) = text.strip_prefix("trusted\n").unwrap().split_once("presented\n").unwrap();
        let (presented, key) = rest.split_once("\nkey\n").unwrap();
        for (name, content) in [("trusted", trusted), ("presented", presented), ("key", key)] {
            fs::write(dir.path().join(name), content).unwrap();
        }
        Kind { dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Why it cannot serve as the own certificate of a member.
    fn refusal_of_own(&self) -> Option<String> {
        let file = |name: &str| NamedFile { path: self.path(name), setting: name.to_string() };
        read(&file("presented"), &file("key"), &aws_lc_rs::default_provider())
            .err()
            .map(|failure| failure.text)
    }

    /// Why it is refused from a client or a server.
    fn refusal_of_other(&self, is_client: bool) -> Option<String> {
        let presented = certificates("", &self.path("presented")).unwrap();
        let (last, others) = presented.split_first().unwrap();
        let trust = match trust("", &self.path("trusted"), &aws_lc_rs::default_provider()) {
            Ok(trust) => trust,
            Err(failure) => return Some(failure.text),
        };
        let result = if is_client {
            trust.verify_client_cert(last, others, NOW).map(|_| ())
        } else {
            let name = ServerName::try_from("127.0.0.1").unwrap();
            trust.verify_server_cert(last, others, &name, &[], NOW).map(|_| ())
        };
        result.err().map(|error| tls_failure::describe(&std::io::Error::other(error)))
    }
}

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/certificates")
}

/// Connects a client to a server, each with the certificate of a kind, over both versions of TLS.
async fn connect(server_kind: &Kind, client_kind: &Kind) -> Result<(), String> {
    for without_tls13 in [false, true] {
        let file = |name: &str| NamedFile { path: server_kind.path(name), setting: name.to_string() };
        let files = TlsFiles {
            cert: file("presented"),
            key: file("key"),
            client_ca: Some(NamedFile { path: client_kind.path("trusted"), setting: String::new() }),
            without_tls12: false,
            without_tls13,
        };
        let mut server = (*server(&files).map_err(|failure| failure.text)?).clone();
        server.time_provider = Arc::new(Clock);
        let identity = (client_kind.path("presented"), client_kind.path("key"));
        let client = client(&server_kind.path("trusted"), Some((&identity.0, &identity.1)));
        let mut client = (*client.map_err(|failure| failure.text)?).clone();
        client.time_provider = Arc::new(Clock);
        handshake(Arc::new(server), Arc::new(client)).await?;
    }
    Ok(())
}

#[tokio::test]
async fn certificates_of_every_kind_are_accepted_or_refused_as_in_etcd() {
    let folder = folder();
    let ordinary = Kind::read(&folder.join("version-3.pem"));
    let expected = fs::read_to_string(folder.join("expected")).unwrap();
    let files = fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path());
    let files: BTreeSet<_> =
        files.filter(|path| path.extension().is_some_and(|kind| kind == "pem")).collect();
    assert_eq!(files.len(), expected.lines().count());
    let mut wrong = String::new();
    for line in expected.lines() {
        let [name, "client", client, "own", own, "server", server] =
            line.split_whitespace().collect::<Vec<_>>()[..]
        else {
            panic!("{line}");
        };
        let kind = Kind::read(&folder.join(format!("{name}.pem")));
        // A side that cannot load its own files does not get as far as a handshake.
        let own_refusal = || kind.refusal_of_own();
        for (use_, expected, refusal) in [
            ("client", client, own_refusal().or_else(|| kind.refusal_of_other(true))),
            ("own", own, own_refusal()),
            ("server", server, own_refusal().or_else(|| kind.refusal_of_other(false))),
        ] {
            let unsafe_reason = REFUSED_AS_UNSAFE.iter().find(|(unsafe_name, _)| name == *unsafe_name);
            let is_right = match (&refusal, unsafe_reason) {
                (Some(refusal), Some((_, reason))) => refusal.contains(reason),
                (None, _) if HARMLESS.contains(&name) => true,
                (refusal, _) => refusal.is_none() == (expected == "yes"),
            };
            if !is_right {
                wrong += &format!("{name} as {use_}: etcd {expected}, refused here: {refusal:?}\n");
            } else if refusal.is_none() && use_ != "own" {
                let (server, client) = if use_ == "client" { (&ordinary, &kind) } else { (&kind, &ordinary) };
                if let Err(error) = connect(server, client).await {
                    wrong += &format!("{name} as {use_}: {error}\n");
                }
            }
        }
    }
    assert!(wrong.is_empty(), "\n{wrong}");
}

#[test]
fn refusals_name_the_real_cause() {
    let causes = [
        ("time-past", "its certificate expired 3287 days ago"),
        ("time-past-authority", "its certificate is issued by a certificate that has expired"),
        ("time-future", "its certificate becomes valid in 21915 days"),
        ("chain-of-unknown-authority", "its certificate is not signed by a trusted authority"),
        ("chain-without-intermediate", "its certificate is not signed by a trusted authority"),
        ("chain-too-long", "its certificate has more issuers than one of them allows"),
        ("authority-that-is-none", "its certificate is issued by a certificate that may not sign others"),
        ("names-excluded", "its certificate has names that its issuer may not sign"),
        ("usage-server", "its certificate or an issuer is not valid for clients (extended key usage)"),
        ("extension-critical-unknown", "its certificate or an issuer has an unknown critical extension"),
        ("signature-rsa-2048-sha1", "its certificate is signed with SHA-1 or MD5, which is not secure"),
        (
            "signature-rsa-1024",
            "its certificate is issued by a certificate that has an RSA key of 1024 bits, expected 2048 to 8192",
        ),
        (
            "key-secp256k1",
            "its certificate has a key of an unknown kind, expected RSA, P-256, P-384, P-521 or Ed25519",
        ),
    ];
    let refused = |name| Kind::read(&folder().join(format!("{name}.pem"))).refusal_of_other(true);
    let found = causes.map(|(name, _)| (name, refused(name)));
    assert_eq!(found, causes.map(|(name, cause)| (name, Some(cause.to_string()))));
}
