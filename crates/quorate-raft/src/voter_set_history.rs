//! The voter sets and `kraft.version`s in the log, by offset.
//!
//! The last voter set is in force, committed or not (Ongaro's thesis, 4.1). A node learns of a
//! commit later than the leader, or never. If nodes waited for the commit, the leader could begin a
//! second change while a majority still used the set before the first, and two majorities need not
//! overlap.
//!
//! An uncommitted set can be truncated, which restores the previous set. So earlier sets are kept.
//!
//! Records of a snapshot have the offset before the end of the snapshot, so the voter set of a
//! `0-0` checkpoint has offset −1.

use quorate_types::{ControlRecord, KRaftVersion, Offset, ReplicaKey, VoterSet};

/// The voter sets and versions with their offsets.
#[derive(Debug, Clone, Default)]
pub(crate) struct VoterSetHistory {
    static_voters: VoterSet,
    voters: Vec<(Offset, VoterSet)>,
    kraft_versions: Vec<(Offset, KRaftVersion)>,
    revision: u64,
}

impl VoterSetHistory {
    /// A history that uses `fallback` as long as the log has no voter set.
    pub(crate) fn new(fallback: VoterSet, records: &[(Offset, ControlRecord)]) -> VoterSetHistory {
        let mut history = VoterSetHistory { static_voters: fallback, ..VoterSetHistory::default() };
        for (at, record) in records {
            history.add_record(*at, record);
        }

        // A log can begin before its snapshot, whose records the driver may list first.
        history.voters.sort_by_key(|(at, _)| *at);
        history.kraft_versions.sort_by_key(|(at, _)| *at);
        history
    }

    pub(crate) fn add_record(&mut self, at: Offset, record: &ControlRecord) {
        match record {
            ControlRecord::Voters(voters) => self.voters.push((at, voters.clone())),
            ControlRecord::KRaftVersion(version) => self.kraft_versions.push((at, *version)),
            _ => return,
        }
        self.revision += 1;
    }

    /// Removes the records from `end` on.
    pub(crate) fn truncate(&mut self, end: Offset) {
        let is_removed = |at: Option<Offset>| at >= Some(end);
        let last_version_offset = self.kraft_versions.last().map(|(at, _)| *at);
        if is_removed(self.last_voters_offset()) || is_removed(last_version_offset) {
            self.revision += 1;
        }

        self.voters.retain(|(at, _)| *at < end);
        self.kraft_versions.retain(|(at, _)| *at < end);
    }

    /// Replaces the history by the content of a snapshot that ends at `end`. A snapshot has only
    /// committed records, so no truncation can need an earlier set (KIP-630).
    pub(crate) fn reset_to_snapshot(
        &mut self,
        end: Offset,
        voters: Option<VoterSet>,
        version: KRaftVersion,
    ) {
        self.voters = voters.map(|set| (end - 1, set)).into_iter().collect();
        self.kraft_versions = vec![(end - 1, version)];
        self.revision += 1;
    }

    /// Whether voters were configured that the log may replace.
    pub(crate) fn has_static_voters(&self) -> bool {
        !self.static_voters.is_empty()
    }

    /// A number that changes whenever the voter set or version in force may have changed.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// The voter set in force.
    #[inline]
    pub(crate) fn voters(&self) -> &VoterSet {
        self.voters.last().map_or(&self.static_voters, |(_, set)| set)
    }

    /// The offset of the record that has removed this replica, if that is the last change of the
    /// voters. Later records may have updated the endpoints of the remaining voters.
    pub(crate) fn last_removal_of(&self, replica: ReplicaKey) -> Option<Offset> {
        let mut pairs = self.voters.windows(2).map(|pair| (&pair[0], &pair[1]));
        let ((_, before), (at, after)) = pairs.rfind(|(old, new)| !old.1.ids().eq(new.1.ids()))?;
        (before.contains(replica) && !after.contains_id(replica.id)).then_some(*at)
    }

    /// The version and the voter set in force for a log that ends at `end`. A snapshot stores
    /// these, because a later set may still be truncated.
    pub(crate) fn members_before(&self, end: Offset) -> (KRaftVersion, &VoterSet) {
        let version = self.kraft_versions.iter().rev().find(|(at, _)| *at < end);
        let voters = self.voters.iter().rev().find(|(at, _)| *at < end);
        (
            version.map_or(KRaftVersion::STATIC, |(_, version)| *version),
            voters.map_or(&self.static_voters, |(_, set)| set),
        )
    }

    /// Whether this replica was a voter before `end`, and no later voter set has another replica
    /// with its id.
    pub(crate) fn was_last_voter_before(&self, replica: ReplicaKey, end: Offset) -> bool {
        let with_id = self.voters.iter().rev().filter(|(_, set)| set.contains_id(replica.id));
        with_id.take_while(|(_, set)| set.contains(replica)).any(|(at, _)| *at < end)
    }

    /// The offset of the last voter set.
    pub(crate) fn last_voters_offset(&self) -> Option<Offset> {
        self.voters.last().map(|(at, _)| *at)
    }

    /// The version in force.
    pub(crate) fn kraft_version(&self) -> KRaftVersion {
        self.kraft_versions.last().map_or(KRaftVersion::STATIC, |(_, version)| *version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_set_is_in_force_and_a_truncation_brings_back_the_one_before() {
        let records = [
            (Offset(-1), ControlRecord::KRaftVersion(KRaftVersion(1))),
            (Offset(-1), ControlRecord::Voters(VoterSet::of_ids([1, 2]))),
            (Offset(7), ControlRecord::Voters(VoterSet::of_ids([1, 2, 3]))),
        ];
        let mut history = VoterSetHistory::new(VoterSet::of_ids([9]), &records);
        assert_eq!(history.voters(), &VoterSet::of_ids([1, 2, 3]));
        assert_eq!(history.last_voters_offset(), Some(Offset(7)));
        let dynamic = KRaftVersion::DYNAMIC;
        assert_eq!(history.members_before(Offset(7)), (dynamic, &VoterSet::of_ids([1, 2])));
        assert_eq!(history.members_before(Offset(8)), (dynamic, &VoterSet::of_ids([1, 2, 3])));
        history.truncate(Offset(7));
        assert_eq!(history.voters(), &VoterSet::of_ids([1, 2]));
        assert_eq!(history.kraft_version(), KRaftVersion::DYNAMIC);
        history.reset_to_snapshot(Offset(50), None, KRaftVersion::STATIC);
        assert_eq!(history.voters(), &VoterSet::of_ids([9]));
        assert_eq!(history.kraft_version(), KRaftVersion::STATIC);
    }
}
