//! A cluster over a datacenter and two cloud regions, on the emulated network and built with a user's commands.

mod cluster;
mod host;

pub use cluster::{DATACENTER1, DATACENTER2, DO1, DO2, FourMachines, Loss};
pub use host::{Host, eventually};
