//! Records of the metadata log: decoded metadata and control records must round-trip.

use bytes::Bytes;
use quorate_protocol::control;
use quorate_protocol::records::VersionedRecord;

/// Checks one input.
pub fn check(data: &[u8]) {
    let frame = Bytes::copy_from_slice(data);
    if let Ok(record) = VersionedRecord::decode_frame(&frame) {
        let written = record.encode_frame().expect("a decoded record can be encoded");
        let again =
            VersionedRecord::decode_frame(&written).expect("an encoded record can be decoded");
        // The texts are compared, because NaN does not equal itself.
        assert_eq!(format!("{again:?}"), format!("{record:?}"));
    }

    let Some((kind, value)) = data.split_first() else {
        return;
    };
    let key = Bytes::copy_from_slice(&[0, 0, 0, kind % 8]);
    if let Ok(record) = control::decode_control_record(&key, &Bytes::copy_from_slice(value)) {
        let written =
            control::encode_control_record(&record).expect("a decoded record can be encoded");
        assert_eq!(control::decode_control_record(&written.key, &written.value), Ok(record));
    }
}
