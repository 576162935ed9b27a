//! Every member probes every other one: for round trips, for log lines about outages, and to keep connections open.
//!
//! Followers have no other reason to talk to each other. Without open connections, an election and the first write after
//! it would each wait for the handshakes of TCP and TLS.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dqlited_proto::peer::{ProbeRequest, ProbeResponse, RoundTrip};
use dqlited_store::MemberId;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Code;

use crate::environment::context::Context;
use crate::transport::peers::{KEEPALIVE_INTERVAL, Lane, Peers};

/// Pause between two probes of a member.
const INTERVAL: Duration = Duration::from_secs(1);
/// How often it is checked whether there are new members.
const MEMBERS_INTERVAL: Duration = Duration::from_millis(250);

/// Runs until the member ends.
pub(super) async fn run(context: Context, peers: Arc<Peers>) {
    let (mut probed, mut tasks) = (BTreeSet::new(), JoinSet::new());
    loop {
        sleep(MEMBERS_INTERVAL).await;
        while let Some(Ok(left)) = tasks.try_join_next() {
            probed.remove(&left);
        }
        for member in peers.others().into_iter().filter(|member| probed.insert(*member)) {
            let (context, peers) = (context.clone(), peers.clone());
            tasks.spawn(async move {
                tokio::select! {
                    biased;
                    () = measure(&context, &peers, member) => member,
                    never = keep_open(&peers, member) => never,
                }
            });
        }
    }
}

/// Probes a member for as long as it belongs to the cluster.
async fn measure(context: &Context, peers: &Peers, member: MemberId) {
    while peers.others().contains(&member) {
        let sent = context.now();
        match probe(peers, member, Lane::Urgent).await {
            Ok(answer) => {
                let reported = answer.round_trips.iter();
                let reported =
                    reported.map(|to| (MemberId(to.member), Duration::from_micros(to.micros.into())));
                peers.probe_answered(member, sent, reported.collect());
                context
                    .environment
                    .observer
                    .peer_probed(member, context.now().saturating_duration_since(sent));
            }
            Err(error) => peers.probe_failed(member, sent, &error),
        }
        sleep(INTERVAL).await;
    }
}

/// Keeps the connection for entries open. Its probes may wait for large messages, so they measure nothing.
async fn keep_open(peers: &Peers, member: MemberId) -> ! {
    loop {
        let is_open = probe(peers, member, Lane::Entries).await.is_ok();
        sleep(if is_open { KEEPALIVE_INTERVAL } else { INTERVAL }).await;
    }
}

async fn probe(peers: &Peers, member: MemberId, lane: Lane) -> Result<ProbeResponse, String> {
    let mut client = peers.client(member, lane).ok_or("its peer URLs are unknown")?;
    // Enough time for a new connection and a call on it.
    match timeout(2 * peers.call_timeout(), client.probe(ProbeRequest {})).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        // The member has an earlier version.
        Ok(Err(status)) if status.code() == Code::Unimplemented => Ok(ProbeResponse::default()),
        Ok(Err(status)) => Err(status.message().to_string()),
        Err(_elapsed) => Err("no answer".to_string()),
    }
}

/// The answer to a probe.
pub(crate) fn answer(peers: &Peers) -> ProbeResponse {
    let measured = peers.statuses().into_iter().filter_map(|peer| {
        Some(RoundTrip { member: peer.member.0, micros: peer.round_trip?.as_micros().try_into().ok()? })
    });
    ProbeResponse { round_trips: measured.collect() }
}
