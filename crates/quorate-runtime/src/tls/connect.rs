//! TLS of connections to other nodes.

use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::ClientTls;
use crate::connection::EncryptedStream;

impl ClientTls {
    /// Performs the handshake with a host on a new connection.
    pub(crate) async fn connect(
        &self,
        host: &str,
        stream: TcpStream,
    ) -> io::Result<Box<dyn EncryptedStream>> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(self.0.current());
        Ok(Box::new(connector.connect(name, stream).await?))
    }

    /// The current configuration, for other clients.
    pub fn client_config(&self) -> Arc<ClientConfig> {
        self.0.current()
    }
}

/// Whether a connection failed because of TLS.
pub(crate) fn is_tls_error(error: &io::Error) -> bool {
    let cause = error.get_ref();
    cause.is_some_and(|cause| cause.is::<rustls::Error>())
}
