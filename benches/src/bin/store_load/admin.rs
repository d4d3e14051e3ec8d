//! Creates and reassigns partitions, and waits for their ISRs. The script limits each wait.

use std::time::Duration;

use anyhow::ensure;
use quorate::client::Client;
use quorate::metadata::MetadataImage;
use quorate::protocol::messages::alter_partition_reassignments::{
    ReassignablePartition, ReassignableTopic,
};
use quorate::protocol::messages::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use quorate::protocol::messages::{AlterPartitionReassignmentsRequest, CreateTopicsRequest};
use quorate::routing::Routes;
use quorate::types::ErrorCode;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub async fn create(
    controller: &str,
    topic: &str,
    partitions: i32,
    replicas: &[i32],
    leaders: usize,
) -> anyhow::Result<()> {
    let assignment = |partition_index: i32| {
        let mut broker_ids = replicas.to_vec();
        broker_ids.rotate_left(partition_index as usize % leaders);
        CreatableReplicaAssignment { partition_index, broker_ids, ..Default::default() }
    };
    let min_isr = CreatableTopicConfig {
        name: "min.insync.replicas".into(),
        value: Some("2".into()),
        ..Default::default()
    };
    let topic = CreatableTopic {
        name: topic.into(),
        num_partitions: -1,
        replication_factor: -1,
        assignments: (0..partitions).map(assignment).collect(),
        configs: vec![min_isr],
        ..Default::default()
    };

    let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
    let response = Client::connect(controller).await?.send_to_controller(&request).await?;
    ensure!(response.topics[0].error_code == ErrorCode::None, "refused: {response:?}");
    Ok(())
}

pub async fn reassign(controller: &str, topic: &str, replicas: &[i32]) -> anyhow::Result<()> {
    let routes = Routes::follow(controller).await?;
    let id = routes.owner(topic, 0).await?.partition();

    let partition =
        ReassignablePartition { replicas: Some(replicas.to_vec()), ..Default::default() };
    let topic =
        ReassignableTopic { name: topic.into(), partitions: vec![partition], ..Default::default() };
    let request = AlterPartitionReassignmentsRequest { topics: vec![topic], ..Default::default() };
    let response = Client::connect(controller).await?.send_to_controller(&request).await?;
    let error = response.responses.first().map(|topic| topic.partitions[0].error_code);
    ensure!(error == Some(ErrorCode::None), "refused: {response:?}");

    wait_until(&routes, |image| {
        let topic = image.topics().by_id(id.topic);
        topic.and_then(|topic| topic.partition(id.index)).is_some_and(|partition| {
            replicas.iter().all(|replica| partition.isr.contains(&quorate::NodeId(*replica)))
        })
    })
    .await;
    Ok(())
}

pub async fn wait_for_isr(controller: &str, size: usize) -> anyhow::Result<()> {
    let routes = Routes::follow(controller).await?;
    wait_until(&routes, |image| {
        let mut partitions = image.topics().iter().flat_map(|topic| topic.partitions());
        partitions.all(|(_, partition)| partition.leader.is_some() && partition.isr.len() == size)
    })
    .await;
    Ok(())
}

async fn wait_until(routes: &Routes, condition: impl Fn(&MetadataImage) -> bool) {
    while !condition(&routes.image()) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
