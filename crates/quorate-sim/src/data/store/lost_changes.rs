//! Stories in which a node does not know the operator's last change of a retention or a move.
//!
//! The [check of the disks](super::destruction) fails if a node then deletes by what it knows.

use std::time::Duration;

use quorate_storage::vfs::MemVfs;
use quorate_types::NodeId;

use super::Store;
use super::destruction::TimeRetention;
use crate::data::simulation::DataSimulation;
use crate::kafka::driver::Workload;
use crate::violation::CheckResult;

const QUARANTINED: &str = "a node quarantines a replica that restored controllers do not know";

/// Longer than a change of it takes, so that the last writes before that change must stay.
const RETENTION: Duration = Duration::from_secs(8);

/// The retention, one segment's span, and the margin for the clocks.
const EXPIRY_TIME: Duration = Duration::from_secs(16);

impl DataSimulation<Store> {
    /// Runs the last story of a history, after which the cluster may need an operator.
    pub(in crate::data) fn run_lost_change(&mut self) -> CheckResult {
        self.correct_clocks()?;
        match self.nodes.rng.index(4) {
            0 => self.restore_controllers_before_move(),
            _ if self.store.has_states() => self.keep_commands_for_ever(),
            1 => self.recover_removed_retention(),
            _ => self.remove_retention_during_cut(),
        }
    }

    fn keep_commands_for_ever(&mut self) -> CheckResult {
        self.set_retention(TimeRetention::ForEver)?;
        self.write_and_rest()?;
        self.write_and_rest()
    }

    fn remove_retention_during_cut(&mut self) -> CheckResult {
        self.set_retention(TimeRetention::Of(RETENTION))?;
        self.write_and_rest()?;

        let broker = self.random_broker();
        self.nodes.note(Some(broker), || "loses the controllers");
        for controller in self.nodes.controllers() {
            self.nodes.net.block(broker, controller);
            self.nodes.net.block(controller, broker);
        }
        self.set_retention(TimeRetention::Unset)?;
        self.run_for(EXPIRY_TIME)
    }

    fn recover_removed_retention(&mut self) -> CheckResult {
        self.set_retention(TimeRetention::Of(RETENTION))?;
        self.write_and_rest()?;
        let backup = self.back_up_metadata()?;
        self.set_retention(TimeRetention::Unset)?;
        self.recover_from(backup)?;
        self.run_for(EXPIRY_TIME)
    }

    fn restore_controllers_before_move(&mut self) -> CheckResult {
        let brokers = self.shuffled_brokers();
        let added = brokers[0];
        self.write_and_rest()?;
        self.remove_replicas(&brokers)?;

        let copy = |id: NodeId| (id, self.nodes.machines[&id].disk.vfs().copy());
        let snapshots: Vec<(NodeId, MemVfs)> =
            self.nodes.controllers().into_iter().map(copy).collect();
        self.return_replicas(&brokers)?;
        self.write_and_rest()?;
        self.wait_until(QUARANTINED, Self::is_in_sync)?;

        // The other brokers stay down, because their logs have epochs that the controllers lack.
        brokers.iter().for_each(|broker| self.nodes.kill(*broker));
        self.nodes.note(None, || "the controllers are restored from snapshots");
        self.nodes.invariants.exceed_raft();
        for (id, files) in snapshots {
            self.nodes.replace_disk(id, files);
        }
        self.nodes.remove_metadata_log(added)?;
        for id in self.nodes.controllers().into_iter().chain([added]) {
            self.nodes.start_if_stopped(id)?;
        }

        self.expect(QUARANTINED, |this| {
            let files = this.brokers[&added].files.files();
            Ok(files.iter().all(|(path, _)| path.extension().is_none_or(|it| it != "segment")))
        })
    }
}
