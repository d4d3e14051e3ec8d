//! Mutual TLS between the nodes of a store and with their clients, with the certificate that each
//! presents to the controllers. Each handshake uses the stores of the latest reload.

use std::io;
use std::sync::Arc;

use super::{ClientAuth, ClientTls, KeyStore, ServerTls, TlsOptions, TrustStore};

impl ClientTls {
    /// Whether the connections present a certificate.
    pub fn has_key(&self) -> bool {
        self.0.current().stores.is_some()
    }

    /// The configuration of a listener for mutual TLS with the same certificates.
    ///
    /// # Errors
    /// If there is no key, or a server cannot present its certificate.
    pub(crate) fn peer_listener(&self) -> io::Result<ServerTls> {
        let (key, trust, options) = &*self.stores()?;
        ServerTls::new(key, Some(trust), ClientAuth::Required, options).map_err(io::Error::other)
    }

    /// The same certificates, for connections that check no host name.
    pub(crate) fn without_host_name_check(&self) -> io::Result<ClientTls> {
        let (key, trust, options) = &*self.stores()?;
        ClientTls::new(Some(key), Some(trust), false, options).map_err(io::Error::other)
    }

    fn stores(&self) -> io::Result<Arc<(KeyStore, TrustStore, TlsOptions)>> {
        self.0.current().stores.clone().ok_or_else(|| io::Error::other("the node has no key"))
    }
}
