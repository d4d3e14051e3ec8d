//! A producer and a consumer of numbered records, for the tour.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use quorate::Clock;
use quorate_client::blocking::Client;
use quorate_metadata::PartitionId;
use quorate_protocol::batch::{ProducerSequence, UserBatch};
use quorate_protocol::messages::fetch::{FetchPartition, FetchTopic};
use quorate_protocol::messages::produce::{PartitionProduceData, TopicProduceData};
use quorate_protocol::messages::{FetchRequest, InitProducerIdRequest, ProduceRequest};
use quorate_types::ErrorCode;

/// How long a request is retried. Replacing a crashed leader can take up to about 10 s.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// A client of one partition.
pub struct PartitionClient {
    client: Client,
    topic: &'static str,
    id: PartitionId,
}

impl PartitionClient {
    /// Connects to the brokers.
    pub fn connect(brokers: &str, topic: &'static str, id: PartitionId) -> anyhow::Result<Self> {
        Ok(PartitionClient { client: Client::connect(brokers)?, topic, id })
    }

    /// Whether the partition contains exactly the numbers `0..count`, in order.
    pub fn has_numbers(&self, count: i32) -> anyhow::Result<bool> {
        let mut values = Vec::new();
        loop {
            let (batches, high_watermark) = self.retry(|| {
                let (batches, high_watermark) = self.fetch(values.len() as i64)?;
                // A new leader learns the high watermark from the first fetches of its followers.
                if high_watermark < i64::from(count) {
                    bail!("the high watermark is {high_watermark}, after {count} records");
                }
                Ok((batches, high_watermark))
            })?;

            for batch in UserBatch::split(batches) {
                for record in batch?.records() {
                    values.push(record?.value.unwrap_or_default());
                }
            }
            if values.len() as i64 >= high_watermark {
                return Ok(values.into_iter().eq((0..count).map(|number| number.to_string())));
            }
        }
    }

    fn init_producer_id(&self) -> anyhow::Result<i64> {
        let response = self.client.send(&InitProducerIdRequest::default())?;
        check(response.error_code)?;
        Ok(response.producer_id)
    }

    /// Writes a number with acks=all. It doubles as the sequence number, so a retry is idempotent.
    fn produce(&self, producer_id: i64, number: i32) -> anyhow::Result<()> {
        let producer = ProducerSequence { producer_id, producer_epoch: 0, base_sequence: number };
        let values = [number.to_string().into()];
        let batch = UserBatch::encode(Some(producer), Clock::new().now().wall, &values)?;

        let records = Some(batch.bytes().clone());
        let partition =
            PartitionProduceData { index: self.id.index, records, ..Default::default() };
        let topic = TopicProduceData {
            topic_id: self.id.topic.0,
            partition_data: vec![partition],
            ..Default::default()
        };
        let request = ProduceRequest {
            acks: -1,
            timeout_ms: 15_000,
            topic_data: vec![topic],
            ..Default::default()
        };

        let leader = self.client.leader(self.topic, self.id.index)?;
        let response = self.client.send_to(leader.id, &request)?;
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
        check(partitions.next().context("the response is empty")?.error_code)
    }

    /// The batches from an offset on, and the high watermark.
    fn fetch(&self, fetch_offset: i64) -> anyhow::Result<(Bytes, i64)> {
        let partition = FetchPartition {
            partition: self.id.index,
            fetch_offset,
            partition_max_bytes: 1 << 20,
            ..Default::default()
        };
        let topic = FetchTopic {
            topic_id: self.id.topic.0,
            partitions: vec![partition],
            ..Default::default()
        };
        let request = FetchRequest { topics: vec![topic], ..Default::default() };

        let leader = self.client.leader(self.topic, self.id.index)?;
        let response = self.client.send_to(leader.id, &request)?;
        let mut partitions = response.responses.into_iter().flat_map(|topic| topic.partitions);
        let data = partitions.next().context("the response is empty")?;
        check(data.error_code)?;
        Ok((data.records.unwrap_or_default(), data.high_watermark))
    }

    /// Retries a request until it succeeds, and looks the leader up again after each failure.
    fn retry<T>(&self, request: impl Fn() -> anyhow::Result<T>) -> anyhow::Result<T> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            let result = request();
            if result.is_ok() || Instant::now() > deadline {
                return result;
            }
            self.client.invalidate_metadata_on_error(ErrorCode::NotLeaderOrFollower);
            thread::sleep(Duration::from_millis(50));
        }
    }
}

fn check(error: ErrorCode) -> anyhow::Result<()> {
    if error.is_none() { Ok(()) } else { Err(anyhow!("{error}")) }
}

/// A thread that writes the numbers from 0 on, one after the other.
pub struct NumberWriter {
    stop: Arc<AtomicBool>,
    acknowledged_count: Arc<AtomicI32>,
    thread: JoinHandle<anyhow::Result<()>>,
}

impl NumberWriter {
    /// Starts to write.
    pub fn start(client: PartitionClient) -> NumberWriter {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged_count = Arc::new(AtomicI32::new(0));
        let stopped = stop.clone();
        let count = acknowledged_count.clone();

        let thread = thread::spawn(move || {
            let producer_id = client.retry(|| client.init_producer_id())?;
            while !stopped.load(Ordering::Relaxed) {
                let number = count.load(Ordering::Relaxed);
                client.retry(|| client.produce(producer_id, number))?;
                count.store(number + 1, Ordering::Relaxed);
            }
            Ok(())
        });
        NumberWriter { stop, acknowledged_count, thread }
    }

    /// How many numbers are acknowledged.
    pub fn acknowledged_count(&self) -> i32 {
        self.acknowledged_count.load(Ordering::Relaxed)
    }

    /// Stops after the next acknowledgement; returns how many numbers are written.
    pub fn stop(self) -> anyhow::Result<i32> {
        self.stop.store(true, Ordering::Relaxed);
        match self.thread.join() {
            Ok(result) => result.map(|()| self.acknowledged_count.load(Ordering::Relaxed)),
            Err(_) => bail!("the thread that writes records panicked"),
        }
    }
}
