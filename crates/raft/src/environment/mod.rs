//! What a simulation replaces, so that it runs this very code: clock, random numbers, disks, network,
//! threads, and the observer of durations.
//!
//! Three things are not replaced:
//! - tokio's timers and scheduler. A runtime with one thread and paused time runs tasks in a fixed order, and
//!   advances time only when no task can run. The [`Clock`] must then return tokio's time.
//! - SQLite's files, since SQLite calls the operating system itself. The store's folder is a real one. The
//!   observer sees each checkpoint ([`Observer::checkpointed`]), so that a simulated crash can restore the
//!   folder to that state.
//! - openraft's random numbers. They only set the length of openraft's own timeouts, which are off
//!   (`election/timing.rs`).

pub(crate) mod context;
mod disks;
pub(crate) mod failure;
mod network;
pub(crate) mod store_damage;
pub(crate) mod worker;

use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlited_store::{Checkpoint, MemberId};

pub use crate::protocol::member::PeerAddress;
pub use disks::{DirectoryLock, Disks, LockError, NewFolders, SystemDisks};
pub(crate) use disks::{IDENTITY_FILE, LOCK_FILE};
pub use network::{AcceptedPeer, NoPeers, PeerCertificate, PeerError, PeerNetwork, PeerPlace, PeerStream};

/// The clock. Waiting uses tokio's timers: if those are paused, the clock must return the same time
/// (`tokio::time::Instant::now().into_std()`).
pub trait Clock: Send + Sync + 'static {
    /// The current time.
    fn now(&self) -> Instant;
}

/// The machine's monotonic clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Instant {
        Instant::now()
    }
}

/// The source of random numbers.
pub trait Random: Send + Sync + 'static {
    /// The next random number.
    fn next(&self) -> u64;
}

/// The kernel's generator.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemRandom;

impl Random for SystemRandom {
    fn next(&self) -> u64 {
        // A system call, since /dev/urandom needs a file descriptor and there may be none left.
        getrandom::u64().expect("Linux has a random generator")
    }
}

/// How the log writer, the apply loop, the checkpointer and the readers run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Threads {
    /// Each has a thread of its own.
    #[default]
    Own,
    /// In the async runtime, one turn after another, without any thread. Disk calls then block the runtime.
    Inline,
}

impl Threads {
    /// Runs work that may block on the disk, outside of the async threads if there are others.
    pub(crate) async fn run<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> T {
        if self == Threads::Inline {
            return work();
        }
        match tokio::task::spawn_blocking(work).await {
            Ok(answer) => answer,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down, and drops the caller as well.
            Err(_cancelled) => std::future::pending().await,
        }
    }
}

/// Observes how long operations took. It is called on the threads that run them and must not block.
pub trait Observer: Send + Sync + 'static {
    /// The log was written and synced.
    fn log_synced(&self, _operations: usize, _took: Duration) {}
    /// SQLite has committed a transaction.
    fn store_committed(&self, _took: Duration) {}
    /// A batch of entries was executed.
    fn batch_applied(&self, _entries: usize, _took: Duration) {}
    /// A slice of a compaction has deleted records. Entries wait while it runs.
    fn compaction_slice(&self, _deleted: usize, _took: Duration) {}
    /// A compaction has deleted its last record. `took` counts from the execution of its entry.
    fn compacted(&self, _took: Duration) {}
    /// A checkpoint of SQLite's WAL has run, possibly a partial one. Called before anything acts on it. With
    /// [`Threads::Inline`], the store's folder then holds exactly what is synced: SQLite syncs the WAL before
    /// it copies it, and nothing else changes the database file.
    fn checkpointed(&self, _checkpoint: &Checkpoint, _took: Duration) {}
    /// Bytes of a snapshot were read to be sent to another member.
    fn snapshot_sent(&self, _bytes: u64) {}
    /// Bytes of a snapshot have arrived from a leader.
    fn snapshot_received(&self, _bytes: u64) {}
    /// Another member has answered a probe.
    fn peer_probed(&self, _member: MemberId, _round_trip: Duration) {}
}

/// Ignores all durations.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoObserver;

impl Observer for NoObserver {}

/// Everything that a simulation replaces.
#[derive(Clone)]
pub struct Environment {
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Random numbers.
    pub random: Arc<dyn Random>,
    /// The disk of the log and of the data directory's own file.
    pub disks: Arc<dyn Disks>,
    /// The network between members.
    pub network: Arc<dyn PeerNetwork>,
    /// How blocking workers run.
    pub threads: Threads,
    /// Observes durations.
    pub observer: Arc<dyn Observer>,
    /// Planted bugs that a test has switched on.
    #[cfg(feature = "planted-bugs")]
    pub bugs: Vec<crate::planted::Bug>,
}

impl Default for Environment {
    fn default() -> Self {
        Environment {
            clock: Arc::new(SystemClock),
            random: Arc::new(SystemRandom),
            disks: Arc::new(SystemDisks),
            network: Arc::new(NoPeers),
            threads: Threads::Own,
            observer: Arc::new(NoObserver),
            #[cfg(feature = "planted-bugs")]
            bugs: Vec::new(),
        }
    }
}

impl Environment {
    /// Whether a planted bug is on. Without the feature, none is.
    #[cfg(feature = "planted-bugs")]
    pub(crate) fn has(&self, bug: crate::planted::Bug) -> bool {
        self.bugs.contains(&bug)
    }

    /// Whether a planted bug is on. Without the feature, none is.
    #[cfg(not(feature = "planted-bugs"))]
    pub(crate) fn has(&self, _bug: crate::planted::Bug) -> bool {
        false
    }
}
