//! Starts the moves that a balancer has planned on an earlier state, and those that cannot wait for
//! a plan.

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::{LeaderRecovery, Partition, PartitionId};
use quorate_placement::balancer::Move;
use quorate_protocol::extensions::HandOver;
use quorate_protocol::records::PartitionChangeRecord;
use quorate_types::{NodeId, TopicId};

use super::ReplicationControlManager;
use super::change_builder::unchanged_record;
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

    /// Moves the leaderships of a broker's replicas that are out of space to members of their ISRs
    /// that have room, as many as this step allows. Their writes fail meanwhile, so this also
    /// happens during a pause or a reassignment.
    pub(crate) fn hand_over_leaders_without_space(
        &self,
        proposal: &mut Proposal<'_, C>,
        broker: NodeId,
    ) -> Result<(), EarlyReturn> {
        if !proposal.image().is_out_of_space(broker) {
            return Ok(());
        }

        let image = proposal.image().clone();
        let led = image.topics().leaders_on(broker);
        for (id, partition) in led.filter(|(_, led)| image.is_replica_out_of_space(led, broker)) {
            if proposal.is_budget_spent() {
                break;
            }
            let active = ActiveBrokers::from_proposal(proposal);
            let record = partition
                .replicas
                .iter()
                .find_map(|to| election_record(active, id, &partition, *to));
            push_partition_change(proposal, record)?;
        }
        Ok(())
    }
}

/// Moves a leadership that a store's node has offered, if another replica has all committed entries
/// and can store more. The old leader stays in the ISR or joins the ELR, so it remains electable.
pub(crate) fn hand_over<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    leader: NodeId,
    request: &HandOver,
) -> Result<bool, EarlyReturn> {
    let id = PartitionId::new(TopicId(request.topic_id), request.index);
    let partition = proposal.image().topics().partition(id).filter(|partition| {
        (partition.leader, partition.leader_epoch.0) == (Some(leader), request.leader_epoch)
            && partition.leader_recovery == LeaderRecovery::Recovered
    });
    let Some(partition) = partition else {
        return Ok(false);
    };

    // A log that has been through a crash may win only a comparison of the logs.
    let active = ActiveBrokers::from_proposal(proposal);
    let disks = &proposal.managers().disks;
    let is_intact = |node| disks.stores.get(node).is_some_and(|store| store.is_intact);
    let successors = partition.replicas.iter().copied().filter(|&node| {
        node != leader
            && (partition.is_in_isr(node) || (partition.is_in_elr(node) && is_intact(node)))
            && active.can_lead(&partition, node)
            && !active.image.is_replica_out_of_space(&partition, node)
            && !disks.is_hung(node, proposal.now())
    });
    let successor =
        successors.min_by_key(|&node| (!partition.is_in_isr(node), active.is_marked(node)));

    let record = successor.map(|successor| {
        let mut record = PartitionChangeRecord { leader: successor.0, ..unchanged_record(id) };
        if !partition.is_in_isr(successor) {
            let complete = partition.elr.iter().chain(&partition.isr);
            let mut elr =
                Vec::from_iter(complete.map(|node| node.0).filter(|id| *id != successor.0));
            elr.sort_unstable();
            record.isr = Some(vec![successor.0]);
            record.eligible_leader_replicas = Some(elr);
        }
        record
    });
    push_partition_change(proposal, record)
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
