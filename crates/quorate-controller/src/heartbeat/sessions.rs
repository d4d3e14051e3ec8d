//! The liveness of brokers, as the active controller sees it: the last heartbeat, the last applied
//! offset and the start of a controlled shutdown.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use quorate_metadata::__private::store_nodes::{HEARTBEAT_INTERVAL, kind_of, peers_of};
use quorate_metadata::{BrokerRegistration, MetadataImage};
use quorate_protocol::messages::BrokerHeartbeatRequest;
use quorate_types::{BrokerEpoch, MonoTime, NodeId, Offset};

use super::broker_control_state::{
    BrokerControlState, HeartbeatRequestState, has_applied_registration, next_broker_state,
};
use super::log_progress::LogProgress;

/// How often the silence of a store's nodes is checked.
const STORE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A store's node is on time while its last heartbeat is no older than this.
pub(super) const MAX_STORE_HEARTBEAT_AGE: Duration = HEARTBEAT_INTERVAL.saturating_mul(2);

/// The timing of brokers' sessions. The default is Kafka's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct BrokerSessionConfig {
    /// `broker.session.timeout.ms`: the time without a heartbeat after which a broker is fenced.
    pub timeout: Duration,
    /// `broker.heartbeat.interval.ms`: the time between two heartbeats of a broker.
    pub heartbeat_interval: Duration,
    /// `quorate.store.silence.timeout.ms`: the silence after which a node of `quorate::store` is
    /// fenced while most of its peers are on time. The default is 2 s, and at least 1 s counts.
    /// With `None`, only the end of the session fences a silent node.
    pub store_silence_timeout: Option<Duration>,
}

impl Default for BrokerSessionConfig {
    fn default() -> BrokerSessionConfig {
        BrokerSessionConfig::new(Duration::from_secs(9), Duration::from_secs(2))
    }
}

impl BrokerSessionConfig {
    /// Sessions that last for `timeout`, of brokers that send heartbeats at this interval.
    pub const fn new(timeout: Duration, heartbeat_interval: Duration) -> BrokerSessionConfig {
        let store_silence_timeout = Some(Duration::from_secs(2));
        BrokerSessionConfig { timeout, heartbeat_interval, store_silence_timeout }
    }

    /// The longest time between two checks for expired sessions.
    pub fn check_interval(&self) -> Duration {
        self.timeout / 8
    }
}

/// Why the active controller has fenced a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FenceReason {
    /// The broker has requested to be fenced, usually in order to shut down.
    Requested,
    /// No heartbeat has arrived within the session timeout.
    SessionExpired,
    /// A node of a store has been [silent](BrokerSessionConfig::store_silence_timeout), and its
    /// peers have not.
    Silent,
    /// There was [evidence](BrokerHeartbeatManager::on_broker_crashed) that the broker's process is
    /// gone.
    Crashed,
}

impl FenceReason {
    /// The reason's name in structured logs: `requested`, `session_expired`, `silent` or `crashed`.
    pub fn name(self) -> &'static str {
        match self {
            FenceReason::Requested => "requested",
            FenceReason::SessionExpired => "session_expired",
            FenceReason::Silent => "silent",
            FenceReason::Crashed => "crashed",
        }
    }
}

impl fmt::Display for FenceReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            FenceReason::Requested => "it has requested that",
            FenceReason::SessionExpired => "its session has expired",
            FenceReason::Silent => "it is silent, while its peers are on time",
            FenceReason::Crashed => "its process is gone",
        })
    }
}

/// The state of one broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BrokerHeartbeatState {
    /// The epoch of the broker's registration.
    pub broker_epoch: BrokerEpoch,
    /// The time of the last heartbeat. `None` before the first heartbeat, and after the session has
    /// expired.
    pub last_heartbeat: Option<MonoTime>,
    /// The last offset that the broker has applied, as it reports.
    pub applied_offset: Option<Offset>,
    /// The last offset of the records that started the controlled shutdown.
    pub(crate) controlled_shutdown_offset: Option<Offset>,
    /// Why this controller last fenced the broker; `None` if it has never done so.
    pub fence_reason: Option<FenceReason>,
    /// The session timeout. A worker's timeout comes from its registration.
    timeout: Duration,
    /// Set only for a worker whose lease this controller has renewed.
    log_progress: Option<LogProgress>,
    /// The longest time between two recent heartbeats of the broker.
    recent_silence: Duration,
    /// Whether the broker has closed its connections since its last heartbeat.
    is_disconnected: bool,
    /// Set from the evidence of a crash until the next heartbeat.
    crash: Option<Crash>,
    /// The response to the last heartbeat waits for the records before this offset.
    response_end: Offset,
    /// The silence of a store's node counts from this time, or from a later heartbeat.
    silent_since: MonoTime,
    /// Set from the short timeout of a store's node until its fencing or its next heartbeat.
    is_silent: bool,
}

/// The evidence that a broker's process is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Crash {
    detected_at: MonoTime,
    /// If the broker is alive after all, its next heartbeat is due by this time.
    session_end: MonoTime,
    is_fenced: bool,
}

impl BrokerHeartbeatState {
    /// The last moment of the broker's session, if there is a session.
    fn session_end(&self) -> Option<MonoTime> {
        let end = self.last_heartbeat? + self.timeout;
        Some(self.crash.map_or(end, |crash| crash.session_end.min(end)))
    }

    /// Whether the broker has a session that has not expired.
    fn is_alive(&self, now: MonoTime) -> bool {
        self.session_end().is_some_and(|end| now <= end)
    }

    fn has_crashed_after(&self, time: MonoTime) -> bool {
        self.crash.is_some_and(|crash| crash.detected_at > time)
    }

    fn new(epoch: BrokerEpoch, timeout: Duration) -> BrokerHeartbeatState {
        BrokerHeartbeatState {
            broker_epoch: epoch,
            last_heartbeat: None,
            applied_offset: None,
            controlled_shutdown_offset: None,
            fence_reason: None,
            timeout,
            log_progress: None,
            recent_silence: Duration::ZERO,
            is_disconnected: false,
            crash: None,
            response_end: Offset::ZERO,
            silent_since: MonoTime::ZERO,
            is_silent: false,
        }
    }
}

/// The heartbeat manager: the sessions of all registered brokers. See the [module](super).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerHeartbeatManager {
    config: BrokerSessionConfig,
    /// The time of the last check for expired sessions.
    last_expiry_check: MonoTime,
    /// When the silence of a store's nodes is to be checked again, if there are any.
    next_store_check: Option<MonoTime>,
    brokers: BTreeMap<NodeId, BrokerHeartbeatState>,
    /// Whether a record since the last renewal may have revoked something from any worker.
    has_general_revocation: bool,
}

impl BrokerHeartbeatManager {
    /// The sessions of a new active controller.
    pub fn from_image(
        image: &MetadataImage,
        config: BrokerSessionConfig,
        now: MonoTime,
    ) -> BrokerHeartbeatManager {
        let mut brokers = BTreeMap::new();
        for broker in image.brokers() {
            let timeout =
                broker.worker.as_ref().map_or(config.timeout, |worker| worker.session_timeout);
            let mut state = BrokerHeartbeatState::new(broker.epoch, timeout);
            if !broker.fenced {
                state.last_heartbeat = Some(now);
            }
            brokers.insert(broker.id, state);
        }

        BrokerHeartbeatManager {
            has_general_revocation: false,
            config,
            last_expiry_check: now,
            next_store_check: None,
            brokers,
        }
    }

    /// The timing of the sessions.
    pub(crate) fn config(&self) -> BrokerSessionConfig {
        self.config
    }

    /// Records a heartbeat and the offset that the broker has applied. A heartbeat with a stale
    /// broker epoch does not extend the session, nor does a heartbeat from before a crash.
    pub fn record_heartbeat(
        &mut self,
        id: NodeId,
        epoch: BrokerEpoch,
        received_at: MonoTime,
        applied: Option<Offset>,
    ) {
        let new = BrokerHeartbeatState::new(epoch, self.config.timeout);
        let state = self.brokers.entry(id).or_insert(new);
        if state.broker_epoch < epoch {
            // The registration with this epoch has been handled, but its record is not appended
            // yet.
            *state = new;
        }

        if state.broker_epoch != epoch || state.has_crashed_after(received_at) {
            return;
        }

        // The maximum decays, so a single long pause is forgotten within a few heartbeats.
        if let Some(last) = state.last_heartbeat {
            state.recent_silence = received_at.since(last).max(state.recent_silence * 3 / 4);
        }

        // Heartbeats can be handled out of order, and an older heartbeat must not shorten the
        // session.
        state.last_heartbeat = state.last_heartbeat.max(Some(received_at));
        state.applied_offset = applied;
        state.is_disconnected = false;
        state.crash = None;
        state.is_silent = false;
    }

    /// Records that the response to a heartbeat waits for the records before `end`.
    pub(crate) fn hold_response(&mut self, id: NodeId, end: Offset) {
        if let Some(state) = self.brokers.get_mut(&id) {
            state.response_end = end;
        }
    }

    /// Applies the short timeout of a store's nodes. The records before `committed` are committed.
    pub(crate) fn find_silent_stores(
        &mut self,
        image: &MetadataImage,
        committed: Offset,
        now: MonoTime,
    ) {
        let Some(timeout) = self.config.store_silence_timeout else {
            return;
        };

        // After a stall of this controller, heartbeats may still wait in its sockets.
        let due = self.next_store_check.take();
        let has_stalled = due.is_some_and(|due| now.since(due) > STORE_CHECK_INTERVAL);

        for node in image.data_brokers().filter(|it| !it.fenced && kind_of(it).is_some()) {
            let is_on_time = |peer: &&&BrokerRegistration| {
                self.has_heartbeat_after(peer.id, now - MAX_STORE_HEARTBEAT_AGE)
            };
            let Some(mut state) = self.brokers.get(&node.id).copied() else {
                continue;
            };

            // A node sends no heartbeat while it waits for a response.
            if has_stalled || committed < state.response_end {
                state.silent_since = now;
            }
            let since = state.silent_since.max(state.last_heartbeat.unwrap_or(now));
            let end = since + timeout.max(MAX_STORE_HEARTBEAT_AGE);

            // If many nodes are silent, the cause is probably near this controller.
            let mut next = now + STORE_CHECK_INTERVAL;
            if now < end {
                next = next.min(end);
            } else {
                let peers = peers_of(image, node.id);
                state.is_silent |= peers.iter().filter(is_on_time).count() * 2 > peers.len();
            }
            self.brokers.insert(node.id, state);
            self.next_store_check = Some(self.next_store_check.map_or(next, |at| at.min(next)));
        }
    }

    /// Records that the broker has closed its connections, and so may have crashed. A disconnected
    /// worker receives no shards until its next heartbeat. Workers often die together, and a shard
    /// that moved to another dead worker would wait for that worker's session to expire too.
    pub fn on_broker_disconnected(&mut self, id: NodeId) {
        if let Some(state) = self.brokers.get_mut(&id) {
            state.is_disconnected = true;
        }
    }

    /// Records evidence that the broker's process is gone. The next run of
    /// [`FenceStaleBrokers`](crate::ControllerTask::FenceStaleBrokers) fences the broker, so pass
    /// that task to `make_task_due` of your `Engine` or `RaftEngine`.
    ///
    /// The evidence may be wrong. So a later heartbeat cancels the fencing, and no other process
    /// can take the broker's id until its next heartbeat is overdue. The call has no effect on a
    /// worker with a lease, or on a broker that has since registered with another epoch.
    ///
    /// With a `RaftController`, this value is the field `managers.sessions` of `soft_state_mut`,
    /// and `broker` is the registration in the controller's image.
    pub fn on_broker_crashed(&mut self, broker: &BrokerRegistration, now: MonoTime) {
        // If the worker is alive, it serves reads from its memory until the lease ends.
        if broker.worker.as_ref().is_some_and(|worker| worker.has_lease) {
            return;
        }
        let state = self.brokers.get_mut(&broker.id);
        let Some(state) = state.filter(|state| state.broker_epoch == broker.epoch) else {
            return;
        };
        let Some(last_heartbeat) = state.last_heartbeat else {
            return;
        };

        // The broker may have a longer interval than this controller assumes, and has to connect
        // again.
        let interval = self.config.heartbeat_interval;
        let overdue_at = last_heartbeat + interval.max(state.recent_silence) * 5 / 4;

        let session_end = overdue_at.max(now + interval);
        state.crash = Some(Crash { detected_at: now, session_end, is_fenced: broker.fenced });
    }

    /// Whether a crash of the broker was detected after `time`.
    pub(crate) fn has_crashed_after(&self, id: NodeId, time: MonoTime) -> bool {
        self.get(id).is_some_and(|state| state.has_crashed_after(time))
    }

    /// Records a registration. The broker must report its applied offset again. A new epoch has no
    /// session yet.
    pub fn on_broker_registered(&mut self, id: NodeId, epoch: BrokerEpoch) {
        let mut state = BrokerHeartbeatState::new(epoch, self.config.timeout);
        if let Some(same) = self.get(id).filter(|state| state.broker_epoch == epoch) {
            state.last_heartbeat = same.last_heartbeat;
            state.recent_silence = same.recent_silence;
            state.crash = same.crash;
        }
        self.brokers.insert(id, state);
    }

    /// Sets the length of a worker's session, after its registration.
    pub(crate) fn set_timeout(&mut self, id: NodeId, timeout: Duration) {
        if let Some(state) = self.brokers.get_mut(&id) {
            state.timeout = timeout;
        }
    }

    /// Records that a worker's lease is renewed. Returns the offset up to which the worker must
    /// apply the log first.
    pub(crate) fn record_renewal(&mut self, id: NodeId, log_end: Offset, now: MonoTime) -> Offset {
        if std::mem::take(&mut self.has_general_revocation) {
            let workers = self.brokers.values_mut().filter_map(|state| state.log_progress.as_mut());
            workers.for_each(LogProgress::on_revocation);
        }

        let Some(state) = self.brokers.get_mut(&id) else {
            return log_end;
        };
        let progress = state.log_progress.get_or_insert(LogProgress::new(log_end, now));
        progress.renew(state.applied_offset, log_end, now)
    }

    /// Notes that the current operation may revoke something from this worker, so later renewals
    /// must wait for the operation's records.
    pub(crate) fn record_revocation(&mut self, id: NodeId) {
        if let Some(progress) =
            self.brokers.get_mut(&id).and_then(|state| state.log_progress.as_mut())
        {
            progress.on_revocation();
        }
    }

    /// Like `record_revocation`, for all workers. The workers are updated only at the next renewal,
    /// because one operation can write thousands of such records.
    pub(crate) fn record_general_revocation(&mut self) {
        self.has_general_revocation = true;
    }

    /// Whether a worker whose last applied offset is `applied` keeps up with the log.
    pub(crate) fn has_applied_last_renewal(&self, id: NodeId, applied: Option<Offset>) -> bool {
        let progress = self.get(id).and_then(|state| state.log_progress);
        progress.is_none_or(|progress| progress.has_reached_target(applied))
    }

    /// Whether a worker that does not keep up may still have its session extended.
    pub(crate) fn is_lag_tolerable(&self, id: NodeId, now: MonoTime) -> bool {
        self.get(id).is_some_and(|state| {
            state.log_progress.is_some_and(|progress| progress.is_lag_tolerable(state.timeout, now))
        })
    }

    /// Whether a broker is likely to be fenced soon: half of its session timeout has passed without
    /// a heartbeat, it has disconnected, or it may have crashed. A broker without a session is also
    /// overdue, and so is a worker that has lagged behind the log for that long.
    pub(crate) fn is_overdue(&self, id: NodeId, now: MonoTime) -> bool {
        let is_on_time = |state: &BrokerHeartbeatState| {
            !state.is_disconnected
                && state.crash.is_none()
                && state.last_heartbeat.is_some_and(|at| now.since(at) <= state.timeout / 2)
                && state.log_progress.is_none_or(|progress| {
                    progress.has_reached_target(state.applied_offset)
                        || progress.target_age(now) <= state.timeout / 2
                })
        };
        !self.get(id).is_some_and(is_on_time)
    }

    /// Removes the broker.
    pub(crate) fn on_broker_unregistered(&mut self, id: NodeId) {
        self.brokers.remove(&id);
    }

    /// Records that the broker was fenced. An expired session ends, and an active session
    /// continues.
    pub(crate) fn on_broker_fenced(&mut self, id: NodeId, now: MonoTime) {
        let Some(state) = self.brokers.get_mut(&id) else {
            return;
        };

        let is_alive = state.is_alive(now);
        state.fence_reason = Some(match state.crash {
            Some(_) => FenceReason::Crashed,
            None if state.is_silent => FenceReason::Silent,
            None if is_alive => FenceReason::Requested,
            None => FenceReason::SessionExpired,
        });

        state.is_silent = false;
        state.controlled_shutdown_offset = None;
        state.last_heartbeat = state.last_heartbeat.filter(|_| is_alive);
        if let Some(crash) = &mut state.crash {
            crash.is_fenced = true;
        }
    }

    /// Records that a controlled shutdown has started, with records up to `last`.
    pub(crate) fn on_controlled_shutdown(&mut self, id: NodeId, last: Offset) {
        if let Some(state) = self.brokers.get_mut(&id) {
            state.controlled_shutdown_offset.get_or_insert(last);
        }
    }

    /// The state of the broker.
    pub fn get(&self, id: NodeId) -> Option<&BrokerHeartbeatState> {
        self.brokers.get(&id)
    }

    /// Whether a heartbeat was received after `time`.
    pub(crate) fn has_heartbeat_after(&self, id: NodeId, time: MonoTime) -> bool {
        let last_heartbeat = self.get(id).and_then(|state| state.last_heartbeat);
        last_heartbeat.is_some_and(|at| at > time)
    }

    /// Whether that registration has a session that has not expired.
    pub fn is_alive(&self, id: NodeId, epoch: BrokerEpoch, now: MonoTime) -> bool {
        self.brokers
            .get(&id)
            .is_some_and(|state| state.broker_epoch == epoch && state.is_alive(now))
    }

    /// Keeps a stalled controller from fencing live brokers.
    ///
    /// Call this before each check for expired sessions. If the last check is more than two check
    /// intervals ago, this node was stalled and heartbeats may be in its queue, so every session
    /// continues for at least two heartbeat intervals.
    pub(crate) fn extend_sessions_after_stall(&mut self, now: MonoTime) {
        if now.since(self.last_expiry_check) > self.config.check_interval() * 2 {
            let grace = self.config.heartbeat_interval.saturating_mul(2);
            for state in self.brokers.values_mut() {
                let at_least = now - state.timeout.saturating_sub(grace);
                state.last_heartbeat = state.last_heartbeat.map(|at| at.max(at_least));
                if let Some(crash) = &mut state.crash {
                    crash.session_end = crash.session_end.max(now + grace);
                }
            }
        }
        self.last_expiry_check = now;
    }

    /// The brokers to fence, and their epochs: their session has expired, they have crashed, or
    /// they are silent nodes of a store.
    pub fn expired_brokers(
        &self,
        now: MonoTime,
    ) -> impl Iterator<Item = (NodeId, BrokerEpoch)> + '_ {
        let is_expired = move |state: &BrokerHeartbeatState| {
            state.session_end().is_some_and(|end| now > end)
                || state.crash.is_some_and(|crash| !crash.is_fenced)
                || state.is_silent
        };
        self.brokers
            .iter()
            .filter(move |(_, state)| is_expired(state))
            .map(|(id, state)| (*id, state.broker_epoch))
    }

    /// The time until the next session can expire.
    pub(crate) fn next_session_expiry(&self, now: MonoTime) -> Option<Duration> {
        let ends = self.brokers.values().filter_map(BrokerHeartbeatState::session_end);
        ends.min().map(|end| end.since(now))
    }

    /// The time until the next check for expired sessions.
    pub(crate) fn next_check_delay(&self, now: MonoTime) -> Duration {
        let for_stores = self.next_store_check.map_or(Duration::MAX, |at| at.since(now));
        let interval = self.config.check_interval().min(for_stores);
        match self.next_session_expiry(now) {
            // A session expires when its timeout is exceeded, not when it is reached.
            Some(left) => interval.min(left + Duration::from_millis(1)),
            None => interval,
        }
    }

    /// The state that the sender of a heartbeat should have next. Record the heartbeat first. A
    /// broker that is not registered is fenced. `want_fence` replaces the wish in the request.
    pub(crate) fn next_control_state(
        &self,
        image: &MetadataImage,
        request: &BrokerHeartbeatRequest,
        want_fence: bool,
        is_hung: impl Fn(NodeId) -> bool,
    ) -> BrokerControlState {
        let id = NodeId(request.broker_id);
        let Some(broker) = image.broker(id) else {
            return BrokerControlState::Fenced;
        };

        let request_state = HeartbeatRequestState {
            want_fence,
            want_shut_down: request.want_shut_down,
            is_caught_up: has_applied_registration(broker, request),
            leads_partitions: image.topics().broker_counts(id).leaders > 0,
            other_brokers_caught_up: self.other_brokers_caught_up(image, id, is_hung),
        };
        next_broker_state(self.broker_control_state(id, broker.fenced), request_state)
    }

    /// The control state of a broker. `fenced` is the state in its registration.
    pub(crate) fn broker_control_state(&self, id: NodeId, fenced: bool) -> BrokerControlState {
        let is_shutting_down =
            self.brokers.get(&id).is_some_and(|state| state.controlled_shutdown_offset.is_some());
        match (fenced, is_shutting_down) {
            (true, _) => BrokerControlState::Fenced,
            (false, true) => BrokerControlState::ControlledShutdown,
            (false, false) => BrokerControlState::Unfenced,
        }
    }

    /// Whether all other active brokers have applied the records that started the broker's
    /// controlled shutdown.
    fn other_brokers_caught_up(
        &self,
        image: &MetadataImage,
        id: NodeId,
        is_hung: impl Fn(NodeId) -> bool,
    ) -> bool {
        // Return early, because every heartbeat calls this method and must not cost a pass over all
        // brokers.
        let Some(offset) = self.brokers.get(&id).and_then(|state| state.controlled_shutdown_offset)
        else {
            return true;
        };

        // Brokers that shut down themselves are not awaited, or two of them could wait for each
        // other. Nor are workers: they fetch no partitions, and any of them could otherwise hold up
        // the restarts of all brokers. A hung broker would do the same.
        image
            .data_brokers()
            .filter(|broker| !broker.fenced && !is_hung(broker.id))
            .filter_map(|broker| self.brokers.get(&broker.id))
            .filter(|other| other.controlled_shutdown_offset.is_none())
            .all(|other| other.applied_offset >= Some(offset))
    }
}

#[cfg(test)]
mod tests {
    use quorate_engine::ReplicatedState;
    use quorate_metadata::__private::store_nodes::{LEVELS, LOGS_FEATURE};
    use quorate_protocol::records::{
        Feature, MetadataRecord, PartitionRecord, RegisterBrokerRecord, TopicRecord,
    };
    use quorate_types::Rng;

    use super::*;
    use crate::QuorumController;
    use crate::records::version_0_record;

    const BROKER: NodeId = NodeId(1);

    fn at_ms(ms: u64) -> MonoTime {
        MonoTime::ZERO + Duration::from_millis(ms)
    }

    fn manager_with_broker() -> BrokerHeartbeatManager {
        let mut sessions = BrokerHeartbeatManager::from_image(
            &MetadataImage::default(),
            BrokerSessionConfig::default(),
            at_ms(0),
        );
        sessions.on_broker_registered(BROKER, BrokerEpoch(7));
        sessions
    }

    #[test]
    fn a_session_begins_with_the_first_heartbeat_and_lasts_its_timeout() {
        let mut sessions = manager_with_broker();
        assert!(!sessions.is_alive(BROKER, BrokerEpoch(7), at_ms(0)));
        sessions.record_heartbeat(BROKER, BrokerEpoch(7), at_ms(1000), None);
        assert!(sessions.is_alive(BROKER, BrokerEpoch(7), at_ms(10_000)));
        assert_eq!(sessions.expired_brokers(at_ms(10_000)).count(), 0);
        assert_eq!(sessions.next_session_expiry(at_ms(4000)), Some(Duration::from_secs(6)));
        assert!(!sessions.is_alive(BROKER, BrokerEpoch(7), at_ms(10_001)));
        assert_eq!(
            sessions.expired_brokers(at_ms(10_001)).collect::<Vec<_>>(),
            [(BROKER, BrokerEpoch(7))]
        );
    }

    #[test]
    fn a_heartbeat_with_a_stale_epoch_does_not_extend_the_session() {
        let mut sessions = manager_with_broker();
        sessions.record_heartbeat(BROKER, BrokerEpoch(7), at_ms(0), None);
        sessions.record_heartbeat(BROKER, BrokerEpoch(6), at_ms(8000), Some(Offset(90)));
        assert_eq!(sessions.get(BROKER).and_then(|state| state.applied_offset), None);
        assert_eq!(sessions.expired_brokers(at_ms(9001)).count(), 1);
    }

    #[test]
    fn registering_again_keeps_the_session_and_resets_the_applied_offset() {
        let mut sessions = manager_with_broker();
        sessions.record_heartbeat(BROKER, BrokerEpoch(7), at_ms(1000), Some(Offset(40)));
        sessions.on_broker_registered(BROKER, BrokerEpoch(7));
        assert!(sessions.is_alive(BROKER, BrokerEpoch(7), at_ms(2000)));
        assert_eq!(sessions.get(BROKER).and_then(|state| state.applied_offset), None);
        sessions.on_broker_registered(BROKER, BrokerEpoch(50));
        assert!(!sessions.is_alive(BROKER, BrokerEpoch(50), at_ms(2000)));
    }

    #[test]
    fn sessions_are_extended_after_a_stall() {
        let mut sessions = manager_with_broker();
        let grace = Duration::from_secs(4);
        sessions.record_heartbeat(BROKER, BrokerEpoch(7), at_ms(0), None);
        sessions.extend_sessions_after_stall(at_ms(1000));
        sessions.extend_sessions_after_stall(at_ms(30_000));
        assert_eq!(sessions.expired_brokers(at_ms(30_000)).count(), 0);
        assert_eq!(sessions.next_session_expiry(at_ms(30_000)), Some(grace));
        sessions.extend_sessions_after_stall(at_ms(32_000));
        assert_eq!(sessions.expired_brokers(at_ms(34_000)).count(), 0);
        assert_eq!(sessions.expired_brokers(at_ms(34_001)).count(), 1);
    }

    /// The unfenced nodes 1 to 3 of a store, which share a partition.
    fn image_of_store() -> MetadataImage {
        let topic_id = Rng::new(1).uuid();
        let nodes = (1..=3).map(|broker_id| {
            MetadataRecord::RegisterBroker(RegisterBrokerRecord {
                broker_id,
                broker_epoch: 7,
                fenced: false,
                features: vec![Feature::new(LOGS_FEATURE, LEVELS)],
                ..Default::default()
            })
        });
        let topic = TopicRecord { name: "t".into(), topic_id, ..Default::default() };
        let (replicas, isr) = (vec![1, 2, 3], vec![1, 2, 3]);
        let partition =
            PartitionRecord { topic_id, partition_id: 0, replicas, isr, ..Default::default() };

        let mut image = MetadataImage::default();
        for record in nodes.chain([topic.into(), partition.into()]) {
            QuorumController::apply(&mut image, &version_0_record(record), Offset::ZERO).unwrap();
        }
        image
    }

    #[test]
    fn the_silence_of_a_store_counts_only_from_the_commit_for_which_its_response_has_waited() {
        let image = image_of_store();
        let mut sessions = BrokerHeartbeatManager::from_image(&image, Default::default(), at_ms(0));
        sessions.hold_response(BROKER, Offset(10));

        let found_at = (0..9000).step_by(250).find(|&ms| {
            for peer in [2, 3] {
                sessions.record_heartbeat(NodeId(peer), BrokerEpoch(7), at_ms(ms), None);
            }
            let committed = Offset(if ms <= 3000 { 9 } else { 10 });
            sessions.find_silent_stores(&image, committed, at_ms(ms));
            sessions.expired_brokers(at_ms(ms)).eq([(BROKER, BrokerEpoch(7))])
        });
        assert_eq!(found_at, Some(5000));
    }

    #[test]
    fn fencing_ends_only_an_expired_session() {
        let mut sessions = manager_with_broker();
        sessions.record_heartbeat(BROKER, BrokerEpoch(7), at_ms(0), None);
        sessions.on_broker_fenced(BROKER, at_ms(5000));
        assert!(sessions.is_alive(BROKER, BrokerEpoch(7), at_ms(5000)));
        sessions.on_broker_fenced(BROKER, at_ms(9001));
        assert_eq!(sessions.get(BROKER).and_then(|state| state.last_heartbeat), None);
    }

    #[test]
    fn a_worker_is_overdue_after_half_a_session_of_silence_or_lag() {
        for (applied, last_on_time) in [(9, 3000), (8, 2000)] {
            let mut sessions = manager_with_broker();
            sessions.set_timeout(BROKER, Duration::from_secs(4));
            sessions.record_renewal(BROKER, Offset(10), at_ms(0));
            sessions.on_broker_disconnected(BROKER);
            sessions.record_heartbeat(BROKER, BrokerEpoch(7), at_ms(1000), Some(Offset(applied)));

            assert!(!sessions.is_overdue(BROKER, at_ms(last_on_time)));
            assert!(sessions.is_overdue(BROKER, at_ms(last_on_time + 1)));
        }
    }

    #[test]
    fn a_crash_is_fenced_once_and_outlasts_an_older_heartbeat_but_not_a_new_epoch() {
        let mut sessions = manager_with_broker();
        sessions.record_heartbeat(BROKER, BrokerEpoch(7), at_ms(0), None);
        let crash = Crash { detected_at: at_ms(500), session_end: at_ms(2500), is_fenced: false };
        sessions.brokers.get_mut(&BROKER).unwrap().crash = Some(crash);
        sessions.record_heartbeat(BROKER, BrokerEpoch(7), at_ms(499), None);
        sessions.on_broker_registered(BROKER, BrokerEpoch(7));
        assert!(sessions.is_overdue(BROKER, at_ms(500)));

        sessions.on_broker_fenced(BROKER, at_ms(500));
        sessions.extend_sessions_after_stall(at_ms(3000));
        assert_eq!(sessions.expired_brokers(at_ms(7000)).count(), 0);

        sessions.record_heartbeat(BROKER, BrokerEpoch(8), at_ms(7000), None);
        let is_alive = |epoch| sessions.is_alive(BROKER, BrokerEpoch(epoch), at_ms(8000));
        assert_eq!([7, 8].map(is_alive), [false, true]);
    }
}
