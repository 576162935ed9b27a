//! What a member measures: the metrics for Prometheus and the log of slow requests.

mod collectors;
mod grpc;
mod maker;
mod observe;
mod peers;
mod scrape;
mod services;
pub mod slow_log;
mod status_gauges;
mod storage;
mod system;
#[cfg(test)]
mod tests;

pub use collectors::{Metrics, Timer};
pub use scrape::CONTENT_TYPE;
