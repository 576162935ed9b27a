//! Code shared by the tests: the programs under test, request generators and checkers.

pub mod acknowledged;
pub mod api;
pub mod cluster;
pub mod differential;
pub mod fake_clock;
pub mod four_machines;
pub mod not_run;
pub mod power;
pub mod recording;
pub mod tables;
