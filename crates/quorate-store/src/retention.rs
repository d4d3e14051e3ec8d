//! Removes the entries of one replica that its topic's retention no longer keeps.
//!
//! Each replica decides for itself, and removes whole segments of committed entries.
//!
//! 1. **A segment is small compared with the retention,** in bytes and in time. So an entry leaves
//!    soon after it is due.
//! 2. **After a change of the retention, a small log is written again in such segments.** Otherwise
//!    its only segment would stay until its newest entry is due.
//! 3. **Only a time that other clocks confirm expires an entry.** The leaders stamp the entries
//!    with their [agreed clocks](quorate_broker::__private::store::AgreedClock).
//! 4. **An entry with a stamp in the future is at least as old as the moment at which the replica
//!    notices that,** and as any later entry. Otherwise a clock that was a year ahead would keep
//!    the log for a year.
//! 5. **The bytes that a log has cut or quarantined expire too,** as if they were written then.
//! 6. **A log with a state is trimmed as far as the state allows,** and a retention only keeps
//!    more.
//! 7. **Nothing leaves by settings that [may be outdated](StoreLink::may_trim).**

use std::io;
use std::time::Duration;

use quorate_broker::__private::store::{ReplicaAccess, StoreLink};
use quorate_broker::replicas::{LogPosition, PartitionReplica, ReplicaLog};
use quorate_metadata::__private::store_settings::StoreSettings;
use quorate_metadata::__private::watermarks::LogTrust;
use quorate_metadata::ConfigValues;
use quorate_types::{Backoff, ErrorCode, MonoTime, Offset, WallTime};

use crate::log::{Proof, SegmentLimits, SegmentLog};
use crate::round::Round;

/// Rule 1: the segments in a retention, and the least size and span of one.
const SEGMENTS_BY_SIZE: u64 = 4;
const MIN_SEGMENT_BYTES: u64 = 4096;
const SEGMENTS_BY_TIME: u32 = 32;
const MIN_SEGMENT_SPAN: Duration = Duration::from_secs(5);

/// Rule 6. A checkpoint may be a day old, so smaller segments would only be many.
const SEGMENT_BYTES_WITH_STATE: u64 = 1 << 20;
const SEGMENT_SPAN_WITH_STATE: Duration = Duration::from_hours(6);

/// A stamp can be early by the delay of a heartbeat.
const CLOCK_MARGIN: Duration = Duration::from_secs(1);

/// The writes of the partition wait while a job reads the times of so many segments.
const MAX_SEGMENTS_PER_JOB: usize = 16;

const RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(16);
const MAX_CHECK_INTERVAL: Duration = Duration::from_hours(1);

/// An operator can dismiss a loss or a quarantined checkpoint at any time, by deleting its file.
const LOSS_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// How long a log without a retention keeps the bytes that it has cut.
const MAX_KEPT_AGE: Duration = Duration::from_hours(7 * 24);

type Replica = PartitionReplica<SegmentLog>;

#[derive(Debug)]
pub(crate) struct Retention {
    settings: StoreSettings,
    has_state: bool,
    /// Rule 2.
    may_need_rewrite: bool,
    /// When the first segment may be due by its time.
    next_expiry: MonoTime,
    /// The pause after a trim that has failed, for example for a lack of room.
    backoff: Option<Backoff>,
    /// Rule 4: the log has had this position at this time.
    noticed: Option<(LogPosition, MonoTime)>,
    last_cut: Option<Cut>,
    next_loss_check: MonoTime,
}

/// Rule 5: the kept bytes are older than a time, and than the entries from an offset on.
#[derive(Debug, Clone, Copy)]
struct Cut {
    number: u64,
    noticed_at: MonoTime,
    before: Offset,
}

impl Retention {
    /// Keeps everything until it is configured.
    pub(crate) fn unknown() -> Retention {
        Retention::new(StoreSettings::of_topic(&ConfigValues::default()), false)
    }

    fn new(settings: StoreSettings, has_state: bool) -> Retention {
        Retention {
            settings,
            has_state,
            may_need_rewrite: settings.retention_bytes.is_some()
                || settings.retention_time.is_some(),
            next_expiry: MonoTime::ZERO,
            backoff: None,
            noticed: None,
            last_cut: None,
            next_loss_check: MonoTime::ZERO,
        }
    }

    pub(crate) fn configure(&mut self, settings: StoreSettings, has_state: bool) {
        if (self.settings, self.has_state) != (settings, has_state) {
            *self = Retention::new(settings, has_state);
        }
    }

    pub(crate) fn segment_limits(&self) -> SegmentLimits {
        let StoreSettings { retention_bytes, retention_time, .. } = self.settings;
        let bytes = retention_bytes.map_or(u64::MAX, |bytes| bytes / SEGMENTS_BY_SIZE);
        let span = retention_time.map(|time| (time / SEGMENTS_BY_TIME).max(MIN_SEGMENT_SPAN));
        if self.has_state {
            let span = span.max(Some(SEGMENT_SPAN_WITH_STATE));
            return SegmentLimits { bytes: bytes.max(SEGMENT_BYTES_WITH_STATE), span };
        }
        SegmentLimits { bytes: bytes.max(MIN_SEGMENT_BYTES), span }
    }

    /// Rule 3. What was written before this time is due.
    fn cutoff(&self, round: &Round) -> Option<WallTime> {
        let age = self.settings.retention_time?.saturating_add(CLOCK_MARGIN).as_millis();
        Some(WallTime(round.confirmed?.0.saturating_sub(age.try_into().unwrap_or(i64::MAX))))
    }

    /// Trims the log up to `limit` at most, or asks for the job or the timer that it needs.
    pub(crate) fn apply(&mut self, replica: &mut Replica, limit: Offset, round: &mut Round) {
        let (log, limit) = (replica.log(), limit.min(replica.high_watermark()));
        let keeps_nothing = self.has_state
            && self.settings.retention_time.is_none()
            && !self.settings.keeps_old_entries;
        let kept_bytes = self.settings.retention_bytes.or(keeps_nothing.then_some(0));
        let by_size = kept_bytes.and_then(|bytes| log.start_for_size(bytes, limit));
        let has_entries = log.start().offset < log.end();
        self.may_need_rewrite &= has_entries;

        let has_times = self.settings.retention_time.is_some() && has_entries;
        let lacks_clock = has_times && round.confirmed.is_none();
        if lacks_clock {
            round.wake_at(round.now + RETRY_DELAY);
        }
        let can_expire =
            has_times && !lacks_clock && log.segments.end_after(log.start().offset) <= limit;
        let is_expiring = can_expire && self.next_expiry <= round.now;

        // The high watermark of a replica that has just begun its role can be far too low.
        let is_rewriting = self.may_need_rewrite && !lacks_clock && log.start().offset < limit;

        if by_size.is_some() || is_expiring || is_rewriting || self.backoff.is_some() {
            let Some(proof) = prove_due(replica, round) else {
                return;
            };
            if let Some(at) =
                self.backoff.as_ref().map(Backoff::retry_at).filter(|at| round.now < *at)
            {
                return round.wake_at(at);
            }
            if !round.is_in_job() {
                return round.request_job();
            }
            if self.trim(replica, (limit, proof), by_size, is_rewriting, round).is_err() {
                let backoff =
                    self.backoff.get_or_insert(Backoff::new(RETRY_DELAY, MAX_RETRY_DELAY));
                backoff.on_failure(round.now);
                return round.wake_at(backoff.retry_at());
            }
            self.backoff = None;
        }
        if can_expire {
            round.wake_at(self.next_expiry);
        }
    }

    fn trim(
        &mut self,
        replica: &mut Replica,
        (limit, proof): (Offset, Proof),
        by_size: Option<Offset>,
        is_rewriting: bool,
        round: &Round,
    ) -> Result<(), ErrorCode> {
        // A trim that has failed may have excluded segments, and left their files.
        if self.backoff.is_some() {
            replica.call_log(|log| log.delete_excluded_segments(proof))?;
        }

        let by_time = replica.call_log(|log| self.start_for_time(log, limit, round));
        if let Some(start) = by_size.max(by_time.unwrap_or_default()) {
            assert!(start <= limit, "an uncommitted or unsaved entry would expire");
            proof.trim(replica, start)?;
        }
        by_time?;

        if is_rewriting {
            let (bytes, cutoff) = (self.settings.retention_bytes, self.cutoff(round));
            if let Some(plan) = replica.call_log(|log| log.plan_rewrite(bytes, cutoff, limit))? {
                proof.trim(replica, plan.start())?;
                replica.call_log(|log| log.rewrite(plan, proof))?;
                self.next_expiry = round.now;
            }
            self.may_need_rewrite = false;
        }
        Ok(())
    }

    /// The end of the segments up to `limit` whose entries are all due, if there are any.
    fn start_for_time(
        &mut self,
        log: &SegmentLog,
        limit: Offset,
        round: &Round,
    ) -> io::Result<Option<Offset>> {
        let Some((cutoff, span)) = self.cutoff(round).zip(self.segment_limits().span) else {
            return Ok(None);
        };
        self.noticed.take_if(|(position, _)| !log.history().epochs.contains(*position));
        self.next_expiry = round.now;

        let mut start = None;
        for segment in log.segment_times(limit).take(MAX_SEGMENTS_PER_JOB) {
            let (end, mut time) = segment?;
            self.noticed.take_if(|(position, _)| position.offset < end);
            if time > round.wall {
                self.noticed.get_or_insert((log.history().end(), round.now));

                // A restart forgets that moment.
                let mut segments = log.segment_times(limit).map_while(Result::ok);
                let later = segments.find(|(later, stamp)| *later > end && *stamp <= round.wall);
                time = later.map_or(time, |(_, stamp)| stamp);
            }
            if let Some((_, noticed_at)) = self.noticed {
                let age_ms = round.now.since(noticed_at).as_millis() as i64;
                time = time.min(WallTime(round.wall.0.saturating_sub(age_ms)));
            }

            // The agreed clock can still jump forward.
            if time > cutoff {
                let wait = Duration::from_millis(time.0.abs_diff(cutoff.0));
                self.next_expiry = round.now + wait.min(span).min(MAX_CHECK_INTERVAL);
                break;
            }
            start = Some(end);
        }
        Ok(start)
    }

    /// Deletes the [kept files](crate::log) that are needless, and applies rule 5.
    pub(crate) fn expire_kept_files(&mut self, replica: &mut Replica, round: &mut Round) {
        let has_clock = round.confirmed.is_some();
        if !replica.log_mut().update_age_of_kept_files(has_clock.then_some(round.wall)) {
            self.last_cut = None;
            return;
        }

        let interval = self.settings.retention_time.map(|_| match has_clock {
            true => self.segment_limits().span.unwrap_or_default(),
            false => RETRY_DELAY,
        });
        round.wake_at(round.now + interval.unwrap_or(Duration::MAX).min(MAX_CHECK_INTERVAL));

        let log = replica.log();
        self.last_cut.take_if(|cut| cut.number != log.cut_count());
        let new = Cut { number: log.cut_count(), noticed_at: round.now, before: log.end() };
        let cut = self.last_cut.get_or_insert(new);
        if log.trust() != LogTrust::Intact {
            cut.before = log.end();
        }

        // Kafka's controllers confirm no time, and the age then begins anew with each process.
        let stored_age = round
            .confirmed
            .zip(log.watermark.get().kept_since)
            .map(|(now, since)| now.0.saturating_sub(since.0));
        let is_old = round.now.since(cut.noticed_at) >= MAX_KEPT_AGE
            || stored_age >= Some(MAX_KEPT_AGE.as_millis() as i64);
        let have_expired = (self.settings.retention_bytes.is_some()
            && cut.before < log.start().offset)
            || log
                .watermark
                .get()
                .kept_since
                .is_some_and(|since| Some(since) <= self.cutoff(round));
        let due = have_expired.then(|| prove_due(replica, round)).flatten();
        self.report_loss(replica, is_old, round);

        let Some(proof) = due.or(Proof::needless(replica.log(), is_old)) else {
            return;
        };
        if !round.is_in_job() {
            return round.request_job();
        }
        let _ = replica.call_log(|log| {
            log.files.delete_kept(proof)?;
            due.map_or(Ok(()), |due| log.files.delete_strays(".stray", due))?;
            log.measure_other_files()
        });
    }

    fn report_loss(&mut self, replica: &mut Replica, is_old: bool, round: &mut Round) {
        if !replica.log().files.has_losses() && !replica.log().files.has_quarantined_checkpoint() {
            return;
        }
        if self.next_loss_check <= round.now {
            if !round.is_in_job() {
                return round.request_job();
            }
            self.next_loss_check = round.now + LOSS_CHECK_INTERVAL;
            let _ = replica.call_log(|log| log.forget_settled_losses(is_old));
            StoreLink(replica.directory())
                .report_loss(round.partition, replica.log().lost_entries());
        }
        round.wake_at(self.next_loss_check);
    }
}

/// Rule 7. A refusal sets the timer for the next attempt.
fn prove_due(replica: &Replica, round: &mut Round) -> Option<Proof> {
    let proof = Proof::due(replica.directory(), round.now);
    if proof.is_none() {
        round.wake_at(round.now + RETRY_DELAY);
    }
    proof
}
