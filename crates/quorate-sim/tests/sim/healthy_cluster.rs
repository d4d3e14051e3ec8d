//! Two properties over ranges of round trips, loads and numbers of readers:
//!
//! 1. Without a fault, commits take a bounded number of round trips, and all voters are seen to be
//!    caught up, which `quorate health --without` needs to approve a restart.
//! 2. Soon after a fault has ended, the cluster is about as fast as one that never had the fault.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_protocol::batch::UserBatchHeader;
use quorate_protocol::messages::alter_client_quotas::{EntityData, OpData, RequestEntryData};
use quorate_protocol::messages::fetch::{FetchPartition, FetchTopic};
use quorate_protocol::messages::{AlterClientQuotasRequest, ApiKey, FetchRequest, Response};
use quorate_sim::__private::{set_client_bandwidth, set_round_trip};
use quorate_sim::kafka::test_cluster::{ConnId, SYNC_DELAY, TestCluster, controller};
use quorate_types::{Epoch, MonoTime, NodeId, Offset, Rng, Uuid};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// After this time, Kafka's brokers discard a response and connect again.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy)]
struct Load {
    round_trip: Duration,
    /// The mean time between two writes, whether or not the first is committed.
    write_interval: Duration,
    /// The size of every second write.
    large_kilobytes: usize,
    readers: i32,
    is_voter_down: bool,
}

impl Load {
    const PLAIN: Load = Load {
        round_trip: MS,
        write_interval: SECOND,
        large_kilobytes: 0,
        readers: 1,
        is_voter_down: false,
    };

    fn random(rng: &mut Rng) -> Load {
        let limits = [MS / 10, MS, 10 * MS, 100 * MS, 300 * MS, 700 * MS, 1200 * MS];
        let range = rng.index(limits.len() - 1);
        let round_trip = rng.duration(limits[range], limits[range + 1]);
        Load {
            round_trip,
            write_interval: [round_trip / 20, round_trip / 3, round_trip, SECOND][rng.index(4)],
            large_kilobytes: [0, 10, 20, 40][rng.index(4)],
            readers: [1, 3, 20, 100][rng.index(4)],
            is_voter_down: rng.one_in(2),
        }
    }
}

/// Fetches as a stock broker does.
struct Reader {
    id: i32,
    conn: ConnId,
    end: Offset,
    /// The correlation id and the deadline of the pending fetch.
    pending: Option<(i32, MonoTime)>,
}

struct Run {
    cluster: TestCluster,
    load: Load,
    leader: NodeId,
    epoch: Epoch,
    followers: Vec<NodeId>,
    readers: Vec<Reader>,
    /// The writes without a response, and when they were sent.
    writes: VecDeque<(ConnId, MonoTime)>,
    /// Without the client's own round trip.
    commit_times: Vec<Duration>,
    rng: Rng,
}

impl Run {
    fn start(load: Load) -> Run {
        let (mut cluster, leader) = TestCluster::running(3, 0);
        cluster.run_for(3 * SECOND);
        let mut followers = Vec::from_iter((1..=3).map(controller).filter(|id| *id != leader));
        if load.is_voter_down {
            cluster.cut_off(followers.pop().unwrap());
        }
        set_round_trip(&mut cluster, load.round_trip);

        let raft = cluster.raft(leader).unwrap();
        let epoch = raft.epoch();
        let end = raft.log_end();
        let reader = |id| Reader { id, conn: cluster.connect(leader), end, pending: None };
        let readers = (100..100 + load.readers).map(reader).collect();

        let (writes, commit_times) = Default::default();
        let rng = Rng::new(1);
        let mut run =
            Run { cluster, load, leader, epoch, followers, readers, writes, commit_times, rng };
        run.run_for(load.round_trip * 3);
        run
    }

    fn write(&mut self, kilobytes: usize) {
        let value = (1 + self.rng.below(1 << 30)) as f64;
        let quota = |name: String| RequestEntryData {
            entity: vec![EntityData {
                entity_type: "client-id".into(),
                entity_name: Some(name),
                ..Default::default()
            }],
            ops: vec![OpData { key: "producer_byte_rate".into(), value, ..Default::default() }],
            ..Default::default()
        };
        let padding = (0..kilobytes / 10).map(|number| format!("{number}{}", "x".repeat(9950)));
        let entries = padding.chain(["small".to_owned()]).map(quota).collect();

        let conn = self.cluster.connect(self.leader);
        self.cluster.send_request(
            conn,
            1,
            &AlterClientQuotasRequest { entries, ..Default::default() }.into(),
        );
        self.writes.push_back((conn, self.cluster.now()));
    }

    fn run_for(&mut self, time: Duration) {
        let until = self.cluster.now() + time;
        while self.cluster.now() < until {
            let oldest = self.writes.front().map(|(conn, _)| *conn);
            let step = until.since(self.cluster.now()).min(10 * MS);
            if self.cluster.run_until(step, |cluster| {
                oldest.is_some_and(|conn| cluster.received_count(conn) > 0)
            }) {
                let (conn, sent_at) = self.writes.pop_front().unwrap();
                self.cluster.close(conn);
                self.commit_times.push(self.cluster.now().since(sent_at) - self.load.round_trip);
            }

            assert_eq!(self.cluster.active_controller(), Some(self.leader), "{:?}", self.load);
            for reader in &mut self.readers {
                reader.poll(&mut self.cluster, self.leader, self.epoch);
            }
        }
    }

    /// Property 1.
    fn check_writes(&mut self) {
        let load = self.load;

        // Besides the round trip, a commit needs a running and a new sync on both nodes.
        let exchange = load.round_trip + SYNC_DELAY * 4;
        let idle_fetch = 500 * MS;
        let count =
            (exchange * 10).div_duration_f64(load.write_interval).clamp(16.0, 200.0) as usize;

        self.commit_times.clear();
        for number in 0..count {
            self.write(load.large_kilobytes * (number % 2));
            let pause = self.rng.duration(Duration::ZERO, load.write_interval * 2);
            self.run_for(pause);

            let quorum =
                self.cluster.raft(self.leader).unwrap().describe_quorum(self.cluster.now());
            for voter in
                quorum.voters.iter().filter(|voter| self.followers.contains(&voter.replica.id))
            {
                let age = voter.time_since_last_caught_up.unwrap();
                assert!(age <= exchange * 3 + idle_fetch, "caught up {age:?} ago with {load:?}");
                assert!(self.cluster.metrics(voter.replica.id).node.quorum.readiness.is_ready());
            }
        }

        self.run_for(exchange * 4);
        assert!(self.writes.is_empty(), "{} commits are late with {load:?}", self.writes.len());
        let longest = *self.commit_times.iter().max().unwrap();
        assert!(longest <= exchange * 3, "a commit took {longest:?} with {load:?}");
    }

    fn commit_large_change(&mut self) -> Offset {
        self.write(1000);
        while !self.writes.is_empty() {
            self.run_for(10 * MS);
        }
        self.cluster.raft(self.leader).unwrap().log_end()
    }

    fn time_until_readers_have(&mut self, end: Offset) -> Duration {
        let start = self.cluster.now();
        while self.readers.iter().any(|reader| reader.end < end) {
            assert!(self.cluster.now().since(start) < 300 * SECOND, "{:?}", self.load);
            self.run_for(10 * MS);
        }
        self.cluster.now().since(start)
    }
}

impl Reader {
    fn poll(&mut self, cluster: &mut TestCluster, leader: NodeId, epoch: Epoch) {
        match self.pending {
            Some((correlation_id, _)) if cluster.received_count(self.conn) > 0 => {
                let frame = cluster.receive(self.conn).unwrap();
                let Ok(Response::Fetch(response)) =
                    Response::from_frame(ApiKey::Fetch, 17, correlation_id, &frame)
                else {
                    panic!("the response is invalid");
                };
                let mut batches =
                    response.responses[0].partitions[0].records.as_deref().unwrap_or_default();
                while let Some(header) = UserBatchHeader::parse(batches).unwrap() {
                    self.end = header.end_offset();
                    batches = &batches[header.size..];
                }
            }
            Some((_, deadline)) if cluster.now() < deadline && cluster.is_open(self.conn) => return,
            Some(_) => {
                cluster.close(self.conn);
                self.conn = cluster.connect(leader);
            }
            None => {}
        }

        let partitions = vec![FetchPartition {
            current_leader_epoch: epoch.0,
            fetch_offset: self.end.0,
            last_fetched_epoch: epoch.0,
            ..Default::default()
        }];
        let topics =
            vec![FetchTopic { topic_id: Uuid::METADATA_TOPIC, partitions, ..Default::default() }];
        let mut fetch =
            FetchRequest { topics, max_wait_ms: 500, max_bytes: 8 << 20, ..Default::default() };
        fetch.replica_state.replica_id = self.id;
        self.pending = Some((
            cluster.send_request(self.conn, 17, &fetch.into()),
            cluster.now() + REQUEST_TIMEOUT,
        ));
    }
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// The readers share 2 Mbit/s.
    Congestion,
    CutOffFollower,
    KilledFollower,
    HungFollowerDisk,
}

/// Property 2. A large change commits during the fault.
fn check_after_fault(load: Load, fault: Fault) {
    let mut run = Run::start(load);
    let end = run.commit_large_change();
    let usual = run.time_until_readers_have(end);

    let mut run = Run::start(load);
    let follower = run.followers[0];
    match fault {
        Fault::Congestion => set_client_bandwidth(&mut run.cluster, 250_000),
        Fault::CutOffFollower => run.cluster.cut_off(follower),
        Fault::KilledFollower => run.cluster.kill(follower),
        Fault::HungFollowerDisk => run.cluster.set_disk_hung(follower, true),
    }
    let end = run.commit_large_change();
    run.run_for(if matches!(fault, Fault::Congestion) { 40 * SECOND } else { 4 * SECOND });

    match fault {
        Fault::Congestion => set_client_bandwidth(&mut run.cluster, u32::MAX),
        Fault::CutOffFollower => run.cluster.heal_network(),
        Fault::KilledFollower => run.cluster.start(follower),
        Fault::HungFollowerDisk => run.cluster.set_disk_hung(follower, false),
    }
    let time = run.time_until_readers_have(end);
    let limit = (usual + load.round_trip) * 2 + 500 * MS;
    assert!(time <= limit, "{time:?} instead of {usual:?} after {fault:?} with {load:?}");

    // From now on each commit depends on the follower that had the fault.
    run.run_for(REQUEST_TIMEOUT * 2 + load.round_trip * 12);
    for other in run.followers.split_off(1) {
        run.cluster.cut_off(other);
    }
    run.check_writes();
}

#[test]
fn voters_count_as_caught_up_under_steady_writes() {
    Run::start(Load { round_trip: 200 * MS, write_interval: 20 * MS, ..Load::PLAIN })
        .check_writes();
}

#[test]
fn records_follow_a_large_response_after_one_round_trip() {
    let mixed = Load { large_kilobytes: 20, is_voter_down: true, ..Load::PLAIN };
    for round_trip in [700 * MS, 900 * MS, 1200 * MS] {
        Run::start(Load { round_trip, write_interval: round_trip * 2, ..mixed }).check_writes();
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_readers_that_have_given_up_are_served_together_after_the_congestion() {
    check_after_fault(
        Load { round_trip: 100 * MS, readers: 50, write_interval: 50 * MS, ..Load::PLAIN },
        Fault::Congestion,
    );
}

fn check_random_loads(seeds: std::ops::Range<u64>) {
    use Fault::*;
    for seed in seeds {
        let load = Load::random(&mut Rng::new(seed));
        let fault =
            [Congestion, CutOffFollower, KilledFollower, HungFollowerDisk][seed as usize % 4];
        println!("seed {seed}: {fault:?}, {load:?}");
        Run::start(load).check_writes();

        // A second faulty voter would end the leadership.
        let is_voter_down = load.is_voter_down && matches!(fault, Congestion);
        check_after_fault(Load { is_voter_down, ..load }, fault);
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_random_loads_are_served_in_time_before_and_after_a_fault() {
    check_random_loads(0..4);
}

#[test]
#[ignore = "takes minutes, even with --profile simulation"]
fn hundreds_of_random_loads_are_served_in_time() {
    let fails =
        |seed: &u64| std::panic::catch_unwind(|| check_random_loads(*seed..seed + 1)).is_err();
    assert_eq!(Vec::from_iter((0..200).filter(fails)), [0; 0]);
}
