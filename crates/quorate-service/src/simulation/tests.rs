//! The bounds of a node under faults: its memory, and the time for which it remembers requests.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::io::{AcceptedPeer, ConnId, Node, NodeInput};
use quorate_node::metrics::{EventLoopMetrics, NodeMetrics, Readiness, StorageFault};
use quorate_protocol::messages::{ApiKey, ApiRequest, Request, RequestHeader, Response};
use quorate_raft::Role;
use quorate_sim::__private::{CrashKind, DIRECTORY, DiskHealth, Process};
use quorate_storage::vfs::Vfs;
use quorate_types::{ErrorCode, NodeId};
use serde::{Deserialize, Serialize};

use super::world::World;
use super::{NewRequest, NewService};
use crate::client_request::{ClientRequest, request_envelope};
use crate::completed_requests::ServiceRequestId;
use crate::{Changes, EarlyReturn, EncodingError, StateMachine};

const MIB: usize = 1024 * 1024;
const SECOND: Duration = Duration::from_secs(1);

/// Counts its records, which are that many zeros.
struct Zeros;

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Work {
    Append(usize),
    AppendMany(usize),
    Respond(usize),
}

impl StateMachine for Zeros {
    type State = usize;
    type Record = usize;
    type Request = Work;
    type Response = usize;

    const MAX_REQUEST_BYTES: usize = 2 * MIB;

    fn apply(count: &mut usize, _: &usize) {
        *count += 1;
    }

    fn snapshot(count: usize) -> impl Iterator<Item = usize> + Send + 'static {
        std::iter::repeat_n(1, count)
    }

    fn handle(&self, changes: &mut Changes<'_, Self>, work: &Work) -> Result<usize, EarlyReturn> {
        match *work {
            Work::Append(bytes) => changes.push(bytes).map(|()| 0),
            Work::AppendMany(count) => (0..count).try_for_each(|_| changes.push(1)).map(|()| 0),
            Work::Respond(bytes) => Ok(bytes),
        }
    }

    /// A number is followed by as many spaces.
    fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, EncodingError> {
        let json = serde_json::to_string(value)?;
        Ok([json.as_bytes(), &b" ".repeat(json.parse().unwrap_or(0))].concat())
    }

    /// Ignores what follows the value.
    fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
        Ok(T::deserialize(&mut serde_json::Deserializer::from_slice(bytes))?)
    }

    fn encode_record(bytes: &usize) -> Result<Vec<u8>, EncodingError> {
        Ok(vec![0; *bytes])
    }

    fn decode_record(bytes: &[u8]) -> Result<usize, EncodingError> {
        Ok(bytes.len())
    }
}

/// A frame that is counted until its last part is dropped, as in the runtime.
struct CountedFrame {
    bytes: Bytes,
    _count: Arc<()>,
}

impl AsRef<[u8]> for CountedFrame {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Three nodes, to which a test sends each request on a connection of its own.
struct ServiceNodes<'a> {
    world: World<'a, Zeros>,
    frames: Arc<()>,
}

fn with_cluster(test: impl FnOnce(ServiceNodes<'_>)) {
    let new_service: NewService<Zeros> = Box::new(|| Zeros);
    let new_request: NewRequest<Zeros> = Box::new(|_, _| Work::Respond(0));
    let mut world = World::new(&new_service, &new_request, 1, false);
    world.start().unwrap();

    let mut cluster = ServiceNodes { world, frames: Arc::default() };
    cluster.run_for(5 * SECOND);
    test(cluster);
}

impl ServiceNodes<'_> {
    fn run_for(&mut self, time: Duration) {
        self.world.simulation.run_for(time).unwrap();
    }

    /// The leader and the others.
    fn roles(&self) -> (NodeId, Vec<NodeId>) {
        let machines = &self.world.simulation.machines;
        let is_leader = |id: &NodeId| {
            let quorum = machines[id].process.as_ref().and_then(Process::quorum);
            quorum.is_some_and(|quorum| quorum.raft().role() == Role::Leader)
        };
        let (leaders, others): (Vec<NodeId>, _) = machines.keys().copied().partition(is_leader);
        (leaders[0], others)
    }

    fn metrics(&self, id: NodeId) -> NodeMetrics {
        let simulation = &self.world.simulation;
        let node = simulation.machines[&id].process.as_ref().unwrap();
        node.metrics(simulation.clock(id), EventLoopMetrics::default()).unwrap()
    }

    fn send_input(&mut self, to: NodeId, input: NodeInput) {
        let pid = self.world.simulation.machines[&to].pid;
        self.world.simulation.send_input(to, pid, input).unwrap();
    }

    /// Sends a request that is followed by `padding` bytes.
    fn send(&mut self, to: NodeId, work: Work, padding: usize) -> ConnId {
        self.world.last_id += 1;
        let id = self.world.last_id;
        let request = [Zeros::encode(&work).unwrap(), vec![0; padding]].concat().into();
        let request = ClientRequest::Submit {
            id: ServiceRequestId(id.into()),
            is_retry: false,
            max_epoch: crate::client_request::ANY_EPOCH,
            request,
        };
        let header = RequestHeader { api_key: ApiKey::Envelope.code(), ..Default::default() };
        let bytes =
            Request::Envelope(request_envelope(request.encode())).to_frame(&header).unwrap();
        let frame = Bytes::from_owner(CountedFrame { bytes, _count: Arc::clone(&self.frames) });

        let conn = ConnId::Accepted((1 << 40) + id);
        let peer = AcceptedPeer { listener_index: 1, ..AcceptedPeer::default() };
        self.send_input(to, NodeInput::Accepted { conn, peer });
        self.send_input(to, NodeInput::Frame { conn, frame });
        conn
    }

    fn send_many(&mut self, to: NodeId, work: Work, padding: usize) -> Vec<ConnId> {
        (0..40).map(|_| self.send(to, work, padding)).collect()
    }

    fn close(&mut self, at: NodeId, connections: Vec<ConnId>) {
        for conn in connections {
            self.send_input(at, NodeInput::Closed { conn, by_peer: true });
        }
    }

    /// The number of requests that the nodes still have in memory as they were received.
    fn frame_count(&self) -> usize {
        Arc::strong_count(&self.frames) - 1
    }

    fn handled_count(&self) -> usize {
        self.world.simulation.cluster.handler_calls().len()
    }

    /// The error codes of the responses since the last call.
    fn take_responses(&mut self) -> Vec<ErrorCode> {
        let responses = self.world.simulation.cluster.responses.drain(..);
        let decode = |(_, _, frame)| match Response::from_frame(ApiKey::Envelope, 0, 0, &frame) {
            Ok(Response::Envelope(response)) => response.error_code,
            other => panic!("{other:?}"),
        };
        responses.map(decode).collect()
    }

    /// Completes a request, and returns the time from which the nodes count its minute.
    fn complete_request(&mut self) -> i64 {
        let (leader, _) = self.roles();
        self.send(leader, Work::Append(1), 0);
        self.run_for(SECOND);
        assert_eq!(self.take_responses(), [ErrorCode::None]);

        let committed = self.world.simulation.cluster.committed_states[&leader].borrow();
        let completed = committed.version.to_full_state().completed_requests;
        completed.into_iter().last().map(|(_, _, at_ms)| at_ms).unwrap()
    }
}

fn check_backlog_of_hanging_disks(is_own_disk: bool) {
    with_cluster(|mut cluster| {
        let (leader, followers) = cluster.roles();
        let hanging = if is_own_disk { vec![leader] } else { followers };
        for id in &hanging {
            cluster.world.simulation.set_disk_health(*id, DiskHealth::Hanging);
        }
        cluster.send_many(leader, Work::Append(MIB), 0);
        cluster.run_for(SECOND / 2);
        assert_eq!(cluster.handled_count(), 16, "disks {hanging:?}");

        for id in hanging {
            cluster.world.simulation.set_disk_health(id, DiskHealth::Good);
        }
        cluster.run_for(2 * SECOND);
        assert_eq!(cluster.take_responses(), [ErrorCode::None; 40]);
    });
}

#[test]
fn a_leader_takes_16_mib_of_records_while_disks_hang_and_the_rest_afterwards() {
    check_backlog_of_hanging_disks(false);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_leader_takes_16_mib_of_records_while_its_own_disk_hangs() {
    check_backlog_of_hanging_disks(true);
}

#[test]
fn a_leader_without_a_majority_computes_16_mib_of_responses() {
    // The responses wait for a confirmation of the leader, or for the commit of an earlier request.
    for earlier in [Work::Respond(0), Work::Append(1)] {
        with_cluster(|mut cluster| {
            let (leader, _) = cluster.roles();
            cluster.world.simulation.isolate(leader);
            cluster.send(leader, earlier, 0);
            cluster.send_many(leader, Work::Respond(MIB), 0);
            cluster.run_for(SECOND);
            assert_eq!(cluster.handled_count(), 1 + 16);

            // Nothing of it is left for a later leadership.
            cluster.run_for(5 * SECOND);
            assert_eq!((cluster.take_responses().len(), cluster.frame_count()), (41, 0));
        });
    }
}

#[test]
fn a_round_ends_after_large_records_a_large_response_or_dropped_records() {
    for work in [Work::Append(MIB), Work::Respond(MIB), Work::AppendMany(10_001)] {
        with_cluster(|mut cluster| {
            let (leader, _) = cluster.roles();
            cluster.world.simulation.timing.input_wait_max = Duration::from_millis(1);
            for work in [work, Work::Append(1)] {
                cluster.send(leader, work, 0);
            }

            let end = cluster.world.simulation.now + SECOND;
            while cluster.frame_count() == 2 {
                assert!(cluster.world.simulation.step(end).unwrap());
            }
            assert_eq!(cluster.frame_count(), 1);
        });
    }
}

#[test]
fn a_leader_drops_the_queued_requests_of_closed_connections() {
    with_cluster(|mut cluster| {
        let (leader, _) = cluster.roles();
        cluster.world.simulation.isolate(leader);
        let connections = cluster.send_many(leader, Work::Append(MIB), 0);
        cluster.run_for(SECOND / 2);
        assert_eq!(cluster.frame_count(), 40 - 16, "they count for the limit of the runtime");

        cluster.close(leader, connections);
        assert_eq!(cluster.frame_count(), 0);
    });
}

#[test]
fn a_follower_forwards_8_mib_at_a_time_and_drops_the_requests_of_closed_connections() {
    with_cluster(|mut cluster| {
        let (leader, followers) = cluster.roles();
        cluster.send_many(followers[0], Work::Append(1), MIB);
        cluster.run_for(SECOND);
        assert_eq!(cluster.take_responses(), [ErrorCode::None; 40]);

        cluster.world.simulation.isolate(leader);
        let connections = cluster.send_many(followers[0], Work::Append(1), MIB);
        cluster.run_for(SECOND / 2);
        assert_eq!(cluster.frame_count(), 40 - 8, "they count for the limit of the runtime");

        cluster.close(followers[0], connections);
        assert_eq!(cluster.frame_count(), 0);
    });
}

#[test]
fn every_node_refuses_a_request_above_the_limit_without_decoding_it() {
    with_cluster(|mut cluster| {
        for id in 1..=3 {
            cluster.send(NodeId(id), Work::Append(1), 8 * MIB);
            cluster.send(NodeId(id), Work::Append(1), Zeros::MAX_REQUEST_BYTES);
        }
        cluster.run_for(SECOND);
        assert_eq!(cluster.take_responses(), [ErrorCode::MessageTooLarge; 6]);
        assert_eq!(cluster.handled_count(), 0);
    });
}

#[test]
fn the_age_of_a_request_does_not_depend_on_wall_clocks() {
    const DAY_MS: i64 = 24 * 3600 * 1000;
    let all = [1, 2, 3].map(NodeId);

    with_cluster(|mut cluster| {
        let mut last = cluster.complete_request();
        for jump_ms in [DAY_MS, -DAY_MS, 120_000, -2 * DAY_MS] {
            // A failed request makes the leader rebuild its state.
            cluster.world.simulation.jump_clocks(&all, jump_ms);
            cluster.send(cluster.roles().0, Work::Append(9 * MIB), 0);
            assert_eq!(cluster.take_responses(), [ErrorCode::MessageTooLarge]);
            let after_jump = cluster.complete_request();
            assert!((999..=1001).contains(&(after_jump - last)), "jump by {jump_ms}");
            last = after_jump;

            // After a failover or a restart of all, a request may count as younger than it is, but
            // never as older.
            for stopped in [vec![cluster.roles().0], all.to_vec()] {
                for id in &stopped {
                    cluster.world.simulation.crash(*id, CrashKind::PowerLoss);
                }
                cluster.world.simulation.jump_clocks(&all, jump_ms);
                for id in stopped {
                    cluster.world.simulation.start_if_stopped(id).unwrap();
                }
                cluster.run_for(9 * SECOND);

                let later = cluster.complete_request();
                assert!((1..=10_000).contains(&(later - last)), "jump by {jump_ms}");
                last = later;
            }
        }
    });
}

#[test]
fn a_leader_whose_disk_hangs_or_loses_the_log_is_not_ready_and_resigns() {
    let segment = Path::new(DIRECTORY).join("__cluster_metadata-0/00000000000000000000.log");
    let moved = Path::new(DIRECTORY).join("moved");

    for fault in [StorageFault::Hanging, StorageFault::Damaged] {
        with_cluster(|mut cluster| {
            let (leader, _) = cluster.roles();
            assert_eq!(cluster.metrics(leader).quorum.readiness, Readiness::Ready);

            let disk = cluster.world.simulation.machines[&leader].disk.vfs().clone();
            match fault {
                StorageFault::Hanging => {
                    cluster.world.simulation.set_disk_health(leader, DiskHealth::Hanging);
                }
                _ => disk.rename(&segment, &moved).unwrap(),
            }
            cluster.run_for(15 * SECOND);
            assert_eq!(cluster.metrics(leader).quorum.readiness, Readiness::Storage(fault));
            assert_ne!(cluster.roles().0, leader);
            cluster.complete_request();

            match fault {
                StorageFault::Hanging => {
                    cluster.world.simulation.set_disk_health(leader, DiskHealth::Good);
                }
                _ => disk.rename(&moved, &segment).unwrap(),
            }
            cluster.run_for(10 * SECOND);
            let NodeMetrics { quorum, storage, .. } = cluster.metrics(leader);
            assert_eq!(quorum.readiness, Readiness::Ready, "{fault:?}: {storage:?}");
        });
    }
}
