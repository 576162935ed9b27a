//! Connections to the other members, and what is known about each of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use dqlited_proto::peer::peer_client::PeerClient;
use dqlited_proto::peer::{self, Passport};
use dqlited_store::MemberId;
use dqlited_store::read::MemberRecord;
use hyper_util::rt::TokioIo;
use tokio::sync::watch;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};

use crate::environment::context::Context;
use crate::environment::{Clock, PeerAddress, PeerNetwork, Random};
use crate::protocol::member::{Boot, LocalMember};
use crate::transport::access::Doubts;
use crate::transport::passport::{Caller, PROTOCOL, PassportInterceptor};
use crate::transport::proof::Outcome;
use crate::transport::reachability::Reachability;
use crate::transport::traffic::{CountedStream, Traffic, TrafficSlot};

/// Interval of HTTP/2 pings on an idle connection, which is closed without an answer: TCP does not report a
/// cut wire.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
pub(crate) const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes in flight on one stream. It should cover the bandwidth-delay product of a distant link.
pub(crate) const WINDOW_BYTES: u32 = 8 << 20;
/// An entry is as large as the largest request, plus some bytes.
pub(crate) const MESSAGE_BYTES_MAX: usize = 256 << 20;
/// A member that does not answer entries for this long is not counted as a follower, whatever else it answers
/// (rule E3).
const ENTRIES_TIMEOUT: Duration = Duration::from_secs(5);
/// The slowest link that a cluster must work over, in bytes per second. Large messages get time accordingly.
const SLOWEST_LINK: u32 = 100_000;
/// How long a member counts as rolled back after that was found. In this time it is told, and ends.
/// Afterwards its log is checked again, because an operator may have put the right data directory back.
const ROLLED_BACK_FOR: Duration = Duration::from_secs(10);
/// How long a member is called at an address that is announced but not committed. It repeats its announcement sooner.
const ANNOUNCED_FOR: Duration = Duration::from_secs(15);

/// The client for one member.
pub(crate) type Client = PeerClient<InterceptedService<Channel, PassportInterceptor>>;

/// What a connection is used for. Separate connections keep large messages from delaying urgent ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    /// Log entries and proposals.
    Entries,
    /// Heartbeats, votes and read indexes.
    Urgent,
    /// Snapshots, and other rare calls that need a new connection.
    Snapshots,
}

/// The other members.
pub(crate) struct Peers {
    local: LocalMember,
    /// Members prove who they are by their registered keys.
    pub(crate) uses_keys: bool,
    pub(super) network: Arc<dyn PeerNetwork>,
    call_timeout: Duration,
    pub(super) clock: Arc<dyn Clock>,
    peers: Mutex<BTreeMap<MemberId, Peer>>,
    removed: Mutex<BTreeSet<MemberId>>,
    random: Arc<dyn Random>,
    /// Callers that are being checked, with the secrets of their calls.
    checks: Mutex<BTreeMap<(MemberId, u64), Outcome>>,
    pub(crate) doubts: Doubts,
    /// Held while an announcement is checked, so that of two clones the second finds the first.
    pub(crate) announcing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
pub(super) struct Peer {
    pub urls: Vec<String>,
    /// Peer URLs that are used instead of the registered ones, and until when.
    announced: Option<(Vec<String>, Instant)>,
    /// Empty if it has none, or if it is not known.
    public_key: Vec<u8>,
    /// For log lines. Empty if it is not known.
    pub name: String,
    pub reachability: Reachability,
    pub traffic: Arc<Traffic>,
    /// Empty if it is not known.
    pub incarnation: String,
    /// openraft's membership contains it.
    pub is_in_membership: bool,
    channels: BTreeMap<Lane, Channel>,
    /// Counts how often its connections were dropped.
    dropped: watch::Sender<u64>,
    /// When it last called this member.
    pub last_call: Option<Instant>,
    /// Since when entries that were sent to it wait for an answer.
    entries_unanswered: Option<Instant>,
    /// Bytes of the largest message among these entries.
    entries_bytes: usize,
    /// When its log was found to lack entries that it had acknowledged.
    rolled_back: Option<Instant>,
    pub refusal_logged: Option<Instant>,
    /// Its last registered boot, and the incarnation that it belongs to.
    registered: (String, Boot),
    /// The number by which this member recognises its own calls to the other one. 0 before the first call.
    secret: u64,
    /// The number with which the other member has confirmed its calls.
    confirmed: Option<u64>,
}

impl Peer {
    /// The last registered boot on the present data directory.
    pub fn registered_boot(&self) -> Boot {
        let (incarnation, boot) = &self.registered;
        if *incarnation == self.incarnation { *boot } else { Boot::default() }
    }

    pub fn is_rolled_back(&self, now: Instant) -> bool {
        self.rolled_back.is_some_and(|found| now.saturating_duration_since(found) < ROLLED_BACK_FOR)
    }
}

/// How long a message of this size takes on the slowest link.
pub(crate) fn transfer_time(bytes: usize) -> Duration {
    Duration::from_secs(bytes as u64) / SLOWEST_LINK
}

impl Peers {
    /// `call_timeout` limits a connection attempt, a vote and a read index.
    pub(crate) fn new(context: &Context, local: LocalMember, call_timeout: Duration) -> Peers {
        Peers {
            local,
            uses_keys: context.options.uses_keys(),
            network: context.environment.network.clone(),
            call_timeout,
            clock: context.environment.clock.clone(),
            peers: Mutex::default(),
            removed: Mutex::default(),
            random: context.environment.random.clone(),
            checks: Mutex::default(),
            doubts: Doubts::default(),
            announcing: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn call_timeout(&self) -> Duration {
        self.call_timeout
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<MemberId, Peer>> {
        self.peers.lock().expect("no holder of this lock panics")
    }

    /// This process's own member.
    pub(crate) fn local(&self) -> &LocalMember {
        &self.local
    }

    /// Sets the peer URLs of a member. Connections to other URLs are dropped.
    pub(crate) fn set_urls(&self, member: MemberId, urls: &[String]) {
        let mut peers = self.lock();
        let peer = peers.entry(member).or_default();
        if peer.urls != urls && !urls.is_empty() {
            peer.urls = urls.to_vec();
            (peer.announced, peer.reachability.round_trip) = (None, None);
            peer.channels.clear();
        }
    }

    /// Sets the peer URLs of a member, and its key if none is known yet: a key never changes.
    pub(crate) fn set_address(&self, member: MemberId, urls: &[String], public_key: &[u8]) {
        // The key comes first, so that no connection is made without it.
        let mut peers = self.lock();
        let peer = peers.entry(member).or_default();
        if peer.public_key.is_empty() && !public_key.is_empty() {
            peer.public_key = public_key.to_vec();
            peer.channels.clear();
        }
        drop(peers);
        self.set_urls(member, urls);
    }

    /// Takes over what the published record of a member says.
    pub(crate) fn set_record(&self, record: &MemberRecord) {
        self.set_address(record.id, &record.peer_urls, &record.public_key);
        let boot = Boot { number: record.boot, nonce: record.boot_nonce };
        self.set_registered_boot(record.id, &record.incarnation, boot);
        self.lock().entry(record.id).or_default().name.clone_from(&record.name);
    }

    /// Calls a member at these URLs for a while, because its move cannot be committed without its own vote.
    pub(crate) fn set_announced(&self, member: MemberId, urls: &[String]) {
        let mut peers = self.lock();
        let peer = peers.entry(member).or_default();
        let before = peer.announced.replace((urls.to_vec(), self.clock.now() + ANNOUNCED_FOR));
        if before.is_none_or(|(before, _)| before != urls) {
            peer.channels.clear();
        }
    }

    /// The members that are called at an announced address now.
    pub(crate) fn announced(&self) -> BTreeMap<MemberId, Vec<String>> {
        let (peers, now) = (self.lock(), self.clock.now());
        let announced = peers.iter().filter_map(|(member, peer)| Some((*member, peer.announced.clone()?)));
        announced.filter(|(_, (_, until))| now < *until).map(|(member, (urls, _))| (member, urls)).collect()
    }

    /// The registered key of a member. Empty if it has none, or if it is not known.
    pub(crate) fn public_key(&self, member: MemberId) -> Vec<u8> {
        self.lock().get(&member).map(|peer| peer.public_key.clone()).unwrap_or_default()
    }

    pub(crate) fn traffic(&self, member: MemberId) -> Arc<Traffic> {
        self.lock().entry(member).or_default().traffic.clone()
    }

    /// The registered peer URLs of a member. None if it is not known.
    pub(crate) fn urls(&self, member: MemberId) -> Vec<String> {
        self.lock().get(&member).map(|peer| peer.urls.clone()).unwrap_or_default()
    }

    /// The other members of the membership whose peer URLs are known.
    pub(crate) fn others(&self) -> Vec<MemberId> {
        let peers = self.lock();
        let others = peers.iter().filter(|(member, peer)| {
            **member != self.local.id && peer.is_in_membership && !peer.urls.is_empty()
        });
        others.map(|(member, _)| *member).collect()
    }

    pub(super) fn checks(&self) -> MutexGuard<'_, BTreeMap<(MemberId, u64), Outcome>> {
        self.checks.lock().expect("no holder of this lock panics")
    }

    /// Whether the named member has confirmed calls with this secret.
    pub(super) fn is_confirmed(&self, caller: &Caller) -> bool {
        self.lock().get(&caller.member).is_some_and(|peer| peer.confirmed == Some(caller.secret))
    }

    pub(super) fn set_confirmed(&self, caller: &Caller) {
        self.lock().entry(caller.member).or_default().confirmed = Some(caller.secret);
    }

    /// Whether this member has called `called` with this secret.
    pub(crate) fn is_own_call(&self, called: MemberId, secret: u64) -> bool {
        self.lock().get(&called).is_some_and(|peer| peer.secret != 0 && peer.secret == secret)
    }

    /// A member has called this one.
    pub(crate) fn note_call(&self, caller: MemberId) {
        self.lock().entry(caller).or_default().last_call = Some(self.clock.now());
    }

    /// These members were removed from the cluster.
    pub(crate) fn set_removed(&self, removed: &[MemberId]) {
        self.removed.lock().expect("no holder of this lock panics").extend(removed);
        self.cut_off_removed();
    }

    /// Ends the connections with removed members, once openraft's membership does not need them any more.
    fn cut_off_removed(&self) {
        let removed = self.removed.lock().expect("no holder of this lock panics").clone();
        for (_, peer) in self.lock().iter().filter(|(member, _)| removed.contains(member)) {
            peer.traffic.is_cut_off.store(!peer.is_in_membership, Ordering::Relaxed);
        }
    }

    pub(super) fn is_removed(&self, member: MemberId) -> bool {
        self.removed.lock().expect("no holder of this lock panics").contains(&member)
    }

    /// Sets a member's last registered boot, made on the data directory with this incarnation.
    pub(crate) fn set_registered_boot(&self, member: MemberId, incarnation: &str, boot: Boot) {
        self.lock().entry(member).or_default().registered = (incarnation.to_string(), boot);
    }

    /// A member's last registered boot on its present data directory.
    pub(crate) fn registered_boot(&self, member: MemberId) -> Boot {
        self.lock().get(&member).map(Peer::registered_boot).unwrap_or_default()
    }

    /// Sets the members of openraft's membership with their incarnations. All of them in one step, since
    /// this list is also sent to other founders.
    pub(crate) fn set_membership<'a>(&self, members: impl Iterator<Item = (MemberId, &'a str)>) {
        let mut peers = self.lock();
        peers.values_mut().for_each(|peer| peer.is_in_membership = false);
        for (member, incarnation) in members {
            let peer = peers.entry(member).or_default();
            peer.is_in_membership = true;
            if peer.incarnation != incarnation {
                peer.incarnation = incarnation.to_string();
            }
        }
        drop(peers);
        self.cut_off_removed();
    }

    /// All members of the membership whose incarnation is known.
    pub(crate) fn incarnations(&self) -> BTreeMap<MemberId, String> {
        let peers = self.lock();
        let known = peers.iter().filter(|(_, peer)| peer.is_in_membership && !peer.incarnation.is_empty());
        known.map(|(member, peer)| (*member, peer.incarnation.clone())).collect()
    }

    /// A member's log lacks entries that it had acknowledged: it runs on an older copy of its data.
    pub(crate) fn mark_rolled_back(&self, member: MemberId) {
        self.lock().entry(member).or_default().rolled_back = Some(self.clock.now());
    }

    /// The member's log is judged from the beginning again.
    pub(crate) fn clear_rolled_back(&self, member: MemberId) {
        self.lock().entry(member).or_default().rolled_back = None;
    }

    pub(crate) fn is_rolled_back(&self, member: MemberId) -> bool {
        self.lock().get(&member).is_some_and(|peer| peer.is_rolled_back(self.clock.now()))
    }

    /// Entries are sent to a member, in a message of this size.
    pub(crate) fn entries_sent(&self, member: MemberId, bytes: usize) {
        let mut peers = self.lock();
        let peer = peers.entry(member).or_default();
        if peer.entries_unanswered.is_none() {
            peer.entries_bytes = 0;
        }
        peer.entries_unanswered.get_or_insert_with(|| self.clock.now());
        peer.entries_bytes = peer.entries_bytes.max(bytes);
    }

    /// A member has answered entries, or starts with a new stream. `others_wait`: there are more unanswered
    /// ones.
    pub(crate) fn entries_answered(&self, member: MemberId, others_wait: bool) {
        let since = others_wait.then(|| self.clock.now());
        self.lock().entry(member).or_default().entries_unanswered = since;
    }

    /// Whether a member accepts the entries that it is sent. Heartbeats do not show that: small messages may
    /// pass where large ones are lost.
    pub(crate) fn accepts_entries(&self, member: MemberId) -> bool {
        let peers = self.lock();
        let waiting = peers.get(&member).and_then(|peer| Some((peer, peer.entries_unanswered?)));
        waiting.is_none_or(|(peer, since)| {
            let waited = self.clock.now().saturating_duration_since(since);
            waited < ENTRIES_TIMEOUT + transfer_time(peer.entries_bytes)
        })
    }

    /// Drops the connections to a member that is silent, or answers again after a silence. What was sent on
    /// them may be stuck for longer than the silence lasts, because TCP retries less and less often. Only a
    /// running snapshot transfer keeps its connection.
    pub(crate) fn drop_connections(&self, member: MemberId) {
        let mut peers = self.lock();
        let peer = peers.entry(member).or_default();
        peer.channels.clear();
        peer.dropped.send_modify(|count| *count += 1);
    }

    /// Changes when the connections to a member are dropped from now on.
    pub(crate) fn dropped(&self, member: MemberId) -> watch::Receiver<u64> {
        self.lock().entry(member).or_default().dropped.subscribe()
    }

    /// When a member has last called this one.
    pub(crate) fn last_call(&self, member: MemberId) -> Option<Instant> {
        self.lock().get(&member)?.last_call
    }

    /// A client for a member, or `None` if no URL is known. It connects when it is first used, and reconnects
    /// when needed.
    pub(crate) fn client(&self, to: MemberId, lane: Lane) -> Option<Client> {
        let mut peers = self.lock();
        let peer = peers.get_mut(&to).filter(|peer| !peer.urls.is_empty())?;
        if peer.secret == 0 {
            peer.secret = self.random.next().max(1);
        }
        let passport = Passport {
            to_incarnation: peer.incarnation.clone(),
            to_boot: peer.registered_boot().number,
            to_boot_nonce: peer.registered_boot().nonce,
            to_is_rolled_back: peer.is_rolled_back(self.clock.now()),
            secret: peer.secret,
            ..self.passport(to)
        };
        if peer.announced.take_if(|(_, until)| *until <= self.clock.now()).is_some() {
            peer.channels.clear();
        }
        let new = || {
            let urls = peer.announced.as_ref().map_or(&peer.urls, |(urls, _)| urls).clone();
            let address = PeerAddress { member: to, urls, public_key: peer.public_key.clone() };
            counted_channel(
                self.network.clone(),
                address,
                self.call_timeout,
                Arc::new(peer.traffic.clone().into()),
            )
        };
        let channel = match lane {
            // Transfers are rare, and an old connection may be stuck: each one gets a new connection.
            Lane::Snapshots => new(),
            Lane::Entries | Lane::Urgent => peer.channels.entry(lane).or_insert_with(new).clone(),
        };
        let client = PeerClient::with_interceptor(channel, PassportInterceptor::new(&passport));
        Some(client.max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    fn passport(&self, to: MemberId) -> Passport {
        let LocalMember { cluster_id, id, incarnation, boots } = &self.local;
        Passport {
            protocol: PROTOCOL,
            cluster_id: *cluster_id,
            from: id.0,
            from_incarnation: incarnation.clone(),
            to: to.0,
            from_boot: boots.present.number,
            from_boot_nonce: boots.present.nonce,
            from_earlier: boots.earlier.iter().copied().map(peer::Boot::from).collect(),
            ..Passport::default()
        }
    }
}

/// A channel to a member. It connects when it is first used, and reconnects when needed.
pub(crate) fn channel(network: Arc<dyn PeerNetwork>, address: PeerAddress, timeout: Duration) -> Channel {
    counted_channel(network, address, timeout, TrafficSlot::default())
}

fn counted_channel(
    network: Arc<dyn PeerNetwork>,
    address: PeerAddress,
    timeout: Duration,
    traffic: TrafficSlot,
) -> Channel {
    let connector = tower::service_fn(move |_uri: http::Uri| {
        let connected = network.connect(address.clone(), timeout);
        let traffic = traffic.clone();
        async move { connected.await.map(|stream| TokioIo::new(CountedStream { stream, traffic })) }
    });
    // The host name appears in the requests but is not resolved: the connector knows the address.
    Endpoint::from_static("http://peer")
        .connect_timeout(timeout)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .connect_with_connector_lazy(connector)
}
