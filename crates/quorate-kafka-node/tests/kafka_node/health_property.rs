//! A property of random histories: if the cluster cannot commit, or lacks a voter that no operator
//! has removed, the health says so within [`DETECTION_TIME`] and names the cause. After the cause
//! is gone, it is green again.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_kafka_node::health::{Problem, ProblemKind};
use quorate_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate_protocol::messages::{IncrementalAlterConfigsRequest, Response};
use quorate_storage::vfs::{MemVfs, OpenMode, Vfs};
use quorate_types::{DirectoryId, NodeId, Rng, catch_panic};

use crate::fixtures::*;
use crate::health::quorum_health;

const DETECTION_TIME: Duration = Duration::from_secs(12);
const RECOVERY_TIME: Duration = Duration::from_secs(30);

pub const SEGMENT: &str = "__cluster_metadata-0/00000000000000000000.log";

/// A fault of one controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Killed,
    CutOff,
    HangingDisk,
    NearlyFullDisk,
    Moved(&'static str),
    ReplacedByCopy(&'static str),
    CorruptSegment,
}

impl Fault {
    fn random(rng: &mut Rng) -> Fault {
        let faults = [
            Fault::Killed,
            Fault::CutOff,
            Fault::HangingDisk,
            Fault::HangingDisk,
            Fault::NearlyFullDisk,
            Fault::Moved(SEGMENT),
            Fault::Moved("meta.properties"),
            Fault::ReplacedByCopy(SEGMENT),
            Fault::CorruptSegment,
        ];
        faults[rng.index(faults.len())]
    }

    pub fn begin(self, cluster: &mut TestCluster, id: NodeId) {
        let disk = cluster.disk(id).clone();
        match self {
            Fault::Killed => cluster.kill(id),
            Fault::CutOff => cluster.cut_off(id),
            Fault::HangingDisk => cluster.set_disk_hung(id, true),
            Fault::NearlyFullDisk => disk.set_space_left(Some(1 << 20)),
            Fault::Moved(name) => disk.rename(&path(name), &path("moved")).unwrap(),
            Fault::ReplacedByCopy(name) => {
                let content = disk.read_all(&path(name), u64::MAX).unwrap();
                Fault::Moved(name).begin(cluster, id);
                disk.open(&path(name), OpenMode::Write).unwrap().write_at(0, &content).unwrap();
            }
            Fault::CorruptSegment => invert_byte(&disk),
        }
    }

    pub fn end(self, cluster: &mut TestCluster, id: NodeId) {
        let disk = cluster.disk(id).clone();
        match self {
            Fault::Killed => cluster.start(id),
            Fault::CutOff => cluster.heal_network(),
            Fault::HangingDisk => cluster.set_disk_hung(id, false),
            Fault::NearlyFullDisk => disk.set_space_left(None),
            Fault::Moved(name) | Fault::ReplacedByCopy(name) => {
                disk.rename(&path("moved"), &path(name)).unwrap();
            }
            Fault::CorruptSegment => invert_byte(&disk),
        }
    }

    fn is_named_by(self, id: NodeId, problem: &Problem) -> bool {
        let kind = match self {
            // Without a leader, the command names the addresses that it does not reach.
            Fault::Killed | Fault::CutOff if problem.kind == ProblemKind::NoLeader => return true,
            Fault::Killed | Fault::CutOff => ProblemKind::SilentVoter,
            Fault::NearlyFullDisk => ProblemKind::NearlyFullDisk,
            _ => ProblemKind::FailedStorage,
        };
        (problem.kind, problem.node) == (kind, Some(id))
    }
}

fn path(name: &str) -> PathBuf {
    Path::new(METADATA_LOG_DIR).join(name)
}

/// Changes a record of the first batch, or changes it back.
fn invert_byte(disk: &MemVfs) {
    let file = disk.open(&path(SEGMENT), OpenMode::Write).unwrap();
    let mut byte = [0];
    file.read_at(70, &mut byte).unwrap();
    file.write_at(70, &[!byte[0]]).unwrap();
    file.sync().unwrap();
}

/// Whether a change is acknowledged now.
pub fn can_commit(cluster: &mut TestCluster) -> bool {
    let value = Some(cluster.now().0.to_string());
    let config = AlterableConfig { name: "log.retention.ms".into(), value, ..Default::default() };
    let brokers =
        AlterConfigsResource { resource_type: 4, configs: vec![config], ..Default::default() };
    let request = IncrementalAlterConfigsRequest { resources: vec![brokers], ..Default::default() };

    let response = cluster.active_controller().and_then(|id| cluster.call(id, &request.into()));
    matches!(response, Some(Response::IncrementalAlterConfigs(it)) if it.responses[0].error_code.is_none())
}

struct Run {
    cluster: TestCluster,
    ids: Vec<NodeId>,
    rng: Rng,
}

impl Run {
    fn new(seed: u64) -> Run {
        let mut rng = Rng::new(seed);
        let mut cluster = TestCluster::formatted([1, 3, 3, 3, 5][rng.index(5)], 0);
        let ids = cluster.ids();
        let is_idle = rng.one_in(2);
        for id in &ids {
            let config = cluster.config(*id);
            config.replaces_previous_disk = true;
            config.controller.max_idle_interval =
                config.controller.max_idle_interval.filter(|_| !is_idle);
        }
        cluster.start_all();
        Run { cluster, ids, rng }
    }

    fn pause(&mut self, most: Duration) {
        self.cluster.run_for(self.rng.duration(Duration::ZERO, most));
    }

    fn voter_count(cluster: &TestCluster) -> Option<usize> {
        Some(cluster.raft(cluster.active_controller()?)?.voters().len())
    }

    fn assert_becomes_green(&mut self) {
        let until = self.cluster.now() + RECOVERY_TIME;
        loop {
            self.cluster.run_for(Duration::from_secs(1));
            let problems = quorum_health(&mut self.cluster, &self.ids);
            let is_ready = |id: &NodeId| self.cluster.metrics(*id).node.quorum.readiness.is_ready();
            if problems.is_empty() && self.ids.iter().all(is_ready) && self.has_all_voters() {
                break;
            }
            assert!(self.cluster.now() < until, "it does not recover: {problems:?}");
        }
        assert!(can_commit(&mut self.cluster));
    }

    fn has_all_voters(&self) -> bool {
        let is_voter = |id: &NodeId| self.cluster.raft(*id).unwrap().is_voter();
        Run::voter_count(&self.cluster) == Some(self.ids.len()) && self.ids.iter().all(is_voter)
    }

    /// Any controllers get a fault each.
    fn check_faults(&mut self) {
        let mut faults = Vec::new();
        for id in self.ids.clone() {
            if self.rng.one_in(2) {
                let fault = Fault::random(&mut self.rng);
                fault.begin(&mut self.cluster, id);
                faults.push((id, fault));
                self.pause(Duration::from_secs(1));
            }
        }

        // A change that waits for a disk, on a node that may be idle otherwise.
        if self.rng.one_in(2) {
            can_commit(&mut self.cluster);
        }
        self.cluster.run_for(DETECTION_TIME);

        let problems = quorum_health(&mut self.cluster, &self.ids);
        for (id, fault) in &faults {
            let is_named = problems.iter().any(|problem| fault.is_named_by(*id, problem));
            assert!(is_named, "{fault:?} of {id} is not named: {faults:?}, {problems:?}");
        }
        for problem in problems.iter().filter(|it| it.node.is_some()) {
            let is_true = faults.iter().any(|(id, fault)| fault.is_named_by(*id, problem));
            assert!(is_true, "{problem} is not a cause: {faults:?}");
        }
        let is_critical = problems.iter().any(|problem| problem.kind.is_critical());
        assert!(is_critical || can_commit(&mut self.cluster), "{faults:?}, {problems:?}");

        faults.iter().for_each(|(id, fault)| fault.end(&mut self.cluster, *id));
    }

    /// A controller starts with new and earlier disks in any order, and is killed at any time.
    fn check_disk_replacements(&mut self) {
        let id = self.ids[self.rng.index(self.ids.len())];
        let mut disks = vec![self.cluster.disk(id).clone()];
        for _ in 0..1 + self.rng.index(4) {
            if self.rng.one_in(2) {
                disks.push(MemVfs::new());
                format_disk(&disks[disks.len() - 1], id, DirectoryId(self.rng.uuid()), None);
            } else {
                disks.rotate_left(1);
            }
            self.cluster.replace_disk(id, disks[disks.len() - 1].clone());
            self.cluster.start(id);

            // The worst moment is that between the removal and the addition.
            let count = self.ids.len();
            let most = Duration::from_secs(10);
            if self.rng.one_in(2) {
                self.cluster.run_until(most, |it| Run::voter_count(it) == Some(count - 1));
            } else {
                self.pause(most);
            }
            self.cluster.kill(id);
            self.cluster.run_for(DETECTION_TIME);

            let problems = quorum_health(&mut self.cluster, &self.ids);
            let is_named = problems.iter().any(|problem| problem.node == Some(id));
            assert!(is_named, "the lack of voter {id} is not named: {problems:?}");
        }
        self.cluster.start(id);
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_the_health_names_each_cause_in_time_and_is_green_after_its_end() {
    let seeds = std::env::var("HEALTH_SEEDS").map_or(16, |count| count.parse().unwrap());
    for seed in 0..seeds {
        let result = catch_panic(|| {
            let mut run = Run::new(seed);
            run.assert_becomes_green();
            for _ in 0..3 {
                run.pause(Duration::from_secs(1));
                if run.ids.len() > 1 && run.rng.one_in(3) {
                    run.check_disk_replacements();
                } else {
                    run.check_faults();
                }
                run.assert_becomes_green();
            }
        });
        result.unwrap_or_else(|panic| panic!("seed {seed}: {panic}"));
    }
}
