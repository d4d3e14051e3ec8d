//! Which heartbeats get their response while the steps of a long operation are uncommitted.

use quorate_controller::{ControllerCommand, ControllerConfig, QuorumController, RequestContext};
use quorate_engine::{
    CommandId, Confirmation, Engine, EngineConfig, EngineOutput, Log, LogAppendError, MemoryLog,
    Priority, SingleNode,
};
use quorate_protocol::extensions::{Extension, ShardReports};
use quorate_protocol::messages::{BrokerHeartbeatRequest, BrokerHeartbeatResponse, Request};
use quorate_protocol::records::VersionedRecord;
use quorate_types::{Epoch, MonoTime, NodeId, Offset, Rng, WallTime};

use crate::cluster::{CLUSTER_ID, TestController, fixed_uuid, placed_topic};
use crate::operator_settings::{cluster_with_shards, register_ephemeral};

/// Four unfenced brokers, each of which needs many steps to leave its partitions.
fn filled_cluster() -> TestController {
    let mut cluster = TestController::with_brokers(4);
    cluster.create_topic(placed_topic("orders", 40, 3));
    cluster
}

/// An active controller whose records commit only when the test says so.
struct SlowQuorum {
    engine: Engine<QuorumController>,
    log: MemoryLog<VersionedRecord>,
    last_id: u64,
}

impl SlowQuorum {
    /// Takes over after the records of `log` before `end`.
    fn from_log(log: &MemoryLog<VersionedRecord>, end: Offset) -> SlowQuorum {
        SlowQuorum::with_config(ControllerConfig::default(), log, end)
    }

    fn with_config(
        mut config: ControllerConfig,
        log: &MemoryLog<VersionedRecord>,
        end: Offset,
    ) -> SlowQuorum {
        config.max_idle_interval = None;
        let mut limits = EngineConfig::default();
        limits.max_step_records = 2;
        let engine = Engine::new(QuorumController::new(CLUSTER_ID, config), Rng::new(1), limits);
        let mut quorum = SlowQuorum { engine, log: log.clone(), last_id: 0 };

        quorum.log.truncate(end);
        let (epoch, start) = quorum.log.become_leader();
        quorum.engine.apply_committed(&quorum.log.read(Offset::ZERO, quorum.log.end()));
        quorum.engine.become_leader(epoch, start);
        quorum.run_round();
        quorum.commit();
        quorum
    }

    fn from_node(node: &SingleNode<QuorumController>) -> SlowQuorum {
        SlowQuorum::from_log(node.log(), node.end())
    }

    fn run_round(&mut self) {
        self.engine.process(MonoTime::ZERO, WallTime(0), &mut self.log);
    }

    fn commit(&mut self) {
        self.engine.update_high_watermark(self.log.end());
    }

    /// Runs one round with the request. Returns its response, if that needs no commit.
    fn send(&mut self, request: BrokerHeartbeatRequest) -> Option<BrokerHeartbeatResponse> {
        self.last_id += 1;
        let sent = CommandId(self.last_id);
        let context = RequestContext::anonymous(1, MonoTime::ZERO);
        let command = ControllerCommand { context, request: Request::from(request) };
        self.engine.submit(sent, Priority::Heartbeat, command, None);
        self.run_round();

        std::iter::from_fn(|| self.engine.poll()).find_map(|output| match output {
            EngineOutput::Response { id, result } if id == sent => result.unwrap().try_into().ok(),
            _ => None,
        })
    }

    /// Starts to fence broker 1, which leaves steps uncommitted.
    fn start_fencing(&mut self, cluster: &TestController) {
        let request = BrokerHeartbeatRequest { want_fence: true, ..cluster.heartbeat_request(1) };
        assert_eq!(self.send(request), None);
    }
}

#[test]
fn an_unfenced_broker_does_not_wait_for_the_fencing_of_another() {
    let cluster = filled_cluster();
    let mut quorum = SlowQuorum::from_node(&cluster.node);
    quorum.start_fencing(&cluster);

    let response = quorum.send(cluster.heartbeat_request(2)).expect("it does not wait");
    assert!(response.is_caught_up && !response.is_fenced && !response.should_shut_down);
}

#[test]
fn a_broker_waits_for_the_commit_of_its_unfencing_also_with_its_next_heartbeat() {
    let mut cluster = filled_cluster();
    cluster.register_broker(5);
    let mut quorum = SlowQuorum::from_node(&cluster.node);
    quorum.start_fencing(&cluster);

    assert_eq!(quorum.send(cluster.heartbeat_request(5)), None);
    assert_eq!(quorum.send(cluster.heartbeat_request(5)), None);
}

#[test]
fn a_broker_waits_for_the_commit_of_its_failed_directory_also_with_its_next_heartbeat() {
    let mut cluster = filled_cluster();
    let mut registration = cluster.registration_request(5);
    registration.log_dirs.push(fixed_uuid(0x0e, 1));
    cluster.send_registration(&registration);
    cluster.unfence_broker(5);
    let mut quorum = SlowQuorum::from_node(&cluster.node);
    quorum.start_fencing(&cluster);

    let offline_log_dirs = vec![fixed_uuid(0x0e, 1)];
    let request = BrokerHeartbeatRequest { offline_log_dirs, ..cluster.heartbeat_request(5) };
    assert_eq!(quorum.send(request.clone()), None);
    assert_eq!(quorum.send(request), None);
}

#[test]
fn the_permission_to_shut_down_waits_for_all_earlier_records() {
    let mut cluster = filled_cluster();
    cluster.register_broker(5);
    let mut quorum = SlowQuorum::from_node(&cluster.node);
    quorum.start_fencing(&cluster);

    // The broker is fenced, so it needs no record of its own.
    let request = BrokerHeartbeatRequest { want_shut_down: true, ..cluster.heartbeat_request(5) };
    assert_eq!(quorum.send(request), None);
}

#[test]
fn an_early_response_equals_that_of_a_new_leader_without_the_uncommitted_records() {
    let cluster = filled_cluster();
    let mut early_responses = 0;
    for seed in 0..30 {
        let mut rng = Rng::new(seed);
        let mut quorum = SlowQuorum::from_node(&cluster.node);
        for _ in 0..60 {
            if rng.index(4) == 0 {
                quorum.commit();
            }
            let request = BrokerHeartbeatRequest {
                want_fence: rng.index(6) == 0,
                want_shut_down: rng.index(20) == 0,
                ..cluster.heartbeat_request(1 + rng.index(4) as i32)
            };

            let stable_end = quorum.engine.stable_end();
            let is_behind = stable_end < quorum.log.end();
            if let Some(response) = quorum.send(request.clone())
                && is_behind
            {
                early_responses += 1;
                let mut successor = SlowQuorum::from_log(&quorum.log, stable_end);
                assert_eq!(successor.send(request), Some(response), "seed {seed}");
            }
        }
    }
    assert!(early_responses > 100, "{early_responses}");
}

/// The log of a leader that is cut off from the other voters, and so gets no confirmation.
struct IsolatedLog(Offset);

impl<R> Log<R> for IsolatedLog {
    fn node_id(&self) -> NodeId {
        NodeId(3000)
    }

    fn end(&self) -> Offset {
        self.0
    }

    fn confirm_leadership(&mut self) -> Confirmation {
        Confirmation::AfterRead(1)
    }

    fn append(&mut self, _: Epoch, _: Offset, _: &[&[R]]) -> Result<(), LogAppendError> {
        unreachable!("a rejected heartbeat writes no records")
    }

    fn resign(&mut self, _: Epoch) {}
}

/// A rejection from a deposed controller would make a worker give up its shards.
#[test]
fn only_the_response_to_a_worker_waits_for_a_confirmation_of_the_leadership() {
    let mut cluster = cluster_with_shards();
    register_ephemeral(&mut cluster, 7);
    let mut config = ControllerConfig::default();
    config.shards_enable = true;

    for (broker_id, has_reports, is_held) in [(7, false, true), (8, true, true), (8, false, false)]
    {
        let SlowQuorum { mut engine, log, .. } =
            SlowQuorum::with_config(config.clone(), cluster.node.log(), cluster.node.end());
        let mut request = BrokerHeartbeatRequest { broker_id, ..Default::default() };
        if has_reports {
            ShardReports::default().add_to(&mut request.unknown_tags);
        }

        let command = ControllerCommand::new(request, MonoTime::ZERO);
        engine.submit(CommandId(1), Priority::Heartbeat, command, None);
        engine.process(MonoTime::ZERO, WallTime(0), &mut IsolatedLog(log.end()));
        let mut outputs = std::iter::from_fn(|| engine.poll());
        assert_eq!(outputs.any(|output| matches!(output, EngineOutput::Response { .. })), !is_held);
    }
}
