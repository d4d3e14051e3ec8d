//! All shards of a worker. This module turns metadata changes into calls to the owner, and the
//! results of those calls into reports to the controller.
//!
//! A report is sent with the next heartbeat, and again until a response acknowledges it.

mod leave;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::task::Waker;
use std::time::Duration;

use quorate_metadata::{Delta, ImageSection, MetadataImage, Partition, PartitionId};
use quorate_protocol::extensions::{Extension, LeaseRenewal, ShardReport, ShardReports};
use quorate_protocol::messages::{BrokerHeartbeatRequest, Response};
use quorate_types::{BrokerEpoch, LeaderEpoch, MonoTime, NodeId, Offset, TopicId};

use super::concurrency_limit::ConcurrencyLimit;
use super::lease::Lease;
use super::loads::MeasuredLoads;
use super::local_shard::{Duty, Lane, LocalShard, Outcome, RunningCall, Step};
use super::{CloseReason, LeaseClock, ShardCall, ShardCallResult, ShardInfo, WorkerConfig};
use crate::outbound_requests::RequestNumber;
use leave::{Leave, LeaveStage};

/// The calls of one lane.
#[derive(Debug, Default)]
struct CallQueue {
    /// A shard can be queued twice, or no longer need a call.
    waiting: VecDeque<PartitionId>,
    running_count: usize,
}

/// The heartbeat that waits for its response.
#[derive(Debug, Clone, Copy)]
struct SentHeartbeat {
    id: RequestNumber,
    /// Measured with the lease's clock.
    sent_at: MonoTime,
    /// The number of reports that the heartbeat carries, from the front of the queue.
    report_count: usize,
    had_lease: bool,
}

/// The shards of a worker. See the [module](self).
pub(crate) struct LocalShards {
    worker: NodeId,
    config: WorkerConfig,
    epoch: Option<BrokerEpoch>,
    image: MetadataImage,
    image_end: Offset,
    lease: Lease,
    /// Whether the lease has expired while its last renewal was on the way.
    was_renewed_late: bool,
    /// This flag never becomes false again, because a new active controller does not know past
    /// trials.
    has_passed_trial: bool,
    /// Whether this worker is still receiving records of the metadata log.
    pub(crate) is_catching_up: bool,
    shards: BTreeMap<PartitionId, LocalShard>,
    prepares: CallQueue,
    retries: CallQueue,
    other_calls: CallQueue,
    prepare_limit: ConcurrencyLimit,
    /// The current limit applies to `retries` and to `other_calls` separately. The maximum applies
    /// to both queues together.
    call_limit: ConcurrencyLimit,
    /// The shards whose `open` is deferred until the lease is valid, because they may have moved to
    /// another worker long ago.
    waiting_for_lease: Vec<PartitionId>,
    deadlines: BTreeSet<(MonoTime, PartitionId)>,
    reports: VecDeque<ShardReport>,
    has_new_reports: bool,
    loads: MeasuredLoads,
    heartbeat: Option<SentHeartbeat>,
    leave: Option<Leave>,
    is_stopped: bool,
    warnings: Vec<String>,
}

impl LocalShards {
    pub(crate) fn new(worker: NodeId, config: WorkerConfig, clock: LeaseClock) -> LocalShards {
        LocalShards {
            worker,
            lease: Lease::new(clock, config.has_lease),
            prepare_limit: ConcurrencyLimit::new(config.max_concurrent_calls),
            call_limit: ConcurrencyLimit::new(config.max_concurrent_calls),
            config,
            epoch: None,
            was_renewed_late: false,
            has_passed_trial: false,
            is_catching_up: false,
            image: MetadataImage::default(),
            image_end: Offset::ZERO,
            shards: BTreeMap::new(),
            prepares: CallQueue::default(),
            retries: CallQueue::default(),
            other_calls: CallQueue::default(),
            waiting_for_lease: Vec::new(),
            deadlines: BTreeSet::new(),
            reports: VecDeque::new(),
            has_new_reports: false,
            loads: MeasuredLoads::default(),
            heartbeat: None,
            leave: None,
            is_stopped: false,
            warnings: Vec::new(),
        }
    }

    pub(crate) fn set_waker(&self, waker: Waker) {
        self.lease.set_waker(waker);
    }

    pub(crate) fn lease_expires_at(&self) -> Option<MonoTime> {
        self.lease.expires_at()
    }

    pub(crate) fn has_passed_trial(&self) -> bool {
        self.has_passed_trial
    }

    /// The end offset of the image, and the broker epoch that the image records for this worker's
    /// id.
    pub(crate) fn applied(&self) -> (Offset, Option<BrokerEpoch>) {
        (self.image_end, self.image.broker(self.worker).map(|broker| broker.epoch))
    }

    /// The length of the session, if the image has the registration of this process. An older image
    /// describes an earlier process with this id, whose grants do not belong to this process.
    pub(crate) fn session_timeout(&self) -> Option<Duration> {
        let own =
            self.image.broker(self.worker).filter(|broker| Some(broker.epoch) == self.epoch)?;
        Some(own.worker.as_ref()?.session_timeout)
    }

    pub(crate) fn on_registered(&mut self, epoch: BrokerEpoch) {
        if self.epoch.replace(epoch) != Some(epoch) {
            self.lease.reset();
            self.heartbeat = None;
            self.update_all_shards();
        }
    }

    /// Applies a change of the metadata. The new image contains all records before `end`.
    pub(crate) fn apply_delta(&mut self, delta: &Delta, end: Offset) {
        let was_registered = self.session_timeout().is_some();
        self.image = delta.after().clone();
        self.image_end = end;

        let newly_deleted = |topic: &TopicId| !delta.before().is_being_deleted(*topic);
        let mut resized: BTreeSet<_> =
            self.image.topics_being_deleted().filter(newly_deleted).collect();

        if was_registered != self.session_timeout().is_some() {
            self.update_all_shards();
        } else if was_registered && delta.has_changed(ImageSection::Topics) {
            for change in delta.shards() {
                if change.is_created() {
                    resized.insert(change.key.topic);
                }

                let is_here = |shard: &&Partition| shard.has_replica(self.worker);
                let after = change.after.as_ref().filter(is_here);
                if after.or(change.before.as_ref().filter(is_here)).is_some() {
                    self.update_shard(change.key, after);
                }
            }
        }

        resized.into_iter().for_each(|topic| self.update_shard_count(topic));

        // Renewals come last, after the grants that this image revokes have ended.
        self.apply_renewals();
    }

    /// Adds the oldest queued reports to a heartbeat that is sent now.
    pub(crate) fn add_to_heartbeat(
        &mut self,
        id: RequestNumber,
        request: &mut BrokerHeartbeatRequest,
    ) {
        let reports: Vec<_> =
            self.reports.iter().take(ShardReports::MAX_REPORTS).cloned().collect();
        let had_lease = self.lease.is_valid();
        self.heartbeat = Some(SentHeartbeat {
            id,
            sent_at: self.lease.now(),
            report_count: reports.len(),
            had_lease,
        });
        self.has_new_reports = false;

        // On a slow link, the lease can be valid at each heartbeat and expire before each response.
        let lacks_lease = !had_lease || self.was_renewed_late;
        let skips_trials = self.has_reached(LeaveStage::SkippingTrials);
        let awaits_trial = !self.has_passed_trial;
        ShardReports {
            reports,
            lacks_lease,
            skips_trials,
            awaits_trial,
            is_catching_up: self.is_catching_up,
            ..Default::default()
        }
        .add_to(&mut request.unknown_tags);
        self.loads.add_to_heartbeat(request);
    }

    pub(crate) fn set_loads(&mut self, loads: BTreeMap<PartitionId, u64>) {
        self.loads.add_measurement(loads);
    }

    /// Handles the response to a request of the lifecycle.
    pub(crate) fn on_response(&mut self, id: RequestNumber, response: &Response) {
        let Response::BrokerHeartbeat(response) = response else {
            return;
        };
        let Some(sent) = self.heartbeat.take_if(|sent| sent.id == id) else {
            return;
        };
        if !response.error_code.is_none() {
            return;
        }

        for report in self.reports.drain(..sent.report_count).collect::<Vec<_>>() {
            self.on_acknowledged(&report);
        }
        self.has_new_reports = !self.reports.is_empty();

        if let Some(renewal) = LeaseRenewal::find_in(&response.unknown_tags) {
            self.has_passed_trial |= renewal.has_passed_trial;
            self.was_renewed_late = sent.had_lease && !self.lease.is_valid();
            self.lease.add_renewal(sent.sent_at, Offset(renewal.log_end));
            self.apply_renewals();
        }
    }

    /// Whether a heartbeat should be sent at once. Returns true only once after new reports were
    /// queued.
    pub(crate) fn take_new_reports(&mut self) -> bool {
        std::mem::take(&mut self.has_new_reports)
    }

    pub(crate) fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }

    /// The next call that the limits allow.
    pub(crate) fn poll_call(&mut self, now: MonoTime) -> Option<ShardCall> {
        if self.has_leave_expired() {
            return None;
        }

        loop {
            let lane = self.next_lane()?;
            let id = self.queue_of(lane).waiting.pop_front()?;
            match self.shards.get(&id).and_then(LocalShard::next_step) {
                // The step belongs to another lane, where the shard is queued too.
                Some(step) if (lane == Lane::Prepare) != matches!(step, Step::Prepare(_)) => {}
                Some(Step::Open(_)) if !self.lease.is_valid() => self.waiting_for_lease.push(id),
                Some(Step::Open(epoch)) if self.needs_announcement(id, epoch) => {
                    self.report(id, Some((ShardReport::OPENING, epoch.0, String::new())));
                }
                Some(step) => return self.start_call(now, id, step, lane),
                None => {}
            }
        }
    }

    pub(crate) fn on_call_done(&mut self, ShardCallResult { shard: id, result }: ShardCallResult) {
        // The grant may have been released just before, and the report needs the reason.
        self.handle_releases();
        let Some(call) = self.shards.get_mut(&id).and_then(|shard| shard.call.take()) else {
            return;
        };

        self.deadlines.remove(&(call.deadline, id));
        if !call.has_timed_out {
            self.queue_of(call.lane).running_count -= 1;
        }
        if result.is_ok() {
            let now = self.lease.now();
            let timeout = self.timeout_of(call.step);
            self.limit_of(call.lane).on_success(now, call.started_at, timeout);
        }

        let result =
            result.map_err(|error| format!("{} has failed: {error}", method_name(call.step)));
        if let (Err(reason), Step::Discard | Step::Close(CloseReason::Lost)) = (&result, call.step)
        {
            self.warn(id, reason);
        }
        if let (Err(reason), false) = (&result, call.has_timed_out) {
            self.record_failed_step(id, call.step, reason);
        }

        let outcome =
            self.shards.get_mut(&id).and_then(|shard| shard.on_returned(call.step, result));
        self.report(id, outcome);
        self.schedule(id);
    }

    /// Handles released grants, calls that take too long, and the leave timeout.
    pub(crate) fn tick(&mut self, now: MonoTime) {
        self.handle_releases();
        self.tick_leave(now);

        while let Some(&(deadline, id)) = self.deadlines.first()
            && deadline <= now
        {
            self.deadlines.pop_first();
            self.on_timeout(now, id);
        }
    }

    /// The latest time for the next [`tick`](Self::tick).
    pub(crate) fn deadline(&self) -> Option<MonoTime> {
        // `poll_call` can queue a report after the last tick.
        if self.lease.has_releases() || self.has_new_reports {
            return Some(MonoTime::ZERO);
        }
        let of_calls = self.deadlines.first().map(|(deadline, _)| *deadline);
        of_calls.into_iter().chain(self.leave_deadline()).min()
    }

    /// Closes all shards without waiting for the controller.
    pub(crate) fn stop(&mut self) {
        self.is_stopped = true;
        for id in self.shards.keys().copied().collect::<Vec<_>>() {
            self.shards.entry(id).and_modify(LocalShard::stop);
            self.schedule(id);
        }
    }

    /// Whether the owner has closed all shards, or has taken too long to close them.
    pub(crate) fn is_closed(&self) -> bool {
        // Check the counters before scanning the shards, because this method runs after each call.
        self.running_count(Lane::Prepare) + self.running_count(Lane::Regular) == 0
            && self.shards.values().all(LocalShard::is_closed)
    }

    fn update_all_shards(&mut self) {
        let image = self.image.clone();
        let mut shards: BTreeMap<_, _> = self.shards.keys().map(|id| (*id, None)).collect();
        if self.session_timeout().is_some() {
            shards.extend(
                image.topics().replicas_on(self.worker).map(|(id, shard)| (id, Some(shard))),
            );
        }

        for (id, shard) in shards {
            self.update_shard(id, shard.as_ref());
        }
    }

    /// `shard` is `None` if the metadata does not name this worker for it.
    fn update_shard(&mut self, id: PartitionId, shard: Option<&Partition>) {
        let close_reason = |target: Option<NodeId>| {
            // Only the deletion mark in the log counts. A topic that is absent may have been lost
            // in a disaster recovery.
            if self.image.is_being_deleted(id.topic) {
                return CloseReason::Deleted;
            }
            let is_leaving =
                self.image.broker(self.worker).is_some_and(|worker| worker.in_controlled_shutdown);
            if is_leaving && target.is_none() {
                CloseReason::WorkerStops
            } else {
                CloseReason::Moved
            }
        };
        let duty = shard.map_or(Duty::None, |shard| Duty::of(shard, self.worker, close_reason));

        if duty != Duty::None
            && let Some(topic) = self.image.topics().by_id(id.topic)
        {
            self.shards.entry(id).or_insert_with(|| LocalShard::new(topic.name().clone()));
        }
        if let Some(local) = self.shards.get_mut(&id) {
            local.set_duty(duty);
            if self.is_stopped {
                local.stop();
            }
        }
        self.schedule(id);
    }

    /// Tells the request path the number of shards, which can change while the shards are open.
    fn update_shard_count(&self, topic: TopicId) {
        let count = served_shard_count(&self.image, topic);
        let shards = self.shards.range(PartitionId::new(topic, 0)..);
        for (_, shard) in shards.take_while(|(id, _)| id.topic == topic) {
            shard.set_shard_count(count);
        }
    }

    fn apply_renewals(&mut self) {
        let Some(session_timeout) = self.session_timeout() else {
            return;
        };

        self.lease.apply_renewals(self.image_end, session_timeout);
        if !self.waiting_for_lease.is_empty() && self.lease.is_valid() {
            for id in std::mem::take(&mut self.waiting_for_lease) {
                self.schedule(id);
            }
        }
    }

    fn handle_releases(&mut self) {
        for release in self.lease.take_releases() {
            if let Some(shard) = self.shards.get_mut(&release.shard) {
                let reason = format!("it was released: {}", release.reason);
                let outcome = shard.on_released(release.epoch, reason);
                self.report(release.shard, outcome);
                self.schedule(release.shard);
            }
        }
    }

    /// Queues the next call of a shard that has changed, or forgets the shard.
    fn schedule(&mut self, id: PartitionId) {
        let declined = self.shards.get_mut(&id).and_then(LocalShard::decline_open);
        self.report(id, declined);

        let Some(shard) = self.shards.get(&id) else {
            return;
        };

        if shard.is_unused() {
            self.shards.remove(&id);
        } else if let Some(step) = shard.next_step() {
            let lane = match step {
                Step::Prepare(_) => Lane::Prepare,
                Step::Open(_) if self.image.shard_failure(id).is_some() => Lane::Retry,
                _ => Lane::Regular,
            };
            self.queue_of(lane).waiting.push_back(id);
        }
    }

    fn start_call(
        &mut self,
        now: MonoTime,
        id: PartitionId,
        step: Step,
        lane: Lane,
    ) -> Option<ShardCall> {
        let deadline = now + self.timeout_of(step);
        self.deadlines.insert((deadline, id));
        self.queue_of(lane).running_count += 1;

        let shard = self.shards.get_mut(&id)?;
        let started_at = self.lease.now();
        let new_grant =
            |epoch| self.lease.new_grant(id, epoch, served_shard_count(&self.image, id.topic));
        let (method, cancellation) = shard.start_step(step, lane, started_at, deadline, new_grant);
        let shard = ShardInfo { id, topic: shard.topic.clone(), image: self.image.clone() };
        Some(ShardCall { shard, method, cancellation })
    }

    /// A call that blocks its thread cannot be dropped. The call therefore receives a new deadline,
    /// at which any later duty of the shard fails too.
    fn on_timeout(&mut self, now: MonoTime, id: PartitionId) {
        let Some(call) = self.shards.get_mut(&id).and_then(|shard| shard.call.as_mut()) else {
            return;
        };
        call.deadline = now + self.config.call_timeout.max(Duration::from_millis(1));
        self.deadlines.insert((call.deadline, id));

        let RunningCall { step, lane, started_at, .. } = *call;
        if !std::mem::replace(&mut call.has_timed_out, true) {
            self.record_failed_step(id, step, "close has timed out");

            let timed_out_at = self.lease.now();
            let running_count = self.running_count(lane);
            let fruitless_rounds =
                self.limit_of(lane).on_timeout(timed_out_at, started_at, running_count);
            self.queue_of(lane).running_count -= 1;

            if lane != Lane::Prepare && fruitless_rounds > 0 {
                self.give_up_waiting_calls(fruitless_rounds);
            }
        }

        let reason =
            format!("{} has not returned within {:?}", method_name(step), self.timeout_of(step));
        let outcome = self.shards.get_mut(&id).and_then(|shard| shard.on_timeout(reason));
        self.report(id, outcome);
    }

    /// Fails the calls that have not started. If the storage hangs, each call would wait for the
    /// timeouts of all earlier calls, while another worker could serve its shard. A close gets a
    /// second chance with fewer calls at a time, because it flushes.
    fn give_up_waiting_calls(&mut self, fruitless_rounds: u32) {
        let waiting = self.other_calls.waiting.iter().chain(&self.retries.waiting);
        for id in waiting.copied().collect::<Vec<_>>() {
            let Some(shard) = self.shards.get_mut(&id) else {
                continue;
            };
            let step = match shard.next_step() {
                Some(step @ Step::Open(_)) => step,
                Some(step @ Step::Close(_)) if fruitless_rounds > 1 => step,
                _ => continue,
            };

            let reason = format!(
                "{} was not started, because earlier calls have timed out",
                method_name(step)
            );
            let outcome = shard.on_timeout(reason);
            self.record_failed_step(id, step, "close was not started");
            self.report(id, outcome);
        }
    }

    fn report(&mut self, id: PartitionId, outcome: Option<Outcome>) {
        let Some((kind, epoch, reason)) = outcome else {
            return;
        };
        if !reason.is_empty() {
            self.warn(id, &reason);
        }

        self.reports.push_back(ShardReport {
            topic_id: id.topic.0,
            index: id.index,
            kind,
            epoch,
            reason: ShardReport::shorten_reason(&reason).to_owned(),
            ..Default::default()
        });
        self.has_new_reports = true;
    }

    fn warn(&mut self, id: PartitionId, reason: &str) {
        if let Some(shard) = self.shards.get(&id) {
            self.warnings.push(format!("shard {}-{}: {reason}", shard.topic, id.index));
        }
    }

    /// The lane that has a waiting call, and room for it.
    fn next_lane(&self) -> Option<Lane> {
        // A worker that falls behind with opening prepares no further shards, so that their owners
        // keep serving.
        if self.other_calls.waiting.is_empty() && self.retries.waiting.is_empty() {
            let has_room = self.prepares.running_count < self.prepare_limit.current();
            return has_room.then_some(Lane::Prepare);
        }
        if self.running_count(Lane::Regular) >= self.call_limit.max()
            && !self.has_reached(LeaveStage::ClosingWithoutLimit)
        {
            return None;
        }

        // A worker that stops has no time to raise a lowered limit again.
        let is_due = |queue: &CallQueue| {
            !queue.waiting.is_empty()
                && (self.is_stopped || queue.running_count < self.call_limit.current())
        };
        if is_due(&self.other_calls) {
            return Some(Lane::Regular);
        }
        is_due(&self.retries).then_some(Lane::Retry)
    }

    /// Whether the controller must learn of an `open` in advance. If the shard kills this worker at
    /// once, nothing else tells the controller that the shard has ever arrived here.
    fn needs_announcement(&self, id: PartitionId, epoch: LeaderEpoch) -> bool {
        self.image.shard_failure(id).is_some_and(|failure| failure.has_crashes())
            && self.shards.get(&id).is_some_and(|shard| shard.announced != Some(epoch))
    }

    fn on_acknowledged(&mut self, report: &ShardReport) {
        let id = PartitionId::new(TopicId(report.topic_id), report.index);
        if report.kind == ShardReport::OPENING
            && let Some(shard) = self.shards.get_mut(&id)
        {
            shard.announced = Some(LeaderEpoch(report.epoch));
            self.schedule(id);
        }
    }

    fn queue_of(&mut self, lane: Lane) -> &mut CallQueue {
        match lane {
            Lane::Regular => &mut self.other_calls,
            Lane::Retry => &mut self.retries,
            Lane::Prepare => &mut self.prepares,
        }
    }

    fn limit_of(&mut self, lane: Lane) -> &mut ConcurrencyLimit {
        match lane {
            Lane::Regular | Lane::Retry => &mut self.call_limit,
            Lane::Prepare => &mut self.prepare_limit,
        }
    }

    /// The running calls that share the limit of this lane.
    fn running_count(&self, lane: Lane) -> usize {
        match lane {
            Lane::Regular | Lane::Retry => {
                self.other_calls.running_count + self.retries.running_count
            }
            Lane::Prepare => self.prepares.running_count,
        }
    }

    fn timeout_of(&self, step: Step) -> Duration {
        match step {
            Step::Prepare(_) => self.config.prepare_timeout,
            _ => self.config.call_timeout,
        }
    }
}

/// Nobody follows the log any more, so no grant may stay valid, and no call may go on.
impl Drop for LocalShards {
    fn drop(&mut self) {
        self.shards.values().for_each(LocalShard::abandon);
    }
}

impl fmt::Debug for LocalShards {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalShards").field("shards", &self.shards).finish_non_exhaustive()
    }
}

/// The number of a topic's shards, or 0 if the topic is being deleted. The 0 rejects requests,
/// because a write would be acknowledged and then deleted.
fn served_shard_count(image: &MetadataImage, topic: TopicId) -> i32 {
    let topic = image.topics().by_id(topic).filter(|_| !image.is_being_deleted(topic));
    topic.map_or(0, |topic| topic.partition_count().try_into().unwrap_or(i32::MAX))
}

fn method_name(step: Step) -> &'static str {
    match step {
        Step::Prepare(_) => "prepare",
        Step::Discard => "discard",
        Step::Open(_) => "open",
        Step::Close(_) => "close",
    }
}
