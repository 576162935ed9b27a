//! The reasons why TLS handshakes fail, with words for the log.

use std::io;

use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::{CertificateError, Error, InvalidMessage};

/// Why a handshake with a client or a peer was refused. `None` if the other side only closed the connection, as
/// health checks of load balancers do.
pub fn refusal(error: &io::Error) -> Option<String> {
    Some(match error.get_ref()?.downcast_ref()? {
        Error::InvalidCertificate(error) => describe_certificate(error),
        Error::NoCertificatesPresented => "it presents no certificate".into(),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => "it does not use TLS".into(),
        Error::AlertReceived(alert) => format!("it ended the TLS handshake: {alert:?}"),
        error => format!("TLS handshake failed: {error}"),
    })
}

/// Why a handshake failed, on either side.
pub fn describe(error: &io::Error) -> String {
    refusal(error).unwrap_or_else(|| error.to_string())
}

fn describe_certificate(error: &CertificateError) -> String {
    let fault = match error {
        CertificateError::UnknownIssuer => "is not signed by a trusted authority".to_string(),
        CertificateError::BadSignature => "has a wrong signature".into(),
        CertificateError::BadEncoding => "is malformed".into(),
        CertificateError::ExpiredContext { time, not_after } => {
            format!("expired {} ago", time_between(*not_after, *time))
        }
        CertificateError::NotValidYetContext { time, not_before } => {
            format!("becomes valid in {}", time_between(*time, *not_before))
        }
        // From the program's own checks.
        CertificateError::Other(error) => error.to_string(),
        error => return error.to_string(),
    };
    format!("its certificate {fault}")
}

fn time_between(earlier: UnixTime, later: UnixTime) -> String {
    let minutes = later.as_secs().saturating_sub(earlier.as_secs()) / 60;
    if minutes < 48 * 60 { format!("{minutes} minutes") } else { format!("{} days", minutes / (24 * 60)) }
}
