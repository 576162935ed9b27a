//! The cluster's CA: client certificates, renewals, and who is locked out.

use std::fs::{self, File};
use std::process::Command;

use crate::machine::{Machine, Process, cluster, ok, outcome, refused, wait_until};

/// `etcdctl` with the files in a folder of `owner`, at the TLS port of `member`.
fn client(owner: &Machine, folder: &str, member: &Machine, line: &str) -> Command {
    let files = format!("--cacert {folder}/ca.crt --cert {folder}/api.crt --key {folder}/api.key");
    owner.etcdctl_at(&format!("https://{}:{}", member.host, member.port - 1), &format!("{files} {line}"))
}

#[test]
fn clients_outlive_a_renewal_of_the_ca_unless_the_old_one_is_distrusted() {
    let [a, b, mut away] = cluster([("a", ""), ("b", ""), ("away", "")]);
    let flags = ok(a.run("cert client api --dir old"));
    assert!(
        flags.starts_with(&format!("--etcd-servers=https://127.0.0.2:{}\n--etcd-cafile=/", a.port - 1)),
        "{flags}"
    );
    ok(outcome(&mut client(&a, "old", &b, "put key first")));
    away.stop();
    ok(b.run("cert renew-ca"));
    let watched = File::create(a.path("watched")).unwrap();
    let _watch = Process(client(&a, "old", &b, "watch key --rev 1").stdout(watched).spawn().unwrap());
    let seen = || fs::read_to_string(a.path("watched")).unwrap();
    wait_until("the event", || (seen().contains("first"), b.log()));

    ok(b.run("cert renew-ca --distrust-old"));
    b.wait_for_status("The certificate of client api ended");
    ok(a.run("cert client api --dir new"));
    ok(outcome(&mut client(&a, "new", &b, "put key second")));
    assert!(!outcome(&mut client(&a, "old", &b, "--cacert new/ca.crt --command-timeout 1s get key")).0);
    assert!(!seen().contains("second"), "the open connection has outlived its CA");
    away.start("start");
    assert_eq!(ok(outcome(&mut client(&a, "new", &away, "get key"))), "key\nsecond\n");
}

#[test]
fn on_all_interfaces_only_loopback_needs_no_certificate() {
    let (mut a, mut second) = (Machine::new("a"), Machine::new("second"));
    a.found("--listen-address 0.0.0.0");
    ok(a.etcdctl("put key value"));
    ok(a.run("cert client api --dir pki"));
    ok(outcome(&mut client(&a, "pki", &a, "get key")));
    for (scheme, flags) in [("http", ""), ("https", "--cacert pki/ca.crt")] {
        let endpoint = format!("{scheme}://127.0.0.2:{}", a.port - 1);
        assert!(!outcome(&mut a.etcdctl_at(&endpoint, &format!("{flags} --command-timeout 1s get key"))).0);
    }
    second.port = a.port;
    refused(
        second.run(&format!("start --address {} --listen-address 0.0.0.0", second.address())),
        "--listen-client-urls",
    );
    fs::write(a.path("ca.crt"), "of Kubernetes").unwrap();
    refused(a.run("cert client api --dir ."), "was not made by dqlited");
}

#[test]
fn certificates_renew_by_themselves_also_after_they_have_expired() {
    let [mut a, mut away] = cluster([("a", ""), ("away", "")]);
    a.stop();
    a.set_clock(0);
    a.start("start");
    ok(a.run("cert client api --dir pki"));
    let (key, first) = (fs::read(a.path("pki/api.key")).unwrap(), a.listed("certificate_expires"));
    a.set_clock(340);
    a.wait_for_status("The certificate of client api expires");
    ok(a.run("cert client api --dir pki/"));
    assert!(!ok(a.run("status")).contains("client api"));
    assert_eq!(fs::read(a.path("pki/api.key")).unwrap(), key);

    away.stop();
    let ca_expires = a.json("status")[0]["ca_expires"].clone();
    a.set_clock(3000);
    away.set_clock(3000);
    away.start("start");
    wait_until("the renewals", || {
        let (now, earliest) = (a.listed("certificate_expires"), first[0].as_u64().unwrap() + 2999 * 86_400);
        let are_renewed = now.iter().all(|expires| expires.as_u64() > Some(earliest));
        (are_renewed && a.json("status")[0]["ca_expires"] != ca_expires, format!("{first:?} {now:?}"))
    });
}

#[test]
fn the_key_of_the_ca_is_in_no_backup_hash_or_log_and_survives_the_founder() {
    let (mut a, mut b, mut c) = (Machine::new("a"), Machine::new("b"), Machine::new("c"));
    a.found("--log-level debug");
    let token = a.token("");
    b.join(&token, "--log-level debug");
    let hash = ok(a.etcdctl("endpoint hashkv"));
    ok(b.run("cert renew-ca"));
    assert_eq!(ok(a.etcdctl("get --from-key !")), "");
    assert_eq!(ok(a.etcdctl("endpoint hashkv")), hash);
    ok(a.etcdctl("snapshot save backup"));
    a.wait_for_voters(2);
    ok(b.run("remove-node a"));
    c.join(&b.token(""), "");
    c.stop();

    let contains = |path, secret: &str| String::from_utf8_lossy(&fs::read(path).unwrap()).contains(secret);
    assert!(contains(c.path("data/store/store.db"), "PRIVATE KEY"), "this is how the key would be found");
    let as_debug = format!("{:?}", b"PRIVATE KEY");
    for path in [a.path("backup"), a.path("log"), b.path("log")] {
        for secret in ["PRIVATE KEY", as_debug.trim_matches(['[', ']']), token.split_once('/').unwrap().1] {
            assert!(!contains(path.clone(), secret), "{} has {secret}", path.display());
        }
    }
}
