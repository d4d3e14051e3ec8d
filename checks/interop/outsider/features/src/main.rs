//! Names what the documentation of `quorate` promises for each feature.
#![allow(unused)]

use quorate::controller::RaftController;

#[cfg(feature = "conformance")]
mod conformance {
    use quorate::broker::replicas::conformance::{ReplicaLogSuite, check_replica_storage};
    use quorate::engine::conformance as _;
    use quorate::placement::balancer::conformance as _;
    use quorate::placement::conformance::PlacerSuite;
    use quorate::raft::conformance::RaftStorageSuite;
    use quorate::storage::vfs::conformance as _;
}

#[cfg(any(feature = "test-util", feature = "conformance"))]
mod test_util {
    use quorate::controller::manager::ManagerHarness;
    use quorate::engine::SingleNode;
    use quorate::raft::InMemoryCluster;
}

#[cfg(feature = "http")]
fn http(spec: quorate::ControllerSpec, server: quorate::HttpServer) {
    spec.with_http_server(server);
}

#[cfg(any(feature = "properties", feature = "key-stores"))]
fn properties() {
    use quorate::settings;
    let _ = quorate::ControllerSpec::from_properties("server.properties");
    let _ = quorate::BrokerSpec::from_properties("server.properties");
}

#[cfg(any(feature = "tls", feature = "key-stores"))]
fn tls(spec: quorate::ControllerSpec) {
    use quorate::tls::ServerTls;
    let _ = quorate::ClientSecurity::from_pem;
    spec.with_tls_files("controller.pem", "ca.pem");
}

#[cfg(feature = "serde")]
fn serde() {
    fn is_serializable<T: serde::Serialize + serde::de::DeserializeOwned>() {}

    is_serializable::<quorate::types::TopicId>();
    is_serializable::<quorate::metadata::PartitionId>();
    is_serializable::<quorate::raft::rpc::Request>();
    is_serializable::<quorate::raft::RaftBatch<Vec<u8>>>();
    is_serializable::<quorate::broker::replicas::LogEntry>();
}

fn main() {}
