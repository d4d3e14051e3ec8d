//! DescribeTopicPartitions.

use quorate_metadata::{Delta, MetadataPublisher};
use quorate_protocol::messages::describe_topic_partitions::{Cursor, TopicRequest};
use quorate_protocol::messages::{DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse};
use quorate_types::ErrorCode;

use super::{PLAINTEXT, cache_from_log};
use crate::cache::{ClientContext, MetadataCache, MetadataCacheConfig};
use crate::testing::TestMetadataLog;

pub(super) fn paged_request(
    topics: &[&str],
    limit: i32,
    cursor: Option<(&str, i32)>,
) -> DescribeTopicPartitionsRequest {
    DescribeTopicPartitionsRequest {
        topics: topics
            .iter()
            .map(|name| TopicRequest { name: (*name).to_owned(), ..Default::default() })
            .collect(),
        response_partition_limit: limit,
        cursor: cursor.map(|(topic_name, partition_index)| Cursor {
            topic_name: topic_name.to_owned(),
            partition_index,
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// Topics a (2 partitions), b (1), c (3).
fn log_with_three_topics() -> TestMetadataLog {
    let mut log = TestMetadataLog::new();
    log.add_broker(1).unfence_broker(1);
    for (n, name, partitions) in [(1, "a", 2), (2, "b", 1), (3, "c", 3)] {
        log.add_topic(n, name);
        for index in 0..partitions {
            log.add_partition(n, index, &[1], &[1]);
        }
    }
    log
}

type Page = (Vec<(String, Vec<i32>)>, Option<(String, i32)>);

fn topics_and_cursor(response: &DescribeTopicPartitionsResponse) -> Page {
    let topics = response
        .topics
        .iter()
        .map(|topic| {
            let indexes = topic.partitions.iter().map(|p| p.partition_index).collect();
            (topic.name.clone().unwrap_or_default(), indexes)
        })
        .collect();
    let cursor = response
        .next_cursor
        .as_ref()
        .map(|cursor| (cursor.topic_name.clone(), cursor.partition_index));
    (topics, cursor)
}

#[test]
fn pages_have_no_gaps_and_no_overlaps() {
    let cache = cache_from_log(&log_with_three_topics());
    let client = ClientContext::unrestricted(PLAINTEXT, 0);
    for limit in 1..=7 {
        for topics in [&[][..], &["c", "a", "b"][..]] {
            let mut seen: Vec<(String, i32)> = Vec::new();
            let mut cursor: Option<(String, i32)> = None;
            loop {
                let from = cursor.as_ref().map(|(topic, index)| (topic.as_str(), *index));
                let request = paged_request(topics, limit, from);
                let response = cache.describe_topic_partitions(&client, &request);
                let (page, next) = topics_and_cursor(&response);
                let partitions: Vec<_> = page
                    .into_iter()
                    .flat_map(|(name, list)| list.into_iter().map(move |i| (name.clone(), i)))
                    .collect();
                assert!(partitions.len() <= usize::try_from(limit).unwrap());
                seen.extend(partitions);
                cursor = next;
                if cursor.is_none() {
                    break;
                }
            }
            let all = [("a", 0), ("a", 1), ("b", 0), ("c", 0), ("c", 1), ("c", 2)];
            let all: Vec<_> = all.map(|(name, index)| (name.to_owned(), index)).into();
            assert_eq!(seen, all, "limit {limit}, topics {topics:?}");
        }
    }
}

#[test]
fn a_cursor_can_name_a_deleted_topic_or_partition() {
    let cache = cache_from_log(&log_with_three_topics());
    let client = ClientContext::unrestricted(PLAINTEXT, 0);
    let pages = [
        (paged_request(&[], 9, Some(("bb", 4))), vec![("c", vec![0, 1, 2])]),
        (paged_request(&[], 9, Some(("b", 4))), vec![("b", vec![]), ("c", vec![0, 1, 2])]),
        (
            paged_request(&["bb", "c"], 9, Some(("bb", 4))),
            vec![("bb", vec![]), ("c", vec![0, 1, 2])],
        ),
    ];
    for (request, expected) in pages {
        let response = cache.describe_topic_partitions(&client, &request);
        let expected =
            expected.into_iter().map(|(name, list)| (name.to_owned(), list)).collect::<Vec<_>>();
        assert_eq!(topics_and_cursor(&response), (expected, None));
    }
}

#[test]
fn an_invalid_cursor_is_an_error_for_each_topic() {
    let cache = cache_from_log(&log_with_three_topics());
    let client = ClientContext::unrestricted(PLAINTEXT, 0);
    for request in [
        paged_request(&["a", "b"], 9, Some(("c", 0))),
        paged_request(&["a", "b"], 9, Some(("a", -1))),
    ] {
        let response = cache.describe_topic_partitions(&client, &request);
        let errors: Vec<ErrorCode> = response.topics.iter().map(|topic| topic.error_code).collect();
        assert_eq!(errors, [ErrorCode::InvalidRequest; 2]);
    }
}

#[test]
fn thousands_of_unknown_topics_take_several_pages() {
    let cache = cache_from_log(&log_with_three_topics());
    let client = ClientContext::unrestricted(PLAINTEXT, 0);
    let names = Vec::from_iter((0..2_001).map(|number| format!("missing-{number:04}")));
    let names = Vec::from_iter(names.iter().map(String::as_str));

    let first = cache.describe_topic_partitions(&client, &paged_request(&names, 1, None));
    let (topics, cursor) = topics_and_cursor(&first);
    assert_eq!((topics.len(), cursor), (2_000, Some(("missing-2000".to_owned(), 0))));

    let request = paged_request(&names, 1, Some(("missing-2000", 0)));
    let second = cache.describe_topic_partitions(&client, &request);
    assert_eq!(topics_and_cursor(&second), (vec![("missing-2000".to_owned(), vec![])], None));
}

#[test]
fn the_partition_limit_of_the_broker_applies_too() {
    let config = MetadataCacheConfig { max_partitions_per_response: 2, ..Default::default() };
    let mut cache = MetadataCache::new("cluster", config);
    let log = log_with_three_topics();
    cache.on_metadata_update(&Delta::default(), &log.image, log.end);
    let client = ClientContext::unrestricted(PLAINTEXT, 0);
    for limit in [2, 100, i32::MAX] {
        let response = cache.describe_topic_partitions(&client, &paged_request(&[], limit, None));
        let (topics, cursor) = topics_and_cursor(&response);
        assert_eq!(topics, [("a".to_owned(), vec![0, 1])]);
        assert_eq!(cursor, Some(("b".to_owned(), 0)));
    }
    for limit in [0, -5, i32::MIN] {
        let response = cache.describe_topic_partitions(&client, &paged_request(&[], limit, None));
        assert_eq!(topics_and_cursor(&response).0, [("a".to_owned(), vec![0])], "at least one");
    }
}

#[test]
fn partitions_have_their_elr_and_no_errors() {
    let mut log = TestMetadataLog::new();
    log.add_broker(1).add_topic(1, "t").add_partition_with(1, 0, &[1, 2], &[], |partition| {
        partition.eligible_leader_replicas = Some(vec![2]);
        partition.last_known_elr = Some(vec![1]);
    });
    let client = ClientContext::unrestricted(PLAINTEXT, 0);
    let response =
        cache_from_log(&log).describe_topic_partitions(&client, &paged_request(&["t"], 9, None));
    let partition = &response.topics[0].partitions[0];
    assert_eq!(partition.error_code, ErrorCode::None);
    assert_eq!(partition.leader_id, -1);
    assert_eq!(partition.eligible_leader_replicas, Some(vec![2]));
    assert_eq!(partition.last_known_elr, Some(vec![1]));
    assert_eq!(partition.offline_replicas, [1, 2]);
}
