//! The reply to the last command of each recent writer, for its retries.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use quorate_types::{Offset, WallTime};

use crate::codec::{GetField, Malformed, PutField};

const MAX_AGE_MS: i64 = 5 * 60_000;
const MAX_BYTES: usize = 1 << 20;
const OVERHEAD_BYTES: usize = 20;

/// One large reply must not displace all others.
const MAX_REPLY_BYTES: usize = MAX_BYTES / 4;

#[derive(Debug, Default)]
pub(super) struct Replies {
    /// The stamp of each command, and its reply.
    by_offset: BTreeMap<Offset, (WallTime, Bytes)>,
    bytes: usize,
}

impl Replies {
    pub(super) fn get(&self, offset: Offset) -> Option<Bytes> {
        Some(self.by_offset.get(&offset)?.1.clone())
    }

    pub(super) fn insert(&mut self, offset: Offset, time: WallTime, reply: &[u8]) {
        // The reply may be a slice of a large buffer.
        if reply.len() <= MAX_REPLY_BYTES {
            self.by_offset.insert(offset, (time, Bytes::copy_from_slice(reply)));
            self.bytes += OVERHEAD_BYTES + reply.len();
        }
        self.expire(time);
    }

    pub(super) fn remove(&mut self, offset: Offset) {
        if let Some((_, reply)) = self.by_offset.remove(&offset) {
            self.bytes -= OVERHEAD_BYTES + reply.len();
        }
    }

    pub(super) fn expire(&mut self, now: WallTime) {
        while let Some((&offset, (time, _))) = self.by_offset.first_key_value()
            && (self.bytes > MAX_BYTES || now.0.saturating_sub(time.0) > MAX_AGE_MS)
        {
            self.remove(offset);
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.bytes);
        for (offset, (time, reply)) in &self.by_offset {
            bytes.put_i64(offset.0);
            bytes.put_i64(time.0);
            bytes.put_sized(reply);
        }
        bytes
    }

    pub(super) fn decode(mut bytes: Bytes) -> Result<Replies, Malformed> {
        let mut replies = Replies::default();
        while !bytes.is_empty() {
            let (offset, time) = (bytes.get_offset()?, WallTime(bytes.try_get_i64()?));
            replies.insert(offset, time, &bytes.get_sized()?);
        }
        Ok(replies)
    }
}
