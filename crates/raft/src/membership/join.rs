//! The new member's side of a join: it was added to a running cluster, and asks to be admitted.
//!
//! The leader recognises it by its peer URLs, records the incarnation of its data directory, and tells it its
//! id (`admission.rs`). The new member then receives the log, registers its start (`register.rs`), and gets its vote once
//! it has caught up (`change_membership.rs`).

use std::time::Duration;

use dqlited_proto::peer::peer_client::PeerClient;
use dqlited_proto::peer::{JoinRequest, JoinResponse};
use dqlited_store::MemberId;
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::data_dir::DataDir;
use crate::data_dir::error::DataDirError;
use crate::data_dir::identity::KnownMember;
use crate::environment::{Environment, PeerAddress};
use crate::options::{InitialMember, NodeOptions};
use crate::protocol::ids;
use crate::transport::join_confirmation::JoinConfirmation;
use crate::transport::passport::PROTOCOL;
use crate::transport::peers::channel;

/// Time limit for the answer of one member, which may wait for a quorum.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before all members are asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How often a waiting member logs why.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The first log line comes earlier.
const FIRST_LOG_AFTER: Duration = Duration::from_secs(2);

/// Why a member cannot join a cluster.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The settings name no other member.
    #[error(
        "the cluster exists already, but --initial-cluster names none of its members: name at least one of them"
    )]
    NobodyNamed,
    /// The cluster refuses the member.
    #[error("the cluster does not admit this member: {0}")]
    Refused(String),
    /// The member was admitted, but cannot record that.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
}

/// Asks the members of the cluster until one admits this member, and records who belongs to the cluster.
///
/// If the cluster refuses, the data directory is as before. If it admits the member but that cannot be
/// recorded, the next start asks again with the same data directory, which the cluster then knows.
pub(crate) async fn join(
    environment: &Environment,
    options: &NodeOptions,
    mut data_dir: DataDir,
) -> (DataDir, Result<(), JoinError>) {
    let admitted = match ask_all(environment, options, data_dir.incarnation()).await {
        Ok(admitted) => admitted,
        Err(error) => return (data_dir, Err(error)),
    };
    let (member, disks) = (MemberId(admitted.member), environment.disks.clone());
    tracing::info!(%member, "admitted to the cluster");
    let members = admitted.members.into_iter().map(|member| KnownMember {
        member: member.member,
        peer_urls: member.peer_urls,
        incarnation: member.incarnation,
        public_key: member.public_key.into(),
    });
    let members = members.collect();
    let recording = move || {
        let recorded =
            data_dir.record_join(&*disks, admitted.cluster_id, admitted.cluster_token, member, members);
        (data_dir, recorded.map_err(JoinError::from))
    };
    environment.threads.run(recording).await
}

async fn ask_all(
    environment: &Environment,
    options: &NodeOptions,
    incarnation: &str,
) -> Result<JoinResponse, JoinError> {
    let is_own = |member: &&InitialMember| member.peer_urls.iter().any(|url| options.peer_urls.contains(url));
    let others = options.initial_cluster.iter().filter(|member| !is_own(member));
    // The id is only used in messages. A member that was added later has another one.
    let others: Vec<PeerAddress> = others
        .map(|member| PeerAddress {
            member: ids::member_id(&member.peer_urls, &options.cluster_token),
            urls: member.peer_urls.clone(),
            public_key: Vec::new(),
        })
        .collect();
    if others.is_empty() {
        return Err(JoinError::NobodyNamed);
    }
    let request = JoinRequest {
        protocol: PROTOCOL,
        peer_urls: options.peer_urls.clone(),
        incarnation: incarnation.to_string(),
        name: options.name.clone(),
        secret: environment.random.next().max(1),
        ..JoinRequest::default()
    };
    let _confirmation = JoinConfirmation::start(environment.network.clone(), request.secret);
    let started = Instant::now();
    let mut next_log = started + FIRST_LOG_AFTER;
    loop {
        let mut reasons = Vec::new();
        for other in &others {
            match ask(environment, other, request.clone()).await {
                Ok(admitted) => return Ok(admitted),
                // Asking again would not help: the leader has refused the join, or a member the certificate.
                Err(status) if status.code() == Code::FailedPrecondition => {
                    return Err(JoinError::Refused(status.message().to_string()));
                }
                Err(status) => reasons.push(format!("{}: {}", other.urls.join(", "), status.message())),
            }
        }
        if Instant::now() >= next_log {
            next_log = Instant::now() + LOG_INTERVAL;
            let (seconds, reasons) = (started.elapsed().as_secs(), reasons.join("; "));
            tracing::info!(seconds, reasons, "waiting to be admitted to the cluster");
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn ask(
    environment: &Environment,
    other: &PeerAddress,
    request: JoinRequest,
) -> Result<JoinResponse, Status> {
    let channel = channel(environment.network.clone(), other.clone(), ANSWER_TIMEOUT);
    match tokio::time::timeout(ANSWER_TIMEOUT, PeerClient::new(channel).join(request)).await {
        Ok(answer) => Ok(answer?.into_inner()),
        Err(_elapsed) => Err(Status::deadline_exceeded("no answer")),
    }
}
