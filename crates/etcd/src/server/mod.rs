//! From the socket to the service.

mod connection;
mod connection_limit;
mod dispatch;
mod endpoint;
mod header_meter;
mod http;
mod http_health;
mod http_message;
mod http_status;
mod places;
mod refusals;
mod routes;
mod serve;
mod services;
pub mod tls_failure;

pub use connection_limit::{ConnectionLimit, Place};
pub use endpoint::{Endpoint, Serves, Socket};
pub use http_status::status_document;
pub use places::{PortFull, source_of};
pub use refusals::Refusals;
pub use serve::serve;
pub use services::Services;
