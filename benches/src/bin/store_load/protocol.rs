//! The protocol between the load generator and a node.
//!
//! A frame has a length, a correlation id and a message. Responses arrive in any order, so all
//! writers share one connection to each node. Both sides are this program, so a malformed message
//! panics.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate::metadata::PartitionId;
use quorate::store::{Token, WriteId};
use quorate::types::{LeaderEpoch, Offset, TopicId, Uuid, WallTime};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc::UnboundedReceiver;

const READ_BUFFER_BYTES: usize = 128 << 10;
const MAX_FRAMES_PER_WRITE: usize = 64;

pub trait Message {
    fn encode(&self, buffer: &mut BytesMut);
    fn decode(bytes: Bytes) -> Self;
}

pub struct Request {
    pub partition: PartitionId,
    pub operation: Operation,
}

#[derive(Clone)]
pub enum Operation {
    Write(WriteId, Bytes),
    /// Reads one entry with `Freshness::Latest`.
    Read(Offset),
    /// Waits for the entries after a token, or for the first ones.
    Next(Option<Token>),
    WriteInside(InsideLoad, Bytes),
}

/// Writers in the node's own process.
#[derive(Clone, Copy)]
pub struct InsideLoad {
    pub writers: u32,
    pub partitions: u32,
    pub millis: u32,
    /// The least time between the beginnings of two writes of one writer.
    pub interval_micros: u32,
}

pub enum Response {
    Written(Offset, LeaderEpoch),
    Entry(Bytes),
    /// The last entry's offset and epoch, and the data of all entries.
    Entries(Offset, LeaderEpoch, Vec<Bytes>),
    Measured {
        writes: u64,
        p99_micros: u64,
    },
    Failed {
        is_retriable: bool,
        reason: String,
    },
}

impl Message for Request {
    fn encode(&self, buffer: &mut BytesMut) {
        buffer.put_slice(self.partition.topic.0.as_bytes());
        buffer.put_i32(self.partition.index);
        match &self.operation {
            Operation::Write(id, data) => {
                buffer.put_u8(0);
                buffer.put_slice(id.writer.as_bytes());
                buffer.put_u64(id.sequence);
                buffer.put_i64(id.time.0);
                buffer.put_slice(data);
            }
            Operation::Read(offset) => {
                buffer.put_u8(1);
                buffer.put_i64(offset.0);
            }
            Operation::WriteInside(load, data) => {
                buffer.put_u8(3);
                let numbers = [load.writers, load.partitions, load.millis, load.interval_micros];
                numbers.into_iter().for_each(|number| buffer.put_u32(number));
                buffer.put_slice(data);
            }
            Operation::Next(None) => buffer.put_u8(4),
            Operation::Next(Some(token)) => {
                buffer.put_u8(2);
                buffer.put_i64(token.offset.0);
                buffer.put_i32(token.epoch.0);
            }
        }
    }

    fn decode(mut bytes: Bytes) -> Request {
        let partition = PartitionId::new(TopicId(get_uuid(&mut bytes)), bytes.get_i32());
        let operation = match bytes.get_u8() {
            0 => {
                let writer = get_uuid(&mut bytes);
                let sequence = bytes.get_u64();
                let time = WallTime(bytes.get_i64());
                Operation::Write(WriteId { writer, sequence, time }, bytes)
            }
            1 => Operation::Read(Offset(bytes.get_i64())),
            3 => {
                let [writers, partitions, millis, interval_micros] =
                    [(); 4].map(|()| bytes.get_u32());
                Operation::WriteInside(
                    InsideLoad { writers, partitions, millis, interval_micros },
                    bytes,
                )
            }
            4 => Operation::Next(None),
            _ => {
                let (offset, epoch) = (Offset(bytes.get_i64()), LeaderEpoch(bytes.get_i32()));
                Operation::Next(Some(Token { partition, offset, epoch }))
            }
        };
        Request { partition, operation }
    }
}

impl Message for Response {
    fn encode(&self, buffer: &mut BytesMut) {
        match self {
            Response::Written(offset, epoch) => {
                buffer.put_u8(0);
                buffer.put_i64(offset.0);
                buffer.put_i32(epoch.0);
            }
            Response::Entry(data) => {
                buffer.put_u8(1);
                buffer.put_slice(data);
            }
            Response::Entries(offset, epoch, entries) => {
                buffer.put_u8(3);
                buffer.put_i64(offset.0);
                buffer.put_i32(epoch.0);
                entries.iter().for_each(|data| buffer.put_slice(data));
            }
            Response::Measured { writes, p99_micros } => {
                buffer.put_u8(4);
                buffer.put_u64(*writes);
                buffer.put_u64(*p99_micros);
            }
            Response::Failed { is_retriable, reason } => {
                buffer.put_u8(2);
                buffer.put_u8(u8::from(*is_retriable));
                buffer.put_slice(reason.as_bytes());
            }
        }
    }

    fn decode(mut bytes: Bytes) -> Response {
        match bytes.get_u8() {
            0 => Response::Written(Offset(bytes.get_i64()), LeaderEpoch(bytes.get_i32())),
            1 => Response::Entry(bytes),
            3 => Response::Entries(
                Offset(bytes.get_i64()),
                LeaderEpoch(bytes.get_i32()),
                vec![bytes],
            ),
            4 => Response::Measured { writes: bytes.get_u64(), p99_micros: bytes.get_u64() },
            _ => {
                let is_retriable = bytes.get_u8() == 1;
                Response::Failed { is_retriable, reason: String::from_utf8_lossy(&bytes).into() }
            }
        }
    }
}

fn get_uuid(bytes: &mut Bytes) -> Uuid {
    Uuid::from_bytes(bytes.get_u128().to_be_bytes())
}

/// Sends the queued messages with their correlation ids. Messages that wait share a system call.
pub async fn send_frames<M: Message>(
    mut socket: OwnedWriteHalf,
    mut queue: UnboundedReceiver<(u64, M)>,
) -> io::Result<()> {
    let mut messages = Vec::new();
    let mut buffer = BytesMut::new();
    while queue.recv_many(&mut messages, MAX_FRAMES_PER_WRITE).await > 0 {
        for (correlation_id, message) in messages.drain(..) {
            let start = buffer.len();
            buffer.put_u32(0);
            buffer.put_u64(correlation_id);
            message.encode(&mut buffer);
            let length = (buffer.len() - start - 4) as u32;
            buffer[start..start + 4].copy_from_slice(&length.to_be_bytes());
        }
        socket.write_all(&buffer).await?;
        buffer.clear();
    }
    Ok(())
}

/// Passes each message and its correlation id to `handle`, until the peer closes the connection.
pub async fn receive_frames<M: Message>(
    mut socket: OwnedReadHalf,
    mut handle: impl FnMut(u64, M),
) -> io::Result<()> {
    let mut buffer = BytesMut::new();
    loop {
        let frame_bytes = 4 + buffer.first_chunk().map_or(0, |length| u32::from_be_bytes(*length));
        let missing = (frame_bytes as usize).saturating_sub(buffer.len());
        if missing == 0 {
            let mut frame = buffer.split_to(frame_bytes as usize).freeze();
            frame.advance(4);
            handle(frame.get_u64(), M::decode(frame));
            continue;
        }

        if buffer.capacity() - buffer.len() < missing.max(READ_BUFFER_BYTES / 2) {
            buffer.reserve(missing.max(READ_BUFFER_BYTES));
        }
        if socket.read_buf(&mut buffer).await? == 0 {
            return Ok(());
        }
    }
}
