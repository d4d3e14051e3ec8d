//! Random power failures, failing syncs, network faults, voter changes and replaced disks, while
//! clients write.
//!
//! - [The invariants of Raft](crate::invariants) hold after each step.
//! - No node stops, except for a failure of its disk, and each node starts again from its disk.
//! - The active controller has every value that was acknowledged before it became active.
//! - Each request has exactly one response, unless its node crashes.
//! - After the faults, all nodes are registered voters with equal images.
//!
//! Then the cluster loses its majority, is recovered from a current or a lagging source, and meets
//! further faults.
//!
//! - The new cluster has all that its newest source had, and no counter is below an earlier value.
//! - No old storage opens in the new cluster, and no broker of the old cluster registers.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use quorate_controller::manager::decode_response;
use quorate_protocol::messages::{AllocateProducerIdsRequest, BrokerHeartbeatRequest, Response};
use quorate_raft::rpc::{self, RemoveVoterRequest};
use quorate_raft::{RaftInput, RaftStorageError, RequestId, StoredRaft};
use quorate_types::{Epoch, ErrorCode, NodeId, ReplicaKey};

use crate::cluster::{Checked, Cluster, NODES, Node, Store, VALUES, put_request, raft_config};
use crate::invariants::Invariants;
use crate::{add_broker, call, create_topic, error_codes, heartbeat, registration, standby};

const SECOND: Duration = Duration::from_secs(1);
const FAULTS_PER_SEED: usize = 25;
const FAULTS_AFTER_RECOVERY: usize = 5;
const BROKER: i32 = 11;

#[test]
fn no_acknowledged_request_is_lost_under_random_faults() {
    run_seeds(0..6);
}

#[test]
#[ignore = "long"]
fn long_no_acknowledged_request_is_lost_in_thousands_of_histories() {
    std::thread::scope(|scope| {
        scope.spawn(|| run_seeds(6..1000));
        run_seeds(1000..2000);
    });
}

#[test]
fn the_test_finds_a_storage_that_skips_its_syncs() {
    let failures = [0, 1, 2, 3].map(|seed| {
        let mut test = FaultTest::new(seed);
        test.skips_syncs = true;
        test.run(2 * FAULTS_PER_SEED).expect_err("the defect has gone unnoticed")
    });
    assert!(failures.iter().all(|failure| failure.contains("not durable")), "{failures:?}");
}

fn run_seeds(seeds: Range<u64>) {
    let mut counts = Counts::default();
    for seed in seeds {
        let mut test = FaultTest { counts, ..FaultTest::new(seed) };
        let result = test
            .run(FAULTS_PER_SEED)
            .and_then(|()| test.lose_majority(seed % 2 == 0))
            .and_then(|()| test.run(FAULTS_AFTER_RECOVERY));
        if let Err(failure) = result {
            panic!("seed {seed}, at {:?}: {failure}", test.cluster.now);
        }

        counts = test.counts;
        counts.acknowledged += test.acknowledged.len();
        counts.installed_snapshots += test.cluster.installed_snapshots;
        counts.failed_syncs += test.cluster.failed_syncs;
    }

    println!("{counts:?}");
    let Counts {
        acknowledged,
        installed_snapshots,
        crashes,
        failed_syncs,
        replaced,
        added,
        removed,
    } = counts;
    let all = [acknowledged, installed_snapshots, crashes, failed_syncs, replaced, added, removed];
    assert!(all.iter().all(|count| *count >= 3), "an event is too rare: {counts:?}");
}

#[derive(Debug, Clone, Copy, Default)]
struct Counts {
    acknowledged: usize,
    installed_snapshots: usize,
    crashes: usize,
    failed_syncs: usize,
    replaced: usize,
    added: usize,
    removed: usize,
}

struct FaultTest {
    cluster: Cluster,
    skips_syncs: bool,
    /// A client sends each key once, so no retry hides a loss.
    last_key: u64,
    is_writing: bool,
    acknowledged: BTreeSet<u64>,
    /// The latest epoch whose active controller was checked for the acknowledged keys.
    checked_epoch: Option<Epoch>,
    /// The voter whose node has been stopped for good, until its removal is committed.
    leaving: Option<ReplicaKey>,
    counts: Counts,
}

impl FaultTest {
    fn new(seed: u64) -> FaultTest {
        let mut cluster = Cluster::format(seed);
        cluster.limits.max_bytes_between_snapshots = 1_000;
        cluster.invariants = Some(Invariants::default());
        FaultTest {
            cluster,
            skips_syncs: false,
            last_key: 0,
            is_writing: true,
            acknowledged: BTreeSet::new(),
            checked_epoch: None,
            leaving: None,
            counts: Counts::default(),
        }
    }

    fn run(&mut self, fault_count: usize) -> Checked {
        self.is_writing = true;
        self.heal()?;
        self.cluster.is_lossy = true;
        for _ in 0..fault_count {
            self.inject_fault()?;
            let duration = self.cluster.rng.duration(SECOND / 5, 6 * SECOND);
            self.run_for(duration)?;

            // Otherwise the next fault overlaps with this one.
            if !self.cluster.rng.one_in(3) {
                self.heal()?;
                self.run_for(4 * SECOND)?;
            }
        }

        self.cluster.is_lossy = false;
        self.heal()?;
        self.run_for(5 * SECOND)?;

        self.wait_until_settled()
    }

    fn wait_until_settled(&mut self) -> Checked {
        self.is_writing = false;
        let deadline = self.cluster.now + 60 * SECOND;
        while self.check_settled().is_err() && self.cluster.now < deadline {
            self.run_for(Duration::from_millis(130))?;
        }
        self.check_settled()
    }

    /// Destroys all disks but those of one standby and, unless `is_lagging`, of the leader.
    fn lose_majority(&mut self, is_lagging: bool) -> Checked {
        let active = self.cluster.active().ok_or("no controller is active")?;
        let standby = standby(&self.cluster);
        add_broker(&mut self.cluster, active, BROKER);
        create_topic(&mut self.cluster, active, "topic", vec![BROKER]);
        self.run_for(SECOND)?;

        // The standby misses writes, and the changes of all counters.
        let known_to_standby = self.acknowledged.clone();
        self.cluster.isolated.insert(standby);
        self.is_writing = true;
        self.run_for(2 * SECOND)?;
        self.is_writing = false;
        self.run_for(SECOND)?;
        self.raise_counters(active);
        let old_counters = self.counters(active);
        let old_registration = registration(&mut self.cluster, BROKER + 1);

        let survivors = if is_lagging { vec![standby] } else { vec![standby, active] };
        let mut sources =
            Vec::from_iter(survivors.iter().map(|id| self.cluster.disks[id].1.clone()));
        sources.iter().for_each(|disk| disk.restore_power(&mut self.cluster.rng));
        let report = self.cluster.recover(&mut sources).map_err(|error| error.to_string())?;
        assert_eq!(Some(&report.source.identity.node_id), survivors.last());
        if is_lagging {
            self.acknowledged = known_to_standby;
        }

        for (id, disk) in survivors.into_iter().zip(sources) {
            let rng = self.cluster.rng.fork();
            let old =
                StoredRaft::open(disk, &self.cluster.id, raft_config(id), rng, self.cluster.now);
            assert!(matches!(old, Err(RaftStorageError::ForeignStorage { .. })), "{old:?}");
        }

        // The cluster survives no failure before its voters have joined.
        self.start_nodes()?;
        self.wait_until_settled()?;
        let active = self.cluster.active().ok_or("no recovered controller is active")?;
        let refusal = error_codes(call(&mut self.cluster, active, old_registration));
        assert_eq!(refusal, [ErrorCode::InconsistentClusterId]);

        let counters = self.counters(active);
        if counters.iter().zip(old_counters).any(|(new, old)| *new <= old) {
            return Err(format!("the counters {counters:?} do not exceed {old_counters:?}"));
        }
        Ok(())
    }

    fn raise_counters(&mut self, active: NodeId) {
        let cluster = &mut self.cluster;
        for want_fence in [true, false, true, false] {
            let request =
                BrokerHeartbeatRequest { want_fence, ..heartbeat(cluster, active, BROKER) };
            assert_eq!(error_codes(call(cluster, active, request)), []);
        }

        let broker_epoch = heartbeat(cluster, active, BROKER).broker_epoch;
        let request =
            AllocateProducerIdsRequest { broker_id: BROKER, broker_epoch, ..Default::default() };
        assert_eq!(error_codes(call(cluster, active, request)), []);
    }

    /// The quorum's epoch, the end of the log, the epochs of the partition, and the next producer
    /// id.
    fn counters(&self, id: NodeId) -> [i64; 5] {
        let Node { raft, controller, .. } = &self.cluster.nodes[&id];
        let image = controller.image();
        let partition = image.topics().by_name("topic").unwrap().partition(0).unwrap();
        [
            raft.raft().epoch().0.into(),
            raft.raft().log_end().0,
            partition.leader_epoch.0.into(),
            partition.partition_epoch.0.into(),
            image.producer_ids().next.unwrap_or_default(),
        ]
    }

    fn inject_fault(&mut self) -> Checked {
        let can_change_voters = self.are_voters_settled();
        let cluster = &mut self.cluster;
        let ids: Vec<NodeId> = cluster.disks.keys().copied().collect();
        let any = ids[cluster.rng.index(ids.len())];
        let leader = cluster.active().unwrap_or(any);
        let target = if cluster.rng.one_in(2) { leader } else { any };

        match cluster.rng.below(11) {
            10 => cluster.disks[&target].1.0.borrow_mut().fails_next_sync = true,
            0..=1 => drop(cluster.isolated.insert(target)),
            2..=3 => self.cut_power(&[target]),
            4 => self.cut_power(&ids),

            // A quorum survives the loss of only one disk at a time.
            _ if !can_change_voters => self.cut_power(&[target]),
            5..=6 => {
                cluster.format_node(target);
                self.counts.replaced += 1;
            }
            7..=8 if ids.len() > 3 => {
                cluster.nodes.remove(&target);
                self.leaving = cluster.disks.remove(&target).map(|(voter, _)| voter);
                self.counts.removed += 1;
            }
            _ => {
                let Some(id) = NODES.into_iter().find(|id| !ids.contains(id)) else {
                    return Ok(());
                };
                cluster.format_node(id);
                self.counts.added += 1;
                return self.start_nodes();
            }
        }
        Ok(())
    }

    /// The nodes crash within their next few writes.
    fn cut_power(&mut self, ids: &[NodeId]) {
        for id in ids {
            let writes = self.cluster.rng.below(8);
            if let Some((_, disk)) = self.cluster.disks.get(id) {
                disk.0.borrow_mut().writes_until_failure = Some(writes);
            }
        }
    }

    fn heal(&mut self) -> Checked {
        self.cluster.isolated.clear();

        // A node that has not written since its power was cut crashes now.
        let Cluster { nodes, disks, .. } = &mut self.cluster;
        let has_power = |id: &NodeId| disks[id].1.0.borrow().writes_until_failure.is_none();
        disks.values().for_each(|(_, disk)| disk.0.borrow_mut().fails_next_sync = false);
        nodes.retain(|id, _| has_power(id));
        self.start_nodes()
    }

    fn start_nodes(&mut self) -> Checked {
        for (_, disk) in self.cluster.disks.values() {
            disk.0.borrow_mut().skips_syncs = self.skips_syncs;
        }
        let stopped = self.cluster.disks.iter().filter(|(id, (_, disk))| {
            !self.cluster.nodes.contains_key(id) && disk.0.borrow().writes_until_failure.is_some()
        });
        self.counts.crashes += stopped.count();
        self.cluster.start_nodes()
    }

    /// Whether the committed voters are exactly the current disks.
    fn are_voters_settled(&self) -> bool {
        let Some(active) = self.cluster.active() else { return false };
        let raft = self.cluster.nodes[&active].raft.raft();
        let (_, committed) =
            raft.version_and_voters_before(raft.high_watermark().unwrap_or_default());

        let disks = self.cluster.disks.values().map(|(key, _)| *key);
        self.leaving.is_none() && committed == raft.voters() && committed.replica_keys().eq(disks)
    }

    fn run_for(&mut self, duration: Duration) -> Checked {
        let end = self.cluster.now + duration;
        while self.cluster.now < end {
            self.send_request();
            self.remove_leaving_voter()?;
            self.cluster.step()?;
            self.check_new_controller()?;

            for (key, response) in std::mem::take(&mut self.cluster.responses) {
                let Some(Response::CallManager(response)) = response else {
                    return Err(format!("request {key} has the response {response:?}"));
                };
                if decode_response::<Store>(response).is_ok() {
                    self.acknowledged.insert(key);
                }
            }
        }
        Ok(())
    }

    /// A client cannot tell a deposed leader from its successor, so it sends to any active node.
    fn send_request(&mut self) {
        for id in NODES {
            let node = self.cluster.nodes.get(&id);
            let is_active =
                node.is_some_and(|node| node.controller.engine().active_epoch().is_some());
            if self.is_writing && self.cluster.rng.one_in(if is_active { 8 } else { 100 }) {
                self.last_key += 1;
                self.cluster.submit(id, self.last_key, put_request(self.last_key, "value"));
            }
        }
    }

    /// Repeats the request for the removal, as an operator would, until the removal is committed.
    fn remove_leaving_voter(&mut self) -> Checked {
        let (Some(voter), Some(active)) = (self.leaving, self.cluster.active()) else {
            return Ok(());
        };

        let raft = self.cluster.nodes[&active].raft.raft();
        let Some(committed) = raft.high_watermark() else { return Ok(()) };
        if !raft.version_and_voters_before(committed).1.contains(voter) {
            self.leaving = None;
        } else if self.cluster.rng.one_in(25) {
            let from = RequestId(u64::MAX - self.cluster.now.0);
            let body = rpc::Request::RemoveVoter(RemoveVoterRequest { voter, replacement: None });
            self.cluster.handle(active, RaftInput::Request { from, body })?;
        }
        Ok(())
    }

    fn check_new_controller(&mut self) -> Checked {
        let Some(active) = self.cluster.active() else { return Ok(()) };
        let epoch = self.cluster.nodes[&active].controller.engine().active_epoch();

        // A deposed leader may be the last active node for a moment, and is allowed to be behind.
        if epoch <= self.checked_epoch {
            return Ok(());
        }
        self.checked_epoch = epoch;
        self.check_acknowledged(active)
    }

    fn check_acknowledged(&self, id: NodeId) -> Checked {
        let image = self.cluster.nodes[&id].controller.image();
        match self.acknowledged.iter().find(|key| VALUES.get(image, *key).unwrap().is_none()) {
            Some(key) => Err(format!("request {key} was acknowledged, but is lost on node {id}")),
            None => Ok(()),
        }
    }

    fn check_settled(&self) -> Checked {
        let active = self.cluster.active().ok_or("no controller is active")?;
        self.check_acknowledged(active)?;
        if !self.are_voters_settled() {
            return Err("the voters are not the running nodes".into());
        }

        let image = self.cluster.nodes[&active].controller.image();
        for id in self.cluster.disks.keys() {
            if self.cluster.nodes[id].controller.image() != image {
                return Err(format!("node {id} has another image"));
            }
            if let Some(call) = self.cluster.nodes[id].pending_calls.first() {
                return Err(format!("node {id} has not responded to request {call}"));
            }
            let registered = image.controller(*id).map(|controller| controller.incarnation);
            if registered != Some(self.cluster.nodes[id].controller.incarnation()) {
                return Err(format!("node {id} is not registered"));
            }
        }
        Ok(())
    }
}
