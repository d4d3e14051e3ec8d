//! The tagged field of a snapshot's header that lists the starts of its epochs.
//!
//! Kafka does not know the field and skips it (KIP-482). Each epoch takes 16 bytes: the epoch (`int32`),
//! the offset of its first batch (`int64`), and the checksum of that batch (`uint32`).

use bytes::{Buf, BufMut, BytesMut};
use quorate_types::{Epoch, EpochStart, Offset};

use crate::codec::{RawTaggedField, UnknownTags};

/// Kafka numbers its tags from 0, so this one stays free.
const TAG: u32 = 10_001;

const EPOCH_START_BYTES: usize = 16;

/// The tagged fields of a header. Without epochs there are none, as in Kafka.
pub(super) fn to_tags(epochs: &[EpochStart]) -> UnknownTags {
    if epochs.is_empty() {
        return UnknownTags::default();
    }

    let mut data = BytesMut::with_capacity(epochs.len() * EPOCH_START_BYTES);
    for start in epochs {
        data.put_i32(start.epoch.0);
        data.put_i64(start.offset.0);
        data.put_u32(start.checksum);
    }
    UnknownTags::from_iter([RawTaggedField { tag: TAG, data: data.freeze() }])
}

/// The epochs in the tagged fields of a header. A field of another length is not ours, and is ignored.
pub(super) fn from_tags(tags: &UnknownTags) -> Vec<EpochStart> {
    let is_ours = |field: &&RawTaggedField| {
        field.tag == TAG && field.data.len().is_multiple_of(EPOCH_START_BYTES)
    };
    let Some(field) = tags.as_slice().iter().find(is_ours) else {
        return Vec::new();
    };

    let decode = |mut bytes: &[u8]| EpochStart {
        epoch: Epoch(bytes.get_i32()),
        offset: Offset(bytes.get_i64()),
        checksum: bytes.get_u32(),
    };
    field.data.chunks_exact(EPOCH_START_BYTES).map(decode).collect()
}
