//! The commands for the member that runs on this machine: `add-node`, `remove-node`, `token`, `cert` and `stop`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use dqlited_credentials::AUTHORITY_NAME;
use serde_json::{Value, json};

use crate::admin::request::{Answer, NewToken, Request};
use crate::admin::socket;
use crate::config::address::CA_FILE;
use crate::failure::Failure;
use crate::output::{Output, plain, progress, table_of};
use crate::private_file;
use crate::tls::own::read_or_generate_key;

/// How often a command says that it is still waiting.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The flags that all these commands have.
#[derive(Debug)]
pub struct Target {
    /// `--data-dir`.
    pub data_dir: Option<PathBuf>,
    /// `--output`.
    pub output: Output,
    /// `--timeout`.
    pub timeout: Duration,
}

/// Sends a request, and prints the answer.
pub async fn run(target: &Target, request: Request) -> Result<(), Failure> {
    let answer = call(target, request.clone()).await?;
    let field = |name: &str| plain(&answer[name]);
    let text = match request {
        Request::AddNode(limits) => join_line(&answer, &limits),
        Request::ListTokens => table_of(&answer, &["id", "state", "used", "uses", "site", "expires"]),
        Request::RevokeToken(_) => format!("Token {} is revoked.\n", field("id")),
        Request::Stop => format!("{} has stopped.\n", field("name")),
        Request::RemoveNode(name) if answer["had_ca_key"] == true => format!(
            "{name} is removed. Delete its data directory, which has the key of the cluster's CA.\n\
             If the machine is in the wrong hands, run `dqlited cert renew-ca --distrust-old`.\n"
        ),
        Request::RemoveNode(name) => format!("{name} is removed.\n"),
        Request::RenewAuthority { distrusts_old: false } => {
            format!("The new CA lasts until {}. Present certificates stay valid.\n", field("expires"))
        }
        Request::RenewAuthority { distrusts_old: true } => format!(
            "The new CA lasts until {}. All client certificates and join tokens are void.\n\
             Run `dqlited cert client` again for each client, and restart it. `dqlited status` lists them.\n",
            field("expires")
        ),
        Request::Status | Request::SignClient { .. } => unreachable!("these have functions of their own"),
    };
    target.output.print(&answer, &text)
}

async fn call(target: &Target, request: Request) -> Answer {
    let data_dir = socket::find(target.data_dir.as_deref())?;
    let awaited =
        if request == Request::Stop { "the member to hand over and stop" } else { "a quorum of the members" };
    let mut calling = std::pin::pin!(socket::call(&data_dir, request, target.timeout));
    loop {
        match tokio::time::timeout(PROGRESS_INTERVAL, &mut calling).await {
            Ok(answer) => return answer,
            Err(_elapsed) => progress(&format!("Waiting for {awaited}")),
        }
    }
}

fn join_line(answer: &Value, limits: &NewToken) -> String {
    let count =
        |count: u32, noun: &str| if count == 1 { format!("one {noun}") } else { format!("{count} {noun}s") };
    let units = [(86_400, "day"), (3600, "hour"), (60, "minute")];
    let (seconds, unit) = units
        .into_iter()
        .find(|(seconds, _)| limits.ttl_seconds.is_multiple_of(*seconds))
        .unwrap_or((1, "second"));
    let (machines, time) = (count(limits.uses, "machine"), count(limits.ttl_seconds / seconds, unit));
    let site = if limits.site.is_empty() { String::new() } else { format!(" in site {}", limits.site) };
    let token = plain(&answer["token"]);
    // A shell takes the brackets of an IPv6 address for a pattern.
    let token = if token.starts_with('[') { format!("'{token}'") } else { token };
    let mut text = format!(
        "On the machine to add, run:\n  dqlited join {token}\nValid for {machines}{site} and {time}.\n"
    );
    if answer["is_loopback"] == true {
        text +=
            "Only this machine reaches that address. For others, start this member with another --address.\n";
    }
    text
}

/// Writes or renews the three files of a client. A renewal keeps the key, so that a client that reloads its files never
/// finds a certificate and a key that do not match.
pub async fn client_certificate(target: &Target, name: &str, folder: &Path) -> Result<(), Failure> {
    let folder: PathBuf = std::path::absolute(folder)
        .map_err(|error| Failure::usage(format!("--dir: {error}")))?
        .components()
        .collect();
    let [ca_file, cert_file, key_file] =
        [CA_FILE, &format!("{name}.crt"), &format!("{name}.key")].map(|file| folder.join(file));
    if cert_file == ca_file {
        return Err(Failure::usage(format!("{name:?} is the name of the CA's file, expected another name")));
    }
    refuse_foreign(&ca_file)?;
    refuse_foreign(&cert_file)?;
    let key = read_or_generate_key(&key_file)?;
    let (name, folder) = (name.to_string(), folder.display().to_string());
    let answer =
        call(target, Request::SignClient { name, folder, public_key: key.public_key().to_vec() }).await?;
    private_file::write(&key_file, &key.to_pem())?;
    private_file::write(&ca_file, &plain(&answer["ca"]))?;
    private_file::write(&cert_file, &plain(&answer["certificate"]))?;

    let [ca_file, cert_file, key_file] =
        [ca_file, cert_file, key_file].map(|file| file.display().to_string());
    let (endpoints, expires) = (&answer["endpoints"], plain(&answer["expires"]));
    progress(&format!(
        "Valid until {expires}; the same command renews it. Flags for kube-apiserver in this site:"
    ));
    let flags = format!(
        "--etcd-servers={}\n--etcd-cafile={ca_file}\n--etcd-certfile={cert_file}\n--etcd-keyfile={key_file}\n",
        plain(endpoints)
    );
    let json = json!({ "endpoints": endpoints, "ca_file": ca_file, "cert_file": cert_file, "key_file": key_file, "expires": expires });
    target.output.print(&json, &flags)?;
    if answer["has_other_server_ca"] == true {
        progress(
            "This member presents its --cert-file, so --etcd-cafile must name the CA of that file instead.",
        );
    }
    Ok(())
}

/// A folder like kubeadm's `pki` has a `ca.crt` of its own, which must not be replaced.
fn refuse_foreign(file: &Path) -> Result<(), Failure> {
    if !file.exists() || crate::tls::issuer(file).is_some_and(|issuer| issuer.contains(AUTHORITY_NAME)) {
        return Ok(());
    }
    Err(Failure::new(format!("{} exists, and was not made by dqlited", file.display()))
        .hint("give another --dir"))
}
