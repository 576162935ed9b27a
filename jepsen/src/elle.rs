//! A second opinion on appended lists: `adya` searches cycles of dependencies between the transactions, as Jepsen's Elle
//! does. Unlike our own check it does not know the revisions.

use std::time::Duration;

use adya::{Opts, Valid, Workload};
use anyhow::{Context, Result};
use dqlited_checker::history::History;
use dqlited_checker::{Findings, Violation};

use crate::files;

/// How long the search in each group of connected transactions may take.
const SEARCH_MAX: Duration = Duration::from_secs(30);
/// An explanation names every transaction of a cycle. This much of it is shown.
const SHOWN_CHARS: usize = 600;
/// Reasons for which `adya` checks nothing. Unless it is asked for them, it calls such a history valid.
const MALFORMED: [&str; 2] = ["unexpected-txn-micro-op-types", "duplicate-appends"];

/// Adds what it finds in a history of the workload `append`.
///
/// # Errors
/// If `adya` cannot read the operations.
pub fn check(history: &History, findings: &mut Findings) -> Result<()> {
    let edn = files::edn(&history.operations);
    let transactions = adya::History::from_edn(&edn).context("read the operations as Jepsen's EDN")?;
    let options =
        Opts { timeout: SEARCH_MAX, anomalies: MALFORMED.map(String::from).into(), ..Opts::default() };
    let report = adya::check(&transactions, Workload::ListAppend, &options);
    let what = report.anomaly_types.join(", ");
    match report.valid {
        Valid::True => {}
        Valid::False if !MALFORMED.contains(&what.as_str()) => {
            let anomaly = report.anomalies.values().flatten().next();
            let explained = anomaly.map_or("", |anomaly| &anomaly.explanation);
            let explained: String = explained.chars().take(SHOWN_CHARS).collect();
            let at = anomaly.and_then(|anomaly| last_answer(&transactions, &anomaly.ops));
            findings
                .violations
                .push(("lists (adya)", Violation { what: format!("{what}: {explained}"), at }));
        }
        Valid::False | Valid::Unknown => findings.gaps.push(format!("adya cannot judge the lists: {what}")),
    }
    Ok(())
}

/// When the last of these transactions ended, which completed the anomaly.
fn last_answer(transactions: &adya::History, indexes: &[u64]) -> Option<u64> {
    let involved = transactions.ops.iter().filter(|operation| indexes.contains(&operation.index));
    involved.filter_map(|operation| u64::try_from(operation.time?).ok()).max()
}

#[cfg(test)]
mod tests {
    use dqlited_checker::history::{Answer, Operation, Outcome, Record, Request, Step, StepResult, Txn};

    use super::*;

    fn operation(at: u64, txn: Txn, result: StepResult) -> Operation {
        let outcome = Outcome::Done(Answer { revision: 2, succeeded: true, results: vec![result] });
        Operation { client: 1, member: 0, begun: at, ended: at + 1, request: Request::Txn(txn), outcome }
    }

    fn put(at: u64, key: &str, value: &str) -> Operation {
        operation(at, Txn::of(vec![Step::Put(key.into(), value.into(), 0)]), StepResult::Put)
    }

    /// Appends 1 and 2 one after the other, then reads this list.
    fn violations(list: &str) -> Vec<(&'static str, Option<u64>)> {
        let append = |at, list| put(at, "list0/1", list);
        let record = Record { key: "list0/1".into(), value: list.into(), ..Record::default() };
        let read = operation(9, Txn::of(vec![Step::Get("list0/1".into())]), StepResult::Read(vec![record]));
        // Every real run also has writes to other keys.
        let operations = vec![append(1, "1#a"), append(5, "1 2#b"), read, put(11, "availability/1", "#c")];
        let mut findings = Findings::default();
        check(&History { operations, ..History::default() }, &mut findings).unwrap();
        assert_eq!(findings.gaps, Vec::<String>::new());
        findings.violations.into_iter().map(|(checker, violation)| (checker, violation.at)).collect()
    }

    #[test]
    fn a_history_that_adya_cannot_check_is_not_right() {
        for key in ["list0/1", "register"] {
            let operations = vec![put(1, key, "1#a"), put(5, key, "1#b")];
            let mut findings = Findings::default();
            check(&History { operations, ..History::default() }, &mut findings).unwrap();
            assert_eq!(findings.verdict(), dqlited_checker::Verdict::Unknown, "{key}");
        }
    }

    #[test]
    fn a_lost_element_is_found_with_its_time() {
        assert_eq!(violations("1 2#b"), []);
        assert_eq!(violations("1#a"), [("lists (adya)", Some(10))], "2 was acknowledged");
        assert_eq!(
            violations("2 1#b"),
            [("lists (adya)", Some(6))],
            "1 was acknowledged before 2 was written"
        );
    }
}
