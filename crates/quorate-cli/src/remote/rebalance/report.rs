//! Shows what a plan changes.

use std::collections::BTreeMap;

use quorate::placement::rebalance::Measure;
use serde_json::{Value, json};

use super::super::format_table;
use super::cluster::ClusterLayout;
use super::plan::RebalancePlan;

/// The width of the longest bar in characters.
const BAR_WIDTH: u64 = 20;

const UNITS: [(&str, u64); 5] =
    [("TB", 1_000_000_000_000), ("GB", 1_000_000_000), ("MB", 1_000_000), ("kB", 1_000), ("B", 1)];

/// What a broker has.
#[derive(Clone, Copy, Default)]
struct BrokerLoad {
    replicas: u64,
    leaders: u64,
    bytes: u64,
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
pub fn plan_text(cluster: &ClusterLayout, plan: &RebalancePlan, measure: Measure) -> String {
    let loads = broker_loads(cluster, plan);
    let amount = |load: &BrokerLoad| match measure {
        Measure::Replicas => load.replicas,
        Measure::Bytes => load.bytes,
    };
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
    let moving = cluster.partitions.iter().filter(|partition| partition.is_moving).count();
    if moving > 0 {
        text += &format!("{moving} partitions are being reassigned; the plan starts after that.\n");
    }
    let limited = cluster.brokers.iter();
    let limited = limited.filter(|(_, broker)| broker.throttle_rates.iter().any(Option::is_some));
    let limited: Vec<String> = limited.map(|(id, _)| id.to_string()).collect();
    if !limited.is_empty() {
        text += &format!(
            "The replication of these brokers is limited: {}. If no other reassignment is in progress, --execute with \
             --throttle removes the limit at the end.\n",
            limited.join(", ")
        );
    }
    for id in cluster.brokers.keys() {
        let partitions = cluster.partitions.iter();
        let offline = partitions.filter(|partition| partition.is_offline(*id)).count();
        if offline > 0 {
            text += &format!(
                "{offline} replicas on broker {id} are offline, probably because a disk has failed. Replace it, or \
                 move all replicas with --remove-brokers {id}.\n"
            );
        }
    }
    if !plan.without_preferred_leader.is_empty() {
        let count = plan.without_preferred_leader.len();
        text += &format!(
            "Partitions that are not led by their preferred leader: {count}. --execute elects it.\n"
        );
    }
    if plan.changed_partitions.is_empty() {
        return text + "The cluster is balanced.\n";
    }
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

/// The same as JSON, with the plan.
pub fn plan_json(cluster: &ClusterLayout, plan: &RebalancePlan) -> Value {
    let load = |load: &BrokerLoad| json!({ "replicas": load.replicas, "leaders": load.leaders, "bytes": load.bytes });
    let brokers = broker_loads(cluster, plan).into_iter().map(|(id, [before, after])| {
        json!({
            "id": id,
            "rack": cluster.brokers.get(&id).and_then(|broker| broker.rack.as_ref()),
            "before": load(&before),
            "after": load(&after),
        })
    });
    let summary = PlanSummary::new(cluster, plan);
    json!({
        "brokers": Value::from_iter(brokers),
        "replicas": summary.replicas,
        "movedReplicas": summary.moved_replicas,
        "movedBytes": summary.moved_bytes,
        "movedBetweenDirectories": summary.moved_between_directories,
        "movedLeaders": summary.moved_leaders,
        "plan": plan.to_json(cluster),
    })
}

/// A size with a unit, such as `1.5 GB`.
pub fn format_bytes(bytes: u64) -> String {
    let unit = UNITS.iter().find(|(_, size)| bytes >= *size);
    match unit {
        Some((name, size)) if *size > 1 => format!("{:.1} {name}", bytes as f64 / *size as f64),
        _ => format!("{bytes} B"),
    }
}

/// Reads a size such as `50MB`, `1.5 GB` or `1000`.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let end = text.find(|character: char| !character.is_ascii_digit() && character != '.');
    let (number, unit) = text.split_at(end.unwrap_or(text.len()));
    let unit = unit.trim();
    let size = match unit.is_empty() {
        true => Some(1),
        false => {
            let mut units = UNITS.iter();
            units.find(|(name, _)| name.eq_ignore_ascii_case(unit)).map(|(_, size)| *size)
        }
    };
    let number = number.parse::<f64>().ok();
    match number.zip(size).map(|(number, size)| number * size as f64) {
        Some(bytes) if (1.0..1e18).contains(&bytes) => Ok(bytes as u64),
        _ => Err("write it as a number with the unit B, kB, MB, GB or TB, such as 50MB".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_units() {
        for (text, bytes) in [("50MB", 50_000_000), ("1.5 gb", 1_500_000_000), ("7", 7)] {
            assert_eq!(parse_bytes(text), Ok(bytes));
        }
        for invalid in ["", "MB", "0", "-1MB", "5 apples", "1e400", "9999999TB"] {
            assert!(parse_bytes(invalid).is_err(), "{invalid}");
        }
        assert_eq!(format_bytes(0), "0 B");
        assert_eq!(format_bytes(1_540_000_000), "1.5 GB");
    }
}
