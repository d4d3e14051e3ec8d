//! An accepted connection whose frames a task of the user reads and writes, instead of a node.

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::connection::{EncryptedStream, bytes_to_reserve, next_frame, set_nodelay};
use crate::tls::ServerTls;

/// A TCP or TLS stream of frames, each with a length prefix of four bytes.
///
/// Memory is allocated for received bytes, not for the length that the peer announces.
pub struct FramedStream {
    stream: Box<dyn EncryptedStream>,
    buffer: BytesMut,
    certificate_subject: Option<String>,
}

impl FramedStream {
    /// Takes an accepted socket, and performs the TLS handshake if there is a configuration. `has_sasl` means that
    /// the client is going to log in, so that its certificate needs no subject.
    ///
    /// # Errors
    /// If the handshake fails.
    pub async fn accept(
        socket: TcpStream,
        tls: Option<&ServerTls>,
        has_sasl: bool,
    ) -> io::Result<FramedStream> {
        set_nodelay(&socket);
        let (stream, certificate_subject): (Box<dyn EncryptedStream>, _) = match tls {
            Some(tls) => tls.accept(socket, has_sasl).await?,
            None => (Box::new(socket), None),
        };
        Ok(FramedStream { stream, buffer: BytesMut::new(), certificate_subject })
    }

    /// The subject of the client's trusted certificate, if it has presented one.
    pub fn certificate_subject(&self) -> Option<&str> {
        self.certificate_subject.as_deref()
    }

    /// The next frame without its prefix, or `None` if the peer has closed the connection. It is cancel safe.
    ///
    /// # Errors
    /// If the connection breaks; `InvalidData` if the frame is longer than `bytes_max`.
    pub async fn read_frame(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        loop {
            if let Some(frame) = next_frame(&mut self.buffer, bytes_max)? {
                return Ok(Some(frame));
            }
            self.buffer.reserve(bytes_to_reserve(&self.buffer));
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Ok(None);
            }
        }
    }

    /// Writes a frame behind its prefix, without copying it.
    ///
    /// # Errors
    /// If the connection breaks, or the frame has 2 GiB or more.
    pub async fn write_frame(&mut self, frame: Bytes) -> io::Result<()> {
        let prefix = i32::try_from(frame.len()).map_err(io::Error::other)?.to_be_bytes();
        self.stream.write_all_buf(&mut Buf::chain(&prefix[..], frame)).await?;
        self.stream.flush().await
    }
}
