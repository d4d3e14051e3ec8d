//! One replica of a store: its role, its reads, its syncs and its retention.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use quorate_metadata::PartitionId;
use quorate_types::{ErrorCode, MonoTime, NodeId, Offset};

use super::confirmations::Confirmations;
use super::follower::Follower;
use super::leader::{Leader, MAX_BATCH_WRITES, PendingWrite, refuse_fetch};
use super::log::{FinishedSync, SegmentLog};
use super::messages::{Body, Peer};
use super::node::{StoreJob, StoreOutput};
use super::requests::{Entry, Freshness, StoreError, StoreRequest, StoreResponse, Token};
use super::round::{Caller, Round};
use super::writers::user_data;
use crate::replicas::log_reporter::LogDescription;
use crate::replicas::{AssignedReplica, PartitionReplica, ReplicaLog, ReplicaRole};

/// A read returns about this much at most, and a job reads about this much before writes go on.
const MAX_READ_BYTES: usize = 4 << 20;

/// A retention frees whole segments, so they are a quarter of its size, but at least this large.
const MIN_SEGMENT_BYTES: u64 = 4096;

const SYNC_RETRY_DELAY: Duration = Duration::from_millis(200);
const TRIM_RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) enum Input {
    Request(u64, StoreRequest),
    Message(NodeId, Body),
    /// The connection to the leader is new.
    Connected,
    Synced(io::Result<FinishedSync>),
}

impl Input {
    /// Responds for a node that has no working replica of the partition.
    pub(super) fn refuse(self, round: &mut Round) {
        match self {
            Input::Request(id, _) => round.fail(round.new_caller(id), StoreError::NotLeader),
            Input::Message(_, Body::Fetch(fetch)) => {
                refuse_fetch(fetch.request, ErrorCode::NotLeaderOrFollower, round);
            }
            Input::Message(..) | Input::Connected | Input::Synced(_) => {}
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct PendingRead {
    pub caller: Caller,
    pub freshness: Freshness,
    pub from: Offset,
    pub max_bytes: usize,
}

#[derive(Debug)]
enum Role {
    Leader(Leader),
    Follower(Follower),
    Idle,
    /// The replica is removed, or its storage is closed.
    Stopped,
}

#[derive(Debug)]
pub(super) struct StoreReplica {
    pub replica: PartitionReplica<SegmentLog>,
    role: Role,
    confirmations: Confirmations,
    /// The reads that need no confirmation, or have it.
    reads: Vec<PendingRead>,
    is_syncing: bool,
    /// When to repeat a sync for which the process has lacked a descriptor.
    sync_retry_at: Option<MonoTime>,
    is_salvaged: bool,
    retention_bytes: Option<u64>,
    next_trim: MonoTime,
}

impl StoreReplica {
    pub(super) fn new(replica: PartitionReplica<SegmentLog>, is_salvaged: bool) -> StoreReplica {
        StoreReplica {
            replica,
            role: Role::Idle,
            confirmations: Confirmations::default(),
            reads: Vec::new(),
            is_syncing: false,
            sync_retry_at: None,
            is_salvaged,
            retention_bytes: None,
            next_trim: MonoTime::ZERO,
        }
    }

    pub(super) fn assign(
        &mut self,
        assigned: &AssignedReplica,
        segment_bytes: u64,
        round: &mut Round,
    ) {
        if let Some(description) = &assigned.description {
            // Deleted files leave an empty log, which must not pass for the loss of one batch.
            let is_empty = self.replica.log().end() == Offset::ZERO;
            description.get_or_init(|| LogDescription {
                // A salvaged log may lack committed entries that a replica which is down still has.
                is_durable: !self.is_salvaged,
                max_unsynced_entries: if is_empty { 0 } else { MAX_BATCH_WRITES as i32 },
                ..self.replica.describe_log()
            });
        }
        self.is_salvaged &= !matches!(assigned.role, ReplicaRole::Leader(_));
        self.replica.assign(assigned);

        // As in Kafka, a missing or negative value keeps everything.
        let retention = assigned.configs.get("retention.bytes");
        self.retention_bytes = retention.and_then(|text| text.trim().parse().ok());
        let by_retention = self.retention_bytes.map_or(u64::MAX, |bytes| bytes / 4);
        let segment_bytes = segment_bytes.min(by_retention.max(MIN_SEGMENT_BYTES));
        self.replica.log_mut().set_max_segment_bytes(segment_bytes);

        let role = match (&assigned.role, &self.role) {
            (ReplicaRole::Leader(isr), Role::Leader(leader)) if *isr == leader.isr => return,
            (ReplicaRole::Leader(isr), _) => Role::Leader(Leader::new(isr.clone())),
            (ReplicaRole::Follower(leader), _) => {
                Role::Follower(Follower::new(leader.clone(), assigned.leader_epoch))
            }
            (ReplicaRole::Idle, _) => Role::Idle,
        };
        self.set_role(role, round);
    }

    /// Responds to all requests. The replica does not touch its files again.
    pub(super) fn stop(&mut self, round: &mut Round) {
        self.set_role(Role::Stopped, round);
        self.refuse_waiting(round);
    }

    fn refuse_waiting(&mut self, round: &mut Round) {
        if !matches!(self.role, Role::Stopped) {
            self.set_role(Role::Idle, round);
        }
        for read in self.reads.drain(..) {
            round.fail(read.caller, StoreError::NotLeader);
        }
    }

    fn set_role(&mut self, role: Role, round: &mut Round) {
        if let Role::Leader(leader) = std::mem::replace(&mut self.role, role) {
            leader.stop(round);
        }
        self.confirmations.fail_all(&StoreError::NotLeader, round);
    }

    /// Handles the inputs, and then does all that has become possible.
    pub(super) fn run(&mut self, inputs: Vec<Input>, round: &mut Round) {
        let is_stopped = matches!(self.role, Role::Stopped);
        if self.replica.is_offline() || is_stopped {
            self.refuse_waiting(round);
            if !is_stopped && self.replica.is_damaged() && round.may_block() {
                self.replica.log_mut().mark_as_damaged();
            }
            return inputs.into_iter().for_each(|input| input.refuse(round));
        }

        for input in inputs {
            self.handle(input, round);
        }
        match &mut self.role {
            Role::Leader(leader) => {
                leader.advance(&mut self.replica, round);
                self.confirmations.advance(&leader.isr, &mut self.reads, round);
            }
            Role::Follower(follower) => follower.advance(&mut self.replica, round),
            Role::Idle | Role::Stopped => {}
        }

        self.begin_sync(round);
        self.serve_reads(round);
        self.apply_retention(round);

        // The next round responds to those who wait.
        round.needs_job |= self.replica.is_offline();
    }

    fn handle(&mut self, input: Input, round: &mut Round) {
        match (input, &mut self.role) {
            (Input::Synced(result), _) => {
                self.is_syncing = false;
                let result =
                    self.replica.complete_sync(|log| result.map(|sync| log.complete_sync(sync)));
                if result.is_err() {
                    self.delay_sync(round);
                }
            }

            (Input::Request(request, StoreRequest::Write(id, data)), Role::Leader(leader)) => {
                let caller = round.new_caller(request);
                leader.on_write(self.replica.log(), PendingWrite { caller, id, data }, round);
            }
            (Input::Request(request, StoreRequest::Read { freshness, from, max_bytes }), role) => {
                let caller = round.new_caller(request);
                let read = PendingRead { caller, freshness, from, max_bytes };
                match (freshness, role) {
                    (Freshness::Latest, Role::Leader(_)) => self.confirmations.add(read),
                    // Only a confirmed leader knows that a write which it lacks is lost. It knows
                    // nothing of later epochs, and a forced election does not stop its echoes.
                    (Freshness::After(token), Role::Leader(leader))
                        if token.epoch <= leader.epoch
                            && self.replica.log().epoch_at(token.offset) != Some(token.epoch) =>
                    {
                        self.confirmations.add(read);
                    }
                    (Freshness::Latest, _) => round.fail(caller, StoreError::NotLeader),
                    (Freshness::After(_) | Freshness::Any, _) => self.reads.push(read),
                }
            }

            (Input::Message(_, Body::Fetch(fetch)), Role::Leader(leader)) => {
                leader.on_fetch(&mut self.replica, fetch, round);
            }
            (Input::Message(from, Body::Confirmed(epoch, number)), Role::Leader(leader))
                if epoch == leader.epoch =>
            {
                self.confirmations.on_echo(from, number);
            }

            (Input::Connected, Role::Follower(follower)) => follower.on_connected(),
            (Input::Message(from, Body::Fetched(response, history)), Role::Follower(follower))
                if from == follower.leader.id =>
            {
                follower.on_response(response, history);
            }
            (Input::Message(from, Body::Confirm(epoch, number)), Role::Follower(follower))
                if from == follower.leader.id && epoch == follower.epoch =>
            {
                round.send(Peer::Leader(from), Body::Confirmed(epoch, number), false);
            }

            (input, _) => input.refuse(round),
        }
    }

    fn begin_sync(&mut self, round: &mut Round) {
        let log = self.replica.log();
        if self.is_syncing || log.synced_end() == Some(log.end()) {
            return;
        }

        if let Some(at) = self.sync_retry_at {
            return self.retry_sync(at, round);
        }

        match self.replica.call_log(SegmentLog::begin_sync) {
            Ok(Some(sync)) => {
                self.is_syncing = true;
                round.outputs.push(StoreOutput::Run(StoreJob::sync(round.partition, sync)));
            }
            Ok(None) | Err(_) => self.delay_sync(round),
        }
    }

    /// The process may lack a descriptor. Any other error has taken the replica offline.
    fn delay_sync(&mut self, round: &mut Round) {
        self.replica.log_mut().close_if_synced();
        self.sync_retry_at = Some(round.now + SYNC_RETRY_DELAY);
        round.wake_at(round.now + SYNC_RETRY_DELAY);
    }

    /// The whole retry runs in one job, so it holds no descriptor while it waits for a thread.
    fn retry_sync(&mut self, at: MonoTime, round: &mut Round) {
        if round.now < at {
            return round.wake_at(at);
        }
        if !round.may_block() {
            return;
        }

        self.sync_retry_at = None;
        match self.replica.call_log(SegmentLog::sync) {
            Ok(()) => round.wake_at(round.now),
            Err(_) => self.delay_sync(round),
        }
    }

    fn serve_reads(&mut self, round: &mut Round) {
        let mut read_bytes = 0;
        for read in std::mem::take(&mut self.reads) {
            let is_fresh = match read.freshness {
                Freshness::After(token) => self.has_committed(token, round),
                Freshness::Latest | Freshness::Any => Ok(true),
            };
            let needs_disk = read.from < self.replica.high_watermark();

            match is_fresh {
                Err(error) => round.fail(read.caller, error),
                Ok(false) if round.keep_waiting(read.caller) => self.reads.push(read),
                Ok(false) => {}
                Ok(true) if needs_disk && (read_bytes >= MAX_READ_BYTES || !round.may_block()) => {
                    round.needs_job = true;
                    self.reads.push(read);
                }
                Ok(true) => {
                    let entries = self.read(round.partition, read);
                    let data = entries.iter().flatten().map(|entry| entry.data.len());
                    read_bytes += data.sum::<usize>().max(4096);
                    round.respond(read.caller, entries.map(StoreResponse::Entries));
                }
            }
        }
    }

    /// Whether this replica knows that the token's write is committed.
    fn has_committed(&self, token: Token, round: &Round) -> Result<bool, StoreError> {
        if token.partition != round.partition {
            return Err(StoreError::UnknownToken);
        }
        let log = self.replica.log();
        let high_watermark = self.replica.high_watermark();
        if log.epoch_at(token.offset) == Some(token.epoch) {
            return Ok(token.offset < high_watermark);
        }

        // A log with commits of a later epoch will never have the write. Any other log may only be
        // behind.
        let has_gone_on = log.epoch_at(high_watermark - 1) > Some(token.epoch);
        if has_gone_on { Err(StoreError::UnknownToken) } else { Ok(false) }
    }

    fn read(
        &mut self,
        partition: PartitionId,
        read: PendingRead,
    ) -> Result<Vec<Entry>, StoreError> {
        let max_bytes = read.max_bytes.min(MAX_READ_BYTES);
        let mut from = read.from.max(Offset::ZERO);
        let start = self.replica.log().start().offset;
        if from < start {
            return Err(StoreError::Expired { start });
        }

        // An empty result must mean that nothing follows, so the empty entries are skipped.
        loop {
            let read = self.replica.read_to_high_watermark(from, max_bytes);
            let read = read.map_err(|_| StoreError::Unavailable)?;

            let mut entries = Vec::new();
            for entry in read.iter().filter(|entry| !entry.data.is_empty()) {
                // The copy keeps a small entry from holding the whole buffer of the read.
                let data = user_data(&entry.data).ok_or(StoreError::Unavailable)?;
                let token = Token { partition, offset: entry.offset, epoch: entry.epoch };
                entries.push(Entry {
                    offset: entry.offset,
                    token,
                    data: Bytes::copy_from_slice(data),
                });
            }
            match read.last() {
                Some(last) if entries.is_empty() => from = last.end,
                _ => return Ok(entries),
            }
        }
    }

    fn apply_retention(&mut self, round: &mut Round) {
        let Some(start) = self.retention_bytes.and_then(|bytes| {
            self.replica.log().start_for_retention(bytes, self.replica.high_watermark())
        }) else {
            return;
        };

        if round.now >= self.next_trim && round.may_block() && self.replica.trim(start).is_err() {
            self.next_trim = round.now + TRIM_RETRY_DELAY;
        }
        if round.now < self.next_trim {
            round.wake_at(self.next_trim);
        }
    }
}
