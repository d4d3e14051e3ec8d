//! A response with many small results decodes, although it grows much in memory.

use quorate_protocol::codec::{DecodeErrorKind, Message};
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_protocol::messages::{
    ApiKey, CreateAclsResponse, CreateTopicsRequest, DeleteAclsResponse, Request, Response,
    decode_response, encode_response,
};

/// The most entries that a controller accepts in a request.
const MAX_ENTRIES: usize = 100_000;

fn check<M: Message + Clone + Into<Response>>(api: ApiKey, response: M) {
    let versions = api.versions().unwrap();
    for version in versions.min..=versions.max {
        let frame = encode_response(api, version, 7, &response).unwrap();
        decode_response::<M>(version, &frame).unwrap();
        Response::from_frame(api, version, 7, &frame).unwrap();

        let bytes = response.clone().into().encode_with_key(version).unwrap();
        Response::decode_with_key(&bytes).unwrap();
    }
}

#[test]
fn the_results_of_the_largest_acl_requests_decode() {
    for count in [686, 2_056, MAX_ENTRIES] {
        let results = vec![Default::default(); count];
        check(ApiKey::CreateAcls, CreateAclsResponse { results, ..Default::default() });

        let filter_results = vec![Default::default(); count];
        check(ApiKey::DeleteAcls, DeleteAclsResponse { filter_results, ..Default::default() });
    }
}

#[test]
fn a_request_keeps_the_smaller_limit() {
    // A topic without a name takes 10 bytes in the frame, and between 8 and 16 times that in
    // memory.
    assert!((81..160).contains(&size_of::<CreatableTopic>()));
    let topics = vec![CreatableTopic::default(); MAX_ENTRIES];
    let request = Request::from(CreateTopicsRequest { topics, ..Default::default() });

    let error = Request::decode_with_key(&request.encode_with_key(7).unwrap()).unwrap_err();
    assert!(matches!(error.kind(), DecodeErrorKind::AllocationLimit { .. }), "{error}");
}
