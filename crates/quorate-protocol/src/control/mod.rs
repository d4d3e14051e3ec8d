//! Control records, which Raft writes to its log.
//!
//! The key of a control record contains its type, the value its body. [`encode_control_record`] and
//! [`decode_control_record`] convert between these bytes and [`ControlRecord`].

mod records;

pub use records::{
    KRaftVersionFeature, KRaftVersionRecord, LeaderChangeMessage, LeaderChangeVoter,
    SnapshotFooterRecord, SnapshotHeaderRecord, VoterData, VoterEndpoint, VotersRecord,
};

use bytes::Bytes;
use quorate_types::{
    ControlRecord, DirectoryId, Endpoint, EpochStart, KRaftVersion, NodeId, RecoveryPoint, Uuid,
    VersionRange, Voter, VoterSet, WallTime,
};

use crate::codec::{DecodeError, DecodeErrorKind, EncodeError, Message, Reader, UnknownTags};
use crate::extensions::{Extension, SnapshotEpochs, SnapshotRecoveries};

/// The version of all bodies.
const VERSION: i16 = 0;

const LEADER_CHANGE: i16 = 2;
const SNAPSHOT_HEADER: i16 = 3;
const SNAPSHOT_FOOTER: i16 = 4;
const KRAFT_VERSION: i16 = 5;
const KRAFT_VOTERS: i16 = 6;

/// The encoded key and value of a control record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedControlRecord {
    /// The key: a version and the record type.
    pub key: Bytes,
    /// The value: the encoded body.
    pub value: Bytes,
}

/// Encodes a control record.
///
/// ```
/// use quorate_protocol::control;
/// use quorate_types::{ControlRecord, KRaftVersion};
///
/// let record = ControlRecord::KRaftVersion(KRaftVersion::DYNAMIC);
/// let bytes = control::encode_control_record(&record)?;
/// assert_eq!(&bytes.key[..], [0, 0, 0, 5]);
/// assert_eq!(control::decode_control_record(&bytes.key, &bytes.value)?, record);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn encode_control_record(record: &ControlRecord) -> Result<EncodedControlRecord, EncodeError> {
    let (kind, value) = match record {
        ControlRecord::LeaderChange { leader, voters, granting } => {
            (LEADER_CHANGE, leader_change_message(*leader, voters, granting).to_bytes(VERSION)?)
        }
        ControlRecord::SnapshotHeader {
            last_contained_log_timestamp: last_contained,
            epochs,
            recoveries,
        } => {
            let header = SnapshotHeaderRecord {
                last_contained_log_timestamp: last_contained.0,
                unknown_tags: history_tags(epochs, recoveries),
                ..SnapshotHeaderRecord::default()
            };
            (SNAPSHOT_HEADER, header.to_bytes(VERSION)?)
        }
        ControlRecord::SnapshotFooter => {
            (SNAPSHOT_FOOTER, SnapshotFooterRecord::default().to_bytes(VERSION)?)
        }
        ControlRecord::KRaftVersion(level) => {
            let version =
                KRaftVersionRecord { kraft_version: level.0, ..KRaftVersionRecord::default() };
            (KRAFT_VERSION, version.to_bytes(VERSION)?)
        }
        ControlRecord::Voters(voters) => {
            (KRAFT_VOTERS, VotersRecord::from(voters).to_bytes(VERSION)?)
        }
    };

    // The key is two 16-bit numbers: its version, which is 0, and the type.
    let mut key = [0; 4];
    key[2..].copy_from_slice(&kind.to_be_bytes());
    Ok(EncodedControlRecord { key: Bytes::copy_from_slice(&key), value })
}

/// The tagged fields of a snapshot's header. An empty list has none, so that the header is as in
/// Kafka.
fn history_tags(epochs: &[EpochStart], recoveries: &[RecoveryPoint]) -> UnknownTags {
    let mut tags = UnknownTags::default();
    if !epochs.is_empty() {
        let epochs = epochs.iter().map(Into::into).collect();
        SnapshotEpochs { epochs, ..Default::default() }.add_to(&mut tags);
    }
    if !recoveries.is_empty() {
        let recoveries = recoveries.iter().map(Into::into).collect();
        SnapshotRecoveries { recoveries, ..Default::default() }.add_to(&mut tags);
    }
    tags
}

/// Decodes a control record. Like in Kafka, an unknown type is an error.
pub fn decode_control_record(key: &Bytes, value: &Bytes) -> Result<ControlRecord, DecodeError> {
    let mut key = Reader::from_shared(key);
    let version = key.read_i16()?;
    if version < 0 {
        return Err(key.error(DecodeErrorKind::Invalid {
            reason: "the key of a control record has a negative version",
        }));
    }
    let kind = key.read_i16()?;

    let mut reader = Reader::from_shared(value);
    let record = match kind {
        LEADER_CHANGE => {
            let body = LeaderChangeMessage::decode(VERSION, &mut reader)?;
            let ids = |voters: Vec<LeaderChangeVoter>| {
                voters.iter().map(|voter| NodeId(voter.voter_id)).collect()
            };
            ControlRecord::LeaderChange {
                leader: NodeId(body.leader_id),
                voters: ids(body.voters),
                granting: ids(body.granting_voters),
            }
        }
        SNAPSHOT_HEADER => {
            let body = SnapshotHeaderRecord::decode(VERSION, &mut reader)?;
            let epochs: SnapshotEpochs = header_extension(&body, &reader)?;
            let recoveries: SnapshotRecoveries = header_extension(&body, &reader)?;
            ControlRecord::SnapshotHeader {
                last_contained_log_timestamp: WallTime(body.last_contained_log_timestamp),
                epochs: epochs.epochs.into_iter().map(Into::into).collect(),
                recoveries: recoveries.recoveries.into_iter().map(Into::into).collect(),
            }
        }
        SNAPSHOT_FOOTER => {
            SnapshotFooterRecord::decode(VERSION, &mut reader)?;
            ControlRecord::SnapshotFooter
        }
        KRAFT_VERSION => {
            let body = KRaftVersionRecord::decode(VERSION, &mut reader)?;
            ControlRecord::KRaftVersion(KRaftVersion(body.kraft_version))
        }
        KRAFT_VOTERS => {
            let body = VotersRecord::decode(VERSION, &mut reader)?;
            ControlRecord::Voters(decode_voter_set(body, &reader)?)
        }
        kind => return Err(key.error(DecodeErrorKind::UnknownControlType { kind })),
    };

    reader.finish()?;
    Ok(record)
}

fn leader_change_message(
    leader: NodeId,
    voters: &[NodeId],
    granting: &[NodeId],
) -> LeaderChangeMessage {
    let list = |ids: &[NodeId]| {
        ids.iter()
            .map(|id| LeaderChangeVoter { voter_id: id.0, ..LeaderChangeVoter::default() })
            .collect()
    };
    LeaderChangeMessage {
        leader_id: leader.0,
        voters: list(voters),
        granting_voters: list(granting),
        ..LeaderChangeMessage::default()
    }
}

impl From<&VoterSet> for VotersRecord {
    fn from(voters: &VoterSet) -> VotersRecord {
        let voters = voters
            .iter()
            .map(|(id, voter)| VoterData {
                voter_id: id.0,
                voter_directory_id: voter.directory.map_or(Uuid::ZERO, Uuid::from),
                endpoints: voter.endpoints.iter().map(VoterEndpoint::from).collect(),
                kraft_version_feature: KRaftVersionFeature {
                    min_supported_version: voter.kraft_versions.min,
                    max_supported_version: voter.kraft_versions.max,
                    ..KRaftVersionFeature::default()
                },
                ..VoterData::default()
            })
            .collect();
        VotersRecord { voters, ..VotersRecord::default() }
    }
}

impl From<&Endpoint> for VoterEndpoint {
    fn from(endpoint: &Endpoint) -> VoterEndpoint {
        VoterEndpoint {
            name: endpoint.name.clone(),
            host: endpoint.host.clone(),
            port: endpoint.port,
            ..VoterEndpoint::default()
        }
    }
}

impl From<VoterEndpoint> for Endpoint {
    fn from(endpoint: VoterEndpoint) -> Endpoint {
        Endpoint { name: endpoint.name, host: endpoint.host, port: endpoint.port }
    }
}

/// One of our fields in the header of a snapshot. It is empty if Kafka has written the snapshot.
fn header_extension<E: Extension + Default>(
    header: &SnapshotHeaderRecord,
    reader: &Reader<'_>,
) -> Result<E, DecodeError> {
    if !header.unknown_tags.as_slice().iter().any(|field| field.tag == E::TAG) {
        return Ok(E::default());
    }

    // A node that skipped the field would forget its recoveries, and miss diverged logs.
    E::find_in(&header.unknown_tags).ok_or_else(|| {
        reader.error(DecodeErrorKind::Invalid {
            reason: "the epochs or the recoveries in the header of a snapshot cannot be decoded",
        })
    })
}

fn decode_voter_set(body: VotersRecord, reader: &Reader<'_>) -> Result<VoterSet, DecodeError> {
    let invalid = |reason| reader.error(DecodeErrorKind::Invalid { reason });
    let mut voters = VoterSet::default();
    for data in body.voters {
        let id = NodeId(data.voter_id);
        if id.0 < 0 {
            return Err(invalid("a voter has a negative id"));
        }
        if voters.contains_id(id) {
            return Err(invalid("a voter is listed twice"));
        }
        let voter = Voter {
            directory: data.voter_directory_id.non_zero().map(DirectoryId),
            endpoints: data.endpoints.into_iter().map(Endpoint::from).collect(),
            kraft_versions: VersionRange {
                min: data.kraft_version_feature.min_supported_version,
                max: data.kraft_version_feature.max_supported_version,
            },
        };
        voters = voters.with_voter(id, voter);
    }
    Ok(voters)
}

#[cfg(test)]
mod tests {
    use quorate_types::{Epoch, EpochStart, Offset, OffsetAndEpoch, RecoveryPoint};

    use super::*;
    use crate::codec::RawTaggedField;

    fn two_voters() -> VoterSet {
        let endpoint =
            Endpoint { name: "CONTROLLER".into(), host: "localhost".into(), port: 65_535 };
        let dynamic = Voter {
            directory: Some(DirectoryId(Uuid::from_bytes([7; 16]))),
            endpoints: vec![endpoint],
            kraft_versions: VersionRange { min: 0, max: 1 },
        };
        VoterSet::of_ids([1]).with_voter(NodeId(2), dynamic)
    }

    #[test]
    fn every_record_type_round_trips() {
        let records = [
            ControlRecord::LeaderChange {
                leader: NodeId(1),
                voters: vec![NodeId(1), NodeId(2)],
                granting: vec![NodeId(2)],
            },
            ControlRecord::KRaftVersion(KRaftVersion(1)),
            ControlRecord::Voters(two_voters()),
            ControlRecord::SnapshotHeader {
                last_contained_log_timestamp: WallTime(1_700_000_000_000),
                epochs: vec![EpochStart {
                    epoch: Epoch(3),
                    offset: Offset(1 << 40),
                    checksum: u32::MAX,
                }],
                recoveries: vec![
                    RecoveryPoint::default(),
                    RecoveryPoint {
                        start: OffsetAndEpoch::new(1 << 39, 2),
                        source: OffsetAndEpoch::new(9, 1),
                        is_from_backup: true,
                        old_voters: vec![NodeId(1), NodeId(7)],
                        replaced_logs: vec![
                            OffsetAndEpoch::new(20, 4)..=OffsetAndEpoch::new(30, 6),
                        ],
                    },
                ],
            },
            ControlRecord::SnapshotFooter,
        ];
        for record in records {
            let bytes = encode_control_record(&record).unwrap();
            assert_eq!(decode_control_record(&bytes.key, &bytes.value), Ok(record));
        }
    }

    #[test]
    fn a_duplicate_voter_is_rejected() {
        let mut body = VotersRecord::from(&two_voters());
        body.voters.push(body.voters[0].clone());
        let value = body.to_bytes(VERSION).unwrap();
        let key = Bytes::from_static(&[0, 0, 0, 6]);
        let error = decode_control_record(&key, &value).unwrap_err();
        assert_eq!(error.kind(), DecodeErrorKind::Invalid { reason: "a voter is listed twice" });
    }

    #[test]
    fn unknown_types_are_rejected() {
        let key = Bytes::from_static(&[0, 0, 0, 9]);
        assert_eq!(
            decode_control_record(&key, &Bytes::new()).unwrap_err().kind(),
            DecodeErrorKind::UnknownControlType { kind: 9 }
        );
    }

    #[test]
    fn a_snapshot_header_with_an_undecodable_field_of_ours_is_invalid() {
        let key = Bytes::from([0, SNAPSHOT_HEADER].map(i16::to_be_bytes).concat());
        for (tag, is_valid) in
            [(SnapshotEpochs::TAG, false), (SnapshotRecoveries::TAG, false), (7, true)]
        {
            let mut header = SnapshotHeaderRecord::default();
            header.unknown_tags.insert(RawTaggedField { tag, data: Bytes::from_static(&[9]) });
            let value = header.to_bytes(VERSION).unwrap();
            assert_eq!(decode_control_record(&key, &value).is_ok(), is_valid, "{tag}");
        }
    }
}
