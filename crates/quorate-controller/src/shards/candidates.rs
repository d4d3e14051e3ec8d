//! Who may own a shard, or why nobody may. Placement, drains, `quorate health` and the commands all
//! ask [`OwnerCandidates`], so they agree.
//!
//! 1. A worker is excluded if it is fenced, leaving, marked for a drain, or late with its
//!    heartbeats.
//! 2. Of the others, those remain that violate the fewest rules of the placer, and are below their
//!    limit of shards.
//! 3. They are sorted into tiers: first by failures, of this shard on the worker and of the worker
//!    in general; then demoted workers last; then by [`WorkerRank`].
//! 4. The placer chooses within the first tier. If the placer refuses, it is offered the next tier.
//!
//! So a low rank or a demotion never leaves a shard without an owner. For example, a demoted worker
//! gets a shard if it is the only one in that shard's pool.
//!
//! Only the active controller knows all ranks. So `quorate brokers drain` may find a successor, and
//! then have to wait for that worker's trial.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;

use quorate_metadata::MetadataImage;
use quorate_metadata::balancing::BrokerMark;
use quorate_metadata::shards::EjectionCause;
use quorate_placement::{PlacementSpec, ReplicaPlacer, TopicDescriber, UsableBroker};
use quorate_types::{NodeId, Rng, catch_panic};

use super::WorkerRank;
use crate::partitions::placement_rules::describe_broker;

/// Most explanations ask the placer about only a few excluded workers. After this many, it is asked
/// about all of them in one call, so that it does not parse the rules for each.
const MAX_SINGLE_CHECKS: usize = 16;

/// A reason names this many of the excluded workers.
const MAX_NAMED_WORKERS: usize = 3;

/// A shard that needs an owner.
#[derive(Clone, Copy)]
pub(crate) struct ShardToPlace<'a> {
    /// The controller's placer.
    pub placer: &'a dyn ReplicaPlacer,
    /// The shard's topic.
    pub topic: &'a dyn TopicDescriber,
    /// The shard's index.
    pub index: i32,
    /// The workers on which the shard has failed recently, once for each failure and in order.
    pub failed_on: &'a [NodeId],
}

/// The worker that a shard should go to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChosenOwner {
    /// The worker.
    pub worker: NodeId,
    /// The worker's rank. No other worker that may own the shard is likely to do better.
    pub rank: WorkerRank,
    pub(super) tier: Tier,
}

/// Why no worker may own a shard. It is displayed as a clause, such as
/// `no worker may own it; worker 4 is drained`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoOwner {
    reason: String,
    /// Whether a worker is excluded only for late heartbeats. Either the heartbeats arrive soon, or
    /// the worker's session ends.
    pub(super) is_temporary: bool,
    /// Whether a worker could own the shard if it were not at its limit.
    pub(super) lacks_capacity: bool,
}

impl fmt::Display for NoOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

impl std::error::Error for NoOwner {}

/// The position of a worker in the order of preference for one shard. A smaller tier is better. All
/// comparisons of workers use this type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tier {
    failure_count: usize,
    /// Whether there is evidence against the worker, other than a crash loop that shards may have
    /// caused.
    is_unsound: bool,
    is_demoted: bool,
    has_failed_last: bool,
    rank: WorkerRank,
    is_new: bool,
    is_testing: bool,
}

impl Tier {
    /// A suspended or ejected worker counts as if the shard had already failed there. So a shard
    /// first returns to a healthy worker on which it has failed once, but eventually tries all.
    fn new(worker: NodeId, standing: Standing, failed_on: &[NodeId]) -> Tier {
        let own_failures = failed_on.iter().filter(|id| **id == worker).count();
        let assumed_failures = match standing.rank {
            // Unlike a worker with broken storage, this worker serves shards between its crashes.
            WorkerRank::Ejected if standing.is_in_crash_loop => 2,
            WorkerRank::Ejected => 3,
            // Otherwise the same failure could count twice.
            WorkerRank::Suspended if own_failures == 0 => 2,
            _ => 0,
        };

        let may_be_healthy = standing.is_in_crash_loop && !standing.is_flaky;
        Tier {
            failure_count: own_failures + assumed_failures,
            is_unsound: own_failures > 0 || (assumed_failures > 0 && !may_be_healthy),
            is_demoted: standing.is_demoted,
            has_failed_last: failed_on.last() == Some(&worker),
            rank: standing.rank,
            is_new: !standing.is_proven,
            is_testing: standing.is_testing,
        }
    }

    pub(super) fn is_sound(self) -> bool {
        !self.is_unsound
    }

    /// Whether the two workers differ only in how far they have proved themselves.
    pub(super) fn is_peer_of(self, other: Tier) -> bool {
        let class = |tier: Tier| (tier.failure_count, tier.is_unsound, tier.is_demoted);
        class(self) == class(other)
    }
}

/// The facts about a worker that determine its tier.
#[derive(Debug, Clone, Copy)]
pub(super) struct Standing {
    pub(super) rank: WorkerRank,
    pub(super) is_demoted: bool,
    /// Whether the worker is ejected only because it keeps losing its session.
    is_in_crash_loop: bool,
    /// The maximum number of shards that the worker can hold.
    limit: usize,
    /// How many more shards may spill over to the worker now.
    pub(super) window: usize,
    /// Whether earlier processes at the worker's address have crashed without any new shard.
    pub(super) is_flaky: bool,
    /// Whether the worker's process has settled a shard.
    pub(super) is_proven: bool,
    /// Whether the worker is testing a suspect. Other shards would spoil the evidence.
    pub(super) is_testing: bool,
    /// Whether the worker is opening or preparing a shard. This is computed on demand, because it
    /// requires a scan of the worker's shards.
    pub(super) is_receiving: Option<bool>,
}

/// A worker that may own the shard.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate<'a> {
    pub(super) broker: &'a UsableBroker,
    pub(super) standing: Standing,
    pub(super) tier: Tier,
}

impl Candidate<'_> {
    pub(super) fn is_empty(&self) -> bool {
        self.broker.replica_count == 0
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Exclusion {
    Fenced,
    Leaving,
    Drained,
    Silent,
}

impl Exclusion {
    fn description(self) -> &'static str {
        match self {
            Exclusion::Fenced => "is fenced",
            Exclusion::Leaving => "stops",
            Exclusion::Drained => "is marked for a drain",
            Exclusion::Silent => "sends no heartbeats",
        }
    }
}

/// How many rules of the last topic each worker violates.
#[derive(Debug)]
struct TopicViolations {
    topic: String,
    of_workers: Vec<u32>,
    /// By the position of the worker. These are counted only when an explanation needs them.
    of_excluded: RefCell<BTreeMap<usize, u32>>,
}

/// The workers that can receive shards now. The workers that violate the fewest placement rules
/// come first. They are ordered by failures, then with demoted workers last, then by
/// [`WorkerRank`].
#[derive(Debug, Default)]
pub struct OwnerCandidates {
    /// Sorted by id. A worker's counts include the shards that it is preparing. The list stays
    /// valid as long as only shards change.
    workers: Vec<UsableBroker>,
    standings: Vec<Standing>,
    excluded: Vec<(UsableBroker, Exclusion)>,
    is_waiting_after_recovery: bool,
    violations: Option<TopicViolations>,
    /// How often an explanation has asked the placer about an excluded worker.
    check_count: Cell<usize>,
}

impl OwnerCandidates {
    /// The candidates in an image. `rank_of` returns the rank of an active worker that is not
    /// ejected, or `None` if it sends no heartbeats. Only the active controller
    /// [knows](crate::__private::worker_rank) that; others can assume that all workers are
    /// trusted.
    pub fn new(
        image: &MetadataImage,
        rank_of: impl Fn(NodeId) -> Option<WorkerRank>,
    ) -> OwnerCandidates {
        if image.recovery_lease_wait().is_some() {
            return OwnerCandidates { is_waiting_after_recovery: true, ..Default::default() };
        }

        let mut candidates = OwnerCandidates::default();
        for registered in image.workers() {
            let (worker, mark) = describe_broker(image, registered.id);
            let rank = match mark {
                _ if registered.fenced => Err(Exclusion::Fenced),
                _ if registered.in_controlled_shutdown => Err(Exclusion::Leaving),
                Some(BrokerMark::Drain) => Err(Exclusion::Drained),
                _ => rank_of(worker.id).ok_or(Exclusion::Silent),
            };

            match rank {
                Ok(rank) => {
                    let cause = image.worker_ejection(worker.id).map(|ejection| ejection.cause);
                    candidates.standings.push(Standing {
                        rank: if cause.is_some() { WorkerRank::Ejected } else { rank },
                        is_in_crash_loop: cause == Some(EjectionCause::CrashLoop)
                            && rank != WorkerRank::Suspended,
                        is_demoted: mark.is_some(),
                        limit: image
                            .worker(worker.id)
                            .and_then(|info| info.max_shards)
                            .unwrap_or(usize::MAX),
                        window: 1,
                        is_flaky: false,
                        is_proven: false,
                        is_testing: false,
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
        if let Some(at) = self.position(id) {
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

    /// The worker that takes a shard over when `owner` gives the shard up or stops. The successor
    /// is the emptiest worker of its tier. In a rolling replacement that is a new worker, whereas
    /// an old worker would soon have to pass the shard on again.
    ///
    /// # Errors
    /// If no other worker may own the shard. A panic of the placer is an error too.
    pub(crate) fn choose_successor(
        &mut self,
        rng: &mut Rng,
        shard: ShardToPlace<'_>,
        owner: Option<NodeId>,
    ) -> Result<ChosenOwner, NoOwner> {
        // Two demoted workers would pass the shard back and forth.
        let is_owner_demoted =
            owner.and_then(|id| self.standing(id)).is_some_and(|standing| standing.is_demoted);
        let is_wanted = |candidate: Candidate<'_>| {
            Some(candidate.broker.id) != owner
                && !(is_owner_demoted && candidate.standing.is_demoted)
        };
        self.choose_emptiest(rng, shard, is_wanted)
    }

    /// The emptiest worker of a later tier that is emptier than `best`, and is not known to be
    /// worse. `avoids_crash_loops` excludes workers in a crash loop, unless `best` is in a crash
    /// loop too, or so many workers are that the others cannot take their shares.
    pub(super) fn choose_spill(
        &mut self,
        rng: &mut Rng,
        shard: ShardToPlace<'_>,
        best: ChosenOwner,
        avoids_crash_loops: bool,
    ) -> Option<ChosenOwner> {
        let looping = self.standings.iter().filter(|standing| standing.is_in_crash_loop).count();
        let needs_peer = avoids_crash_loops && 2 * looping < self.len();

        let best_level = fill_level(&self.workers[self.position(best.worker)?]);
        let is_wanted = |candidate: &Candidate<'_>| {
            let is_sound =
                candidate.tier.is_sound() && candidate.tier.is_demoted <= best.tier.is_demoted;
            candidate.tier > best.tier
                && (candidate.tier.is_peer_of(best.tier) || (is_sound && !needs_peer))
                && candidate.standing.rank != WorkerRank::Suspended
                && fill_level(candidate.broker) < best_level
        };

        let wanted = self.list(shard).filter(is_wanted);
        let emptiest = wanted.min_by_key(|candidate| fill_level(candidate.broker))?.broker.id;
        self.choose(rng, shard, |candidate| candidate.broker.id == emptiest).ok()
    }

    /// The emptiest of the best candidates that `is_wanted` accepts.
    pub(super) fn choose_emptiest(
        &mut self,
        rng: &mut Rng,
        shard: ShardToPlace<'_>,
        is_wanted: impl Fn(Candidate<'_>) -> bool,
    ) -> Result<ChosenOwner, NoOwner> {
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
        let mut full = Vec::new();
        for at in allowed {
            let candidate = self.candidate(at, shard);
            if !is_wanted(candidate) {
                continue;
            }
            if self.has_room(at) {
                order.push((candidate.tier, at));
            } else {
                full.push(at);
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

            let (tier, _) = members[0];
            match place(&workers) {
                Ok(placed) => return Ok((placed, tier)),
                Err(refusal) => first_refusal = first_refusal.or(Some(refusal)),
            }
        }

        let missing_capacity = full.first().map(|at| {
            let id = self.workers[*at].id;
            let limit = self.standings[*at].limit;
            format!("capacity is missing: worker {id} is at its limit of {limit} shards, and no other has room")
        });
        let reason = self.explain(Some(shard), missing_capacity.or(first_refusal));
        Err(NoOwner { lacks_capacity: !full.is_empty(), ..reason })
    }

    /// The candidates that may own the shard and have room, without asking the placer to choose.
    pub(super) fn list(&mut self, shard: ShardToPlace<'_>) -> impl Iterator<Item = Candidate<'_>> {
        let allowed = self.allowed_workers(shard);
        let this = &*self;
        allowed.into_iter().filter(|at| this.has_room(*at)).map(move |at| this.candidate(at, shard))
    }

    /// The position of a worker in the order for a shard; `None` if it is excluded.
    pub(super) fn tier(&self, id: NodeId, shard: ShardToPlace<'_>) -> Option<Tier> {
        Some(self.candidate(self.position(id)?, shard).tier)
    }

    /// Treats the probing workers that `is_chosen` accepts like trusted ones.
    pub(super) fn trust(&mut self, is_chosen: impl Fn(NodeId) -> bool) {
        for (id, standing) in self.standings_mut() {
            if standing.rank == WorkerRank::Probing && is_chosen(id) {
                standing.rank = WorkerRank::Trusted;
                standing.is_proven = true;
            }
        }
    }

    /// Whether any worker is at its limit. A full worker is no candidate, but can supply trial
    /// shards.
    pub(super) fn has_full_worker(&self) -> bool {
        (0..self.len()).any(|at| !self.has_room(at))
    }

    /// The number of the placer's checks for explanations, since the last call.
    pub(super) fn take_check_count(&self) -> usize {
        self.check_count.take()
    }

    pub(super) fn len(&self) -> usize {
        self.workers.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.workers.is_empty()
    }

    pub(super) fn standing(&self, id: NodeId) -> Option<Standing> {
        self.position(id).map(|at| self.standings[at])
    }

    pub(super) fn standings(&self) -> impl Iterator<Item = (NodeId, Standing)> {
        self.workers.iter().map(|worker| worker.id).zip(self.standings.iter().copied())
    }

    pub(super) fn standings_mut(&mut self) -> impl Iterator<Item = (NodeId, &mut Standing)> {
        self.workers.iter().map(|worker| worker.id).zip(&mut self.standings)
    }

    /// Counts a shard that was just given to the worker.
    pub(crate) fn add_shard(&mut self, id: NodeId) {
        if let Some(at) = self.position(id) {
            self.workers[at].replica_count += 1;
            self.workers[at].leader_count += 1;
            self.standings[at].is_receiving = Some(true);
            self.standings[at].window = self.standings[at].window.saturating_sub(1);
        }
    }

    /// Counts a suspect that was just given to the worker.
    pub(super) fn add_test(&mut self, id: NodeId) {
        self.add_shard(id);
        if let Some(at) = self.position(id) {
            self.standings[at].is_testing = true;
        }
    }

    /// Counts a shard that the worker has just given up.
    pub(crate) fn remove_shard(&mut self, id: NodeId) {
        if let Some(at) = self.position(id) {
            let worker = &mut self.workers[at];
            worker.replica_count = worker.replica_count.saturating_sub(1);
            worker.leader_count = worker.leader_count.saturating_sub(1);
        }
    }

    fn position(&self, id: NodeId) -> Option<usize> {
        self.workers.binary_search_by_key(&id, |worker| worker.id).ok()
    }

    fn has_room(&self, at: usize) -> bool {
        self.workers[at].replica_count < self.standings[at].limit
    }

    fn candidate(&self, at: usize, shard: ShardToPlace<'_>) -> Candidate<'_> {
        let broker = &self.workers[at];
        let standing = self.standings[at];
        Candidate { broker, standing, tier: Tier::new(broker.id, standing, shard.failed_on) }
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
        self.violations.take_if(|known| known.topic != shard.topic.name());
        let violations = self.violations.get_or_insert_with(|| TopicViolations {
            topic: shard.topic.name().to_owned(),
            of_workers: count_all_violations(shard, &self.workers),
            of_excluded: RefCell::default(),
        });

        let counts = &violations.of_workers;
        let fewest = counts.iter().min();
        (0..counts.len()).filter(|at| counts.get(*at) == fewest).collect()
    }

    /// The placer's refusal, and the workers that could own the shard if they were not excluded.
    fn explain(&self, shard: Option<ShardToPlace<'_>>, refusal: Option<String>) -> NoOwner {
        if self.is_waiting_after_recovery {
            let reason = "no shard opens until the leases from before the recovery have ended";
            return NoOwner {
                reason: reason.to_owned(),
                is_temporary: false,
                lacks_capacity: false,
            };
        }

        let mut reason = match refusal {
            Some(refusal) => refusal,
            None if self.workers.is_empty() => "no worker is available".to_owned(),
            None => "no other worker may own it".to_owned(),
        };

        let mut named_count = 0;
        let mut is_temporary = false;
        for (at, (worker, exclusion)) in self.excluded.iter().enumerate() {
            // Hundreds of workers can be excluded at once, and thousands of shards then need an
            // explanation. So the placer is asked only about a worker that would change the result.
            let is_silent = *exclusion == Exclusion::Silent;
            if named_count == MAX_NAMED_WORKERS && (is_temporary || !is_silent) {
                continue;
            }
            self.check_count.set(self.check_count.get() + 1);
            if let Some((shard, known)) = shard.zip(self.violations.as_ref())
                && self.violations_of_excluded(shard, known, at) > 0
            {
                continue;
            }

            is_temporary |= is_silent;
            if named_count < MAX_NAMED_WORKERS {
                named_count += 1;
                reason += &format!("; worker {} {}", worker.id, exclusion.description());
            }
        }
        NoOwner { reason, is_temporary, lacks_capacity: false }
    }

    fn violations_of_excluded(
        &self,
        shard: ShardToPlace<'_>,
        known: &TopicViolations,
        at: usize,
    ) -> u32 {
        let mut counts = known.of_excluded.borrow_mut();
        if counts.len() >= MAX_SINGLE_CHECKS && !counts.contains_key(&at) {
            let workers: Vec<_> = self.excluded.iter().map(|(worker, _)| worker.clone()).collect();
            counts.extend(count_all_violations(shard, &workers).into_iter().enumerate());
        }
        *counts.entry(at).or_insert_with(|| count_violations(shard, &self.excluded[at].0))
    }
}

fn count_all_violations(shard: ShardToPlace<'_>, workers: &[UsableBroker]) -> Vec<u32> {
    match catch_panic(|| shard.placer.count_owner_violations(shard.topic, workers)) {
        Ok(counts) if counts.len() == workers.len() => counts,
        // A rule that fails for one worker must still apply to the others.
        _ => workers.iter().map(|worker| count_violations(shard, worker)).collect(),
    }
}

/// A rule that panics counts as not violated. The placer is called afterwards anyway.
fn count_violations(shard: ShardToPlace<'_>, worker: &UsableBroker) -> u32 {
    let violations = catch_panic(|| shard.placer.check_rules(shard.topic, &[worker]));
    violations.ok().flatten().map_or(0, |violations| violations.count)
}

/// A placer that chooses at random spreads single shards unevenly. So it is asked twice, and the
/// worker with fewer shards wins (Mitzenmacher, "The Power of Two Choices").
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

/// A worker's number of shards, relative to its weight.
pub(super) fn fill_level(worker: &UsableBroker) -> u64 {
    (worker.replica_count as u64 * 1_000_000) / u64::from(worker.weight.max(1))
}
