//! The building blocks, combined in one command as Kafka's controller does not combine them.

use quorate_metadata::Partition;
use quorate_protocol::messages::alter_partition_reassignments::ReassignablePartition;
use quorate_protocol::messages::create_topics::{CreatableReplicaAssignment, CreatableTopic};
use quorate_types::{BrokerEpoch, DirectoryId, ErrorCode, NodeId, TopicId};

use super::{IsrRemovalCursor, IsrRemovalReason, ReplicationControlManager};
use crate::cluster::ClusterControlManager;
use crate::conformance::tests::sandbox::ManagerSandbox;
use crate::partitions::active_brokers::{ActiveBrokers, BrokerCache};
use crate::{ApiError, ItemError};

fn topic(name: &str, num_partitions: i32, replication_factor: i16) -> CreatableTopic {
    CreatableTopic { name: name.into(), num_partitions, replication_factor, ..Default::default() }
}

fn create(sandbox: &mut ManagerSandbox, topic: CreatableTopic) -> Result<TopicId, ApiError> {
    let created = sandbox.run(move |controller, proposal| {
        let replication = ReplicationControlManager::new(controller);
        ItemError::separate(replication.create_topic(proposal, &topic))
    });
    created.unwrap()
}

fn replicas(sandbox: &ManagerSandbox, topic: &str) -> Vec<NodeId> {
    sandbox.image().topics().by_name(topic).unwrap().partition(0).unwrap().replicas.to_vec()
}

#[test]
fn a_rejected_topic_changes_nothing() {
    let mut sandbox = ManagerSandbox::with_brokers(3);
    create(&mut sandbox, topic("a.b", 1, 1)).unwrap();
    let before = sandbox.image().clone();

    for (rejected, code) in [
        (topic("a.b", 1, 1), ErrorCode::TopicAlreadyExists),
        (topic("a_b", 1, 1), ErrorCode::InvalidTopicException),
        (topic("a/b", 1, 1), ErrorCode::InvalidTopicException),
        (topic("__cluster_metadata", 1, 1), ErrorCode::InvalidRequest),
        (topic("c", i32::MAX, 1), ErrorCode::PolicyViolation),
    ] {
        assert_eq!(create(&mut sandbox, rejected).unwrap_err().code, code);
        assert_eq!(*sandbox.image(), before);
    }
}

#[test]
fn one_command_reassigns_a_partition_and_deletes_a_topic() {
    let mut sandbox = ManagerSandbox::with_brokers(3);
    let assignments =
        vec![CreatableReplicaAssignment { broker_ids: vec![1], ..Default::default() }];
    create(&mut sandbox, CreatableTopic { assignments, ..topic("moved", -1, -1) }).unwrap();
    let deleted = create(&mut sandbox, topic("deleted", 1, 1)).unwrap();

    let second_deletion = sandbox.run(move |controller, proposal| {
        let replication = ReplicationControlManager::new(controller);
        let target = ReassignablePartition { replicas: Some(vec![3]), ..Default::default() };
        replication.reassign_partition(proposal, "moved", &target).unwrap();
        replication.delete_topic(proposal, deleted).unwrap();
        ItemError::separate(replication.delete_topic(proposal, deleted))
    });

    assert_eq!(second_deletion.unwrap().unwrap_err().code, ErrorCode::UnknownTopicId);
    assert_eq!(replicas(&sandbox, "moved"), [NodeId(3), NodeId(1)]);
    assert!(sandbox.image().topics().by_id(deleted).is_none());
}

#[test]
fn a_broker_does_not_inherit_the_cursor_of_another() {
    let mut sandbox = ManagerSandbox::with_brokers(3);
    create(&mut sandbox, topic("a", 3000, 3)).unwrap();
    let set = sandbox.run(|controller, proposal| {
        let replication = ReplicationControlManager::new(controller);
        ItemError::separate(replication.set_topic_config(
            proposal,
            "a",
            "min.insync.replicas",
            Some("3"),
        ))
    });
    set.unwrap().unwrap();
    sandbox.fence_broker(NodeId(1)).unwrap();

    // Broker 1 pauses among its ELRs. Its last cursor is then passed on for broker 2, which must
    // still leave its ISRs.
    let removed = sandbox.run(|controller, proposal| {
        let replication = ReplicationControlManager::new(controller);
        let earlier = proposal.progress::<(i32, IsrRemovalCursor)>();
        let (first, from) = earlier.copied().unwrap_or((1, IsrRemovalCursor::default()));
        for id in first..=2 {
            let reason = IsrRemovalReason::Unclean;
            if let Some(cursor) = replication.remove_broker(proposal, NodeId(id), reason, from)? {
                return Err(proposal.pause((id, cursor)));
            }
        }
        Ok(())
    });
    removed.unwrap();

    for (_, partition) in sandbox.image().topics().by_name("a").unwrap().partitions() {
        assert_eq!((&partition.isr[..], &partition.elr[..]), (&[NodeId(3)][..], &[][..]));
    }
}

#[test]
fn the_cache_of_online_directories_confuses_neither_brokers_nor_directories() {
    // Brokers 1 and 33 share an entry of the cache.
    let mut sandbox = ManagerSandbox::with_brokers(33);
    sandbox.fence_broker(NodeId(33)).unwrap();

    let can_lead = sandbox.run(|_, proposal| {
        let cache = BrokerCache::default();
        let active = ActiveBrokers::from_proposal(proposal).with_cache(&cache);
        let online = DirectoryId::UNASSIGNED;
        let lost = DirectoryId::LOST;
        let replicas = [(1, online), (1, online), (33, online), (1, online), (1, lost), (1, lost)];
        Ok(replicas.map(|(broker, directory)| {
            let replicas = vec![NodeId(broker)].into();
            let directories = vec![directory].into();
            active.can_lead(
                &Partition { replicas, directories, ..Partition::default() },
                NodeId(broker),
            )
        }))
    });
    assert_eq!(can_lead, Ok([true, true, false, true, false, false]));
}

#[test]
fn fencing_with_a_stale_epoch_does_nothing() {
    let mut sandbox = ManagerSandbox::with_brokers(1);
    create(&mut sandbox, topic("a", 1, 1)).unwrap();
    let before = sandbox.image().clone();

    let next = sandbox.run(|controller, proposal| {
        let cluster = ClusterControlManager::new(controller, ManagerSandbox::CLUSTER_ID);
        cluster.fence_broker(proposal, NodeId(1), BrokerEpoch(-1), IsrRemovalCursor::default())
    });
    assert!(next.unwrap().is_none());
    assert_eq!(*sandbox.image(), before);
}

#[test]
fn a_default_of_no_partitions_creates_no_topic() {
    let created = ManagerSandbox::with_brokers(1).run(|controller, proposal| {
        let replication = ReplicationControlManager::new(controller).with_topic_defaults(0, 1);
        let topic = topic("a", -1, 1);
        ItemError::separate(replication.create_topic(proposal, &topic))
    });
    assert_eq!(created.unwrap().unwrap_err().code, ErrorCode::InvalidPartitions);
}

#[test]
fn setting_the_same_minimum_isr_again_clears_no_elr() {
    let mut sandbox = ManagerSandbox::with_brokers(3);
    create(&mut sandbox, topic("a", 1, 3)).unwrap();

    let mut count_records = || {
        sandbox.run(|controller, proposal| {
            let replication = ReplicationControlManager::new(controller);
            replication.set_topic_config(proposal, "a", "min.insync.replicas", Some("2")).unwrap();
            Ok(proposal.records().len())
        })
    };
    assert_eq!([count_records(), count_records()], [Ok(2), Ok(0)]);
}
