//! Starts a member: the list of steps from its data directory until it can serve. `stop.rs` is the same list
//! backwards.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::OnceCell;

use crate::apply::applier::Applier;
use crate::apply::apply_loop::Subscribers;
use crate::apply::checkpoint::Checkpointer;
use crate::apply::listener::ApplyListener;
use crate::apply::queue::ApplyQueue;
use crate::consensus::log_store::LogStore;
use crate::consensus::proposer::Proposer;
use crate::consensus::raft::Consensus;
use crate::consensus::state_machine::StateMachine;
use crate::data_dir::store_fault::StoreFault;
use crate::election::elections::Elections;
use crate::election::leader_view::LeaderView;
use crate::election::timing::Timers;
use crate::environment::Environment;
use crate::environment::context::Context;
use crate::membership::bootstrap::BootstrapError;
use crate::membership::known_members::KnownMembersError;
use crate::membership::members::Members;
use crate::membership::{address_change, bootstrap, known_members};
use crate::node::{self, Node, Parts};
use crate::open::{self, Disk};
use crate::options::NodeOptions;
use crate::peer_service::service::{Components, PeerService};
use crate::proposal::proposals::Proposals;
use crate::read::reads::Reads;
use crate::register;
use crate::snapshot::fetch::StoreFetcher;
use crate::snapshot::receiver::SnapshotReceiver;
use crate::snapshot::sender::SnapshotSender;
use crate::start_error::StartError;
use crate::transport::peers::Peers;

/// A member that votes and follows, but cannot serve before its start is registered.
pub struct Starting(Node);

impl Starting {
    /// The first half of [`Node::start_in`], for a caller that shows the member's status while it waits for a quorum.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn begin(
        environment: Environment,
        options: NodeOptions,
        listener: Arc<dyn ApplyListener>,
    ) -> BoxFuture<'static, Result<Starting, StartError>> {
        Box::pin(async move {
            let (context, disk) = open::open(environment, options).await?;
            match start_components(&context, disk, listener).await {
                Ok(node) => Ok(Starting(node)),
                Err(error) => Err(reason_for(error, &context).await),
            }
        })
    }

    /// The member, for its status and for local reads. Nothing may be proposed yet.
    pub fn node(&self) -> &Node {
        &self.0
    }

    /// Returns once the first entry of this start is applied.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn finish(self) -> BoxFuture<'static, Result<Node, StartError>> {
        let Starting(node) = self;
        Box::pin(async move {
            if node.parts.context.damage.replaced().is_some() {
                // Nothing can be applied, so the member is not registered before the next start.
                node.parts.proposer.stop();
                node.parts.reads.visibility.stop();
                return Ok(node);
            }
            if let Err(error) = register::register(&node).await {
                node.stop(Duration::ZERO).await;
                return Err(error);
            }
            node.parts.context.damage.started();
            Ok(node)
        })
    }
}

/// Some errors only follow from a failure, whose reason says more: which file is damaged, for example, and
/// what to do. After damage that another member can repair, the next start replaces the store.
async fn reason_for(error: StartError, context: &Context) -> StartError {
    let failure = &context.failure;
    if let Some(reason) = context.damage.unusable() {
        let fault = StoreFault { reason, ..StoreFault::default() };
        let recorded = node::record_store_fault(context, fault).await;
        return recorded.map_or_else(StartError::from, |()| StartError::MustRestart);
    }
    match error {
        StartError::KnownMembers(KnownMembersError::Read(_))
        | StartError::Bootstrap(BootstrapError::Log(_))
            if failure.has_happened() =>
        {
            StartError::Failed(failure.happened().await)
        }
        error => error,
    }
}

async fn start_components(
    context: &Context,
    disk: Disk,
    listener: Arc<dyn ApplyListener>,
) -> Result<Node, StartError> {
    let (is_fresh, state) = (disk.is_fresh(), disk.state());
    let Disk { data_dir, log, log_writer, store, store_writer, membership, fault } = disk;
    let timers = Timers::new(context.options.timing);

    let peers = Arc::new(Peers::new(context, data_dir.local_member(), timers.call_timeout()));
    let proposals = Arc::new(Proposals::new(context, data_dir.boot()));
    let view = LeaderView::new(context.member, &state, proposals.clone());
    let queue = Arc::new(ApplyQueue::new(&state));
    let reads = Reads::start(context, &store, &state, queue.signal())?;
    known_members::load(&peers, context, &data_dir, &membership, fault.as_ref(), &reads, &log).await?;

    let subscribers = Subscribers::new(listener, view.on_new_leader(), proposals.clone());
    let executor = (store_writer, log.clone(), membership.clone());
    let applier = Applier::start(context, executor, queue.clone(), &reads, subscribers);
    let checkpointer = Checkpointer::start(context, &store, &applier, &reads)?;
    let log_store = LogStore::start(context, log.clone(), log_writer, queue);
    let new_cluster = bootstrap::prepare(context, &data_dir, is_fresh);
    let service = PeerService::start(context, peers.clone(), new_cluster);
    bootstrap::run(context, service.bootstrap(), &peers, &log_store).await?;
    let data_dir = bootstrap::record(context, data_dir).await?;
    address_change::announce(context, &peers, &membership).await?;

    let snapshots = SnapshotSender::new(context, peers.clone(), store, log, &data_dir, &applier, &reads);
    let machine = StateMachine::new(context, &state, membership, &applier);
    let receiver = Arc::new(SnapshotReceiver::new(&data_dir, context.environment.clone()));
    let fetcher = StoreFetcher::start(context, &peers, &receiver, log_store.log(), &data_dir);
    let sender = snapshots.clone();
    let consensus = Consensus::start(context, peers, log_store, machine, snapshots, view.muted()).await?;
    let proposer = Proposer::start(context, consensus.clone(), proposals.clone(), view.subscribe(), &reads);
    let elections = Elections::start(context, timers, consensus.clone(), reads.clone(), view);
    let members = Members::start(context, &data_dir, &applier, elections.clone(), proposer.clone());
    let context = context.clone();
    service.open(Components {
        context: context.clone(),
        elections: elections.clone(),
        members: members.clone(),
        receiver: receiver.clone(),
        sender,
    });
    Ok(Node::new(Parts {
        context,
        proposals,
        reads,
        applier,
        checkpointer,
        service,
        consensus,
        proposer,
        elections,
        members,
        receiver,
        fetcher,
        stopped: OnceCell::new(),
        data_dir,
    }))
}
