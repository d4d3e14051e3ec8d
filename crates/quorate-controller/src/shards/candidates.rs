//! Who may own a shard, or why nobody may. Placement, drains, `quorate health` and the commands all ask
//! [`OwnerCandidates`], so they agree.
//!
//! 1. A worker is excluded if it is fenced, leaving, marked for a drain, or late with its heartbeats.
//! 2. Of the others, those remain that violate the fewest rules of the placer.
//! 3. They are sorted into tiers: first by failures, of this shard on the worker and of the worker in general; then
//!    demoted workers last; then by [`WorkerRank`].
//! 4. The placer chooses within the first tier. If it refuses, it gets the next one.
//!
//! So a low rank or a demotion never leaves a shard without an owner. For example, a demoted worker gets a shard if it is
//! the only one in that shard's pool.

use std::borrow::Cow;
use std::fmt;

use quorate_metadata::MetadataImage;
use quorate_metadata::balancing::BrokerMark;
use quorate_metadata::shards::EjectionCause;
use quorate_placement::{PlacementSpec, ReplicaPlacer, TopicDescriber, UsableBroker};
use quorate_types::{NodeId, Rng, catch_panic};

use crate::partitions::placement_rules::describe_broker;

/// A reason names this many of the excluded workers.
const NAMED_WORKERS_MAX: usize = 3;

/// What the controller has seen of a worker, from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkerRank {
    /// It has opened a shard since it registered.
    Proven,
    /// It has not opened a shard yet.
    Unproven,
    /// Several shards have just failed on it, or it takes long to open a shard. The cause may be elsewhere.
    Failing,
    /// It is [ejected](MetadataImage::worker_ejection).
    Ejected,
}

/// A shard that needs an owner.
#[derive(Clone, Copy)]
pub struct ShardToPlace<'a> {
    /// The controller's placer.
    pub placer: &'a dyn ReplicaPlacer,
    /// The shard's topic.
    pub topic: &'a dyn TopicDescriber,
    /// The shard's index.
    pub index: i32,
    /// The workers on which it has failed recently, once for each failure and in their order.
    pub failed_on: &'a [NodeId],
}

/// The worker that a shard should go to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChosenOwner {
    /// The worker.
    pub worker: NodeId,
    /// Its rank. No worker that may own the shard is likely to do better.
    pub rank: WorkerRank,
    pub(super) tier: Tier,
}

/// Why no worker may own a shard. It is displayed as a clause, such as `no worker may own it; worker 4 is drained`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoOwner {
    reason: String,
    /// Whether a worker is only late with its heartbeats. They arrive soon, or its session ends.
    pub(super) is_temporary: bool,
}

impl fmt::Display for NoOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

impl std::error::Error for NoOwner {}

/// The position of a worker in the order for one shard. A smaller one is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tier {
    failure_count: usize,
    is_demoted: bool,
    has_failed_last: bool,
    rank: WorkerRank,
}

/// What the order of a worker depends on.
#[derive(Debug, Clone, Copy)]
pub(super) struct Standing {
    pub(super) rank: WorkerRank,
    pub(super) is_demoted: bool,
    /// Whether it is ejected only because it keeps losing its session.
    is_in_crash_loop: bool,
    /// Whether it is trying a suspect. Other shards would spoil the evidence, so they prefer the others of its tier.
    pub(super) has_suspect: bool,
    /// Whether it opens or prepares a shard. Finding out takes a pass over its shards, so that is done only on demand.
    pub(super) is_receiving: Option<bool>,
}

/// A worker that may own the shard.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate<'a> {
    pub(super) broker: &'a UsableBroker,
    pub(super) standing: Standing,
    pub(super) tier: Tier,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Exclusion {
    Fenced,
    Leaving,
    Drained,
    Silent,
}

/// The workers that can get shards now. Those that violate the fewest rules of the placer come first. Among them the order is
/// by failures, then demoted workers last, then by [`WorkerRank`].
#[derive(Debug, Default)]
pub struct OwnerCandidates {
    /// Their counts include the shards that they prepare. They stay valid while only shards change.
    workers: Vec<UsableBroker>,
    standings: Vec<Standing>,
    excluded: Vec<(UsableBroker, Exclusion)>,
    is_waiting_after_recovery: bool,
    /// The last topic, and the number of its rules that each worker violates.
    violations: Option<(String, Vec<u32>)>,
}

impl OwnerCandidates {
    /// The candidates in an image. `rank_of` returns the rank of an active worker that is not ejected, or `None` if it sends
    /// no heartbeats. Only the active controller [knows](crate::ManagerState::worker_rank) that; others can assume that all
    /// workers are proven.
    pub fn new(
        image: &MetadataImage,
        rank_of: impl Fn(NodeId) -> Option<WorkerRank>,
    ) -> OwnerCandidates {
        if image.recovery_lease_wait().is_some() {
            return OwnerCandidates { is_waiting_after_recovery: true, ..Default::default() };
        }

        let mut candidates = OwnerCandidates::default();
        for registered in image.brokers().filter(|broker| broker.worker.is_some()) {
            let (worker, mark) = describe_broker(image, registered.id);
            let rank = match mark {
                _ if registered.fenced => Err(Exclusion::Fenced),
                _ if registered.in_controlled_shutdown => Err(Exclusion::Leaving),
                Some(BrokerMark::Drain) => Err(Exclusion::Drained),
                _ => rank_of(worker.id).ok_or(Exclusion::Silent),
            };

            match rank {
                Ok(rank) => {
                    let cause = image.worker_ejection(worker.id).map(|it| it.cause);
                    candidates.standings.push(Standing {
                        rank: if cause.is_some() { WorkerRank::Ejected } else { rank },
                        is_in_crash_loop: cause == Some(EjectionCause::CrashLoop)
                            && rank != WorkerRank::Failing,
                        is_demoted: mark.is_some(),
                        has_suspect: false,
                        is_receiving: None,
                    });
                    candidates.workers.push(worker);
                }
                Err(exclusion) => candidates.excluded.push((worker, exclusion)),
            }
        }
        candidates
    }

    /// The candidates that would remain if this worker stopped.
    #[must_use]
    pub fn without(mut self, id: NodeId) -> OwnerCandidates {
        if let Some(at) = self.workers.iter().position(|worker| worker.id == id) {
            self.workers.remove(at);
            self.standings.remove(at);
        }
        self.excluded.retain(|(worker, _)| worker.id != id);
        OwnerCandidates { violations: None, ..self }
    }

    /// Why no shard at all can get an owner; `None` if some worker is not excluded.
    pub fn obstacle(&self) -> Option<NoOwner> {
        self.workers.is_empty().then(|| self.explain(None, None))
    }

    /// The worker that takes a shard over when `owner` gives it up or stops. It is the emptiest one of its tier: in a rolling
    /// replacement that is a new worker, and any other would pass the shard on when its own turn comes.
    ///
    /// # Errors
    /// If no other worker may own the shard. A panic of the placer is an error too.
    pub fn choose_successor(
        &mut self,
        rng: &mut Rng,
        shard: ShardToPlace<'_>,
        owner: Option<NodeId>,
    ) -> Result<ChosenOwner, NoOwner> {
        // Two demoted workers would pass the shard back and forth.
        let is_owner_demoted =
            owner.and_then(|id| self.standing(id)).is_some_and(|it| it.is_demoted);
        let is_wanted = |it: Candidate<'_>| {
            Some(it.broker.id) != owner && !(is_owner_demoted && it.standing.is_demoted)
        };

        self.choose_in_first_tier(shard, is_wanted, |workers| {
            let emptiest = workers.iter().min_by_key(|worker| fill_level(worker));
            let offered = emptiest.map(std::slice::from_ref).unwrap_or_default();
            ask_placer(rng, shard, offered).or_else(|_| ask_placer(rng, shard, workers))
        })
    }

    /// The placer's choice for a shard, among the candidates that `is_wanted` accepts.
    pub(super) fn choose(
        &mut self,
        rng: &mut Rng,
        shard: ShardToPlace<'_>,
        is_wanted: impl Fn(Candidate<'_>) -> bool,
    ) -> Result<ChosenOwner, NoOwner> {
        self.choose_in_first_tier(shard, is_wanted, |workers| ask_placer(rng, shard, workers))
    }

    /// Calls `place` with the workers of each tier, from the best on, until it succeeds.
    pub(super) fn place_in_first_tier<T>(
        &mut self,
        shard: ShardToPlace<'_>,
        is_wanted: impl Fn(Candidate<'_>) -> bool,
        mut place: impl FnMut(&[UsableBroker]) -> Result<T, String>,
    ) -> Result<(T, Tier), NoOwner> {
        let allowed = self.allowed_workers(shard);
        let mut order = Vec::with_capacity(allowed.len());
        for at in allowed {
            let broker = &self.workers[at];
            let standing = self.standings[at];
            let tier = tier_of(broker.id, standing, shard.failed_on);
            if is_wanted(Candidate { broker, standing, tier }) {
                order.push(((tier, standing.has_suspect), at));
            }
        }
        order.sort_unstable();

        let mut first_refusal = None;
        for members in order.chunk_by(|a, b| a.0 == b.0) {
            // Mostly all workers are in one tier.
            let workers = if members.len() == self.workers.len() {
                Cow::Borrowed(&self.workers[..])
            } else {
                members.iter().map(|(_, at)| self.workers[*at].clone()).collect()
            };

            let ((tier, _), _) = members[0];
            match place(&workers) {
                Ok(placed) => return Ok((placed, tier)),
                Err(refusal) => first_refusal = first_refusal.or(Some(refusal)),
            }
        }
        Err(self.explain(Some(shard), first_refusal))
    }

    pub(super) fn len(&self) -> usize {
        self.workers.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.workers.is_empty()
    }

    pub(super) fn standing(&self, id: NodeId) -> Option<Standing> {
        self.workers.iter().position(|worker| worker.id == id).map(|at| self.standings[at])
    }

    pub(super) fn standings(&self) -> impl Iterator<Item = (NodeId, Standing)> {
        self.workers.iter().map(|worker| worker.id).zip(self.standings.iter().copied())
    }

    pub(super) fn standings_mut(&mut self) -> impl Iterator<Item = (NodeId, &mut Standing)> {
        self.workers.iter().map(|worker| worker.id).zip(&mut self.standings)
    }

    /// Counts a shard that was just given to the worker.
    pub(super) fn add_shard(&mut self, id: NodeId) {
        if let Some(at) = self.workers.iter().position(|worker| worker.id == id) {
            self.workers[at].replica_count += 1;
            self.workers[at].leader_count += 1;
            self.standings[at].is_receiving = Some(true);
        }
    }

    fn choose_in_first_tier(
        &mut self,
        shard: ShardToPlace<'_>,
        is_wanted: impl Fn(Candidate<'_>) -> bool,
        place: impl FnMut(&[UsableBroker]) -> Result<NodeId, String>,
    ) -> Result<ChosenOwner, NoOwner> {
        let (worker, tier) = self.place_in_first_tier(shard, is_wanted, place)?;
        Ok(ChosenOwner { worker, rank: tier.rank, tier })
    }

    /// The positions of the workers that violate the fewest rules of the shard's topic.
    fn allowed_workers(&mut self, shard: ShardToPlace<'_>) -> Vec<usize> {
        self.violations.take_if(|(topic, _)| topic != shard.topic.name());
        let (_, counts) = self.violations.get_or_insert_with(|| {
            let counts = self.workers.iter().map(|worker| count_violations(shard, worker));
            (shard.topic.name().to_owned(), counts.collect())
        });

        let fewest = counts.iter().min();
        (0..counts.len()).filter(|at| counts.get(*at) == fewest).collect()
    }

    /// The placer's refusal, and the workers that could own the shard if they were not excluded.
    fn explain(&self, shard: Option<ShardToPlace<'_>>, refusal: Option<String>) -> NoOwner {
        if self.is_waiting_after_recovery {
            let reason = "no shard opens until the leases from before the recovery have ended";
            return NoOwner { reason: reason.to_owned(), is_temporary: false };
        }

        let meets_rules = |worker| shard.is_none_or(|shard| count_violations(shard, worker) == 0);
        let excluded = Vec::from_iter(self.excluded.iter().filter(|(it, _)| meets_rules(it)));

        let mut reason = match refusal {
            Some(refusal) => refusal,
            None if self.workers.is_empty() => "no worker is available".to_owned(),
            None => "no other worker may own it".to_owned(),
        };
        for (worker, exclusion) in excluded.iter().take(NAMED_WORKERS_MAX) {
            let state = match exclusion {
                Exclusion::Fenced => "is fenced",
                Exclusion::Leaving => "stops",
                Exclusion::Drained => "is marked for a drain",
                Exclusion::Silent => "sends no heartbeats",
            };
            reason += &format!("; worker {} {state}", worker.id);
        }

        let is_temporary = excluded.iter().any(|(_, exclusion)| *exclusion == Exclusion::Silent);
        NoOwner { reason, is_temporary }
    }
}

/// A bad worker counts as if the shard had failed there. So a shard returns to a good worker on which it has failed once,
/// and still tries the bad ones in the end.
fn tier_of(worker: NodeId, standing: Standing, failed_on: &[NodeId]) -> Tier {
    let own_failures = failed_on.iter().filter(|id| **id == worker).count();
    let assumed_failures = match standing.rank {
        // It serves shards between its crashes, which a worker with a broken storage never does.
        WorkerRank::Ejected if standing.is_in_crash_loop => 2,
        WorkerRank::Ejected => 3,
        // Otherwise the same failure could count twice.
        WorkerRank::Failing if own_failures == 0 => 2,
        _ => 0,
    };
    Tier {
        failure_count: own_failures + assumed_failures,
        is_demoted: standing.is_demoted,
        has_failed_last: failed_on.last() == Some(&worker),
        rank: standing.rank,
    }
}

/// A rule that panics is not violated. The placer is asked afterwards anyway.
fn count_violations(shard: ShardToPlace<'_>, worker: &UsableBroker) -> u32 {
    let violations = catch_panic(|| shard.placer.check_rules(shard.topic, &[worker]));
    violations.ok().flatten().map_or(0, |it| it.count)
}

/// A placer that chooses at random spreads single shards unevenly. So it is asked twice, and the worker with fewer shards
/// wins (Mitzenmacher, "The Power of Two Choices").
fn ask_placer(
    rng: &mut Rng,
    shard: ShardToPlace<'_>,
    workers: &[UsableBroker],
) -> Result<NodeId, String> {
    let spec = PlacementSpec { start_partition: shard.index, partitions: 1, replication_factor: 1 };

    // A panic would fail a heartbeat or the fencing of a worker, and so cost all its shards.
    let mut place = || {
        let placed = catch_panic(|| shard.placer.place(rng, shard.topic, spec, workers))
            .map_err(|panic| format!("the placer {panic}"))?
            .map_err(placer_refusal)?;
        let chosen = workers.iter().find(|worker| placed == [[worker.id]]);
        chosen.ok_or_else(|| "the placer has not returned one of the active workers".to_owned())
    };
    let first = place()?;
    let second = if workers.len() > 1 { place()? } else { first };
    Ok(if fill_level(second) < fill_level(first) { second.id } else { first.id })
}

/// The error of a placer as a clause.
pub(super) fn placer_refusal(error: impl fmt::Display) -> String {
    format!("the placer finds no worker: {}", error.to_string().trim_end_matches('.'))
}

/// The shards of a worker for its weight.
fn fill_level(worker: &UsableBroker) -> u64 {
    (worker.replica_count as u64 * 1_000_000) / u64::from(worker.weight.max(1))
}
