//! The workload: idempotent producers with `acks=all`, and consumers.

use std::time::Duration;

use bytes::Bytes;
use quorate_metadata::{Partition, PartitionId};
use quorate_protocol::batch::{ProducerSequence, UserBatch};
use quorate_protocol::messages::FetchRequest;
use quorate_protocol::messages::fetch::{FetchPartition, FetchTopic};
use quorate_types::{LeaderEpoch, NodeId, Offset, WallTime};

use super::Replication;
use super::brokers::broker_node;
use super::simulation::{DataEvent, DataSimulation};
use crate::violation::CheckResult;

const PRODUCERS_PER_PARTITION: usize = 2;
/// How many batches a producer sends without waiting for a response; one of these at random.
const IN_FLIGHT_COUNTS: [usize; 6] = [1, 1, 1, 1, 2, 3];
/// How long a producer waits for its responses before it sends the batches again.
const PRODUCE_TIMEOUT: Duration = Duration::from_millis(150);

/// A producer. It sends a few batches at once, and retries each until it is acknowledged.
pub(super) struct Producer {
    partition: PartitionId,
    /// The sequence of the next new batch.
    sequence: ProducerSequence,
    /// The batches without an acknowledgement, in order.
    batches: Vec<UserBatch>,
    awaited_responses: usize,
    /// The number of batches of this turn. It pauses once for each, which keeps the logs short.
    sent_batches: usize,
    /// Increases when it sends and when it has all responses. Timers and responses of earlier turns
    /// are ignored.
    turn: u64,
    /// The number of unclean elections of its partition when it got its id.
    unclean_elections: u64,
    /// The number of acknowledgements that it has received.
    pub(super) acknowledged: u64,
    pub(super) is_stopped: bool,
}

/// A Produce that waits for its response.
pub(super) struct PendingAppend<R: Replication> {
    producer: usize,
    turn: u64,
    batch: UserBatch,
    leader_epoch: LeaderEpoch,
    pending: R::PendingProduce,
}

fn first_sequence(producer_id: i64) -> ProducerSequence {
    ProducerSequence { producer_id, producer_epoch: 0, base_sequence: 0 }
}

impl<R: Replication> DataSimulation<R> {
    pub(super) fn start_clients(&mut self) {
        for producer in 0..self.partitions.len() * PRODUCERS_PER_PARTITION {
            self.producers.push(Producer {
                partition: self.partitions[producer / PRODUCERS_PER_PARTITION],
                sequence: first_sequence(producer as i64),
                batches: Vec::new(),
                awaited_responses: 0,
                sent_batches: 0,
                turn: 0,
                unclean_elections: 0,
                acknowledged: 0,
                is_stopped: false,
            });
            self.schedule(Duration::ZERO, DataEvent::SendProduce { producer, turn: 0 });
        }
        self.schedule(Duration::ZERO, DataEvent::Consume);
    }

    /// A partition in the metadata of a broker, which may be out of date.
    fn partition_on(&mut self, broker: NodeId, id: PartitionId) -> Option<Partition> {
        let (node, _) = broker_node(&mut self.nodes, broker)?;
        node.broker().metadata_cache().image().topics().partition(id)
    }

    /// The leader according to a random broker.
    fn find_leader(&mut self, id: PartitionId) -> Option<NodeId> {
        let asked = self.random_broker();
        self.partition_on(asked, id)?.leader
    }

    pub(super) fn send_produce(&mut self, index: usize, turn: u64) {
        let producer_count = self.producers.len() as i64;
        let producer = &mut self.producers[index];
        if producer.turn != turn || producer.is_stopped {
            return;
        }

        // The new leader may lack the producer's last batches, and would refuse its sequence for
        // ever.
        let unclean_elections = self.invariants.unclean_elections_of(producer.partition);
        if producer.unclean_elections != unclean_elections {
            producer.unclean_elections = unclean_elections;
            producer.sequence = first_sequence(producer.sequence.producer_id + producer_count);
            producer.batches.clear();
        }

        if producer.batches.is_empty() {
            for _ in 0..IN_FLIGHT_COUNTS[self.nodes.rng.index(IN_FLIGHT_COUNTS.len())] {
                let value = Bytes::copy_from_slice(&turn.to_be_bytes());
                let values = vec![value; 1 + self.nodes.rng.index(3)];
                let batch = UserBatch::encode(Some(producer.sequence), WallTime(0), &values);
                producer.batches.push(batch.expect("a small batch can be encoded"));
                producer.sequence.base_sequence += values.len() as i32;
            }
        }
        producer.sent_batches = producer.batches.len();
        producer.awaited_responses = producer.sent_batches;
        let batches = producer.batches.clone();
        let partition = producer.partition;

        let Some(to) = self.find_leader(partition) else {
            return self.schedule_next_produce(index);
        };
        self.producers[index].turn += 1;
        let producer = index;
        let turn = turn + 1;
        self.schedule(PRODUCE_TIMEOUT, DataEvent::SendProduce { producer, turn });

        // A late request arrives after its retry. The batches behind it arrive first, with a gap.
        let mut in_order = Duration::ZERO;
        for batch in batches {
            in_order += self.latency();
            let delay = if self.nodes.rng.one_in(50) { PRODUCE_TIMEOUT * 3 / 2 } else { in_order };
            self.schedule(delay, DataEvent::ProduceArrives { producer, turn, to, batch });
        }
    }

    fn schedule_next_produce(&mut self, producer: usize) {
        self.producers[producer].turn += 1;
        let Producer { turn, sent_batches, .. } = self.producers[producer];
        let pause = self.pause() * sent_batches as u32;
        self.schedule(pause, DataEvent::SendProduce { producer, turn });
    }

    pub(super) fn on_produce(&mut self, producer: usize, turn: u64, to: NodeId, batch: UserBatch) {
        let id = self.producers[producer].partition;
        let leader_epoch = self.partition_on(to, id).unwrap_or_default().leader_epoch;
        let Some(process) = self.process(to) else {
            return;
        };
        match process.replication.produce(id, batch.bytes().clone()) {
            Ok(pending) => {
                process.appends.push(PendingAppend { producer, turn, batch, leader_epoch, pending })
            }
            Err(_) => self.respond_to_producer(producer, turn, &batch, false),
        }
    }

    /// Responds to the appends that no longer wait.
    pub(super) fn complete_produces(&mut self) -> CheckResult {
        let mut completed = Vec::new();
        for (id, broker) in &mut self.brokers {
            let Some(process) = &mut broker.process else {
                continue;
            };
            process.appends.retain(|append| {
                let Some(result) = process.replication.poll_produce(&append.pending) else {
                    return true;
                };
                let batch = append.batch.clone();
                completed.push((
                    *id,
                    append.producer,
                    append.turn,
                    batch,
                    append.leader_epoch,
                    result,
                ));
                false
            });
        }

        for (broker, producer, turn, batch, leader_epoch, result) in completed {
            // An acknowledgement is a promise, whether the producer receives it or not.
            if let Ok(offset) = result {
                let id = self.producers[producer].partition;
                self.nodes.history.add_to_hash(offset.0 as u64 ^ self.nodes.now.0);
                self.nodes.note(Some(broker), || {
                    format!("acknowledges offset {offset} of partition {}", id.index)
                });
                self.invariants.on_acknowledged(id, leader_epoch, offset, &batch)?;
            }
            if !self.nodes.rng.one_in(50) {
                self.respond_to_producer(producer, turn, &batch, result.is_ok());
            }
        }
        Ok(())
    }

    fn respond_to_producer(
        &mut self,
        index: usize,
        turn: u64,
        batch: &UserBatch,
        is_acknowledged: bool,
    ) {
        let producer = &mut self.producers[index];
        if producer.turn != turn {
            return;
        }

        if is_acknowledged {
            producer.batches.retain(|sent| sent.header().producer != batch.header().producer);
            producer.acknowledged += 1;
        }
        producer.awaited_responses -= 1;
        if producer.awaited_responses == 0 {
            self.schedule_next_produce(index);
        }
    }

    /// A consumer fetches from the last batch that was acknowledged or consumed.
    pub(super) fn consume(&mut self) -> CheckResult {
        let pause = self.pause();
        self.schedule(pause, DataEvent::Consume);

        let id = self.partitions[self.nodes.rng.index(self.partitions.len())];
        let Some(broker) = self.find_leader(id) else {
            return Ok(());
        };
        let leader_epoch = self.partition_on(broker, id).unwrap_or_default().leader_epoch;
        let partition = FetchPartition {
            partition: id.index,
            fetch_offset: self.invariants.last_committed_offset(id).0,
            partition_max_bytes: 1 << 20,
            ..Default::default()
        };
        let topic =
            FetchTopic { topic_id: id.topic.0, partitions: vec![partition], ..Default::default() };
        let request =
            FetchRequest { topics: vec![topic], max_bytes: 1 << 20, ..Default::default() };

        let now = self.clock(broker).mono;
        let Some(process) = self.process(broker) else {
            return Ok(());
        };
        let response = process.replication.handle_fetch(now, &request);
        let mut has_read_new_batch = false;
        for data in response.responses.into_iter().flat_map(|topic| topic.partitions) {
            let batches = data.records.unwrap_or_default();
            let high_watermark = Offset(data.high_watermark);
            has_read_new_batch |=
                self.invariants.on_consumed(id, leader_epoch, batches, high_watermark)?;
        }

        // The response's high watermark is the leader's own claim. The replicas must have the batch
        // now, before their next fetch hides that it was shown too early.
        if has_read_new_batch {
            self.check_logs(id)?;
        }
        Ok(())
    }
}
