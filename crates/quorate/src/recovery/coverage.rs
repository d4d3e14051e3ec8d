//! Judges whether the sources hold every change that the lost quorum has acknowledged.

use quorate_node::recovery::LogContinuation;
use quorate_types::NodeId;

use super::RecoverySource;

/// What a recovery may lack.
#[derive(Debug)]
#[non_exhaustive]
pub struct SourceCoverage<'a> {
    /// Whether no acknowledged change is missing, unless the sources are old or cut copies.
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
        let is_counted =
            |voter: &_| sources.iter().any(|source| source.belongs_to(*voter) && counts(source));
        chosen.voters.replica_keys().filter(is_counted).count()
    };
    let voter_count = count_voters(|_| true);
    let intact_count = count_voters(|source| !source.may_lack_tail());
    let is_source = |id: &NodeId| {
        sources.iter().any(|source| source.log.owner().is_some_and(|owner| owner.id == *id))
    };

    // A majority has every acknowledged record, and two majorities overlap. Not so across a
    // recovery.
    let missed_sources = missed_sources(plan, sources);
    let has_majority = intact_count >= chosen.voters.majority();
    SourceCoverage {
        is_complete: has_majority && !plan.replaces_recovery() && missed_sources.is_empty(),
        voter_count,
        damaged_voter_count: voter_count - intact_count,
        absent_brokers: chosen.brokers.iter().copied().filter(|id| !is_source(id)).collect(),
        missed_sources,
    }
}

fn missed_sources<'a>(
    plan: &LogContinuation,
    sources: &'a [RecoverySource],
) -> Vec<&'a RecoverySource> {
    // Kafka's snapshots list no recoveries, so another source may know those of the chosen log.
    let chosen_end = sources[plan.chosen].log.end();
    let lists = sources.iter().map(|source| &source.summary.recoveries[..]);
    let followed = lists
        .filter(|points| points.iter().all(|point| !point.is_after(chosen_end)))
        .max_by_key(|points| points.last().map(|point| point.start))
        .unwrap_or_default();

    let is_missed = |source: &&RecoverySource| {
        let end = source.log.end();
        let mut replaced =
            followed.iter().chain([&plan.point]).flat_map(|point| &point.replaced_logs);
        let next = followed.iter().find(|point| point.is_after(end));
        next.is_some_and(|point| point.lacks_records_of(end))
            && !replaced.any(|log| log.contains(&end))
    };
    sources.iter().filter(is_missed).collect()
}
