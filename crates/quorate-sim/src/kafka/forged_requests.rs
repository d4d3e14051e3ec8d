//! Forged requests. The attacker can reach every controller, knows the ids of the cluster and of
//! all nodes, and sends election requests in their names. The possible effects are described in
//! `crates/quorate-kafka-node/src/controller/open_access.rs`.

use std::time::Duration;

use bytes::Bytes;
use quorate_node::io::{AcceptedPeer, ConnId, NodeInput};
use quorate_protocol::control::VoterEndpoint;
use quorate_protocol::messages::{
    ApiRequest, BeginQuorumEpochRequest, EndQuorumEpochRequest, Request, RequestHeader,
    VoteRequest, begin_quorum_epoch, end_quorum_epoch, vote,
};
use quorate_raft::Raft;
use quorate_types::{DirectoryId, Epoch, METADATA_TOPIC, NodeId};

use super::KafkaCluster;
use super::spec::{CONTROLLER_LISTENER, PORT};
use crate::cluster::Process;
use crate::machine::{MachineRole, host_name};
use crate::net::{ConnectionSide, Socket};
use crate::queue::NetworkEvent;
use crate::simulation::Simulation;
use crate::violation::{CheckResult, InvariantViolation};

/// The attacker's machine, which does not belong to the cluster.
const ATTACKER: NodeId = NodeId(666);

/// How long all must have followed a leader until it is stable.
const STABLE_TIME: Duration = Duration::from_millis(100);

impl Simulation<KafkaCluster> {
    /// Runs until all controllers have followed the same active leader for some time, and it
    /// responds to all of them. Before that, forged requests can depose it.
    ///
    /// # Errors
    /// If that takes longer than `within`.
    pub fn wait_until_leader_is_stable(&mut self, within: Duration) -> CheckResult {
        let until = self.now + within;
        // Frames and disk jobs from the time of a slow network or disk can still be pending.
        if let Some(end) = self.queue.last_io_time() {
            self.run_until(end)?;
        }
        while self.now < until {
            let before = self.common_leader();
            self.run_for(STABLE_TIME)?;
            if before.is_some() && before == self.common_leader() {
                return Ok(());
            }
        }
        let detail = format!("not within {} s", within.as_secs());
        Err(InvariantViolation::new("all controllers follow one leader after the faults", detail))
    }

    /// The active controller and its epoch, if all controllers follow it and get responses.
    fn common_leader(&self) -> Option<(NodeId, Epoch)> {
        let active = self.active_controller();
        let controllers = self.machines.values().filter(|m| m.role == MachineRole::Controller);
        let processes = controllers.filter_map(|machine| machine.process.as_ref());
        let rafts = processes.filter_map(|process| process.quorum()).map(|quorum| quorum.raft());
        let live_leader = |raft: &Raft<Bytes>| raft.leader().filter(|_| raft.has_live_leader());
        let mut leaders: Vec<_> = rafts.map(|raft| (live_leader(raft), raft.epoch())).collect();
        leaders.dedup();
        match leaders[..] {
            [(leader, epoch)] if leader == active => Some((active?, epoch)),
            _ => None,
        }
    }

    /// Runs for some time in which forged vote requests are the only fault.
    ///
    /// # Errors
    /// If the leader or an epoch changes.
    pub fn check_forged_votes(&mut self, time: Duration) -> CheckResult {
        let before = self.leader_and_epochs();
        let until = self.now + time;
        while self.now < until {
            self.send_forged_requests(true)?;
            let pause = Duration::from_millis(1 + self.rng.below(50));
            self.run_until((self.now + pause).min(until))?;
        }
        let after = self.leader_and_epochs();
        if before == after {
            return Ok(());
        }
        let detail = format!("active controller and epochs were {before:?}, and are {after:?}");
        Err(InvariantViolation::new("forged vote requests do not depose the leader", detail))
    }

    /// The active controller, and the epochs of all controllers.
    fn leader_and_epochs(&self) -> (Option<NodeId>, Vec<(NodeId, Epoch)>) {
        let controllers = self.machines.values().filter(|m| m.role == MachineRole::Controller);
        let epochs = controllers.filter_map(|machine| {
            let quorum = machine.process.as_ref()?.quorum()?;
            Some((machine.id, quorum.raft().epoch()))
        });
        (self.active_controller(), epochs.collect())
    }

    /// Sends a controller a few requests in the name of another one.
    pub(super) fn send_forged_requests(&mut self, only_votes: bool) -> CheckResult {
        let controllers = self.cluster.spec.controllers.clone();
        let (to, directory) = controllers[self.rng.index(controllers.len())];
        let Some(machine) = self.machines.get(&to).filter(|m| m.process.is_some()) else {
            return Ok(());
        };
        let pid = machine.pid;

        self.cluster.requests.forged += 1;
        let initiator = Socket {
            machine: ATTACKER,
            pid: 0,
            conn: ConnId::Outbound(self.cluster.requests.forged),
        };
        let (connection, conn) = self.net.connect(initiator, to, pid);
        let peer = AcceptedPeer::with_address(ATTACKER.0.to_be_bytes().to_vec());
        self.send_input(to, pid, NodeInput::Accepted { conn, peer })?;

        for correlation in 0..1 + self.rng.below(3) as i32 {
            let frame = self.forged_frame((to, directory), correlation, only_votes)?;
            self.invariants.on_frame_sent(ATTACKER, connection, true, &frame)?;
            self.send(connection, ConnectionSide::Acceptor, NetworkEvent::Frame(frame));
        }

        if self.rng.one_in(2) {
            self.send(connection, ConnectionSide::Acceptor, NetworkEvent::Closed);
        }
        Ok(())
    }

    fn forged_frame(
        &mut self,
        (to, directory): (NodeId, DirectoryId),
        correlation: i32,
        only_votes: bool,
    ) -> Result<Bytes, InvariantViolation> {
        let controllers = &self.cluster.spec.controllers;
        let name = controllers.get(self.rng.index(controllers.len() + 1));
        let unknown = (NodeId(controllers.len() as i32 + 1), directory);
        let known = self.invariants.highest_epoch().0;
        let near = known + self.rng.below(3) as i32;
        let forged = ForgedRequest {
            cluster_id: Some(self.cluster.spec.cluster_id.clone()),
            to: (to, directory),
            claimed_sender: name.copied().unwrap_or(unknown),
            epoch: [near, near, near, 1 << 20, i32::MAX][self.rng.index(5)],
        };
        self.invariants.on_forged_request(Epoch(forged.epoch));

        let request = match self.rng.below(2) {
            _ if only_votes => forged.vote_request(self.rng.one_in(3)),
            0 => forged.begin_quorum_epoch_request(),
            _ => forged.end_quorum_epoch_request(),
        };

        let header = RequestHeader {
            api_key: request.key().code(),
            api_version: match &request {
                Request::Vote(_) => 2,
                _ => 1,
            },
            correlation_id: correlation,
            client_id: Some("raft-client-1".into()),
            ..Default::default()
        };
        request.to_frame(&header).map_err(|error| {
            InvariantViolation::new("a forged request can be encoded", error.to_string())
        })
    }
}

/// The content of a forged request.
struct ForgedRequest {
    cluster_id: Option<String>,
    to: (NodeId, DirectoryId),
    claimed_sender: (NodeId, DirectoryId),
    epoch: i32,
}

impl ForgedRequest {
    fn vote_request(self, pre_vote: bool) -> Request {
        let partition = vote::RequestPartitionData {
            replica_epoch: self.epoch,
            replica_id: self.claimed_sender.0.0,
            replica_directory_id: self.claimed_sender.1.0,
            voter_directory_id: self.to.1.0,
            last_offset_epoch: self.epoch - 1,
            last_offset: 1 << 40,
            pre_vote,
            ..Default::default()
        };
        Request::Vote(VoteRequest {
            cluster_id: self.cluster_id,
            voter_id: self.to.0.0,
            topics: vec![vote::RequestTopicData {
                topic_name: METADATA_TOPIC.into(),
                partitions: vec![partition],
                ..Default::default()
            }],
            ..Default::default()
        })
    }

    /// The endpoints are those of a machine without a listener.
    fn begin_quorum_epoch_request(self) -> Request {
        let partition = begin_quorum_epoch::RequestPartitionData {
            voter_directory_id: self.to.1.0,
            leader_id: self.claimed_sender.0.0,
            leader_epoch: self.epoch,
            ..Default::default()
        };
        let endpoint = |listener: &str| VoterEndpoint {
            name: listener.into(),
            host: host_name(ATTACKER),
            port: PORT,
            ..Default::default()
        };

        Request::BeginQuorumEpoch(BeginQuorumEpochRequest {
            cluster_id: self.cluster_id,
            voter_id: self.to.0.0,
            topics: vec![begin_quorum_epoch::RequestTopicData {
                topic_name: METADATA_TOPIC.into(),
                partitions: vec![partition],
                ..Default::default()
            }],
            leader_endpoints: [CONTROLLER_LISTENER, "OTHER"].map(endpoint).into(),
            ..Default::default()
        })
    }

    fn end_quorum_epoch_request(self) -> Request {
        let partition = end_quorum_epoch::RequestPartitionData {
            leader_id: self.claimed_sender.0.0,
            leader_epoch: self.epoch,
            ..Default::default()
        };
        Request::EndQuorumEpoch(EndQuorumEpochRequest {
            cluster_id: self.cluster_id,
            topics: vec![end_quorum_epoch::RequestTopicData {
                topic_name: METADATA_TOPIC.into(),
                partitions: vec![partition],
                ..Default::default()
            }],
            ..Default::default()
        })
    }
}
