//! A new cluster refuses controllers that are open to the network, and an older one does not.

use std::path::Path;

use quorate::client::{Client, ConnectionConfig};
use quorate::metadata::ConfigKind;
use quorate::metadata::authorizer::{AuthorizerConfig, Principal};
use quorate::metadata::directory::{OsVfs, StoredMetadata};
use quorate::protocol::messages::{DescribeQuorumRequest, DescribeQuorumResponse};
use quorate::protocol::records::{ConfigRecord, VersionedRecord};
use quorate::settings::voter_at;
use quorate::storage::{FormatSpec, format};
use quorate::types::{DirectoryId, ErrorCode, NodeId, Uuid, WallTime};
use quorate::{ControllerSpec, RunningController};
use quorate_test_support::{PortRange, TIMEOUT, bind_wildcard_on_loopback};
use tokio::time::timeout;

use crate::common::start_and_join;

const CLUSTER_ID: &str = "q7Rk2mVxTQOa5nJc8LwZ1g";

struct Site {
    ports: PortRange,
    data: tempfile::TempDir,
}

impl Site {
    fn new() -> Site {
        Site { ports: PortRange::reserve(3), data: tempfile::tempdir().unwrap() }
    }

    fn standalone(&self) -> ControllerSpec {
        ControllerSpec::standalone(self.data.path().join("1"), &self.ports.address(0)).unwrap()
    }

    fn addresses(&self) -> String {
        [0, 1, 2].map(|index| self.ports.address(index)).join(",")
    }

    fn member(&self, id: i32) -> ControllerSpec {
        let directory = self.data.path().join(id.to_string());
        ControllerSpec::new(NodeId(id), directory, &self.addresses()).unwrap()
    }

    fn open(&self, spec: ControllerSpec) -> ControllerSpec {
        let port = self.ports.port(spec.id().0 as u16 - 1);
        spec.with_socket(bind_wildcard_on_loopback(port))
    }

    /// Formats the three controllers for a cluster without the marker of safe defaults.
    fn create_as_older_cluster(&self) {
        let directory = |id: i32| DirectoryId(Uuid::from_bytes([id as u8; 16]));
        let voter = |id: i32| {
            let address = self.ports.address(id as u16 - 1).parse().unwrap();
            (NodeId(id), voter_at(address, "CONTROLLER", Some(directory(id))))
        };

        // A cluster gets no marker if its first records contain a configuration.
        let config = ConfigRecord {
            resource_type: ConfigKind::BROKER.0,
            name: "min.insync.replicas".to_owned(),
            value: Some("1".to_owned()),
            ..Default::default()
        };
        for id in 1..=3 {
            let mut spec = FormatSpec::new(CLUSTER_ID, NodeId(id), directory(id), WallTime(0));
            spec.features =
                vec![("metadata.version".to_owned(), 25), ("kraft.version".to_owned(), 1)];
            spec.records = vec![VersionedRecord::new(0, config.clone())];
            spec.initial_voters = Some((1..=3).map(voter).collect());
            format(&OsVfs, &self.data.path().join(id.to_string()), &spec).unwrap();
        }
    }

    /// Only the leader lists the voters, and any of the three controllers may win an election.
    async fn voter_directories(&self) -> Vec<Uuid> {
        let client =
            Client::connect_lazily(&self.addresses(), ConnectionConfig::default()).unwrap();
        let is_not_leader = |response: &DescribeQuorumResponse| {
            response.topics[0].partitions[0].error_code == ErrorCode::NotLeaderOrFollower
        };
        let request = DescribeQuorumRequest::for_metadata_log();
        let response = client.send_with_retries(&request, is_not_leader).await.unwrap();

        let quorum = &response.topics[0].partitions[0];
        assert_eq!(quorum.error_code, ErrorCode::None);
        quorum.current_voters.iter().map(|voter| voter.replica_directory_id).collect()
    }
}

async fn assert_stops(controller: RunningController) {
    timeout(TIMEOUT, controller.stopped()).await.unwrap();
    assert_names_both_ways(&controller.shutdown().await.unwrap_err().to_string());
}

fn assert_names_both_ways(error: &str) {
    assert!(
        error.contains("authorizer.class.name") && error.contains("quorate.open.access"),
        "{error}"
    );
}

fn has_metadata(directory: &Path) -> bool {
    StoredMetadata::read(&OsVfs, directory).unwrap().image.features().has_metadata_version()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_controller_creates_no_cluster_without_an_authorizer_or_the_consent() {
    let ways: [fn(ControllerSpec) -> ControllerSpec; 2] =
        [ControllerSpec::with_open_access, |mut spec| {
            spec.config.authorizer = Some(AuthorizerConfig::new([Principal::user("admin")]));
            spec
        }];
    for way in ways {
        let site = Site::new();
        assert_stops(site.open(site.standalone()).start().await.unwrap()).await;
        assert!(!has_metadata(&site.data.path().join("1")));

        let controller = start_and_join(way(site.open(site.standalone()))).await.unwrap();
        assert!(controller.metadata().unwrap().image.has_safe_defaults());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_began_on_loopback_is_refused_before_it_serves_anybody() {
    let site = Site::new();
    start_and_join(site.standalone()).await.unwrap().shutdown().await.unwrap();

    let refused = site.open(site.standalone()).start().await;
    assert_names_both_ways(&refused.err().unwrap().to_string());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_controller_on_a_new_disk_stops_before_it_changes_the_voters() {
    let site = Site::new();
    let [first, second, third] = [1, 2, 3].map(|id| start_and_join(site.member(id)));
    let (_first, _second, third) = tokio::try_join!(first, second, third).unwrap();
    let voters = site.voter_directories().await;

    third.shutdown().await.unwrap();
    std::fs::remove_dir_all(site.data.path().join("3")).unwrap();
    assert_stops(site.open(site.member(3)).start().await.unwrap()).await;
    assert_eq!(site.voter_directories().await, voters);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_cluster_replaces_a_disk_and_has_a_note() {
    let site = Site::new();
    site.create_as_older_cluster();
    let [first, second, third] =
        [1, 2, 3].map(|id| start_and_join(site.open(site.member(id).with_cluster_id(CLUSTER_ID))));
    let (first, _second, third) = tokio::try_join!(first, second, third).unwrap();
    let voters = site.voter_directories().await;

    third.shutdown().await.unwrap();
    std::fs::remove_dir_all(site.data.path().join("3")).unwrap();
    let _third =
        start_and_join(site.open(site.member(3).with_cluster_id(CLUSTER_ID))).await.unwrap();
    let replaced = async {
        loop {
            let now = site.voter_directories().await;
            if now.len() == 3 && now != voters {
                break;
            }
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    timeout(TIMEOUT, replaced).await.unwrap();

    let notes = first.health_check().cluster().await.notes;
    assert!(notes.iter().any(|note| note.contains("quorate.open.access=true")), "{notes:?}");
}
