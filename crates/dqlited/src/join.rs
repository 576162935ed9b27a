//! `dqlited join`: enrols this machine with a token, prepares its data directory, and starts the member.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dqlited_credentials::Token;
use dqlited_credentials::enrolment::{Application, PROTOCOL, Request, Response};
use dqlited_etcd::server::tls_failure;
use dqlited_raft::is_initialised;
use dqlited_raft::program_files::IdleDataDir;
use prost::Message;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

use crate::config::Config;
use crate::config::address::HostPort;
use crate::failure::Failure;
use crate::output::progress;
use crate::settings::{Settings, Source};
use crate::start::{self, StartOptions, listeners, pending_join};
use crate::tls::own::OwnCertificates;
use crate::tls::pinned::{Connector, Expected, has_fingerprint};
use crate::{clock, frame, remembered, runtime, tls};

/// Time limit for the connection to the member in the token, and again for its answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// The command line of `dqlited join`.
#[derive(Debug)]
pub struct JoinOptions {
    /// The token from `dqlited add-node`, or `-` for stdin.
    pub token: String,
    /// `--no-start`.
    pub starts_later: bool,
    /// Everything that `dqlited start` takes too.
    pub start: StartOptions,
}

/// Joins the cluster, and runs the member until it is stopped or fails.
pub fn run(options: &JoinOptions) -> Result<(), Failure> {
    let settings = options.start.settings()?;
    let data_dir = Path::new(settings.text("data-dir"));
    let join =
        Join { options, token: read_token(&options.token)?, data_dir, own: OwnCertificates::load(data_dir)? };
    let enrolled = block_on(join.enrol(settings.clone()))?;
    if options.starts_later {
        let starts_by = clock::timestamp(enrolled.starts_by);
        let json = json!({ "member_id": format!("{:x}", enrolled.member), "data_dir": data_dir, "start_by": starts_by });
        let text = format!(
            "The data directory is ready. Before the token expires ({starts_by}), run:\n  dqlited start --data-dir {}\n",
            data_dir.display()
        );
        return options.start.output.print(&json, &text);
    }
    let ended = start::run(&options.start);
    if pending_join::read(data_dir)?.is_none() {
        return ended;
    }
    match block_on(async { join.call(join.connect().await?, None).await }) {
        Ok(_) => progress("The cluster has removed this member again. The same command repeats the join."),
        Err(failure) => progress(&format!("The join could not be withdrawn: {}.", failure.text)),
    }
    ended.and(Err(Failure::new("the join was interrupted")))
}

fn read_token(argument: &str) -> Result<Token, Failure> {
    let text = match argument {
        "-" => io::stdin().lines().next().transpose().map_err(Failure::of)?.unwrap_or_default(),
        token => token.to_string(),
    };
    text.parse().map_err(|error| {
        Failure::usage(format!("{error}"))
            .hint("copy the whole line that `dqlited add-node` prints on a member")
    })
}

/// Runs one step on a runtime of its own, whose end closes all its listeners.
fn block_on<T>(step: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    runtime()?.block_on(step)
}

struct Join<'a> {
    options: &'a JoinOptions,
    token: Token,
    data_dir: &'a Path,
    own: Arc<OwnCertificates>,
}

impl Join<'_> {
    /// Has the cluster add this machine, and writes everything that `dqlited start` needs.
    async fn enrol(&self, mut settings: Settings) -> Result<Response, Failure> {
        self.check_data_dir()?;
        progress(&format!("Connecting to {}", self.token.address));
        let stream = self.connect().await?;
        let local = stream.get_ref().0.local_addr().map_err(Failure::of)?;
        settings.fall_back("address", local.ip().to_string(), Source::Flag)?;
        let mut config = Config::from_settings(settings)?;
        let _new_folders = start::data_dir::prepare(&config)?;
        let _listeners = self.listen(&config).await?;
        let locked = IdleDataDir::lock(self.data_dir).map_err(Failure::of)?;
        // Again under the lock, because data is deleted below.
        self.check_data_dir()?;
        self.own.save_key()?;

        let application = self.application(&config);
        progress(&format!(
            "The cluster's CA matches the token. Joining as {} at {}",
            application.name, application.address
        ));
        let enrolled = self.call(stream, Some(application)).await?;
        locked.discard_member().map_err(Failure::of)?;
        pending_join::write(self.data_dir, &enrolled.peer_urls)?;
        self.own.replace(enrolled.certificates.clone())?;
        self.own.save_certificates()?;
        config.settings.fall_back("site", enrolled.site.clone(), Source::Flag)?;
        remembered::remember(&config)?;
        progress(&format!("Added as member {:x}", enrolled.member));
        Ok(enrolled)
    }

    /// Refuses a directory with a member's data, unless that is left from a failed join of this very cluster.
    fn check_data_dir(&self) -> Result<(), Failure> {
        let trusted = &self.own.current().certificates.trusted;
        let is_same_cluster = trusted.iter().any(|der| has_fingerprint(der, self.token.pin));
        let shown = self.data_dir.display();
        if !is_initialised(self.data_dir) || (is_same_cluster && pending_join::read(self.data_dir)?.is_some())
        {
            Ok(())
        } else if is_same_cluster {
            Err(Failure::new(format!("{shown} belongs to a member of this cluster already"))
                .hint("run `dqlited start`; if that member was removed, join with an empty --data-dir"))
        } else {
            Err(Failure::new(format!("{shown} has the data of another cluster"))
                .hint("join with an empty --data-dir, or stop that member and move its directory away"))
        }
    }

    /// Finds faults of ports and certificates before the cluster changes, and answers when the cluster connects back.
    async fn listen(&self, config: &Config) -> Result<JoinSet<()>, Failure> {
        let tls = config.tls.as_ref().map(|files| tls::server_with(files, Some(&self.own))).transpose()?;
        listeners::bind(config, tls).await?;
        let mut tasks = JoinSet::new();
        for url in &config.cluster.listen_peer {
            tasks.spawn(send_key(listeners::bind_peer(config, url)?, self.own.clone()));
        }
        Ok(tasks)
    }

    fn application(&self, config: &Config) -> Application {
        Application {
            secret: self.token.secret.to_vec(),
            name: config.name.clone(),
            address: config.address.as_ref().expect("it has a default here").to_string(),
            site: config.cluster.site.clone(),
            is_new_site: self.options.start.is_new_site,
            starts_later: self.options.starts_later,
            now: clock::now(),
        }
    }

    /// Connects to the member in the token, and checks that the pinned CA has signed it.
    async fn connect(&self) -> Result<TlsStream<TcpStream>, Failure> {
        let Token { address, pin, .. } = &self.token;
        let HostPort { host, port } =
            address.parse().map_err(|error| Failure::usage(format!("the token: {error}")))?;
        let unreachable = |error: io::Error| {
            Failure::new(format!("cannot connect to {address}: {}", tls_failure::describe(&error)))
                .hint("check that this member runs and that its port is open, or put another member's address before the slash")
        };
        let stream = self.in_time(TcpStream::connect((host, port))).await.map_err(unreachable)?;
        stream.set_nodelay(true).map_err(unreachable)?;
        let connector = Connector::new(&self.own, PROTOCOL);
        self.in_time(connector.connect(stream, Expected::Authority(*pin))).await.map_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => Failure::new(format!("the token is for another cluster than the one at {address}, or that cluster has replaced its CA"))
                .hint("run `dqlited add-node` on a member of the cluster that this machine should join"),
            _ => unreachable(error),
        })
    }

    async fn call(
        &self,
        mut stream: TlsStream<TcpStream>,
        application: Option<Application>,
    ) -> Result<Response, Failure> {
        let calling = async {
            frame::send(&mut stream, &Request { application }.encode_to_vec()).await?;
            Ok(Response::decode(&*frame::receive(&mut stream, frame::RESPONSE_BYTES_MAX).await?)?)
        };
        match self.in_time(calling).await {
            Ok(response) if response.error.is_empty() => Ok(response),
            Ok(Response { error, hint, .. }) => Err(Failure { hint, ..Failure::new(error) }),
            Err(error) => Err(Failure::new(format!("no answer from {}: {error}", self.token.address))
                .hint("run the same command again")),
        }
    }

    async fn in_time<T>(&self, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        timeout(self.options.start.timeout.unwrap_or(CALL_TIMEOUT).min(CALL_TIMEOUT), step).await?
    }
}

async fn send_key(listener: TcpListener, own: Arc<OwnCertificates>) {
    while let Ok((mut stream, _)) = listener.accept().await {
        // If the cluster does not get the key, its answer says so.
        let _ = stream.write_all(own.public_key()).await;
    }
}
