//! Decision tables of the shard manager.
//!
//! A scenario needs minutes of failures to reach most of these decisions. Here each row instead
//! states the [facts](Fact) that hold at one moment, and the decision that must follow.

mod assignment;
mod failures;
mod heartbeats;
mod moves;

use std::fmt::Debug;
use std::time::Duration;

use quorate_metadata::__private::{
    deleted_topic_record, recovery_lease_wait_record, shard_failure_record, worker_ejection_record,
};
use quorate_metadata::balancing::{MARK_CONFIG, broker_resource};
use quorate_metadata::shards::EjectionCause::{CrashLoop, FailedShards, NoLease};
use quorate_metadata::shards::ShardPhase::Unowned;
use quorate_metadata::shards::{ShardFailure, WorkerEjection};
use quorate_metadata::{ConfigResource, Features, MetadataVersion};
use quorate_protocol::extensions::{Extension, ShardReport, WorkerRegistration};
use quorate_protocol::records::RegisterBrokerRecord;
use quorate_types::{BrokerEpoch, LeaderEpoch, Rng, Uuid, WallTime};

use self::Fact::*;
use super::failures::current_failure;
use super::health::crash_loop::LossCause;
use super::health::suspect::Suspicion::{self, *};
use super::*;
use crate::context::tests::sandbox::{ManagerSandbox, SandboxController};
use crate::records::*;

pub(crate) type Cluster<'a> = Proposal<'a, SandboxController>;
type WorkerId = i32;
type ShardIndex = i32;
type SecondsAgo = u32;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
const TOPIC: TopicId = TopicId(Uuid::from_bytes([7; 16]));
const MANAGER: ShardControlManager<'_, SandboxController> =
    ShardControlManager { controller: &SandboxController };

/// A fact about a cluster that starts with the unowned shard 0 and no workers. A later fact
/// overrides an earlier one. Sessions last 9 s, and worker 11 has the address of worker 1.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Fact {
    /// A new process has registered, and sends heartbeats.
    Started(WorkerId, SecondsAgo),
    /// A shard has settled on the worker.
    Proven(WorkerId),
    /// The worker has started 100 s ago, and is proven.
    Trusted(WorkerId),
    MaxShards(WorkerId, i32),
    /// The last heartbeat that has extended the session.
    Silent(WorkerId, SecondsAgo),
    /// A later heartbeat that has not extended the session.
    Contact(WorkerId, SecondsAgo),
    Fencing(WorkerId),
    Fenced(WorkerId),
    Leaving(WorkerId),
    Marked(WorkerId, &'static str),
    DrainStarted(WorkerId, SecondsAgo),
    FailedTrial(WorkerId, SecondsAgo),
    /// The ejection has begun a minute ago.
    Ejected(WorkerId, EjectionCause),
    /// The worker has received a shard, and has not opened it yet.
    Assigned(WorkerId, SecondsAgo),
    /// An earlier process at the worker's address has lost its session.
    LostOnce(WorkerId),
    Flaky(WorkerId),
    /// The next process with this id has tried to register.
    Expected(WorkerId),

    Shard(ShardIndex, ShardPhase),
    /// The worker serves this many further shards.
    Serves(WorkerId, usize),
    Opened(WorkerId, ShardIndex, SecondsAgo),
    /// The worker has announced that it opens the shard.
    Announced(WorkerId, ShardIndex),
    Testing(WorkerId, ShardIndex),
    /// A call for shard 0 has failed on the worker.
    FailedOn(WorkerId, SecondsAgo),
    /// The crash history of shard 0, with its number of failed tests.
    History(Suspicion, u8),
    /// The worker that the stored failure of shard 0 names.
    LastAttempt(WorkerId),
    /// Shard 0 has this many stored failures, and a worker has reported the last one.
    Reported(u32),
    /// The quarantine of shard 0 ends in this many seconds.
    Quarantined(i64),

    LastCrash(SecondsAgo),
    FailOver(SecondsAgo),
    BalancerSetting(&'static str, &'static str),
    TopicDeleted,
    RecoveryWait,
    BudgetLeft(usize),

    /// The controller has ended the worker's session.
    Expired(WorkerId),
    /// The controller has unfenced the same process again.
    Returned(WorkerId),
    /// The controller has applied a report about shard 0.
    Report(WorkerId, i8),
    /// The periodic task has run.
    Maintained,
}

const FAILS: Fact = Report(1, ShardReport::FAILED);
const CLOSES: Fact = Report(1, ShardReport::CLOSED);

/// Any report of worker 2 settles the shards that have been open there for 5 s.
const SETTLES: Fact = Report(2, ShardReport::OPENED);

/// Checks for each row what `decide` returns after the `common` facts and those of the row.
#[track_caller]
pub(crate) fn check<T: Debug + PartialEq + 'static>(
    common: &[Fact],
    decide: impl Fn(&mut Cluster<'_>) -> T + Copy + 'static,
    table: &[(&[Fact], T)],
) {
    let mut mismatches = Vec::new();
    for (row, expected) in table {
        let facts = [&[FailOver(1000), Shard(0, Unowned)], common, row].concat();
        let actual = ManagerSandbox::with_brokers(0).run(move |_, cluster| {
            cluster.push(feature_level_record(Features::TABLES, 1))?;
            cluster.push(topic_record("t", TOPIC, true))?;
            given(cluster, &facts);
            Ok(decide(cluster))
        });
        if actual.as_ref() != Ok(expected) {
            mismatches.push(format!("{row:?}: {actual:?} instead of {expected:?}"));
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

pub(crate) fn given(cluster: &mut Cluster<'_>, facts: &[Fact]) {
    for fact in facts {
        assert!(apply(cluster, *fact).is_ok(), "{fact:?} is invalid");
        find_overdue_workers(cluster);
    }
}

fn apply(cluster: &mut Cluster<'_>, fact: Fact) -> Result<(), EarlyReturn> {
    let now = cluster.now();
    let ago = |seconds: SecondsAgo| now - seconds * SECOND;
    let image = cluster.image().clone();
    let version = MetadataVersion::DEFAULT;
    let epoch = |id| image.broker(NodeId(id)).map_or(BrokerEpoch(0), |worker| worker.epoch);

    match fact {
        Started(id, seconds) => {
            register(cluster, id, BrokerEpoch(cluster.next_offset().0), -1)?;
            *worker(cluster, id) = WorkerState::default();
            let image = cluster.image().clone();
            state(cluster).on_session_started(&image, NodeId(id), ago(seconds));
            state(cluster).cold_start = ColdStart::new(count_active_workers(cluster.image()), now);
            given(cluster, &[Silent(id, 0)]);
        }
        Proven(id) => {
            let WorkerState { activity, health, .. } = worker(cluster, id);
            let last_heartbeat = activity.last_heartbeat();
            activity.on_heartbeat(activity.session_start());
            activity.on_settled();
            activity.on_heartbeat(last_heartbeat);
            health.on_settled(now);
        }
        Trusted(id) => given(cluster, &[Started(id, 100), Proven(id)]),
        MaxShards(id, limit) => register(cluster, id, epoch(id), limit)?,
        Silent(id, seconds) => {
            let sessions = &mut cluster.managers_mut().sessions;
            sessions.on_broker_unregistered(NodeId(id));
            sessions.record_heartbeat(NodeId(id), epoch(id), ago(seconds), None);
            state(cluster).on_session_extended(NodeId(id), ago(seconds));
        }
        Contact(id, seconds) => state(cluster).on_heartbeat_received(NodeId(id), ago(seconds)),
        Fencing(id) => cluster.managers_mut().isr_removals.start_isr_removal(NodeId(id)),
        Fenced(id) => cluster.push(fence_broker_record(NodeId(id), epoch(id)))?,
        Leaving(id) => cluster.push(controlled_shutdown_record(NodeId(id), epoch(id)))?,
        Marked(id, mark) => {
            cluster.push(config_record(&broker_resource(NodeId(id)), MARK_CONFIG, Some(mark)))?;
        }
        DrainStarted(id, seconds) => worker(cluster, id).drain_start = Some(ago(seconds)),
        FailedTrial(id, seconds) => {
            worker(cluster, id).health.on_failure(true, ago(seconds));
            worker(cluster, id).health.on_tick(now, || false);
        }
        Ejected(id, cause) => {
            let ejection = WorkerEjection::new(cause, "");
            worker(cluster, id).health.restore(ejection.clone(), ago(60));
            worker(cluster, id).health.on_tick(now, || false);
            if cause == CrashLoop {
                *losses(cluster, id) = SessionLosses::looping(now);
            }
            let record = worker_ejection_record(NodeId(id), Some((epoch(id), ejection)));
            cluster.push(version_0_record(record))?;
        }
        Assigned(id, seconds) => {
            worker(cluster, id).health.on_assigned(ago(seconds));
            worker(cluster, id).health.on_tick(now, || true);
        }
        LostOnce(id) => losses(cluster, id).on_loss(true, LossCause::Unknown, now),
        Flaky(id) => {
            (0..2).for_each(|_| losses(cluster, id).on_loss(false, LossCause::NoShard, now))
        }
        Expected(id) => state(cluster).on_duplicate_registration(NodeId(id), now),

        Shard(index, phase) => {
            let new = NewPartition::shard(phase.owner());
            cluster.push(partition_record(&new, TOPIC, index, LeaderEpoch(0), version))?;
            cluster.push(version.versioned(phase.to_record(shard(index), version)))?;
        }
        Serves(id, count) => {
            let first = image.topics().by_id(TOPIC).unwrap().partition_count() as i32;
            (first..).take(count).for_each(|index| given(cluster, &[Shard(index, open(id))]));
        }
        Opened(id, index, seconds) => {
            given(cluster, &[Shard(index, open(id))]);
            worker(cluster, id).activity.on_opened(shard(index), Duration::ZERO, ago(seconds));
            worker(cluster, id).health.on_open_ended(true, ago(seconds));
        }
        Announced(id, index) => {
            given(cluster, &[Shard(index, opening(id))]);
            worker(cluster, id).activity.set_announced(shard(index), true);
        }
        Testing(id, index) => {
            given(cluster, &[Announced(id, index)]);
            worker(cluster, id).activity.on_test_started(shard(index));
        }
        FailedOn(id, seconds) => {
            let health = state(cluster).shard_mut(shard(0));
            health.on_failure(NodeId(id), true, ago(seconds), &mut Rng::new(0));
        }
        History(suspicion, failed_tests) => edit_failure(cluster, |failure| {
            failure.crash_history = vec![suspicion as u8, 0, 0, failed_tests, 0, 0].into();
            failure.is_suspect = suspicion >= Suspect;
        })?,
        LastAttempt(id) => {
            edit_failure(cluster, |failure| failure.worker = Some((NodeId(id), epoch(id))))?;
        }
        Reported(count) => edit_failure(cluster, |failure| {
            failure.failure_count = count;
            failure.is_reported = true;
        })?,
        Quarantined(seconds) => {
            let end = WallTime(cluster.wall_time().0 + 1000 * seconds);
            given(cluster, &[History(Isolated, 2)]);
            edit_failure(cluster, |failure| failure.quarantine_end = Some(end))?;
        }

        LastCrash(seconds) => state(cluster).crashes.on_crash(ago(seconds), ago(seconds)),
        FailOver(seconds) => *state(cluster) = ShardLeaderState::new(&image, ago(seconds)),
        BalancerSetting(name, value) => {
            let key = format!("quorate.balancer.{name}");
            cluster.push(config_record(&ConfigResource::cluster(), &key, Some(value)))?;
        }
        TopicDeleted => cluster.push(version_0_record(deleted_topic_record(TOPIC)))?,
        RecoveryWait => cluster.push(version_0_record(recovery_lease_wait_record(Some(SECOND))))?,
        BudgetLeft(units) => cluster.spend_budget(cluster.remaining_budget() - units),

        Expired(id) => {
            given(cluster, &[Fencing(id)]);
            MANAGER.take_shards(cluster, NodeId(id), Default::default())?;
            given(cluster, &[Fenced(id)]);
            cluster.managers_mut().isr_removals.on_broker_fenced(NodeId(id));
        }
        Returned(id) => {
            given(cluster, &[Silent(id, 0)]);
            cluster.push(unfence_broker_record(NodeId(id), epoch(id)))?;
            MANAGER.start_worker_session(cluster, NodeId(id))?;
        }
        Report(id, kind) => {
            let shard = image.topics().partition(shard(0)).unwrap();
            let is_of_target = matches!(kind, ShardReport::PREPARED | ShardReport::PREPARE_FAILED);
            let epoch = if is_of_target { shard.partition_epoch.0 } else { shard.leader_epoch.0 };
            let report = ShardReport { topic_id: TOPIC.0, kind, epoch, ..Default::default() };
            MANAGER.apply_shard_reports(cluster, NodeId(id), &[report])?;
        }
        Maintained => _ = MANAGER.maintain_shards(cluster)?,
    }
    Ok(())
}

fn register(
    cluster: &mut Cluster<'_>,
    id: WorkerId,
    epoch: BrokerEpoch,
    max_shards: i32,
) -> Result<(), EarlyReturn> {
    let mut record = RegisterBrokerRecord {
        broker_id: id,
        broker_epoch: epoch.0,
        fenced: false,
        ..Default::default()
    };
    let address = format!("host-{}", id % 10);
    WorkerRegistration { address, max_shards, session_timeout_ms: 9000, ..Default::default() }
        .add_to(&mut record.unknown_tags);
    cluster.push(MetadataVersion::DEFAULT.versioned(record))
}

fn edit_failure(
    cluster: &mut Cluster<'_>,
    edit: impl FnOnce(&mut ShardFailure),
) -> Result<(), EarlyReturn> {
    let mut failure = stored_failure(cluster);
    edit(&mut failure);
    cluster.push(version_0_record(shard_failure_record(shard(0), Some(&failure))))
}

fn stored_failure(cluster: &Cluster<'_>) -> ShardFailure {
    cluster.image().shard_failure(shard(0)).unwrap_or_default()
}

fn state<'a>(cluster: &'a mut Cluster<'_>) -> &'a mut ShardLeaderState {
    &mut cluster.managers_mut().shards
}

fn worker<'a>(cluster: &'a mut Cluster<'_>, id: WorkerId) -> &'a mut WorkerState {
    state(cluster).worker_mut(NodeId(id))
}

fn losses<'a>(cluster: &'a mut Cluster<'_>, id: WorkerId) -> &'a mut SessionLosses {
    let location = WorkerLocation::of(cluster.image().broker(NodeId(id)).unwrap());
    state(cluster).session_losses_mut(location)
}

/// The phase of shard 0.
fn phase(cluster: &mut Cluster<'_>) -> ShardPhase {
    phase_of(cluster.image(), shard(0)).unwrap()
}

pub(crate) fn shard(index: ShardIndex) -> PartitionId {
    PartitionId::new(TOPIC, index)
}

pub(crate) fn opening(owner: WorkerId) -> ShardPhase {
    ShardPhase::Opening { owner: NodeId(owner) }
}

pub(crate) fn open(owner: WorkerId) -> ShardPhase {
    ShardPhase::Open { owner: NodeId(owner) }
}

pub(crate) fn preparing(owner: WorkerId, target: WorkerId) -> ShardPhase {
    ShardPhase::Preparing { owner: NodeId(owner), target: NodeId(target) }
}

fn closing(owner: WorkerId, target: Option<WorkerId>) -> ShardPhase {
    ShardPhase::Closing { owner: NodeId(owner), target: target.map(NodeId) }
}
