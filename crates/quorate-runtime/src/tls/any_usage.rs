//! Accepts certificates with the extended key usage `anyExtendedKeyUsage`, as Java does. rustls's
//! verifiers accept only the usages `serverAuth` and `clientAuth`.

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error, RootCertStore};
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter};
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::rfc5280::ANY_EXTENDED_KEY_USAGE;

/// A certificate of a peer, and what it is verified with.
pub(super) struct PeerChain<'a> {
    pub end_entity: &'a CertificateDer<'a>,
    pub intermediates: &'a [CertificateDer<'a>],
    pub roots: &'a RootCertStore,
    pub provider: &'a CryptoProvider,
    pub now: UnixTime,
}

impl PeerChain<'_> {
    /// Whether rustls has rejected the chain with `error` only because it allows any usage. The
    /// whole chain is verified again, because rustls stops at its first error.
    pub fn allows_any_usage(&self, error: &Error, usage: ObjectIdentifier) -> bool {
        if !matches!(
            error,
            Error::InvalidCertificate(CertificateError::InvalidPurposeContext { .. })
        ) {
            return false;
        }

        EndEntityCert::try_from(self.end_entity).is_ok_and(|certificate| {
            let algorithms = self.provider.signature_verification_algorithms.all;
            let (roots, usage) = (&self.roots.roots, UsageOrAny(usage));
            certificate
                .verify_for_usage(
                    algorithms,
                    roots,
                    self.intermediates,
                    self.now,
                    usage,
                    None,
                    None,
                )
                .is_ok()
        })
    }
}

struct UsageOrAny(ObjectIdentifier);

impl ExtendedKeyUsageValidator for UsageOrAny {
    fn validate(&self, listed: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        let listed = listed.collect::<Result<Vec<_>, _>>()?;
        let is_listed =
            |usage: &ObjectIdentifier| listed.contains(&KeyPurposeId::new(usage.as_bytes()));

        // A certificate without the extension allows every usage.
        if listed.is_empty() || is_listed(&self.0) || is_listed(&ANY_EXTENDED_KEY_USAGE) {
            return Ok(());
        }
        Err(webpki::Error::ExtensionValueInvalid)
    }
}
