//! What the balancer does, and why it does not.

use quorate_controller::{BalancerStatus, DiskStatus, RepairStatus};
use quorate_metadata::MetadataImage;
use quorate_metadata::balancing::{
    BrokerMark, DISK_RESERVE_CONFIG, PAUSED_CONFIG, REBALANCE_CONFIG, REPLACE_AFTER_CONFIG,
};
use quorate_types::NodeId;

use super::{MAX_EXAMPLES, Problem, ProblemKind, format_count, format_duration};

/// The problems of a balancer whose last plan has failed, of a repair that needs an operator, and
/// of full brokers. The details can name topics, so the problems include them only with
/// `shows_names`.
pub fn balancer_problems(
    image: &MetadataImage,
    status: &BalancerStatus,
    shows_names: bool,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    if let Some(reason) = status.failure.as_ref().or(status.repair.failure.as_ref()) {
        let summary = "The last plan of the balancer has failed";
        problems.push(Problem {
            detail: shows_names.then(|| reason.clone()),
            ..Problem::new(ProblemKind::FailedBalancer, None, summary)
        });
    }

    if let Some(summary) = status.repair.describe_outage() {
        problems.push(Problem::new(ProblemKind::BlockedRepair, None, summary));
    }
    for (&id, blocked) in status.repair.blocked.iter().take(MAX_EXAMPLES) {
        let replicas = format_count(blocked.count, "replica", "replicas");
        let summary = format!(
            "{replicas} cannot leave broker {id}, because the repair waits for {}",
            blocked.reason
        );
        let example = blocked.example.trim_end_matches([' ', '.']);
        problems.push(Problem {
            detail: shows_names.then(|| format!("for example, {example}")),
            ..Problem::new(ProblemKind::BlockedRepair, Some(id), summary)
        });
    }

    let full = status.disks.iter().filter(|(_, disk)| disk.is_full).take(MAX_EXAMPLES);
    problems.extend(full.map(|(id, disk)| full_broker_problem(image, *id, disk, shows_names)));
    problems
}

fn full_broker_problem(
    image: &MetadataImage,
    id: NodeId,
    disk: &DiskStatus,
    shows_names: bool,
) -> Problem {
    let mut summary = format!(
        "Broker {id} is full: it uses {} % of a directory, and {DISK_RESERVE_CONFIG} is {}",
        disk.space.used_percent(),
        image.balancer_settings().disk_reserve_percent
    );
    if !disk.paused_copies.is_empty() {
        let copies = format_count(disk.paused_copies.len(), "copy", "copies");
        summary += &format!(". It has paused {copies}");
    }

    let paused = disk.paused_copies.iter().take(MAX_EXAMPLES);
    let names = paused
        .filter_map(|id| Some(format!("{}-{}", image.topics().by_id(id.topic)?.name(), id.index)));
    let names = names.collect::<Vec<_>>().join(", ");
    Problem {
        detail: (shows_names && !names.is_empty()).then_some(names),
        ..Problem::new(ProblemKind::FullBroker, Some(id), summary)
    }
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
        notes.push(format!("The balancer is paused by {PAUSED_CONFIG}, so it starts no moves, and the repair replaces no replicas."));
    }

    let mut marked = Vec::from_iter(image.marked_brokers());
    marked.sort_unstable();
    notes.extend(marked.iter().take(MAX_EXAMPLES).map(|(id, mark)| mark_note(image, *id, *mark)));
    if marked.len() > MAX_EXAMPLES {
        let others =
            format_count(marked.len() - MAX_EXAMPLES, "more broker has", "more brokers have");
        notes.push(format!("{others} a drain or demotion mark."));
    }

    let repair = status.map(|status| &status.repair);
    let down = image.topics().replica_holders().filter_map(|id| down_note(image, repair, id));
    notes.extend(down.take(MAX_EXAMPLES));
    notes.extend(empty_brokers_note(image));

    let Some(status) = status else {
        return notes;
    };
    if status.moves_in_flight > 0 {
        let shards = format_count(status.moves_in_flight, "shard", "shards");
        notes.push(format!("The balancer is moving {shards}."));
    }
    notes.extend(status.repair.describe_progress(shows_names));
    notes.extend(silent_brokers_note(image, status));
    if shows_names {
        notes.extend(status.obstacles.iter().map(|obstacle| format!("Balancer: {obstacle}")));
    } else if !status.obstacles.is_empty() {
        notes.push(
            "The balancer leaves something undone; the active controller logs why.".to_owned(),
        );
    }
    notes
}

fn silent_brokers_note(image: &MetadataImage, status: &BalancerStatus) -> Option<String> {
    image.balancer_settings().replace_after?;
    let silent = name_brokers(running_brokers(image).filter(|id| !status.disks.contains_key(id)))?;
    Some(format!(
        "The repair cannot protect the disks of broker(s) {silent}, which report no free space."
    ))
}

/// Says what fills the brokers that have no replicas, although other brokers could give them some.
fn empty_brokers_note(image: &MetadataImage) -> Option<String> {
    let count = |id| image.topics().broker_counts(id).replicas;
    running_brokers(image).find(|id| count(*id) > 1)?;

    let may_receive = |id| {
        image.broker_mark(id).is_none()
            && image.broker(id).is_some_and(|broker| broker.is_placeable())
    };
    let empty =
        name_brokers(running_brokers(image).filter(|id| count(*id) == 0 && may_receive(*id)))?;

    let settings = image.balancer_settings();
    let remedy = match settings.replace_after {
        Some(delay) if settings.is_rebalancing() => format!(
            "The controller fills a broker that reports its disk and has run for {}, as far as the placer allows, \
             and while three reserves remain free",
            format_duration(delay)
        ),
        Some(_) => format!("To fill them, run `quorate rebalance`, or set {REBALANCE_CONFIG}"),
        None => format!(
            "To fill them, run `quorate rebalance`, or set {REBALANCE_CONFIG} and {REPLACE_AFTER_CONFIG}"
        ),
    };
    Some(format!("Broker(s) {empty} have no replicas. {remedy}."))
}

fn running_brokers(image: &MetadataImage) -> impl Iterator<Item = NodeId> {
    let running = image.brokers().filter(|broker| broker.is_active() && broker.worker.is_none());
    running.map(|broker| broker.id)
}

/// The first ids and the number of the others, or `None` if there is no id.
fn name_brokers(mut ids: impl Iterator<Item = NodeId>) -> Option<String> {
    let named: Vec<String> = ids.by_ref().take(MAX_EXAMPLES).map(|id| id.to_string()).collect();
    let others = match ids.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    (!named.is_empty()).then(|| named.join(", ") + &others)
}

/// What will happen to the replicas of a broker that is down. A drain has its own note.
fn down_note(image: &MetadataImage, repair: Option<&RepairStatus>, id: NodeId) -> Option<String> {
    let is_registered = image.broker(id).is_some();
    let is_down = image.broker(id).is_none_or(|broker| broker.fenced && broker.worker.is_none());
    if !is_down || (is_registered && image.broker_mark(id) == Some(BrokerMark::Drain)) {
        return None;
    }

    let settings = image.balancer_settings();
    let outlook = if settings.replace_after.is_none() {
        format!(
            "The repair is off, so the controller will not replace them; {REPLACE_AFTER_CONFIG} switches it on"
        )
    } else if repair?.leaving_brokers.contains(&id) {
        let is_blocked = repair?.blocked.contains_key(&id);
        format!("Their repair {}", if is_blocked { "needs an operator" } else { "has begun" })
    } else if let Some(time) = repair?.countdowns.get(&id) {
        let drain = format!(", and `quorate brokers drain {id}` begins it now");
        let drain = if is_registered { drain.as_str() } else { "" };
        format!("Their repair begins in {}{drain}", format_duration(*time))
    } else if repair?.outage.is_empty() {
        return None;
    } else {
        "Their repair waits for the end of the outage".to_owned()
    };

    let state = if is_registered { "down" } else { "unregistered" };
    let replicas = format_count(image.topics().broker_counts(id).replicas, "replica", "replicas");
    Some(format!("Broker {id} is {state}, and has {replicas}. {outlook}."))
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
