//! The bytes of messages and records for a transport or a log of one's own. Users send and store
//! them, so they must not change by accident.

use quorate_protocol::messages::{
    ApiKey, BrokerHeartbeatResponse, Request, Response, UnregisterBrokerRequest,
};
use quorate_protocol::records::{MetadataRecord, NoOpRecord, VersionedRecord};

#[test]
fn a_message_follows_its_key_and_the_chosen_version() {
    let request = Request::from(UnregisterBrokerRequest { broker_id: 7, ..Default::default() });
    let bytes = request.encode_with_key(0).unwrap();
    assert_eq!(bytes, [0, 64, 0, 0, 0, 0, 0, 7, 0]);
    assert_eq!(Request::decode_with_key(&bytes).unwrap(), (request, 0));

    let response = Response::from(BrokerHeartbeatResponse::default());
    let latest = ApiKey::BrokerHeartbeat.latest_version();
    for version in [0, latest] {
        let bytes = response.encode_with_key(version).unwrap();
        assert_eq!(Response::decode_with_key(&bytes).unwrap(), (response.clone(), version));
    }
    for version in [-1, latest + 1] {
        response.encode_with_key(version).unwrap_err();
    }
}

#[test]
fn each_record_of_a_batch_is_kafkas_frame_after_its_length() {
    let record = VersionedRecord { version: 0, data: MetadataRecord::NoOp(NoOpRecord::default()) };
    let records = [record.clone(), record];

    let bytes = VersionedRecord::encode_all(&records).unwrap();
    assert_eq!(bytes, [4, 1, 20, 0, 0, 4, 1, 20, 0, 0]);
    assert_eq!(VersionedRecord::decode_all(&bytes).unwrap(), records);
}
