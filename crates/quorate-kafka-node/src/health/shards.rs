//! The shards of single-owner topics that need attention.
//!
//! The check asks first whether a shard is served: it is open, and its owner has a lease. A known
//! cause only explains that, and reports it sooner. A shard that is unserved for
//! [`MAX_UNSERVED_TIME`] is a problem whatever the cause. The first row that fits counts.
//!
//! | The shard | List |
//! |---|---|
//! | belongs to a topic that has been in deletion for [`MAX_DELETION_TIME`] | `undeleted` |
//! | belongs to another topic in deletion | none |
//! | is open on a worker without a lease | `unserved` |
//! | is served, and has been preparing for [`MAX_PREPARE_TIME`] | `stuck` |
//! | is served | none |
//! | is quarantined | `quarantined` |
//! | is unowned, and no worker may own it | `unowned` |
//! | has failed since it was last open | `failing` |
//! | has not been open for [`MAX_UNSERVED_TIME`] | `unserved`, or `unowned` if it has no owner |
//!
//! The metadata has no times. So each controller notes in [`ShardTimers`] when it has published a
//! phase. The times outlast a failover, and begin again only on a controller that restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_controller::__private::{NoOwner, OwnerCandidates, SuccessorSearch, WorkerRank};
use quorate_metadata::shards::{EjectionCause, ShardPhase};
use quorate_metadata::{Delta, MetadataImage, Partition, PartitionId, Topic};
use quorate_types::{MonoTime, NodeId, TopicId};

use super::partitions::Outage;
use super::problem::format_duration;
use super::{MAX_EXAMPLES, PartitionExample, PartitionList, Problem, ProblemKind, format_count};

/// A handover takes less. With the session of a dead owner before it, an outage is reported within
/// a session and ten seconds.
const MAX_UNSERVED_TIME: Duration = Duration::from_secs(8);

/// Half of a worker's default timeout, so that a call that hangs is seen before the worker gives it
/// up.
const MAX_PREPARE_TIME: Duration = Duration::from_secs(60);

/// A deletion can open a shard before it closes it.
const MAX_DELETION_TIME: Duration = Duration::from_secs(30);

// `slow_controllers.rs` replaces this advice while commits are slow.
pub(super) const UNOWNED_ADVICE: &str = "start or restore one that meets the placement rules";
pub(super) const UNSERVED_ADVICE: &str =
    "read the log of the worker that is named, and kill it if it hangs";
pub(super) const CRASH_LOOP_ADVICE: &str =
    "Find out why it crashes; it gets shards again when it has run for a minute";
pub(super) const NO_LEASE_ADVICE: &str = "Check its connection to the active controller";

/// Since when shards have been unserved or preparing, and topics in deletion.
#[derive(Debug, Default)]
pub(crate) struct ShardTimers {
    /// The time runs on from one phase to the next, or a shard that passes from worker to worker
    /// would never be late.
    unserved: BTreeMap<PartitionId, MonoTime>,
    /// The overdue shards that have just opened: since when they were unserved, and when they
    /// opened. An owner that loses such a shard at once has not ended the outage.
    reopened: BTreeMap<PartitionId, (MonoTime, MonoTime)>,
    preparing: BTreeMap<PartitionId, MonoTime>,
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

        let is_recent = |(_, at): &(MonoTime, MonoTime)| now.since(*at) < MAX_UNSERVED_TIME;
        while let Some(outdated) =
            self.reopened.first_entry().filter(|entry| !is_recent(entry.get()))
        {
            outdated.remove();
        }

        for change in delta.shards() {
            let phase = change.after.as_ref().map(ShardPhase::of);

            if phase.is_some_and(|phase| {
                phase.serving_owner().is_none() && phase != ShardPhase::Deleted
            }) {
                let owner = change.before.as_ref().and_then(|before| before.leader);
                let earlier = owner.and_then(|owner| time_without_lease(delta.before(), owner));
                let is_planned = matches!(phase, Some(ShardPhase::Closing { .. }));
                let since = match self.reopened.remove(&change.key).filter(is_recent) {
                    Some((since, _)) if !is_planned => since,
                    _ => now - earlier.unwrap_or_default(),
                };
                self.unserved.entry(change.key).or_insert(since);
            } else if let Some(since) = self.unserved.remove(&change.key)
                && now.since(since) >= MAX_UNSERVED_TIME
            {
                self.reopened.insert(change.key, (since, now));
            }

            if matches!(phase, Some(ShardPhase::Preparing { .. })) {
                self.preparing.insert(change.key, now);
            } else {
                self.preparing.remove(&change.key);
            }
        }
    }

    pub(crate) fn overdue(&self, now: MonoTime) -> OverdueShards {
        let exceeding = |starts: &BTreeMap<PartitionId, MonoTime>, limit| {
            let times = starts.iter().map(|(id, at)| (*id, now.since(*at)));
            times.filter(|(_, time)| *time >= limit).collect()
        };
        let deletions =
            self.deletions.iter().filter(|(_, at)| now.since(**at) >= MAX_DELETION_TIME);
        OverdueShards {
            unserved: exceeding(&self.unserved, MAX_UNSERVED_TIME),
            preparing: exceeding(&self.preparing, MAX_PREPARE_TIME),
            deletions: deletions.map(|(topic, _)| *topic).collect(),
        }
    }
}

/// A worker is ejected for a missing lease after a whole session, so its shards have been unserved
/// for at least that long.
fn time_without_lease(image: &MetadataImage, worker: NodeId) -> Option<Duration> {
    image.worker_ejection(worker).filter(|ejection| ejection.cause == EjectionCause::NoLease)?;
    image.worker(worker).map(|info| info.session_timeout)
}

/// The shards and the deletions that take too long, as one controller has timed them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OverdueShards {
    /// How long each shard has been in that state, sorted by shard. The event loop makes these
    /// lists for each reading of the metrics, and a map of a million shards would take too long.
    unserved: Vec<(PartitionId, Duration)>,
    preparing: Vec<(PartitionId, Duration)>,
    deletions: BTreeSet<TopicId>,
}

impl OverdueShards {
    /// How long a shard has been unserved or preparing, if it is overdue.
    fn time_of(&self, shard: PartitionId) -> Option<Duration> {
        [&self.preparing, &self.unserved].into_iter().find_map(|times| {
            let place = times.binary_search_by_key(&shard, |(id, _)| *id).ok()?;
            Some(times[place].1)
        })
    }
}

/// The shards that need attention. Each shard is in one list.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShardHealth {
    /// Shards that no worker may own.
    pub unowned: PartitionList,
    /// Shards whose last attempt has failed. The controller keeps trying.
    pub failing: PartitionList,
    /// Shards that are quarantined because they crash their owners.
    pub quarantined: PartitionList,
    /// Shards that are not served for another reason: a call takes long, or the owner has no lease.
    pub unserved: PartitionList,
    /// Shards that are served, but whose preparation on another worker is taking too long.
    pub stuck: PartitionList,
    /// Shards that hold up the deletion of their topic.
    pub undeleted: PartitionList,
}

impl ShardHealth {
    /// The number of shards that are not served, for any reason.
    pub fn unserved_count(&self) -> usize {
        self.unowned.count + self.failing.count + self.quarantined.count + self.unserved.count
    }

    /// A problem for each list that has shards.
    pub(super) fn problems(&self) -> Vec<Problem> {
        let unowned = format!("not served, for lack of a worker; {UNOWNED_ADVICE}");
        let stuck = "been preparing for too long; read the log of the target worker";
        let undeleted = "up the deletion of a topic, which needs an active worker that can open and close every shard";

        let mut problems =
            Vec::from_iter(problem(ProblemKind::UnownedShards, &self.unowned, ARE, &unowned));
        problems.extend(self.problems_of_owned_shards());
        problems.extend(problem(
            ProblemKind::StuckShards,
            &self.stuck,
            ["shard has", "shards have"],
            stuck,
        ));
        problems.extend(problem(
            ProblemKind::StuckDeletion,
            &self.undeleted,
            ["shard holds", "shards hold"],
            undeleted,
        ));
        problems
    }

    /// The problems of a scan without `node`.
    pub(super) fn problems_without(&self, node: NodeId) -> impl Iterator<Item = Problem> {
        let rest = format!("no worker without node {node}; start another worker first");
        let subjects = ["shard would have", "shards would have"];
        let unowned = problem(ProblemKind::UnownedShards, &self.unowned, subjects, &rest);
        unowned.into_iter().chain(self.problems_of_owned_shards())
    }

    /// The shards that are not served although a worker may own them.
    fn problems_of_owned_shards(&self) -> impl Iterator<Item = Problem> {
        let failing = "not served, because the last attempt has failed; the controller keeps trying. Fix the cause; \
                       the worker's log also shows the error";
        let quarantined = "not served, and quarantined for killing workers; remove the cause, and run `quorate shards retry`";
        let unserved = format!("not served; {UNSERVED_ADVICE}");
        [
            problem(ProblemKind::FailingShards, &self.failing, ARE, failing),
            problem(ProblemKind::QuarantinedShards, &self.quarantined, ARE, quarantined),
            problem(ProblemKind::UnservedShards, &self.unserved, ARE, &unserved),
        ]
        .into_iter()
        .flatten()
    }
}

const ARE: [&str; 2] = ["shard is", "shards are"];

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

/// The workers that are ejected. At most [`MAX_EXAMPLES`] are named. A detail is text from the
/// worker, and can name topics.
pub(super) fn ejection_problems(image: &MetadataImage) -> Vec<Problem> {
    let unfenced =
        image.ejected_workers().filter(|id| image.broker(*id).is_some_and(|broker| !broker.fenced));
    let mut ejected = unfenced.filter_map(|id| Some((id, image.worker_ejection(id)?)));

    let mut problems = Vec::new();
    for (id, ejection) in ejected.by_ref().take(MAX_EXAMPLES) {
        let remedy = match ejection.cause {
            EjectionCause::CrashLoop => CRASH_LOOP_ADVICE,
            EjectionCause::NoLease => NO_LEASE_ADVICE,
            _ => "Repair or replace it; it gets one trial shard a minute",
        };
        let summary = format!("Worker {id} is ejected, because {}. {remedy}", ejection.cause);
        problems.push(Problem {
            detail: Some(ejection.reason).filter(|reason| !reason.is_empty()),
            ..Problem::new(ProblemKind::EjectedWorker, Some(id), summary)
        });
    }

    let others = ejected.count();
    if others > 0 {
        let summary =
            format!("{} ejected", format_count(others, "more worker is", "more workers are"));
        problems.push(Problem::new(ProblemKind::EjectedWorker, None, summary));
    }
    problems
}

/// Sorts the shards of one image into the lists.
#[derive(Debug)]
pub(super) struct ShardCheck {
    overdue: OverdueShards,
    /// Why no shard can get an owner, if that is so.
    obstacle: Option<NoOwner>,
    workers_without_lease: BTreeSet<NodeId>,
}

impl ShardCheck {
    pub(super) fn new(image: &MetadataImage, overdue: OverdueShards) -> ShardCheck {
        let lacks_lease = |id: &NodeId| {
            image
                .worker_ejection(*id)
                .is_some_and(|ejection| ejection.cause == EjectionCause::NoLease)
        };
        ShardCheck {
            overdue,
            obstacle: OwnerCandidates::new(image, |_| Some(WorkerRank::Trusted)).obstacle(),
            workers_without_lease: image.ejected_workers().filter(lacks_lease).collect(),
        }
    }

    /// Whether a shard that has an owner can need attention.
    pub(super) fn has_candidates(&self, image: &MetadataImage) -> bool {
        self.overdue != OverdueShards::default()
            || !self.workers_without_lease.is_empty()
            || image.has_shard_failures()
    }

    pub(super) fn check_shard(
        &self,
        health: &mut ShardHealth,
        image: &MetadataImage,
        topic: Topic<'_>,
        index: i32,
        shard: &Partition,
    ) {
        let id = PartitionId::new(topic.id(), index);
        let phase = ShardPhase::of(shard);
        let is_unowned = phase == ShardPhase::Unowned;
        let overdue_time = self.overdue.time_of(id);
        let lacks_lease =
            phase.serving_owner().is_some_and(|owner| self.workers_without_lease.contains(&owner));

        // The reason why it had no owner is outdated when it has one.
        let failure = image.shard_failure(id).filter(|failure| {
            phase.serving_owner().is_none() && (is_unowned || failure.worker.is_some())
        });
        let is_quarantined =
            is_unowned && failure.as_ref().is_some_and(|failure| failure.is_quarantined());
        let obstacle = self.obstacle.as_ref().filter(|_| is_unowned && !is_quarantined);

        let list = match &failure {
            _ if image.is_being_deleted(id.topic) => {
                let is_overdue = self.overdue.deletions.contains(&id.topic);
                (is_overdue && phase != ShardPhase::Deleted).then_some(&mut health.undeleted)
            }
            _ if lacks_lease => Some(&mut health.unserved),
            _ if phase.serving_owner().is_some() => overdue_time.map(|_| &mut health.stuck),
            _ if is_quarantined => Some(&mut health.quarantined),
            _ if obstacle.is_some() => Some(&mut health.unowned),
            Some(failure) if failure.worker.is_none() => Some(&mut health.unowned),
            // The death of an earlier owner does not explain why this one takes long.
            Some(failure) if failure.has_crashes() && !is_unowned && overdue_time.is_some() => {
                Some(&mut health.unserved)
            }
            Some(_) => Some(&mut health.failing),
            // The only workers that may own it are late with their heartbeats, again and again.
            None if is_unowned => overdue_time.map(|_| &mut health.unowned),
            None => overdue_time.map(|_| &mut health.unserved),
        };
        let Some(list) = list else { return };

        list.add(|| {
            let mut state = describe_phase(phase);
            if lacks_lease {
                state += "; its owner has no lease";
            } else if let Some(time) = overdue_time {
                let what =
                    if phase.serving_owner().is_some() { " for" } else { "; not served for" };
                state += &format!("{what} {}", format_duration(time));
            }

            if let Some(obstacle) = obstacle {
                state += &format!("; {obstacle}");
            } else if let Some(failure) = &failure {
                state += &format!("; {failure}");
            }
            example(topic, index, shard, state)
        });
    }

    /// Checks that a shard would be served in an outage.
    pub(super) fn check_shard_in_outage(
        &self,
        health: &mut ShardHealth,
        image: &MetadataImage,
        outage: &mut Outage,
        (topic, index, shard): (Topic<'_>, i32, &Partition),
    ) {
        let phase = ShardPhase::of(shard);
        if outage.ignores_non_redundant || phase == ShardPhase::Deleted {
            return;
        }

        // The stop of another node makes an outage of shards no worse, and controllers are stopped
        // after their workers.
        let has_live_owner =
            phase.owner().is_some_and(|owner| outage.live_brokers.contains(&owner));
        if !outage.stops_worker && (has_live_owner || phase == ShardPhase::Unowned) {
            return;
        }

        let missing = if has_live_owner {
            None
        } else {
            missing_successor(&mut outage.successors, image, topic, index)
        };
        match missing {
            Some(reason) => {
                health.unowned.add(|| {
                    example(topic, index, shard, format!("{}; {reason}", describe_phase(phase)))
                });
            }
            // Whatever its owner does wrong ends with that owner.
            None if !has_live_owner && phase.owner().is_some() => {}
            None => self.check_shard(health, image, topic, index, shard),
        }
    }
}

/// Why no good worker would take a shard over; `None` if one would.
fn missing_successor(
    successors: &mut SuccessorSearch,
    image: &MetadataImage,
    topic: Topic<'_>,
    index: i32,
) -> Option<String> {
    let successor = match successors.find(image, topic, index) {
        Ok(successor) => successor,
        Err(reason) => return Some(reason.to_string()),
    };

    let state = match successor.rank {
        WorkerRank::Trusted | WorkerRank::Probing => return None,
        WorkerRank::Suspended => {
            "has failed its last attempt, or takes long to open a shard; `quorate shards move` tries it again"
        }
        WorkerRank::Ejected => "is ejected",
    };
    Some(format!("the best other worker is {}, which {state}", successor.worker))
}

fn example(topic: Topic<'_>, index: i32, shard: &Partition, state: String) -> PartitionExample {
    PartitionExample { shard_state: Some(state), ..PartitionExample::new(topic, index, shard, 1) }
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
