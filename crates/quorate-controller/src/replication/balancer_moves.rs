//! Starts the moves that a balancer has planned on an earlier state, and those that cannot wait for
//! a plan.

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::{LeaderRecovery, Partition, PartitionId};
use quorate_placement::balancer::Move;
use quorate_protocol::extensions::HandOver;
use quorate_protocol::records::PartitionChangeRecord;
use quorate_types::{NodeId, TopicId};

use super::ReplicationControlManager;
use super::change_builder::{PartitionChangeBuilder, unchanged_record};
use super::leader_and_isr::PartitionChangeCache;
use crate::context::{ControllerContext, ManagerProposal};
use crate::partitions::active_brokers::ActiveBrokers;
use crate::partitions::push_partition_change;
use crate::shards::is_single_owner;

impl<C: ControllerContext> ReplicationControlManager<'_, C> {
    /// Starts to move a shard, or elects another leader of a replicated partition. Returns whether
    /// the move was started.
    ///
    /// The move is dropped unless its source still has the open shard or leads, and its target is
    /// active and has no mark. A shard must not violate more rules of the placer afterwards, and
    /// its target must [accept moves](crate::ManagerState::accepts_shard_moves). A leader must be
    /// in the ISR.
    pub(crate) fn start_move(
        &self,
        proposal: &mut Proposal<'_, C>,
        planned: &Move,
    ) -> Result<bool, EarlyReturn> {
        let id = PartitionId::new(planned.topic, planned.partition);
        let partition = proposal.image().topics().partition(id);
        let Some(partition) = partition.filter(|partition| partition.leader == Some(planned.from))
        else {
            return Ok(false);
        };

        // Somebody else may have begun a move meanwhile, and a recovering leader must finish its
        // recovery first.
        if partition.is_reassigning()
            || partition.leader_recovery != LeaderRecovery::Recovered
            || planned.to == planned.from
        {
            return Ok(false);
        }

        let record = if is_single_owner(proposal.image(), id.topic) {
            self.shards().balancer_move_record(proposal, id, &partition, planned.to)
        } else {
            election_record(ActiveBrokers::from_proposal(proposal), id, &partition, planned.to)
        };
        push_partition_change(proposal, record)
    }

    /// Moves the leaderships of a sick node, and those of replicas that are out of space or that no
    /// follower reaches, as many as this step allows. Their writes fail meanwhile, so this also
    /// happens during a pause or a reassignment.
    pub(crate) fn hand_over_leaders(
        &self,
        proposal: &mut Proposal<'_, C>,
        broker: NodeId,
    ) -> Result<(), EarlyReturn> {
        let stores = proposal.managers().disks.stores.clone();
        let is_sick = stores.is_sick(broker);
        if !is_sick && !stores.is_missed(broker) && !proposal.image().is_out_of_space(broker) {
            return Ok(());
        }

        let image = proposal.image().clone();
        let must_move = |led: &Partition| {
            is_sick
                || image.is_replica_out_of_space(led, broker)
                || stores.is_cut_off(&image, led, broker)
        };
        let mut cache = PartitionChangeCache::default();
        for (id, partition) in image.topics().leaders_on(broker).filter(|(_, led)| must_move(led)) {
            if proposal.is_budget_spent() {
                break;
            }

            let active = ActiveBrokers::from_proposal(proposal);
            if active.is_passed_over(&partition, broker) {
                // The ordinary election follows, as if the node had been fenced.
                let mut change = PartitionChangeBuilder::new(id, &partition);
                change.remove_from_isr(broker);
                self.push_change(proposal, &mut cache, id.topic, &mut change)?;
            } else {
                let record = succession_record(active, id, &partition, &partition.replicas);
                push_partition_change(proposal, record)?;
            }
        }
        Ok(())
    }
}

/// Moves a leadership that a store's node has offered.
pub(crate) fn hand_over<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    leader: NodeId,
    request: &HandOver,
) -> Result<bool, EarlyReturn> {
    let id = PartitionId::new(TopicId(request.topic_id), request.index);
    let partition = proposal.image().topics().partition(id).filter(|partition| {
        (partition.leader, partition.leader_epoch.0) == (Some(leader), request.leader_epoch)
    });
    let Some(partition) = partition else {
        return Ok(false);
    };

    let named = Vec::from_iter(request.successors.iter().copied().map(NodeId));
    let successors = if named.is_empty() { &partition.replicas[..] } else { &named };
    let active = ActiveBrokers::from_proposal(proposal);
    let record = succession_record(active, id, &partition, successors);
    push_partition_change(proposal, record)
}

/// Elects the first of the successors that has all committed records and can store more.
fn succession_record(
    active: ActiveBrokers<'_>,
    id: PartitionId,
    partition: &Partition,
    successors: &[NodeId],
) -> Option<PartitionChangeRecord> {
    let disks = &active.managers.disks;
    let able = successors.iter().copied().filter(|&node| {
        Some(node) != partition.leader
            && partition.is_in_isr(node)
            && active.can_lead(partition, node)
            && !active.image.is_replica_out_of_space(partition, node)
            && !disks.is_hung(node, active.now)
            && !disks.stores.is_sick(node)
            && !disks.stores.is_cut_off(active.image, partition, node)
    });
    let successor = able.min_by_key(|&node| active.is_marked(node))?;
    Some(PartitionChangeRecord { leader: successor.0, ..unchanged_record(id) })
}

fn election_record(
    active: ActiveBrokers<'_>,
    id: PartitionId,
    partition: &Partition,
    leader: NodeId,
) -> Option<PartitionChangeRecord> {
    // Only a member of the ISR has all committed records.
    let is_valid = partition.is_in_isr(leader) && active.can_lead(partition, leader);
    (is_valid && !active.is_marked(leader))
        .then(|| PartitionChangeRecord { leader: leader.0, ..unchanged_record(id) })
}
