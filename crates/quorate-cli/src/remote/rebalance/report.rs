//! Shows what a plan changes.

use std::collections::BTreeMap;

use bytesize::ByteSize;
use quorate::metadata::__private::Durability;
use quorate::metadata::MetadataImage;
use quorate::placement::rebalance::Measure;
use serde::Serialize;

use super::super::format_table;
use super::cluster::{Broker, ClusterLayout, Ejection};
use super::plan::{PlanOptions, ReassignmentFile, RebalancePlan, join_ids};
use super::removal::RemainingReplicas;
use super::throttle::ThrottleRates;
use crate::output::escape_invisible;

/// The width of the longest bar in characters.
const BAR_WIDTH: u64 = 20;

/// What a broker has.
#[derive(Clone, Copy, Default, Serialize)]
struct BrokerLoad {
    bytes: u64,
    leaders: u64,
    replicas: u64,
}

impl BrokerLoad {
    fn amount(&self, measure: Measure) -> u64 {
        match measure {
            Measure::Replicas => self.replicas,
            Measure::Bytes => self.bytes,
        }
    }
}

/// What all brokers have before and after.
type BrokerLoads = BTreeMap<i32, [BrokerLoad; 2]>;

fn broker_loads(cluster: &ClusterLayout, plan: &RebalancePlan) -> BrokerLoads {
    let mut loads: BrokerLoads =
        cluster.brokers.keys().map(|id| (*id, Default::default())).collect();
    for (partition, new) in cluster.partitions.iter().zip(&plan.replicas) {
        for (time, replicas) in [&partition.replicas, new].into_iter().enumerate() {
            for (position, id) in replicas.iter().enumerate() {
                let load = &mut loads.entry(*id).or_default()[time];
                load.replicas += 1;
                load.leaders += u64::from(position == 0);
                load.bytes = load.bytes.saturating_add(partition.bytes);
            }
        }
    }
    loads
}

/// The totals of a plan.
struct PlanSummary {
    replicas: usize,
    moved_replicas: usize,
    moved_bytes: u64,
    moved_leaders: usize,
    moved_between_directories: usize,
}

impl PlanSummary {
    fn new(cluster: &ClusterLayout, plan: &RebalancePlan) -> PlanSummary {
        let mut summary = PlanSummary {
            replicas: plan.replicas.iter().map(Vec::len).sum(),
            moved_replicas: 0,
            moved_bytes: 0,
            moved_leaders: 0,
            moved_between_directories: 0,
        };
        for at in &plan.changed_partitions {
            let partition = &cluster.partitions[*at];
            let moved = plan.receiving_brokers(cluster, *at).count();
            summary.moved_replicas += moved;
            let bytes = partition.bytes.saturating_mul(moved as u64);
            summary.moved_bytes = summary.moved_bytes.saturating_add(bytes);
            summary.moved_leaders +=
                usize::from(partition.replicas.first() != plan.replicas[*at].first());
        }
        let with_directory = plan.target_directories.keys();
        summary.moved_between_directories =
            with_directory.filter(|(at, id)| cluster.partitions[*at].replicas.contains(id)).count();
        summary
    }
}

/// The brokers with bars, and a summary.
pub fn plan_text(
    cluster: &ClusterLayout,
    plan: &RebalancePlan,
    options: &PlanOptions<'_>,
) -> String {
    let measure = options.measure;
    let loads = broker_loads(cluster, plan);
    let amount = |load: &BrokerLoad| load.amount(measure);
    let longest = loads.values().flatten().map(amount).max().unwrap_or(0).max(1);
    let bar = |load: &BrokerLoad| {
        let width = u128::from(amount(load)) * u128::from(BAR_WIDTH) / u128::from(longest);
        let count = match measure {
            Measure::Replicas => load.replicas.to_string(),
            Measure::Bytes => format_bytes(load.bytes),
        };
        format!("{:<20} {count}", "█".repeat(width as usize))
    };

    let [replicas, bytes] = match measure {
        Measure::Replicas => ["REPLICAS BEFORE", "SIZE"],
        Measure::Bytes => ["SIZE BEFORE", "REPLICAS"],
    };
    let header = ["BROKER", "RACK", replicas, "AFTER", "LEADERS", bytes];
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    rows.extend(loads.iter().map(|(id, [before, after])| {
        let rack = cluster.brokers.get(id).and_then(|broker| broker.rack.clone());
        let other = |load: &BrokerLoad| match measure {
            Measure::Replicas => format_bytes(load.bytes),
            Measure::Bytes => load.replicas.to_string(),
        };
        vec![
            id.to_string(),
            rack.unwrap_or_else(|| "–".into()),
            bar(before),
            bar(after),
            format!("{} → {}", before.leaders, after.leaders),
            format!("{} → {}", other(before), other(after)),
        ]
    }));

    let summary = PlanSummary::new(cluster, plan);
    let mut text = format_table(&rows) + "\n";
    if plan.changed_partitions.is_empty() {
        return text + &verdict_text(cluster, plan, options);
    }

    text += &notes_text(cluster, plan, options);
    text += &format!(
        "{} of {} replicas move to other brokers ({}), {} to other directories; {} preferred leaders change.\n",
        summary.moved_replicas,
        summary.replicas,
        format_bytes(summary.moved_bytes),
        summary.moved_between_directories,
        summary.moved_leaders
    );
    text
}

/// The notes about a plan that changes no partition, and whether the cluster is balanced.
pub fn verdict_text(
    cluster: &ClusterLayout,
    plan: &RebalancePlan,
    options: &PlanOptions<'_>,
) -> String {
    let loads = broker_loads(cluster, plan);
    let remaining = loads.iter().filter(|(id, _)| !options.removed.contains(id));
    let amounts: Vec<_> = remaining.map(|(_, [_, after])| after.amount(options.measure)).collect();
    let is_drained = RemainingReplicas::after_plan(cluster, options, &plan.replicas).0.is_empty();

    // The amounts are those after the pending moves, so they say nothing if a move cannot finish.
    let verdict = if plan.unresolved_reassignments(cluster).next().is_some() {
        "No replica moves, and the reassignments above remain unfinished.\n"
    } else if is_drained && is_balanced(&amounts, options.measure) {
        "The cluster is balanced.\n"
    } else {
        "No replica moves. With these options, racks and sizes, no move improves the balance.\n"
    };
    notes_text(cluster, plan, options) + verdict
}

fn notes_text(cluster: &ClusterLayout, plan: &RebalancePlan, options: &PlanOptions<'_>) -> String {
    let notes = notes(cluster, plan, options);
    notes.iter().map(|note| escape_invisible(note).into_owned() + "\n").collect()
}

/// Whether the amounts of the brokers are as equal as the measure demands.
fn is_balanced(amounts: &[u64], measure: Measure) -> bool {
    let difference = amounts.iter().max().unwrap_or(&0) - amounts.iter().min().unwrap_or(&0);
    let total = amounts.iter().copied().fold(0, u64::saturating_add);
    match measure {
        Measure::Replicas => difference <= 1,
        Measure::Bytes => difference <= total / (10 * amounts.len().max(1) as u64),
    }
}

/// Warns that these partitions refuse writes while their only replica moves. Kafka counts the copy
/// as a second replica, so a minimum ISR of 2 applies until it is in sync. Without an image, the
/// minimum is not known.
pub fn single_replica_note<'a>(
    image: Option<&MetadataImage>,
    partitions: impl Iterator<Item = (&'a str, i32)>,
) -> Option<String> {
    let has_minimum_of_one =
        |topic| image.and_then(|image| Durability::new(image).min_isr(Some(topic))) == Some(1);

    let may_have_kafka =
        image.is_none_or(|image| image.brokers().any(|broker| !broker.endpoints.is_empty()));
    let affected = partitions.filter(|(topic, _)| may_have_kafka && !has_minimum_of_one(topic));
    let names: Vec<String> = affected.map(|(topic, index)| format!("{topic}-{index}")).collect();
    (!names.is_empty()).then(|| {
        format!(
            "While its only replica moves, a partition with a minimum ISR above 1 refuses writes with acks=all on Kafka's brokers: {}. To \
             avoid that, first run `quorate configs --topic NAME --set min.insync.replicas=1`.",
            name_partitions(&names)
        )
    })
}

/// What else the plan does, and what it cannot do.
fn notes(cluster: &ClusterLayout, plan: &RebalancePlan, options: &PlanOptions<'_>) -> Vec<String> {
    let mut notes: Vec<_> =
        plan.stuck_reasons.iter().map(|reason| format!("Left out: {reason}")).collect();
    for at in plan.cancelled_reassignments.keys() {
        notes.push(format!("--execute cancels {}.", cancellation_text(cluster, plan, *at)));
    }
    for at in &plan.blocked_reassignments {
        let partition = &cluster.partitions[*at];
        let name = cluster.partition_name(*at);
        let (old, new) = (&partition.replicas, &plan.replicas[*at]);
        if old != new {
            notes.push(format!(
                "--execute changes the target of {name} from brokers {old:?} to {new:?}."
            ));
            continue;
        }

        let reason = if partition.leader < 0 {
            "it has no leader. Start a broker that has the data"
        } else if partition.is_endless() {
            "it waits for a broker that it also removes. Use kafka-reassign-partitions to give it a target with a \
             broker that has no replica of it"
        } else {
            "no other broker can take a replica"
        };
        notes.push(format!(
            "The reassignment of {name} to brokers {old:?} cannot finish: {reason}."
        ));
    }
    let changed = plan.changed_partitions.iter().map(|at| (*at, &cluster.partitions[*at].replicas));
    let single = changed.filter(|(at, old)| old.len() == 1 && **old != plan.replicas[*at]);
    let single = single.map(|(at, _)| {
        (&*cluster.topics[cluster.partitions[at].topic], cluster.partitions[at].index)
    });
    notes.extend(single_replica_note(cluster.image.as_ref(), single));

    if !plan.moving_partitions.is_empty() {
        let moving = plan.moving_partitions.len();
        notes
            .push(format!("{moving} partitions are being reassigned; the plan starts after that."));
    }
    if !plan.background_partitions.is_empty() {
        let moving = plan.background_partitions.len();
        notes.push(format!(
            "{moving} other partitions are being reassigned; the plan does not wait for them."
        ));
    }
    if !plan.without_preferred_leader.is_empty() {
        let count = plan.without_preferred_leader.len();
        notes.push(format!(
            "Partitions that are not led by their preferred leader: {count}. --execute elects it."
        ));
    }

    for (id, broker) in &cluster.brokers {
        notes.extend(broker.ejection.as_ref().map(|ejection| match ejection {
            Ejection::NoResponse(error) => {
                format!("Broker {id} gets no replicas until it responds: {error}.")
            }
            Ejection::NoProgress => format!(
                "Broker {id} gets no replicas for now, because the moves to it have stalled."
            ),
        }));
    }

    let mut note_brokers = |fits: fn(&Broker) -> bool, note: &str| {
        let ids = join_ids(
            cluster.responding_brokers().filter(|(_, broker)| fits(broker)).map(|(id, _)| id),
        );
        notes.extend((!ids.is_empty()).then(|| format!("Brokers {ids}: {note}.")));
    };
    note_brokers(
        |broker| broker.throttle_rates.is_some_and(ThrottleRates::is_own),
        "another run of this command has limited the replication. --execute with --throttle removes the limit at the end",
    );
    note_brokers(
        |broker| broker.throttle_rates.is_some_and(ThrottleRates::is_foreign),
        "another tool has limited the replication",
    );
    note_brokers(
        |broker| broker.throttle_rates.is_none(),
        "this user may not read the configuration, so cordoned log directories are not known",
    );
    note_brokers(
        |broker| broker.is_without_sizes,
        "no sizes are reported, so the plan goes by replica count, and free space was not checked",
    );

    for (id, _) in cluster.responding_brokers().filter(|(id, _)| !options.removed.contains(id)) {
        let partitions = cluster.partitions.iter().filter(|partition| !partition.is_moving);
        let offline = partitions.filter(|partition| partition.is_offline(*id)).count();
        if offline > 0 {
            notes.push(format!(
                "{offline} replicas on broker {id} are offline, probably because a disk has failed. Replace it, or \
                 move all replicas with --remove-brokers {}.",
                join_ids(options.removed.iter().chain([id]))
            ));
        }
    }
    for id in cluster.draining_brokers().iter().filter(|id| !options.removed.contains(id)) {
        notes.push(format!(
            "Broker {id} is marked for a drain, so it gets no replicas. --remove-brokers {id} moves those that it has."
        ));
    }
    let hidden = Vec::from_iter(cluster.hidden_partitions());
    if !hidden.is_empty() {
        notes.push(format!(
            "Not counted, because this user cannot see the topic: {}.",
            name_partitions(&hidden)
        ));
    }
    notes.extend(RemainingReplicas::after_plan(cluster, options, &plan.replicas).lines());
    notes
}

/// Names a reassignment that the plan cancels.
pub fn cancellation_text(
    cluster: &ClusterLayout,
    plan: &RebalancePlan,
    partition: usize,
) -> String {
    let target = &plan.cancelled_reassignments[&partition];
    format!("the reassignment of {} to brokers {target:?}", cluster.partition_name(partition))
}

/// Names the first partition, and counts the others. There may be thousands.
pub fn name_partitions(names: &[impl AsRef<str>]) -> String {
    match names {
        [] => "no partition".into(),
        [name] => name.as_ref().into(),
        [first, others @ ..] => format!("{} and {} more", first.as_ref(), others.len()),
    }
}

/// The output of `rebalance --json`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PlanJson<'a> {
    brokers: Vec<BrokerJson<'a>>,
    moved_between_directories: usize,
    moved_bytes: u64,
    moved_leaders: usize,
    moved_replicas: usize,
    notes: Vec<String>,
    plan: ReassignmentFile<'a>,
    replicas: usize,
}

/// The load of a broker before and after the plan.
#[derive(Serialize)]
struct BrokerJson<'a> {
    after: BrokerLoad,
    before: BrokerLoad,
    id: i32,
    rack: Option<&'a str>,
}

/// The report for JSON, with the plan.
pub fn plan_json<'a>(
    cluster: &'a ClusterLayout,
    plan: &'a RebalancePlan,
    options: &PlanOptions<'_>,
) -> PlanJson<'a> {
    let brokers = broker_loads(cluster, plan).into_iter().map(|(id, [before, after])| BrokerJson {
        id,
        rack: cluster.brokers.get(&id).and_then(|broker| broker.rack.as_deref()),
        before,
        after,
    });
    let summary = PlanSummary::new(cluster, plan);
    PlanJson {
        brokers: brokers.collect(),
        replicas: summary.replicas,
        moved_replicas: summary.moved_replicas,
        moved_bytes: summary.moved_bytes,
        moved_between_directories: summary.moved_between_directories,
        moved_leaders: summary.moved_leaders,
        notes: notes(cluster, plan, options),
        plan: plan.reassignment_file(cluster),
    }
}

/// A size with a unit, such as `1.5 GB`.
pub fn format_bytes(bytes: u64) -> String {
    ByteSize(bytes).display().si().to_string()
}

/// A text that is not a size.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("write it as a positive number with a unit, such as 500kB, 50MB or 50MiB")]
pub struct InvalidSize;

/// Reads a size such as `50MB`, `50MiB`, `1.5 GB` or `1000`.
pub fn parse_bytes(text: &str) -> Result<u64, InvalidSize> {
    // `ByteSize` needs a unit after a fraction.
    let text = text.trim();
    let unit = if text.ends_with(char::is_alphabetic) { "" } else { "B" };
    match format!("{text}{unit}").parse() {
        Ok(ByteSize(bytes @ 1..1_000_000_000_000_000_000)) => Ok(bytes),
        _ => Err(InvalidSize),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_units() {
        for (text, bytes) in [
            ("50MB", 50_000_000),
            ("1.5 gb", 1_500_000_000),
            ("7", 7),
            ("7.5", 7),
            (" .5KB ", 500),
            ("2b", 2),
            ("1TB", 1_000_000_000_000),
            ("50MiB", 50 << 20),
            ("1.5 kib", 1536),
        ] {
            assert_eq!(parse_bytes(text), Ok(bytes));
        }
        for invalid in ["", "MB", "0", "-1MB", "5 apples", "1e400", "9999999TB"] {
            assert!(parse_bytes(invalid).is_err(), "{invalid}");
        }
        assert_eq!(format_bytes(0), "0 B");
        assert_eq!(format_bytes(1_540_000_000), "1.5 GB");
        assert_eq!(format_bytes(50_000), "50.0 kB");
    }
}
