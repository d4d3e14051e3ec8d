//! Workers that follow a script, for tests that span minutes of failures.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_metadata::ConfigKind;
use quorate_metadata::shards::{EjectionCause, ShardPhase};
use quorate_protocol::extensions::{Extension, LeaseRenewal, ShardReport, ShardReports};
use quorate_types::{ErrorCode, MonoTime, NodeId};

use crate::shards::{STEP, Shards};

pub const SECOND: Duration = Duration::from_secs(1);
pub const MINUTE: Duration = Duration::from_secs(60);
pub const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The steps are five times those of the other tests, as long as the heartbeat interval of a
/// worker.
pub const ROUND: Duration = STEP.saturating_mul(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Behaviour {
    Good,
    Leaves,
    /// It leaves, and a quarter of its leave timeout has passed.
    LeavesSoon,
    HangsInPrepare,
    FailsToOpen,
    HangsInOpen,
    /// Its `open` succeeds, and the first write releases the shard.
    ReadOnly,
    /// It reports that it has no lease.
    GetsNoResponses,
}

pub struct Worker {
    behaviour: Behaviour,
    address: String,
}

/// Workers that follow the metadata, each in its own way.
pub struct ScriptedWorkers {
    pub cluster: Shards,
    pub workers: BTreeMap<i32, Worker>,
    next_id: i32,
    /// The shards that kill a worker, and how long after the start of their `open`.
    pub killers: BTreeMap<i32, Duration>,
    pub killers_in_prepare: BTreeSet<i32>,
    pub corrupt: BTreeSet<i32>,
    /// The leader epoch of each shard, and when its owner has first seen it.
    pub grants: BTreeMap<i32, (i32, MonoTime)>,
    pub deaths: BTreeMap<i32, usize>,
    pub unserved: Duration,
    /// A worker dies when it owns more shards than this.
    pub capacity: usize,
    pub overload_count: usize,
    /// The limit that new workers declare.
    pub max_shards: i32,
    /// Whether a supervisor restarts the workers that crash.
    pub has_supervisor: bool,
    /// The workers that have not been told yet that they have passed their trial.
    pub unready: BTreeSet<i32>,
}

impl ScriptedWorkers {
    /// Good workers from 1 on, with even shares.
    pub fn new(shards: i32, workers: i32) -> ScriptedWorkers {
        let mut site = ScriptedWorkers {
            cluster: Shards::new(shards, 1),
            workers: [(1, Worker { behaviour: Behaviour::Good, address: String::new() })].into(),
            next_id: 2,
            killers: BTreeMap::new(),
            killers_in_prepare: BTreeSet::new(),
            corrupt: BTreeSet::new(),
            grants: BTreeMap::new(),
            deaths: BTreeMap::new(),
            unserved: Duration::ZERO,
            capacity: usize::MAX,
            overload_count: 0,
            max_shards: -1,
            has_supervisor: true,
            unready: BTreeSet::new(),
        };
        for _ in 1..workers {
            site.add(Behaviour::Good);
        }
        site.run(20 * SECOND);
        site.unserved = Duration::ZERO;
        site
    }

    pub fn add(&mut self, behaviour: Behaviour) -> i32 {
        self.start_at(format!("host-{}", self.next_id), behaviour)
    }

    pub fn start_at(&mut self, address: String, behaviour: Behaviour) -> i32 {
        let id = self.next_id;
        self.next_id += 1;
        assert_eq!(self.cluster.register_worker_at(id, &address, self.max_shards), ErrorCode::None);
        self.unready.insert(id);
        self.workers.insert(id, Worker { behaviour, address });
        id
    }

    pub fn set(&mut self, id: i32, behaviour: Behaviour) {
        self.workers.get_mut(&id).unwrap().behaviour = behaviour;
    }

    pub fn set_config(&mut self, worker: &str, key: &str, value: &str) {
        let result =
            self.cluster.0.alter_configs((ConfigKind::BROKER.0, worker), &[(0, key, Some(value))]);
        assert_eq!(result, ErrorCode::None);
    }

    /// Kills a worker, and starts a good one at its address.
    pub fn restart(&mut self, id: i32) -> i32 {
        let address = self.workers.remove(&id).unwrap().address;
        self.cluster.0.node.soft_state_mut().managers.sessions.on_broker_disconnected(NodeId(id));
        self.start_at(address, Behaviour::Good)
    }

    pub fn restart_all(&mut self) {
        for id in Vec::from_iter(self.workers.keys().copied()) {
            self.restart(id);
        }
    }

    fn crash(&mut self, id: i32) {
        if self.has_supervisor {
            self.restart(id);
        } else {
            self.workers.remove(&id);
        }
    }

    pub fn run(&mut self, time: Duration) {
        for _ in 0..time.as_millis() / ROUND.as_millis() {
            self.cluster.0.node.advance_time(ROUND);
            if let Some(job) = self.cluster.0.node.hold_jobs().pop() {
                job.run();
            }

            // A handover takes four reports, and no time.
            for _ in 0..8 {
                let end = self.cluster.0.node.end();
                for id in Vec::from_iter(self.workers.keys().copied()) {
                    self.work(id);
                }
                if self.cluster.0.node.end() == end {
                    break;
                }
            }
            self.unserved += ROUND * self.unserved_shards().len() as u32;
        }
    }

    /// Sends the reports that are due, unless a shard kills the worker first.
    fn work(&mut self, id: i32) {
        if self.shards_of(id) > self.capacity {
            self.overload_count += 1;
            return self.crash(id);
        }

        let behaviour = self.workers[&id].behaviour;
        let mut reports = Vec::new();
        let shards = self.cluster.0.node.state().topics().replicas_on(NodeId(id));
        for (index, phase) in Vec::from_iter(shards.map(|(id, it)| (id.index, ShardPhase::of(&it))))
        {
            let is_preparing =
                phase.target() == Some(NodeId(id)) && phase.serving_owner().is_some();
            if is_preparing && behaviour != Behaviour::HangsInPrepare {
                if self.killers_in_prepare.contains(&index) {
                    *self.deaths.entry(index).or_default() += 1;
                    self.crash(id);
                    return;
                }
                reports.push(self.cluster.new_report(index, ShardReport::PREPARED));
            }
            if phase.owner() != Some(NodeId(id)) {
                continue;
            }

            let is_open = phase.serving_owner().is_some();
            if is_open && behaviour != Behaviour::ReadOnly && !self.killers.contains_key(&index) {
                continue;
            }

            let age = self.grant_age(id, index);
            let kind = match (phase, behaviour) {
                (_, Behaviour::GetsNoResponses) => continue,
                (_, Behaviour::FailsToOpen) if !is_open => ShardReport::FAILED,
                _ if self
                    .killers
                    .get(&index)
                    .is_some_and(|delay| age >= *delay && age < MINUTE / 6) =>
                {
                    *self.deaths.entry(index).or_default() += 1;
                    self.crash(id);
                    return;
                }
                (ShardPhase::Closing { .. }, _) => ShardReport::CLOSED,
                (_, Behaviour::ReadOnly) if is_open && age >= SECOND => ShardReport::FAILED,
                _ if is_open => continue,
                _ if self.corrupt.contains(&index) => ShardReport::FAILED,
                (_, Behaviour::HangsInOpen) if age < CALL_TIMEOUT => continue,
                (_, Behaviour::HangsInOpen) => ShardReport::FAILED,
                _ => ShardReport::OPENED,
            };
            reports.push(self.cluster.new_report(index, kind));
        }

        let mut request = self.cluster.0.heartbeat_request(id);
        request.want_shut_down = matches!(behaviour, Behaviour::Leaves | Behaviour::LeavesSoon);
        let skips_trials = behaviour == Behaviour::LeavesSoon;
        let lacks_lease = behaviour == Behaviour::GetsNoResponses;
        let awaits_trial = self.unready.contains(&id);
        ShardReports { reports, lacks_lease, skips_trials, awaits_trial, ..Default::default() }
            .add_to(&mut request.unknown_tags);

        let response = self.cluster.0.send_heartbeat(request);
        if LeaseRenewal::find_in(&response.unknown_tags).is_some_and(|it| it.has_passed_trial) {
            self.unready.remove(&id);
        }
        if response.should_shut_down {
            self.workers.remove(&id);
        }
    }

    /// How long the owner has had its grant. It announces a new one for a shard with earlier
    /// deaths.
    fn grant_age(&mut self, owner: i32, index: i32) -> Duration {
        let now = self.cluster.0.node.now();
        let epoch = self.cluster.new_report(index, ShardReport::OPENING).epoch;
        if self.grants.get(&index).is_none_or(|(known, _)| *known != epoch) {
            self.grants.insert(index, (epoch, now));
            if self.cluster.failure(index).is_some_and(|failure| failure.has_crashes()) {
                self.cluster.report(owner, index, ShardReport::OPENING);
            }
        }
        now.since(self.grants[&index].1)
    }

    pub fn unserved_shards(&self) -> Vec<i32> {
        let serves = |owner: NodeId| {
            self.workers.get(&owner.0).is_some_and(|it| it.behaviour != Behaviour::GetsNoResponses)
        };
        let shards = self.cluster.0.node.state().topics().by_name("t").unwrap().partitions();
        let unserved =
            shards.filter(|(_, it)| !ShardPhase::of(it).serving_owner().is_some_and(serves));
        unserved.map(|(index, _)| index).collect()
    }

    pub fn quarantined(&self) -> Vec<i32> {
        let is_quarantined =
            |index| self.cluster.failure(index).is_some_and(|it| it.is_quarantined());
        self.cluster.indexes().filter(|index| is_quarantined(*index)).collect()
    }

    pub fn ejected(&self) -> Vec<(i32, EjectionCause)> {
        let image = self.cluster.0.node.state();
        self.workers
            .keys()
            .filter_map(|id| Some((*id, image.worker_ejection(NodeId(*id))?.cause)))
            .collect()
    }

    pub fn shards_of(&self, id: i32) -> usize {
        self.cluster.0.node.state().topics().broker_counts(NodeId(id)).leaders
    }

    pub fn owner_of(&self, index: i32) -> i32 {
        self.cluster.phase(index).owner().unwrap().0
    }
}
