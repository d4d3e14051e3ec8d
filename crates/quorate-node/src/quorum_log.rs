//! The quorum as the engine's [`Log`].

use std::marker::PhantomData;
use std::ops::Range;

use quorate_engine::{Confirmation, Log, LogAppendError};
use quorate_protocol::batch::{MAX_BATCH_BYTES, data_batch_size};
use quorate_protocol::codec::Writer;
use quorate_types::{Epoch, NodeId, Offset};

use crate::io::Now;
use crate::quorum::Quorum;
use crate::replica::{Codec, RecordOf};

/// The records of most rounds fit, so that the buffer is not moved while it grows.
const INITIAL_BUFFER_BYTES: usize = 16 * 1024;

/// The log of the engine: encodes records and appends those of one round to Raft together.
pub(crate) struct QuorumLog<'a, C> {
    quorum: &'a mut Quorum,
    now: Now,
    /// The end of Raft's log at the last flush.
    base: Offset,
    /// The encoded records since the last flush. They share a buffer, so that a record costs no
    /// allocation.
    buffer: Writer,
    /// The attributes of each record, and its place in `buffer`.
    records: Vec<(u8, Range<usize>)>,
    batches: Vec<PendingBatch>,
    /// The size of the earlier records that wait for the disk or for a majority.
    pub(crate) backlog_bytes: usize,
    /// The size of the records that were appended to Raft.
    pub(crate) appended_bytes: usize,
    codec: PhantomData<C>,
}

/// A batch that is not flushed yet.
struct PendingBatch {
    /// The indexes of its records.
    records: Range<usize>,
    /// Its size, or the total size of the batches that were joined to it.
    bytes: usize,
}

impl<'a, C: Codec> QuorumLog<'a, C> {
    pub(crate) fn new(quorum: &'a mut Quorum, now: Now) -> QuorumLog<'a, C> {
        QuorumLog {
            base: quorum.raft().log_end(),
            quorum,
            now,
            buffer: Writer::default(),
            records: Vec::new(),
            batches: Vec::new(),
            backlog_bytes: 0,
            appended_bytes: 0,
            codec: PhantomData,
        }
    }

    fn encode_batch(&mut self, records: &[RecordOf<C>]) -> Result<(), LogAppendError> {
        if self.buffer.is_empty() {
            self.buffer = Writer::with_capacity(INITIAL_BUFFER_BYTES);
        }

        let first = self.records.len();
        self.records.reserve(records.len());
        for record in records {
            let start = self.buffer.len();
            let encoded = C::encode_record(record, &mut self.buffer);

            // The size is checked here too, so that an oversized batch is not encoded to its end.
            let batch_start = self.records.get(first).map_or(start, |(_, place)| place.start);
            let end = self.buffer.len();
            if encoded.is_err() || end == start || end - batch_start > MAX_BATCH_BYTES {
                return Err(LogAppendError::TooLarge);
            }
            self.records.push((C::record_attributes(record), start..end));
        }

        let bytes = data_batch_size(self.records[first..].iter().map(|(_, place)| place.len()));
        if bytes > MAX_BATCH_BYTES {
            return Err(LogAppendError::TooLarge);
        }
        self.batches.push(PendingBatch { records: first..self.records.len(), bytes });
        Ok(())
    }

    /// Joins consecutive batches up to the codec's limit.
    fn join_batches(&mut self) {
        // A record grows by up to two bytes in a longer batch, so joined batches stay well below
        // the limit.
        let joined_bytes_max = C::MAX_JOINED_BATCH_BYTES.min(MAX_BATCH_BYTES / 2);
        self.batches.dedup_by(|next, joined| {
            let is_joined = joined.bytes + next.bytes <= joined_bytes_max;
            if is_joined {
                joined.records.end = next.records.end;
                joined.bytes += next.bytes;
            }
            is_joined
        });
    }
}

impl<C: Codec> Log<RecordOf<C>> for QuorumLog<'_, C> {
    fn node_id(&self) -> NodeId {
        self.quorum.raft().id()
    }

    fn end(&self) -> Offset {
        self.base + self.records.len() as i64
    }

    fn is_full(&self) -> bool {
        self.quorum.raft().is_full()
    }

    fn backlog_bytes(&self) -> usize {
        self.backlog_bytes + self.appended_bytes + self.buffer.len()
    }

    fn other_voters(&self) -> Option<Vec<NodeId>> {
        let own_id = self.quorum.config().raft.local.id;
        Some(self.quorum.raft().voters().ids().filter(|id| *id != own_id).collect())
    }

    fn leader_high_watermark(&self) -> Option<Offset> {
        self.quorum.raft().leader_high_watermark()
    }

    fn confirm_leadership(&mut self) -> Confirmation {
        match self.quorum.begin_linearizable_read(self.now) {
            Some(read) => Confirmation::AfterRead(read.0),
            None => Confirmation::AfterCommit,
        }
    }

    fn append(
        &mut self,
        _epoch: Epoch,
        base: Offset,
        batches: &[&[RecordOf<C>]],
    ) -> Result<(), LogAppendError> {
        if base != self.end() {
            return Err(LogAppendError::NotLeader);
        }

        let byte_count = self.buffer.len();
        let record_count = self.records.len();
        let batch_count = self.batches.len();
        let encoded = batches.iter().try_for_each(|records| self.encode_batch(records));

        // An append is all or nothing.
        if encoded.is_err() {
            self.buffer.truncate(byte_count);
            self.records.truncate(record_count);
            self.batches.truncate(batch_count);
        }
        encoded
    }

    fn flush(&mut self, epoch: Epoch) -> Result<(), LogAppendError> {
        self.join_batches();

        let bytes = self.buffer.as_slice();
        let value = |(attributes, place): &(u8, Range<usize>)| (*attributes, &bytes[place.clone()]);
        let values = |batch: PendingBatch| self.records[batch.records].iter().map(value).collect();
        let batches: Vec<Vec<_>> = self.batches.drain(..).map(values).collect();
        let appended = self.quorum.append(self.now, epoch, self.base, &batches);
        if appended.is_ok() {
            self.appended_bytes += bytes.len();
        }

        self.buffer.truncate(0);
        self.records.clear();
        self.base = self.quorum.raft().log_end();
        appended.map_err(|_| LogAppendError::NotLeader)
    }

    fn resign(&mut self, epoch: Epoch) {
        self.quorum.resign(self.now, epoch);
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use bytes::Bytes;
    use quorate_engine::conformance::log::LogUnderTest;
    use quorate_engine::{CommandHandler, DecodedBatch, EarlyReturn, Proposal, ReplicatedState};
    use quorate_protocol::batch::BatchView;
    use quorate_protocol::codec::Sink;
    use quorate_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
    use quorate_protocol::messages::{Request, Response};
    use quorate_protocol::snapshot::SnapshotHeader;
    use quorate_raft::{Config, Role};
    use quorate_storage::vfs::MemVfs;
    use quorate_storage::{LogConfig, MetadataLog};
    use quorate_types::{
        MonoTime, NodeId, OffsetAndEpoch, ReplicaKey, Rng, Uuid, VoterSet, WallTime,
    };

    use super::*;
    use crate::connection_pool::ConnIdAllocator;
    use crate::disk::{DiskJob, DiskWorker};
    use crate::io::{NodeInput, NodeOutput};
    use crate::quorum::{CommittedRead, QuorumConfig, QuorumEvent, RequestInfo};
    use crate::replica::{CodecError, LoadedState, decode_batches};
    use crate::snapshots::{SnapshotConfig, SnapshotContent};
    use crate::startup;

    quorate_engine::log_tests!(SingleVoter::new(1 << 20));

    #[test]
    fn a_read_that_outlasts_the_leadership_serves_no_records() {
        let mut voter = SingleVoter::new(0);
        voter.become_leader();
        let read = voter.start_fetch();
        assert!(voter.complete_fetch(read));

        let read = voter.start_fetch();
        voter.become_leader();
        assert!(!voter.complete_fetch(read));
    }

    #[test]
    fn the_batches_of_a_round_are_joined_up_to_the_limit_and_never_split() {
        let mut voter = SingleVoter::new(1 << 20);
        let (epoch, _) = voter.become_leader();

        // The commands of each round, as their numbers of records. Three of these records fit the
        // limit.
        let mut appended = Vec::new();
        for round in [&[1, 2, 1, 1, 2, 5, 1][..], &[1]] {
            let mut log = QuorumLog::<BytesController<3500>>::new(&mut voter.quorum, voter.now);
            for count in round {
                let record = |index| Bytes::from(vec![(appended.len() + index) as u8; 1000]);
                let records: Vec<Bytes> = (0..*count).map(record).collect();
                log.append(epoch, log.end(), &[&records]).unwrap();
                appended.extend(records);
            }
            log.flush(epoch).unwrap();
        }

        let batches = voter.commit().into_iter().map(|batch| batch.records);
        let batches: Vec<_> = batches.filter(|records| !records.is_empty()).collect();
        assert_eq!(batches.iter().map(Vec::len).collect::<Vec<_>>(), [3, 2, 2, 5, 1, 1]);
        assert_eq!(batches.concat(), appended);
    }

    #[test]
    fn a_rejected_append_leaves_the_other_records_of_its_round_intact() {
        let mut voter = SingleVoter::new(1 << 20);
        let (epoch, _) = voter.become_leader();
        let [first, dropped, last] = ["first", "dropped", "last"].map(|text| [Bytes::from(text)]);

        let mut log = QuorumLog::<BytesController<3500>>::new(&mut voter.quorum, voter.now);
        log.append(epoch, log.end(), &[&first]).unwrap();
        for invalid in [Bytes::new(), vec![0; MAX_BATCH_BYTES].into()] {
            let appended = log.append(epoch, log.end(), &[&dropped, &[invalid]]);
            assert_eq!(appended, Err(LogAppendError::TooLarge));
        }
        log.append(epoch, log.end(), &[&last]).unwrap();
        log.flush(epoch).unwrap();

        let records = voter.commit().into_iter().flat_map(|batch| batch.records);
        assert_eq!(records.collect::<Vec<_>>(), ["first", "last"]);
    }

    /// A controller without a state, whose records are bytes.
    struct BytesController<const JOINED_BYTES: usize = 0>;

    impl<const JOINED_BYTES: usize> ReplicatedState for BytesController<JOINED_BYTES> {
        type State = ();
        type Record = Bytes;
        type Error = std::convert::Infallible;

        fn apply((): &mut (), _: &Bytes, _: Offset) -> Result<(), Self::Error> {
            Ok(())
        }
    }

    impl<const JOINED_BYTES: usize> CommandHandler for BytesController<JOINED_BYTES> {
        type Command = ();
        type Response = ();
        type SoftState = ();
        type Task = ();

        fn new_soft_state(&self, (): &(), _: MonoTime) {}

        fn handle(&self, _: &mut Proposal<'_, Self>, (): &()) -> Result<(), EarlyReturn> {
            Ok(())
        }
    }

    impl<const JOINED_BYTES: usize> Codec for BytesController<JOINED_BYTES> {
        type Handler = Self;
        type SnapshotLoader = ();

        const MAX_JOINED_BATCH_BYTES: usize = JOINED_BYTES;

        fn encode_record(record: &Bytes, sink: &mut impl Sink) -> Result<(), CodecError> {
            sink.put(record);
            Ok(())
        }

        fn decode_batch(batch: &BatchView) -> Result<DecodedBatch<Bytes>, CodecError> {
            let base = batch.base_offset();
            let epoch = batch.epoch();
            let at = batch.timestamp();
            if batch.is_control() {
                return Ok(DecodedBatch::control(base, batch.end_offset(), epoch, at));
            }
            let records = batch
                .record_values()
                .collect::<Result<Vec<Bytes>, _>>()
                .map_err(CodecError::new)?;
            Ok(DecodedBatch::data(base, epoch, at, records))
        }

        fn snapshot_content(
            (): (),
            _: &SnapshotHeader,
            _: OffsetAndEpoch,
            _: WallTime,
        ) -> Result<Box<dyn SnapshotContent>, CodecError> {
            Err(CodecError::new("there are no snapshots"))
        }

        fn load_snapshot_chunk(
            _: &mut Option<()>,
            _: OffsetAndEpoch,
            _: Bytes,
        ) -> Result<Option<LoadedState<()>>, CodecError> {
            Ok(None)
        }
    }

    /// A quorum of one node, whose disk works only during elections and commits.
    struct SingleVoter {
        quorum: Quorum,
        disk: DiskWorker,
        now: Now,
        /// The last epoch.
        epoch: Epoch,
    }

    impl SingleVoter {
        fn new(batch_cache_bytes: usize) -> SingleVoter {
            let vfs = Arc::new(MemVfs::new());
            let (log, recovered) =
                MetadataLog::open(vfs, Path::new("/data"), LogConfig::default()).unwrap();
            let voters = VoterSet::of_ids([1]);
            let state = startup::initial_raft_state(&recovered, Some(voters), true).unwrap();

            let mut raft = Config::new(ReplicaKey::new(NodeId(1), None));
            raft.max_unflushed_appends = 20;
            let config = QuorumConfig {
                raft,
                cluster_id: "cluster".to_owned(),
                listener: "CONTROLLER".to_owned(),
                bootstrap_servers: Vec::new(),
                batch_cache_bytes,
                snapshots: SnapshotConfig::default(),
            };

            let now = Now { mono: MonoTime(1), wall: WallTime(1) };
            let quorum = Quorum::new(config, state, Rng::new(1), now, ConnIdAllocator::default());
            SingleVoter {
                quorum: quorum.unwrap(),
                disk: DiskWorker::new(log),
                now,
                epoch: Epoch(0),
            }
        }

        fn take_disk_jobs(&mut self) -> Vec<DiskJob> {
            let mut outputs = Vec::new();
            self.quorum.drain_outputs(&mut outputs);
            let jobs = outputs.into_iter().filter_map(|output| match output {
                NodeOutput::Disk(job) => Some(job),
                _ => None,
            });
            jobs.collect()
        }

        fn execute(&mut self, jobs: Vec<DiskJob>) {
            for done in self.disk.execute_jobs(jobs) {
                self.quorum.handle(self.now, NodeInput::Disk(done));
            }
        }

        fn run_disk_jobs(&mut self) {
            loop {
                let jobs = self.take_disk_jobs();
                if jobs.is_empty() {
                    return;
                }
                self.execute(jobs);
            }
        }

        /// An observer fetches the start of the log. Returns the read that the response waits for.
        fn start_fetch(&mut self) -> Vec<DiskJob> {
            let partition = FetchPartition {
                current_leader_epoch: self.epoch.0,
                last_fetched_epoch: 0,
                ..Default::default()
            };
            let topic = FetchTopic {
                topic_id: Uuid::METADATA_TOPIC,
                partitions: vec![partition],
                ..Default::default()
            };
            let request = FetchRequest { topics: vec![topic], ..Default::default() };

            let info = RequestInfo {
                token: 1,
                conn: crate::io::ConnId::Accepted(1),
                version: 17,
                listener: "CONTROLLER".to_owned(),
            };
            self.quorum.handle_request(self.now, info, Request::Fetch(request));
            self.take_disk_jobs()
        }

        /// Executes the read of a fetch. Returns whether the response has records.
        fn complete_fetch(&mut self, read: Vec<DiskJob>) -> bool {
            assert!(matches!(read[..], [DiskJob::Read { .. }]), "{read:?}");
            self.execute(read);

            while let Some(event) = self.quorum.poll() {
                if let QuorumEvent::Response { response, .. } = event
                    && let Response::Fetch(response) = *response
                {
                    let records = &response.responses[0].partitions[0].records;
                    return records.as_ref().is_some_and(|records| !records.is_empty());
                }
            }
            panic!("the fetch has no response");
        }
    }

    impl LogUnderTest for SingleVoter {
        type Record = Bytes;

        fn log(&mut self) -> impl Log<Bytes> {
            QuorumLog::<BytesController>::new(&mut self.quorum, self.now)
        }

        fn record(&self, number: u64) -> Bytes {
            number.to_string().into()
        }

        fn oversized_batch(&self) -> Option<Vec<Bytes>> {
            Some(vec![vec![0; MAX_BATCH_BYTES].into()])
        }

        fn become_leader(&mut self) -> (Epoch, Offset) {
            let raft = self.quorum.raft();
            if raft.role() == Role::Leader && raft.epoch() == self.epoch {
                self.quorum.resign(self.now, self.epoch);
            }

            loop {
                self.run_disk_jobs();
                while let Some(event) = self.quorum.poll() {
                    if let QuorumEvent::Leader { epoch, epoch_start: Some(start), .. } = event
                        && epoch > self.epoch
                    {
                        self.epoch = epoch;
                        return (epoch, start);
                    }
                }

                let due = self.quorum.deadline().unwrap();
                self.now.mono = self.now.mono.max(due);
                self.quorum.tick(self.now);
            }
        }

        fn commit(&mut self) -> Vec<DecodedBatch<Bytes>> {
            let mut committed: Vec<DecodedBatch<Bytes>> = Vec::new();
            loop {
                self.run_disk_jobs();
                let from = committed.last().map_or(Offset::ZERO, |batch| batch.end);
                match self.quorum.read_committed(from, 128 * 1024) {
                    CommittedRead::Pending => {}
                    CommittedRead::Batches(batches) if batches.is_empty() => return committed,
                    CommittedRead::Batches(batches) => {
                        committed.extend(decode_batches::<BytesController>(batches).unwrap());
                    }
                    CommittedRead::Snapshot { .. } => panic!("there is no snapshot"),
                }
            }
        }
    }
}
