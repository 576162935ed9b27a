//! Who belongs to the cluster, and who has a vote.

pub(crate) mod address_change;
pub(crate) mod admission;
pub(crate) mod bootstrap;
pub(crate) mod change_membership;
pub(crate) mod check_change;
pub(crate) mod contacts;
pub(crate) mod join;
pub(crate) mod known_members;
pub(crate) mod members;
pub(crate) mod overview;
pub(crate) mod plan;
pub(crate) mod presence;
pub(crate) mod probes;
pub(crate) mod release_vote;
pub(crate) mod roles;
pub(crate) mod sites;
mod standing;
