//! The gRPC service for other members (`proto/peer.proto`).

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dqlited_proto::peer::peer_server::Peer;
use dqlited_proto::peer::{StoreCheck as WireStoreCheck, *};
use dqlited_store::{MemberId, Revision};
use futures::Stream;
use tokio::sync::watch;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};

use crate::consensus::raft::Consensus;
use crate::election::elections::Elections;
use crate::election::leader_query::LeaderQueryHandler;
use crate::election::vote::TakeOverError;
use crate::environment::PeerCertificate;
use crate::environment::context::Context;
use crate::membership::bootstrap::Bootstrap;
use crate::membership::check_change::{MemberChange, Objection};
use crate::membership::members::Members;
use crate::membership::{address_change, probes};
use crate::peer_service::guard::{ANNOUNCE, GuardedService};
use crate::peer_service::{append, heartbeat, propose, snapshot};
use crate::protocol::message::{
    BadMessage, from_last, from_own_leader, to_ballot, to_log_id, to_wire_log_id,
};
use crate::read::hash::{StoreCheck, check_store};
use crate::read::reads::{Barrier, Reads};
use crate::snapshot::receiver::SnapshotReceiver;
use crate::snapshot::sender::SnapshotSender;
use crate::transport::certificate;
use crate::transport::peers::{Lane, Peers};
use crate::transport::proof::ProvenCaller;
use crate::transport::server::{self, Connection};

/// Time limit for a hash, which grows with the store.
const HASH_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The components that answer other members.
pub(crate) struct Components {
    pub context: Context,
    pub elections: Arc<Elections>,
    pub members: Arc<Members>,
    pub receiver: Arc<SnapshotReceiver>,
    pub sender: Arc<SnapshotSender>,
}

impl Components {
    pub(super) fn consensus(&self) -> &Consensus {
        self.elections.consensus()
    }

    pub(super) fn reads(&self) -> &Reads {
        self.elections.reads()
    }
}

/// Serves other members until it is dropped.
pub(crate) struct PeerService {
    handler: Arc<Handler>,
    stopping: watch::Sender<bool>,
}

/// Answers the calls of other members. During bootstrap, it only answers other founders.
pub(super) struct Handler {
    pub peers: Arc<Peers>,
    bootstrap: Option<Bootstrap>,
    state: Mutex<State>,
    query_handler: Mutex<Option<Arc<dyn LeaderQueryHandler>>>,
}

enum State {
    Starting,
    Open(Arc<Components>),
    Stopped,
}

pub(super) fn bad_message(fault: BadMessage) -> Status {
    Status::invalid_argument(fault.to_string())
}

pub(super) fn stopping(reason: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("this member is stopping: {reason}"))
}

impl PeerService {
    /// Starts to accept connections. All calls except those of a bootstrap are refused until
    /// [`PeerService::open`].
    pub(crate) fn start(context: &Context, peers: Arc<Peers>, bootstrap: Option<Bootstrap>) -> PeerService {
        let (state, query_handler) = (Mutex::new(State::Starting), Mutex::default());
        let handler = Arc::new(Handler { peers, bootstrap, state, query_handler });
        let (stopping, is_stopping) = watch::channel(false);
        let guarded = GuardedService::new(handler.clone());
        tokio::spawn(server::serve(context.environment.network.clone(), guarded, is_stopping));
        PeerService { handler, stopping }
    }

    /// The bootstrap in which this member takes part, if it has no cluster yet.
    pub(crate) fn bootstrap(&self) -> Option<&Bootstrap> {
        self.handler.bootstrap.as_ref()
    }

    /// Serves all calls from now on.
    pub(crate) fn open(&self, components: Components) {
        *self.handler.lock() = State::Open(Arc::new(components));
    }

    /// Sets who answers the leader queries of other members. `None` refuses them.
    pub(crate) fn set_query_handler(&self, handler: Option<Arc<dyn LeaderQueryHandler>>) {
        *self.handler.query_handler.lock().expect("no holder of this lock panics") = handler;
    }

    /// Refuses all calls, and closes the connections.
    pub(crate) fn stop(&self) {
        *self.handler.lock() = State::Stopped;
        self.stopping.send_replace(true);
    }
}

impl Drop for PeerService {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Handler {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder of this lock panics")
    }

    fn components(&self) -> Result<Arc<Components>, Status> {
        match &*self.lock() {
            State::Open(components) if !components.context.failure.has_happened() => Ok(components.clone()),
            _ => Err(Status::unavailable("this member is starting or stopping")),
        }
    }

    /// Finds out who has made a call that only members may make.
    pub(super) async fn authenticate(
        &self,
        method: &str,
        metadata: &MetadataMap,
        certificate: Option<Arc<PeerCertificate>>,
    ) -> Result<ProvenCaller, Status> {
        if method != ANNOUNCE || !self.peers.uses_keys {
            self.components()?;
        }
        self.peers.authenticate(metadata, certificate).await
    }

    /// The parts of a request that only members may send.
    fn check<T>(&self, request: Request<T>) -> Result<(Arc<Components>, MemberId, T), Status> {
        let components = self.components()?;
        let caller = proven_caller(&request)
            .ok_or_else(|| Status::permission_denied("only members may make this call"))?;
        Ok((components, caller, request.into_inner()))
    }
}

fn proven_caller<T>(request: &Request<T>) -> Option<MemberId> {
    request.extensions().get::<ProvenCaller>().map(|caller| caller.0)
}

/// The certificate of the caller. `None` without TLS.
fn certificate_of<T>(request: &Request<T>) -> Option<Arc<PeerCertificate>> {
    request.extensions().get::<Connection>()?.certificate.clone()
}

#[tonic::async_trait]
impl Peer for Handler {
    async fn meet(&self, request: Request<BootstrapRequest>) -> Result<Response<BootstrapResponse>, Status> {
        let certificate = certificate_of(&request);
        let caller = self.peers.check(request.metadata())?;
        // Without TLS this proves nothing, and need not: each founder also hears from the others themselves.
        self.peers.check_founder(caller.member, certificate.as_deref())?;
        let is_starting = matches!(*self.lock(), State::Starting);
        if let Some(bootstrap) = self.bootstrap.as_ref().filter(|_| is_starting) {
            return Ok(Response::new(bootstrap.answer()));
        }
        let known = self.peers.incarnations();
        // openraft reports all of them at once, a moment after the member has started.
        if is_starting || !known.contains_key(&self.peers.local().id) {
            return Err(Status::unavailable("this member is starting"));
        }
        let known = known.into_iter();
        let known = known
            .map(|(member, incarnation)| Founder {
                member: member.0,
                incarnation,
                peer_urls: self.peers.urls(member),
                public_key: self.peers.public_key(member).into(),
            })
            .collect();
        Ok(Response::new(BootstrapResponse { known, is_founded: true }))
    }

    async fn join(&self, mut request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let components = self.components()?;
        // A member that does not lead forwards the request to the leader, once. The forwarded one comes from a
        // member, which has checked the certificate.
        let is_forwarded = proven_caller(&request).is_some();
        let has_certificate = certificate_of(&request).is_some();
        if let Some(certificate) = certificate_of(&request).filter(|_| !is_forwarded) {
            if self.peers.uses_keys {
                request.get_mut().public_key = certificate.public_key.clone().into();
            } else {
                certificate::check(&certificate, &request.get_ref().peer_urls)
                    .map_err(|reason| Status::failed_precondition(reason.to_string()))?;
            }
        }
        if components.elections.leads() || is_forwarded {
            return components.members.admit(request.into_inner(), has_certificate).await.map(Response::new);
        }
        // This member may have won an election just now, and not be ready to lead.
        let leader = components.elections.view().leader_id();
        let leader = leader.filter(|leader| leader.node != self.peers.local().id);
        let client = leader.and_then(|leader| self.peers.client(leader.node, Lane::Urgent));
        let mut client =
            client.ok_or_else(|| Status::unavailable("this member knows no leader that is ready"))?;
        client.join(request.into_inner()).await
    }

    async fn check_change(
        &self,
        request: Request<CheckChangeRequest>,
    ) -> Result<Response<CheckChangeResponse>, Status> {
        let (components, _, CheckChangeRequest { member, is_promotion }) = self.check(request)?;
        let member = MemberId(member);
        let change = if is_promotion { MemberChange::Promote(member) } else { MemberChange::Remove(member) };
        let objection = components.members.check_as_leader(change).await;
        let objection =
            objection.ok_or_else(|| Status::unavailable("this member cannot confirm that it leads"))?;
        Ok(Response::new(CheckChangeResponse { objection: Objection::to_wire(objection).into() }))
    }

    async fn release_vote(
        &self,
        request: Request<ReleaseVoteRequest>,
    ) -> Result<Response<ReleaseVoteResponse>, Status> {
        let (components, caller, ReleaseVoteRequest {}) = self.check(request)?;
        components.members.release_vote(caller).await?;
        Ok(Response::new(ReleaseVoteResponse {}))
    }

    async fn contacts(
        &self,
        request: Request<ContactsRequest>,
    ) -> Result<Response<ContactsResponse>, Status> {
        let (components, _, ContactsRequest {}) = self.check(request)?;
        let contacts = components.members.answer_contacts();
        contacts.map(Response::new).ok_or_else(|| Status::unavailable("this member does not lead"))
    }

    async fn probe(&self, request: Request<ProbeRequest>) -> Result<Response<ProbeResponse>, Status> {
        self.check(request)?;
        Ok(Response::new(probes::answer(&self.peers)))
    }

    async fn describe(
        &self,
        request: Request<DescribeRequest>,
    ) -> Result<Response<DescribeResponse>, Status> {
        let (components, ..) = self.check(request)?;
        Ok(Response::new(components.members.describe().await))
    }

    async fn announce(
        &self,
        request: Request<AnnounceRequest>,
    ) -> Result<Response<AnnounceResponse>, Status> {
        let caller = self.peers.check(request.metadata())?;
        let members = self.components().ok().map(|components| components.members.clone());
        address_change::answer(&self.peers, members.as_deref(), &caller, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn confirm_call(
        &self,
        request: Request<ConfirmCallRequest>,
    ) -> Result<Response<ConfirmCallResponse>, Status> {
        let ConfirmCallRequest { called, secret } = request.into_inner();
        let is_own = self.peers.is_own_call(MemberId(called), secret);
        Ok(Response::new(ConfirmCallResponse { is_own }))
    }

    type AppendStream = Answers<AppendResponse>;

    async fn append(
        &self,
        request: Request<Streaming<AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let (components, caller, requests) = self.check(request)?;
        Ok(Response::new(append::append(&components, caller, requests)))
    }

    async fn vote(&self, request: Request<VoteRequest>) -> Result<Response<VoteResponse>, Status> {
        let (components, caller, request) = self.check(request)?;
        let candidate = from_own_leader(request.candidate, caller).map_err(bad_message)?;
        let last = from_last(request.last.as_ref()).map_err(bad_message)?;
        let answer = components.elections.request_vote(candidate, last, request.is_transfer).await;
        Ok(Response::new(match answer.map_err(stopping)? {
            None => VoteResponse::default(),
            Some(answer) => VoteResponse {
                is_considered: true,
                ballot: Some(to_ballot(&answer.vote)),
                is_granted: answer.vote_granted,
                last: to_wire_log_id(answer.last_log_id.as_ref()),
            },
        }))
    }

    async fn pre_vote(&self, request: Request<PreVoteRequest>) -> Result<Response<PreVoteResponse>, Status> {
        let (components, _, request) = self.check(request)?;
        let last = from_last(request.last.as_ref()).map_err(bad_message)?;
        let is_granted = components.elections.grants_pre_vote(last);
        Ok(Response::new(PreVoteResponse { is_granted }))
    }

    type BeatStream = Answers<HeartbeatResponse>;

    async fn beat(
        &self,
        request: Request<Streaming<HeartbeatRequest>>,
    ) -> Result<Response<Self::BeatStream>, Status> {
        let (components, caller, heartbeats) = self.check(request)?;
        Ok(Response::new(heartbeat::answer(&components, caller, heartbeats)))
    }

    type ProposeStream = Answers<ProposeResponse>;

    async fn propose(
        &self,
        request: Request<Streaming<ProposeRequest>>,
    ) -> Result<Response<Self::ProposeStream>, Status> {
        let (components, caller, proposals) = self.check(request)?;
        Ok(Response::new(propose::propose(&components, caller, proposals)))
    }

    async fn read_index(
        &self,
        request: Request<ReadIndexRequest>,
    ) -> Result<Response<ReadIndexResponse>, Status> {
        let (components, ..) = self.check(request)?;
        let read_index = components.elections.leader_read_index().await;
        let read_index = read_index.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(ReadIndexResponse { barrier: Some(to_log_id(read_index)) }))
    }

    async fn transfer(
        &self,
        request: Request<TransferRequest>,
    ) -> Result<Response<TransferResponse>, Status> {
        let (components, caller, request) = self.check(request)?;
        let leader = from_own_leader(request.leader, caller).map_err(bad_message)?;
        let last = from_last(request.last.as_ref()).map_err(bad_message)?;
        let taken = components.elections.take_over(leader, last).await;
        taken.map_err(|error| match error {
            TakeOverError::VoteGranted => Status::aborted(error.to_string()),
            TakeOverError::Refused(_) => Status::failed_precondition(error.to_string()),
            TakeOverError::Ended(ended) => stopping(ended),
        })?;
        Ok(Response::new(TransferResponse {}))
    }

    async fn offer_snapshot(
        &self,
        request: Request<OfferSnapshotRequest>,
    ) -> Result<Response<OfferSnapshotResponse>, Status> {
        let (components, caller, offer) = self.check(request)?;
        snapshot::offer(&components, caller, offer).await.map(Response::new)
    }

    async fn send_snapshot(
        &self,
        request: Request<Streaming<SnapshotPart>>,
    ) -> Result<Response<SendSnapshotResponse>, Status> {
        let (components, _, parts) = self.check(request)?;
        snapshot::receive(&components, parts).await?;
        Ok(Response::new(SendSnapshotResponse {}))
    }

    type CopyStoreStream = Answers<StorePart>;

    async fn copy_store(
        &self,
        request: Request<CopyStoreRequest>,
    ) -> Result<Response<Self::CopyStoreStream>, Status> {
        let (components, caller, request) = self.check(request)?;
        snapshot::copy_store(&components, caller, request).await.map(Response::new)
    }

    async fn check_store(
        &self,
        request: Request<CheckStoreRequest>,
    ) -> Result<Response<CheckStoreResponse>, Status> {
        let (components, _, request) = self.check(request)?;
        let barrier = from_last(request.barrier.as_ref()).map_err(bad_message)?;
        let barrier = Barrier(barrier.ok_or_else(|| bad_message(BadMessage::Missing("barrier")))?);
        // Without a revision, each member would hash its own latest one.
        if request.revision <= 0 {
            return Err(bad_message(BadMessage::Missing("revision")));
        }
        let (revision, deadline) = (Revision(request.revision), components.context.now() + HASH_TIMEOUT);
        let quorum = components.consensus().quorum();
        let (context, reads, peers) = (&components.context, components.reads(), &self.peers);
        let checked = check_store(context, reads, peers, &quorum, barrier, revision, deadline).await;
        let outcome = match checked.map_err(|error| Status::unavailable(error.to_string()))? {
            StoreCheck::Unknown => WireStoreCheck::Unknown,
            StoreCheck::NotOutvoted => WireStoreCheck::NotOutvoted,
            StoreCheck::Replaced => WireStoreCheck::Replaced,
        };
        Ok(Response::new(CheckStoreResponse { outcome: outcome.into() }))
    }

    async fn hash(&self, request: Request<HashRequest>) -> Result<Response<HashResponse>, Status> {
        let (components, _, request) = self.check(request)?;
        let deadline = components.context.now() + HASH_TIMEOUT;
        let barrier = from_last(request.barrier.as_ref()).map_err(bad_message)?;
        let barrier = barrier.ok_or_else(|| bad_message(BadMessage::Missing("barrier")))?;
        let hash = components.reads().hash(Barrier(barrier), Revision(request.revision), deadline).await;
        let hash = hash.map_err(|error| Status::unavailable(error.to_string()))?;
        let hash = hash.ok_or_else(|| Status::out_of_range("that revision is compacted here"))?;
        Ok(Response::new(HashResponse { hash: hash.hash, compact_revision: hash.compact_revision.0 }))
    }

    async fn ask(
        &self,
        request: Request<LeaderQueryRequest>,
    ) -> Result<Response<LeaderQueryResponse>, Status> {
        let (_, _, LeaderQueryRequest { query }) = self.check(request)?;
        let handler = self.query_handler.lock().expect("no holder of this lock panics").clone();
        let handler = handler.ok_or_else(|| Status::unavailable("this member is starting or stopping"))?;
        let answer = handler.answer(query).await;
        let answer = answer.ok_or_else(|| Status::unavailable("this member does not lead"))?;
        Ok(Response::new(LeaderQueryResponse { answer }))
    }
}
