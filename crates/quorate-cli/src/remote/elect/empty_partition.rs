//! `--empty-on`: moves a partition whose brokers are all gone to new brokers.
//!
//! The move only adds empty replicas, so it loses nothing yet. The election that follows gives up
//! the records. If the command is interrupted in between, it can be repeated.

use anyhow::bail;
use quorate::protocol::messages::AlterPartitionReassignmentsRequest;
use quorate::protocol::messages::alter_partition_reassignments::{
    ReassignablePartition, ReassignableTopic,
};
use quorate::protocol::messages::describe_offline_partitions::{OfflinePartition, OfflineReplica};
use quorate::types::NodeId;

use crate::remote::rebalance::join_ids;
use crate::remote::{ClientArgs, check_error};

/// Checks that the partition may be emptied, and that the brokers can take it. Returns the warning
/// for the operator.
pub fn check(
    client: &ClientArgs,
    partition: &OfflinePartition,
    brokers: &[i32],
) -> anyhow::Result<String> {
    let name = format!("{}-{}", partition.topic, partition.index);

    // The replicas that an interrupted run has added are no obstacle.
    let (registered, unregistered): (Vec<_>, Vec<_>) =
        partition.replicas.iter().partition(|replica| replica.broker_epoch >= 0);
    if let Some(replica) = registered
        .iter()
        .find(|replica| !replica.is_being_added || !brokers.contains(&replica.broker_id))
    {
        let id = replica.broker_id;
        bail!(
            "{name} has a replica on the registered broker {id}, which may have its records. Nothing was changed. \
             Start that broker, and run the command without --empty-on. If the broker is gone for good, first run \
             `quorate brokers unregister {id}`"
        );
    }

    let image = client.read_metadata()?;
    for (index, id) in brokers.iter().enumerate() {
        let broker = image.broker(NodeId(*id));
        if !broker.is_some_and(|broker| broker.is_active() && broker.holds_replicas()) {
            bail!("--empty-on: {id} is not an active broker. Nothing was changed");
        }
        if brokers[..index].contains(id) {
            bail!("--empty-on: broker {id} is named twice. Nothing was changed");
        }
    }

    let ids = |replicas: &[&OfflineReplica]| {
        join_ids(&Vec::from_iter(replicas.iter().map(|replica| replica.broker_id)))
    };
    let mut warning = format!(
        "WARNING: {name} loses all its records, and comes back empty on broker {}. An unregistered broker ({}) \
         that still has its disk can simply be started again instead. If it returns later, it deletes its copy",
        join_ids(brokers),
        ids(&unregistered)
    );
    if !registered.is_empty() {
        warning += &format!(
            ". An earlier move may have left records on broker {}; the command shows them without --empty-on",
            ids(&registered)
        );
    }
    Ok(warning)
}

/// Completes the reassignment after the election, if it has only one new broker. A reassignment
/// completes with the next change of the ISR, and a leader without followers never requests one.
pub fn complete(
    client: &ClientArgs,
    topic: &str,
    index: i32,
    brokers: &[i32],
) -> anyhow::Result<()> {
    let &[only] = brokers else {
        return Ok(());
    };

    let image = client.read_metadata()?;
    let partition = image.topics().by_name(topic).and_then(|topic| topic.partition(index));
    let is_pending = partition.is_some_and(|partition| {
        partition.leader == Some(NodeId(only))
            && partition.adding[..] == [NodeId(only)]
            && partition.target_replicas()[..] == [NodeId(only)]
    });
    if is_pending { reassign(client, topic, index, brokers) } else { Ok(()) }
}

/// Requests the reassignment to the new brokers.
pub fn reassign(
    client: &ClientArgs,
    topic: &str,
    index: i32,
    brokers: &[i32],
) -> anyhow::Result<()> {
    let target = ReassignablePartition {
        partition_index: index,
        replicas: Some(brokers.to_vec()),
        ..Default::default()
    };
    let topic = ReassignableTopic {
        name: topic.to_owned(),
        partitions: vec![target],
        ..Default::default()
    };
    let request = AlterPartitionReassignmentsRequest {
        timeout_ms: client.timeout_ms(),
        topics: vec![topic],
        ..Default::default()
    };

    let response = client.send_with_retries(&request, |response| response.error_code)?;
    check_error(response.error_code, &response.error_message)?;
    let mut results = response.responses.iter().flat_map(|topic| &topic.partitions);
    results.try_for_each(|result| check_error(result.error_code, &result.error_message))
}
