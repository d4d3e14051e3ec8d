//! Verifies a snapshot while it is fetched.
//!
//! A snapshot that is corrupt on its sender is fetched again, and is not mistaken for a fault of
//! the local disk.

use bytes::Bytes;
use quorate_protocol::snapshot::SnapshotReader;
use quorate_types::OffsetAndEpoch;

/// Verifies the chunks of one snapshot after the other.
#[derive(Debug, Default)]
pub(super) struct SnapshotVerifier {
    id: OffsetAndEpoch,
    reader: SnapshotReader,
    /// The number of verified bytes.
    verified_bytes: i64,
    last_corrupt: Option<OffsetAndEpoch>,
}

/// A fetched snapshot is corrupt.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct CorruptSnapshot {
    /// The first error in it.
    pub(super) problem: String,
    /// Whether this snapshot was also the last to be found corrupt.
    pub(super) is_known: bool,
}

impl SnapshotVerifier {
    /// Verifies the chunk at that position of a snapshot of `size` bytes. A chunk that does not
    /// continue the previous chunk is ignored: the whole file is validated when it is installed.
    pub(super) fn verify_chunk(
        &mut self,
        id: OffsetAndEpoch,
        position: i64,
        size: i64,
        chunk: &Bytes,
    ) -> Result<(), CorruptSnapshot> {
        if position == 0 {
            self.id = id;
            self.reader = SnapshotReader::new();
            self.verified_bytes = 0;
        }
        if (id, position) != (self.id, self.verified_bytes) {
            return Ok(());
        }

        self.verified_bytes += chunk.len() as i64;
        self.reader.feed(chunk.clone());
        let problem = loop {
            match self.reader.next_entry() {
                Ok(Some(_)) => {}
                Ok(None) if self.verified_bytes < size || self.reader.is_complete() => {
                    return Ok(());
                }
                Ok(None) => break "it ends before its footer".to_owned(),
                Err(error) => break error.to_string(),
            }
        };

        self.reader = SnapshotReader::new();
        let is_known = self.last_corrupt.replace(id) == Some(id);
        Err(CorruptSnapshot { problem, is_known })
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::snapshot::{SnapshotHeader, SnapshotWriter};
    use quorate_types::{Epoch, WallTime};

    use super::*;

    const SNAPSHOT_ID: OffsetAndEpoch =
        OffsetAndEpoch { offset: quorate_types::Offset(9), epoch: Epoch(1) };

    fn encode_snapshot() -> Vec<u8> {
        let header = SnapshotHeader {
            last_contained_log_timestamp: WallTime(1),
            ..SnapshotHeader::default()
        };
        let (mut writer, bytes) = SnapshotWriter::new(Epoch(1), &header, WallTime(1)).unwrap();
        let mut file = bytes.to_vec();
        let records = [Bytes::from(vec![7; 300])];
        file.extend(writer.encode_data_batch(WallTime(1), &records).unwrap());
        file.extend(writer.finish(WallTime(1)).unwrap());
        file
    }

    /// Verifies the file in chunks of that length, up to the first error.
    fn verify_in_chunks(
        verifier: &mut SnapshotVerifier,
        file: &[u8],
        length: usize,
    ) -> Result<(), CorruptSnapshot> {
        let mut position = 0;
        for chunk in file.chunks(length) {
            let chunk = Bytes::copy_from_slice(chunk);
            verifier.verify_chunk(SNAPSHOT_ID, position, file.len() as i64, &chunk)?;
            position += chunk.len() as i64;
        }
        Ok(())
    }

    #[test]
    fn corrupt_and_incomplete_snapshots_are_found_with_any_chunk_size() {
        let mut verifier = SnapshotVerifier::default();
        for length in [1, 100, 1000] {
            let valid = encode_snapshot();
            assert_eq!(verify_in_chunks(&mut verifier, &valid, length), Ok(()));
            let mut flipped = valid.clone();
            flipped[200] ^= 1;
            let corrupt = verify_in_chunks(&mut verifier, &flipped, length).unwrap_err();
            assert_eq!(corrupt.is_known, length > 1, "{corrupt:?}");
            assert!(verify_in_chunks(&mut verifier, &valid[..valid.len() - 1], length).is_err());
        }
    }

    #[test]
    fn a_chunk_that_does_not_continue_the_previous_one_is_ignored() {
        let mut verifier = SnapshotVerifier::default();
        let chunk = Bytes::from(vec![b'x'; 64]);
        assert_eq!(verifier.verify_chunk(SNAPSHOT_ID, 7, 100, &chunk), Ok(()));
        assert!(verifier.verify_chunk(SNAPSHOT_ID, 0, 100, &chunk).is_err());
    }
}
