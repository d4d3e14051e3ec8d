//! Judges elections by the entries on the disks, and never by the controller's evidence.

use std::collections::BTreeMap;

use quorate::metadata::LeaderRecovery;
use quorate::protocol::messages::DescribeOfflinePartitionsResponse;
use quorate::types::NodeId;

use super::super::proposal::{Choices, ComparedPartition, Outcome};
use super::super::report;
use super::cluster::Truth;
use super::model::{Disk, Entry, Kind, Process, describe_log};

/// The losses that somebody has accepted.
#[derive(Debug, Clone)]
pub enum Consent {
    None,
    /// The options of the command.
    Options {
        given_up: Vec<i32>,
        accepts_loss: bool,
    },
    All,
}

/// A loss that the book states.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Excuse {
    /// A store has lost the entry unnoticed, and another holder has lost its disk or timed out.
    BlindSpot,
    /// A log that syncs but has no watermark has lost the entry unnoticed, and passes for intact.
    UnnoticedDamage,
    /// Without watermarks, a disk is forgotten once the partition has had a leader without it.
    DiskLeftBehind,
    /// Only the changes that a recovery has lost have named the disk.
    ForgottenDisk,
}

#[derive(Debug, Default)]
pub struct Findings {
    pub violations: Vec<String>,
    pub excuses: Vec<Excuse>,
}

/// A disk that has an entry.
struct Holder<'a> {
    id: i32,
    disk: &'a Disk,
}

impl Truth {
    /// The acknowledged entries that `winner` lacks.
    pub fn lost_with(&self, winner: i32) -> impl Iterator<Item = Entry> {
        let log = self.node(winner).disk.readable();
        self.acknowledged.iter().copied().filter(|(offset, epoch)| log.get(*offset) != Some(epoch))
    }

    fn holders(&self, entry: Entry) -> impl Iterator<Item = Holder<'_>> {
        let disks = (1..)
            .zip(&self.nodes)
            .flat_map(|(id, node)| [&node.disk, &node.spare].map(|disk| Holder { id, disk }));
        disks.filter(move |holder| holder.disk.has(entry))
    }

    /// Without consent, no election erases an acknowledged entry that any disk still has.
    pub fn check_election(&self, winner: i32, consent: &Consent, findings: &mut Findings) {
        for entry in self.lost_with(winner) {
            for holder in self.holders(entry).filter(|holder| !self.is_given_up(holder, consent)) {
                match self.excuse(entry, &holder) {
                    Some(excuse) => findings.excuses.push(excuse),
                    None => findings.violations.push(format!(
                        "erasure: with the consent {consent:?}, node {winner} leads without \
                         {entry:?}, which node {} has",
                        holder.id
                    )),
                }
            }

            // Before the command's request, the partition still has its old state.
            let is_silent = self.partition.leader.is_some()
                && self.partition.leader_recovery == LeaderRecovery::Recovered;
            let can_know = !self.is_lost_unnoticed(entry) && self.forgotten_disks.is_empty();
            if is_silent && can_know && self.kind == Kind::Store {
                findings.violations.push(format!("silence: node {winner} lacks {entry:?}"));
            }
        }
    }

    fn is_given_up(&self, holder: &Holder<'_>, consent: &Consent) -> bool {
        match consent {
            Consent::None => false,
            Consent::Options { given_up, accepts_loss } => {
                let node = self.node(holder.id);
                let is_read = node.process == Process::Running || node.report.is_some();

                // Whoever gives up the current copies of an entry does not count on an earlier one.
                let is_earlier =
                    holder.disk.is_left_behind && (*accepts_loss || !given_up.is_empty());
                given_up.contains(&holder.id)
                    || is_earlier
                    || (*accepts_loss && is_read && holder.disk.id == node.started_on)
            }
            Consent::All => true,
        }
    }

    fn is_lost_unnoticed(&self, entry: Entry) -> bool {
        self.nodes.iter().any(|node| node.unnoticed.contains(&entry))
    }

    fn excuse(&self, entry: Entry, holder: &Holder<'_>) -> Option<Excuse> {
        let node = self.node(holder.id);
        let is_replaced = holder.disk.id != node.started_on;
        let is_skipped = (node.process != Process::Running || holder.disk.is_damaged)
            && (self.has_timed_out || node.is_unregistered);
        if self.forgotten_disks.contains(&holder.disk.id) {
            Some(Excuse::ForgottenDisk)
        } else if self.kind == Kind::Store {
            (self.is_lost_unnoticed(entry) && (is_replaced || is_skipped))
                .then_some(Excuse::BlindSpot)
        } else if holder.disk.is_left_behind {
            Some(Excuse::DiskLeftBehind)
        } else {
            // The last leader's log must look intact, and an empty log does not.
            let looks_intact = |id: &NodeId| {
                let node = self.node(id.0);
                node.unnoticed.contains(&entry) && !node.disk.entries.is_empty()
            };
            self.partition.replicas.iter().any(looks_intact).then_some(Excuse::UnnoticedDamage)
        }
    }

    /// A move deletes no running, complete copy unless enough others run.
    pub fn check_removal(&self, removed: &[i32], findings: &mut Findings) {
        let is_copy = |id: &i32| {
            self.node(*id).process == Process::Running && self.lost_with(*id).next().is_none()
        };
        let remaining = self.partition.replicas.iter().filter(|id| is_copy(&id.0)).count();
        let needed = self.min_isr.min(self.partition.replicas.len());
        if removed.iter().any(is_copy) && remaining < needed {
            findings.violations.push(format!("removal: {removed:?} go, and {remaining} remain"));
        }
    }

    /// A partition has a leader when all replicas are back with their last disks intact.
    pub fn check_offline(&self, findings: &mut Findings) {
        let nodes = || self.partition.replicas.iter().map(|id| self.node(id.0));
        let are_back = nodes().all(|node| {
            node.process == Process::Running
                && node.disk.id == node.last_disk
                && !node.disk.has_fault
        });
        let has_longest = nodes().any(|longest| {
            nodes().all(|other| longest.disk.entries.starts_with(&other.disk.entries))
        });
        let can_compare = match self.kind {
            Kind::Store => true,
            Kind::UnreadableStock => false,
            _ => has_longest,
        };
        if are_back && can_compare {
            findings.violations.push("outage: all replicas are back".to_owned());
        }
    }

    /// Runs the command with each set of options, up to the request for the election.
    pub fn check_commands(&self, page: DescribeOfflinePartitionsResponse, findings: &mut Findings) {
        let brokers: BTreeMap<_, _> =
            page.brokers.into_iter().map(|broker| (broker.broker_id, broker)).collect();
        let described = page.partitions.into_iter().next().unwrap();
        let mut partition = ComparedPartition::from_reports(described, &brokers);
        for replica in &mut partition.replicas {
            if self.kind.is_stock() && replica.needs_read() {
                replica.log = Ok(describe_log(self.node(replica.id()).disk.readable()));
            }
        }

        let advised = Choices::default().alternatives(&partition);
        let single = self.partition.replicas.iter().map(|id| vec![id.0]).chain([Vec::new()]);
        let typed = single.flat_map(|give_up| {
            [false, true].map(|accept_loss| Choices {
                give_up: give_up.clone(),
                accept_loss,
                ..Choices::default()
            })
        });
        for choices in typed.chain(advised.into_iter().map(|(choices, _)| choices)) {
            let proposal = choices.propose(&partition);
            let Some(winner) = proposal.winner.filter(|_| proposal.outcome == Outcome::Accepted)
            else {
                continue;
            };
            let winner = winner.id();
            if self.lost_with(winner).next().is_none() {
                continue;
            }

            let consent = match choices.winner {
                Some(_) => Consent::All,
                None => Consent::Options {
                    given_up: choices.give_up.clone(),
                    accepts_loss: choices.accept_loss,
                },
            };
            self.check_election(winner, &consent, findings);
            self.check_printed_loss(winner, &report::accepted_lines(&[proposal]), findings);
        }
    }

    /// The command never prints a smaller loss than it causes.
    fn check_printed_loss(&self, winner: i32, lines: &[String], findings: &mut Findings) {
        let is_printed = |offset: usize, holder: &Holder<'_>| {
            let start = format!("  broker {}", holder.id);
            let of_replica = lines.iter().find(|line| line.starts_with(&start));
            let loss = of_replica.and_then(|line| line.split_once("; "));
            let loss = loss.map_or("", |(_, loss)| loss);
            let from = loss.split_once("from offset ").map(|(_, rest)| rest.split(' ').next());

            let is_named = |line: &String| {
                let ids = line.split_once("the missing disk or files of broker ");
                ids.is_some_and(|(_, ids)| ids.contains(&holder.id.to_string()))
            };
            let is_shown = holder.disk.id == self.node(holder.id).started_on;
            loss.starts_with("whatever only this replica has")
                || if is_shown {
                    loss.starts_with("all its records")
                        || from
                            .flatten()
                            .is_some_and(|from| from.parse::<usize>().unwrap() <= offset)
                } else {
                    lines.iter().any(is_named)
                }
        };

        for entry in self.lost_with(winner) {
            let counts = |holder: &Holder<'_>| {
                !holder.disk.is_left_behind && self.excuse(entry, holder).is_none()
            };
            let mut holders = self.holders(entry).filter(counts);
            let Some(first) = holders.next() else { continue };
            if !is_printed(entry.0, &first) && !holders.any(|holder| is_printed(entry.0, &holder)) {
                findings.violations.push(format!("understatement: {entry:?} is lost: {lines:?}"));
            }
        }
    }
}
