//! The invariants of records. They know only the committed metadata, the responses to clients, and
//! the bytes of the logs.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_metadata::{LeaderRecovery, MetadataImage, Partition, PartitionId};
use quorate_protocol::batch::{UserBatch, UserBatchHeader};
use quorate_types::{IncarnationId, LeaderEpoch, NodeId, Offset};

use super::run::TOPIC;
use crate::violation::{CheckResult, InvariantViolation};

const NOT_LOST: &str = "an acknowledged record is never lost";
const ELECTABLE_HAS_ALL: &str = "a replica that can be elected has all acknowledged records";
const IN_SEQUENCE: &str = "no record is doubled, skipped or reordered";
const CLEAN_STOPS_MARKED: &str = "a clean stop is marked as clean";
const CLEAN_ELECTIONS: &str = "no election is unclean after at most one unclean stop";
const BELOW_HIGH_WATERMARK: &str = "consumers see nothing above the high watermark";
const REPLICAS_AGREE: &str = "replicas agree below their high watermarks";
const VALID_BATCHES: &str = "a log consists of whole batches without gaps";

/// The offset, the length, the leader epoch and the format come first. Brokers change nothing after
/// them.
const CONTENT_START: usize = 17;

/// The log of a replica in a running process.
pub(super) struct ReplicaLog {
    pub(super) broker: NodeId,
    pub(super) incarnation: IncarnationId,
    pub(super) batches: Bytes,
    pub(super) high_watermark: Offset,
}

/// A partition that the controller has changed.
pub(super) struct ChangedPartition {
    pub(super) id: PartitionId,
    pub(super) partition: Partition,
    /// A replica that the leader has added to the ISR.
    pub(super) new_member: Option<NodeId>,
}

#[derive(Default)]
pub(super) struct DataInvariants {
    clean_starts: BTreeMap<IncarnationId, CleanStart>,
    registrations: BTreeMap<NodeId, IncarnationId>,
    partitions: BTreeMap<PartitionId, PartitionHistory>,
    pub(super) acknowledged: u64,
    pub(super) consumed: u64,
    pub(super) leader_changes: u64,
}

/// The start of a process after a stop that the simulator has seen to be clean.
struct CleanStart {
    predecessor: IncarnationId,
    /// Whether it has found the clean-shutdown file.
    is_marked_clean: bool,
}

#[derive(Default)]
struct PartitionHistory {
    state: Partition,
    /// The replicas that have registered after an unclean stop since the ISR was last full.
    unclean_stops: BTreeSet<NodeId>,
    unclean_elections: u64,
    /// The epoch of the last unclean election. The promises of earlier leaders are void.
    first_binding_epoch: LeaderEpoch,
    /// The contents of the batches that were acknowledged or consumed, by their offsets.
    committed: BTreeMap<Offset, Bytes>,
}

impl DataInvariants {
    pub(super) fn unclean_elections(&self) -> u64 {
        self.partitions.values().map(|history| history.unclean_elections).sum()
    }

    pub(super) fn unclean_elections_of(&self, id: PartitionId) -> u64 {
        self.partitions.get(&id).map_or(0, |history| history.unclean_elections)
    }

    /// The offset of the last batch that was acknowledged or consumed.
    pub(super) fn last_committed_offset(&self, id: PartitionId) -> Offset {
        let last = self.partitions.get(&id).and_then(|it| it.committed.keys().next_back());
        last.copied().unwrap_or(Offset::ZERO)
    }

    /// A process starts. `clean_predecessor` is the one before it, if that has stopped cleanly.
    pub(super) fn on_start(
        &mut self,
        process: IncarnationId,
        clean_predecessor: Option<IncarnationId>,
        is_marked_clean: bool,
    ) {
        let start =
            clean_predecessor.map(|predecessor| CleanStart { predecessor, is_marked_clean });
        self.clean_starts.extend(start.map(|start| (process, start)));
    }

    /// New metadata is committed.
    pub(super) fn on_metadata(
        &mut self,
        image: &MetadataImage,
    ) -> Result<Vec<ChangedPartition>, InvariantViolation> {
        // A stop counts from the next registration. Until then the ISR may be full with the dead
        // broker.
        for broker in image.brokers() {
            let before = self.registrations.insert(broker.id, broker.incarnation);
            let Some(before) = before.filter(|before| *before != broker.incarnation) else {
                continue;
            };
            match self.clean_starts.get(&broker.incarnation).filter(|it| it.predecessor == before) {
                Some(start) if start.is_marked_clean => {}
                Some(_) => {
                    let detail = format!("{} has found no mark at its start", broker.id);
                    return Err(InvariantViolation::new(CLEAN_STOPS_MARKED, detail));
                }
                None => {
                    for history in self.partitions.values_mut() {
                        history.unclean_stops.insert(broker.id);
                    }
                }
            }
        }

        let mut changes = Vec::new();
        // The topics of a manager have other numbers of replicas and minimum ISRs, and no records.
        if let Some(topic) = image.topics().by_name(TOPIC) {
            for (index, partition) in topic.partitions() {
                let id = PartitionId::new(topic.id(), index);
                let history = self.partitions.entry(id).or_default();
                if history.state == partition {
                    continue;
                }

                let is_same_epoch = history.state.leader_epoch == partition.leader_epoch;
                self.leader_changes += u64::from(!is_same_epoch);
                let is_new = |member: &NodeId| is_same_epoch && !history.state.is_in_isr(*member);
                let new_member = partition.isr.iter().copied().find(is_new);
                history.apply_state(id, &partition)?;
                changes.push(ChangedPartition { id, partition, new_member });
            }
        }
        Ok(changes)
    }

    /// A leader has acknowledged a batch.
    pub(super) fn on_acknowledged(
        &mut self,
        id: PartitionId,
        leader_epoch: LeaderEpoch,
        offset: Offset,
        batch: &UserBatch,
    ) -> CheckResult {
        self.acknowledged += 1;
        self.partitions.entry(id).or_default().add_committed(id, leader_epoch, offset, batch)
    }

    /// A leader has responded to a consumer. Returns whether a batch was not known as committed
    /// yet.
    pub(super) fn on_consumed(
        &mut self,
        id: PartitionId,
        leader_epoch: LeaderEpoch,
        batches: Bytes,
        high_watermark: Offset,
    ) -> Result<bool, InvariantViolation> {
        let history = self.partitions.entry(id).or_default();
        let known = history.committed.len();
        for batch in UserBatch::split(batches) {
            let batch = batch.map_err(|error| violation(VALID_BATCHES, id, error))?;
            let header = batch.header();
            if header.end_offset() > high_watermark {
                let detail = format!("it read to {} of {high_watermark}", header.end_offset());
                return Err(violation(BELOW_HIGH_WATERMARK, id, detail));
            }

            // The high watermark itself may be wrong. So the caller looks for a new batch in the
            // logs.
            self.consumed += 1;
            history.add_committed(id, leader_epoch, header.base_offset, &batch)?;
        }
        Ok(history.committed.len() > known)
    }

    pub(super) fn check_logs(&self, id: PartitionId, logs: &[ReplicaLog]) -> CheckResult {
        let longest_log = logs.iter().max_by_key(|log| log.batches.len());
        let (Some(history), Some(longest_log)) = (self.partitions.get(&id), longest_log) else {
            return Ok(());
        };

        // Most logs are the start of the longest one, and need not be parsed again.
        let all = split_log(id, longest_log)?;
        let mut sizes = vec![0];
        for (index, (header, _)) in all.iter().enumerate() {
            sizes.push(sizes[index] + header.size);
        }

        let mut committed_prefixes: Vec<(NodeId, &[u8])> = Vec::new();
        for log in logs {
            let batches = match sizes.binary_search(&log.batches.len()) {
                Ok(count) if longest_log.batches.starts_with(&log.batches) => {
                    Cow::Borrowed(&all[..count])
                }
                _ => Cow::Owned(split_log(id, log)?),
            };

            // A process after a crash is in the ISR only until the controller learns of it.
            let registered = self.registrations.get(&log.broker).copied();
            let is_electable = registered == Some(log.incarnation)
                && (history.state.is_in_isr(log.broker) || history.state.is_in_elr(log.broker));
            if is_electable {
                history.check_has_committed(id, log.broker, &batches)?;
            }

            // After an unclean election the others have a part of the old history until they
            // truncate.
            if is_electable || history.unclean_elections == 0 {
                let count =
                    batches.partition_point(|(it, _)| it.end_offset() <= log.high_watermark);
                let above: usize = batches[count..].iter().map(|(header, _)| header.size).sum();
                let size = log.batches.len() - above;
                committed_prefixes.push((log.broker, &log.batches[..size]));
            }
        }

        // If each is a prefix of the longest, all agree.
        let longest = committed_prefixes.iter().max_by_key(|(_, bytes)| bytes.len());
        for (broker, bytes) in &committed_prefixes {
            if let Some((other, _)) = longest.filter(|(_, longest)| !longest.starts_with(bytes)) {
                return Err(violation(REPLICAS_AGREE, id, format!("{broker} and {other} differ")));
            }
        }
        Ok(())
    }
}

impl PartitionHistory {
    fn apply_state(&mut self, id: PartitionId, partition: &Partition) -> CheckResult {
        // The controller reports an unclean election with this state of the new leader (KIP-704).
        let is_unclean = partition.leader_recovery == LeaderRecovery::Recovering
            && partition.leader.is_some()
            && partition.leader_epoch != self.state.leader_epoch;
        if is_unclean {
            if self.unclean_stops.len() <= 1 {
                let detail =
                    format!("{partition:?} after unclean stops of {:?}", self.unclean_stops);
                return Err(violation(CLEAN_ELECTIONS, id, detail));
            }
            self.unclean_elections += 1;
            self.first_binding_epoch = partition.leader_epoch;
            self.committed.clear();
        }

        if partition.isr.len() == partition.replicas.len() {
            self.unclean_stops.clear();
        }
        self.state = partition.clone();
        Ok(())
    }

    fn add_committed(
        &mut self,
        id: PartitionId,
        leader_epoch: LeaderEpoch,
        offset: Offset,
        batch: &UserBatch,
    ) -> CheckResult {
        if leader_epoch < self.first_binding_epoch {
            return Ok(());
        }
        let content = batch.bytes().slice(CONTENT_START..);
        if *self.committed.entry(offset).or_insert_with(|| content.clone()) != content {
            return Err(violation(NOT_LOST, id, format!("another one has got offset {offset}")));
        }
        Ok(())
    }

    fn check_has_committed(
        &self,
        id: PartitionId,
        broker: NodeId,
        batches: &[(UserBatchHeader, &[u8])],
    ) -> CheckResult {
        let mut batches = batches.iter();
        for (offset, content) in &self.committed {
            let found = batches.find(|(header, _)| header.base_offset >= *offset);
            if found.is_none_or(|(header, found)| header.base_offset != *offset || found != content)
            {
                let is_leader = self.state.leader == Some(broker);
                let detail = format!("{broker} lacks offset {offset} in {:?}", self.state);
                return Err(violation(
                    if is_leader { NOT_LOST } else { ELECTABLE_HAS_ALL },
                    id,
                    detail,
                ));
            }
        }
        Ok(())
    }
}

/// The headers and contents of a log's batches. The sequences of each producer must be contiguous.
fn split_log(
    id: PartitionId,
    log: &ReplicaLog,
) -> Result<Vec<(UserBatchHeader, &[u8])>, InvariantViolation> {
    let mut batches = Vec::new();
    let mut next_sequences = BTreeMap::new();
    let mut rest = &log.batches[..];
    let mut end = Offset::ZERO;
    while !rest.is_empty() {
        let header = UserBatchHeader::parse(rest).ok().flatten();
        let Some(header) = header.filter(|it| it.size <= rest.len() && it.base_offset == end)
        else {
            return Err(violation(VALID_BATCHES, id, format!("at {end} on {}", log.broker)));
        };
        if let Some(producer) = header.producer {
            let expected = next_sequences.entry(producer.producer_id).or_insert(0);
            if producer.base_sequence != *expected {
                let detail = format!("{} has {producer:?} at {end}, not {expected}", log.broker);
                return Err(violation(IN_SEQUENCE, id, detail));
            }
            *expected += header.record_count;
        }

        batches.push((header, &rest[CONTENT_START..header.size]));
        rest = &rest[header.size..];
        end = header.end_offset();
    }
    Ok(batches)
}

fn violation(
    invariant: &'static str,
    id: PartitionId,
    detail: impl std::fmt::Display,
) -> InvariantViolation {
    InvariantViolation::new(invariant, format!("partition {}: {detail}", id.index))
}

#[cfg(test)]
mod tests {
    use quorate_protocol::batch::ProducerSequence;
    use quorate_types::{TopicId, Uuid, WallTime};

    use super::*;

    const ID: PartitionId = PartitionId { topic: TopicId(Uuid::ZERO), index: 0 };
    const PROCESS: IncarnationId = IncarnationId(Uuid::ZERO);

    /// The tens of `number` are the producer, and the ones its sequence.
    fn batch(offset: i64, number: i32) -> UserBatch {
        let producer_id = i64::from(number / 10);
        let base_sequence = number % 10;
        let producer = ProducerSequence { producer_id, producer_epoch: 0, base_sequence };
        let batch = UserBatch::encode(Some(producer), WallTime(0), &[Bytes::new()]).unwrap();
        batch.with_position(Offset(offset), LeaderEpoch(0))
    }

    /// A log of batches with these numbers, all below its high watermark.
    fn log(broker: i32, sequences: &[i32]) -> ReplicaLog {
        let batches = (0..).zip(sequences).flat_map(|(at, it)| batch(at, *it).bytes().to_vec());
        let high_watermark = Offset(sequences.len() as i64);
        ReplicaLog {
            broker: NodeId(broker),
            incarnation: PROCESS,
            batches: batches.collect(),
            high_watermark,
        }
    }

    /// Broker 1 leads, 2 is in the ELR, and 3 in neither. The first record is acknowledged.
    fn invariants() -> DataInvariants {
        let registrations = [1, 2, 3].map(|id| (NodeId(id), PROCESS)).into();
        let mut invariants = DataInvariants { registrations, ..DataInvariants::default() };
        invariants.partitions.entry(ID).or_default().state = Partition {
            replicas: [1, 2, 3].map(NodeId).into_iter().collect(),
            isr: [NodeId(1)].into_iter().collect(),
            elr: [NodeId(2)].into_iter().collect(),
            leader: Some(NodeId(1)),
            ..Partition::default()
        };
        invariants.on_acknowledged(ID, LeaderEpoch(0), Offset(0), &batch(0, 0)).unwrap();
        invariants
    }

    fn violated<T>(result: Result<T, InvariantViolation>) -> Option<&'static str> {
        result.err().map(|violation| violation.invariant)
    }

    #[test]
    fn wrong_logs_are_found() {
        let check = |logs: &[ReplicaLog]| violated(invariants().check_logs(ID, logs));
        assert_eq!(check(&[log(1, &[0, 1]), log(2, &[0]), log(3, &[])]), None);
        assert_eq!(check(&[log(1, &[10])]), Some(NOT_LOST));
        assert_eq!(check(&[log(2, &[])]), Some(ELECTABLE_HAS_ALL));
        assert_eq!(check(&[log(1, &[0, 0])]), Some(IN_SEQUENCE));
        assert_eq!(check(&[log(1, &[0, 2])]), Some(IN_SEQUENCE));
        assert_eq!(check(&[log(1, &[0, 11])]), Some(IN_SEQUENCE));
        assert_eq!(check(&[log(1, &[0, 2, 1])]), Some(IN_SEQUENCE));
        assert_eq!(check(&[log(1, &[0, 1]), log(3, &[0, 10])]), Some(REPLICAS_AGREE));
    }

    #[test]
    fn wrong_responses_to_consumers_are_found() {
        let consume = |batch: UserBatch, end| {
            violated(invariants().on_consumed(
                ID,
                LeaderEpoch(0),
                batch.bytes().clone(),
                Offset(end),
            ))
        };
        assert_eq!(consume(batch(0, 0), 1), None);
        assert_eq!(consume(batch(1, 1), 1), Some(BELOW_HIGH_WATERMARK));
        assert_eq!(consume(batch(0, 1), 1), Some(NOT_LOST));
    }

    #[test]
    fn an_unclean_election_needs_two_unclean_stops() {
        for (stops, expected) in [(&[1][..], Some(CLEAN_ELECTIONS)), (&[1, 2], None)] {
            let mut history = invariants().partitions.remove(&ID).unwrap();
            history.unclean_stops = stops.iter().copied().map(NodeId).collect();
            let elected = Partition {
                leader_epoch: LeaderEpoch(1),
                leader_recovery: LeaderRecovery::Recovering,
                ..history.state.clone()
            };
            assert_eq!(violated(history.apply_state(ID, &elected)), expected);
        }
    }
}
