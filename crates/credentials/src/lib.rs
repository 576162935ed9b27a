//! The cluster's own CA, its join tokens, and the messages with which a machine enrols.
//!
//! Nothing here touches a disk, the network or the clock. Times are arguments, in seconds since 1970.

mod authority;
mod credentials;
pub mod enrolment;
mod key;
mod token;
mod token_record;

pub use authority::{AUTHORITY_NAME, Certificates, DAY, LIFETIME, Subject, to_pem};
pub use credentials::{Credentials, IssuedClient, OldAuthorities};
pub use key::{CertificateError, Fingerprint, PrivateKey};
pub use token::{BadToken, Token};
pub use token_record::{TokenRecord, TokenRefusal, TokenUse};
