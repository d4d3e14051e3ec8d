//! Keeps a trusted certificate that is not an authority from signing other certificates.
//!
//! rustls keeps only the name and the key of a trusted certificate, and accepts everything that
//! this key has signed. Java also requires `CA:TRUE` of a signer, so sites list individual clients
//! in their trust stores. Each of those clients could issue a certificate for any principal, unless
//! rustls sees such a *leaf* only when a peer presents it.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, Error, RootCertStore};
use x509_cert::Version;
use x509_cert::ext::pkix::BasicConstraints;

use super::subject::{CertificateFields, parse_fields};
use super::{ServerTls, TlsError, TrustStore, certificate_subject};

/// One of rustls's verifiers, and the certificates that it trusts.
#[derive(Debug)]
pub(super) struct Verifier<V: ?Sized> {
    pub(super) rustls: Arc<V>,
    pub(super) roots: Arc<RootCertStore>,
}

/// Two verifiers, which differ only in the certificates that they trust.
#[derive(Debug)]
pub(super) struct Verifiers<V: ?Sized> {
    /// Trusts the whole store.
    pub(super) all: Verifier<V>,
    /// `None` if the store has no authority.
    authorities: Option<Verifier<V>>,
    leaves: Vec<CertificateFields>,
    pub(super) provider: Arc<CryptoProvider>,
}

impl<V: ?Sized> Verifiers<V> {
    /// `build` returns `None` if it gets no certificate.
    pub(super) fn new(
        trust: Option<&TrustStore>,
        provider: &Arc<CryptoProvider>,
        build: impl Fn(Arc<RootCertStore>) -> Option<Arc<V>>,
    ) -> Result<Verifiers<V>, TlsError> {
        let trust = trust.ok_or(TlsError::NoTrust)?;
        let verifier = |roots: &RootCertStore| {
            let roots = Arc::new(roots.clone());
            Some(Verifier { rustls: build(roots.clone())?, roots })
        };
        Ok(Verifiers {
            all: verifier(&trust.roots).ok_or(TlsError::NoTrust)?,
            authorities: verifier(&trust.authorities),
            leaves: trust.leaves.iter().filter_map(parse_fields).collect(),
            provider: provider.clone(),
        })
    }

    /// The verifier for the certificate of a peer.
    pub(super) fn select(&self, peer: &CertificateDer<'_>) -> Result<&Verifier<V>, Error> {
        if !self.leaves.is_empty() && self.is_trusted_leaf(peer) {
            return Ok(&self.all);
        }
        self.authorities.as_ref().ok_or(CertificateError::UnknownIssuer.into())
    }

    /// As in Java, a renewal with the same subject and key counts too.
    fn is_trusted_leaf(&self, peer: &CertificateDer<'_>) -> bool {
        let Some(peer) = parse_fields(peer) else {
            return false;
        };
        self.leaves.iter().any(|leaf| {
            leaf.subject() == peer.subject()
                && leaf.subject_public_key_info() == peer.subject_public_key_info()
        })
    }
}

impl ServerTls {
    /// Checks that this listener can verify the clients whose certificates it trusts individually.
    ///
    /// # Errors
    /// [`TlsError::NotAnAuthority`] if such a certificate is not self-signed, and its issuer is not
    /// trusted.
    pub fn check_authorities(&self) -> Result<(), TlsError> {
        match &self.0.current().leaf_without_issuer {
            Some(subject) => Err(TlsError::NotAnAuthority(subject.clone())),
            None => Ok(()),
        }
    }
}

/// The subject of a trusted leaf whose issuer is not trusted. Java accepts such a certificate, and
/// rustls cannot.
pub(super) fn find_leaf_without_issuer(trusted: &[CertificateDer<'_>]) -> Option<String> {
    let subjects: Vec<_> =
        trusted.iter().filter_map(parse_fields).map(|fields| fields.subject().clone()).collect();
    let leaf = trusted.iter().find(|leaf| {
        parse_fields(leaf).is_some_and(|fields| !subjects.contains(fields.issuer()))
            && !is_authority(leaf)
    })?;
    Some(certificate_subject(leaf).unwrap_or_default())
}

/// Whether a certificate names its own subject as its issuer. The signature is not verified.
pub fn is_self_issued(certificate: &CertificateDer<'_>) -> bool {
    parse_fields(certificate).is_some_and(|fields| fields.issuer() == fields.subject())
}

/// Whether a trusted certificate may sign others. Before version 3, an authority could not be
/// marked, so a self-issued certificate counts as an authority.
pub(super) fn is_authority(certificate: &CertificateDer<'_>) -> bool {
    // rustls reads only the name and the key, so it trusts certificates that are malformed here.
    let Some(fields) = parse_fields(certificate) else {
        return false;
    };
    if fields.version() != Version::V3 {
        return fields.issuer() == fields.subject();
    }
    let extension = fields.get_extension::<BasicConstraints>();
    matches!(extension, Ok(Some((_, constraints))) if constraints.ca)
}
