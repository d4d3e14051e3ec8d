//! `quorum-state`: the current epoch, its leader, and the node's vote.
//!
//! The file is one line of JSON. The version that is written depends on the `kraft.version`; both
//! can be read. A node that loses this file might vote twice in an epoch. So the file is replaced
//! atomically, and an unreadable file is not treated like a missing one.

use quorate_types::{DirectoryId, Epoch, KRaftVersion, NodeId, ReplicaKey, Uuid};
use serde_core::Serializer as _;
use serde_json::{Serializer, Value, json};

use crate::error::ParseError;

/// The content of the file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct QuorumState {
    /// The epoch.
    pub epoch: Epoch,
    /// The leader of that epoch, if known.
    pub leader: Option<NodeId>,
    /// The candidate that this node voted for in the epoch. Version 0 does not contain its
    /// directory.
    pub voted: Option<ReplicaKey>,
    /// The static voters, which only version 0 contains.
    pub voters: Vec<NodeId>,
}

impl QuorumState {
    /// The content of the file, in version 0 for `kraft.version` 0 and in version 1 otherwise.
    pub fn encode(&self, kraft_version: KRaftVersion) -> Vec<u8> {
        let leader = NodeId::to_wire(self.leader);
        let voted = NodeId::to_wire(self.voted.map(|key| key.id));

        // The fields have Kafka's order, which a `Value` would not keep.
        let fields = if kraft_version == KRaftVersion::STATIC {
            let voters = self.voters.iter().map(|id| json!({ "voterId": id.0 }));
            vec![
                ("clusterId", json!("")),
                ("leaderId", json!(leader)),
                ("leaderEpoch", json!(self.epoch.0)),
                ("votedId", json!(voted)),
                ("appliedOffset", json!(0)),
                ("currentVoters", voters.collect()),
                ("data_version", json!(0)),
            ]
        } else {
            let directory = self.voted.and_then(|key| key.directory).map_or(Uuid::ZERO, Uuid::from);
            vec![
                ("leaderId", json!(leader)),
                ("leaderEpoch", json!(self.epoch.0)),
                ("votedId", json!(voted)),
                ("votedDirectoryId", json!(directory.to_string())),
                ("data_version", json!(1)),
            ]
        };

        let mut bytes = Vec::new();
        Serializer::new(&mut bytes).collect_map(fields).expect("the keys are strings");
        bytes
    }

    /// Parses the content of the file, in either version.
    pub fn decode(bytes: &[u8]) -> Result<QuorumState, ParseError> {
        if bytes.iter().all(u8::is_ascii_whitespace) {
            return Err(ParseError::Empty);
        }
        let json: Value =
            serde_json::from_slice(bytes).map_err(|_| ParseError::Syntax("JSON object"))?;

        let version = json_i64(&json, "data_version")?;
        if !(0..=1).contains(&version) {
            return Err(ParseError::Version(version));
        }

        let epoch = json_i32(&json, "leaderEpoch")?;
        if epoch < 0 {
            return Err(invalid_field("leaderEpoch", epoch));
        }

        let directory = match version {
            0 => None,
            _ => parse_voted_directory(&json)?,
        };
        let voted = NodeId::from_wire(json_i32(&json, "votedId")?);
        Ok(QuorumState {
            epoch: Epoch(epoch),
            leader: NodeId::from_wire(json_i32(&json, "leaderId")?),
            voted: voted.map(|id| ReplicaKey::new(id, directory)),
            voters: if version == 0 { parse_voters(&json)? } else { Vec::new() },
        })
    }
}

fn parse_voted_directory(json: &Value) -> Result<Option<DirectoryId>, ParseError> {
    const FIELD: &str = "votedDirectoryId";
    let value = json.get(FIELD).ok_or(ParseError::Missing(FIELD))?;
    let uuid: Uuid = value
        .as_str()
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| invalid_field(FIELD, value))?;
    Ok(uuid.non_zero().map(DirectoryId))
}

fn parse_voters(json: &Value) -> Result<Vec<NodeId>, ParseError> {
    const FIELD: &str = "currentVoters";
    match json.get(FIELD).ok_or(ParseError::Missing(FIELD))? {
        Value::Null => Ok(Vec::new()),
        Value::Array(voters) => {
            voters.iter().map(|voter| json_i32(voter, "voterId").map(NodeId)).collect()
        }
        other => Err(invalid_field(FIELD, other)),
    }
}

fn json_i32(json: &Value, field: &'static str) -> Result<i32, ParseError> {
    let value = json_i64(json, field)?;
    i32::try_from(value).map_err(|_| invalid_field(field, value))
}

fn json_i64(json: &Value, field: &'static str) -> Result<i64, ParseError> {
    let value = json.get(field).ok_or(ParseError::Missing(field))?;
    value.as_i64().ok_or_else(|| invalid_field(field, value))
}

fn invalid_field(field: &'static str, value: impl std::fmt::Display) -> ParseError {
    let value = value.to_string().chars().take(100).collect();
    ParseError::Value { field, value }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const V0: &str = "{\"clusterId\":\"\",\"leaderId\":1,\"leaderEpoch\":2,\"votedId\":-1,\
        \"appliedOffset\":0,\"currentVoters\":[{\"voterId\":1},{\"voterId\":2}],\"data_version\":0}";
    const V1: &str = "{\"leaderId\":7,\"leaderEpoch\":4,\"votedId\":7,\
        \"votedDirectoryId\":\"1Xe5CGczspBzjbYnWJDTzw\",\"data_version\":1}";

    #[test]
    fn both_versions_have_kafkas_format() {
        for (text, version) in [(V0, KRaftVersion::STATIC), (V1, KRaftVersion::DYNAMIC)] {
            let state = QuorumState::decode(text.as_bytes()).unwrap();
            assert_eq!(String::from_utf8(state.encode(version)).unwrap(), text);
        }
        let v1 = QuorumState::decode(V1.as_bytes()).unwrap();
        assert_eq!((v1.epoch, v1.leader), (Epoch(4), Some(NodeId(7))));
        assert!(v1.voted.unwrap().directory.is_some());
    }

    #[test]
    fn a_newer_version_is_rejected() {
        let text = V1.replace("\"data_version\":1", "\"data_version\":2");
        assert_eq!(QuorumState::decode(text.as_bytes()), Err(ParseError::Version(2)));
    }

    #[test]
    fn an_incomplete_file_is_rejected() {
        for text in [V0, V1] {
            for length in 0..text.len() {
                let part = &text.as_bytes()[..length];
                assert!(QuorumState::decode(part).is_err(), "{length} bytes");
            }
        }
        assert_eq!(QuorumState::decode(b"\n"), Err(ParseError::Empty));
    }

    proptest! {
        #[test]
        fn encoded_states_are_decoded(epoch in 0..i32::MAX, leader in -1..9, voted in -1..9, id: [u8; 16]) {
            let directory = Uuid::from_bytes(id).non_zero().map(DirectoryId);
            let state = QuorumState {
                epoch: Epoch(epoch),
                leader: NodeId::from_wire(leader),
                voted: NodeId::from_wire(voted).map(|id| ReplicaKey::new(id, directory)),
                voters: Vec::new(),
            };
            let bytes = state.encode(KRaftVersion::DYNAMIC);
            prop_assert_eq!(QuorumState::decode(&bytes), Ok(state));
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            let _ = QuorumState::decode(&bytes);
        }
    }
}
