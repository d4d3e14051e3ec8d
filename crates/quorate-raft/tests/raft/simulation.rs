//! Random faults: every epoch has at most one leader, no committed record is lost or changed, and
//! high watermarks never decrease. After the faults end, a leader is elected and all nodes catch
//! up. Forged requests are sent the whole time; without other faults, forged vote requests have no
//! effect.
//!
//! Each seed also draws the choices of the driver (`driver_choices.rs`). In one of four seeds the
//! driver also makes false reports about its disk.
//!
//! A failure prints its seed.
//! `QUORATE_SEED=n cargo test-crate quorate-raft replay -- --ignored --nocapture` repeats it and
//! prints all events. To run n seeds, use
//! `QUORATE_SEEDS=n cargo test --workspace --test raft slow_no_committed -- --ignored`.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

use quorate_raft::{Role, rpc};
use quorate_types::{Epoch, KRaftVersion, NodeId, OffsetAndEpoch, Rng};

use crate::cluster::{NetworkConditions, SimulatedQuorum};
use crate::disk::DiskHealth;
use crate::driver_choices::DriverChoices;
use crate::node::{Input, endpoint, replica_key};

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

fn random_network(rng: &mut Rng) -> NetworkConditions {
    let slow = 2 + rng.below(30) * rng.below(4);
    NetworkConditions {
        latency: (ms(1), ms(slow)),
        disk_latency: (ms(1), ms(2 + rng.below(20) * [1, 1, 10][rng.index(3)])),
        lost_one_in: [0, 100, 10][rng.index(3)],
        duplicated_one_in: [0, 50, 5][rng.index(3)],
        reports_crashes: rng.one_in(2),
        max_batches: 1 + rng.index(5),
    }
}

/// A cluster of a random size and kind, with or without an observer.
fn random_cluster(seed: u64, rng: &mut Rng) -> SimulatedQuorum {
    let voters = [1, 2, 3, 3, 3, 4, 5][rng.index(7)];
    let network = random_network(rng);
    let mut cluster = if rng.one_in(3) {
        SimulatedQuorum::dynamic(seed, voters, network)
    } else {
        SimulatedQuorum::new(seed, voters, network)
    };
    if rng.one_in(2) {
        cluster.add(voters + 1, rng.one_in(2));
    }

    cluster.driver = DriverChoices::random(rng);

    // Every other cluster treats its few observers as if they were many.
    if seed % 2 == 1 {
        cluster.nodes.values_mut().for_each(|node| node.config.max_unpaced_replicas = 0);
    }

    // Nodes with different windows share a quorum.
    for (id, node) in &mut cluster.nodes {
        node.config.fetch_window = [1, 2, 8, 8, 8][(seed as usize + id.0 as usize) % 5];
    }
    cluster
}

/// Injects a random fault or request.
fn inject_fault(cluster: &mut SimulatedQuorum, rng: &mut Rng) {
    let ids: Vec<NodeId> = cluster.nodes.keys().copied().collect();
    let id = ids[rng.index(ids.len())];
    let other = ids[rng.index(ids.len())];
    let runs = cluster.nodes[&id].raft.is_some();

    if runs && cluster.driver.makes_false_reports && rng.one_in(4) {
        cluster.report_falsely(id);
        cluster.run(ms(rng.below(100)));
        cluster.crash(id, true);
        return cluster.start(id);
    }

    match rng.below(25) {
        0 | 1 if runs => cluster.crash(id, rng.one_in(2)),
        0..=3 if !runs => cluster.start(id),
        2 if id != other => {
            cluster.partitioned_pairs.insert((id, other));
        }
        3 => cluster.isolate(id),
        4 | 5 => cluster.partitioned_pairs.clear(),
        6 => cluster.set_disk_health(id, DiskHealth::Hanging),
        7 | 8 => {
            for id in ids {
                cluster.set_disk_health(id, DiskHealth::Good);
            }
        }
        9 if rng.one_in(3) => cluster.set_disk_health(id, DiskHealth::Failing),
        10 if rng.one_in(2) => {
            if let Some(leader) = cluster.leader() {
                let target = rng.one_in(2).then_some(other);
                cluster.send_request(leader, rpc::Request::TransferLeader(target));
            }
        }
        10 if runs => {
            let epoch = cluster.raft(id).epoch();
            cluster.handle_input(id, Input::Resign { epoch });
        }
        11 if runs => cluster.compact(id),
        12 if cluster.nodes[&id].fatal.is_some() => cluster.crash(id, false),
        13 | 14 if runs => change_voters(cluster, id, other),
        15 => crash_before_vote_is_durable(cluster, rng),
        16 if runs => {
            let within = ms(1000);
            cluster.handle_input(id, Input::Shutdown { within });
            cluster.run(ms(rng.below(600)));
            cluster.crash(id, true);
        }
        17 | 18 => {
            for _ in 0..rng.below(30) {
                send_forged_request(cluster, rng, false);
                cluster.run(ms(rng.below(4)));
            }
        }
        19 | 20 => compact_all_logs(cluster, rng),
        21 | 22 => depose_leader(cluster, rng),
        _ => {
            for id in ids {
                if cluster.nodes[&id].has_role(Role::Leader) {
                    let count = 1 + rng.below(4) as i64;
                    // A leader that was replaced may reject it. The invariants check the committed
                    // records.
                    cluster.append(id, count).ok();
                    cluster.read(id);
                }
            }
        }
    }
}

/// Each running node writes some snapshots, and deletes some of what they cover.
fn compact_all_logs(cluster: &mut SimulatedQuorum, rng: &mut Rng) {
    let running = cluster.nodes.values().filter(|node| node.raft.is_some());
    for id in Vec::from_iter(running.map(|node| node.id())) {
        for _ in 0..rng.below(4) {
            cluster.write_random_snapshot(id);
        }
        cluster.delete_random_prefix(id);
    }
}

/// The leader is cut off with uncommitted records. It returns after its successor has committed
/// others, and restarts a few times while it catches up.
fn depose_leader(cluster: &mut SimulatedQuorum, rng: &mut Rng) {
    let Some(old) = cluster.leader() else {
        return;
    };
    cluster.isolate(old);
    cluster.append(old, 1 + rng.below(2) as i64).ok();
    cluster.run(ms(4000));

    if let Some(successor) = cluster.leader() {
        cluster.append(successor, 1).ok();
        cluster.run(ms(200));
    }
    if rng.one_in(2) {
        compact_all_logs(cluster, rng);
    }

    cluster.partitioned_pairs.clear();
    for _ in 0..rng.below(4) {
        cluster.crash(old, true);
        cluster.start(old);
        cluster.run(ms(rng.below(300)));
    }
}

/// Sends a node a request in the name of another one or of an unknown one.
fn send_forged_request(cluster: &mut SimulatedQuorum, rng: &mut Rng, only_votes: bool) {
    let ids: Vec<NodeId> = cluster.nodes.keys().copied().collect();
    let to = ids[rng.index(ids.len())];
    let name = replica_key(1 + rng.index(ids.len() + 1) as i32);
    let epoch = cluster.highest_epoch.0 + rng.below(3) as i32;
    let epoch = Epoch([epoch, epoch, epoch, 1 << 20, i32::MAX][rng.index(5)]);
    if epoch < Epoch(i32::MAX) {
        cluster.highest_epoch = cluster.highest_epoch.max(epoch);
    }
    let last = OffsetAndEpoch::new(1 << 40, epoch.0 - 1);
    let endpoints = vec![endpoint(name.id.0), endpoint(66)];
    let request = match rng.below(4) {
        kind if only_votes || kind < 2 => rpc::Request::Vote(rpc::VoteRequest {
            voter: Some(replica_key(to.0)),
            candidate: name,
            epoch,
            last,
            pre_vote: rng.one_in(3),
        }),
        2 => rpc::Request::BeginQuorumEpoch(rpc::BeginQuorumEpochRequest {
            voter: None,
            leader: name.id,
            epoch,
            endpoints,
        }),
        _ => rpc::Request::EndQuorumEpoch(rpc::EndQuorumEpochRequest {
            leader: name.id,
            epoch,
            successors: ids.iter().map(|id| replica_key(id.0)).collect(),
            endpoints,
        }),
    };
    cluster.send_request(to, request);
}

/// Without other faults, forged vote requests change neither the leader nor the epoch.
fn check_forged_votes_have_no_effect(cluster: &mut SimulatedQuorum, rng: &mut Rng, leader: NodeId) {
    let epoch = cluster.raft(leader).epoch();
    for _ in 0..300 {
        send_forged_request(cluster, rng, true);
        cluster.run(ms(rng.below(20)));
        assert_eq!(cluster.leader(), Some(leader), "the leader has changed");
        for node in cluster.nodes.values() {
            assert_eq!(node.raft().epoch(), epoch, "the epoch of {}", node.id());
        }
    }
}

/// Restarts a node while its election state is being written.
fn crash_before_vote_is_durable(cluster: &mut SimulatedQuorum, rng: &mut Rng) {
    let voting = |cluster: &SimulatedQuorum| {
        let mut nodes = cluster.nodes.values();
        nodes.find(|node| node.raft.is_some() && node.disk.has_pending_vote()).map(|node| node.id())
    };
    cluster.run_until(ms(3000), |cluster| voting(cluster).is_some());
    cluster.run(Duration::from_micros(rng.below(4000)));
    if let Some(id) = voting(cluster) {
        cluster.crash(id, false);
        cluster.start(id);
    }
}

/// Requests to add a node to the voter set or to remove it. In a static quorum, requests to
/// move the voter set into the log.
fn change_voters(cluster: &mut SimulatedQuorum, asked: NodeId, changed: NodeId) {
    if cluster.raft(asked).kraft_version() == KRaftVersion::STATIC {
        // Rejected unless this node leads and all voters have reported.
        cluster.upgrade_kraft_version(asked).ok();
        return;
    }
    if !cluster.nodes[&changed].config.is_controller {
        return;
    }
    let voter = replica_key(changed.0);
    let request = if cluster.raft(asked).voters().contains(voter) {
        rpc::Request::RemoveVoter(rpc::RemoveVoterRequest { voter, replacement: None })
    } else {
        rpc::Request::AddVoter(rpc::AddVoterRequest {
            voter,
            endpoints: vec![endpoint(changed.0)],
            ack_when_committed: true,
        })
    };
    cluster.send_request(asked, request);
}

/// Ends all faults and starts all nodes.
fn end_faults(cluster: &mut SimulatedQuorum) {
    cluster.partitioned_pairs.clear();
    cluster.network.lost_one_in = 0;
    cluster.network.latency = (ms(1), ms(3));
    let ids: Vec<NodeId> = cluster.nodes.keys().copied().collect();
    for id in ids {
        cluster.set_disk_health(id, DiskHealth::Good);
        if cluster.nodes[&id].fatal.is_some() && cluster.nodes[&id].raft.is_some() {
            cluster.crash(id, true);
        }
        if cluster.nodes[&id].raft.is_none() {
            cluster.start(id);
        }
    }
}

fn run_seed(seed: u64, trace: bool) {
    let mut rng = Rng::new(seed);
    let mut cluster = random_cluster(seed, &mut rng);
    if trace {
        cluster.trace = Some(Vec::new());
    }
    let result = catch_unwind(AssertUnwindSafe(|| run_random_faults(&mut cluster, &mut rng)));
    if let Some(lines) = cluster.trace.take() {
        for line in lines {
            println!("{line}");
        }
    }
    if let Err(panic) = result {
        eprintln!("seed {seed} failed; replay with QUORATE_SEED={seed}");
        resume_unwind(panic);
    }
}

fn run_random_faults(cluster: &mut SimulatedQuorum, rng: &mut Rng) {
    cluster.start_all();
    for _ in 0..40 {
        let pause = ms(rng.below(100) * (1 + rng.below(8)));
        cluster.run(pause);
        inject_fault(cluster, rng);
    }
    end_faults(cluster);
    let leader = cluster.wait_for_leader();
    // The remaining faults may still cause a last election.
    cluster.run(Duration::from_secs(5));
    let leader = cluster.leader().unwrap_or(leader);
    check_forged_votes_have_no_effect(cluster, rng, leader);
    cluster.append(leader, 2).expect("the leader accepts records");
    cluster.run(Duration::from_secs(5));
    let committed = cluster.committed.clone();
    for node in cluster.nodes.values() {
        let id = node.id();
        assert_eq!(node.fatal, None, "{id} failed");
        assert_eq!(node.disk.durable.all_batches(), committed, "the log of {id} differs");
        let end = committed.last().map(|batch| batch.end);
        assert_eq!(node.high_watermark, end, "{id} does not know what is committed");
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_no_committed_record_is_lost_and_a_leader_is_elected_after_any_faults() {
    let seeds = std::env::var("QUORATE_SEEDS").ok().and_then(|seeds| seeds.parse().ok());
    for seed in 0..seeds.unwrap_or(300) {
        run_seed(seed, false);
    }
}

#[test]
#[ignore = "repeats one seed and prints its events"]
fn replay() {
    let seed = std::env::var("QUORATE_SEED").expect("QUORATE_SEED is set");
    run_seed(seed.parse().expect("a number"), true);
}
