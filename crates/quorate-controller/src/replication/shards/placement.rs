//! Chooses the workers of shards, with the controller's placer.

use std::collections::BTreeMap;

use quorate_engine::Proposal;
use quorate_metadata::PartitionId;
use quorate_metadata::balancing::BrokerMark;
use quorate_placement::{PlacementSpec, ReplicaPlacer, UsableBroker};
use quorate_types::{ErrorCode, NodeId, catch_panic};

use crate::context::{ControllerContext, ManagerProposal};
use crate::error::ApiError;
use crate::records::NewPartition;
use crate::replication::ReplicationControlManager;
use crate::replication::active_brokers::ActiveBrokers;
use crate::replication::placement_rules::describe_broker;
use crate::replication::replica_assignment::{TopicToPlace, check_placer_result};

/// A choice among this many workers takes about as long as a record.
const WORKERS_PER_BUDGET_UNIT: usize = 8;

/// The workers that can get shards now, with the shards that they have or prepare. It is valid while only shards change.
pub(super) struct Candidates(Vec<UsableBroker>);

impl Candidates {
    pub(super) fn new<C: ControllerContext>(proposal: &Proposal<'_, C>) -> Candidates {
        let image = proposal.image();
        if image.recovery_lease_wait().is_some() {
            return Candidates(Vec::new());
        }

        let active = ActiveBrokers::from_proposal(proposal);
        let (mut workers, mut demoted) = (Vec::new(), Vec::new());
        for broker in
            image.brokers().filter(|it| it.worker.is_some() && active.get(it.id).is_some())
        {
            match describe_broker(image, broker.id) {
                (worker, None) => workers.push(worker),
                (worker, Some(BrokerMark::Demote)) => demoted.push(worker),
                (_, Some(BrokerMark::Drain)) => {}
            }
        }

        // A demoted worker is better than none.
        if workers.is_empty() {
            workers = demoted;
        }

        // Workers often die together. The shards of one would wait for the session of the next, and be blamed for
        // its death.
        workers.retain(|worker| !proposal.managers().shards.overdue_workers.contains(&worker.id));
        Candidates(workers)
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Those that `keep` accepts.
    pub(super) fn filter(&self, keep: impl Fn(NodeId) -> bool) -> Candidates {
        Candidates(self.0.iter().filter(|worker| keep(worker.id)).cloned().collect())
    }

    pub(super) fn add_shard(&mut self, id: NodeId) {
        if let Some(worker) = self.0.iter_mut().find(|worker| worker.id == id) {
            worker.replica_count += 1;
            worker.leader_count += 1;
        }
    }
}

impl<C: ControllerContext> ReplicationControlManager<'_, C> {
    /// Places the new shards of a topic. They are unowned if no worker is active.
    pub(in crate::replication) fn place_new_shards(
        &self,
        proposal: &mut Proposal<'_, C>,
        placer: &dyn ReplicaPlacer,
        topic: &str,
        new_configs: &BTreeMap<String, String>,
        spec: PlacementSpec,
    ) -> Result<Vec<NewPartition>, ApiError> {
        let Candidates(workers) = Candidates::new(proposal);
        if workers.is_empty() {
            return Ok((0..spec.partitions).map(|_| NewPartition::shard(None)).collect());
        }

        let (rng, state) = proposal.rng_and_state();
        let described = TopicToPlace::new(self.controller, state, topic, new_configs);
        let placed = placer.place(rng, &described, spec, &workers).map_err(|error| {
            let message = format!("The placer finds no worker for topic '{topic}': {error}");
            ApiError::new(ErrorCode::InvalidReplicationFactor, message)
        })?;
        check_placer_result(topic, spec, &workers, &placed)?;

        Ok(placed.iter().map(|owner| NewPartition::shard(owner.first().copied())).collect())
    }

    /// The next worker of a shard whose owner leaves: the emptiest one that the rules allow, if the placer accepts it.
    ///
    /// In a rolling replacement that is a new worker. Any other would pass the shard on when its own turn comes.
    pub(super) fn choose_successor(
        &self,
        proposal: &mut Proposal<'_, C>,
        candidates: &Candidates,
        id: PartitionId,
    ) -> Result<NodeId, String> {
        proposal.spend_budget(candidates.len() / WORKERS_PER_BUDGET_UNIT);

        let described = TopicToPlace::existing(self.controller, proposal.state(), id.topic);
        let emptiest = catch_panic(|| {
            let placer = self.controller.placer();
            let has_rules = placer.check_rules(&described, &[]).is_some();
            let violations = |worker| placer.check_rules(&described, &[worker]).map(|it| it.count);
            let key = |worker| (has_rules.then(|| violations(worker)), fill_level(worker));
            candidates.0.iter().min_by_key(|worker| key(*worker)).cloned()
        });

        let offered = Candidates(Vec::from_iter(emptiest.ok().flatten()));
        self.choose_worker(proposal, &offered, id)
            .or_else(|_| self.choose_worker(proposal, candidates, id))
    }

    /// The next worker of a shard, or why the placer has found none.
    ///
    /// A placer that chooses at random spreads single shards unevenly. So it is asked twice, and the worker with fewer
    /// shards wins (Mitzenmacher, "The Power of Two Choices").
    pub(super) fn choose_worker(
        &self,
        proposal: &mut Proposal<'_, C>,
        Candidates(workers): &Candidates,
        id: PartitionId,
    ) -> Result<NodeId, String> {
        if workers.is_empty() {
            return Err("no worker is active".to_owned());
        }
        proposal.spend_budget(workers.len() / WORKERS_PER_BUDGET_UNIT);

        let (rng, state) = proposal.rng_and_state();
        let described = TopicToPlace::existing(self.controller, state, id.topic);
        let spec =
            PlacementSpec { start_partition: id.index, partitions: 1, replication_factor: 1 };

        // A panic would fail a heartbeat or the fencing of a worker, and so cost all its shards.
        let mut place = || {
            let placed =
                catch_panic(|| self.controller.placer().place(rng, &described, spec, workers))
                    .map_err(|panic| format!("the placer {panic}"))?
                    .map_err(|error| format!("the placer finds no worker: {error}"))?;
            let chosen = workers.iter().find(|worker| placed == [[worker.id]]);
            chosen.ok_or_else(|| "the placer has not returned one of the active workers".to_owned())
        };
        let first = place()?;
        let second = if workers.len() > 1 { place()? } else { first };
        Ok(if fill_level(second) < fill_level(first) { second.id } else { first.id })
    }
}

/// The shards of a worker for its weight.
fn fill_level(worker: &UsableBroker) -> u64 {
    (worker.replica_count as u64 * 1_000_000) / u64::from(worker.weight.max(1))
}
