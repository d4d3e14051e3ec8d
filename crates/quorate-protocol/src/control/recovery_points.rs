//! The tagged field of a snapshot's header that lists the recoveries of its log.
//!
//! Kafka does not know the field and skips it (KIP-482). Each recovery has the offset (`int64`) and the epoch
//! (`int32`) of its start and of its source, the first and the end of the replaced epochs (`int32`), whether
//! the source is a backup (`int8`), and the number (`uint32`) and ids (`int32`) of the old voters.

use bytes::{Buf, BufMut, BytesMut};
use quorate_types::{Epoch, NodeId, OffsetAndEpoch, RecoveryPoint};

use crate::codec::{RawTaggedField, UnknownTags};

/// Kafka numbers its tags from 0, so this one stays free.
const TAG: u32 = 10_002;

/// Adds the field to the tagged fields of a header. A log that was never recovered has none.
pub(super) fn add_to_tags(mut tags: UnknownTags, points: &[RecoveryPoint]) -> UnknownTags {
    if points.is_empty() {
        return tags;
    }

    let mut data = BytesMut::new();
    for point in points {
        for end in [point.start, point.source] {
            data.put_i64(end.offset.0);
            data.put_i32(end.epoch.0);
        }
        data.put_i32(point.replaced_epochs.start.0);
        data.put_i32(point.replaced_epochs.end.0);
        data.put_u8(point.is_from_backup.into());
        data.put_u32(point.old_voters.len() as u32);
        for id in &point.old_voters {
            data.put_i32(id.0);
        }
    }
    tags.insert(RawTaggedField { tag: TAG, data: data.freeze() });
    tags
}

/// The recoveries in the tagged fields of a header. A field of another form is not ours, and is ignored.
pub(super) fn from_tags(tags: &UnknownTags) -> Vec<RecoveryPoint> {
    let field = tags.as_slice().iter().find(|field| field.tag == TAG);
    let mut bytes: &[u8] = field.map_or(&[], |field| &field.data);

    let mut points = Vec::new();
    while !bytes.is_empty() {
        let Some(point) = decode_point(&mut bytes) else {
            return Vec::new();
        };
        points.push(point);
    }
    points
}

fn decode_point(bytes: &mut &[u8]) -> Option<RecoveryPoint> {
    let start = OffsetAndEpoch::new(bytes.try_get_i64().ok()?, bytes.try_get_i32().ok()?);
    let source = OffsetAndEpoch::new(bytes.try_get_i64().ok()?, bytes.try_get_i32().ok()?);
    let replaced_epochs = Epoch(bytes.try_get_i32().ok()?)..Epoch(bytes.try_get_i32().ok()?);
    let is_from_backup = bytes.try_get_u8().ok()? != 0;

    let mut old_voters = Vec::new();
    for _ in 0..bytes.try_get_u32().ok()? {
        old_voters.push(NodeId(bytes.try_get_i32().ok()?));
    }
    Some(RecoveryPoint { start, source, is_from_backup, old_voters, replaced_epochs })
}
