//! The tagged field of a snapshot's header that lists the recoveries of its log.
//!
//! Kafka does not know the field and skips it (KIP-482). Each recovery has its start, its source, whether
//! that is a backup (`int8`), the ids of the old voters (`int32`), and the start and the end of each replaced
//! log. A place in a log is an offset (`int64`) and an epoch (`int32`). A list begins with its length (`uint32`).

use bytes::{Buf, BufMut, BytesMut};
use quorate_types::{NodeId, OffsetAndEpoch, RecoveryPoint};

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
        put_place(&mut data, point.start);
        put_place(&mut data, point.source);
        data.put_u8(point.is_from_backup.into());
        data.put_u32(point.old_voters.len() as u32);
        for id in &point.old_voters {
            data.put_i32(id.0);
        }
        data.put_u32(point.replaced_logs.len() as u32);
        for log in &point.replaced_logs {
            put_place(&mut data, *log.start());
            put_place(&mut data, *log.end());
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
    let (start, source) = (get_place(bytes)?, get_place(bytes)?);
    let is_from_backup = bytes.try_get_u8().ok()? != 0;

    let mut old_voters = Vec::new();
    for _ in 0..bytes.try_get_u32().ok()? {
        old_voters.push(NodeId(bytes.try_get_i32().ok()?));
    }
    let mut replaced_logs = Vec::new();
    for _ in 0..bytes.try_get_u32().ok()? {
        replaced_logs.push(get_place(bytes)?..=get_place(bytes)?);
    }
    Some(RecoveryPoint { start, source, is_from_backup, old_voters, replaced_logs })
}

fn put_place(data: &mut BytesMut, place: OffsetAndEpoch) {
    data.put_i64(place.offset.0);
    data.put_i32(place.epoch.0);
}

fn get_place(bytes: &mut &[u8]) -> Option<OffsetAndEpoch> {
    Some(OffsetAndEpoch::new(bytes.try_get_i64().ok()?, bytes.try_get_i32().ok()?))
}
