//! Prints every change of a cluster's metadata: `follow localhost:9093`, with the address of a
//! controller.

use quorate::ObserverSpec;
use quorate_metadata::{Change, ConfigKind, Delta, MetadataImage, PartitionId};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let Some(controllers) = std::env::args().nth(1) else {
        anyhow::bail!("usage: follow HOST:PORT,… with the addresses of controllers");
    };

    let mut observer = ObserverSpec::new(&controllers)?.start().await?;
    while let Some(update) = observer.next().await {
        let update = update?;
        println!("offset {}", update.end);
        print_changes(&update.delta);
    }
    Ok(())
}

fn print_changes(delta: &Delta) {
    for feature in delta.features() {
        println!("  {} is {}", feature.key, or_none(feature.after));
    }

    for change in delta.brokers() {
        match change.after {
            Some(broker) if broker.is_active() => println!("  broker {} is active", broker.id),
            Some(broker) => println!("  broker {} is fenced or shutting down", broker.id),
            None => println!("  broker {} is unregistered", change.key),
        }
    }

    for change in delta.controllers() {
        let state = if change.after.is_some() { "registered" } else { "unregistered" };
        println!("  controller {} is {state}", change.key);
    }

    for topic in delta.topics_deleted() {
        println!("  topic {} is deleted", topic.name());
    }
    for topic in delta.topics_created() {
        println!("  topic {} is created, with id {}", topic.name(), topic.id());
    }

    for Change { key, after, .. } in delta.partitions() {
        // The partitions of a deleted topic have no new value.
        if let Some(partition) = after {
            println!(
                "  {} has leader {}, ISR {}, replicas {}",
                partition_name(delta.after(), key),
                or_none(partition.leader),
                join_ids(&partition.isr),
                join_ids(&partition.replicas),
            );
        }
    }

    for change in delta.configs() {
        let resource = change.resource();
        for value in change.value_changes() {
            let kind = match resource.kind {
                ConfigKind::TOPIC => "topic",
                ConfigKind::BROKER => "broker",
                ConfigKind::GROUP => "group",
                _ => "resource",
            };
            let value_after = or_none(value.after);
            println!("  {kind} {:?} has {}={value_after}", resource.name, value.key);
        }
    }

    for Change { before, after, .. } in delta.acls() {
        let verb = if after.is_some() { "added" } else { "removed" };
        println!("  access rule {verb}: {:?}", after.or(before));
    }

    for change in delta.client_quotas() {
        for limit in change.value_changes() {
            println!("  {:?} has {}={}", change.entity(), limit.key, or_none(limit.after));
        }
    }
}

fn partition_name(image: &MetadataImage, id: PartitionId) -> String {
    let topic = image.topics().by_id(id.topic);
    format!("{}-{}", topic.map_or("", |topic| topic.name()), id.index)
}

fn or_none(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "none".to_owned(), |value| value.to_string())
}

fn join_ids(nodes: &[quorate_types::NodeId]) -> String {
    let ids: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    ids.join(",")
}
