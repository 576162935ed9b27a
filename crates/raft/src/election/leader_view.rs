//! Who leads, as this member sees it, and whether this member may serve as the leader itself.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use dqlited_store::{AppliedState, LeaderId, MemberId};
use tokio::sync::watch;

use crate::proposal::proposals::{Gate, Proposals};
use crate::status::LeaderState;

/// The member's view of the leader.
pub(crate) struct LeaderView {
    member: MemberId,
    inner: Mutex<Inner>,
    term: AtomicU64,
    state: watch::Sender<LeaderState>,
    /// This member leads but has lost contact with a quorum, and sends nothing (rule E2).
    muted: watch::Sender<bool>,
    proposals: Arc<Proposals>,
}

#[derive(Default)]
struct Inner {
    leader: Option<LeaderId>,
    /// The leader of the last applied entry.
    applied_leader: LeaderId,
    /// This boot is registered. Before that, only its registration may be proposed.
    is_registered: bool,
    /// No other member has a vote.
    is_only_voter: bool,
    /// Leadership is being transferred. New proposals wait for the next leader.
    is_transferring: bool,
}

impl LeaderView {
    /// Starts without a leader. `state`: the state of the store.
    pub(crate) fn new(member: MemberId, state: &AppliedState, proposals: Arc<Proposals>) -> Arc<LeaderView> {
        let applied_leader = state.log_id.unwrap_or_default().leader;
        Arc::new(LeaderView {
            member,
            inner: Mutex::new(Inner { applied_leader, ..Inner::default() }),
            term: AtomicU64::new(0),
            state: watch::Sender::new(LeaderState::default()),
            muted: watch::Sender::new(false),
            proposals,
        })
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("no holder of this lock panics")
    }

    /// The pacemaker has found out who leads.
    pub(crate) fn update(&self, term: u64, leader: Option<LeaderId>, is_only_voter: bool) {
        let mut inner = self.lock();
        self.term.store(term, Ordering::Release);
        inner.leader = leader;
        inner.is_only_voter = is_only_voter;
        self.publish(&inner);
    }

    /// To be called with each leader whose first entry was applied and published.
    pub(crate) fn on_new_leader(self: &Arc<Self>) -> Arc<dyn Fn(LeaderId) + Send + Sync> {
        let view = self.clone();
        Arc::new(move |leader| view.entry_applied(leader))
    }

    fn entry_applied(&self, leader: LeaderId) {
        let mut inner = self.lock();
        inner.applied_leader = leader;
        self.publish(&inner);
    }

    /// The entry that registers this boot was applied.
    pub(crate) fn registered(&self) {
        let mut inner = self.lock();
        inner.is_registered = true;
        self.publish(&inner);
    }

    /// Whether this boot is registered, so that the member may propose.
    pub(crate) fn is_registered(&self) -> bool {
        self.lock().is_registered
    }

    /// Sets whether leadership is being transferred.
    pub(crate) fn set_transferring(&self, is_transferring: bool) {
        let mut inner = self.lock();
        inner.is_transferring = is_transferring;
        self.publish(&inner);
    }

    fn publish(&self, inner: &Inner) {
        let leads = inner.leader.is_some_and(|leader| leader.node == self.member);
        let is_current = inner.leader == Some(inner.applied_leader);
        self.proposals.set_gate(match (inner.leader, inner.is_registered) {
            (None, _) => Gate::Closed,
            (Some(_), _) if inner.is_transferring => Gate::Closed,
            (Some(leader), false) => Gate::FirstOnly(leader),
            (Some(leader), true) => Gate::Open(leader),
        });
        let state = LeaderState {
            term: self.term.load(Ordering::Acquire),
            leader: inner.leader.map(|leader| leader.node),
            is_ready_leader: leads && inner.is_registered && is_current,
        };
        self.state.send_if_modified(|known| {
            let has_changed = *known != state;
            *known = state;
            has_changed
        });
    }

    /// The Raft term.
    pub(crate) fn term(&self) -> u64 {
        self.term.load(Ordering::Acquire)
    }

    /// Whether leadership is being transferred.
    pub(crate) fn is_transferring(&self) -> bool {
        self.lock().is_transferring
    }

    /// The leader, if there is one.
    pub(crate) fn leader_id(&self) -> Option<LeaderId> {
        self.lock().leader
    }

    /// The leader, if it is this member and may serve.
    pub(crate) fn ready_leader_id(&self) -> Option<LeaderId> {
        let leader = self.lock().leader.filter(|leader| leader.node == self.member);
        leader.filter(|_| self.state.borrow().is_ready_leader)
    }

    /// Whether this member leads, may serve, and needs no other member to confirm that.
    pub(crate) fn is_ready_alone(&self) -> bool {
        self.lock().is_only_voter && self.state.borrow().is_ready_leader
    }

    /// The present state.
    pub(crate) fn state(&self) -> LeaderState {
        *self.state.borrow()
    }

    /// A receiver of all changes of the state.
    pub(crate) fn subscribe(&self) -> watch::Receiver<LeaderState> {
        self.state.subscribe()
    }

    /// Whether this leader sends nothing, because it has lost contact with a quorum.
    pub(crate) fn muted(&self) -> watch::Receiver<bool> {
        self.muted.subscribe()
    }

    pub(crate) fn is_muted(&self) -> bool {
        *self.muted.borrow()
    }

    pub(crate) fn set_muted(&self, is_muted: bool) {
        self.muted.send_if_modified(|known| std::mem::replace(known, is_muted) != is_muted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::environment::Environment;
    use crate::environment::context::Context;

    const ME: MemberId = MemberId(1);

    fn led_by(term: u64) -> LeaderId {
        LeaderId { term, node: ME }
    }

    fn view() -> Arc<LeaderView> {
        let context = Context::for_test(Environment::default());
        LeaderView::new(ME, &AppliedState::default(), Arc::new(Proposals::new(&context, 1)))
    }

    #[test]
    fn a_leader_serves_once_it_is_registered_and_an_entry_of_its_term_is_applied() {
        let view = view();
        view.update(3, Some(led_by(3)), true);
        assert!(!view.state().is_ready_leader);
        view.registered();
        assert!(!view.state().is_ready_leader);
        view.entry_applied(led_by(2));
        assert!(!view.is_ready_alone(), "an entry of an earlier term proves nothing");
        view.entry_applied(led_by(3));
        assert_eq!(view.state(), LeaderState { term: 3, leader: Some(ME), is_ready_leader: true });
        assert!(view.is_ready_alone());
        view.update(4, Some(led_by(4)), true);
        assert!(!view.state().is_ready_leader, "the new term has no applied entry yet");
    }

    #[test]
    fn a_leader_with_other_voters_does_not_serve_alone() {
        let view = view();
        view.registered();
        view.entry_applied(led_by(3));
        view.update(3, Some(led_by(3)), false);
        assert!(view.state().is_ready_leader);
        assert!(!view.is_ready_alone());
    }
}
