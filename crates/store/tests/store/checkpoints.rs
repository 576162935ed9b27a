//! Views and checkpoints.

use dqlited_store::{CheckpointMode, LeaseId, Store, StoreError, StoreOptions};

use crate::testbed::*;

#[test]
fn readers_see_only_committed_changes() {
    let mut bed = Testbed::new();
    let applied = bed.apply(put("a", "1"));
    assert_eq!(applied.revision.0, 2);
    assert_eq!(bed.view(|view| view.revision().0), 1);
    bed.writer.commit().expect("committed");
    assert_eq!(bed.view(|view| (view.revision().0, view.log_id())), (2, applied.log_id));
}

#[test]
pub fn cached_views_are_compared_by_log_id_and_not_by_revision() {
    let mut bed = Testbed::new();
    let put = bed.run_applied(put("a", "1")).log_id;
    let lease = |bed: &mut Testbed, at| {
        bed.reader
            .with_cached_view(at, |view| view.lease(LeaseId(1)).expect("a read").is_some())
            .expect("a view")
    };
    assert!(!lease(&mut bed, put));
    // A grant does not change the revision.
    let granted = bed.run_applied(grant(1, 60)).log_id;
    assert!(!lease(&mut bed, put), "the old view is reused if it is recent enough");
    assert!(lease(&mut bed, granted));
    bed.reader.release();
    assert!(lease(&mut bed, put));
}

#[test]
fn a_checkpoint_reports_a_durable_entry_only_if_it_moved_everything() {
    let mut bed = Testbed::new();
    let mut checkpointer = bed.store.checkpointer().expect("a checkpointer");
    let first = bed.run_applied(put("a", "1")).log_id;
    let whole = checkpointer.checkpoint(CheckpointMode::Passive).expect("a checkpoint");
    assert_eq!((whole.durable, whole.frames_left), (Some(first), 0));
    // A reader with an old view prevents later frames from being moved.
    bed.reader.with_cached_view(first, |_| ()).expect("a view");
    let second = bed.run_applied(put("a", "2")).log_id;
    let partial = checkpointer.checkpoint(CheckpointMode::Passive).expect("a checkpoint");
    assert_eq!(partial.durable, None);
    assert!(partial.frames_left > 0);
    checkpointer.sync_moved().expect("a part of it is moved, and can be synced");
    let restart = checkpointer.checkpoint(CheckpointMode::Restart).expect("a checkpoint");
    assert_eq!(restart.durable, None, "busy");
    bed.reader.release();
    let whole = checkpointer.checkpoint(CheckpointMode::Restart).expect("a checkpoint");
    assert_eq!((whole.durable, whole.frames_left), (Some(second), 0));
    assert!(whole.wal_bytes > 0);
}

/// By default, SQLite runs checkpoints by itself, after 1000 pages and when the last connection closes. A
/// simulated power cut could then not return to the last reported checkpoint.
#[test]
fn only_a_reported_checkpoint_changes_the_database_file() {
    let mut bed = Testbed::new();
    let mut checkpointer = bed.store.checkpointer().expect("a checkpointer");
    let path = bed.folder.path().join("store.db");
    let file = || std::fs::read(&path).expect("the database file");
    let fresh = file();
    for key in 0..300 {
        bed.put(&format!("key{key}"), &"v".repeat(30_000));
    }
    let wal_bytes = std::fs::metadata(bed.folder.path().join("store.db-wal")).expect("a WAL").len();
    assert!(wal_bytes > 2000 * 4096, "SQLite would have run a checkpoint: {wal_bytes}");
    assert!(file() == fresh, "after commits");
    assert!(checkpointer.checkpoint(CheckpointMode::Passive).expect("a checkpoint").durable.is_some());
    let told = file();
    assert!(told.len() > 300 * 30_000);
    bed.delete("\0", "\0");
    let last = bed.run_applied(put("last", "v")).log_id;
    let revision = bed.view(|view| view.revision().0);
    bed.compact(revision).expect("compacted");
    bed.delete_compacted();
    while bed.writer.vacuum_step(1000).expect("a step") {}
    bed.writer.commit().expect("committed");
    assert!(file() == told, "after deletions and a vacuum");
    let Testbed { store, writer, reader, folder, .. } = bed;
    drop((store, reader, checkpointer, writer));
    assert!(file() == told, "after closing");
    let (store, writer) = Store::open(folder.path(), StoreOptions::default()).expect("a store");
    assert!(writer.state().log_id >= Some(last), "the WAL is read");
    drop(store.reader().expect("a reader").with_view(|view| view.revision()));
    assert!(file() == told, "after opening");
    let mut checkpointer = store.checkpointer().expect("a checkpointer");
    let end = checkpointer.checkpoint(CheckpointMode::Truncate).expect("a checkpoint");
    assert_eq!((end.durable, end.frames_left), (writer.state().log_id, 0));
    let wal_bytes = std::fs::metadata(folder.path().join("store.db-wal")).expect("a WAL").len();
    assert_eq!((wal_bytes, file() == told), (0, false));
}

#[test]
fn a_restart_checkpoint_restarts_the_wal() {
    let mut bed = Testbed::new();
    let mut checkpointer = bed.store.checkpointer().expect("a checkpointer");
    let mut sizes = Vec::new();
    for _ in 0..20 {
        for key in 0..50 {
            bed.put(&format!("key{key}"), &"v".repeat(500));
        }
        sizes.push(checkpointer.checkpoint(CheckpointMode::Restart).expect("a checkpoint").wal_bytes);
    }
    assert!(sizes[19] <= sizes[0] * 2, "the WAL stays bounded: {sizes:?}");
}

#[test]
fn other_files_and_formats_are_refused_with_an_explanation() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("store.db");
    std::fs::write(&path, "this is not a database, and long enough to be looked at as one ".repeat(20))
        .expect("written");
    let error = Store::open(folder.path(), StoreOptions::default()).expect_err("refused");
    assert!(matches!(&error, StoreError::Corrupt { path: found, .. } if *found == path), "{error}");

    let folder = tempfile::tempdir().expect("a folder");
    drop(Store::open(folder.path(), StoreOptions::default()).expect("a store"));
    let path = folder.path().join("store.db");
    for (found, message) in [
        (
            4,
            "written by a newer version: format 4, this version reads up to 3\nhint: start the newer version",
        ),
        (1, "format 1 cannot be read by this version, only format 2"),
    ] {
        let connection = rusqlite::Connection::open(&path).expect("open");
        connection.execute_batch(&format!("PRAGMA user_version={found}")).expect("another");
        drop(connection);
        // SQLite itself has changed a page without its checksum.
        let _removed = std::fs::remove_file(folder.path().join("store.db-checksums"));
        let error = Store::open(folder.path(), StoreOptions::default()).expect_err("refused");
        assert!(error.to_string().ends_with(message), "{error}");
    }
}

#[test]
fn free_pages_are_returned_to_the_file_system() {
    let mut bed = Testbed::new();
    for key in 0..200 {
        bed.put(&format!("key{key}"), &"v".repeat(2000));
    }
    bed.delete("\0", "\0");
    bed.put("last", "v");
    let revision = bed.view(|view| view.revision().0);
    bed.compact(revision).expect("compacted");
    bed.delete_compacted();
    let before = bed.view(|view| view.database_size()).expect("a size");
    assert!(before.in_use_bytes < before.total_bytes / 2, "{before:?}");
    for _ in 0..10_000 {
        if !bed.writer.vacuum_step(7).expect("a step") {
            break;
        }
    }
    bed.writer.commit().expect("committed");
    let after = bed.view(|view| view.database_size()).expect("a size");
    assert_eq!(after.total_bytes, after.in_use_bytes);
    assert!(after.total_bytes < before.total_bytes / 2, "{after:?}");
    assert!(bed.get("last").is_some());
}
