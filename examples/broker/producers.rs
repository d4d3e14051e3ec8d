//! Duplicate detection for idempotent producers (KIP-98).
//!
//! A producer numbers its records for each partition. After a lost response it sends the same batch
//! again, perhaps to a new leader. Every batch in the log has its producer's numbers, so any
//! replica can rebuild this state from its log.

use std::collections::{BTreeMap, VecDeque};

use quorate::protocol::batch::UserBatchHeader;
use quorate::types::ErrorCode;

/// A producer has at most five requests in flight, so it never retries an older batch.
pub const MAX_IN_FLIGHT: usize = 5;
/// Beyond this number of producers, the producer that has been idle longest is forgotten.
const MAX_PRODUCERS: usize = 10_000;

/// The producers of one partition.
#[derive(Debug, Default)]
pub struct Producers {
    by_id: BTreeMap<i64, Producer>,
}

#[derive(Debug, Default)]
struct Producer {
    epoch: i16,
    next_sequence: i32,
    /// The headers of the last batches in this epoch, oldest first.
    batches: VecDeque<UserBatchHeader>,
}

impl Producers {
    /// The header of this batch in the log, if it is there already.
    pub fn find_duplicate(&self, batch: &UserBatchHeader) -> Option<UserBatchHeader> {
        let producer = self.by_id.get(&batch.producer?.producer_id)?;
        let original = producer.batches.iter().find(|original| {
            original.producer == batch.producer && original.offset_count == batch.offset_count
        })?;
        Some(*original)
    }

    /// Checks that a batch follows the previous one of its producer. `may_overtake` says that an
    /// earlier batch of the producer may still arrive.
    pub fn check_sequence(
        &self,
        batch: &UserBatchHeader,
        may_overtake: bool,
    ) -> Result<(), ErrorCode> {
        let Some(sent) = batch.producer else {
            return Ok(());
        };

        let expected = match self.by_id.get(&sent.producer_id) {
            Some(known) if sent.producer_epoch < known.epoch => {
                return Err(ErrorCode::InvalidProducerEpoch);
            }
            Some(known) if sent.producer_epoch == known.epoch => known.next_sequence,
            // Accept any sequence from an unknown producer. A topic deletion or an unclean election
            // may have removed its earlier batches, and many clients do not recover from an error
            // here.
            None if !may_overtake => sent.base_sequence,
            _ => 0,
        };

        if sent.base_sequence != expected {
            return Err(ErrorCode::OutOfOrderSequenceNumber);
        }
        Ok(())
    }

    /// Records a batch that was appended to the log.
    pub fn on_append(&mut self, batch: &UserBatchHeader) {
        // Control batches, which only an Apache Kafka leader writes, have no sequence.
        let Some(sent) = batch.producer.filter(|_| !batch.is_control()) else {
            return;
        };

        let producer = self.by_id.entry(sent.producer_id).or_default();
        if producer.epoch != sent.producer_epoch {
            *producer = Producer { epoch: sent.producer_epoch, ..Producer::default() };
        }

        // Sequence numbers wrap around to 0 after `i32::MAX`.
        let next_sequence = (i64::from(sent.base_sequence) + batch.offset_count) % (1 << 31);
        producer.next_sequence = next_sequence as i32;
        producer.batches.push_back(*batch);
        if producer.batches.len() > MAX_IN_FLIGHT {
            producer.batches.pop_front();
        }

        if self.by_id.len() > MAX_PRODUCERS {
            self.forget_idlest();
        }
    }

    fn forget_idlest(&mut self) {
        let last_offset =
            |producer: &Producer| producer.batches.back().map(|batch| batch.base_offset);
        let idlest = self.by_id.iter().min_by_key(|(_, producer)| last_offset(producer));
        if let Some((&id, _)) = idlest {
            self.by_id.remove(&id);
        }
    }
}
