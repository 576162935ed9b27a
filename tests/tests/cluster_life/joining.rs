//! Tokens, joins that fail, and removals.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use dqlited_tests::cluster::{dqlited_program, folder_bytes};

use crate::machine::{Machine, cluster, ok, outcome, port_pair, refused, wait_until};

#[test]
fn a_token_that_does_not_admit_says_why() {
    let ([first], [foreign]) = (cluster([("first", "")]), cluster([("foreign", "")]));
    let (new, other) = (Machine::new("new"), Machine::new("other"));
    let [expired, revoked, used] = ["--ttl 1s", "", ""].map(|flags| first.token(flags));
    let id = first.json("token list")[1]["id"].as_str().unwrap().to_string();
    ok(first.run(&format!("token revoke {id}")));
    refused(other.enrol(&used, "--name first"), "the name first belongs to");
    wait_until("the expiry", || (first.json("token list")[0]["state"] == "expired", String::new()));

    refused(new.enrol(&expired, ""), "the token has expired");
    refused(new.enrol(&revoked, ""), "the token was revoked");
    refused(new.enrol(&used, ""), "already used by another machine");
    refused(new.enrol(&used[..used.len() - 4], ""), "incomplete or has a typing error");
    refused(
        new.enrol(&foreign.token("").replace(&foreign.address(), &first.address()), ""),
        "is for another cluster",
    );
    refused(foreign.enrol(&first.token(""), ""), "has the data of another cluster");
    refused(first.enrol(&first.token(""), ""), "a member of this cluster already");
    assert_eq!(first.listed("name"), ["first"]);
    assert_eq!(fs::metadata(first.path("data/dqlited.sock")).unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn bad_input_adds_no_member_and_the_same_machine_may_try_again() {
    let ([first], mut new) = (cluster([("first", "onprem")]), Machine::new("new"));
    let (token, listen) = (first.token(""), format!("--listen-address {}", new.address()));
    refused(new.enrol(&token, "--site onprm"), "onprm: did you mean onprem? If not, add --new-site");
    refused(new.enrol(&token, &format!("--address {} {listen}", first.address())), "belongs to member first");
    refused(
        new.enrol(&token, &format!("--address 127.0.0.2:{} {listen}", port_pair())),
        "cannot connect to this machine",
    );
    refused(new.enrol(&first.token("--site cloud"), "--site onprem"), "only for site cloud");
    new.set_clock(-400);
    refused(new.enrol(&token, ""), "the clock of this machine shows");
    new.set_clock(0);
    assert_eq!(first.listed("name"), ["first"]);

    ok(new.enrol(&token, "--name mistake"));
    ok(new.enrol(&token, "--site onprm --new-site"));
    assert_eq!(first.listed("role"), ["leader", "not started"]);
    new.start("start");
    assert_eq!(new.listed("name"), ["first", "new"]);
    assert_eq!(new.listed("site"), ["onprem", "onprm"]);
}

#[test]
fn machines_that_race_at_different_members_do_not_exceed_the_uses_of_a_token() {
    let members = cluster([("a", ""), ("b", ""), ("c", "")]);
    let token = members[0].token("--uses 2 --site cloud");
    let outcomes: Vec<_> = std::thread::scope(|scope| {
        let racing =
            ["d", "e", "f", "g", "h", "i"].into_iter().zip(members.iter().cycle()).map(|(name, member)| {
                let token = token.replace(&members[0].address(), &member.address());
                scope.spawn(move || Machine::new(name).enrol(&token, ""))
            });
        Vec::from_iter(racing).into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    assert_eq!(outcomes.iter().filter(|(_, text)| text.contains("already used")).count(), 4, "{outcomes:?}");
    ok(members[0].run("token list"));
    assert_eq!(members[0].listed("site")[3..], ["cloud", "cloud"]);

    // Neither has started, so they go with their token.
    ok(members[1].run(&format!("token revoke {token}")));
    wait_until("their removal", || (members[0].listed("name") == ["a", "b", "c"], String::new()));
}

#[test]
fn a_join_whose_member_cannot_start_is_withdrawn() {
    let ([first], mut new) = (cluster([("first", "")]), Machine::new("new"));
    let token = first.token("");
    // Enough open files to enrol, but too few for a member.
    let script = format!("ulimit -n 100; exec \"$0\" {} --data-dir data", new.join_line(&token, ""));
    let mut limited = Command::new("sh");
    limited.args(["-c", &script]).arg(dqlited_program()).current_dir(new.path(""));
    refused(outcome(&mut limited), "The cluster has removed this member again");
    assert_eq!(first.listed("name"), ["first"]);
    new.join(&token, "");
}

#[test]
fn a_lone_member_is_told_how_to_become_reachable_and_keeps_its_data() {
    let (mut first, mut second) = (Machine::new("first"), Machine::new("second"));
    let url = format!("http://127.0.0.1:{}", first.port - 1);
    first.start(&format!("start --listen-client-urls {url} --advertise-client-urls {url}"));
    ok(first.etcdctl("put key kept"));
    refused(first.run("add-node"), "`dqlited start --address NAME_OR_IP`");
    first.stop();
    first.found("");
    second.join(&first.token(""), "");
    assert_eq!(ok(second.etcdctl("get key")), "key\nkept\n");
}

#[test]
fn a_removal_keeps_the_quorum_and_is_final() {
    let ([a, mut b], mut c) = (cluster([("a", ""), ("b", "")]), Machine::new("c"));
    let token = a.token("");
    c.join(&token, "");
    a.wait_for_voters(3);
    b.kill();
    assert_eq!(a.listed("is_reachable"), [true, false, true]);
    refused(a.run("remove-node c"), "too few voters are reachable");
    refused(a.run("remove-node x"), "no member is called");
    b.start("start");
    wait_until("the removal", || b.run("remove-node c"));
    c.wait_for_log("this member was removed");
    c.kill();
    refused(c.run("start"), "this member was removed");

    fs::remove_file(c.path("data/identity")).unwrap();
    fs::create_dir(c.path("again")).unwrap();
    fs::rename(c.path("data/tls"), c.path("again/tls")).unwrap();
    refused(c.run("start"), "has lost its data");
    refused(c.enrol(&token, "--data-dir again"), "which was removed afterwards");
    ok(a.run("remove-node b"));
    refused(a.run("remove-node a"), "a is the last voter");
}

#[test]
fn a_learner_that_etcdctl_has_added_joins_with_a_token_and_votes_once_it_is_promoted() {
    let ([first], mut new) = (cluster([("first", "")]), Machine::new("new"));
    ok(first.etcdctl(&format!("member add new --learner --peer-urls https://{}", new.address())));
    let id = first.listed("member_id")[0].as_str().unwrap().to_string();
    new.join(&first.token(""), "");
    assert_eq!(first.listed("role"), ["leader", "learner"]);
    wait_until("the promotion", || first.etcdctl(&format!("member promote {id}")));
    first.wait_for_voters(2);
}

#[test]
fn a_join_deletes_no_files_of_others_and_an_unfinished_one_opens_no_client_port() {
    let ([first], new) = (cluster([("first", "")]), Machine::new("new"));
    let (token, file) = (first.token(""), new.path("var/log/messages"));
    fs::create_dir_all(new.path("var/log")).unwrap();
    fs::write(&file, "kept").unwrap();
    refused(new.enrol(&token, "--data-dir var"), "has files in log/");
    assert!(file.exists());
    ok(new.enrol(&token, ""));
    let files = "--cacert data/tls/ca.crt --cert data/tls/member.crt --key data/tls/member.key";
    let endpoint = format!("https://127.0.0.2:{}", first.port - 1);
    assert!(!outcome(&mut new.etcdctl_at(&endpoint, &format!("{files} --command-timeout 2s get key"))).0);
}

#[test]
fn the_founder_replaces_a_damaged_store_by_that_of_a_member_that_joined_later() {
    let [mut a, _b, _c] = cluster([("a", ""), ("b", ""), ("c", "")]);
    ok(a.etcdctl("put key kept"));
    a.stop();
    fs::remove_file(a.path("data/store/store.db-checksums")).unwrap();
    a.start("start");
    assert_eq!(ok(a.etcdctl("get key")), "key\nkept\n");
}

#[test]
fn a_join_that_is_killed_during_the_transfer_leaves_no_member_and_can_be_repeated() {
    let ([first], mut new) = (cluster([("first", "")]), Machine::new("new"));
    fs::write(first.path("value"), "v".repeat(1 << 20)).unwrap();
    for key in 0..96 {
        let mut put =
            first.etcdctl_at(&format!("http://127.0.0.1:{}", first.port - 1), &format!("put {key}"));
        ok(outcome(put.stdin(fs::File::open(first.path("value")).unwrap())));
    }
    let token = first.token("");
    new.spawn(&new.join_line(&token, ""));
    wait_until("the first values", || (folder_bytes(&new.path("data/store")) > 1 << 20, new.log()));
    new.kill();
    wait_until("the removal", || (first.log().contains("join not completed"), first.log()));
    assert_eq!(first.listed("name"), ["first"]);
    new.join(&token, "");
}
