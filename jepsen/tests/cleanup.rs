//! A runner that is killed leaves no process, file or loop device behind.

use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use dqlited_tests::cluster::{Machine, Member, MemberOptions};
use dqlited_tests::power::{Disk, may_cut};

/// How long anything may take on a busy machine.
const WAIT_MAX: Duration = Duration::from_secs(30);

#[test]
fn a_killed_runner_leaves_no_files_and_no_loop_devices() {
    let (temporary, marks) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (foreign, started) = (temporary.path().join("jepsen-other"), marks.path().join("started"));
    std::fs::create_dir(&foreign).unwrap();
    let mut runner = Command::new(env!("CARGO_BIN_EXE_jepsen"))
        .arg("test")
        .env("TMPDIR", temporary.path())
        .env("DQLITED_BIN", silent_member())
        .env("STARTED", &started)
        .process_group(0)
        .spawn()
        .unwrap();
    wait_until("a member has started", || started.exists());
    let entries = || std::fs::read_dir(temporary.path()).unwrap().count();
    assert!(entries() > 1);
    Command::new("sh").args(["-c", &format!("kill -9 -{}", runner.id())]).status().unwrap();
    runner.wait().unwrap();
    wait_until("the folders are removed", || entries() == 1);
    wait_until("the loop devices are free", || !has_loop_device(temporary.path()));
    assert!(foreign.exists());
}

#[test]
fn a_member_without_a_namespace_ends_with_its_run() {
    let machine = Some(Machine { address: Ipv4Addr::LOCALHOST, namespace: None, peer_port: 2380 });
    let options = MemberOptions { program: silent_member(), machine, ..MemberOptions::dqlited() };
    let mut member = Member::prepared(options).unwrap();
    std::thread::scope(|scope| scope.spawn(|| member.spawn()).join()).unwrap().unwrap();
    wait_until("the member has ended", || member.has_ended().unwrap());
}

#[test]
fn a_disk_that_is_removed_while_it_is_slow_does_not_stay_frozen() {
    if !may_cut() {
        return;
    }
    let disk = Disk::new(16).unwrap();
    let folder = disk.path().parent().unwrap().to_owned();
    let mut slowing = disk.slow_down(1).unwrap();
    // A write that takes long shows that the freezing has begun.
    wait_until("the disk is slow", || {
        let begun = Instant::now();
        std::fs::write(disk.path().join("file"), "").unwrap();
        begun.elapsed() > Duration::from_millis(50) || slowing.try_wait().unwrap().is_some()
    });
    // The middle of the next freeze, which cannot be observed without blocking. Missing it does not fail the test.
    std::thread::sleep(Duration::from_millis(60));
    assert!(has_loop_device(&folder));
    drop(disk);
    slowing.wait().unwrap();
    wait_until("the loop device is free", || !has_loop_device(&folder));
}

fn silent_member() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/silent-member")
}

/// Whether the image of a loop device is, or was, below this folder.
fn has_loop_device(folder: &Path) -> bool {
    let name = folder.file_name().unwrap().to_str().unwrap();
    std::fs::read_dir("/sys/block").unwrap().flatten().any(|device| {
        std::fs::read_to_string(device.path().join("loop/backing_file"))
            .is_ok_and(|image| image.contains(name))
    })
}

fn wait_until(what: &str, mut is_true: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_true() {
        assert!(begun.elapsed() < WAIT_MAX, "expected within {WAIT_MAX:?}: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}
