//! What one broker sends, and when, with scripted metadata and responses.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_protocol::extensions::{Extension, LogReports, LogReportsResponse};
use quorate_protocol::messages::alter_partition::{ResponsePartitionData, ResponseTopicData};
use quorate_protocol::messages::{
    AlterPartitionResponse, BrokerHeartbeatRequest, BrokerHeartbeatResponse,
    BrokerRegistrationRequest, BrokerRegistrationResponse,
};
use quorate_protocol::records::{Feature, Listener};
use quorate_types::{ErrorCode, IncarnationId, NodeId, Uuid};

use crate::broker::*;
use crate::replicas::ReplicaRole;
use crate::shards::LeaseClock;
use crate::testing::{
    EmptyStorage, TestMetadataLog, WakeCounter, broker_directory, partition_id, topic_id,
};

pub(super) struct ScriptedBroker {
    pub(super) broker: Broker,
    pub(super) log: TestMetadataLog,
    /// The response to each heartbeat.
    pub(super) response: BrokerHeartbeatResponse,
    pub(super) registrations: Vec<BrokerRegistrationRequest>,
    pub(super) events: Vec<LifecycleOutput>,
    pub(super) warnings: Vec<String>,
    storage: EmptyStorage,
    /// The requests to which the test itself responds, or `None` if it expects no such request.
    pending: Option<Vec<(BrokerRequestId, Request)>>,
    micros: Arc<AtomicU64>,
}

impl ScriptedBroker {
    /// Starts broker 1, whose registration must be in `log`.
    pub(super) fn start(
        log: &TestMetadataLog,
        create: impl FnOnce(LifecycleConfig, LeaseClock) -> Broker,
    ) -> ScriptedBroker {
        let mut config =
            LifecycleConfig::new(NodeId(1), "cluster", IncarnationId(Uuid::ZERO), Vec::new());
        config.features.remove(Features::TABLES);
        let micros = Arc::new(AtomicU64::new(0));
        let clock = micros.clone();
        let mut broker = create(config, Arc::new(move || MonoTime(clock.load(Ordering::Relaxed))));
        broker.handle(MonoTime::ZERO, BrokerInput::Start);

        let response =
            BrokerHeartbeatResponse { is_caught_up: true, is_fenced: false, ..Default::default() };
        let (registrations, events, warnings, storage, pending) = Default::default();
        let log = log.clone();
        ScriptedBroker {
            broker,
            log,
            response,
            registrations,
            events,
            warnings,
            storage,
            pending,
            micros,
        }
    }

    pub(super) fn now(&self) -> MonoTime {
        MonoTime(self.micros.load(Ordering::Relaxed))
    }

    pub(super) fn handle(&mut self, input: BrokerInput) -> Vec<BrokerHeartbeatRequest> {
        self.broker.handle(self.now(), input);
        self.respond()
    }

    pub(super) fn pass_ms(&mut self, ms: u64) -> Vec<BrokerHeartbeatRequest> {
        self.micros.fetch_add(ms * 1000, Ordering::Relaxed);
        self.handle(BrokerInput::Tick)
    }

    pub(super) fn publish(&mut self) -> Vec<BrokerHeartbeatRequest> {
        self.broker.publish_image(self.now(), self.log.image.clone(), self.log.end);
        self.respond()
    }

    /// Runs the jobs and responds to the requests until the broker is idle. Returns the heartbeats.
    fn respond(&mut self) -> Vec<BrokerHeartbeatRequest> {
        let now = self.now();
        let mut heartbeats = Vec::new();
        loop {
            while let Some(job) = self.broker.poll_storage_job() {
                self.broker.on_storage_job_done(now, job.run(&mut self.storage));
            }
            match self.broker.poll() {
                Some(BrokerOutput::Send { id, request }) => {
                    let response = match request {
                        Request::BrokerHeartbeat(request) => {
                            heartbeats.push(request);
                            self.response.clone().into()
                        }
                        Request::BrokerRegistration(request) => {
                            self.registrations.push(request);
                            let broker_epoch = self.log.broker_epoch(1);
                            BrokerRegistrationResponse { broker_epoch, ..Default::default() }.into()
                        }
                        other => {
                            let Some(pending) = &mut self.pending else {
                                panic!("unexpected {other:?}")
                            };
                            pending.push((id, other));
                            continue;
                        }
                    };
                    self.broker.handle(now, BrokerInput::Response { id, response: Some(response) });
                }
                Some(BrokerOutput::Lifecycle(event)) => self.events.push(event),
                Some(BrokerOutput::Warning(text)) => self.warnings.push(text),
                None => return heartbeats,
            }
        }
    }

    fn take_request(&mut self) -> Option<(BrokerRequestId, Request)> {
        self.pending.as_mut()?.pop()
    }

    fn role(&self, index: i32) -> ReplicaRole {
        self.storage.replicas[&partition_id(1, index)].role.clone()
    }

    fn set_controller_epoch(&mut self, controller_epoch: i32) {
        self.response.unknown_tags = Default::default();
        let field = LogReportsResponse { controller_epoch, ..Default::default() };
        field.add_to(&mut self.response.unknown_tags);
    }
}

fn with_storage() -> ScriptedBroker {
    let storage = ReplicaStorageConfig::new(vec![(broker_directory(1), "/data".into())]);
    ScriptedBroker::start(TestMetadataLog::new().add_broker(1).add_topic(1, "t"), |config, _| {
        Broker::new(config, Default::default(), storage)
    })
}

/// The partitions whose logs the heartbeats report.
fn reported_logs(heartbeats: &[BrokerHeartbeatRequest]) -> Vec<i32> {
    let fields = heartbeats.iter().filter_map(|sent| LogReports::find_in(&sent.unknown_tags));
    fields.flat_map(|field| field.reports).map(|report| report.index).collect()
}

#[test]
fn a_log_is_reported_once_to_each_controller_while_its_partition_has_no_leader() {
    let mut test = with_storage();
    test.log.add_partition(1, 0, &[1], &[]);
    assert!(reported_logs(&test.publish()).is_empty(), "Kafka's controller takes no reports");
    test.set_controller_epoch(1);
    assert_eq!(reported_logs(&test.handle(BrokerInput::ControllerChanged)), [0]);

    test.response.error_code = ErrorCode::RequestTimedOut;
    test.log.add_partition(1, 1, &[1], &[]).add_partition(1, 2, &[1], &[]);
    assert_eq!(reported_logs(&test.publish()), [1, 2]);

    // Partition 2 gets a leader before the retry.
    test.response.error_code = ErrorCode::None;
    test.log.change_partition(1, 2, &[1], Some(1)).set_topic_config("t", "retention.ms", "5");
    assert_eq!(test.publish(), []);
    assert_eq!(reported_logs(&test.pass_ms(2000)), [1]);

    test.set_controller_epoch(2);
    assert_eq!(reported_logs(&test.pass_ms(2000)), [0, 1]);

    test.log.remove_topic(1);
    test.publish();
    test.set_controller_epoch(3);
    assert!(reported_logs(&test.pass_ms(2000)).is_empty());
}

#[test]
fn logs_are_reported_in_heartbeats_of_a_bounded_size_before_the_request_to_be_unfenced() {
    let mut test = with_storage();
    test.set_controller_epoch(1);
    test.pass_ms(0);
    for index in 0..1300 {
        test.log.add_partition(1, index, &[1], &[]);
    }

    let heartbeats = test.publish();
    let fenced = Vec::from_iter(heartbeats.into_iter().take_while(|sent| sent.want_fence));
    assert_eq!((fenced.len(), reported_logs(&fenced).len()), (2, 1300));
}

#[test]
fn an_image_is_reported_at_once_only_while_another_broker_awaits_its_shutdown() {
    for (is_worker, fenced, shutting_down, count) in
        [(false, -1, 1, 1), (false, -1, 0, 0), (false, 1, 1, 0), (true, -1, 1, 0)]
    {
        let mut test = with_storage();
        test.publish();
        let log = if is_worker { test.log.add_worker(2, 3000) } else { test.log.add_broker(2) };
        log.change_registration(2, fenced, shutting_down);
        let heartbeats = [test.publish(), test.pass_ms(0)].concat();
        assert_eq!(heartbeats.len(), count, "{is_worker} {fenced} {shutting_down}");
    }
}

#[test]
fn a_broker_registers_again_when_a_change_shows_that_its_registration_is_incomplete() {
    let mut test = with_storage();
    test.log.set_feature_level("metadata.version", 14);
    test.publish();
    let epoch = test.log.broker_epoch(1);
    assert!(test.events.contains(&LifecycleOutput::Registered { epoch: BrokerEpoch(epoch) }));

    let mut registers_after = |change: &dyn Fn(&mut TestMetadataLog) -> &mut TestMetadataLog| {
        test.registrations.clear();
        change(&mut test.log);
        test.publish();
        !test.registrations.is_empty()
    };
    assert!(!registers_after(&|log| log.add_broker_with(1, |record| {
        record.broker_epoch = epoch;
        record.log_dirs.clear();
    })));
    assert!(registers_after(&|log| log.set_feature_level("metadata.version", 29)));
    assert!(!registers_after(&|log| log.add_broker(2)));

    // A registration without the feature for tables is incomplete only if there is a manager.
    assert!(!registers_after(&|log| log.add_broker_with(1, |record| record.broker_epoch = epoch)));
    assert!(registers_after(&|log| log.set_feature_level(Features::TABLES, 1)));
    assert!(!registers_after(&|log| log.add_broker_with(1, |record| {
        record.broker_epoch = epoch;
        record.features.push(Feature::new(Features::TABLES, Features::TABLES_LEVELS));
    })));
    assert!(registers_after(&|log| log.add_broker_with(1, |record| record.broker_epoch = epoch)));
    assert!(!registers_after(&|log| log.add_broker(1)), "another process has the id");
}

#[test]
fn a_replica_is_quarantined_only_by_the_first_image_after_a_disaster_recovery() {
    for (records_before_recovery, warning_count) in [(1, 1), (0, 0)] {
        let mut test = with_storage();
        test.log.add_partition(1, 0, &[1], &[1]);
        test.publish();

        test.broker.set_last_recovery(test.log.end + records_before_recovery);
        test.log.add_broker(2).remove_topic(1);
        test.publish();
        assert_eq!(test.warnings.len(), warning_count);
    }
}

#[test]
fn an_address_that_the_registration_of_this_process_lacks_is_logged_every_ten_minutes() {
    let storage = ReplicaStorageConfig::new(vec![(broker_directory(1), "/data".into())]);
    let mut test = ScriptedBroker::start(TestMetadataLog::new().add_broker(1), |mut config, _| {
        config.address = Some("here:1".into());
        Broker::new(config, Default::default(), storage)
    });
    test.pass_ms(0);
    assert!(test.warnings.is_empty(), "the image has no registration yet");

    test.publish();
    for (ms, count) in [(590_000, 1), (10_000, 2)] {
        test.pass_ms(ms);
        assert_eq!(test.warnings.len(), count);
    }
}

#[test]
fn a_follower_uses_the_inter_broker_listener_or_else_the_first_listener_of_its_broker() {
    for (configured, address) in [(None, "localhost:9002"), (Some("INTERNAL"), "inside:7")] {
        let internal = Listener {
            name: "INTERNAL".into(),
            host: "inside".into(),
            port: 7,
            ..Default::default()
        };
        let mut log = TestMetadataLog::new();
        log.add_broker(1).add_broker_with(2, |record| record.end_points.insert(0, internal));
        log.add_topic(1, "t").add_partition(1, 0, &[2, 1], &[2, 1]);

        let mut storage = ReplicaStorageConfig::new(vec![(broker_directory(1), "/data".into())]);
        storage.inter_broker_listener = configured.map(str::to_owned);
        let mut test = ScriptedBroker::start(&log, |mut config, _| {
            let own = log.image.broker(NodeId(1)).unwrap();
            config.listeners.extend(own.endpoint("PLAINTEXT").cloned());
            Broker::new(config, Default::default(), storage)
        });
        test.publish();

        let ReplicaRole::Follower(leader) = test.role(0) else { panic!("it does not follow") };
        assert_eq!(leader.address.as_deref(), Some(address));
    }
}

#[test]
fn an_isr_proposal_wakes_the_driver_and_is_retried_until_the_leader_has_the_response() {
    let mut test = with_storage();
    let wakes = Arc::new(WakeCounter::default());
    test.broker.set_waker(wakes.clone().into());
    test.pending = Some(Vec::new());
    test.log.add_broker(2).unfence_broker(2).add_partition(1, 0, &[1, 2], &[1]);
    test.log.set_topic_config("t", "min.insync.replicas", "2");
    test.publish();

    let ReplicaRole::Leader(isr) = test.role(0) else { panic!("it does not lead") };
    let epoch = BrokerEpoch(test.log.broker_epoch(2));
    isr.on_follower_fetch(test.now(), NodeId(2), epoch, isr.leader_epoch(), isr.epoch_start())
        .unwrap();
    assert_eq!(wakes.count(), 1);
    test.pass_ms(0);
    let (_, lost) = test.take_request().expect("a proposal");

    test.pass_ms(isr::REQUEST_TIMEOUT.as_millis() as u64);
    assert_eq!(test.take_request(), None, "the retry waits for its backoff");

    // An error of the whole request overrides the results of its partitions.
    for (error_code, append) in [
        (ErrorCode::StaleBrokerEpoch, Err(ErrorCode::NotEnoughReplicas)),
        (ErrorCode::None, Ok(())),
    ] {
        test.pass_ms(1000);
        let (id, retry) = test.take_request().expect("a retry");
        assert_eq!(retry, lost);

        let partitions = vec![ResponsePartitionData {
            leader_id: 1,
            isr: vec![1, 2],
            partition_epoch: 1,
            ..Default::default()
        }];
        let topic = ResponseTopicData { topic_id: topic_id(1).0, partitions, ..Default::default() };
        let response =
            AlterPartitionResponse { error_code, topics: vec![topic], ..Default::default() };
        test.handle(BrokerInput::Response { id, response: Some(response.into()) });
        assert_eq!(isr.check_append(true), append);
    }
}

#[test]
fn a_failed_directory_assignment_is_retried_until_the_replica_leaves() {
    let mut test = with_storage();
    test.pending = Some(Vec::new());
    test.log.add_partition_with(1, 0, &[1], &[1], |partition| {
        partition.directories = vec![DirectoryId::UNASSIGNED.0];
    });
    test.publish();

    for _ in 0..2 {
        test.pass_ms(1000);
        let (id, request) = test.take_request().expect("an assignment");
        assert!(matches!(request, Request::AssignReplicasToDirs(_)));
        test.handle(BrokerInput::Response { id, response: None });
    }

    test.log.remove_topic(1);
    test.publish();
    test.pass_ms(1000);
    assert_eq!(test.take_request(), None);
}

#[test]
fn a_broker_in_a_controlled_shutdown_stops_following_when_it_leaves_the_isr() {
    let mut test = with_storage();
    test.log.add_broker(2).add_partition(1, 0, &[2, 1], &[2, 1]);
    test.publish();
    test.pass_ms(2000);
    test.handle(BrokerInput::BeginControlledShutdown);
    assert!(matches!(test.role(0), ReplicaRole::Follower(_)));

    test.log.change_partition(1, 0, &[2], None);
    test.publish();
    assert_eq!(test.role(0), ReplicaRole::Idle);
}

#[test]
fn a_broker_can_ask_to_be_fenced_and_to_be_unfenced_again() {
    let mut test = with_storage();
    test.publish();
    for is_wanted in [true, false] {
        test.handle(BrokerInput::WantFence(is_wanted));
        assert_eq!(test.pass_ms(2000)[0].want_fence, is_wanted);
    }
}

#[test]
fn a_stopped_broker_waits_only_for_its_storage_to_close() {
    let mut test = with_storage();
    test.publish();
    test.broker.handle(test.now(), BrokerInput::Stop);
    let timeout = test.broker.lifecycle().config().controlled_shutdown_timeout;
    assert_eq!(test.broker.deadline(), Some(test.now() + timeout));

    let close = test.broker.poll_storage_job().expect("a job");
    assert!(!close.is_assignment());
    test.broker.on_storage_job_done(test.now(), close.run(&mut test.storage));
    assert_eq!(test.broker.deadline(), None);
}

/// The storage may remove damaged records only after a crash.
#[test]
fn a_directory_counts_as_closed_cleanly_only_with_the_epoch_of_the_previous_process() {
    for (previous_epoch, is_clean) in [(None, false), (Some(BrokerEpoch(5)), true)] {
        let storage = ReplicaStorageConfig::new(vec![(broker_directory(1), "/data".into())]);
        let mut config =
            LifecycleConfig::new(NodeId(1), "cluster", IncarnationId(Uuid::ZERO), Vec::new());
        config.previous_broker_epoch = previous_epoch;
        let broker = Broker::new(config, Default::default(), storage);
        assert_eq!(broker.replicas().directories().next().unwrap().was_closed_cleanly(), is_clean);
    }
}

#[test]
fn a_stopped_broker_does_not_retry_its_isr_proposal() {
    let mut test = with_storage();
    test.pending = Some(Vec::new());
    test.log.add_broker(2).unfence_broker(2).add_partition(1, 0, &[1, 2], &[1]);
    test.publish();

    let ReplicaRole::Leader(isr) = test.role(0) else { panic!("it does not lead") };
    let epoch = BrokerEpoch(test.log.broker_epoch(2));
    isr.on_follower_fetch(test.now(), NodeId(2), epoch, isr.leader_epoch(), isr.epoch_start())
        .unwrap();
    test.pass_ms(0);
    let (id, _) = test.take_request().expect("a proposal");
    test.handle(BrokerInput::Response { id, response: None });

    test.handle(BrokerInput::Stop);
    test.pass_ms(1000);
    assert_eq!(test.take_request(), None);
}

#[test]
fn a_broker_whose_last_directory_fails_during_its_recovery_does_not_ask_to_be_unfenced() {
    let mut test = with_storage();
    test.pass_ms(0);
    test.log.add_partition(1, 0, &[1], &[1]);
    test.broker.publish_image(test.now(), test.log.image.clone(), test.log.end);

    let mut heartbeats = test.handle(BrokerInput::DirectoryFailed(broker_directory(1)));
    heartbeats.extend(test.pass_ms(2000));
    assert!(heartbeats.iter().all(|sent| sent.want_fence), "{heartbeats:?}");
}
