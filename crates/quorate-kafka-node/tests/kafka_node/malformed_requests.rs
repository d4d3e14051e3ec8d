//! Malformed requests neither panic nor stop a node. Each gets a response or closes its connection.
//!
//! The requests are the test vectors of the codec, in every version of every API, and quorum
//! requests with the right cluster id: unchanged, with extreme numbers, and damaged.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use quorate_node::io::ConnId;
use quorate_protocol::messages::{self, ApiKey, ApiVersionsRequest, Request, Response};
use quorate_types::{NodeId, Uuid};

use crate::fixtures::*;

/// The maximum duration of a request: a client's request may wait that long for a controller.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(61);

/// A request without its header.
#[derive(Debug, Clone)]
struct Body {
    api: i16,
    version: i16,
    flexible: bool,
    bytes: Vec<u8>,
}

impl Body {
    fn frame(&self, correlation: i32) -> Bytes {
        let mut frame = BytesMut::new();
        frame.put_i16(self.api);
        frame.put_i16(self.version);
        frame.put_i32(correlation);
        frame.put_i16(4);
        frame.put_slice(b"test");
        if self.flexible {
            frame.put_u8(0);
        }
        frame.put_slice(&self.bytes);
        frame.freeze()
    }
}

fn field<'a>(line: &'a str, name: &str) -> &'a str {
    let start = line.find(&format!("\"{name}\":")).unwrap() + name.len() + 3;
    let end = line[start..].find([',', '}']).unwrap();
    line[start..start + end].trim_matches('"')
}

/// The requests of the codec's test vectors.
fn test_vectors() -> Vec<Body> {
    let file =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../quorate-protocol/tests/data/requests.jsonl");
    let text = fs::read_to_string(file).unwrap();
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    let body = |line: &str| Body {
        api: field(line, "apiKey").parse().unwrap(),
        version: field(line, "version").parse().unwrap(),
        flexible: field(line, "flexible") == "true",
        bytes: field(line, "hex").as_bytes().chunks(2).map(byte).collect(),
    };
    let bodies: Vec<Body> = text.lines().map(body).collect();
    assert!(bodies.len() > 1000);
    bodies
}

/// Quorum requests that are valid except for their numbers.
fn quorum_requests(numbers: [i64; 4]) -> Vec<Request> {
    let cluster_id = || Some(CLUSTER.to_owned());
    let topic = || "__cluster_metadata".to_owned();
    let [a, b, c, d] = numbers;
    let id = a as i32;
    let epoch = b as i32;
    let other = d as i32;

    let vote = {
        use messages::vote::{RequestPartitionData, RequestTopicData};
        messages::VoteRequest {
            cluster_id: cluster_id(),
            voter_id: other,
            topics: vec![RequestTopicData {
                topic_name: topic(),
                partitions: vec![RequestPartitionData {
                    replica_id: id,
                    replica_epoch: epoch,
                    last_offset: c,
                    last_offset_epoch: other,
                    pre_vote: d % 2 == 0,
                    ..Default::default()
                }],
                ..Default::default()
            }],
            ..Default::default()
        }
    };

    let begin = {
        use messages::begin_quorum_epoch::{RequestPartitionData, RequestTopicData};
        messages::BeginQuorumEpochRequest {
            cluster_id: cluster_id(),
            voter_id: other,
            topics: vec![RequestTopicData {
                topic_name: topic(),
                partitions: vec![RequestPartitionData {
                    leader_id: id,
                    leader_epoch: epoch,
                    ..Default::default()
                }],
                ..Default::default()
            }],
            ..Default::default()
        }
    };

    let end = {
        use messages::end_quorum_epoch::{RequestPartitionData, RequestTopicData};
        messages::EndQuorumEpochRequest {
            cluster_id: cluster_id(),
            topics: vec![RequestTopicData {
                topic_name: topic(),
                partitions: vec![RequestPartitionData {
                    leader_id: id,
                    leader_epoch: epoch,
                    preferred_successors: vec![other],
                    ..Default::default()
                }],
                ..Default::default()
            }],
            ..Default::default()
        }
    };

    let fetch = {
        use messages::fetch::{FetchPartition, FetchTopic};
        let mut fetch = messages::FetchRequest {
            cluster_id: cluster_id(),
            max_wait_ms: other.min(1000),
            topics: vec![FetchTopic {
                topic: topic(),
                topic_id: Uuid::METADATA_TOPIC,
                partitions: vec![FetchPartition {
                    current_leader_epoch: epoch,
                    fetch_offset: c,
                    last_fetched_epoch: other,
                    high_watermark: d,
                    ..Default::default()
                }],
                ..Default::default()
            }],
            ..Default::default()
        };
        fetch.replica_state.replica_id = id;
        fetch
    };

    let snapshot = {
        use messages::fetch_snapshot::{RequestPartitionSnapshot, RequestTopicSnapshot};
        let mut partition = RequestPartitionSnapshot {
            current_leader_epoch: epoch,
            position: d,
            ..Default::default()
        };
        partition.snapshot_id.end_offset = c;
        partition.snapshot_id.epoch = other;
        messages::FetchSnapshotRequest {
            cluster_id: cluster_id(),
            replica_id: id,
            max_bytes: other,
            topics: vec![RequestTopicSnapshot {
                name: topic(),
                partitions: vec![partition],
                ..Default::default()
            }],
            ..Default::default()
        }
    };

    let mut update = messages::UpdateRaftVoterRequest {
        cluster_id: cluster_id(),
        current_leader_epoch: epoch,
        voter_id: id,
        ..Default::default()
    };
    update.kraft_version_feature.min_supported_version = a as i16;
    update.kraft_version_feature.max_supported_version = d as i16;

    vec![
        vote.into(),
        begin.into(),
        end.into(),
        fetch.into(),
        snapshot.into(),
        update.into(),
        messages::AddRaftVoterRequest {
            cluster_id: cluster_id(),
            timeout_ms: other,
            voter_id: id,
            ..Default::default()
        }
        .into(),
        messages::RemoveRaftVoterRequest {
            cluster_id: cluster_id(),
            voter_id: id,
            ..Default::default()
        }
        .into(),
    ]
}

/// Damages a request: changes, removes or inserts bytes.
#[derive(Debug, Clone)]
enum Damage {
    Flip(usize, u8),
    Cut(usize),
    Insert(usize, Vec<u8>),
    Version(i16),
}

fn random_damage() -> impl Strategy<Value = Damage> {
    let place = 0..400usize;
    prop_oneof![
        4 => (place.clone(), any::<u8>()).prop_map(|(at, by)| Damage::Flip(at, by)),
        1 => place.clone().prop_map(Damage::Cut),
        2 => (place, prop::collection::vec(any::<u8>(), 1..12))
            .prop_map(|(at, bytes)| Damage::Insert(at, bytes)),
        1 => (-1..20i16).prop_map(Damage::Version),
    ]
}

fn damaged(body: &Body, damages: &[Damage]) -> Body {
    let mut body = body.clone();
    for damage in damages {
        let length = body.bytes.len();
        match damage {
            Damage::Flip(at, by) if length > 0 => body.bytes[at % length] ^= by,
            Damage::Flip(..) => {}
            Damage::Cut(at) => body.bytes.truncate(at % (length + 1)),
            Damage::Insert(at, bytes) => {
                let at = at % (length + 1);
                body.bytes.splice(at..at, bytes.iter().copied());
            }
            Damage::Version(version) => body.version = *version,
        }
    }
    body
}

/// Sends each frame on a connection of its own and asserts that it gets a response or closes the
/// connection, and that the node still serves others. Returns the number of responses.
fn assert_survives(
    cluster: &mut TestCluster,
    node: NodeId,
    frames: &[Bytes],
) -> Result<usize, TestCaseError> {
    let conns: Vec<ConnId> = frames
        .iter()
        .map(|frame| {
            let conn = cluster.connect(node);
            cluster.send(conn, frame.clone());
            conn
        })
        .collect();
    let is_done = |cluster: &TestCluster, conn: ConnId| {
        cluster.received_count(conn) > 0 || !cluster.is_open(conn)
    };
    cluster.run_until(RESPONSE_TIMEOUT, |cluster| conns.iter().all(|conn| is_done(cluster, *conn)));
    let mut responses = 0;
    for (conn, frame) in conns.iter().zip(frames) {
        responses += usize::from(cluster.received_count(*conn) > 0);
        prop_assert!(is_done(cluster, *conn), "{node} does not respond to {frame:02x?}");
        cluster.close(*conn);
    }
    prop_assert_eq!(cluster.failure(node), None);
    prop_assert!(
        cluster.call(node, &api_versions_request()).is_some(),
        "{node} does not respond any more"
    );
    Ok(responses)
}

/// The API versions of a node.
fn supported_versions(cluster: &mut TestCluster, node: NodeId) -> BTreeMap<i16, (i16, i16)> {
    let Some(Response::ApiVersions(response)) = cluster.call(node, &api_versions_request()) else {
        panic!("{node} does not respond to ApiVersions");
    };
    let apis = response.api_keys.iter();
    apis.map(|api| (api.api_key, (api.min_version, api.max_version))).collect()
}

fn api_versions_request() -> Request {
    Request::from(ApiVersionsRequest {
        client_software_name: "test".into(),
        client_software_version: "1".into(),
        ..Default::default()
    })
}

/// A running cluster and its active controller.
fn start_cluster(controllers: i32, brokers: i32) -> (TestCluster, NodeId) {
    let (mut cluster, active) = TestCluster::running(controllers, brokers);
    // Some of the requests are valid ones of the quorum, with an epoch or an offset that no node
    // has reached.
    cluster.disable_invariants();
    (cluster, active)
}

fn runner(cases: u32) -> TestRunner {
    TestRunner::new(ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::with_cases(cases)
    })
}

#[test]
fn every_request_in_every_version_gets_a_response_or_a_closed_connection() {
    let (mut cluster, active) = start_cluster(1, 1);
    for node in [active, broker(1)] {
        let mut supported = supported_versions(&mut cluster, node);
        // Produce with acks=0 has no response.
        supported.remove(&ApiKey::Produce.code());
        let is_supported = |body: &Body| {
            let range = supported.get(&body.api);
            range.is_some_and(|(min, max)| (*min..=*max).contains(&body.version))
        };
        let (known, unknown): (Vec<Body>, Vec<Body>) =
            test_vectors().into_iter().partition(is_supported);
        assert!(known.len() > 600 && unknown.len() > 200, "{}", known.len());
        for bodies in known.chunks(50) {
            let frames: Vec<Bytes> = bodies.iter().map(|body| body.frame(1)).collect();
            let responses = assert_survives(&mut cluster, node, &frames).unwrap();
            assert_eq!(responses, bodies.len(), "a supported request has no response");
        }
        let closed = unknown.iter().filter(|body| body.api != ApiKey::Produce.code());
        for bodies in closed.collect::<Vec<_>>().chunks(50) {
            let frames: Vec<Bytes> = bodies.iter().map(|body| body.frame(1)).collect();
            let responses = assert_survives(&mut cluster, node, &frames).unwrap();
            assert_eq!(responses, 0, "an unsupported request has a response");
        }
    }
}

#[test]
fn damaged_requests_get_a_response_or_a_closed_connection() {
    let (cluster, active) = start_cluster(1, 1);
    let cluster = RefCell::new(cluster);
    let bodies = test_vectors();
    let one = (0..bodies.len(), prop::collection::vec(random_damage(), 1..5));
    runner(64)
        .run(&prop::collection::vec(one, 20), |cases| {
            let frame = |(index, damages): &(usize, Vec<Damage>)| {
                damaged(&bodies[*index], damages).frame(1)
            };
            let frames: Vec<Bytes> = cases.iter().map(frame).collect();
            let mut cluster = cluster.borrow_mut();
            assert_survives(&mut cluster, active, &frames)?;
            assert_survives(&mut cluster, broker(1), &frames)?;
            Ok(())
        })
        .unwrap();
}

#[test]
fn random_bytes_get_a_response_or_a_closed_connection() {
    let (cluster, active) = start_cluster(1, 1);
    let cluster = RefCell::new(cluster);
    let apis: Vec<i16> = ApiKey::ALL.iter().map(|api| api.code()).collect();
    let known = (prop::sample::select(apis), 0..19i16, prop::collection::vec(any::<u8>(), 0..80))
        .prop_map(|(api, version, bytes)| {
            let body = Body { api, version, flexible: true, bytes };
            body.frame(1)
        });
    let random = prop::collection::vec(any::<u8>(), 0..200).prop_map(Bytes::from);
    let frame = prop_oneof![3 => known, 1 => random];
    runner(64)
        .run(&prop::collection::vec(frame, 20), |frames| {
            let mut cluster = cluster.borrow_mut();
            assert_survives(&mut cluster, active, &frames)?;
            assert_survives(&mut cluster, broker(1), &frames)?;
            Ok(())
        })
        .unwrap();
}

#[test]
fn extreme_numbers_in_quorum_requests_get_a_response_or_a_closed_connection() {
    let number = prop_oneof![
        Just(i64::MIN),
        Just(i64::MAX),
        Just(i64::from(i32::MIN)),
        Just(i64::from(i32::MAX)),
        Just(i64::from(i32::MAX) - 1),
        -2..30i64,
        any::<i64>(),
    ];
    let numbers = [number.clone(), number.clone(), number.clone(), number];
    let several = RefCell::new(start_cluster(3, 0).0);
    let single = RefCell::new(start_cluster(1, 0).0);
    runner(128)
        .run(&numbers, |numbers| {
            let frames: Vec<Bytes> = quorum_requests(numbers)
                .iter()
                .flat_map(|request| {
                    let versions = request.key().versions().unwrap();
                    [versions.min, versions.max].map(|version| (version, request))
                })
                // Some versions cannot encode the request.
                .filter_map(|(version, request)| try_frame(version, 1, request))
                .collect();
            assert_survives(&mut single.borrow_mut(), controller(1), &frames)?;
            assert_survives(&mut several.borrow_mut(), controller(2), &frames)?;
            Ok(())
        })
        .unwrap();
}
