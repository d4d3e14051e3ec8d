//! The engine's [`Log`] on a [`Raft`].

use std::mem;

use quorate_raft::{Raft, RaftBatch, RaftInput, RaftPayload};
use quorate_types::{Epoch, MonoTime, NodeId, Offset};

use crate::log::{Confirmation, Log, LogAppendError};

/// The log for one round of the engine. `E` encodes the records of a batch.
///
/// It passes all batches of the round to Raft in one append. Raft could otherwise become full in
/// the middle of the round, when the engine has already applied the records and could only resign.
pub(super) struct RaftLog<'a, P, E> {
    raft: &'a mut Raft<P>,
    now: MonoTime,
    encode: E,
    buffered: Vec<RaftBatch<P>>,
    /// The backlog before this round, and the size of this round's payloads.
    pub(super) backlog_bytes: usize,
    pub(super) appended_bytes: usize,
    /// The number of the next read, and whether a response of this round waits for it.
    pub(super) next_read: u64,
    pub(super) is_read_due: bool,
    pub(super) has_called_raft: bool,
}

impl<'a, P, E> RaftLog<'a, P, E> {
    pub(super) fn new(raft: &'a mut Raft<P>, now: MonoTime, encode: E) -> Self {
        RaftLog {
            raft,
            now,
            encode,
            buffered: Vec::new(),
            backlog_bytes: 0,
            appended_bytes: 0,
            next_read: 1,
            is_read_due: false,
            has_called_raft: false,
        }
    }
}

impl<R, P: RaftPayload, E: FnMut(&[R]) -> Option<P>> Log<R> for RaftLog<'_, P, E> {
    fn node_id(&self) -> NodeId {
        self.raft.id()
    }

    fn end(&self) -> Offset {
        self.buffered.last().map_or(self.raft.log_end(), |batch| batch.end)
    }

    fn is_full(&self) -> bool {
        self.raft.is_full()
    }

    fn backlog_bytes(&self) -> usize {
        self.backlog_bytes.saturating_add(self.appended_bytes)
    }

    fn other_voters(&self) -> Option<Vec<NodeId>> {
        let own_id = self.raft.id();
        Some(self.raft.voters().ids().filter(|id| *id != own_id).collect())
    }

    fn leader_high_watermark(&self) -> Option<Offset> {
        self.raft.leader_high_watermark()
    }

    fn confirm_leadership(&mut self) -> Confirmation {
        self.is_read_due = true;
        Confirmation::AfterRead(self.next_read)
    }

    fn append(
        &mut self,
        epoch: Epoch,
        base: Offset,
        batches: &[&[R]],
    ) -> Result<(), LogAppendError> {
        if base != self.end() {
            return Err(LogAppendError::NotLeader);
        }

        // An append is all or nothing, so no batch is buffered before all are encoded.
        let mut encoded = Vec::with_capacity(batches.len());
        let mut end = base;
        for records in batches {
            let payload = (self.encode)(records).ok_or(LogAppendError::TooLarge)?;
            let batch = RaftBatch::data(end, records.len() as i64, epoch, payload);
            end = batch.end;
            encoded.push(batch);
        }

        let sizes = encoded.iter().map(|batch| batch.payload.message_bytes());
        self.appended_bytes = sizes.fold(self.appended_bytes, usize::saturating_add);
        self.buffered.append(&mut encoded);
        Ok(())
    }

    fn flush(&mut self, epoch: Epoch) -> Result<(), LogAppendError> {
        // Raft had room when the round began, and the batches continue its log. So it refuses them
        // only if the epoch has ended.
        let base = self.raft.log_end();
        let batches = mem::take(&mut self.buffered);
        self.has_called_raft = true;
        self.raft.append(self.now, epoch, base, batches).map_err(|_| LogAppendError::NotLeader)
    }

    fn resign(&mut self, epoch: Epoch) {
        self.has_called_raft = true;
        self.raft.handle(self.now, RaftInput::Resign { epoch });
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::{CommittedData, InMemoryCluster, RaftOutput};

    use super::*;
    use crate::DecodedBatch;
    use crate::conformance::log::{self, LogProperty, LogUnderTest};

    const NODE: NodeId = NodeId(1);
    const MAX_BATCH_RECORDS: usize = 10;

    crate::log_tests!(SingleVoter::new(None));

    #[test]
    fn the_suite_finds_a_log_that_resigns_when_raft_is_full() {
        for fault in [Fault::NeverFull, Fault::Unbuffered] {
            let violation = log::check(|| SingleVoter::new(Some(fault))).unwrap_err();
            assert_eq!(violation.property, LogProperty::IsFull, "{fault:?}");
        }
    }

    #[derive(Debug, Clone, Copy, PartialEq)]
    enum Fault {
        NeverFull,
        Unbuffered,
    }

    struct FaultyLog<L>(L, Option<Fault>);

    impl<L: Log<u64>> Log<u64> for FaultyLog<L> {
        fn node_id(&self) -> NodeId {
            NodeId(1)
        }

        fn end(&self) -> Offset {
            self.0.end()
        }

        fn is_full(&self) -> bool {
            self.0.is_full() && self.1 != Some(Fault::NeverFull)
        }

        fn append(
            &mut self,
            epoch: Epoch,
            base: Offset,
            batches: &[&[u64]],
        ) -> Result<(), LogAppendError> {
            self.0.append(epoch, base, batches)?;
            if self.1 == Some(Fault::Unbuffered) { self.0.flush(epoch) } else { Ok(()) }
        }

        fn flush(&mut self, epoch: Epoch) -> Result<(), LogAppendError> {
            if self.1 == Some(Fault::Unbuffered) { Ok(()) } else { self.0.flush(epoch) }
        }

        fn confirm_leadership(&mut self) -> Confirmation {
            self.0.confirm_leadership()
        }

        fn resign(&mut self, epoch: Epoch) {
            self.0.resign(epoch);
        }
    }

    struct SingleVoter {
        quorum: InMemoryCluster,
        epoch: Epoch,
        fault: Option<Fault>,
    }

    impl SingleVoter {
        fn new(fault: Option<Fault>) -> SingleVoter {
            let quorum = InMemoryCluster::new([NODE.0], 1);
            SingleVoter { quorum, epoch: Epoch(0), fault }
        }
    }

    impl LogUnderTest for SingleVoter {
        type Record = u64;

        fn log(&mut self) -> impl Log<u64> {
            let now = self.quorum.now();
            let encode = |batch: &[u64]| {
                let bytes = batch.iter().flat_map(|record| record.to_be_bytes());
                (batch.len() <= MAX_BATCH_RECORDS).then(|| bytes.collect())
            };
            FaultyLog(RaftLog::new(self.quorum.raft_mut(NODE).unwrap(), now, encode), self.fault)
        }

        fn record(&self, number: u64) -> u64 {
            number
        }

        fn oversized_batch(&self) -> Option<Vec<u64>> {
            Some(vec![0; MAX_BATCH_RECORDS + 1])
        }

        fn become_leader(&mut self) -> (Epoch, Offset) {
            self.quorum.resign(NODE, self.epoch);
            loop {
                self.quorum.step(None);
                while let Some(output) = self.quorum.poll(NODE).unwrap() {
                    if let RaftOutput::Leader { epoch, epoch_start: Some(start), .. } = output {
                        self.epoch = epoch;
                        return (epoch, start);
                    }
                }
            }
        }

        fn commit(&mut self) -> Vec<DecodedBatch<u64>> {
            while self.quorum.high_watermark(NODE) < self.quorum.raft(NODE).unwrap().log_end() {
                self.quorum.step(None);
            }

            let stored = self.quorum.stored_mut(NODE).unwrap();
            let mut batches = Vec::new();
            let mut next = Offset::ZERO;
            while let Some(CommittedData::Batch(batch)) = stored.read_committed(next).unwrap() {
                let (records, _) = batch.payload.as_chunks();
                let records = records.iter().copied().map(u64::from_be_bytes).collect::<Vec<_>>();
                batches.push(batch.with_payload(records).into());
                next = batch.end;
            }
            batches
        }
    }
}
