//! Connections to other members, and the checks of who may call this one.

pub(crate) mod access;
pub(crate) mod certificate;
pub(crate) mod join_confirmation;
pub(crate) mod passport;
pub(crate) mod peers;
pub(crate) mod proof;
pub(crate) mod reachability;
pub(crate) mod receive_limit;
pub(crate) mod server;
pub(crate) mod traffic;
