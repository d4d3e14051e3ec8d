//! Decides whether an election was allowed to lose an acknowledged write.
//!
//! A loss becomes final when a leader without the write begins to serve, because its followers then
//! truncate. At that moment each missing write needs one of the causes in [`LostWrites`]. The check
//! uses the contents of the replicas' logs, and none of the reports that the controller has seen.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorate_types::{LeaderEpoch, NodeId, Offset};
use serde::Serialize;

use super::ClientWrite;

/// The numbers of acknowledged or consumed writes that were lost, by their causes. A loss with any
/// other cause is a violation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LostWrites {
    /// No replica's disk had the write at the election.
    pub on_no_disk: u64,
    /// An operator, the topic's setting or the timeout of the recovery forced the election without
    /// the replica that had the write, or chose between diverged logs.
    pub forced: u64,
    /// ELR is off, and the last leader lost its tail or its files.
    pub without_elr: u64,
}

impl LostWrites {
    /// The number of all lost writes.
    pub fn total(&self) -> u64 {
        self.on_no_disk + self.forced + self.without_elr
    }
}

impl std::ops::Add for LostWrites {
    type Output = LostWrites;

    fn add(self, other: LostWrites) -> LostWrites {
        LostWrites {
            on_no_disk: self.on_no_disk + other.on_no_disk,
            forced: self.forced + other.forced,
            without_elr: self.without_elr + other.without_elr,
        }
    }
}

impl fmt::Display for LostWrites {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LostWrites { on_no_disk, forced, without_elr } = self;
        write!(f, "lost writes: {on_no_disk} on no disk, {forced} in forced elections, ")?;
        write!(f, "{without_elr} without ELR")
    }
}

/// A write at its place in a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LoggedWrite {
    pub(super) offset: Offset,
    pub(super) write: ClientWrite,
    /// In a log, the epoch of the append. For a committed write, the epoch of the first commit.
    pub(super) epoch: LeaderEpoch,
}

impl LoggedWrite {
    pub(super) fn find_in(self, log: &[LoggedWrite]) -> Option<LoggedWrite> {
        entry_at(log, self.offset).filter(|entry| entry.write == self.write)
    }

    /// Whether `log` has another write at this offset.
    fn conflicts_with(self, log: &[LoggedWrite]) -> bool {
        entry_at(log, self.offset).is_some_and(|entry| entry.write != self.write)
    }
}

fn entry_at(log: &[LoggedWrite], offset: Offset) -> Option<LoggedWrite> {
    let index = log.binary_search_by_key(&offset, |entry| entry.offset).ok()?;
    Some(log[index])
}

/// An election whose winner may lack committed writes.
#[derive(Debug, Clone, Default)]
pub(super) struct UnsafeElection {
    pub(super) epoch: LeaderEpoch,
    /// Whether an operator or the topic's setting has forced the election.
    pub(super) is_forced: bool,
    /// The unavailable replicas, if the election was allowed to go ahead without them.
    pub(super) skipped: BTreeSet<NodeId>,
    /// The last leader, if it stayed in the ISR after a crash because ELR is off.
    pub(super) crashed_leader: Option<NodeId>,
}

/// The losses of one partition.
#[derive(Default)]
pub(super) struct Losses {
    pub(super) counts: LostWrites,
    /// The log of each replica when it was last open. A power failure may have shortened it since.
    pub(super) logs: BTreeMap<NodeId, Vec<LoggedWrite>>,
    /// The writes that a replica has had, and has then lost or truncated.
    dropped: Vec<(NodeId, Offset, ClientWrite)>,
    /// The elections after which no leader has served yet.
    pub(super) pending: Vec<UnsafeElection>,
    /// The earlier elections, each with the log from which the partition has continued.
    completed: Vec<(UnsafeElection, Vec<LoggedWrite>)>,
    lost: Vec<(Offset, ClientWrite)>,
}

impl Losses {
    pub(super) fn remember_log(&mut self, broker: NodeId, log: Vec<LoggedWrite>) {
        let earlier = self.logs.get(&broker).into_iter().flatten();
        let dropped = earlier.filter(|write| write.find_in(&log).is_none());
        self.dropped.extend(dropped.map(|write| (broker, write.offset, write.write)));
        self.logs.insert(broker, log);
    }

    /// `leader` begins to serve in `epoch`. Removes the writes that it lacks from `committed`.
    ///
    /// # Errors
    /// A description of a loss that the election could have avoided.
    pub(super) fn on_leader_started(
        &mut self,
        leader: NodeId,
        epoch: LeaderEpoch,
        committed: &mut BTreeMap<Offset, LoggedWrite>,
    ) -> Result<(), String> {
        let elections: Vec<_> =
            self.pending.extract_if(.., |election| election.epoch <= epoch).collect();
        if elections.is_empty() {
            return Ok(());
        }

        let log = self.logs[&leader].clone();
        let missing: Vec<_> =
            committed.values().copied().filter(|write| write.find_in(&log).is_none()).collect();
        for write in missing {
            self.count_loss(write, leader, &elections, committed)?;
            self.lost.push((write.offset, write.write));
            committed.remove(&write.offset);
        }

        self.completed.extend(elections.into_iter().map(|election| (election, log.clone())));
        Ok(())
    }

    /// Whether a write that `leader` has just acknowledged or served is lost already. Until a
    /// deposed leader learns of an election, it serves its old log. If it is alone in its ISR, it
    /// even commits new writes. It may also commit what its successor had fetched before a crash.
    pub(super) fn is_lost_at_commit(&mut self, leader: NodeId, write: LoggedWrite) -> bool {
        let mut erased_by = self
            .completed
            .iter()
            .filter(|(election, log)| election.epoch > write.epoch && write.find_in(log).is_none());
        if erased_by.clone().next().is_some() && self.lost.contains(&(write.offset, write.write)) {
            return true;
        }

        let has_dropped = |broker| self.dropped.contains(&(broker, write.offset, write.write));
        if erased_by.clone().any(|(election, _)| election.skipped.contains(&leader)) {
            self.counts.forced += 1;
        } else if erased_by.any(|(election, _)| election.crashed_leader.is_some_and(has_dropped)) {
            self.counts.without_elr += 1;
        } else {
            return false;
        }
        self.lost.push((write.offset, write.write));
        true
    }

    /// Whether a later leader has begun to serve without the entry that `epoch` has appended.
    pub(super) fn has_erased(&self, offset: Offset, epoch: LeaderEpoch) -> bool {
        self.completed.iter().any(|(election, log)| {
            election.epoch > epoch && entry_at(log, offset).is_none_or(|entry| entry.epoch != epoch)
        })
    }

    /// Whether an election after `epoch` has gone ahead without this broker.
    pub(super) fn has_bypassed(&self, broker: NodeId, epoch: LeaderEpoch) -> bool {
        let mut elections = self.completed.iter().map(|(election, _)| election);
        elections.any(|election| election.epoch > epoch && election.skipped.contains(&broker))
    }

    /// Whether two of these replicas have different entries at one offset.
    pub(super) fn have_diverged(&self, replicas: &[NodeId]) -> bool {
        let differ = |one: &[LoggedWrite], other: &[LoggedWrite]| {
            one.iter().any(|entry| entry_at(other, entry.offset).is_some_and(|it| it != *entry))
        };
        let logs = replicas.iter().filter_map(|replica| self.logs.get(replica));
        logs.clone().any(|one| logs.clone().any(|other| differ(one, other)))
    }

    fn count_loss(
        &mut self,
        write: LoggedWrite,
        winner: NodeId,
        elections: &[UnsafeElection],
        committed: &BTreeMap<Offset, LoggedWrite>,
    ) -> Result<(), String> {
        // A client's retry can put the same write at the same offset of a log that has diverged
        // before. That is no copy: its election would erase the earlier committed writes.
        let has_diverged = |log: &[LoggedWrite]| {
            committed.range(..write.offset).any(|(_, earlier)| earlier.conflicts_with(log))
        };
        let copies: BTreeMap<NodeId, LoggedWrite> = self
            .logs
            .iter()
            .filter(|(_, log)| !has_diverged(log))
            .filter_map(|(broker, log)| Some((*broker, write.find_in(log)?)))
            .collect();
        let last_epoch = |broker: &NodeId| self.logs[broker].last().map(|entry| entry.epoch);
        let looks_older = |broker: &NodeId| {
            copies[broker].epoch < write.epoch && last_epoch(broker) < last_epoch(&winner)
        };

        let is_forced = |election: &UnsafeElection| {
            let is_skipped = |broker| election.skipped.contains(broker);
            (election.is_forced || copies.keys().any(is_skipped))
                && copies.keys().all(|broker| is_skipped(broker) || looks_older(broker))
        };

        if copies.is_empty() {
            self.counts.on_no_disk += 1;
        } else if elections.iter().any(is_forced) {
            self.counts.forced += 1;
        } else if elections.iter().any(|election| election.crashed_leader.is_some()) {
            self.counts.without_elr += 1;
        } else {
            let holders: Vec<_> = copies.keys().collect();
            let ends: BTreeMap<_, _> = (self.logs.iter())
                .map(|(broker, log)| (broker, log.last().map(|last| (last.offset, last.epoch))))
                .collect();
            return Err(format!(
                "{winner} leads without offset {} of epoch {}, which {holders:?} have, after \
                 {elections:?}; the logs end with {ends:?}",
                write.offset, write.epoch
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first entry of a log, as the leader of `epoch` has appended it.
    fn entry(epoch: i32) -> LoggedWrite {
        let write = ClientWrite { client: epoch.into(), sequence: 0 };
        LoggedWrite { offset: Offset(0), write, epoch: LeaderEpoch(epoch) }
    }

    #[test]
    fn a_retried_write_in_a_diverged_log_is_no_copy() {
        let second = LoggedWrite { offset: Offset(1), ..entry(3) };
        let elect_beside = |other_log: Vec<LoggedWrite>| {
            let mut losses = Losses::default();
            losses.logs.extend([(NodeId(1), vec![entry(1)]), (NodeId(2), other_log)]);
            losses.pending.push(UnsafeElection::default());

            let mut committed = [(Offset(0), entry(1)), (Offset(1), second)].into();
            losses.on_leader_started(NodeId(1), LeaderEpoch(5), &mut committed)
        };

        assert!(elect_beside(vec![entry(1), second]).is_err());
        assert_eq!(elect_beside(vec![entry(2), second]), Ok(()));
    }

    #[test]
    fn a_late_commit_is_lost_without_elr_only_if_the_crashed_leader_once_had_it() {
        let winner = NodeId(1);
        for (before_crash, crashed_leader, expected) in [
            (vec![entry(1)], Some(winner), 1),
            (vec![], Some(winner), 0),
            (vec![entry(1)], None, 0),
        ] {
            let mut losses = Losses::default();
            losses.remember_log(winner, before_crash);
            losses.remember_log(winner, Vec::new());
            let epoch = LeaderEpoch(5);
            losses.pending.push(UnsafeElection { epoch, crashed_leader, ..Default::default() });
            losses.on_leader_started(winner, epoch, &mut BTreeMap::new()).unwrap();

            assert_eq!(losses.is_lost_at_commit(NodeId(2), entry(1)), expected == 1);
            assert_eq!(losses.counts, LostWrites { without_elr: expected, ..Default::default() });
        }
    }

    #[test]
    fn a_loss_needs_one_of_the_causes() {
        let none = LostWrites::default();

        // The epochs in the logs of the winner 1, of broker 2 and of the last leader 3; the epoch
        // that has committed the entry of epoch 1; the skipped replica.
        let table = [
            ([Some(1), None, None], 1, None, Some(none)),
            ([None, None, None], 1, None, Some(LostWrites { on_no_disk: 1, ..none })),
            ([None, Some(1), None], 1, None, None),
            ([None, Some(1), None], 1, Some(2), Some(LostWrites { forced: 1, ..none })),
            ([None, Some(1), Some(1)], 1, Some(3), None),
            ([Some(2), Some(1), None], 3, None, None),
            ([Some(2), Some(1), None], 1, None, None),
            ([Some(2), Some(1), Some(1)], 3, None, None),
        ];
        for (logs, committed_in, skipped, expected) in table {
            let mut losses = Losses::default();
            losses
                .logs
                .extend((1..).map(NodeId).zip(logs.map(|epoch| Vec::from_iter(epoch.map(entry)))));
            losses.pending.push(UnsafeElection {
                skipped: skipped.into_iter().map(NodeId).collect(),
                ..UnsafeElection::default()
            });

            let write = LoggedWrite { epoch: LeaderEpoch(committed_in), ..entry(1) };
            let result = losses.on_leader_started(
                NodeId(1),
                LeaderEpoch(5),
                &mut [(Offset(0), write)].into(),
            );
            assert_eq!(
                result.ok().map(|()| losses.counts),
                expected,
                "{logs:?} without {skipped:?}"
            );
        }
    }
}
