//! Tests of the two lists: every entry has a reason and is used, and no other difference is accepted.

use std::collections::BTreeSet;
use std::path::Path;

use dqlited_proto::etcdserverpb as pb;
use dqlited_proto::mvccpb;
use tonic::Status;

use super::backup::Backup;
use super::call::{Answer, Call};
use super::fixed;
use super::generate::Generator;
use super::listed::{self, Context, How, Listed, Origin, Past, Uses};
use super::rows;
use super::run::{Reply, difference};
use super::watch_script::{Seen, WatchScript};

const ETCD: u64 = 0xe7cd;
const DQLITED: u64 = 0xd911;

/// The difference that a run reports for two answers to a request.
fn reported(call: &Call, etcd: Reply, dqlited: Reply, uses: &mut Uses) -> Option<String> {
    let context = |self_id| Context { call, self_id, others: &[] };
    difference((&context(ETCD), &etcd), (&context(DQLITED), &dqlited), uses)
}

fn used(uses: &Uses) -> BTreeSet<String> {
    uses.rows().map(|(row, _)| row.clone()).collect()
}

fn header(id: u64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader { cluster_id: id, member_id: id + 1, revision: 7, raft_term: id / 1000 })
}

fn kv(key: &'static str, mod_revision: i64) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: key.into(),
        value: "v".into(),
        create_revision: 2,
        mod_revision,
        version: 3,
        lease: 0,
    }
}

/// Answers of the server with this id. Between the two servers they differ in everything that the lists name.
fn answers(id: u64) -> Vec<(Call, Answer)> {
    let is_etcd = id == ETCD;
    let own_first = |mut both: Vec<pb::AlarmMember>| {
        if is_etcd {
            both.reverse();
        }
        both
    };
    let swapped = |mut kvs: Vec<mvccpb::KeyValue>| {
        if is_etcd {
            kvs.reverse();
        }
        kvs
    };
    let alarm = |member_id| pb::AlarmMember { member_id, alarm: 1 };
    let chunk = |kvs| pb::RangeResponse { kvs, ..Default::default() };
    let last = pb::RangeResponse { header: header(id), count: 2, ..Default::default() };
    let chunks = match is_etcd {
        true => vec![chunk(vec![kv("a", 5)]), chunk(vec![kv("b", 6)]), last],
        false => vec![pb::RangeResponse { kvs: vec![kv("a", 5), kv("b", 6)], ..last }],
    };
    let event = |revision| mvccpb::Event { kv: Some(kv("a", revision)), ..Default::default() };
    let response = |events| pb::WatchResponse { header: header(id), events, ..Default::default() };
    let created = pb::WatchResponse { created: true, ..response(Vec::new()) };
    let events = match is_etcd {
        true => vec![created.clone(), response(vec![event(5)]), response(vec![event(6)])],
        false => vec![created.clone(), response(vec![event(5), event(6)])],
    };
    let report = |revision| {
        let header = header(id).map(|header| pb::ResponseHeader { revision, ..header });
        pb::WatchResponse { header, ..Default::default() }
    };
    let reports = match is_etcd {
        true => vec![created, response(vec![event(5)]), report(7), report(7)],
        false => vec![created, report(4), response(vec![event(5)]), report(7)],
    };
    let reports_from = Some(if is_etcd { 2 } else { 3 });
    let sorted = pb::RangeRequest { sort_target: 1, ..Default::default() };
    let leases = if is_etcd { vec![13, 12, 1 << 40] } else { vec![12, 1 << 41, 13] };
    vec![
        (
            Call::Range(sorted.clone()),
            Answer::Range(pb::RangeResponse {
                header: header(id),
                kvs: swapped(vec![kv("a", 5), kv("b", 6)]),
                ..Default::default()
            }),
        ),
        (Call::RangeStream(Default::default()), Answer::RangeStream(chunks)),
        (
            Call::RangeStream(sorted),
            Answer::RangeStream(vec![pb::RangeResponse {
                header: header(id),
                kvs: swapped(vec![kv("a", 5), kv("b", 6)]),
                ..Default::default()
            }]),
        ),
        (
            Call::LeaseGrant(Default::default()),
            Answer::LeaseGrant(pb::LeaseGrantResponse {
                header: header(id),
                id: id as i64,
                ..Default::default()
            }),
        ),
        (
            Call::LeaseLeases,
            Answer::LeaseLeases(pb::LeaseLeasesResponse {
                header: header(id),
                leases: leases.into_iter().map(|id| pb::LeaseStatus { id }).collect(),
            }),
        ),
        (
            Call::LeaseTimeToLive(Default::default()),
            Answer::LeaseTimeToLive(pb::LeaseTimeToLiveResponse {
                header: header(id),
                ttl: id as i64,
                keys: swapped(vec![kv("a", 5), kv("b", 6)]).into_iter().map(|kv| kv.key).collect(),
                ..Default::default()
            }),
        ),
        (
            Call::HashKv(6),
            Answer::HashKv(pb::HashKvResponse {
                header: header(id),
                hash: 1,
                hash_revision: 6,
                compact_revision: 4,
            }),
        ),
        (
            Call::Alarm(Default::default()),
            Answer::Alarm(pb::AlarmResponse {
                header: header(id),
                alarms: own_first(vec![alarm(77), alarm(id)]),
            }),
        ),
        (
            Call::Status,
            Answer::Status(pb::StatusResponse {
                header: header(id),
                version: "3.7.3".into(),
                db_size: id as i64,
                db_size_in_use: id as i64 - 1,
                leader: id,
                raft_index: id,
                raft_applied_index: id - 1,
                raft_term: id / 1000,
                errors: vec![format!("memberID:{id} {} alarm:NOSPACE", if is_etcd { " " } else { "" })],
                ..Default::default()
            }),
        ),
        (
            Call::MemberList(true),
            Answer::MemberList(pb::MemberListResponse {
                header: header(id),
                members: vec![pb::Member {
                    id,
                    peer_ur_ls: vec![format!("http://127.0.0.1:{id}")],
                    ..Default::default()
                }],
            }),
        ),
        (
            Call::Watch(WatchScript::default()),
            Answer::Watch(Seen { responses: events, ..Default::default() }),
        ),
        (
            Call::Watch(WatchScript::default()),
            Answer::Watch(Seen { responses: reports, reports_from, ..Default::default() }),
        ),
        (Call::Hash, Answer::Hash(pb::HashResponse { header: header(id), hash: id as u32 })),
        (
            Call::Snapshot,
            Answer::Snapshot(Backup { blobs: id as usize, bytes: id as usize * 512, ..Default::default() }),
        ),
    ]
}

fn compacted_at_5() -> Past {
    Past { revision: 9, compacted: 5, compacted_at: vec![5], ..Past::fresh() }
}

#[test]
fn every_entry_has_a_unique_name_a_reason_and_an_origin() {
    let mut names = BTreeSet::new();
    for entry in listed::entries() {
        assert!(names.insert(entry.what), "twice: {}", entry.what);
        assert!(entry.what.len() > 5 && entry.reason.len() > 10, "{entry:?}");
        if let Origin::Note(line) = entry.origin {
            assert!(line.len() > 20, "{entry:?}");
        }
    }
    assert!(super::masked::MASKED.iter().all(|entry| !matches!(entry.how, How::CrashesEtcd(_))));
}

#[test]
fn the_intended_differences_are_exactly_those_of_the_document() {
    let document = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/etcd-api.md");
    let text = std::fs::read_to_string(document).unwrap();
    let text = text.split("## Differences that are wanted").nth(1).unwrap().replace("\n  ", " ");
    let lines: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("- ")).collect();
    assert!(lines.len() > 10, "{lines:?}");
    let begins = |line: &str, entry: &Listed| {
        entry.documented.is_some_and(|name| line.replace("**", "").starts_with(name))
    };
    for line in &lines {
        assert!(listed::entries().any(|entry| begins(line, entry)), "no entry for: {line}");
    }
    for entry in super::wanted::WANTED {
        assert!(lines.iter().any(|line| begins(line, entry)), "not in the document: {}", entry.what);
    }
}

#[test]
fn differences_that_no_run_triggers_are_covered_by_another_test() {
    fn has(folder: &Path, start: &str) -> bool {
        std::fs::read_dir(folder).unwrap().any(|entry| {
            let path = entry.unwrap().path();
            match path.is_dir() {
                true => has(&path, start),
                false => std::fs::read_to_string(&path).is_ok_and(|text| text.contains(start)),
            }
        })
    }
    let folders = ["../crates", "tests"].map(|folder| Path::new(env!("CARGO_MANIFEST_DIR")).join(folder));
    for entry in listed::entries() {
        if let How::TestedElsewhere(test) = entry.how {
            let start = format!("fn {test}()");
            assert!(folders.iter().any(|folder| has(folder, &start)), "{}: no test {test}", entry.what);
        }
    }
}

#[test]
fn every_entry_is_used_and_hides_the_difference_that_it_names() {
    let mut uses = Uses::default();
    for ((call, etcd), (_, dqlited)) in answers(ETCD).into_iter().zip(answers(DQLITED)) {
        assert_ne!(etcd, dqlited, "{call:?}");
        let reported = reported(&call, Ok(etcd), Ok(dqlited), &mut uses);
        assert_eq!(reported, None);
    }
    // Requests that are replaced: the fixed and the random ones use all of these entries, on a store that
    // grows and is compacted.
    let mut past = Past::fresh();
    let mut generator = Generator::new(1);
    let mut fixed = fixed::calls().into_iter();
    for turn in 0..5000 {
        let asked = fixed.next().unwrap_or_else(|| generator.next(&past));
        let asked = listed::sendable(asked.call, &past, &mut uses);
        past.revision += 1;
        match asked {
            Call::Compact(request)
                if request.revision > past.compacted && request.revision < past.revision =>
            {
                past.compacted = request.revision;
                past.compacted_at.push(request.revision);
            }
            Call::Txn(_) if turn % 7 == 0 => past.put_again_at.push(past.revision),
            _ => {}
        }
    }
    let met: BTreeSet<String> = listed::entries()
        .filter(|entry| !matches!(entry.how, How::TestedElsewhere(_)))
        .map(Listed::row)
        .collect();
    assert_eq!(used(&uses), met);
}

#[test]
fn requests_that_would_crash_etcd_are_replaced() {
    let end_etcd = |entry: &&Listed| matches!(entry.how, How::CrashesEtcd(_));
    let past = Past { put_again_at: vec![8], ..compacted_at_5() };
    let put = pb::PutRequest { key: "k".into(), ignore_value: true, ..Default::default() };
    let delete = pb::DeleteRangeRequest { key: "a".into(), range_end: "\0".into(), prev_kv: false };
    let op = |request| pb::RequestOp { request: Some(request) };
    use pb::request_op::Request;
    let nested = pb::TxnRequest { failure: vec![op(Request::RequestPut(put))], ..Default::default() };
    let success = vec![op(Request::RequestDeleteRange(delete)), op(Request::RequestTxn(nested))];
    let deadly = [
        Call::Alarm(pb::AlarmRequest { action: 3, ..Default::default() }),
        Call::Txn(pb::TxnRequest { success, ..Default::default() }),
        Call::Compact(pb::CompactionRequest { revision: 8, physical: false }),
    ];
    let mut uses = Uses::default();
    for call in &deadly {
        let asked = listed::sendable(call.clone(), &past, &mut uses);
        assert_ne!(format!("{asked:?}"), format!("{call:?}"));
        let again = listed::sendable(asked.clone(), &past, &mut Uses::default());
        assert_eq!(format!("{asked:?}"), format!("{again:?}"));
    }
    assert_eq!(used(&uses), listed::entries().filter(end_etcd).map(Listed::row).collect());
}

#[test]
fn a_difference_that_is_not_listed_is_found() {
    type Change = fn(&mut Answer);
    let changes: &[(&str, Change)] = &[
        ("a value", |answer| {
            if let Answer::Range(a) = answer {
                a.kvs[0].value = "other".into()
            }
        }),
        ("a missing key", |answer| {
            if let Answer::Range(a) = answer {
                a.kvs.truncate(1)
            }
        }),
        ("a header's revision", |answer| match answer {
            Answer::Range(a) => a.header.iter_mut().for_each(|header| header.revision += 1),
            Answer::Watch(seen) => {
                seen.responses[0].header.iter_mut().for_each(|header| header.revision += 1);
            }
            _ => {}
        }),
        ("a missing header", |answer| {
            if let Answer::LeaseGrant(a) = answer {
                a.header = None
            }
        }),
        ("an id that is 0", |answer| match answer {
            Answer::HashKv(a) => a.header.iter_mut().for_each(|header| header.member_id = 0),
            Answer::LeaseGrant(a) => a.id = 0,
            _ => {}
        }),
        ("a header in an early chunk", |answer| {
            if let Answer::RangeStream(chunks) = answer {
                let early = pb::RangeResponse { header: header(1), ..Default::default() };
                chunks.insert(0, early);
            }
        }),
        ("the order of a stream", |answer| {
            if let Answer::RangeStream(chunks) = answer {
                chunks.last_mut().unwrap().kvs.truncate(1);
            }
        }),
        ("an additional lease", |answer| {
            if let Answer::LeaseLeases(a) = answer {
                a.leases.push(pb::LeaseStatus { id: 14 });
            }
        }),
        ("a missing lease whose id the server chose", |answer| {
            if let Answer::LeaseLeases(a) = answer {
                a.leases.retain(|lease| lease.id < 1 << 32);
            }
        }),
        ("an expired lease", |answer| {
            if let Answer::LeaseTimeToLive(a) = answer {
                a.ttl = -1
            }
        }),
        ("a hash", |answer| {
            if let Answer::HashKv(a) = answer {
                a.hash += 1
            }
        }),
        ("an alarm of another member", |answer| {
            if let Answer::Alarm(a) = answer {
                a.alarms[0].member_id = 78
            }
        }),
        ("an applied index above the last index", |answer| {
            if let Answer::Status(a) = answer {
                a.raft_applied_index = a.raft_index + 1;
            }
        }),
        ("another leader", |answer| {
            if let Answer::Status(a) = answer {
                a.leader = 78
            }
        }),
        ("a version", |answer| {
            if let Answer::Status(a) = answer {
                a.version = "3.7.2".into()
            }
        }),
        ("a missing URL", |answer| {
            if let Answer::MemberList(a) = answer {
                a.members[0].peer_ur_ls.clear()
            }
        }),
        ("a missing event", |answer| {
            if let Answer::Watch(seen) = answer {
                seen.responses.last_mut().unwrap().events.pop();
            }
        }),
        ("a revision split into two responses", |answer| {
            if let Answer::Watch(seen) = answer {
                let last = seen.responses.last().filter(|last| !last.events.is_empty()).cloned();
                seen.responses.extend(last);
            }
        }),
        ("a report of another revision", |answer| {
            if let Answer::Watch(Seen { reports_from: Some(_), responses, .. }) = answer {
                responses.last_mut().unwrap().header.as_mut().unwrap().revision += 1;
            }
        }),
        ("an event after a report of its revision", |answer| {
            if let Answer::Watch(Seen { reports_from: Some(_), responses, .. }) = answer {
                responses[1].header.as_mut().unwrap().revision = 5;
            }
        }),
        ("a backup without its hash", |answer| {
            if let Answer::Snapshot(backup) = answer {
                backup.ends_with_sha256 = !backup.ends_with_sha256;
            }
        }),
        ("an answer to a cancel", |answer| {
            if let Answer::Watch(seen) = answer {
                seen.responses.push(pb::WatchResponse { canceled: true, ..Default::default() });
            }
        }),
    ];
    for (name, change) in changes {
        let mut planted = 0;
        for ((call, etcd), (_, mut dqlited)) in answers(ETCD).into_iter().zip(answers(DQLITED)) {
            let before = dqlited.clone();
            change(&mut dqlited);
            let is_planted = dqlited != before;
            planted += u32::from(is_planted);
            let reported = reported(&call, Ok(etcd), Ok(dqlited), &mut Uses::default());
            assert_eq!(reported.is_some(), is_planted, "{name}: {reported:?}");
        }
        assert!(planted > 0, "{name}");
    }
}

#[test]
fn an_error_with_another_code_or_text_is_found() {
    let call = Call::Put(Default::default());
    let reply = |status: Status| -> Reply { Err(status) };
    let reported = |ours| {
        let etcd = reply(Status::invalid_argument("etcdserver: key is not provided"));
        reported(&call, etcd, ours, &mut Uses::default())
    };
    assert_eq!(reported(reply(Status::invalid_argument("etcdserver: key is not provided"))), None);
    assert!(reported(reply(Status::internal("etcdserver: key is not provided"))).is_some());
    let found = reported(reply(Status::invalid_argument("key is not provided"))).unwrap();
    assert!(found.contains("etcd:    InvalidArgument: etcdserver: key is not provided"), "{found}");
    assert!(reported(Ok(Answer::Put(Default::default()))).is_some());
}

/// Every error in the table of `crates/etcd/src/status/tests.rs` must have a coverage row. Anyone who adds an
/// error there decides here how it is compared with etcd.
#[test]
fn every_error_of_dqlited_is_compared_with_etcd_or_assigned_to_another_test() {
    let table = include_str!("../../../crates/etcd/src/status/tests.rs");
    let table = table.split("rows!(EtcdError {").nth(1).unwrap().split("});").next().unwrap();
    let rows: Vec<String> =
        rows::required().into_iter().chain(rows::out_of_reach().map(|(_, row)| row.to_owned())).collect();
    let mut errors = 0;
    for line in table.lines().filter_map(|line| line.trim().strip_suffix("\",")) {
        let (_, error) = line.split_once(": ").unwrap();
        let (code, text) = error.split_once(" \"").unwrap();
        let text = text.replace("\\\"", "\"");
        let (error, reason) = (format!("error {code}: {text}"), format!("canceled: {text}"));
        errors += 1;
        assert!(
            rows.iter().any(|row| row.ends_with(&error) || row.ends_with(&reason)),
            "no coverage row for {error}"
        );
    }
    assert!(errors > 60, "{errors} errors: is the table read rightly?");
}
