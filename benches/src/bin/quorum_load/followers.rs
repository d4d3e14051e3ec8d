//! Creates topics while many brokers follow the log.
//!
//! Each follower has a connection of its own and sends its next Fetch as soon as it has a response,
//! as a broker does. It neither stores nor applies records. All followers share one thread.
//!
//! The controller must send a large change to every broker, and limits its memory by letting the
//! brokers take turns. `--followers 1000 --followed-large 10` checks that no follower is
//! disconnected during such a change.

use std::collections::VecDeque;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use quorate_benches::connection::{Connection, MAX_FRAME, request_header};
use quorate_benches::duration_stats::DurationStats;
use quorate_benches::quorum::{CREATE_TOPICS_VERSION, Quorum, create_topics_request};
use quorate_protocol::batch::split_batches;
use quorate_protocol::messages::fetch::{FetchPartition, FetchTopic, ReplicaState};
use quorate_protocol::messages::{
    DescribeQuorumRequest, DescribeQuorumResponse, FetchRequest, FetchResponse, decode_response,
    encode_request,
};
use quorate_runtime::FramedStream;
use quorate_types::{ErrorCode, Rng, Uuid};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};

use crate::loads::{Measurements, REPLICATION_FACTOR, check};

/// The partitions of each topic. Its create is one batch, with one more record for the topic.
pub const PARTITIONS: usize = 10;

const FETCH_VERSION: i16 = 18;
const DESCRIBE_QUORUM_VERSION: i16 = 2;
const FIRST_FOLLOWER: i32 = 10_000;

const WARM_UP_CREATES: usize = 20;
const MEASURED_CREATES: usize = 100;
/// From the time when the last follower knows of a create to the next one.
const PAUSE: Duration = Duration::from_millis(30);
/// The duration of the creates without a pause.
const BUSY_TIME: Duration = Duration::from_secs(2);

/// The partitions of each large topic, the most that a controller creates at once.
const LARGE_PARTITIONS: i32 = 9_999;

/// When the last follower has learned that a create is committed, or the error of a follower.
type Report = anyhow::Result<Instant>;

/// A client that creates topics, and followers of the active controller.
pub struct FollowedQuorum {
    connection: Connection,
    follower_count: usize,
    create_count: usize,
    /// One for each create, in their order.
    reports: Receiver<Report>,
    /// Runs the followers until it is dropped.
    _runtime: Runtime,
}

impl FollowedQuorum {
    /// Connects the client and the followers, which begin at the high watermark.
    pub fn connect(quorum: &Quorum, follower_count: usize) -> anyhow::Result<FollowedQuorum> {
        let mut connection = quorum.connect()?;
        let position = committed_position(&mut connection)?;

        let (sender, reports) = mpsc::channel();
        let progress = Arc::new(Progress { follower_count, informed: Mutex::default(), sender });
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let mut rng = Rng::new(1);
        for id in (FIRST_FOLLOWER..).take(follower_count) {
            let position = FetchPartition { replica_directory_id: rng.uuid(), ..position.clone() };
            let follower = runtime
                .block_on(Follower::connect(quorum, id, position))
                .with_context(|| format!("follower {id} cannot connect; see `ulimit -n`"))?;
            runtime.spawn(follower.run(progress.clone()));
        }

        Ok(FollowedQuorum {
            connection,
            follower_count,
            create_count: 0,
            reports,
            _runtime: runtime,
        })
    }

    /// Creates topics with pauses, so that each create finds all followers waiting.
    pub fn measure_single_creates(
        &mut self,
        measurements: &mut Measurements,
    ) -> anyhow::Result<()> {
        let mut creates = Vec::new();
        let mut last_followers = Vec::new();
        for _ in 0..WARM_UP_CREATES + MEASURED_CREATES {
            let start = Instant::now();
            self.create_topic(PARTITIONS as i32)?;
            creates.push(start.elapsed());
            last_followers.extend(self.wait_for_followers()?.map(|at| at - start));
            thread::sleep(PAUSE);
        }

        let creates = DurationStats::of(creates.split_off(WARM_UP_CREATES));
        measurements.add_millis("create_p50_ms", creates.median());
        measurements.add_millis("create_p90_ms", creates.quantile(0.9));
        if self.follower_count > 0 {
            let last_followers = DurationStats::of(last_followers.split_off(WARM_UP_CREATES));
            measurements.add_millis("last_follower_p50_ms", last_followers.median());
        }
        Ok(())
    }

    /// Creates topics without a pause, so that the followers are always busy with earlier ones.
    pub fn measure_busy_creates(&mut self, measurements: &mut Measurements) -> anyhow::Result<()> {
        let mut starts = Vec::new();
        let mut creates = Vec::new();
        let end = Instant::now() + BUSY_TIME;
        while Instant::now() < end {
            let start = Instant::now();
            self.create_topic(PARTITIONS as i32)?;
            creates.push(start.elapsed());
            starts.push(start);
        }
        measurements.add_millis("busy_create_p50_ms", DurationStats::of(creates).median());

        let mut last_followers = Vec::new();
        for start in starts {
            last_followers.extend(self.wait_for_followers()?.map(|at| at - start));
        }
        if self.follower_count > 0 {
            let median = DurationStats::of(last_followers).median();
            measurements.add_millis("busy_last_follower_p50_ms", median);
        }
        Ok(())
    }

    /// Creates large topics without a pause, so that each follower has megabytes to fetch.
    pub fn measure_large_creates(
        &mut self,
        count: usize,
        measurements: &mut Measurements,
    ) -> anyhow::Result<()> {
        let start = Instant::now();
        let mut creates = Vec::new();
        for _ in 0..count {
            let start = Instant::now();
            self.create_topic(LARGE_PARTITIONS)?;
            creates.push(start.elapsed());
        }
        measurements.add_millis("large_create_p50_ms", DurationStats::of(creates).median());

        let mut last_follower = None;
        for _ in 0..count {
            last_follower = self.wait_for_followers()?;
        }
        if let Some(at) = last_follower {
            measurements.add_millis("large_last_follower_ms", at - start);
        }
        Ok(())
    }

    fn create_topic(&mut self, partitions: i32) -> anyhow::Result<()> {
        self.create_count += 1;
        let name = format!("followed-{}-{}", self.follower_count, self.create_count);
        let request = create_topics_request(&name, partitions, REPLICATION_FACTOR, false);
        check(&self.connection.call(CREATE_TOPICS_VERSION, &request)?)
    }

    /// When the last follower has learned of the next create. `None` without followers.
    fn wait_for_followers(&self) -> anyhow::Result<Option<Instant>> {
        if self.follower_count == 0 {
            return Ok(None);
        }
        let report = self.reports.recv_timeout(Duration::from_secs(60));
        report.context("a follower has not learned of a create")?.map(Some)
    }
}

/// The position of a follower that has all committed records.
fn committed_position(connection: &mut Connection) -> anyhow::Result<FetchPartition> {
    let request = DescribeQuorumRequest::for_metadata_log();
    let response: DescribeQuorumResponse = connection.call(DESCRIBE_QUORUM_VERSION, &request)?;

    let log = response.topics.first().and_then(|topic| topic.partitions.first());
    let log = log.filter(|log| log.error_code == ErrorCode::None);
    let log = log.with_context(|| format!("the quorum is not described: {response:?}"))?;
    Ok(FetchPartition {
        current_leader_epoch: log.leader_epoch,
        last_fetched_epoch: log.leader_epoch,
        fetch_offset: log.high_watermark,
        high_watermark: log.high_watermark,
        ..Default::default()
    })
}

/// Reports each create that all followers know to be committed.
struct Progress {
    follower_count: usize,
    /// For each create, the number of followers that know of it.
    informed: Mutex<Vec<usize>>,
    sender: Sender<Report>,
}

impl Progress {
    fn record_commit(&self, create: usize) {
        let mut informed = self.informed.lock().expect("no follower panics");
        if create == informed.len() {
            informed.push(0);
        }
        informed[create] += 1;
        if informed[create] == self.follower_count {
            self.report(Ok(Instant::now()));
        }
    }

    fn report(&self, report: Report) {
        // The measurement may be over.
        let _ = self.sender.send(report);
    }
}

struct Follower {
    stream: FramedStream,
    request: FetchRequest,
    /// The ends of the fetched creates that are not known to be committed.
    uncommitted_creates: VecDeque<i64>,
    committed_create_count: usize,
}

impl Follower {
    async fn connect(
        quorum: &Quorum,
        id: i32,
        position: FetchPartition,
    ) -> anyhow::Result<Follower> {
        let socket = TcpStream::connect(quorum.active_address()).await?;
        let topic = FetchTopic {
            topic_id: Uuid::METADATA_TOPIC,
            partitions: vec![position],
            ..Default::default()
        };
        let mut follower = Follower {
            stream: FramedStream::accept(socket, None, false, crate::unlimited_memory()).await?,
            request: FetchRequest {
                cluster_id: Some(quorum.cluster_id().into()),
                replica_state: ReplicaState { replica_id: id, ..Default::default() },
                topics: vec![topic],
                ..Default::default()
            },
            uncommitted_creates: VecDeque::new(),
            committed_create_count: 0,
        };

        // The first fetch does not wait. Its response shows that the connection is accepted, so the
        // next one does not overflow the controller's backlog.
        follower.fetch().await?;
        follower.request.max_wait_ms = 500;
        Ok(follower)
    }

    async fn run(mut self, progress: Arc<Progress>) {
        loop {
            let high_watermark = match self.fetch().await {
                Ok(high_watermark) => high_watermark,
                Err(error) => return progress.report(Err(error)),
            };
            while self.uncommitted_creates.front().is_some_and(|end| *end <= high_watermark) {
                self.uncommitted_creates.pop_front();
                progress.record_commit(self.committed_create_count);
                self.committed_create_count += 1;
            }
        }
    }

    /// Fetches once. Returns the high watermark.
    async fn fetch(&mut self) -> anyhow::Result<i64> {
        let header = request_header::<FetchRequest>(FETCH_VERSION, 0)?;
        self.stream.write_frame(encode_request(&header, &self.request)?).await?;
        let frame = self.stream.read_frame(MAX_FRAME).await?;
        let frame = frame.context("the controller has closed a follower's connection")?;

        let (_, response): (_, FetchResponse) = decode_response(FETCH_VERSION, &frame)?;
        let log = response.responses.first().and_then(|topic| topic.partitions.first());
        let log = log.with_context(|| format!("a fetch has failed: {response:?}"))?;
        ensure!(log.error_code == ErrorCode::None, "a fetch has failed: {:?}", log.error_code);

        let position = &mut self.request.topics[0].partitions[0];
        position.high_watermark = log.high_watermark;
        for batch in split_batches(log.records.clone().unwrap_or_default()) {
            let batch = batch?;
            position.fetch_offset = batch.end_offset().0;

            // The other batches have one NoOpRecord.
            if batch.record_count() > PARTITIONS {
                self.uncommitted_creates.push_back(position.fetch_offset);
            }
        }
        Ok(log.high_watermark)
    }
}
