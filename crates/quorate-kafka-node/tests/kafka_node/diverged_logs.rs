//! After a majority was formatted again, offsets and epochs are used a second time. A node of the
//! first history notices that and stops. Nodes of one history never stop each other.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_node::io::NodeFailure;
use quorate_node::snapshots::SnapshotConfig;
use quorate_storage::vfs::{MemVfs, Vfs};
use quorate_storage::{LogConfig, MetaProperties, MetadataLog, Retention};
use quorate_types::{Epoch, ErrorCode, NodeId, Offset, VoterSet};

use crate::fixtures::*;

const CONTROLLERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// What happens in a quorum before the diverged logs meet.
#[derive(Debug, Clone, Copy)]
struct History {
    /// How often its leader is restarted before the first topic.
    elections: usize,
    topics: usize,
    /// Whether the first segments are deleted.
    is_compacted: bool,
}

const SHORT: History = History { elections: 0, topics: 1, is_compacted: false };
const LONG: History = History { topics: 30, ..SHORT };
const MANY_EPOCHS: History = History { elections: 3, ..SHORT };
const COMPACTED: History = History { is_compacted: true, ..LONG };
const COMPACTED_FAR_AHEAD: History = History { topics: 120, ..COMPACTED };
const COMPACTED_MANY_EPOCHS: History = History { elections: 3, ..COMPACTED };

/// Starts these nodes and lets the history happen. `name` is the prefix of its topics.
fn run_history(cluster: &mut TestCluster, nodes: &[NodeId], history: History, name: &str) {
    for id in nodes {
        if history.is_compacted {
            cluster.config(*id).log_config.segment_bytes = 1024;
            let mut snapshots = SnapshotConfig::default();
            snapshots.max_bytes_between_snapshots = 1024;
            snapshots.clean_every = Duration::from_secs(1);
            snapshots.retention = Retention::new(Some(1), None);
            cluster.config(*id).snapshot_config = snapshots;
        } else {
            cluster.config(*id).snapshot_config = SnapshotConfig::default();
        }
        cluster.start(*id);
    }

    for _ in 0..history.elections {
        let active = cluster.wait_until_ready();
        cluster.kill(active);
        cluster.start(active);
    }
    for number in 0..history.topics {
        create_topic(cluster, &format!("{name}-{number}"));
    }
    cluster.run_for(Duration::from_secs(3));

    let active = cluster.wait_until_ready();
    let log_start = cluster.raft(active).unwrap().log_start();
    assert_eq!(log_start > Offset::ZERO, history.is_compacted);
}

fn create_topic(cluster: &mut TestCluster, name: &str) {
    let active = cluster.wait_until_ready();
    let response = cluster.call(active, &create_topics_request(&[name]));
    assert_eq!(first_topic_error(&response.unwrap()), ErrorCode::None);
}

/// Three controllers and two brokers that are formatted and not running, and their voter set.
fn stopped_cluster() -> (TestCluster, VoterSet) {
    let mut cluster = TestCluster::new(3, 2);
    let voters = cluster.raft(NodeId(1)).unwrap().voters().clone();
    kill_all(&mut cluster);
    (cluster, voters)
}

fn kill_all(cluster: &mut TestCluster) {
    let ids = cluster.ids();
    for id in ids {
        cluster.kill(id);
    }
}

/// Formats the directory of a node as it was formatted the first time.
fn format_again(cluster: &mut TestCluster, id: NodeId, voters: &VoterSet) {
    let properties = MetaProperties::read(cluster.disk(id), Path::new(METADATA_LOG_DIR)).unwrap();
    let initial_voters = CONTROLLERS.contains(&id).then(|| voters.clone());
    let disk = MemVfs::new();
    format_disk(&disk, id, properties.directory.unwrap(), initial_voters);
    cluster.replace_disk(id, disk);
}

/// The files of a node that stops without changing its log. Closing a log updates the list of its
/// epochs, in which deleted segments may have left older entries.
fn files_after_a_stop(disk: &MemVfs) -> Vec<(PathBuf, Vec<u8>)> {
    let closed = disk.copy();
    let dir = Path::new(METADATA_LOG_DIR);
    let (log, _) = MetadataLog::open(Arc::new(closed.clone()), dir, LogConfig::default()).unwrap();
    log.close().unwrap();

    let mut files = disk.files();
    for (path, content) in &mut files {
        if path.ends_with("leader-epoch-checkpoint") {
            *content = closed.read_all(path, u64::MAX).unwrap();
        }
    }
    files
}

fn leader_and_epoch(cluster: &mut TestCluster) -> (NodeId, Epoch) {
    let leader = cluster.wait_until_ready();
    (leader, cluster.raft(leader).unwrap().epoch())
}

fn assert_stops_for_diverged_log(cluster: &mut TestCluster, id: NodeId, case: &str) {
    cluster.run_until(Duration::from_secs(10), |cluster| !cluster.is_running(id));
    let failure = cluster.failure(id).unwrap_or_else(|| panic!("{case}: node {id} is running"));
    assert!(matches!(failure, NodeFailure::DivergedLog { .. }), "{case}: node {id}: {failure}");

    // Operators look this text up in the documentation.
    assert!(failure.to_string().contains("has diverged from the log of this node"), "{failure}");
}

/// A controller and a broker of the first history start after the others have begun a second one.
fn check_old_nodes_stop(first: History, second: History, survivor_led: bool) {
    let case = format!("{first:?}, then {second:?}, survivor led: {survivor_led}");
    let (mut cluster, voters) = stopped_cluster();
    let all = [CONTROLLERS.as_slice(), &[broker(1)]].concat();
    run_history(&mut cluster, &all, first, "first");
    let leader = cluster.wait_until_ready();
    kill_all(&mut cluster);

    let survivor = CONTROLLERS.into_iter().find(|id| (*id == leader) == survivor_led).unwrap();
    let mut formatted: Vec<NodeId> = CONTROLLERS.into_iter().filter(|id| *id != survivor).collect();
    formatted.push(broker(2));
    for id in &formatted {
        format_again(&mut cluster, *id, &voters);
    }
    run_history(&mut cluster, &formatted, second, "second");
    let before = leader_and_epoch(&mut cluster);

    for id in [survivor, broker(1)] {
        let mut files = files_after_a_stop(cluster.disk(id));
        if id != survivor {
            // A broker writes its epoch again, in the newer format that it has learnt of since.
            files.retain(|(path, _)| !path.ends_with("quorum-state"));
        }
        cluster.start(id);
        assert_stops_for_diverged_log(&mut cluster, id, &case);
        assert!(cluster.image(id).is_none(), "{case}: {id} has published metadata");

        let files_now = cluster.disk(id).files();
        let changed = files.iter().find(|file| !files_now.contains(file));
        assert_eq!(changed.map(|(path, _)| path), None, "{case}");

        // Otherwise the next wait would report this expected failure.
        cluster.kill(id);
    }

    // The old nodes have not disturbed the second history.
    assert_eq!(leader_and_epoch(&mut cluster), before, "{case}");
}

fn check_all_pairs(firsts: &[History], seconds: &[History]) {
    for first in firsts {
        for second in seconds {
            check_old_nodes_stop(*first, *second, true);
            check_old_nodes_stop(*first, *second, false);
        }
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_old_nodes_stop_whichever_log_is_longer_or_has_the_later_epoch() {
    check_all_pairs(&[SHORT, LONG, MANY_EPOCHS], &[SHORT, LONG, MANY_EPOCHS]);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_old_nodes_stop_after_they_have_deleted_their_first_segments() {
    check_all_pairs(&[COMPACTED, COMPACTED_MANY_EPOCHS], &[SHORT, COMPACTED]);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_old_nodes_stop_instead_of_loading_a_snapshot_of_a_diverged_log() {
    check_all_pairs(&[SHORT, MANY_EPOCHS, COMPACTED], &[COMPACTED_FAR_AHEAD]);
}

#[test]
fn restarting_an_old_controller_again_and_again_does_not_depose_the_leader() {
    let (mut cluster, voters) = stopped_cluster();
    run_history(
        &mut cluster,
        &[CONTROLLERS.as_slice(), &[broker(1)]].concat(),
        MANY_EPOCHS,
        "first",
    );
    kill_all(&mut cluster);
    let formatted = [controller(2), controller(3), broker(2)];
    for id in formatted {
        format_again(&mut cluster, id, &voters);
    }
    run_history(&mut cluster, &formatted, SHORT, "second");
    let before = leader_and_epoch(&mut cluster);

    for _ in 0..12 {
        cluster.start(controller(1));
        cluster.run_for(Duration::from_millis(400));
        assert!(cluster.failure(controller(1)).is_some());
    }
    assert_eq!(leader_and_epoch(&mut cluster), before);
}

#[test]
fn a_controller_with_a_later_epoch_stops_when_the_others_run_on_old_copies() {
    let (mut cluster, _) = stopped_cluster();
    let all = [CONTROLLERS.as_slice(), &[broker(1)]].concat();
    run_history(&mut cluster, &all, SHORT, "common");
    kill_all(&mut cluster);
    let restored = [controller(2), controller(3), broker(1)];
    let copies = restored.map(|id| cluster.disk(id).copy());

    run_history(&mut cluster, &all, MANY_EPOCHS, "first");
    kill_all(&mut cluster);
    for (id, copy) in restored.into_iter().zip(copies) {
        cluster.replace_disk(id, copy);
    }
    run_history(&mut cluster, &restored, SHORT, "second");
    let before = leader_and_epoch(&mut cluster);

    cluster.start(controller(1));
    assert_stops_for_diverged_log(&mut cluster, controller(1), "old copies");
    assert_eq!(leader_and_epoch(&mut cluster), before);
}

#[test]
fn a_controller_that_is_formatted_as_the_only_voter_stops_when_the_real_leader_reaches_it() {
    let (mut cluster, voters) = stopped_cluster();
    let all = [CONTROLLERS.as_slice(), &[broker(1)]].concat();
    run_history(&mut cluster, &all, MANY_EPOCHS, "first");
    let leader = cluster.wait_until_ready();
    let id = CONTROLLERS.into_iter().find(|id| *id != leader).unwrap();

    cluster.kill(id);
    let alone = VoterSet::default().with_voter(id, voters.get(id).unwrap().clone());
    format_again(&mut cluster, id, &alone);

    // No peer can tell it that the cluster exists, so it elects itself.
    cluster.cut_off(id);
    cluster.start(id);
    assert!(cluster.run_until(Duration::from_secs(10), |cluster| cluster.is_leader(id)));
    cluster.heal_network();

    assert_stops_for_diverged_log(&mut cluster, id, "only voter");
}

#[test]
fn a_running_broker_stops_when_all_controllers_are_formatted_again() {
    let (mut cluster, voters) = stopped_cluster();
    let all = [CONTROLLERS.as_slice(), &[broker(1)]].concat();
    run_history(&mut cluster, &all, SHORT, "first");

    for id in CONTROLLERS {
        cluster.kill(id);
        format_again(&mut cluster, id, &voters);
    }
    for id in CONTROLLERS {
        cluster.start(id);
    }

    assert_stops_for_diverged_log(&mut cluster, broker(1), "running broker");
    assert!(cluster.has_topic(broker(1), "first-0"));
}

#[test]
fn a_first_leader_that_reached_nobody_is_truncated_to_the_beginning() {
    let (mut cluster, _) = stopped_cluster();
    for id in CONTROLLERS {
        cluster.start(id);
    }
    let has_leader = |cluster: &TestCluster| CONTROLLERS.iter().any(|id| cluster.is_leader(*id));
    cluster.drop_requests(Some(quorate_protocol::messages::ApiKey::Fetch));
    assert!(cluster.run_until(Duration::from_secs(30), has_leader));
    cluster.run_for(Duration::from_millis(100));
    let first_leader = CONTROLLERS.into_iter().find(|id| cluster.is_leader(*id)).unwrap();
    assert!(cluster.raft(first_leader).unwrap().durable_end() > Offset::ZERO);
    cluster.kill(first_leader);

    cluster.drop_requests(None);
    cluster.start(broker(1));
    create_topic(&mut cluster, "orders");
    cluster.start(first_leader);

    let has_caught_up = |cluster: &TestCluster| cluster.has_topic(first_leader, "orders");
    assert!(cluster.run_until(Duration::from_secs(10), has_caught_up));
}
