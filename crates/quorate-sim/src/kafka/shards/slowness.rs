//! The slowness phase: links or disks of the controllers become slow, and stay so.
//!
//! Timeouts can turn slowness into an outage that never ends, for example by discarding each
//! transfer shortly before it is complete. The seed selects one [`Fault`]. In each case all workers
//! must catch up, without much being sent twice, and with no more changes of leader than the fault
//! calls for. Other seeds select a fault of `partial_slowness.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_protocol::messages::AlterClientQuotasRequest;
use quorate_protocol::messages::alter_client_quotas::{EntityData, OpData, RequestEntryData};
use quorate_types::{DirectoryId, NodeId, Offset, Rng};

use super::operator::all_shards;
use super::run::ShardSimulation;
use super::{ShardWorkload, partial_slowness};
use crate::cpu_costs::CpuCosts;
use crate::disk::DiskHealth;
use crate::kafka::driver::Workload;
use crate::kafka::spec::ClusterSpec;
use crate::violation::{CheckResult, InvariantViolation};

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const WARM_UP_TIME: Duration = Duration::from_secs(20);
const FAULT_TIME: Duration = Duration::from_secs(35);

const WORKER_COUNT: usize = 12;

/// A large change has a record of a kilobyte for each of so many users.
const CHANGE_USERS: usize = 500;
const CHANGE_BYTES: usize = CHANGE_USERS * 1050;

/// At this rate, a large change needs 15 s to reach all nodes, which is longer than a session.
const NARROW_BYTES_PER_SECOND: u32 = 500_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// A large change crosses a narrow link.
    LargeChange,
    /// Most workers start together, and need a snapshot over a narrow link.
    MassStart,
    /// A worker was fenced, and returns while a large change hides that from it.
    FencedBehindChange,
    /// The leader's link has almost no bandwidth when a large change arrives.
    CollapsedLink,
    SlowLeaderDisk,
    AllDisksSlow,
    /// The workers reach only the standbys.
    CutFromLeader,
    /// The leader dies while all disks are slow.
    FailoverOnSlowDisks,
    /// The leader dies, and its successor needs the vote of a node with a slow disk.
    FailoverWithSlowVoter,
}

/// Each fault, the changes of leader that it calls for, and the longest outage of a shard in
/// seconds.
const FAULTS: [(Fault, usize, u32); 9] = [
    (Fault::LargeChange, 0, 2),
    (Fault::MassStart, 0, 2),
    (Fault::FencedBehindChange, 0, 20),
    (Fault::CollapsedLink, 1, 2),
    (Fault::SlowLeaderDisk, 1, 2),
    (Fault::AllDisksSlow, 0, 10),
    (Fault::CutFromLeader, 1, 2),
    (Fault::FailoverOnSlowDisks, 1, 20),
    (Fault::FailoverWithSlowVoter, 1, 20),
];

/// The other phases shorten all timeouts and limits, which no real bandwidth would fit.
pub(super) fn use_default_settings(spec: &mut ClusterSpec, rng: &mut Rng) {
    spec.controllers = (1..=3).map(|id| (NodeId(id), DirectoryId(rng.uuid()))).collect::<Vec<_>>();
    spec.initial_voter_count = 3;
    spec.election_timeout = SECOND;
    spec.fetch_timeout = 2 * SECOND;
    spec.retry_backoff = Duration::from_millis(20);
    spec.session_timeout = 9 * SECOND;
    spec.other_session_timeouts.clear();
    spec.has_idle_records = true;
    spec.has_forged_requests = false;

    spec.engine = Default::default();
    spec.segment_bytes = 1 << 30;
    spec.batch_cache_bytes = 8 << 20;
    spec.snapshots = Default::default();
    spec.snapshots.max_bytes_between_snapshots = CHANGE_BYTES as u64 / 2;
    spec.timing.costs = CpuCosts::MEASURED;
    spec.timing.disk_latency = (Duration::from_micros(800), Duration::from_millis(1));
}

/// Runs the phase in a cluster without faults.
pub(super) fn run<W: ShardWorkload>(sim: &mut ShardSimulation<W>, seed: u64) -> CheckResult {
    let index = (seed % (FAULTS.len() + partial_slowness::FAULTS.len()) as u64) as usize;

    sim.faults.lock().is_liveness_phase = true;
    if let Some((Fault::LargeChange, ..)) = FAULTS.get(index) {
        sim.worker_count = WORKER_COUNT;
    }
    sim.heal()?;
    sim.run_for(WARM_UP_TIME)?;
    let Some(leader) = sim.nodes.active_controller() else {
        return Err(InvariantViolation::new(
            "a cluster without faults has a leader",
            "it has none".to_owned(),
        ));
    };

    let Some(&(fault, expected_changes, outage_seconds_max)) = FAULTS.get(index) else {
        return partial_slowness::run(sim, partial_slowness::FAULTS[index - FAULTS.len()], leader);
    };
    let fail = |invariant, detail: String| {
        Err(InvariantViolation::new(invariant, format!("{detail}; the fault: {fault:?}")))
    };

    let epochs_before = sim.nodes.invariants.led_epoch_count();
    sim.nodes.note(None, || format!("the slowness begins: {fault:?}"));
    begin_fault(sim, fault, leader)?;
    let outage = measure_longest_outage(sim)?;

    let changes = sim.nodes.invariants.led_epoch_count() - epochs_before;
    if changes != expected_changes {
        return fail("only a leader that cannot serve is replaced", format!("{changes} changes"));
    }
    if outage > outage_seconds_max * SECOND {
        return fail("slowness causes no outage", format!("a shard was unserved for {outage:?}"));
    }

    let end = sim.nodes.invariants.committed_log().end();
    sim.run_for(SECOND)?;
    let workers = sim.running_workers();
    if let Some(machine) = workers.iter().find(|machine| !has_caught_up(sim, **machine, end)) {
        return fail("slow transfers complete", format!("{machine} is fenced or behind"));
    }

    let needed = CHANGE_BYTES * (workers.len() + 2);
    let sent: usize = sim.nodes.narrow_links.values().map(|link| link.total_bytes).sum();
    if sent > needed * 13 / 10 {
        return fail("little is sent twice", format!("{sent} bytes, where {needed} would do"));
    }
    Ok(())
}

fn begin_fault<W: ShardWorkload>(
    sim: &mut ShardSimulation<W>,
    fault: Fault,
    leader: NodeId,
) -> CheckResult {
    let limit_link = |sim: &mut ShardSimulation<W>, bytes_per_second| {
        sim.nodes.narrow_links.entry(leader).or_default().bytes_per_second = bytes_per_second;
    };

    match fault {
        Fault::LargeChange => {
            limit_link(sim, NARROW_BYTES_PER_SECOND);
            sim.nodes.send_to_controller(large_change())?;
        }
        Fault::MassStart => {
            sim.nodes.send_to_controller(large_change())?;
            sim.run_for(2 * SECOND)?;
            limit_link(sim, NARROW_BYTES_PER_SECOND);
            sim.worker_count = WORKER_COUNT;
            sim.add_missing_workers()?;
        }
        Fault::FencedBehindChange => {
            let owner = all_shards(sim.image()).iter().find_map(|shard| shard.phase.owner());
            let machine = sim
                .running_workers()
                .into_iter()
                .find(|machine| Some(sim.workers[machine].id) == owner);
            machine.into_iter().for_each(|machine| sim.nodes.isolate(machine));
            sim.nodes.send_to_controller(large_change())?;
            sim.run_for(12 * SECOND)?;
            limit_link(sim, NARROW_BYTES_PER_SECOND / 5);
            sim.nodes.heal_network();
        }
        Fault::CollapsedLink => {
            limit_link(sim, NARROW_BYTES_PER_SECOND / 8);
            sim.nodes.send_to_controller(large_change())?;
        }
        Fault::SlowLeaderDisk => sim.nodes.set_disk_health(leader, DiskHealth::Slow(1000)),
        Fault::AllDisksSlow => {
            for id in sim.nodes.replicas() {
                sim.nodes.set_disk_health(id, DiskHealth::Slow(1000));
            }
            sim.add_worker(None)?;
        }
        Fault::FailoverOnSlowDisks | Fault::FailoverWithSlowVoter => {
            let count = if fault == Fault::FailoverOnSlowDisks { 3 } else { 1 };
            let mut voters: Vec<_> =
                sim.nodes.cluster.spec.controllers.iter().map(|controller| controller.0).collect();
            voters.sort_by_key(|id| *id == leader);
            for id in &voters[..count] {
                sim.nodes.set_disk_health(*id, DiskHealth::Slow(1000));
            }
            sim.run_for(15 * SECOND)?;
            sim.nodes.active_controller().into_iter().for_each(|id| sim.nodes.kill(id));
        }
        Fault::CutFromLeader => {
            sim.running_workers()
                .into_iter()
                .for_each(|machine| sim.nodes.block_packets(machine, leader));
        }
    }
    Ok(())
}

fn large_change() -> AlterClientQuotasRequest {
    quota_change(CHANGE_USERS, 1.0)
}

/// A change with a record of a kilobyte for each user.
pub(super) fn quota_change(user_count: usize, value: f64) -> AlterClientQuotasRequest {
    let entry = |user| RequestEntryData {
        entity: vec![EntityData {
            entity_type: "user".into(),
            entity_name: Some(format!("{user:01000}")),
            ..Default::default()
        }],
        ops: vec![OpData { key: "producer_byte_rate".into(), value, ..Default::default() }],
        ..Default::default()
    };
    AlterClientQuotasRequest { entries: (0..user_count).map(entry).collect(), ..Default::default() }
}

/// Runs for [`FAULT_TIME`], and returns the longest time for which one shard was not served.
fn measure_longest_outage<W: ShardWorkload>(
    sim: &mut ShardSimulation<W>,
) -> Result<Duration, InvariantViolation> {
    let start = sim.nodes.now;
    let mut served_at = BTreeMap::new();
    let mut longest = Duration::ZERO;
    while sim.nodes.now < start + FAULT_TIME {
        sim.run_for(SAMPLE_INTERVAL)?;

        let now = sim.nodes.now;
        let invariants = sim.invariants.lock();
        for shard in all_shards(sim.image()) {
            let served_at = served_at.entry(shard.id).or_insert(now);
            let owner = shard.phase.owner();
            if owner
                .and_then(|owner| invariants.serving_machine(shard.id, owner, shard.epoch))
                .is_some()
            {
                *served_at = now;
            }
            longest = longest.max(now.since(*served_at));
        }
    }
    Ok(longest)
}

pub(super) fn has_caught_up<W: ShardWorkload>(
    sim: &mut ShardSimulation<W>,
    machine: NodeId,
    end: Offset,
) -> bool {
    let is_active =
        sim.image().broker(sim.workers[&machine].id).is_some_and(|broker| !broker.fenced);
    is_active && sim.worker_process(machine).is_some_and(|process| process.log_end() >= end)
}
