//! All APIs with their keys and versions, and the requests and responses of any API.

use bytes::Bytes;
use quorate_types::VersionRange;

use super::*;
use crate::codec::{DecodeError, DecodeErrorKind, EncodeError, Message, Reader, Sink, Writer};

macro_rules! apis {
    ($($name:ident($request:ident, $response:ident) = $key:literal,)*) => {
        /// An API.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum ApiKey {
            $(
                #[doc = concat!("Key ", $key, ": [`", stringify!($request), "`].")]
                $name,
            )*
            /// An API without messages in this crate. If Kafka 4.4 has the API, its name and the
            /// versions of its headers are still known.
            Other(i16),
        }

        impl ApiKey {
            /// The known APIs in ascending order of their keys.
            pub const ALL: &[ApiKey] = &[$(ApiKey::$name,)*];

            /// The API with that key.
            pub const fn from_code(key: i16) -> ApiKey {
                match key {
                    $($key => ApiKey::$name,)*
                    other => ApiKey::Other(other),
                }
            }

            /// The API key on the wire.
            pub const fn code(self) -> i16 {
                match self {
                    $(ApiKey::$name => $key,)*
                    ApiKey::Other(key) => key,
                }
            }

            /// The name of the API, as in Kafka; `UNKNOWN` if neither Kafka 4.4 nor this crate has
            /// it.
            pub const fn name(self) -> &'static str {
                match self {
                    $(ApiKey::$name => stringify!($name),)*
                    ApiKey::Other(key) => match other_apis::name(key) {
                        Some(name) => name,
                        None => "UNKNOWN",
                    },
                }
            }

            /// The versions that this crate supports. A listener may support fewer.
            pub const fn versions(self) -> Option<VersionRange> {
                match self {
                    $(ApiKey::$name => Some($request::VERSIONS),)*
                    ApiKey::Other(_) => None,
                }
            }

            /// The newest version that this crate supports, or 0 for an unknown API.
            pub fn latest_version(self) -> i16 {
                self.versions().map_or(0, |versions| versions.max)
            }

            /// Whether the version is flexible (KIP-482), also for unsupported versions.
            pub fn is_flexible(self, version: i16) -> bool {
                match self {
                    $(ApiKey::$name => $request::is_flexible(version),)*
                    ApiKey::Other(key) => other_apis::is_flexible(key, version),
                }
            }
        }

        /// A request of any API.
        #[derive(Debug, Clone, PartialEq)]
        #[non_exhaustive]
        pub enum Request {
            $(
                #[doc = concat!(stringify!($name), ".")]
                $name($request),
            )*
        }

        /// A response of any API.
        #[derive(Debug, Clone, PartialEq)]
        #[non_exhaustive]
        pub enum Response {
            $(
                #[doc = concat!(stringify!($name), ".")]
                $name($response),
            )*
        }

        $(
            impl ApiRequest for $request {
                type Response = $response;

                fn api(&self) -> ApiKey {
                    ApiKey::$name
                }

                fn to_frame(&self, header: &RequestHeader) -> Result<Bytes, EncodeError> {
                    encode_request(header, self)
                }
            }

            /// Fails with the API of another response.
            impl TryFrom<Response> for $response {
                type Error = ApiKey;

                fn try_from(response: Response) -> Result<$response, ApiKey> {
                    match response {
                        Response::$name(response) => Ok(response),
                        other => Err(other.key()),
                    }
                }
            }
        )*

        impl ApiRequest for Request {
            type Response = Response;

            fn api(&self) -> ApiKey {
                self.key()
            }

            fn to_frame(&self, header: &RequestHeader) -> Result<Bytes, EncodeError> {
                match self {
                    $(Request::$name(request) => request.to_frame(header),)*
                }
            }
        }

        impl Response {
            /// Encodes the response to the request with this version and correlation id.
            ///
            /// # Errors
            /// If the version cannot contain the response.
            pub fn to_frame(&self, version: i16, correlation_id: i32) -> Result<Bytes, EncodeError> {
                match self {
                    $(Response::$name(response) => {
                        encode_response(ApiKey::$name, version, correlation_id, response)
                    })*
                }
            }
        }

        any_message!(Request, "request", std::convert::identity, $($name($request),)*);
        any_message!(Response, "response", Reader::for_response, $($name($response),)*);

        #[cfg(test)]
        mod key_tests {
            use super::*;

            #[test]
            fn request_and_response_have_the_same_key_and_versions() {
                $(
                    assert_eq!($request::KEY, Some($key), stringify!($request));
                    assert_eq!($response::KEY, Some($key), stringify!($response));
                    assert_eq!($request::VERSIONS, $response::VERSIONS);
                    assert_eq!($request::FLEXIBLE_FROM, $response::FLEXIBLE_FROM);
                    assert_eq!(ApiKey::from_code($key).code(), $key);
                )*
            }
        }
    };
}

macro_rules! any_message {
    ($any:ident, $word:literal, $with_limits:path, $($name:ident($message:ident),)*) => {
        impl $any {
            #[doc = concat!("The API of the ", $word, ".")]
            pub const fn key(&self) -> ApiKey {
                match self {
                    $($any::$name(_) => ApiKey::$name,)*
                }
            }

            #[doc = concat!("Decodes a ", $word, " without its header.")]
            pub fn decode(
                key: impl Into<ApiKey>,
                version: i16,
                reader: &mut Reader<'_>,
            ) -> Result<$any, DecodeError> {
                $any::decode_api(key.into(), version, reader)
            }

            /// It has no type parameter, so its arms are not compiled again in each calling crate.
            fn decode_api(
                key: ApiKey,
                version: i16,
                reader: &mut Reader<'_>,
            ) -> Result<$any, DecodeError> {
                match key {
                    $(ApiKey::$name => $message::decode(version, reader).map($any::$name),)*
                    ApiKey::Other(key) => {
                        Err(reader.error(DecodeErrorKind::UnknownApiKey { key }))
                    }
                }
            }

            #[doc = concat!("Encodes the ", $word, " without a header.")]
            pub fn encode(&self, version: i16, writer: &mut Writer) -> Result<(), EncodeError> {
                match self {
                    $($any::$name(message) => message.encode(version, writer),)*
                }
            }

            /// Encodes the API key, `version` and the message, for a transport of your own.
            ///
            /// Encode a response in the version of its request. For a request, use
            /// [`ApiKey::latest_version`], or an older version while some peers still run an older
            /// release of this crate.
            ///
            /// # Errors
            /// If the API lacks that version, or a value does not fit it.
            pub fn encode_with_key(&self, version: i16) -> Result<Vec<u8>, EncodeError> {
                let mut writer = Writer::default();
                writer.put_i16(self.key().code());
                writer.put_i16(version);
                self.encode(version, &mut writer)?;
                Ok(writer.into_inner())
            }

            /// Decodes the result of [`encode_with_key`](Self::encode_with_key), and returns the
            /// message with its version.
            ///
            /// # Errors
            /// If the bytes are malformed, or the API or its version is unknown.
            pub fn decode_with_key(bytes: &[u8]) -> Result<($any, i16), DecodeError> {
                let mut reader = $with_limits(Reader::new(bytes));
                let key = ApiKey::from_code(reader.read_i16()?);
                let version = reader.read_i16()?;
                let message = $any::decode_api(key, version, &mut reader)?;
                reader.finish()?;
                Ok((message, version))
            }

            /// The size of the encoded message in bytes.
            pub fn size(&self, version: i16) -> Result<usize, EncodeError> {
                match self {
                    $($any::$name(message) => message.size(version),)*
                }
            }
        }

        $(
            impl From<$message> for $any {
                fn from(message: $message) -> $any {
                    $any::$name(message)
                }
            }
        )*
    };
}

apis! {
    Produce(ProduceRequest, ProduceResponse) = 0,
    Fetch(FetchRequest, FetchResponse) = 1,
    ListOffsets(ListOffsetsRequest, ListOffsetsResponse) = 2,
    Metadata(MetadataRequest, MetadataResponse) = 3,
    FindCoordinator(FindCoordinatorRequest, FindCoordinatorResponse) = 10,
    SaslHandshake(SaslHandshakeRequest, SaslHandshakeResponse) = 17,
    ApiVersions(ApiVersionsRequest, ApiVersionsResponse) = 18,
    CreateTopics(CreateTopicsRequest, CreateTopicsResponse) = 19,
    DeleteTopics(DeleteTopicsRequest, DeleteTopicsResponse) = 20,
    InitProducerId(InitProducerIdRequest, InitProducerIdResponse) = 22,
    OffsetForLeaderEpoch(OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse) = 23,
    DescribeAcls(DescribeAclsRequest, DescribeAclsResponse) = 29,
    CreateAcls(CreateAclsRequest, CreateAclsResponse) = 30,
    DeleteAcls(DeleteAclsRequest, DeleteAclsResponse) = 31,
    DescribeConfigs(DescribeConfigsRequest, DescribeConfigsResponse) = 32,
    AlterConfigs(AlterConfigsRequest, AlterConfigsResponse) = 33,
    AlterReplicaLogDirs(AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse) = 34,
    DescribeLogDirs(DescribeLogDirsRequest, DescribeLogDirsResponse) = 35,
    SaslAuthenticate(SaslAuthenticateRequest, SaslAuthenticateResponse) = 36,
    CreatePartitions(CreatePartitionsRequest, CreatePartitionsResponse) = 37,
    CreateDelegationToken(CreateDelegationTokenRequest, CreateDelegationTokenResponse) = 38,
    RenewDelegationToken(RenewDelegationTokenRequest, RenewDelegationTokenResponse) = 39,
    ExpireDelegationToken(ExpireDelegationTokenRequest, ExpireDelegationTokenResponse) = 40,
    DescribeDelegationToken(DescribeDelegationTokenRequest, DescribeDelegationTokenResponse) = 41,
    ElectLeaders(ElectLeadersRequest, ElectLeadersResponse) = 43,
    IncrementalAlterConfigs(IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse) = 44,
    AlterPartitionReassignments(AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse) = 45,
    ListPartitionReassignments(ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse) = 46,
    DescribeClientQuotas(DescribeClientQuotasRequest, DescribeClientQuotasResponse) = 48,
    AlterClientQuotas(AlterClientQuotasRequest, AlterClientQuotasResponse) = 49,
    DescribeUserScramCredentials(DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse) = 50,
    AlterUserScramCredentials(AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse) = 51,
    Vote(VoteRequest, VoteResponse) = 52,
    BeginQuorumEpoch(BeginQuorumEpochRequest, BeginQuorumEpochResponse) = 53,
    EndQuorumEpoch(EndQuorumEpochRequest, EndQuorumEpochResponse) = 54,
    DescribeQuorum(DescribeQuorumRequest, DescribeQuorumResponse) = 55,
    AlterPartition(AlterPartitionRequest, AlterPartitionResponse) = 56,
    UpdateFeatures(UpdateFeaturesRequest, UpdateFeaturesResponse) = 57,
    Envelope(EnvelopeRequest, EnvelopeResponse) = 58,
    FetchSnapshot(FetchSnapshotRequest, FetchSnapshotResponse) = 59,
    DescribeCluster(DescribeClusterRequest, DescribeClusterResponse) = 60,
    BrokerRegistration(BrokerRegistrationRequest, BrokerRegistrationResponse) = 62,
    BrokerHeartbeat(BrokerHeartbeatRequest, BrokerHeartbeatResponse) = 63,
    UnregisterBroker(UnregisterBrokerRequest, UnregisterBrokerResponse) = 64,
    AllocateProducerIds(AllocateProducerIdsRequest, AllocateProducerIdsResponse) = 67,
    ControllerRegistration(ControllerRegistrationRequest, ControllerRegistrationResponse) = 70,
    AssignReplicasToDirs(AssignReplicasToDirsRequest, AssignReplicasToDirsResponse) = 73,
    ListConfigResources(ListConfigResourcesRequest, ListConfigResourcesResponse) = 74,
    DescribeTopicPartitions(DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse) = 75,
    AddRaftVoter(AddRaftVoterRequest, AddRaftVoterResponse) = 80,
    RemoveRaftVoter(RemoveRaftVoterRequest, RemoveRaftVoterResponse) = 81,
    UpdateRaftVoter(UpdateRaftVoterRequest, UpdateRaftVoterResponse) = 82,
    UnregisterController(UnregisterControllerRequest, UnregisterControllerResponse) = 94,
    CallManager(CallManagerRequest, CallManagerResponse) = 10000,
    TransferLeader(TransferLeaderRequest, TransferLeaderResponse) = 10001,
    DescribeOfflinePartitions(DescribeOfflinePartitionsRequest, DescribeOfflinePartitionsResponse) = 10002,
    ElectReplicas(ElectReplicasRequest, ElectReplicasResponse) = 10003,
}

/// A request of one API, or a [`Request`] of any.
pub trait ApiRequest {
    /// The response to the request.
    type Response: TryFrom<Response>;

    /// The API.
    fn api(&self) -> ApiKey;

    /// Encodes a frame with this header, in the version of the header.
    fn to_frame(&self, header: &RequestHeader) -> Result<Bytes, EncodeError>;
}

impl ApiKey {
    /// The version of the request header: 2 for flexible versions, otherwise 1.
    pub fn request_header_version(self, version: i16) -> i16 {
        if self.is_flexible(version) { 2 } else { 1 }
    }

    /// The version of the response header: 1 for flexible versions, otherwise 0. It is always 0 for
    /// ApiVersions, because clients of any version must be able to read the response (KIP-511).
    pub fn response_header_version(self, version: i16) -> i16 {
        match self {
            ApiKey::ApiVersions => 0,
            _ => i16::from(self.is_flexible(version)),
        }
    }
}

impl From<i16> for ApiKey {
    fn from(key: i16) -> ApiKey {
        ApiKey::from_code(key)
    }
}

impl From<ApiKey> for i16 {
    fn from(key: ApiKey) -> i16 {
        key.code()
    }
}

impl std::fmt::Display for ApiKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ApiKey::Other(key) if other_apis::name(*key).is_none() => write!(f, "API {key}"),
            known => f.write_str(known.name()),
        }
    }
}
