//! The frames of a TCP or TLS stream.

use std::io;

use bytes::Bytes;
use quorate_types::Address;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{ConnectionConfig, connect_tcp};

/// Larger responses are rejected.
const RESPONSE_BYTES_MAX: u32 = 256 * 1024 * 1024;

/// The room for a response before any of it has arrived.
const INITIAL_FRAME_BYTES_MAX: u32 = 4096;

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
) -> io::Result<()> {
    // One write, so as few packets as possible.
    let mut message = Vec::with_capacity(frames.iter().map(|frame| 4 + frame.len()).sum());
    for frame in frames {
        let length = u32::try_from(frame.len()).map_err(io::Error::other)?;
        message.extend_from_slice(&length.to_be_bytes());
        message.extend_from_slice(frame);
    }
    stream.write_all(&message).await?;
    stream.flush().await
}

/// Reads the next frame.
pub(super) async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Bytes> {
    let length = stream.read_u32().await.map_err(explain_eof)?;
    if length > RESPONSE_BYTES_MAX {
        let reason = "the server does not use Kafka's protocol, or it uses TLS";
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }

    // The buffer grows with the received bytes, not with the announced length.
    let mut frame = Vec::with_capacity(length.min(INITIAL_FRAME_BYTES_MAX) as usize);
    let mut rest = stream.take(length.into());
    rest.read_to_end(&mut frame).await?;

    if frame.len() == length as usize {
        Ok(frame.into())
    } else {
        Err(explain_eof(io::ErrorKind::UnexpectedEof.into()))
    }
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
