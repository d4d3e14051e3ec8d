//! The invariants of Raft and its log, one for each module.
//!
//! They check the outputs of the nodes: disk jobs and frames. Of the nodes' own state they use only
//! the role and the high watermark.
//!
//! After an operator error that [exceeds Raft](Invariants::exceed_raft) only those of
//! `unmixed_logs.rs` hold. After a [recovery](Invariants::on_recovery) all of them hold again, for
//! the nodes with the recovered log.

mod committed_log;
mod epoch_growth;
mod high_watermark;
mod majority_contact;
mod node_logs;
mod one_leader;
mod one_vote_per_epoch;
mod sent_votes;
mod unmixed_logs;
mod voter_changes;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::disk::{DiskDone, DiskJob, DiskWrite};
use quorate_node::quorum::Quorum;
use quorate_raft::Role;
use quorate_types::{Epoch, MonoTime, NodeId, Offset, OffsetAndEpoch};

use self::committed_log::CommittedLog;
use self::epoch_growth::EpochGrowth;
use self::high_watermark::HighWatermarks;
use self::majority_contact::MajorityContact;
use self::node_logs::NodeLogs;
use self::one_leader::OneLeader;
use self::one_vote_per_epoch::OneVote;
use self::sent_votes::SentVotes;
use self::unmixed_logs::UnmixedLogs;
use self::voter_changes::VoterChanges;
use crate::machine::StateOnDisk;
use crate::net::ConnectionId;
use crate::reference_log::{ReferenceBatch, ReferenceLog};
use crate::violation::{CheckResult, InvariantViolation};

/// All invariants of a run.
#[derive(Debug)]
pub struct Invariants {
    logs: NodeLogs,
    leaders: OneLeader,
    active_controllers: OneLeader,
    /// The epoch that each node led when it was last idle.
    led_epochs: BTreeMap<NodeId, Option<Epoch>>,
    majority: MajorityContact,
    voter_changes: VoterChanges,
    votes: OneVote,
    epoch_growth: EpochGrowth,
    sent_votes: SentVotes,
    committed: CommittedLog,
    watermarks: HighWatermarks,
    /// `None` if all invariants are disabled.
    unmixed_logs: Option<UnmixedLogs>,
    is_raft_exceeded: bool,
    fetch_timeout: Duration,
}

impl Invariants {
    /// The invariants of replicas with that fetch timeout.
    pub fn new(fetch_timeout: Duration) -> Invariants {
        Invariants {
            logs: NodeLogs::default(),
            leaders: OneLeader::new("leader"),
            active_controllers: OneLeader::new("active controller"),
            led_epochs: BTreeMap::new(),
            majority: MajorityContact::new(fetch_timeout),
            voter_changes: VoterChanges::default(),
            votes: OneVote::default(),
            epoch_growth: EpochGrowth::default(),
            sent_votes: SentVotes::default(),
            committed: CommittedLog::default(),
            watermarks: HighWatermarks::default(),
            unmixed_logs: Some(UnmixedLogs::default()),
            is_raft_exceeded: false,
            fetch_timeout,
        }
    }

    /// A node can vote, so it syncs its log before it reports records as durable.
    pub fn add_controller(&mut self, id: NodeId) {
        self.logs.add_controller(id);
    }

    /// A voter has lost its state and kept its identity. Raft assumes that this never happens, so
    /// committed records may be lost from now on, and an epoch may have two leaders.
    pub fn exceed_raft(&mut self) {
        self.is_raft_exceeded = true;
    }

    /// The quorum is lost, and a new log begins with that snapshot. A node is checked again when it
    /// has it.
    pub fn on_recovery(&mut self, start: OffsetAndEpoch) {
        let logs = self.logs.without_logs();
        let committed = CommittedLog::starting_at(start.offset);
        let epoch_growth = EpochGrowth::starting_at(start.epoch);
        *self = Invariants { logs, committed, epoch_growth, ..Invariants::new(self.fetch_timeout) };
    }

    /// Whether the log of a node is empty or from before a recovery, and so is not checked.
    pub fn lacks_recovered_log(&self, id: NodeId) -> bool {
        self.committed.log().start() > Offset::ZERO && self.logs.get(id).is_none()
    }

    /// Checks nothing from now on, for nodes whose logs come from elsewhere.
    pub fn disable(&mut self) {
        self.exceed_raft();
        self.unmixed_logs = None;
    }

    /// Whether [`exceed_raft`](Self::exceed_raft) or [`disable`](Self::disable) was called.
    pub fn is_raft_exceeded(&self) -> bool {
        self.is_raft_exceeded
    }

    /// A node has got another disk, which does not have to contain what the old one has synced.
    pub fn on_disk_replaced(&mut self, id: NodeId) {
        self.logs.on_disk_replaced(id);
        self.votes.on_disk_replaced(id);
        self.watermarks.on_disk_replaced(id);
    }

    /// Whether the log of `leader` has all records that `follower` knows to be committed.
    pub fn has_committed_records_of(&self, leader: NodeId, follower: NodeId) -> bool {
        self.unmixed_logs
            .as_ref()
            .is_none_or(|logs| logs.has_committed_records_of(leader, follower))
    }

    /// A node started and found that log on its disk.
    pub fn on_start(&mut self, id: NodeId, found: &StateOnDisk) -> CheckResult {
        if self.lacks_recovered_log(id) && found.recovered.log_start < self.committed.log().start()
        {
            return Ok(());
        }
        if let Some(unmixed_logs) = &mut self.unmixed_logs {
            unmixed_logs.on_start(id, found)?;
        }
        if self.is_raft_exceeded {
            return Ok(());
        }

        self.watermarks.on_start(id);
        self.votes.on_start(id);
        self.led_epochs.remove(&id);
        self.logs.on_start(id, found, &self.committed)
    }

    /// A node submitted a disk job.
    pub fn on_disk_job(&mut self, id: NodeId, job: &DiskJob) -> CheckResult {
        if self.lacks_recovered_log(id) {
            return Ok(());
        }
        if let Some(unmixed_logs) = &mut self.unmixed_logs {
            unmixed_logs.on_disk_job(id, job)?;
        }
        if self.is_raft_exceeded {
            return Ok(());
        }

        if let DiskJob::Write { seq, op: DiskWrite::SaveElection { state, .. } } = job {
            self.votes.on_save(id, *seq, state);
            self.epoch_growth.on_save(id, state)?;
        }
        let known = self.watermarks.highest(id);
        self.logs.on_job(id, job, |log, end| {
            committed_log::check_truncation(&self.committed, id, log, end..known)
        })
    }

    /// A node's disk reported the end of a job.
    pub fn on_disk_done(&mut self, id: NodeId, done: &DiskDone) -> CheckResult {
        if self.lacks_recovered_log(id) {
            match done {
                DiskDone::Installed { id: snapshot, .. }
                    if snapshot.offset >= self.committed.log().start() =>
                {
                    self.logs.add_empty_log(id);
                }
                _ => return Ok(()),
            }
        }
        if let Some(unmixed_logs) = &mut self.unmixed_logs {
            unmixed_logs.on_disk_done(id, done)?;
        }
        if self.is_raft_exceeded {
            return Ok(());
        }

        self.logs.on_disk_done(id, done, &self.committed);
        match done {
            DiskDone::Durable { upto } => self.votes.on_durable(id, *upto),
            _ => Ok(()),
        }
    }

    /// A node sends a frame: a request, or the response to one.
    pub fn on_frame_sent(
        &mut self,
        id: NodeId,
        connection: ConnectionId,
        is_request: bool,
        frame: &Bytes,
    ) -> CheckResult {
        if self.is_raft_exceeded || self.lacks_recovered_log(id) {
            return Ok(());
        }

        if is_request {
            self.sent_votes.on_request_sent(connection, frame);
            return Ok(());
        }
        self.sent_votes.on_response_sent(id, connection, frame, &self.votes)
    }

    /// A frame arrived at a node.
    pub fn on_frame_received(&mut self, id: NodeId, from: NodeId, now: MonoTime) {
        self.majority.on_frame(id, from, now);
    }

    /// A node has handled all inputs. Its disk jobs were already reported. Returns what it has
    /// committed.
    ///
    /// # Errors
    /// If an invariant is violated.
    pub fn on_inputs_handled(
        &mut self,
        id: NodeId,
        quorum: &Quorum,
        now: MonoTime,
    ) -> Result<&[ReferenceBatch], InvariantViolation> {
        let before = self.committed.end();
        self.check_node(id, quorum, now)?;
        Ok(self.committed.log().batches_between(before, self.committed.end()))
    }

    fn check_node(&mut self, id: NodeId, quorum: &Quorum, now: MonoTime) -> CheckResult {
        if self.lacks_recovered_log(id) {
            return Ok(());
        }

        let raft = quorum.raft();
        if let Some(unmixed_logs) = &mut self.unmixed_logs {
            unmixed_logs.on_commit_known(id, raft.high_watermark().unwrap_or_default());
        }
        if self.is_raft_exceeded {
            return Ok(());
        }

        self.majority.check_node(id, raft, now)?;
        let Some(log) = self.logs.get(id) else {
            return Ok(());
        };
        if raft.role() == Role::Leader && self.leaders.record_leader(raft.epoch(), id)? {
            self.committed.check_new_leader(id, raft.epoch(), log)?;
        }
        let leads = (raft.role() == Role::Leader).then_some(raft.epoch());
        let led = std::mem::replace(self.led_epochs.entry(id).or_default(), leads);
        if let Some(high) = raft.high_watermark()
            && self.watermarks.update(id, high)?
        {
            if leads == led {
                committed_log::check_own_epoch(id, leads, log, high)?;
            }
            // The voter set may have changed after the commit.
            let now: Vec<NodeId> = raft.voters().ids().collect();
            let before = self.voter_changes.last_set(id).unwrap_or(&now);
            self.committed.check_high_watermark(id, high, [&now, before], &self.logs)?;
        }
        if leads.is_some() {
            self.voter_changes.check_leader(id, raft, log)?;
        }
        Ok(())
    }

    /// A controller reported that it is active.
    pub fn on_active_controller(&mut self, id: NodeId, epoch: Epoch) -> CheckResult {
        if self.is_raft_exceeded || self.lacks_recovered_log(id) {
            return Ok(());
        }

        self.active_controllers.record_leader(epoch, id).map(|_| ())
    }

    /// The committed batches.
    pub fn committed_log(&self) -> &ReferenceLog {
        self.committed.log()
    }

    /// A forged request has that epoch.
    pub fn on_forged_request(&mut self, epoch: Epoch) {
        self.epoch_growth.on_forged_request(epoch);
    }

    /// The largest epoch that a node has reached, or that a forged request had.
    pub fn highest_epoch(&self) -> Epoch {
        self.epoch_growth.highest()
    }

    /// The number of epochs that had a leader.
    pub fn led_epoch_count(&self) -> usize {
        self.leaders.len()
    }
}
