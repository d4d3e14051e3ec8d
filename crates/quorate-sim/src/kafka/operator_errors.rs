//! Operator errors as faults: emptied disks, old copies of directories, swapped addresses, and
//! removals of voters.
//!
//! | Operator error | Raft | Checked |
//! |---|---|---|
//! | one dynamic voter gets an empty disk and a new directory id | tolerates it | all invariants |
//! | a broker gets an empty disk or an old copy | tolerates it | all invariants |
//! | two controllers get each other's address | tolerates it | all invariants |
//! | any voter is removed at any time | tolerates it | all invariants; the quorum continues |
//! | a voter is formatted again with its old ids, or as the only voter | is exceeded | one history |
//! | a majority is formatted again | is exceeded | one history |
//! | controllers are started from old copies | is exceeded | one history |
//!
//! "One history" means: diverged logs are never mixed, no node gives up a record that it knows to
//! be committed, and a node whose leader lacks such a record stops and says why.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_node::quorum::Quorum;
use quorate_raft::Role;
use quorate_storage::vfs::MemVfs;
use quorate_types::{DirectoryId, Epoch, NodeId, ReplicaKey, VoterSet};

use super::KafkaCluster;
use super::process::KafkaProcess;
use crate::cluster::Process;
use crate::machine::MachineRole;
use crate::simulation::Simulation;
use crate::violation::{CheckResult, InvariantViolation};

/// The operator errors of a run.
#[derive(Debug, Default)]
pub struct OperatorErrors {
    /// How many were made.
    pub count: u64,
    /// Whether the run may have operator errors that exceed Raft.
    pub can_exceed_raft: bool,
    /// The voter that has got an empty disk, with its old directory.
    pub emptied_voter: Option<ReplicaKey>,
    /// An earlier state of each directory.
    old_copies: BTreeMap<NodeId, MemVfs>,
}

impl Simulation<KafkaCluster> {
    /// Makes a random operator error.
    ///
    /// # Errors
    /// If an invariant is violated.
    pub fn make_random_operator_error(&mut self) -> CheckResult {
        let spec = &self.cluster.spec;
        let controllers: Vec<NodeId> = spec.controllers.iter().map(|(id, _)| *id).collect();

        // A broker with records would lose the mark of its clean shutdown, and a worker has no
        // disk.
        let broker = spec.brokers.get(self.rng.index(spec.brokers.len())).map(|(id, _)| *id);
        let broker = broker.filter(|id| !spec.storages.contains_key(id));
        let one = controllers[self.rng.index(controllers.len())];
        let other = controllers[self.rng.index(controllers.len())];
        let all_but_one: Vec<NodeId> = controllers.into_iter().filter(|id| *id != one).collect();

        self.cluster.operator_errors.count += 1;
        let kinds = if self.cluster.operator_errors.can_exceed_raft { 12 } else { 6 };
        match self.rng.below(kinds) {
            0 | 1 => self.swap_addresses(one, other),
            2 | 3 => self.empty_dynamic_voter(one)?,
            4 => broker.map_or(Ok(()), |id| self.format_again(id))?,
            5 => broker.map_or(Ok(()), |id| self.restore_old_copy(id))?,
            6 => self.format_again(one)?,
            7 => self.format_as_only_voter(one)?,
            8 | 9 => all_but_one.into_iter().try_for_each(|id| self.format_again(id))?,
            10 => self.restore_old_copy(one)?,
            _ => all_but_one.into_iter().try_for_each(|id| self.restore_old_copy(id))?,
        }
        Ok(())
    }

    /// Copies the directories of some nodes, as a backup of a disk does.
    pub fn copy_random_directories(&mut self) {
        for id in self.replicas() {
            if !self.cluster.operator_errors.old_copies.contains_key(&id) || self.rng.one_in(4) {
                let copy = self.machines[&id].disk.vfs().copy();
                self.cluster.operator_errors.old_copies.insert(id, copy);
            }
        }
    }

    /// Gives a dynamic voter an empty disk. It joins again with a new directory id.
    fn empty_dynamic_voter(&mut self, id: NodeId) -> CheckResult {
        // A second one can be the majority of three.
        if !self.cluster.spec.dynamic || self.cluster.operator_errors.emptied_voter.is_some() {
            return Ok(());
        }

        // Only the metadata workload, which has the clients, accepts a quorum that never recovers.
        let spec = &self.cluster.spec;
        let voters = self.cluster.invariants.committed_voters().map(|voters| voters.len());
        if spec.clients.is_empty() && voters.is_none_or(|count| count < 3) {
            return Ok(());
        }
        let old = ReplicaKey::new(id, Some(spec.directory(id)));
        self.cluster.operator_errors.emptied_voter = Some(old);

        self.note(Some(id), || "gets an empty disk and a new directory id");
        self.replace_disk(id, MemVfs::new());
        let directory = DirectoryId(self.rng.uuid());
        self.format_disk(id, directory, None)?;
        self.start(id)
    }

    /// Empties a disk and formats it with the same command as the first time.
    fn format_again(&mut self, id: NodeId) -> CheckResult {
        self.note(Some(id), || "is formatted again with the same ids");
        self.replace_disk(id, MemVfs::new());
        self.exceed_raft_if_controller(id);

        let spec = &self.cluster.spec;
        let directory = spec.directory(id);
        let voters = spec.voters_to_format(id);
        self.format_disk(id, directory, voters)?;
        self.start(id)
    }

    /// Empties the disk of a controller and formats it as a quorum of its own.
    fn format_as_only_voter(&mut self, id: NodeId) -> CheckResult {
        let Some(voters) = self.cluster.spec.voters_to_format(id) else {
            return Ok(());
        };
        self.note(Some(id), || "is formatted again as the only voter");
        self.replace_disk(id, MemVfs::new());
        self.invariants.exceed_raft();

        let own = voters.iter().filter(|(voter, _)| *voter == id);
        let alone: VoterSet = own.map(|(id, voter)| (id, voter.clone())).collect();
        self.format_disk(id, self.cluster.spec.directory(id), Some(alone))?;
        self.start(id)
    }

    fn restore_old_copy(&mut self, id: NodeId) -> CheckResult {
        let Some(copy) = self.cluster.operator_errors.old_copies.get(&id).map(MemVfs::copy) else {
            return Ok(());
        };
        self.note(Some(id), || "is started from an old copy of its directory");
        self.replace_disk(id, copy);
        self.exceed_raft_if_controller(id);
        self.start(id)
    }

    /// A controller that keeps its identity and loses its state can vote twice and forget records.
    fn exceed_raft_if_controller(&mut self, id: NodeId) {
        if self.machines[&id].role == MachineRole::Controller {
            self.invariants.exceed_raft();
        }
    }

    /// Whether the emptied disk was needed for a majority. No leader can replace it then.
    pub(super) fn has_emptied_disk_cost_the_majority(&self) -> bool {
        let Some(emptied) = self.cluster.operator_errors.emptied_voter else {
            return false;
        };
        let initial_voters = self.cluster.spec.initial_voters();
        let needs_it = |voters: &VoterSet| voters.contains(emptied) && voters.len() <= 2;

        let mut current_sets = self.replicas().into_iter().filter_map(|id| self.quorum_of(id));
        needs_it(self.cluster.invariants.committed_voters().unwrap_or(&initial_voters))
            || current_sets.any(|quorum| needs_it(quorum.raft().voters()))
    }

    /// Kills a voter and lets the clients add and remove voters meanwhile. Returns whether the
    /// quorum has enough voters to survive that.
    pub(super) fn change_voters_while_one_is_dead(&mut self) -> Result<bool, InvariantViolation> {
        let Some(quorum) = self.active_controller().and_then(|id| self.quorum_of(id)) else {
            return Ok(false);
        };
        let voters = quorum.raft().voters().clone();
        let emptied = self.cluster.operator_errors.emptied_voter;
        if !self.cluster.spec.dynamic || voters.len() < 3 || emptied.is_some() {
            return Ok(false);
        }

        let victim = self.rng.index(voters.len());
        for id in voters.ids().skip(victim).take(1) {
            self.kill(id);
        }
        // Its last fetches arrive before the first request.
        self.run_for(self.cluster.spec.fetch_timeout)?;

        let controllers = self.cluster.spec.controllers.clone();
        for id in self.cluster.spec.clients.clone() {
            let process = self.machines.get_mut(&id).and_then(|machine| machine.process.as_mut());
            if let Some(KafkaProcess::Client(client)) = process {
                client.resume_voter_changes(self.now, controllers.clone());
                self.drive(id)?;
            }
        }
        self.run_for(self.cluster.spec.fetch_timeout * 6)?;
        self.end_faults_for_clients()?;
        Ok(true)
    }

    /// Runs for some time without faults. A node that follows a leader all that time must be of the
    /// leader's history, since it would have stopped otherwise.
    pub(super) fn check_no_node_follows_diverged_log(&mut self, time: Duration) -> CheckResult {
        // Nodes that have found a conflict are not restarted, so that the others can settle.
        self.run_for(time)?;
        let before: Vec<_> = self.replicas().into_iter().map(|id| self.leader_of(id)).collect();
        self.run_for(time)?;

        for (id, before) in self.replicas().into_iter().zip(before) {
            if let Some((leader, epoch)) = self.leader_of(id)
                && before == Some((leader, epoch))
                && !self.invariants.has_committed_records_of(leader, id)
            {
                let detail = format!("{id} follows {leader}, which lacks its committed records");
                return Err(InvariantViolation::new(
                    "a node with evidence of a loss stops",
                    detail,
                ));
            }
        }
        Ok(())
    }

    /// The leader that a running node follows, if that node still leads the epoch.
    fn leader_of(&self, id: NodeId) -> Option<(NodeId, Epoch)> {
        let raft = self.quorum_of(id)?.raft();
        let leader = raft.leader()?;
        let leaders_raft = self.quorum_of(leader)?.raft();

        let is_leading =
            leaders_raft.role() == Role::Leader && leaders_raft.epoch() == raft.epoch();
        is_leading.then_some((leader, raft.epoch()))
    }

    pub(crate) fn quorum_of(&self, id: NodeId) -> Option<&Quorum> {
        self.machines.get(&id)?.process.as_ref()?.quorum()
    }
}
