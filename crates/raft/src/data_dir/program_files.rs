//! The files that the program keeps in the data directory beside the member's data, and its access before a join.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::data_dir::error::DataDirError;
use crate::data_dir::{FOLDERS, OWN_NAMES, identity, open_folder, refuse_foreign, refuse_leftovers};
use crate::environment::{DirectoryLock, Disks, IDENTITY_FILE, SystemDisks};

/// The Unix socket on which the running member takes commands.
pub const ADMIN_SOCKET: &str = "dqlited.sock";
/// The settings that the next start uses without being told.
pub const SETTINGS_FILE: &str = "settings.toml";
/// The member's key and certificates, if the cluster has its own CA.
pub const TLS_FOLDER: &str = "tls";
/// Follows the name of a file while its next version is written.
pub const NEW_SUFFIX: &str = ".new";

/// Whether a name belongs to one of these files. A directory that has nothing else counts as empty.
pub(super) fn contains(name: &str) -> bool {
    [ADMIN_SOCKET, SETTINGS_FILE, TLS_FOLDER].contains(&name.trim_end_matches(NEW_SUFFIX))
}

/// A locked data directory on which no member runs.
#[derive(Debug)]
pub struct IdleDataDir {
    path: PathBuf,
    _lock: Option<DirectoryLock>,
}

impl IdleDataDir {
    /// Locks a data directory, and creates it if it is missing.
    ///
    /// # Errors
    /// If it is in use, or contains files that no readable identity accounts for.
    pub fn lock(path: &Path) -> Result<IdleDataDir, DataDirError> {
        if path.exists() {
            let files = open_folder(&SystemDisks, path, path)?;
            if identity::read(&*files, path)?.is_none() {
                refuse_foreign(&*files, path)?;
                let mut folders = FOLDERS.into_iter().filter(|folder| path.join(folder).exists());
                folders.try_for_each(|folder| refuse_leftovers(&SystemDisks, path, folder))?;
            }
        }
        let lock = SystemDisks.lock(path).map_err(|error| DataDirError::of_lock(error, path))?;
        Ok(IdleDataDir { path: path.to_owned(), _lock: lock })
    }

    /// Deletes the log, the store and the identity of a member whose join has failed.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn discard_member(&self) -> Result<(), DataDirError> {
        // The identity goes last, so that an interrupted call can be repeated.
        for name in OWN_NAMES.into_iter().filter(|name| *name != IDENTITY_FILE).chain([IDENTITY_FILE]) {
            let path = self.path.join(name);
            match if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) } {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(DataDirError::of_file(&path, "remove it", error, &self.path));
                }
                _ => {}
            }
        }
        Ok(())
    }
}
