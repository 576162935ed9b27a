//! What etcd promises about watches: events are ordered, unique, atomic, reliable and resumable, and a progress message
//! follows everything up to its revision (<https://etcd.io/docs/v3.6/learning/api_guarantees/>).

use std::collections::{BTreeMap, HashMap};

use crate::Violation;
use crate::history::{Change, History, Record, Watch, WatchMessage};

/// Compares every watch with the cluster's history.
///
/// # Errors
/// The first difference.
pub fn check(history: &History) -> Result<(), Violation> {
    let mut records: HashMap<&str, &Record> = HashMap::new();
    let mut previous = Vec::with_capacity(history.changes.len());
    for change in &history.changes {
        previous.push(match &change.record {
            Some(record) => records.insert(&change.key, record),
            None => records.remove(change.key.as_str()),
        });
    }
    history.watches.iter().try_for_each(|watch| check_one(history, &previous, watch))
}

fn check_one(history: &History, previous: &[Option<&Record>], watch: &Watch) -> Result<(), Violation> {
    let last_seen = std::cell::Cell::new(watch.start);
    let violation = |what: String| {
        let (prefix, start, member) = (&watch.prefix, watch.start, watch.member);
        let what = format!("{what}, in a watch of {prefix:?} from revision {start} at member {member}");
        // The history has no times of messages, but of revisions.
        Err(Violation { what, at: history.time_of(last_seen.get()) })
    };
    let is_watched = |(_, change): &(usize, &Change)| {
        change.key.starts_with(&watch.prefix) && change.revision >= watch.start
    };
    let mut expected = history.changes.iter().enumerate().filter(is_watched).peekable();
    if let Some((revision, records)) = &watch.listed
        && *records != state(history, &watch.prefix, *revision)
    {
        return violation(format!("the list at {revision} was wrong"));
    }
    // Up to which revision the client has everything.
    let (mut last, mut reached) = (0, watch.start - 1);
    // The revision of the member when it has created the watch.
    let mut created = 0;
    for message in &watch.messages {
        match message {
            WatchMessage::Created(revision) => {
                created = *revision;
                while watch.start == 0
                    && expected.next_if(|(_, change)| change.revision <= *revision).is_some()
                {
                }
            }
            WatchMessage::Events(events) => {
                for (event, before) in events {
                    last_seen.set(event.revision);
                    if event.revision <= last {
                        return violation(format!("revision {} arrived after {last}", event.revision));
                    }
                    match expected.next() {
                        Some((place, change)) if change == event => {
                            if previous[place] != before.as_ref() {
                                let right = previous[place];
                                return violation(format!(
                                    "{change:?} has the previous record {before:?}, not {right:?}"
                                ));
                            }
                        }
                        other => {
                            let other = other.map(|(_, change)| change);
                            return violation(format!("{event:?} arrived instead of {other:?}"));
                        }
                    }
                }
                last = events.last().map_or(last, |(event, _)| event.revision);
                reached = last.max(reached);
                if expected.peek().is_some_and(|(_, change)| change.revision == last) {
                    return violation(format!("revision {last} is divided between two messages"));
                }
            }
            WatchMessage::Progress(revision) if *revision < created => {
                return violation(format!("progress {revision} came after the revision {created}"));
            }
            WatchMessage::Progress(revision) => {
                if let Some((_, change)) = expected.peek().filter(|(_, change)| change.revision <= *revision)
                {
                    return violation(format!("progress {revision} came before {change:?}"));
                }
                reached = *revision.max(&reached);
            }
            WatchMessage::Compacted(revision) => {
                // The previous records of the events at the compact revision itself are gone.
                if reached >= *revision || watch.start == 0 {
                    return violation(format!(
                        "it was cancelled because {revision} is compacted, but had everything up to {reached}"
                    ));
                }
                if history.compactions.iter().all(|requested| requested < revision) {
                    return violation(format!("nobody has asked to compact {revision}"));
                }
                return Ok(());
            }
        }
    }
    match expected.next().filter(|_| watch.is_complete) {
        Some((_, change)) => violation(format!("{change:?} never arrived")),
        None => Ok(()),
    }
}

/// All records with this prefix at a revision, in the order of their keys.
fn state(history: &History, prefix: &str, revision: i64) -> Vec<Record> {
    let changes = history.changes.iter().take_while(|change| change.revision <= revision);
    let mut records = BTreeMap::new();
    for change in changes.filter(|change| change.key.starts_with(prefix)) {
        match &change.record {
            Some(record) => records.insert(&change.key, record),
            None => records.remove(&change.key),
        };
    }
    records.into_values().cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulated;

    fn change(revision: i64, key: &str) -> Change {
        let record = Record { key: key.into(), changed: revision, ..Record::default() };
        Change { revision, key: key.into(), record: Some(record) }
    }

    /// Changes "a" at 2, "b" and "c" at 3, "a" at 4.
    fn found(start: i64, messages: Vec<WatchMessage>, is_complete: bool) -> Option<String> {
        let changes = vec![change(2, "a"), change(3, "b"), change(3, "c"), change(4, "a")];
        let watch = Watch { member: 0, start, prefix: String::new(), listed: None, messages, is_complete };
        let (watches, compactions) = (vec![watch], vec![4]);
        check(&History { changes, watches, compactions, ..History::default() })
            .err()
            .map(|violation| violation.what)
    }

    #[test]
    fn every_broken_promise_is_found() {
        use WatchMessage::{Compacted, Created, Events, Progress};
        let first = || (change(2, "a"), None);
        let second = || [(change(3, "b"), None), (change(3, "c"), None)];
        let third = || (change(4, "a"), change(2, "a").record);
        let all =
            || vec![Events(vec![first()]), Progress(2), Events(second().to_vec()), Events(vec![third()])];
        assert_eq!(found(2, all(), true), None);
        assert_eq!(found(3, all()[2..].to_vec(), true), None);
        assert_eq!(found(0, vec![Created(3), Events(vec![third()])], true), None);
        assert_eq!(found(2, vec![Compacted(4)], true), None);
        let is_found = |start, messages, text: &str| {
            let what = found(start, messages, true).unwrap_or_default();
            assert!(what.contains(text), "{what:?} instead of {text:?}");
        };
        is_found(2, all()[..3].to_vec(), "never arrived");
        is_found(2, all()[2..].to_vec(), "arrived instead of");
        is_found(2, vec![Events(vec![first()]), Events(vec![first()])], "revision 2 arrived after 2");
        is_found(3, vec![Events(second()[..1].to_vec())], "divided between two messages");
        is_found(2, vec![Progress(2)], "progress 2 came before");
        is_found(0, vec![Created(9), Progress(4)], "progress 4 came after the revision 9");
        is_found(4, vec![Events(vec![(change(4, "a"), None)])], "has the previous record None");
        is_found(4, vec![Compacted(3)], "but had everything up to 3");
        let first_two = |compacted| [&all()[..3], &[Progress(3), Compacted(compacted)]].concat();
        is_found(2, first_two(3), "but had everything up to 3");
        assert_eq!(found(2, first_two(4), true), None);
        is_found(2, vec![Compacted(9)], "nobody has asked to compact 9");
    }

    #[test]
    fn a_wrong_list_before_a_watch_is_found() {
        let changes = vec![change(2, "pods/a"), change(3, "pods/b"), change(4, "other"), change(5, "pods/a")];
        let is_right = |revision, listed: &[usize]| {
            let records = listed.iter().filter_map(|place| changes[*place].record.clone()).collect();
            let watch = Watch {
                member: 0,
                start: revision + 1,
                prefix: "pods/".into(),
                listed: Some((revision, records)),
                messages: Vec::new(),
                is_complete: false,
            };
            check(&History { changes: changes.clone(), watches: vec![watch], ..History::default() }).is_ok()
        };
        assert!(is_right(4, &[0, 1]) && is_right(5, &[3, 1]));
        assert!(!is_right(4, &[1]) && !is_right(4, &[3, 1]));
    }

    #[test]
    fn random_right_watches_are_accepted_and_changed_ones_are_not() {
        for seed in 0..100 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut history = simulated::history(&mut random, 200);
            let start = random.i64(2..20);
            let mut records: HashMap<String, Record> = HashMap::new();
            let mut messages = Vec::new();
            for change in history.changes.clone() {
                let before = match &change.record {
                    Some(record) => records.insert(change.key.clone(), record.clone()),
                    None => records.remove(&change.key),
                };
                if change.revision >= start && change.key.starts_with("k1") {
                    let revision = change.revision;
                    messages.push(WatchMessage::Events(vec![(change, before)]));
                    if random.bool() {
                        messages.push(WatchMessage::Progress(revision));
                    }
                }
            }
            let (prefix, listed) = ("k1".to_string(), None);
            let watch = Watch { member: 0, start, prefix, listed, messages, is_complete: true };
            history.watches.push(watch);
            assert_eq!(check(&history), Ok(()), "seed {seed}");
            let messages = &mut history.watches[0].messages;
            let is_event = |place: &usize| matches!(messages[*place], WatchMessage::Events(_));
            let events: Vec<usize> = (0..messages.len()).filter(is_event).collect();
            let place = events[random.usize(..events.len())];
            if random.bool() {
                messages.remove(place);
            } else {
                messages.insert(place, messages[place].clone());
            }
            assert!(check(&history).is_err(), "seed {seed}");
        }
    }
}
