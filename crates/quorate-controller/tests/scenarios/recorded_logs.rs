//! Compares records with those of a stock Kafka 4.2.0 controller.
//!
//! For the changes in a recorded log, the request that caused them is sent to this controller, with
//! the image just before. The new records must be equal.

use bytes::Bytes;
use quorate_controller::{ControllerCommand, ControllerConfig, QuorumController, RequestContext};
use quorate_engine::{
    CommandId, Engine, EngineConfig, EngineOutput, Log, LogAppendError, Priority, ReplicatedState,
    TransactionMarker,
};
use quorate_metadata::{MetadataImage, MetadataStateMachine, decode_batch};
use quorate_protocol::batch::split_batches;
use quorate_protocol::messages::{
    AlterPartitionRequest, AlterPartitionResponse, BrokerHeartbeatRequest,
    BrokerRegistrationRequest, ElectLeadersRequest, Request, Response, UnregisterBrokerRequest,
    decode_request, decode_response,
};
use quorate_protocol::records::{
    BrokerRegistrationChangeRecord, MetadataRecord, PartitionChangeRecord, RegisterBrokerRecord,
    VersionedRecord,
};
use quorate_types::{Epoch, MonoTime, NodeId, Offset, OffsetAndEpoch, Rng, TopicId, WallTime};

/// At metadata.version 29, with ELR.
const LOG_WITH_ELR: &[u8] = include_bytes!("../data/stock-4.2.0-dynamic.log");
/// Formatted at metadata.version 25, without ELR.
const LOG_WITHOUT_ELR: &[u8] = include_bytes!("../data/stock-4.2.0-static.log");
const ALTER_PARTITION_EXCHANGES: &str = include_str!("../data/stock-alter-partition.txt");
/// The log does not have the id of the recorded cluster.
const CLUSTER_ID: &str = "recorded";

/// The recorded records, each with its offset and the number of its batch.
struct RecordedKafkaLog {
    records: Vec<(Offset, usize, VersionedRecord)>,
}

impl RecordedKafkaLog {
    fn read_log(log: &'static [u8]) -> RecordedKafkaLog {
        let mut records = Vec::new();
        for (number, view) in split_batches(Bytes::from_static(log)).enumerate() {
            let batch = decode_batch(&view.expect("a batch")).expect("records");
            let offsets = (batch.base.0..).map(Offset);
            records.extend(offsets.zip(batch.records).map(|(at, record)| (at, number, record)));
        }
        RecordedKafkaLog { records }
    }

    /// The image before the record of that index.
    fn image_before(&self, index: usize) -> MetadataImage {
        let mut image = MetadataImage::default();
        for (at, _, record) in &self.records[..index] {
            if MetadataStateMachine::transaction_marker(record) == TransactionMarker::None {
                MetadataStateMachine::apply(&mut image, record, *at)
                    .expect("the recording applies");
            }
        }
        image
    }

    /// The indexes of the partition changes right before and after the record, in the same batch.
    fn partition_changes_around(
        &self,
        index: usize,
    ) -> (std::ops::Range<usize>, std::ops::Range<usize>) {
        let batch = self.records[index].1;
        let belongs = |at: &usize| {
            let (_, number, record) = &self.records[*at];
            *number == batch && matches!(record.data, MetadataRecord::PartitionChange(_))
        };
        let before = (0..index).rev().take_while(belongs).count();
        let after = (index + 1..self.records.len()).take_while(belongs).count();
        (index - before..index, index + 1..index + 1 + after)
    }

    fn records_in(&self, range: std::ops::Range<usize>) -> Vec<VersionedRecord> {
        self.records[range].iter().map(|(_, _, record)| record.clone()).collect()
    }
}

/// A log that keeps the appended records.
struct RecordingLog {
    end: Offset,
    records: Vec<VersionedRecord>,
}

impl Log<VersionedRecord> for RecordingLog {
    fn node_id(&self) -> NodeId {
        NodeId(2)
    }

    fn confirm_leadership(&mut self) -> quorate_engine::Confirmation {
        quorate_engine::Confirmation::Immediate
    }

    fn end(&self) -> Offset {
        self.end
    }

    fn append(
        &mut self,
        _epoch: Epoch,
        base: Offset,
        batches: &[&[VersionedRecord]],
    ) -> Result<(), LogAppendError> {
        assert_eq!(base, self.end);
        for batch in batches {
            self.end += batch.len() as i64;
            self.records.extend(batch.iter().cloned());
        }
        Ok(())
    }

    fn resign(&mut self, epoch: Epoch) {
        panic!("resigned {epoch}");
    }
}

/// The records and the response for a request, on an image that ends at `end`.
fn run_request(
    image: MetadataImage,
    end: Offset,
    version: i16,
    operation: impl Into<Request>,
) -> (Vec<VersionedRecord>, Response) {
    let mut config = ControllerConfig::default();
    config.max_idle_interval = None;
    let mut engine = Engine::new(
        QuorumController::new(CLUSTER_ID, config),
        Rng::new(1),
        EngineConfig::default(),
    );
    let mut log = RecordingLog { end, records: Vec::new() };
    let now = MonoTime(1_000_000_000);
    let wall = WallTime(0);
    engine.install_snapshot(image, OffsetAndEpoch { offset: end, epoch: Epoch(1) }, wall);
    engine.become_leader(Epoch(2), end);
    engine.update_high_watermark(end);
    engine.process(now, wall, &mut log);
    let context = RequestContext::anonymous(version, now);
    let command = ControllerCommand { context, request: operation.into() };
    engine.submit(CommandId(1), Priority::Admin, command, None);
    engine.process(now, wall, &mut log);
    engine.update_high_watermark(log.end);
    engine.process(now, wall, &mut log);
    let response = std::iter::from_fn(|| engine.poll()).find_map(|output| match output {
        EngineOutput::Response { result, .. } => Some(result.expect("the engine handles it")),
        EngineOutput::Error(error) => panic!("{error}"),
        _ => None,
    });
    (log.records, response.expect("a response"))
}

/// Sorts partition changes, because a stock controller writes them in the order of hash maps.
fn sort_partition_changes(mut records: Vec<VersionedRecord>) -> Vec<VersionedRecord> {
    let key = |record: &VersionedRecord| match &record.data {
        MetadataRecord::PartitionChange(change) => Some((change.topic_id, change.partition_id)),
        _ => None,
    };
    // Only sequences of partition changes are sorted. Other records keep their place.
    for run in records.chunk_by_mut(|a, b| key(a).is_some() && key(b).is_some()) {
        run.sort_by_key(key);
    }
    records
}

#[track_caller]
fn assert_same_records(at: Offset, ours: Vec<VersionedRecord>, recorded: Vec<VersionedRecord>) {
    assert_eq!(sort_partition_changes(ours), sort_partition_changes(recorded), "at offset {at}");
}

/// The matching records with their indexes.
fn matching_records<'a, T>(
    recording: &'a RecordedKafkaLog,
    matches: impl Fn(&'a MetadataRecord) -> Option<T>,
) -> Vec<(usize, T)> {
    let records = recording.records.iter().enumerate();
    records.filter_map(|(index, (_, _, record))| Some((index, matches(&record.data)?))).collect()
}

fn as_registration_change(record: &MetadataRecord) -> Option<&BrokerRegistrationChangeRecord> {
    match record {
        MetadataRecord::BrokerRegistrationChange(change) => Some(change),
        _ => None,
    }
}

fn heartbeat_for(
    change: &BrokerRegistrationChangeRecord,
    applied: Offset,
) -> BrokerHeartbeatRequest {
    BrokerHeartbeatRequest {
        broker_id: change.broker_id,
        broker_epoch: change.broker_epoch,
        current_metadata_offset: applied.0,
        ..Default::default()
    }
}

#[test]
fn fencing_and_shutdown_write_the_same_records_as_kafka() {
    assert_eq!(compare_registration_changes(&RecordedKafkaLog::read_log(LOG_WITH_ELR)), 14);
    assert_eq!(compare_registration_changes(&RecordedKafkaLog::read_log(LOG_WITHOUT_ELR)), 2);
}

/// Compares the records of each registration change. Returns their number.
fn compare_registration_changes(recording: &RecordedKafkaLog) -> usize {
    let changes = matching_records(recording, as_registration_change);
    let compared = changes.len();
    for (index, change) in changes {
        let (before, after) = recording.partition_changes_around(index);
        let at = recording.records[index].0;
        let (range, beat) = if change.fenced > 0 {
            let beat = BrokerHeartbeatRequest {
                want_fence: true,
                want_shut_down: true,
                ..heartbeat_for(change, at)
            };
            (before.start..index + 1, beat)
        } else if change.fenced < 0 {
            (index..after.end, heartbeat_for(change, at))
        } else {
            let beat = BrokerHeartbeatRequest { want_shut_down: true, ..heartbeat_for(change, at) };
            (index..after.end, beat)
        };
        let image = recording.image_before(range.start);
        let (ours, _) = run_request(image, recording.records[range.start].0, 1, beat);
        assert_same_records(at, ours, recording.records_in(range));
    }
    compared
}

#[test]
fn registrations_write_the_same_records_as_kafka() {
    assert_eq!(compare_registrations(&RecordedKafkaLog::read_log(LOG_WITH_ELR)), 5);
    assert_eq!(compare_registrations(&RecordedKafkaLog::read_log(LOG_WITHOUT_ELR)), 2);
}

/// Compares the records of each registration. Returns their number.
fn compare_registrations(recording: &RecordedKafkaLog) -> usize {
    let registrations = matching_records(recording, |record| match record {
        MetadataRecord::RegisterBroker(registration) => Some(registration),
        _ => None,
    });
    let compared = registrations.len();
    for (index, registration) in registrations {
        let (before, _) = recording.partition_changes_around(index);
        let range = before.start..index + 1;
        let image = recording.image_before(range.start);
        let previous = image.broker(NodeId(registration.broker_id)).map(|broker| broker.epoch.0);
        let clean = before.is_empty();
        let request = BrokerRegistrationRequest {
            previous_broker_epoch: previous.filter(|_| clean).unwrap_or(-1),
            ..registration_request(registration)
        };
        let (ours, _) = run_request(image, recording.records[range.start].0, 4, request);
        assert_same_records(recording.records[index].0, ours, recording.records_in(range));
    }
    compared
}

fn registration_request(registration: &RegisterBrokerRecord) -> BrokerRegistrationRequest {
    BrokerRegistrationRequest {
        broker_id: registration.broker_id,
        cluster_id: CLUSTER_ID.into(),
        incarnation_id: registration.incarnation_id,
        listeners: registration.end_points.clone(),
        features: registration.features.clone(),
        rack: registration.rack.clone(),
        log_dirs: registration.log_dirs.clone(),
        ..Default::default()
    }
}

#[test]
fn unregistering_a_broker_writes_the_same_records_as_kafka() {
    let recording = RecordedKafkaLog::read_log(LOG_WITH_ELR);
    let gone = matching_records(&recording, |record| match record {
        MetadataRecord::UnregisterBroker(gone) => Some(gone.broker_id),
        _ => None,
    });
    assert_eq!(gone.len(), 1);
    for (index, broker_id) in gone {
        let (before, _) = recording.partition_changes_around(index);
        let range = before.start..index + 1;
        let image = recording.image_before(range.start);
        let request = UnregisterBrokerRequest { broker_id, ..Default::default() };
        let (ours, _) = run_request(image, recording.records[range.start].0, 0, request);
        assert_same_records(recording.records[index].0, ours, recording.records_in(range));
    }
}

/// The change, if it only moves the leader.
fn as_leader_change(record: &MetadataRecord) -> Option<&PartitionChangeRecord> {
    match record {
        MetadataRecord::PartitionChange(change)
            if change.leader >= 0 && change.isr.is_none() && change.replicas.is_none() =>
        {
            Some(change)
        }
        _ => None,
    }
}

#[test]
fn preferred_elections_write_the_same_records_as_kafka() {
    let recording = RecordedKafkaLog::read_log(LOG_WITH_ELR);
    let moves = matching_records(&recording, as_leader_change);
    let mut runs = 0;
    let mut done = 0;
    for (index, _) in moves {
        if index < done {
            continue;
        }
        let batch = recording.records[index].1;
        let same_run = |at: &usize| {
            let (_, number, record) = &recording.records[*at];
            *number == batch && as_leader_change(&record.data).is_some()
        };
        let length = (index..recording.records.len()).take_while(same_run).count();
        done = index + length;
        let image = recording.image_before(index);
        let request = ElectLeadersRequest { topic_partitions: None, ..Default::default() };
        let (ours, _) = run_request(image, recording.records[index].0, 2, request);
        assert_same_records(recording.records[index].0, ours, recording.records_in(index..done));
        runs += 1;
    }
    assert_eq!(runs, 2);
}

fn decode_hex(hex: &str) -> Bytes {
    let digits = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex");
    (0..hex.len()).step_by(2).map(digits).collect()
}

/// The index of the record after which the partition has that epoch.
fn find_partition_epoch_change(
    recording: &RecordedKafkaLog,
    topic: TopicId,
    partition: i32,
    epoch: i32,
) -> Option<usize> {
    let mut image = MetadataImage::default();
    for (index, (at, _, record)) in recording.records.iter().enumerate() {
        if MetadataStateMachine::transaction_marker(record) == TransactionMarker::None {
            MetadataStateMachine::apply(&mut image, record, *at).expect("the recording applies");
        }
        let found = image.topics().by_id(topic).and_then(|topic| topic.partition(partition));
        if found.is_some_and(|found| found.partition_epoch.0 == epoch) {
            return Some(index);
        }
    }
    None
}

#[test]
fn isr_changes_write_the_same_records_and_responses_as_kafka() {
    let recording = RecordedKafkaLog::read_log(LOG_WITH_ELR);
    let mut compared = 0;
    for line in ALTER_PARTITION_EXCHANGES.lines() {
        let (request, response) = line.split_once(' ').expect("two frames");
        let (header, Request::AlterPartition(request)) =
            decode_request(&decode_hex(request)).expect("a request")
        else {
            panic!("another request");
        };
        let response = decode_hex(response);
        let (_, response) =
            decode_response::<AlterPartitionResponse>(header.api_version, &response)
                .expect("a response");
        compared += compare_isr_changes(&recording, header.api_version, &request, &response);
    }
    assert!(compared >= 10, "{compared} partitions compared");
}

/// Compares the result for each partition of a request. Returns their number.
fn compare_isr_changes(
    recording: &RecordedKafkaLog,
    version: i16,
    request: &AlterPartitionRequest,
    response: &AlterPartitionResponse,
) -> usize {
    let mut compared = 0;
    for (topic, recorded) in request.topics.iter().zip(&response.topics) {
        for (wanted, recorded) in topic.partitions.iter().zip(&recorded.partitions) {
            let id = TopicId(topic.topic_id);
            let next = wanted.partition_epoch + 1;
            let Some(index) =
                find_partition_epoch_change(recording, id, wanted.partition_index, next)
            else {
                continue;
            };
            let mut alone = request.clone();
            alone.topics = vec![topic.clone()];
            alone.topics[0].partitions = vec![wanted.clone()];
            let image = recording.image_before(index);
            let at = recording.records[index].0;
            let (ours, response) = run_request(image, at, version, alone);
            let response =
                AlterPartitionResponse::try_from(response).expect("an AlterPartition response");
            assert_eq!(response.topics[0].partitions[0], *recorded, "at offset {at}");
            if recorded.error_code.is_none() {
                assert_same_records(at, ours, recording.records_in(index..index + 1));
            }
            compared += 1;
        }
    }
    compared
}
