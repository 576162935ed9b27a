//! The cluster in `dqlited status`: one line for each member, and below it what may fail now.

use serde_json::{Map, Value};

use super::advice::{Member, advice};
use super::table::{bytes, uptime};
use crate::clock;
use crate::output::{columns, items, plain};

const TITLES: [&str; 10] =
    ["member", "site", "role", "contact", "round trip", "lag", "version", "database", "alarms", "cert until"];
/// A member whose certificate expires within this many seconds is named in a warning.
const WARN_BEFORE: u64 = 30 * 86_400;

/// The overview. `None` if the answer lists no members, because the store is being replaced.
pub fn render(answer: &Map<String, Value>) -> Option<String> {
    let mut values: Vec<&Value> = items(answer.get("members")?).collect();
    values.sort_by_key(|value| value["name"].as_str());
    let members: Vec<Member> = values.iter().copied().map(read).collect();
    let mut rows = vec![TITLES.map(str::to_string).to_vec()];
    rows.extend(members.iter().zip(&values).map(|(member, value)| cells(member, value, members.len())));

    let chooses_voters = answer.get("chooses_voters").is_some_and(|chooses| *chooses == true);
    let mut lines = vec![advice(&members, chooses_voters)];
    if members.len() > 1 && values.iter().any(|value| value["is_site_inferred"] == true) {
        lines.push("* inferred from round trips (same site below 3 ms); --site names it.".to_string());
    }
    lines.extend(members.iter().zip(&values).flat_map(|(member, value)| warnings(member, value)));
    lines.extend(answer.get("warnings").into_iter().flat_map(items).map(plain));
    Some(format!("{}\n{}\n", columns(&rows), lines.join("\n")))
}

fn read(value: &Value) -> Member {
    Member {
        name: plain(&value[if value["name"] == "" { "member_id" } else { "name" }]),
        site: plain(&value["site"]),
        role: plain(&value["role"]),
        is_voter: value["is_voter"] == true,
        is_reachable: value["is_reachable"] == true,
    }
}

fn cells(member: &Member, value: &Value, members: usize) -> Vec<String> {
    let dash = || "-".to_string();
    let site = match value["is_site_inferred"] == true {
        true if members == 1 => dash(),
        true => format!("{}*", member.site),
        false => member.site.clone(),
    };
    let contact = match &value["silent_seconds"] {
        _ if member.is_reachable => "ok".to_string(),
        Value::Null => dash(),
        seconds => format!("silent {}", uptime(seconds)),
    };
    let round_trip = value["round_trip_ms"].as_f64().filter(|_| member.is_reachable);
    vec![
        member.name.clone(),
        site,
        member.role.clone(),
        contact,
        round_trip.map_or_else(dash, |millis| format!("{millis:.1} ms")),
        plain(&value["lag"]),
        plain(&value["version"]),
        bytes(&value["db_size_bytes"]),
        plain(&value["alarms"]),
        value["certificate_expires"].as_u64().map_or_else(dash, clock::date),
    ]
}

fn warnings(Member { name, .. }: &Member, value: &Value) -> Vec<String> {
    let alarms = items(&value["alarms"]).map(|alarm| {
        format!(
            "Writes are refused: {name} has the alarm {}. Remove its cause, then run `etcdctl alarm disarm`.",
            plain(alarm)
        )
    });
    let expires =
        value["certificate_expires"].as_u64().filter(|expires| *expires < clock::now() + WARN_BEFORE);
    alarms
        .chain(expires.map(|time| {
            format!("The certificate of {name} ends on {}: replace its file.", clock::date(time))
        }))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_member_has_a_line_and_advice_and_warnings_follow() {
        let answer = json!({
            "members": [
                { "name": "b", "site": "far", "role": "stand-by", "silent_seconds": 61.5, "is_site_inferred": true },
                {
                    "name": "a", "site": "near", "role": "leader", "is_voter": true, "is_reachable": true, "lag": 0,
                    "version": "0.1.0", "db_size_bytes": 2048, "alarms": ["NOSPACE"], "certificate_expires": 86_400,
                },
            ],
            "warnings": ["About a client."],
        });
        let expected = "\
member  site  role      contact      round trip  lag  version  database  alarms   cert until
a       near  leader    ok           -           0    0.1.0    2.0 KiB   NOSPACE  1970-01-02
b       far*  stand-by  silent 1m1s  -           -    -        -         -        -

If near fails, writes stop: start or reconnect b.
* inferred from round trips (same site below 3 ms); --site names it.
Writes are refused: a has the alarm NOSPACE. Remove its cause, then run `etcdctl alarm disarm`.
The certificate of a ends on 1970-01-02: replace its file.
About a client.
";
        assert_eq!(render(answer.as_object().unwrap()).unwrap(), expected);
        assert_eq!(render(&Map::new()), None);
    }
}
