//! What an operator sees: status, metrics and log lines.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::machine::{Machine, cluster, ok, refused, wait_until};

fn get(machine: &Machine, path: &str) -> String {
    let (mut stream, mut text) =
        (TcpStream::connect(("127.0.0.1", machine.port - 1)).unwrap(), String::new());
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).unwrap();
    stream.read_to_string(&mut text).unwrap();
    text
}

/// Waits until a metric about the member with this id is above zero, or is zero.
fn wait_for_metric(machine: &Machine, name: &str, id: &str, is_positive: bool) {
    wait_until(name, || {
        let text = get(machine, "/metrics");
        let line = text
            .lines()
            .find(|line| line.starts_with(&format!("etcd_network_{name}{{")) && line.contains(id));
        (line.is_some_and(|line| line.ends_with(" 0") != is_positive), format!("{line:?}"))
    });
}

#[test]
fn a_lost_member_is_named_in_metrics_and_once_in_the_log_of_a_follower() {
    let [_a, b, mut c] = cluster([("a", ""), ("b", ""), ("c", "")]);
    b.wait_for_status(
        "add members in two more sites. Survives the loss of any one member.\n* inferred from round trips",
    );
    let id = b.listed("member_id")[2].as_str().unwrap().to_string();
    for name in [
        "active_peers",
        "peer_round_trip_time_seconds_count",
        "peer_sent_bytes_total",
        "peer_received_bytes_total",
    ] {
        wait_for_metric(&b, name, &id, true);
    }
    let before = b.log().len();
    c.kill();
    wait_for_metric(&b, "active_peers", &id, false);
    wait_for_metric(&b, "peer_sent_failures_total", &id, true);
    c.start("start");
    let about_c = format!(r#""name":"c","address":"https://{}","silent_seconds""#, c.address());
    wait_until("both lines", || {
        let log = b.log();
        let lines: Vec<&str> = log[before..].lines().filter(|line| line.contains(&about_c)).collect();
        (
            matches!(lines[..], [lost, back] if lost.contains("unreachable") && back.contains("reachable again")),
            log,
        )
    });
}

#[test]
fn a_member_that_starts_without_a_quorum_says_who_is_missing_and_can_be_stopped() {
    let [mut a, mut b] = cluster([("a", "onprem"), ("b", "cloud")]);
    a.stop();
    b.kill();
    refused(a.run("start --site onprm"), "did you mean onprem?");
    refused(a.run("start --name b"), "the name b belongs to");
    refused(a.run("start --timeout 1s"), "not ready after 1s");
    a.spawn("start --max-learners 2");
    a.wait_for_status("too few voters are reachable. Start or reconnect b.");
    let status = ok(a.run("status")).split_whitespace().collect::<Vec<_>>().join(" ");
    for setting in
        ["site onprem remembered", "max-learners 2 flag", "data-dir data variable DQLITED_DATA_DIR"]
    {
        assert!(status.contains(setting), "{status}");
    }
    a.stop();
}

#[test]
fn a_stand_by_serves_and_takes_the_seat_of_a_member_that_stops() {
    let [mut a, b, _c, d] = cluster([("a", "onprem"), ("b", "onprem"), ("c", "cloud-1"), ("d", "cloud-2")]);
    b.wait_for_voters(3);
    b.wait_for_status("Survives the loss of any one site.");
    assert_eq!(b.listed("is_voter"), [true, false, true, true]);
    assert!(get(&b, "/readyz").starts_with("HTTP/1.0 200"));
    ok(b.etcdctl("put key value"));
    a.stop();
    ok(d.etcdctl("get key"));
    assert_eq!(d.listed("is_voter"), [false, true, true, true]);
    ok(d.etcdctl("member add e --learner --peer-urls https://127.0.0.2:2"));
}
