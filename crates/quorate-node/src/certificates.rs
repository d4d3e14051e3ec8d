//! The certificates that a node has loaded, as plain data for metrics and health checks.

use quorate_types::WallTime;

/// The store that a certificate is from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CertificateStore {
    /// The key store: the node's own certificate, or an intermediate certificate. Peers reject it
    /// after it has expired.
    Key,
    /// The trust store: an authority. The node does not check its expiry.
    Trust,
}

impl CertificateStore {
    /// `key` or `trust`.
    pub fn name(self) -> &'static str {
        match self {
            CertificateStore::Key => "key",
            CertificateStore::Trust => "trust",
        }
    }
}

/// A certificate that a node uses for new connections.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LoadedCertificate {
    /// The name of the listener that uses it; `None` for the connections to other nodes.
    pub listener: Option<String>,
    /// The store that it is from.
    pub store: CertificateStore,
    /// Its subject, such as `CN=one,O=example`. It may be empty.
    pub subject: String,
    /// Its subject alternative names, such as `DNS:one.example.com` and `IP:10.0.0.1`.
    pub alternative_names: Vec<String>,
    /// Whether it is the certificate of the private key, and not that of an authority.
    pub is_leaf: bool,
    /// Its serial number in hexadecimal digits.
    pub serial: String,
    /// The start of its validity.
    pub valid_from: WallTime,
    /// The end of its validity.
    pub expires: WallTime,
}

/// The certificates of a node, and the state of their files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CertificateStatus {
    /// The certificates that new connections use; empty without TLS.
    pub loaded: Vec<LoadedCertificate>,
    /// Why the node rejects the current contents of its stores. It could not start again with the
    /// same identity.
    pub reload_error: Option<String>,
}
