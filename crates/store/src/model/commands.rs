//! The model's compactions, leases, alarms and members.

use super::txn::EntryChanges;
use super::{Model, ModelMember};
use crate::command::{
    AddMember, Alarm, Compact, DeleteRange, EnrolMember, LeaseGrant, LeaseRevoke, PromoteMember,
    RegisterMember, RemoveMember, StoredCredentials, UpdateMember,
};
use crate::ids::LogId;
use crate::response::{AlarmRecord, CommandError, Response};

impl EntryChanges<'_> {
    pub(super) fn compact(&mut self, compact: &Compact) -> Result<Response, CommandError> {
        if compact.revision <= self.before.compact_revision {
            return Err(CommandError::Compacted);
        }
        if compact.revision > self.before.revision {
            return Err(CommandError::FutureRevision);
        }
        self.after.compact(compact.revision);
        Ok(Response::Compact)
    }

    pub(super) fn grant(&mut self, grant: &LeaseGrant) -> Result<Response, CommandError> {
        if self.before.leases.contains_key(&grant.id) {
            return Err(CommandError::LeaseExists);
        }
        self.after.leases.insert(grant.id, grant.ttl);
        Ok(Response::LeaseGrant { id: grant.id, ttl: grant.ttl })
    }

    pub(super) fn revoke(&mut self, log_id: LogId, revoke: &LeaseRevoke) -> Result<Response, CommandError> {
        if let Some(leader) = &revoke.expired_under
            && (leader.term != log_id.leader.term || leader.node != log_id.leader.node.0)
        {
            return Err(CommandError::StaleExpiry);
        }
        if !self.before.leases.contains_key(&revoke.id) {
            return Err(CommandError::LeaseNotFound);
        }
        for key in self.before.lease_keys(revoke.id) {
            self.delete(&DeleteRange { key, ..DeleteRange::default() });
        }
        self.after.leases.remove(&revoke.id);
        Ok(Response::LeaseRevoke { id: revoke.id })
    }

    /// Returns the alarm if it was raised, or cleared.
    pub(super) fn set_alarm(&mut self, alarm: &Alarm) -> Vec<AlarmRecord> {
        let record = AlarmRecord { member: alarm.member, alarm: alarm.alarm };
        let is_answered = if alarm.alarm == 0 {
            false
        } else if alarm.activate {
            self.after.alarms.insert(record);
            true
        } else {
            self.after.alarms.remove(&record)
        };
        if is_answered { vec![record] } else { vec![] }
    }

    pub(super) fn register_member(&mut self, start: &RegisterMember) -> Response {
        let member = self.after.members.entry(start.member).or_default();
        member.name = start.name.clone();
        (member.public_key, member.has_started) = (start.public_key.clone(), start.boot != 0);
        let moves =
            !start.public_key.is_empty() && self.before.check_urls(start.member, &start.peer_urls).is_ok();
        if member.peer_urls.is_empty() || moves {
            member.peer_urls = start.peer_urls.clone();
        }
        Response::Done
    }

    pub(super) fn add_member(&mut self, add: &AddMember) -> Result<Response, CommandError> {
        if self.before.members.contains_key(&add.member) || self.before.removed.contains(&add.member) {
            return Err(CommandError::MemberExists);
        }
        self.before.check_urls(add.member, &add.peer_urls)?;
        let (peer_urls, is_learner) = (add.peer_urls.clone(), add.is_learner);
        self.after
            .members
            .insert(add.member, ModelMember { peer_urls, is_learner, ..ModelMember::default() });
        Ok(Response::Done)
    }

    pub(super) fn enrol_member(&mut self, enrol: &EnrolMember) -> Result<Response, CommandError> {
        let known = || self.before.members.values();
        let member = self.after.members.entry(enrol.member).or_default();
        if member.has_started
            || !member.public_key.is_empty()
            || self.before.removed.contains(&enrol.member)
            || known().any(|other| other.public_key == enrol.public_key)
        {
            return Err(CommandError::MemberExists);
        }
        self.before.check_urls(enrol.member, &enrol.peer_urls)?;
        if known().any(|other| other.name == enrol.name) {
            return Err(CommandError::NameExists);
        }
        EnrolMember { name: member.name, peer_urls: member.peer_urls, public_key: member.public_key, .. } =
            enrol.clone();
        Ok(Response::Done)
    }

    pub(super) fn set_credentials(&mut self, next: &StoredCredentials) -> Result<Response, CommandError> {
        if next.version != self.before.credentials.version + 1 {
            return Err(CommandError::CredentialsChanged);
        }
        self.after.credentials = next.clone();
        Ok(Response::Done)
    }

    pub(super) fn update_member(&mut self, update: &UpdateMember) -> Result<Response, CommandError> {
        let member = self.after.members.get_mut(&update.member).ok_or(CommandError::MemberNotFound)?;
        self.before.check_urls(update.member, &update.peer_urls)?;
        member.peer_urls = update.peer_urls.clone();
        Ok(Response::Done)
    }

    pub(super) fn promote_member(&mut self, promote: &PromoteMember) -> Result<Response, CommandError> {
        let member = self.after.members.get_mut(&promote.member).ok_or(CommandError::MemberNotFound)?;
        if std::mem::take(&mut member.is_learner) {
            Ok(Response::Done)
        } else {
            Err(CommandError::NotALearner)
        }
    }

    pub(super) fn remove_member(&mut self, remove: &RemoveMember) -> Result<Response, CommandError> {
        self.after.members.remove(&remove.member).ok_or(CommandError::MemberNotFound)?;
        if self.after.members.values().all(|member| member.is_learner) {
            return Err(CommandError::LastVoter);
        }
        self.after.removed.insert(remove.member);
        self.after.boots.remove(&remove.member);
        Ok(Response::Done)
    }
}

impl Model {
    /// Refuses peer URLs that another member has.
    fn check_urls(&self, member: u64, peer_urls: &[String]) -> Result<(), CommandError> {
        let mut others = self.members.iter().filter(|(id, _)| **id != member);
        let is_taken = others.any(|(_, other)| other.peer_urls.iter().any(|url| peer_urls.contains(url)));
        if is_taken { Err(CommandError::PeerUrlExists) } else { Ok(()) }
    }
}
