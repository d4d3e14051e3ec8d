//! Properties of the encoding and decoding of all messages.

use crate::common::{Codec, Vector, codecs, recorded_vectors};
use bytes::Bytes;
use proptest::prelude::*;
use quorate_protocol::codec::{DecodeErrorKind, EncodeError, RawTaggedField};
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_protocol::messages::{CreateTopicsRequest, Request, Response};
use quorate_protocol::records::VersionedRecord;
use quorate_protocol::types::Rng;
use quorate_protocol::{codec::Message, control};

/// Decodes arbitrary bytes. A decoded message must round-trip. Returns whether the bytes were
/// valid.
fn check_round_trip(codec: &Codec, version: i16, bytes: &Bytes) -> bool {
    let Ok(message) = (codec.read)(version, bytes) else {
        return false;
    };
    let context = || format!("{} {version}: {bytes:02x?}", codec.name);
    let written =
        (message.encode)(version).unwrap_or_else(|error| panic!("{error}, {}", context()));
    let again =
        (codec.read)(version, &written).unwrap_or_else(|error| panic!("{error}, {}", context()));
    assert_eq!(again.debug, message.debug, "{}", context());
    assert_eq!(again.remaining, 0, "{}", context());
    assert_eq!((message.size)(version), Ok(written.len()), "{}", context());
    true
}

/// Changes, inserts, removes or truncates a few bytes.
fn mutate(rng: &mut Rng, bytes: &[u8]) -> Bytes {
    let mut bytes = bytes.to_vec();
    for _ in 0..=rng.below(3) {
        let at = rng.index(bytes.len() + 1);
        match rng.below(5) {
            0 if at < bytes.len() => bytes[at] = rng.next_u64() as u8,
            1 if at < bytes.len() => bytes[at] ^= 1 << rng.below(8),
            2 => bytes.insert(at, [0, 1, 0x7f, 0xff][rng.index(4)]),
            3 if at < bytes.len() => drop(bytes.remove(at)),
            _ => bytes.truncate(at),
        }
    }
    bytes.into()
}

#[test]
fn damaged_messages_round_trip_or_are_rejected() {
    let mut rng = Rng::new(1);
    let vectors = recorded_vectors();
    let mut decoded = 0;
    for Vector { codec, version, bytes, .. } in &vectors {
        for _ in 0..16 {
            decoded += usize::from(check_round_trip(codec, *version, &mutate(&mut rng, bytes)));
        }
    }
    assert!(decoded > vectors.len(), "only {decoded} damaged messages were decoded");
}

#[test]
fn truncated_messages_are_rejected() {
    let mut rng = Rng::new(2);
    for Vector { codec, version, bytes, location } in recorded_vectors() {
        let cut = bytes.slice(..rng.index(bytes.len().max(1)));
        if !bytes.is_empty() {
            assert!(
                (codec.read)(version, &cut).is_err(),
                "{location}, truncated to {} bytes",
                cut.len()
            );
        }
    }
}

#[test]
fn defaults_round_trip_in_every_version() {
    for codec in codecs() {
        for version in codec.versions.min..=codec.versions.max {
            let default = (codec.default)();
            let bytes = (default.encode)(version).unwrap_or_else(|error| panic!("{error}"));
            let read = (codec.read)(version, &bytes).unwrap_or_else(|error| panic!("{error}"));
            assert_eq!(read.debug, default.debug, "{} {version}", codec.name);
        }
    }
}

#[test]
fn unsupported_versions_are_neither_encoded_nor_decoded() {
    for codec in codecs() {
        for version in [codec.versions.min - 1, codec.versions.max + 1, i16::MIN, i16::MAX] {
            let default = (codec.default)();
            assert!(matches!(
                (default.encode)(version),
                Err(EncodeError::UnsupportedVersion { .. })
            ));
            let error = (codec.read)(version, &Bytes::from_static(&[0; 64])).err();
            assert!(matches!(
                error.map(|error| error.kind()),
                Some(DecodeErrorKind::UnsupportedVersion { .. })
            ));
        }
    }
}

#[test]
fn unknown_tagged_fields_round_trip_in_every_flexible_version() {
    for codec in codecs() {
        for version in codec.versions.min..=codec.versions.max {
            if !codec.is_flexible(version) {
                continue;
            }
            let mut bytes = (codec.default)().encode.as_ref()(version).unwrap().to_vec();
            assert_eq!(bytes.pop(), Some(0), "a default message has no tagged fields");
            // Two fields: tag 999 with three bytes, tag 70,000 with none.
            bytes.extend([2, 0xe7, 0x07, 3, 1, 2, 3, 0xf0, 0xa2, 0x04, 0]);
            let bytes = Bytes::from(bytes);
            let read = (codec.read)(version, &bytes).unwrap_or_else(|error| panic!("{error}"));
            assert_eq!((read.encode)(version), Ok(bytes), "{} {version}", codec.name);
        }
    }
}

#[test]
fn unknown_tagged_fields_of_nested_structs_round_trip_or_are_an_error() {
    let field = RawTaggedField { tag: 9, data: Bytes::from_static(b"later") };
    let topic = CreatableTopic {
        name: "t".into(),
        unknown_tags: [field].into_iter().collect(),
        ..CreatableTopic::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], ..CreateTopicsRequest::default() };
    let bytes = request.to_bytes(7).unwrap();
    let mut reader = quorate_protocol::codec::Reader::from_shared(&bytes);
    assert_eq!(CreateTopicsRequest::decode(7, &mut reader), Ok(request.clone()));
    assert_eq!(
        request.to_bytes(4),
        Err(EncodeError::FieldNotInVersion { field: "CreatableTopic.unknown_tags", version: 4 })
    );
}

#[test]
fn a_value_that_a_version_lacks_is_an_error_unless_ignorable() {
    use quorate_protocol::messages::{FetchRequest, VoteRequest, vote};
    let pre_vote = vote::RequestPartitionData { pre_vote: true, ..Default::default() };
    let topic = vote::RequestTopicData { partitions: vec![pre_vote], ..Default::default() };
    let request = VoteRequest { topics: vec![topic], ..Default::default() };
    assert!(request.to_bytes(2).is_ok());
    assert_eq!(
        request.to_bytes(1),
        Err(EncodeError::FieldNotInVersion { field: "RequestPartitionData.pre_vote", version: 1 })
    );
    let with_rack = FetchRequest { rack_id: "a".into(), ..Default::default() };
    assert_eq!(with_rack.to_bytes(10), FetchRequest::default().to_bytes(10));
    assert_ne!(with_rack.to_bytes(11), FetchRequest::default().to_bytes(11));
}

#[test]
fn null_is_rejected_in_versions_that_do_not_allow_it() {
    use quorate_protocol::messages::MetadataRequest;
    let all = MetadataRequest { topics: None, ..Default::default() };
    assert!(all.to_bytes(1).is_ok());
    assert_eq!(
        all.to_bytes(0),
        Err(EncodeError::NullInVersion { field: "MetadataRequest.topics", version: 0 })
    );
    let null = Bytes::from_static(&[0xff; 4]);
    let error =
        MetadataRequest::decode(0, &mut quorate_protocol::codec::Reader::from_shared(&null));
    let error = error.unwrap_err();
    assert_eq!(error.kind(), DecodeErrorKind::UnexpectedNull);
    assert_eq!(error.field(), Some("MetadataRequest.topics"));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn arbitrary_bytes_round_trip_or_are_rejected(
        bytes in prop::collection::vec(any::<u8>(), 0..256),
    ) {
        let bytes = Bytes::from(bytes);
        for codec in codecs() {
            for version in codec.versions.min..=codec.versions.max {
                check_round_trip(&codec, version, &bytes);
            }
        }
        let _ = VersionedRecord::decode_frame(&bytes);
        for kind in 0..8 {
            let _ = control::decode_control_record(&Bytes::copy_from_slice(&[0, 0, 0, kind]), &bytes);
        }
    }

    /// With mostly zeros the counts are small, so more messages are valid.
    #[test]
    fn sparse_bytes_round_trip_or_are_rejected(
        bytes in prop::collection::vec(prop_oneof![4 => Just(0u8), 2 => 1u8..4, 1 => any::<u8>()], 0..400),
    ) {
        let bytes = Bytes::from(bytes);
        for codec in codecs() {
            for version in codec.versions.min..=codec.versions.max {
                check_round_trip(&codec, version, &bytes);
            }
        }
    }

    #[test]
    fn arbitrary_keys_and_versions_cause_no_panic(
        key: i16,
        version: i16,
        bytes in prop::collection::vec(any::<u8>(), 0..64),
    ) {
        use quorate_protocol::codec::Reader;
        let known = key.rem_euclid(84);
        for key in [key, known] {
            for version in [version, version.rem_euclid(20)] {
                let _ = Request::decode(key, version, &mut Reader::new(&bytes));
                let _ = Response::decode(key, version, &mut Reader::new(&bytes));
            }
        }
    }
}
