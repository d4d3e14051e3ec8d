//! The shards of single-owner topics that need attention.
//!
//! A shard has no replicas that could be out of sync, and passes through all its phases in every move. So only these
//! states are problems. The first row that fits counts.
//!
//! | The shard | List |
//! |---|---|
//! | belongs to a topic that has been in deletion for [`DELETION_TIME_MAX`] | `undeleted` |
//! | belongs to another topic in deletion | none |
//! | is unowned and set aside | `set_aside` |
//! | is unowned, and no worker can take it | `unowned` |
//! | has failed to open since it was last open | `failing` |
//! | has been in its phase for [`PREPARE_TIME_MAX`] or [`OPEN_OR_CLOSE_TIME_MAX`] | `stuck` |
//!
//! The metadata has no times. So each controller notes in [`ShardTimers`] when it has published a phase. The times
//! outlast a failover, and begin again only on a controller that restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_metadata::shards::ShardPhase;
use quorate_metadata::{Delta, MetadataImage, Partition, PartitionId, Topic};
use quorate_types::{MonoTime, NodeId, TopicId};

use super::partitions::Outage;
use super::problem::format_duration;
use super::{PartitionExample, PartitionList, Problem, ProblemKind, format_count};

/// Half of a worker's default timeout for these calls, so that a call that hangs is seen before the worker gives it up.
const OPEN_OR_CLOSE_TIME_MAX: Duration = Duration::from_secs(15);

/// The same for `prepare`.
const PREPARE_TIME_MAX: Duration = Duration::from_secs(60);

/// A deletion can open a shard before it closes it.
const DELETION_TIME_MAX: Duration = Duration::from_secs(30);

/// When the current phases and deletions have begun. Open and unowned shards have no entry.
#[derive(Debug, Default)]
pub(crate) struct ShardTimers {
    /// The start of each shard's phase, and how long it may take.
    phases: BTreeMap<PartitionId, (MonoTime, Duration)>,
    deletions: BTreeMap<TopicId, MonoTime>,
}

impl ShardTimers {
    pub(crate) fn on_published(&mut self, now: MonoTime, delta: &Delta) {
        let image = delta.after();
        if !image.features().has_tables() {
            return;
        }

        let since = |topic| (topic, self.deletions.get(&topic).copied().unwrap_or(now));
        self.deletions = image.topics_being_deleted().map(since).collect();

        for change in delta.partitions() {
            let topic = image.topics().by_id(change.key.topic);
            let shard = change.after.filter(|_| topic.is_some_and(|it| it.is_single_owner()));
            let time_max = match shard.as_ref().map(ShardPhase::of) {
                Some(ShardPhase::Preparing { .. }) => PREPARE_TIME_MAX,
                Some(ShardPhase::Opening { .. } | ShardPhase::Closing { .. }) => {
                    OPEN_OR_CLOSE_TIME_MAX
                }
                _ => {
                    self.phases.remove(&change.key);
                    continue;
                }
            };
            self.phases.insert(change.key, (now, time_max));
        }
    }

    pub(crate) fn overdue(&self, now: MonoTime) -> OverdueShards {
        let phases = self.phases.iter().filter(|(_, (since, max))| now.since(*since) >= *max);
        let deletions =
            self.deletions.iter().filter(|(_, at)| now.since(**at) >= DELETION_TIME_MAX);
        OverdueShards {
            phases: phases.map(|(id, (since, _))| (*id, now.since(*since))).collect(),
            deletions: deletions.map(|(topic, _)| *topic).collect(),
        }
    }
}

/// The phases of shards and the deletions that take too long, as one controller has timed them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OverdueShards {
    /// How long each of these shards has been in its phase.
    phases: BTreeMap<PartitionId, Duration>,
    deletions: BTreeSet<TopicId>,
}

/// The shards that need attention. Each is in one list.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShardHealth {
    /// Those that no worker can take.
    pub unowned: PartitionList,
    /// Those whose last attempt to open has failed. The controller keeps trying.
    pub failing: PartitionList,
    /// Those that get no further worker, because their owners have died while they opened them.
    pub set_aside: PartitionList,
    /// Those that have been opening, preparing or closing for long.
    pub stuck: PartitionList,
    /// Those that hold up the deletion of their topic.
    pub undeleted: PartitionList,
    /// Whether the unowned ones wait for the leases from before a disaster recovery.
    is_waiting_after_recovery: bool,
}

impl ShardHealth {
    /// A problem for each list that has shards.
    pub(super) fn problems(&self) -> Vec<Problem> {
        let unowned = if self.is_waiting_after_recovery {
            "no owner until the leases from before the recovery have ended; wait for one session"
        } else {
            "no owner, because no worker is active; start one"
        };
        let failing = "not open, and the controller keeps trying; remove the cause, which the worker's log has too";
        let set_aside = "set aside, because workers have died while opening; remove the cause, and run \
                         `quorate shards retry`";
        let stuck =
            "been in one phase for long; check the worker's log, and kill a worker that hangs";
        let undeleted = "up the deletion of a topic, which needs an active worker that can open and close every shard";

        [
            problem(
                ProblemKind::UnownedShards,
                &self.unowned,
                ["shard has", "shards have"],
                unowned,
            ),
            problem(
                ProblemKind::FailingShards,
                &self.failing,
                ["shard does", "shards do"],
                failing,
            ),
            problem(
                ProblemKind::SetAsideShards,
                &self.set_aside,
                ["shard is", "shards are"],
                set_aside,
            ),
            problem(ProblemKind::StuckShards, &self.stuck, ["shard has", "shards have"], stuck),
            problem(
                ProblemKind::StuckDeletion,
                &self.undeleted,
                ["shard holds", "shards hold"],
                undeleted,
            ),
        ]
        .into_iter()
        .flatten()
        .collect()
    }

    /// The problem of a scan without `node`.
    pub(super) fn problem_without(&self, node: NodeId) -> Option<Problem> {
        let rest = format!("no worker without node {node}; start another worker first");
        let subjects = ["shard would have", "shards would have"];
        problem(ProblemKind::UnownedShards, &self.unowned, subjects, &rest)
    }
}

fn problem(
    kind: ProblemKind,
    list: &PartitionList,
    [one, several]: [&str; 2],
    rest: &str,
) -> Option<Problem> {
    let summary = format!("{} {rest}", format_count(list.count, one, several));
    (list.count > 0)
        .then(|| Problem { partitions: list.clone(), ..Problem::new(kind, None, summary) })
}

/// Sorts the shards of one image into the lists.
#[derive(Debug)]
pub(super) struct ShardCheck {
    overdue: OverdueShards,
    has_active_worker: bool,
    /// In the check of an outage: whether it ends the last worker, and that is not accepted.
    loses_last_worker: Option<bool>,
}

impl ShardCheck {
    pub(super) fn new(
        image: &MetadataImage,
        overdue: OverdueShards,
        outage: Option<&Outage>,
    ) -> ShardCheck {
        let workers = || image.brokers().filter(|it| it.worker.is_some() && it.is_active());
        let has_active_worker = workers().next().is_some();
        let loses_last_worker = outage.map(|outage| {
            let has_live_worker = workers().any(|it| outage.live_brokers.contains(&it.id));
            has_active_worker && !has_live_worker && !outage.ignores_non_redundant
        });
        ShardCheck { overdue, has_active_worker, loses_last_worker }
    }

    /// Whether a shard that has an owner can need attention.
    pub(super) fn has_candidates(&self, image: &MetadataImage) -> bool {
        self.overdue != OverdueShards::default() || image.has_shard_failures()
    }

    pub(super) fn check_shard(
        &self,
        health: &mut ShardHealth,
        image: &MetadataImage,
        topic: Topic<'_>,
        index: i32,
        shard: &Partition,
    ) {
        let (id, phase) = (PartitionId::new(topic.id(), index), ShardPhase::of(shard));
        let is_unowned = phase == ShardPhase::Unowned;
        let failure = image.shard_failure(id);
        let time_in_phase = self.overdue.phases.get(&id);
        health.is_waiting_after_recovery = image.recovery_lease_wait().is_some();

        // Any worker can take a shard, so a stop matters only if no worker remains.
        let list = if let Some(loses_last_worker) = self.loses_last_worker {
            (loses_last_worker && phase != ShardPhase::Deleted).then_some(&mut health.unowned)
        } else if image.is_being_deleted(id.topic) {
            let is_overdue = self.overdue.deletions.contains(&id.topic);
            (is_overdue && phase != ShardPhase::Deleted).then_some(&mut health.undeleted)
        } else if is_unowned && failure.as_ref().is_some_and(|it| it.is_set_aside) {
            Some(&mut health.set_aside)
        } else if is_unowned && (!self.has_active_worker || health.is_waiting_after_recovery) {
            Some(&mut health.unowned)
        } else if failure.is_some() {
            Some(&mut health.failing)
        } else {
            time_in_phase.map(|_| &mut health.stuck)
        };
        let Some(list) = list else { return };

        list.add(|| {
            let mut state = describe_phase(phase);
            if let Some(time) = time_in_phase {
                state += &format!(" for {}", format_duration(*time));
            }
            if let Some(failure) = &failure {
                state += &format!("; {failure}");
            }
            PartitionExample {
                shard_state: Some(state),
                ..PartitionExample::new(topic, index, shard, 1)
            }
        });
    }
}

/// The phase, with the worker that has to act in it.
fn describe_phase(phase: ShardPhase) -> String {
    match (phase, phase.owner()) {
        (ShardPhase::Preparing { owner, target }, _) => {
            format!("open on worker {owner}, and preparing on worker {target}")
        }
        (_, Some(owner)) => format!("{} on worker {owner}", phase.name()),
        (_, None) => phase.name().to_owned(),
    }
}
