//! What the balancer does, and why it does not.

use std::collections::BTreeSet;

use quorate_controller::heartbeat::Sickness;
use quorate_controller::{BalancerStatus, DiskStatus, RepairStatus, WaitReason};
use quorate_metadata::__private::store_settings::{
    TRIMMING_PAUSED_CONFIG, is_being_restored, is_trimming_paused,
};
use quorate_metadata::PartitionId;
use quorate_metadata::balancing::{
    BrokerMark, DISK_RESERVE_CONFIG, PAUSED_CONFIG, REBALANCE_CONFIG, REPLACE_AFTER_CONFIG,
};
use quorate_metadata::{ConfigKind, MetadataImage};
use quorate_protocol::extensions::LostEntries;
use quorate_types::{DiskSpace, NodeId, TopicId};

use super::states::state_problem;
use super::{MAX_EXAMPLES, Problem, ProblemKind, format_count, format_duration};

/// The problems of a balancer whose last plan has failed, of a repair that needs an operator, and
/// of the storages of brokers. The details can name topics, so the problems include them only with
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

    if status.repair.blocked.is_empty() {
        problems.extend(no_receiver_problem(image, status));
    }

    if is_trimming_paused(image) {
        let summary = format!(
            "The stores trim nothing, and their disks fill up, because the metadata may have lost a \
             change of a retention; check the retention of each topic, and then run `quorate configs \
             --cluster --delete {TRIMMING_PAUSED_CONFIG}`"
        );
        problems.push(Problem::new(ProblemKind::PausedTrimming, None, summary));
    }
    for &id in status.hung_brokers.iter().take(MAX_EXAMPLES) {
        let summary = format!(
            "The storage of broker {id} hangs, so it takes no new roles; check its disks, or restart it"
        );
        problems.push(Problem::new(ProblemKind::HungStorage, Some(id), summary));
    }
    let sick = status.sick_nodes.iter().take(MAX_EXAMPLES);
    problems.extend(sick.map(|(id, sickness)| sick_node_problem(*id, *sickness)));

    let with_topic = |id: TopicId, problem: Problem| {
        let topic = image.topics().by_id(id).filter(|_| shows_names);
        Problem { detail: topic.map(|topic| format!("its topic is {}", topic.name())), ..problem }
    };
    for (&(id, offset), nodes) in status.damaged_entries.iter().take(MAX_EXAMPLES) {
        let brokers =
            Vec::from_iter(nodes.iter().map(|node| format!("broker {node}"))).join(" and ");
        let summary = format!(
            "The entry at offset {offset} of the partition {id} is damaged on {brokers}, and no running \
             replica can supply it; start the other replicas, or else create the empty file {id}.salvage \
             beside each damaged log and restart those nodes, which drops all entries from there on, or \
             only the earlier ones if a state's checkpoint covers that entry"
        );
        let problem = Problem::new(ProblemKind::DamagedEntry, nodes.first().copied(), summary);
        problems.push(with_topic(id.topic, problem));
    }
    for (node, entries) in status.lost_entries.iter().take(MAX_EXAMPLES) {
        problems.push(with_topic(TopicId(entries.topic_id), loss_problem(*node, entries)));
    }
    for &(node, topic) in status.quarantined_topics.iter().take(MAX_EXAMPLES) {
        let summary = format!(
            "Broker {node} has quarantined a replica that may have the last copy of some entries; keep its \
             files {topic}-*[0-9].stray until you know that the topic lacks nothing, and then delete them"
        );
        let problem = Problem::new(ProblemKind::QuarantinedReplica, Some(node), summary);
        problems.push(with_topic(topic, problem));
    }
    let configured = image.configs().resources_of(ConfigKind::TOPIC);
    let marked = configured.filter(|topic| is_being_restored(image, &topic.name));
    for topic in marked.filter_map(|topic| image.topics().by_name(&topic.name)).take(MAX_EXAMPLES) {
        let summary = format!(
            "The restore of the topic {} is unfinished, so the topic serves nobody; unless `quorate topics \
             restore` is still running, run that command again",
            topic.id()
        );
        problems.push(with_topic(
            topic.id(),
            Problem::new(ProblemKind::UnfinishedRestore, None, summary),
        ));
    }
    let states = status.state_problems.iter();
    let mut states = Vec::from_iter(states.map(|&(node, id, problem)| {
        with_topic(id.topic, state_problem(status, node, id, problem))
    }));
    states.sort_by_key(|problem| !problem.kind.is_critical());
    problems.extend(states.into_iter().take(MAX_EXAMPLES));

    for id in BTreeSet::from_iter(image.brokers_out_of_space()).into_iter().take(MAX_EXAMPLES) {
        let summary = format!(
            "Broker {id} is out of space, so it stores no entries; delete a topic, lower a retention, remove other files, or enlarge its disk"
        );
        problems.push(Problem::new(ProblemKind::OutOfSpace, Some(id), summary));
    }
    let full =
        status.disks.iter().filter(|(id, disk)| disk.is_full && !image.is_out_of_space(**id));
    let full = full.take(MAX_EXAMPLES);
    problems.extend(full.map(|(id, disk)| full_broker_problem(image, *id, disk, shows_names)));
    problems
}

fn loss_problem(node: NodeId, entries: &LostEntries) -> Problem {
    let LostEntries { topic_id, index, from, end, last_epoch, .. } = *entries;
    let id = PartitionId::new(TopicId(topic_id), index);
    let summary = format!(
        "Broker {node} has cut committed entries of the partition {id} between the offsets {from} and \
         {end}, and has not got them back; if it had room, their bytes are in its files {id}.*.stray; \
         to dismiss this problem, delete its file {id}.{from}-{end}-{last_epoch}.lost.stray"
    );
    Problem::new(ProblemKind::LostEntries, Some(node), summary)
}

fn sick_node_problem(id: NodeId, sickness: Sickness) -> Problem {
    let summary = match sickness {
        Sickness::SlowDisk { delay } => format!(
            "A disk operation of broker {id} takes {} s, and most of its peers need less than an eighth \
             of that, so it leads only if no other node can; check the disks of its data and its metadata",
            delay.as_secs()
        ),
        Sickness::Unreachable { from, count } => format!(
            "Broker {id} is unreachable for {}, such as broker {from}, so it leads only if no other node \
             can; check the path to its port for peers, and the error in the log of broker {from}",
            super::format_count(count, "peer", "peers")
        ),
        Sickness::BrokenLink { to } => format!(
            "Broker {id} cannot connect to the port for peers of broker {to}; check that path, and the \
             error in the log of broker {id}"
        ),
        Sickness::StaleMetadata { pause } => format!(
            "Broker {id} has applied no metadata for {} s, so it leads only if no other node can; check \
             its log and its disks, or restart it",
            pause.as_secs()
        ),
        Sickness::WrongClock { ahead_ms } => {
            let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
            let seconds = ahead_ms.unsigned_abs().saturating_add(500) / 1000;
            let summary = format!(
                "The clock of broker {id} is {seconds} s {direction} those of most nodes, whose time \
                 it uses instead; correct its clock"
            );
            return Problem::new(ProblemKind::WrongClock, Some(id), summary);
        }
        _ => format!(
            "Broker {id} has not answered its leaders in time, so they go on without it; check its \
             disks, its load, and whether it reaches their ports for peers"
        ),
    };
    Problem::new(ProblemKind::SickNode, Some(id), summary)
}

/// Warns before a broker dies, if the repair could then copy nothing.
fn no_receiver_problem(image: &MetadataImage, status: &BalancerStatus) -> Option<Problem> {
    let settings = image.balancer_settings();
    settings.replace_after.filter(|_| settings.disk_reserve_percent > 0)?;

    let receivers =
        Vec::from_iter(running_brokers(image).filter(|id| image.may_receive_replicas(*id)));
    let is_silent = |id: &NodeId| status.silent_brokers.contains(id);
    let lacks_room = |id: &NodeId| {
        let space = status.disks.get(id).map(|disk| disk.space);
        space.is_some_and(|space| space.available_bytes < settings.disk_reserve(space) / 2 * 3)
    };
    if receivers.is_empty() || !receivers.iter().all(|id| is_silent(id) || lacks_room(id)) {
        return None;
    }

    let reason = if receivers.iter().all(is_silent) {
        WaitReason::NoMeasurement
    } else {
        WaitReason::NoRoom
    };
    let summary = format!("No broker can receive a replica, so a repair would wait for {reason}");
    Some(Problem::new(ProblemKind::BlockedRepair, None, summary))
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
    notes.extend(empty_broker_notes(image, status));

    let Some(status) = status else {
        return notes;
    };
    if status.moves_in_flight > 0 {
        let shards = format_count(status.moves_in_flight, "shard", "shards");
        notes.push(format!("The balancer is moving {shards}."));
    }
    notes.extend(status.repair.describe_progress(shows_names));
    notes.extend(silent_brokers_note(image, status));
    let quarantines = status.disks.iter().filter(|(_, disk)| disk.quarantined_bytes > 0);
    notes.extend(quarantines.take(MAX_EXAMPLES).map(|(id, disk)| {
        format!(
            "Broker {id} keeps {} bytes of quarantined replicas, which may be the last copy of their \
             records. Delete those files, which a store names *.stray, when you do not need them.",
            disk.quarantined_bytes
        )
    }));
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
    let settings = image.balancer_settings();
    settings.replace_after.filter(|_| settings.disk_reserve_percent > 0)?;
    let silent = name_brokers(status.silent_brokers.iter().copied())?;
    Some(format!("Broker(s) {silent} report no free space, so they receive no replicas."))
}

/// Says what fills the brokers that have no replicas, although other brokers could give them some.
fn empty_broker_notes(image: &MetadataImage, status: Option<&BalancerStatus>) -> Vec<String> {
    let count = |id| image.topics().broker_counts(id).replicas;
    let has_givers = running_brokers(image).any(|id| count(id) > 1);
    let empty = running_brokers(image)
        .filter(|id| has_givers && count(*id) == 0 && image.may_receive_replicas(*id));

    let settings = image.balancer_settings();
    if settings.is_rebalancing() {
        let note = |id| {
            Some(format!("Broker {id} has no replicas. {}.", fill_obstacle(image, status?, id)))
        };
        return empty.take(MAX_EXAMPLES).filter_map(note).collect();
    }

    let keys = match settings.replace_after {
        Some(_) => REBALANCE_CONFIG.to_owned(),
        None => format!("{REBALANCE_CONFIG} and {REPLACE_AFTER_CONFIG}"),
    };
    Vec::from_iter(name_brokers(empty).map(|empty| {
        format!("Broker(s) {empty} have no replicas. To fill them, run `quorate rebalance`, or set {keys}.")
    }))
}

/// Why the rebalancing has not given a broker any replica yet.
fn fill_obstacle(image: &MetadataImage, status: &BalancerStatus, id: NodeId) -> String {
    let settings = image.balancer_settings();
    let repair = &status.repair;
    let space = status.disks.get(&id).map(|disk| disk.space);
    let lacks_room = |space: &DiskSpace| space.available_bytes / 3 < settings.disk_reserve(*space);

    if settings.is_paused {
        "It is filled after `quorate brokers resume`".to_owned()
    } else if settings.disk_reserve_percent > 0 && status.silent_brokers.contains(&id) {
        "It is not filled, because it reports no free space".to_owned()
    } else if let Some(space) = space.filter(lacks_room) {
        format!(
            "It is not filled, because it uses {} % of its disk, and must keep three reserves of {} % free",
            space.used_percent(),
            settings.disk_reserve_percent
        )
    } else if let Some(time) = repair.fill_countdowns.get(&id) {
        format!(
            "It is filled in {}, when it has run for the repair's delay",
            format_duration(*time)
        )
    } else if repair.copy_count > 0 || !repair.outage.is_empty() {
        "It is filled after the repair".to_owned()
    } else {
        "It receives only partitions that are in sync, whose leader reports their size, that leave it three \
         reserves free, and whose racks and placement get no worse"
            .to_owned()
    }
}

fn running_brokers(image: &MetadataImage) -> impl Iterator<Item = NodeId> {
    let running = image.data_brokers().filter(|broker| broker.is_active());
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
    let is_down = image.broker(id).is_none_or(|broker| broker.fenced && broker.holds_replicas());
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
    let is_worker = image.is_worker(id);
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
