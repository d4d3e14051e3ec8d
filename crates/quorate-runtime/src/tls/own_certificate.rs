//! Explains why a node's own certificate cannot work, and how to issue one that does.
//!
//! Java accepts several kinds of certificates that rustls rejects with a terse error, and often
//! only at the peer. Nothing here makes a certificate trusted: rustls alone verifies certificates.

use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use x509_cert::Version;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::rfc5280::{
    ANY_EXTENDED_KEY_USAGE, ID_CE_CERTIFICATE_POLICIES, ID_KP_CLIENT_AUTH, ID_KP_SERVER_AUTH,
};
use x509_cert::der::oid::db::rfc5912::ID_EC_PUBLIC_KEY;
use x509_cert::der::{AnyRef, Decode, Encode, Tag, TagNumber, Tagged};
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, SubjectAltName};

use super::subject::{CertificateFields, parse_fields};
use super::{ClientAuth, KeyStore, TlsError, certificate_subject};

const VERSION_1: &str = "has X.509 version 1, but only version 3 is supported; sign it again with an extension such as \
    subjectAltName, for example with `openssl x509 -req -extfile FILE`";
pub(super) const CRITICAL_EXTENSION: &str = "has a critical extension that is not supported, such as certificatePolicies; \
    issue it again without marking that extension, for example with `openssl req -addext certificatePolicies=OID`";
const UNSUPPORTED_KEY: &str = "has a private key that is not its own or has an unsupported type, such as P-521 or DSA; \
    issue it for an RSA key of 2048, 3072 or 4096 bits, or for a P-256, P-384 or Ed25519 key";
const NO_SERVER_USAGE: &str = "lacks the extended key usage serverAuth, so clients reject it; issue it with \
    extendedKeyUsage=serverAuth,clientAuth";
const NO_CLIENT_USAGE: &str = "lacks the extended key usage clientAuth, so other nodes reject this node's connections; \
    issue it with extendedKeyUsage=serverAuth,clientAuth, from a private authority if a public one refuses that";
const AUTHORITY: &str = "is marked as an authority (CA:TRUE), so it cannot identify a node; with `openssl req -x509`, \
    issue it with `-addext basicConstraints=critical,CA:FALSE`";
const NO_ALTERNATIVE_NAME: &str = "has no subject alternative name, and a host name in the common name (CN) does not \
    count; issue it with subjectAltName=DNS:HOST in openssl, or with `-ext SAN=dns:HOST` in keytool";

/// The private key of a store, in a form that rustls can load.
pub(super) fn usable_key(store: &KeyStore) -> Result<PrivateKeyDer<'static>, TlsError> {
    let Some(leaf) = parse_leaf(&store.chain) else {
        return Ok(store.key.clone_key());
    };
    if leaf.version() == Version::V1 {
        return Err(unusable(&store.chain, VERSION_1));
    }
    let mut extensions = leaf.extensions().into_iter().flatten();
    if extensions.any(|field| field.critical && field.extn_id == ID_CE_CERTIFICATE_POLICIES) {
        return Err(unusable(&store.chain, CRITICAL_EXTENSION));
    }
    if any_supported_type(&store.key).is_ok() {
        return Ok(store.key.clone_key());
    }

    let completed = add_public_key(&store.key, &leaf).filter(|key| any_supported_type(key).is_ok());
    completed.ok_or_else(|| unusable(&store.chain, UNSUPPORTED_KEY))
}

/// Java omits the optional public key from an elliptic-curve private key (RFC 5915), and ring
/// requires it. This copies the public key from the certificate. ring checks that the two keys
/// belong together.
fn add_public_key(
    key: &PrivateKeyDer<'_>,
    leaf: &CertificateFields,
) -> Option<PrivateKeyDer<'static>> {
    const PUBLIC_KEY: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(1) };

    let parts = Vec::<AnyRef<'_>>::from_der(key.secret_der()).ok()?;
    let [version, algorithm, private_key] = parts.try_into().ok()?;
    let mut fields = Vec::<AnyRef<'_>>::from_der(private_key.value()).ok()?;
    let public = leaf.subject_public_key_info();
    if public.algorithm.oid != ID_EC_PUBLIC_KEY
        || fields.iter().any(|field| field.tag() == PUBLIC_KEY)
    {
        return None;
    }

    let public_key = public.subject_public_key.to_der().ok()?;
    fields.push(AnyRef::new(PUBLIC_KEY, &public_key).ok()?);
    let fields = fields.to_der().ok()?;
    let key = vec![version, algorithm, AnyRef::new(Tag::OctetString, &fields).ok()?];
    Some(PrivatePkcs8KeyDer::from(key.to_der().ok()?).into())
}

/// Rejects a certificate that no client accepts from a listener, whether the client uses Java or
/// rustls.
pub(super) fn check_server_usage(chain: &[CertificateDer<'_>]) -> Result<(), TlsError> {
    match parse_leaf(chain) {
        Some(leaf) if lacks_usage(&leaf, ID_KP_SERVER_AUTH) => {
            Err(unusable(chain, NO_SERVER_USAGE))
        }
        _ => Ok(()),
    }
}

/// Looks for a defect of the certificate itself after a failed handshake. The handshake reports
/// only its first error, so an unknown authority would hide such a defect.
pub(super) fn find_defect(
    chain: &[CertificateDer<'_>],
    client_auth: ClientAuth,
    is_host_rejected: bool,
) -> Option<TlsError> {
    let leaf = parse_leaf(chain)?;
    let extension = leaf.get_extension::<BasicConstraints>();
    let problem = if matches!(extension, Ok(Some((_, constraints))) if constraints.ca) {
        AUTHORITY
    } else if client_auth != ClientAuth::None && lacks_usage(&leaf, ID_KP_CLIENT_AUTH) {
        NO_CLIENT_USAGE
    } else if is_host_rejected && matches!(leaf.get_extension::<SubjectAltName>(), Ok(None)) {
        NO_ALTERNATIVE_NAME
    } else {
        return None;
    };
    Some(unusable(chain, problem))
}

/// A certificate without the extension allows every usage.
fn lacks_usage(leaf: &CertificateFields, usage: ObjectIdentifier) -> bool {
    let Ok(Some((_, ExtendedKeyUsage(usages)))) = leaf.get_extension() else {
        return false;
    };
    !usages.contains(&usage) && !usages.contains(&ANY_EXTENDED_KEY_USAGE)
}

fn parse_leaf(chain: &[CertificateDer<'_>]) -> Option<CertificateFields> {
    parse_fields(chain.first()?)
}

fn unusable(chain: &[CertificateDer<'_>], problem: &'static str) -> TlsError {
    let subject = chain.first().and_then(certificate_subject).unwrap_or_default();
    TlsError::UnusableCertificate { subject, problem }
}
