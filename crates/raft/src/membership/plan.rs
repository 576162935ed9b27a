//! Decides the next membership change: what the members' records demand, one safe step at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use dqlited_store::MemberId;

use crate::protocol::types::Membership;

/// The membership that the records demand.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Desired {
    /// Members that should vote.
    pub voters: BTreeSet<MemberId>,
    /// Members that were removed.
    pub removed: BTreeSet<MemberId>,
    /// Members that have a record.
    pub recorded: BTreeSet<MemberId>,
    /// How many members may vote at most, if the cluster chooses among them; 0 if all `voters` vote.
    pub voters_max: usize,
    /// `--site` of each member; empty if it was not given.
    pub sites: BTreeMap<MemberId, String>,
}

/// One change towards the desired membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// Finish a change that an earlier leader has left half done.
    Finish,
    /// Transfer leadership, because this leader was removed.
    TransferLeadership,
    /// Revoke the vote of a removed member.
    Demote(MemberId),
    /// Remove a member that has no vote any more.
    Remove(MemberId),
    /// Give a member that has caught up its vote.
    Promote(MemberId),
    /// Make exactly these members the voters, in one joint change: the others become stand-bys.
    SetVoters(BTreeSet<MemberId>),
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Change::Finish => write!(f, "finish the last change"),
            Change::TransferLeadership => write!(f, "transfer leadership"),
            Change::Demote(member) => write!(f, "demote {member}"),
            Change::Remove(member) => write!(f, "remove {member}"),
            Change::Promote(member) => write!(f, "promote {member}"),
            Change::SetVoters(voters) => {
                let voters: Vec<String> = voters.iter().map(MemberId::to_string).collect();
                write!(f, "set the voters {}", voters.join(", "))
            }
        }
    }
}

/// The next change, if there is one.
///
/// `has_caught_up` tells whether a member may vote. `has_contact` tells whether the leader has contact with a
/// quorum of these voters: no change may leave a cluster that cannot decide on the next one.
pub(super) fn next_change(
    desired: &Desired,
    membership: &Membership,
    own: MemberId,
    has_caught_up: impl Fn(MemberId) -> bool,
    has_contact: impl Fn(&BTreeSet<MemberId>) -> bool,
) -> Option<Change> {
    if membership.get_joint_config().len() > 1 {
        return Some(Change::Finish);
    }
    let voters: BTreeSet<MemberId> = membership.voter_ids().map(MemberId).collect();
    let without = |leaves: MemberId| voters.iter().copied().filter(|voter| *voter != leaves).collect();
    let mut leaving = voters.intersection(&desired.removed).filter(|leaves| **leaves != own);
    if let Some(leaves) = leaving.find(|leaves| has_contact(&without(**leaves))) {
        return Some(Change::Demote(*leaves));
    }
    // The leader leaves last, so that it does not transfer leadership to another member that leaves, and only
    // if there is another voter.
    if voters.len() > 1 && voters.intersection(&desired.removed).eq([&own]) {
        return Some(Change::TransferLeadership);
    }
    let learners = membership.nodes().map(|(id, _)| MemberId(*id)).filter(|id| !voters.contains(id));
    let (removed, learners): (Vec<_>, Vec<_>) = learners.partition(|id| desired.removed.contains(id));
    if let Some(removed) = removed.first() {
        return Some(Change::Remove(*removed));
    }
    let with = |joins: MemberId| voters.iter().copied().chain([joins]).collect();
    // Otherwise `roles.rs` chooses the voters.
    let all_vote = desired.voters_max == 0;
    let mut candidates = learners.into_iter().filter(|id| all_vote && desired.voters.contains(id));
    candidates.find(|id| has_caught_up(*id) && has_contact(&with(*id))).map(Change::Promote)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::types::Incarnation;

    fn ids(ids: &[u64]) -> BTreeSet<MemberId> {
        ids.iter().copied().map(MemberId).collect()
    }

    fn membership(configs: &[&[u64]], learners: &[u64]) -> Membership {
        let all = configs.iter().copied().flatten().chain(learners);
        let nodes: BTreeMap<u64, Incarnation> = all.map(|id| (*id, Incarnation::default())).collect();
        Membership::new(configs.iter().map(|ids| ids.iter().copied().collect()).collect(), nodes).unwrap()
    }

    #[test]
    fn the_membership_follows_the_records_one_change_at_a_time() {
        let desired = |voters: &[u64], removed: &[u64]| Desired {
            voters: ids(voters),
            removed: ids(removed),
            ..Desired::default()
        };
        let next = |desired: &Desired, membership: &Membership| {
            // Member 8 is dead, and member 9 lags.
            let has_contact = |voters: &BTreeSet<MemberId>| {
                voters.iter().filter(|voter| voter.0 != 8).count() > voters.len() / 2
            };
            next_change(desired, membership, MemberId(1), |id| id.0 != 9, has_contact)
        };
        let three = membership(&[&[1, 2, 3]], &[]);
        assert_eq!(next(&desired(&[], &[]), &three), None);
        let joint = membership(&[&[1, 2], &[1, 2, 3]], &[]);
        assert_eq!(next(&desired(&[], &[2]), &joint), Some(Change::Finish));
        assert_eq!(next(&desired(&[], &[2]), &three), Some(Change::Demote(MemberId(2))));
        assert_eq!(next(&desired(&[], &[1]), &three), Some(Change::TransferLeadership));
        assert_eq!(
            next(&desired(&[], &[1, 2]), &three),
            Some(Change::Demote(MemberId(2))),
            "so that leadership is not transferred to it"
        );
        let one_dead = membership(&[&[1, 2, 8]], &[]);
        assert_eq!(next(&desired(&[], &[2]), &one_dead), None, "only half of the voters would be left");
        assert_eq!(next(&desired(&[], &[8]), &one_dead), Some(Change::Demote(MemberId(8))));
        let demoted = membership(&[&[1, 3]], &[2]);
        assert_eq!(next(&desired(&[], &[2]), &demoted), Some(Change::Remove(MemberId(2))));
        let with_learners = membership(&[&[1, 2]], &[4, 5, 9]);
        assert_eq!(next(&desired(&[1, 2, 5, 9], &[]), &with_learners), Some(Change::Promote(MemberId(5))));
        assert_eq!(next(&desired(&[1, 2, 9], &[]), &with_learners), None, "member 9 lags");
    }
}
