//! What the clients ask for. A workload is a pure state machine for each client: it chooses the next request, and learns
//! from the answers.

pub mod append;
pub mod bank;
pub mod kubernetes;
pub mod lease;
pub mod lock;
pub mod probe;
pub mod register;
pub mod set;
pub mod traffic;

use std::time::Duration;

use dqlited_checker::history::{Outcome, Request, Txn};

/// One client of a workload.
pub trait Client: Send {
    /// The next request, at this time since the start of the run.
    fn next(&mut self, now: Duration, random: &mut fastrand::Rng) -> Request;

    /// Takes note of the answer.
    fn learn(&mut self, _request: &Request, _outcome: &Outcome) {}
}

/// A kind of load.
pub struct Workload {
    /// Its name on the command line.
    pub name: &'static str,
    /// What it does, for `--help`.
    pub about: &'static str,
    /// What must be there before the clients start.
    pub setup: fn() -> Option<Txn>,
    /// Makes the client with this number.
    pub client: fn(u32) -> Box<dyn Client>,
    /// Clients at each member that watch what the others write.
    pub watchers: usize,
    /// Beginnings of the keys that they watch. An empty one stands for all keys.
    pub watched: &'static [&'static str],
}

/// All workloads.
pub const ALL: &[Workload] = &[
    Workload {
        name: "register",
        about: "puts, gets and compare-and-swap on a few keys",
        setup: || None,
        client: |number| Box::new(register::Register::new(number)),
        watchers: 0,
        watched: &[],
    },
    Workload {
        name: "set",
        about: "adds elements to sets and lists them",
        setup: || None,
        client: |number| Box::new(set::Set::new(number)),
        watchers: 0,
        watched: &[],
    },
    Workload {
        name: "append",
        about: "appends to several lists at once, in transactions",
        setup: || None,
        client: |number| Box::new(append::Append::new(number)),
        watchers: 0,
        watched: &[],
    },
    Workload {
        name: "bank",
        about: "transfers between accounts, whose total must not change",
        setup: || Some(bank::open_accounts()),
        client: |number| Box::new(bank::Bank::new(number)),
        watchers: 0,
        watched: &[],
    },
    Workload {
        name: "traffic",
        about: "a mix of puts, deletions, leases, transactions, lists and stale reads",
        setup: || None,
        client: |number| Box::new(traffic::Traffic::new(number)),
        watchers: 0,
        watched: &[],
    },
    Workload {
        name: "watch",
        about: "watches that are resumed, start in the past and meet compactions",
        setup: || None,
        client: |number| Box::new(traffic::Traffic::new(number)),
        watchers: 3,
        watched: &["", "t", "t1"],
    },
    Workload {
        name: "lease",
        about: "short leases that are renewed for a while and then expire",
        setup: || None,
        client: |number| Box::new(lease::Lease::new(number)),
        watchers: 0,
        watched: &[],
    },
    Workload {
        name: "lock",
        about: "a counter that only the holder of a lock may increment",
        setup: || None,
        client: |number| Box::new(lock::Lock::new(number)),
        watchers: 0,
        watched: &[],
    },
    Workload {
        name: "kubernetes",
        about: "what kube-apiserver does: optimistic updates, leases of nodes, lists and watches",
        setup: || None,
        client: |number| Box::new(kubernetes::Kubernetes::new(number)),
        watchers: 2,
        watched: &["registry/", "registry/pods/"],
    },
];

/// The workload of this name.
pub fn find(name: &str) -> Option<&'static Workload> {
    ALL.iter().find(|workload| workload.name == name)
}

/// Makes values that are written only once.
struct Values {
    client: u32,
    count: u32,
}

impl Values {
    fn new(client: u32) -> Values {
        Values { client, count: 0 }
    }

    /// A value with this payload and a new id.
    fn next(&mut self, payload: &str) -> String {
        self.count += 1;
        format!("{payload}#{}.{}", self.client, self.count)
    }
}

/// Keys are used for a while and then replaced by new ones, so that each has a short history.
fn generation(now: Duration) -> u64 {
    /// How long a key is used.
    const LIFETIME: Duration = Duration::from_secs(5);
    now.as_secs() / LIFETIME.as_secs()
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;
    use dqlited_checker::history::{Answer, Change, History, Operation, Settings};
    use dqlited_checker::replay::Replay;
    use dqlited_checker::{bank, locks, revisions, sets};

    /// Runs the clients of a workload in turn on a store in memory.
    fn run(workload: &Workload, seed: u64, operations: u64) -> History {
        let settings =
            Settings { members: vec!["a".into()], workload: workload.name.into(), ..Settings::default() };
        let mut history = History { settings, first: 1, ..History::default() };
        let (mut replay, mut revision) = (Replay::default(), 1);
        let mut random = fastrand::Rng::with_seed(seed);
        let mut clients: Vec<_> = (0..5).map(workload.client).collect();
        let setup = (workload.setup)().map(Request::Txn);
        for number in 0..operations {
            let client = random.usize(..clients.len());
            let now = Duration::from_millis(number * 10);
            let request = setup.clone().filter(|_| number == 0);
            let request = request.unwrap_or_else(|| clients[client].next(now, &mut random));
            let changes: Vec<Change>;
            let answer = match &request {
                Request::Txn(txn) => {
                    let executed = replay.execute(txn, revision + 1);
                    changes = executed.changes;
                    executed.answer
                }
                Request::GrantLease(..) | Request::RenewLease(_) => {
                    changes = Vec::new();
                    Answer { succeeded: true, ..Answer::default() }
                }
                Request::RevokeLease(id) => {
                    let deleted =
                        |key: &String| Change { revision: revision + 1, key: key.clone(), record: None };
                    changes = replay.of_lease(*id).map(|record| deleted(&record.key)).collect();
                    Answer::default()
                }
            };
            revision += i64::from(!changes.is_empty());
            changes.iter().for_each(|change| replay.apply(change));
            history.changes.extend(changes);
            let outcome = Outcome::Done(Answer { revision, ..answer });
            clients[client].learn(&request, &outcome);
            let (client, begun, ended) = (client as u32, number * 10, number * 10 + 5);
            history.operations.push(Operation { client, member: 0, begun, ended, request, outcome });
        }
        history
    }

    #[test]
    fn every_workload_reads_and_writes_and_keeps_its_promises_on_a_right_store() {
        for workload in ALL {
            let history = run(workload, 1, 4000);
            let counts = revisions::check(&history)
                .unwrap_or_else(|found| panic!("{}: {}", workload.name, found.what));
            assert!(counts.writes > 500 && counts.reads > 500, "{}: {counts:?}", workload.name);
            assert!(
                bank::check(&history).is_ok() && (workload.name != "set" || sets::check(&history).is_ok())
            );
            assert_eq!(locks::check(&history), Ok(()));
            // Enough operations change what others have written.
            let mut keys: HashMap<&str, usize> = HashMap::new();
            history.changes.iter().for_each(|change| *keys.entry(&change.key).or_default() += 1);
            let is_shared = !matches!(workload.name, "set" | "lease");
            assert!(!is_shared || keys.values().all(|count| *count > 3), "{}", workload.name);
        }
    }
}
