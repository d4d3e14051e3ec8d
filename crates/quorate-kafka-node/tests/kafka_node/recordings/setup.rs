//! The common setup of the recorded clusters.

use std::time::Duration;

use quorate_kafka_node::startup::{bootstrap_records, default_bootstrap_records};
use quorate_node::io::Address;
use quorate_node::snapshots::SnapshotConfig;
use quorate_storage::vfs::MemVfs;
use quorate_storage::{FormatSpec, Retention, format};
use quorate_types::{DirectoryId, Endpoint, NodeId, Uuid, VersionRange, Voter, VoterSet, WallTime};

use super::replay::Replay;
use crate::fixtures::METADATA_LOG_DIR;

/// The cluster id.
pub const CLUSTER: &str = "mTGiFOYvQA-l7MVmesF4UQ";

/// The initial address of a controller.
pub fn address(id: i32) -> Address {
    Address::new("localhost", 29090 + id as u16)
}

pub fn directory(text: &str) -> DirectoryId {
    DirectoryId(text.parse::<Uuid>().unwrap())
}

/// The voter set of these controllers (id and directory id). A static quorum has no directory ids.
pub fn voters(controllers: &[(i32, &str)], dynamic: bool) -> VoterSet {
    let voter = |(id, dir): &(i32, &str)| {
        let Address { host, port } = address(*id);
        let voter = Voter {
            directory: dynamic.then(|| directory(dir)),
            endpoints: vec![Endpoint { name: "CONTROLLER".to_owned(), host, port }],
            kraft_versions: VersionRange { min: 0, max: i16::from(dynamic) },
        };
        (NodeId(*id), voter)
    };
    controllers.iter().map(voter).collect()
}

/// The format of a controller, without features.
pub fn spec(id: i32, dir: &str) -> FormatSpec {
    FormatSpec::new(CLUSTER, NodeId(id), directory(dir), WallTime(1_700_000_000_000))
}

pub fn disk(spec: &FormatSpec) -> MemVfs {
    let disk = MemVfs::new();
    format(&disk, std::path::Path::new(METADATA_LOG_DIR), spec).unwrap();
    disk
}

/// Adds a controller without starting it.
pub fn add_controller(replay: &mut Replay, spec: &FormatSpec) {
    let id = spec.node;
    let disk = disk(spec);

    // With explicit records, the cluster has Kafka's defaults, as the recorded ones had.
    let mut controller_config = replay.controller_config();
    let records = bootstrap_records(&disk, std::path::Path::new(METADATA_LOG_DIR)).unwrap();
    controller_config.bootstrap_records = Some(records.unwrap_or_else(default_bootstrap_records));

    let snapshots = replay.has_frequent_snapshots;
    replay.cluster.add_machine(id, disk, true);
    replay.cluster.set_address(id, address(id.0));
    let config = replay.cluster.config(id);
    config.controller = controller_config;
    config.bootstrap_servers = (1..=3).map(address).collect();
    if snapshots {
        let mut snapshots = SnapshotConfig::default();
        snapshots.max_bytes_between_snapshots = 10_000;
        snapshots.retention = Retention::new(Some(1), None);
        snapshots.clean_every = Duration::from_secs(1);
        config.snapshot_config = snapshots;
        config.log_config.segment_bytes = 4096;
    }
}

/// Maps a recorded epoch of the quorum to the current one.
pub fn map_epoch(replay: &mut Replay, recorded: i32, leader: i32) {
    let epoch = replay.cluster.raft(NodeId(leader)).unwrap().epoch().0;
    replay.recorded_value_map.quorum_epochs.insert(recorded, epoch);
}
