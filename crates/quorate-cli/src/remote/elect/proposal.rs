//! Chooses the winner of an offline partition, and decides whether it may be elected.
//!
//! 1. **The controller's own [ranking](Ranking) proposes the winner,** from the controller's
//!    evidence and the logs that the command has read.
//! 2. **A winner is accepted if the options cover each [risk](Risk) of its election.** No timeout
//!    and no rule of Kafka's does.
//! 3. **`--give-up` covers all risks of a broker.** Its log is still ranked, because the broker may
//!    have returned, or may have the best log of another partition.
//! 4. **`--accept-loss` covers only the logs that were read.** The operator has seen what those
//!    lose. Wrong credentials, a timeout or a slow start must not elect an empty log.
//! 5. **No empty replica is offered while a running replica is unread.** The unread log may be the
//!    only copy, and a tired operator takes the first option. So may a log without epochs.
//! 6. **Only the operator gives up a broker.** Even an unregistered broker may still have its disk,
//!    and the only copy of acknowledged records. So may a broker whose old disk is missing.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use clap::Args;
use quorate::protocol::messages::describe_offline_partitions::{
    ActiveBroker, OfflinePartition, OfflineReplica,
};
use quorate::types::{NodeId, Offset};
use quorate_controller::__private::{
    Evidence, LogEpochs, Ranking, ReplicaEvidence, ReplicaPresence, Risk, RiskKind,
};

use crate::remote::rebalance::join_ids;

/// The losses that the operator accepts.
#[derive(Debug, Default, PartialEq, Eq, Args)]
pub struct Choices {
    /// Accept the loss of whatever only these brokers hold.
    #[arg(long, value_name = "ID,…", value_delimiter = ',', value_parser = clap::value_parser!(i32).range(0..))]
    pub(super) give_up: Vec<i32>,
    /// Accept the proposed winners even if they lack records of the logs that were read, or those
    /// logs are damaged. A log that could not be read still needs --give-up or --winner.
    #[arg(long)]
    pub(super) accept_loss: bool,
    /// Elect the replica on this broker, whatever its log lacks.
    #[arg(long, value_name = "ID", requires = "topic", conflicts_with_all = ["give_up", "accept_loss"], value_parser = clap::value_parser!(i32).range(0..))]
    pub(super) winner: Option<i32>,
    /// Give up all records of a partition whose brokers are all unregistered, and bring it back
    /// empty on these brokers.
    #[arg(long, value_name = "ID,…", value_delimiter = ',', requires = "partition", conflicts_with_all = ["give_up", "accept_loss", "winner"], value_parser = clap::value_parser!(i32).range(0..))]
    pub(super) empty_on: Vec<i32>,
}

/// An offline partition with the logs of its replicas.
pub struct ComparedPartition {
    /// The controller's description, without the replicas.
    pub state: OfflinePartition,
    pub replicas: Vec<Replica>,
}

pub struct Replica {
    pub state: OfflineReplica,
    /// Whether its broker is running, although the replica's directory may be offline.
    pub is_running: bool,
    pub is_last_leader: bool,
    /// The log, or the reason why it is unknown.
    pub(super) log: Result<LogEpochs, String>,
}

pub struct Proposal<'a> {
    pub partition: &'a ComparedPartition,
    pub winner: Option<&'a Replica>,
    pub outcome: Outcome,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// There is no winner, for this reason.
    NoWinner(String),
    /// The winner may lack records, and the operator has not accepted that.
    Unproven,
    Accepted,
    Elected,
    /// The controller has refused the winner, with this error.
    Refused(String),
}

impl ComparedPartition {
    pub fn from_reports(
        mut state: OfflinePartition,
        active: &BTreeMap<i32, ActiveBroker>,
    ) -> ComparedPartition {
        let last_leader = state.last_leader_id;
        let replicas = std::mem::take(&mut state.replicas).into_iter().map(|state| {
            let log = match &state.epochs {
                Some(epochs) => Ok(LogEpochs::from_wire(state.start, epochs)),
                None if state.broker_epoch < 0 => Err("the broker is unregistered"),
                None if state.can_lead => Err("the broker has not reported it"),
                None if active.contains_key(&state.broker_id) => Err("its directory is offline"),
                None if state.is_starting => Err("the broker is starting or sick"),
                None => Err("the broker is down"),
            };
            let is_running =
                state.can_lead || state.is_starting || active.contains_key(&state.broker_id);
            let is_last_leader = state.broker_id == last_leader;
            Replica { state, is_running, is_last_leader, log: log.map_err(str::to_owned) }
        });
        ComparedPartition { state, replicas: replicas.collect() }
    }

    pub fn evidence(&self) -> Evidence<'_> {
        Evidence::from_wire(&self.state, self.replicas.iter().map(Replica::evidence).collect())
    }

    /// The risks of electing `winner`, each with its broker.
    pub fn risks(&self, winner: &Replica) -> Vec<(i32, RiskKind)> {
        let evidence = self.evidence();
        let ranking = Ranking::with_winner(&evidence, evidence.available(NodeId(winner.id())));
        ranking.risks.iter().map(|Risk { replica, kind, .. }| (replica.id.0, *kind)).collect()
    }

    /// The best of the logs that are known. Any other can only be named.
    fn best(&self) -> Option<&Replica> {
        let mut evidence = self.evidence();
        for unread in evidence.replicas.iter_mut().filter(|replica| replica.log.is_none()) {
            unread.status = ReplicaPresence::Down;
        }
        let best = Ranking::new(&evidence).best?.id;
        self.replicas.iter().find(|replica| replica.id() == best.0)
    }

    /// Whether the command may advise the election of `replica` (rule 5).
    pub fn may_offer(&self, replica: &Replica) -> bool {
        let is_empty = replica.state.is_presumed_empty
            || (replica.log.as_ref().is_ok_and(|log| !log.has_entries())
                && !replica.has_records_without_epochs());
        !is_empty || !self.replicas.iter().any(Replica::is_running_and_unread)
    }
}

impl Replica {
    pub fn id(&self) -> i32 {
        self.state.broker_id
    }

    pub fn is_unregistered(&self) -> bool {
        self.state.broker_epoch < 0
    }

    /// The metadata may not know the disk of a replica that cannot lead, and a new disk would then
    /// pass for the replica's log.
    pub fn needs_read(&self) -> bool {
        self.state.can_lead && self.log.is_err()
    }

    fn is_running_and_unread(&self) -> bool {
        (self.state.is_starting || self.state.can_lead)
            && (self.log.is_err() || self.has_records_without_epochs())
    }

    /// Such records count as expired, but the broker may also have lost only its file of epochs.
    /// The controller describes both cases alike.
    pub fn has_records_without_epochs(&self) -> bool {
        self.log.as_ref().is_ok_and(|log| log.ends.is_empty() && log.end() > Offset::ZERO)
    }

    /// Whether the election of this replica is proven to erase nothing on `other`.
    pub fn contains(&self, other: &Replica) -> bool {
        self.evidence().covers(&other.evidence())
    }

    pub fn evidence(&self) -> ReplicaEvidence<'_> {
        ReplicaEvidence::from_wire(&self.state, self.is_last_leader, self.log.as_ref().ok())
    }
}

impl Proposal<'_> {
    pub fn needs_decision(&self) -> bool {
        matches!(self.outcome, Outcome::Unproven | Outcome::NoWinner(_))
    }
}

/// The options as they are written on the command line.
impl fmt::Display for Choices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let options = [
            (!self.give_up.is_empty()).then(|| format!("--give-up {}", join_ids(&self.give_up))),
            self.accept_loss.then(|| "--accept-loss".to_owned()),
            self.winner.map(|id| format!("--winner {id}")),
            (!self.empty_on.is_empty()).then(|| format!("--empty-on {}", join_ids(&self.empty_on))),
        ];
        f.write_str(&options.into_iter().flatten().collect::<Vec<_>>().join(" "))
    }
}

impl Choices {
    pub fn propose<'a>(&self, partition: &'a ComparedPartition) -> Proposal<'a> {
        let (winner, outcome) = match self.find_winner(partition) {
            Ok(winner) => {
                let risks = partition.risks(winner);
                let is_accepted = risks.into_iter().all(|risk| self.accepts(partition, risk));
                (Some(winner), if is_accepted { Outcome::Accepted } else { Outcome::Unproven })
            }
            Err(reason) => (None, Outcome::NoWinner(reason)),
        };
        Proposal { partition, winner, outcome }
    }

    /// Rules 2 to 4.
    fn accepts(&self, partition: &ComparedPartition, (broker, kind): (i32, RiskKind)) -> bool {
        self.winner.is_some()
            || self.is_given_up(partition, broker)
            || (self.accept_loss && !needs_give_up(kind))
    }

    /// The ways to settle a partition, each with its options and the replica that they elect.
    pub fn alternatives<'a>(
        &self,
        partition: &'a ComparedPartition,
    ) -> Vec<(Choices, &'a Replica)> {
        let mut alternatives = Vec::new();

        // The best of the logs that were read, with the fewest options that accept it.
        let best = partition.best().filter(|best| partition.may_offer(best));
        if let Some(best) = best {
            let risks = partition.risks(best);
            let unread = risks.iter().filter(|(_, kind)| needs_give_up(*kind)).map(|(id, _)| id);
            let give_up: BTreeSet<i32> = unread.chain(&self.give_up).copied().collect();
            let accept_loss = risks.iter().any(|(id, _)| !give_up.contains(id));
            let give_up = give_up.into_iter().collect();
            alternatives.push((Choices { give_up, accept_loss, ..Choices::default() }, best));
        }

        // Another replica is worth naming only if it may have something that better logs lack.
        let replicas = partition.replicas.iter();
        let offered =
            replicas.filter(|replica| replica.state.can_lead && partition.may_offer(replica));
        let mut latest_first: Vec<_> = offered.clone().collect();
        latest_first
            .sort_by_key(|replica| Reverse(replica.log.as_ref().ok().map(LogEpochs::last_entry)));
        for replica in latest_first {
            let is_outdone =
                offered.clone().any(|other| other.evidence().is_ahead_of(&replica.evidence()));
            if !is_outdone && !best.is_some_and(|best| best.contains(replica)) {
                let choices = Choices { winner: Some(replica.id()), ..Choices::default() };
                alternatives.push((choices, replica));
            }
        }
        alternatives
    }

    /// The options that give each undecided partition its first alternative.
    ///
    /// An option covers only risks, and the first alternative of a partition covers all of those
    /// that it has. So the options of the other partitions accept no further loss in it.
    pub fn common_alternative(&self, proposals: &[Proposal<'_>]) -> Option<Choices> {
        let undecided = proposals.iter().filter(|proposal| proposal.needs_decision());
        let all: Vec<_> = undecided.map(|proposal| self.alternatives(proposal.partition)).collect();
        let firsts: Vec<&Choices> =
            all.iter().map(|options| Some(&options.first()?.0)).collect::<Option<_>>()?;
        let winner = firsts.first()?.winner;

        // A named winner must be the only choice. The option needs a topic, and would also override
        // the winners that are accepted but not elected yet.
        let topic = &proposals[0].partition.state.topic;
        let can_name_winner = all.iter().all(|options| options.len() == 1)
            && proposals.iter().all(|proposal| {
                proposal.partition.state.topic == *topic
                    && (proposal.needs_decision() || proposal.outcome == Outcome::Elected)
            });
        if firsts.iter().any(|first| first.winner != winner)
            || (winner.is_some() && !can_name_winner)
        {
            return None;
        }

        let give_up: BTreeSet<i32> =
            firsts.iter().flat_map(|first| &first.give_up).copied().collect();
        let accept_loss = firsts.iter().any(|first| first.accept_loss);
        Some(Choices {
            give_up: give_up.into_iter().collect(),
            accept_loss,
            winner,
            ..Choices::default()
        })
    }

    fn find_winner<'a>(&self, partition: &'a ComparedPartition) -> Result<&'a Replica, String> {
        let mut able = partition.replicas.iter().filter(|replica| replica.state.can_lead);
        if let Some(id) = self.winner {
            let named = able.find(|replica| replica.id() == id);
            return named.ok_or_else(|| format!("broker {id} has no replica that can lead now"));
        }

        // The log of a running broker is likely to arrive, so no other log is even proposed.
        let mut unread = self.kept_replicas(partition).filter(|replica| replica.log.is_err());
        if let Some(running) = unread.find(|it| it.state.can_lead || it.state.is_starting) {
            return Err(format!("broker {} may run, but its log is not available", running.id()));
        }

        // The new replicas of an emptied partition need no readable log.
        let best = partition.best().or_else(|| able.next().filter(|_| self.empties(partition)));
        best.ok_or_else(|| "no replica can lead now".to_owned())
    }

    fn is_given_up(&self, partition: &ComparedPartition, broker: i32) -> bool {
        self.give_up.contains(&broker) || self.empties(partition)
    }

    /// Whether `--empty-on` applies. It does not if an old broker has returned meanwhile.
    fn empties(&self, partition: &ComparedPartition) -> bool {
        let is_gone_or_named =
            |replica: &Replica| replica.is_unregistered() || self.empty_on.contains(&replica.id());
        !self.empty_on.is_empty() && partition.replicas.iter().all(is_gone_or_named)
    }

    /// The replicas that are not given up.
    pub fn kept_replicas<'a>(
        &self,
        partition: &'a ComparedPartition,
    ) -> impl Iterator<Item = &'a Replica> {
        partition.replicas.iter().filter(move |replica| !self.is_given_up(partition, replica.id()))
    }
}

/// Whether the command cannot show what the replica would lose.
fn needs_give_up(kind: RiskKind) -> bool {
    matches!(kind, RiskKind::Unknown | RiskKind::NewDisk)
}

#[cfg(test)]
pub(super) mod tests {
    use quorate::types::LeaderEpoch;

    use self::State::{
        Compacted, Down, Log, Purged, Rescued, Sick, Starting, Unread, UnreadNewDisk, Unregistered,
    };
    use super::*;

    #[derive(Debug, Clone, Copy)]
    pub enum State<'a> {
        /// The start, and the ends of the epochs, newest first.
        Log(i64, &'a [(i32, i64)]),
        /// The same on a new disk.
        Rescued(i64, &'a [(i32, i64)]),
        /// A copy of a compacted log on a new disk, with the start of its first epoch.
        Compacted(i64, &'a [(i32, i64)]),
        /// Records up to this offset, without epochs.
        Purged(i64),
        /// A log on a broker that wants the fence.
        Sick(i64, &'a [(i32, i64)]),
        Unread,
        UnreadNewDisk,
        Down,
        Starting,
        Unregistered,
    }

    pub const EMPTY: State = Log(0, &[]);
    pub const SHORT: State = Log(0, &[(0, 10)]);
    pub const LONG: State = Log(0, &[(0, 20)]);
    pub const NEWER: State = Log(0, &[(1, 12), (0, 10)]);

    /// A partition of the topic `t` on the brokers 1 to 3. Broker 1 has led last.
    pub fn partition(index: i32, states: [State<'_>; 3]) -> ComparedPartition {
        let replicas = (1..).zip(states).map(|(broker_id, state)| Replica {
            is_running: !matches!(state, Down | Unregistered),
            is_last_leader: broker_id == 1,
            state: OfflineReplica {
                broker_id,
                broker_epoch: if matches!(state, Unregistered) { -1 } else { 7 },
                is_starting: matches!(state, Starting | Sick(..)),
                is_presumed_empty: matches!(state, Rescued(..) | Compacted(..) | UnreadNewDisk),
                trust: 0,
                can_lead: !matches!(state, Sick(..) | Down | Starting | Unregistered),
                start: match state {
                    Log(start, _) | Rescued(start, _) | Sick(start, _) => start,
                    _ => 0,
                },
                ..Default::default()
            },
            log: match state {
                Log(start, ends)
                | Rescued(start, ends)
                | Compacted(start, ends)
                | Sick(start, ends) => Ok(LogEpochs {
                    start: Offset(start),
                    ends: ends
                        .iter()
                        .map(|&(epoch, end)| (LeaderEpoch(epoch), Offset(end)))
                        .collect(),
                }),
                Purged(end) => Ok(LogEpochs { start: Offset(end), ends: Vec::new() }),
                _ => Err(String::new()),
            },
        });

        let state =
            OfflinePartition { topic: "t".into(), index, last_leader_id: 1, ..Default::default() };
        ComparedPartition { state, replicas: replicas.collect() }
    }

    /// The winner, and whether it is accepted.
    fn propose(choices: &Choices, states: [State<'_>; 3]) -> Option<(i32, bool)> {
        let partition = partition(0, states);
        let proposal = choices.propose(&partition);
        Some((proposal.winner?.id(), proposal.outcome == Outcome::Accepted))
    }

    #[test]
    fn once_new_disks_are_given_up_only_a_log_that_contains_all_others_is_accepted() {
        let many_epochs = Vec::from_iter((50..82).rev().map(|epoch| (epoch, i64::from(epoch))));
        for (states, expected) in [
            ([EMPTY, SHORT, LONG], Some((3, true))),
            ([EMPTY, LONG, LONG], Some((2, true))),
            ([Unregistered, SHORT, NEWER], Some((3, false))),
            ([Down, LONG, LONG], Some((2, false))),
            ([EMPTY, EMPTY, Unread], None),
            ([Down, Down, Down], None),
            // A deposed leader's longer tail, and figure 8 of the Raft paper.
            ([EMPTY, LONG, NEWER], Some((3, false))),
            ([NEWER, LONG, SHORT], Some((1, true))),
            ([LONG, SHORT, NEWER], Some((1, false))),
            // An expired log keeps its offsets.
            ([EMPTY, SHORT, Log(15, &[(0, 15)])], Some((3, true))),
            ([EMPTY, SHORT, Log(15, &[])], Some((2, false))),
            ([Log(15, &[]), SHORT, SHORT], Some((1, true))),
            ([EMPTY, SHORT, Log(10, &[])], Some((2, true))),
            ([EMPTY, NEWER, Log(15, &[(0, 15)])], Some((2, false))),
            ([EMPTY, LONG, Log(15, &[])], Some((2, true))),
            ([EMPTY, SHORT, Log(0, &many_epochs)], Some((3, false))),
            ([Rescued(0, &[]), EMPTY, Purged(20)], Some((3, false))),
            // All segments were rescued, but the cleaner had removed the first epoch.
            ([Compacted(40, &[(2, 100)]), Log(0, &[(2, 90), (1, 40)]), EMPTY], Some((1, true))),
            ([Compacted(40, &[(2, 100)]), Log(0, &[(1, 40)]), EMPTY], Some((1, true))),
            // Only the last segment was rescued.
            ([Rescued(15, &[(0, 20)]), SHORT, LONG], Some((3, true))),
            ([Rescued(15, &[(0, 30)]), SHORT, LONG], Some((1, false))),
            ([Rescued(0, &[(0, 30)]), SHORT, LONG], Some((1, true))),
            ([Log(15, &[(0, 20)]), Log(5, &[(0, 20)]), SHORT], Some((1, true))),
            // The last leader's files may be outdated, so they decide nothing.
            ([Rescued(0, &[(0, 20)]), SHORT, NEWER], Some((3, true))),
            (
                [Rescued(0, &[(1, 20), (0, 10)]), LONG, Log(0, &[(2, 40), (0, 15)])],
                Some((3, false)),
            ),
            ([Rescued(0, &[(0, 10)]), SHORT, NEWER], Some((3, true))),
            // An unregistered broker may still have the only records.
            ([Unregistered, Unregistered, Rescued(0, &[])], Some((3, false))),
            ([Unregistered, Unregistered, Rescued(0, &[(0, 10)])], Some((3, false))),
            ([Unregistered, Unregistered, EMPTY], Some((3, false))),
            ([Unregistered, EMPTY, EMPTY], Some((2, false))),
            // A copy has begun at the start of a trimmed log, but has no record yet.
            ([Unregistered, Unregistered, Log(5_000, &[])], Some((3, false))),
            // A sick broker has reported its log.
            ([LONG, Sick(0, &[(0, 20)]), SHORT], Some((1, true))),
            ([LONG, Sick(0, &[(0, 30)]), SHORT], Some((1, false))),
        ] {
            let has_new_disk =
                |id: &i32| matches!(states[*id as usize - 1], Rescued(..) | Compacted(..));
            let give_up = (1..=3).filter(has_new_disk).collect();
            assert_eq!(
                propose(&Choices { give_up, ..Choices::default() }, states),
                expected,
                "{states:?}"
            );
        }
    }

    #[test]
    fn each_offered_option_elects_the_replica_that_it_names() {
        #[derive(clap::Parser)]
        struct Command {
            topic: String,
            #[arg(long)]
            partition: Option<i32>,
            #[command(flatten)]
            choices: Choices,
        }

        for (states, expected) in [
            ([EMPTY, LONG, NEWER], &["--accept-loss", "--winner 2"][..]),
            ([Down, LONG, NEWER], &["--give-up 1 --accept-loss", "--winner 2"]),
            // While a running replica is unread, it may be the only copy.
            ([EMPTY, Unread, Down], &["--winner 2"]),
            ([Rescued(0, &[]), Unread, Down], &["--winner 2"]),
            ([Rescued(15, &[(0, 30)]), Starting, Down], &[]),
            ([UnreadNewDisk, Unread, Unread], &["--winner 2", "--winner 3"]),
            ([UnreadNewDisk, Down, Down], &[]),
            ([Rescued(0, &[]), Down, Purged(20)], &["--give-up 1,2"]),
            ([EMPTY, Starting, SHORT], &["--give-up 2"]),
            ([Rescued(0, &[]), Down, Down], &["--give-up 1,2,3"]),
            ([Rescued(15, &[(0, 30)]), SHORT, LONG], &["--give-up 1 --accept-loss", "--winner 3"]),
            ([Rescued(0, &[(0, 20)]), SHORT, NEWER], &["--give-up 1", "--winner 1"]),
            ([Unregistered, Unregistered, Rescued(0, &[])], &["--give-up 1,2,3"]),
            ([Unregistered, EMPTY, EMPTY], &["--give-up 1"]),
            ([Unregistered, SHORT, SHORT], &["--give-up 1"]),
            ([Down, Down, Down], &[]),
        ] {
            let partition = partition(0, states);
            let alternatives = Choices::default().alternatives(&partition);
            let options: Vec<_> =
                alternatives.iter().map(|(options, _)| options.to_string()).collect();
            assert_eq!(options, expected, "{states:?}");

            for (options, (_, winner)) in options.iter().zip(alternatives) {
                let command: Command =
                    clap::Parser::parse_from(["elect", "t"].into_iter().chain(options.split(' ')));
                assert_eq!(propose(&command.choices, states), Some((winner.id(), true)));
            }
        }
    }

    #[test]
    fn a_missing_disk_must_be_given_up() {
        let partition = partition(0, [SHORT, Rescued(0, &[]), SHORT]);
        let accept = Choices { accept_loss: true, ..Choices::default() };
        assert_eq!(accept.propose(&partition).outcome, Outcome::Unproven);

        let (offered, _) = Choices::default().alternatives(&partition).remove(0);
        assert_eq!(offered.to_string(), "--give-up 2");
        assert_eq!(offered.propose(&partition).outcome, Outcome::Accepted);
    }

    #[test]
    fn with_an_unknown_isr_the_highest_epoch_proves_nothing() {
        let mut partition = partition(0, [LONG, NEWER, Down]);
        partition.state.has_unknown_isr = true;
        partition.replicas[0].is_last_leader = false;

        for (accept_loss, outcome) in [(false, Outcome::Unproven), (true, Outcome::Accepted)] {
            let choices = Choices { give_up: vec![3], accept_loss, ..Choices::default() };
            let proposal = choices.propose(&partition);
            assert_eq!((proposal.winner.map(Replica::id), proposal.outcome), (Some(2), outcome));
        }
    }

    #[test]
    fn an_operator_accepts_only_the_named_losses() {
        let give_up = Choices { give_up: vec![1], ..Choices::default() };
        let accept = Choices { accept_loss: true, ..Choices::default() };
        let named = Choices { winner: Some(2), ..Choices::default() };
        for (choices, states, expected) in [
            (&give_up, [Down, SHORT, LONG], Some((3, true))),
            (&give_up, [Unread, SHORT, LONG], Some((3, true))),
            (&give_up, [Down, SHORT, Down], Some((2, false))),
            (&give_up, [LONG, SHORT, NEWER], Some((1, false))),
            (&give_up, [LONG, SHORT, SHORT], Some((1, true))),
            (&accept, [EMPTY, LONG, NEWER], Some((3, true))),
            (&accept, [Down, LONG, NEWER], Some((3, false))),
            (&accept, [EMPTY, Down, Down], Some((1, false))),
            (&accept, [EMPTY, Unread, Unread], None),
            (&accept, [EMPTY, Starting, Down], None),
            (&named, [LONG, Unread, Down], Some((2, true))),
            (&named, [LONG, Down, LONG], None),
        ] {
            assert_eq!(propose(choices, states), expected, "{choices:?} {states:?}");
        }
    }
}
