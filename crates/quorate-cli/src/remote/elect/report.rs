//! Prints the logs, the winners, and what each election may lose.

use std::collections::BTreeSet;

use quorate_controller::__private::LogEpochs;
use serde_json::json;

use super::proposal::{Outcome, Proposal, Replica};
use crate::output::{print_error, print_progress, print_verdict_json};

pub fn print_proposal(proposal: &Proposal<'_>) {
    let partition = &proposal.partition.state;
    let verdict = match (&proposal.outcome, proposal.winner.map(Replica::id)) {
        (Outcome::Unproven, Some(id)) => format!("broker {id} is proposed, but may lack records"),
        (_, Some(id)) if at_risk(proposal).next().is_none() => {
            format!("broker {id} wins, and has all that the others have")
        }
        (_, Some(id)) => format!("broker {id} wins, but may lack records"),
        (outcome, None) => format!("no winner, because {}", reason(outcome).unwrap_or_default()),
    };
    print_progress(format_args!("{}-{}: {verdict}", partition.topic, partition.index));

    for replica in &proposal.partition.replicas {
        let mut line = format!("  broker {}", replica.id());
        if replica.id() == partition.last_leader_id {
            line += ", the last leader";
        }
        if replica.state.is_presumed_empty {
            line += ", with a new disk or lost files";
        }
        line += &match &replica.log {
            Ok(log) if replica.state.can_lead => format!(": the log {log}"),
            Ok(log) => format!(": the log {log}, but the replica cannot lead now"),
            Err(reason) => format!(": the log is unknown, because {reason}"),
        };
        if let Some(loss) = describe_loss(proposal, replica) {
            line += &format!("; {loss}");
        }
        print_progress(line);
    }
}

pub fn print_summary(proposals: &[Proposal<'_>], offline: usize) {
    if proposals.is_empty() && offline == 0 {
        return print_progress("No selected partition is offline.");
    }

    for Proposal { partition, outcome, .. } in proposals {
        if let Outcome::Refused(error) = outcome {
            let name = format!("{}-{}", partition.state.topic, partition.state.index);
            print_error(format_args!("{name}: {error}; repeat the command"));
        }
    }

    let with_outcome =
        |outcome| proposals.iter().filter(move |proposal| proposal.outcome == outcome);
    let elected = with_outcome(Outcome::Elected).count();
    print_progress(format_args!("Elected: {elected}, still offline: {offline}."));

    let accepted = with_outcome(Outcome::Accepted).count();
    if accepted > 0 {
        print_progress(format_args!("Add --execute to elect the winners of {accepted} of them."));
    }

    let brokers = BTreeSet::from_iter(with_outcome(Outcome::Unproven).flat_map(at_risk));
    if !brokers.is_empty() {
        let ids = Vec::from_iter(brokers.iter().map(i32::to_string)).join(",");
        print_progress(format_args!(
            "These brokers may hold records that a proposed winner lacks: {ids}. Start those that \
             are down. To lose such records instead, add --give-up ID or --accept-loss, or \
             choose with TOPIC --partition INDEX --winner ID."
        ));
    }
    if proposals.iter().any(|proposal| proposal.winner.is_none()) {
        print_progress(
            "Where there is no winner, wait for the brokers. If a running broker cannot be asked, \
             check --broker-listener and --broker-config, or add --give-up ID.",
        );
    }
}

pub fn print_json(proposals: &[Proposal<'_>], offline: usize) {
    let partitions = proposals.iter().map(|proposal| {
        let partition = &proposal.partition.state;
        let replicas = proposal.partition.replicas.iter().map(|replica| {
            let log = replica.log.as_ref().ok();
            json!({
                "broker": replica.id(),
                "canLead": replica.state.can_lead,
                "end": log.map(|log| log.end().0),
                "error": replica.log.as_ref().err(),
                "isLastLeader": replica.id() == partition.last_leader_id,
                "isPresumedEmpty": replica.state.is_presumed_empty,
                "lastEpoch": log.and_then(LogEpochs::last_entry).map(|(epoch, _)| epoch.0),
                "loss": describe_loss(proposal, replica),
                "start": log.map(|log| log.start.0),
            })
        });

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
            "replicas": Vec::from_iter(replicas),
            "topic": partition.topic,
            "winner": proposal.winner.map(Replica::id),
        })
    });
    print_verdict_json(&json!({ "offline": offline, "partitions": Vec::from_iter(partitions) }));
}

fn reason(outcome: &Outcome) -> Option<&str> {
    match outcome {
        Outcome::NoWinner(reason) | Outcome::Refused(reason) => Some(reason),
        _ => None,
    }
}

/// The brokers that may hold records which the winner lacks.
fn at_risk(proposal: &Proposal<'_>) -> impl Iterator<Item = i32> {
    let replicas = proposal.partition.replicas.iter();
    replicas.filter(|replica| describe_loss(proposal, replica).is_some()).map(Replica::id)
}

fn describe_loss(proposal: &Proposal<'_>, replica: &Replica) -> Option<String> {
    let winner = proposal.winner.filter(|winner| !winner.contains(replica))?;
    let (Ok(kept), Ok(log)) = (&winner.log, &replica.log) else {
        return Some("whatever only this replica has would be lost".to_owned());
    };

    // Two logs are equal up to the earlier end of their last common epoch (KIP-279).
    let common_end = log.ends.iter().find_map(|(epoch, end)| {
        let (_, kept_end) = kept.ends.iter().find(|(other, _)| other == epoch)?;
        Some(*end.min(kept_end))
    });
    Some(match common_end {
        Some(from) => format!("its records from offset {from} on would be lost"),
        None => "all its records may be lost".to_owned(),
    })
}
