//! Helpers of these tests: single controllers, raw frames and common requests.

use std::io::{self, Read};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use quorate::metadata::{
    AclOperation, AclPermission, ConfigKind, ConfigResource, PatternType, ResourceType,
};
use quorate::protocol::messages::create_acls::AclCreation;
use quorate::protocol::messages::{
    ApiRequest, ApiVersionsRequest, CreateAclsRequest, Request, RequestHeader,
};
use quorate::storage::vfs::MemVfs;
use quorate::{ControllerSpec, RunningController};
use quorate_runtime::{Limits, StartError};
pub use quorate_test_support::*;
use tempfile::TempDir;

/// Starts a controller, and waits until it has the metadata of a cluster.
pub async fn start_and_join(spec: ControllerSpec) -> Result<RunningController, StartError> {
    let controller = spec.start().await?;
    controller.watch().next().await.expect("the controller runs");
    Ok(controller)
}

/// The only controller of a cluster with shards, with its log in a temporary directory.
pub struct StandaloneController {
    pub node: RunningController,
    pub address: String,
    pub directory: TempDir,
}

impl StandaloneController {
    /// Returns when the controller has the metadata of its cluster.
    pub async fn start(configure: impl FnOnce(ControllerSpec) -> ControllerSpec) -> Self {
        let directory = TempDir::new().unwrap();
        let mut spec =
            ControllerSpec::standalone(directory.path().join("log"), "127.0.0.1:0").unwrap();
        spec.config.shards_enable = true;
        let node = start_and_join(configure(spec)).await.unwrap();
        StandaloneController { address: node.address().to_string(), node, directory }
    }

    pub fn has_topic(&self, name: &str) -> bool {
        self.node.metadata().unwrap().image.topics().by_name(name).is_some()
    }
}

/// Whether a condition becomes true before the timeout.
pub fn eventually(condition: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        if condition() {
            return true;
        }
        thread::sleep(Duration::from_millis(5));
    }
    false
}

/// The value of the test configuration in a node's published metadata.
pub fn published_config(node: &RunningController) -> Option<String> {
    let image = node.metadata()?.image;
    let resource = ConfigResource::new(ConfigKind::BROKER, "");
    let value = image.configs().get(&resource, "log.retention.ms");
    value.map(str::to_owned)
}

/// Starts the only controller of a cluster with its files in memory, and waits until it is active.
pub fn start_single_controller(limits: Limits) -> (TcpQuorum, RunningController) {
    let mut cluster = TcpQuorum::new(1);
    cluster.limits = limits;
    let node = cluster.start_in_memory(1, &MemVfs::new());
    cluster.wait_for_active_controller();
    (cluster, node)
}

/// A plain connection to the first controller.
pub fn connect_socket(cluster: &TcpQuorum) -> TcpStream {
    let stream = TcpStream::connect(cluster.members[&1].address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(TIMEOUT)).unwrap();
    stream
}

/// The bytes of a request with their length.
pub fn encode_frame(version: i16, correlation_id: i32, request: &Request) -> Vec<u8> {
    let header = RequestHeader {
        api_key: request.key().code(),
        api_version: version,
        correlation_id,
        ..Default::default()
    };
    let frame = request.to_frame(&header).unwrap();
    [&(frame.len() as u32).to_be_bytes()[..], &frame].concat()
}

pub fn api_versions_frame(correlation_id: i32) -> Vec<u8> {
    let request = Request::from(ApiVersionsRequest {
        client_software_name: "test".into(),
        client_software_version: "1".into(),
        ..Default::default()
    });
    encode_frame(4, correlation_id, &request)
}

/// Reads a response, and returns its correlation id.
pub fn read_correlation_id(stream: &mut TcpStream) -> io::Result<i32> {
    let mut prefix = [0; 4];
    stream.read_exact(&mut prefix)?;
    let mut frame = vec![0; u32::from_be_bytes(prefix) as usize];
    stream.read_exact(&mut frame)?;
    Ok(i32::from_be_bytes(frame[..4].try_into().unwrap()))
}

/// A request that allows a principal an operation on one resource, from any host.
pub fn allow_request(
    principal: &str,
    operation: AclOperation,
    (resource_type, name): (ResourceType, &str),
) -> CreateAclsRequest {
    let creation = AclCreation {
        resource_type: resource_type.0,
        resource_name: name.into(),
        resource_pattern_type: PatternType::LITERAL.0,
        principal: principal.into(),
        host: "*".into(),
        operation: operation.0,
        permission_type: AclPermission::ALLOW.0,
        ..Default::default()
    };
    CreateAclsRequest { creations: vec![creation], ..Default::default() }
}
