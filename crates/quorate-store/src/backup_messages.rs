//! The protocol between a node and the command that backs a topic up or restores it.
//!
//! The command begins with a [`BackupHello`], and the node responds as it does to a follower. Then
//! each request has one response, which the command awaits before its next request.

use bytes::{Buf, BufMut, Bytes};
use quorate_metadata::PartitionId;
use quorate_types::{NodeId, Offset, Uuid};

use crate::codec::{GetField, Malformed, PutField};

/// The last byte is the version.
const MAGIC: &[u8] = b"quorate-backup\x01";

/// The first frame of a command's connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupHello {
    /// The node that the command means to reach.
    pub node: NodeId,
    /// The command's cluster.
    pub cluster_id: String,
    /// The name of the only topic that the connection is about.
    pub topic: String,
    /// `None` for a backup. A restore says whether its backup has states.
    pub restores_states: Option<bool>,
}

impl BackupHello {
    /// The frame.
    pub fn encode(&self) -> Bytes {
        let mut bytes = MAGIC.to_vec();
        bytes.put_i32(self.node.0);
        bytes.put_sized(self.cluster_id.as_bytes());
        bytes.put_sized(self.topic.as_bytes());
        bytes.extend(self.restores_states.map(u8::from));
        bytes.into()
    }

    /// `None` for any other frame.
    pub fn decode(frame: &[u8]) -> Option<BackupHello> {
        let mut bytes = frame.strip_prefix(MAGIC)?;
        Some(BackupHello {
            node: NodeId(bytes.try_get_i32().ok()?),
            cluster_id: bytes.get_text().ok()?,
            topic: bytes.get_text().ok()?,
            restores_states: bytes.first().map(|byte| *byte != 0),
        })
    }
}

/// What a command asks of the leader of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupRequest {
    /// Asks for a [`LeaderDescription`].
    Describe,
    /// Asks for the records after the cursor of the last response, or after an empty one.
    Export(Bytes),
    /// Brings records to a topic that is marked for them.
    Import(ImportedPart),
}

/// A part of a backup on its way to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportedPart {
    /// The id of the backup.
    pub backup: Uuid,
    /// How many parts of the partition precede this one.
    pub number: u32,
    /// The records.
    pub records: Bytes,
}

impl BackupRequest {
    /// The frame.
    pub fn encode(&self, partition: PartitionId) -> Bytes {
        let mut bytes = Vec::new();
        bytes.put_partition(partition);
        match self {
            BackupRequest::Describe => bytes.put_u8(1),
            BackupRequest::Export(cursor) => {
                bytes.put_u8(2);
                bytes.put_sized(cursor);
            }
            BackupRequest::Import(part) => {
                bytes.put_u8(3);
                bytes.put_slice(part.backup.as_bytes());
                bytes.put_u32(part.number);
                bytes.put_sized(&part.records);
            }
        }
        bytes.into()
    }

    /// `None` if the frame is malformed.
    pub fn decode(frame: Bytes) -> Option<(PartitionId, BackupRequest)> {
        BackupRequest::get(frame).ok()
    }

    fn get(mut bytes: Bytes) -> Result<(PartitionId, BackupRequest), Malformed> {
        let partition = bytes.get_partition()?;
        let request = match bytes.try_get_u8()? {
            1 => BackupRequest::Describe,
            2 => BackupRequest::Export(bytes.get_sized()?),
            3 => BackupRequest::Import(ImportedPart {
                backup: bytes.get_uuid()?,
                number: bytes.try_get_u32()?,
                records: bytes.get_sized()?,
            }),
            _ => return Err(Malformed),
        };
        Ok((partition, request))
    }
}

/// The response to a [`BackupRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupResponse {
    /// The description.
    Described(LeaderDescription),
    /// The next records.
    Exported {
        /// The records.
        records: Bytes,
        /// Continues the export, and is empty if the partition is complete.
        cursor: Bytes,
    },
    /// The node has the part. After a partition's last part, all its parts are durable.
    Imported,
    /// The request has failed.
    Refused(BackupRefusal),
}

/// How far a leader and its partition are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderDescription {
    /// The end of its log.
    pub end: Offset,
    /// Its high watermark.
    pub committed: Offset,
    /// Whether it knows that a restore has marked the topic.
    pub is_marked: bool,
    /// The number of the assigned replicas, or 0 while the ISR lacks its minimum.
    pub replica_count: u32,
    /// What its state has made of the log.
    pub state: StateOutcome,
}

/// What the state of a leader has made of its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateOutcome {
    /// The log has no state.
    None,
    /// The state has yet to apply entries.
    Pending,
    /// The state has applied all entries, and has passed the receipt.
    Serving,
    /// The state has failed, or has given other replies.
    Failed,
}

/// Why a request has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupRefusal {
    /// What the command should do.
    pub next: NextStep,
    /// For the operator.
    pub reason: String,
}

/// What a command should do after a refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextStep {
    /// Send the request again, to whichever node leads by then.
    Retry,
    /// Send the partition from its first part on.
    BeginAgain,
    /// Fail.
    GiveUp,
}

impl NextStep {
    /// A refusal with this advice.
    pub fn because(self, reason: impl ToString) -> BackupRefusal {
        BackupRefusal { next: self, reason: reason.to_string() }
    }
}

impl From<Malformed> for BackupRefusal {
    fn from(_: Malformed) -> BackupRefusal {
        NextStep::GiveUp.because("the request is malformed")
    }
}

impl BackupResponse {
    /// The frame.
    pub fn encode(&self) -> Bytes {
        let mut bytes = Vec::new();
        match self {
            BackupResponse::Described(leader) => {
                bytes.put_slice(&[1, leader.is_marked.into(), leader.state as u8]);
                bytes.put_u32(leader.replica_count);
                bytes.put_i64(leader.end.0);
                bytes.put_i64(leader.committed.0);
            }
            BackupResponse::Exported { records, cursor } => {
                bytes.put_u8(2);
                bytes.put_sized(cursor);
                bytes.put_sized(records);
            }
            BackupResponse::Imported => bytes.put_u8(3),
            BackupResponse::Refused(refusal) => {
                bytes.put_slice(&[4, refusal.next as u8]);
                bytes.put_sized(refusal.reason.as_bytes());
            }
        }
        bytes.into()
    }

    /// `None` if the frame is malformed.
    pub fn decode(frame: Bytes) -> Option<BackupResponse> {
        BackupResponse::get(frame).ok()
    }

    fn get(mut bytes: Bytes) -> Result<BackupResponse, Malformed> {
        use StateOutcome::{Failed, Pending, Serving};
        Ok(match bytes.try_get_u8()? {
            1 => BackupResponse::Described(LeaderDescription {
                is_marked: bytes.try_get_u8()? != 0,
                state: bytes.get_one_of([StateOutcome::None, Pending, Serving, Failed])?,
                replica_count: bytes.try_get_u32()?,
                end: bytes.get_offset()?,
                committed: bytes.get_offset()?,
            }),
            2 => {
                BackupResponse::Exported { cursor: bytes.get_sized()?, records: bytes.get_sized()? }
            }
            3 => BackupResponse::Imported,
            4 => BackupResponse::Refused(BackupRefusal {
                next: bytes.get_one_of([
                    NextStep::Retry,
                    NextStep::BeginAgain,
                    NextStep::GiveUp,
                ])?,
                reason: bytes.get_text()?,
            }),
            _ => return Err(Malformed),
        })
    }
}
