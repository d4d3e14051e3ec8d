//! Every message by name, and the recorded vectors.
#![allow(dead_code)] // each test target uses only a part

use bytes::Bytes;
use quorate_protocol::DefaultPrincipalData;
use quorate_protocol::codec::{DecodeError, EncodeError, Message, Reader};
use quorate_protocol::control::*;
use quorate_protocol::messages::*;
use quorate_protocol::records::*;
use quorate_protocol::types::VersionRange;
use serde_json::Value;

/// The functions of a message type, without its type.
#[derive(Clone, Copy)]
pub struct Codec {
    pub name: &'static str,
    pub versions: VersionRange,
    pub flexible_from: Option<i16>,
    pub read: fn(i16, &Bytes) -> Result<Decoded, DecodeError>,
    pub default: fn() -> Decoded,
    /// Decodes and drops the message, without further allocations.
    pub decode_and_drop: fn(i16, &Bytes) -> Result<(), DecodeError>,
}

/// A decoded message, without its type.
pub struct Decoded {
    pub encode: Box<dyn Fn(i16) -> Result<Bytes, EncodeError>>,
    pub size: Box<dyn Fn(i16) -> Result<usize, EncodeError>>,
    /// The `Debug` text, to compare messages although NaN does not equal itself.
    pub debug: String,
    /// The number of trailing bytes.
    pub remaining: usize,
}

impl Codec {
    fn of<M: Message + 'static>() -> Codec {
        Codec {
            name: M::NAME,
            versions: M::VERSIONS,
            flexible_from: M::FLEXIBLE_FROM,
            read: |version, bytes| {
                let mut reader = Reader::from_shared(bytes);
                let message = M::decode(version, &mut reader)?;
                Ok(decoded(message, reader.remaining()))
            },
            default: || decoded(M::default(), 0),
            decode_and_drop: |version, bytes| {
                M::decode(version, &mut Reader::from_shared(bytes)).map(drop)
            },
        }
    }

    pub fn is_flexible(&self, version: i16) -> bool {
        self.flexible_from.is_some_and(|first| version >= first)
    }
}

fn decoded<M: Message + 'static>(message: M, remaining: usize) -> Decoded {
    let debug = format!("{message:?}");
    let other = message.clone();
    Decoded {
        encode: Box::new(move |version| message.to_bytes(version)),
        size: Box::new(move |version| other.size(version)),
        debug,
        remaining,
    }
}

macro_rules! codecs {
    ($($message:ident,)*) => {
        /// All messages.
        pub fn codecs() -> Vec<Codec> {
            vec![$(Codec::of::<$message>(),)*]
        }
    };
}

#[rustfmt::skip]
codecs! {
    AddRaftVoterRequest, AddRaftVoterResponse, AllocateProducerIdsRequest,
    AllocateProducerIdsResponse, AlterClientQuotasRequest, AlterClientQuotasResponse,
    AlterConfigsRequest, AlterConfigsResponse, AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse, AlterPartitionRequest, AlterPartitionResponse,
    AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse,
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, ApiVersionsRequest,
    ApiVersionsResponse, AssignReplicasToDirsRequest, AssignReplicasToDirsResponse,
    BeginQuorumEpochRequest, BeginQuorumEpochResponse, BrokerHeartbeatRequest,
    BrokerHeartbeatResponse, BrokerRegistrationRequest, BrokerRegistrationResponse,
    ControllerRegistrationRequest, ControllerRegistrationResponse, CreateAclsRequest,
    CreateAclsResponse, CreateDelegationTokenRequest, CreateDelegationTokenResponse,
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest,
    CreateTopicsResponse, DeleteAclsRequest, DeleteAclsResponse, DeleteTopicsRequest,
    DeleteTopicsResponse, DescribeAclsRequest, DescribeAclsResponse,
    DescribeClientQuotasRequest, DescribeClientQuotasResponse, DescribeClusterRequest,
    DescribeClusterResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    DescribeDelegationTokenRequest, DescribeDelegationTokenResponse, DescribeLogDirsRequest,
    DescribeLogDirsResponse, DescribeQuorumRequest, DescribeQuorumResponse,
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse,
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    ElectLeadersRequest, ElectLeadersResponse, EndQuorumEpochRequest,
    EndQuorumEpochResponse, EnvelopeRequest, EnvelopeResponse, ExpireDelegationTokenRequest,
    ExpireDelegationTokenResponse, FetchRequest, FetchResponse, FetchSnapshotRequest,
    FetchSnapshotResponse, FindCoordinatorRequest, FindCoordinatorResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
    InitProducerIdRequest, InitProducerIdResponse,
    ListConfigResourcesRequest, ListConfigResourcesResponse, ListOffsetsRequest,
    ListOffsetsResponse, ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse, MetadataRequest, MetadataResponse,
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, ProduceRequest,
    ProduceResponse, RemoveRaftVoterRequest, RemoveRaftVoterResponse,
    RenewDelegationTokenRequest, RenewDelegationTokenResponse, SaslAuthenticateRequest,
    SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
    UnregisterBrokerRequest, UnregisterBrokerResponse, UnregisterControllerRequest,
    UnregisterControllerResponse, UpdateFeaturesRequest,
    UpdateFeaturesResponse, UpdateRaftVoterRequest, UpdateRaftVoterResponse, VoteRequest,
    VoteResponse,
    AbortTransactionRecord, AccessControlEntryRecord, BeginTransactionRecord,
    BrokerRegistrationChangeRecord, ClearElrRecord, ClientQuotaRecord, ConfigRecord,
    DelegationTokenRecord, EndTransactionRecord, FeatureLevelRecord, FenceBrokerRecord,
    NoOpRecord, PartitionChangeRecord, PartitionRecord, ProducerIdsRecord,
    RegisterBrokerRecord, RegisterControllerRecord, RemoveAccessControlEntryRecord,
    RemoveDelegationTokenRecord, RemoveTopicRecord, RemoveUserScramCredentialRecord,
    TopicRecord, UnfenceBrokerRecord, UnregisterBrokerRecord,
    UnregisterControllerRecord, UserScramCredentialRecord,
    ZkMigrationStateRecord,
    DefaultPrincipalData, KRaftVersionRecord, LeaderChangeMessage,
    RequestHeader, ResponseHeader, SnapshotFooterRecord, SnapshotHeaderRecord, VotersRecord,
}

/// A recorded message.
pub struct Vector {
    pub codec: Codec,
    pub version: i16,
    pub bytes: Bytes,
    /// The location in the file, for error messages.
    pub location: String,
}

/// Parses the vectors of a file.
pub fn parse_vectors(file: &str, text: &str) -> Vec<Result<Vector, String>> {
    let codecs = codecs();
    let lines = text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty());
    lines
        .map(|(index, line)| {
            let location = format!("{file}:{}", index + 1);
            parse_vector(&codecs, line, &location).map_err(|error| format!("{location}: {error}"))
        })
        .collect()
}

fn parse_vector(codecs: &[Codec], line: &str, location: &str) -> Result<Vector, String> {
    let value: Value = serde_json::from_str(line).map_err(|error| error.to_string())?;
    let name = value["message"].as_str().ok_or("no `message`")?;
    let codec = codecs.iter().find(|codec| codec.name == name);
    let version = value["version"].as_i64().ok_or("no `version`")?;
    let hex = value["hex"].as_str().ok_or("no `hex`")?;
    let codec = *codec.ok_or_else(|| format!("unknown message {name}"))?;
    let version = i16::try_from(version).map_err(|error| error.to_string())?;
    if let Some(flexible) = value["flexible"].as_bool()
        && flexible != codec.is_flexible(version)
    {
        return Err(format!("{name} {version}: flexible should be {flexible}"));
    }
    Ok(Vector {
        codec,
        version,
        bytes: decode_hex(hex)?,
        location: format!("{location}: {name} {version}"),
    })
}

/// Decodes hexadecimal digits.
pub fn decode_hex(hex: &str) -> Result<Bytes, String> {
    if !hex.is_ascii() || !hex.len().is_multiple_of(2) {
        return Err("`hex` is not hexadecimal".into());
    }
    (0..hex.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).map_err(|error| error.to_string()))
        .collect()
}

/// The vectors of this crate.
pub fn recorded_vectors() -> Vec<Vector> {
    vector_files()
        .iter()
        .flat_map(|(name, text)| parse_vectors(name, text))
        .map(|vector| vector.unwrap_or_else(|error| panic!("{error}")))
        .collect()
}

/// The vector files of this crate: name and text.
pub fn vector_files() -> [(&'static str, &'static str); 4] {
    macro_rules! file {
        ($name:literal) => {
            ($name, include_str!(concat!("../data/", $name)))
        };
    }
    [
        file!("metadata-records.jsonl"),
        file!("other.jsonl"),
        file!("requests.jsonl"),
        file!("responses.jsonl"),
    ]
}

/// Decodes and encodes a vector, and compares the bytes and the size.
pub fn round_trip(vector: &Vector) -> Result<(), String> {
    let Vector { codec, version, bytes, .. } = vector;
    let message = (codec.read)(*version, bytes).map_err(|error| error.to_string())?;
    if message.remaining > 0 {
        return Err(format!("{} trailing bytes", message.remaining));
    }
    let written = (message.encode)(*version).map_err(|error| error.to_string())?;
    if written != bytes {
        return Err(format!("encoded as {written:02x?}\n  {}", message.debug));
    }
    match (message.size)(*version) {
        Ok(size) if size == bytes.len() => Ok(()),
        size => Err(format!("size is {size:?}, not {}", bytes.len())),
    }
}
