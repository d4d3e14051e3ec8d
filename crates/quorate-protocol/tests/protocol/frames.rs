//! Recorded frames between stock Kafka nodes round-trip.

use crate::common::decode_hex;
use bytes::Bytes;
use quorate_protocol::codec::{Message, Reader, Writer};
use quorate_protocol::messages::{ApiKey, Request, RequestHeader, Response, ResponseHeader};
use serde_json::Value;

struct Exchange {
    name: String,
    version: i16,
    client: Option<String>,
    request: Bytes,
    response: Bytes,
}

fn exchanges() -> Vec<Exchange> {
    let lines = include_str!("../data/frames.jsonl").lines();
    lines
        .map(|line| {
            let value: Value = serde_json::from_str(line).unwrap();
            let text = |name: &str| value[name].as_str().unwrap();
            Exchange {
                name: text("name").into(),
                version: value["version"].as_i64().unwrap() as i16,
                client: value["client"].as_str().map(str::to_owned),
                request: decode_hex(text("request")).unwrap(),
                response: decode_hex(text("response")).unwrap(),
            }
        })
        .collect()
}

#[test]
fn recorded_requests_round_trip() {
    for exchange in exchanges() {
        let mut reader = Reader::from_shared(&exchange.request);
        let header = RequestHeader::read_from(&mut reader).unwrap();
        assert_eq!(ApiKey::from_code(header.api_key).name(), exchange.name);
        assert_eq!(header.api_version, exchange.version);
        assert_eq!(header.client_id, exchange.client);
        let request = Request::decode(header.api_key, header.api_version, &mut reader).unwrap();
        assert_eq!(reader.finish(), Ok(()), "{request:?}");
        let mut writer = Writer::default();
        header.write_to(&mut writer).unwrap();
        request.encode(header.api_version, &mut writer).unwrap();
        assert_eq!(writer.freeze(), exchange.request, "{request:?}");
    }
}

#[test]
fn recorded_responses_round_trip() {
    for exchange in exchanges() {
        let request_header =
            RequestHeader::read_from(&mut Reader::from_shared(&exchange.request)).unwrap();
        let key = ApiKey::from_code(request_header.api_key);
        let version = request_header.api_version;
        let header_version = key.response_header_version(version);
        let mut reader = Reader::from_shared(&exchange.response);
        let header = ResponseHeader::decode(header_version, &mut reader).unwrap();
        assert_eq!(header.correlation_id, request_header.correlation_id);
        let response = Response::decode(key, version, &mut reader).unwrap();
        assert_eq!(reader.finish(), Ok(()), "{response:?}");
        let mut writer = Writer::default();
        header.encode(header_version, &mut writer).unwrap();
        response.encode(version, &mut writer).unwrap();
        assert_eq!(writer.freeze(), exchange.response, "{response:?}");
    }
}

#[test]
fn the_body_is_found_in_every_version_of_every_api_of_kafka() {
    let lines = include_str!("../data/header-versions.txt").lines();
    for line in lines.filter(|line| !line.starts_with('#')) {
        let words: Vec<&str> = line.split(' ').collect();
        let api = ApiKey::from_code(words[0].parse().unwrap());

        for (version, expected) in (words[2].parse::<i16>().unwrap()..).zip(&words[3..]) {
            // Correlation id 7, client id "c", no tagged fields, and the body.
            let tags: &[u8] = if expected.starts_with('2') { &[0] } else { &[] };
            let start = [api.code().to_be_bytes(), version.to_be_bytes()].concat();
            let frame =
                Bytes::from([&start[..], &[0, 0, 0, 7, 0, 1, b'c'], tags, b"body"].concat());

            let mut reader = Reader::from_shared(&frame);
            RequestHeader::read_from(&mut reader).unwrap();
            assert_eq!(&frame[reader.position()..], b"body", "{} {version}", words[1]);

            let response = api.response_header_version(version).to_string();
            assert!(expected.ends_with(&response), "response to {} {version}", words[1]);
        }
        assert_eq!((api.name(), &*api.to_string()), (words[1], words[1]));
    }
}
