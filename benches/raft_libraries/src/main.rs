//! Compares `quorate-raft` with raft-rs as libraries: three voters in one thread, in virtual time.
//!
//! ```text
//! cargo run --release --manifest-path benches/raft_libraries/Cargo.toml
//! ```
//!
//! Both libraries get the same network, disks and writers. A link delivers in order, and has no
//! limit on its bandwidth. A disk runs one sync at a time, which covers all earlier writes. Each
//! writer waits for its commit before it writes again. Messages are not encoded.
//!
//! With a window of 16 fetches, the goals are at most 1.15 times the latency of raft-rs at round
//! trips of 2 ms or more, and 12,000 commits of 16 KB a second.

mod on_quorate;
mod on_raft_rs;

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_types::Rng;

use self::on_quorate::Quorate;
use self::on_raft_rs::RaftRs;

const MAX_MESSAGE_BYTES: u32 = 1 << 20;
const TICK: Duration = Duration::from_millis(100);
/// The writers begin when the election is long over.
const START: Duration = Duration::from_secs(10);

/// A voter of either library, with the index 0, 1 or 2.
trait Voter {
    type Message;

    fn new(index: usize) -> Self;
    fn is_leader(&self) -> bool;
    fn handle(
        &mut self,
        now: Duration,
        input: Input<Self::Message>,
        out: &mut Outputs<Self::Message>,
    );
}

enum Input<M> {
    Message(M),
    /// The write with this number and all earlier writes are durable.
    Synced(u64),
    Propose(Vec<Bytes>),
    Tick,
}

struct Outputs<M> {
    messages: Vec<(usize, M)>,
    last_write: Option<u64>,
    committed_records: usize,
}

#[derive(Clone, Copy)]
struct Load {
    round_trip: Duration,
    sync: Duration,
    writers: usize,
    record_bytes: usize,
    /// A writer pauses for a random time up to this limit. Without a pause, the writers of one
    /// commit propose together.
    max_pause: Duration,
    commits: usize,
}

struct Measurement {
    mean_latency: Duration,
    commits_per_second: f64,
    cpu_per_commit: Duration,
}

#[derive(Default, Clone, Copy)]
struct Disk {
    is_syncing: bool,
    unsynced: Option<u64>,
}

struct Cluster<V: Voter> {
    load: Load,
    now: Duration,
    voters: [V; 3],
    disks: [Disk; 3],
    events: BTreeMap<(Duration, u64), (usize, Input<V::Message>)>,
    event_count: u64,
    /// When each uncommitted record was proposed.
    proposed_at: VecDeque<Duration>,
}

impl<V: Voter> Cluster<V> {
    fn new(load: Load) -> Cluster<V> {
        let mut cluster = Cluster {
            load,
            now: Duration::ZERO,
            voters: [0, 1, 2].map(V::new),
            disks: Default::default(),
            events: BTreeMap::new(),
            event_count: 0,
            proposed_at: VecDeque::new(),
        };
        (0..3).for_each(|voter| cluster.schedule(TICK, voter, Input::Tick));
        while cluster.now < START {
            cluster.step();
        }
        cluster
    }

    fn schedule(&mut self, delay: Duration, voter: usize, input: Input<V::Message>) {
        self.event_count += 1;
        self.events.insert((self.now + delay, self.event_count), (voter, input));
    }

    /// Handles the next event, and returns how many records the leader has committed.
    fn step(&mut self) -> usize {
        let ((now, _), (voter, input)) = self.events.pop_first().expect("ticks never end");
        self.now = now;
        match &input {
            Input::Tick => self.schedule(TICK, voter, Input::Tick),
            Input::Synced(_) => self.disks[voter].is_syncing = false,
            Input::Propose(records) => self.proposed_at.extend(records.iter().map(|_| now)),
            Input::Message(_) => {}
        }

        let mut out = Outputs { messages: Vec::new(), last_write: None, committed_records: 0 };
        self.voters[voter].handle(now, input, &mut out);
        for (to, message) in out.messages {
            self.schedule(self.load.round_trip / 2, to, Input::Message(message));
        }

        let disk = &mut self.disks[voter];
        disk.unsynced = out.last_write.or(disk.unsynced);
        if !disk.is_syncing
            && let Some(write) = disk.unsynced.take()
        {
            disk.is_syncing = true;
            self.schedule(self.load.sync, voter, Input::Synced(write));
        }
        if self.voters[voter].is_leader() { out.committed_records } else { 0 }
    }
}

fn measure<V: Voter>(load: Load) -> Measurement {
    let mut cluster = Cluster::<V>::new(load);
    let leader = cluster.voters.iter().position(V::is_leader).expect("a leader is elected");
    let record = Bytes::from(vec![0; load.record_bytes]);
    let mut rng = Rng::new(1);
    let mut write = |cluster: &mut Cluster<V>, count: usize, max_pause: Duration| {
        if max_pause.is_zero() && count > 0 {
            return cluster.schedule(
                max_pause,
                leader,
                Input::Propose(vec![record.clone(); count]),
            );
        }
        for _ in 0..count {
            let pause = rng.duration(Duration::ZERO, max_pause);
            cluster.schedule(pause, leader, Input::Propose(vec![record.clone()]));
        }
    };

    // Writers that all began at once would share every round trip.
    write(&mut cluster, load.writers, load.round_trip);

    let began = Instant::now();
    let mut commits = 0;
    let mut total_latency = Duration::ZERO;
    while commits < load.commits {
        let count = cluster.step();
        commits += count;
        total_latency += cluster.proposed_at.drain(..count).map(|at| cluster.now - at).sum();
        write(&mut cluster, count, load.max_pause);
    }

    Measurement {
        mean_latency: total_latency / commits as u32,
        commits_per_second: commits as f64 / (cluster.now - START).as_secs_f64(),
        cpu_per_commit: began.elapsed() / commits as u32,
    }
}

/// Prints the medians of several runs, in which the libraries take turns.
fn print_row(title: &str, load: Load, runs: usize, figure: fn(Measurement) -> f64) {
    let libraries = [measure::<Quorate<1>>, measure::<Quorate<16>>, measure::<RaftRs>];
    let mut results = Vec::from_iter((0..runs).map(|_| libraries.map(|run| figure(run(load)))));

    print!("| {title} | {:?} | {} |", load.round_trip, load.writers);
    for library in 0..libraries.len() {
        results.sort_by(|one, other| one[library].total_cmp(&other[library]));
        print!(" {:.2} |", results[runs / 2][library]);
    }
    println!();
}

fn main() {
    let load = |round_trip_ms, writers| Load {
        round_trip: Duration::from_millis(round_trip_ms),
        sync: Duration::from_millis(1),
        writers,
        record_bytes: 100,
        max_pause: Duration::ZERO,
        commits: 50_000,
    };
    let latency = |measured: Measurement| measured.mean_latency.as_secs_f64() * 1e3;
    let cpu = |measured: Measurement| measured.cpu_per_commit.as_secs_f64() * 1e6;

    println!("| | Round trip | Writers | Window of 1 | Window of 16 | raft-rs |");
    println!("|---|--:|--:|--:|--:|--:|");
    for (round_trip_ms, writers) in [(2, 16), (100, 1), (100, 16)] {
        print_row("mean latency, ms", load(round_trip_ms, writers), 1, latency);
    }
    for writers in [16, 64] {
        let pausing = Load { max_pause: Duration::from_millis(1), ..load(100, writers) };
        print_row("the same with pauses of up to 1 ms", pausing, 1, latency);
    }

    let local = |writers| Load { round_trip: Duration::from_micros(200), ..load(0, writers) };
    for writers in [16, 64] {
        print_row("mean latency, ms", local(writers), 1, latency);
        print_row("commits a second", local(writers), 1, |measured| measured.commits_per_second);
        let pausing = Load { max_pause: Duration::from_millis(1), ..local(writers) };
        print_row("the same with pauses of up to 1 ms", pausing, 1, |measured| {
            measured.commits_per_second
        });
    }

    let large = Load { record_bytes: 16_000, ..load(30, 512) };
    print_row("commits of 16 KB a second", large, 1, |measured| measured.commits_per_second);

    for (writers, commits) in [(1, 20_000), (256, 200_000)] {
        let instant = Load { sync: Duration::ZERO, commits, ..load(0, writers) };
        print_row("CPU time for a commit, µs", instant, 9, cpu);
    }
}
