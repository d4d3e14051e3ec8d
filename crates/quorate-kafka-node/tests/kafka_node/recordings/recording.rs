//! Parses a recording in `data`. Each line is an entry:
//!
//! | Line | Meaning |
//! |---|---|
//! | `NUMBER SECONDS PORT API REQUEST RESPONSE` | an exchange, with both frames in hex, `-` without a response |
//! | `placement 1,2 2,3 …` | the replicas of the partitions that the next request creates |
//! | `event …` | a process was started, stopped or killed |
//! | `unrecorded SECONDS PORT API REQUEST` | a request that is only known from the stock log |

use bytes::Bytes;
use quorate_protocol::codec::Reader;
use quorate_protocol::messages::{ApiKey, Request, RequestHeader};
use quorate_types::NodeId;

/// A request and its response.
#[derive(Debug, Clone)]
pub struct Exchange {
    /// The position in the complete recording.
    pub number: usize,
    pub recorded_at_micros: u64,
    pub port: u16,
    pub request: Bytes,
    pub response: Option<Bytes>,
}

#[derive(Debug, Clone)]
pub enum Entry {
    Exchange(Exchange),
    Placement(Vec<Vec<NodeId>>),
    Event(String),
    Unrecorded(Exchange),
}

impl Exchange {
    pub fn header(&self) -> RequestHeader {
        RequestHeader::read_from(&mut Reader::from_shared(&self.request)).unwrap()
    }

    pub fn api(&self) -> ApiKey {
        ApiKey::from_code(self.header().api_key)
    }

    pub fn decoded(&self) -> (RequestHeader, Request) {
        decode(&self.request)
    }

    /// The API, or that of the request in an Envelope.
    pub fn inner_api(&self) -> ApiKey {
        match self.decoded().1 {
            Request::Envelope(envelope) => decode(&envelope.request_data).1.key(),
            request => request.key(),
        }
    }

    /// The id in the client id of a node's quorum client, `raft-client-4`.
    pub fn raft_client_node(&self) -> Option<NodeId> {
        let client = self.header().client_id?;
        let id = client.strip_prefix("raft-client-")?;
        id.parse().ok().map(NodeId)
    }
}

/// Decodes a request.
pub fn decode(frame: &Bytes) -> (RequestHeader, Request) {
    let mut reader = Reader::from_shared(frame);
    let header = RequestHeader::read_from(&mut reader).unwrap();
    let request = Request::decode(header.api_key, header.api_version, &mut reader).unwrap();
    (header, request)
}

/// Parses a recording.
pub fn parse(text: &str) -> Vec<Entry> {
    text.lines().map(entry).collect()
}

fn entry(line: &str) -> Entry {
    let (key, rest) = line.split_once(' ').unwrap();
    match key {
        "placement" => Entry::Placement(rest.split(' ').map(replicas).collect()),
        "event" => Entry::Event(rest.to_owned()),
        "unrecorded" => Entry::Unrecorded(exchange(0, &format!("{rest} -"))),
        number => Entry::Exchange(exchange(number.parse().unwrap(), rest)),
    }
}

fn exchange(number: usize, line: &str) -> Exchange {
    let fields: Vec<&str> = line.split(' ').collect();
    let [seconds, port, _, request, response] = fields[..] else {
        panic!("malformed line {line}");
    };
    Exchange {
        number,
        recorded_at_micros: (seconds.parse::<f64>().unwrap() * 1e6) as u64,
        port: port.parse().unwrap(),
        request: decode_hex(request),
        response: (response != "-").then(|| decode_hex(response)),
    }
}

fn replicas(text: &str) -> Vec<NodeId> {
    let ids = text.split(',').map(|id| id.parse().unwrap());
    ids.map(NodeId).collect()
}

/// Decodes hex.
pub fn decode_hex(text: &str) -> Bytes {
    let digits = text.as_bytes().chunks(2);
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    digits.map(byte).collect()
}
