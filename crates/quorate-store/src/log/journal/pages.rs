//! The bytes of a journal's file: pages of 4 KiB, each with *fragments* of segments.
//!
//! | Bytes | Field of a fragment |
//! |---|---|
//! | 1 | whether it counts or is cancelled |
//! | 4 | the CRC-32C of the rest, which begins with the file's seed and the fragment's place |
//! | 2 | the length of its bytes |
//! | 20, 8, 8 | the partition, the segment's number, and the position there |
//!
//! No fragment crosses a page, so a reader continues after damage without a search, in which a
//! user's data could pass for a fragment. The first byte is outside the checksum, so a cancellation
//! changes one byte, and cannot tear a neighbour. A later format needs another file name.

use bytes::{Buf, BufMut};
use quorate_metadata::PartitionId;

use crate::codec::{GetField, Malformed, PutField};

const PAGE_BYTES: usize = 4096;
const HEADER_BYTES: usize = 43;

/// No single flipped bit turns one of these into the other, or into the zeros of a hole.
const COUNTS: u8 = 0xa5;
pub(super) const CANCELLED: u8 = 0x5a;

/// Where some bytes belong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    pub partition: PartitionId,
    pub segment: u64,
    pub position: u64,
}

fn checksum(seed: u32, place: u64, body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(seed, &place.to_be_bytes()), body)
}

/// The bytes that continue a file.
pub(super) struct PageWriter {
    pub seed: u32,
    /// The length of the file before these bytes.
    pub start: u64,
    pub bytes: Vec<u8>,
}

impl PageWriter {
    /// Calls `on_fragment` with the place of each fragment in the file, and its end in the segment.
    pub(super) fn put(
        &mut self,
        mut to: Target,
        mut data: &[u8],
        mut on_fragment: impl FnMut(u64, u64),
    ) {
        while !data.is_empty() {
            let place = self.start + self.bytes.len() as u64;
            let room = PAGE_BYTES - place as usize % PAGE_BYTES;
            if room <= HEADER_BYTES {
                self.bytes.put_bytes(0, room);
                continue;
            }

            let (part, rest) = data.split_at(data.len().min(room - HEADER_BYTES));
            self.bytes.put_u8(COUNTS);
            let checksum_at = self.bytes.len();
            self.bytes.put_u32(0);
            self.bytes.put_u16(part.len() as u16);
            self.bytes.put_partition(to.partition);
            self.bytes.put_u64(to.segment);
            self.bytes.put_u64(to.position);
            self.bytes.put_slice(part);
            let (mut stored, body) = self.bytes[checksum_at..].split_at_mut(4);
            stored.put_u32(checksum(self.seed, place, body));

            to.position += part.len() as u64;
            on_fragment(place, to.position);
            data = rest;
        }
    }
}

/// Passes on the fragments that count, in their order. Returns the numbers of the bad pages.
pub(super) fn read(
    seed: u32,
    file: &[u8],
    mut on_fragment: impl FnMut(Target, &[u8]),
) -> Vec<usize> {
    let mut bad_pages = Vec::new();
    for (number, page) in file.chunks(PAGE_BYTES).enumerate() {
        let mut rest = page;
        while rest.len() > HEADER_BYTES {
            let place = (number * PAGE_BYTES + page.len() - rest.len()) as u64;
            match get_fragment(&mut rest, seed, place) {
                Ok(Some((to, data))) => on_fragment(to, data),
                Ok(None) => {}
                Err(Malformed) => {
                    bad_pages.push(number);
                    break;
                }
            }
        }
    }
    bad_pages
}

fn get_fragment<'a>(
    rest: &mut &'a [u8],
    seed: u32,
    place: u64,
) -> Result<Option<(Target, &'a [u8])>, Malformed> {
    let (mark, stored) = (rest.try_get_u8()?, rest.try_get_u32()?);
    let body = *rest;
    let length = usize::from(rest.try_get_u16()?);
    let (partition, segment) = (rest.get_partition()?, rest.try_get_u64()?);
    let to = Target { partition, segment, position: rest.get_offset()?.0 as u64 };
    let data = rest.split_off(..length).ok_or(Malformed)?;

    match mark {
        _ if stored != checksum(seed, place, &body[..body.len() - rest.len()]) => Err(Malformed),
        COUNTS => Ok(Some((to, data))),
        CANCELLED => Ok(None),
        _ => Err(Malformed),
    }
}
