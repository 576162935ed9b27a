//! `/dqlited/status`: this member, and the whole cluster as its leader sees it, for `dqlited status`.

use std::time::{Duration, Instant};

use dqlited_raft::{MemberOverview, Node, Site};
use dqlited_store::AlarmKind;
use dqlited_store::read::{MemberRecord, ReadError};
use dqlited_store::response::AlarmRecord;
use http::StatusCode;
use serde_json::{Value, json};

use super::http_message::{self, Answer, plain};
use super::services::Services;
use crate::parts::Parts;
use crate::version;

/// Time limit for reading the member's own store.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// A member that the leader has not heard for this long counts as unreachable. Heartbeats come ten times a second.
const SILENT_MAX: Duration = Duration::from_secs(2);

pub(super) async fn answer(services: &Services) -> Answer {
    match status_document(&services.context.node, &services.parts).await {
        Ok(status) => http_message::json(&status),
        Err(error) => plain(StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
    }
}

/// The status as a JSON object (docs/etcd-api.md). It needs no quorum.
///
/// # Errors
/// Why the store cannot be read.
pub async fn status_document(node: &Node, parts: &Parts) -> Result<Value, String> {
    let now = node.status();
    let mut answer = json!({
        "member_id": now.member_id.to_string(),
        "cluster_id": format!("{:x}", now.cluster_id),
        "version": version::OWN,
        "etcd_version": version::ETCD,
        "term": now.term,
        "leader": now.leader.map(|leader| leader.to_string()),
        "uptime_seconds": parts.started.elapsed().as_secs(),
    });
    if let Some(fault) = &now.store_fault {
        answer["store_fault"] = fault.to_string().into();
        return Ok(answer);
    }
    let read = node
        .brief_read(node.local_barrier(), Instant::now() + READ_TIMEOUT, |view| {
            Ok::<_, ReadError>((view.database_size()?, view.members()?, view.alarms()?))
        })
        .await;
    let (size, records, alarms) =
        read.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    let own = records.iter().find(|record| record.id == now.member_id);
    let details = json!({
        "name": own.map_or("", |own| &own.name),
        "revision": now.revision.0,
        "compact_revision": now.compact_revision.0,
        "is_learner": now.is_learner,
        "committed_index": now.committed_index,
        "applied_index": now.applied_index,
        "visible_index": now.visible_index,
        "durable_index": now.durable_index,
        "db_size_bytes": size.total_bytes,
        "db_in_use_bytes": size.in_use_bytes,
        "chooses_voters": node.chooses_voters(),
        "members": members(node, &records, &alarms).await,
    });
    for (name, value) in details.as_object().into_iter().flatten() {
        answer[name] = value.clone();
    }
    if let Some(damage) = now.read_only {
        answer["store_fault"] = format!("read-only: {damage}").into();
    } else if now.damaged_pages > 0 {
        answer["store_fault"] = format!("{} damaged pages", now.damaged_pages).into();
    }
    Ok(answer)
}

/// All members. Values that only the leader or the member itself knows are `null` if it does not answer.
async fn members(node: &Node, records: &[MemberRecord], alarms: &[AlarmRecord]) -> Vec<Value> {
    let overview = node.overview(records.to_vec(), Instant::now() + node.election_timeout()).await;
    let (leader, voters) = (node.status().leader, node.voters());
    let role = |record: &MemberRecord| match record.id {
        id if Some(id) == leader => "leader",
        id if voters.contains(&id) => "voter",
        _ if record.is_learner => "learner",
        _ if record.boot == 0 => "not started",
        _ => "stand-by",
    };
    let member = |MemberOverview { record, site, contact, silent, description }: &MemberOverview| {
        let description = description.as_ref();
        let is_reachable = description.is_some() && contact.is_none_or(|contact| contact.silent < SILENT_MAX);
        // A new leader has not heard anybody yet, so the probes may know of a longer silence.
        let silent = contact.map(|contact| contact.silent).max(*silent);
        json!({
            "member_id": record.id.to_string(),
            "name": record.name,
            "site": site_name(site, records),
            "is_site_inferred": record.site.is_empty(),
            "peer_urls": record.peer_urls,
            "client_urls": record.client_urls,
            "role": role(record),
            "is_voter": voters.contains(&record.id),
            "is_reachable": is_reachable,
            "silent_seconds": silent.map(|silent| silent.as_secs_f64()),
            "round_trip_ms": contact.and_then(|contact| contact.round_trip).map(|time| time.as_secs_f64() * 1e3),
            "lag": contact.filter(|_| is_reachable).map(|contact| contact.lag),
            "version": description.map(|member| &member.version),
            "db_size_bytes": description.map(|member| member.database_bytes),
            "certificate_expires": description.map(|member| member.certificate_expires).filter(|time| *time > 0),
            "alarms": alarm_names(record, alarms),
        })
    };
    overview.iter().map(member).collect()
}

/// A site without a name is called after one of its members. `--site` allows no spaces, so the names never clash.
fn site_name(site: &Site, records: &[MemberRecord]) -> String {
    match site {
        Site::Named(name) => name.clone(),
        Site::Of(id) => match records.iter().find(|record| record.id == *id && !record.name.is_empty()) {
            Some(record) => format!("site of {}", record.name),
            None => format!("site of {id}"),
        },
    }
}

/// The alarms about a member, and those about the whole cluster.
fn alarm_names(record: &MemberRecord, alarms: &[AlarmRecord]) -> Vec<&'static str> {
    let raised = alarms.iter().filter(|alarm| [0, record.id.0].contains(&alarm.member));
    raised.map(|alarm| if alarm.is(AlarmKind::NoSpace) { "NOSPACE" } else { "CORRUPT" }).collect()
}
