//! Mutual TLS on a user's own sockets.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use quorate_metadata::authorizer::Principal;
use quorate_runtime::tls::ClientTls;
use quorate_runtime::{EncryptedStream, PeerSocket};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// A silent peer must not hold its socket for ever.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection of your own protocol with mutual TLS, for example between a data node and its
/// client.
///
/// Both sides use the certificates with which they connect to the controllers, from
/// [`ClientSecurity::tls`](crate::ClientSecurity::tls). Each handshake uses the latest
/// [reload](crate::tls::watch_pem_files), and open connections are not affected by one.
///
/// Writes are buffered, so flush after each message. The socket gets `TCP_NODELAY`.
///
/// ```no_run
/// use quorate::metadata::authorizer::Principal;
/// use quorate::tls::{TlsStream, watch_pem_files};
/// use tokio::io::AsyncWriteExt;
///
/// # async fn serve(socket: tokio::net::TcpStream) -> Result<(), Box<dyn std::error::Error>> {
/// let security = watch_pem_files("ca.pem", Some("node.pem".as_ref()))?;
/// let tls = security.tls().ok_or("no TLS")?;
///
/// // In the task of each accepted socket:
/// let mut stream = TlsStream::accept(socket, tls).await?;
/// if *stream.principal() == Principal::user("CN=client") {
///     stream.write_all(b"welcome").await?;
///     stream.flush().await?;
/// }
/// # Ok(()) }
/// ```
pub struct TlsStream {
    stream: Box<dyn EncryptedStream>,
    principal: Principal,
}

impl TlsStream {
    /// Performs the server's handshake on an accepted socket. The client must present a certificate
    /// of an authority that `tls` trusts.
    ///
    /// # Errors
    /// If the client has no trusted certificate with a subject, if `tls` has no key that a server
    /// can use, or if the handshake takes more than ten seconds.
    pub async fn accept(socket: TcpStream, tls: &ClientTls) -> io::Result<TlsStream> {
        TlsStream::after(PeerSocket::accept(socket, Some(tls))).await
    }

    /// Performs the client's handshake on a socket that is connected to `host`, which is a name or
    /// an IP address without a port. The server's certificate must be valid for that host.
    ///
    /// # Errors
    /// If the server's certificate is not trusted, or the handshake takes more than ten seconds. If
    /// the server rejects the client's certificate, only the first read may fail.
    pub async fn connect(socket: TcpStream, host: &str, tls: &ClientTls) -> io::Result<TlsStream> {
        TlsStream::after(PeerSocket::connect(socket, host, Some(tls))).await
    }

    /// The peer, named by the whole subject of its certificate, such as `User:CN=client`. A server
    /// without a subject is [anonymous](Principal::anonymous). To apply the cluster's ACLs, pass
    /// the principal to a [`ClientAuthorizer`](crate::metadata::authorizer::ClientAuthorizer).
    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    async fn after(handshake: impl Future<Output = io::Result<PeerSocket>>) -> io::Result<Self> {
        let too_slow = |_| io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake timed out");
        let PeerSocket { stream, subject } =
            timeout(HANDSHAKE_TIMEOUT, handshake).await.map_err(too_slow)??;
        Ok(TlsStream {
            stream,
            principal: subject.map_or_else(Principal::anonymous, Principal::user),
        })
    }
}

impl AsyncRead for TlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for TlsStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl fmt::Debug for TlsStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsStream").field("principal", &self.principal).finish_non_exhaustive()
    }
}
