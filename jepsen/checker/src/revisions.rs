//! Checks that the order of the revisions explains every answer.
//!
//! Each answer names the revision at which it was given, and the cluster's own history names the changes of each
//! revision. So the order is known and only has to be checked: every acknowledged write occurs in it once, every answer is
//! what etcd's rules give at its revision, and no request has a lower revision than one that was answered before it
//! began. Such an order proves that the run was strictly serializable, however long it is.

use std::collections::HashMap;
use std::fmt;

use crate::Violation;
use crate::history::{Change, History, Operation, Outcome, Record, Request, Step, Txn, write_id};
use crate::replay::Replay;

/// What a history contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Acknowledged writes.
    pub writes: usize,
    /// Answered reads.
    pub reads: usize,
    /// Requests with an unknown outcome.
    pub unknown: usize,
    /// Writes among them that were carried out.
    pub carried_out: usize,
    /// Requests that were refused.
    pub refused: usize,
}

/// Counts the operations of a history that may be wrong.
pub fn count(history: &History) -> Counts {
    let mut counts = Counts::default();
    for operation in history.operations.iter().filter(|operation| !operation.is_probe()) {
        match &operation.outcome {
            Outcome::Done(answer) if answer.has_written() => counts.writes += 1,
            Outcome::Done(_) => counts.reads += usize::from(is_read(operation)),
            Outcome::Refused(_) => counts.refused += 1,
            Outcome::Unknown(_) => counts.unknown += 1,
        }
    }
    counts
}

/// Checks the history.
///
/// # Errors
/// The first violation that was found.
pub fn check(history: &History) -> Result<Counts, Violation> {
    let mut order = Order::new(history)?;
    order.replay()?;
    let placed: Vec<Placed<'_>> = order.placed().collect();
    check_linearizable(history, &placed)?;
    for member in 0..history.settings.members.len() as u32 {
        check_member(history, member, &placed)?;
    }
    Ok(order.counts())
}

/// An operation with its revision.
#[derive(Clone, Copy)]
struct Placed<'h> {
    operation: &'h Operation,
    revision: i64,
    has_written: bool,
}

impl Placed<'_> {
    fn is_serializable(&self) -> bool {
        self.operation.txn().is_some_and(|txn| txn.is_serializable)
    }
}

struct Order<'h> {
    history: &'h History,
    /// The operation that asked for a write, by the id in its value.
    writers: HashMap<&'h str, usize>,
    /// The acknowledged writes by revision.
    acknowledged: HashMap<i64, usize>,
    /// Operations with unknown outcome that delete this key, in the order in which they began.
    deleters: HashMap<&'h str, Vec<usize>>,
    /// The revision at which each operation has changed something.
    written: Vec<Option<i64>>,
}

fn violation(operation: &Operation, what: &str) -> Violation {
    Violation { what: format!("{what}: {operation}"), at: Some(operation.ended) }
}

impl<'h> Order<'h> {
    fn new(history: &'h History) -> Result<Order<'h>, Violation> {
        let mut order = Order {
            history,
            writers: HashMap::new(),
            acknowledged: HashMap::new(),
            deleters: HashMap::new(),
            written: vec![None; history.operations.len()],
        };
        for (place, operation) in history.operations.iter().enumerate() {
            let Some(txn) = operation.txn() else { continue };
            for step in txn.success.iter().chain(&txn.failure) {
                match step {
                    Step::Put(_, value, _) => {
                        order.writers.insert(write_id(value).unwrap_or(value), place);
                    }
                    Step::Delete(key) if matches!(operation.outcome, Outcome::Unknown(_)) => {
                        order.deleters.entry(key).or_default().push(place);
                    }
                    _ => {}
                }
            }
            if let Some(answer) = operation.answer().filter(|answer| answer.has_written())
                && let Some(other) = order.acknowledged.insert(answer.revision, place)
            {
                let other = &history.operations[other];
                return Err(violation(operation, &format!("two writes have one revision, {other}")));
            }
        }
        for places in order.deleters.values_mut() {
            places.sort_by_key(|place| history.operations[*place].begun);
        }
        Ok(order)
    }

    /// Follows the history of the cluster, and compares every answer with the state at its revision.
    fn replay(&mut self) -> Result<(), Violation> {
        let mut reads: Vec<&Operation> = self.history.operations.iter().filter(|one| is_read(one)).collect();
        reads.sort_by_key(|operation| revision(operation));
        let mut reads = reads.into_iter().peekable();
        let mut replay = Replay::default();
        let mut current = self.history.first;
        check_reads(&mut reads, &replay, current)?;
        for changes in self.history.changes.chunk_by(|one, next| one.revision == next.revision) {
            if changes[0].revision != current + 1 {
                let what = format!("revision {} follows {current}", changes[0].revision);
                return Err(Violation { what, at: self.history.time_of(current + 1) });
            }
            current += 1;
            if let Some(place) = self.writer(changes, &replay)? {
                self.check_write(place, changes, &replay)?;
            }
            changes.iter().for_each(|change| replay.apply(change));
            check_reads(&mut reads, &replay, current)?;
        }
        if let Some(read) = reads.next() {
            return Err(violation(read, &format!("the last revision is {current}")));
        }
        let lost = self.acknowledged.values().find(|place| self.written[**place].is_none());
        match lost {
            Some(place) => Err(violation(&self.history.operations[*place], "an acknowledged write is lost")),
            None => Ok(()),
        }
    }

    /// The operation that has made these changes. `None` if a lease has ended.
    fn writer(&self, changes: &[Change], replay: &Replay) -> Result<Option<usize>, Violation> {
        let revision = changes[0].revision;
        let acknowledged = self.acknowledged.get(&revision).copied();
        let value =
            changes.iter().find_map(|change| change.record.as_ref()).map(|record| record.value.as_str());
        let Some(value) = value else {
            return match acknowledged {
                Some(place) => Ok(Some(place)),
                None if is_end_of_lease(changes, replay) => Ok(None),
                None => self.unknown_deleter(changes, replay).map(Some),
            };
        };
        let Some(writer) = self.writers.get(write_id(value).unwrap_or(value)).copied() else {
            let what = format!("nobody has asked for the value {value:?} at revision {revision}");
            return Err(Violation { what, at: self.history.time_of(revision) });
        };
        let operation = &self.history.operations[writer];
        if let Some(earlier) = self.written[writer] {
            return Err(violation(operation, &format!("written twice, at {earlier} and {revision}")));
        }
        match (&operation.outcome, acknowledged) {
            (_, Some(place)) if place != writer => {
                let lost = &self.history.operations[place];
                Err(violation(
                    lost,
                    &format!("revision {revision} has the write of another client, {operation}"),
                ))
            }
            (Outcome::Refused(_), _) => {
                Err(violation(operation, &format!("a refused write was carried out at {revision}")))
            }
            (Outcome::Done(_), None) => Err(violation(operation, &format!("it has written at {revision}"))),
            _ => Ok(Some(writer)),
        }
    }

    /// An operation without an answer that has deleted exactly these keys. The one that began first is taken: it could have
    /// done it at any time since then, and what is left for later deletions began later.
    fn unknown_deleter(&self, changes: &[Change], replay: &Replay) -> Result<usize, Violation> {
        let mut candidates = self.deleters.get(changes[0].key.as_str()).into_iter().flatten().copied();
        let fitting = candidates.find(|place| {
            let txn = self.history.operations[*place].txn();
            self.written[*place].is_none()
                && txn.is_some_and(|txn| replay.execute(txn, changes[0].revision).changes == changes)
        });
        fitting.ok_or_else(|| {
            let (key, revision) = (&changes[0].key, changes[0].revision);
            Violation {
                what: format!("nobody has asked to delete {key} at revision {revision}"),
                at: self.history.time_of(revision),
            }
        })
    }

    fn check_write(&mut self, place: usize, changes: &[Change], replay: &Replay) -> Result<(), Violation> {
        let (operation, revision) = (&self.history.operations[place], changes[0].revision);
        self.written[place] = Some(revision);
        let Some(txn) = operation.txn() else { return Ok(()) };
        let executed = replay.execute(txn, revision);
        if executed.changes != changes {
            let expected = describe(&executed.changes);
            let what = format!("at {revision} it should have changed {expected}, not {}", describe(changes));
            return Err(violation(operation, &what));
        }
        match operation.answer() {
            Some(answer) if *answer != executed.answer => {
                Err(violation(operation, &format!("the right answer is {}", executed.answer)))
            }
            _ => Ok(()),
        }
    }

    /// All operations that have a place in the order.
    fn placed(&self) -> impl Iterator<Item = Placed<'h>> {
        let operations = self.history.operations.iter().zip(&self.written);
        operations.filter_map(|(operation, written)| {
            let revision = written.or_else(|| is_read(operation).then(|| revision(operation)))?;
            Some(Placed { operation, revision, has_written: written.is_some() })
        })
    }

    fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        let operations = self.history.operations.iter().zip(&self.written);
        for (operation, written) in operations.filter(|(operation, _)| !operation.is_probe()) {
            match &operation.outcome {
                Outcome::Done(_) if written.is_some() => counts.writes += 1,
                Outcome::Done(_) => counts.reads += usize::from(is_read(operation)),
                Outcome::Refused(_) => counts.refused += 1,
                Outcome::Unknown(_) => {
                    counts.unknown += 1;
                    counts.carried_out += usize::from(written.is_some());
                }
            }
        }
        counts
    }
}

/// Whether it was answered and has changed nothing.
fn is_read(operation: &Operation) -> bool {
    matches!(operation.request, Request::Txn(_))
        && operation.answer().is_some_and(|answer| !answer.has_written())
}

fn revision(operation: &Operation) -> i64 {
    operation.answer().map_or(0, |answer| answer.revision)
}

/// A lease deletes all of its keys at once.
fn is_end_of_lease(changes: &[Change], replay: &Replay) -> bool {
    let lease = replay.get(&changes[0].key).map_or(0, |record| record.lease);
    let keys = replay.of_lease(lease).map(|record: &Record| &record.key);
    lease != 0 && keys.eq(changes.iter().map(|change| &change.key))
}

/// Checks the reads at this revision.
fn check_reads<'h>(
    reads: &mut std::iter::Peekable<impl Iterator<Item = &'h Operation>>,
    replay: &Replay,
    current: i64,
) -> Result<(), Violation> {
    while let Some(read) = reads.next_if(|read| revision(read) <= current) {
        let empty = Txn::default();
        let executed = replay.execute(read.txn().unwrap_or(&empty), current);
        if !executed.changes.is_empty() {
            return Err(violation(read, "it should have written"));
        }
        if read.answer() != Some(&executed.answer) {
            return Err(violation(read, &format!("the right answer is {}", executed.answer)));
        }
    }
    Ok(())
}

fn describe(changes: &[Change]) -> String {
    let words = changes.iter().map(|change| match &change.record {
        Some(record) => format!("{}={}", change.key, record.value),
        None => format!("{} deleted", change.key),
    });
    let words: Vec<_> = words.collect();
    if words.is_empty() { "nothing".into() } else { words.join(", ") }
}

/// A revision that somebody knew at some time.
#[derive(Clone, Copy)]
struct Known<'h> {
    at: u64,
    revision: i64,
    /// The operation that was answered with it. `None` if a watch has delivered it.
    answered: Option<&'h Operation>,
}

impl fmt::Display for Known<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.answered {
            Some(operation) => write!(f, "{} was answered before, {operation}", self.revision),
            None => write!(f, "a watch had delivered {} before", self.revision),
        }
    }
}

/// The revisions of these answers. A write without an answer is not among them: it may have been carried out long after
/// its client gave up.
fn known<'h>(placed: &[Placed<'h>]) -> Vec<Known<'h>> {
    let answered = placed.iter().filter(|placed| placed.operation.answer().is_some());
    let known = |placed: &Placed<'h>| Known {
        at: placed.operation.ended,
        revision: placed.revision,
        answered: Some(placed.operation),
    };
    answered.map(known).collect()
}

/// Nothing but a serializable read may be older than what any client has seen before.
fn check_linearizable(history: &History, placed: &[Placed<'_>]) -> Result<(), Violation> {
    let seen =
        history.seen.iter().map(|(revision, at)| Known { at: *at, revision: *revision, answered: None });
    let known = known(placed).into_iter().chain(seen).collect();
    check_time(placed.iter().filter(|placed| !placed.is_serializable()).copied().collect(), known)
}

/// An operation must not have a lower revision than one that was known before it began. For a write the revision must be
/// higher.
fn check_time(mut placed: Vec<Placed<'_>>, mut known: Vec<Known<'_>>) -> Result<(), Violation> {
    known.sort_by_key(|known| known.at);
    placed.sort_by_key(|placed| placed.operation.begun);
    let mut known = known.into_iter().peekable();
    let mut latest: Option<Known<'_>> = None;
    for one in placed {
        while let Some(before) = known.next_if(|before| before.at < one.operation.begun) {
            if latest.is_none_or(|latest| before.revision > latest.revision) {
                latest = Some(before);
            }
        }
        if let Some(before) = latest
            && (one.revision < before.revision || one.has_written && one.revision == before.revision)
        {
            return Err(violation(one.operation, &format!("at {}, but {before}", one.revision)));
        }
    }
    Ok(())
}

/// Serializable reads of one member never go back, unless it has lost what it had.
fn check_member(history: &History, member: u32, placed: &[Placed<'_>]) -> Result<(), Violation> {
    let losses = history.faults.iter().filter(|fault| fault.members.contains(&member));
    let mut from = 0;
    for until in losses.filter_map(|fault| fault.lost_at).chain([u64::MAX]) {
        let is_between = |placed: &&Placed<'_>| {
            placed.operation.member == member
                && placed.operation.answer().is_some()
                && (from..until).contains(&placed.operation.begun)
        };
        let reads = placed.iter().filter(is_between).map(|one| Placed { has_written: false, ..*one });
        let reads: Vec<_> = reads.collect();
        let known = known(&reads);
        check_time(reads, known)?;
        from = until;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
