//! Writes small files that only their owner can read, so that a crash leaves either the old or the new contents.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;

use dqlited_raft::program_files::NEW_SUFFIX;

use crate::failure::Failure;

/// Writes a file and its missing folders, unless it has these contents. A file that is replaced keeps its owner and mode.
pub fn write(path: &Path, contents: &str) -> Result<(), Failure> {
    if fs::read(path).is_ok_and(|found| found == contents.as_bytes()) {
        return Ok(());
    }
    replace(path, contents).map_err(|error| Failure::new(format!("cannot write {}: {error}", path.display())))
}

/// Reads a file. `None` if it does not exist.
pub fn read(path: &Path) -> Result<Option<String>, Failure> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        // A folder that cannot be used is reported by those who need it.
        Err(_) if !path.exists() => Ok(None),
        Err(error) => Err(Failure::new(format!("cannot read {}: {error}", path.display()))),
    }
}

fn replace(path: &Path, contents: &str) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let folder = path.parent().ok_or(io::ErrorKind::IsADirectory)?;
    if !folder.exists() {
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        File::open(folder.join(".."))?.sync_all()?;
    }
    let mut new = path.clone().into_os_string();
    new.push(NEW_SUFFIX);
    // Left by an interrupted call. If it cannot be removed, the next line fails.
    let _ = fs::remove_file(&new);
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&new)?;
    if let Ok(old) = fs::metadata(&path) {
        fchown(&file, Some(old.uid()), Some(old.gid()))?;
        file.set_permissions(old.permissions())?;
    }
    file.write_all(contents.as_bytes())?;
    file.sync_all()?;
    fs::rename(&new, &path)?;
    File::open(folder)?.sync_all()
}
