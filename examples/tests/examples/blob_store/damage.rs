//! Data nodes whose files are damaged, or belong to another program.

use std::os::unix::fs::FileExt;
use std::path::Path;

use super::*;

#[derive(Debug, Clone, Copy)]
enum Damage {
    FlippedByte,
    DeletedFile,
}

/// What the node does while its file is damaged.
#[derive(Debug, Clone, Copy, PartialEq)]
enum NodeState {
    Leading,
    Stopped,
    Killed,
}

#[derive(Debug, Clone, Copy)]
enum Segment {
    First,
    Last,
}

impl Damage {
    fn apply(self, path: &Path) {
        match self {
            Damage::DeletedFile => fs::remove_file(path).unwrap(),
            Damage::FlippedByte => {
                let file = File::options().read(true).write(true).open(path).unwrap();
                let position = file.metadata().unwrap().len() / 2;
                let mut byte = [0];
                file.read_exact_at(&mut byte, position).unwrap();
                file.write_all_at(&[!byte[0]], position).unwrap();
            }
        }
    }
}

/// Damages the replica of the current leader once for each case, while a client writes.
async fn check_repairs(cases: &[(NodeState, Damage, Segment)]) {
    let (mut processes, mut clients) = start_nodes(Processes::new(), &[11, 12, 13]).await;
    processes.run("topics create t -p 1 --config min.insync.replicas=2 --bootstrap-controller @");
    for size in [MAX_BLOB_BYTES, MAX_BLOB_BYTES, 1000] {
        clients.put(vec![7; size]).await;
    }
    clients.start_writer("t", 0);
    clients.wait_for_full_isrs().await;

    for &(state, damage, segment) in cases {
        let began = Instant::now();
        let (id, partition) = clients.partitions().pop_first().unwrap();
        let node = partition.leader.unwrap().0;
        match state {
            NodeState::Leading => {}
            NodeState::Stopped => processes.stop(node),
            NodeState::Killed => drop(processes.running.remove(&node)),
        }

        let segments = processes.files(node, id, ".segment");
        assert!(segments.len() > 1);
        damage.apply(match segment {
            Segment::First => &segments[0],
            Segment::Last => &segments[segments.len() - 1],
        });
        if state != NodeState::Leading {
            wait_until("the node is fenced", || !clients.is_active(node)).await;
            processes.start(node);
        }

        // Some damage is found only by a read. That read waits or fails, and returns no wrong blob.
        let expected = clients.read_latest(id).await;
        let address = processes.address(node);
        loop {
            let read = clients.read(&address, id, Freshness::Any, Offset::ZERO).await;
            if let Ok(entries) = &read {
                assert!(entries.iter().zip(&expected).all(|(own, expected)| own == expected));
                if entries.len() >= expected.len() {
                    break;
                }
            }
            let count = read.map(|entries| entries.len());
            assert!(began.elapsed() < TIMEOUT, "{state:?}, {damage:?}, {segment:?}: {count:?}");
            sleep(Duration::from_millis(100)).await;
        }

        clients.wait_for_full_isrs().await;
        processes.assert_all_run();
        println!("{state:?}, {damage:?}, {segment:?}: whole in {:.1?}", began.elapsed());
    }

    clients.stop_writers().await;
    check_acknowledged_blobs(&processes, &clients).await;
}

fn all_cases(state: NodeState) -> Vec<(NodeState, Damage, Segment)> {
    let in_both = |damage| [Segment::First, Segment::Last].map(|segment| (state, damage, segment));
    [Damage::FlippedByte, Damage::DeletedFile].map(in_both).concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_flipped_byte_is_mended_without_a_restart() {
    check_repairs(&[(NodeState::Leading, Damage::FlippedByte, Segment::First)]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, so CI runs it"]
async fn slow_a_running_leader_is_repaired_after_each_kind_of_damage() {
    check_repairs(&all_cases(NodeState::Leading)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, so CI runs it"]
async fn slow_a_stopped_or_killed_node_is_repaired_after_each_kind_of_damage() {
    check_repairs(&[NodeState::Stopped, NodeState::Killed].map(all_cases).concat()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_the_earlier_example_is_refused_unchanged() {
    let (mut processes, clients) = start_nodes(Processes::new(), &[11]).await;
    let name = "q1Sh-9_ISia_zwGINzRvyQ-0.blobs";
    let file = processes.path(12).join(name);
    fs::create_dir(processes.path(12)).unwrap();
    fs::write(&file, "old blobs").unwrap();

    processes.start(12);
    wait_until("the node names the file", || processes.output(12).contains(name)).await;
    assert_eq!(processes.running.remove(&12).unwrap().0.wait().unwrap().code(), Some(1));
    assert_eq!(fs::read_dir(processes.path(12)).unwrap().count(), 1);
    assert_eq!(fs::read_to_string(file).unwrap(), "old blobs");

    // Metadata that has this later node would also have the refused one.
    processes.start(13);
    wait_until("the later node runs", || clients.is_active(13)).await;
    assert!(clients.routes.image().broker(NodeId(12)).is_none());
}
