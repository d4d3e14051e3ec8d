//! Decompresses the records of a batch, to check them and to search them.
//!
//! A batch is stored as its producer has compressed it. The decoders are streams, because a batch
//! of a megabyte can hold gigabytes.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use quorate::protocol::batch::UserBatch;

const GZIP: u8 = 1;
const SNAPPY: u8 = 2;
const LZ4: u8 = 3;
/// Kafka's id of the codec zstd.
pub const ZSTD: u8 = 4;

/// The uncompressed payload of a batch, for `UserBatch::scan_records`.
pub fn decompress(batch: &UserBatch) -> io::Result<Box<dyn BufRead + '_>> {
    let payload = batch.payload();
    Ok(match batch.header().codec() {
        0 => Box::new(payload),
        GZIP => Box::new(BufReader::new(flate2::bufread::MultiGzDecoder::new(payload))),
        SNAPPY => Box::new(Cursor::new(decompress_snappy(payload)?)),
        LZ4 if has_independent_lz4_blocks(payload) => {
            // The decoder accepts a frame that lacks its end mark if the input ends there. The
            // extra bytes make such a frame fail.
            let input = payload.chain(&[0xff; 4][..]);
            Box::new(BufReader::new(lz4_flex::frame::FrameDecoder::new(input)))
        }
        ZSTD => Box::new(BufReader::new(zstd::Decoder::with_buffer(payload)?)),
        _ => return Err(io::ErrorKind::InvalidData.into()),
    })
}

/// Whether the blocks of an LZ4 frame are independent. Kafka's Java consumer cannot read linked
/// blocks, and would never get past the batch.
fn has_independent_lz4_blocks(payload: &[u8]) -> bool {
    matches!(payload, [0x04, 0x22, 0x4d, 0x18, flags, ..] if flags & 0x20 != 0)
}

/// Most clients send one raw Snappy block. The Java client sends a 16-byte header, followed by
/// length-prefixed blocks.
fn decompress_snappy(payload: &[u8]) -> io::Result<Vec<u8>> {
    if !payload.starts_with(b"\x82SNAPPY\0") {
        return decompress_snappy_block(payload);
    }

    let mut records = Vec::new();
    let mut rest = payload.get(16..).unwrap_or_default();
    while let Some((length, after)) = rest.split_first_chunk() {
        let length = u32::from_be_bytes(*length) as usize;
        let (block, after) = after.split_at_checked(length).ok_or(io::ErrorKind::UnexpectedEof)?;
        records.extend(decompress_snappy_block(block)?);
        rest = after;
    }
    Ok(records)
}

fn decompress_snappy_block(block: &[u8]) -> io::Result<Vec<u8>> {
    // The decoder allocates the size that the block claims, so reject an impossible size. Snappy
    // expands three bytes to at most 64, which is a ratio below 22.
    if snap::raw::decompress_len(block)? > block.len() * 22 {
        return Err(io::ErrorKind::InvalidData.into());
    }
    Ok(snap::raw::Decoder::new().decompress_vec(block)?)
}
