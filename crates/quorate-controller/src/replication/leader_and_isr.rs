//! Updates leaders and ISRs when brokers come and go.

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::__private::SelectionPosition;
use quorate_metadata::{Partition, PartitionId, Selection};
use quorate_protocol::extensions::{Extension, LogReports};
use quorate_protocol::messages::BrokerHeartbeatRequest;
use quorate_types::{NodeId, TopicId};

use super::ReplicationControlManager;
use super::change_builder::{PartitionChangeBuilder, PartitionChangeRules};
use super::election::Election;
use super::reported_logs::{is_current_report, reported_partition};
use super::unclean_recovery::{Evidence, collect_evidence};
use crate::context::{ControllerContext, ManagerProposal};
use crate::partitions::active_brokers::{ActiveBrokers, BrokerCache};
use crate::partitions::for_each_selected;
use crate::partitions::isr_removals::IsrRemovalPosition;

/// Why a broker leaves all ISRs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IsrRemovalReason {
    /// The broker is fenced, has restarted after a clean shutdown, or stores watermarks. It has all
    /// records that it acknowledged, or will report their loss, so it can join ELRs.
    Clean,
    /// The broker has restarted after an unclean shutdown and may have lost records, so it also
    /// leaves the ELRs.
    Unclean,
    /// The broker does not return with its log, so it also leaves the ELRs. No heartbeat cancels
    /// this removal.
    Unregistered,
}

/// The progress of removing a broker from its partitions. Pass the default in the first step. A
/// cursor that belongs to another broker also starts from the beginning.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct IsrRemovalCursor {
    broker: Option<NodeId>,
    /// Whether `position` is in the broker's ELRs, which are processed after its ISRs.
    has_left_isrs: bool,
    position: IsrRemovalPosition,
}

/// A broker that leaves ISRs. [`ActiveBrokers`] excludes it already, so it is not elected again.
#[derive(Debug, Clone, Copy)]
pub(super) struct BrokerToRemove {
    pub id: NodeId,
    /// Whether the broker has all records that it acknowledged, as far as is known. Only then can
    /// the broker join ELRs.
    pub is_clean: bool,
}

impl BrokerToRemove {
    /// Removes the broker from the partition of a change.
    pub fn remove_from(self, change: &mut PartitionChangeBuilder<'_>) {
        if self.is_clean {
            change.remove_from_isr(self.id);
        } else {
            change.remove_after_unclean_shutdown(self.id);
        }
    }
}

/// What consecutive partition changes have in common. The cache is valid while only partitions
/// change.
#[derive(Default)]
pub(super) struct PartitionChangeCache {
    /// The rules of the last topic, because partitions of a topic mostly follow each other.
    rules: Option<(TopicId, PartitionChangeRules)>,
    brokers: BrokerCache,
}

impl<C: ControllerContext> ReplicationControlManager<'_, C> {
    /// Elects leaders of as many leaderless partitions as this step allows. Returns the position
    /// for the next step, if there are more.
    pub(crate) fn elect_missing_leaders(
        &self,
        proposal: &mut Proposal<'_, C>,
        from: SelectionPosition,
    ) -> Result<Option<SelectionPosition>, EarlyReturn> {
        let mut cache = PartitionChangeCache::default();
        for_each_selected(proposal, Selection::Leaderless, from, |proposal, id, partition| {
            let mut change = PartitionChangeBuilder::new(id, partition);
            self.push_change(proposal, &mut cache, id.topic, &mut change)
        })
    }

    /// Stores the reports of logs in a heartbeat, and holds the elections that have waited for
    /// them. The size of the field limits this work to one step.
    pub(crate) fn handle_log_reports(
        &self,
        proposal: &mut Proposal<'_, C>,
        request: &BrokerHeartbeatRequest,
        is_fenced: bool,
    ) -> Result<(), EarlyReturn> {
        let broker = NodeId(request.broker_id);
        let mut field = LogReports::find_in(&request.unknown_tags);
        if let Some(field) = &mut field {
            field.reports.retain(|report| is_current_report(proposal.image(), broker, report));
        }

        let now = proposal.now();
        proposal.managers_mut().reported_logs.on_heartbeat(now, request, field.as_ref(), is_fenced);

        let mut cache = PartitionChangeCache::default();
        for report in field.iter().flat_map(|field| &field.reports) {
            self.elect_if_leaderless(proposal, &mut cache, reported_partition(report))?;
        }
        Ok(())
    }

    /// Holds the elections whose wait for a replica has ended, as many as this step allows. Returns
    /// whether all leaderless partitions are checked. Otherwise the next call continues the check.
    pub(crate) fn check_waiting_elections(
        &self,
        proposal: &mut Proposal<'_, C>,
    ) -> Result<bool, EarlyReturn> {
        let now = proposal.now();
        proposal.managers_mut().unclean_elections.tick(now);
        proposal.managers_mut().reported_logs.schedule_check_after_silence(now);

        let logs = &proposal.managers().reported_logs;
        if logs.next_check.is_none() && !logs.has_reports() {
            return Ok(true);
        }

        let from = logs.next_check.unwrap_or_default();
        let next = self.elect_missing_leaders(proposal, from)?;
        proposal.managers_mut().reported_logs.next_check = next;
        Ok(next.is_none())
    }

    /// What is known of the replicas of a partition that has no leader.
    pub(super) fn evidence<'a>(
        &self,
        proposal: &'a Proposal<'_, C>,
        id: PartitionId,
        partition: &Partition,
    ) -> Evidence<'a> {
        let active = ActiveBrokers::from_proposal(proposal);
        collect_evidence(active, id, partition, self.controller.unclean_recovery_timeout())
    }

    /// Elects a leader by the rules of its topic, if the partition has none. A replica that has
    /// just got a directory can lead, and would otherwise wait for the periodic election.
    pub(super) fn elect_if_leaderless(
        &self,
        proposal: &mut Proposal<'_, C>,
        cache: &mut PartitionChangeCache,
        id: PartitionId,
    ) -> Result<(), EarlyReturn> {
        let Some(partition) = proposal.image().topics().partition(id) else {
            return Ok(());
        };
        if partition.leader.is_some() {
            return Ok(());
        }
        self.push_change(
            proposal,
            cache,
            id.topic,
            &mut PartitionChangeBuilder::new(id, &partition),
        )
    }

    /// Removes a broker from as many ISRs, and then ELRs, as this step allows. Returns the cursor
    /// for the next step, if there are more.
    ///
    /// The broker is not active from now on. After the last step the caller must fence it, or
    /// replace or remove its registration: that record ends the removal.
    pub(crate) fn remove_broker(
        &self,
        proposal: &mut Proposal<'_, C>,
        id: NodeId,
        reason: IsrRemovalReason,
        from: IsrRemovalCursor,
    ) -> Result<Option<IsrRemovalCursor>, EarlyReturn> {
        let removals = &mut proposal.managers_mut().isr_removals;
        if reason == IsrRemovalReason::Unregistered {
            removals.start_permanent_isr_removal(id);
        } else {
            removals.start_isr_removal(id);
        }

        let has_elr = proposal.image().features().is_elr_enabled();
        let broker = BrokerToRemove { id, is_clean: reason == IsrRemovalReason::Clean || !has_elr };
        let start = IsrRemovalCursor { broker: Some(id), ..Default::default() };
        let mut cursor = if from.broker == Some(id) { from } else { start };

        if !cursor.has_left_isrs {
            let next = self.continue_removal(proposal, Selection::InIsr(id), broker, cursor)?;
            if next.is_some() {
                return Ok(next);
            }
            cursor = IsrRemovalCursor { has_left_isrs: true, ..start };
        }

        if broker.is_clean {
            return Ok(None);
        }
        self.continue_removal(proposal, Selection::InElr(id), broker, cursor)
    }

    fn continue_removal(
        &self,
        proposal: &mut Proposal<'_, C>,
        selection: Selection,
        broker: BrokerToRemove,
        cursor: IsrRemovalCursor,
    ) -> Result<Option<IsrRemovalCursor>, EarlyReturn> {
        let from = proposal.managers().isr_removals.resume_position(broker.id, cursor.position);
        let next = match proposal.image().worker(broker.id) {
            Some(_) => self.shards().take_shards(proposal, broker.id, from)?,
            None => self.remove_from_selected(proposal, selection, from, broker)?,
        };
        let Some(next) = next else {
            return Ok(None);
        };

        let position =
            proposal.managers().isr_removals.position_in_current_removal(broker.id, next);
        Ok(Some(IsrRemovalCursor { position, ..cursor }))
    }

    /// Removes a broker whose controlled shutdown has begun from as many ISRs as this step allows.
    /// Returns the position for the next step, if there are more.
    pub(crate) fn drain_broker(
        &self,
        proposal: &mut Proposal<'_, C>,
        id: NodeId,
        from: SelectionPosition,
    ) -> Result<Option<SelectionPosition>, EarlyReturn> {
        let broker = BrokerToRemove { id, is_clean: true };
        self.remove_from_selected(proposal, Selection::InIsr(id), from, broker)
    }

    /// Removes a broker from as many selected partitions as this step allows, and elects other
    /// leaders. Returns the position for the next step, if there are more.
    pub(super) fn remove_from_selected(
        &self,
        proposal: &mut Proposal<'_, C>,
        selection: Selection,
        from: SelectionPosition,
        broker: BrokerToRemove,
    ) -> Result<Option<SelectionPosition>, EarlyReturn> {
        let mut cache = PartitionChangeCache::default();
        for_each_selected(proposal, selection, from, |proposal, id, partition| {
            let mut change = PartitionChangeBuilder::new(id, partition);
            broker.remove_from(&mut change);
            self.push_change(proposal, &mut cache, id.topic, &mut change)
        })
    }

    /// Completes a change by the rules of its topic, and pushes its record if anything differs.
    pub(super) fn push_change(
        &self,
        proposal: &mut Proposal<'_, C>,
        cache: &mut PartitionChangeCache,
        topic: TopicId,
        change: &mut PartitionChangeBuilder<'_>,
    ) -> Result<(), EarlyReturn> {
        if cache.rules.is_none_or(|(known, _)| known != topic) {
            cache.rules = self.change_rules(proposal, topic).map(|rules| (topic, rules));
        }

        let active = ActiveBrokers::from_proposal(proposal).with_cache(&cache.brokers);
        if let Some((_, rules)) = &cache.rules
            && let Some(record) = change.build(active, rules)
        {
            self.log_if_unclean(proposal, change);
            proposal.push_metadata(rules.metadata_version.versioned(record))?;
        }
        Ok(())
    }

    /// The rules for the partitions of a topic; `None` if the topic does not exist, or if its
    /// partitions are shards.
    pub(super) fn change_rules(
        &self,
        proposal: &Proposal<'_, C>,
        topic: TopicId,
    ) -> Option<PartitionChangeRules> {
        let image = proposal.image();
        let topic = image.topics().by_id(topic).filter(|topic| !topic.is_single_owner())?;
        let rules = self.controller.topic_rules(proposal.state(), topic.name());

        Some(PartitionChangeRules {
            metadata_version: image.features().metadata_version(),
            elr_enabled: image.features().is_elr_enabled(),
            min_isr: rules.min_isr,
            recovery_timeout: self.controller.unclean_recovery_timeout(),
            election: if rules.allows_unclean_election {
                Election::Unclean
            } else {
                Election::Online
            },
        })
    }
}
