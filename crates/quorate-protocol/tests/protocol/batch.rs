//! Record batches of stock Kafka round-trip byte for byte, batches that it rejects are rejected,
//! and malformed batches never cause a panic.

use bytes::{BufMut, Bytes, BytesMut};
use proptest::prelude::*;
use quorate_protocol::batch::{
    BATCH_HEADER_BYTES, BatchError, BatchView, MAX_BATCH_BYTES, ProducerSequence, UserBatch,
    data_batch_size, encode_control_batch, encode_data_batch, split_batches, valid_prefix,
};
use quorate_protocol::records::VersionedRecord;
use quorate_types::{
    ControlRecord, Endpoint, Epoch, LeaderEpoch, NodeId, Offset, Voter, VoterSet, WallTime,
};

const LOG_FROM_0: &[u8] = include_bytes!("../data/disk/static-0.log");
const LOG_FROM_387: &[u8] = include_bytes!("../data/disk/static-387.log");

fn values(texts: &[&'static str]) -> Vec<Bytes> {
    texts.iter().map(|text| Bytes::from_static(text.as_bytes())).collect()
}

fn batch(base: i64, epoch: i32, texts: &[&'static str]) -> Bytes {
    encode_data_batch(Offset(base), Epoch(epoch), WallTime(5), &values(texts)).unwrap()
}

/// Changes the bytes of a batch and corrects its length and checksum.
fn modified(base: &Bytes, change: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut bytes = BytesMut::from(&base[..]);
    change(&mut bytes);
    let length = (bytes.len() - 12) as i32;
    bytes[8..12].copy_from_slice(&length.to_be_bytes());
    let crc = crc32c::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    bytes.freeze()
}

/// A batch with one record of these bytes.
fn with_record(record: &[u8]) -> BatchView {
    let bytes = modified(&batch(0, 1, &["x"]), |bytes| {
        bytes.truncate(BATCH_HEADER_BYTES);
        bytes.put_slice(record);
    });
    BatchView::new(bytes).unwrap()
}

fn encode_again(batch: &BatchView) -> Bytes {
    let base = batch.base_offset();
    let epoch = batch.epoch();
    let at = batch.timestamp();
    if batch.is_control() {
        encode_control_batch(base, epoch, at, &batch.control_records().unwrap()).unwrap()
    } else {
        let values: Vec<Bytes> = batch.record_values().collect::<Result<_, _>>().unwrap();
        encode_data_batch(base, epoch, at, &values).unwrap()
    }
}

#[test]
fn kafkas_logs_round_trip_byte_for_byte() {
    for (file, start, end, batches) in [(LOG_FROM_0, 0, 124, 53), (LOG_FROM_387, 387, 452, 56)] {
        let prefix = valid_prefix(Bytes::from_static(file), Offset(start));
        assert_eq!(prefix.error, None);
        assert_eq!(prefix.batches.len(), batches);
        assert_eq!(prefix.batches.last().unwrap().end_offset(), Offset(end));
        let bytes: Vec<u8> =
            prefix.batches.iter().flat_map(|batch| encode_again(batch).to_vec()).collect();
        assert_eq!(bytes, file);
    }
}

#[test]
fn all_records_of_a_stock_log_are_decoded() {
    let batches = split_batches(Bytes::from_static(LOG_FROM_0));
    let mut names = std::collections::BTreeSet::new();
    for batch in batches.map(Result::unwrap).filter(|batch| !batch.is_control()) {
        for value in batch.record_values() {
            let record = VersionedRecord::decode_frame(&value.unwrap()).unwrap();
            names.insert(record.data.name());
        }
    }
    assert!(names.len() > 5, "{names:?}");
}

#[test]
fn a_stock_log_starts_with_a_leader_change() {
    let first = split_batches(Bytes::from_static(LOG_FROM_0)).next().unwrap().unwrap();
    assert!(first.is_control());
    let records = first.control_records().unwrap();
    let [ControlRecord::LeaderChange { leader, voters, granting }] = &records[..] else {
        panic!("{records:?}");
    };
    assert_eq!(*leader, NodeId(1));
    assert_eq!(*voters, [NodeId(1), NodeId(2), NodeId(3)]);
    assert!(granting.contains(leader));
}

#[test]
fn an_incomplete_last_batch_is_not_an_error() {
    let whole = batch(0, 1, &["a"]);
    for cut in 0..whole.len() {
        let mut bytes = whole.to_vec();
        bytes.extend_from_slice(&whole[..cut]);
        let mut split = split_batches(Bytes::from(bytes));
        assert_eq!(split.by_ref().count(), 1, "{cut} bytes of the second batch");
        assert_eq!(split.remaining_bytes().len(), cut);
    }
}

#[test]
fn the_valid_prefix_ends_before_a_gap_a_smaller_epoch_or_a_wrong_checksum() {
    let first = batch(0, 2, &["a", "b"]);
    let damaged = {
        let mut bytes = batch(2, 2, &["c"]).to_vec();
        *bytes.last_mut().unwrap() ^= 1;
        Bytes::from(bytes)
    };
    for (second, expected_error) in [
        (batch(3, 2, &["c"]), BatchError::Gap { expected: 2, found: 3 }),
        (batch(2, 1, &["c"]), BatchError::EpochDecreased { before: 2, found: 1 }),
        (damaged.clone(), BatchView::new(damaged).unwrap().verify_crc().unwrap_err()),
    ] {
        let bytes = [&first[..], &second[..], &batch(3, 2, &["d"])[..]].concat();
        let prefix = valid_prefix(Bytes::from(bytes), Offset(0));
        assert_eq!(prefix.batches.last().unwrap().end_offset(), Offset(2));
        assert_eq!(prefix.error, Some(expected_error));
    }
}

#[test]
fn records_that_kafka_rejects_are_rejected() {
    let good = [16, 0, 0, 0, 1, 4, b'o', b'k', 0];
    assert_eq!(with_record(&good).record_values().next().unwrap().unwrap(), "ok");
    let bad: [(&str, &[u8]); 10] = [
        ("a timestamp delta", &[16, 0, 2, 0, 1, 4, b'o', b'k', 0]),
        ("a wrong offset", &[16, 0, 0, 2, 1, 4, b'o', b'k', 0]),
        ("headers", &[16, 0, 0, 0, 1, 4, b'o', b'k', 2]),
        ("a key", &[18, 0, 0, 0, 2, b'k', 4, b'o', b'k', 0]),
        ("a null value", &[12, 0, 0, 0, 1, 1, 0]),
        ("an empty value", &[12, 0, 0, 0, 1, 0, 0]),
        ("a value that is too long", &[16, 0, 0, 0, 1, 100, b'o', b'k', 0]),
        ("a length that is too long", &[100, 0, 0, 0, 1, 4, b'o', b'k', 0]),
        ("a negative length", &[1, 0, 0, 0, 1, 4, b'o', b'k', 0]),
        ("trailing bytes", &[16, 0, 0, 0, 1, 4, b'o', b'k', 0, 0]),
    ];
    for (case, record) in bad {
        let mut records = with_record(record).record_values();
        assert!(matches!(records.next(), Some(Err(BatchError::Record { index: 0, .. }))), "{case}");
        assert_eq!(records.next(), None, "{case}: the iterator ends after the error");
    }
}

#[test]
fn reading_the_wrong_kind_of_records_is_an_error() {
    let footer = [ControlRecord::SnapshotFooter];
    let control = encode_control_batch(Offset(0), Epoch(1), WallTime(0), &footer).unwrap();
    let control = BatchView::new(control).unwrap();
    assert!(matches!(control.record_values().next(), Some(Err(BatchError::WrongKind { .. }))));
    assert_eq!(control.control_records().unwrap(), footer);
    let data = BatchView::new(batch(0, 1, &["x"])).unwrap();
    assert!(matches!(data.control_records(), Err(BatchError::WrongKind { .. })));
}

#[test]
fn unknown_control_records_are_rejected() {
    let key_and_value = [26, 0, 0, 0, 8, 0, 0, 0, 9, 6, 0, 0, 0, 0];
    let bytes = modified(with_record(&key_and_value).bytes(), |bytes| bytes[22] = 0x20);
    let error = BatchView::new(bytes).unwrap().control_records().unwrap_err();
    assert!(matches!(error, BatchError::Control { index: 0, .. }), "{error}");
}

#[test]
fn compressed_batches_are_rejected() {
    for codec in 1..=4 {
        let bytes = modified(&batch(0, 1, &["x"]), |bytes| bytes[22] = codec);
        let batch = BatchView::new(bytes).unwrap();
        batch.verify_crc().unwrap();
        let error = batch.record_values().next().unwrap().unwrap_err();
        assert_eq!(error, BatchError::Compressed { codec });
    }
}

#[test]
fn contradictory_headers_are_rejected() {
    let good = batch(7, 1, &["x"]);
    let fields: [(&str, usize, Vec<u8>); 7] = [
        ("base offset", 0, (-1_i64).to_be_bytes().to_vec()),
        ("end offset", 0, i64::MAX.to_be_bytes().to_vec()),
        ("epoch", 12, (-1_i32).to_be_bytes().to_vec()),
        ("magic", 16, vec![1]),
        ("last delta", 23, 1_i32.to_be_bytes().to_vec()),
        ("no records", 57, 0_i32.to_be_bytes().to_vec()),
        ("more records", 57, 2_i32.to_be_bytes().to_vec()),
    ];
    for (case, at, field) in fields {
        let bytes = modified(&good, |bytes| bytes[at..at + field.len()].copy_from_slice(&field));
        assert!(BatchView::new(bytes).is_err(), "{case}");
    }
    for length in [i32::MIN, -1, 0, 48, MAX_BATCH_BYTES as i32 - 11, i32::MAX] {
        let mut bytes = good.to_vec();
        bytes[8..12].copy_from_slice(&length.to_be_bytes());
        let error = BatchView::first(&Bytes::from(bytes)).unwrap_err();
        assert_eq!(error, BatchError::Length { length });
    }
}

#[test]
fn too_large_and_empty_batches_are_not_encoded() {
    let write = |values: &[Bytes]| encode_data_batch(Offset(0), Epoch(0), WallTime(0), values);
    let value = Bytes::from(vec![1; MAX_BATCH_BYTES / 2]);
    assert!(write(std::slice::from_ref(&value)).is_ok());
    let size = data_batch_size([value.len(); 2]);
    assert!(size > MAX_BATCH_BYTES);
    assert_eq!(write(&[value.clone(), value]), Err(BatchError::TooLarge { size }));
    assert_eq!(write(&[]), Err(BatchError::Empty));
    assert!(write(&[Bytes::new()]).is_err());
    let exact = MAX_BATCH_BYTES - data_batch_size([MAX_BATCH_BYTES / 2]) + MAX_BATCH_BYTES / 2;
    let largest = write(&[Bytes::from(vec![1; exact])]).unwrap();
    assert_eq!(largest.len(), MAX_BATCH_BYTES);
    assert!(BatchView::new(largest).unwrap().verify_crc().is_ok());
    assert!(write(&[Bytes::from(vec![1; exact + 1])]).is_err());
}

#[test]
fn values_are_not_copied() {
    let bytes = batch(0, 1, &["shared"]);
    let value = BatchView::new(bytes.clone()).unwrap().record_values().next().unwrap().unwrap();
    assert!(bytes.as_ptr_range().contains(&value.as_ptr()));
}

fn any_values() -> impl Strategy<Value = Vec<Bytes>> {
    let value = prop::collection::vec(any::<u8>(), 1..200).prop_map(Bytes::from);
    prop::collection::vec(value, 1..100)
}

fn any_control() -> impl Strategy<Value = ControlRecord> {
    let endpoint = ("[A-Z]{1,9}", "[a-z.]{1,20}", any::<u16>())
        .prop_map(|(name, host, port)| Endpoint { name, host, port });
    let voter = prop::collection::vec(endpoint, 0..3).prop_map(|endpoints| Voter {
        endpoints,
        ..VoterSet::of_ids([1]).get(NodeId(1)).unwrap().clone()
    });
    let voters = prop::collection::btree_map((0..1000).prop_map(NodeId), voter, 0..9);
    prop_oneof![
        voters.prop_map(|voters| ControlRecord::Voters(voters.into_iter().collect())),
        any::<i64>().prop_map(|at| ControlRecord::SnapshotHeader {
            last_contained_log_timestamp: WallTime(at),
            epochs: Vec::new(),
            recoveries: Vec::new(),
        }),
        (0..9, prop::collection::vec((0..9).prop_map(NodeId), 0..9)).prop_map(
            |(leader, voters)| {
                ControlRecord::LeaderChange {
                    leader: NodeId(leader),
                    granting: voters.clone(),
                    voters,
                }
            }
        ),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn data_batches_round_trip(
        base in 0..i64::MAX / 2,
        epoch in 0..i32::MAX,
        at: i64,
        values in any_values(),
    ) {
        let bytes = encode_data_batch(Offset(base), Epoch(epoch), WallTime(at), &values).unwrap();
        prop_assert_eq!(bytes.len(), data_batch_size(values.iter().map(Bytes::len)));
        let batch = BatchView::new(bytes).unwrap();
        prop_assert_eq!(batch.verify_crc(), Ok(()));
        prop_assert_eq!(batch.base_offset(), Offset(base));
        prop_assert_eq!(batch.end_offset(), Offset(base + values.len() as i64));
        prop_assert_eq!((batch.epoch(), batch.timestamp()), (Epoch(epoch), WallTime(at)));
        prop_assert!(!batch.is_control());
        let read: Vec<Bytes> = batch.record_values().collect::<Result<_, _>>().unwrap();
        prop_assert_eq!(read, values);
    }

    #[test]
    fn control_batches_round_trip(records in prop::collection::vec(any_control(), 1..5)) {
        let bytes = encode_control_batch(Offset(3), Epoch(2), WallTime(1), &records).unwrap();
        let batch = BatchView::new(bytes).unwrap();
        prop_assert_eq!(batch.verify_crc(), Ok(()));
        prop_assert_eq!(batch.control_records(), Ok(records));
    }

    #[test]
    fn a_flipped_bit_is_detected(at: prop::sample::Index, bit in 0..8_u8) {
        let mut bytes = batch(7, 1, &["a", "bc"]).to_vec();
        let at = at.index(bytes.len());
        bytes[at] ^= 1 << bit;
        // The checksum does not cover base offset and epoch. `valid_prefix` checks only that they
        // continue the log, which a larger epoch does.
        let prefix = valid_prefix(Bytes::from(bytes), Offset(7));
        let epoch = 12..16;
        prop_assert!(prefix.batches.is_empty() || epoch.contains(&at), "at {at}");
    }

    #[test]
    fn arbitrary_bytes_cause_no_panic(
        bytes in prop::collection::vec(any::<u8>(), 0..300),
        record: Vec<u8>,
        control: bool,
    ) {
        let _ = split_batches(Bytes::from(bytes)).count();
        let bytes = modified(with_record(&record).bytes(), |bytes| bytes[22] = u8::from(control) << 5);
        let batch = BatchView::new(bytes).unwrap();
        let _ = (batch.record_values().count(), batch.control_records(), batch.raw_records().count());
    }

    #[test]
    fn damaged_batches_cause_no_panic_and_borrowed_values_equal_shared_ones(
        values in any_values(),
        at: prop::sample::Index,
        byte: u8,
    ) {
        let good = encode_data_batch(Offset(0), Epoch(0), WallTime(0), &values).unwrap();
        let at = BATCH_HEADER_BYTES + at.index(good.len() - BATCH_HEADER_BYTES);
        let batch = BatchView::new(modified(&good, |bytes| bytes[at] = byte)).unwrap();
        prop_assert!(batch.record_values().count() <= values.len());

        let mut borrowed = batch.record_values();
        for value in batch.record_values() {
            let copy = borrowed.next_borrowed().map(|it| it.map(Bytes::copy_from_slice));
            prop_assert_eq!(copy, Some(value));
        }
        prop_assert_eq!(borrowed.next_borrowed(), None);
    }
}

// Batches from Kafka's `MemoryRecords`.
const IDEMPOTENT: &str = "000000000000000000000042ffffffff025ac77c8b00000000000100000000000003e800000000000003e80000000000000007000200000028000000021200000001066f6e65000c000002010000";
const WITH_KEYS_AND_HEADERS: &str = "00000000000000320000004a00000004022e19e11c00000000000100000000000003e800000000000006a4ffffffffffffffffffffffffffff000000021e000000026b02760402680278026e011000f80a02026b0100";
const GZIP: &str = "00000000000000340000005b00000004022f4ec6bd00010000000200000000000003e800000000000003eaffffffffffffffffffffffffffff000000031f8b08000000000000ffe363606060644a64e063606262644a02d22c2c8c4cc90c00ed3ca3e118000000";

fn from_hex(hex: &str) -> Bytes {
    crate::common::decode_hex(hex).unwrap()
}

#[test]
fn user_batches_are_encoded_like_those_of_kafkas_producer() {
    let producer = Some(ProducerSequence { producer_id: 7, producer_epoch: 2, base_sequence: 40 });
    let batch = UserBatch::encode(producer, WallTime(1000), &values(&["one", ""])).unwrap();
    assert_eq!(batch.bytes(), &from_hex(IDEMPOTENT));
    assert_eq!(batch.header().producer, producer);
    assert_eq!(UserBatch::from_producer(batch.bytes()), Ok(batch));
}

#[test]
fn user_batches_may_have_keys_headers_null_values_and_compression() {
    let log = from_hex(&[WITH_KEYS_AND_HEADERS, GZIP, &IDEMPOTENT[..130]].concat());
    let batches: Vec<UserBatch> = UserBatch::split(log).map(Result::unwrap).collect();
    let [plain, gzip] = &batches[..] else { panic!("{batches:?}") };

    let records = plain.records().map(Result::unwrap);
    let read: Vec<_> = records.map(|it| (it.offset.0, it.timestamp.0, it.key, it.value)).collect();
    let key = Some(Bytes::from("k"));
    let value = Some(Bytes::from("v"));
    assert_eq!(read, [(50, 1000, key.clone(), value), (51, 1700, key, None)]);

    assert_eq!(gzip.header().end_offset(), Offset(55));
    assert_eq!(gzip.records().collect::<Vec<_>>(), [Err(BatchError::Compressed { codec: 1 })]);
    let moved = gzip.with_position(Offset(9), LeaderEpoch(6));
    assert_eq!(UserBatch::from_producer(moved.bytes()), Ok(moved));
}

#[test]
fn the_leader_corrects_the_largest_timestamp_or_sets_its_own_time() {
    let good = from_hex(WITH_KEYS_AND_HEADERS);
    for wrong in [-1, 5, i64::MAX] {
        let sent = modified(&good, |bytes| bytes[35..43].copy_from_slice(&wrong.to_be_bytes()));
        assert_eq!(UserBatch::from_producer(&sent).unwrap().bytes(), &good);
    }

    let stamped = UserBatch::from_producer(&good).unwrap().with_log_append_time(WallTime(9));
    let read = UserBatch::first(stamped.bytes()).unwrap().unwrap();
    assert_eq!(read, stamped);
    assert_eq!(read.records().map(|it| it.unwrap().timestamp.0).collect::<Vec<_>>(), [9, 9]);
}

#[test]
fn records_are_scanned_in_a_stream_with_buffers_of_any_size() {
    let batch = UserBatch::from_producer(&from_hex(WITH_KEYS_AND_HEADERS)).unwrap();
    for capacity in 1..10 {
        let stream = std::io::BufReader::with_capacity(capacity, batch.payload());
        let read = batch.scan_records(stream).map(Result::unwrap);
        let read: Vec<_> = read.map(|it| (it.offset.0, it.timestamp.0, it.size)).collect();
        assert_eq!(read, [(50, 1000, 15), (51, 1700, 8)]);
    }
}

#[test]
fn a_producer_must_send_one_well_formed_data_batch() {
    let good = from_hex(IDEMPOTENT);
    let set = |at: usize, byte: u8| modified(&good, |bytes| bytes[at] = byte);
    for (what, bytes) in [
        ("nothing", Bytes::new()),
        ("half a batch", good.slice(..70)),
        ("two batches", from_hex(&IDEMPOTENT.repeat(2))),
        ("a wrong checksum", from_hex(&IDEMPOTENT.replace("6f6e65", "6f6e66"))),
        ("a control batch", set(22, 0x20)),
        ("an unknown codec", set(22, 5)),
        ("more offsets than records", set(26, 2)),
        ("a negative sequence", set(53, 0xff)),
        ("a repeated offset", set(74, 0)),
        ("bytes after the records", modified(&good, |bytes| bytes.put_u8(0))),
    ] {
        assert!(UserBatch::from_producer(&bytes).is_err(), "{what}");
    }
}

proptest! {
    #[test]
    fn damaged_user_batches_never_cause_a_panic(at in 0..86usize, byte: u8) {
        let bytes = modified(&from_hex(WITH_KEYS_AND_HEADERS), |bytes| bytes[at] = byte);
        if let Ok(batch) = UserBatch::from_producer(&bytes) {
            prop_assert!(batch.header().is_compressed() || batch.records().all(|it| it.is_ok()));
        }
    }
}
