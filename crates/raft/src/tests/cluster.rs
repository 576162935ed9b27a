//! Tests of clusters whose members run in one process, connected by pipes that a test can cut.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dqlited_proto::peer::ProposeRequest;
use dqlited_store::MemberId;
use futures::future::{BoxFuture, join_all};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use super::*;
use crate::environment::{
    AcceptedPeer, Observer, PeerAddress, PeerCertificate, PeerError, PeerNetwork, PeerStream,
};
use crate::protocol::entry;
use crate::protocol::message::to_leader;
use crate::transport::peers::Lane;
use crate::{InitialMember, ProposeError, StartError, Timing, TransferError, member_id};

mod damaged_store;
mod returning;

const PIPE_BYTES: usize = 1 << 20;

type Incoming = mpsc::UnboundedReceiver<AcceptedPeer>;

/// The network. It identifies a member by the id that a founder with the same URLs would have; a member that
/// was added later has another id.
#[derive(Default)]
struct Pipes {
    /// Where each member accepts connections.
    listeners: BTreeMap<MemberId, mpsc::UnboundedSender<AcceptedPeer>>,
    open: Vec<(MemberId, MemberId, AbortHandle)>,
    /// Members without a connection.
    cut: BTreeSet<MemberId>,
    /// A member that receives data slowly.
    slow: Option<MemberId>,
}

impl Pipes {
    fn cut(&mut self, member: MemberId) {
        self.cut.insert(member);
        self.open.retain(|(from, to, relay)| {
            let stays = *from != member && *to != member;
            if !stays {
                relay.abort();
            }
            stays
        });
    }
}

/// Forwards at most about 2 MB per second.
async fn forward_slowly(near: DuplexStream, far: DuplexStream) {
    let ((mut near_reads, mut near_writes), (mut far_reads, mut far_writes)) =
        (tokio::io::split(near), tokio::io::split(far));
    let there = async {
        let mut bytes = vec![0; 4096];
        while let Ok(count @ 1..) = near_reads.read(&mut bytes).await {
            if far_writes.write_all(&bytes[..count]).await.is_err() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    let back = async { drop(tokio::io::copy(&mut far_reads, &mut near_writes).await) };
    tokio::join!(there, back);
}

/// The network as one member sees it.
pub(super) struct MemberNetwork {
    member: MemberId,
    pipes: Arc<Mutex<Pipes>>,
    incoming: tokio::sync::Mutex<Incoming>,
    /// What this member presents to the others. `None` without TLS.
    certificate: Option<PeerCertificate>,
}

impl MemberNetwork {
    /// Accepts the connections to the URL of this member from now on.
    fn open(
        member: MemberId,
        pipes: Arc<Mutex<Pipes>>,
        certificate: Option<PeerCertificate>,
    ) -> MemberNetwork {
        let (listener, incoming) = mpsc::unbounded_channel();
        pipes.lock().unwrap().listeners.insert(member, listener);
        MemberNetwork { member, pipes, incoming: tokio::sync::Mutex::new(incoming), certificate }
    }
}

impl PeerNetwork for MemberNetwork {
    fn connect(
        &self,
        to: PeerAddress,
        _within: Duration,
    ) -> BoxFuture<'static, Result<Box<dyn PeerStream>, PeerError>> {
        let (from, to) = (self.member, member_id(&to.urls, "etcd-cluster"));
        let (pipes, certificate) = (self.pipes.clone(), self.certificate.clone());
        Box::pin(async move {
            let refused = || PeerError::Unreachable { member: to, reason: "cut".to_string() };
            let mut pipes = pipes.lock().unwrap();
            if pipes.cut.contains(&from) || pipes.cut.contains(&to) {
                return Err(refused());
            }
            let (caller, mut near) = tokio::io::duplex(PIPE_BYTES);
            let (mut far, called) = tokio::io::duplex(PIPE_BYTES);
            let listener = pipes.listeners.get(&to).ok_or_else(refused)?;
            let accepted = AcceptedPeer { certificate, ..called.into() };
            listener.send(accepted).map_err(|_| refused())?;
            let is_slow = pipes.slow == Some(to);
            let relay = tokio::spawn(async move {
                if is_slow {
                    return forward_slowly(near, far).await;
                }
                let _ = tokio::io::copy_bidirectional(&mut near, &mut far).await;
            });
            pipes.open.push((from, to, relay.abort_handle()));
            Ok(Box::new(caller) as Box<dyn PeerStream>)
        })
    }

    fn accept(&self) -> BoxFuture<'_, AcceptedPeer> {
        Box::pin(async move {
            match self.incoming.lock().await.recv().await {
                Some(stream) => stream,
                None => std::future::pending().await,
            }
        })
    }
}

/// A cluster of three founders, or of members that a test starts one by one.
#[derive(Default)]
pub(super) struct Cluster {
    folder: Option<tempfile::TempDir>,
    pipes: Arc<Mutex<Pipes>>,
    pub(super) nodes: BTreeMap<MemberId, Node>,
    recorders: BTreeMap<MemberId, Arc<Recorder>>,
    pub(super) snapshot_count: Option<u64>,
    /// The election timeout. Default: 500 ms.
    election_timeout: Option<Duration>,
    /// The environment of all members, apart from the network.
    pub(super) environment: Environment,
    /// Whether each member presents a certificate that names its host.
    has_tls: bool,
    /// `--voters` of all members, which then also have a site.
    pub(super) voters_max: u32,
}

/// The site of a member: two on premises, and each other one in a region of its own.
fn site(name: &str) -> String {
    if ["n1", "n2"].contains(&name) { "onprem".to_string() } else { format!("cloud-{name}") }
}

pub(super) fn initial(n: usize) -> InitialMember {
    InitialMember { name: format!("n{n}"), peer_urls: vec![format!("http://n{n}:2380")] }
}

fn founders() -> Vec<InitialMember> {
    (1..=3).map(initial).collect()
}

impl Cluster {
    pub(super) fn empty() -> Cluster {
        // Logs as RUST_LOG says. This fails for all but the first test of a process.
        let _ = tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .with_test_writer()
            .try_init();
        Cluster { folder: Some(tempfile::tempdir().unwrap()), ..Cluster::default() }
    }

    /// The data directory of a member.
    pub(super) fn path(&self, name: &str) -> std::path::PathBuf {
        self.folder.as_ref().unwrap().path().join(name)
    }

    pub(super) async fn start() -> Cluster {
        Cluster::start_with(None).await
    }

    async fn start_with(snapshot_count: Option<u64>) -> Cluster {
        Cluster { snapshot_count, ..Cluster::empty() }.found().await
    }

    /// Each member presents a certificate that names its host.
    pub(super) async fn start_with_tls() -> Cluster {
        Cluster { has_tls: true, ..Cluster::empty() }.found().await
    }

    async fn found(self) -> Cluster {
        let mut cluster = self;
        let started = join_all(founders().into_iter().map(|founder| cluster.start_one(founder))).await;
        for (node, recorder) in started {
            cluster.recorders.insert(node.member_id(), recorder);
            cluster.nodes.insert(node.member_id(), node);
        }
        cluster
    }

    /// Starts a founder on its data directory.
    pub(super) fn start_founder(
        &self,
        name: &str,
    ) -> impl Future<Output = Result<(Node, Arc<Recorder>), StartError>> + use<> {
        let founder = founders().into_iter().find(|founder| founder.name == name).unwrap();
        self.start_member(founder, founders(), false)
    }

    /// Removes a founder's handle from this cluster and returns it.
    pub(super) fn take(&mut self, name: &str) -> Node {
        let founder = founders().into_iter().find(|founder| founder.name == name).unwrap();
        self.nodes.remove(&member_id(&founder.peer_urls, "etcd-cluster")).unwrap()
    }

    /// Makes sure that another member than `node` leads, and returns the leader.
    pub(super) async fn some_leader_but(&self, node: &Node) -> Node {
        if node.leadership().borrow().is_ready_leader {
            let to = self.nodes.keys().next().copied().unwrap();
            node.transfer_leadership(to, soon()).await.unwrap();
        }
        self.nodes[&self.some_leader().await].clone()
    }

    fn start_one(&self, founder: InitialMember) -> impl Future<Output = (Node, Arc<Recorder>)> + use<> {
        let starting = self.start_member(founder, founders(), false);
        async move { starting.await.unwrap() }
    }

    /// Starts a member of a new cluster, or one that joins (`joins`).
    pub(super) fn start_member(
        &self,
        own: InitialMember,
        initial_cluster: Vec<InitialMember>,
        joins: bool,
    ) -> impl Future<Output = Result<(Node, Arc<Recorder>), StartError>> + use<> {
        let member = member_id(&own.peer_urls, "etcd-cluster");
        let (pipes, given) = (self.pipes.clone(), self.environment.clone());
        let certificate = PeerCertificate {
            hosts: vec!["other.example".into(), own.name.clone()],
            is_for_servers: true,
            public_key: Vec::new(),
        };
        let certificate = Some(certificate).filter(|_| self.has_tls);
        let environment = move || {
            let network = MemberNetwork::open(member, pipes.clone(), certificate.clone());
            Environment { network: Arc::new(network), ..given.clone() }
        };
        let options = NodeOptions {
            name: own.name.clone(),
            peer_urls: own.peer_urls,
            initial_cluster,
            joins,
            timing: Timing {
                heartbeat_interval: Duration::from_millis(50),
                election_timeout: self.election_timeout.unwrap_or(Duration::from_millis(500)),
                ..Timing::default()
            },
            site: if self.voters_max > 0 { site(&own.name) } else { String::new() },
            voters_max: self.voters_max,
            snapshot_count: self.snapshot_count,
            commit_interval: Duration::from_millis(20),
            ..lazy_options(&self.path(&own.name))
        };
        async move {
            loop {
                let recorder = Arc::new(Recorder::default());
                match Node::start_in(environment(), options.clone(), recorder.clone()).await {
                    Ok(node) => return Ok((node, recorder)),
                    Err(StartError::MustRestart) => {}
                    Err(error) => return Err(error),
                }
            }
        }
    }

    /// Starts a founder again on its data directory.
    pub(super) async fn restart(&mut self, name: &str) -> MemberId {
        let founder = founders().into_iter().find(|founder| founder.name == name).unwrap();
        let (node, recorder) = self.start_one(founder).await;
        let member = node.member_id();
        self.recorders.insert(member, recorder);
        self.nodes.insert(member, node);
        member
    }

    fn leader(&self) -> Option<MemberId> {
        let leads = |node: &&Node| node.leadership().borrow().is_ready_leader;
        self.nodes.values().find(leads).map(Node::member_id)
    }

    async fn some_leader(&self) -> MemberId {
        until("a member leads", || self.leader().is_some()).await;
        self.leader().unwrap()
    }

    pub(super) fn others(&self, member: MemberId) -> Vec<Node> {
        self.nodes.values().filter(|node| node.member_id() != member).cloned().collect()
    }

    /// The network as somebody sees it who is no member, but has a URL of his own.
    pub(super) fn stranger(&self, url: &str, certificate: Option<PeerCertificate>) -> Arc<MemberNetwork> {
        let id = member_id(&[url.to_string()], "etcd-cluster");
        Arc::new(MemberNetwork::open(id, self.pipes.clone(), certificate))
    }

    /// Closes all connections of a member, and refuses new ones.
    fn cut(&self, member: MemberId) {
        self.pipes.lock().unwrap().cut(member);
    }

    fn heal(&self) {
        self.pipes.lock().unwrap().cut.clear();
    }

    pub(super) async fn stop(self) {
        for node in self.nodes.values() {
            node.stop(Duration::from_secs(5)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_through_any_member_are_visible_at_all_members() {
    let cluster = Cluster::start().await;
    let mut last = 0;
    for (number, node) in cluster.nodes.values().enumerate() {
        let key = format!("by {number}");
        let revision = put(node, &key, "v").await.revision.0;
        assert_eq!(revision, last.max(1) + 1, "all members share one order of revisions");
        last = revision;
        for other in cluster.nodes.values() {
            assert_eq!(get(other, &key).await.as_deref(), Some(&b"v"[..]), "the write is visible at once");
        }
    }
    let members = cluster.nodes.values().next().unwrap().members().await.unwrap();
    assert_eq!(members.len(), 3);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_in_flight_are_applied_exactly_once_if_the_leader_is_killed() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.some_leader().await;
    let writers: Vec<_> = cluster
        .others(leader)
        .into_iter()
        .enumerate()
        .flat_map(|(at, node)| (0..8).map(move |writer| (format!("{at}.{writer}"), node.clone())))
        .map(|(writer, node)| {
            tokio::spawn(async move {
                for round in 0..60 {
                    put(&node, &format!("{writer}/{round}"), "v").await;
                }
            })
        })
        .collect();
    until("half of the writes are applied", || cluster.others(leader)[0].revision().0 > 400).await;
    let killed = Instant::now();
    cluster.nodes.remove(&leader).unwrap().kill().await;
    for writer in writers {
        writer.await.expect("each write is acknowledged");
    }
    println!("16 clients had finished {:?} after the leader was killed", killed.elapsed());
    for node in cluster.nodes.values() {
        // Read first: a member may lag behind the one that has acknowledged the last write.
        assert_eq!(get(node, "1.7/59").await.as_deref(), Some(&b"v"[..]));
        assert_eq!(node.revision(), Revision(1 + 16 * 60), "each write was applied exactly once");
    }
    let name =
        founders().into_iter().find(|it| member_id(&it.peer_urls, "etcd-cluster") == leader).unwrap().name;
    let back = cluster.restart(&name).await;
    assert_eq!(get(&cluster.nodes[&back], "0.0/59").await.as_deref(), Some(&b"v"[..]));
    assert_eq!(cluster.nodes[&back].revision(), Revision(1 + 16 * 60));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_connection_to_the_leader_starts_an_election_at_once() {
    let election_timeout = Duration::from_secs(8);
    let mut cluster = Cluster { election_timeout: Some(election_timeout), ..Cluster::empty() }.found().await;
    let leader = cluster.some_leader().await;
    let other = cluster.others(leader)[0].clone();
    put(&other, "k", "before").await;
    let killed = Instant::now();
    cluster.nodes.remove(&leader).unwrap().kill().await;
    put(&other, "k", "after").await;
    assert!(killed.elapsed() < election_timeout / 2, "writes continued after {:?}", killed.elapsed());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_log_has_ended_is_replaced() {
    let cluster = Cluster::start().await;
    let leader = cluster.some_leader().await;
    cluster.nodes[&leader].log().close();
    let others = cluster.others(leader);
    let writes = (0..8).map(|writer| {
        let node = others[writer % 2].clone();
        async move { put(&node, &writer.to_string(), "v").await }
    });
    join_all(writes).await;
    assert_eq!(get(&others[0], "7").await.as_deref(), Some(&b"v"[..]));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_cut_off_serves_no_stale_linearizable_read() {
    let cluster = Cluster::start().await;
    put(&cluster.nodes[&cluster.some_leader().await], "k", "old").await;
    let leader = cluster.some_leader().await;
    let old = cluster.nodes[&leader].clone();
    cluster.cut(leader);
    let others = cluster.others(leader);
    put(&others[0], "k", "new").await;
    let soon = Instant::now() + Duration::from_millis(300);
    assert!(old.linearizable_barrier(soon).await.is_err(), "no quorum confirms its leadership");
    // Either its own log has the write, or it had already noticed that it lost its quorum.
    let refusal = old.propose(put_command("k", "lost"), soon).await.err();
    let is_unknown =
        |error| matches!(error, ProposeError::TimedOut | ProposeError::LeaderFailed | ProposeError::NoLeader);
    assert!(refusal.clone().is_some_and(is_unknown), "{refusal:?}");
    assert_eq!(
        get_at(&old, old.local_barrier(), "k").await.as_deref(),
        Some(&b"old"[..]),
        "serializable reads continue"
    );
    let term = others[0].term();
    cluster.heal();
    let read = get(&old, "k").await;
    assert!(
        read.as_deref().is_some_and(|value| value != b"old"),
        "the read returned the old value: {read:?}"
    );
    until("it follows the new leader", || {
        old.leadership().borrow().leader.is_some_and(|leader| leader != old.member_id())
    })
    .await;
    assert_eq!(others[0].term(), term, "its return must not cause an election");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_on_request_and_before_a_leader_stops() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.some_leader().await;
    let to = cluster.others(leader)[0].member_id();
    cluster.nodes[&leader].transfer_leadership(to, soon()).await.unwrap();
    assert_eq!(cluster.some_leader().await, to);
    let stopped = cluster.nodes.remove(&to).unwrap();
    let client = cluster.others(to)[0].clone();
    let writing = tokio::spawn(async move {
        let mut longest = Duration::ZERO;
        for round in 0..200 {
            let started = Instant::now();
            put(&client, &format!("{round}"), "v").await;
            longest = longest.max(started.elapsed());
        }
        longest
    });
    stopped.prepare_stop(Duration::from_secs(5)).await;
    // It has found a successor while it still serves, so no member had to notice its end first.
    let next = stopped.status().leader;
    assert!(next.is_some_and(|next| next != to), "{next:?}");
    put(&stopped, "from the stopping member", "v").await;
    stopped.stop(Duration::from_secs(5)).await;
    println!("the longest write while the leader stopped took {:?}", writing.await.unwrap());
    cluster.some_leader().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_continue_while_a_transfer_waits_for_an_unreachable_member() {
    let cluster = Cluster::start().await;
    let leader = cluster.some_leader().await;
    let (node, unreachable) = (cluster.nodes[&leader].clone(), cluster.others(leader)[0].member_id());
    cluster.cut(unreachable);
    let has_contact = || {
        let contact = node.parts.elections.quorum_contact();
        contact.is_some_and(|contact| contact.has_answer_of(unreachable, Instant::now()))
    };
    until("the leader has noticed its silence", || !has_contact()).await;
    let transfer = tokio::spawn({
        let node = node.clone();
        async move { node.transfer_leadership(unreachable, Instant::now() + Duration::from_secs(2)).await }
    });
    while !transfer.is_finished() {
        let deadline = Instant::now() + Duration::from_secs(1);
        node.propose(put_command("k", "v"), deadline).await.unwrap();
    }
    assert_eq!(transfer.await.unwrap(), Err(TransferError::TimedOut));
    let stranger = MemberId(7);
    assert_eq!(node.transfer_leadership(stranger, soon()).await, Err(TransferError::NoVoter(stranger)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proposal_that_no_member_could_apply_is_refused() {
    let cluster = Cluster::start().await;
    let leader = cluster.some_leader().await;
    let follower = cluster.others(leader)[0].clone();
    put(&follower, "k", "v").await;
    let id = follower.parts.elections.view().leader_id().unwrap();
    let mut client = follower.parts.consensus.peers().client(leader, Lane::Entries).unwrap();
    // Bytes that cannot be decoded, and a command that only a later version knows.
    for tail in [&b"\xff\xff\xff"[..], b"\xfa\x7f\x01x"] {
        let mut entry = entry::encode_command(&Command { kind: None }).unwrap();
        entry.extend_from_slice(tail);
        let invalid =
            ProposeRequest { leader: Some(to_leader(id)), sequence: 1 << 40, entry: entry.freeze() };
        let mut refusals = client.propose(tokio_stream::iter([invalid])).await.unwrap().into_inner();
        let refusal = refusals.message().await.unwrap_err();
        assert!(refusal.message().contains("not a command that this version knows"), "{refusal}");
    }
    put(&follower, "k", "afterwards").await;
    assert!(cluster.nodes.values().all(|node| !node.parts.context.failure.has_happened()));
    cluster.stop().await;
}

/// Checks rule E2: a leader that has lost contact with a quorum stops serving.
pub(super) async fn a_leader_without_a_quorum_stops_leading(environment: Environment) -> bool {
    let cluster = Cluster { environment, ..Cluster::empty() }.found().await;
    let leader = cluster.some_leader().await;
    let mut leadership = cluster.nodes[&leader].leadership();
    cluster.cut(leader);
    let stops_leading = leadership.wait_for(|state| state.leader != Some(leader));
    let has_stopped = tokio::time::timeout(Duration::from_secs(3), stops_leading).await.is_ok();
    cluster.heal();
    cluster.stop().await;
    has_stopped
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_loses_its_quorum_stops_leading() {
    assert!(a_leader_without_a_quorum_stops_leading(Environment::default()).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_without_the_old_log_or_without_a_peer_network_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(options(folder.path())).await;
    node.stop(Duration::from_secs(5)).await;
    drop(node);
    for part in ["log", "store"] {
        std::fs::remove_dir_all(folder.path().join(part)).unwrap();
    }
    let listener = Arc::new(Recorder::default());
    let error = Node::start(options(folder.path()), listener).await.err().unwrap().to_string();
    assert!(error.contains("has lost its log and its store"), "{error}");
    for part in ["log", "store"] {
        assert!(
            !folder.path().join(part).exists(),
            "{part}/ must not be created again, so that the old one can be put back"
        );
    }

    let mut cluster = Cluster::start().await;
    let path = cluster.path("n1");
    let member = member_id(&founders()[0].peer_urls, "etcd-cluster");
    cluster.nodes.remove(&member).unwrap().stop(Duration::from_secs(5)).await;
    let alone = NodeOptions { peer_urls: founders()[0].peer_urls.clone(), ..options(&path) };
    let error = Node::start(alone, Arc::new(Recorder::default())).await.err().unwrap().to_string();
    assert!(error.contains("belongs to a cluster of 3 members"), "{error}");
    cluster.stop().await;
}
