//! The faults of the slowness phase that hit only some nodes, also together with a cut or a crash.
//!
//! Rules that give slow nodes more time can harm the other nodes. The property is that a healthy
//! node which reaches a healthy majority gets its metadata promptly, and is not fenced. If every
//! majority needs a slow disk, the quorum only has to commit again.

use std::time::Duration;

use quorate_types::NodeId;

use super::ShardWorkload;
use super::run::ShardSimulation;
use super::slowness::{SAMPLE_INTERVAL, SECOND, has_caught_up, quota_change};
use crate::disk::DiskHealth;
use crate::kafka::driver::Workload;
use crate::violation::{CheckResult, InvariantViolation};

const SLOW_READER_COUNT: usize = 24;

/// 2 Mbit/s.
const SLOW_BYTES_PER_SECOND: u32 = 250_000;

/// The name of the link that the slow nodes share. No machine has this id.
const SHARED_LINK: NodeId = NodeId(-1);

/// Kafka's check-quorum timeout and its longest election timeout, and a little slack.
const MAX_ISOLATED_LEADERSHIP: Duration = Duration::from_millis(5500);

#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    /// Some workers share a narrow link, and large changes are committed.
    Readers,
    /// The same, and the leader dies, so that its successor knows none of the readers.
    ReadersAndCrash,
    /// One follower shares that link too.
    ReadersAndFollower,
    /// The leader's syncs become slow. Some time later it reaches only the workers.
    IsolatedLeader { sync_ms: u64, delay_ms: u64 },
    /// One follower's syncs become slow. Some time later the leader dies.
    Survivor { sync_ms: u64, delay_ms: u64 },
}

pub(super) const FAULTS: [Fault; 8] = [
    Fault::Readers,
    Fault::ReadersAndCrash,
    Fault::ReadersAndFollower,
    Fault::IsolatedLeader { sync_ms: 1000, delay_ms: 1000 },
    Fault::IsolatedLeader { sync_ms: 1800, delay_ms: 4500 },
    Fault::Survivor { sync_ms: 1600, delay_ms: 15_000 },
    Fault::Survivor { sync_ms: 2000, delay_ms: 15_000 },
    Fault::Survivor { sync_ms: 2000, delay_ms: 0 },
];

pub(super) fn run<W: ShardWorkload>(
    sim: &mut ShardSimulation<W>,
    fault: Fault,
    leader: NodeId,
) -> CheckResult {
    let voters = sim.nodes.cluster.spec.controllers.iter().map(|(id, _)| *id);
    let mut followers: Vec<_> = voters.filter(|id| *id != leader).collect();
    sim.nodes.rng.shuffle(&mut followers);
    sim.nodes.note(None, || format!("the slowness begins: {fault:?}"));

    let mut phase = Phase { healthy: sim.running_workers(), sim, fault, change_count: 0 };
    match fault {
        Fault::Readers | Fault::ReadersAndCrash => phase.add_slow_readers(None)?,
        Fault::ReadersAndFollower => phase.add_slow_readers(Some(followers[0]))?,
        Fault::IsolatedLeader { sync_ms, delay_ms } => {
            phase.slow_down_disk(leader, sync_ms, delay_ms)?;
            phase.isolate_leader(leader, &followers)?;
        }
        Fault::Survivor { sync_ms, delay_ms } => {
            phase.slow_down_disk(followers[0], sync_ms, delay_ms)?;
            phase.sim.nodes.kill(leader);
            return phase.check_failover();
        }
    }

    if let Fault::ReadersAndCrash = fault {
        phase.sim.nodes.kill(leader);
        phase.run_for(5 * SECOND)?;
        phase.check_change(100, 6 * SECOND)?;
    }
    (0..15).try_for_each(|_| phase.check_change(100, SECOND))
}

struct Phase<'a, W> {
    sim: &'a mut ShardSimulation<W>,
    fault: Fault,
    /// The machines of the workers with a fast link.
    healthy: Vec<NodeId>,
    change_count: u32,
}

impl<W: ShardWorkload> Phase<'_, W> {
    fn add_slow_readers(&mut self, follower: Option<NodeId>) -> CheckResult {
        self.sim.worker_count += SLOW_READER_COUNT;
        self.sim.add_missing_workers()?;
        self.run_for(5 * SECOND)?;

        // The healthy workers must not be the first in every queue.
        self.healthy = self.sim.running_workers();
        let nodes = &mut self.sim.nodes;
        nodes.rng.shuffle(&mut self.healthy);
        nodes.narrow_links.entry(SHARED_LINK).or_default().bytes_per_second = SLOW_BYTES_PER_SECOND;
        for machine in self.healthy.drain(..SLOW_READER_COUNT).chain(follower) {
            nodes.incoming_links.insert(machine, SHARED_LINK);
        }

        // The leader cannot know a slow reader before that reader's first turn.
        self.check_change(950, 6 * SECOND)
    }

    fn slow_down_disk(&mut self, id: NodeId, sync_ms: u64, delay_ms: u64) -> CheckResult {
        self.sim.nodes.set_disk_health(id, DiskHealth::SlowSyncs(Duration::from_millis(sync_ms)));
        self.run_for(Duration::from_millis(delay_ms))
    }

    fn isolate_leader(&mut self, leader: NodeId, followers: &[NodeId]) -> CheckResult {
        for follower in followers {
            self.sim.nodes.net.block(leader, *follower);
            self.sim.nodes.net.block(*follower, leader);
        }
        self.run_for(MAX_ISOLATED_LEADERSHIP)?;

        // Unlike a worker, Kafka's broker stays with a node for as long as it names itself.
        let quorum = self.sim.nodes.quorum_of(leader);
        if quorum.is_some_and(|quorum| quorum.raft().leader() == Some(leader)) {
            let detail = format!("{leader} still names itself as the leader");
            return self.fail("a leader without a majority releases its brokers", &detail);
        }
        self.run_for(3 * SECOND)
    }

    /// A successor commits within a minute, and then stays.
    fn check_failover(&mut self) -> CheckResult {
        self.sim.run_for(60 * SECOND)?;
        let has_leader = self.sim.nodes.active_controller().is_some();
        let epochs = self.sim.nodes.invariants.led_epoch_count();
        let end = self.sim.nodes.invariants.committed_log().end();

        self.sim.run_for(20 * SECOND)?;
        let invariants = &self.sim.nodes.invariants;
        if !has_leader
            || invariants.led_epoch_count() > epochs
            || invariants.committed_log().end() == end
        {
            return self.fail("a majority with a slow disk commits", "no leader lasts after 60 s");
        }
        Ok(())
    }

    /// Commits a change, which must reach all healthy workers within `limit`.
    fn check_change(&mut self, kilobytes: usize, limit: Duration) -> CheckResult {
        let end = self.sim.nodes.invariants.committed_log().end() + kilobytes as i64;
        self.change_count += 1;
        self.sim.nodes.send_to_controller(quota_change(kilobytes, self.change_count.into()))?;
        self.run_for(limit)?;

        match self.healthy.iter().find(|machine| !has_caught_up(self.sim, **machine, end)) {
            Some(machine) => {
                let detail =
                    format!("{machine} lacks change {} after {limit:?}", self.change_count);
                self.fail("a healthy node gets its metadata promptly", &detail)
            }
            None => Ok(()),
        }
    }

    /// Runs for that time, in which no healthy worker may be fenced.
    fn run_for(&mut self, time: Duration) -> CheckResult {
        let end = self.sim.nodes.now + time;
        while self.sim.nodes.now < end {
            self.sim.run_for(SAMPLE_INTERVAL)?;
            for machine in &self.healthy {
                let broker = self.sim.image().broker(self.sim.workers[machine].id);
                if broker.is_none_or(|broker| broker.fenced) {
                    return self
                        .fail("a healthy node is not fenced", &format!("{machine} is fenced"));
                }
            }
        }
        Ok(())
    }

    fn fail(&self, invariant: &'static str, detail: &str) -> CheckResult {
        Err(InvariantViolation::new(invariant, format!("{detail}; slow: {:?}", self.fault)))
    }
}
