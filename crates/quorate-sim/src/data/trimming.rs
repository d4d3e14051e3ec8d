//! Makes the replicas apply and trim their logs, and carries their snapshots.

use std::time::Duration;

use bytes::Bytes;
use quorate_broker::replicas::{LogPosition, NeededSnapshot};
use quorate_metadata::PartitionId;
use quorate_types::{NodeId, Offset};

use super::Replication;
use super::brokers::{Fetcher, broker_node};
use super::simulation::{DataEvent, DataSimulation};
use crate::kafka::faults::cut_power;
use crate::violation::{CheckResult, InvariantViolation};

/// A snapshot on its way from a leader to a follower.
pub(super) struct SnapshotTransfer {
    fetcher: Fetcher,
    partition: PartitionId,
    needed: NeededSnapshot,
    /// `None` until the leader has read the snapshot.
    content: Option<(LogPosition, Bytes)>,
}

impl<R: Replication> DataSimulation<R> {
    /// Lets a random replica apply its entries, and sometimes trim them.
    pub(super) fn apply_and_trim(&mut self) -> CheckResult {
        let pause = self.pause();
        self.schedule(pause, DataEvent::ApplyAndTrim);

        let broker = self.random_broker();
        let id = self.partitions[self.nodes.rng.index(self.partitions.len())];
        let Some(high_watermark) = self.check_state(broker, id)? else {
            return Ok(());
        };
        if !self.nodes.rng.one_in(self.faults.trim_one_in) || self.store.has_states() {
            return Ok(());
        }

        let kept = [0, 1, 5, 30, 200][self.nodes.rng.index(5)];
        let offset = Offset((high_watermark.0 - kept).max(0));
        self.nodes.note(Some(broker), || format!("trims partition {} to {offset}", id.index));
        self.store.permissions.on_trim(id, offset);
        self.change_files(broker, 100, |storage| R::trim(storage, id, offset));
        Ok(())
    }

    pub(super) fn check_all_states(&mut self) -> CheckResult {
        for id in self.partitions.clone() {
            for index in 0..self.brokers.len() {
                self.check_state(self.broker_id(index), id)?;
            }
        }
        Ok(())
    }

    /// Lets a replica apply its entries, and checks its state. Returns the replica's high
    /// watermark, if the replica is open.
    fn check_state(
        &mut self,
        broker: NodeId,
        id: PartitionId,
    ) -> Result<Option<Offset>, InvariantViolation> {
        let Some(process) = self.process(broker) else {
            return Ok(None);
        };
        let Some(high_watermark) =
            R::with_replica(&mut process.storage, id, |replica| replica.high_watermark())
        else {
            return Ok(None);
        };
        let Some((applied, state)) = R::apply(&mut process.storage, id) else {
            return Ok(Some(high_watermark));
        };

        self.state_invariants.check((broker, id), high_watermark, applied, state)?;
        Ok(Some(high_watermark))
    }

    /// The follower keeps fetching meanwhile, so transfers overlap and overtake each other.
    pub(super) fn request_snapshot(
        &mut self,
        fetcher: Fetcher,
        partition: PartitionId,
        needed: NeededSnapshot,
    ) {
        self.schedule_transfer(SnapshotTransfer { fetcher, partition, needed, content: None });
    }

    pub(super) fn continue_transfer(&mut self, transfer: SnapshotTransfer) {
        let SnapshotTransfer { fetcher, partition, needed, .. } = transfer;
        let Fetcher { leader, follower, .. } = fetcher;
        if self.nodes.net.is_blocked(leader, follower) || self.follower_of(fetcher).is_none() {
            return;
        }

        // The leader may be deposed or restarted by now, and responds all the same.
        let Some((position, bytes)) = transfer.content else {
            let process = self.process(leader);
            let content =
                process.and_then(|process| R::read_snapshot(&mut process.storage, partition));
            if content.is_some() {
                self.schedule_transfer(SnapshotTransfer { content, ..transfer });
            }
            return;
        };

        let mut is_installed = false;
        self.change_files(follower, 8, |storage| {
            is_installed = R::install_snapshot(storage, partition, needed, position, bytes).is_ok();
        });
        if is_installed {
            self.snapshots += 1;
            self.nodes.note(Some(follower), || {
                format!(
                    "installs {leader}'s snapshot of partition {} at {position}",
                    partition.index
                )
            });
        }
    }

    /// Some transfers outlast the leadership.
    fn schedule_transfer(&mut self, transfer: SnapshotTransfer) {
        let mut delay = self.latency();
        if self.nodes.rng.one_in(3) {
            let session_timeout = self.nodes.cluster.spec.session_timeout;
            delay += self.nodes.rng.duration(Duration::ZERO, session_timeout * 2);
        }
        self.schedule(delay, DataEvent::SnapshotArrives(transfer));
    }

    /// Runs `change`. While there are faults, the power fails at a sync of one in so many changes.
    pub(super) fn change_files(
        &mut self,
        id: NodeId,
        one_in: u64,
        change: impl FnOnce(&mut R::Storage),
    ) {
        let files = self.brokers[&id].files.clone();
        let may_fail = self.faults.are_active && self.nodes.rng.one_in(one_in);
        if may_fail {
            files.fail_syncs(self.nodes.rng.below(6), u64::MAX);
        }

        if let Some(process) = self.process(id) {
            change(&mut process.storage);
        }
        files.fail_syncs(0, 0);

        if may_fail
            && let Some((node, _)) = broker_node(&mut self.nodes, id)
            && node.broker().replicas().directories().any(|directory| directory.has_failed())
            && let Some(process) = self.process(id)
        {
            process.has_storage_fault = true;
            cut_power(self, id);
        }
    }
}
