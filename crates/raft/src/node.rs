//! The handle on a running member. Most methods call one component.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dqlited_store::read::ReadView;
use dqlited_store::{Command, MemberId, Revision, StoreError};
use futures::future::BoxFuture;
use tokio::sync::{OnceCell, watch};

use crate::apply::applier::Applier;
use crate::apply::checkpoint::Checkpointer;
use crate::apply::listener::ApplyListener;
use crate::consensus::proposer::Proposer;
use crate::consensus::raft::Consensus;
use crate::data_dir::DataDir;
use crate::data_dir::error::DataDirError;
use crate::data_dir::identity::KnownMember;
use crate::data_dir::store_fault::{self, StoreFault};
use crate::election::elections::Elections;
use crate::election::leader_query::LeaderQueryHandler;
use crate::election::transfer::TransferError;
use crate::environment::Environment;
use crate::environment::context::Context;
use crate::environment::store_damage::ReadOnly;
use crate::membership::members::Members;
use crate::options::NodeOptions;
use crate::peer_service::service::PeerService;
use crate::proposal::outcome::{AnswerRoom, ProposeError, Proposed};
use crate::proposal::proposals::Proposals;
use crate::read::error::ReadFailure;
use crate::read::hash::{MemberHash, StoreCheck, check_store, query_hash, request_check};
use crate::read::permits::ReadPermits;
use crate::read::reads::{Barrier, Reads, Timed};
use crate::snapshot::fetch::StoreFetcher;
use crate::snapshot::receiver::SnapshotReceiver;
use crate::start::Starting;
use crate::start_error::StartError;
use crate::status::{LeaderState, NodeCounters, NodeStatus};

/// A running member. Clones share it.
#[derive(Clone)]
pub struct Node {
    pub(crate) parts: Arc<Parts>,
}

/// The components of a member. Only the files beside this one use all
/// of them.
pub(crate) struct Parts {
    pub context: Context,
    pub proposals: Arc<Proposals>,
    pub reads: Arc<Reads>,
    pub applier: Applier,
    pub checkpointer: Checkpointer,
    pub service: PeerService,
    pub consensus: Arc<Consensus>,
    pub proposer: Arc<Proposer>,
    pub elections: Arc<Elections>,
    pub members: Arc<Members>,
    pub receiver: Arc<SnapshotReceiver>,
    pub fetcher: StoreFetcher,
    /// Set once the member has stopped.
    pub stopped: OnceCell<()>,
    /// Holds the lock on the data directory. Dropped last, so that the lock is released after the components
    /// were told to end.
    pub data_dir: DataDir,
}

impl Node {
    pub(crate) fn new(parts: Parts) -> Node {
        Node { parts: Arc::new(parts) }
    }

    /// Opens the data directory, starts the member, and returns once it can serve. A member with others waits
    /// for a quorum.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start(options: NodeOptions, listener: Arc<dyn ApplyListener>) -> Result<Node, StartError> {
        Node::start_in(Environment::default(), options, listener).await
    }

    /// As [`Node::start`], in an environment with other clocks, disks, networks or threads.
    ///
    /// The future is boxed so that this crate contains the code of the whole member. Otherwise each crate that
    /// starts one would compile openraft again.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start_in(
        environment: Environment,
        options: NodeOptions,
        listener: Arc<dyn ApplyListener>,
    ) -> BoxFuture<'static, Result<Node, StartError>> {
        Box::pin(async move { Starting::begin(environment, options, listener).await?.finish().await })
    }

    /// This member's id.
    pub fn member_id(&self) -> MemberId {
        self.parts.context.member
    }

    /// The cluster's id.
    pub fn cluster_id(&self) -> u64 {
        self.parts.data_dir.cluster_id()
    }

    /// The data directory. Backups and the reserve against a full disk are written there as well.
    pub fn data_dir(&self) -> &Path {
        self.parts.data_dir.path()
    }

    /// The Raft term, for the headers of answers.
    pub fn term(&self) -> u64 {
        self.parts.elections.view().term()
    }

    /// The election timeout that clients rely on ([`crate::Timing::client_election_timeout`]).
    pub fn election_timeout(&self) -> Duration {
        self.parts.elections.timers().client_election_timeout()
    }

    /// The revision of the last published entry. The answer of a read must use the revision of its view
    /// instead.
    pub fn revision(&self) -> Revision {
        self.parts.reads.visibility.revision()
    }

    /// Proposes a command and waits until it was applied here. It is never applied twice.
    ///
    /// # Errors
    /// [`ProposeError`]. Some leave the outcome open.
    pub async fn propose(&self, command: Command, deadline: Instant) -> Result<Proposed, ProposeError> {
        self.parts.proposer.propose(command, deadline).await
    }

    /// As [`Node::propose`], for a command whose answer may be large.
    ///
    /// # Errors
    /// [`ProposeError`]. Some leave the outcome open.
    pub async fn propose_with_room(
        &self,
        command: Command,
        deadline: Instant,
        room: Arc<dyn AnswerRoom>,
    ) -> Result<Proposed, ProposeError> {
        self.parts.proposer.propose_with_room(command, deadline, Some(room)).await
    }

    /// The read index: the barrier of a linearizable read. The leader confirms its leadership by a round that
    /// starts after this call (rule R1).
    ///
    /// # Errors
    /// [`ReadFailure::NoLeader`] if that does not happen before the deadline.
    pub async fn linearizable_barrier(&self, deadline: Instant) -> Result<Barrier, ReadFailure> {
        if self.parts.context.failure.has_happened() {
            return Err(ReadFailure::Stopped);
        }
        if let Some(ReadOnly { damage, is_complete }) = self.parts.context.damage.read_only()
            && self.parts.consensus.quorum().voters().iter().eq([&self.member_id()])
        {
            // The read index names an entry that will not be applied. An only voter needs none.
            return if is_complete {
                Ok(self.local_barrier())
            } else {
                Err(StoreError::Damaged(damage).into())
            };
        }
        let read_index = self.parts.elections.read_index(deadline).await;
        read_index.map(Barrier).map_err(|_| ReadFailure::NoLeader)
    }

    /// The barrier of a serializable read: everything that this process has answered or published so far
    /// (rule D5).
    pub fn local_barrier(&self) -> Barrier {
        self.parts.reads.local_barrier()
    }

    /// Runs `read` on a reader thread, on a view that contains the barrier. A read that takes long needs a
    /// permit ([`Node::read_permits`]). It is cancelled if the returned future is dropped.
    ///
    /// # Errors
    /// [`ReadFailure`].
    pub async fn read<T: Send + 'static>(
        &self,
        barrier: Barrier,
        deadline: Instant,
        read: impl FnOnce(&dyn ReadView) -> T + Send + 'static,
    ) -> Result<T, ReadFailure> {
        Ok(self.read_timed(barrier, deadline, read).await?.answer)
    }

    /// As [`Node::read`], and returns when the read passed each stage.
    ///
    /// # Errors
    /// [`ReadFailure`].
    pub async fn read_timed<T: Send + 'static>(
        &self,
        barrier: Barrier,
        deadline: Instant,
        read: impl FnOnce(&dyn ReadView) -> T + Send + 'static,
    ) -> Result<Timed<T>, ReadFailure> {
        self.parts.reads.read(barrier, deadline, read).await
    }

    /// Permits to use a reader thread for longer than some milliseconds.
    pub fn read_permits(&self) -> &ReadPermits {
        &self.parts.reads.long_reads
    }

    /// Runs a `read` whose duration grows with the size of the store, such as a hash or a backup. Few of them
    /// run at once, on threads of their own.
    ///
    /// # Errors
    /// [`ReadFailure`].
    pub async fn full_read<T: Send + 'static>(
        &self,
        barrier: Barrier,
        deadline: Instant,
        read: impl FnOnce(&dyn ReadView) -> T + Send + 'static,
    ) -> Result<T, ReadFailure> {
        self.parts.reads.full_read(barrier, deadline, read).await
    }

    /// Runs a short `read` (one key, about 15 us) in the calling task, on a cached view that contains the
    /// barrier.
    ///
    /// # Errors
    /// [`ReadFailure`].
    pub async fn point_read<T: Send>(
        &self,
        barrier: Barrier,
        deadline: Instant,
        read: impl FnOnce(&dyn ReadView) -> T + Send,
    ) -> Result<T, ReadFailure> {
        Ok(self.point_read_timed(barrier, deadline, read).await?.answer)
    }

    /// As [`Node::point_read`], and returns when the read passed each stage.
    ///
    /// # Errors
    /// [`ReadFailure`].
    pub async fn point_read_timed<T: Send>(
        &self,
        barrier: Barrier,
        deadline: Instant,
        read: impl FnOnce(&dyn ReadView) -> T + Send,
    ) -> Result<Timed<T>, ReadFailure> {
        self.parts.reads.point_read(barrier, deadline, read).await
    }

    /// Runs a `read` of a few rows in the calling task, on a new view: sizes, alarms, members. It waits for
    /// no other read.
    ///
    /// # Errors
    /// [`ReadFailure`].
    pub async fn brief_read<T: Send>(
        &self,
        barrier: Barrier,
        deadline: Instant,
        read: impl FnOnce(&dyn ReadView) -> T + Send,
    ) -> Result<T, ReadFailure> {
        self.parts.reads.brief_read(barrier, deadline, read).await
    }

    /// This member's hash at a revision. `None` if that revision is compacted here.
    ///
    /// # Errors
    /// [`ReadFailure`].
    pub async fn own_hash(
        &self,
        barrier: Barrier,
        revision: Revision,
        deadline: Instant,
    ) -> Result<Option<MemberHash>, ReadFailure> {
        self.parts.reads.hash(barrier, revision, deadline).await
    }

    /// Another member's hash at a revision. `None` if the member cannot be reached, or has compacted that
    /// revision.
    pub async fn hash_of(
        &self,
        member: MemberId,
        barrier: Barrier,
        revision: Revision,
        deadline: Instant,
    ) -> Option<MemberHash> {
        let timeout = deadline.saturating_duration_since(self.parts.context.now());
        query_hash(self.parts.consensus.peers(), member, barrier, revision, timeout).await
    }

    /// Waits until the records below a compact revision are deleted here (etcd's physical compaction).
    ///
    /// # Errors
    /// [`ReadFailure::TimedOut`] if that does not happen before the deadline.
    pub async fn compaction_finished(
        &self,
        revision: Revision,
        deadline: Instant,
    ) -> Result<(), ReadFailure> {
        self.parts.reads.compaction_finished(revision, deadline).await
    }

    /// Returns free pages of the database to the file system, in slices that delay no write for more than 250
    /// ms.
    ///
    /// # Errors
    /// [`ReadFailure::Stopped`] if the member stops meanwhile, [`ReadFailure::Store`] if a damaged page is in the way.
    pub async fn defragment(&self) -> Result<(), ReadFailure> {
        let damage = &self.parts.context.damage;
        self.parts.applier.defragment().await.map_err(|_| match damage.stopped_slices() {
            Some(damage) => StoreError::Damaged(damage.clone()).into(),
            None => ReadFailure::Stopped,
        })
    }

    /// Sets whether the disk of the data directory is nearly full. The member then gives up space that only
    /// saves work: the second spare segment of the log, and SQLite's WAL. Removes a file, so it must not be
    /// called on an async thread.
    pub fn set_short_of_space(&self, is_short: bool) {
        self.parts.consensus.log().set_short_of_space(is_short);
        self.parts.applier.control.set_short_of_space(is_short);
    }

    /// Who leads. The receiver is notified of changes.
    pub fn leadership(&self) -> watch::Receiver<LeaderState> {
        self.parts.elections.view().subscribe()
    }

    /// Whether this member leads and may serve.
    pub fn leads(&self) -> bool {
        self.parts.elections.leads()
    }

    /// Sends a query to the leader, if that is another member. `None` if there is no other leader, or no
    /// answer in time. The caller may repeat it only if a second answer does no harm.
    pub async fn query_leader(&self, query: Bytes, deadline: Instant) -> Option<Bytes> {
        self.parts.elections.query_leader(query, deadline).await
    }

    /// Sets who answers the queries of other members, until this one stops.
    pub fn handle_leader_queries(&self, handler: Arc<dyn LeaderQueryHandler>) {
        self.parts.service.set_query_handler(Some(handler));
    }

    /// The present state of this member.
    pub fn status(&self) -> NodeStatus {
        let parts = &self.parts;
        let watermarks = parts.reads.visibility.watermarks();
        let (leader, damage) = (parts.elections.view().state(), &parts.context.damage);
        NodeStatus {
            member_id: self.member_id(),
            cluster_id: self.cluster_id(),
            term: leader.term,
            leader: leader.leader,
            logged_index: parts.consensus.log().last().map_or(0, |last| last.index),
            committed_index: parts.consensus.committed_index().max(watermarks.applied.index),
            applied_index: watermarks.applied.index,
            visible_index: watermarks.visible.index,
            durable_index: watermarks.durable.index,
            revision: parts.reads.visibility.revision(),
            compact_revision: parts.reads.visibility.compact_revision(),
            is_learner: parts.members.is_learner(),
            is_voter: parts.consensus.quorum().voters().contains(&self.member_id()),
            voters: parts.consensus.quorum().settled_voters(),
            store_fault: damage.unusable().or_else(|| damage.replaced().map(str::to_string)),
            read_only: damage.read_only().map(|reason| reason.damage.to_string()),
            damaged_pages: damage.damaged_pages(),
        }
    }

    /// What this member has counted since its start.
    pub fn counters(&self) -> NodeCounters {
        let parts = &self.parts;
        let log = parts.consensus.log().counters();
        let proposals = &parts.proposals.counters;
        NodeCounters {
            proposals_committed: parts.applier.queue.committed_index(),
            proposals_applied: proposals.applied.load(Ordering::Relaxed),
            proposals_pending: parts.proposals.pending() as u64,
            proposals_failed: proposals.failed.load(Ordering::Relaxed),
            checkpoints: parts.checkpointer.count(),
            open_reads: parts.reads.open(),
            log_syncs: log.syncs,
            log_bytes_written: log.bytes_written,
        }
    }

    /// Transfers leadership to a member, and returns once that or another member leads.
    ///
    /// # Errors
    /// [`TransferError`].
    pub async fn transfer_leadership(&self, to: MemberId, deadline: Instant) -> Result<(), TransferError> {
        self.parts.elections.transfer(Some(to), deadline).await
    }

    /// Finds a successor if this member leads others, and gives its vote to a stand-by if there is one, each for at most
    /// `timeout`, because it is about to stop. It continues to serve meanwhile.
    pub async fn prepare_stop(&self, timeout: Duration) {
        self.parts.elections.transfer_before_stop(timeout).await;
        self.parts.members.release_vote_before_stop(timeout).await;
    }

    /// Waits until the member has failed, and returns the reason. The process must end then.
    pub async fn failed(&self) -> String {
        self.parts.context.failure.happened().await
    }

    /// Waits until the member must be stopped and started again on its data directory: a snapshot from another
    /// member is on disk, because this one lagged too much for the log, or the store is damaged and the next start
    /// replaces it. The member applies no more entries before, so everything that waits for one is answered now.
    pub async fn must_restart(&self) {
        let parts = &self.parts;
        let unusable = tokio::select! {
            () = parts.receiver.arrived() => None,
            reason = parts.context.damage.became_unusable() => Some(reason),
        };
        parts.proposer.stop();
        parts.reads.visibility.stop();
        let Some(reason) = unusable else { return };
        let (peers, applied) = (parts.consensus.peers(), parts.reads.visibility.watermarks().applied);
        let mut fault = StoreFault { reason, applied_index: applied.index, ..StoreFault::default() };
        for (member, incarnation) in peers.incarnations() {
            let (peer_urls, public_key) = (peers.urls(member), peers.public_key(member));
            fault.members.push(KnownMember { member: member.0, peer_urls, incarnation, public_key });
            fault.boots.push(peers.registered_boot(member).into());
        }
        if let Err(error) = record_store_fault(&parts.context, fault).await {
            parts.context.failure.report(error.to_string());
            std::future::pending().await
        }
    }

    /// Asks a member, possibly this one, to compare its data at a revision with that of the others. If a majority
    /// of the voters has other data, the member replaces its store.
    pub async fn check_store(
        &self,
        member: MemberId,
        barrier: Barrier,
        revision: Revision,
        deadline: Instant,
    ) -> StoreCheck {
        let parts = &self.parts;
        let (context, peers) = (&parts.context, parts.consensus.peers());
        if member == self.member_id() {
            let quorum = parts.consensus.quorum();
            let checked =
                check_store(context, &parts.reads, peers, &quorum, barrier, revision, deadline).await;
            return checked.unwrap_or(StoreCheck::Unknown);
        }
        let timeout = deadline.saturating_duration_since(context.now());
        request_check(peers, member, barrier, revision, timeout).await
    }
}

/// Records that the store must be replaced by a copy from another member.
pub(crate) async fn record_store_fault(context: &Context, fault: StoreFault) -> Result<(), DataDirError> {
    let data_dir = context.options.data_dir.clone();
    context.environment.threads.run(move || store_fault::record(&data_dir, &fault)).await
}
