//! Passes the certificates of peers to rustls's verifiers, with the trusted certificates that may
//! have signed them.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use x509_cert::der::oid::db::rfc5280::{ID_KP_CLIENT_AUTH, ID_KP_SERVER_AUTH};

use super::any_usage::PeerChain;
use super::trust_anchors::Verifiers;
use super::{ClientAuth, TlsError, TrustStore};

/// With `verify_host_name`, a certificate must also be valid for the server's host name.
pub(super) fn server_verifier(
    trust: Option<&TrustStore>,
    provider: &Arc<CryptoProvider>,
    verify_host_name: bool,
) -> Result<Arc<ServerVerifier>, TlsError> {
    let verifiers = Verifiers::new(trust, provider, |roots| {
        WebPkiServerVerifier::builder_with_provider(roots, provider.clone()).build().ok()
    })?;
    Ok(Arc::new(ServerVerifier { verifiers, verify_host_name }))
}

pub(super) fn client_verifier(
    trust: Option<&TrustStore>,
    provider: &Arc<CryptoProvider>,
    client_auth: ClientAuth,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    if client_auth == ClientAuth::None {
        return Ok(WebPkiClientVerifier::no_client_auth());
    }

    let verifiers = Verifiers::new(trust, provider, |roots| {
        WebPkiClientVerifier::builder_with_provider(roots, provider.clone()).build().ok()
    })?;
    Ok(Arc::new(ClientVerifier { verifiers, client_auth }))
}

#[derive(Debug)]
pub(super) struct ServerVerifier {
    verifiers: Verifiers<WebPkiServerVerifier>,
    /// An empty `ssl.endpoint.identification.algorithm` turns it off.
    verify_host_name: bool,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verifier = self.verifiers.select(end_entity)?;
        let (roots, provider) = (&verifier.roots, &self.verifiers.provider);
        let chain = PeerChain { end_entity, intermediates, roots, provider, now };

        let verified = verifier
            .rustls
            .verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
            .or_else(|error| {
                if !chain.allows_any_usage(&error, ID_KP_SERVER_AUTH) {
                    return Err(error);
                }
                verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
                Ok(ServerCertVerified::assertion())
            });
        match verified {
            // The name is verified last, so the rest is valid.
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if !self.verify_host_name => Ok(ServerCertVerified::assertion()),
            other => other,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifiers.all.rustls.verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifiers.all.rustls.verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifiers.all.rustls.supported_verify_schemes()
    }
}

#[derive(Debug)]
struct ClientVerifier {
    verifiers: Verifiers<dyn ClientCertVerifier>,
    client_auth: ClientAuth,
}

impl ClientCertVerifier for ClientVerifier {
    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verifier = self.verifiers.select(end_entity)?;
        let (roots, provider) = (&verifier.roots, &self.verifiers.provider);
        let chain = PeerChain { end_entity, intermediates, roots, provider, now };

        match verifier.rustls.verify_client_cert(end_entity, intermediates, now) {
            Err(error) if chain.allows_any_usage(&error, ID_KP_CLIENT_AUTH) => {
                Ok(ClientCertVerified::assertion())
            }
            other => other,
        }
    }

    fn client_auth_mandatory(&self) -> bool {
        self.client_auth == ClientAuth::Required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifiers.all.rustls.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifiers.all.rustls.verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifiers.all.rustls.verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifiers.all.rustls.supported_verify_schemes()
    }
}
