//! The reads of one replica, from their arrival to their response.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_broker::__private::store::ReplicaAccess;
use quorate_broker::replicas::{PartitionReplica, ReplicaLog, UnconfirmedRead};
use quorate_metadata::PartitionId;
use quorate_types::Offset;

use crate::log::SegmentLog;
use crate::messages::{Body, Peer};
use crate::requests::{Entry, Freshness, StoreError, StoreResponse, Token};
use crate::round::{Caller, Round};
use crate::writers::user_data;

/// A read returns about this much at most, and a job reads about this much before writes go on.
const MAX_READ_BYTES: usize = 4 << 20;

type Replica = PartitionReplica<SegmentLog>;

#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingRead {
    pub caller: Caller,
    pub freshness: Freshness,
    pub from: Offset,
    pub max_bytes: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// The reads that wait for a confirmation of the leadership (rule 4 of the store).
    unconfirmed: VecDeque<(UnconfirmedRead, PendingRead)>,
    /// The reads that need no confirmation, or have it.
    ready: Vec<PendingRead>,
}

impl Reads {
    pub(crate) fn add(&mut self, replica: &mut Replica, read: PendingRead, round: &mut Round) {
        let needs_confirmation = match read.freshness {
            Freshness::Latest => true,
            // Only a confirmed leader knows that a write which it lacks is lost. It knows nothing
            // of later epochs, and a forced election does not stop its echoes.
            Freshness::After(token) => {
                replica.log().epoch_at(token.offset) != Some(token.epoch)
                    && replica.leader_isr(None).is_ok_and(|isr| token.epoch <= isr.leader_epoch())
            }
            Freshness::Any => false,
        };
        if !needs_confirmation {
            return self.ready.push(read);
        }

        match replica.begin_read() {
            Ok(begun) => self.unconfirmed.push_back((begun, read)),
            Err(error) => round.fail(read.caller, StoreError::of_leader(error)),
        }
    }

    pub(crate) fn refuse_unconfirmed(&mut self, round: &mut Round) {
        for (_, read) in self.unconfirmed.drain(..) {
            round.fail(read.caller, StoreError::NotLeader);
        }
    }

    pub(crate) fn refuse_all(&mut self, round: &mut Round) {
        self.refuse_unconfirmed(round);
        for read in self.ready.drain(..) {
            round.fail(read.caller, StoreError::NotLeader);
        }
    }

    /// Ends the wait of the reads that are confirmed, and sends the checks for the others.
    pub(crate) fn confirm(&mut self, replica: &mut Replica, round: &mut Round) {
        while let Some(&(begun, read)) = self.unconfirmed.front() {
            match replica.is_confirmed(begun) {
                Ok(true) if read.freshness == Freshness::Latest => self.ready.push(read),
                // The token's write was not in the log when the read arrived.
                Ok(true) => round.fail(read.caller, StoreError::UnknownToken),
                Ok(false) if round.keep_waiting(read.caller) => break,
                Ok(false) => {}
                Err(error) => round.fail(read.caller, StoreError::of_leader(error)),
            }
            self.unconfirmed.pop_front();
        }

        if !self.unconfirmed.is_empty() {
            for (follower, check) in replica.take_leadership_checks(round.now) {
                let body = Body::Confirm(check.leader_epoch, check.number);
                round.send(Peer::Follower(follower), body, false);
            }
        }
    }

    pub(crate) fn serve(&mut self, replica: &mut Replica, round: &mut Round) {
        let mut read_bytes = 0;
        for read in std::mem::take(&mut self.ready) {
            let is_fresh = match read.freshness {
                Freshness::After(token) => has_committed(replica, token, round.partition),
                Freshness::Latest | Freshness::Any => Ok(true),
            };
            let needs_disk = read.from < replica.high_watermark();

            match is_fresh {
                Err(error) => round.fail(read.caller, error),
                Ok(false) if round.keep_waiting(read.caller) => self.ready.push(read),
                Ok(false) => {}
                Ok(true) if needs_disk && (read_bytes >= MAX_READ_BYTES || !round.is_in_job()) => {
                    round.request_job();
                    self.ready.push(read);
                }
                Ok(true) => {
                    let entries = read_entries(replica, round.partition, read);
                    let data = entries.iter().flatten().map(|entry| entry.data.len());
                    read_bytes += data.sum::<usize>().max(4096);

                    let awaits_mending = entries == Err(StoreError::Unavailable)
                        && replica.log().is_damaged()
                        && !replica.is_offline();
                    if !awaits_mending {
                        round.respond(read.caller, entries.map(StoreResponse::Entries));
                    } else if round.keep_waiting(read.caller) {
                        self.ready.push(read);
                    }
                }
            }
        }
    }
}

/// Whether the replica knows that the token's write is committed.
fn has_committed(replica: &Replica, token: Token, id: PartitionId) -> Result<bool, StoreError> {
    if token.partition != id {
        return Err(StoreError::UnknownToken);
    }
    let log = replica.log();
    let high_watermark = replica.high_watermark();
    if log.epoch_at(token.offset) == Some(token.epoch) {
        return Ok(token.offset < high_watermark);
    }

    // A log with commits of a later epoch will never have the write. Any other log may only be
    // behind.
    let has_gone_on = log.epoch_at(high_watermark - 1) > Some(token.epoch);
    if has_gone_on { Err(StoreError::UnknownToken) } else { Ok(false) }
}

fn read_entries(
    replica: &mut Replica,
    partition: PartitionId,
    read: PendingRead,
) -> Result<Vec<Entry>, StoreError> {
    let max_bytes = read.max_bytes.min(MAX_READ_BYTES);
    let mut from = read.from.max(Offset::ZERO);
    let start = replica.log().start().offset;
    if from < start {
        return Err(StoreError::Expired { start });
    }

    // An empty result must mean that nothing follows, so the empty entries are skipped.
    loop {
        let read = replica.read_to_high_watermark(from, max_bytes);
        let read = read.map_err(|_| StoreError::Unavailable)?;
        assert!(read.first().is_none_or(|first| first.offset == from), "a read skips an entry");

        let mut entries = Vec::new();
        for entry in read.iter().filter(|entry| !entry.data.is_empty()) {
            // The copy keeps a small entry from holding the whole buffer of the read.
            let data = user_data(&entry.data).ok_or(StoreError::Unavailable)?;
            let token = Token { partition, offset: entry.offset, epoch: entry.epoch };
            entries.push(Entry { offset: entry.offset, token, data: Bytes::copy_from_slice(data) });
        }
        match read.last() {
            Some(last) if entries.is_empty() => from = last.end,
            _ => return Ok(entries),
        }
    }
}
