//! A member that starts at a new address announces it, before it votes or registers its start.
//!
//! A clone of a machine looks like one that has moved, and two processes must never share a vote. So the other members
//! first call the old address, and refuse the move if the member's key still answers there.

use std::time::Duration;

use dqlited_proto::peer::{AnnounceRequest, AnnounceResponse, ClusterMember};
use dqlited_store::command::{Kind, UpdateMember};
use dqlited_store::{Command, MemberId};
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use crate::environment::context::Context;
use crate::membership::members::Members;
use crate::protocol::types::StoredMembership;
use crate::transport::access::Exclusion;
use crate::transport::passport::Caller;
use crate::transport::peers::{Lane, Peers};

/// Pause between two announcements.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How often a waiting member logs why.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Why a member may not start at its address.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct MoveRefused(String);

/// The answers to one announcement.
#[derive(Default)]
struct Answers {
    is_committed: bool,
    agreed: Vec<MemberId>,
    errors: Vec<String>,
}

/// Returns once this member may vote at its present address: at once if it has not moved, otherwise when the move is
/// committed. If that needs its own vote, the consent of all other voters is enough: none of them has reached a clone.
pub(crate) async fn announce(
    context: &Context,
    peers: &Peers,
    membership: &StoredMembership,
) -> Result<(), MoveRefused> {
    let is_other = |member: &MemberId| *member != context.member;
    let voters: Vec<MemberId> = membership.voter_ids().map(MemberId).filter(is_other).collect();
    let (old, new) = (peers.urls(context.member), &context.options.peer_urls);
    if !peers.uses_keys || voters.is_empty() || old == *new {
        return Ok(());
    }
    tracing::info!(old = old.join(","), new = new.join(","), "announcing a new address");
    // openraft reports the membership only after its start.
    peers.set_membership(membership.nodes().map(|(id, node)| (MemberId(*id), node.0.as_str())));
    let mut next_log = Instant::now();
    loop {
        let answers = ask_twice(peers, &peers.others(), new).await?;
        if answers.is_committed || voters.iter().all(|voter| answers.agreed.contains(voter)) {
            return Ok(());
        }
        if Instant::now() >= next_log {
            next_log = Instant::now() + LOG_INTERVAL;
            tracing::warn!(
                reasons = answers.errors.join("; "),
                "waiting for a quorum to accept the new address"
            );
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Repeats the announcement while a start waits for its registration. The move may not be committed yet, or the cluster may
/// have another address for this member than its own store. Returns only if the address is refused.
pub(crate) async fn keep_announcing(context: &Context, peers: &Peers) -> MoveRefused {
    if !peers.uses_keys {
        return std::future::pending().await;
    }
    loop {
        sleep(RETRY_PAUSE).await;
        if let Err(refusal) = ask_twice(peers, &peers.others(), &context.options.peer_urls).await {
            return refusal;
        }
    }
}

/// A dry run comes first, so that no member commits a move that another one refuses.
async fn ask_twice(peers: &Peers, others: &[MemberId], urls: &[String]) -> Result<Answers, MoveRefused> {
    let request = |is_dry_run| AnnounceRequest { peer_urls: urls.to_vec(), is_dry_run };
    let checked = ask(peers, others, request(true)).await?;
    let mut answers = ask(peers, &checked.agreed, request(false)).await?;
    answers.errors.extend(checked.errors);
    Ok(answers)
}

async fn ask(peers: &Peers, others: &[MemberId], request: AnnounceRequest) -> Result<Answers, MoveRefused> {
    let request = &request;
    let calls = others.iter().map(|other| async move {
        let mut client =
            peers.client(*other, Lane::Snapshots).ok_or(Status::unavailable("its address is unknown"))?;
        // The connection, the check of another announcement and of this one, and a proposal.
        let answer = timeout(4 * peers.call_timeout(), client.announce(request.clone())).await;
        Ok(answer.map_err(|_elapsed| Status::unavailable("no answer"))??.into_inner())
    });
    let mut answers = Answers::default();
    for (other, answer) in others.iter().zip(join_all(calls).await) {
        match answer {
            Ok(AnnounceResponse { refusal, .. }) if !refusal.is_empty() => return Err(MoveRefused(refusal)),
            Ok(AnnounceResponse { is_committed, moving, .. }) => {
                let known = peers.announced();
                for other in moving.iter().filter(|other| !known.contains_key(&MemberId(other.member))) {
                    peers.set_announced(MemberId(other.member), &other.peer_urls);
                }
                answers.is_committed |= is_committed;
                answers.agreed.push(*other);
            }
            Err(status) => match Exclusion::of(&status) {
                Some(exclusion) => return Err(MoveRefused(exclusion.to_string())),
                None => {
                    answers.errors.push(format!("{}: {}", peers.urls(*other).join(","), status.message()))
                }
            },
        }
    }
    Ok(answers)
}

/// Checks the address that another member announces, and proposes it if it is new. `members` is `None` while this member is
/// starting: it may be waiting for the caller's consent to its own move.
pub(crate) async fn answer(
    peers: &Peers,
    members: Option<&Members>,
    caller: &Caller,
    request: AnnounceRequest,
) -> Result<AnnounceResponse, Status> {
    let (AnnounceRequest { peer_urls, is_dry_run }, mut response) = (request, AnnounceResponse::default());
    if !peers.uses_keys || peer_urls.is_empty() {
        return Err(Status::invalid_argument("expected a peer URL, and a cluster with its own CA"));
    }
    if peers.urls(caller.member) == peer_urls {
        return Ok(AnnounceResponse { is_committed: true, ..response });
    }
    let turn = peers.announcing.lock().await;
    response.refusal = reason_to_refuse(peers, caller, &peer_urls).await?.unwrap_or_default();
    if is_dry_run || !response.refusal.is_empty() {
        return Ok(response);
    }
    peers.set_announced(caller.member, &peer_urls);
    drop(turn);
    if let Some(members) = members {
        response.is_committed = members.propose_move(caller.member, &peer_urls).await;
    }
    for (member, peer_urls) in peers.announced().into_iter().filter(|(member, _)| *member != caller.member) {
        response.moving.push(ClusterMember { member: member.0, peer_urls, ..ClusterMember::default() });
    }
    Ok(response)
}

async fn reason_to_refuse(peers: &Peers, caller: &Caller, new: &[String]) -> Result<Option<String>, Status> {
    let has_address = |member: &MemberId| {
        *member != caller.member && peers.urls(*member).iter().any(|url| new.contains(url))
    };
    if let Some(other) = peers.incarnations().into_keys().find(has_address) {
        return Ok(Some(format!(
            "the address {} belongs to member {other}: start with another --address",
            new.join(",")
        )));
    }
    let mut places = vec![new.to_vec(), peers.urls(caller.member)];
    places.extend(peers.announced().remove(&caller.member));
    let found = join_all(places.iter().map(|urls| peers.is_caller_at(caller, urls))).await;
    if let Some(at) = found.iter().position(|is_caller| *is_caller == Ok(false)) {
        return Ok(Some(format!(
            "this member still runs at {}, so this machine is a clone of it, or the other way round: keep the \
             original, and let the copy join with an empty data directory",
            places[at].join(",")
        )));
    }
    found[0]
        .as_ref()
        .map(|_| None)
        .map_err(|error| Status::unavailable(format!("cannot connect to the new address: {error}")))
}

impl Members {
    /// Returns whether the move is known to be committed. Repeating it does no harm.
    async fn propose_move(&self, member: MemberId, urls: &[String]) -> bool {
        let view = self.elections.view();
        if !view.is_registered() || view.leader_id().is_none() {
            return false;
        }
        let update = Kind::UpdateMember(UpdateMember { member: member.0, peer_urls: urls.to_vec() });
        let deadline = self.context.now() + self.peers.call_timeout();
        let proposed = self.proposer.propose(Command { kind: Some(update) }, deadline).await;
        let is_committed = proposed.is_ok_and(|proposed| proposed.result.is_ok());
        if is_committed {
            tracing::info!(%member, address = urls.join(","), "member moved");
        }
        is_committed
    }
}
