//! Gives a member a wall clock of its own, with libfaketime.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// Where Debian's package has the library, for each kind of processor.
const LIBRARIES: &str = "/usr/lib";
const LIBRARY: &str = "faketime/libfaketimeMT.so.1";

/// The file with the offset of a member's clock.
fn offset_file(folder: &Path) -> PathBuf {
    folder.join("clock")
}

/// The variables with which a member gets a clock of its own. Its files are in this folder.
///
/// # Errors
/// If libfaketime is not installed.
pub fn environment(folder: &Path) -> Result<Vec<(String, String)>> {
    let places = std::fs::read_dir(LIBRARIES)?.flatten().map(|place| place.path().join(LIBRARY));
    let library =
        places.into_iter().find(|path| path.exists()).context("libfaketime is missing (Debian: faketime)")?;
    let file = offset_file(folder);
    set_offset(folder, 0)?;
    let variable = |name: &str, value: &Path| (name.to_string(), value.display().to_string());
    Ok(vec![
        variable("LD_PRELOAD", &library),
        variable("FAKETIME_TIMESTAMP_FILE", &file),
        // The file is read at each call.
        variable("FAKETIME_NO_CACHE", Path::new("1")),
        // Intervals are measured with the monotonic clock, which never jumps.
        variable("FAKETIME_DONT_FAKE_MONOTONIC", Path::new("1")),
    ])
}

/// Sets how many seconds the clock is ahead. The file is replaced in one step, because the member may be reading it.
///
/// # Errors
/// Those of the disk.
pub fn set_offset(folder: &Path, seconds: i64) -> Result<()> {
    let next = folder.join("clock.new");
    std::fs::write(&next, format!("{seconds:+}"))?;
    Ok(std::fs::rename(next, offset_file(folder))?)
}
