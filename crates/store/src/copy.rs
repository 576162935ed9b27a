//! Consistent copies of the whole store, for a member that is too far behind to catch up from the log.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rusqlite::{Connection, OpenFlags};

use crate::checksums;
use crate::checksums::create::compute;
use crate::checksums::database::Database;
use crate::checksums::open::{create_copy, side_path};
use crate::disk::check_space;
use crate::error::StoreError;
use crate::ids::LogId;
use crate::meta::ViewPoint;
use crate::planted::{Planted, PlantedBug};
use crate::reader::database_size;
use crate::schema::{check_format, database_path, open_other};
use crate::sql::failed;

/// SQLite's page cache while copying, in bytes.
const CACHE_BYTES: usize = 8 << 20;

/// A copy of a store, and the checksums of its pages. They are needed as long as the copy is read.
#[derive(Debug)]
pub struct StoreCopy {
    /// The last entry applied to the copy.
    pub last: LogId,
    checks: Arc<Database>,
}

impl StoreCopy {
    /// Checks a part of the copy's file that was read at `offset`. Parts must consist of whole pages.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] if a page differs from what was written.
    pub fn check(&self, offset: u64, part: &[u8]) -> Result<(), StoreError> {
        self.checks.check_part(offset, part).map_err(StoreError::Damaged)
    }
}

/// Copies the store in `folder` into `target_folder`; see [`crate::store::Store::copy_to`].
pub(crate) fn copy(folder: &Path, target_folder: &Path, planted: Planted) -> Result<StoreCopy, StoreError> {
    let target = database_path(target_folder);
    let Some(name) = target.to_str() else {
        let source = io::Error::new(io::ErrorKind::InvalidInput, "SQLite copies only to a path in UTF-8");
        return Err(StoreError::Folder { path: target, source });
    };
    let source = open_other(folder, CACHE_BYTES)?;
    check_space(target_folder, database_size(&source)?.in_use_bytes as u64)?;
    let page_bytes = source
        .query_row("PRAGMA page_size", [], |row| row.get::<_, u32>(0))
        .map_err(failed("read the page size"))?;
    let checks = create_copy(&target, page_bytes as usize)
        .map_err(|source| StoreError::Folder { path: target.clone(), source })?;
    // The copy does not outlive the process, and a sync of all of it would delay those of the log.
    source.execute_batch("PRAGMA synchronous=OFF").map_err(failed("configure a connection"))?;
    let copied = source.execute("VACUUM INTO ?1", [name]);
    source.execute_batch("PRAGMA synchronous=NORMAL").map_err(failed("configure a connection"))?;
    copied.map_err(failed("copy the database"))?;
    if planted.has(PlantedBug::CopyLacksLastRevision) {
        remove_last_revision(target_folder)?;
    }
    let last = last_entry(&open_copy(target_folder)?, &target)?;
    Ok(StoreCopy { last, checks })
}

/// The planted bug M42.
fn remove_last_revision(copy: &Path) -> Result<(), StoreError> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let removal = "PRAGMA journal_mode=OFF;
         DELETE FROM current WHERE id >> 22 = (SELECT max(id) >> 22 FROM history);
         DELETE FROM history WHERE id >> 22 = (SELECT max(id) >> 22 FROM history);";
    checksums::open::open(copy, flags)?.execute_batch(removal).map_err(failed("remove the last revision"))
}

/// The database file of a copy in `folder`.
pub fn copy_file(folder: &Path) -> PathBuf {
    database_path(folder)
}

/// Checks that the copy in `folder` is intact and that this version can read its format. Returns the last
/// entry applied to it. If the copy has checksums, it was checked before, and each page is checked when it is read.
///
/// # Errors
/// [`StoreError::Corrupt`], [`StoreError::Damaged`], [`StoreError::Format`], and SQLite's errors.
pub fn check_copy(folder: &Path) -> Result<LogId, StoreError> {
    let connection = open_copy(folder)?;
    let path = database_path(folder);
    check_format(&connection, &path)?;
    if !side_path(folder).exists() {
        check_integrity(&connection, &path)?;
    }
    last_entry(&connection, &path)
}

/// Checks a copy that was received from another member, as [`check_copy`] does, and saves the checksums of its
/// pages. The copy can then become a store.
///
/// # Errors
/// As for [`check_copy`], and [`StoreError::ChecksumSpace`].
pub fn accept_copy(folder: &Path) -> Result<LogId, StoreError> {
    let last = check_copy(folder)?;
    compute(folder, &mut |_, _| ())?.install()?;
    Ok(last)
}

/// The last entry applied to the store in `folder`; `None` if there is no store, or if it cannot be read.
pub fn last_applied(folder: &Path) -> Option<LogId> {
    ViewPoint::load(&open_other(folder, CACHE_BYTES).ok()?).ok()?.applied
}

fn open_copy(folder: &Path) -> Result<Connection, StoreError> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    checksums::open::open(folder, flags)
}

fn last_entry(connection: &Connection, path: &Path) -> Result<LogId, StoreError> {
    ViewPoint::load(connection)?.applied.ok_or_else(|| StoreError::Corrupt {
        path: path.to_path_buf(),
        detail: "the copy holds no entry".to_string(),
    })
}

/// Has SQLite check all pages, without comparing indexes with their tables.
fn check_integrity(connection: &Connection, path: &Path) -> Result<(), StoreError> {
    let found = connection
        .query_row("PRAGMA quick_check(1)", [], |row| row.get::<_, String>(0))
        .map_err(failed("check the database"))?;
    if found == "ok" { Ok(()) } else { Err(StoreError::Corrupt { path: path.to_owned(), detail: found }) }
}
