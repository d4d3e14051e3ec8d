//! The configurations of TLS, which have no values without the feature `tls`.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_node::certificates::LoadedCertificate;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use crate::acceptor::{Acceptor, PendingConnection};
use crate::connection::EncryptedStream;

/// The TLS configuration of a listener. Needs the feature `tls`.
#[derive(Debug, Clone)]
pub enum ServerTls {}

/// The TLS configuration of connections to other nodes. Needs the feature `tls`.
#[derive(Debug, Clone)]
pub enum ClientTls {}

pub(crate) enum Handshakes {}

impl Handshakes {
    pub(crate) fn start(
        tls: ServerTls,
        _thread_name: String,
        _stopping: CancellationToken,
    ) -> io::Result<Handshakes> {
        match tls {}
    }

    pub(crate) fn begin_handshake(
        &self,
        _acceptor: Arc<Acceptor>,
        _pending: PendingConnection,
        _stream: TcpStream,
    ) {
        match *self {}
    }
}

impl ServerTls {
    /// Whether the listener refuses clients that present no trusted certificate.
    pub fn requires_client_certificate(&self) -> bool {
        match *self {}
    }

    pub(crate) fn certificates(&self) -> Vec<LoadedCertificate> {
        match *self {}
    }

    pub(crate) fn reload_error(&self) -> &Mutex<Option<String>> {
        match *self {}
    }

    pub(crate) async fn accept(
        &self,
        _socket: TcpStream,
        _has_sasl: bool,
    ) -> io::Result<(Box<dyn EncryptedStream>, Option<String>)> {
        match *self {}
    }
}

impl ClientTls {
    pub(crate) fn certificates(&self) -> Vec<LoadedCertificate> {
        match *self {}
    }

    /// Whether the connections present a certificate.
    pub fn has_key(&self) -> bool {
        match *self {}
    }

    /// The configuration of a listener for mutual TLS with the same certificates.
    pub(crate) fn peer_listener(&self) -> io::Result<ServerTls> {
        match *self {}
    }

    pub(crate) fn without_host_name_check(&self) -> io::Result<ClientTls> {
        match *self {}
    }

    pub(crate) async fn connect(
        &self,
        _host: &str,
        _stream: TcpStream,
    ) -> io::Result<(Box<dyn EncryptedStream>, Option<String>)> {
        match *self {}
    }
}

pub(crate) fn is_tls_error(_error: &io::Error) -> bool {
    false
}
