//! How long writes failed after each fault was healed.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::Violation;
use crate::history::{Fault, History};

/// Writes must succeed again after this time, whatever the fault was.
pub const RECOVERY_MAX: Duration = Duration::from_secs(30);

/// The time after one fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// The kind of the fault.
    pub kind: String,
    /// When it was healed.
    pub healed: u64,
    /// From then until clients at every member had an answer to a write that they had sent after the healing.
    /// `None` if the run ended before.
    pub took: Option<Duration>,
    /// From then until the end of the run.
    pub observed: Duration,
}

/// The recovery from each fault, also from those that seem to have had no effect.
pub fn recoveries(history: &History) -> Vec<Recovery> {
    history.faults.iter().map(|fault| recovery(history, fault)).collect()
}

fn recovery(history: &History, fault: &Fault) -> Recovery {
    let mut first = BTreeMap::new();
    for operation in &history.operations {
        let is_write = operation.answer().is_some_and(|answer| answer.has_written());
        if is_write && operation.begun >= fault.healed {
            let first = first.entry(operation.member).or_insert(operation.ended);
            *first = operation.ended.min(*first);
        }
    }
    let last = first.values().max().filter(|_| first.len() == history.settings.members.len());
    let took = last.map(|last| Duration::from_nanos(last - fault.healed));
    let end = history.operations.iter().map(|operation| operation.ended).max().unwrap_or_default();
    let observed = Duration::from_nanos(end.saturating_sub(fault.healed));
    Recovery { kind: fault.kind.clone(), healed: fault.healed, took, observed }
}

/// Checks that no recovery took too long.
///
/// # Errors
/// The longest one.
pub fn check(recoveries: &[Recovery]) -> Result<(), Violation> {
    let lasted = |recovery: &Recovery| recovery.took.unwrap_or(recovery.observed);
    let longest = recoveries.iter().max_by_key(|recovery| lasted(recovery));
    match longest.map(|longest| (longest, lasted(longest))) {
        Some((Recovery { kind, healed, .. }, took)) if took > RECOVERY_MAX => {
            let took = format!("{took:.1?}");
            let what = format!("writes did not succeed at every member for {took} after {kind} was healed");
            Err(Violation { what, at: Some(*healed) })
        }
        _ => Ok(()),
    }
}

/// The recoveries by kind of fault: the number, the median and the longest.
pub fn distribution(recoveries: &[Recovery]) -> BTreeMap<&str, (usize, Duration, Duration)> {
    let mut times: BTreeMap<&str, Vec<Duration>> = BTreeMap::new();
    for recovery in recoveries {
        times.entry(&recovery.kind).or_default().extend(recovery.took);
    }
    let times = times.into_iter().filter(|(_, times)| !times.is_empty());
    times
        .map(|(kind, mut times)| {
            times.sort_unstable();
            (kind, (times.len(), times[times.len() / 2], times[times.len() - 1]))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Answer, Operation, Outcome, Request, Settings, Step, StepResult, Txn};

    const SECOND: u64 = 1_000_000_000;

    fn put(member: u32, begun: u64, ended: u64) -> Operation {
        let request = Request::Txn(Txn::of(vec![Step::Put("k".into(), "#".into(), 0)]));
        let results = vec![StepResult::Put];
        let outcome = Outcome::Done(Answer { results, ..Answer::default() });
        Operation { client: 0, member, begun: begun * SECOND, ended: ended * SECOND, request, outcome }
    }

    #[test]
    fn a_recovery_lasts_until_a_new_write_has_succeeded_at_every_member() {
        let fault = Fault {
            kind: "kill".into(),
            description: String::new(),
            members: vec![],
            begun: 0,
            healed: 10 * SECOND,
            has_happened: true,
            must_change_leader: false,
            lost_at: None,
        };
        let settings = Settings { members: vec!["a".into(), "b".into()], ..Settings::default() };
        let mut operations = vec![put(0, 11, 12), put(1, 9, 13)];
        let of = |operations: &[Operation]| {
            let (settings, operations) = (settings.clone(), operations.to_vec());
            recoveries(&History { settings, operations, faults: vec![fault.clone()], ..History::default() })
        };
        assert_eq!(of(&operations)[0].took, None);
        assert!(check(&of(&operations)).is_ok(), "the run was too short to tell");
        operations.push(put(0, 40, 41));
        assert!(check(&of(&operations)).is_err());
        operations.pop();
        operations.push(put(1, 14, 15));
        assert_eq!(of(&operations)[0].took, Some(Duration::from_secs(5)));
        assert!(check(&of(&operations)).is_ok());
        operations[2] = put(1, 14, 41);
        assert!(check(&of(&operations)).is_err());
    }
}
