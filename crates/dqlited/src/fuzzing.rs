//! What the program parses itself, for the fuzz targets in `tests/fuzz`. They cannot reach it in another way.

use std::time::Duration;

use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;

use crate::cli::{self, Call};
use crate::config::Config;
use crate::settings::Settings;
use crate::tls::trust::Trust;

/// The year 2030, when the certificates of `tests/fixtures` are valid.
const NOW: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(1_893_456_000));

/// Reads the settings of `dqlited start` and checks them.
///
/// # Errors
/// The message to the user.
pub fn settings(arguments: Vec<String>, variables: Vec<(String, String)>) -> Result<(), String> {
    let read = |arguments| match cli::parse(arguments)? {
        Call::Start(options) => Config::from_settings(Settings::read(options.flags, variables)?).map(|_| ()),
        _ => Ok(()),
    };
    read(arguments).map_err(|failure| failure.to_string())
}

/// Checks a client's certificate, both in DER. The member trusts `authority`.
pub fn client_certificate(authority: &[u8], certificate: &[u8]) {
    let [authority, certificate] = [authority, certificate].map(|der| CertificateDer::from(der.to_vec()));
    if let Ok(trust) = Trust::new(vec![authority], &aws_lc_rs::default_provider()) {
        let _ = trust.verify_client_cert(&certificate, &[], NOW);
    }
}
