//! Snapshots of stock Kafka round-trip byte for byte, and malformed snapshots are rejected.

use bytes::Bytes;
use proptest::prelude::*;
use quorate_protocol::batch::split_batches;
use quorate_protocol::records::VersionedRecord;
use quorate_protocol::snapshot::{
    SnapshotEntry, SnapshotError, SnapshotHeader, SnapshotReader, SnapshotWriter,
};
use quorate_types::{ControlRecord, Epoch, KRaftVersion, VoterSet, WallTime};

const FILES: [(&str, &[u8]); 4] = [
    ("bootstrap", include_bytes!("../data/disk/bootstrap.checkpoint")),
    ("0-0", include_bytes!("../data/disk/dynamic-0-0.checkpoint")),
    ("487-3", include_bytes!("../data/disk/dynamic-487-3.checkpoint")),
    ("252-1", include_bytes!("../data/disk/static-252-1.checkpoint")),
];

fn entries(bytes: Bytes, chunk: usize) -> Result<Vec<SnapshotEntry>, SnapshotError> {
    let mut reader = SnapshotReader::new();
    let mut entries = Vec::new();
    for chunk in bytes.chunks(chunk.max(1)) {
        reader.feed(Bytes::copy_from_slice(chunk));
        while let Some(entry) = reader.next_entry()? {
            entries.push(entry);
        }
    }
    assert_eq!(reader.is_complete(), entries.last() == Some(&SnapshotEntry::Footer));
    Ok(entries)
}

#[test]
fn kafkas_snapshots_round_trip_byte_for_byte() {
    for (name, file) in FILES {
        let file = Bytes::from_static(file);
        // In Kafka's snapshots the header, data and footer batches have different timestamps.
        let times: Vec<WallTime> =
            split_batches(file.clone()).map(|batch| batch.unwrap().timestamp()).collect();
        let epoch = split_batches(file.clone()).next().unwrap().unwrap().epoch();
        let entries = entries(file.clone(), file.len()).unwrap();
        let Some(SnapshotEntry::Header(header)) = entries.first() else {
            panic!("{name} starts with {:?}", entries.first());
        };
        let (mut writer, bytes) = SnapshotWriter::new(epoch, header, times[0]).unwrap();
        let mut written = bytes.to_vec();
        for (entry, at) in entries.iter().zip(&times) {
            if let SnapshotEntry::Data(batch) = entry {
                let values: Vec<Bytes> = batch.record_values().collect::<Result<_, _>>().unwrap();
                for value in &values {
                    VersionedRecord::decode_frame(value).unwrap();
                }
                written.extend(writer.encode_data_batch(*at, &values).unwrap());
            }
        }
        written.extend(writer.finish(*times.last().unwrap()).unwrap());
        assert_eq!(written, file, "{name}");
    }
}

#[test]
fn headers_have_the_quorum_at_the_end_of_the_snapshot() {
    let header = |index: usize| {
        let (_, file) = FILES[index];
        match entries(Bytes::from_static(file), file.len()).unwrap().swap_remove(0) {
            SnapshotEntry::Header(header) => header,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(header(0).last_contained_log_timestamp, WallTime(0));
    assert_eq!(header(0).quorum, None);
    let (version, voters) = header(1).quorum.unwrap();
    assert_eq!(version, KRaftVersion::DYNAMIC);
    assert_eq!(voters.ids().map(|id| id.0).collect::<Vec<_>>(), [1, 2, 3]);
    assert!(voters.replica_keys().all(|key| key.directory.is_some()));
    assert_eq!(header(3).quorum, None, "a static quorum");
}

#[test]
fn a_snapshot_can_be_read_in_chunks_of_any_size() {
    let (_, file) = FILES[2];
    let whole = entries(Bytes::from_static(file), file.len()).unwrap();
    for chunk in [1, 7, 60, 61, 1000, 5000] {
        assert_eq!(entries(Bytes::from_static(file), chunk).unwrap(), whole, "{chunk}");
    }
}

#[test]
fn a_file_without_a_footer_is_incomplete() {
    for (name, file) in FILES {
        for len in (0..file.len()).step_by(13).chain([file.len() - 1]) {
            let entries = entries(Bytes::from_static(&file[..len]), file.len()).unwrap();
            assert_ne!(entries.last(), Some(&SnapshotEntry::Footer), "{name} to {len}");
        }
    }
}

#[test]
fn misplaced_batches_are_rejected() {
    let header =
        SnapshotHeader { last_contained_log_timestamp: WallTime(1), ..SnapshotHeader::default() };
    let start = |epoch| SnapshotWriter::new(Epoch(epoch), &header, WallTime(1)).unwrap();
    let value = [Bytes::from_static(b"value")];
    let (mut writer, header_batch) = start(3);
    let data = writer.encode_data_batch(WallTime(1), &value).unwrap();
    let footer = writer.finish(WallTime(1)).unwrap();
    let (mut other, _) = start(4);
    let other_epoch = other.encode_data_batch(WallTime(1), &value).unwrap();
    let misplaced: [(&str, Vec<&Bytes>); 6] = [
        ("no header", vec![&data]),
        ("a footer alone", vec![&footer]),
        ("two headers", vec![&header_batch, &header_batch]),
        ("no data", vec![&header_batch, &footer]),
        ("a different epoch", vec![&header_batch, &other_epoch]),
        ("a batch after the footer", vec![&header_batch, &data, &footer, &data]),
    ];
    for (case, batches) in misplaced {
        let bytes = batches.into_iter().flatten().copied().collect::<Vec<u8>>();
        let error = entries(Bytes::from(bytes), usize::MAX).unwrap_err();
        assert!(matches!(error, SnapshotError::InvalidStructure { .. }), "{case}: {error}");
    }
}

#[test]
fn a_quorum_without_recorded_voters_round_trips() {
    let header = SnapshotHeader {
        last_contained_log_timestamp: WallTime(1),
        quorum: Some((KRaftVersion::DYNAMIC, VoterSet::default())),
        epochs: Vec::new(),
        recoveries: Vec::new(),
    };
    let (writer, header_batch) = SnapshotWriter::new(Epoch(1), &header, WallTime(1)).unwrap();
    let batch = split_batches(header_batch.clone()).next().unwrap().unwrap();
    let records = batch.control_records().unwrap();
    assert!(!records.iter().any(|record| matches!(record, ControlRecord::Voters(_))));
    let bytes = [&header_batch[..], &writer.finish(WallTime(1)).unwrap()[..]].concat();
    let read = entries(Bytes::from(bytes), 100).unwrap();
    assert_eq!(read, [SnapshotEntry::Header(header), SnapshotEntry::Footer]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_flipped_bit_is_detected(at: prop::sample::Index, bit in 0..8_u8) {
        let (_, file) = FILES[1];
        let mut bytes = file.to_vec();
        let at = at.index(bytes.len());
        bytes[at] ^= 1 << bit;
        let whole = entries(Bytes::from_static(file), file.len()).unwrap();
        match entries(Bytes::from(bytes), file.len()) {
            Err(_) => {}
            // A larger length makes the batch incomplete. The checksum does not cover the epoch.
            Ok(entries) => prop_assert!(entries.len() < whole.len() || (12..16).contains(&at)),
        }
    }

    #[test]
    fn arbitrary_bytes_cause_no_panic(bytes: Vec<u8>) {
        let _ = entries(Bytes::from(bytes), 50);
    }
}
