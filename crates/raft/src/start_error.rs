//! Why a member cannot start. Each message names the thing, the fault, and what to do.

use std::io;
use std::path::PathBuf;

use dqlited_log::LogError;
use dqlited_store::{Damage, DamagedPart, StoreError};

use crate::consensus::raft::ConsensusError;
use crate::data_dir::error::DataDirError;
use crate::membership::address_change::MoveRefused;
use crate::membership::bootstrap::BootstrapError;
use crate::membership::join::JoinError;
use crate::membership::known_members::KnownMembersError;
use crate::proposal::outcome::ProposeError;
use crate::snapshot::receiver::SnapshotError;

/// Why a member cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The store cannot be opened.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The database is damaged, or its disk fails.
    #[error("the store in {} cannot be opened: {error}; {}", folder.display(), remedy(error))]
    DamagedStore {
        /// The folder of the store.
        folder: PathBuf,
        /// The error of the store.
        error: StoreError,
    },
    /// The Raft log cannot be opened.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The folder of the Raft log cannot be opened.
    #[error("folder of the log: {0}")]
    LogFolder(io::Error),
    /// The entries between the store and the log are missing.
    #[error(
        "the store in {} needs entry {needed} next, the log begins at entry {first}: the entries between them were \
         purged, since the store had held them durably; do not start this member on it, put its store back or restore \
         the data directory from a backup", store.display()
    )]
    Hole {
        /// The folder of the store.
        store: PathBuf,
        /// The first entry that the store lacks; 0 if it is empty.
        needed: u64,
        /// The first entry that the log has.
        first: u64,
    },
    /// The log lacks entries that the store has applied.
    #[error(
        "the log ends at entry {last}, the store already holds entry {applied}: the log has lost durable entries; \
         do not start this member on it, restore the data directory from a backup, or, if there are other members, remove \
         this one and add it again"
    )]
    LogBehind {
        /// The last entry of the log.
        last: u64,
        /// The last entry of the store.
        applied: u64,
    },
    /// The membership in the store is damaged, or a newer version has written it.
    #[error("membership in the store: {0}")]
    Membership(String),
    /// A received snapshot cannot be installed.
    #[error("cannot install the received snapshot: {0}")]
    Snapshot(#[from] SnapshotError),
    /// The next start continues: with a snapshot that has arrived, because the member lagged too much for the log,
    /// or by replacing a damaged store.
    #[error("start this member again, it continues from there")]
    MustRestart,
    /// The member cannot found the cluster.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// The member cannot join the cluster.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The cluster refuses the member's new address.
    #[error(transparent)]
    Move(#[from] MoveRefused),
    /// The member was removed, or its records cannot be read.
    #[error(transparent)]
    KnownMembers(#[from] KnownMembersError),
    /// The cluster has other members, but this start has no peer listener.
    #[error(
        "the data directory belongs to a cluster of {0} members, but this start has no peer listener: give \
         --listen-peer-urls or --address, and the other flags of the first start"
    )]
    NotAlone(usize),
    /// openraft cannot start.
    #[error(transparent)]
    Consensus(#[from] ConsensusError),
    /// The first entry was not applied.
    #[error("the first entry of this start was not applied: {0}")]
    FirstEntry(ProposeError),
    /// The member has failed during the start.
    #[error("{0}")]
    Failed(String),
}

/// What to do about a fault of the store.
pub(crate) fn remedy(error: &StoreError) -> &'static str {
    match error {
        StoreError::Damaged(Damage { part: DamagedPart::Frame(_), .. }) => {
            "start the member again: it then takes these changes from its log"
        }
        StoreError::Corrupt { .. } | StoreError::Damaged(_) => "restore the data directory from a backup",
        _ => "check its disk before this member is started again",
    }
}
