//! Tells the runner when clients at every member can write again.

use std::time::Duration;

use dqlited_checker::history::Operation;
use tokio::sync::watch;

/// For each member, when the latest acknowledged write was sent to it.
#[derive(Clone)]
pub struct LastWrites(watch::Sender<Vec<u64>>);

impl LastWrites {
    /// No writes yet, at this number of members.
    pub fn new(members: usize) -> LastWrites {
        LastWrites(watch::Sender::new(vec![0; members]))
    }

    /// Takes note of an operation that has ended.
    pub fn note(&self, operation: &Operation) {
        if operation.answer().is_some_and(|answer| answer.has_written()) {
            let member = operation.member as usize;
            self.0.send_modify(|sent| sent[member] = sent[member].max(operation.begun));
        }
    }

    /// Waits until every member has acknowledged a write that was sent after `healed`. Returns whether they have.
    pub async fn wait_for_recovery(&self, healed: u64, within: Duration) -> bool {
        let mut sent = self.0.subscribe();
        let recovered = sent.wait_for(|sent| sent.iter().all(|sent| *sent >= healed));
        tokio::time::timeout(within, recovered).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use dqlited_checker::history::{Answer, Outcome, Request, StepResult, Txn};

    use super::*;

    #[tokio::test]
    async fn a_recovery_needs_a_new_acknowledged_write_at_every_member() {
        let writes = LastWrites::new(2);
        let done = |result| Outcome::Done(Answer { results: vec![result], ..Answer::default() });
        for (member, begun, outcome, has_recovered) in [
            (0, 11, done(StepResult::Put), false),
            (1, 9, done(StepResult::Put), false),
            (1, 11, done(StepResult::Read(Vec::new())), false),
            (1, 11, Outcome::Unknown("timed out".into()), false),
            (1, 11, done(StepResult::Put), true),
            (1, 8, done(StepResult::Put), true),
        ] {
            let request = Request::Txn(Txn::default());
            let operation = Operation { client: 0, member, begun, ended: 20, request, outcome };
            writes.note(&operation);
            assert_eq!(writes.wait_for_recovery(10, Duration::ZERO).await, has_recovered, "{operation:?}");
        }
    }
}
