//! The life of a cluster, with real processes and the commands that a user types.

mod addresses;
mod certificates;
mod joining;
mod machine;
mod status;
mod tutorial;
