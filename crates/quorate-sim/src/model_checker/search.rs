//! The search. It is breadth first, so the first violation has a shortest history.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fmt;

use super::cluster_model::{ClusterModel, ModelAction};
use super::fingerprint::mix_hash;
use super::history::ActionHistory;
use super::invariants::Coverage;
use super::liveness::RecoveringStates;
use super::scope::{EventBudget, SearchScope};
use super::state::ClusterState;
use super::transitions::KeyHashing;
use crate::violation::InvariantViolation;

/// The result of a search.
#[derive(Debug)]
pub struct SearchReport {
    /// The number of states.
    pub states: usize,
    /// The number of steps between states.
    pub steps: u64,
    /// The number of node transitions that were computed.
    pub computed_transitions: usize,
    /// The number of steps to the most distant state.
    pub depth: u32,
    /// Whether all states of the scope were searched.
    pub is_complete: bool,
    /// What happened during the search.
    pub coverage: Coverage,
    /// A shortest history that violates an invariant, if there is one.
    pub failure: Option<ActionHistory>,
}

impl fmt::Display for SearchReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SearchReport { states, steps, depth, .. } = self;
        let extent = if self.is_complete { "all" } else { "the first" };
        let Coverage { elections, commits, truncations, loaded_snapshots, voter_changes } =
            self.coverage;
        write!(
            f,
            "{extent} {states} states, {steps} steps, depth {depth}; {elections} elections, \
             {commits} commits, {truncations} truncations, {loaded_snapshots} loaded snapshots, \
             {voter_changes} voter changes"
        )
    }
}

/// Searches all states of a scope, but at most `max_states`.
pub fn search(scope: &SearchScope, max_states: usize) -> SearchReport {
    let mut report = SearchReport {
        states: 0,
        steps: 0,
        computed_transitions: 0,
        depth: 0,
        is_complete: false,
        coverage: Coverage::default(),
        failure: None,
    };
    let (mut cluster, first) = match ClusterModel::new(scope.clone()) {
        Ok(cluster) => cluster,
        Err(violation) => {
            report.failure = Some(ActionHistory::of_failed_start(scope, violation));
            return report;
        }
    };

    let mut search = Search::default();
    if let Err((last, violation)) = search.run(&mut cluster, &first, max_states, &mut report) {
        let actions = search.path_to(last);
        report.failure = Some(ActionHistory::of_actions(&mut cluster, &first, &actions, violation));
    }

    report.states = search.predecessors.len();
    report.computed_transitions = cluster.transitions.len();
    report.coverage = cluster.coverage;
    report
}

#[derive(Default)]
struct Search {
    /// The states found so far, and the used budgets of each.
    found: HashMap<u64, u64, KeyHashing>,
    /// For each state the previous one, and the action between them. The first state has none.
    predecessors: Vec<(u32, Option<ModelAction>)>,
    recovering: RecoveringStates,
}

impl Search {
    /// Fails with the index of the state in which an invariant is violated.
    fn run(
        &mut self,
        cluster: &mut ClusterModel,
        first: &ClusterState,
        max_states: usize,
        report: &mut SearchReport,
    ) -> Result<(), (u32, InvariantViolation)> {
        self.insert_if_new(cluster, first);
        self.predecessors.push((0, None));
        let mut frontier = vec![(0, *first)];
        let mut actions = Vec::new();

        while !frontier.is_empty() && self.predecessors.len() < max_states {
            for (name, state) in std::mem::take(&mut frontier) {
                actions.clear();
                let may = |budget: EventBudget| {
                    state.used[budget as usize] < cluster.scope.budget(budget)
                };
                cluster.actions(&state, may, &mut actions);

                for action in &actions {
                    let next_name = self.predecessors.len() as u32;
                    let coverage = cluster.coverage;
                    let next = cluster.apply(&state, *action).map_err(|violation| {
                        self.predecessors.push((name, Some(*action)));
                        (next_name, violation)
                    })?;
                    let Some(next) = next else { continue };
                    report.steps += 1;

                    let epochs = cluster.node_ids().map(|node| cluster.view(next.node(node)).epoch);
                    if epochs.max() > Some(cluster.scope.epochs) {
                        cluster.coverage = coverage;
                        continue;
                    }
                    if !self.insert_if_new(cluster, &next) {
                        continue;
                    }

                    self.predecessors.push((name, Some(*action)));
                    let recovers = cluster.check_recovery(&next, &mut self.recovering);
                    recovers.map_err(|violation| (next_name, violation))?;
                    frontier.push((next_name, next));
                }
            }
            report.depth += 1;
        }

        report.is_complete = frontier.is_empty();
        Ok(())
    }

    /// Whether the state was not found before with the same or more remaining budgets.
    fn insert_if_new(&mut self, cluster: &ClusterModel, state: &ClusterState) -> bool {
        const HIGH_BITS: u64 = 0x8888_8888_8888_8888;
        let used = state.used.iter().fold(0, |all, used| all << 4 | u64::from(*used));
        // Each budget has four bits. The highest one is unused, and shows which of two values is
        // larger.
        let covers = |less: u64, more: u64| ((more | HIGH_BITS) - less) & HIGH_BITS == HIGH_BITS;
        let mut name = cluster.fingerprint_with_past(state);
        loop {
            match self.found.entry(name) {
                Entry::Vacant(free) => {
                    free.insert(used);
                    return true;
                }
                Entry::Occupied(found) if covers(*found.get(), used) => return false,
                Entry::Occupied(mut found) if covers(used, *found.get()) => {
                    found.insert(used);
                    return true;
                }
                Entry::Occupied(_) => name = mix_hash(name, 1),
            }
        }
    }

    /// The actions from the first state to another.
    fn path_to(&self, mut state: u32) -> Vec<ModelAction> {
        let mut actions = Vec::new();
        while let (before, Some(action)) = self.predecessors[state as usize] {
            actions.push(action);
            state = before;
        }
        actions.reverse();
        actions
    }
}
