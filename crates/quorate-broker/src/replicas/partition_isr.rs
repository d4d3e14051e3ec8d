//! The ISR and the high watermark of a partition during one leader epoch.

use std::time::Duration;

use quorate_metadata::{LeaderRecovery, MetadataImage, NodeList, Partition};
use quorate_types::{
    Backoff, BrokerEpoch, ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset, PartitionEpoch,
};

use super::stalls::{MAX_FOLLOWER_STALL, MAX_STALL_OF_ALL, Wait};
use crate::isr::{CommittedIsr, IsrChange, IsrErrorAction};

/// The longest pause before a follower that has stalled its leader may try again.
const MAX_STALL_PAUSE: Duration = Duration::from_mins(1);

/// Whether a follower of a store could serve its state if it were elected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateReadiness {
    /// The state keeps up, or waiting would not help, or the store has no states.
    Ready,
    /// The state is being restored, or lags.
    Cold,
    /// The follower lacks the checkpoint that its trimmed log needs.
    Incomplete,
}

/// The in-sync replicas (ISR) and the high watermark of a partition, as its leader sees them during
/// one leader epoch. This type does no I/O and reads no clock.
///
/// A broker keeps a `PartitionIsr` for each partition that it leads, and hands it to its storage as
/// a [`SharedIsr`](super::SharedIsr). Use this type directly only without such a broker.
///
/// # Rules
/// The controller elects a leader from the ISR or the eligible leader replicas (ELR) without
/// comparing logs. So **every replica that the controller may elect must have all records below the
/// high watermark.** These rules keep that true:
///
/// 1. The high watermark is the lowest log end in the ISR. It never decreases.
/// 2. A proposed member counts at once, and a removed member counts until the controller confirms
///    the removal. The controller may have accepted a proposal long before the leader learns of it
///    (KIP-497).
/// 3. The high watermark does not advance while the ISR is smaller than `min.insync.replicas`. The
///    replicas that have left such an ISR are in the ELR (KIP-966). The minimum is capped by the
///    replicas that are not unfinished copies, so that a move stops no writes. If that cap applies
///    and is reached, no replica is left for the ELR.
/// 4. A follower is proposed only at the moment of a fetch, and only if that fetch reaches the high
///    watermark and the start of the leader epoch. A new leader's high watermark can be lower than
///    the old leader's (KAFKA-7128).
/// 5. A follower is proposed only if it is unfenced, not shutting down (KIP-841), and registered
///    with the broker epoch of its fetch. A broker that has restarted may have lost records
///    (KIP-903).
///
/// These rules keep the partition available:
///
/// 6. A member that has not reached the leader's log end for `replica.lag.time.max.ms` is removed
///    (KIP-16).
/// 7. The high watermark also waits for a follower that may join and keeps up. Under steady load
///    that follower would otherwise never reach the high watermark (KAFKA-4485, KAFKA-15021). A
///    fetch from before the follower was fenced or lagged does not show that it keeps up. Otherwise
///    a follower that returns far behind would stop the commits until the next lag check.
/// 8. A follower that is out of space, and has not stored what its last fetch offered, is removed
///    at once and does not join. The metadata alone does not count, because an earlier controller
///    would never clear it.
///
/// These rules apply only to a leader that [reports its syncs](Self::on_synced):
///
/// 9. The leader's log counts only as far as it is synced. With an ISR of two, a power failure and
///    the loss of the follower's disk would otherwise lose a committed record.
/// 10. A record of an earlier epoch is committed only together with a record of this epoch. An
///     election that compares logs could otherwise prefer a log with a later epoch that lacks the
///     record (Raft, section 5.4.2).
///
/// These rules apply only to the leaders of `quorate::store`. Other brokers keep Kafka's timing.
///
/// 11. A follower that alone holds up a commit or a confirmed read for a second is removed, if the
///     ISR keeps its minimum without it.
/// 12. That follower neither joins nor holds up the high watermark during a pause, which doubles
///     with each stall, up to a minute. The pause has no effect while the leader lacks followers.
/// 13. A follower that cannot build its state is paused even if the leader lacks followers. A state
///     that only lags delays no commit, and under full load it may never catch up. So its follower
///     is paused only if a move could then delete every state that can serve.
///
/// # Proposals
/// | Proposal | Next | When |
/// |---|---|---|
/// | none | pending | a follower can join or must leave |
/// | pending | none | the controller has committed it, or has rejected a member |
/// | pending | pending | any other error: the controller may have accepted an earlier copy |
/// | pending | none | the metadata has a newer partition epoch |
///
/// As in Kafka, a proposal ends when the controller rejects a member, even if the request was
/// retried. An earlier copy of the request may reach the controller after that rejection. If the
/// member is eligible again by then, it joins the ISR, but the leader does not count it until the
/// metadata arrives.
///
/// # Example
/// ```
/// use quorate_broker::replicas::PartitionIsr;
/// use quorate_metadata::{MetadataImage, Partition};
/// use quorate_types::{BrokerEpoch, MonoTime, NodeId, Offset};
///
/// let leader = NodeId(1);
/// let follower = NodeId(2);
/// let partition = Partition {
///     replicas: [leader, follower].into_iter().collect(),
///     isr: [leader, follower].into_iter().collect(),
///     leader: Some(leader),
///     ..Partition::default()
/// };
/// let mut isr = PartitionIsr::new(leader, &partition, &MetadataImage::default(), 2);
/// isr.start(Offset(0), Offset(0));
///
/// isr.on_append(Offset(10));
/// assert_eq!(isr.is_committed(Offset(10)), Ok(false));
///
/// let epoch = isr.leader_epoch();
/// isr.on_follower_fetch(MonoTime::ZERO, follower, BrokerEpoch(7), epoch, Offset(10))?;
/// assert_eq!(isr.is_committed(Offset(10)), Ok(true));
/// # Ok::<(), quorate_types::ErrorCode>(())
/// ```
#[derive(Debug, Clone)]
#[doc(alias = "Partition")]
pub struct PartitionIsr {
    leader: NodeId,
    leader_broker_epoch: Option<BrokerEpoch>,
    leader_epoch: LeaderEpoch,
    partition_epoch: PartitionEpoch,
    phase: Phase,
    /// The ISR that the controller has committed.
    isr: NodeList,
    proposal: Option<Proposal>,
    min_isr: usize,
    /// The followers that are unfinished copies. A copy that has joined the ISR counts as a replica
    /// until the metadata catches up, because it may be in the ELR by now, which no response says.
    copies: NodeList,
    /// Whether a move removes all members of the ISR.
    are_all_leaving: bool,
    /// The limit of the latest lag check.
    max_lag: Duration,
    followers: Vec<Follower>,
    epoch_start: Offset,
    log_end: Offset,
    /// `None` if the leader reports no syncs.
    synced_end: Option<Offset>,
    high_watermark: Offset,
    wait: Option<Wait>,
    /// Whether the leader is to slow its commands, so that a successor's state can catch up.
    pub(super) is_slowed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The storage has not reported its log end yet.
    WaitingForStart,
    Leading,
    Resigned,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Proposal {
    isr: NodeList,
    /// The epoch of each member when the proposal was made.
    broker_epochs: Vec<Option<BrokerEpoch>>,
    is_taken: bool,
}

/// What the leader knows of another replica.
#[derive(Debug, Clone)]
struct Follower {
    id: NodeId,
    /// The epoch of the follower's registration.
    registered_epoch: Option<BrokerEpoch>,
    /// Whether the follower is unfenced and not shutting down.
    is_active: bool,
    is_out_of_space: bool,
    /// Whether rule 8 has applied at its last fetch.
    is_refusing: bool,
    last_fetch: Option<Fetch>,
    /// Whether the follower was fenced, or has begun to lag, since its last fetch.
    has_dropped_out: bool,
    /// The last time at which the follower had the whole log of the leader.
    caught_up_at: Option<MonoTime>,
    /// Whether the follower has caught up within the maximum lag, and has been active since.
    is_keeping_up: bool,
    /// Whether rule 11 has applied since the follower was last proposed.
    has_stalled: bool,
    /// Rule 12.
    pause: Backoff,
    /// Rule 13.
    readiness: StateReadiness,
    /// How far the follower's state is, if it runs.
    applied: Option<Offset>,
}

#[derive(Debug, Clone, Copy)]
struct Fetch {
    at: MonoTime,
    /// `None` if the version of the request has no broker epoch.
    broker_epoch: Option<BrokerEpoch>,
    /// The follower's log end.
    offset: Offset,
    leader_log_end: Offset,
}

impl PartitionIsr {
    /// Creates the state for a partition that the broker `leader` has just begun to lead. All
    /// requests are refused until you call [`start`](Self::start).
    ///
    /// `image` provides the registrations of the followers, and `min_isr` is the topic's
    /// `min.insync.replicas`.
    pub fn new(
        leader: NodeId,
        partition: &Partition,
        image: &MetadataImage,
        min_isr: usize,
    ) -> PartitionIsr {
        let mut isr = PartitionIsr {
            leader,
            leader_broker_epoch: None,
            leader_epoch: partition.leader_epoch,
            partition_epoch: partition.partition_epoch,
            phase: Phase::WaitingForStart,
            isr: partition.isr.clone(),
            proposal: None,
            min_isr,
            copies: NodeList::new(),
            are_all_leaving: false,
            max_lag: Duration::MAX,
            followers: Vec::new(),
            epoch_start: Offset::ZERO,
            log_end: Offset::ZERO,
            synced_end: None,
            high_watermark: Offset::ZERO,
            wait: None,
            is_slowed: false,
        };
        isr.apply_metadata(partition, image, min_isr);
        isr
    }

    /// Begins to serve the partition. Pass the end of the leader's log, and the latest high
    /// watermark that this replica knows, or zero. Only the first call has an effect.
    pub fn start(&mut self, log_end: Offset, high_watermark: Offset) {
        if self.phase != Phase::WaitingForStart {
            return;
        }

        self.phase = Phase::Leading;
        self.epoch_start = log_end;
        self.log_end = log_end;
        self.high_watermark = high_watermark.min(log_end);
        self.advance_high_watermark();
    }

    /// Ends the epoch. The high watermark no longer moves, and all requests are refused.
    pub fn resign(&mut self) {
        self.phase = Phase::Resigned;
        self.proposal = None;
    }

    /// The leader epoch.
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    /// The end of the committed records. Consumers may read up to here.
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// The offset at which the log ended when this leader epoch began.
    ///
    /// Until the high watermark reaches this offset, respond to ListOffsets with
    /// `OFFSET_NOT_AVAILABLE`. A client may have seen a larger high watermark at the previous
    /// leader (KIP-207).
    pub fn epoch_start(&self) -> Offset {
        self.epoch_start
    }

    /// The ISR that the controller has committed.
    pub fn members(&self) -> &[NodeId] {
        &self.isr
    }

    /// Checks that a request is meant for this leader epoch. Pass `None` if the request names no
    /// epoch.
    ///
    /// # Errors
    /// `NOT_LEADER_OR_FOLLOWER` if this epoch has not started or has ended. `FENCED_LEADER_EPOCH`
    /// if the request's epoch is older, and `UNKNOWN_LEADER_EPOCH` if it is newer.
    pub fn check_leader_epoch(&self, requested: Option<LeaderEpoch>) -> Result<(), ErrorCode> {
        if self.phase != Phase::Leading {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        match requested {
            Some(epoch) if epoch < self.leader_epoch => Err(ErrorCode::FencedLeaderEpoch),
            Some(epoch) if epoch > self.leader_epoch => Err(ErrorCode::UnknownLeaderEpoch),
            _ => Ok(()),
        }
    }

    /// Checks that the leader may append records. Set `needs_min_isr` for a request with
    /// `acks=all`.
    ///
    /// # Errors
    /// `NOT_LEADER_OR_FOLLOWER` if this epoch has not started or has ended. `NOT_ENOUGH_REPLICAS`
    /// if `needs_min_isr` is set and the ISR is smaller than `min.insync.replicas`.
    pub fn check_append(&self, needs_min_isr: bool) -> Result<(), ErrorCode> {
        self.check_leader_epoch(None)?;
        if needs_min_isr && self.is_below_min_isr() {
            return Err(ErrorCode::NotEnoughReplicas);
        }
        Ok(())
    }

    /// Whether the records before `end` are committed, so that you can acknowledge a request with
    /// `acks=all`.
    ///
    /// # Errors
    /// `NOT_LEADER_OR_FOLLOWER` if the epoch has ended before the commit. The next leader may keep
    /// or discard the records.
    pub fn is_committed(&self, end: Offset) -> Result<bool, ErrorCode> {
        if end <= self.high_watermark {
            return Ok(true);
        }
        match self.phase {
            Phase::Resigned => Err(ErrorCode::NotLeaderOrFollower),
            Phase::WaitingForStart | Phase::Leading => Ok(false),
        }
    }

    /// Reports that the leader's log has grown to `log_end`. Call this method before any follower
    /// can read the new records.
    pub fn on_append(&mut self, log_end: Offset) {
        self.log_end = self.log_end.max(log_end);
        self.advance_high_watermark();
    }

    /// Reports that the leader's log is durable before `end`. From the first call on, rules 9 and
    /// 10 apply, so make that call before [`start`](Self::start).
    ///
    /// The leader may then send records to its followers before its own sync, so that the syncs
    /// overlap. If a new leader has uncommitted records and no client writes, append an empty
    /// record to commit them.
    pub fn on_synced(&mut self, end: Offset) {
        self.synced_end = self.synced_end.max(Some(end));
        self.advance_high_watermark();
    }

    /// Reports that a follower fetches from `offset`, which acknowledges all earlier records. This
    /// can advance the high watermark, or propose the follower for the ISR. Pass a negative
    /// `broker_epoch` if the request contains none.
    ///
    /// Before this call, check that the follower's log has not diverged from the leader's log.
    /// Otherwise different records at the same offsets would count as replicated.
    ///
    /// # Errors
    /// The error code to send to the follower. The fetch is then ignored.
    pub fn on_follower_fetch(
        &mut self,
        now: MonoTime,
        follower: NodeId,
        broker_epoch: BrokerEpoch,
        leader_epoch: LeaderEpoch,
        offset: Offset,
    ) -> Result<(), ErrorCode> {
        self.check_leader_epoch(Some(leader_epoch))?;
        let index = self.find_follower(follower)?;

        // A late fetch of an earlier process says nothing about the log of the current process.
        let broker_epoch = (broker_epoch.0 >= 0).then_some(broker_epoch);
        if broker_epoch.is_some() && broker_epoch < self.followers[index].registered_epoch {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        if offset < Offset::ZERO || offset > self.log_end {
            return Err(ErrorCode::OffsetOutOfRange);
        }

        let fetch = Fetch { at: now, broker_epoch, offset, leader_log_end: self.log_end };
        self.followers[index].record_fetch(fetch, self.max_lag);

        // Rules 12 and 13.
        let needs_follower =
            self.is_below_min_isr() || self.wait.is_some_and(|wait| wait.needs_other_followers());
        let Follower { readiness, pause, .. } = &self.followers[index];
        let is_too_early = *readiness == StateReadiness::Cold
            && self.copies.contains(&follower)
            && (self.are_all_leaving || self.successors(None).is_empty());
        let is_paused = *readiness == StateReadiness::Incomplete
            || ((now < pause.retry_at() || is_too_early) && !needs_follower);
        self.followers[index].is_keeping_up &= !is_paused;

        // Rules 4, 5 and 8.
        let has_committed_records = offset >= self.high_watermark && offset >= self.epoch_start;
        if self.followers[index].is_refusing {
            if self.proposal.is_none() && self.isr.contains(&follower) {
                self.propose(self.isr.iter().copied().filter(|node| *node != follower).collect());
            }
        } else if has_committed_records && !is_paused && self.followers[index].is_eligible() {
            self.propose_member(now, index);
        }

        self.advance_high_watermark();
        Ok(())
    }

    /// Reports that a follower has all of the leader's records before `offset`. Use this method
    /// instead of [`on_follower_fetch`](Self::on_follower_fetch) if your system replicates without
    /// Kafka's fetches, or shares its storage. The same rules apply.
    ///
    /// `offset` must be the end of the follower's copy, because the leader may append while the
    /// report is in transit. If your system has no offsets, start the epoch at zero, never append,
    /// and pass zero.
    ///
    /// The follower takes the two epochs from its [`FollowedLeader`](super::FollowedLeader) and its
    /// [`AssignedReplica`](super::AssignedReplica). The follower must report in every leader epoch,
    /// after appends, and repeatedly while it is outside the ISR.
    ///
    /// # Errors
    /// The error code to send to the follower. The report is then ignored.
    pub fn on_follower_caught_up(
        &mut self,
        now: MonoTime,
        follower: NodeId,
        broker_epoch: BrokerEpoch,
        leader_epoch: LeaderEpoch,
        offset: Offset,
    ) -> Result<(), ErrorCode> {
        self.on_follower_fetch(now, follower, broker_epoch, leader_epoch, offset)
    }

    /// Proposes to remove the members that have lagged for more than `max_lag` (rule 6). Call this
    /// method at intervals of about half that time.
    pub fn remove_lagging_followers(&mut self, now: MonoTime, max_lag: Duration) {
        if self.phase != Phase::Leading {
            return;
        }

        self.max_lag = max_lag;
        let mut isr = self.isr.clone();
        for follower in &mut self.followers {
            // A member with the whole log does not lag, however long ago it has fetched. A member
            // that has not fetched in this epoch is allowed the full `max_lag`, counted from the
            // first check.
            let has_whole_log = follower.log_end() == Some(self.log_end);
            if isr.contains(&follower.id) && (has_whole_log || follower.caught_up_at.is_none()) {
                follower.caught_up_at = Some(now);
            }

            if follower.caught_up_at.is_none_or(|at| now.since(at) > max_lag) {
                // A follower that is still catching up needs its last fetch to show that it has.
                follower.has_dropped_out |= follower.is_keeping_up;
                follower.is_keeping_up = false;
                isr.retain(|member| *member != follower.id);
            }
        }

        if isr != self.isr && self.proposal.is_none() {
            self.propose(isr);
        }
        self.advance_high_watermark();
    }

    /// Applies rule 11, and returns whether it has just applied. `check` is the
    /// latest leadership check, and `echo_of` the latest one that a follower has confirmed. Call
    /// this method after each answer, and at least twice a second while the leader
    /// [waits](Self::is_waiting).
    pub(super) fn find_stall(
        &mut self,
        now: MonoTime,
        sync_time: Duration,
        check: u64,
        echo_of: impl Fn(NodeId) -> u64,
    ) -> bool {
        let end = if self.high_watermark < self.log_end { self.log_end } else { Offset::ZERO };
        let mut waits = self.wait.take().into_iter().chain([Wait::new(now, end, check)]);
        let Some((mut wait, late)) = waits.find_map(|wait| {
            let late = self.late_replicas(&wait, &echo_of);
            (self.phase == Phase::Leading && !late.is_empty()).then_some((wait, late))
        }) else {
            return false;
        };

        let answered = self.isr.iter().filter(|member| !late.contains(member)).count();
        let has_enough = !late.contains(&self.leader) && answered >= self.required_members();
        let is_alone = answered == 1 && self.isr.len() > 2;
        let limit = if is_alone { MAX_STALL_OF_ALL } else { MAX_FOLLOWER_STALL };
        let has_stalled = wait.advance(now, has_enough.then_some(limit), sync_time);
        if has_stalled {
            wait = Wait::new(now, wait.end, wait.check);
            self.remove_stalled_followers(now, &late);
        }
        self.wait = Some(wait);
        has_stalled
    }

    /// Whether the last [search for a stall](Self::find_stall) has found something to wait for.
    pub(super) fn is_waiting(&self) -> bool {
        self.wait.is_some()
    }

    /// The running followers that rule 11 has removed, and that have not come back.
    pub(super) fn stalled_followers(&self) -> impl Iterator<Item = NodeId> {
        self.followers.iter().filter(|follower| follower.has_stalled).map(|follower| follower.id)
    }

    fn late_replicas(&self, wait: &Wait, echo_of: impl Fn(NodeId) -> u64) -> NodeList {
        let lacks_entries = |end: Option<Offset>| end.unwrap_or_default() < wait.end;
        let followers = self.followers.iter().filter(|follower| {
            (self.holds_high_watermark(follower) && lacks_entries(follower.log_end()))
                || (self.may_be_elected(follower.id) && echo_of(follower.id) < wait.check)
        });
        let leader = lacks_entries(self.synced_end).then_some(self.leader);
        followers.map(|follower| follower.id).chain(leader).collect()
    }

    fn remove_stalled_followers(&mut self, now: MonoTime, stalled: &[NodeId]) {
        for follower in self.followers.iter_mut().filter(|it| stalled.contains(&it.id)) {
            if now.since(follower.pause.retry_at()) > MAX_STALL_PAUSE {
                follower.pause.reset();
            }
            follower.pause.on_failure(now);
            follower.has_stalled = follower.is_active;
            follower.is_keeping_up = false;
        }

        // If another proposal is pending, the next wait tries again.
        let isr: NodeList = self.isr.iter().copied().filter(|id| !stalled.contains(id)).collect();
        if isr != self.isr && self.proposal.is_none() {
            self.propose(isr);
        }
        self.advance_high_watermark();
    }

    /// Updates this state from a new image, with the same arguments as [`new`](Self::new). If the
    /// partition has a newer leader epoch, this leader [resigns](Self::resign).
    pub fn apply_metadata(&mut self, partition: &Partition, image: &MetadataImage, min_isr: usize) {
        if partition.leader_epoch > self.leader_epoch {
            return self.resign();
        }

        // The controller accepts a proposal only for its current partition epoch. So a newer state
        // either contains the proposal or excludes it for good. An older state means that the image
        // lags behind an AlterPartition response.
        if partition.partition_epoch > self.partition_epoch {
            self.partition_epoch = partition.partition_epoch;
            self.isr.clone_from(&partition.isr);
            self.proposal = None;
        }
        if partition.partition_epoch == self.partition_epoch {
            self.set_replicas(&partition.replicas);
            let followers = self.followers.iter().map(|follower| follower.id);
            self.copies = followers.filter(|node| partition.is_unfinished_copy(*node)).collect();
            self.are_all_leaving = self.isr.iter().all(|node| partition.removing.contains(node));
        }

        // No follower is proposed here (rule 4): the high watermark may have passed the last fetch
        // of a follower while it was fenced.
        for follower in &mut self.followers {
            let broker = image.broker(follower.id);
            follower.registered_epoch = broker.map(|broker| broker.epoch);
            follower.is_active = broker.is_some_and(|broker| broker.is_active());
            follower.is_out_of_space = image.is_replica_out_of_space(partition, follower.id);

            // A replica that has failed on a running broker fetches no more either.
            let directory = broker.zip(partition.directory(follower.id));
            let can_fetch = follower.is_active
                && directory.is_none_or(|(broker, directory)| broker.has_online_dir(directory));
            follower.has_dropped_out |= !can_fetch;
            follower.is_keeping_up &= can_fetch;
            if !can_fetch {
                follower.has_stalled = false;
                follower.pause.reset();
            }
        }
        self.leader_broker_epoch = image.broker(self.leader).map(|broker| broker.epoch);

        self.min_isr = min_isr;
        self.advance_high_watermark();
    }

    /// Returns the ISR change to send to the controller, if there is a new proposal. Pass the
    /// outcome to [`on_isr_response`](Self::on_isr_response).
    pub fn take_proposal(&mut self) -> Option<IsrChange> {
        let proposal = self.proposal.as_mut().filter(|proposal| !proposal.is_taken)?;
        proposal.is_taken = true;

        Some(IsrChange {
            leader_epoch: self.leader_epoch,
            partition_epoch: self.partition_epoch,
            isr: proposal.isr.iter().copied().zip(proposal.broker_epochs.iter().copied()).collect(),
            // After an unclean election the leader's log is the truth, so there is nothing to
            // recover.
            leader_recovery: LeaderRecovery::Recovered,
        })
    }

    /// Handles the controller's response to the proposal that was taken last.
    pub fn on_isr_response(&mut self, result: &Result<CommittedIsr, ErrorCode>) {
        // A proposal that is not taken yet is newer than this response.
        if !self.has_taken_proposal() {
            return;
        }

        match result {
            Ok(committed) => {
                if committed.leader_epoch != self.leader_epoch
                    || committed.partition_epoch < self.partition_epoch
                {
                    return;
                }
                self.partition_epoch = committed.partition_epoch;
                self.isr = committed.isr.as_slice().into();
                self.copies.retain(|copy| !committed.isr.contains(copy));
                self.proposal = None;
            }
            Err(error) if IsrErrorAction::for_error(*error) == IsrErrorAction::Revert => {
                self.proposal = None;
            }
            // The error may be the response to a retried request whose first copy was accepted. The
            // proposal counts until the metadata shows the outcome (rule 2).
            Err(_) => {}
        }
        self.advance_high_watermark();
    }

    pub(super) fn log_end(&self) -> Offset {
        self.log_end
    }

    /// The followers that the controller may elect without comparing logs (rule 2).
    pub(super) fn electable_followers(&self) -> impl Iterator<Item = NodeId> {
        self.followers.iter().map(|follower| follower.id).filter(|id| self.may_be_elected(*id))
    }

    /// Each follower, with the end of its log at its last fetch in this epoch.
    pub(super) fn follower_ends(&self) -> impl Iterator<Item = (NodeId, Option<Offset>)> {
        self.followers.iter().map(|follower| (follower.id, follower.log_end()))
    }

    /// An unknown replica may have newer metadata than this broker, so its error is retriable.
    pub(super) fn find_follower(&self, id: NodeId) -> Result<usize, ErrorCode> {
        self.followers.iter().position(|known| known.id == id).ok_or(ErrorCode::UnknownLeaderEpoch)
    }

    pub(super) fn set_state(
        &mut self,
        id: NodeId,
        readiness: StateReadiness,
        applied: Option<Offset>,
    ) {
        if let Some(follower) = self.followers.iter_mut().find(|follower| follower.id == id) {
            (follower.readiness, follower.applied) = (readiness, applied);
        }
    }

    /// The in-sync followers whose states keep up and have applied more than `end`, the furthest
    /// one first.
    pub(super) fn successors(&self, end: Option<Offset>) -> Vec<NodeId> {
        let ready = self.members_with(StateReadiness::Ready);
        let mut able = Vec::from_iter(ready.filter(|follower| follower.applied > end));
        able.sort_by_key(|follower| std::cmp::Reverse(follower.applied));
        able.into_iter().map(|follower| follower.id).collect()
    }

    /// How far the best in-sync state is that is catching up: `Some(None)` if it is being restored.
    pub(super) fn best_cold_state(&self) -> Option<Option<Offset>> {
        self.members_with(StateReadiness::Cold).map(|follower| follower.applied).max()
    }

    fn members_with(&self, readiness: StateReadiness) -> impl Iterator<Item = &Follower> {
        let members = self.followers.iter().filter(|follower| self.isr.contains(&follower.id));
        members.filter(move |follower| follower.is_active && follower.readiness == readiness)
    }

    pub(super) fn is_out_of_space(&self, id: NodeId) -> bool {
        self.followers.iter().any(|follower| follower.id == id && follower.is_out_of_space)
    }

    fn may_be_elected(&self, follower: NodeId) -> bool {
        self.isr.contains(&follower)
            || self.proposal.as_ref().is_some_and(|proposal| proposal.isr.contains(&follower))
    }

    pub(super) fn is_waiting_for_start(&self) -> bool {
        self.phase == Phase::WaitingForStart
    }

    pub(super) fn has_proposal_to_take(&self) -> bool {
        self.proposal.as_ref().is_some_and(|proposal| !proposal.is_taken)
    }

    pub(super) fn has_taken_proposal(&self) -> bool {
        self.proposal.as_ref().is_some_and(|proposal| proposal.is_taken)
    }

    /// A partition with fewer replicas than `min.insync.replicas` needs only as many ISR members as
    /// it has replicas, apart from its unfinished copies.
    fn required_members(&self) -> usize {
        self.min_isr.min(self.followers.len() + 1 - self.copies.len())
    }

    fn is_below_min_isr(&self) -> bool {
        self.isr.len() < self.required_members()
    }

    /// Rules 1, 2 and 7.
    fn holds_high_watermark(&self, follower: &Follower) -> bool {
        let may_be_elected = self.may_be_elected(follower.id);
        let is_about_to_join =
            follower.is_keeping_up && follower.is_eligible() && !follower.is_refusing;
        may_be_elected || is_about_to_join
    }

    fn set_replicas(&mut self, replicas: &[NodeId]) {
        self.followers.retain(|follower| replicas.contains(&follower.id));
        for id in replicas {
            if *id != self.leader && !self.followers.iter().any(|follower| follower.id == *id) {
                self.followers.push(Follower::new(*id));
            }
        }
    }

    fn propose_member(&mut self, now: MonoTime, index: usize) {
        let follower = &mut self.followers[index];
        if self.proposal.is_some() || self.isr.contains(&follower.id) {
            return;
        }

        // The new member may be far behind the log end. Restart its lag timer, or the next lag
        // check would remove the member again.
        follower.caught_up_at = Some(now);
        follower.has_stalled = false;

        let mut isr = self.isr.clone();
        isr.push(follower.id);
        self.propose(isr);
    }

    fn propose(&mut self, isr: NodeList) {
        debug_assert_eq!(self.phase, Phase::Leading, "only a leader proposes an ISR");
        debug_assert!(self.proposal.is_none(), "a proposal replaces one that may be committed");

        // The controller checks these epochs, because its registrations may be newer (KIP-903). The
        // epochs are captured now: a later fetch may come from a new process that has lost the
        // records.
        let broker_epoch = |member: &NodeId| {
            if *member == self.leader {
                return self.leader_broker_epoch;
            }
            let follower = self.followers.iter().find(|follower| follower.id == *member)?;
            follower.last_fetch?.broker_epoch
        };
        let broker_epochs = isr.iter().map(broker_epoch).collect();
        self.proposal = Some(Proposal { isr, broker_epochs, is_taken: false });
    }

    fn advance_high_watermark(&mut self) {
        // Rule 3.
        if self.phase != Phase::Leading || self.is_below_min_isr() {
            return;
        }

        // Rule 9.
        let mut end = self.log_end.min(self.synced_end.unwrap_or(self.log_end));
        for follower in self.followers.iter().filter(|it| self.holds_high_watermark(it)) {
            end = end.min(follower.log_end().unwrap_or(Offset::ZERO));
        }

        // Rule 10.
        if self.synced_end.is_some() && end <= self.epoch_start {
            return;
        }
        self.high_watermark = self.high_watermark.max(end);
        debug_assert!(self.high_watermark <= self.log_end, "the high watermark is beyond the log");
    }
}

impl Follower {
    fn new(id: NodeId) -> Follower {
        Follower {
            id,
            registered_epoch: None,
            is_active: false,
            is_out_of_space: false,
            is_refusing: false,
            last_fetch: None,
            has_dropped_out: false,
            caught_up_at: None,
            is_keeping_up: false,
            has_stalled: false,
            pause: Backoff::new(MAX_FOLLOWER_STALL, MAX_STALL_PAUSE),
            readiness: StateReadiness::Ready,
            applied: None,
        }
    }

    fn log_end(&self) -> Option<Offset> {
        self.last_fetch.map(|fetch| fetch.offset)
    }

    /// Rule 5.
    fn is_eligible(&self) -> bool {
        let is_of_registered_process = |fetch: Fetch| {
            fetch.broker_epoch.is_none() || fetch.broker_epoch == self.registered_epoch
        };
        self.is_active && self.last_fetch.is_some_and(is_of_registered_process)
    }

    fn record_fetch(&mut self, fetch: Fetch, max_lag: Duration) {
        let was_offered =
            |last: Fetch| last.offset == fetch.offset && last.offset < last.leader_log_end;
        self.is_refusing = self.is_out_of_space && self.last_fetch.is_some_and(was_offered);

        // Rule 7. A fetch from before an outage says nothing about the follower's lag now.
        let has_dropped_out = std::mem::take(&mut self.has_dropped_out);
        let previous = self.last_fetch.replace(fetch).filter(|previous| {
            let is_same_process = previous.broker_epoch == fetch.broker_epoch;
            is_same_process && !has_dropped_out && fetch.at.since(previous.at) <= max_lag
        });

        // Under steady load the log grows between any two fetches. A follower that has what the
        // leader had at its previous fetch was caught up at that time.
        let reached = |earlier: &Fetch| fetch.offset >= earlier.leader_log_end;
        if let Some(earlier) = Some(fetch).filter(reached).or(previous.filter(reached)) {
            self.caught_up_at = self.caught_up_at.max(Some(earlier.at));
            self.is_keeping_up = true;
        }
    }
}
