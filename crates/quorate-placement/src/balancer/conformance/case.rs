//! The random clusters and events of the suite, and how they shrink.

use std::fmt;

use quorate_types::Rng;

use crate::balancer::{BrokerAvailability, MoveLimits};

/// The number of brokers with replicas. Their ids begin at [`FIRST_BROKER`], and those of workers
/// at 0.
pub(super) const BROKERS: usize = 4;
pub(super) const FIRST_BROKER: i32 = 1000;

/// A cluster, and what happens to it. The number of a worker is taken modulo the workers that
/// exist, so any part of a case can be removed.
#[derive(Debug, Clone)]
pub(super) struct Case {
    /// Decides how long moves take, and the noise.
    pub(super) seed: u64,
    pub(super) limits: MoveLimits,
    pub(super) workers: Vec<Worker>,
    pub(super) shards: Vec<Shard>,
    pub(super) partitions: Vec<Partition>,
    pub(super) events: Vec<Event>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Worker {
    pub(super) weight: u32,
    pub(super) has_ssd: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Shard {
    pub(super) worker: usize,
    pub(super) load: Option<u64>,
    pub(super) needs_ssd: bool,
}

/// A partition on three brokers in a row.
#[derive(Debug, Clone, Copy)]
pub(super) struct Partition {
    pub(super) first_broker: usize,
    /// Whether the second replica is never in sync.
    pub(super) has_slow_follower: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Event {
    AddWorker(Worker),
    SetWorker(usize, BrokerAvailability),
    /// A worker is drained while the moves for a new one are in flight.
    AddAndDrainWorker(Worker, usize),
    SetBroker(usize, BrokerAvailability),
    RestartBroker(usize),
    TripleLoadOfWorker(usize),
    /// The next move of a shard never ends, unless there is such a move already.
    HangNextMove,
    Noise,
    Failover,
    ReplaceAllWorkers,
}

impl Case {
    pub(super) fn random(rng: &mut Rng) -> Case {
        let has_weights = rng.one_in(4);
        let has_pools = rng.one_in(3);
        let worker = |rng: &mut Rng| Worker {
            weight: if has_weights { 50 << rng.below(3) } else { 100 },
            has_ssd: has_pools && rng.one_in(2),
        };
        let workers: Vec<Worker> = (0..1 + rng.index(6)).map(|_| worker(rng)).collect();

        // Unknown, equal, similar and skewed loads.
        let kind = rng.below(4);
        let used = 1 + rng.index(workers.len());
        let shards = (0..rng.index(80)).map(|_| Shard {
            worker: rng.index(used),
            load: match kind {
                0 => None,
                1 => Some(1000),
                2 => Some(500 + rng.below(1000)),
                _ => Some(100_000 / (1 + rng.below(100))),
            },
            needs_ssd: has_pools && rng.one_in(3),
        });
        let shards = shards.collect();

        let partitions = (0..rng.index(12))
            .map(|_| Partition {
                first_broker: rng.index(BROKERS),
                has_slow_follower: rng.one_in(4),
            })
            .collect();

        let events = (0..rng.index(8)).map(|_| {
            use BrokerAvailability::{Active, Cordoned, Demoted, Draining, Fenced};
            let state = [Active, Cordoned, Demoted, Draining, Draining, Fenced][rng.index(6)];
            match rng.below(13) {
                0 | 1 => Event::AddWorker(worker(rng)),
                2 | 3 => Event::SetWorker(rng.index(8), state),
                4 => Event::AddAndDrainWorker(worker(rng), rng.index(8)),
                5 => Event::SetBroker(rng.index(BROKERS), state),
                6 => Event::RestartBroker(rng.index(BROKERS)),
                7 => Event::TripleLoadOfWorker(rng.index(8)),
                8 => Event::HangNextMove,
                9 | 10 => Event::Noise,
                11 => Event::Failover,
                _ => Event::ReplaceAllWorkers,
            }
        });
        let events = events.collect();

        // At least 2, so that there is room beside a move that hangs.
        let limits = MoveLimits {
            max_moves: 2 + rng.index(30),
            max_worker_moves: 2 + rng.index(15),
            max_leader_moves: 1 + rng.index(5),
        };
        Case { seed: rng.next_u64(), limits, workers, shards, partitions, events }
    }

    /// Cases with fewer parts, the smallest of each kind first.
    pub(super) fn smaller_cases(&self) -> Vec<Case> {
        let mut cases = Vec::new();
        cases.extend(shorter(&self.events).map(|events| Case { events, ..self.clone() }));
        cases.extend(
            shorter(&self.partitions).map(|partitions| Case { partitions, ..self.clone() }),
        );
        cases.extend(shorter(&self.shards).map(|shards| Case { shards, ..self.clone() }));
        let workers = shorter(&self.workers).filter(|workers| !workers.is_empty());
        cases.extend(workers.map(|workers| Case { workers, ..self.clone() }));
        cases
    }
}

/// The list without all items, without each half, without each quarter, and so on.
fn shorter<T: Clone>(items: &[T]) -> impl Iterator<Item = Vec<T>> {
    let sizes = std::iter::successors(Some(items.len()), |size| Some(size / 2));
    sizes.take_while(|size| *size > 0).flat_map(move |size| {
        (0..items.len())
            .step_by(size)
            .map(move |at| [&items[..at], &items[items.len().min(at + size)..]].concat())
    })
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:?}", self.limits)?;
        for (id, worker) in self.workers.iter().enumerate() {
            write!(f, "worker {id}: weight {}", worker.weight)?;
            write!(f, "{}, shards with loads:", if worker.has_ssd { ", SSD" } else { "" })?;
            for shard in self.shards.iter().filter(|shard| shard.worker % self.workers.len() == id)
            {
                let load = shard.load.map_or("unknown".to_owned(), |load| load.to_string());
                write!(f, " {load}{}", if shard.needs_ssd { " (needs SSD)" } else { "" })?;
            }
            writeln!(f)?;
        }
        for (index, partition) in self.partitions.iter().enumerate() {
            writeln!(f, "replicated-{index}: {partition:?}")?;
        }
        write!(f, "events: {:?}", self.events)
    }
}
