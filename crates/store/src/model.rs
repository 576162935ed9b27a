//! A simple in-memory etcd to compare the store with: slow, small, and written from etcd's rules alone.
//!
//! It holds exactly the records that etcd would retain, because it compacts at once. It shares no code with
//! the store except for the public types.

mod commands;
mod reads;
#[cfg(test)]
mod tests;
mod txn;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use self::txn::{EntryChanges, has_put};
use crate::command::{AlarmKind, Kind, StoredCredentials};
use crate::entry::{Entry, EntryBody};
use crate::event::{Event, EventKind, KeyValue, Previous};
use crate::ids::{LogId, ProposalId, Revision};
use crate::response::{AlarmRecord, Applied, CommandError, Response};

pub use self::reads::Unreadable;

/// A change of a key; `None` is a tombstone.
type Change = (Bytes, Option<KeyValue>);

/// The state of the simple etcd.
#[derive(Clone, Debug)]
pub struct Model {
    /// Changes by revision and sub-revision.
    records: BTreeMap<(i64, i64), Change>,
    revision: i64,
    compact_revision: i64,
    leases: BTreeMap<i64, i64>,
    alarms: BTreeSet<AlarmRecord>,
    /// For each member the registered boot, and its settled proposals: all below a number, and those in the
    /// set.
    boots: BTreeMap<u64, (u64, u64, BTreeSet<u64>)>,
    members: BTreeMap<u64, ModelMember>,
    /// Ids of removed members.
    removed: BTreeSet<u64>,
    credentials: StoredCredentials,
    applied: Option<LogId>,
}

/// A member as clients see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ModelMember {
    /// Name; empty if it has never started.
    pub name: String,
    /// Peer URLs.
    pub peer_urls: Vec<String>,
    /// Whether the member is a learner, which does not vote until it is promoted.
    pub is_learner: bool,
    /// Public key; may be empty.
    pub public_key: Vec<u8>,
    has_started: bool,
}

impl Default for Model {
    fn default() -> Model {
        Model {
            records: BTreeMap::new(),
            revision: 1,
            compact_revision: -1,
            leases: BTreeMap::new(),
            alarms: BTreeSet::new(),
            boots: BTreeMap::new(),
            members: BTreeMap::new(),
            removed: BTreeSet::new(),
            credentials: StoredCredentials::default(),
            applied: None,
        }
    }
}

/// Whether the interval of etcd's `key` and `range_end` contains this key.
fn covers(key: &[u8], range_end: &[u8], name: &[u8]) -> bool {
    if range_end.is_empty() { name == key } else { name >= key && (range_end == [0] || name < range_end) }
}

impl Model {
    /// The current revision.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The compact revision; -1 before the first compaction.
    pub fn compact_revision(&self) -> i64 {
        self.compact_revision
    }

    /// The last applied entry.
    pub fn applied(&self) -> Option<LogId> {
        self.applied
    }

    /// Leases by id, with the granted TTL in seconds.
    pub fn leases(&self) -> &BTreeMap<i64, i64> {
        &self.leases
    }

    /// The raised alarms.
    pub fn alarms(&self) -> &BTreeSet<AlarmRecord> {
        &self.alarms
    }

    /// Members by id.
    pub fn members(&self) -> &BTreeMap<u64, ModelMember> {
        &self.members
    }

    /// Ids of removed members.
    pub fn removed(&self) -> &BTreeSet<u64> {
        &self.removed
    }

    /// The live keys at a revision. The caller only passes readable revisions.
    pub fn state_at(&self, revision: i64) -> BTreeMap<Bytes, KeyValue> {
        let mut state = BTreeMap::new();
        for ((main, _), (name, record)) in &self.records {
            if *main > revision {
                break;
            }
            match record {
                Some(kv) => state.insert(name.clone(), kv.clone()),
                None => state.remove(name),
            };
        }
        state
    }

    /// Applies an entry and returns the answer expected from the store, with all previous records.
    pub fn apply(&mut self, entry: &Entry) -> Applied {
        let mut events = Vec::new();
        let (proposal_id, result) = match &entry.body {
            EntryBody::Blank | EntryBody::Membership(_) => (None, Ok(Response::Done)),
            EntryBody::Command(proposal, command) => {
                let kind = command.kind.as_ref().expect("the model is given known commands");
                (Some(*proposal), self.apply_command(entry.log_id, proposal, kind, &mut events))
            }
        };
        self.applied = Some(entry.log_id);
        Applied {
            log_id: entry.log_id,
            proposal_id,
            result,
            revision: Revision(self.revision),
            compact_revision: Revision(self.compact_revision),
            events,
        }
    }

    fn apply_command(
        &mut self,
        log_id: LogId,
        proposal: &ProposalId,
        kind: &Kind,
        events: &mut Vec<Event>,
    ) -> Result<Response, CommandError> {
        self.settle(proposal, kind)?;
        self.check_alarms(kind)?;
        let mut changes = EntryChanges::new(self);
        let response = match kind {
            Kind::Put(put) => {
                changes.check_put(put)?;
                Response::Put { previous: changes.put(put) }
            }
            Kind::DeleteRange(delete) => {
                let (deleted, previous) = changes.delete(delete);
                Response::DeleteRange { deleted, previous }
            }
            Kind::Txn(txn) => {
                changes.check_txn(txn)?;
                Response::Txn(changes.run(txn))
            }
            Kind::Compact(compact) => changes.compact(compact)?,
            Kind::LeaseGrant(grant) => changes.grant(grant)?,
            Kind::LeaseRevoke(revoke) => changes.revoke(log_id, revoke)?,
            Kind::Alarm(alarm) => Response::Alarm(changes.set_alarm(alarm)),
            Kind::RegisterMember(start) => changes.register_member(start),
            Kind::AddMember(add) => changes.add_member(add)?,
            Kind::UpdateMember(update) => changes.update_member(update)?,
            Kind::PromoteMember(promote) => changes.promote_member(promote)?,
            Kind::WithdrawMember(remove)
                if self.members.get(&remove.member).is_some_and(|member| member.has_started) =>
            {
                return Err(CommandError::MemberExists);
            }
            Kind::RemoveMember(remove) | Kind::WithdrawMember(remove) => changes.remove_member(remove)?,
            Kind::EnrolMember(enrol) => changes.enrol_member(enrol)?,
            Kind::SetCredentials(next) => changes.set_credentials(next)?,
            Kind::Noop(_) => Response::Done,
        };
        let after = changes.after;
        *events = self.events_between(&after);
        *self = after;
        Ok(response)
    }

    /// CORRUPT refuses everything that changes keys or leases, NOSPACE everything that may need space.
    fn check_alarms(&self, kind: &Kind) -> Result<(), CommandError> {
        let is_raised = |kind| self.alarms.iter().any(|record| record.is(kind));
        let changes_keys_or_leases = matches!(
            kind,
            Kind::Put(_)
                | Kind::DeleteRange(_)
                | Kind::Txn(_)
                | Kind::Compact(_)
                | Kind::LeaseGrant(_)
                | Kind::LeaseRevoke(_)
        );
        if changes_keys_or_leases && is_raised(AlarmKind::Corrupt) {
            return Err(CommandError::Corrupt);
        }
        let needs_space = match kind {
            Kind::Put(_) | Kind::LeaseGrant(_) => true,
            Kind::Txn(txn) => has_put(txn),
            _ => false,
        };
        if needs_space && is_raised(AlarmKind::NoSpace) {
            return Err(CommandError::NoSpace);
        }
        Ok(())
    }

    /// Rule W1: only proposals of the registered boot count, and each only once.
    fn settle(&mut self, proposal: &ProposalId, kind: &Kind) -> Result<(), CommandError> {
        if let Kind::RegisterMember(register) = kind
            && self.removed.contains(&register.member)
        {
            return Err(CommandError::MemberRemoved);
        }
        if let Kind::RegisterMember(register) = kind
            && register.boot > self.boots.get(&register.member).map_or(0, |(boot, ..)| *boot)
        {
            self.boots.insert(register.member, (register.boot, 0, BTreeSet::new()));
        }
        let Some((boot, low, settled)) = self.boots.get_mut(&proposal.member.0) else {
            return Err(CommandError::UnregisteredBoot);
        };
        if *boot != proposal.boot {
            return Err(CommandError::UnregisteredBoot);
        }
        if proposal.sequence < *low || !settled.insert(proposal.sequence) {
            return Err(CommandError::AlreadyApplied);
        }
        *low = (*low).max(proposal.lowest_unsettled);
        Ok(())
    }

    /// The changes made by one entry, between this state and the next.
    fn events_between(&self, after: &Model) -> Vec<Event> {
        let state = self.state_at(self.revision);
        after
            .records
            .range((self.revision + 1, 0)..)
            .map(|((main, _), (name, record))| Event {
                kind: if record.is_some() { EventKind::Put } else { EventKind::Delete },
                kv: record.clone().unwrap_or_else(|| KeyValue {
                    key: name.clone(),
                    mod_revision: *main,
                    ..KeyValue::default()
                }),
                previous: state.get(name).map_or(Previous::None, |kv| Previous::Known(kv.clone())),
            })
            .collect()
    }

    /// etcd retains the newest record of each key at or below the revision. A tombstone is only retained at
    /// exactly that revision.
    fn compact(&mut self, revision: i64) {
        self.compact_revision = revision;
        let mut newest = BTreeMap::new();
        for (id, (name, _)) in self.records.range(..(revision + 1, 0)) {
            newest.insert(name.clone(), *id);
        }
        self.records.retain(|id, (name, record)| {
            id.0 > revision || (newest[name] == *id && (record.is_some() || id.0 == revision))
        });
    }
}
