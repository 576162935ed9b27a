//! The file that `dqlited join` leaves until the member's first start is complete: the members to ask for admission.

use std::path::{Path, PathBuf};

use dqlited_raft::program_files::TLS_FOLDER;

use crate::failure::Failure;
use crate::private_file;

/// The first line. One peer URL follows on each further line.
const HEADER: &str = "dqlited pending join, version 1\n";

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join(TLS_FOLDER).join("pending-join")
}

/// The peer URLs, if a join is pending.
pub fn read(data_dir: &Path) -> Result<Option<Vec<String>>, Failure> {
    let Some(text) = private_file::read(&path(data_dir))? else { return Ok(None) };
    let urls = text.strip_prefix(HEADER).ok_or_else(|| {
        Failure::new(format!("{}: damaged, or of a newer version", path(data_dir).display()))
            .hint("join again with an empty data directory")
    })?;
    Ok(Some(urls.lines().map(str::to_string).collect()))
}

/// Records a pending join.
pub fn write(data_dir: &Path, peer_urls: &[String]) -> Result<(), Failure> {
    private_file::write(&path(data_dir), &format!("{HEADER}{}\n", peer_urls.join("\n")))
}

/// The join is complete.
pub fn remove(data_dir: &Path) {
    // If the file stays, nothing is lost: a member that was admitted does not ask again.
    let _ = std::fs::remove_file(path(data_dir));
}
