//! The workload: producers that retry until their writes are committed, and consumers.

use std::time::Duration;

use quorate_broker::replicas::AppendedEntry;
use quorate_metadata::{Partition, PartitionId};
use quorate_types::{ErrorCode, NodeId};

use super::brokers::broker_node;
use super::simulation::{DataEvent, DataSimulation};
use super::{ClientWrite, Replication};
use crate::violation::CheckResult;

const PRODUCERS_PER_PARTITION: usize = 2;
/// How many writes a producer sends without waiting for a response; one of these at random.
const IN_FLIGHT_COUNTS: [usize; 6] = [1, 1, 1, 1, 2, 3];
/// How long a producer waits for its responses before it sends the writes again.
const PRODUCE_TIMEOUT: Duration = Duration::from_millis(150);

/// A producer. It sends a few writes at once, and retries each until it is acknowledged.
pub(super) struct Producer {
    pub(super) partition: PartitionId,
    next_write: ClientWrite,
    /// The writes without an acknowledgement, in order.
    writes: Vec<ClientWrite>,
    awaited_responses: usize,
    /// The number of writes of this turn. It pauses once for each, which keeps the logs short.
    sent_writes: usize,
    /// Increases when it sends and when it has all responses. Timers and responses of earlier turns
    /// are ignored.
    turn: u64,
    /// The number of writes that its partition had lost when the producer got its id.
    lost_writes: u64,
    /// The number of acknowledgements that it has received.
    pub(super) acknowledged: u64,
    pub(super) is_paused: bool,
}

impl Producer {
    /// Stops the retries of a write.
    pub(super) fn give_up(&mut self, write: ClientWrite) {
        self.writes.retain(|sent| *sent != write);
    }
}

/// A write that waits for its response.
pub(super) struct PendingAppend {
    producer: usize,
    turn: u64,
    write: ClientWrite,
    entry: AppendedEntry,
}

impl<R: Replication> DataSimulation<R> {
    /// Starts the producers of the partitions that have none yet.
    pub(super) fn start_producers(&mut self) {
        let has_producer =
            |id: &PartitionId| self.producers.iter().any(|producer| producer.partition == *id);
        let new: Vec<_> = self.partitions.iter().copied().filter(|id| !has_producer(id)).collect();

        for partition in new.into_iter().flat_map(|id| [id; PRODUCERS_PER_PARTITION]) {
            let producer = self.producers.len();
            self.producers.push(Producer {
                partition,
                next_write: ClientWrite { client: producer as i64, sequence: 0 },
                writes: Vec::new(),
                awaited_responses: 0,
                sent_writes: 0,
                turn: 0,
                lost_writes: 0,
                acknowledged: 0,
                is_paused: false,
            });
            self.schedule(Duration::ZERO, DataEvent::SendProduce { producer, turn: 0 });
        }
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
        if producer.turn != turn {
            return;
        }
        if producer.is_paused {
            return self
                .schedule(PRODUCE_TIMEOUT, DataEvent::SendProduce { producer: index, turn });
        }

        // The new leader may lack the producer's last writes, and would refuse its sequence for
        // ever.
        let lost_writes = self.invariants.lost_writes_of(producer.partition);
        if producer.lost_writes != lost_writes {
            producer.lost_writes = lost_writes;
            producer.next_write.client += producer_count;
            producer.next_write.sequence = 0;
            producer.writes.clear();
        }

        if producer.writes.is_empty() {
            // A writer of a store has one write in flight.
            let count = IN_FLIGHT_COUNTS[self.nodes.rng.index(IN_FLIGHT_COUNTS.len())];
            for _ in 0..if self.store_cast.is_some() { 1 } else { count } {
                producer.writes.push(producer.next_write);
                producer.next_write.sequence += 1;
            }
        }
        producer.sent_writes = producer.writes.len();
        producer.awaited_responses = producer.sent_writes;
        let writes = producer.writes.clone();
        let partition = producer.partition;

        let Some(to) = self.find_leader(partition) else {
            return self.schedule_next_produce(index);
        };
        self.producers[index].turn += 1;
        let producer = index;
        let turn = turn + 1;
        self.schedule(PRODUCE_TIMEOUT, DataEvent::SendProduce { producer, turn });

        // A late request arrives after its retry. The writes behind it arrive first, with a gap.
        let mut in_order = Duration::ZERO;
        for write in writes {
            in_order += self.latency();
            let delay = if self.nodes.rng.one_in(50) { PRODUCE_TIMEOUT * 3 / 2 } else { in_order };
            self.schedule(delay, DataEvent::ProduceArrives { producer, turn, to, write });
        }
    }

    fn schedule_next_produce(&mut self, producer: usize) {
        self.producers[producer].turn += 1;
        let Producer { turn, sent_writes, .. } = self.producers[producer];
        let pause = self.pause() * sent_writes as u32;
        self.schedule(pause, DataEvent::SendProduce { producer, turn });
    }

    pub(super) fn on_produce(
        &mut self,
        producer: usize,
        turn: u64,
        to: NodeId,
        write: ClientWrite,
    ) {
        if let Some(this) = self.as_store() {
            return this.write_to_store(producer, turn, to, write);
        }

        let id = self.producers[producer].partition;
        let Some(process) = self.brokers.get_mut(&to).and_then(|broker| broker.process.as_mut())
        else {
            return;
        };
        match R::append(&mut process.storage, id, write) {
            Ok(entry) => {
                R::with_replica(&mut process.storage, id, |replica| {
                    self.archives.entry(id).or_default().on_append(replica.log(), entry.offset);
                });
                process.appends.push(PendingAppend { producer, turn, write, entry });
            }
            Err(_) => self.respond_to_producer(producer, turn, write, false),
        }
    }

    /// Responds to the appends that no longer wait.
    pub(super) fn complete_produces(&mut self) -> CheckResult {
        let mut completed = Vec::new();
        for (id, broker) in &mut self.brokers {
            let Some(process) = &mut broker.process else {
                continue;
            };
            let has_ended = |append: &mut PendingAppend| {
                append.entry.isr.is_committed(append.entry.end) != Ok(false)
            };
            completed.extend(process.appends.extract_if(.., has_ended).map(|append| (*id, append)));
        }

        for (broker, PendingAppend { producer, turn, write, entry }) in completed {
            let AppendedEntry { offset, end, isr } = entry;
            let is_committed = isr.is_committed(end) == Ok(true);

            // An acknowledgement is a promise, whether the producer receives it or not.
            if is_committed {
                let id = self.producers[producer].partition;
                self.nodes.history.add_to_hash(offset.0 as u64 ^ self.nodes.now.0);
                self.nodes.note(Some(broker), || {
                    format!("acknowledges offset {offset} of partition {}", id.index)
                });
                self.invariants.on_acknowledged(id, broker, isr.leader_epoch(), offset, write)?;
            }
            if !self.nodes.rng.one_in(50) {
                self.respond_to_producer(producer, turn, write, is_committed);
            }
        }
        Ok(())
    }

    pub(super) fn respond_to_producer(
        &mut self,
        index: usize,
        turn: u64,
        write: ClientWrite,
        is_acknowledged: bool,
    ) {
        let producer = &mut self.producers[index];
        if producer.turn != turn {
            return;
        }

        if is_acknowledged {
            producer.writes.retain(|sent| *sent != write);
            producer.acknowledged += 1;
        }
        producer.awaited_responses -= 1;
        if producer.awaited_responses == 0 {
            self.schedule_next_produce(index);
        }
    }

    /// A consumer fetches from the last write that was acknowledged or consumed.
    pub(super) fn consume(&mut self) -> CheckResult {
        let pause = self.pause();
        self.schedule(pause, DataEvent::Consume);

        let id = self.partitions[self.nodes.rng.index(self.partitions.len())];
        if let Some(this) = self.as_store() {
            this.read_from_store(id);
            return Ok(());
        }

        let Some(broker) = self.find_leader(id) else {
            return Ok(());
        };
        let from = self.invariants.last_committed_offset(id);
        let Some(process) = self.process(broker) else {
            return Ok(());
        };

        let read = R::with_replica(&mut process.storage, id, |replica| {
            Ok::<_, ErrorCode>((replica.leader_isr(None)?, replica.read_committed(from, 1 << 20)?))
        });
        let Some(Ok((isr, entries))) = read else {
            return Ok(());
        };
        let has_read_new_write = self.invariants.on_consumed(
            id,
            broker,
            isr.leader_epoch(),
            &entries,
            isr.high_watermark(),
        )?;

        // The response's high watermark is the leader's own claim. The replicas must have the write
        // now, before their next fetch hides that it was shown too early.
        if has_read_new_write {
            self.check_logs(id)?;
        }
        Ok(())
    }
}
