//! Describes the logs, the winners, and what each election may lose.
//!
//! The reader may be tired, and sees mainly the last lines. So the partitions that need no decision
//! come first and are brief. The others come last, each with what to try first and with its
//! options.

use std::collections::BTreeSet;

use quorate::protocol::messages::describe_offline_partitions::OfflinePartition;
use quorate_controller::__private::{LogEpochs, RiskKind};
use serde_json::json;

use super::proposal::{Choices, ComparedPartition, Outcome, Proposal, Replica};
use crate::output::{print_error, print_verdict_json};
use crate::remote::rebalance::join_ids;
use crate::shell::with_topic;

/// Up to so many partitions are shown with the logs of all their replicas.
const MAX_DETAILED_PARTITIONS: usize = 10;

/// The same limit for undecided partitions that one command settles.
const MAX_SIMILAR_PARTITIONS: usize = 2;

/// The options of this command with which the printed commands connect.
#[derive(Default)]
pub struct ConnectionOptions {
    pub controllers: String,
    /// The options for stock brokers, each after a space.
    pub brokers: String,
}

/// Describes the partitions whose winners are accepted. A loss is always shown with the logs.
pub fn accepted_lines(proposals: &[Proposal<'_>]) -> Vec<String> {
    let mut lossless = Vec::new();
    let mut lossy = Vec::new();
    for Proposal { partition, winner, outcome } in proposals {
        let (Some(winner), Outcome::Accepted) = (winner, outcome) else { continue };
        let start = format!("{}: broker {} wins", partition_name(partition), winner.id());

        if partition.replicas.iter().all(|other| describe_loss(partition, winner, other).is_none())
        {
            lossless.push(format!("{start}, and has all that the others have"));
            if proposals.len() <= MAX_DETAILED_PARTITIONS {
                lossless.extend(replica_lines(partition, Some(winner)));
            }
        } else {
            lossy.push(format!("{start}, but may lack records"));
            lossy.extend(replica_lines(partition, Some(winner)));
        }
    }

    // The command cannot read a disk that is gone, so no comparison covers it.
    let electable = proposals.iter().filter(|proposal| proposal.outcome == Outcome::Accepted);
    let missing_disks = missing_disks_line(electable.map(|proposal| proposal.partition));
    lossless.into_iter().chain(lossy).chain(missing_disks).collect()
}

pub fn print_refusals(proposals: &[Proposal<'_>]) {
    for Proposal { partition, outcome, .. } in proposals {
        if let Outcome::Refused(error) = outcome {
            print_error(format_args!("{}: {error}; repeat the command", partition_name(partition)));
        }
    }
}

/// Counts the elections, and describes the partitions that need a decision. `command_with` returns
/// the command line that repeats this command with other choices.
pub fn summary_lines(
    proposals: &[Proposal<'_>],
    offline: usize,
    choices: &Choices,
    connection: &ConnectionOptions,
    command_with: impl Fn(&Choices) -> String,
) -> Vec<String> {
    if proposals.is_empty() && offline == 0 {
        return vec!["No selected partition is offline.".to_owned()];
    }

    let count = |outcome| proposals.iter().filter(|proposal| proposal.outcome == outcome).count();
    let mut lines =
        vec![format!("Elected: {}, still offline: {offline}.", count(Outcome::Elected))];
    if let accepted @ 1.. = count(Outcome::Accepted) {
        lines.push(format!("Add --execute to elect the winners of {accepted} of them."));
    }

    let undecided: Vec<&Proposal<'_>> =
        proposals.iter().filter(|proposal| proposal.needs_decision()).collect();
    let common = choices.common_alternative(proposals).filter(|_| undecided.len() > 1);
    let max_detailed =
        if common.is_some() { MAX_SIMILAR_PARTITIONS } else { MAX_DETAILED_PARTITIONS };
    let (detailed, others) = undecided.split_at(undecided.len().min(max_detailed));
    if !others.is_empty() {
        let names: Vec<String> =
            others.iter().map(|proposal| partition_name(proposal.partition)).collect();
        lines.push(format!(
            "{} partitions need a decision. The first {} follow. TOPIC --partition INDEX shows the others: {}.",
            undecided.len(),
            detailed.len(),
            names.join(", ")
        ));
    }
    for proposal in detailed {
        lines.push(String::new());
        lines.extend(decision_lines(proposal, choices, connection));
    }

    if let Some(common) = common {
        lines.push(String::new());
        lines.push(format!(
            "If you cannot avoid the losses, copy the partitions' files. This command then settles all {} partitions, \
             and shows what each may lose if you omit --execute:",
            undecided.len()
        ));
        lines.push(format!("  {}", command_with(&common)));
    }
    lines
}

fn decision_lines(
    proposal: &Proposal<'_>,
    choices: &Choices,
    connection: &ConnectionOptions,
) -> Vec<String> {
    let partition = proposal.partition;
    let situation = match proposal.winner {
        Some(winner) => format!("broker {} is proposed, but may lack records", winner.id()),
        None => {
            format!("there is no winner, because {}", reason(&proposal.outcome).unwrap_or_default())
        }
    };
    let mut lines = vec![format!("{} needs a decision: {situation}", partition_name(partition))];
    lines.extend(replica_lines(partition, proposal.winner));
    if !partition.state.reason.is_empty() {
        lines.push(format!("  At the controller, the partition {}.", partition.state.reason));
    }

    // First what loses nothing.
    let is_at_risk =
        |replica: &&Replica| !proposal.winner.is_some_and(|winner| winner.contains(replica));
    let repairs: Vec<String> =
        choices.kept_replicas(partition).filter(is_at_risk).filter_map(repair_advice).collect();
    if !repairs.is_empty() {
        lines.push(format!("  First {}. Then repeat the command.", repairs.join(", and ")));
    }
    lines.extend(missing_disks_line([partition].into_iter()).map(|line| format!("  {line}")));

    let alternatives = choices.alternatives(partition);
    if !alternatives.is_empty() {
        lines.push(
            "  To elect a replica now, copy the partition's files, and run one of these:"
                .to_owned(),
        );
    }
    for (options, winner) in alternatives {
        lines.push(elect_command(partition, &format!("{options} --execute"), connection));
        lines.push(format!(
            "      elects broker {}, whose log {}",
            winner.id(),
            winner.log.as_ref().map_or("is unknown".to_owned(), describe_log)
        ));
        for other in &partition.replicas {
            lines.extend(
                describe_loss(partition, winner, other)
                    .map(|loss| format!("      broker {}: {loss}", other.id())),
            );
        }
    }

    if partition.replicas.iter().all(|replica| !replica.is_running) {
        lines.extend(empty_partition_lines(partition, connection));
    }

    let is_withheld = |replica: &Replica| replica.state.can_lead && !partition.may_offer(replica);
    if partition.replicas.iter().any(is_withheld) {
        lines.push(
            "  As a last resort, --give-up or --winner can elect a replica that is or may be empty, which erases the \
             logs that were not read."
                .to_owned(),
        );
    }
    lines
}

/// The last resort for a partition that has no replica to elect.
fn empty_partition_lines(
    partition: &ComparedPartition,
    connection: &ConnectionOptions,
) -> Vec<String> {
    let mut lines = vec![
        "  If all those brokers and their disks are gone for good, this partition alone comes back empty on the brokers \
         that you name:"
            .to_owned(),
    ];

    let registered = partition.replicas.iter().filter(|replica| !replica.is_unregistered());
    lines.extend(registered.map(|replica| {
        format!("    quorate brokers unregister {} {}", replica.id(), connection.controllers)
    }));

    lines.push(elect_command(partition, "--empty-on ID,…", connection));
    lines
}

fn elect_command(
    partition: &ComparedPartition,
    options: &str,
    connection: &ConnectionOptions,
) -> String {
    let OfflinePartition { topic, index, .. } = &partition.state;
    let ConnectionOptions { controllers, brokers } = connection;
    let options = format!("--partition {index} {options} {controllers}{brokers}");
    with_topic("    quorate topics elect", topic, &options)
}

/// What makes a replica's log readable, and lets the replica lead.
fn repair_advice(replica: &Replica) -> Option<String> {
    let id = replica.id();
    if replica.is_unregistered() {
        Some(format!("start the unregistered broker {id} again if it still has its disk"))
    } else if replica.state.is_starting {
        Some(format!("wait for broker {id} if it is starting, or repair it if it is sick"))
    } else if !replica.state.can_lead {
        Some(format!("start broker {id} or repair its log directory"))
    } else if replica.log.is_err() {
        Some(format!(
            "make the log of broker {id} readable (if a request has failed, check --broker-listener and --broker-config)"
        ))
    } else {
        None
    }
}

fn missing_disks_line<'a>(
    partitions: impl Iterator<Item = &'a ComparedPartition>,
) -> Option<String> {
    let replicas = partitions.flat_map(|partition| &partition.replicas);
    let missing =
        replicas.filter(|replica| replica.state.is_presumed_empty || replica.is_unregistered());
    let brokers: BTreeSet<i32> = missing.map(Replica::id).collect();

    (!brokers.is_empty()).then(|| {
        format!(
            "Records that only the missing disk or files of broker {} hold will be lost. If you can bring those back, do that first.",
            join_ids(&brokers)
        )
    })
}

fn replica_lines(partition: &ComparedPartition, winner: Option<&Replica>) -> Vec<String> {
    let describe = |replica: &Replica| {
        let mut line = format!("  broker {}", replica.id());
        if replica.is_last_leader {
            line += ", the last leader";
        }
        if replica.state.is_presumed_empty {
            line += ", with a new disk or lost files";
        }

        line += &match &replica.log {
            Ok(log) if replica.state.can_lead => format!(": the log {}", describe_log(log)),
            Ok(log) => format!(": the log {}, but the replica cannot lead now", describe_log(log)),
            Err(reason) => format!(": the log is unknown, because {reason}"),
        };
        if let Some(loss) = winner.and_then(|winner| describe_loss(partition, winner, replica)) {
            line += &format!("; {loss}");
        }
        line
    };
    partition.replicas.iter().map(describe).collect()
}

fn describe_log(log: &LogEpochs) -> String {
    match log.last_entry() {
        Some(_) => format!("starts at offset {} and {log}", log.start),
        None => log.to_string(),
    }
}

fn partition_name(partition: &ComparedPartition) -> String {
    format!("{}-{}", partition.state.topic, partition.state.index)
}

pub fn print_json(proposals: &[Proposal<'_>], offline: usize) {
    let partitions: Vec<_> =
        proposals
            .iter()
            .map(|proposal| {
                let partition = &proposal.partition.state;
                let replicas: Vec<_> = proposal.partition.replicas.iter().map(|replica| {
            let log = replica.log.as_ref().ok();
            json!({
                "broker": replica.id(),
                "canLead": replica.state.can_lead,
                "end": log.map(|log| log.end().0),
                "error": replica.log.as_ref().err(),
                "isLastLeader": replica.is_last_leader,
                "isPresumedEmpty": replica.state.is_presumed_empty,
                "lastEpoch": log.and_then(LogEpochs::last_entry).map(|(epoch, _)| epoch.0),
                "loss": proposal.winner.and_then(|winner| describe_loss(proposal.partition, winner, replica)),
                "start": log.map(|log| log.start.0),
            })
        }).collect();

                let outcome = match proposal.outcome {
                    Outcome::NoWinner(_) => "noWinner",
                    Outcome::Unproven => "unproven",
                    Outcome::Accepted => "accepted",
                    Outcome::Elected => "elected",
                    Outcome::Refused(_) => "refused",
                };
                json!({
                    "error": reason(&proposal.outcome),
                    "outcome": outcome,
                    "partition": partition.index,
                    "reason": partition.reason,
                    "replicas": replicas,
                    "topic": partition.topic,
                    "winner": proposal.winner.map(Replica::id),
                })
            })
            .collect();
    print_verdict_json(&json!({ "offline": offline, "partitions": partitions }));
}

fn reason(outcome: &Outcome) -> Option<&str> {
    match outcome {
        Outcome::NoWinner(reason) | Outcome::Refused(reason) => Some(reason),
        _ => None,
    }
}

/// What the election of `winner` may erase on `replica`.
fn describe_loss(
    partition: &ComparedPartition,
    winner: &Replica,
    replica: &Replica,
) -> Option<String> {
    let risks = partition.risks(winner);
    let is_damaged = [RiskKind::Suspect, RiskKind::Mending]
        .iter()
        .any(|kind| risks.contains(&(replica.id(), *kind)));
    let damage = replica.log.as_ref().ok().filter(|_| is_damaged).map(|log| {
        let (end, committed_end) = (log.end(), replica.state.committed_end);
        match replica.state.trust {
            _ if committed_end > end.0 => format!(
                "its records from offset {end} on are damaged or missing, and were committed up to \
                 offset {committed_end}"
            ),
            -1 => format!(
                "this older controller does not say whether it has damaged records from offset {end} on"
            ),
            _ => format!("it may have lost records from offset {end} on"),
        }
    });

    let losses: Vec<String> = describe_cut(winner, replica).into_iter().chain(damage).collect();
    (!losses.is_empty()).then(|| losses.join(", and "))
}

/// The readable records of `replica` that `winner` may lack.
fn describe_cut(winner: &Replica, replica: &Replica) -> Option<String> {
    if winner.contains(replica) {
        return None;
    }
    let (Ok(kept), Ok(log)) = (&winner.log, &replica.log) else {
        return Some("whatever only this replica has would be lost".to_owned());
    };
    if log.end().0 == 0 {
        return None;
    }
    if replica.has_records_without_epochs() {
        return Some("its records have no epochs, and may be lost unless they were deleted".into());
    }
    if !log.has_entries() {
        return Some(format!(
            "it has no records, but its offsets below {} may be used again",
            log.end()
        ));
    }

    // Two logs are equal up to the earlier end of their last common epoch (KIP-279).
    let common_end = log.ends.iter().find_map(|(epoch, end)| {
        let (_, kept_end) = kept.ends.iter().find(|(other, _)| other == epoch)?;
        Some(*end.min(kept_end))
    });
    let Some(common_end) = common_end else {
        return Some("all its records may be lost".to_owned());
    };

    let head = winner
        .evidence()
        .lacks_start_of(&replica.evidence())
        .then(|| format!("before offset {}", winner.state.start));
    let tail = (common_end < log.end()).then(|| format!("from offset {common_end} on"));
    let ranges: Vec<String> = head.into_iter().chain(tail).collect();
    Some(format!("its records {} would be lost", ranges.join(" and ")))
}

#[cfg(test)]
mod tests {
    use super::super::proposal::tests::State::{self, Down, Rescued, Unread, UnreadNewDisk};
    use super::super::proposal::tests::{LONG, SHORT, partition};
    use super::*;

    #[test]
    fn the_partitions_that_need_a_decision_come_last_with_their_options() {
        let mut partitions: Vec<_> =
            (0..100).map(|index| partition(index, [Rescued(0, &[]), SHORT, LONG])).collect();
        partitions[7] = partition(7, [SHORT, SHORT, Down]);
        partitions[42] = partition(42, [Rescued(15, &[(0, 30)]), SHORT, LONG]);

        let choices = Choices { give_up: vec![1], ..Choices::default() };
        let proposals: Vec<_> =
            partitions.iter().map(|partition| choices.propose(partition)).collect();
        let accepted = accepted_lines(&proposals);
        assert_eq!(accepted.len(), 98 + 1);
        assert!(
            accepted[98].contains("only the missing disk or files of broker 1 hold will be lost")
        );

        let summary =
            summary_lines(&proposals, 100, &choices, &Default::default(), Choices::to_string)
                .join("\n");
        let mut rest = summary.as_str();
        for expected in [
            "elect the winners of 98 of them",
            "t-7 needs a decision",
            "First start broker 3",
            "t --partition 7 --give-up 1,3",
            "t-42 needs a decision",
            "starts at offset 15 and ends at offset 30",
            "t --partition 42 --give-up 1 --accept-loss",
            "broker 3: its records before offset 15 would be lost",
            "t --partition 42 --winner 3",
            "broker 1: its records from offset 20 on would be lost",
            "settles all 2 partitions",
            "--give-up 1,3 --accept-loss",
        ] {
            rest = rest.split_once(expected).unwrap_or_else(|| panic!("{expected}:\n{summary}")).1;
        }
    }

    #[test]
    fn damage_in_all_logs_is_named_and_needs_consent() {
        // The trust, the watermark, and the text. A controller of 0.3 sends neither.
        for (trust, committed_end, expected) in [
            (
                4,
                500,
                "from offset 10 on are damaged or missing, and were committed up to offset 500",
            ),
            (3, 0, "it may have lost records from offset 10 on"),
            (-1, 0, "does not say whether it has damaged records from offset 10 on"),
        ] {
            let mut partition = partition(0, [SHORT; 3]);
            for Replica { state, .. } in &mut partition.replicas {
                (state.epochs, state.trust, state.committed_end) =
                    (Some(vec![]), trust, committed_end);
            }

            let choices = Choices::default();
            let proposal = choices.propose(&partition);
            assert_eq!(proposal.outcome, Outcome::Unproven);
            let text = decision_lines(&proposal, &choices, &Default::default()).join("\n");
            assert!(
                text.contains(expected) && text.contains("0 --accept-loss --execute"),
                "{text}"
            );
        }
    }

    #[test]
    fn only_brokers_that_are_all_down_are_candidates_for_unregistration() {
        for has_failed_directory in [false, true] {
            let mut partition = partition(0, [Down, Down, Down]);
            partition.replicas[1].is_running = has_failed_directory;

            let choices = Choices::default();
            let lines = decision_lines(&choices.propose(&partition), &choices, &Default::default())
                .join("\n");
            assert_eq!(lines.contains("brokers unregister"), !has_failed_directory, "{lines}");
        }
    }

    /// The summary of a hundred partitions, of which the first may differ from the others.
    fn summary(first: [State<'_>; 3], others: [State<'_>; 3]) -> Vec<String> {
        let partitions: Vec<_> = (0..100)
            .map(|index| partition(index, if index == 0 { first } else { others }))
            .collect();
        let choices = Choices::default();
        let proposals: Vec<_> =
            partitions.iter().map(|partition| choices.propose(partition)).collect();
        summary_lines(&proposals, 100, &choices, &Default::default(), |common| {
            format!("elect {common}")
        })
    }

    #[test]
    fn one_command_is_printed_if_options_can_settle_all_undecided_partitions() {
        let new_disk = Rescued(0, &[]);
        let one_down = [new_disk, LONG, Down];
        let no_epoch_cache = [new_disk, Unread, Unread];
        let only_copy_unread = [new_disk, Unread, new_disk];
        let decided = [SHORT, SHORT, LONG];

        for (first, others, expected) in [
            (one_down, one_down, Some("--give-up 1,3")),
            (decided, one_down, Some("--give-up 1,3")),
            (only_copy_unread, only_copy_unread, Some("--winner 2")),
            // The options of the partitions are combined.
            ([new_disk, Down, LONG], one_down, Some("--give-up 1,2,3")),
            ([Rescued(15, &[(0, 30)]), LONG, Down], one_down, Some("--give-up 1,3 --accept-loss")),
            (only_copy_unread, one_down, None),
            ([Down, Down, Down], one_down, None),
            // Broker 2 would also win the first partition, and lose records there.
            (decided, only_copy_unread, None),
            // Nothing shows that broker 2 is better than broker 3.
            (no_epoch_cache, no_epoch_cache, None),
        ] {
            let lines = summary(first, others);
            let command = lines.last().unwrap().strip_prefix("  elect ");
            assert_eq!(command, expected, "{first:?} {others:?}");
            assert!(command.is_none() || lines.len() < 40, "{lines:#?}");
        }
    }

    #[test]
    fn an_empty_replica_is_only_named_as_the_last_resort_while_a_running_replica_is_unread() {
        for states in [[Rescued(0, &[]), Unread, Down], [UnreadNewDisk, Unread, Unread]] {
            let text = summary(states, states).join("\n");
            assert!(!text.contains("elects broker 1"), "{text}");
            assert!(text.contains("As a last resort, --give-up or --winner"), "{text}");
        }
    }
}
