//! Chooses the winner of an offline partition, and decides whether it may be elected.
//!
//! 1. **The logs are ranked as the controller ranks them.**
//! 2. **A winner is accepted if its log contains all other logs.** A log that could not be read may
//!    contain anything.
//! 3. **The log of a broker that is given up need not be contained.** That log is still ranked,
//!    because the broker may have returned, or may have the best log of another partition.
//! 4. **`--accept-loss` does not cover a running replica that could not be read.** Wrong
//!    credentials, a timeout or a slow start must not elect an empty log.

use std::collections::BTreeMap;

use clap::Args;
use quorate::protocol::messages::describe_offline_partitions::{
    ActiveBroker, OfflinePartition, OfflineReplica,
};
use quorate_controller::__private::LogEpochs;

/// The losses that the operator accepts.
#[derive(Debug, Default, Args)]
pub struct Choices {
    /// Accept the loss of whatever only these brokers hold. Unregistered brokers are always given
    /// up.
    #[arg(long, value_name = "ID,…", value_delimiter = ',', value_parser = clap::value_parser!(i32).range(0..))]
    give_up: Vec<i32>,
    /// Accept all proposed winners, even if logs have diverged or brokers are down.
    #[arg(long)]
    accept_loss: bool,
    /// Elect the replica on this broker, whatever its log lacks.
    #[arg(long, value_name = "ID", requires = "topic", conflicts_with_all = ["give_up", "accept_loss"], value_parser = clap::value_parser!(i32).range(0..))]
    winner: Option<i32>,
}

/// An offline partition with the logs of its replicas.
pub struct ComparedPartition {
    /// The controller's description, without the replicas.
    pub state: OfflinePartition,
    pub replicas: Vec<Replica>,
}

pub struct Replica {
    pub state: OfflineReplica,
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
        let replicas = std::mem::take(&mut state.replicas).into_iter().map(|state| {
            let log = match &state.epochs {
                Some(epochs) => Ok(LogEpochs::from_wire(state.start, epochs)),
                None if state.broker_epoch < 0 => Err("the broker is unregistered"),
                None if state.can_lead => Err("the broker has not reported it"),
                None if active.contains_key(&state.broker_id) => Err("its directory is offline"),
                None if state.is_starting => Err("the broker may be starting"),
                None => Err("the broker is down"),
            };
            Replica { state, log: log.map_err(str::to_owned) }
        });
        ComparedPartition { state, replicas: replicas.collect() }
    }
}

impl Replica {
    pub fn id(&self) -> i32 {
        self.state.broker_id
    }

    /// Whether the election of this replica is proven to erase nothing on `other`.
    pub fn contains(&self, other: &Replica) -> bool {
        match (&self.log, &other.log) {
            (Ok(own), Ok(other)) => own.contains(other) == Some(true),
            _ => self.id() == other.id(),
        }
    }
}

impl Choices {
    pub fn propose<'a>(&self, partition: &'a ComparedPartition) -> Proposal<'a> {
        let winner = match self.choose_winner(partition) {
            Ok(winner) => winner,
            Err(reason) => {
                return Proposal { partition, winner: None, outcome: Outcome::NoWinner(reason) };
            }
        };

        let is_accepted =
            self.winner.is_some() || self.accept_loss || self.is_proven(partition, winner);
        let outcome = if is_accepted { Outcome::Accepted } else { Outcome::Unproven };
        Proposal { partition, winner: Some(winner), outcome }
    }

    fn choose_winner<'a>(&self, partition: &'a ComparedPartition) -> Result<&'a Replica, String> {
        let mut available = partition.replicas.iter().filter(|replica| replica.state.can_lead);
        if let Some(id) = self.winner {
            let named = available.find(|replica| replica.id() == id);
            return named.ok_or_else(|| format!("broker {id} has no replica that can lead now"));
        }

        // Rule 4.
        let is_unread = |replica: &&Replica| {
            replica.state.is_starting || (replica.state.can_lead && replica.log.is_err())
        };
        if let Some(unread) = self.kept_replicas(partition).find(is_unread) {
            return Err(format!("broker {} may run, but its log is not available", unread.id()));
        }

        // The rank alone would miss that a log without epochs has expired past the others.
        let candidates = Vec::from_iter(available);
        let is_behind = |replica: &Replica| {
            candidates.iter().any(|other| other.contains(replica) && !replica.contains(other))
        };
        let of_last_leader = partition
            .replicas
            .iter()
            .find(|replica| replica.id() == partition.state.last_leader_id)
            .and_then(|replica| replica.log.as_ref().ok());

        // Among equal logs, the first replica wins.
        let logs =
            candidates.iter().filter_map(|replica| Some((*replica, replica.log.as_ref().ok()?)));
        let best = logs.rev().max_by_key(|(replica, log)| {
            (!is_behind(replica), log.rank(of_last_leader, replica.state.is_marked))
        });
        best.map(|(replica, _)| replica).ok_or_else(|| "no replica can lead now".to_owned())
    }

    /// Rule 2.
    fn is_proven(&self, partition: &ComparedPartition, winner: &Replica) -> bool {
        self.kept_replicas(partition).all(|other| winner.contains(other))
    }

    fn kept_replicas<'a>(
        &self,
        partition: &'a ComparedPartition,
    ) -> impl Iterator<Item = &'a Replica> {
        partition.replicas.iter().filter(|replica| !self.is_given_up(replica))
    }

    fn is_given_up(&self, replica: &Replica) -> bool {
        replica.state.broker_epoch < 0 || self.give_up.contains(&replica.id())
    }
}

#[cfg(test)]
mod tests {
    use quorate::types::{LeaderEpoch, Offset};

    use self::State::{Down, Log, Starting, Unread, Unregistered};
    use super::*;

    #[derive(Debug, Clone, Copy)]
    enum State<'a> {
        /// The start, and the ends of the epochs, newest first.
        Log(i64, &'a [(i32, i64)]),
        Unread,
        Down,
        Starting,
        Unregistered,
    }

    const EMPTY: State = Log(0, &[]);
    const SHORT: State = Log(0, &[(0, 10)]);
    const LONG: State = Log(0, &[(0, 20)]);
    const NEWER: State = Log(0, &[(1, 12), (0, 10)]);

    /// The winner among the brokers 1 to 3, and whether it is accepted. Broker 1 has led last.
    fn propose(choices: &Choices, states: [State<'_>; 3]) -> Option<(i32, bool)> {
        let replicas = (1..).zip(states).map(|(broker_id, state)| Replica {
            state: OfflineReplica {
                broker_id,
                broker_epoch: if matches!(state, Unregistered) { -1 } else { 7 },
                is_starting: matches!(state, Starting),
                can_lead: matches!(state, Log(..) | Unread),
                ..Default::default()
            },
            log: match state {
                Log(start, ends) => Ok(LogEpochs {
                    start: Offset(start),
                    ends: ends
                        .iter()
                        .map(|&(epoch, end)| (LeaderEpoch(epoch), Offset(end)))
                        .collect(),
                }),
                _ => Err(String::new()),
            },
        });

        let state = OfflinePartition { last_leader_id: 1, ..Default::default() };
        let partition = ComparedPartition { state, replicas: replicas.collect() };
        let proposal = choices.propose(&partition);
        Some((proposal.winner?.id(), proposal.outcome == Outcome::Accepted))
    }

    #[test]
    fn by_default_only_a_log_that_contains_all_others_is_accepted() {
        let many_epochs = Vec::from_iter((50..82).rev().map(|epoch| (epoch, i64::from(epoch))));
        for (states, expected) in [
            ([EMPTY, SHORT, LONG], Some((3, true))),
            ([EMPTY, LONG, LONG], Some((2, true))),
            ([Unregistered, SHORT, NEWER], Some((3, true))),
            ([Down, LONG, LONG], Some((2, false))),
            ([EMPTY, EMPTY, Unread], None),
            ([Down, Down, Down], None),
            // A deposed leader's longer tail, and figure 8 of the Raft paper.
            ([EMPTY, LONG, NEWER], Some((3, false))),
            ([LONG, SHORT, NEWER], Some((1, false))),
            // An expired log keeps its offsets.
            ([EMPTY, SHORT, Log(15, &[])], Some((3, true))),
            ([EMPTY, NEWER, Log(15, &[(0, 15)])], Some((2, false))),
            ([EMPTY, LONG, Log(15, &[])], Some((2, true))),
            ([EMPTY, SHORT, Log(0, &many_epochs)], Some((3, false))),
        ] {
            assert_eq!(propose(&Choices::default(), states), expected, "{states:?}");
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
            (&accept, [Down, LONG, NEWER], Some((3, true))),
            (&accept, [EMPTY, Unread, Unread], None),
            (&accept, [EMPTY, Starting, Down], None),
            (&named, [LONG, Unread, Down], Some((2, true))),
            (&named, [LONG, Down, LONG], None),
        ] {
            assert_eq!(propose(choices, states), expected, "{choices:?} {states:?}");
        }
    }
}
