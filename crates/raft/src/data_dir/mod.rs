//! The data directory: its lock, its folders, and the file that identifies its member.
//!
//! ```text
//! LOCK       locked while a process uses the directory; contains the id of that process
//! identity   [version byte][message with checksum], see `identity.rs`
//! members    a copy of the members' addresses and keys, see `member_list.rs`
//! log/       the Raft log
//! store/     the SQLite database
//! arriving/  a snapshot that is being received; renamed to arrived/ once it is complete (`snapshot/receiver.rs`)
//! copying/   a copy of the store that is being made for another member (`snapshot/copy.rs`)
//! ```
//!
//! If the store is damaged, there is also the file `store-fault` (`store_fault.rs`), and the folder `stand-in/` with an
//! empty store, which is open until a copy from another member replaces the damaged one. `program_files.rs` names the
//! files that the program adds.

pub(crate) mod error;
pub(crate) mod identity;
pub(crate) mod member_list;
pub mod program_files;
pub(crate) mod store_fault;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dqlited_log::Disk;
use dqlited_proto::peer;
use dqlited_store::reserve::Reserve;
use dqlited_store::{MemberId, NewChecksums, StoreError, lacks_checksums};

use crate::data_dir::error::DataDirError;
use crate::data_dir::identity::{IDENTITY_FILE_NEW, Identity, KnownMember};
use crate::environment::{DirectoryLock, Disks, IDENTITY_FILE, LOCK_FILE};
use crate::protocol::member::{Boot, Boots, LocalMember};

const LOG_FOLDER: &str = "log";
const STORE_FOLDER: &str = "store";
const ARRIVING_FOLDER: &str = "arriving";
const ARRIVED_FOLDER: &str = "arrived";
const COPYING_FOLDER: &str = "copying";
const STAND_IN_FOLDER: &str = "stand-in";
/// An empty file of this name in the folder of the store lets the member make new checksums for data that has lost them.
pub(crate) const ACCEPT_FILE: &str = "accept-without-checksums";
/// Boots that are kept in the file. If more than this many in a row were not registered, some are left out.
/// All of them fit into the headers of a request, which may have 16 KiB.
const BOOTS_MAX: usize = 256;
/// How much of a large store is read between two log lines about its upgrade.
const BYTES_BETWEEN_LOG_LINES: u64 = 1 << 30;
const FOLDERS: [&str; 2] = [LOG_FOLDER, STORE_FOLDER];
/// Everything that a start creates here. A refused start removes it in this order: if it is killed meanwhile,
/// what remains is a member without entries, never entries without an identity.
const ENTRIES: [&str; 4] = [LOG_FOLDER, STORE_FOLDER, IDENTITY_FILE_NEW, IDENTITY_FILE];

/// Everything that a member ever writes here. None of it may be a symbolic link.
const OWN_NAMES: [&str; 11] = [
    member_list::MEMBERS_FILE,
    LOG_FOLDER,
    STORE_FOLDER,
    IDENTITY_FILE_NEW,
    IDENTITY_FILE,
    Reserve::FILE,
    ARRIVING_FOLDER,
    ARRIVED_FOLDER,
    COPYING_FOLDER,
    STAND_IN_FOLDER,
    store_fault::STORE_FAULT_FILE,
];

/// What a directory may contain that still counts as empty: the lock and the empty folders of an interrupted
/// start, and the folder that mkfs creates.
const IN_EMPTY_DIRECTORY: [&str; 5] = [LOCK_FILE, LOG_FOLDER, STORE_FOLDER, IDENTITY_FILE_NEW, "lost+found"];

/// The identity that a new data directory gets.
#[derive(Clone, Debug)]
pub(crate) struct NewIdentity {
    pub cluster_id: u64,
    pub member_id: MemberId,
    /// `--initial-cluster-token`.
    pub cluster_token: String,
    /// Random number of the directory.
    pub incarnation: String,
    /// Random number of this boot.
    pub nonce: u64,
}

/// A locked data directory. The lock ends with this value.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    identity: Identity,
    lock: Option<DirectoryLock>,
}

impl DataDir {
    /// Locks the directory, creates it if it is missing, and raises its boot number.
    ///
    /// An existing directory keeps its ids and its token, whatever the flags of later starts say. A refused
    /// start leaves nothing new behind.
    pub(crate) fn open(disks: &dyn Disks, path: &Path, new: NewIdentity) -> Result<DataDir, DataDirError> {
        let mut lock = disks.lock(path).map_err(|error| DataDirError::of_lock(error, path))?;
        if let Some(lock) = &mut lock {
            lock.note_missing(&ENTRIES);
        }
        let link = lock.as_ref().and_then(|lock| lock.find_symbolic_link(&OWN_NAMES));
        let identity = match link {
            Some(link) => Err(DataDirError::SymbolicLink(link)),
            None => DataDir::begin_boot(disks, path, new),
        };
        match identity {
            Ok(identity) => {
                if let Some(lock) = &lock {
                    lock.warn_if_open();
                }
                Ok(DataDir { path: path.to_owned(), identity, lock })
            }
            Err(refused) => {
                if let Some(lock) = lock {
                    lock.undo();
                }
                Err(refused)
            }
        }
    }

    /// Reads or creates the identity, and writes it with the next boot number.
    fn begin_boot(disks: &dyn Disks, path: &Path, new: NewIdentity) -> Result<Identity, DataDirError> {
        let files = open_folder(disks, path, path)?;
        let mut identity = match identity::read(&*files, path)? {
            Some(identity) if !identity.is_bootstrapped => {
                Identity { cluster_token: new.cluster_token, ..identity }
            }
            Some(identity) => identity,
            None => {
                for folder in FOLDERS {
                    refuse_leftovers(disks, path, folder)?;
                }
                refuse_foreign(&*files, path)?;
                Identity {
                    incarnation: new.incarnation,
                    cluster_id: new.cluster_id,
                    member_id: new.member_id.0,
                    cluster_token: new.cluster_token,
                    ..Identity::default()
                }
            }
        };
        for folder in FOLDERS {
            open_folder(disks, &path.join(folder), path)?;
        }
        let store = path.join(STORE_FOLDER);
        if identity.has_checksums && lacks_checksums(&store) {
            // Only an operator can know whether the data is sound.
            identity.has_checksums = std::fs::remove_file(store.join(ACCEPT_FILE)).is_err();
        }
        // The checksums are complete before earlier versions refuse the directory, and are put in place afterwards.
        let checksums = match store_fault::read(path) {
            None if !identity.has_checksums => prepare_checksums(&*files, path)?,
            _ => None,
        };
        identity.boot += 1;
        if identity.boots.len() == BOOTS_MAX {
            // The first one identifies a copy, however often that is started. The last ones may be registered
            // without this directory knowing it.
            identity.boots.remove(BOOTS_MAX / 2);
        }
        identity.boots.push(peer::Boot { number: identity.boot, nonce: new.nonce });
        match identity::write(&*files, path, &identity) {
            // The disk has filled up while the member was down. This is what its reserve is for.
            Err(DataDirError::Io { source, .. })
                if source.kind() == io::ErrorKind::StorageFull && files.remove(Reserve::FILE).is_ok() =>
            {
                tracing::warn!(data_dir = %path.display(), "disk full, removed the reserve to start");
                identity::write(&*files, path, &identity)?;
            }
            written => written?,
        }
        if let Some(checksums) = checksums {
            let folder = path.join(STORE_FOLDER);
            checksums.install().map_err(|error| DataDirError::Checksums { folder, error })?;
            tracing::warn!(
                data_dir = %path.display(),
                "the store had no checksums, as after an upgrade: this start has made them. \
                 Damage from before cannot be found"
            );
        }
        Ok(identity)
    }

    fn write(&self, disks: &dyn Disks, identity: &Identity) -> Result<(), DataDirError> {
        identity::write(&*open_folder(disks, &self.path, &self.path)?, &self.path, identity)
    }

    /// Whether the member has ever written a log entry or joined a cluster.
    pub(crate) fn is_bootstrapped(&self) -> bool {
        self.identity.is_bootstrapped
    }

    /// Whether the member's log has ever held entries that the cluster may rely on.
    pub(crate) fn has_had_log(&self) -> bool {
        self.identity.has_had_log
    }

    /// Records that the log holds entries. This must happen before the boot is registered, since the cluster
    /// gives the member a vote only afterwards.
    pub(crate) fn record_log(&self, disks: &dyn Disks) -> Result<(), DataDirError> {
        if self.identity.has_had_log {
            return Ok(());
        }
        self.write(disks, &Identity { has_had_log: true, ..self.identity.clone() })
    }

    /// Records that the present boot is registered. The log of this directory shows it, so earlier boots are
    /// not needed any more.
    pub(crate) fn record_registration(&self, disks: &dyn Disks) -> Result<(), DataDirError> {
        let boots = self.identity.boots.last().cloned().into_iter().collect();
        self.write(
            disks,
            &Identity { has_had_log: true, has_checksums: true, boots, ..self.identity.clone() },
        )
    }

    /// Whether the checksums of the store have disappeared since an earlier start.
    pub(crate) fn has_lost_checksums(&self) -> bool {
        self.identity.has_checksums && lacks_checksums(&self.store_folder())
    }

    /// Sets the ids. Allowed as long as nothing was written: then a start may name other founders than the
    /// one before.
    pub(crate) fn set_ids(
        &mut self,
        disks: &dyn Disks,
        cluster_id: u64,
        member_id: MemberId,
    ) -> Result<(), DataDirError> {
        if (self.identity.cluster_id, self.identity.member_id) == (cluster_id, member_id.0) {
            return Ok(());
        }
        (self.identity.cluster_id, self.identity.member_id) = (cluster_id, member_id.0);
        self.write(disks, &self.identity)
    }

    /// Records that the member has joined a running cluster, under this id and with these other members.
    pub(crate) fn record_join(
        &mut self,
        disks: &dyn Disks,
        cluster_id: u64,
        cluster_token: String,
        member_id: MemberId,
        members: Vec<KnownMember>,
    ) -> Result<(), DataDirError> {
        (self.identity.cluster_id, self.identity.member_id) = (cluster_id, member_id.0);
        // Members of earlier versions do not tell it.
        if !cluster_token.is_empty() {
            self.identity.cluster_token = cluster_token;
        }
        self.identity.joined = members;
        self.record_bootstrap(disks, Vec::new())
    }

    /// Records that the member has written its first log entry together with these founders, or has joined
    /// others.
    pub(crate) fn record_bootstrap(
        &mut self,
        disks: &dyn Disks,
        founders: Vec<KnownMember>,
    ) -> Result<(), DataDirError> {
        self.identity.is_bootstrapped = true;
        self.identity.founders = founders;
        // A founder writes its first entry itself.
        self.identity.has_had_log |= self.identity.joined.is_empty();
        self.write(disks, &self.identity)
    }

    /// The members of the cluster when this member joined it. Empty for a founder.
    pub(crate) fn joined(&self) -> &[KnownMember] {
        &self.identity.joined
    }

    /// The founders of the cluster. Empty if the member has joined later.
    pub(crate) fn founders(&self) -> &[KnownMember] {
        &self.identity.founders
    }

    /// Removes what this start has created, because its contents were refused. Log and store must be closed.
    pub(crate) fn undo(self) {
        if let Some(lock) = self.lock {
            lock.undo();
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn member_id(&self) -> MemberId {
        MemberId(self.identity.member_id)
    }

    pub(crate) fn cluster_id(&self) -> u64 {
        self.identity.cluster_id
    }

    /// `--initial-cluster-token` of the cluster's bootstrap.
    pub(crate) fn cluster_token(&self) -> &str {
        &self.identity.cluster_token
    }

    /// The number of the present boot, counted from 1.
    pub(crate) fn boot(&self) -> u64 {
        self.identity.boot
    }

    /// The present boot, and earlier ones that may be registered.
    pub(crate) fn boots(&self) -> Boots {
        let mut earlier: Vec<Boot> = self.identity.boots.iter().cloned().map(Boot::from).collect();
        Boots { present: earlier.pop().unwrap_or_default(), earlier }
    }

    /// The identity of this member towards the others.
    pub(crate) fn local_member(&self) -> LocalMember {
        LocalMember {
            cluster_id: self.cluster_id(),
            id: self.member_id(),
            incarnation: self.incarnation().to_string(),
            boots: self.boots(),
        }
    }

    /// The random number of the directory.
    pub(crate) fn incarnation(&self) -> &str {
        &self.identity.incarnation
    }

    /// The folder of the Raft log.
    pub(crate) fn log_folder(&self) -> PathBuf {
        self.path.join(LOG_FOLDER)
    }

    /// The folder of the database.
    pub(crate) fn store_folder(&self) -> PathBuf {
        self.path.join(STORE_FOLDER)
    }

    /// The folder of a snapshot that is being received.
    pub(crate) fn arriving_folder(&self) -> PathBuf {
        self.path.join(ARRIVING_FOLDER)
    }

    /// The folder of a complete snapshot that the next start installs.
    pub(crate) fn arrived_folder(&self) -> PathBuf {
        self.path.join(ARRIVED_FOLDER)
    }

    /// The folder of the empty store that is open while the member's own one is being replaced.
    pub(crate) fn stand_in_folder(&self) -> PathBuf {
        self.path.join(STAND_IN_FOLDER)
    }

    /// The folder in which the store is copied for another member.
    pub(crate) fn copying_folder(&self) -> PathBuf {
        self.path.join(COPYING_FOLDER)
    }
}

fn open_folder(disks: &dyn Disks, path: &Path, data_dir: &Path) -> Result<Arc<dyn Disk>, DataDirError> {
    disks.folder(path).map_err(|source| DataDirError::of_folder(path, source, data_dir))
}

/// Refuses a directory without an identity that contains anything but what a new member has.
fn refuse_foreign(files: &dyn Disk, data_dir: &Path) -> Result<(), DataDirError> {
    let fault = |source| DataDirError::of_file(data_dir, "list it", source, data_dir);
    let names = files.list().map_err(fault)?;
    match names
        .into_iter()
        .find(|name| !IN_EMPTY_DIRECTORY.contains(&name.as_str()) && !program_files::contains(name))
    {
        None => Ok(()),
        Some(found) => Err(DataDirError::Foreign { path: data_dir.to_owned(), found }),
    }
}

/// Computes the checksums of a store that an earlier version has written.
fn prepare_checksums(files: &dyn Disk, data_dir: &Path) -> Result<Option<NewChecksums>, DataDirError> {
    let folder = data_dir.join(STORE_FOLDER);
    let mut logged_bytes = 0;
    let mut log = |done_bytes, total_bytes| {
        if done_bytes >= logged_bytes + BYTES_BETWEEN_LOG_LINES {
            logged_bytes = done_bytes;
            tracing::info!(done_bytes, total_bytes, "computing the checksums of the store");
        }
    };
    let mut prepared = dqlited_store::prepare_checksums(&folder, &mut log);
    if matches!(prepared, Err(StoreError::ChecksumSpace(_) | StoreError::Full))
        && files.remove(Reserve::FILE).is_ok()
    {
        tracing::warn!(data_dir = %data_dir.display(), "disk full, removed the reserve to start");
        prepared = dqlited_store::prepare_checksums(&folder, &mut log);
    }
    prepared.map_err(|error| DataDirError::Checksums { folder, error })
}

/// Refuses a directory without an identity whose log or store has files.
fn refuse_leftovers(disks: &dyn Disks, data_dir: &Path, folder: &str) -> Result<(), DataDirError> {
    let path = data_dir.join(folder);
    let found = open_folder(disks, &path, data_dir)?
        .list()
        .map_err(|source| DataDirError::of_file(&path, "list it", source, data_dir))?;
    if found.is_empty() {
        return Ok(());
    }
    Err(DataDirError::Damaged {
        path: data_dir.to_owned(),
        detail: format!(
            "has files in {folder}/ but no {IDENTITY_FILE} file; put that file back from a backup of the directory, or give an \
             empty one"
        ),
    })
}
