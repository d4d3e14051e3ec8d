//! `docs/apis.md` lists the APIs that controllers and brokers support.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quorate::broker::cache::MetadataCacheConfig;
use quorate::broker::lifecycle::LifecycleConfig;
use quorate::broker::replicas::ReplicaStorageConfig;
use quorate::engine::EngineConfig;
use quorate::protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, RequestHeader, decode_response, encode_request,
};
use quorate::raft::PersistentState;
use quorate::storage::vfs::MemVfs;
use quorate::storage::{LogConfig, MetadataLog};
use quorate::types::{
    DirectoryId, IncarnationId, MonoTime, NodeId, ReplicaKey, Rng, Uuid, VersionRange, VoterSet,
    WallTime,
};
use quorate_controller::{ControllerConfig, QuorumController};
use quorate_kafka_node::broker::routing::{ClientSession, RequestRoute, RouterConfig};
use quorate_kafka_node::broker::{BrokerNode, BrokerNodeConfig};
use quorate_kafka_node::controller::{
    ControllerNode, ControllerNodeConfig, ControllerRegistrationConfig, SecurityConfig,
};
use quorate_node::io::{AcceptedPeer, ConnId, Node, NodeInput, NodeOutput, Now};
use quorate_node::quorum::{QuorumConfig, default_raft_config};
use quorate_node::snapshots::SnapshotConfig;
use quorate_node::startup::initial_raft_state;
use quorate_sasl::Nonces;

/// The line before the table of APIs.
const TABLE_MARKER: &str = "<!-- offered APIs -->";

/// The versions that a node supports, by API key.
type SupportedApis = BTreeMap<i16, VersionRange>;

const NOW: Now = Now { mono: MonoTime::ZERO, wall: WallTime(1_700_000_000_000) };

fn id(number: u8) -> Uuid {
    Uuid::from_bytes([number; 16])
}

fn initial_state() -> PersistentState {
    let vfs = Arc::new(MemVfs::new());
    let opened = MetadataLog::open(vfs, Path::new("/log"), LogConfig::default());
    let (_, recovered) = opened.expect("an empty disk can be read");
    initial_raft_state(&recovered, Some(VoterSet::of_ids([1])), true)
        .expect("a node can start with an empty log")
}

fn quorum_config(node: i32, controller: bool) -> QuorumConfig {
    let local = ReplicaKey::new(NodeId(node), Some(DirectoryId(id(1))));
    let mut raft = default_raft_config(local);
    raft.is_controller = controller;
    QuorumConfig {
        raft,
        cluster_id: "example".into(),
        listener: "CONTROLLER".into(),
        bootstrap_servers: Vec::new(),
        batch_cache_bytes: 1 << 20,
        snapshots: SnapshotConfig::default(),
    }
}

fn controller() -> ControllerNode {
    let config = ControllerNodeConfig {
        quorum: quorum_config(1, true),
        controller: QuorumController::new("example", ControllerConfig::default()),
        engine: EngineConfig::default(),
        registration: ControllerRegistrationConfig {
            incarnation: IncarnationId(id(2)),
            listeners: Vec::new(),
        },
        security: SecurityConfig::default(),
    };
    ControllerNode::new(config, initial_state(), Rng::new(1), NOW).expect("a controller starts")
}

fn broker() -> BrokerNode {
    let config = BrokerNodeConfig {
        quorum: quorum_config(2, false),
        lifecycle: LifecycleConfig::new(NodeId(2), "example", IncarnationId(id(3)), Vec::new()),
        cache: MetadataCacheConfig::default(),
        static_configs: BTreeMap::new(),
    };
    let storage = ReplicaStorageConfig::new(vec![(DirectoryId(id(2)), "/data".into())]);
    let mut node = BrokerNode::new(config, storage, initial_state(), Rng::new(1), NOW)
        .expect("a broker starts");

    // The table describes a broker whose program serves the APIs for records.
    let apis = [ApiKey::Produce, ApiKey::Fetch, ApiKey::ListOffsets];
    let mut router = RouterConfig::default();
    router.served_apis = apis.into_iter().filter_map(|api| Some((api, api.versions()?))).collect();
    node.set_router_config(router);
    node
}

fn controller_response(frame: Bytes) -> Bytes {
    let mut node = controller();
    let conn = ConnId::Accepted(1);
    node.handle(
        NOW,
        NodeInput::Accepted { conn, peer: AcceptedPeer::with_address(vec![127, 0, 0, 1]) },
    );
    node.handle(NOW, NodeInput::Frame { conn, frame });
    node.drive(NOW);
    while let Some(output) = node.poll() {
        if let NodeOutput::Send { conn: ConnId::Accepted(1), frame } = output {
            return frame;
        }
    }
    panic!("there is no response to ApiVersions")
}

fn broker_response(frame: Bytes) -> Bytes {
    let router = broker().router().clone();
    let nonces = Nonces::new([0; 32]);
    let mut session = ClientSession::new(&router, "", &[127, 0, 0, 1], None, Rng::new(1), nonces);
    match session.route(NOW, router, frame) {
        Ok(RequestRoute::Respond(local)) => local.to_frame().expect("the response can be encoded"),
        other => panic!("there is no response to ApiVersions: {other:?}"),
    }
}

/// Sends an ApiVersions request to a node.
fn supported_apis(send: fn(Bytes) -> Bytes) -> SupportedApis {
    let header = RequestHeader {
        api_key: ApiKey::ApiVersions.code(),
        api_version: 4,
        correlation_id: 1,
        ..Default::default()
    };
    let request = ApiVersionsRequest {
        client_software_name: "test".into(),
        client_software_version: "1".into(),
        ..Default::default()
    };
    let frame = encode_request(&header, &request).expect("the request can be encoded");

    let response = decode_response::<ApiVersionsResponse>(4, &send(frame));
    let (_, response) = response.expect("the response can be decoded");
    let range = |min, max| VersionRange { min, max };
    let apis = response.api_keys.iter();
    apis.map(|api| (api.api_key, range(api.min_version, api.max_version))).collect()
}

/// The table's first four columns: API and key, versions, and whether controllers and brokers
/// support it.
fn parse_api_table(document: &str) -> Vec<[String; 4]> {
    let (_, after) = document.split_once(TABLE_MARKER).expect("the document contains the marker");
    let rows = after.lines().skip_while(|line| !line.starts_with('|')).skip(2);
    rows.take_while(|line| line.starts_with('|'))
        .map(|row| {
            let mut columns = row.split('|').skip(1).map(|column| column.trim().to_owned());
            std::array::from_fn(|_| columns.next().unwrap_or_default())
        })
        .collect()
}

/// The expected values of these columns.
fn expected_rows(controller: &SupportedApis, broker: &SupportedApis) -> Vec<[String; 4]> {
    let keys: BTreeMap<&i16, &VersionRange> = controller.iter().chain(broker).collect();
    let yes_or_no = |supported: bool| if supported { "yes" } else { "–" }.to_owned();
    keys.into_iter()
        .map(|(key, versions)| {
            [
                format!("{} ({key})", ApiKey::from_code(*key).name()),
                match versions.min == versions.max {
                    true => versions.min.to_string(),
                    false => format!("{}–{}", versions.min, versions.max),
                },
                yes_or_no(controller.contains_key(key)),
                yes_or_no(broker.contains_key(key)),
            ]
        })
        .collect()
}

#[test]
fn the_listed_apis_are_supported() {
    let controller = supported_apis(controller_response);
    let broker = supported_apis(broker_response);
    for (key, versions) in &controller {
        let broker_versions = broker.get(key).unwrap_or(versions);
        assert_eq!(
            broker_versions, versions,
            "the table has one column for the versions of API {key}"
        );
    }
    let listed = parse_api_table(include_str!("../../../../docs/apis.md"));
    let expected = expected_rows(&controller, &broker);
    let rows = |table: &[[String; 4]]| -> BTreeSet<String> {
        let row = |row: &[String; 4]| format!("| {} |", row.join(" | "));
        table.iter().map(row).collect()
    };
    let listed = rows(&listed);
    let expected = rows(&expected);
    let wrong: Vec<&str> = listed.difference(&expected).map(String::as_str).collect();
    let missing: Vec<&str> = expected.difference(&listed).map(String::as_str).collect();
    assert!(
        wrong.is_empty() && missing.is_empty(),
        "\ndocs/apis.md contains wrong rows:\n{}\nand lacks these:\n{}",
        wrong.join("\n"),
        missing.join("\n")
    );
}
