//! The building blocks, combined in one command as Kafka's controller does not combine them.

use quorate_metadata::__private::SelectionPosition;
use quorate_metadata::balancing::{MARK_CONFIG, broker_resource};
use quorate_metadata::{
    Features, LeaderRecovery, MetadataVersion, NodeList, Partition, PartitionId,
};
use quorate_placement::balancer::{Move, MoveReason};
use quorate_protocol::extensions::LogReport;
use quorate_protocol::messages::alter_partition_reassignments::ReassignablePartition;
use quorate_protocol::messages::create_topics::{CreatableReplicaAssignment, CreatableTopic};
use quorate_protocol::records::PartitionChangeRecord;
use quorate_types::{
    BrokerEpoch, DirectoryId, ErrorCode, LeaderEpoch, NodeId, Offset, TopicId, Uuid,
};

use super::change_builder::{PartitionChangeBuilder, PartitionChangeRules, unchanged_record};
use super::election::Election;
use super::log_epochs::LogEpochs;
use super::reported_logs::is_current_report;
use super::{IsrRemovalCursor, IsrRemovalReason, ReplicationControlManager};
use crate::cluster::ClusterControlManager;
use crate::context::ManagerProposal;
use crate::context::tests::sandbox::ManagerSandbox;
use crate::partitions::active_brokers::{ActiveBrokers, BrokerCache};
use crate::partitions::isr_removals::IsrRemovals;
use crate::records::{config_record, feature_level_record, fence_broker_record};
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
        let replication =
            ReplicationControlManager::new(controller).with_topic_defaults(0, 1, false);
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

/// The brokers of a field in a text such as `replicas=123 isr=1`. Each digit is a broker.
fn brokers_in(text: &str, field: &str) -> Option<NodeList> {
    let digits = text.split(' ').find_map(|word| word.strip_prefix(field)?.strip_prefix('='))?;
    Some(digits.bytes().map(|digit| NodeId(i32::from(digit - b'0'))).collect())
}

/// `last` is the last known leader, and `empty` are the replicas that are presumed empty.
fn parse_partition(text: &str) -> Partition {
    let list = |field| brokers_in(text, field).unwrap_or_default();
    let empty = list("empty");
    let directory =
        |node| if empty.contains(node) { DirectoryId::INCOMPLETE } else { DirectoryId::UNASSIGNED };
    let replicas = list("replicas");
    Partition {
        directories: replicas.iter().map(directory).collect(),
        replicas,
        isr: list("isr"),
        elr: list("elr"),
        removing: list("removing"),
        last_known_elr: list("last"),
        leader: list("leader").first().copied(),
        leader_recovery: LeaderRecovery::from_wire(text.contains("recovering").into()).unwrap(),
        ..Partition::default()
    }
}

/// The fields that the record changes. New directories are shown without their ids.
fn describe_change(record: PartitionChangeRecord) -> String {
    let recovery = record.leader_recovery_state;
    let fields = [
        ("leader=", (record.leader != -2).then(|| vec![record.leader])),
        ("isr=", record.isr),
        ("elr=", record.eligible_leader_replicas),
        ("last=", record.last_known_elr),
        ("replicas=", record.replicas),
        ("removing=", record.removing_replicas),
        ("adding=", record.adding_replicas),
        ("dirs", record.directories.map(|_| Vec::new())),
        ("recovered", (recovery == 0).then(Vec::new)),
        ("recovering", (recovery == 1).then(Vec::new)),
    ];
    let words = fields.into_iter().filter_map(|(name, ids)| {
        Some(name.to_owned() + &String::from_iter(ids?.iter().map(i32::to_string)))
    });
    Vec::from_iter(words).join(" ")
}

/// Describes the record of a change. Brokers 1 and 2 are active, and 8 and 9 are down.
fn build_change(before: &'static str, change: &'static str) -> String {
    let rules = PartitionChangeRules {
        metadata_version: MetadataVersion(if change.contains("v11") { 11 } else { 27 }),
        elr_enabled: !change.contains("no-elr"),
        min_isr: 2,
        election: if change.contains("unclean") { Election::Unclean } else { Election::Online },
        recovery_timeout: super::DEFAULT_RECOVERY_TIMEOUT,
    };
    let record = ManagerSandbox::with_brokers(2).run(move |_, proposal| {
        if !rules.elr_enabled {
            proposal.push_metadata(feature_level_record(Features::ELR, 0))?;
        }
        let partition = parse_partition(before);
        let target = |field| brokers_in(&format!("{change} {before}"), field).unwrap_or_default();
        let id = PartitionId::new(TopicId(Uuid::ZERO), 0);
        let mut builder = PartitionChangeBuilder::new(id, &partition)
            .target_isr(target("isr"))
            .target_assignment(target("replicas"), target("removing"), target("adding"));
        if change.contains("recovered") {
            builder = builder.target_recovery_state(LeaderRecovery::Recovered);
        }
        Ok(builder.build(ActiveBrokers::from_proposal(proposal), &rules))
    });
    record.unwrap().map(describe_change).unwrap_or_default()
}

#[test]
fn a_partition_change_follows_the_election_rules_and_records_only_what_differs() {
    let cases = [
        // A leader from the ELR completes a reassignment, but an unclean leader must recover first.
        ("replicas=19 removing=9 elr=19", "", "leader=1 isr=1 elr= replicas=1 removing= dirs"),
        ("replicas=19 removing=9", "unclean", "leader=1 isr=1 recovering"),
        ("replicas=19 isr=9 recovering", "unclean recovered", "leader=1 isr=1"),
        ("replicas=1 isr=1 empty=1", "no-elr", "leader=1 isr=1 dirs recovering"),
        // No replica is elected while a better replica may return.
        ("replicas=19 elr=9 last=1", "", ""),
        ("replicas=19 isr=9 last=1", "", ""),
        ("replicas=19 empty=19 last=9", "", ""),
        // What is left from the time with ELR elects nobody.
        ("replicas=19 last=1", "no-elr", ""),
        ("replicas=19 elr=1", "no-elr", "elr="),
        // A removed replica is neither elected nor awaited.
        ("replicas=19 empty=1", "replicas=9 unclean", "leader=-1 replicas=9 dirs"),
        (
            "replicas=12 last=1",
            "replicas=2 unclean",
            "leader=2 isr=2 last= replicas=2 dirs recovering",
        ),
        (
            "replicas=19 elr=9 last=1",
            "replicas=1",
            "leader=1 isr=1 elr= last= replicas=1 dirs recovering",
        ),
        // The last known leader stays for as long as it is a replica.
        ("replicas=89 last=8", "replicas=8", "leader=-1 replicas=8 dirs"),
        ("replicas=8 last=9", "", "last="),
        ("replicas=9 isr=9 leader=9 last=9", "isr=", "leader=-1 isr= elr=9"),
        // One field is enough for a record.
        ("replicas=12 isr=12 leader=1", "replicas=21", "replicas=21"),
        ("replicas=12 isr=1 leader=1", "adding=2", "adding=2"),
        ("replicas=12 isr=1 leader=1 recovering", "recovered", "recovered"),
        ("replicas=12 isr=1 leader=1 empty=2", "", "leader=1 dirs"),
        // Old versions have no directories, and name the leader only if the ISR really shrinks.
        ("replicas=1 isr=1 leader=1", "v11 no-elr replicas=12 adding=2", "replicas=12 adding=2"),
        ("replicas=91 isr=91 leader=9", "v11 no-elr isr=1", "leader=1 isr=1"),
        ("replicas=9 isr=9", "v11 no-elr isr=", ""),
    ];

    for (before, change, record) in cases {
        assert_eq!(build_change(before, change), record, "{before} with {change}");
    }
}

/// Broker 1 leads the partition, and 2 is a healthy follower. Broker 3 is fenced but still in the
/// ISR, 4 is demoted, and 5 is out of sync.
fn partition_with_mixed_followers(
    change: fn(&mut PartitionChangeRecord),
) -> (ManagerSandbox, PartitionId) {
    let mut sandbox = ManagerSandbox::with_brokers(5);
    let id = PartitionId::new(create(&mut sandbox, topic("a", 1, 5)).unwrap(), 0);
    let prepared = sandbox.run(move |_, proposal| {
        let isr = Some(vec![1, 2, 3, 4]);
        let mut record = PartitionChangeRecord { leader: 1, isr, ..unchanged_record(id) };
        change(&mut record);
        proposal.push(MetadataVersion::DEFAULT.versioned(record))?;

        let epoch = proposal.image().broker(NodeId(3)).unwrap().epoch;
        proposal.push(fence_broker_record(NodeId(3), epoch))?;
        proposal.push(config_record(&broker_resource(NodeId(4)), MARK_CONFIG, Some("demote")))
    });
    prepared.unwrap();
    (sandbox, id)
}

#[test]
fn a_planned_leader_move_is_dropped_unless_it_is_still_safe() {
    let is_started = |from, to, change: fn(&mut PartitionChangeRecord)| {
        let (mut sandbox, id) = partition_with_mixed_followers(change);
        let [from, to] = [from, to].map(NodeId);
        let planned = Move { topic: id.topic, partition: 0, from, to, reason: MoveReason::Load };
        let started = sandbox.run(move |controller, proposal| {
            ReplicationControlManager::new(controller).start_move(proposal, &planned)
        });
        started.unwrap()
    };

    for to in 1..=5 {
        assert_eq!(is_started(1, to, |_| {}), to == 2, "to broker {to}");
    }
    assert!(!is_started(4, 2, |_| {}));
    assert!(!is_started(1, 2, |record| record.adding_replicas = Some(vec![5])));
    assert!(!is_started(1, 2, |record| record.leader_recovery_state = 1));
}

#[test]
fn a_named_leader_must_be_active_and_in_sync() {
    let (mut sandbox, id) = partition_with_mixed_followers(|_| {});
    for (named, leader) in [(3, 1), (5, 1), (2, 2)] {
        let elected = sandbox.run(move |controller, proposal| {
            let replication = ReplicationControlManager::new(controller);
            ItemError::separate(replication.elect_in_sync_replica(proposal, id, NodeId(named)))
        });
        assert_eq!(elected.unwrap().is_ok(), named == leader);
        assert_eq!(sandbox.image().topics().partition(id).unwrap().leader, Some(NodeId(leader)));
    }
}

#[test]
fn a_log_report_counts_only_from_a_replica_in_the_current_leaderless_epoch() {
    let mut sandbox = ManagerSandbox::with_brokers(1);
    let topic_id = create(&mut sandbox, topic("a", 1, 1)).unwrap().0;
    let report = |leader_epoch| LogReport { topic_id, leader_epoch, ..Default::default() };
    assert!(!is_current_report(sandbox.image(), NodeId(1), &report(0)));

    sandbox.fence_broker(NodeId(1)).unwrap();
    assert!(is_current_report(sandbox.image(), NodeId(1), &report(1)));
    assert!(!is_current_report(sandbox.image(), NodeId(1), &report(0)));
    assert!(!is_current_report(sandbox.image(), NodeId(2), &report(1)));
}

#[test]
fn a_log_contains_another_if_it_has_or_has_trimmed_its_last_entry() {
    let log = |start, ends: &[(i32, i64)]| LogEpochs {
        start: Offset(start),
        ends: ends.iter().map(|&(epoch, end)| (LeaderEpoch(epoch), Offset(end))).collect(),
    };
    let other = log(0, &[(1, 10)]);
    let many_epochs = Vec::from_iter((20..52).rev().map(|epoch| (epoch, i64::from(epoch))));
    assert_eq!(log(0, &[(0, 20)]).contains(&other), Some(false));
    assert_eq!(log(10, &[(2, 20)]).contains(&other), Some(true));
    assert_eq!(log(0, &many_epochs).contains(&other), None);

    let expired = log(10, &[]);
    assert_eq!(other.contains(&expired), Some(true));
    assert_eq!(expired.to_string(), "has expired up to offset 10");
    assert_eq!(log(0, &[]).to_string(), "is empty");
}

#[test]
fn another_configuration_clears_no_elr_and_needs_its_topic() {
    let mut sandbox = ManagerSandbox::with_brokers(1);
    create(&mut sandbox, topic("a", 1, 1)).unwrap();

    let record_count = sandbox.run(|controller, proposal| {
        let replication = ReplicationControlManager::new(controller);
        replication.set_topic_config(proposal, "a", "retention.ms", Some("2")).unwrap();
        replication.set_topic_config(proposal, "b", "retention.ms", Some("2")).unwrap_err();
        Ok(proposal.records().len())
    });
    assert_eq!(record_count, Ok(1));
}

/// The broker may have regained partitions that the cancelled removal had passed.
#[test]
fn a_cancelled_isr_removal_starts_over_and_a_permanent_removal_is_not_cancelled() {
    let broker = NodeId(1);
    let mut removals = IsrRemovals::default();
    removals.start_isr_removal(broker);
    let saved = removals.position_in_current_removal(broker, SelectionPosition(5));
    assert_eq!(removals.resume_position(broker, saved).0, 5);

    assert!(removals.cancel_isr_removal(broker));
    removals.start_permanent_isr_removal(broker);
    assert_eq!(removals.resume_position(broker, saved).0, 0);

    assert!(!removals.cancel_isr_removal(broker));
    assert!(removals.is_leaving_isrs(broker));
}
