//! A checksum of all replies of a state, by which the replicas [compare](crate::state) their
//! states.

use bytes::{Buf, BufMut};
use quorate_broker::replicas::LogPosition;
use quorate_types::Offset;

use crate::codec::{GetField, Malformed, PutField};

/// The sum of the [hashes](hash_reply) of all replies from an offset on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Checksum {
    /// This is 0 unless the state comes from a checkpoint without a checksum.
    pub origin: Offset,
    pub sum: u32,
}

/// What a leader's state has replied to the commands before a position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Receipt {
    pub position: LogPosition,
    pub checksum: Checksum,
}

/// This function is part of the stored formats.
pub(crate) fn hash_reply(offset: Offset, reply: &[u8]) -> u32 {
    // A CRC is linear, so the same difference in two replies could otherwise cancel out.
    let hash = crc32c::crc32c_append(offset.0 as u32, reply).wrapping_mul(0x9e37_79b1);
    hash ^ (hash >> 15)
}

impl Checksum {
    pub(crate) const BYTES: usize = 12;

    pub(crate) fn encode(self, bytes: &mut Vec<u8>) {
        bytes.put_i64(self.origin.0);
        bytes.put_u32(self.sum);
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Result<Checksum, Malformed> {
        Ok(Checksum { origin: bytes.get_offset()?, sum: bytes.try_get_u32()? })
    }
}

impl Receipt {
    pub(crate) const BYTES: usize = 12 + Checksum::BYTES;

    pub(crate) fn encode(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(Receipt::BYTES);
        bytes.put_position(self.position);
        self.checksum.encode(&mut bytes);
        bytes
    }

    /// Zeros and an empty slice have no receipt.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Receipt> {
        let position = bytes.get_position().ok().filter(|it| it.offset > Offset::ZERO)?;
        Some(Receipt { position, checksum: Checksum::decode(bytes).ok()? })
    }
}
