//! Membership as a component of the member: it follows the published records of the members, and changes
//! openraft's membership accordingly where this member leads.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use dqlited_store::MemberId;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::apply::applier::Applier;
use crate::consensus::proposer::Proposer;
use crate::consensus::raft::{Consensus, CurrentMembership};
use crate::data_dir::DataDir;
use crate::data_dir::identity::KnownMember;
use crate::election::elections::Elections;
use crate::environment::context::Context;
use crate::membership::plan::Desired;
use crate::membership::presence::Presence;
use crate::membership::roles::{Candidate, choose_voters};
use crate::membership::sites::{Site, infer_sites};
use crate::membership::{change_membership, probes, standing};
use crate::protocol::quorum::Quorum;
use crate::protocol::types::{RaftLogId, log_id};
use crate::read::reads::Reads;
use crate::transport::peers::Peers;

/// A member that lags at most this many entries has caught up: it will have them within a moment.
const CAUGHT_UP_LAG: u64 = 1000;

/// The cluster's members, as seen by this one.
pub(crate) struct Members {
    pub(super) context: Context,
    pub(super) consensus: Arc<Consensus>,
    pub(super) elections: Arc<Elections>,
    pub(super) peers: Arc<Peers>,
    pub(super) proposer: Arc<Proposer>,
    pub(super) reads: Arc<Reads>,
    /// The founders of the cluster, if this member is one of them.
    pub(super) founders: Vec<KnownMember>,
    /// `--initial-cluster-token` of the cluster's bootstrap, which joining members are told.
    pub(super) cluster_token: String,
    /// Notified when the record of a member has changed.
    pub(super) changed: Arc<Notify>,
    pub(super) is_learner: AtomicBool,
    /// How many members may vote at most; 0 if every promoted one votes.
    pub(crate) voters_max: AtomicU32,
    /// When this member's certificate expires, in seconds since 1970; 0 if it has none.
    pub(crate) certificate_expires: AtomicU64,
    /// The membership that the records demand.
    desired: Mutex<Arc<Desired>>,
    presence: Mutex<Presence>,
    /// The last member whose removal this leader has allowed, and until when the removal may be on its way
    /// into the log.
    pub(super) leaving: Mutex<Option<(MemberId, Instant)>>,
    tasks: Mutex<JoinSet<()>>,
}

impl Members {
    pub(crate) fn start(
        context: &Context,
        data_dir: &DataDir,
        applier: &Applier,
        elections: Arc<Elections>,
        proposer: Arc<Proposer>,
    ) -> Arc<Members> {
        let members = Arc::new(Members {
            context: context.clone(),
            consensus: elections.consensus().clone(),
            peers: elections.consensus().peers().clone(),
            reads: elections.reads().clone(),
            elections,
            proposer,
            founders: data_dir.founders().to_vec(),
            cluster_token: data_dir.cluster_token().to_string(),
            changed: applier.members_changed.clone(),
            is_learner: AtomicBool::new(false),
            voters_max: AtomicU32::new(0),
            certificate_expires: AtomicU64::new(0),
            desired: Mutex::default(),
            presence: Mutex::default(),
            leaving: Mutex::new(None),
            tasks: Mutex::default(),
        });
        let mut tasks = members.tasks.lock().expect("no holder of this lock panics");
        // The records are in the store, and only a leader changes the membership.
        if context.damage.replaced().is_none() {
            tasks.spawn(change_membership::run(Arc::downgrade(&members), members.changed.clone()));
        }
        tasks.spawn(standing::run(Arc::downgrade(&members)));
        tasks.spawn(probes::run(context.clone(), members.peers.clone()));
        drop(tasks);
        members
    }

    /// Whether this member was added without a vote.
    pub(crate) fn is_learner(&self) -> bool {
        self.is_learner.load(Ordering::Relaxed)
    }

    /// Whether this member's store has its own record, or its removal.
    pub(crate) fn knows_itself(&self) -> bool {
        let desired = self.desired();
        desired.recorded.contains(&self.context.member) || desired.removed.contains(&self.context.member)
    }

    pub(super) fn desired(&self) -> Arc<Desired> {
        self.desired.lock().expect("no holder of this lock panics").clone()
    }

    pub(super) fn set_desired(&self, desired: Desired) {
        *self.desired.lock().expect("no holder of this lock panics") = Arc::new(desired);
    }

    pub(super) fn presence(&self) -> MutexGuard<'_, Presence> {
        self.presence.lock().expect("no holder of this lock panics")
    }

    /// The members that should vote instead of the present voters, if this leader chooses them and knows a better choice.
    pub(super) fn better_voters(
        &self,
        desired: &Desired,
        current: &CurrentMembership,
    ) -> Option<BTreeSet<MemberId>> {
        let (own, now) = (self.context.member, self.context.now());
        // A leader that was removed only hands over.
        if desired.voters_max == 0
            || !desired.voters.contains(&own)
            || current.membership.get_joint_config().len() > 1
        {
            return None;
        }
        let contact = self.elections.quorum_contact();
        let answers = |member: MemberId| {
            member == own || contact.as_ref().is_some_and(|contact| contact.has_answer_of(member, now))
        };
        let sites = infer_sites(&desired.sites, |one, other| self.peers.round_trip(one, other));
        let candidates: Vec<Candidate> = {
            let mut presence = self.presence();
            let term = self.elections.view().term();
            presence.note(term, desired.voters.iter().map(|member| (*member, answers(*member))), now);
            let candidate = |member: &MemberId| Candidate {
                id: *member,
                site: sites.get(member).cloned().unwrap_or(Site::Of(*member)),
                is_present: presence.is_present(*member, now),
                is_ready: answers(*member)
                    && !presence.is_stopping(*member)
                    && self.has_caught_up(*member, current.log_id.as_ref())
                    && !self.is_leaving(*member),
            };
            desired.voters.iter().map(candidate).collect()
        };
        let voters: BTreeSet<MemberId> = current.membership.voter_ids().map(MemberId).collect();
        // A founder that has not registered its start yet is no candidate, but needs its vote.
        if voters.iter().any(|voter| !desired.voters.contains(voter) && !desired.removed.contains(voter)) {
            return None;
        }
        let better = choose_voters(&candidates, &voters, own, desired.voters_max)?;
        let has_contact = self.elections.has_contact_with(&Quorum::of_voters(better.clone()));
        has_contact.then_some(better)
    }

    /// Whether a member has caught up with this leader's log. It must have all entries since it joined
    /// (`joined`): a member that has lost its log afterwards must not pass for its former self.
    pub(super) fn has_caught_up(&self, member: MemberId, joined: Option<&RaftLogId>) -> bool {
        let joined = joined.map(log_id);
        let (Some(matched), Some(last)) = (self.consensus.matched(member), self.consensus.last_log_id())
        else {
            return false;
        };
        Some(matched) >= joined && matched.index + CAUGHT_UP_LAG >= last.index
    }

    /// Whether a member is about to be removed. It must not get a vote any more, because it may be gone
    /// before the vote could be revoked.
    pub(super) fn is_leaving(&self, member: MemberId) -> bool {
        let leaving = *self.leaving.lock().expect("no holder of this lock panics");
        leaving.is_some_and(|(leaves, until)| leaves == member && self.context.now() < until)
    }

    /// Stops following the records.
    pub(crate) fn stop(&self) {
        self.tasks.lock().expect("no holder of this lock panics").abort_all();
    }
}
