//! Performs the TLS handshakes of accepted connections.

use std::io;
use std::sync::Arc;

use quorate_node::events::ConnectionErrorKind;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;

use super::handshake_thread::HandshakeThread;
use super::trial_handshake::describe_handshake_error;
use super::{ListenerTls, ServerTls, certificate_subject};
use crate::acceptor::{Acceptor, PendingConnection};
use crate::connection::{ConnectionStream, EncryptedStream};

/// The approximate memory of a handshake in progress.
const HANDSHAKE_BYTES: usize = 32 * 1024;

/// The handshakes of a listener.
#[derive(Clone)]
pub(crate) struct Handshakes {
    tls: ServerTls,
    thread: Arc<HandshakeThread>,
}

impl Handshakes {
    /// Starts the thread of the handshakes, which ends when `stopping` is cancelled.
    pub(crate) fn start(
        tls: ServerTls,
        thread_name: String,
        stopping: CancellationToken,
    ) -> io::Result<Handshakes> {
        let thread = Arc::new(HandshakeThread::start(thread_name, stopping)?);
        Ok(Handshakes { tls, thread })
    }

    /// Performs a handshake, and opens the connection if that succeeds.
    pub(crate) fn begin_handshake(
        &self,
        acceptor: Arc<Acceptor>,
        pending: PendingConnection,
        stream: TcpStream,
    ) {
        let handshake = self.clone().perform_handshake(acceptor, pending, stream);
        self.thread.spawn(handshake);
    }

    async fn perform_handshake(
        self,
        acceptor: Arc<Acceptor>,
        pending: PendingConnection,
        stream: TcpStream,
    ) {
        let tls = self.tls.0.current();
        let accepting = TlsAcceptor::from(tls.config.clone()).accept(stream);
        let PendingConnection { origin, permit } = &pending;
        permit.add_memory(HANDSHAKE_BYTES);

        let limits = &acceptor.context.limits;
        let handshake = self.thread.run_handshake(origin.address, accepting.into_fallible());
        let result = tokio::select! {
            biased;
            reason = permit.wait_for_close_request() => {
                return acceptor.context.report_event(origin.limit_event(reason));
            }
            result = tokio::time::timeout(limits.tls_handshake_timeout, handshake) => result,
        };

        permit.release_memory(HANDSHAKE_BYTES);
        let (error, _stream) = match result {
            Ok(Ok(stream)) => match tls.client_name(&stream, acceptor.requires_sasl) {
                Ok(subject) => {
                    let stream = ConnectionStream::Encrypted(Box::new(stream));
                    return acceptor.open_connection(pending, stream, subject);
                }
                Err(error) => (error.to_string(), None),
            },
            Ok(Err((error, stream))) => (describe_handshake_error(&error), Some(stream)),
            Err(_elapsed) => ("the handshake timed out".to_owned(), None),
        };

        let what = format!("closed: TLS failed: {error}");
        let event = origin.error_event(ConnectionErrorKind::Tls, what);
        acceptor.context.report_event(event);
        tokio::time::sleep(limits.tls_failure_delay).await;
    }
}

impl ServerTls {
    /// Performs a handshake on the calling task. Returns the mapped subject of the client's
    /// certificate too.
    pub(crate) async fn accept(
        &self,
        socket: TcpStream,
        has_sasl: bool,
    ) -> io::Result<(Box<dyn EncryptedStream>, Option<String>)> {
        let tls = self.0.current();
        let accepted = TlsAcceptor::from(tls.config.clone()).accept(socket).await;
        let stream = accepted
            .map_err(|error| io::Error::new(error.kind(), describe_handshake_error(&error)))?;
        let subject = tls.client_name(&stream, has_sasl)?;
        Ok((Box::new(stream), subject))
    }
}

impl ListenerTls {
    /// The mapped subject of the client's certificate, if it has presented one.
    fn client_name(
        &self,
        stream: &TlsStream<TcpStream>,
        has_sasl: bool,
    ) -> io::Result<Option<String>> {
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        match certificate.map(certificate_subject) {
            None => Ok(None),
            // With SASL, the principal is the user that authenticates.
            Some(subject) if has_sasl => Ok(subject),
            Some(None) => Err(io::Error::other("the certificate has no subject for the principal")),
            Some(Some(subject)) => self.principal_name(&subject).map(Some),
        }
    }

    pub(super) fn principal_name(&self, subject: &str) -> io::Result<String> {
        (self.map_principal)(subject).ok_or_else(|| {
            io::Error::other(format!(
                "no rule of ssl.principal.mapping.rules applies to the subject \"{subject}\""
            ))
        })
    }
}
