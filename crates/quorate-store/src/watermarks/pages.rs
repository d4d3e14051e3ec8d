//! The bytes of a file of watermarks: pages of 4 KiB.
//!
//! | Part | Fields |
//! |---|---|
//! | a page | the CRC-32C of the rest (4 bytes), which begins with the directory's id and the page's number; the format's version (2), the generation of the write (8), the number of pages (4), the scrub's position (36), the number of watermarks (4), the watermarks, the receipt of each (24) or zeros, zeros |
//! | a watermark | the partition (20), the trust (1), the epoch in which it was in the ELR (4), the first segment (8), the time (8) and the position (12) of the kept files, the committed end (8), the number of epochs (4), each epoch with its first offset (12) |

use std::io;

use bytes::{Buf, BufMut, Bytes};
use quorate_broker::replicas::LogPosition;
use quorate_metadata::__private::watermarks::LogTrust;
use quorate_metadata::PartitionId;
use quorate_types::{DirectoryId, LeaderEpoch, Offset, TopicId, Uuid, WallTime};

use crate::codec::{GetField, Malformed, PutField};
use crate::epochs::Epochs;
use crate::receipt::Receipt;

const FORMAT_VERSION: u16 = 1;
pub(super) const PAGE_BYTES: usize = 4096;
pub(super) const WATERMARKS_PER_PAGE: usize = 15;

/// The number of epochs in a watermark. A page of 0.3 can have 16, and then has no receipts.
pub(crate) const MAX_EPOCHS: usize = 15;

/// What a replica stores outside its log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Watermark {
    /// The entries that are committed, and that this replica has synced.
    pub committed: Epochs,
    /// Never [`LogTrust::Mending`], which follows from the log.
    pub trust: LogTrust,
    /// The leaderless epoch in which the replica has left the ELR to be mended.
    pub eligible_in: Option<LeaderEpoch>,
    /// Replaces a lost range.
    pub first_segment: u64,
    /// Since when the replica keeps files with bytes that it has cut.
    pub kept_since: Option<WallTime>,
    /// Those files are needless once the log has this position again, unless it is the default.
    pub kept_until: LogPosition,
    /// The latest receipt of a leader.
    pub receipt: Option<Receipt>,
}

/// The entries of one replica that the scrub has yet to read. Then it turns to the next partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ScrubPosition {
    pub partition: PartitionId,
    pub from: Offset,
    pub until: Offset,
}

impl Default for ScrubPosition {
    fn default() -> ScrubPosition {
        let partition = PartitionId::new(TopicId(Uuid::ZERO), 0);
        ScrubPosition { partition, from: Offset::ZERO, until: Offset::ZERO }
    }
}

#[derive(Debug)]
pub(super) struct Page {
    pub generation: i64,
    pub page_count: usize,
    /// Counts only in the first page.
    pub scrub: ScrubPosition,
    pub watermarks: Vec<(PartitionId, Watermark)>,
}

impl Page {
    pub(super) fn encode(&self, directory: DirectoryId, number: usize) -> Vec<u8> {
        let mut bytes = vec![0; 4];
        bytes.put_u16(FORMAT_VERSION);
        bytes.put_i64(self.generation);
        bytes.put_count(self.page_count);
        bytes.put_partition(self.scrub.partition);
        bytes.put_i64(self.scrub.from.0);
        bytes.put_i64(self.scrub.until.0);

        bytes.put_count(self.watermarks.len());
        for (partition, watermark) in &self.watermarks {
            bytes.put_partition(*partition);
            bytes.put_i8(watermark.trust as i8);
            bytes.put_i32(watermark.eligible_in.map_or(-1, |epoch| epoch.0));
            bytes.put_u64(watermark.first_segment);
            bytes.put_i64(watermark.kept_since.map_or(i64::MIN, |time| time.0));
            bytes.put_position(watermark.kept_until);
            watermark.committed.encode(&mut bytes);
        }
        for (_, watermark) in &self.watermarks {
            bytes.extend(watermark.receipt.map_or(vec![0; Receipt::BYTES], Receipt::encode));
        }
        assert!(bytes.len() <= PAGE_BYTES, "the watermarks overflow their page");
        bytes.resize(PAGE_BYTES, 0);

        let (mut prefix, body) = bytes.split_at_mut(4);
        prefix.put_u32(checksum(directory, number, body));
        bytes
    }

    /// Returns `None` if the page is torn or damaged.
    pub(super) fn decode(
        mut bytes: Bytes,
        directory: DirectoryId,
        number: usize,
    ) -> io::Result<Option<Page>> {
        if bytes.len() != PAGE_BYTES || bytes.get_u32() != checksum(directory, number, &bytes) {
            return Ok(None);
        }

        let version = bytes.get_u16();
        if version > FORMAT_VERSION {
            let text = format!(
                "it has the format {version}, and this release reads only {FORMAT_VERSION}; start \
                 the release that has written it"
            );
            return Err(io::Error::new(io::ErrorKind::Unsupported, text));
        }
        Ok(decode_fields(&mut bytes).ok())
    }
}

/// With the directory's id, a file that is copied from another directory counts as lost.
fn checksum(directory: DirectoryId, number: usize, body: &[u8]) -> u32 {
    let seed = [&directory.0.as_bytes()[..], &(number as u64).to_be_bytes()].concat();
    crc32c::crc32c_append(crc32c::crc32c(&seed), body)
}

fn decode_fields(bytes: &mut Bytes) -> Result<Page, Malformed> {
    let get_watermark = |bytes: &mut Bytes| {
        let partition = bytes.get_partition()?;
        let watermark = Watermark {
            trust: LogTrust::from_wire(bytes.try_get_i8()?),
            eligible_in: Some(bytes.get_epoch()?).filter(|epoch| epoch.0 >= 0),
            first_segment: bytes.get_offset()?.0 as u64,
            kept_since: Some(bytes.try_get_i64()?).filter(|ms| *ms != i64::MIN).map(WallTime),
            kept_until: bytes.get_position()?,
            committed: Epochs::decode(bytes)?,
            receipt: None,
        };
        let committed = watermark.committed.up_to(watermark.committed.end().offset, MAX_EPOCHS);
        Ok((partition, Watermark { committed, ..watermark }))
    };

    let mut page = Page {
        generation: bytes.get_offset()?.0,
        page_count: bytes.try_get_u32()? as usize,
        scrub: ScrubPosition {
            partition: bytes.get_partition()?,
            from: bytes.get_offset()?,
            until: bytes.get_offset()?,
        },
        watermarks: bytes.get_list(get_watermark)?,
    };
    for ((_, watermark), bytes) in page.watermarks.iter_mut().zip(bytes.chunks(Receipt::BYTES)) {
        watermark.receipt = Receipt::decode(bytes);
    }
    if page.watermarks.len() <= WATERMARKS_PER_PAGE { Ok(page) } else { Err(Malformed) }
}
