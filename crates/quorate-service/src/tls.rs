//! TLS between nodes and to clients, and authentication by certificates.

use quorate_runtime::ClientSecurity;
pub use quorate_runtime::tls::TlsError;
use quorate_runtime::tls::{
    ClientAuth, ClientTls, KeyStore, ServerTls, TlsOptions, trust_from_pem,
};

use crate::service::ConnectionSecurity;

/// The TLS configuration of a node, for [`ServiceSpec::with_tls`](crate::ServiceSpec::with_tls).
///
/// A node accepts connections from other nodes only if they present a certificate of the authority
/// for nodes. Everybody with such a certificate can read and change the log, so clients must not
/// have such a certificate.
pub struct Tls {
    key: KeyStore,
    pub(crate) security: ConnectionSecurity,
}

impl Tls {
    /// The node presents the certificate in `key` to other nodes and to clients. The certificate
    /// must be valid for the node's host name. `node_authority` has signed the certificates of all
    /// nodes. Both are PEM texts; `key` contains a private key and its certificates.
    ///
    /// # Errors
    /// If a text cannot be read, or the key does not belong to the certificate.
    pub fn new(key: &[u8], node_authority: &[u8]) -> Result<Tls, TlsError> {
        let key = KeyStore::from_pem(key)?;
        let trust = trust_from_pem(node_authority)?;
        let options = TlsOptions::default();
        let outbound = ClientTls::new(Some(&key), Some(&trust), true, &options)?;
        let security = ConnectionSecurity {
            peer_listener_tls: Some(ServerTls::new(
                &key,
                Some(&trust),
                ClientAuth::Required,
                &options,
            )?),
            client_security: ClientSecurity::default().with_tls(outbound),
            client_listener_tls: Some(ServerTls::new(&key, None, ClientAuth::None, &options)?),
        };
        Ok(Tls { key, security })
    }

    /// Accepts only clients with a certificate of this authority, as a PEM text. A listener for
    /// clients needs that beyond loopback.
    ///
    /// # Errors
    /// If the text cannot be read or contains no certificate.
    pub fn with_client_authority(mut self, authority: &[u8]) -> Result<Tls, TlsError> {
        let trust = trust_from_pem(authority)?;
        let options = TlsOptions::default();
        let clients = ServerTls::new(&self.key, Some(&trust), ClientAuth::Required, &options)?;
        self.security.client_listener_tls = Some(clients);
        Ok(self)
    }
}
