//! A client that writes at a fixed rate while something happens to the cluster.

use std::time::{Duration, Instant};

use anyhow::Result;
use dqlited_proto::etcdserverpb::PutRequest;
use dqlited_proto::etcdserverpb::kv_client::KvClient;
use dqlited_tests::four_machines::eventually;
use futures::FutureExt;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::times::Times;

/// A put starts this often, without waiting for earlier ones. So a gap between answers is an outage, not a round trip.
const INTERVAL: Duration = Duration::from_millis(10);

/// What the client saw.
pub struct Writes {
    /// The longest time without an acknowledgement.
    pub gap: Duration,
    /// The latencies of the acknowledged puts.
    pub latencies: Times,
    /// The number of puts that ended with an error.
    pub failed: usize,
}

/// Writes from before an event until puts succeed after it. Also returns the result of the event.
pub async fn during<T>(channel: Channel, event: impl Future<Output = Result<T>>) -> Result<(Writes, T)> {
    let mut framed = std::pin::pin!(async {
        flowing(&channel).await?;
        let result = event.await?;
        flowing(&channel).await?;
        anyhow::Ok(result)
    });
    let mut ticks = tokio::time::interval(INTERVAL);
    let mut puts = JoinSet::new();
    let result = loop {
        tokio::select! {
            result = &mut framed => break result?,
            _ = ticks.tick() => drop(puts.spawn(put(channel.clone()))),
        }
    };
    let started = puts.len();
    let mut acknowledged: Vec<_> = puts.join_all().await.into_iter().flatten().collect();
    acknowledged.sort_by_key(|put| put.end);
    let writes = Writes {
        gap: acknowledged.windows(2).map(|pair| pair[1].end - pair[0].end).max().unwrap_or_default(),
        latencies: acknowledged.iter().map(|put| put.end - put.start).collect(),
        failed: started - acknowledged.len(),
    };
    Ok((writes, result))
}

/// Writes for this long, while nothing else happens.
pub async fn undisturbed(channel: Channel, time: Duration) -> Result<Writes> {
    Ok(during(channel, tokio::time::sleep(time).map(Ok)).await?.0)
}

/// Waits for two puts in a row. The timed puts that began during the first one are then answered as well.
async fn flowing(channel: &Channel) -> Result<()> {
    eventually("puts succeed", async || {
        put(channel.clone()).await?;
        put(channel.clone()).await.map(drop)
    })
    .await
}

async fn put(channel: Channel) -> Result<std::ops::Range<Instant>> {
    let begun = Instant::now();
    let request = PutRequest { key: "probe".into(), value: "value".into(), ..Default::default() };
    KvClient::new(channel).put(request).await?;
    Ok(begun..Instant::now())
}
