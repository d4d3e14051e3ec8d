//! The bodies of control records.

use quorate_types::Uuid;

use crate::codec::{Fields, Message, UnknownTags};

/// The body of the control record that begins a leader's epoch (KIP-595).
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(versions = 0..=1, flexible = 0)]
pub struct LeaderChangeMessage {
    /// The version of the record.
    pub version: i16,
    /// The new leader.
    pub leader_id: i32,
    /// The current voters.
    pub voters: Vec<LeaderChangeVoter>,
    /// The voters that granted their votes.
    pub granting_voters: Vec<LeaderChangeVoter>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A voter.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
pub struct LeaderChangeVoter {
    /// The voter's id.
    pub voter_id: i32,
    /// The voter's metadata directory; zero if unknown.
    #[field(since = 1)]
    pub voter_directory_id: Uuid,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The body of the control record that begins a snapshot (KIP-630).
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(versions = 0, flexible = 0)]
pub struct SnapshotHeaderRecord {
    /// The version of the record.
    pub version: i16,
    /// Append time of the last batch that the snapshot contains, in milliseconds since 1970.
    pub last_contained_log_timestamp: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The body of the control record that ends a snapshot (KIP-630).
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(versions = 0, flexible = 0)]
pub struct SnapshotFooterRecord {
    /// The version of the record.
    pub version: i16,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The body of the control record that sets `kraft.version` (KIP-853).
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(versions = 0, flexible = 0)]
pub struct KRaftVersionRecord {
    /// The version of the record.
    pub version: i16,
    /// The new `kraft.version`.
    pub kraft_version: i16,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The body of the control record that sets the voters (KIP-853).
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(versions = 0, flexible = 0)]
pub struct VotersRecord {
    /// The version of the record.
    pub version: i16,
    /// The new voters.
    pub voters: Vec<VoterData>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A voter.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
pub struct VoterData {
    /// The voter's id.
    pub voter_id: i32,
    /// The voter's metadata directory; zero if unknown.
    pub voter_directory_id: Uuid,
    /// The voter's endpoints; the first is the default controller listener.
    pub endpoints: Vec<VoterEndpoint>,
    /// The supported `kraft.version`s.
    pub kraft_version_feature: KRaftVersionFeature,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A listener of a voter.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
pub struct VoterEndpoint {
    /// The listener's name.
    pub name: String,
    /// Host name or address.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A range of `kraft.version`s.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
pub struct KRaftVersionFeature {
    /// The lowest supported level.
    pub min_supported_version: i16,
    /// The highest supported level.
    pub max_supported_version: i16,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}
