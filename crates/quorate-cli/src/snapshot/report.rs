//! Formats a metadata image as text and as JSON.

use std::collections::BTreeMap;
use std::fmt::Write;

use quorate::metadata::directory::StoredMetadata;
use quorate::metadata::shards::{ShardPhase, describe_reserved_entry};
use quorate::metadata::{
    BrokerRegistration, ConfigResource, MetadataImage, RegisteredListener, Topic,
};
use quorate::types::{Endpoint, NodeId};
use serde::Serialize;

use crate::output::{escape_invisible, escape_path};
use crate::remote::brokers::broker_state;
use crate::remote::format_table;
use crate::table_entry::{TableEntryJson, column_text};

/// The whole report as text.
pub fn snapshot_text(found: &StoredMetadata) -> String {
    let image = &found.image;
    let mut text = String::new();
    // Writing into a string does not fail.
    let _ = writeln!(
        text,
        "{}: metadata up to offset {}, epoch {}{}",
        escape_path(&found.dir),
        found.end.offset,
        found.end.epoch,
        match found.snapshot_id {
            Some(id) => format!(" (snapshot {id} and the log after it)"),
            None => String::new(),
        }
    );

    let features: Vec<String> =
        image.features().iter().map(|(name, level)| format!("{name} {level}")).collect();
    let _ = writeln!(text, "\nFeatures: {}", escape_invisible(&features.join(", ")));
    if let Some(voters) = &found.voters {
        let ids: Vec<String> = voters.ids().map(|id| id.to_string()).collect();
        let _ = writeln!(text, "Voters: {}", ids.join(", "));
    }

    text.push_str(&nodes_text(image));
    text.push_str(&topics_text(image));
    text.push_str(&tables_text(image));
    let _ = writeln!(text, "\nOther metadata: {}", other_section_counts(image).join(", "));
    text
}

fn nodes_text(image: &MetadataImage) -> String {
    let mut rows = vec![["  Controller", "Endpoints"].map(str::to_owned).to_vec()];
    rows.extend(image.controllers().map(|controller| {
        let id = format!("  {}", controller.id);
        vec![id, endpoint_texts(&controller.endpoints).join(" ")]
    }));
    let mut text = String::from("\nControllers\n") + &format_table(&rows);
    let head = ["  Broker", "State", "Leads", "Replicas", "Rack", "Endpoints"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    rows.extend(image.brokers().map(|broker| {
        let counts = image.topics().broker_counts(broker.id);
        let mut endpoints = endpoint_texts(&broker.endpoints);
        endpoints.extend(broker.worker.as_ref().map(|worker| format!("worker {}", worker.address)));
        vec![
            format!("  {}", broker.id),
            broker_state(broker).to_owned(),
            counts.leaders.to_string(),
            counts.replicas.to_string(),
            broker.rack.as_deref().unwrap_or("–").to_owned(),
            endpoints.join(" "),
        ]
    }));
    text.push_str("\nBrokers\n");
    text + &format_table(&rows)
}

fn topics_text(image: &MetadataImage) -> String {
    let head = ["  Topic", "Id", "Partitions", "Replicas", "Leaderless", "Configs"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    rows.extend(image.topics().iter().map(|topic| {
        vec![
            format!("  {}", topic.name()),
            topic.id().to_string(),
            topic.partition_count().to_string(),
            if topic.is_single_owner() {
                "one owner".to_owned()
            } else {
                replication_factor(topic).to_string()
            },
            leaderless_count(topic).to_string(),
            topic_configs(image, topic)
                .map(|(name, value)| format!("{name}={value}"))
                .collect::<Vec<_>>()
                .join(" "),
        ]
    }));
    format!(
        "\nTopics: {}, with {} partitions\n{}",
        image.topics().len(),
        image.topics().partition_count(),
        format_table(&rows)
    )
}

/// The entries of users' tables; nothing in a cluster without that feature.
fn tables_text(image: &MetadataImage) -> String {
    if !image.features().has_tables() {
        return String::new();
    }

    let mut rows = vec![["  Table", "Topic", "Key", "Value"].map(str::to_owned).to_vec()];
    rows.extend(image.tables().iter().map(|(key, value)| {
        let topic = value.topic.and_then(|id| image.topics().by_id(id));
        let [key_text, value_text] = describe_reserved_entry(&key.table, &key.key, &value.bytes)
            .unwrap_or_else(|| [column_text(&key.key), column_text(&value.bytes)]);
        vec![
            format!("  {}", column_text(key.table.as_bytes())),
            topic.map_or("–".to_owned(), |topic| topic.name().to_string()),
            key_text,
            value_text,
        ]
    }));
    format!("\nTable entries: {}\n{}", image.tables().len(), format_table(&rows))
}

/// The number of entries in the sections that are not shown in detail.
fn other_section_counts(image: &MetadataImage) -> Vec<String> {
    let next = match image.producer_ids().next {
        Some(next) => format!("next producer id {next}"),
        None => "no producer ids yet".into(),
    };
    let counts = [
        (image.configs().iter().count(), "config"),
        (image.acls().len(), "ACL"),
        (image.scram().iter().count(), "SCRAM credential"),
        (image.client_quotas().entities().count(), "client quota"),
        (image.delegation_tokens().iter().count(), "delegation token"),
    ];
    let counted = counts.map(|(count, noun)| match count {
        1 => format!("1 {noun}"),
        _ => format!("{count} {noun}s"),
    });
    counted.into_iter().chain([next]).collect()
}

/// The whole report in JSON.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotJson<'a> {
    brokers: Vec<BrokerJson<'a>>,
    controllers: Vec<ControllerJson>,
    counts: CountsJson,
    end: i64,
    epoch: i32,
    features: BTreeMap<&'a str, i16>,
    next_producer_id: Option<i64>,
    snapshot: Option<SnapshotIdJson>,
    /// Only in a cluster with the feature for users' tables.
    #[serde(skip_serializing_if = "Option::is_none")]
    table_entries: Option<Vec<TableEntryJson<'a>>>,
    topics: Vec<TopicJson<'a>>,
    voters: Option<Vec<i32>>,
}

/// The snapshot that was loaded before the log.
#[derive(Serialize)]
struct SnapshotIdJson {
    end: i64,
    epoch: i32,
}

/// The number of entries in the sections that are not shown in detail.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct CountsJson {
    acls: usize,
    client_quotas: usize,
    configs: usize,
    delegation_tokens: usize,
    scram_credentials: usize,
}

/// A registered controller.
#[derive(Serialize)]
struct ControllerJson {
    endpoints: Vec<String>,
    id: i32,
}

/// A registered broker, and the number of its partitions.
#[derive(Serialize)]
struct BrokerJson<'a> {
    endpoints: Vec<String>,
    epoch: i64,
    id: i32,
    leads: usize,
    rack: Option<&'a str>,
    replicas: usize,
    state: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    worker: Option<WorkerJson<'a>>,
}

/// What the registration of a worker adds.
#[derive(Serialize)]
struct WorkerJson<'a> {
    address: &'a str,
    labels: &'a BTreeMap<String, String>,
}

/// A topic.
#[derive(Serialize)]
struct TopicJson<'a> {
    configs: BTreeMap<&'a str, &'a str>,
    id: String,
    name: String,
    partitions: Vec<PartitionJson>,
}

/// A partition of a topic.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PartitionJson {
    eligible_leader_replicas: Vec<i32>,
    isr: Vec<i32>,
    leader: Option<i32>,
    leader_epoch: i32,
    partition: i32,
    partition_epoch: i32,
    /// Only for a shard of a single-owner topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    phase: Option<&'static str>,
    replicas: Vec<i32>,
}

/// The whole report for JSON. Secrets are left out.
pub fn snapshot_json(found: &StoredMetadata) -> SnapshotJson<'_> {
    let image = &found.image;
    let controllers = image.controllers().map(|controller| ControllerJson {
        id: controller.id.0,
        endpoints: endpoint_texts(&controller.endpoints),
    });
    let table_entries = image.tables().iter().map(|(key, value)| TableEntryJson {
        table: &key.table,
        topic: value.topic,
        key: &key.key,
        value: Some(&value.bytes),
    });

    SnapshotJson {
        end: found.end.offset.0,
        epoch: found.end.epoch.0,
        snapshot: found
            .snapshot_id
            .map(|id| SnapshotIdJson { end: id.offset.0, epoch: id.epoch.0 }),
        features: image.features().iter().collect(),
        voters: found.voters.as_ref().map(|voters| voters.ids().map(|id| id.0).collect()),
        controllers: controllers.collect(),
        brokers: image.brokers().map(|broker| broker_json(image, broker)).collect(),
        topics: image.topics().iter().map(|topic| topic_json(image, topic)).collect(),
        table_entries: image.features().has_tables().then(|| table_entries.collect()),
        counts: CountsJson {
            configs: image.configs().iter().count(),
            acls: image.acls().len(),
            scram_credentials: image.scram().iter().count(),
            client_quotas: image.client_quotas().entities().count(),
            delegation_tokens: image.delegation_tokens().iter().count(),
        },
        next_producer_id: image.producer_ids().next,
    }
}

fn broker_json<'a>(image: &MetadataImage, broker: &'a BrokerRegistration) -> BrokerJson<'a> {
    let counts = image.topics().broker_counts(broker.id);
    BrokerJson {
        id: broker.id.0,
        epoch: broker.epoch.0,
        state: broker_state(broker),
        rack: broker.rack.as_deref(),
        endpoints: endpoint_texts(&broker.endpoints),
        leads: counts.leaders,
        replicas: counts.replicas,
        worker: broker
            .worker
            .as_ref()
            .map(|worker| WorkerJson { address: &worker.address, labels: &worker.labels }),
    }
}

fn topic_json<'a>(image: &'a MetadataImage, topic: Topic<'_>) -> TopicJson<'a> {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
    let partitions = topic.partitions().map(|(index, partition)| PartitionJson {
        partition: index,
        leader: partition.leader.map(|leader| leader.0),
        leader_epoch: partition.leader_epoch.0,
        partition_epoch: partition.partition_epoch.0,
        phase: topic.is_single_owner().then(|| ShardPhase::of(&partition).name()),
        replicas: ids(&partition.replicas),
        isr: ids(&partition.isr),
        eligible_leader_replicas: ids(&partition.elr),
    });
    TopicJson {
        name: topic.name().to_string(),
        id: topic.id().to_string(),
        configs: topic_configs(image, topic).collect(),
        partitions: partitions.collect(),
    }
}

fn endpoint_texts(listeners: &[RegisteredListener]) -> Vec<String> {
    let shown = listeners.iter().map(|listener| Endpoint::from(listener).to_string());
    shown.collect()
}

fn replication_factor(topic: Topic<'_>) -> usize {
    topic.partition(0).map_or(0, |partition| partition.target_replicas().len())
}

fn leaderless_count(topic: Topic<'_>) -> usize {
    let partitions = topic.partitions();
    partitions.filter(|(_, partition)| partition.leader.is_none()).count()
}

fn topic_configs<'a>(
    image: &'a MetadataImage,
    topic: Topic<'_>,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    image.configs().entries(&ConfigResource::topic(topic.name().clone()))
}
