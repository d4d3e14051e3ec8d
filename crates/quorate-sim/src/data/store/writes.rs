//! Turns the writes of the producers into requests, and checks their responses and their entries.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_broker::replicas::{LogEntry, ReplicaLog};
use quorate_metadata::PartitionId;
use quorate_store::{StoreError, StoreRequest, StoreResponse, Token, WriteId};
use quorate_types::{LeaderEpoch, NodeId, Uuid, WallTime};

use super::driver::SentRequest;
use super::{EMPTY_ENTRY, Store};
use crate::data::invariants::{LogContents, violation};
use crate::data::simulation::{DataEvent, DataSimulation};
use crate::data::{ClientWrite, Replication};
use crate::violation::CheckResult;

const STORED_ONCE: &str = "no write is stored twice or reordered";
const SAME_TOKEN: &str = "a retry gets the same token";
const TOKEN_NAMES_WRITE: &str = "a token names the entry of its write";
const REFUSED_NOT_STORED: &str = "a write that was refused in all attempts is in no log";
const SYNCED: &str = "a committed entry is synced on its leader and on each electable replica";
pub(super) const VALID_RESPONSE: &str = "a response fits its request";

/// The turn of a duplicate, for whose response no producer waits.
const NO_TURN: u64 = u64::MAX;

/// What has happened to all attempts of one write.
#[derive(Default)]
pub(super) struct WriteHistory {
    /// The attempts that have reached a node, and were not refused as having no effect.
    effective_attempts: u32,
    is_stored: bool,
    pub(super) tokens: Vec<Token>,
}

/// One attempt of a write.
#[derive(Clone, Copy)]
pub(super) struct SentWrite {
    broker: NodeId,
    producer: usize,
    turn: u64,
    write: ClientWrite,
    led_epoch: Option<LeaderEpoch>,
}

pub(super) fn write_id(write: ClientWrite, time: WallTime) -> WriteId {
    let writer = Uuid::from_bytes(i128::from(write.client).to_be_bytes());
    WriteId { writer, sequence: write.sequence as u64, time }
}

/// The sizes differ, so that the records of two logs rarely begin at the same byte.
pub(super) fn user_data(write: ClientWrite) -> Bytes {
    let mut data = [&write.client.to_be_bytes()[..], &write.sequence.to_be_bytes()].concat();
    data.resize(data.len() + padding_bytes(write), b'.');
    data.into()
}

pub(super) fn decode_user_data(data: &[u8]) -> Option<ClientWrite> {
    let (client, rest) = data.split_first_chunk()?;
    let (sequence, padding) = rest.split_first_chunk()?;
    let write = ClientWrite {
        client: i64::from_be_bytes(*client),
        sequence: i32::from_be_bytes(*sequence),
    };

    let is_intact = padding.len() == padding_bytes(write) && padding.iter().all(|b| *b == b'.');
    is_intact.then_some(write)
}

fn padding_bytes(write: ClientWrite) -> usize {
    [0, 0, 5, 30][write.sequence as usize % 4]
}

impl DataSimulation<Store> {
    pub(in crate::data) fn write_to_store(
        &mut self,
        producer: usize,
        turn: u64,
        broker: NodeId,
        write: ClientWrite,
    ) {
        if !self.store.processes.contains_key(&broker) {
            return;
        }
        let id = self.producers[producer].partition;
        self.history_of(id, write).effective_attempts += 1;

        let led_epoch = self.led_epoch(broker, id);
        let sent = SentRequest::Write(SentWrite { broker, producer, turn, write, led_epoch });
        let request = StoreRequest::Write(write_id(write, self.store.id_time), user_data(write));
        self.submit(broker, id, request, sent);

        // A duplicate arrives in the same batch, after the writer's next write, or at a successor.
        if self.nodes.rng.one_in(10) {
            let session_timeout = self.nodes.cluster.spec.session_timeout;
            let delays = [Duration::from_millis(1), self.pause_max, session_timeout * 2];
            let max_delay = delays[self.nodes.rng.index(delays.len())];
            let delay = self.nodes.rng.duration(Duration::ZERO, max_delay);
            let to = if self.nodes.rng.one_in(2) { broker } else { self.random_broker() };
            self.schedule(delay, DataEvent::ProduceArrives { producer, turn: NO_TURN, to, write });
        }
    }

    fn history_of(&mut self, id: PartitionId, write: ClientWrite) -> &mut WriteHistory {
        self.store.writes.entry((id, write.client, write.sequence)).or_default()
    }

    pub(super) fn on_write_response(
        &mut self,
        sent: SentWrite,
        result: Result<StoreResponse, StoreError>,
    ) -> CheckResult {
        let SentWrite { broker, producer, turn, write, .. } = sent;
        let id = self.producers[producer].partition;
        let later_writes = (id, write.client, write.sequence + 1)..=(id, write.client, i32::MAX);
        let is_superseded = self.store.writes.range(later_writes).any(|(_, later)| later.is_stored);

        match &result {
            Ok(StoreResponse::Written(token)) if token.partition == id => {
                self.on_written(sent, *token)?;
            }
            Ok(StoreResponse::Applied(token, reply)) => {
                self.on_written(sent, *token)?;
                self.check_digest(broker, id, Some(*token), reply)?;
            }
            // The writer's next command displaces the reply, and so does a jump of the clocks.
            Err(StoreError::AlreadyApplied { token }) => self.on_written(sent, *token)?,
            Err(StoreError::IdSuperseded) if is_superseded => {}
            Err(error) if error.is_retriable() => {
                self.nodes.note(Some(broker), || format!("refuses {write:?} with {error:?}"));
                if !error.may_have_taken_effect() {
                    self.history_of(id, write).effective_attempts -= 1;
                    self.check_refusals(broker, id, write)?;
                }
            }
            _ => {
                let detail = format!("{broker} responds to {write:?} with {result:?}");
                return Err(violation(VALID_RESPONSE, id, detail));
            }
        }

        // A writer may give up, and its earlier attempts may then arrive beside its next write.
        if result.is_err() && self.nodes.rng.one_in(20) {
            self.producers[producer].give_up(write);
        }
        if !self.nodes.rng.one_in(50) {
            self.respond_to_producer(producer, turn, write, result.is_ok());
        }
        Ok(())
    }

    /// An acknowledgement is a promise, whether the producer receives it or not.
    fn on_written(&mut self, sent: SentWrite, token: Token) -> CheckResult {
        let SentWrite { broker, write, .. } = sent;
        let Token { partition: id, offset, epoch } = token;
        self.nodes.history.add_to_hash(offset.0 as u64 ^ self.nodes.now.0);
        self.nodes.note(Some(broker), || {
            format!("acknowledges {write:?} at {offset} of epoch {epoch} in partition {}", id.index)
        });
        if self.write_of(token) != Some(write) {
            return Err(violation(TOKEN_NAMES_WRITE, id, format!("{write:?} gets {token:?}")));
        }

        // A duplicate of an old write is acknowledged even by a leader that cannot commit.
        if self.history_of(id, write).tokens.is_empty() {
            self.store.last_services.entry(id).or_default().write = self.nodes.now;
        }

        let leader_epoch = sent.led_epoch.map_or(epoch, |led| led.max(epoch));
        self.invariants.on_acknowledged(id, broker, leader_epoch, offset, write)?;
        self.on_committed(broker, token, write)?;

        let tokens = &mut self.history_of(id, write).tokens;
        if !tokens.contains(&token) {
            tokens.push(token);
        }
        let tokens = tokens.clone();
        if tokens.iter().filter(|token| !self.is_erased(**token)).count() > 1 {
            return Err(violation(SAME_TOKEN, id, format!("{write:?} has {tokens:?}")));
        }
        Ok(())
    }

    /// Checks an entry that `broker` has just acknowledged or shown to a reader.
    pub(super) fn check_synced(&self, broker: NodeId, token: Token) -> CheckResult {
        let Token { partition: id, offset, epoch } = token;

        // The winner of a forced election was not in the ISR of the replicas that it has bypassed.
        let known_epoch = self.led_epoch(broker, id).unwrap_or(epoch);
        let is_bypassed = self.is_bypassed(broker, id, known_epoch);

        for (&holder, process) in &self.store.processes {
            let incarnation = self.brokers[&holder].process.as_ref().map(|own| own.incarnation);
            let is_electable =
                incarnation.is_some_and(|own| self.invariants.is_electable(id, holder, own));
            let is_leader = holder == broker && self.led_epoch(broker, id).is_some();
            if !is_leader && (is_bypassed || !is_electable) {
                continue;
            }

            let found = process.replicas.with_replica(id, |replica| replica.log().epoch_at(offset));
            let synced_end = self.store.synced_ends.get(&(holder, id)).copied();
            if let Some(found) = found
                && (found != Some(epoch) || synced_end <= Some(offset))
            {
                let detail = format!(
                    "{broker} has committed offset {offset} of epoch {epoch}, where {holder} has \
                     the epoch {found:?} and has synced up to {synced_end:?}"
                );
                return Err(violation(SYNCED, id, detail));
            }
        }
        Ok(())
    }

    /// An entry has appeared in a log for the first time.
    pub(super) fn on_stored(
        &mut self,
        broker: NodeId,
        id: PartitionId,
        entry: &LogEntry,
    ) -> CheckResult {
        // The shared invariants report an entry that is damaged.
        let Some(write) = Store::decode(&entry.data).filter(|write| *write != EMPTY_ENTRY) else {
            return Ok(());
        };
        self.history_of(id, write).is_stored = true;
        self.check_refusals(broker, id, write)
    }

    fn check_refusals(&mut self, by: NodeId, id: PartitionId, write: ClientWrite) -> CheckResult {
        let history = self.history_of(id, write);
        if history.is_stored && history.effective_attempts == 0 {
            return Err(violation(REFUSED_NOT_STORED, id, format!("{write:?} at {by}")));
        }
        Ok(())
    }

    /// Checks the order of each writer's entries.
    pub(in crate::data) fn check_store_logs(
        &mut self,
        id: PartitionId,
        logs: &[LogContents],
    ) -> CheckResult {
        for log in logs {
            let mut last_sequences = BTreeMap::new();
            for entry in log.entries.iter().filter(|entry| !entry.data.is_empty()) {
                let Some(write) = Store::decode(&entry.data) else {
                    continue;
                };
                if last_sequences.insert(write.client, write.sequence) >= Some(write.sequence) {
                    let detail = format!("{} has {write:?} at {}", log.broker, entry.offset);
                    return Err(violation(STORED_ONCE, id, detail));
                }
            }

            // A restart may have found an append that had failed, which is at the end of the log.
            if let Some(last) = log.entries.last() {
                self.on_stored(log.broker, id, last)?;
            }
        }
        Ok(())
    }
}
