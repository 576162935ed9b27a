//! Members that move, and machines that are cloned.

use std::process::Command;

use crate::machine::{Machine, cluster, ok, outcome, port_pair, refused};

fn assert_listed_at(asked: &Machine, moved: &Machine) {
    let list = ok(asked.etcdctl("member list"));
    assert!(list.contains(&format!("{}, https://{},", moved.name, moved.address())), "{list}");
}

#[test]
fn a_member_moves_to_a_name_and_to_ipv6_and_remembers_it() {
    let [mut a, b, mut c] = cluster([("a", ""), ("b", ""), ("c", "")]);
    for host in ["localhost", "[::1]"] {
        a.stop();
        (a.host, a.port) = (host, port_pair());
        a.start(&format!("start --address {}", a.address()));
        assert_listed_at(&b, &a);
    }
    a.kill();
    c.kill();
    refused(a.run(&format!("start --address {}", c.address())), "belongs to member");
    a.start("start");
    ok(b.etcdctl("put needs its-vote"));
    assert_listed_at(&b, &a);
}

#[test]
fn one_of_two_members_moves_although_the_change_needs_its_vote() {
    let [a, mut b] = cluster([("a", ""), ("b", "")]);
    b.stop();
    b.port = port_pair();
    b.start(&format!("start --address {}", b.address()));
    assert_listed_at(&a, &b);
}

#[test]
fn a_member_corrects_an_address_that_was_changed_while_it_was_away() {
    let [a, _b, mut c] = cluster([("a", ""), ("b", ""), ("c", "")]);
    let id = a.listed("member_id")[2].as_str().unwrap().to_string();
    let update = format!("member update {id} --peer-urls https://127.0.0.2:{}", port_pair());
    refused(a.etcdctl(&update), "still answers at its old address");
    c.stop();
    ok(a.etcdctl(&update));
    c.start("start");
    assert_listed_at(&a, &c);
}

#[test]
fn a_clone_is_refused_while_its_original_runs() {
    let ([a, b, _c], clone) = (cluster([("a", ""), ("b", ""), ("c", "")]), Machine::new("b"));
    // The read makes SQLite commit, so that no file changes during the copy.
    ok(b.etcdctl("get key"));
    ok(outcome(Command::new("cp").arg("-a").args([b.path("data"), clone.path("data")])));
    refused(clone.run(&format!("start --address {}", clone.address())), "this machine is a clone of it");
    assert_listed_at(&a, &b);
    ok(b.etcdctl("put original works"));
}

#[test]
fn two_of_three_voters_move_at_once_but_two_copies_of_one_do_not() {
    let ([a, mut b, mut c], clone) = (cluster([("a", ""), ("b", ""), ("c", "")]), Machine::new("b"));
    b.stop();
    c.stop();
    ok(outcome(Command::new("cp").arg("-a").args([b.path("data"), clone.path("data")])));
    (b.port, c.port) = (port_pair(), port_pair());
    b.spawn(&format!("start --address {}", b.address()));
    b.wait_for_log("waiting for a quorum to accept the new address");
    refused(clone.run(&format!("start --address {}", clone.address())), "this machine is a clone of it");
    c.start(&format!("start --address {}", c.address()));
    b.wait_for_log("is ready");
    assert_listed_at(&a, &b);
    assert_listed_at(&a, &c);
}
