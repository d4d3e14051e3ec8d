//! The fetches of a follower, for as long as its leader and its place in the ISR stay the same.
//!
//! A follower sends a request whenever its log ends elsewhere than in the last request. It repeats
//! a request only on a new connection, after an error, while it is outside the ISR, and
//! when its state has changed.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quorate_broker::replicas::{
    FetchedData, FollowedLeader, LogPosition, NeededSnapshot, PartitionReplica,
    ReplicaFetchRequest, ReplicaFetchResponse, ReplicaLog,
};
use quorate_types::{Backoff, ErrorCode, MonoTime, Offset};

use crate::history::LogHistory;
use crate::log::{Proof, SegmentLog};
use crate::messages::{Body, Fetch, FollowerState, Peer, entry_bytes};
use crate::round::Round;
use crate::writers::time_of_write;

const MIN_RETRY_DELAY: Duration = Duration::from_millis(10);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// How long a full follower outside the ISR pauses after it has discarded entries.
const FULL_PAUSE: Duration = Duration::from_secs(30);

/// Only a leader whose own state has failed needs to know how far an idle follower's state is.
const STATE_REPORT_DELAY: Duration = Duration::from_secs(1);

/// A larger response is written in a job.
pub(crate) const SMALL_RESPONSE_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub(crate) struct Follower {
    pub leader: FollowedLeader,
    responses: VecDeque<(ReplicaFetchResponse, Bytes)>,
    sent: Option<ReplicaFetchRequest>,
    retry_at: Option<MonoTime>,
    backoff: Backoff,
    paused_until: MonoTime,
    /// The leader's commits wait for such a follower even before it is in the ISR.
    has_caught_up: bool,
    /// Whether the log has had all commits of the leader at the last response.
    has_commits: bool,
    /// The start of the leader, while the log waits for the permission to skip to it.
    pub needed_start: Option<Offset>,
}

impl Follower {
    pub(crate) fn new(leader: FollowedLeader) -> Follower {
        Follower {
            leader,
            responses: VecDeque::new(),
            sent: None,
            retry_at: None,
            backoff: Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY),
            paused_until: MonoTime::ZERO,
            has_caught_up: false,
            has_commits: false,
            needed_start: None,
        }
    }

    pub(crate) fn has_commits(&self) -> bool {
        self.has_commits || self.leader.is_in_isr
    }

    pub(crate) fn on_state_changed(&mut self, round: &mut Round) {
        round.wake_at(*self.retry_at.get_or_insert(round.now + STATE_REPORT_DELAY));
    }

    pub(crate) fn on_connected(&mut self) {
        self.sent = None;
        self.has_caught_up = false;
    }

    pub(crate) fn on_response(&mut self, response: ReplicaFetchResponse, history: Bytes) {
        if self.sent == Some(response.request) {
            self.responses.push_back((response, history));
        }
    }

    /// The log may skip to a start of the leader up to `skip_limit`.
    pub(crate) fn advance(
        &mut self,
        replica: &mut PartitionReplica<SegmentLog>,
        state: Option<FollowerState>,
        skip_limit: Offset,
        round: &mut Round,
    ) {
        while let Some((response, history)) = self.responses.pop_front() {
            if needs_disk(replica.log(), &response) && !round.is_in_job() {
                round.request_job();
                return self.responses.push_front((response, history));
            }
            self.apply_response(replica, response, history, skip_limit, round);
        }
        if self.needed_start > Some(skip_limit) {
            return;
        }

        // There is no request until the log is synced (rule 2 of the store). If the log then drops
        // the entries for a lack of room, the same request is a new one.
        let Some((_, request)) = replica.fetch_request() else {
            self.sent = None;
            return;
        };
        if self.sent == Some(request) {
            match self.retry_at {
                Some(at) if at <= round.now => {}
                Some(at) => return round.wake_at(at),
                None => return,
            }
        }

        if round.now < self.paused_until && replica.directory().is_out_of_space() {
            return round.wake_at(round.now + MAX_RETRY_DELAY);
        }

        debug_assert_eq!(replica.log().synced_end(), Some(request.offset), "an unsynced fetch");
        self.sent = Some(request);
        self.retry_at = None;
        let needs_response = !self.leader.is_in_isr;
        let fetch =
            Fetch { request, high_watermark: replica.high_watermark(), needs_response, state };
        let is_copy = !self.leader.is_in_isr && !self.has_caught_up;
        round.send(Peer::Leader(self.leader.id), Body::Fetch(fetch), is_copy);
    }

    fn apply_response(
        &mut self,
        replica: &mut PartitionReplica<SegmentLog>,
        mut response: ReplicaFetchResponse,
        history: Bytes,
        skip_limit: Offset,
        round: &mut Round,
    ) {
        if let Ok(FetchedData::Entries { entries, .. }) = &mut response.result {
            entries.truncate(replica.log().count_in_one_window(entries));
        }
        let is_empty = response.is_empty();
        let is_small = entry_bytes(&response) < SMALL_RESPONSE_BYTES;
        let leader_high_watermark = match response.result {
            Ok(FetchedData::Entries { high_watermark, .. }) => Some(high_watermark),
            _ => None,
        };

        self.needed_start = None;
        let result = replica.handle_fetch_response(response).and_then(|needed| match needed {
            Some(needed) if needed.position().offset > skip_limit => {
                self.needed_start = Some(needed.position().offset);
                Err(ErrorCode::SnapshotNotFound)
            }
            Some(needed) => begin_at_start_of_leader(replica, needed, history),
            None => Ok(()),
        });
        self.has_commits = leader_high_watermark.is_some_and(|end| end <= replica.log().end());
        self.has_caught_up = result.is_ok() && is_small && self.has_commits;

        let has_discarded = result == Err(ErrorCode::KafkaStorageError) && !is_empty;
        if has_discarded && leader_high_watermark.is_some() && !self.leader.is_in_isr {
            self.paused_until = round.now + FULL_PAUSE;
        }
        if result.is_ok() && !is_empty {
            self.backoff.on_success();
        } else if (result.is_err() || !self.leader.is_in_isr) && self.retry_at.is_none() {
            self.retry_at = Some(round.now + self.backoff.next_delay());
        }
    }
}

fn needs_disk(log: &SegmentLog, response: &ReplicaFetchResponse) -> bool {
    let Ok(FetchedData::Entries { entries, .. }) = &response.result else {
        return !response.is_empty();
    };
    entry_bytes(response) >= SMALL_RESPONSE_BYTES
        || entries.first().is_some_and(|first| log.is_segment_full(time_of_write(&first.data)))
}

/// Skips the entries that the leader has trimmed, but learns their epochs and their writers.
fn begin_at_start_of_leader(
    replica: &mut PartitionReplica<SegmentLog>,
    needed: NeededSnapshot,
    history: Bytes,
) -> Result<(), ErrorCode> {
    let history = LogHistory::decode(history).ok();
    let history = history.filter(|history| history.end() == needed.position());
    let history = history.ok_or(ErrorCode::CorruptMessage)?;

    // The new segment needs room, and an install that fails takes the replica offline.
    // Entries that the leader has never had must not expire, but be kept.
    let offset = replica.high_watermark();
    let committed = LogPosition { offset, last_epoch: replica.log().epoch_at(offset - 1) };
    if let Some(proof) = Proof::contained(&history.epochs, committed) {
        proof.trim(replica, offset)?;
    }
    replica.install_snapshot(needed, needed.position(), |log| {
        log.set_next_history(history);
        Ok(())
    })
}
