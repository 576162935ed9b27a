//! The folder for all temporary files of the runner, which is removed even after SIGKILL.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

use anyhow::{Context, Result, anyhow};

/// Waits for the end of its input, then removes a folder. A dying member may still create a file, so it tries again.
const REMOVE: &str =
    r#"trap '' HUP INT TERM; read -r line; for try in 1 2 3 4 5; do rm -rf -- "$1" && break; sleep 1; done"#;

/// The process that removes the folder. The kernel closes its input when the runner ends, for whatever reason.
static REMOVER: OnceLock<Child> = OnceLock::new();

/// Creates the folder once, and makes `tempfile` use it. The calling thread must be outside the namespaces of a run,
/// which the remover would keep alive.
///
/// # Errors
/// If the folder cannot be created, or there is no shell.
pub fn prepare() -> Result<()> {
    if REMOVER.get().is_some() {
        return Ok(());
    }
    let folder = tempfile::TempDir::with_prefix("jepsen-").context("create a temporary folder")?;
    let remover = Command::new("sh")
        .args(["-c", REMOVE, "sh"])
        .arg(folder.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        // Signals to the runner's process group must not reach it.
        .process_group(0)
        .spawn()
        .context("run sh")?;
    REMOVER.get_or_init(|| remover);
    tempfile::env::override_temp_dir(&folder.keep())
        .map_err(|other| anyhow!("temporary files already go to {}", other.display()))
}
