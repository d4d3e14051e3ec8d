//! A single-owner topic stays in the metadata while its workers delete it. No change of it is
//! acknowledged meanwhile, because the change would vanish with the topic.

use std::time::Duration;

use quorate_controller::ApiError;
use quorate_controller::manager::{Manager, ManagerHarness, TopicSpec, Tx};
use quorate_controller::records::feature_level_record;
use quorate_metadata::shards::SINGLE_OWNER_CONFIG;
use quorate_metadata::{Features, Table};
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_types::{ErrorCode, NodeId, TopicId, Uuid};

use crate::cluster::{TestController, placed_topic, topic_config};

const SCHEMAS: Table<String, String> = Table::new("schemas");
const SECOND: Duration = Duration::from_secs(1);

/// A request is the name of what it does with the topic `t`.
struct Search;

impl Manager for Search {
    type Request = String;
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, request: String) -> Result<(), ApiError> {
        let schema = "title".to_owned();
        match request.as_str() {
            // The ways in which a manager recognizes a retry.
            "create by entry" if tx.get(SCHEMAS, "t")?.is_some() => Ok(()),
            "create by image" if SCHEMAS.get(tx.image(), "t")?.is_some() => Ok(()),
            "create by list" if SCHEMAS.iter(tx.image()).count() > 0 => Ok(()),
            "create by topic" if tx.image().topics().by_name("t").is_some() => Ok(()),
            "create by phase" if tx.image().shard_phase("t", 0).is_some() => Ok(()),
            _ if request.starts_with("create") => {
                let topic = tx.create_topic(&TopicSpec::single_owner("t", 2))?;
                tx.put_for_topic(SCHEMAS, topic, "t", &schema)
            }

            "delete" => tx.delete_topic(tx.image().topics().by_name("t").unwrap().id()),
            "remove entry" => tx.remove(SCHEMAS, "t"),
            "keep shards" => tx.add_partitions("t", 2),
            "add shards" => tx.add_partitions("t", 3),
            "configure" => tx.set_topic_config("t", "retention.ms", Some("1")),
            "move" => tx.move_shard("t", 0, NodeId(1)),

            "change others" => {
                assert!(tx.image().topics().is_empty());
                let other = tx.create_topic(&TopicSpec::single_owner("u", 1))?;
                tx.put_for_topic(SCHEMAS, other, "u", &schema)?;
                tx.add_partitions("u", 4)?;
                assert_eq!(tx.image().topics().by_name("u").unwrap().partition_count(), 4);
                assert_eq!(SCHEMAS.iter(tx.image()).count(), 1);

                tx.delete_topic(other)?;
                assert!(tx.image().topics().is_empty() && tx.get(SCHEMAS, "u")?.is_none());
                Ok(())
            }
            id => tx.put_for_topic(SCHEMAS, TopicId(id.parse().unwrap()), "note", &schema),
        }
    }
}

/// The topic `t` is marked as deleted, and its worker has not deleted its shards yet.
fn cluster_during_deletion() -> ManagerHarness<Search> {
    let mut cluster = ManagerHarness::new(Search, 0);
    cluster.add_worker(NodeId(1), &[]);
    cluster.call(&"create".into()).unwrap();
    cluster.run_workers();
    cluster.call(&"delete".into()).unwrap();
    cluster
}

#[test]
fn a_manager_does_not_take_a_create_during_the_deletion_for_a_retry() {
    for way in ["entry", "image", "list", "topic", "phase"] {
        let mut cluster = cluster_during_deletion();
        let create = format!("create by {way}");
        let result = cluster.call(&create).map_err(|error| error.code);
        assert_eq!(result, Err(ErrorCode::ReassignmentInProgress), "{create}");

        cluster.advance_time(SECOND);
        cluster.run_workers();
        cluster.advance_time(SECOND);
        cluster.call_with_retry(&create).unwrap();
        assert!(cluster.image().topics().by_name("t").is_some());
    }
}

#[test]
fn a_manager_cannot_change_a_topic_that_is_being_deleted() {
    let mut cluster = cluster_during_deletion();
    let id = cluster.image().topics().by_name("t").unwrap().id().to_string();

    let requests = ["keep shards", "add shards", "configure", "move", id.as_str()];
    let codes = requests.map(|it| cluster.call(&it.into()).map_err(|error| error.code));
    assert_eq!(codes[..4], [Err(ErrorCode::UnknownTopicOrPartition); 4]);
    assert_eq!(codes[4], Err(ErrorCode::UnknownTopicId));
}

#[test]
fn workers_can_read_the_entries_of_a_topic_until_they_have_deleted_it() {
    let mut cluster = cluster_during_deletion();
    cluster.call(&"remove entry".into()).unwrap();
    assert!(SCHEMAS.get(cluster.image(), "t").unwrap().is_some());
}

#[test]
fn a_request_sees_its_own_changes_during_a_deletion() {
    cluster_during_deletion().call(&"change others".into()).unwrap();
}

#[test]
fn kafkas_requests_do_not_report_that_a_deleted_topic_exists() {
    let mut cluster = TestController::with_config(|config| {
        config.shards_enable = true;
        config.bootstrap_records.as_mut().unwrap().push(feature_level_record(Features::TABLES, 1));
    });
    let configs = vec![topic_config(SINGLE_OWNER_CONFIG, Some("true"))];
    let topic = CreatableTopic { configs, ..placed_topic("t", 2, 1) };
    assert_eq!(cluster.create_topic(topic.clone()).error_code, ErrorCode::None);
    cluster.delete_topics(&[(Some("t"), Uuid::ZERO)]);

    // Clients take TOPIC_ALREADY_EXISTS for a success, as `topics create --if-not-exists` does.
    let created = cluster.create_topic(topic).error_code;
    let configured = cluster.alter_configs((2, "t"), &[(0, "retention.ms", Some("1"))]);
    assert_eq!(
        (created, configured),
        (ErrorCode::ReassignmentInProgress, ErrorCode::UnknownTopicOrPartition)
    );
}
