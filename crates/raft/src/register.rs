//! The first entry of each start: registers the boot and publishes the member's record, before anything else
//! is proposed (rule W1).

use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlited_store::command::{Kind, RegisterMember};
use dqlited_store::{Command, CommandError};

use crate::data_dir::DataDir;
use crate::data_dir::error::DataDirError;
use crate::environment::Disks;
use crate::membership::address_change::keep_announcing;
use crate::node::{Node, Parts};
use crate::proposal::outcome::Proposed;
use crate::start_error::StartError;
use crate::transport::passport::PROTOCOL;

/// How often a joining member checks whether it has received its first entry.
const FIRST_ENTRY_INTERVAL: Duration = Duration::from_millis(10);
/// Time limit for the first entry of an only member.
const ONLY_MEMBER_TIMEOUT: Duration = Duration::from_secs(60);
/// A member with others waits for ever: without a quorum, nothing is applied.
const FOR_EVER: Duration = Duration::from_secs(100 * 365 * 86_400);
/// How often a waiting start logs why.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Proposes the entry and waits until it is applied.
pub(crate) async fn register(node: &Node) -> Result<(), StartError> {
    let parts = &node.parts;
    let started = parts.context.now();
    let voters = parts.consensus.quorum().voters();
    let is_only_voter = voters.iter().eq([&parts.context.member]);
    let deadline = started + if is_only_voter { ONLY_MEMBER_TIMEOUT } else { FOR_EVER };
    let registering = async {
        record_log(parts).await?;
        wait_for_enrolment(parts).await;
        Ok::<_, StartError>(parts.proposer.propose(entry(parts), deadline).await)
    };
    let failure = &parts.context.failure;
    let proposed = tokio::select! {
        // In a fixed order, so that a simulation can be repeated.
        biased;
        reason = failure.happened() => return Err(StartError::Failed(reason)),
        // Nothing will ever be proposed in this start.
        () = parts.context.damage.became_read_only() => return Ok(()),
        proposed = registering => proposed?,
        () = node.must_restart() => return Err(StartError::MustRestart),
        refusal = keep_announcing(&parts.context, parts.consensus.peers()) => return Err(refusal.into()),
        never = log_waiting(node, started) => never,
    };
    match proposed {
        Ok(Proposed { result: Ok(_), .. }) => {
            parts.elections.view().registered();
            record_registration(parts).await;
            Ok(())
        }
        // The member was removed while it was away. Until its vote is revoked, the others may need it for
        // that, and if it leads it must transfer its leadership. Then it fails.
        Ok(Proposed { result: Err(CommandError::MemberRemoved), .. }) => {
            parts.elections.view().registered();
            Err(StartError::Failed(failure.happened().await))
        }
        Ok(Proposed { result: Err(error), .. }) => {
            Err(StartError::Failed(format!("the store refused to register this start: {error:?}")))
        }
        // This has stopped the proposal.
        Err(_) if parts.context.damage.is_unusable() => {
            node.must_restart().await;
            Err(StartError::MustRestart)
        }
        // The reason of the failure says more than the error of the proposal.
        Err(_) if failure.has_happened() => Err(StartError::Failed(failure.happened().await)),
        Err(error) => Err(StartError::FirstEntry(error)),
    }
}

fn entry(parts: &Parts) -> Command {
    let (data_dir, options) = (&parts.data_dir, &parts.context.options);
    Command {
        kind: Some(Kind::RegisterMember(RegisterMember {
            member: parts.context.member.0,
            boot: data_dir.boot(),
            boot_nonce: data_dir.boots().present.nonce,
            incarnation: data_dir.incarnation().to_string(),
            name: options.name.clone(),
            peer_urls: options.peer_urls.clone(),
            client_urls: options.client_urls.clone(),
            site: options.site.clone(),
            protocol_min: PROTOCOL,
            protocol_max: PROTOCOL,
            voters_max: options.voters_max,
            public_key: options.public_key.clone(),
        })),
    }
}

/// Records in the data directory that the log has entries, once it has. A joining member must wait for its
/// first ones.
async fn record_log(parts: &Arc<Parts>) -> Result<(), StartError> {
    if parts.data_dir.has_had_log() {
        return Ok(());
    }
    while parts.consensus.log().durable().is_none() {
        tokio::time::sleep(FIRST_ENTRY_INTERVAL).await;
    }
    Ok(record(parts, DataDir::record_log).await?)
}

/// A member that joins with a token first applies the log up to its own record. Its join counts as complete once it has
/// registered, and must still be withdrawn if the transfer fails.
async fn wait_for_enrolment(parts: &Parts) {
    let options = &parts.context.options;
    while options.uses_keys() && options.joins && !parts.members.knows_itself() {
        tokio::time::sleep(FIRST_ENTRY_INTERVAL).await;
    }
}

/// Records that this boot is registered. If that fails, the next start only carries one more unregistered
/// boot.
async fn record_registration(parts: &Arc<Parts>) {
    if let Err(error) = record(parts, DataDir::record_registration).await {
        tracing::debug!(%error, "registration not recorded");
    }
}

async fn record(
    parts: &Arc<Parts>,
    write: fn(&DataDir, &dyn Disks) -> Result<(), DataDirError>,
) -> Result<(), DataDirError> {
    let (environment, parts) = (&parts.context.environment, parts.clone());
    environment.threads.run(move || write(&parts.data_dir, &*parts.context.environment.disks)).await
}

/// Logs from time to time what the start is waiting for.
async fn log_waiting(node: &Node, started: Instant) -> ! {
    loop {
        tokio::time::sleep(LOG_INTERVAL).await;
        let seconds = node.parts.context.now().saturating_duration_since(started).as_secs();
        match node.leadership().borrow().leader {
            None => tracing::info!(seconds, "waiting for a quorum of the members to elect a leader"),
            Some(leader) => tracing::info!(seconds, %leader, "waiting for the leader to register this start"),
        }
    }
}
