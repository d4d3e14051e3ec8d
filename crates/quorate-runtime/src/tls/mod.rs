//! TLS of listeners and of connections to other nodes, configured like Kafka's `ssl.*` settings.
//!
//! - [`KeyStore`] holds a private key and its certificates, [`TrustStore`] the trusted
//!   certificates.
//! - [`ServerTls`] configures a listener, [`ClientTls`] a connection to another controller.
//! - [`ServerTls::try_handshake`] finds a certificate that peers would reject, before they do.
//! - [`certificate_subject`] returns a certificate's subject as Kafka's principals show it.
//!
//! TLS 1.2 and 1.3 are supported. Older protocols, RSA key exchange, and host names in a
//! certificate's subject instead of its alternative names are not, because rustls does not support
//! them.
//!
//! Sessions are not resumed if the other side has to present a certificate: the certificate would
//! not be verified again, so an expired certificate would still be accepted.

mod any_usage;
mod connect;
mod handshake_thread;
mod handshakes;
mod own_certificate;
mod peers;
mod pem;
mod reloadable;
mod subject;
mod trial_handshake;
mod trust_anchors;
mod verify;

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_node::certificates::{CertificateStore, LoadedCertificate};
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::NoServerSessionStorage;
use rustls::{ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion};

pub(crate) use self::connect::is_tls_error;
pub(crate) use self::handshakes::Handshakes;
use self::own_certificate::{check_server_usage, usable_key};
use self::pem::describe_pem_error;
pub use self::pem::{certificates_from_pem, private_key_from_pem};
use self::reloadable::ReloadableConfig;
pub use self::subject::certificate_subject;
use self::subject::describe_certificate;
pub use self::trust_anchors::is_self_issued;
use self::trust_anchors::{find_leaf_without_issuer, is_authority};
use self::verify::ServerVerifier;

/// A private key and its certificates.
pub struct KeyStore {
    /// The certificate of the key, followed by intermediate certificates.
    pub chain: Vec<CertificateDer<'static>>,
    /// The private key.
    pub key: PrivateKeyDer<'static>,
}

impl KeyStore {
    /// Reads an unencrypted private key and its certificates from a PEM text.
    ///
    /// # Errors
    /// If there is no private key, or something cannot be read.
    pub fn from_pem(text: &[u8]) -> Result<KeyStore, TlsError> {
        Ok(KeyStore { chain: certificates_from_pem(text)?, key: private_key_from_pem(text)? })
    }
}

/// The certificates of the authorities that are trusted.
#[derive(Debug, Clone)]
pub struct TrustStore {
    roots: RootCertStore,
    /// rustls keeps only the names and keys of the authorities.
    certificates: Vec<LoadedCertificate>,
    /// The roots that may sign other certificates.
    authorities: RootCertStore,
    /// The certificates that are not marked as authorities.
    leaves: Vec<CertificateDer<'static>>,
    leaf_without_issuer: Option<String>,
}

impl TrustStore {
    /// Trusts these certificates. As in Java, a certificate without `CA:TRUE` cannot sign others.
    ///
    /// # Errors
    /// If a certificate cannot be read.
    pub fn new(certificates: &[CertificateDer<'_>]) -> Result<TrustStore, TlsError> {
        let mut roots = RootCertStore::empty();
        let mut authorities = RootCertStore::empty();
        let mut leaves = Vec::new();
        for (position, certificate) in (1..).zip(certificates) {
            roots.add(certificate.clone()).map_err(TlsError::Trust)?;
            if subject::parse_fields(certificate).is_none() {
                tracing::warn!(
                    "certificate {position} of a trust store is malformed, so it is ignored; issue it again"
                );
            }
            if is_authority(certificate) {
                authorities.add(certificate.clone()).map_err(TlsError::Trust)?;
            } else {
                leaves.push(certificate.clone().into_owned());
            }
        }

        let described = certificates.iter().filter_map(|certificate| {
            describe_certificate(certificate, CertificateStore::Trust, false)
        });
        let leaf_without_issuer = find_leaf_without_issuer(certificates);
        Ok(TrustStore {
            roots,
            certificates: described.collect(),
            authorities,
            leaves,
            leaf_without_issuer,
        })
    }
}

/// Two stores are equal if they trust the same names and keys.
impl PartialEq for TrustStore {
    fn eq(&self, other: &TrustStore) -> bool {
        self.roots.roots == other.roots.roots && self.authorities.roots == other.authorities.roots
    }
}

/// Reads trusted certificates from a PEM text.
///
/// # Errors
/// If a certificate cannot be read.
pub fn trust_from_pem(text: &[u8]) -> Result<TrustStore, TlsError> {
    TrustStore::new(&certificates_from_pem(text)?)
}

/// Does not print the key.
impl fmt::Debug for KeyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyStore").field("certificates", &self.chain.len()).finish_non_exhaustive()
    }
}

/// Whether clients present a certificate (`ssl.client.auth`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ClientAuth {
    /// Clients present no certificate.
    #[default]
    None,
    /// Clients may present a certificate. An untrusted certificate is rejected.
    Requested,
    /// Clients must present a certificate.
    Required,
}

/// The protocols and cipher suites that may be used.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct TlsOptions {
    /// `ssl.enabled.protocols`: names such as `TLSv1.3`; empty means all that are supported.
    pub protocols: Vec<String>,
    /// `ssl.cipher.suites`: names such as `TLS_AES_256_GCM_SHA384`; empty means all that are
    /// supported.
    pub cipher_suites: Vec<String>,
}

/// The reason why a TLS configuration is invalid.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// None of the protocols is supported.
    #[error("none of the protocols {0} is supported; TLSv1.2 and TLSv1.3 are")]
    Protocols(String),
    /// None of the cipher suites is supported.
    #[error("none of the cipher suites {configured} is supported; {supported} are")]
    CipherSuites {
        /// The configured suites.
        configured: String,
        /// The supported suites.
        supported: String,
    },
    /// The private key does not belong to the certificate, or one of them cannot be used.
    #[error("the certificate and its private key cannot be used: {0}")]
    Identity(rustls::Error),
    /// A certificate of a trust store cannot be read.
    #[error("a certificate cannot be read: {0}")]
    Trust(rustls::Error),
    /// A PEM text cannot be read.
    #[error("the key or a certificate cannot be read as PEM: {}", describe_pem_error(.0))]
    Pem(rustls::pki_types::pem::Error),
    /// A PEM text is in UTF-16, as Windows PowerShell writes files.
    #[error("the text is in UTF-16; save it as ASCII or UTF-8")]
    Utf16,
    /// Certificates have to be verified, but none is trusted.
    #[error("there is no trusted certificate to verify others with")]
    NoTrust,
    /// A listener trusts the certificate of this subject, which is not an authority, but does not
    /// trust its issuer.
    #[error(
        "the trusted certificate \"{0}\" is not an authority (CA:TRUE), and cannot be verified without its issuer; \
         sign the certificates of nodes and clients with an authority, and trust only that authority"
    )]
    NotAnAuthority(String),
    /// The node's certificate cannot work, whichever authorities its peers trust.
    #[error("the certificate \"{subject}\" {problem}")]
    UnusableCertificate {
        /// The subject of the certificate.
        subject: String,
        /// What is wrong, and how to issue a certificate that works.
        problem: &'static str,
    },
    /// In a trial handshake, the certificate was not valid for this host.
    #[error(
        "the certificate is not valid for the host \"{0}\"; issue it with that name in subjectAltName, because the \
         common name (CN) does not count"
    )]
    HostName(String),
    /// A trial handshake has failed for this other reason. Peers with different settings may accept
    /// the certificate.
    #[error("{0}")]
    Handshake(String),
}

/// The TLS configuration of a listener; clones share it.
#[derive(Clone)]
pub struct ServerTls(ReloadableConfig<ListenerTls>);

#[derive(Clone)]
struct ListenerTls {
    config: Arc<ServerConfig>,
    /// rustls does not reveal the chain and the kind of authentication, which explain a failed
    /// trial handshake.
    chain: Vec<CertificateDer<'static>>,
    client_auth: ClientAuth,
    /// The subject of a trusted certificate that this listener cannot verify.
    leaf_without_issuer: Option<String>,
    map_principal: Arc<MapPrincipal>,
}

type MapPrincipal = dyn Fn(&str) -> Option<String> + Send + Sync;

/// The TLS configuration of connections to other controllers; clones share it.
#[derive(Clone)]
pub struct ClientTls(ReloadableConfig<OutboundTls>);

#[derive(Clone)]
struct OutboundTls {
    config: Arc<ClientConfig>,
    /// rustls does not reveal the verifier of a configuration.
    verifier: Arc<ServerVerifier>,
    /// What [`peers`] needs, if there is a key.
    stores: Option<Arc<(KeyStore, TrustStore, TlsOptions)>>,
}

impl fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ServerTls")
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientTls")
    }
}

impl ServerTls {
    /// A listener that presents the certificates of `key`. Clients' certificates are verified with
    /// `trust`.
    ///
    /// # Errors
    /// If the key, the certificates or the options cannot be used.
    pub fn new(
        key: &KeyStore,
        trust: Option<&TrustStore>,
        client_auth: ClientAuth,
        options: &TlsOptions,
    ) -> Result<ServerTls, TlsError> {
        let (provider, versions) = options.select_protocols_and_ciphers()?;
        let verifier = verify::client_verifier(trust, &provider, client_auth)?;
        let builder = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)
            .map_err(TlsError::Identity)?
            .with_client_cert_verifier(verifier);

        check_server_usage(&key.chain)?;
        let mut config = builder
            .with_single_cert(key.chain.clone(), usable_key(key)?)
            .map_err(TlsError::Identity)?;
        // A resumed session would skip the verification of the client's certificate.
        if client_auth != ClientAuth::None {
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
        }

        let trust = trust.filter(|_| client_auth != ClientAuth::None);
        let listener = ListenerTls {
            config: Arc::new(config),
            chain: key.chain.clone(),
            client_auth,
            leaf_without_issuer: trust.and_then(|trust| trust.leaf_without_issuer.clone()),
            map_principal: Arc::new(|subject| Some(subject.to_owned())),
        };
        Ok(ServerTls(ReloadableConfig::new(listener, describe_stores(Some(key), trust))))
    }

    /// Whether the listener refuses clients that present no trusted certificate.
    pub fn requires_client_certificate(&self) -> bool {
        self.0.current().client_auth == ClientAuth::Required
    }

    /// Derives the name of a client's principal from the subject of its certificate, as Kafka's
    /// `ssl.principal.mapping.rules` do. If `map` returns `None`, the client is rejected. A
    /// listener with SASL does not use the mapping.
    ///
    /// The result is a new configuration, which earlier clones do not share. A
    /// [reload](Self::reload) replaces the mapping too.
    pub fn with_principal_mapping(
        self,
        map: impl Fn(&str) -> Option<String> + Send + Sync + 'static,
    ) -> ServerTls {
        let listener = ListenerTls { map_principal: Arc::new(map), ..(*self.0.current()).clone() };
        ServerTls(ReloadableConfig::new(listener, self.certificates()))
    }

    /// Like [`with_principal_mapping`](Self::with_principal_mapping), with the mapping that `other`
    /// uses now.
    pub fn with_principal_mapping_of(self, other: &ServerTls) -> ServerTls {
        let map_principal = other.0.current().map_principal.clone();
        let listener = ListenerTls { map_principal, ..(*self.0.current()).clone() };
        ServerTls(ReloadableConfig::new(listener, self.certificates()))
    }

    pub(crate) fn certificates(&self) -> Vec<LoadedCertificate> {
        self.0.certificates()
    }

    pub(crate) fn reload_error(&self) -> &Mutex<Option<String>> {
        &self.0.reload_error
    }

    /// Replaces the configuration, for example by one with a newer certificate. Open connections
    /// are not affected.
    pub fn reload(&self, new: &ServerTls) {
        self.0.replace_config(&new.0);
    }
}

impl ClientTls {
    /// Connections to servers whose certificates `trust` verifies. With `verify_host_name`, a
    /// certificate must also be valid for the server's host name. The certificates of `key` are
    /// presented to servers that request one.
    ///
    /// # Errors
    /// If the key, the certificates or the options cannot be used.
    pub fn new(
        key: Option<&KeyStore>,
        trust: Option<&TrustStore>,
        verify_host_name: bool,
        options: &TlsOptions,
    ) -> Result<ClientTls, TlsError> {
        let (provider, versions) = options.select_protocols_and_ciphers()?;
        let verifier = verify::server_verifier(trust, &provider, verify_host_name)?;
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)
            .map_err(TlsError::Identity)?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone());

        let mut config = match key {
            Some(key) => builder
                .with_client_auth_cert(key.chain.clone(), usable_key(key)?)
                .map_err(TlsError::Identity)?,
            None => builder.with_no_client_auth(),
        };

        config.resumption = Resumption::disabled();
        let stores = key.zip(trust).map(|(key, trust)| {
            let key = KeyStore { chain: key.chain.clone(), key: key.key.clone_key() };
            Arc::new((key, trust.clone(), options.clone()))
        });
        let outbound = OutboundTls { config: Arc::new(config), verifier, stores };
        Ok(ClientTls(ReloadableConfig::new(outbound, describe_stores(key, trust))))
    }

    pub(crate) fn certificates(&self) -> Vec<LoadedCertificate> {
        self.0.certificates()
    }

    /// Replaces the configuration, also for the clients that exist already. Open connections are
    /// not affected.
    pub fn reload(&self, new: &ClientTls) {
        self.0.replace_config(&new.0);
    }
}

/// Whether a clone of one of these configurations exists.
pub fn is_shared(server: Option<&ServerTls>, client: Option<&ClientTls>) -> bool {
    server.is_some_and(|tls| tls.0.is_shared()) || client.is_some_and(|tls| tls.0.is_shared())
}

/// The certificates in the stores of a configuration.
fn describe_stores(key: Option<&KeyStore>, trust: Option<&TrustStore>) -> Vec<LoadedCertificate> {
    let chain = key.iter().flat_map(|key| &key.chain).enumerate();
    let own = chain.filter_map(|(index, certificate)| {
        describe_certificate(certificate, CertificateStore::Key, index == 0)
    });
    own.chain(trust.iter().flat_map(|trust| trust.certificates.clone())).collect()
}

impl TlsOptions {
    fn select_protocols_and_ciphers(
        &self,
    ) -> Result<(Arc<CryptoProvider>, Vec<&'static SupportedProtocolVersion>), TlsError> {
        let supported =
            [("TLSv1.3", &rustls::version::TLS13), ("TLSv1.2", &rustls::version::TLS12)];
        let versions: Vec<_> = supported
            .into_iter()
            .filter(|(name, _)| {
                self.protocols.is_empty() || self.protocols.iter().any(|protocol| protocol == name)
            })
            .map(|(_, version)| version)
            .collect();
        if versions.is_empty() {
            return Err(TlsError::Protocols(self.protocols.join(",")));
        }

        #[allow(deprecated, reason = "ring has no post-quantum key exchange, but is easy to build")]
        let mut provider = rustls::crypto::ring::default_provider();
        if !self.cipher_suites.is_empty() {
            let all = std::mem::take(&mut provider.cipher_suites);
            let supported = || all.iter().map(cipher_suite_name).collect::<Vec<_>>().join(", ");
            let chosen =
                all.iter().filter(|suite| self.cipher_suites.contains(&cipher_suite_name(suite)));
            provider.cipher_suites = chosen.copied().collect();
            if provider.cipher_suites.is_empty() {
                return Err(TlsError::CipherSuites {
                    configured: self.cipher_suites.join(","),
                    supported: supported(),
                });
            }
        }
        Ok((Arc::new(provider), versions))
    }
}

/// A suite's IANA name, which Java uses too.
fn cipher_suite_name(suite: &rustls::SupportedCipherSuite) -> String {
    let name = format!("{:?}", suite.suite());
    name.replacen("TLS13_", "TLS_", 1)
}

#[cfg(test)]
mod tests;
