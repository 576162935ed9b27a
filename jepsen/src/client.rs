//! Sends the requests of a workload to one member, and records the answers. A request is never sent twice.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use dqlited_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use dqlited_proto::etcdserverpb::kv_client::KvClient;
use dqlited_proto::etcdserverpb::lease_client::LeaseClient;
use dqlited_proto::etcdserverpb::request_op::Request as Op;
use dqlited_proto::etcdserverpb::response_op::Response;
use dqlited_proto::etcdserverpb::{
    Compare as CompareRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest,
    LeaseRevokeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest,
};
use dqlited_proto::mvccpb::KeyValue;
use tokio_stream::StreamExt;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request as Call, Status};

use crate::last_writes::LastWrites;
use crate::workload;
use dqlited_checker::history::{Answer, Operation, Outcome, Record, Request, Step, StepResult, Txn};

/// Deadline of a request.
const DEADLINE: Duration = Duration::from_secs(3);
/// Time to open a connection.
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// Pause after a failed connection.
const CONNECT_PAUSE: Duration = Duration::from_millis(20);
/// Answers after which it is certain that the request was not and will not be carried out.
const REFUSALS: [&str; 3] =
    ["etcdserver: leader changed", "etcdserver: too many requests", "etcdserver: requested lease not found"];

/// A client beside a member.
pub struct Client {
    /// Its number.
    pub number: u32,
    /// The member that it asks.
    pub member: u32,
    /// The URL of this member.
    pub url: String,
    /// The client's own address, if the network has one for it.
    pub address: Option<IpAddr>,
    /// Its part of the workload.
    pub workload: Box<dyn workload::Client>,
    /// Its random choices.
    pub random: fastrand::Rng,
    /// Where it reports its writes.
    pub last_writes: LastWrites,
}

impl Client {
    /// Sends one request after the other, with this pause, until `stop` is set.
    pub async fn run(mut self, start: Instant, pause: Duration, stop: Arc<AtomicBool>) -> Vec<Operation> {
        let mut operations = Vec::new();
        let mut connected: Option<Channel> = None;
        while !stop.load(Ordering::Relaxed) {
            let Some(channel) = &connected else {
                connected = connect(&self.url, self.address).await.ok();
                if connected.is_none() {
                    tokio::time::sleep(CONNECT_PAUSE).await;
                }
                continue;
            };
            let request = self.workload.next(start.elapsed(), &mut self.random);
            let begun = start.elapsed().as_nanos() as u64;
            let outcome = ask(channel, &request).await;
            let ended = start.elapsed().as_nanos() as u64;
            let outcome = outcome.unwrap_or_else(|status| {
                // A new connection also finds out when the member is back.
                if !matches!(status.code(), Code::NotFound | Code::FailedPrecondition) {
                    connected = None;
                }
                refusal(&status)
            });
            self.workload.learn(&request, &outcome);
            let (client, member) = (self.number, self.member);
            let operation = Operation { client, member, begun, ended, request, outcome };
            self.last_writes.note(&operation);
            operations.push(operation);
            tokio::time::sleep(pause).await;
        }
        operations
    }
}

/// Opens a connection to a member, from this address.
pub async fn connect(url: &str, from: Option<IpAddr>) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(url.to_string())?.connect_timeout(CONNECT_MAX).local_address(from);
    Ok(endpoint.connect().await?)
}

/// A request that ends after its deadline, whatever happens to the member.
pub fn with_deadline<T>(message: T) -> Call<T> {
    within(DEADLINE, message)
}

/// A request that ends after this time.
pub fn within<T>(time: Duration, message: T) -> Call<T> {
    let mut call = Call::new(message);
    call.set_timeout(time);
    call
}

fn refusal(status: &Status) -> Outcome {
    let reason = format!("{:?}: {}", status.code(), status.message());
    if REFUSALS.contains(&status.message()) { Outcome::Refused(reason) } else { Outcome::Unknown(reason) }
}

/// Sends a request and waits for its answer.
///
/// # Errors
/// Without an answer, or if the member refuses.
pub async fn ask(channel: &Channel, request: &Request) -> Result<Outcome, Status> {
    ask_within(DEADLINE, channel, request).await
}

/// Like [`ask`], with another deadline.
pub async fn ask_within(time: Duration, channel: &Channel, request: &Request) -> Result<Outcome, Status> {
    let answer = match request {
        Request::Txn(txn) if txn.compare.is_empty() && txn.success.len() == 1 => {
            ask_step(time, channel, &txn.success[0], txn.is_serializable).await?
        }
        Request::Txn(txn) => ask_txn(time, channel, txn).await?,
        Request::GrantLease(id, ttl) => {
            let grant = LeaseGrantRequest { ttl: *ttl, id: *id };
            let answer = LeaseClient::new(channel.clone()).lease_grant(within(time, grant)).await?;
            Answer { revision: revision(&answer.get_ref().header)?, succeeded: true, results: Vec::new() }
        }
        Request::RevokeLease(id) => {
            let revoke = LeaseRevokeRequest { id: *id };
            let answer = LeaseClient::new(channel.clone()).lease_revoke(within(time, revoke)).await?;
            Answer { revision: revision(&answer.get_ref().header)?, succeeded: true, results: Vec::new() }
        }
        Request::RenewLease(id) => {
            let renewals =
                tokio_stream::iter([LeaseKeepAliveRequest { id: *id }]).chain(tokio_stream::pending());
            let mut leases = LeaseClient::new(channel.clone());
            let mut answers = leases.lease_keep_alive(within(time, renewals)).await?.into_inner();
            let answer =
                answers.message().await?.ok_or_else(|| Status::unavailable("the stream has ended"))?;
            // The lease does not exist any more if it has no time left.
            Answer { revision: revision(&answer.header)?, succeeded: answer.ttl > 0, results: Vec::new() }
        }
    };
    Ok(Outcome::Done(answer))
}

fn revision(header: &Option<ResponseHeader>) -> Result<i64, Status> {
    header.as_ref().map(|header| header.revision).ok_or_else(|| Status::internal("no header"))
}

async fn ask_step(
    time: Duration,
    channel: &Channel,
    step: &Step,
    is_serializable: bool,
) -> Result<Answer, Status> {
    let mut kv = KvClient::new(channel.clone());
    let (revision, result) = match op(step, is_serializable) {
        Op::RequestPut(put) => {
            (revision(&kv.put(within(time, put)).await?.into_inner().header)?, StepResult::Put)
        }
        Op::RequestDeleteRange(delete) => {
            let answer = kv.delete_range(within(time, delete)).await?.into_inner();
            (revision(&answer.header)?, StepResult::Deleted(answer.deleted))
        }
        Op::RequestRange(range) => {
            let answer = kv.range(within(time, range)).await?.into_inner();
            (revision(&answer.header)?, read(answer))
        }
        Op::RequestTxn(_) => unreachable!("a step is no transaction"),
    };
    Ok(Answer { revision, succeeded: true, results: vec![result] })
}

async fn ask_txn(time: Duration, channel: &Channel, txn: &Txn) -> Result<Answer, Status> {
    let steps =
        |steps: &[Step]| steps.iter().map(|step| RequestOp { request: Some(op(step, false)) }).collect();
    let compare = txn.compare.iter().map(|compare| CompareRequest {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: compare.key.clone().into(),
        target_union: Some(TargetUnion::ModRevision(compare.changed)),
        ..Default::default()
    });
    let request =
        TxnRequest { compare: compare.collect(), success: steps(&txn.success), failure: steps(&txn.failure) };
    let answer = KvClient::new(channel.clone()).txn(within(time, request)).await?.into_inner();
    let results = answer.responses.into_iter().map(|response| match response.response {
        Some(Response::ResponsePut(_)) => Ok(StepResult::Put),
        Some(Response::ResponseDeleteRange(answer)) => Ok(StepResult::Deleted(answer.deleted)),
        Some(Response::ResponseRange(answer)) => Ok(read(answer)),
        other => Err(Status::internal(format!("a step was answered with {other:?}"))),
    });
    let results = results.collect::<Result<Vec<_>, Status>>()?;
    Ok(Answer { revision: revision(&answer.header)?, succeeded: answer.succeeded, results })
}

fn op(step: &Step, serializable: bool) -> Op {
    match step {
        Step::Put(key, value, lease) => Op::RequestPut(PutRequest {
            key: key.clone().into(),
            value: value.clone().into(),
            lease: *lease,
            ..Default::default()
        }),
        Step::Delete(key) => {
            Op::RequestDeleteRange(DeleteRangeRequest { key: key.clone().into(), ..Default::default() })
        }
        Step::Get(key) => {
            Op::RequestRange(RangeRequest { key: key.clone().into(), serializable, ..Default::default() })
        }
        Step::List(prefix) => {
            let mut range_end = prefix.clone().into_bytes();
            if let Some(last) = range_end.last_mut() {
                *last += 1;
            }
            let (key, range_end) = (prefix.clone().into(), range_end.into());
            Op::RequestRange(RangeRequest { key, range_end, serializable, ..Default::default() })
        }
    }
}

fn read(answer: RangeResponse) -> StepResult {
    StepResult::Read(answer.kvs.into_iter().map(record).collect())
}

/// The record of a key.
pub fn record(kv: KeyValue) -> Record {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Record {
        key: text(&kv.key),
        value: text(&kv.value),
        created: kv.create_revision,
        changed: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
    }
}
