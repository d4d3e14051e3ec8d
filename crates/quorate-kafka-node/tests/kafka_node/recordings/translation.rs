//! Translates recorded requests and responses to a cluster of quorate. Only these values are
//! translated:
//! - **topic ids**, which are random;
//! - **broker epochs**, which are offsets of the log;
//! - **offsets of the log and epochs of the quorum**: the stock log contains a NoOp record every
//!   half second, and elections without a winner;
//! - **features and API versions that Kafka 4.3 and 4.4 added**, in ApiVersions, and their **topic
//!   configurations**, in CreateTopics;
//! - **times** in DescribeQuorum and of delegation tokens;
//! - **ids and HMACs** of delegation tokens;
//! - **the order** of partitions in ElectLeaders, and of replicas in DescribeQuorum, which is that
//!   of Java hash sets.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_protocol::codec::Reader;
use quorate_protocol::messages::describe_quorum::ReplicaState;
use quorate_protocol::messages::{
    AlterPartitionRequest, ApiKey, ApiRequest, DescribeQuorumResponse, Request, RequestHeader,
    Response,
};
use quorate_types::Uuid;

use super::kafka_4_4;

/// Maps recorded values to those of this cluster.
#[derive(Debug, Default)]
pub struct Translation {
    topics: BTreeMap<Uuid, Uuid>,
    broker_epochs: BTreeMap<i64, i64>,
    /// The epochs of the quorum.
    pub quorum_epochs: BTreeMap<i32, i32>,
    /// The last recorded metadata offset of each broker and its translation.
    metadata_offsets: BTreeMap<i32, (i64, i64)>,
}

impl Translation {
    /// Translates a request. `end` is the end of the log.
    pub fn translate_request(
        &mut self,
        header: &RequestHeader,
        mut request: Request,
        end: i64,
    ) -> Bytes {
        if let Request::Envelope(envelope) = &mut request {
            let mut reader = Reader::from_shared(&envelope.request_data);
            let header = RequestHeader::read_from(&mut reader).unwrap();
            let inner = Request::decode(header.api_key, header.api_version, &mut reader).unwrap();
            envelope.request_data = self.translate_request(&header, inner, end);
        } else {
            self.translate_request_fields(&mut request, end);
        }
        request.to_frame(header).unwrap()
    }

    fn translate_request_fields(&mut self, request: &mut Request, end: i64) {
        match request {
            Request::BrokerHeartbeat(heartbeat) => {
                let recorded_offset = heartbeat.current_metadata_offset;
                let behind = recorded_offset < heartbeat.broker_epoch;
                self.translate_broker_epoch(&mut heartbeat.broker_epoch);
                let last = self.metadata_offsets.get(&heartbeat.broker_id);
                let offset = match last {
                    _ if behind => heartbeat.broker_epoch - 1,
                    Some((recorded, ours)) if *recorded == recorded_offset => *ours,
                    _ => end - 1,
                };
                heartbeat.current_metadata_offset = offset;
                self.metadata_offsets.insert(heartbeat.broker_id, (recorded_offset, offset));
            }
            Request::BrokerRegistration(registration) => {
                self.translate_broker_epoch(&mut registration.previous_broker_epoch);
            }
            Request::AllocateProducerIds(request) => {
                self.translate_broker_epoch(&mut request.broker_epoch)
            }
            Request::AlterPartition(request) => self.translate_alter_partition(request),
            Request::AssignReplicasToDirs(request) => {
                self.translate_broker_epoch(&mut request.broker_epoch);
                for topic in request.directories.iter_mut().flat_map(|d| &mut d.topics) {
                    self.translate_topic_id(&mut topic.topic_id);
                }
            }
            Request::DeleteTopics(request) => {
                for topic in &mut request.topics {
                    self.translate_topic_id(&mut topic.topic_id);
                }
            }
            Request::Fetch(request) => {
                for partition in request.topics.iter_mut().flat_map(|t| &mut t.partitions) {
                    self.translate_quorum_epoch(&mut partition.current_leader_epoch);
                    self.translate_quorum_epoch(&mut partition.last_fetched_epoch);
                    if partition.fetch_offset > 0 {
                        partition.fetch_offset = end;
                    }
                    partition.high_watermark = partition.high_watermark.min(end);
                }
            }
            _ => {}
        }
    }

    fn translate_alter_partition(&self, request: &mut AlterPartitionRequest) {
        self.translate_broker_epoch(&mut request.broker_epoch);
        for topic in &mut request.topics {
            self.translate_topic_id(&mut topic.topic_id);
            let isr = topic.partitions.iter_mut();
            for broker in isr.flat_map(|partition| &mut partition.new_isr_with_epochs) {
                self.translate_broker_epoch(&mut broker.broker_epoch);
            }
        }
    }

    /// Translates a recorded response. New ids are taken from `ours`, the response of this cluster.
    pub fn translate_response(&mut self, recorded: &mut Response, ours: &Response) {
        match (recorded, ours) {
            (Response::BrokerRegistration(recorded), Response::BrokerRegistration(ours))
                if recorded.broker_epoch >= 0 && ours.broker_epoch >= 0 =>
            {
                let theirs = recorded.broker_epoch;
                let ours = ours.broker_epoch;
                self.broker_epochs.insert(theirs, ours);
                recorded.broker_epoch = ours;
            }

            (Response::CreateTopics(recorded), Response::CreateTopics(ours)) => {
                for (recorded, ours) in recorded.topics.iter_mut().zip(&ours.topics) {
                    kafka_4_4::update_created_topic(recorded);
                    if recorded.name == ours.name && !recorded.topic_id.is_zero() {
                        self.topics.insert(recorded.topic_id, ours.topic_id);
                        recorded.topic_id = ours.topic_id;
                    }
                }
            }

            (Response::CreateDelegationToken(recorded), Response::CreateDelegationToken(ours)) => {
                // Shifting all timestamps equally keeps the token's lifetimes comparable.
                let later = ours.issue_timestamp_ms - recorded.issue_timestamp_ms;
                recorded.issue_timestamp_ms += later;
                recorded.expiry_timestamp_ms += later;
                recorded.max_timestamp_ms += later;
                recorded.token_id.clone_from(&ours.token_id);
                recorded.hmac.clone_from(&ours.hmac);
            }

            (Response::DeleteTopics(recorded), _) => {
                for topic in &mut recorded.responses {
                    self.translate_topic_id(&mut topic.topic_id);
                }
            }

            (Response::AlterPartition(recorded), _) => {
                for topic in &mut recorded.topics {
                    self.translate_topic_id(&mut topic.topic_id);
                }
            }

            (Response::AssignReplicasToDirs(recorded), _) => {
                for topic in recorded.directories.iter_mut().flat_map(|d| &mut d.topics) {
                    self.translate_topic_id(&mut topic.topic_id);
                }
            }

            (Response::ApiVersions(recorded), Response::ApiVersions(ours)) => {
                let epoch = &mut recorded.finalized_features_epoch;
                replace_if_known(epoch, ours.finalized_features_epoch);
                kafka_4_4::update_api_versions(recorded);
            }

            (Response::ElectLeaders(recorded), _) => {
                for topic in &mut recorded.replica_election_results {
                    topic.partition_result.sort_by_key(|partition| partition.partition_id);
                }
            }

            (Response::DescribeQuorum(recorded), Response::DescribeQuorum(ours)) => {
                self.translate_describe_quorum(recorded, ours);
            }

            (Response::Fetch(recorded), Response::Fetch(ours)) => {
                let theirs = recorded.responses.iter_mut().flat_map(|t| &mut t.partitions);
                let ours = ours.responses.iter().flat_map(|t| &t.partitions);
                for (theirs, ours) in theirs.zip(ours) {
                    self.translate_quorum_epoch(&mut theirs.current_leader.leader_epoch);
                    replace_if_known(&mut theirs.high_watermark, ours.high_watermark);
                    replace_if_known(&mut theirs.log_start_offset, ours.log_start_offset);
                    theirs.records.clone_from(&ours.records);
                }
            }

            _ => {}
        }
    }

    fn translate_describe_quorum(
        &self,
        recorded: &mut DescribeQuorumResponse,
        ours: &DescribeQuorumResponse,
    ) {
        let theirs = recorded.topics.iter_mut().flat_map(|t| &mut t.partitions);
        let ours = ours.topics.iter().flat_map(|t| &t.partitions);
        for (theirs, ours) in theirs.zip(ours) {
            self.translate_quorum_epoch(&mut theirs.leader_epoch);
            replace_if_known(&mut theirs.high_watermark, ours.high_watermark);
            translate_replicas(&mut theirs.current_voters, &ours.current_voters);
            translate_replicas(&mut theirs.observers, &ours.observers);
        }
    }

    fn translate_broker_epoch(&self, epoch: &mut i64) {
        if let Some(ours) = self.broker_epochs.get(epoch) {
            *epoch = *ours;
        }
    }

    fn translate_quorum_epoch(&self, epoch: &mut i32) {
        if let Some(ours) = self.quorum_epochs.get(epoch) {
            *epoch = *ours;
        }
    }

    fn translate_topic_id(&self, id: &mut Uuid) {
        if let Some(ours) = self.topics.get(id) {
            *id = *ours;
        }
    }
}

/// Replaces the recorded number, unless one of the two is unknown (negative).
fn replace_if_known(recorded: &mut i64, ours: i64) {
    if *recorded >= 0 && ours >= 0 {
        *recorded = ours;
    }
}

fn translate_replicas(recorded: &mut [ReplicaState], ours: &[ReplicaState]) {
    recorded.sort_by_key(|replica| replica.replica_id);
    for (recorded, ours) in recorded.iter_mut().zip(ours) {
        replace_if_known(&mut recorded.log_end_offset, ours.log_end_offset);
        let fetched = ours.last_fetch_timestamp;
        let caught_up = ours.last_caught_up_timestamp;
        replace_if_known(&mut recorded.last_fetch_timestamp, fetched);
        replace_if_known(&mut recorded.last_caught_up_timestamp, caught_up);
    }
}

/// A decoded response, with the response in an Envelope.
#[derive(Debug)]
pub struct DecodedResponse {
    version: i16,
    correlation_id: i32,
    pub response: Response,
    inner: Option<Box<DecodedResponse>>,
}

impl DecodedResponse {
    pub fn decode(request: &Bytes, frame: &Bytes) -> DecodedResponse {
        let (header, request) = super::recording::decode(request);
        let api = ApiKey::from_code(header.api_key);
        let version = header.api_version;
        let response = Response::from_frame(api, version, header.correlation_id, frame).unwrap();
        let inner = match (&request, &response) {
            (Request::Envelope(envelope), Response::Envelope(response)) => {
                let data = response.response_data.as_ref();
                data.map(|data| Box::new(DecodedResponse::decode(&envelope.request_data, data)))
            }
            _ => None,
        };
        DecodedResponse { version, correlation_id: header.correlation_id, response, inner }
    }

    /// Encodes the response.
    pub fn encode(&mut self) -> Bytes {
        if let (Response::Envelope(envelope), Some(inner)) = (&mut self.response, &mut self.inner) {
            envelope.response_data = Some(inner.encode());
        }
        self.response.to_frame(self.version, self.correlation_id).unwrap()
    }

    /// Whether it is an Envelope with a response inside.
    pub fn has_inner(&self) -> bool {
        self.inner.is_some()
    }

    /// The response, or the one in the Envelope.
    pub fn innermost(&self) -> &Response {
        self.inner.as_ref().map_or(&self.response, |inner| inner.innermost())
    }

    fn innermost_mut(&mut self) -> &mut Response {
        match &mut self.inner {
            Some(inner) => inner.innermost_mut(),
            None => &mut self.response,
        }
    }

    /// Translates a recorded response.
    pub fn translate(&mut self, translation: &mut Translation, ours: &DecodedResponse) {
        translation.translate_response(self.innermost_mut(), ours.innermost());
    }

    /// The response as text, without the Envelope.
    pub fn text(&self) -> String {
        let text = match &self.inner {
            Some(inner) => inner.text(),
            None => format!("{:?}", self.response),
        };
        text.replace(", unknown_tags: UnknownTags(None)", "")
    }
}
