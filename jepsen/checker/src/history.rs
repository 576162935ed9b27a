//! What clients asked the cluster, what they were answered, and everything else that a run has recorded.

mod display;

use serde::{Deserialize, Serialize};

use crate::Violation;

/// A recorded run. All times are nanoseconds since its start.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct History {
    /// How the run was started.
    pub settings: Settings,
    /// The revision before the first change.
    pub first: i64,
    /// All requests, in the order of their answers.
    pub operations: Vec<Operation>,
    /// The cluster's own history: every change to a key, in the order of the revisions.
    pub changes: Vec<Change>,
    /// The faults in the order of their beginnings.
    pub faults: Vec<Fault>,
    /// When a member was first seen as leader in a term.
    pub leaders: Vec<Leader>,
    /// The watch streams of the clients.
    pub watches: Vec<Watch>,
    /// When the first watch delivered each revision.
    pub seen: Vec<(i64, u64)>,
    /// The revisions up to which a compaction was requested.
    pub compactions: Vec<i64>,
    /// What differs between the members at the end, and panics in their logs.
    pub disagreements: Vec<Violation>,
    /// The cluster did not serve until the end, so that `changes` are missing.
    pub is_broken_off: bool,
}

/// How a run was started.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    /// Name of the workload.
    pub workload: String,
    /// Name of the nemesis.
    pub nemesis: String,
    /// Decides all random choices.
    pub seed: u64,
    /// Length of the load.
    pub seconds: u64,
    /// Name of the topology.
    pub topology: String,
    /// The names of the members.
    pub members: Vec<String>,
    /// The planted bug, or an empty string.
    pub bug: String,
}

/// A request of a client, with its answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Operation {
    /// Number of the client.
    pub client: u32,
    /// The member that was asked.
    pub member: u32,
    /// Just before the request was sent.
    pub begun: u64,
    /// Just after the answer, or when the client gave up.
    pub ended: u64,
    /// The request.
    pub request: Request,
    /// The answer.
    pub outcome: Outcome,
}

/// What a client asks for.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// Reads and writes keys.
    Txn(Txn),
    /// Grants a lease for some seconds. The client chooses the id.
    GrantLease(i64, i64),
    /// Ends a lease and deletes its keys.
    RevokeLease(i64),
    /// Gives a lease its full time again.
    RenewLease(i64),
}

/// A transaction. With one step and no comparison it is sent as a plain Put, Range or DeleteRange.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Txn {
    /// All must hold for `success`.
    pub compare: Vec<Compare>,
    /// The steps if the comparisons hold.
    pub success: Vec<Step>,
    /// The steps otherwise.
    pub failure: Vec<Step>,
    /// Answered by the member alone, perhaps with an older state. Only for a single read.
    pub is_serializable: bool,
}

/// Holds if the key was last changed at this revision. 0 stands for a missing key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Compare {
    /// The key.
    pub key: String,
    /// The expected revision of its last change.
    pub changed: i64,
}

/// One step of a transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Step {
    /// Writes a value: key, value, lease (0: none). The part of the value after `#` occurs in no other request.
    Put(String, String, i64),
    /// Deletes a key.
    Delete(String),
    /// Reads a key.
    Get(String),
    /// Reads all keys with this prefix.
    List(String),
}

/// The answer to a request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    /// It was carried out.
    Done(Answer),
    /// It was not carried out, and never will be.
    Refused(String),
    /// It may or may not have been carried out.
    Unknown(String),
}

/// What a member answers to a request that was carried out.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Answer {
    /// The revision of the answer.
    pub revision: i64,
    /// Whether the comparisons held.
    pub succeeded: bool,
    /// One result for each step.
    pub results: Vec<StepResult>,
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum StepResult {
    /// The value was written.
    Put,
    /// This number of keys was deleted.
    Deleted(i64),
    /// The records that were found, in the order of their keys.
    Read(Vec<Record>),
}

/// A key with its value.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// The key.
    pub key: String,
    /// Its value.
    pub value: String,
    /// Revision at which it was created.
    pub created: i64,
    /// Revision of its last change.
    pub changed: i64,
    /// Number of its changes since it was created.
    pub version: i64,
    /// Its lease, or 0.
    pub lease: i64,
}

/// One change in the cluster's history, as a watch from the beginning delivers it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Change {
    /// Revision. A transaction can change several keys at the same revision.
    pub revision: i64,
    /// The key.
    pub key: String,
    /// The record after the change, or `None` if the key was deleted.
    pub record: Option<Record>,
}

/// Everything that one watch stream has delivered.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Watch {
    /// The member that was asked.
    pub member: u32,
    /// The first revision that was asked for. 0 stands for everything new.
    pub start: i64,
    /// The beginning of the watched keys.
    pub prefix: String,
    /// What the client listed before, with the revision of the list. The watch starts after it.
    pub listed: Option<(i64, Vec<Record>)>,
    /// The messages in their order.
    pub messages: Vec<WatchMessage>,
    /// Whether the client waited until it had everything up to the end of the run.
    pub is_complete: bool,
}

/// A message of a watch.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum WatchMessage {
    /// The watch exists. New events have higher revisions than this one.
    Created(i64),
    /// Changes, each with the record before it.
    Events(Vec<(Change, Option<Record>)>),
    /// All events up to this revision were delivered.
    Progress(i64),
    /// The watch has ended because everything before this revision was compacted.
    Compacted(i64),
}

/// Something that a nemesis did.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Fault {
    /// The kind of the fault, for statistics.
    pub kind: String,
    /// What exactly happened, for people.
    pub description: String,
    /// The members that it hit.
    pub members: Vec<u32>,
    /// When it began.
    pub begun: u64,
    /// When everything was repaired.
    pub healed: u64,
    /// Whether it took effect.
    pub has_happened: bool,
    /// Whether another member had to become leader.
    pub must_change_leader: bool,
    /// When the members had lost what was not synced, or everything, if they did. From then on they may answer
    /// serializable reads with older states.
    pub lost_at: Option<u64>,
}

/// A member that was seen as leader.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Leader {
    /// When this was first seen.
    pub at: u64,
    /// The member.
    pub member: u32,
    /// The Raft term.
    pub term: u64,
}

/// The keys with which a client at each member measures how long nobody can write there.
pub const PROBES: &str = "availability/";

impl History {
    /// When a watch first delivered this revision, or the next one if none delivered it.
    pub fn time_of(&self, revision: i64) -> Option<u64> {
        let place = self.seen.partition_point(|(seen, _)| *seen < revision);
        self.seen.get(place).map(|(_, at)| *at)
    }
}

impl Txn {
    /// A transaction without comparisons.
    pub fn of(steps: Vec<Step>) -> Txn {
        Txn { success: steps, ..Txn::default() }
    }
}

impl Operation {
    /// Its answer, if it was carried out.
    pub fn answer(&self) -> Option<&Answer> {
        match &self.outcome {
            Outcome::Done(answer) => Some(answer),
            _ => None,
        }
    }

    /// The transaction, unless it is a request for a lease.
    pub fn txn(&self) -> Option<&Txn> {
        match &self.request {
            Request::Txn(txn) => Some(txn),
            _ => None,
        }
    }

    /// Whether it only measures the availability.
    pub fn is_probe(&self) -> bool {
        let step = self.txn().and_then(|txn| txn.success.first());
        matches!(step, Some(Step::Put(key, ..)) if key.starts_with(PROBES))
    }

    /// Whether it may change a key.
    pub fn may_write(&self) -> bool {
        match &self.request {
            Request::Txn(txn) => {
                let mut steps = txn.success.iter().chain(&txn.failure);
                steps.any(|step| matches!(step, Step::Put(..) | Step::Delete(_)))
            }
            Request::GrantLease(..) | Request::RenewLease(_) => false,
            Request::RevokeLease(_) => true,
        }
    }
}

impl Watch {
    /// Removes the events after this revision.
    pub fn forget_after(&mut self, last: i64) {
        for message in &mut self.messages {
            if let WatchMessage::Events(events) = message {
                events.retain(|(event, _)| event.revision <= last);
            }
        }
    }
}

impl Answer {
    /// Whether it is the answer to a read that found no key.
    pub fn found_nothing(&self) -> bool {
        matches!(&self.results[..], [StepResult::Read(records)] if records.is_empty())
    }

    /// Whether a key was changed.
    pub fn has_written(&self) -> bool {
        self.results.iter().any(|result| match result {
            StepResult::Put => true,
            StepResult::Deleted(count) => *count > 0,
            StepResult::Read(_) => false,
        })
    }
}

/// The part of a value that occurs in no other request.
pub fn write_id(value: &str) -> Option<&str> {
    value.rsplit_once('#').map(|(_, id)| id)
}

/// The part of a value that has a meaning.
pub fn payload(value: &str) -> &str {
    value.rsplit_once('#').map_or(value, |(payload, _)| payload)
}
