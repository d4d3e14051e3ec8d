//! Changes have no rate limit in the audit trail, so only what a caller may change can count as
//! one.

use std::time::Duration;

use quorate_kafka_node::events::KafkaEvent;
use quorate_protocol::messages::*;
use quorate_types::NodeId;

use crate::audit::{HOST, audited_cluster, set_config};
use crate::authorization::{acl, create_acls, envelope};
use crate::fixtures::*;

const NAME_COUNT: usize = 300;

/// One request of each API that checks the permissions for its resources itself.
fn denied_requests() -> Vec<Request> {
    let names = Vec::from_iter((0..NAME_COUNT).map(|index| format!("t{index}")));
    let deleted = names.iter().map(|name| delete_topics::DeleteTopicState {
        name: Some(name.clone()),
        ..Default::default()
    });
    let grown = names.iter().map(|name| create_partitions::CreatePartitionsTopic {
        name: name.clone(),
        ..Default::default()
    });
    let replaced = names.iter().map(|name| alter_configs::AlterConfigsResource {
        resource_type: 2,
        resource_name: name.clone(),
        ..Default::default()
    });
    let altered = names.iter().flat_map(|name| set_config(2, name, "retention.ms").resources);

    let timeout_ms = 30_000;
    vec![
        create_topics_request(&Vec::from_iter(names.iter().map(String::as_str))),
        DeleteTopicsRequest { topics: deleted.collect(), timeout_ms, ..Default::default() }.into(),
        CreatePartitionsRequest { topics: grown.collect(), timeout_ms, ..Default::default() }
            .into(),
        AlterConfigsRequest { resources: replaced.collect(), ..Default::default() }.into(),
        IncrementalAlterConfigsRequest { resources: altered.collect(), ..Default::default() }
            .into(),
        RenewDelegationTokenRequest::default().into(),
        ExpireDelegationTokenRequest::default().into(),
    ]
}

/// Ends the commits of the leader, with a change that all later responses wait for.
fn lose_majority(cluster: &mut TestCluster, active: NodeId, change: &Request) {
    (1..=3).map(controller).filter(|id| *id != active).for_each(|id| cluster.kill(id));
    cluster.start_request(active, change);
}

/// The API and the resource of each entry of `eve` that has no rate limit, and the number of her
/// denials.
fn take_changes_and_denials(cluster: &mut TestCluster, id: NodeId) -> (Vec<String>, usize) {
    let mut changes = Vec::new();
    let mut denials = 0;
    for event in cluster.take_events(id) {
        let KafkaEvent::Audit(event) = event else { continue };
        for entry in event.entries().iter().filter(|_| event.client.principal.name == "eve") {
            if entry.result.error().is_none() {
                changes.push(format!(
                    "{} {} {}",
                    entry.result.name(),
                    event.api.name(),
                    entry.resource
                ));
            }
            denials += usize::from(entry.result.name() == "denied");
        }
        denials += event.omitted_denials();
    }
    (changes, denials)
}

#[test]
fn denials_stay_denials_if_the_leadership_ends_before_the_commit() {
    let ends: [fn(&mut TestCluster, NodeId); 2] = [|_, _| {}, TestCluster::stop];
    for end in ends {
        let (mut cluster, active) = audited_cluster();
        lose_majority(&mut cluster, active, &create_topics_request(&["orders"]));
        for request in denied_requests() {
            let (conn, _) = cluster.start_request(active, &envelope("eve", HOST, &request).into());
            cluster.close(conn);
        }

        end(&mut cluster, active);
        cluster.run_for(Duration::from_secs(10));
        let (changes, denials) = take_changes_and_denials(&mut cluster, active);
        assert_eq!((changes.len(), denials), (0, 5 * NAME_COUNT), "{:?}", changes.first());
    }
}

#[test]
fn denials_are_no_changes_if_the_leader_stops_with_a_fault() {
    let (mut cluster, active) = audited_cluster();
    cluster.allow_faults();
    lose_majority(&mut cluster, active, &create_topics_request(&["orders"]));
    for request in denied_requests() {
        cluster.start_request(active, &envelope("eve", HOST, &request).into());
    }

    cluster.disk(active).fail_syncs(0, u64::MAX);
    cluster.start_request(active, &create_topics_request(&["more"]));
    assert!(cluster.run_until(Duration::from_secs(10), |it| it.failure(active).is_some()));
    let (changes, denials) = take_changes_and_denials(&mut cluster, active);
    assert_eq!((changes.len(), denials), (0, 5 * NAME_COUNT), "{:?}", changes.first());
}

#[test]
fn only_the_permitted_part_of_a_request_is_unknown_also_if_its_acl_is_not_committed() {
    for is_acl_committed in [true, false] {
        let (mut cluster, active) = audited_cluster();
        let creations = vec![create_acls::AclCreation {
            resource_type: 2,
            resource_name: "t7".into(),
            ..acl("User:eve", "*", 5, 3)
        }];
        if is_acl_committed {
            create_acls(&mut cluster, active, creations.clone());
        }

        let change = CreateAclsRequest { creations, ..Default::default() };
        lose_majority(&mut cluster, active, &change.into());
        cluster.start_request(active, &envelope("eve", HOST, &denied_requests()[0]).into());
        cluster.run_for(Duration::from_secs(10));

        let (changes, denials) = take_changes_and_denials(&mut cluster, active);
        assert_eq!((changes.len(), denials), (1, NAME_COUNT - 1));
        assert_eq!(changes, ["unknown CreateTopics Topic:t7"]);
    }
}
