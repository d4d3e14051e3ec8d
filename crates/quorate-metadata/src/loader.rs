//! Builds images from committed batches and snapshots.
//!
//! Brokers use this loader. On a controller, the engine builds the images.

use std::convert::Infallible;

use quorate_engine::{
    AppliedState, ApplyError, DecodedBatch, ReplicatedState, StateSnapshot, TransactionMarker,
};
use quorate_protocol::records::VersionedRecord;
use quorate_types::Offset;

use crate::{
    Delta, InvalidRecord, LoadedSnapshot, MetadataImage, MetadataStateMachine, ProgramLevelError,
    ProgramLevels,
};

/// Receives each new version of the metadata from a [`Loader`], as in Kafka.
///
/// Closures implement this trait, if their first two arguments have type annotations. So does the
/// `MetadataCache` of `quorate-broker`.
pub trait MetadataPublisher {
    /// Handles a new `image`, which contains all records before the offset `end`.
    ///
    /// `delta` leads from the previous image to `image`, also after a snapshot was loaded. The
    /// first delta starts at the empty image. A delta is empty if the new records changed nothing.
    fn on_metadata_update(&mut self, delta: &Delta, image: &MetadataImage, end: Offset);
}

impl<F: FnMut(&Delta, &MetadataImage, Offset)> MetadataPublisher for F {
    fn on_metadata_update(&mut self, delta: &Delta, image: &MetadataImage, end: Offset) {
        self(delta, image, end);
    }
}

/// Applies the committed log, and passes the resulting images to a [`MetadataPublisher`].
///
/// - There is no image before the node has *caught up* for the first time: it has applied all
///   records below the leader's high watermark, and at least one of them was a metadata record.
/// - There is no image at a [program level](ProgramLevels) that the node does not support.
/// - The records of an open transaction are not visible before its end.
/// - Invalid records are counted and skipped. After the first invalid record, no snapshots are
///   written.
///
/// ```
/// use quorate_engine::DecodedBatch;
/// use quorate_metadata::{Delta, Loader, MetadataImage, ProgramLevels};
/// use quorate_protocol::records::{FeatureLevelRecord, VersionedRecord};
/// use quorate_types::{Epoch, Offset, WallTime};
///
/// let level = FeatureLevelRecord {
///     name: "metadata.version".into(),
///     feature_level: 29,
///     ..Default::default()
/// };
/// let records = vec![VersionedRecord::new(0, level)];
/// let mut loader = Loader::new(ProgramLevels::default());
/// loader.apply_committed(&[DecodedBatch::data(Offset(0), Epoch(1), WallTime(0), records)])?;
/// loader.update_leader_high_watermark(Offset(1));
///
/// let mut levels = Vec::new();
/// loader.publish(&mut |delta: &Delta, image: &MetadataImage, end| {
///     if delta.metadata_version().is_some() {
///         levels.push((image.features().metadata_version().level(), end));
///     }
/// })?;
/// assert_eq!(levels, [(29, Offset(1))]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
#[doc(alias = "MetadataLoader")]
pub struct Loader {
    applied: AppliedState<SkipInvalidRecords>,
    program_levels: ProgramLevels,
    leader_high_watermark: Option<Offset>,
    /// What the first image must contain.
    first_high_watermark: Option<Offset>,
    needs_catching_up: bool,
    has_metadata_record: bool,
    /// The end of the last image.
    published_end: Option<Offset>,
    published_image: MetadataImage,
}

/// The records of a log that could not be applied.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct InvalidRecords {
    /// The number of invalid records.
    pub count: u64,
    /// The most recent invalid record.
    pub last: Option<InvalidRecord>,
}

impl Loader {
    /// Creates a loader with an empty image, which expects the batch at offset 0 or a snapshot.
    ///
    /// Pass the same `program_levels` with which the node registers. The default suits a program
    /// that declares no levels.
    pub fn new(program_levels: ProgramLevels) -> Loader {
        Loader {
            applied: AppliedState::new(),
            program_levels,
            leader_high_watermark: None,
            first_high_watermark: None,
            needs_catching_up: true,
            has_metadata_record: false,
            published_end: None,
            published_image: MetadataImage::default(),
        }
    }

    /// Publishes the first image without waiting for a leader. That image can be arbitrarily old,
    /// so use this only to inspect a stored log, or if your publisher waits by other means.
    #[must_use]
    pub fn without_catching_up(self) -> Loader {
        Loader { needs_catching_up: false, ..self }
    }

    /// Replaces the levels that were passed to [`new`](Self::new).
    pub fn set_program_levels(&mut self, levels: ProgramLevels) {
        self.program_levels = levels;
    }

    /// Applies committed batches, which must continue the log at [`end`](Self::end). Include
    /// control batches, so that the offsets have no gaps. Call [`publish`](Self::publish)
    /// afterwards.
    ///
    /// # Errors
    /// If the offsets or epochs of the batches do not continue the log, or a transaction marker is
    /// invalid. None of the records is applied in that case. A repeated batch is skipped.
    pub fn apply_committed(
        &mut self,
        batches: &[DecodedBatch<VersionedRecord>],
    ) -> Result<(), ApplyError<Infallible>> {
        self.applied.apply_batches(batches)?;
        self.has_metadata_record |= batches.iter().any(|batch| !batch.records.is_empty());

        #[cfg(feature = "tracing")]
        if let Some(Offset(end)) = batches.last().map(|batch| batch.end) {
            tracing::debug!(
                target: "quorate.requests",
                step = "applied",
                end,
                "committed records before {end}"
            );
        }
        Ok(())
    }

    /// Replaces the image with a snapshot's image. Continue reading at [`end`](Self::end). A
    /// snapshot that ends before the applied records is ignored.
    ///
    /// # Errors
    /// If the snapshot's offset is negative, or its epoch contradicts the applied records. Nothing
    /// is changed in that case.
    pub fn load_snapshot(
        &mut self,
        snapshot: LoadedSnapshot,
    ) -> Result<(), ApplyError<Infallible>> {
        let has_metadata_record = snapshot.image != MetadataImage::default();
        let state = LoaderState { image: snapshot.image, ..LoaderState::default() };
        let last_append_time = snapshot.header.last_contained_log_timestamp;
        if self.applied.install_snapshot(state, snapshot.id, last_append_time)? {
            self.has_metadata_record = has_metadata_record || self.published_end.is_some();
        }
        Ok(())
    }

    /// Reports how far the *leader* has committed, or `None` while that is unknown: pass
    /// `Raft::leader_high_watermark`, or the read index of another log. Do not pass this node's own
    /// high watermark. After a restart it covers only the old records on this node's disk.
    ///
    /// The first image waits for the first reported offset, because a busy leader's newest offset
    /// might never be reached. A leader that is cut off from its voters reports an old offset, for
    /// the few seconds until it resigns.
    pub fn update_leader_high_watermark(&mut self, end: impl Into<Option<Offset>>) {
        self.leader_high_watermark = end.into();

        // The first commit of a new cluster contains no metadata yet.
        let is_empty = |first| first <= self.end() && !self.has_metadata_record;
        if self.first_high_watermark.is_none_or(is_empty) {
            self.first_high_watermark = self.first_high_watermark.max(self.leader_high_watermark);
        }
    }

    /// Passes the newest image to `publisher`, with the changes since the previous image.
    ///
    /// Does nothing before the loader has caught up, or if no record has become visible since the
    /// previous call. To serve several publishers, pass a closure that calls them in order.
    ///
    /// # Errors
    /// If the node does not support the cluster's program level. Nothing is published, and the node
    /// must stop.
    pub fn publish(
        &mut self,
        publisher: &mut (impl MetadataPublisher + ?Sized),
    ) -> Result<(), ProgramLevelError> {
        let (state, end) = self.applied.stable_state();
        let committed = if self.needs_catching_up {
            self.first_high_watermark
        } else {
            self.leader_high_watermark
        };
        let is_caught_up = committed.is_some_and(|committed| committed <= end);
        if !self.has_metadata_record
            || self.published_end == Some(end)
            || (self.needs_catching_up && !is_caught_up)
        {
            return Ok(());
        }

        self.program_levels.check(&state.image, is_caught_up)?;
        self.needs_catching_up = false;
        self.published_end = Some(end);

        #[cfg(feature = "tracing")]
        tracing::debug!(
            target: "quorate.requests",
            step = "published",
            end = end.0,
            "the image at {end}"
        );

        let before = std::mem::replace(&mut self.published_image, state.image.clone());
        let delta = Delta::new(before, state.image.clone());
        publisher.on_metadata_update(&delta, &state.image, end);
        Ok(())
    }

    /// The end of the next image. It precedes [`end`](Self::end) while a transaction is open.
    pub fn stable_end(&self) -> Offset {
        self.applied.stable_state().1
    }

    /// The offset after the last applied batch, where reading continues.
    pub fn end(&self) -> Offset {
        self.applied.end()
    }

    /// The image and the log position to write as a snapshot. Returns `None` while a transaction is
    /// open, after the loader has skipped an invalid record, and at a program level that is too
    /// high.
    pub fn snapshot(&self) -> Option<StateSnapshot<'_, MetadataImage>> {
        let StateSnapshot { state, end, last_append_time } = self.applied.snapshot()?;
        let snapshot = StateSnapshot { state: &state.image, end, last_append_time };
        let is_supported = self.program_levels.check(&state.image, false).is_ok();
        (is_supported && state.invalid_records.count == 0).then_some(snapshot)
    }

    /// The number of records that the loader has skipped, and the latest of their errors.
    pub fn invalid_records(&self) -> &InvalidRecords {
        &self.applied.stable_state().0.invalid_records
    }
}

/// [`MetadataStateMachine`] that counts and skips invalid records.
#[derive(Debug)]
struct SkipInvalidRecords;

#[derive(Debug, Clone, Default)]
struct LoaderState {
    image: MetadataImage,
    invalid_records: InvalidRecords,
}

impl ReplicatedState for SkipInvalidRecords {
    type State = LoaderState;
    type Record = VersionedRecord;
    type Error = Infallible;

    fn apply(
        state: &mut LoaderState,
        record: &VersionedRecord,
        at: Offset,
    ) -> Result<(), Infallible> {
        if let Err(error) = MetadataStateMachine::apply(&mut state.image, record, at) {
            state.invalid_records.count += 1;
            state.invalid_records.last = Some(error);
        }
        Ok(())
    }

    fn transaction_marker(record: &VersionedRecord) -> TransactionMarker {
        MetadataStateMachine::transaction_marker(record)
    }
}
