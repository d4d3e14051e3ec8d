//! Reads PEM texts, as they are in files and in the values of properties.
//!
//! rustls's parser skips a block whose BEGIN marker does not start a line. A byte order mark, or a
//! certificate in one line, would therefore silently cost a certificate.

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::TlsError;

const DASHES: &str = "-----";

/// All certificates of a text.
///
/// # Errors
/// If the text is not valid PEM.
pub fn certificates_from_pem(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let text = separate_markers(text)?;
    CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<_, _>>().map_err(TlsError::Pem)
}

/// The first unencrypted private key of a text.
///
/// # Errors
/// If the text is not valid PEM, or has no such key.
pub fn private_key_from_pem(text: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(separate_markers(text)?.as_bytes()).map_err(TlsError::Pem)
}

/// Gives each BEGIN and END marker a line of its own.
fn separate_markers(text: &[u8]) -> Result<String, TlsError> {
    let text = String::from_utf8_lossy(text);
    if text.contains("B\0E\0G\0I\0N") {
        return Err(TlsError::Utf16);
    }

    let is_marker = |part: &str| part.starts_with("BEGIN ") || part.starts_with("END ");
    let lines = text.split(DASHES).map(|part| {
        if is_marker(part) { format!("\n{DASHES}{part}{DASHES}\n") } else { part.to_owned() }
    });
    Ok(lines.collect())
}

/// The parser's own messages quote the input, which may be a private key.
pub(super) fn describe_pem_error(error: &pem::Error) -> String {
    match error {
        pem::Error::IllegalSectionStart { .. } => "a BEGIN line is malformed".to_owned(),
        pem::Error::MissingSectionEnd { .. } => "an END line is missing".to_owned(),
        pem::Error::NoItemsFound => "there is no unencrypted private key".to_owned(),
        error => error.to_string(),
    }
}
