//! Executes the outputs of the Raft state machine, as a driver does.

use quorate_raft::{Destination, FatalError, RpcError};
use quorate_types::{ControlRecord, KRaftVersion, NodeId, Offset, OffsetAndEpoch};

use crate::cluster::{Caller, Message, SimulatedQuorum};
use crate::disk::{DiskJob, Snapshot};
use crate::node::{Batch, DiskOp, Input, Output, Payload, Raft};
use crate::trace;

impl SimulatedQuorum {
    /// Executes all outputs of a node, and checks the invariants.
    pub fn process_outputs(&mut self, id: NodeId) {
        loop {
            let node = self.nodes.get_mut(&id).expect("a known node");
            let Some(output) = node.raft.as_mut().and_then(Raft::poll) else {
                break;
            };
            self.execute_output(id, output);
        }
        self.check_invariants(id);
    }

    fn execute_output(&mut self, id: NodeId, output: Output) {
        if let Some(line) = trace::describe_output(&output) {
            self.trace_event(format!("{id} {line}"));
        }
        match output {
            Output::Disk { seq, op } => {
                if let DiskOp::Truncate { end } = op {
                    self.check_truncation(id, end);
                }
                let job = self.disk_job(id, op);
                let completes_at = self.now + self.random_duration(self.network.disk_latency);
                let node = self.nodes.get_mut(&id).expect("a known node");
                node.disk.submit(seq, completes_at, job);
            }
            Output::SendResponse { to, body } => match self.pending_requests.remove(&to) {
                Some(caller) => {
                    let max = self.network.max_batches;
                    let response = self.nodes[&id].to_peer_response(body, max);
                    if let Some(end) = response.records_end()
                        && let Some(raft) =
                            self.nodes.get_mut(&id).and_then(|node| node.raft.as_mut())
                    {
                        raft.handle(self.now, Input::RecordsSent { to, end });
                    }

                    let result = Ok(response);
                    if !self.is_partitioned(id, caller.node) {
                        self.send(Message::Response { to: caller, result });
                    }
                }
                None => {
                    self.trace_event(format!("{id} replies: {}", trace::describe_response(&body)));
                    self.responses.insert(to, body);
                }
            },
            Output::SendRequest { call, to, body, timeout } => {
                let to = match to {
                    Destination::Node { id, .. } => id,
                    Destination::Bootstrap(index) => self.bootstrap_servers[index],
                };
                let node = self.nodes.get_mut(&id).expect("a known node");
                node.pending_requests.insert(call, ());
                let incarnation = node.incarnation;
                let from = Caller { node: id, incarnation, call };
                self.send(Message::Request { from, to, body });
                if self.driver.omits_timeouts {
                    return;
                }
                let result = Err(RpcError::TimedOut);
                let key = (self.now + timeout, self.next_id());
                self.messages.insert(key, Message::Response { to: from, result });
            }
            Output::HighWatermark(end) => self.on_high_watermark(id, end),
            Output::Leader { epoch, epoch_start, .. } => {
                self.pending_reads.retain(|(reader, _), _| *reader != id);
                if epoch_start.is_some() {
                    let first = *self.leaders.entry(epoch).or_insert(id);
                    assert_eq!(first, id, "two leaders in epoch {epoch}");
                }
            }
            Output::ReadConfirmed { upto, end } => self.on_read_confirmed(id, upto, end),
            Output::LoadSnapshot { .. } | Output::VotersChanged { .. } => {}
            Output::Fatal { reason } => {
                let is_expected =
                    self.is_reporting_falsely || matches!(reason, FatalError::Disk { .. });
                assert!(is_expected, "{id} has rejected a true report: {reason}");
                self.nodes.get_mut(&id).expect("a known node").fatal = Some(reason);
            }
            Output::TruncationRefused { to, .. } => {
                panic!("{id} is to cut committed records at {to}")
            }
            Output::Stopped => self.nodes.get_mut(&id).expect("a known node").stopped = true,
        }
    }

    fn disk_job(&mut self, id: NodeId, op: DiskOp) -> DiskJob {
        let tag = self.next_id();
        let node = self.nodes.get_mut(&id).expect("a known node");
        match op {
            DiskOp::SaveElection(state) => DiskJob::Election(state),
            DiskOp::Append(batches) => DiskJob::Append(batches),
            DiskOp::AppendControl { base, epoch, records } => {
                let end = base + records.len() as i64;
                DiskJob::Append(vec![Batch {
                    base,
                    end,
                    epoch,
                    control_records: records,
                    payload: Payload::Tag(tag),
                }])
            }
            DiskOp::Truncate { end } => DiskJob::Truncate(end),
            DiskOp::SnapshotChunk { id, position, payload } => {
                let Payload::Snapshot(snapshot) = payload else {
                    panic!("{payload:?} is no piece of a snapshot");
                };
                if position > 0 {
                    assert_eq!(node.partial_snapshot.as_ref().map(|(known, _)| *known), Some(id));
                }
                node.partial_snapshot = Some((id, snapshot));
                DiskJob::Nothing
            }
            DiskOp::InstallSnapshot { id } => {
                let (known, snapshot) =
                    node.partial_snapshot.take().expect("a complete partial snapshot");
                assert_eq!(known, id);
                DiskJob::Install(id, snapshot)
            }
            DiskOp::DropSnapshot { .. } => {
                node.partial_snapshot = None;
                DiskJob::Nothing
            }
        }
    }

    /// Writes a snapshot of the committed records of a node, and deletes the log before it.
    pub fn compact(&mut self, id: NodeId) {
        let end = self.nodes[&id].high_watermark.unwrap_or_default();
        if let Some(snapshot) = self.write_snapshot(id, end) {
            let report = self.delete_prefix(id, snapshot.offset, &[snapshot]);
            self.report(id, report);
        }
    }

    /// Writes and reports a snapshot of the batches before `end`, if there are any.
    pub fn write_snapshot(&mut self, id: NodeId, end: Offset) -> Option<OffsetAndEpoch> {
        let disk = &mut self.nodes.get_mut(&id).expect("a known node").disk;
        let mut batches = disk.current.all_batches();
        batches.retain(|batch| batch.end <= end);
        let at =
            batches.last().map(|last| OffsetAndEpoch { offset: last.end, epoch: last.epoch })?;

        let mut snapshot = Snapshot { batches, voters: None, version: KRaftVersion::STATIC };
        for record in snapshot.batches.iter().flat_map(|batch| &batch.control_records) {
            match record {
                ControlRecord::Voters(set) => snapshot.voters = Some(set.clone()),
                ControlRecord::KRaftVersion(version) => snapshot.version = *version,
                _ => {}
            }
        }

        for files in [&mut disk.current, &mut disk.durable] {
            files.snapshots.insert(at, snapshot.clone());
        }
        self.report(id, Input::SnapshotAdded { id: at, size: snapshot.size() });
        Some(at)
    }

    /// Deletes the log before `start`, and all snapshots except `kept`. Returns the report.
    pub fn delete_prefix(&mut self, id: NodeId, start: Offset, kept: &[OffsetAndEpoch]) -> Input {
        let disk = &mut self.nodes.get_mut(&id).expect("a known node").disk;
        for files in [&mut disk.current, &mut disk.durable] {
            files.snapshots.retain(|snapshot, _| kept.contains(snapshot));
            files.log.retain(|batch| batch.end > start);
            files.start = files.start.max(start);
        }
        Input::LogStartMoved { log_start: start, earliest: kept[0] }
    }
}
