//! Formats a metadata image as text and as JSON.

use std::fmt::Write;

use quorate::metadata::directory::StoredMetadata;
use quorate::metadata::{BrokerRegistration, MetadataImage, RegisteredListener, Topic};
use quorate::types::{Endpoint, NodeId};
use serde_json::{Value, json};

use crate::remote::format_table;

/// The whole report as text.
pub fn snapshot_text(found: &StoredMetadata) -> String {
    let image = &found.image;
    let mut text = String::new();
    // Writing into a string does not fail.
    let _ = writeln!(
        text,
        "{}: metadata up to offset {}, epoch {}{}",
        found.dir.display(),
        found.end.offset,
        found.end.epoch,
        match found.snapshot_id {
            Some(id) => format!(" (snapshot {id} and the log after it)"),
            None => String::new(),
        }
    );
    let features: Vec<String> =
        image.features().iter().map(|(name, level)| format!("{name} {level}")).collect();
    let _ = writeln!(text, "\nFeatures: {}", features.join(", "));
    if let Some(voters) = &found.voters {
        let ids: Vec<String> = voters.ids().map(|id| id.to_string()).collect();
        let _ = writeln!(text, "Voters: {}", ids.join(", "));
    }
    text.push_str(&nodes_text(image));
    text.push_str(&topics_text(image));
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
        vec![
            format!("  {}", broker.id),
            broker_state(broker).to_owned(),
            counts.leaders.to_string(),
            counts.replicas.to_string(),
            broker.rack.as_deref().unwrap_or("–").to_owned(),
            endpoint_texts(&broker.endpoints).join(" "),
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
            replication_factor(topic).to_string(),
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

/// The whole report as JSON. Secrets are left out.
pub fn snapshot_json(found: &StoredMetadata) -> Value {
    let image = &found.image;
    let features: serde_json::Map<String, Value> =
        image.features().iter().map(|(name, level)| (name.to_owned(), level.into())).collect();
    let controllers = image.controllers().map(
        |controller| json!({ "id": controller.id.0, "endpoints": endpoint_texts(&controller.endpoints) }),
    );
    json!({
        "end": found.end.offset.0,
        "epoch": found.end.epoch.0,
        "snapshot": found.snapshot_id.map(|id| json!({ "end": id.offset.0, "epoch": id.epoch.0 })),
        "features": features,
        "voters": found.voters.as_ref().map(|voters| voters.ids().map(|id| id.0).collect::<Vec<_>>()),
        "controllers": Value::from_iter(controllers),
        "brokers": Value::from_iter(image.brokers().map(|broker| broker_json(image, broker))),
        "topics": Value::from_iter(image.topics().iter().map(|topic| topic_json(image, topic))),
        "counts": {
            "configs": image.configs().iter().count(),
            "acls": image.acls().len(),
            "scramCredentials": image.scram().iter().count(),
            "clientQuotas": image.client_quotas().entities().count(),
            "delegationTokens": image.delegation_tokens().iter().count(),
        },
        "nextProducerId": image.producer_ids().next,
    })
}

fn broker_json(image: &MetadataImage, broker: &BrokerRegistration) -> Value {
    let counts = image.topics().broker_counts(broker.id);
    json!({
        "id": broker.id.0,
        "epoch": broker.epoch.0,
        "state": broker_state(broker),
        "rack": broker.rack.as_deref(),
        "endpoints": endpoint_texts(&broker.endpoints),
        "leads": counts.leaders,
        "replicas": counts.replicas,
    })
}

fn topic_json(image: &MetadataImage, topic: Topic<'_>) -> Value {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
    let partitions = topic.partitions().map(|(index, partition)| {
        json!({
            "partition": index,
            "leader": partition.leader.map(|leader| leader.0),
            "leaderEpoch": partition.leader_epoch.0,
            "partitionEpoch": partition.partition_epoch.0,
            "replicas": ids(&partition.replicas),
            "isr": ids(&partition.isr),
            "eligibleLeaderReplicas": ids(&partition.elr),
        })
    });
    let configs: serde_json::Map<String, Value> =
        topic_configs(image, topic).map(|(name, value)| (name.to_owned(), value.into())).collect();
    json!({
        "name": topic.name().as_ref(),
        "id": topic.id().to_string(),
        "configs": configs,
        "partitions": Value::from_iter(partitions),
    })
}

fn broker_state(broker: &BrokerRegistration) -> &'static str {
    match (broker.in_controlled_shutdown, broker.fenced) {
        (_, true) => "fenced",
        (true, false) => "shutting down",
        (false, false) => "active",
    }
}

fn endpoint_texts(listeners: &[RegisteredListener]) -> Vec<String> {
    let shown = listeners.iter().map(|it| Endpoint::from(it).to_string());
    shown.collect()
}

fn replication_factor(topic: Topic<'_>) -> usize {
    topic.partition(0).map_or(0, |partition| partition.replicas.len())
}

fn leaderless_count(topic: Topic<'_>) -> usize {
    let partitions = topic.partitions();
    partitions.filter(|(_, it)| it.leader.is_none()).count()
}

fn topic_configs<'a>(
    image: &'a MetadataImage,
    topic: Topic<'_>,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let name = topic.name().clone();
    let all = image.configs().iter();
    all.filter(move |(resource, ..)| {
        resource.kind == quorate::metadata::ConfigKind::TOPIC && resource.name == name
    })
    .map(|(_, name, value)| (name, value))
}
