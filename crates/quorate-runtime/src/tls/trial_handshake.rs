//! Lets a node connect to itself in memory.
//!
//! Open connections survive a reload. Without a trial, a certificate that peers reject would
//! therefore be noticed only at the next restart or election.

use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, Connection, Error, ServerConnection,
};

use super::own_certificate::{CRITICAL_EXTENSION, find_defect};
use super::{ClientTls, ListenerTls, ServerTls, TlsError, certificate_subject};

/// A handshake needs at most three round trips.
const MAX_ROUND_TRIPS: usize = 5;

impl ServerTls {
    /// Performs a handshake in memory between a node's listener and the same node's `client`, as if
    /// a peer with the same settings connected to `host`. Call this method on new configurations
    /// before you [reload](Self::reload) them.
    ///
    /// # Errors
    /// [`TlsError::UnusableCertificate`] if the certificate has to be issued again. Other errors
    /// depend on the host name, the trusted authorities or the time, which can be different for the
    /// real peers.
    pub fn try_handshake(&self, client: &ClientTls, host: &str) -> Result<(), TlsError> {
        let listener = self.0.current();
        let host_error = || TlsError::HostName(host.to_owned());
        let name = ServerName::try_from(host.to_owned()).map_err(|_| host_error())?;

        match handshake_in_memory(&listener, client.client_config(), name) {
            Ok(None) => Ok(()),
            Ok(Some(subject)) => match listener.principal_name(&subject) {
                Ok(_) => Ok(()),
                Err(error) => Err(TlsError::Handshake(format!("{error}; add a rule, or DEFAULT"))),
            },
            Err(error) => {
                let is_host_rejected = matches!(
                    error,
                    Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. })
                );
                Err(match find_defect(&listener.chain, listener.client_auth, is_host_rejected) {
                    Some(defect) => defect,
                    None if is_host_rejected => host_error(),
                    None => TlsError::Handshake(explain_failure(&error)),
                })
            }
        }
    }
}

/// Returns the subject of the client's certificate.
pub(super) fn handshake_in_memory(
    listener: &ListenerTls,
    client: Arc<ClientConfig>,
    name: ServerName<'static>,
) -> Result<Option<String>, Error> {
    let mut client = Connection::from(ClientConnection::new(client, name)?);
    let mut server = Connection::from(ServerConnection::new(listener.config.clone())?);
    for _ in 0..MAX_ROUND_TRIPS {
        transfer_records(&mut client, &mut server)?;
        transfer_records(&mut server, &mut client)?;
    }
    if client.is_handshaking() || server.is_handshaking() {
        return Err(Error::HandshakeNotComplete);
    }
    Ok(server.peer_certificates().and_then(<[_]>::first).and_then(certificate_subject))
}

fn transfer_records(from: &mut Connection, to: &mut Connection) -> Result<(), Error> {
    let tls_error = |error: std::io::Error| Error::General(error.to_string());
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes).map_err(tls_error)?;
    }

    let mut rest = &bytes[..];
    while !rest.is_empty() && to.read_tls(&mut rest).map_err(tls_error)? > 0 {
        to.process_new_packets()?;
    }
    Ok(())
}

/// Describes the failure of a handshake with a peer.
pub(super) fn describe_handshake_error(error: &std::io::Error) -> String {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    if let Some(Error::InvalidCertificate(CertificateError::Other(other))) = cause
        && other.0.downcast_ref() == Some(&webpki::Error::UnsupportedCriticalExtension)
    {
        return format!("a certificate of the peer {CRITICAL_EXTENSION}");
    }
    error.to_string()
}

/// The same cause always has the same text, so that a reload can tell whether a failure is new.
fn explain_failure(error: &Error) -> String {
    let Error::InvalidCertificate(cause) = error else {
        return format!("{error}; check that the enabled protocols and cipher suites suit the key");
    };
    let text = match cause {
        // A new authority with the name of the old one causes a bad signature.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "no authority in the trust store has signed the certificate; first add its authority to the trust stores \
             of all nodes, and any intermediate certificates to the key store"
        }
        CertificateError::ExpiredContext { .. } => {
            "a certificate in the key store has expired; renew it"
        }
        CertificateError::NotValidYetContext { .. } => {
            "a certificate in the key store is not valid yet; check the clock"
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "a certificate in the key store is signed with an unsupported algorithm, such as SHA-1 or P-521; have it \
             signed with SHA-256 or SHA-384, by an authority with an RSA, P-256 or P-384 key"
        }
        _ => return format!("{error}; check the certificates in the key store"),
    };
    text.to_owned()
}
