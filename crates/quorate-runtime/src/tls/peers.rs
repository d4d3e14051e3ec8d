//! Mutual TLS between the nodes of a store, with the certificate that each node presents to the
//! controllers. Each handshake uses the stores of the latest reload.

use std::io;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::{
    ClientAuth, ClientTls, KeyStore, ServerTls, TlsOptions, TrustStore, certificate_subject,
};
use crate::connection::EncryptedStream;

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

    /// Performs a handshake without a check of the host name, and returns the peer's subject.
    pub(crate) async fn connect_to_peer(
        &self,
        host: &str,
        stream: TcpStream,
    ) -> io::Result<(Box<dyn EncryptedStream>, Option<String>)> {
        let (key, trust, options) = &*self.stores()?;
        let tls =
            ClientTls::new(Some(key), Some(trust), false, options).map_err(io::Error::other)?;
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let stream =
            TlsConnector::from(tls.0.current().config.clone()).connect(name, stream).await?;

        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let subject = certificate.and_then(certificate_subject);
        Ok((Box::new(stream), subject))
    }

    fn stores(&self) -> io::Result<Arc<(KeyStore, TrustStore, TlsOptions)>> {
        self.0.current().stores.clone().ok_or_else(|| io::Error::other("the node has no key"))
    }
}
