//! The wall clock, which only certificates and join tokens depend on.

use std::time::Duration;

use rustls::pki_types::UnixTime;
use x509_cert::der::DateTime;

/// Seconds since 1970.
pub fn now() -> u64 {
    UnixTime::now().as_secs()
}

/// A time in seconds since 1970, as in RFC 3339.
pub fn timestamp(seconds: u64) -> String {
    DateTime::from_unix_duration(Duration::from_secs(seconds))
        .map_or_else(|_| "never".into(), |time| time.to_string())
}

/// The day of such a time, in UTC.
pub fn date(seconds: u64) -> String {
    timestamp(seconds).split('T').next().unwrap_or_default().to_string()
}
