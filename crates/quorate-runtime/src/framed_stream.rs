//! An accepted connection whose frames a task of the user reads and writes, instead of a node.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_client::TransferProgress;
use quorate_node::io::api_of_request;
use quorate_protocol::messages::ApiKey;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;

use crate::clock::Clock;
use crate::connection::{EncryptedStream, set_nodelay};
use crate::frame_buffer::{bytes_to_reserve, next_frame, peek_frame};
use crate::memory_limit::{MemoryAccount, MemoryLimit};
use crate::request_memory::{MAX_SMALL_REQUEST_BYTES, MemoryPool};
use crate::tls::ServerTls;

/// The memory that the [`FramedStream`]s of a broker share.
///
/// - Frames that are being received or sent may hold `max_bytes`; other requests than Produce count
///   twice. Above that, the streams that have held most for longest without progress fail.
/// - A request above 8 KiB counts while it is handled, until its stream is used again or dropped.
///   Produce requests may hold half of `max_bytes`. Follower fetches, consumer fetches, Metadata
///   and all other requests may hold a sixteenth each. Further requests wait.
pub struct StreamMemory {
    limit: Arc<MemoryLimit>,
    // A Produce waits for the next Fetch of the followers, and a forwarded request for the
    // controller. With one pool they would hold up what they wait for.
    produce: MemoryPool,
    // A client chooses how long its Fetch waits, so it could keep the followers out of a common
    // pool.
    follower_fetch: MemoryPool,
    consumer_fetch: MemoryPool,
    metadata: MemoryPool,
    others: MemoryPool,
}

impl StreamMemory {
    /// Memory for streams whose frames are clearly smaller than `max_bytes`.
    pub fn new(clock: Clock, max_bytes: usize) -> StreamMemory {
        StreamMemory {
            limit: MemoryLimit::new(clock, max_bytes),
            produce: MemoryPool::new(max_bytes / 2),
            follower_fetch: MemoryPool::new(max_bytes / 16),
            consumer_fetch: MemoryPool::new(max_bytes / 16),
            metadata: MemoryPool::new(max_bytes / 16),
            others: MemoryPool::new(max_bytes / 16),
        }
    }

    /// Waits until there is room for a request. A stream has one at a time, so a small one needs
    /// none.
    async fn reserve(&self, request: &[u8], can_replicate: bool) -> Option<OwnedSemaphorePermit> {
        let pool = match api_of_request(request) {
            _ if request.len() <= MAX_SMALL_REQUEST_BYTES => return None,
            Some(ApiKey::Produce) => &self.produce,
            Some(ApiKey::Fetch) if can_replicate => &self.follower_fetch,
            Some(ApiKey::Fetch) => &self.consumer_fetch,
            Some(ApiKey::Metadata) => &self.metadata,
            _ => &self.others,
        };
        pool.reserve(request.len()).await
    }
}

/// A TCP or TLS stream of frames, each with a length prefix of four bytes.
///
/// Memory is allocated for received bytes, not for the length that the peer announces.
pub struct FramedStream {
    stream: Box<dyn EncryptedStream>,
    buffer: BytesMut,
    certificate_subject: Option<String>,
    memory: Arc<StreamMemory>,
    account: MemoryAccount,
    /// What the buffer counts for in the account.
    counted_bytes: usize,
    /// The reservation of the request that is being handled.
    request: Option<OwnedSemaphorePermit>,
    can_replicate: bool,
    progress: TransferProgress,
}

impl FramedStream {
    /// Takes an accepted socket, and performs the TLS handshake if there is a configuration.
    /// `has_sasl` means that the client is going to log in, so that its certificate needs no
    /// subject.
    ///
    /// # Errors
    /// If the handshake fails.
    pub async fn accept(
        socket: TcpStream,
        tls: Option<&ServerTls>,
        has_sasl: bool,
        memory: Arc<StreamMemory>,
    ) -> io::Result<FramedStream> {
        set_nodelay(&socket);
        let (stream, certificate_subject): (Box<dyn EncryptedStream>, _) = match tls {
            Some(tls) => tls.accept(socket, has_sasl).await?,
            None => (Box::new(socket), None),
        };

        Ok(FramedStream {
            stream,
            buffer: BytesMut::new(),
            certificate_subject,
            account: memory.limit.add_connection(false),
            memory,
            counted_bytes: 0,
            request: None,
            can_replicate: false,
            progress: TransferProgress::default(),
        })
    }

    /// Sets whether the peer may fetch as a follower. A follower's fetches have their own share of
    /// the [memory](StreamMemory), so consumers cannot delay them.
    pub fn set_can_replicate(&mut self, can_replicate: bool) {
        self.can_replicate = can_replicate;
    }

    /// The subject of the client's trusted certificate after the principal mapping, if the client
    /// has presented a certificate.
    pub fn certificate_subject(&self) -> Option<&str> {
        self.certificate_subject.as_deref()
    }

    /// The progress of large frames in both directions.
    pub fn progress(&self) -> &TransferProgress {
        &self.progress
    }

    /// The next frame without its prefix, or `None` if the peer has closed the connection. This
    /// method is cancel safe.
    ///
    /// # Errors
    /// If the connection breaks; `InvalidData` if the frame is longer than `max_bytes`;
    /// `OutOfMemory` if the stream must be dropped to free [memory](StreamMemory).
    pub async fn read_frame(&mut self, max_bytes: usize) -> io::Result<Option<Bytes>> {
        self.request = None;
        loop {
            if let Some(frame) = peek_frame(&self.buffer, max_bytes)? {
                let reserving = async { Ok(self.memory.reserve(frame, self.can_replicate).await) };
                self.request = unless_closed(&self.account, reserving).await?;
                let frame = next_frame(&mut self.buffer, max_bytes);
                self.count_buffer();
                return frame;
            }

            let reading = async {
                self.account.wait_for_room(self.buffer.len()).await;
                let bytes = bytes_to_reserve(&self.buffer);
                self.buffer.reserve(bytes);
                self.stream.read_buf(&mut (&mut self.buffer).limit(bytes)).await
            };
            let received = unless_closed(&self.account, reading).await?;
            if received == 0 {
                return Ok(None);
            }
            self.progress.record(received, self.buffer.len());
            self.account.record_activity(received);
            self.count_buffer();
        }
    }

    /// Counts the buffer towards the memory limit. That is made for the largest Produce request,
    /// and all others have at most a tenth of its size. They count twice, as much as their buffers
    /// can allocate.
    fn count_buffer(&mut self) {
        let api = self.buffer.get(4..).and_then(api_of_request);
        let bytes = self.buffer.len() * if api == Some(ApiKey::Produce) { 1 } else { 2 };

        let counted = std::mem::replace(&mut self.counted_bytes, bytes);
        if bytes > counted {
            self.account.add_memory(bytes - counted);
        } else {
            self.account.release_memory(counted - bytes);
        }
    }

    /// Writes a frame behind its prefix, without copying it.
    ///
    /// # Errors
    /// If the connection breaks, or the frame has 2 GiB or more; `OutOfMemory` if the stream must
    /// be dropped to free [memory](StreamMemory).
    pub async fn write_frame(&mut self, frame: Bytes) -> io::Result<()> {
        let prefix = i32::try_from(frame.len()).map_err(io::Error::other)?.to_be_bytes();

        // A peer that does not read must not hold up the requests of others. The caller may still
        // hold its request, so that counts for the stream again, which can be closed.
        let bytes = frame.len() + self.request.take().map_or(0, |request| request.num_permits());
        self.account.record_activity(0);
        self.account.add_memory(bytes);

        let mut unsent = Buf::chain(&prefix[..], frame);
        while unsent.has_remaining() {
            let written = unless_closed(&self.account, self.stream.write_buf(&mut unsent)).await?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            self.progress.record(written, bytes);
            self.account.record_activity(written);
        }
        unless_closed(&self.account, self.stream.flush()).await?;
        self.account.release_memory(bytes);
        Ok(())
    }
}

/// Waits for `work`, but fails as soon as the stream has to free its memory.
async fn unless_closed<T>(
    account: &MemoryAccount,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    tokio::select! {
        biased;
        _ = account.wait_for_close_request() => Err(io::Error::new(
            io::ErrorKind::OutOfMemory,
            "requests and responses of all connections take more memory than queued.max.request.bytes allows, and \
             this one has held most for longest",
        )),
        result = work => result,
    }
}
