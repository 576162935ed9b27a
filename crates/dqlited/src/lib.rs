//! The `dqlited` program: command line, settings, TLS and logs. Runs a member, or manages the cluster of a
//! running one.

mod admin;
mod allocator;
mod bus_error;
mod cli;
mod clock;
mod config;
mod dev;
#[cfg(test)]
mod documents;
mod failure;
mod file;
mod flags;
mod frame;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod join;
mod manage;
mod names;
mod nearest;
mod open_files;
mod output;
mod private_file;
mod remembered;
mod settings;
mod start;
mod status;
mod telemetry;
mod tls;
mod unix_socket;
mod urls;
mod values;
mod version;

use std::io::Write;
use std::process::ExitCode;

use crate::cli::Call;
use crate::failure::Failure;
use crate::output::print;

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    allocator::return_large_buffers();
    abort_on_panic();
    match run(std::env::args().skip(1).collect()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            let _ = writeln!(std::io::stderr(), "{failure}");
            failure.exit_code()
        }
    }
}

fn run(arguments: Vec<String>) -> Result<(), Failure> {
    match cli::parse(arguments)? {
        Call::Start(options) => start::run(&options),
        Call::Join(options) => join::run(&options),
        Call::Manage(target, request) => runtime()?.block_on(manage::run(&target, request)),
        Call::ClientCertificate { target, name, folder } => {
            runtime()?.block_on(manage::client_certificate(&target, &name, &folder))
        }
        Call::Status(options) => runtime()?.block_on(status::run(&options)),
        Call::Dev(topology) => {
            let runtime = runtime()?;
            let ended = runtime.block_on(dev::run(topology));
            // A thread that waits for the next line at the prompt cannot be stopped.
            runtime.shutdown_background();
            ended
        }
        Call::Version => print(&version::text()),
        Call::Print(text) => print(&text),
    }
}

/// The async runtime.
fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::new(format!("cannot start threads: {error}")))
}

/// Makes a panic in any thread end the process. A member that continues without one of its threads would
/// serve stale reads.
fn abort_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        std::process::abort();
    }));
}
