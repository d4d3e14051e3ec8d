//! A connection returns its responses in order, so a voter's other requests could wait behind its
//! window of fetches. These tests check that such requests delay no commit.
//!
//! The controllers are connected by hand, because the simulator's controllers do not use SASL.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_controller::{ControllerConfig, QuorumController};
use quorate_node::io::{ConnId, NodeInput};
use quorate_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate_protocol::messages::{ApiKey, IncrementalAlterConfigsRequest, Response};
use quorate_sasl::{Credentials, Mechanism};
use quorate_types::{Endpoint, ErrorCode, NodeId, ReplicaKey, Voter, VoterSet};

use crate::single_controller::fixture::{
    LISTENER_NAMES, PLAINTEXT, SASL, SingleController, node_config,
};

const STEP: Duration = Duration::from_millis(100);
const FIRST_PORT: u16 = 10_000;

/// The index of a controller, and one of its connections.
type Socket = (usize, ConnId);

/// Three voters on a network without delay. A voter's index is also its id.
struct Voters {
    controllers: Vec<SingleController>,
    peers: BTreeMap<Socket, Socket>,
    /// The voter whose outgoing frames are buffered.
    muted: Option<usize>,
    write_count: u32,
}

impl Voters {
    fn start(session: Option<Duration>, request_timeout: Duration, window: u8) -> Voters {
        let listener = LISTENER_NAMES[SASL];
        let endpoints = |id: NodeId| {
            vec![Endpoint {
                name: listener.into(),
                host: "here".into(),
                port: FIRST_PORT + id.0 as u16,
            }]
        };
        let voters: VoterSet = VoterSet::of_ids([0, 1, 2])
            .iter()
            .map(|(id, voter)| (id, Voter { endpoints: endpoints(id), ..voter.clone() }))
            .collect();

        let start = |id| {
            let mut config = node_config(session);
            config.quorum.listener = listener.into();
            config.quorum.raft.local = ReplicaKey::new(id, None);
            config.quorum.raft.endpoints = endpoints(id);
            config.quorum.raft.request_timeout = request_timeout;
            config.quorum.raft.fetch_window = window;
            config.registration.listeners[SASL].port = FIRST_PORT + id.0 as u16;
            config.controller =
                QuorumController::new(&config.quorum.cluster_id, ControllerConfig::default());
            config.security.outbound_credentials =
                Some(Credentials::new(Mechanism::Plain, "alice", "alice-secret"));
            SingleController::start(config, voters.clone())
        };
        let controllers = voters.ids().map(start).collect();
        Voters { controllers, peers: BTreeMap::new(), muted: None, write_count: 0 }
    }

    /// Delivers the frames that a voter has sent to other voters. Returns whether there were any.
    fn deliver_from(&mut self, sender: usize) -> bool {
        for (conn, address) in std::mem::take(&mut self.controllers[sender].connecting) {
            let receiver = usize::from(address.port - FIRST_PORT);
            let accepted = (receiver, self.controllers[receiver].connect(SASL));
            self.peers.extend([((sender, conn), accepted), (accepted, (sender, conn))]);
            self.controllers[sender].input(NodeInput::Connected { conn });
        }
        self.controllers[sender].run_until_idle();

        let mut has_delivered = false;
        for (conn, frame) in std::mem::take(&mut self.controllers[sender].sent) {
            if let Some(&(receiver, conn)) = self.peers.get(&(sender, conn)) {
                self.controllers[receiver].send(conn, frame);
                has_delivered = true;
            } else {
                self.controllers[sender].sent.push((conn, frame));
            }
        }
        has_delivered
    }

    fn step(&mut self) {
        for controller in &mut self.controllers {
            controller.advance(STEP);
        }
        while (0..3).any(|index| self.muted != Some(index) && self.deliver_from(index)) {}
    }

    /// Runs until a leader is elected and its followers have opened their windows.
    fn elect(&mut self) -> usize {
        for _ in 0..80 {
            self.step();
        }
        (0..3).find(|index| self.controllers[*index].node.is_active()).expect("there is no leader")
    }

    fn assert_commits_in_one_step(&mut self, leader: usize) {
        self.write_count += 1;
        let config = AlterableConfig {
            name: "log.retention.ms".into(),
            value: Some(self.write_count.to_string()),
            ..Default::default()
        };
        let all_brokers =
            AlterConfigsResource { resource_type: 4, configs: vec![config], ..Default::default() };
        let request =
            IncrementalAlterConfigsRequest { resources: vec![all_brokers], ..Default::default() };

        let conn = self.controllers[leader].connect(PLAINTEXT);
        self.controllers[leader].input_request(conn, 1, request);
        self.step();

        let response = self.controllers[leader].receive(conn, ApiKey::IncrementalAlterConfigs, 1);
        let Some(Response::IncrementalAlterConfigs(response)) = response else {
            panic!("write {} is not committed", self.write_count);
        };
        assert_eq!(response.responses[0].error_code, ErrorCode::None);
    }
}

#[test]
fn renewing_a_login_delays_no_commit() {
    let mut voters = Voters::start(Some(STEP * 100), Duration::from_secs(2), 16);
    let leader = voters.elect();

    // Otherwise one follower could commit while the other follower renews its login.
    voters.muted = Some((leader + 1) % 3);
    for _ in 0..250 {
        voters.assert_commits_in_one_step(leader);
    }
}

#[test]
fn a_late_response_of_a_deposed_leader_delays_no_commit() {
    // With a long timeout, the connections to the first leader outlast the election.
    let mut voters = Voters::start(None, Duration::from_secs(60), 16);
    let deposed = voters.elect();
    voters.muted = Some(deposed);
    let leader = voters.elect();

    assert!(voters.deliver_from(deposed));
    for _ in 0..5 {
        voters.assert_commits_in_one_step(leader);
    }
}

#[test]
fn the_configured_window_limits_the_unanswered_fetches() {
    for window in [1, 4] {
        let mut voters = Voters::start(None, Duration::from_secs(60), window);
        let leader = voters.elect();

        // The follower replaces each fetch that the leader responds to, but no new fetch arrives.
        let follower = (leader + 1) % 3;
        voters.muted = Some(follower);
        for _ in 0..10 {
            voters.assert_commits_in_one_step(leader);
        }
        let key = ApiKey::Fetch.code().to_be_bytes();
        let sent = voters.controllers[follower].sent.iter();
        assert_eq!(sent.filter(|(_, frame)| frame.starts_with(&key)).count(), usize::from(window));
    }
}
