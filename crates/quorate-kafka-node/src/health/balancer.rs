//! What the balancer does, and why it does not.

use quorate_controller::BalancerStatus;
use quorate_metadata::MetadataImage;
use quorate_metadata::balancing::{BrokerMark, PAUSED_CONFIG, REPLACE_AFTER_CONFIG};
use quorate_types::NodeId;

use super::{MAX_EXAMPLES, Problem, ProblemKind, format_count};

/// The problem of a balancer whose last plan has failed. The reason can name topics, so the problem
/// includes the reason only with `shows_names`.
pub fn balancer_problem(status: &BalancerStatus, shows_names: bool) -> Option<Problem> {
    let reason = status.failure.as_ref().or(status.repair.failure.as_ref())?;
    let summary = "The last plan of the balancer has failed";
    Some(Problem {
        detail: shows_names.then(|| reason.clone()),
        ..Problem::new(ProblemKind::FailedBalancer, None, summary)
    })
}

/// Sentences that describe the balancer and the marked brokers. Only the active controller has a
/// `status`. The sentences name topics only with `shows_names`.
pub fn balancer_notes(
    image: &MetadataImage,
    status: Option<&BalancerStatus>,
    shows_names: bool,
) -> Vec<String> {
    let mut notes = Vec::new();
    if image.balancer_settings().is_paused {
        notes.push(format!("The balancer is paused by {PAUSED_CONFIG}, so it starts no moves."));
    }

    let mut marked = Vec::from_iter(image.marked_brokers());
    marked.sort_unstable();
    notes.extend(marked.iter().take(MAX_EXAMPLES).map(|(id, mark)| mark_note(image, *id, *mark)));
    if marked.len() > MAX_EXAMPLES {
        let others =
            format_count(marked.len() - MAX_EXAMPLES, "more broker has", "more brokers have");
        notes.push(format!("{others} a drain or demotion mark."));
    }

    let Some(status) = status else {
        return notes;
    };
    if status.moves_in_flight > 0 {
        let shards = format_count(status.moves_in_flight, "shard", "shards");
        notes.push(format!("The balancer is moving {shards}."));
    }
    notes.extend(status.repair.describe(shows_names));
    if shows_names {
        notes.extend(status.obstacles.iter().map(|obstacle| format!("Balancer: {obstacle}")));
    } else if !status.obstacles.is_empty() {
        notes.push(
            "The balancer leaves something undone; the active controller logs why.".to_owned(),
        );
    }
    notes
}

fn mark_note(image: &MetadataImage, id: NodeId, mark: BrokerMark) -> String {
    let counts = image.topics().broker_counts(id);
    let is_worker = image.worker(id).is_some();
    let node = if is_worker { "Worker" } else { "Broker" };
    let shards = format_count(counts.replicas, "shard", "shards");
    let hint = match image.balancer_settings().replace_after {
        Some(_) => String::new(),
        None => format!(
            "; `quorate rebalance` moves replicas, or the controller if {REPLACE_AFTER_CONFIG} is set"
        ),
    };

    match mark {
        BrokerMark::Drain if counts.replicas == 0 => {
            format!("{node} {id} is drained, and may stop.")
        }
        BrokerMark::Drain if is_worker => {
            format!("Worker {id} is draining, and has {shards} left.")
        }
        BrokerMark::Drain => format!(
            "Broker {id} is draining, and has {} left{hint}.",
            format_count(counts.replicas, "replica", "replicas")
        ),
        BrokerMark::Demote if is_worker => format!("Worker {id} is demoted, and has {shards}."),
        BrokerMark::Demote => format!(
            "Broker {id} is demoted, and leads {}.",
            format_count(counts.leaders, "partition", "partitions")
        ),
    }
}
