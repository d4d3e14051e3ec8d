//! The sending side of a connection.
//!
//! The event loop writes small frames itself if the socket accepts them at once, which saves two
//! switches of threads. Large frames, later frames of one round, and what the socket does not
//! accept are queued for the connection's task, which joins small frames into one write. While
//! frames are queued, later ones are queued behind them, so all leave in the order in which they
//! were sent. With TLS, the task writes everything.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncWriteExt, WriteHalf};
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::mpsc;
use tokio_util::sync::DropGuard;

use super::EncryptedStream;
use super::flow_control::FlowControl;

/// The maximum size of frames that are copied to be written together.
const MAX_COPY_BYTES: usize = 16 * 1024;

/// The approximate maximum of copied bytes per write.
const WRITE_BYTES: usize = 64 * 1024;

/// The timeout for writing the TLS close message.
const TLS_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) enum WriteStream {
    Plain(Arc<OwnedWriteHalf>),
    Encrypted(WriteHalf<Box<dyn EncryptedStream>>),
}

/// Sends frames on a connection. Dropping it closes the connection once all frames are written.
pub(crate) struct FrameSender {
    /// The socket, unless frames have to be encrypted.
    socket: Option<Arc<OwnedWriteHalf>>,
    queue: mpsc::UnboundedSender<QueuedFrame>,
    /// The number of queued frames.
    queued_frame_count: Arc<AtomicUsize>,
    /// Of an accepted connection.
    flow: Option<Arc<FlowControl>>,
    /// The round of the last frame.
    last_round: Option<u64>,
    /// Cancelled when this is dropped.
    _close_guard: DropGuard,
}

/// Writes the queued frames.
pub(super) struct FrameWriter {
    stream: WriteStream,
    queue: mpsc::UnboundedReceiver<QueuedFrame>,
    queued_frame_count: Arc<AtomicUsize>,
    flow: Option<Arc<FlowControl>>,
}

/// A frame and the number of its written bytes, including the length prefix.
struct QueuedFrame {
    frame: Bytes,
    written_bytes: usize,
}

/// Both ends of a connection's queue of frames. `closing` is cancelled when the sender is dropped.
pub(super) fn frame_queue(
    stream: WriteStream,
    flow: Option<Arc<FlowControl>>,
    closing: DropGuard,
) -> (FrameSender, FrameWriter) {
    let socket = match &stream {
        WriteStream::Plain(socket) => Some(socket.clone()),
        WriteStream::Encrypted(_) => None,
    };

    let (sender, receiver) = mpsc::unbounded_channel();
    let queued = Arc::new(AtomicUsize::new(0));
    let sender = FrameSender {
        socket,
        queue: sender,
        queued_frame_count: queued.clone(),
        flow: flow.clone(),
        last_round: None,
        _close_guard: closing,
    };

    let writer = FrameWriter { stream, queue: receiver, queued_frame_count: queued, flow };
    (sender, writer)
}

impl Drop for FrameSender {
    fn drop(&mut self) {
        if let Some(flow) = &self.flow {
            flow.clear_unanswered_requests();
        }
    }
}

impl FrameSender {
    pub(crate) fn allow_pipelining(&self, requests: usize) {
        if let Some(flow) = &self.flow {
            flow.allow_pipelining(requests);
        }
    }

    /// Accepts larger frames, since the peer has authenticated.
    pub(crate) fn set_authenticated(&self) {
        if let Some(flow) = &self.flow {
            flow.set_authenticated();
        }
    }

    /// Stops reading the connection for a while.
    pub(crate) fn throttle(&self, time: Duration) {
        if let Some(flow) = &self.flow {
            flow.throttle(time);
        }
    }

    /// Sends frames, each with its length before it. Only the first call in a round of the event
    /// loop writes at once: the frames of further ones are better written together.
    pub(crate) fn send_frames(&mut self, frames: Vec<Bytes>, round: u64) {
        let is_first = self.last_round.replace(round) != Some(round);
        let is_idle = self.queued_frame_count.load(Ordering::Acquire) == 0;
        let mut written = 0;
        // Frames are written here only if none is queued, so that they cannot overtake another.
        if let Some(socket) = &self.socket
            && is_first
            && is_idle
        {
            // The task gets the same error again, and closes the connection.
            written = try_write(socket, &frames).unwrap_or(0);
        }

        let mut written_frame_count = 0;
        for frame in frames {
            let written_bytes = written.min(4 + frame.len());
            written -= written_bytes;

            let is_written = written_bytes == 4 + frame.len();
            if let Some(flow) = &self.flow {
                flow.record_response(if is_written { 0 } else { frame.len() });
            }

            if is_written {
                written_frame_count += 1;
            } else {
                self.queued_frame_count.fetch_add(1, Ordering::AcqRel);
                // Fails only if the connection is closed. The node is notified of that anyway.
                let _ = self.queue.send(QueuedFrame { frame, written_bytes });
            }
        }

        if let Some(flow) = &self.flow
            && written_frame_count > 0
        {
            flow.record_written_responses(written_frame_count, 0);
        }
    }
}

/// Writes the first frames, as long as they are small together. Returns the number of written
/// bytes.
fn try_write(socket: &OwnedWriteHalf, frames: &[Bytes]) -> io::Result<usize> {
    let bytes: usize = frames.iter().map(|frame| 4 + frame.len()).sum();
    let mut joined = Vec::with_capacity(bytes.min(4 + MAX_COPY_BYTES));
    for frame in frames {
        if joined.len() + frame.len() > MAX_COPY_BYTES {
            break;
        }
        joined.extend_from_slice(&length_prefix(frame)?);
        joined.extend_from_slice(frame);
    }

    if joined.is_empty() {
        return Ok(0);
    }
    socket.try_write(&joined)
}

fn length_prefix(frame: &[u8]) -> io::Result<[u8; 4]> {
    let length = u32::try_from(frame.len()).map_err(io::Error::other)?;
    Ok(length.to_be_bytes())
}

impl FrameWriter {
    /// Writes queued frames until the sender is dropped and all are written, or the connection
    /// breaks.
    pub(super) async fn run(mut self) -> io::Result<()> {
        let result = self.write_until_closed().await;
        if let WriteStream::Encrypted(stream) = &mut self.stream {
            // The peer may be gone.
            let _ = tokio::time::timeout(TLS_CLOSE_TIMEOUT, stream.shutdown()).await;
        }
        result
    }

    async fn write_until_closed(&mut self) -> io::Result<()> {
        while let Some(first) = self.queue.recv().await {
            let (frames, bytes) = self.write_queued_frames(first).await?;
            if let Some(flow) = &self.flow {
                flow.record_written_responses(frames, bytes);
            }
            self.queued_frame_count.fetch_sub(frames, Ordering::AcqRel);
        }
        Ok(())
    }

    /// Writes a frame and some of those queued behind it. Returns how many, and the sum of their
    /// sizes.
    async fn write_queued_frames(&mut self, first: QueuedFrame) -> io::Result<(usize, usize)> {
        let mut small = BytesMut::new();
        let mut frames = 0;
        let mut bytes = 0;
        let mut next = Some(first);
        while let Some(QueuedFrame { frame, written_bytes: written }) = next {
            frames += 1;
            bytes += frame.len();

            let prefix = length_prefix(&frame)?;
            small.extend_from_slice(prefix.get(written..).unwrap_or_default());
            let rest = frame.get(written.saturating_sub(4)..).unwrap_or_default();
            if rest.len() <= MAX_COPY_BYTES {
                small.extend_from_slice(rest);
            } else {
                self.write_all(&small).await?;
                small.clear();
                self.write_all(rest).await?;
            }

            if small.len() > WRITE_BYTES {
                break;
            }
            next = self.queue.try_recv().ok();
        }

        self.write_all(&small).await?;
        Ok((frames, bytes))
    }

    async fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let written = match &mut self.stream {
                WriteStream::Plain(socket) => {
                    socket.writable().await?;
                    match socket.try_write(bytes) {
                        Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                        written => written?,
                    }
                }
                WriteStream::Encrypted(stream) => stream.write(bytes).await?,
            };
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }

            bytes = bytes.get(written..).unwrap_or_default();
            if let Some(flow) = &self.flow {
                flow.record_activity(written);
            }
        }

        match &mut self.stream {
            WriteStream::Plain(_) => Ok(()),
            WriteStream::Encrypted(stream) => stream.flush().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::net::{TcpListener, TcpStream};
    use tokio_util::sync::CancellationToken;

    use super::*;

    /// A sender whose writer runs, and the peer's socket.
    async fn connect_frame_sender() -> (FrameSender, TcpStream) {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let (peer, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
        let (_, socket) = accepted.unwrap().0.into_split();
        let stream = WriteStream::Plain(Arc::new(socket));
        let (sender, writer) = frame_queue(stream, None, CancellationToken::new().drop_guard());
        tokio::spawn(writer.run());
        (sender, peer.unwrap())
    }

    async fn read_frame(peer: &mut TcpStream) -> Vec<u8> {
        let length = peer.read_u32().await.unwrap();
        let mut frame = vec![0; length as usize];
        peer.read_exact(&mut frame).await.unwrap();
        frame
    }

    /// The n-th frame, of a size that depends on it.
    fn frame(n: usize) -> Bytes {
        let size = [10, 300, MAX_COPY_BYTES, MAX_COPY_BYTES + 1, 200_000][n % 5];
        Bytes::from(vec![n as u8; size])
    }

    #[tokio::test]
    async fn frames_are_written_in_order() {
        let (mut sender, mut peer) = connect_frame_sender().await;
        // Far more than the socket buffers before the peer reads, and several frames a round.
        for n in 0..300 {
            sender.send_frames(vec![frame(n)], n as u64 / 3);
        }
        for n in 0..300 {
            assert_eq!(read_frame(&mut peer).await, frame(n), "frame {n}");
        }
        sender.send_frames(vec![frame(1)], 1000);
        assert_eq!(read_frame(&mut peer).await, frame(1));
    }

    #[tokio::test]
    async fn joined_frames_stay_whole_when_the_socket_accepts_only_a_part() {
        let (mut sender, mut peer) = connect_frame_sender().await;
        sender.socket.clone().unwrap().writable().await.unwrap();
        let small = |n: usize| Bytes::from(vec![n as u8; 1000 + n % 7]);

        let mut count = 0;
        while sender.queued_frame_count.load(Ordering::Acquire) == 0 {
            sender.send_frames((count..count + 10).map(small).collect(), count as u64);
            count += 10;
        }
        assert!(count > 10, "the first frames were written at once");
        for n in 0..count {
            assert_eq!(read_frame(&mut peer).await, small(n), "frame {n}");
        }
    }

    #[tokio::test]
    async fn a_dropped_sender_closes_the_connection_once_all_frames_are_written() {
        let (mut sender, mut peer) = connect_frame_sender().await;
        for n in 0..50 {
            sender.send_frames(vec![frame(n)], 0);
        }
        drop(sender);
        for n in 0..50 {
            assert_eq!(read_frame(&mut peer).await, frame(n), "frame {n}");
        }
        assert_eq!(peer.read(&mut [0]).await.unwrap(), 0, "then it is closed");
    }

    #[tokio::test]
    async fn the_first_frame_of_a_round_is_written_by_the_sender() {
        let (mut sender, mut peer) = connect_frame_sender().await;
        // Tokio knows that a new socket is writable only once the reactor was polled.
        let socket = sender.socket.clone().unwrap();
        socket.writable().await.unwrap();
        sender.send_frames(vec![frame(0)], 0);
        assert_eq!(sender.queued_frame_count.load(Ordering::Acquire), 0);
        sender.send_frames(vec![frame(1)], 0);
        assert_eq!(sender.queued_frame_count.load(Ordering::Acquire), 1);
        assert_eq!(read_frame(&mut peer).await, frame(0));
        assert_eq!(read_frame(&mut peer).await, frame(1));
    }
}
