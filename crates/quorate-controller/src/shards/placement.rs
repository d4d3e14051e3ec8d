//! Builds and queries the [`OwnerCandidates`], using the active controller's health state.

use std::collections::BTreeMap;

use quorate_engine::Proposal;
use quorate_metadata::PartitionId;
use quorate_placement::PlacementSpec;
use quorate_types::{ErrorCode, Rng};

use super::ShardControlManager;
use super::candidates::{ChosenOwner, NoOwner, OwnerCandidates, ShardToPlace, placer_refusal};
use crate::context::{ControllerContext, ManagerProposal};
use crate::error::ApiError;
use crate::partitions::placement_rules::check_placer_result;
use crate::partitions::topic_to_place::{MeteredTopic, TopicToPlace};
use crate::records::NewPartition;

/// A choice among this many workers takes about as long as a record.
const WORKERS_PER_BUDGET_UNIT: usize = 8;

/// Spends the budget for work that looks at every worker, such as listing the candidates. A round
/// can have hundreds of heartbeats, and ends only if they count that work.
///
/// Call this after the shards are handled, so that each step handles at least one.
pub(super) fn spend_budget_for_workers<C: ControllerContext>(proposal: &mut Proposal<'_, C>) {
    proposal.spend_budget(proposal.image().broker_count() / WORKERS_PER_BUDGET_UNIT);
}

/// The workers that can get shards in the state of the proposal.
pub(super) fn current_candidates<C: ControllerContext>(
    proposal: &Proposal<'_, C>,
) -> OwnerCandidates {
    let image = proposal.image();
    let managers = proposal.managers();

    // Workers often die together. A shard that went to a silent worker would wait for another
    // session to expire, and would count as a cause of that worker's crash.
    let mut candidates = OwnerCandidates::new(image, |id| {
        let is_silent = managers.shards.overdue_workers.contains(&id)
            || managers.isr_removals.is_leaving_isrs(id);
        (!is_silent).then(|| managers.shards.worker_rank(id))
    });

    for (id, standing) in candidates.standings_mut() {
        let Some(worker) = managers.shards.workers.get(&id) else {
            continue;
        };
        standing.window = worker.health.window();
        standing.is_flaky = managers.shards.is_flaky(image, id, proposal.now());
        standing.is_proven = worker.activity.is_proven();

        // Other shards wait for a test to end, so a test whose `open` hangs no longer counts.
        standing.is_testing = worker.is_testing(image, id) && !worker.health.is_stalled();
    }
    candidates
}

impl<C: ControllerContext> ShardControlManager<'_, C> {
    /// Places the new shards of a topic. They are unowned if no worker is available or has room.
    pub(crate) fn place_new_shards(
        &self,
        proposal: &mut Proposal<'_, C>,
        topic: &str,
        new_configs: &BTreeMap<String, String>,
        spec: PlacementSpec,
    ) -> Result<Vec<NewPartition>, ApiError> {
        // The existing shards lose keys to the new ones.
        if spec.start_partition > 0 {
            proposal.managers_mut().sessions.record_general_revocation();
        }

        let mut candidates = current_candidates(proposal);
        spend_budget_for_workers(proposal);

        let unowned = || (0..spec.partitions).map(|_| NewPartition::shard(None)).collect();
        if candidates.is_empty() {
            return Ok(unowned());
        }

        // These shards serve nobody yet, so they can be the trials of new workers.
        candidates.trust(|_| true);
        candidates.standings_mut().for_each(|(_, standing)| standing.is_testing = false);

        let (rng, state) = proposal.rng_and_state();
        let placer = self.controller.placer();
        let described =
            MeteredTopic::new(TopicToPlace::new(self.controller, state, topic, new_configs));
        let first =
            ShardToPlace { placer, topic: &described, index: spec.start_partition, failed_on: &[] };
        let place = |workers: &[_]| {
            let placed = placer.place(rng, &described, spec, workers).map_err(placer_refusal)?;
            Ok(check_placer_result(topic, spec, workers, &placed).map(|()| placed))
        };
        let result = candidates.place_in_first_tier(first, |_| true, place);
        let rule_budget = described.into_budget();
        proposal.spend_budget(rule_budget);

        let placed = match result {
            Ok((placed, _)) => placed?,
            Err(reason) if reason.lacks_capacity => return Ok(unowned()),
            Err(reason) => {
                // The search for the reason has looked at every worker again.
                spend_budget_for_workers(proposal);
                let message =
                    format!("The shards of topic '{topic}' would have no owner: {reason}.");
                return Err(ApiError::new(ErrorCode::InvalidReplicationFactor, message));
            }
        };

        // The placer knows no limits. The periodic task offers the surplus to the other workers.
        let mut owners: Vec<_> = placed.iter().map(|owner| owner.first().copied()).collect();
        let mut rooms = BTreeMap::new();
        let now = proposal.now();
        for owner in &mut owners {
            let Some(id) = *owner else { continue };
            let room = rooms.entry(id).or_insert_with(|| proposal.image().shard_room(id));
            if *room == 0 {
                *owner = None;
            } else {
                *room -= 1;
                proposal.managers_mut().shards.worker_mut(id).health.on_assigned(now);
            }
        }
        Ok(owners.into_iter().map(NewPartition::shard).collect())
    }

    /// Calls `choose` for an existing shard.
    pub(super) fn ask_candidates<T>(
        &self,
        proposal: &mut Proposal<'_, C>,
        candidates: &mut OwnerCandidates,
        id: PartitionId,
        choose: impl FnOnce(&mut OwnerCandidates, &mut Rng, ShardToPlace<'_>) -> T,
    ) -> T {
        let shard = proposal.managers().shards.shards.get(&id);
        let failed_on = shard.map(|shard| shard.failed_on().to_vec()).unwrap_or_default();

        let (rng, state) = proposal.rng_and_state();
        let topic = MeteredTopic::new(TopicToPlace::existing(self.controller, state, id.topic));
        let placer = self.controller.placer();
        let shard = ShardToPlace { placer, topic: &topic, index: id.index, failed_on: &failed_on };
        let result = choose(candidates, rng, shard);

        let work = candidates.len() + candidates.take_check_count();
        let rule_budget = topic.into_budget();
        proposal.spend_budget(work / WORKERS_PER_BUDGET_UNIT + rule_budget);
        result
    }

    /// One of the best workers for a shard.
    pub(super) fn choose_worker(
        &self,
        proposal: &mut Proposal<'_, C>,
        candidates: &mut OwnerCandidates,
        id: PartitionId,
    ) -> Result<ChosenOwner, NoOwner> {
        self.ask_candidates(proposal, candidates, id, |candidates, rng, shard| {
            candidates.choose(rng, shard, |_| true)
        })
    }
}
