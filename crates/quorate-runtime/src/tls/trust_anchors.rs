//! Finds trusted certificates that were not meant to be authorities.
//!
//! rustls keeps only the name and the key of a trusted certificate, and accepts everything that this key has signed.
//! Java also requires `CA:TRUE` of a signer. So a trust store that lists individual clients is safe with Kafka, but
//! here it lets each of those clients issue a certificate for any principal.

use rustls::pki_types::CertificateDer;
use x509_cert::der::Decode;
use x509_cert::ext::pkix::BasicConstraints;
use x509_cert::{Certificate, Version};

use super::{ServerTls, TlsError, certificate_subject};

impl ServerTls {
    /// Checks that only authorities can issue the client certificates that this listener accepts.
    ///
    /// # Errors
    /// [`TlsError::NotAnAuthority`] if the listener trusts the certificate of a node or a client. Its own
    /// self-signed certificate is exempt, because the holder of that key can act as this node anyway.
    pub fn check_authorities(&self) -> Result<(), TlsError> {
        let listener = self.0.current();
        let own = listener.chain.first().filter(|it| is_self_issued(it));
        match listener.trusted_leaves.iter().find(|it| Some(*it) != own) {
            Some(leaf) => {
                Err(TlsError::NotAnAuthority(certificate_subject(leaf).unwrap_or_default()))
            }
            None => Ok(()),
        }
    }
}

/// Whether a certificate names its own subject as its issuer. The signature is not verified.
pub fn is_self_issued(certificate: &CertificateDer<'_>) -> bool {
    Certificate::from_der(certificate)
        .is_ok_and(|it| it.tbs_certificate.issuer == it.tbs_certificate.subject)
}

/// Before version 3, an authority could not be marked, so a self-issued certificate counts as an authority.
pub(super) fn is_leaf(certificate: &CertificateDer<'_>) -> bool {
    let Ok(Certificate { tbs_certificate: fields, .. }) = Certificate::from_der(certificate) else {
        return false;
    };
    if fields.version != Version::V3 {
        return fields.issuer != fields.subject;
    }
    !matches!(fields.get::<BasicConstraints>(), Ok(Some((_, it))) if it.ca)
}
