//! Restarts the program inside its process, with the same settings, so that a supervisor
//! sees no exit.

use std::env;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use crate::failure::Failure;

/// The running program, even if its file was replaced or deleted.
const ITSELF: &str = "/proc/self/exe";

/// Returns only if the operating system refuses. The restart closes all files, sockets and locks of this
/// process.
pub fn restart(arguments: Vec<String>) -> Failure {
    let called = env::args_os().next();
    let program = env::current_exe().ok().filter(|program| program.exists());
    let mut command = Command::new(program.unwrap_or_else(|| PathBuf::from(ITSELF)));
    if let Some(called) = called {
        command.arg0(called);
    }
    let error = command.args(arguments).exec();
    Failure::new(format!("cannot restart this member to replace its store: {error}"))
        .hint("start it again, it continues from there")
}
