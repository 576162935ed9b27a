//! One member of the cluster: openraft together with the log, the store and the other members.
//!
//! The folders are listed in `docs/ARCHITECTURE.md`. Each one uses only folders below it in that list.

mod apply;
mod consensus;
mod data_dir;
mod election;
pub mod environment;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod membership;
mod node;
mod node_members;
mod open;
mod options;
mod peer_service;
mod planted;
mod proposal;
mod protocol;
mod read;
mod register;
mod snapshot;
mod start;
mod start_error;
pub mod status;
mod stop;
#[cfg(test)]
mod tests;
mod transport;

pub use apply::listener::ApplyListener;
pub use data_dir::error::DataDirError;
pub use data_dir::identity::is_initialised;
pub use data_dir::program_files;
/// The id of a member.
pub use dqlited_store::MemberId;
pub use election::leader_query::LeaderQueryHandler;
pub use election::transfer::TransferError;
pub use environment::Environment;
pub use membership::address_change::MoveRefused;
pub use membership::bootstrap::BootstrapError;
pub use membership::check_change::{MemberChange, Objection};
pub use membership::contacts::Contact;
pub use membership::join::JoinError;
pub use membership::overview::MemberOverview;
pub use membership::roles::critical_sites;
pub use membership::sites::Site;
pub use node::Node;
pub use options::{InitialMember, Limits, NodeOptions, Timing};
#[cfg(feature = "planted-bugs")]
pub use planted::{Bug, NAMED_BUGS};
pub use proposal::outcome::{AnswerRoom, ProposeError, Proposed, WriteTimes};
pub use protocol::ids::{added_member_id, cluster_id, member_id};
pub use read::error::ReadFailure;
pub use read::hash::{MemberHash, StoreCheck};
pub use read::permits::{ReadPermit, ReadPermits};
pub use read::reads::{Barrier, ReadTimes, Timed};
pub use snapshot::receiver::SnapshotError;
pub use start::Starting;
pub use start_error::StartError;
pub use status::{LeaderState, NodeCounters, NodeStatus, PeerStatus};
