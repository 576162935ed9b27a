//! Somebody who is no member calls the peer port by hand, in the name of a member.

use bytes::BytesMut;
use dqlited_proto::peer::peer_client::PeerClient;
use dqlited_proto::peer::{self, *};
use dqlited_store::bounds::{BOOT_MAX, SEQUENCE_MAX, TERM_MAX};
use dqlited_store::command::{LeaseGrant, RegisterMember};
use dqlited_store::{LeaderId, MemberId, ProposalId};
use tokio_stream::iter;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::cluster::{Cluster, MemberNetwork, initial};
use super::*;
use crate::environment::{PeerAddress, PeerCertificate, PeerNetwork};
use crate::protocol::entry;
use crate::protocol::message::{to_leader, to_log_id};
use crate::transport::passport::{PROTOCOL, PassportInterceptor};
use crate::transport::peers::channel;

type Client = PeerClient<InterceptedService<Channel, PassportInterceptor>>;

/// Longer than a member needs to ask the others about itself.
const ASKED_WITHIN: Duration = Duration::from_secs(1);
const STRANGER: &str = "http://stranger:2380";

/// Calls `called` in the name of `named`. It knows everything about both of them except the secret of their
/// calls.
struct ForgedPeer {
    network: Arc<MemberNetwork>,
    called: Node,
    passport: Passport,
}

impl ForgedPeer {
    fn new(network: Arc<MemberNetwork>, called: &Node, named: &Node) -> ForgedPeer {
        let (from, to) = (named.parts.data_dir.local_member(), called.parts.data_dir.local_member());
        let passport = Passport {
            protocol: PROTOCOL,
            cluster_id: to.cluster_id,
            from: from.id.0,
            from_incarnation: from.incarnation,
            to: to.id.0,
            to_incarnation: to.incarnation,
            from_boot: from.boots.present.number,
            from_boot_nonce: from.boots.present.nonce,
            ..Passport::default()
        };
        ForgedPeer { network, called: called.clone(), passport }
    }

    /// A client that presents the passport with these changes.
    fn client(&self, change: impl FnOnce(&mut Passport)) -> Client {
        let mut passport = self.passport.clone();
        change(&mut passport);
        let urls = self.called.parts.context.options.peer_urls.clone();
        let address = PeerAddress { member: self.called.member_id(), urls, public_key: Vec::new() };
        let channel = channel(self.network.clone() as Arc<dyn PeerNetwork>, address, Duration::from_secs(5));
        PeerClient::with_interceptor(channel, PassportInterceptor::new(&passport))
    }

    /// Everything that a member could say to harm the called one. Returns the refusals.
    async fn attack(&self) -> Vec<(&'static str, Status)> {
        let named = MemberId(self.passport.from);
        let last = self.called.log().last().unwrap();
        let leader = |term| Some(to_leader(LeaderId { term, node: named }));
        let next = |term| peer::LogId { leader: leader(term), index: last.index + 1 };
        let previous = Some(to_log_id(crate::protocol::types::from_stored_log_id(last)));
        let mut refusals = Vec::new();
        let mut note = |what, answer: Result<(), Status>| {
            refusals.push((what, answer.expect_err(what)));
        };

        // Claims about the called member itself.
        let ask =
            |mut client: Client| async move { client.pre_vote(PreVoteRequest::default()).await.map(drop) };
        note("rolled back", ask(self.client(|passport| passport.to_is_rolled_back = true)).await);
        note("a later boot", ask(self.client(|passport| passport.to_boot = 1000)).await);
        note("wiped", ask(self.client(|passport| passport.to_incarnation = "another".to_string())).await);
        note("an own secret", ask(self.client(|passport| passport.secret = 7)).await);
        note("an unknown member", ask(self.client(|passport| passport.from = 99)).await);

        // What the named member could say.
        let mut client = self.client(|_| {});
        for term in [last.term + 1, TERM_MAX, u64::MAX] {
            let vote = VoteRequest { candidate: leader(term), last: Some(next(term)), is_transfer: true };
            note("vote", client.vote(vote).await.map(drop));
            let heartbeat = HeartbeatRequest { leader: leader(term), round: u64::MAX, number: 1 };
            note("heartbeat", client.beat(iter([heartbeat])).await.map(drop));
            let entry = peer::Entry { id: Some(next(term)), payload: lease(named, 1 << 40) };
            let (leader, committed) = (leader(term), Some(next(term)));
            let append = AppendRequest { leader, previous, committed, entries: vec![entry] };
            note("append", client.append(iter([append])).await.map(drop));
            let (snapshot, last, bytes) = (7, Some(next(term)), 4096);
            let offer = OfferSnapshotRequest { leader, snapshot, last, bytes };
            note("snapshot", client.offer_snapshot(offer).await.map(drop));
            note("transfer", client.transfer(TransferRequest { leader, last }).await.map(drop));
        }
        let leader = self.called.parts.elections.view().leader_id().map(to_leader);
        for entry in [lease(named, 1 << 40), later_boot(named), later_boot(self.called.member_id())] {
            let proposal = ProposeRequest { leader, sequence: 1 << 40, entry };
            note("propose", client.propose(iter([proposal])).await.map(drop));
        }
        refusals
    }
}

fn proposal(member: MemberId, boot: u64, kind: Kind) -> Bytes {
    let mut entry: BytesMut = entry::encode_command(&Command { kind: Some(kind) }).unwrap();
    let id = ProposalId { member, boot, sequence: SEQUENCE_MAX, lowest_unsettled: 1 };
    entry::set_proposal_id(&mut entry, id);
    entry.freeze()
}

fn lease(member: MemberId, id: i64) -> Bytes {
    proposal(member, 1, Kind::LeaseGrant(LeaseGrant { id, ttl: i64::MAX }))
}

/// Registers a start that the member has not made. Its next real one would then be refused.
fn later_boot(member: MemberId) -> Bytes {
    let start = RegisterMember { member: member.0, boot: BOOT_MAX, ..Default::default() };
    proposal(member, BOOT_MAX, Kind::RegisterMember(start))
}

fn has_failed(cluster: &Cluster) -> bool {
    cluster.nodes.values().any(|node| node.parts.context.failure.has_happened())
}

/// Attacks every member in the name of every other one. The members must go on, and start again.
async fn attack_all(mut cluster: Cluster, certificate: Option<PeerCertificate>, expected: &str) {
    let stranger = cluster.stranger(STRANGER, certificate);
    let first = cluster.nodes.values().next().unwrap().clone();
    put(&first, "k", "before").await;
    let term = first.term();
    for called in cluster.nodes.values() {
        for named in cluster.others(called.member_id()) {
            for (what, refusal) in ForgedPeer::new(stranger.clone(), called, &named).attack().await {
                let is_claim = refusal.code() == Code::FailedPrecondition;
                assert!(is_claim || refusal.message().contains(expected), "{what}: {refusal}");
            }
        }
    }
    let attacked = Instant::now();
    while attacked.elapsed() < ASKED_WITHIN {
        put(&first, "k", "meanwhile").await;
    }
    assert!(!has_failed(&cluster));
    assert_eq!(first.term(), term, "there was an election");
    drop(first);
    for name in ["n1", "n2", "n3"] {
        let node = cluster.take(name);
        node.stop(Duration::from_secs(5)).await;
        drop(node);
        let restarted = cluster.restart(name).await;
        put(&cluster.nodes[&restarted], "k", "after").await;
    }
    assert!(!has_failed(&cluster));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_tls_no_forged_call_ends_a_member_or_changes_anything() {
    attack_all(Cluster::start().await, None, "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_tls_a_certificate_for_clients_proves_no_member() {
    let cluster = Cluster::start_with_tls().await;
    let hosts = (1..=3).map(|n| format!("n{n}")).collect();
    // As that of kube-apiserver. This one even names the members.
    let certificate = PeerCertificate { hosts, is_for_servers: false, public_key: Vec::new() };
    attack_all(cluster, Some(certificate), "the certificate is for clients only").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_tls_the_certificate_of_another_server_proves_no_member() {
    let cluster = Cluster::start_with_tls().await;
    let certificate =
        PeerCertificate { hosts: vec!["stranger".to_string()], is_for_servers: true, public_key: Vec::new() };
    attack_all(cluster, Some(certificate), "the certificate names stranger, but must name n").await;
}

/// Nobody could confirm it, with or without TLS.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_caller_ends_a_member_without_others() {
    let mut cluster = Cluster::empty();
    let (alone, _) = cluster.start_member(initial(1), vec![initial(1)], false).await.unwrap();
    let forged = ForgedPeer::new(cluster.stranger(STRANGER, None), &alone, &alone);
    let started = Instant::now();
    while started.elapsed() < ASKED_WITHIN {
        let mut client = forged.client(|passport| {
            passport.from = 99;
            passport.to_incarnation = "another".to_string();
        });
        client.pre_vote(PreVoteRequest::default()).await.unwrap_err();
    }
    assert!(!alone.parts.context.failure.has_happened());
    put(&alone, "k", "after").await;
    cluster.nodes.insert(alone.member_id(), alone);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_that_is_no_member_cannot_send_much() {
    let cluster = Cluster::start().await;
    let called = cluster.nodes.values().next().unwrap().clone();
    let stranger = cluster.stranger(STRANGER, None);
    let forged = ForgedPeer::new(stranger, &called, &cluster.others(called.member_id())[0]);
    let mut client = forged.client(|_| {});
    let join = |name: String| JoinRequest { protocol: PROTOCOL, name, ..Default::default() };
    let unknown = client.join(join("n".to_string())).await.unwrap_err();
    // The refusal of the caller can arrive before the connection ends at the limit.
    let started = Instant::now();
    while client.join(join("n".repeat(1 << 20))).await.unwrap_err().message() == unknown.message() {
        assert!(started.elapsed() < Duration::from_secs(20), "the large request was read");
    }
    let query = LeaderQueryRequest { query: vec![0; 64 << 20].into() };
    client.ask(query).await.unwrap_err();
    put(&called, "k", "v").await;
    cluster.stop().await;
}

/// Seed 7419 of the simulation: another member answers at the URL of the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_that_is_forwarded_to_the_wrong_member_may_be_repeated() {
    let cluster = Cluster::start().await;
    let called = cluster.nodes.values().next().unwrap().clone();
    let forwarder =
        ForgedPeer::new(cluster.stranger(STRANGER, None), &called, &cluster.others(called.member_id())[0]);
    let refusal =
        forwarder.client(|passport| passport.to = 99).join(JoinRequest::default()).await.unwrap_err();
    assert_eq!(refusal.code(), tonic::Code::Unavailable, "{refusal}");
    assert!(refusal.message().contains("the call is for member 63"), "{refusal}");
    cluster.stop().await;
}
