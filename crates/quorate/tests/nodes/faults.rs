//! Disk faults of a running controller. If its disk is full or fails, the controller acknowledges
//! nothing more, reports the reason and stops, so that another one takes over. A disk that removes
//! files slowly delays no request.

use std::collections::BTreeMap;
use std::io;
use std::net::TcpStream;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::common::*;
use quorate::storage::Retention;
use quorate::storage::vfs::{DirEntry, LockGuard, MemVfs, OpenMode, Vfs, VfsFile};
use quorate::types::ErrorCode;
use quorate::{NodeError, NodeFailure, RunningController};
use quorate_node::events::NodeEvent;
use quorate_node::snapshots::SnapshotConfig;

/// Waits until a node has stopped because of its disk. Returns the reason, which the node has also
/// reported.
fn wait_for_disk_failure(cluster: &TcpQuorum, node: RunningController) -> String {
    assert!(eventually(|| node.has_stopped()));
    let (_, warning) = cluster.wait_for_event(|event| matches!(event, NodeEvent::Warning(_)));
    match cluster.shutdown(node) {
        Err(NodeError::Failed(NodeFailure::Disk(fault))) => {
            assert_eq!(warning, NodeEvent::Warning(fault.clone()));
            fault
        }
        other => panic!("the node has not failed: {other:?}"),
    }
}

#[test]
fn another_controller_takes_over_if_the_disk_of_the_active_one_fails() {
    for full in [true, false] {
        let mut cluster = TcpQuorum::new(3);
        let disks: BTreeMap<i32, MemVfs> = (1..=3).map(|id| (id, MemVfs::new())).collect();
        let mut nodes: BTreeMap<i32, RunningController> =
            disks.iter().map(|(id, disk)| (*id, cluster.start_in_memory(*id, disk))).collect();
        let active = cluster.set_config("1");
        let node = nodes.remove(&active.0).unwrap();
        let disk = &disks[&active.0];
        let client = cluster.client(active);
        if full {
            disk.set_space_left(Some(20));
        } else {
            disk.fail_syncs(0, u64::MAX);
        }
        // There may be no response, but the change must not be acknowledged.
        if let Ok(error) = set_config(&client, "2") {
            assert_ne!(error, ErrorCode::None);
        }
        let fault = wait_for_disk_failure(&cluster, node);
        assert!(fault.contains("/data/__cluster_metadata-0/"), "{fault}");
        assert!(fault.contains(if full { "space" } else { "sync" }), "{fault}");
        assert!(eventually(|| TcpStream::connect(cluster.members[&active.0].address).is_err()));

        assert_ne!(cluster.set_config("3"), active);
    }
}

#[test]
fn a_single_controller_restarts_once_the_disk_has_space() {
    let mut cluster = TcpQuorum::new(1);
    let disk = MemVfs::new();
    let node = cluster.start_in_memory(1, &disk);
    let id = cluster.wait_for_active_controller();
    let client = cluster.client(id);
    assert_eq!(set_config(&client, "1").unwrap(), ErrorCode::None);
    disk.set_space_left(Some(20));
    assert!(set_config(&client, "2").is_err());
    let fault = wait_for_disk_failure(&cluster, node);
    assert!(fault.contains("space"), "{fault}");

    disk.set_space_left(None);
    let node = cluster.start_in_memory(1, &disk);
    let id = cluster.wait_for_active_controller();
    assert!(eventually(|| published_config(&node).as_deref() == Some("1")));
    assert_eq!(set_config(&cluster.client(id), "3").unwrap(), ErrorCode::None);
}

/// A disk that removes snapshots only while `gate` is not locked.
#[derive(Debug, Clone, Default)]
struct SlowRemovalVfs {
    disk: MemVfs,
    gate: Arc<Mutex<()>>,
    /// How many removals of snapshots were requested.
    removal_count: Arc<AtomicUsize>,
}

impl Vfs for SlowRemovalVfs {
    fn remove(&self, path: &Path) -> io::Result<()> {
        if path.extension().is_some_and(|kind| kind == "checkpoint") {
            self.removal_count.fetch_add(1, Ordering::Relaxed);
            drop(self.gate.lock().unwrap());
        }
        self.disk.remove(path)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn VfsFile>> {
        self.disk.open(path, mode)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.disk.list(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.disk.create_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn set_read_only(&self, path: &Path) -> io::Result<()> {
        self.disk.set_read_only(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn LockGuard>> {
        self.disk.lock(path)
    }

    fn exists(&self, path: &Path) -> bool {
        self.disk.exists(path)
    }
}

#[test]
fn changes_are_acknowledged_while_old_snapshots_are_removed() {
    let disk = SlowRemovalVfs::default();
    let gate = disk.gate.lock().unwrap();
    let mut cluster = TcpQuorum::new(1);
    let mut snapshots = SnapshotConfig::default();
    snapshots.max_bytes_between_snapshots = 1;
    snapshots.retention = Retention::new(Some(0), None);
    snapshots.clean_every = Duration::from_millis(20);
    let _node = cluster.start_on_disk(1, Arc::new(disk.clone()), |mut spec| {
        spec.snapshots = snapshots;
        spec
    });
    let client = cluster.client(cluster.wait_for_active_controller());
    let removals = || disk.removal_count.load(Ordering::Relaxed);
    // Each change causes a snapshot, until the first one is removed.
    while removals() == 0 {
        assert_eq!(set_config(&client, "1").unwrap(), ErrorCode::None);
    }
    for value in 2..20 {
        let error = set_config(&client, &value.to_string()).unwrap();
        assert_eq!(error, ErrorCode::None);
    }
    drop(gate);
    assert!(eventually(|| removals() > 1), "further snapshots are removed");
}
