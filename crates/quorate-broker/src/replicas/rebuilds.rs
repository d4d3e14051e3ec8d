//! Decides when a failed replica of a store is opened again, as after a crash but without a
//! restart. The replica then mends its log, and copies what it lacks.
//!
//! 1. The broker reports the replica as `LOST`, which removes it from the ISR.
//! 2. Nothing more happens until another replica leads. The damaged log may be the best copy.
//! 3. The broker reports the replica as `INCOMPLETE`. That removes it from the ELR, where it would
//!    stay until the ISR reaches its minimum, which may need this very replica. The report also
//!    begins a new leader epoch.
//! 4. The log is opened again when no election trusts the replica, and its last leader epoch has
//!    ended. A late fetch of the failed log could otherwise add a shorter log to the ISR.

use std::collections::BTreeMap;

use quorate_metadata::{Partition, PartitionId};
use quorate_types::{DirectoryId, LeaderEpoch, NodeId};

/// So many rebuilds of a replica begin at once. Further ones wait for [`Rebuilds::resume`], or a
/// cause that lasts would keep the partition busy with new epochs and copies.
const MAX_REBUILDS: u32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RebuildStep {
    Wait,
    ReportIncomplete,
    Reopen,
}

#[derive(Debug, Default)]
struct Rebuild {
    count: u32,
    /// No fetch of the failed log has a later epoch.
    failed_in: Option<LeaderEpoch>,
    reported_in: Option<LeaderEpoch>,
}

#[derive(Debug, Default)]
pub(super) struct Rebuilds(BTreeMap<PartitionId, Rebuild>);

impl Rebuilds {
    /// The step that the caller must take now for the failed replica of `broker`.
    pub(super) fn take_step(
        &mut self,
        broker: NodeId,
        id: PartitionId,
        partition: &Partition,
    ) -> RebuildStep {
        let epoch = partition.leader_epoch;
        let rebuild = self.0.entry(id).or_default();
        let failed_in = *rebuild.failed_in.get_or_insert(epoch);
        if rebuild.count == MAX_REBUILDS
            || partition.leader.is_none()
            || partition.is_in_isr(broker)
        {
            return RebuildStep::Wait;
        }

        if epoch > failed_in && !partition.is_in_elr(broker) {
            *rebuild = Rebuild { count: rebuild.count + 1, ..Rebuild::default() };
            return RebuildStep::Reopen;
        }

        // A controller of Kafka begins no epoch for `INCOMPLETE`, and the replica is then reported
        // as lost again. So a second report in the same epoch could repeat for ever.
        let is_lost = partition.directory(broker) == Some(DirectoryId::LOST);
        if is_lost && rebuild.reported_in.replace(epoch) != Some(epoch) {
            return RebuildStep::ReportIncomplete;
        }
        RebuildStep::Wait
    }

    /// Allows one more rebuild to each replica that has reached the limit, and returns those.
    pub(super) fn resume(&mut self) -> Vec<PartitionId> {
        let mut resumed = Vec::new();
        for (id, rebuild) in self.0.iter_mut().filter(|(_, it)| it.count == MAX_REBUILDS) {
            rebuild.count -= 1;
            resumed.push(*id);
        }
        resumed
    }

    pub(super) fn on_replica_removed(&mut self, id: PartitionId) {
        self.0.remove(&id);
    }
}
