//! The frames of a TCP or TLS stream.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;

use bytes::Bytes;
use quorate_types::Address;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{ConnectionConfig, TransferProgress, connect_tcp};

/// Larger responses are rejected.
const MAX_RESPONSE_BYTES: u32 = 256 * 1024 * 1024;

/// The room for a response before any of it has arrived.
const MAX_INITIAL_FRAME_BYTES: u32 = 4096;

/// A TCP or TLS stream.
pub(super) trait AsyncReadWrite: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> AsyncReadWrite for S {}

/// Connects, and encrypts the connection if TLS is configured.
pub(super) async fn connect(
    server: &Address,
    config: &ConnectionConfig,
) -> io::Result<Box<dyn AsyncReadWrite>> {
    let stream = match config.socket_address {
        Some(address) => TcpStream::connect(address).await?,
        None => connect_tcp(server).await?,
    };
    stream.set_nodelay(true)?;

    // The system would accept megabytes at once, and hide their progress. This limit excludes the
    // bytes in flight, so it does not slow down a long link. The connection also works without it.
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(32 * 1024);

    #[cfg(feature = "tls")]
    if let Some(tls) = &config.tls {
        let name = rustls::pki_types::ServerName::try_from(server.host.clone());
        let connector = tokio_rustls::TlsConnector::from(tls.clone());
        let stream = connector.connect(name.map_err(io::Error::other)?, stream);
        return Ok(Box::new(stream.await?));
    }

    #[cfg(not(feature = "tls"))]
    let _ = config;
    Ok(Box::new(stream))
}

/// Writes frames with their lengths.
pub(super) async fn write_frames(
    stream: &mut (impl AsyncWrite + Unpin),
    frames: &[Bytes],
    progress: &TransferProgress,
) -> io::Result<()> {
    // One write, so as few packets as possible.
    let mut message = Vec::with_capacity(frames.iter().map(|frame| 4 + frame.len()).sum());
    for frame in frames {
        let length = u32::try_from(frame.len()).map_err(io::Error::other)?;
        message.extend_from_slice(&length.to_be_bytes());
        message.extend_from_slice(frame);
    }

    let mut unsent = &message[..];
    let mut has_waited = false;
    while !unsent.is_empty() {
        let write = poll_fn(|context| {
            let poll = Pin::new(&mut *stream).poll_write(context, unsent);
            has_waited |= poll.is_pending();
            poll
        });
        let written = write.await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        unsent = &unsent[written..];

        // A socket with room also accepts bytes for a dead server. A full socket accepts only what
        // has left it.
        if has_waited {
            progress.record(written, message.len());
        }
    }
    stream.flush().await
}

/// Reads the next frame.
pub(super) async fn read_frame(
    stream: &mut (impl AsyncRead + Unpin),
    progress: &TransferProgress,
) -> io::Result<Bytes> {
    let length = stream.read_u32().await.map_err(explain_eof)?;
    if length > MAX_RESPONSE_BYTES {
        let reason = "the server does not use Kafka's protocol, or it uses TLS";
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }

    // The buffer grows with the received bytes, not with the announced length.
    let mut frame = Vec::with_capacity(length.min(MAX_INITIAL_FRAME_BYTES) as usize);
    let mut rest = stream.take(length.into());
    while rest.limit() > 0 {
        let received = rest.read_buf(&mut frame).await?;
        if received == 0 {
            return Err(explain_eof(io::ErrorKind::UnexpectedEof.into()));
        }
        progress.record(received, length as usize);
    }
    Ok(frame.into())
}

fn explain_eof(error: io::Error) -> io::Error {
    match error.kind() {
        kind @ io::ErrorKind::UnexpectedEof => {
            let reason = "the server closed the connection; it may require TLS or a login";
            io::Error::new(kind, reason)
        }
        _ => error,
    }
}
