//! Random and malformed messages in any order: the state machine does not panic, its epoch and high
//! watermark never decrease, and its deadline is never in the past.

use std::time::Duration;

use quorate_raft::{DiskSeq, OutboundId, RequestId, RpcError, rpc};
use quorate_types::{
    ControlRecord, Epoch, ErrorCode, KRaftVersion, MonoTime, NodeId, Offset, OffsetAndEpoch,
    ReplicaKey, Rng, VersionRange,
};

use crate::node::{Batch, DiskOp, Input, Output, Payload, Raft, directory, endpoint, voters};
use crate::test_node::empty_disk;

/// Generates messages whose numbers are mostly plausible, and sometimes extreme.
struct MessageGenerator {
    rng: Rng,
    /// The end of the log, because plausible offsets are near it.
    end: i64,
    epoch: i32,
}

impl MessageGenerator {
    fn offset(&mut self) -> Offset {
        let odd = [-1, i64::MIN, i64::MAX, 0, self.end, self.end.saturating_add(1), self.end - 1];
        match self.rng.below(3) {
            0 => Offset(odd[self.rng.index(odd.len())]),
            _ => Offset(self.end.saturating_add(self.rng.below(3) as i64)),
        }
    }

    fn epoch(&mut self) -> Epoch {
        let odd = [-1, i32::MIN, i32::MAX, i32::MAX / 2, 0];
        match self.rng.below(12) {
            0 => Epoch(odd[self.rng.index(odd.len())]),
            1 => Epoch(self.epoch.saturating_add(1)),
            2 => Epoch(self.epoch - 1),
            _ => Epoch(self.epoch),
        }
    }

    fn end_and_epoch(&mut self) -> OffsetAndEpoch {
        OffsetAndEpoch { offset: self.offset(), epoch: self.epoch() }
    }

    fn node(&mut self) -> NodeId {
        NodeId([-1, 1, 2, 2, 3, 3, 4, i32::MAX][self.rng.index(8)])
    }

    fn key(&mut self) -> ReplicaKey {
        let id = self.node();
        let known = [None, Some(directory(id.0, 1)), Some(directory(id.0, 2))];
        ReplicaKey::new(id, known[self.rng.index(3)])
    }

    fn number(&mut self) -> i64 {
        [0, 1, 25, 50, -1, i64::MAX, i64::MIN][self.rng.index(7)]
    }

    fn error(&mut self) -> ErrorCode {
        let codes = [0, 0, 0, 0, 6, 8, 42, 74, 75, 98, 125, -1, 35, 999];
        ErrorCode::from_code(codes[self.rng.index(codes.len())])
    }

    fn leadership(&mut self) -> rpc::LeaderAndEpoch {
        let leader = self.node();
        rpc::LeaderAndEpoch {
            epoch: self.epoch(),
            leader: (!self.rng.one_in(3)).then_some(leader),
            endpoints: if self.rng.one_in(2) { vec![endpoint(leader.0)] } else { vec![] },
        }
    }

    fn version_range(&mut self) -> VersionRange {
        let min = self.rng.below(3) as i16 - 1;
        VersionRange { min, max: min + self.rng.below(3) as i16 - 1 }
    }

    fn batches(&mut self) -> Vec<Batch> {
        let mut base = self.end;
        (0..self.rng.below(4))
            .map(|_| {
                if self.rng.one_in(6) {
                    base = self.offset().0;
                }
                let count = [0, 1, 2, 3, -1, i64::MAX][self.rng.index(6)];
                let end = base.saturating_add(count);
                let control = match self.rng.below(6) {
                    0 => vec![ControlRecord::Voters(voters(&[1, 2, 3], true))],
                    1 => vec![ControlRecord::Voters(Default::default())],
                    2 => vec![ControlRecord::KRaftVersion(KRaftVersion(self.rng.below(3) as i16))],
                    _ => Vec::new(),
                };
                let batch = Batch {
                    base: Offset(base),
                    end: Offset(end),
                    epoch: self.epoch(),
                    control_records: control,
                    payload: Payload::Nothing,
                };
                base = end;
                batch
            })
            .collect()
    }

    fn request(&mut self) -> rpc::Request {
        let key = self.key();
        match self.rng.below(10) {
            0..=2 => rpc::Request::Vote(rpc::VoteRequest {
                voter: self.rng.one_in(2).then_some(key),
                candidate: self.key(),
                epoch: self.epoch(),
                last: self.end_and_epoch(),
                pre_vote: self.rng.one_in(2),
            }),
            3 => rpc::Request::BeginQuorumEpoch(rpc::BeginQuorumEpochRequest {
                voter: self.rng.one_in(2).then_some(key),
                leader: self.node(),
                epoch: self.epoch(),
                endpoints: Vec::new(),
            }),
            4 => rpc::Request::EndQuorumEpoch(rpc::EndQuorumEpochRequest {
                leader: self.node(),
                epoch: self.epoch(),
                successors: (0..self.rng.below(3)).map(|_| self.key()).collect(),
                endpoints: Vec::new(),
            }),

            5 | 6 => rpc::Request::Fetch(rpc::FetchRequest {
                replica: (!self.rng.one_in(8)).then_some(key),
                epoch: self.epoch(),
                offset: self.offset(),
                last_epoch: self.epoch(),
                max_wait_ms: [500, 0, -1, i32::MAX][self.rng.index(4)],
                high_watermark: self.offset(),
                window: [0, 1, 1, 2, 3, 255][self.rng.index(6)],
            }),
            7 => rpc::Request::FetchSnapshot(rpc::FetchSnapshotRequest {
                replica: Some(key),
                epoch: self.epoch(),
                id: self.end_and_epoch(),
                position: self.number(),
                max_bytes: self.number() as i32,
            }),

            8 => rpc::Request::UpdateVoter(rpc::UpdateVoterRequest {
                epoch: self.epoch(),
                voter: key,
                endpoints: vec![endpoint(2)],
                kraft_versions: self.version_range(),
            }),
            _ => [
                rpc::Request::DescribeQuorum,
                rpc::Request::ApiVersions,
                rpc::Request::TransferLeader(Some(key.id)),
                rpc::Request::RemoveVoter(rpc::RemoveVoterRequest {
                    voter: key,
                    replacement: None,
                }),
                rpc::Request::AddVoter(rpc::AddVoterRequest {
                    voter: key,
                    endpoints: vec![endpoint(4)],
                    ack_when_committed: self.rng.one_in(2),
                }),
            ][self.rng.index(5)]
            .clone(),
        }
    }

    /// A response, mostly of the type that belongs to the request.
    fn response(&mut self, request: &rpc::Request) -> rpc::PeerResponse<Payload> {
        let error = self.error();
        let leadership = self.leadership();
        let reply = rpc::QuorumEpochResponse { error, leadership: leadership.clone() };

        match request {
            _ if self.rng.one_in(20) => rpc::PeerResponse::EndQuorumEpoch(reply),
            rpc::Request::Vote(_) => {
                let granted = self.rng.one_in(2);
                rpc::PeerResponse::Vote(rpc::VoteResponse { error, leadership, granted })
            }

            rpc::Request::Fetch(_) => rpc::PeerResponse::Fetch(rpc::PeerFetchResponse {
                error,
                leadership,
                high_watermark: (!self.rng.one_in(3)).then(|| self.offset()),
                body: match self.rng.below(8) {
                    0 => rpc::FetchResult::Diverging(self.end_and_epoch()),
                    1 => rpc::FetchResult::Snapshot(self.end_and_epoch()),
                    2 => rpc::FetchResult::Nothing,
                    _ => rpc::FetchResult::Records(self.batches()),
                },
                has_damaged_batch: self.rng.one_in(4),
                max_window: [0, 1, 1, 2, 3, 255][self.rng.index(6)],
            }),
            rpc::Request::FetchSnapshot(fetch) => {
                rpc::PeerResponse::FetchSnapshot(rpc::PeerFetchSnapshotResponse {
                    error,
                    leadership,
                    id: if self.rng.one_in(6) { self.end_and_epoch() } else { fetch.id },
                    size: self.number(),
                    position: if self.rng.one_in(6) { self.number() } else { fetch.position },
                    len: self.number() as u64,
                    payload: Payload::Nothing,
                })
            }

            rpc::Request::BeginQuorumEpoch(_) => rpc::PeerResponse::BeginQuorumEpoch(reply),
            rpc::Request::UpdateVoter(_) => rpc::PeerResponse::UpdateVoter(reply),
            rpc::Request::ApiVersions => rpc::PeerResponse::ApiVersions(rpc::ApiVersionsResponse {
                error,
                kraft_versions: self.rng.one_in(2).then(|| self.version_range()),
            }),
            _ => rpc::PeerResponse::EndQuorumEpoch(reply),
        }
    }
}

/// A driver whose disk operations succeed at once.
struct Driver {
    raft: Raft,
    now: MonoTime,
    pending_requests: Vec<(OutboundId, rpc::Request)>,
    high_watermark: Option<Offset>,
}

impl Driver {
    fn step(&mut self, input: Input) {
        let epoch = self.raft.epoch();
        self.raft.handle(self.now, input);
        let mut installed = None;
        let mut last = DiskSeq(0);
        while let Some(output) = self.raft.poll() {
            match output {
                Output::Disk { seq, op } => {
                    last = seq;
                    if let DiskOp::InstallSnapshot { id } = op {
                        installed = Some(id);
                    }
                }
                Output::SendRequest { call, body, .. } => self.pending_requests.push((call, body)),
                Output::HighWatermark(end) => {
                    assert!(
                        self.high_watermark < Some(end),
                        "{end} after {:?}",
                        self.high_watermark
                    );
                    self.high_watermark = Some(end);
                }
                _ => {}
            }
        }
        assert!(!self.raft.is_failed(), "a peer has stopped the node");
        assert!(self.raft.epoch() >= epoch, "the epoch decreased");
        assert!(self.raft.durable_end() <= self.raft.log_end());
        assert!(self.raft.deadline().is_none_or(|at| at > self.now), "the deadline is in the past");
        if let Some(id) = installed {
            let version = self.raft.kraft_version();
            let voters = Some(voters(&[1, 2, 3], version > KRaftVersion::STATIC));
            self.step(Input::SnapshotInstalled { id, voters, version });
        }
        if last > DiskSeq(0) {
            self.step(Input::Durable { upto: last });
        }
    }
}

fn send_random_messages(seed: u64) {
    let mut rng = Rng::new(seed);
    let set = voters(&[1, 2, 3], rng.one_in(2));
    let raft = Raft::new(
        crate::fetch_window::config_with_window(),
        empty_disk(set),
        rng.fork(),
        MonoTime(0),
    )
    .expect("an empty disk");

    let mut driver =
        Driver { raft, now: MonoTime(0), pending_requests: Vec::new(), high_watermark: None };
    let mut generator = MessageGenerator { rng, end: 0, epoch: 0 };
    driver.step(Input::Tick);

    for request in 0..300 {
        generator.end = driver.raft.log_end().0;
        generator.epoch = driver.raft.epoch().0;

        let input = match generator.rng.below(10) {
            0..=3 => {
                let from = RequestId(request);
                let body = generator.request();
                Input::Request { from, body }
            }
            4..=7 if !driver.pending_requests.is_empty() => {
                let at = generator.rng.index(driver.pending_requests.len());
                let (call, request) = driver.pending_requests.swap_remove(at);
                let result = match generator.rng.below(12) {
                    0 => Err(RpcError::TimedOut),
                    1 => Err(RpcError::Unsupported),
                    _ => Ok(generator.response(&request)),
                };
                Input::Response { call, result }
            }
            8 => Input::PeerDown { node: generator.node() },
            _ => {
                let pause = Duration::from_millis(generator.rng.below(900));
                driver.now =
                    driver.raft.deadline().unwrap_or(driver.now + pause).min(driver.now + pause);
                Input::Tick
            }
        };
        driver.step(input);
    }
}

#[test]
fn malformed_messages_do_not_break_the_state_machine() {
    for seed in 0..400 {
        let result = std::panic::catch_unwind(|| send_random_messages(seed));
        assert!(result.is_ok(), "seed {seed}");
    }
}
