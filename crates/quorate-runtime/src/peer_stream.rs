//! A connection between two nodes on which both send frames at any time.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_client::connect_tcp;
use quorate_node::io::Address;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::connection::{EncryptedStream, set_nodelay};
use crate::frame_buffer::{bytes_to_reserve, next_frame};
use crate::tls::ClientTls;

/// The size of small reads, and of the writes that small frames share.
const BUFFER_BYTES: usize = 64 << 10;

/// A connection after its handshake, if it has TLS.
pub struct PeerSocket {
    /// The bytes.
    pub stream: Box<dyn EncryptedStream>,
    /// The subject of the peer's certificate, if the connection has TLS.
    pub subject: Option<String>,
}

impl PeerSocket {
    /// Performs the client's side of the handshake with `host`.
    ///
    /// # Errors
    /// If the handshake fails.
    pub async fn connect(
        socket: TcpStream,
        host: &str,
        tls: Option<&ClientTls>,
    ) -> io::Result<PeerSocket> {
        set_nodelay(&socket);
        let (stream, subject) = match tls {
            Some(tls) => tls.connect(host, socket).await?,
            None => (Box::new(socket) as _, None),
        };
        Ok(PeerSocket { stream, subject })
    }

    /// Performs the server's side of the handshake, which requires a certificate. The node presents
    /// the certificate that `tls` has for its own connections.
    ///
    /// # Errors
    /// If the handshake fails.
    pub async fn accept(socket: TcpStream, tls: Option<&ClientTls>) -> io::Result<PeerSocket> {
        set_nodelay(&socket);
        let (stream, subject) = match tls {
            Some(tls) => tls.peer_listener()?.accept(socket, false).await?,
            None => (Box::new(socket) as _, None),
        };
        Ok(PeerSocket { stream, subject })
    }
}

/// A new connection, in halves that work independently.
pub struct PeerStream {
    /// The receiving half.
    pub reader: FrameReader,
    /// The sending half.
    pub writer: FrameWriter,
    /// The subject of the peer's certificate, if the connection has TLS.
    pub subject: Option<String>,
    /// The peer's IP address.
    pub ip: IpAddr,
}

impl PeerStream {
    /// Connects to a node. With `tls`, both sides present certificates. The host name is not
    /// checked, so the caller must check the subject.
    ///
    /// # Errors
    /// If the node cannot be reached, or the handshake fails.
    pub async fn connect(address: &Address, tls: Option<&ClientTls>) -> io::Result<PeerStream> {
        let tls = tls.map(ClientTls::without_host_name_check).transpose()?;
        PeerStream::connect_to_host(address, tls.as_ref()).await
    }

    /// Like [`connect`](Self::connect), but checks the host name unless `tls` says otherwise.
    ///
    /// # Errors
    /// As that function.
    pub async fn connect_to_host(
        address: &Address,
        tls: Option<&ClientTls>,
    ) -> io::Result<PeerStream> {
        let socket = connect_tcp(address).await?;
        let ip = socket.peer_addr()?.ip();
        Ok(PeerStream::new(PeerSocket::connect(socket, &address.host, tls).await?, ip))
    }

    /// The other side of [`connect`](Self::connect); see [`PeerSocket::accept`].
    ///
    /// # Errors
    /// If the handshake fails.
    pub async fn accept(socket: TcpStream, tls: Option<&ClientTls>) -> io::Result<PeerStream> {
        let ip = socket.peer_addr()?.ip();
        Ok(PeerStream::new(PeerSocket::accept(socket, tls).await?, ip))
    }

    /// Checks that [`accept`](Self::accept) can use these settings.
    ///
    /// # Errors
    /// If there is no key, or a server cannot present its certificate.
    pub fn validate_tls(tls: &ClientTls) -> io::Result<()> {
        tls.peer_listener().map(drop)
    }

    fn new(PeerSocket { stream, subject }: PeerSocket, ip: IpAddr) -> PeerStream {
        let (reader, writer) = tokio::io::split(stream);
        PeerStream {
            reader: FrameReader { stream: reader, buffer: BytesMut::new() },
            writer: FrameWriter(BufWriter::with_capacity(BUFFER_BYTES, writer)),
            subject,
            ip: ip.to_canonical(),
        }
    }
}

/// Receives frames. Memory is allocated for received bytes, not for an announced length.
pub struct FrameReader {
    stream: ReadHalf<Box<dyn EncryptedStream>>,
    buffer: BytesMut,
}

impl FrameReader {
    /// The next frame. This method is cancel safe.
    ///
    /// # Errors
    /// If the connection ends, the frame is longer than `max_bytes`, or no byte arrives for
    /// `max_silence`.
    pub async fn read(&mut self, max_bytes: usize, max_silence: Duration) -> io::Result<Bytes> {
        loop {
            if let Some(frame) = next_frame(&mut self.buffer, max_bytes)? {
                return Ok(frame);
            }

            self.buffer.reserve(bytes_to_reserve(&self.buffer).max(BUFFER_BYTES.min(max_bytes)));
            let Ok(read) = timeout(max_silence, self.stream.read_buf(&mut self.buffer)).await
            else {
                let text = format!("the peer has been silent for {max_silence:?}");
                return Err(io::Error::new(io::ErrorKind::TimedOut, text));
            };
            if read? == 0 {
                let text = "the peer has closed the connection";
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
            }
        }
    }
}

/// Sends frames.
pub struct FrameWriter(BufWriter<WriteHalf<Box<dyn EncryptedStream>>>);

impl FrameWriter {
    /// Buffers a frame behind its length, until the next [`flush`](Self::flush) at the latest.
    ///
    /// # Errors
    /// If the connection breaks.
    pub async fn write(&mut self, frame: &[u8]) -> io::Result<()> {
        // A frame that bypasses the buffer must not wake the peer for its length alone.
        let length = i32::try_from(frame.len()).map_err(io::Error::other)?.to_be_bytes();
        self.0.write_all_buf(&mut bytes::Buf::chain(&length[..], frame)).await
    }

    /// Sends the buffered frames.
    ///
    /// # Errors
    /// If the connection breaks.
    pub async fn flush(&mut self) -> io::Result<()> {
        self.0.flush().await
    }
}
