//! Requests, disks and steps that many tests need.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::io::ConnId;
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_protocol::messages::{
    ApiKey, ApiRequest, CreateTopicsRequest, RemoveRaftVoterRequest, Request, RequestHeader,
    Response,
};
pub use quorate_sim::kafka::test_cluster::DIRECTORY as METADATA_LOG_DIR;
pub use quorate_sim::kafka::test_cluster::{
    CLUSTER_ID as CLUSTER, FRAME_DELAY, NodeActivity, RESPONSE_TIMEOUT as TIMEOUT, TestCluster,
    address, broker, controller, format_spec,
};
use quorate_storage::format;
use quorate_storage::vfs::MemVfs;
use quorate_types::{DirectoryId, Endpoint, ErrorCode, NodeId, VoterSet};

pub fn endpoint(id: NodeId, listener: &str) -> Endpoint {
    let address = address(id);
    Endpoint { name: listener.to_owned(), host: address.host, port: address.port }
}

/// Formats a disk as `kafka-storage format` would.
pub fn format_disk(
    disk: &MemVfs,
    node: NodeId,
    directory: DirectoryId,
    initial_voters: Option<VoterSet>,
) {
    format_disk_of(CLUSTER, disk, node, directory, initial_voters);
}

/// The same for a node of that cluster.
pub fn format_disk_of(
    cluster_id: &str,
    disk: &MemVfs,
    node: NodeId,
    directory: DirectoryId,
    initial_voters: Option<VoterSet>,
) {
    let cluster_id = cluster_id.to_owned();
    let mut spec = format_spec(node, directory, initial_voters);
    spec.cluster_id = cluster_id;
    format(disk, Path::new(METADATA_LOG_DIR), &spec).unwrap();
}

/// A request's frame.
pub fn frame(version: i16, correlation: i32, request: &Request) -> Bytes {
    try_frame(version, correlation, request).unwrap()
}

/// A request's frame, if that version can express the request.
pub fn try_frame(version: i16, correlation: i32, request: &Request) -> Option<Bytes> {
    let header = RequestHeader {
        api_key: request.key().code(),
        api_version: version,
        correlation_id: correlation,
        client_id: Some("test".into()),
        ..Default::default()
    };
    request.to_frame(&header).ok()
}

/// The newest version of a request.
pub fn newest_version(request: &Request) -> i16 {
    request.key().versions().unwrap().max
}

/// A request to create topics of one partition and one replica.
pub fn create_topics_request(topics: &[&str]) -> Request {
    let topic = |name: &&str| CreatableTopic {
        name: (*name).to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    };
    Request::from(CreateTopicsRequest {
        topics: topics.iter().map(topic).collect(),
        timeout_ms: 30_000,
        ..Default::default()
    })
}

/// The result of the first topic of a creation.
pub fn first_topic_error(response: &Response) -> ErrorCode {
    match response {
        Response::CreateTopics(response) => response.topics[0].error_code,
        other => panic!("{other:?} is no CreateTopics response"),
    }
}

/// Decodes a response.
pub fn decode(api: ApiKey, version: i16, correlation: i32, frame: &Bytes) -> Response {
    Response::from_frame(api, version, correlation, frame).unwrap()
}

/// Steps of several tests.
pub trait TestClusterExt {
    /// Whether a node leads the quorum, as far as it knows.
    fn is_leader(&self, id: NodeId) -> bool;

    /// The duration of the shutdown of a node.
    fn measure_shutdown(&mut self, id: NodeId) -> Duration;

    /// Sends a frame. Returns whether that closes the connection without a response.
    fn frame_closes_connection(&mut self, node: NodeId, frame: Bytes) -> bool;

    /// Sends a request and returns when the node has received it.
    fn start_request(&mut self, node: NodeId, request: &Request) -> (ConnId, i32);
}

impl TestClusterExt for TestCluster {
    fn is_leader(&self, id: NodeId) -> bool {
        self.raft(id).is_some_and(|raft| raft.leader() == Some(id))
    }

    fn measure_shutdown(&mut self, id: NodeId) -> Duration {
        assert!(self.is_running(id), "{id} is not running");
        let start = self.now();
        self.stop(id);

        let has_stopped =
            self.run_until(Duration::from_secs(60), |cluster| !cluster.is_running(id));
        assert!(has_stopped, "{id} does not stop");
        assert_eq!(self.failure(id), None);
        self.now().since(start)
    }

    fn frame_closes_connection(&mut self, node: NodeId, frame: Bytes) -> bool {
        let conn = self.connect(node);
        self.send(conn, frame);
        self.receive(conn).is_none() && !self.is_open(conn)
    }

    fn start_request(&mut self, node: NodeId, request: &Request) -> (ConnId, i32) {
        let conn = self.connect(node);
        let correlation = self.send_request(conn, newest_version(request), request);
        self.run_for(FRAME_DELAY * 2);
        (conn, correlation)
    }
}

/// Removes a controller from the voters, through the active controller.
pub fn remove_from_voters(cluster: &mut TestCluster, id: NodeId) {
    let active = cluster.wait_until_ready();
    let directory = cluster.raft(active).unwrap().voters().get(id).unwrap().directory.unwrap();
    let request = RemoveRaftVoterRequest {
        voter_id: id.0,
        voter_directory_id: directory.0,
        ..Default::default()
    };
    let Some(Response::RemoveRaftVoter(response)) = cluster.call(active, &request.into()) else {
        panic!("no response");
    };
    assert_eq!(response.error_code, ErrorCode::None);
}
