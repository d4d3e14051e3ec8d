//! Judges whether the sources hold every change that the lost quorum has acknowledged.

use std::collections::BTreeSet;

use quorate_node::recovery::LogContinuation;
use quorate_types::NodeId;

use super::RecoverySource;

/// What a recovery may lack.
#[derive(Debug)]
#[non_exhaustive]
pub struct SourceCoverage<'a> {
    /// Whether no acknowledged change is missing, unless the sources are old or cut copies.
    /// Otherwise each partition with several replicas pauses until all their logs are compared.
    pub is_complete: bool,
    /// The number of voters whose directories are sources.
    pub voter_count: usize,
    /// The number of those whose log has a damaged or missing end.
    pub damaged_voter_count: usize,
    /// The brokers that are no sources, and so may have a newer log.
    pub absent_brokers: Vec<NodeId>,
    /// The sources with records that an earlier recovery has missed, and that this one lacks too.
    pub missed_sources: Vec<&'a RecoverySource>,
}

pub(super) fn coverage<'a>(
    plan: &LogContinuation,
    sources: &'a [RecoverySource],
) -> SourceCoverage<'a> {
    let chosen = &sources[plan.chosen];
    let count_voters = |counts: fn(&RecoverySource) -> bool| {
        let owners = sources.iter().filter(|source| counts(source));
        let owners = owners.filter_map(|source| source.summary.owner);
        let voters = owners.filter(|owner| chosen.voters.contains(*owner));
        BTreeSet::from_iter(voters.map(|voter| voter.id)).len()
    };
    let voter_count = count_voters(|_| true);
    let intact_count = count_voters(|source| !source.summary.may_lack_tail);
    let is_source = |id: &NodeId| {
        sources.iter().any(|source| source.log.owner().is_some_and(|owner| owner.id == *id))
    };

    SourceCoverage {
        is_complete: plan.is_complete,
        voter_count,
        damaged_voter_count: voter_count - intact_count,
        absent_brokers: chosen.brokers.iter().copied().filter(|id| !is_source(id)).collect(),
        missed_sources: plan.missed.iter().map(|index| &sources[*index]).collect(),
    }
}
