//! What one broker sends, and when, with scripted metadata and responses.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_protocol::extensions::{Extension, LogReports, LogReportsResponse};
use quorate_protocol::messages::{
    BrokerHeartbeatRequest, BrokerHeartbeatResponse, BrokerRegistrationRequest,
    BrokerRegistrationResponse,
};
use quorate_protocol::records::Feature;
use quorate_types::{ErrorCode, IncarnationId, NodeId, Uuid};

use crate::broker::*;
use crate::shards::LeaseClock;
use crate::testing::{EmptyStorage, TestMetadataLog, broker_directory};

pub(super) struct ScriptedBroker {
    pub(super) broker: Broker,
    pub(super) log: TestMetadataLog,
    /// The response to each heartbeat.
    pub(super) response: BrokerHeartbeatResponse,
    pub(super) registrations: Vec<BrokerRegistrationRequest>,
    pub(super) events: Vec<LifecycleOutput>,
    pub(super) warnings: Vec<String>,
    micros: Arc<AtomicU64>,
}

impl ScriptedBroker {
    /// Starts broker 1, whose registration must be in `log`.
    pub(super) fn start(
        log: &TestMetadataLog,
        create: impl FnOnce(LifecycleConfig, LeaseClock) -> Broker,
    ) -> ScriptedBroker {
        let mut config = LifecycleConfig::new(NodeId(1), "cluster", IncarnationId(Uuid::ZERO));
        config.features.remove(Features::TABLES);
        let micros = Arc::new(AtomicU64::new(0));
        let clock = micros.clone();
        let mut broker = create(config, Arc::new(move || MonoTime(clock.load(Ordering::Relaxed))));
        broker.handle(MonoTime::ZERO, BrokerInput::Start);

        let response =
            BrokerHeartbeatResponse { is_caught_up: true, is_fenced: false, ..Default::default() };
        let (registrations, events, warnings) = Default::default();
        let log = log.clone();
        ScriptedBroker { broker, log, response, registrations, events, warnings, micros }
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
                self.broker.on_storage_job_done(now, job.run(&mut EmptyStorage::default()));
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
                        other => panic!("unexpected {other:?}"),
                    };
                    self.broker.handle(now, BrokerInput::Response { id, response: Some(response) });
                }
                Some(BrokerOutput::Lifecycle(event)) => self.events.push(event),
                Some(BrokerOutput::Warning(text)) => self.warnings.push(text),
                None => return heartbeats,
            }
        }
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
        Broker::with_storage(config, Default::default(), storage)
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
        Broker::with_storage(config, Default::default(), storage)
    });
    test.pass_ms(0);
    assert!(test.warnings.is_empty(), "the image has no registration yet");

    test.publish();
    for (ms, count) in [(590_000, 1), (10_000, 2)] {
        test.pass_ms(ms);
        assert_eq!(test.warnings.len(), count);
    }
}
