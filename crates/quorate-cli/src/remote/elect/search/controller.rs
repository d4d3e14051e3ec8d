//! The real controller on a log that commits at once, in a form that the search can copy.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate::engine::{
    CommandId, Confirmation, Engine, EngineConfig, EngineOutput, Log, LogAppendError, Priority,
};
use quorate::metadata::{MetadataImage, MetadataVersion, decode_snapshot};
use quorate::protocol::messages::{ApiKey, Request, Response};
use quorate::types::{
    BrokerEpoch, DirectoryId, Epoch, MonoTime, NodeId, Offset, OffsetAndEpoch, ReplicaKey, Rng,
    WallTime,
};
use quorate_controller::__private::{LogRead, bootstrap_records, with_log_reader};
use quorate_controller::{
    ControllerCommand, ControllerConfig, ControllerTask, ManagerState, QuorumController,
};
use quorate_kafka_node::recovery::recovered_snapshot;
use quorate_node::recovery::{LogContinuation, SourceSummary};

pub const CLUSTER_ID: &str = "search";

/// All that a controller knows. A [`Controller`] continues from it.
#[derive(Clone)]
pub struct SavedController {
    pub image: MetadataImage,
    /// `None` lets the controller begin as after a failover.
    pub managers: Option<ManagerState>,
    end: OffsetAndEpoch,
    now: MonoTime,
}

impl SavedController {
    pub fn empty() -> SavedController {
        let (image, end) = Default::default();
        SavedController { image, managers: None, end, now: MonoTime::ZERO }
    }

    /// The controller that a recovery builds if the logs of all brokers end with this metadata.
    pub fn recover(&self, now: MonoTime) -> SavedController {
        let source = |id, directory: &DirectoryId| SourceSummary {
            end: self.end,
            owner: Some(ReplicaKey { id, directory: Some(*directory) }),
            ..Default::default()
        };
        let brokers = self.image.brokers();
        let sources: Vec<_> =
            brokers.map(|broker| source(broker.id, &broker.directories[0])).collect();
        let plan = LogContinuation::new(&sources, WallTime(0)).unwrap();

        let mut content = recovered_snapshot(&plan, &self.image, None, None).unwrap();
        let batches: Vec<_> = std::iter::from_fn(|| content.next_batch().unwrap()).collect();
        let image = decode_snapshot(plan.point.start, &batches.concat()).unwrap().image;
        SavedController { image, managers: None, end: plan.point.start, now }
    }
}

/// A log that only counts its records.
struct CountingLog {
    end: Offset,
    is_full: bool,
}

impl<R> Log<R> for CountingLog {
    fn node_id(&self) -> NodeId {
        NodeId(3000)
    }

    fn end(&self) -> Offset {
        self.end
    }

    fn is_full(&self) -> bool {
        self.is_full
    }

    fn confirm_leadership(&mut self) -> Confirmation {
        Confirmation::Immediate
    }

    fn append(&mut self, _: Epoch, _: Offset, batches: &[&[R]]) -> Result<(), LogAppendError> {
        self.end.0 += batches.iter().map(|batch| batch.len() as i64).sum::<i64>();
        Ok(())
    }

    fn resign(&mut self, _: Epoch) {}
}

pub struct Controller {
    engine: Engine<QuorumController>,
    log: CountingLog,
    epoch: Epoch,
    reads: Arc<Mutex<Vec<LogRead>>>,
    pub now: MonoTime,
}

impl Controller {
    pub fn resume(saved: &SavedController) -> Controller {
        let mut config = ControllerConfig::default();
        if saved.end.offset == Offset::ZERO {
            config.bootstrap_records = Some(bootstrap_records(MetadataVersion::DEFAULT));
        }
        config.max_idle_interval = None;
        config.leader_imbalance_check_interval = None;

        // The search reports each death at once, so no session has to expire.
        config.broker_session_timeout = Duration::from_hours(1);

        let reads = Arc::new(Mutex::new(Vec::new()));
        let of_reader = reads.clone();
        let reader = Arc::new(move |read| of_reader.lock().push(read));
        let controller = with_log_reader(QuorumController::new(CLUSTER_ID, config), reader);

        let mut limits = EngineConfig::default();
        limits.log_full_backoff = Duration::from_nanos(1);
        let mut engine = Engine::new(controller, Rng::new(1), limits);
        let epoch = saved.end.epoch.max(Epoch(1));
        if saved.end.offset > Offset::ZERO {
            engine.install_snapshot(saved.image.clone(), saved.end, WallTime(0));
        }
        engine.become_leader(epoch, saved.end.offset);

        // The full log keeps the new leader from acting before it has the saved state.
        let mut log = CountingLog { end: saved.end.offset, is_full: true };
        engine.process(saved.now, WallTime(0), &mut log);
        if let Some(managers) = &saved.managers {
            engine.soft_state_mut().unwrap().managers = managers.clone();
        }
        log.is_full = false;

        let now = saved.now + Duration::from_nanos(1);
        let mut controller = Controller { engine, log, epoch, reads, now };
        controller.run();
        controller
    }

    pub fn save(&self) -> SavedController {
        SavedController {
            image: self.image().clone(),
            managers: Some(self.engine.soft_state().unwrap().managers.clone()),
            end: OffsetAndEpoch { offset: self.log.end, epoch: self.epoch },
            now: self.now,
        }
    }

    pub fn image(&self) -> &MetadataImage {
        self.engine.state()
    }

    pub fn end(&self) -> Offset {
        self.log.end
    }

    pub fn send<R: TryFrom<Response, Error = ApiKey>>(&mut self, request: impl Into<Request>) -> R {
        let command = ControllerCommand::new(request.into(), self.now);
        self.engine.submit(CommandId(0), Priority::Admin, command, None);
        R::try_from(self.run().unwrap()).unwrap()
    }

    /// Lets another process of the broker register without a wait.
    pub fn end_session(&mut self, id: NodeId) {
        let sessions = &mut self.engine.soft_state_mut().unwrap().managers.sessions;
        sessions.on_broker_registered(id, BrokerEpoch(-1));
    }

    /// Runs a periodic task now, and returns the reads of stock logs that have begun.
    pub fn run_task(&mut self, task: ControllerTask) -> Vec<LogRead> {
        self.engine.make_task_due(task);
        self.run();
        std::mem::take(&mut self.reads.lock())
    }

    /// Runs all work that is due, and returns the response to a submitted request.
    fn run(&mut self) -> Option<Response> {
        let mut response = None;
        while self.engine.deadline().is_some_and(|due| due <= self.now) {
            self.engine.process(self.now, WallTime(0), &mut self.log);
            self.engine.update_high_watermark(self.log.end);
            while let Some(output) = self.engine.poll() {
                match output {
                    EngineOutput::Response { result, .. } => response = Some(result.unwrap()),
                    EngineOutput::Error(error) => panic!("the controller has failed: {error}"),
                    _ => {}
                }
            }
        }
        response
    }
}
