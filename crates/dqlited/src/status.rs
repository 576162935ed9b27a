//! `dqlited status`: queries running members and prints their status.

mod advice;
mod cluster;
mod http;
mod table;

use std::io::IsTerminal;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dqlited_raft::program_files::ADMIN_SOCKET;
use rustls::ClientConfig;
use serde_json::{Map, Value};
use tokio::time::timeout;

use crate::admin::request::Request;
use crate::admin::socket;
use crate::failure::Failure;
use crate::manage::Target;
use crate::output::{self, Output};
use crate::urls::{self, Url};
use crate::{clock, tls};

/// The HTTP path of a member's status (docs/etcd-api.md).
const PATH: &str = "/dqlited/status";

/// How long a member may take to say that it is ready.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// The member that is asked if this user finds none by its socket.
const DEFAULT_ENDPOINT: &str = "http://127.0.0.1:2379";
/// Pause between two refreshes of `--watch`.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// Moves a terminal's cursor to the top, and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[J";

/// The flags of `dqlited status`.
#[derive(Debug)]
pub struct StatusOptions {
    /// `--data-dir`, `--output` and `--timeout`.
    pub target: Target,
    /// `--endpoints`.
    pub endpoints: Option<String>,
    /// `--cacert`.
    pub ca: Option<PathBuf>,
    /// `--cert`.
    pub cert: Option<PathBuf>,
    /// `--key`.
    pub key: Option<PathBuf>,
    /// `--watch`.
    pub watches: bool,
}

/// The answers of the members that were asked, each with its endpoint, and why others are missing.
struct Report {
    members: Vec<(String, Map<String, Value>)>,
    failure: Option<Failure>,
}

/// Prints the status. Without `--watch`, fails if a member that was asked did not answer.
pub async fn run(options: &StatusOptions) -> Result<(), Failure> {
    loop {
        let Report { members, failure } = ask(options).await?;
        let text = match options.target.output {
            Output::Table => text(&members, options),
            Output::Json => json(members),
        };
        if !options.watches {
            return output::print(&text).and(failure.map_or(Ok(()), Err));
        }
        let in_place = options.target.output == Output::Table && std::io::stdout().is_terminal();
        output::print(&if in_place {
            format!("{CLEAR}{}\n\n{text}", clock::timestamp(clock::now()))
        } else {
            text
        })?;
        failure.inspect(|failure| output::progress(&failure.to_string()));
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

/// The cluster, warnings, the members that were asked, and the settings. `--watch` shows only what fits on a screen.
fn text(members: &[(String, Map<String, Value>)], options: &StatusOptions) -> String {
    let Some((_, first)) = members.first() else { return String::new() };
    let mut sections = Vec::from_iter(members.iter().find_map(|(_, answer)| cluster::render(answer)));
    if !options.watches || sections.is_empty() {
        sections.push(table::render(members));
        let settings = first.get("settings").filter(|settings| output::items(settings).next().is_some());
        sections.extend(settings.map(|settings| output::table_of(settings, &["setting", "value", "from"])));
    }
    sections.join("\n")
}

async fn ask(options: &StatusOptions) -> Result<Report, Failure> {
    if let Some(endpoints) = &options.endpoints {
        return ask_endpoints(options, endpoints).await;
    }
    let Target { data_dir, timeout, .. } = &options.target;
    let asking = async {
        let data_dir = socket::find(data_dir.as_deref())?;
        let answer = socket::call(&data_dir, Request::Status, *timeout).await?;
        Ok((
            data_dir.join(ADMIN_SOCKET).display().to_string(),
            serde_json::from_value(answer).map_err(Failure::of)?,
        ))
    };
    let failure = match asking.await {
        Ok(member) => return Ok(Report { members: vec![member], failure: None }),
        Err(failure) => Some(failure),
    };
    // The member may run as another user, or in a container.
    if data_dir.is_none()
        && let report @ Report { failure: None, .. } = ask_endpoints(options, DEFAULT_ENDPOINT).await?
    {
        return Ok(report);
    }
    Ok(Report { members: Vec::new(), failure })
}

/// Asks all these members at the same time.
async fn ask_endpoints(options: &StatusOptions, endpoints: &str) -> Result<Report, Failure> {
    // Like in etcdctl, certificate flags enable TLS.
    let scheme = if options.ca.is_some() || options.cert.is_some() { "https" } else { "http" };
    let endpoints = urls::endpoints(endpoints, scheme)
        .map_err(|error| Failure::usage(format!("--endpoints: {error}")))?;
    if endpoints.is_empty() {
        return Err(Failure::usage("--endpoints: empty, expected HOST:PORT or a URL"));
    }
    let (limit, tls) = (options.target.timeout, client_tls(options, &endpoints)?);

    let queries: Vec<_> =
        endpoints.iter().map(|endpoint| tokio::spawn(query(endpoint.clone(), tls.clone(), limit))).collect();
    let mut members = Vec::new();
    let mut errors = Vec::new();
    for (endpoint, query) in endpoints.iter().zip(queries) {
        match query.await.expect("a task that panics ends the process") {
            Ok(status) => members.push((endpoint.to_string(), status)),
            Err(error) => errors.push(format!("{endpoint}: {error}")),
        }
    }
    let failure = Failure::new(errors.join("\nerror: "))
        .hint("--endpoints must list client URLs of running dqlited members, as `dqlited start` prints them");
    Ok(Report { members, failure: (!errors.is_empty()).then_some(failure) })
}

/// Whether a member serves clients at this URL.
pub async fn is_served(endpoint: &Url) -> bool {
    matches!(timeout(ANSWER_MAX, http::get(endpoint, None, "/readyz")).await, Ok(Ok(_)))
}

fn client_tls(options: &StatusOptions, endpoints: &[Url]) -> Result<Option<Arc<ClientConfig>>, Failure> {
    let identity = match (&options.cert, &options.key) {
        (Some(cert), Some(key)) => Some((cert.as_path(), key.as_path())),
        (None, None) => None,
        (Some(_), None) => return Err(Failure::usage("--cert: requires --key")),
        (None, Some(_)) => return Err(Failure::usage("--key: requires --cert")),
    };
    match (endpoints.iter().find(|endpoint| endpoint.is_secure), &options.ca) {
        (None, _) => Ok(None),
        (Some(endpoint), None) => Err(Failure::usage(format!("--cacert: required for \"{endpoint}\""))),
        (Some(_), Some(ca)) => tls::client(ca, identity).map(Some),
    }
}

async fn query(
    endpoint: Url,
    tls: Option<Arc<ClientConfig>>,
    limit: Duration,
) -> Result<Map<String, Value>, String> {
    let body = timeout(limit, http::get(&endpoint, tls.filter(|_| endpoint.is_secure), PATH))
        .await
        .map_err(|_| format!("no answer within {limit:?}"))??;
    match serde_json::from_slice(&body) {
        Ok(Value::Object(answer)) => Ok(answer),
        _ => Err(format!("the response to {PATH} is not a status of dqlited")),
    }
}

fn json(members: Vec<(String, Map<String, Value>)>) -> String {
    let members: Vec<Value> = members
        .into_iter()
        .map(|(endpoint, mut answer)| {
            answer.insert("endpoint".into(), Value::String(endpoint));
            Value::Object(answer)
        })
        .collect();
    let mut text = serde_json::to_string_pretty(&members).expect("JSON values can always be serialized");
    text.push('\n');
    text
}
