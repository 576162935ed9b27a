//! Recorded runs of a cluster, and the checks whether clients got what etcd promises.
//!
//! Used by the partition tests and by the simulation (`tests/sim`).

pub mod bank;
pub mod coverage;
pub mod history;
pub mod leaders;
pub mod leases;
pub mod linearizability;
pub mod locks;
pub mod outages;
pub mod recovery;
pub mod replay;
pub mod revisions;
pub mod sets;
pub mod simulated;
pub mod watches;

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::history::History;
use crate::linearizability::Found;
use crate::outages::Outage;
use crate::recovery::Recovery;
use crate::revisions::Counts;

/// How long the search for an order may take for one key.
const SEARCH_MAX: Duration = Duration::from_secs(60);

/// A promise that was broken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// What was found.
    pub what: String,
    /// When, in nanoseconds since the start of the run, if that is known.
    pub at: Option<u64>,
}

/// The result of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Enough has happened, and everything was right.
    Right,
    /// Too little has happened, or a search took too long.
    Unknown,
    /// A promise was broken.
    Wrong,
}

/// Everything that the checkers say about a run.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// Broken promises, each with the name of its checker.
    pub violations: Vec<(&'static str, Violation)>,
    /// Why the run shows nothing.
    pub gaps: Vec<String>,
    /// What the history contains.
    pub counts: Counts,
    /// How long the cluster took to recover from each fault.
    pub recoveries: Vec<Recovery>,
    /// The number of leaders.
    pub leaders: usize,
    /// The number of faults that took effect.
    pub faults: usize,
    /// When nobody could write at a member.
    pub outages: Vec<Outage>,
}

impl Findings {
    /// The result of the run.
    pub fn verdict(&self) -> Verdict {
        match (self.violations.is_empty(), self.gaps.is_empty()) {
            (false, _) => Verdict::Wrong,
            (true, false) => Verdict::Unknown,
            (true, true) => Verdict::Right,
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Verdict::Right => "right",
            Verdict::Unknown => "unknown",
            Verdict::Wrong => "WRONG",
        })
    }
}

/// Runs all checkers that apply to the workload of this history.
pub fn check(history: &History) -> Findings {
    let mut findings = Findings {
        counts: revisions::count(history),
        leaders: history.leaders.len(),
        faults: history.faults.iter().filter(|fault| fault.has_happened).count(),
        outages: outages::outages(history),
        ..Findings::default()
    };
    for violation in &history.disagreements {
        findings.violations.push(("members", violation.clone()));
    }
    if let Err(violation) = leaders::check(history) {
        findings.violations.push(("members", violation));
    }
    // Without the cluster's own history, nothing else can be told.
    if history.is_broken_off {
        return findings;
    }
    match revisions::check(history) {
        Ok(counts) => findings.counts = counts,
        Err(violation) => findings.violations.push(("revision order", violation)),
    }
    let mut add = |name, checked: Result<(), Violation>| {
        if let Err(violation) = checked {
            findings.violations.push((name, violation));
        }
    };
    add("watches", watches::check(history));
    add("leases", leases::check(history));
    add("lock", locks::check(history));
    add("bank", bank::check(history));
    if history.settings.workload == "set" {
        add("set", sets::check(history));
    }
    if history.settings.workload == "register" {
        for (key, calls) in linearizability::calls(history) {
            match linearizability::search(&calls, SEARCH_MAX) {
                Found::Order => {}
                Found::NoOrder(at) => {
                    let what = format!("no order explains the {} operations on {key}", calls.len());
                    findings.violations.push(("linearizability", Violation { what, at: Some(at) }));
                }
                Found::Nothing => findings.gaps.push(format!(
                    "the search for an order of the {} operations on {key} took more than {SEARCH_MAX:?}",
                    calls.len()
                )),
            }
        }
    }
    findings.recoveries = recovery::recoveries(history);
    if let Err(violation) = recovery::check(&findings.recoveries) {
        findings.violations.push(("recovery", violation));
    }
    findings.gaps.extend(coverage::gaps(history, findings.counts, &findings.recoveries));
    findings
}
