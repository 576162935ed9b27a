//! Compacts the history now and then, as kube-apiserver does: the client that updates a certain key may do it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};

use dqlited_checker::history::{Compare, Operation, Outcome, Request, Step, StepResult, Txn};
use dqlited_proto::etcdserverpb::CompactionRequest;
use dqlited_proto::etcdserverpb::kv_client::KvClient;

use crate::client::{ask, connect, with_deadline};

/// The key of kube-apiserver.
const KEY: &str = "compact_rev_key";
/// Pause between two compactions.
const PAUSE: Duration = Duration::from_secs(2);
/// Revisions that a compaction leaves, so that some watches can start in the past.
const KEPT_REVISIONS: i64 = 100;

/// What was done until the end.
#[derive(Default)]
pub struct Compactions {
    /// The updates of the key.
    pub operations: Vec<Operation>,
    /// The revisions up to which a compaction was requested.
    pub revisions: Vec<i64>,
}

/// Compacts until `stop` is set, but nothing that one of these watches still needs.
pub async fn compact(
    urls: Vec<String>,
    positions: Vec<Arc<AtomicI64>>,
    start: Instant,
    stop: Arc<AtomicBool>,
) -> Compactions {
    let (mut done, mut known) = (Compactions::default(), 0);
    for (number, url) in urls.iter().cycle().enumerate() {
        tokio::time::sleep(PAUSE).await;
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let reached = positions.iter().map(|position| position.load(Ordering::Relaxed)).min();
        let revision = reached.unwrap_or_default() - KEPT_REVISIONS;
        let Ok(channel) = connect(url, None).await else { continue };
        if revision <= 1 {
            continue;
        }
        let request = Request::Txn(Txn {
            compare: vec![Compare { key: KEY.into(), changed: known }],
            success: vec![Step::Put(KEY.into(), format!("{revision}#compaction{number}"), 0)],
            failure: vec![Step::Get(KEY.into())],
            is_serializable: false,
        });
        let begun = start.elapsed().as_nanos() as u64;
        let outcome = ask(&channel, &request).await;
        let outcome = outcome.unwrap_or_else(|status| Outcome::Unknown(status.message().into()));
        let mut is_chosen = false;
        if let Outcome::Done(answer) = &outcome {
            is_chosen = answer.succeeded;
            known = match &answer.results[..] {
                [StepResult::Read(records)] => records.first().map_or(0, |record| record.changed),
                _ => answer.revision,
            };
        }
        let ended = start.elapsed().as_nanos() as u64;
        let member = (number % urls.len()) as u32;
        done.operations.push(Operation { client: u32::MAX - 1, member, begun, ended, request, outcome });
        if is_chosen {
            done.revisions.push(revision);
            // If it fails, the next one compacts more.
            let request = with_deadline(CompactionRequest { revision, physical: false });
            let _ = KvClient::new(channel).compact(request).await;
        }
    }
    done
}
