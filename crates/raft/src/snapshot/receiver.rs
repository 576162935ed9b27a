//! Receives a snapshot from the leader.
//!
//! The running member is not changed. Once the whole snapshot is on disk, the member asks to be restarted,
//! and the next start installs it (`install.rs`, `docs/decisions/0006-snapshots-and-restarts.md`). A crash at
//! any point leaves either the old or the new state.

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dqlited_log::{Log, LogError};
use dqlited_proto::peer::SnapshotPart;
use dqlited_store::disk::{SpaceError, check_space};
use dqlited_store::{LogId, StoreError, accept_copy, copy_file};
use flate2::read::ZlibDecoder;
use tokio::sync::{Mutex, watch};

use crate::data_dir::DataDir;
use crate::environment::Environment;
use crate::protocol::types::from_stored_log_id;
use crate::snapshot::copy::{PART_BYTES, make_folder, remove_folder};

/// The file is synced after each of this many bytes. One sync of everything at the end would stall the disk.
const SYNC_BYTES: u64 = 8 * PART_BYTES as u64;

/// Why a snapshot cannot be received or installed.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// A file operation has failed.
    #[error("{path}: {source}", path = path.display())]
    Disk {
        /// The file or folder.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The disk has too little free space.
    #[error(transparent)]
    Room(#[from] SpaceError),
    /// The snapshot is not a store that this version can read.
    #[error("the snapshot: {0}")]
    Store(#[from] StoreError),
    /// The log could not be reset.
    #[error("the log: {0}")]
    Log(#[from] LogError),
    /// The part does not follow the ones before, or belongs to another snapshot.
    #[error("a part of the snapshot starts at byte {found}, expected byte {expected}")]
    Order {
        /// Where the part starts.
        found: u64,
        /// Where the next part must start.
        expected: u64,
    },
    /// The part was damaged on its way.
    #[error("the part at byte {0} of the snapshot was damaged on its way")]
    Damaged(u64),
    /// The sender has stopped before the end.
    #[error("{found} of {expected} bytes of the snapshot have arrived")]
    CutShort {
        /// The bytes that have arrived.
        found: u64,
        /// The size of the snapshot.
        expected: u64,
    },
}

impl SnapshotError {
    pub(crate) fn of_file(path: &Path) -> impl FnOnce(io::Error) -> SnapshotError + use<> {
        let path = path.to_path_buf();
        move |source| SnapshotError::Disk { path, source }
    }
}

/// A snapshot that is being received.
struct Transfer {
    id: u64,
    bytes: u64,
    received: u64,
    file: Arc<File>,
}

/// Receives snapshots, one at a time.
pub(crate) struct SnapshotReceiver {
    /// Folder of an incomplete snapshot.
    arriving_folder: PathBuf,
    /// Folder of a complete one.
    arrived_folder: PathBuf,
    environment: Environment,
    transfer: Mutex<Option<Transfer>>,
    /// A snapshot is complete: the member must be restarted.
    has_arrived: watch::Sender<bool>,
}

impl SnapshotReceiver {
    pub(crate) fn new(data_dir: &DataDir, environment: Environment) -> SnapshotReceiver {
        SnapshotReceiver {
            arriving_folder: data_dir.arriving_folder(),
            arrived_folder: data_dir.arrived_folder(),
            environment,
            transfer: Mutex::default(),
            has_arrived: watch::Sender::new(false),
        }
    }

    /// Whether a complete snapshot is on disk. The member is about to restart and accepts no more entries.
    pub(crate) fn has_arrived(&self) -> bool {
        *self.has_arrived.borrow()
    }

    /// Waits until a complete snapshot is on disk.
    pub(crate) async fn arrived(&self) {
        let mut receiver = self.has_arrived.subscribe();
        receiver.wait_for(|has_arrived| *has_arrived).await.expect("this value holds the sender");
    }

    /// The id of the snapshot that is being received, and the number of bytes that have arrived. Zeros if there is
    /// none.
    pub(crate) async fn progress(&self) -> (u64, u64) {
        self.transfer.lock().await.as_ref().map_or((0, 0), |known| (known.id, known.received))
    }

    /// Prepares for a snapshot of this size. Returns how many bytes of it have arrived already.
    pub(crate) async fn offer(&self, id: u64, bytes: u64) -> Result<u64, SnapshotError> {
        let mut transfer = self.transfer.lock().await;
        if let Some(known) = transfer.as_ref().filter(|known| known.id == id) {
            return Ok(known.received);
        }
        *transfer = None;
        let folder = self.arriving_folder.clone();
        let file = self.environment.threads.run(move || create_file(&folder, bytes)).await?;
        *transfer = Some(Transfer { id, bytes, received: 0, file: Arc::new(file) });
        Ok(0)
    }

    /// Appends the next part.
    pub(crate) async fn append(&self, part: SnapshotPart) -> Result<(), SnapshotError> {
        let mut transfer = self.transfer.lock().await;
        let known = transfer.as_mut().filter(|known| known.id == part.snapshot);
        let received = known.as_ref().map_or(0, |known| known.received);
        let Some(known) = known.filter(|known| known.received == part.offset) else {
            return Err(SnapshotError::Order { found: part.offset, expected: received });
        };
        let (file, path) = (known.file.clone(), copy_file(&self.arriving_folder));
        let written = self.environment.threads.run(move || write_part(&file, &path, &part)).await?;
        known.received += written;
        self.environment.observer.snapshot_received(written);
        Ok(())
    }

    /// Checks the complete snapshot and keeps it for the next start.
    pub(crate) async fn finish(&self) -> Result<(), SnapshotError> {
        let mut transfer = self.transfer.lock().await;
        let (found, expected) = transfer.as_ref().map_or((0, 0), |known| (known.received, known.bytes));
        if found != expected || expected == 0 {
            return Err(SnapshotError::CutShort { found, expected });
        }
        let Some(Transfer { file, .. }) = transfer.take() else { return Ok(()) };
        let (from, to) = (self.arriving_folder.clone(), self.arrived_folder.clone());
        let last = self.environment.threads.run(move || keep(&file, &from, &to)).await?;
        tracing::info!(%last, "snapshot received, the member restarts with it");
        self.has_arrived.send_replace(true);
        Ok(())
    }
}

fn create_file(folder: &Path, bytes: u64) -> Result<File, SnapshotError> {
    remove_folder(folder).map_err(SnapshotError::of_file(folder))?;
    make_folder(folder).map_err(SnapshotError::of_file(folder))?;
    check_space(folder, bytes)?;
    let path = copy_file(folder);
    let mut options = OpenOptions::new();
    options.read(true).write(true).create_new(true).mode(0o600);
    options.open(&path).map_err(SnapshotError::of_file(&path))
}

pub(crate) fn write_part(file: &File, path: &Path, part: &SnapshotPart) -> Result<u64, SnapshotError> {
    let mut plain = Vec::with_capacity(PART_BYTES);
    // One more byte than allowed, to notice a part that is too large.
    let mut decoder = ZlibDecoder::new(&*part.deflated).take(PART_BYTES as u64 + 1);
    let is_whole = decoder.read_to_end(&mut plain).is_ok() && (1..=PART_BYTES).contains(&plain.len());
    if !is_whole || crc32c::crc32c(&plain) != part.checksum {
        return Err(SnapshotError::Damaged(part.offset));
    }
    file.write_all_at(&plain, part.offset).map_err(SnapshotError::of_file(path))?;
    if part.offset > 0 && part.offset.is_multiple_of(SYNC_BYTES) {
        file.sync_data().map_err(SnapshotError::of_file(path))?;
    }
    Ok(plain.len() as u64)
}

fn keep(file: &File, from: &Path, to: &Path) -> Result<LogId, SnapshotError> {
    file.sync_all().map_err(SnapshotError::of_file(from))?;
    let last = accept_copy(from)?;
    sync_folder(from)?;
    remove_folder(to).map_err(SnapshotError::of_file(to))?;
    std::fs::rename(from, to).map_err(SnapshotError::of_file(to))?;
    sync_folder(to.parent().unwrap_or(to))?;
    Ok(last)
}

pub(super) fn sync_folder(folder: &Path) -> Result<(), SnapshotError> {
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(SnapshotError::of_file(folder))
}

/// Whether the member needs no snapshot that ends with this entry: the entry is synced in its log, or was
/// purged there, which means that the store has it.
pub(crate) fn is_held(log: &Log, last: LogId) -> bool {
    if log.purged().is_some_and(|purged| purged.index >= last.index) {
        return true;
    }
    let is_durable = log.durable().is_some_and(|durable| durable.index >= last.index);
    is_durable && log.id_at(last.index).map(from_stored_log_id) == Some(last)
}
