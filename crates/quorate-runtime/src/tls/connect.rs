//! TLS of connections to other nodes.

use std::io;
use std::sync::Arc;

use rustls::client::ResolvesClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::{ClientTls, certificate_subject};
use crate::connection::EncryptedStream;

impl ClientTls {
    /// Performs the handshake with a host on a new connection. Returns the subject of the host's
    /// certificate too.
    pub(crate) async fn connect(
        &self,
        host: &str,
        stream: TcpStream,
    ) -> io::Result<(Box<dyn EncryptedStream>, Option<String>)> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(self.0.current().config.clone());
        let stream = connector.connect(name, stream).await?;

        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let subject = certificate.and_then(certificate_subject);
        Ok((Box::new(stream), subject))
    }

    /// The configuration for other clients. Each of their new connections uses the key and the
    /// trusted certificates of the latest [reload](Self::reload).
    pub fn client_config(&self) -> Arc<ClientConfig> {
        let stores = Arc::new(CurrentStores(self.clone()));
        let mut config = ClientConfig::clone(&self.0.current().config);
        config.dangerous().set_certificate_verifier(stores.clone());
        config.client_auth_cert_resolver = stores;
        Arc::new(config)
    }
}

/// Passes each call to the current configuration.
#[derive(Debug)]
struct CurrentStores(ClientTls);

impl CurrentStores {
    fn verifier(&self) -> Arc<dyn ServerCertVerifier> {
        self.0.0.current().verifier.clone()
    }

    fn key(&self) -> Arc<dyn ResolvesClientCert> {
        self.0.0.current().config.client_auth_cert_resolver.clone()
    }
}

impl ResolvesClientCert for CurrentStores {
    fn resolve(&self, roots: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.key().resolve(roots, schemes)
    }

    fn has_certs(&self) -> bool {
        self.key().has_certs()
    }
}

impl ServerCertVerifier for CurrentStores {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verifier().verify_server_cert(end_entity, intermediates, name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier().verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier().verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier().supported_verify_schemes()
    }
}

/// Whether a connection failed because of TLS.
pub(crate) fn is_tls_error(error: &io::Error) -> bool {
    let cause = error.get_ref();
    cause.is_some_and(|cause| cause.is::<Error>())
}
