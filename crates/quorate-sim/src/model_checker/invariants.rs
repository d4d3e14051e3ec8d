//! The invariants for every state. They are checked for the node that has just changed. Invariants
//! of a single node are checked in `node.rs`.

use super::cluster_model::ClusterModel;
use super::state::ClusterState;
use super::transitions::{ModelEvent, ModelInput, NodeStateId, NodeView};
use crate::violation::{CheckResult, InvariantViolation};

/// What happened during a search. A scope in which nothing happens proves nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Coverage {
    /// Steps that made a node the leader of an epoch.
    pub elections: u64,
    /// Steps that committed a record.
    pub commits: u64,
    /// Steps that truncated a follower's log.
    pub truncations: u64,
    /// Steps in which a snapshot replaced a follower's log.
    pub loaded_snapshots: u64,
    /// Steps that changed the voter set of a node.
    pub voter_changes: u64,
}

impl ClusterModel {
    /// Checks a node whose previous state was `before`, and records its leadership and what it
    /// committed.
    pub fn check_node(
        &mut self,
        state: &mut ClusterState,
        node: u8,
        before: NodeStateId,
        cause: ModelInput,
    ) -> CheckResult {
        let old = *self.view(before);
        let new = *self.view(state.node(node));
        let coverage = &mut self.coverage;
        let restarts = cause == ModelInput::Event(ModelEvent::Crash);
        coverage.voter_changes += u64::from(new.voters != old.voters);
        coverage.truncations += u64::from(!restarts && !new.log.starts_with(old.log));
        let compacts =
            matches!(cause, ModelInput::Event(ModelEvent::Snapshot | ModelEvent::Compact { .. }));
        coverage.loaded_snapshots += u64::from(!compacts && new.start > old.start);

        if new.leads && state.leader(new.epoch) != node {
            let known = state.leader(new.epoch);
            if known != 0 {
                let detail = format!("{known} and {node} led epoch {}", new.epoch);
                return Err(InvariantViolation::new("an epoch has one leader", detail));
            }
            state.leaders |= u64::from(node) << (4 * new.epoch);
            self.coverage.elections += 1;
            // A leader must have the records committed in earlier epochs. One that is elected late
            // may miss those of later epochs.
            let is_latest = new.epoch > state.committed.last_epoch();
            if is_latest && !new.log.starts_with(state.committed) {
                let detail = format!("{node} leads with {}, not {}", new.log, state.committed);
                return Err(InvariantViolation::new(
                    "every leader has all committed records",
                    detail,
                ));
            }
        }

        let led = (old.leads, old.epoch);
        let leads = (new.leads, new.epoch);
        if new.leads && led == leads && new.voters != old.voters {
            check_voter_change(node, &new)?;
        }
        if new.log != old.log {
            let mut others = self.node_ids().map(|other| self.view(state.node(other)).log);
            if let Some(other) = others.find(|other| !new.log.matches(*other)) {
                let detail = format!("{node} has {}, another {other}", new.log);
                return Err(InvariantViolation::new("logs match", detail));
            }
        }

        if old.synced_log.starts_with(state.committed)
            && !new.synced_log.starts_with(state.committed)
        {
            let detail = format!("{node} has cut {} to {}", old.synced_log, new.synced_log);
            return Err(InvariantViolation::new("committed records are never truncated", detail));
        }

        let committed = new.log.prefix(new.high_watermark);
        let known = state.committed.prefix(new.high_watermark);
        if committed.len() < new.high_watermark || !committed.starts_with(known) {
            let detail = format!("{node} has committed {committed}, not {}", state.committed);
            return Err(InvariantViolation::new(
                "committed records are never lost or changed",
                detail,
            ));
        }
        if committed.len() > state.committed.len() {
            state.committed = committed;
            self.coverage.commits += 1;
            let voters = self.node_ids().filter(|voter| new.voters >> voter & 1 == 1);
            let has = |voter: &u8| self.view(state.node(*voter)).synced_log.starts_with(committed);
            let holders = voters.clone().filter(has).count();
            let voters = voters.count();
            // A leader that has committed its own removal has already resigned.
            let leads = new.leads || old.leads;
            if !leads || holders <= voters / 2 {
                let detail = format!(
                    "{node} has committed {committed}, which {holders} of {voters} have on disk"
                );
                let invariant = "committed records are on the disks of a majority";
                return Err(InvariantViolation::new(invariant, detail));
            }
        }
        Ok(())
    }
}

/// A leader has changed the voter set. Two voter sets could have majorities without a common voter,
/// if they differed in more than one voter, or if the leader did not know which set is committed.
fn check_voter_change(node: u8, view: &NodeView) -> CheckResult {
    let committed = view.log.prefix(view.high_watermark);
    if committed.last_epoch() != view.epoch {
        let detail = format!("{node} in epoch {}, with {committed} committed", view.epoch);
        let invariant = "leaders commit a record of their epoch before they change voters";
        return Err(InvariantViolation::new(invariant, detail));
    }
    if (view.voters ^ view.committed_voters).count_ones() > 1 {
        let detail = format!("{node} has changed two voters without a commit");
        return Err(InvariantViolation::new("one voter changes at a time", detail));
    }
    Ok(())
}
