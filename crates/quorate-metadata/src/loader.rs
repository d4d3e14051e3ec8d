//! Builds images from committed batches and snapshots.
//!
//! Brokers use it. On a controller the engine does this.

use std::convert::Infallible;

use quorate_engine::{
    AppliedState, ApplyError, DecodedBatch, ReplicatedState, StateSnapshot, TransactionMarker,
};
use quorate_protocol::records::VersionedRecord;
use quorate_types::Offset;

use crate::{InvalidRecord, LoadedSnapshot, MetadataImage, MetadataStateMachine};

/// Applies the committed log and provides new images.
///
/// - There is no image before the node has *caught up* for the first time: it has applied all
///   records below the high watermark, and at least one of them was a metadata record.
/// - The records of an open transaction are not visible before its end.
/// - Invalid records are counted and skipped. After one, no snapshots are written.
///
/// ```
/// use quorate_engine::DecodedBatch;
/// use quorate_metadata::Loader;
/// use quorate_protocol::records::{FeatureLevelRecord, VersionedRecord};
/// use quorate_types::{Epoch, Offset, WallTime};
///
/// let level = FeatureLevelRecord {
///     name: "metadata.version".into(),
///     feature_level: 29,
///     ..Default::default()
/// };
/// let records = vec![VersionedRecord::new(0, level)];
/// let mut loader = Loader::new();
/// loader.apply_committed(&[DecodedBatch::data(Offset(0), Epoch(1), WallTime(0), records)])?;
/// assert!(loader.poll_image().is_none(), "the high watermark is not known yet");
/// loader.update_high_watermark(Offset(1));
/// let (image, end) = loader.poll_image().unwrap();
/// assert_eq!(image.features().metadata_version().level(), 29);
/// assert_eq!(end, Offset(1));
/// # Ok::<(), quorate_engine::ApplyError<std::convert::Infallible>>(())
/// ```
#[derive(Debug, Default)]
#[doc(alias = "MetadataLoader")]
pub struct Loader {
    applied: AppliedState<SkipInvalidRecords>,
    high_watermark: Option<Offset>,
    has_metadata_record: bool,
    has_caught_up: bool,
    /// The end of the last image.
    published_end: Option<Offset>,
}

/// The records of a log that could not be applied.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct InvalidRecords {
    /// Their number.
    pub count: u64,
    /// The last one.
    pub last: Option<InvalidRecord>,
}

impl Loader {
    /// At the start of the log.
    pub fn new() -> Loader {
        Loader::default()
    }

    /// Applies committed batches. One call gives at most one new image.
    ///
    /// # Errors
    /// The batches do not continue the log, or a transaction marker is invalid. No record was
    /// applied.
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

    /// Replaces the state by a snapshot.
    pub fn load_snapshot(&mut self, snapshot: LoadedSnapshot) {
        self.has_metadata_record = snapshot.image != MetadataImage::default();
        let state = LoaderState { image: snapshot.image, ..LoaderState::default() };
        let last_append_time = snapshot.header.last_contained_log_timestamp;
        self.applied = AppliedState::from_snapshot(state, snapshot.id, last_append_time);
    }

    /// Updates the high watermark.
    pub fn update_high_watermark(&mut self, end: Offset) {
        self.high_watermark = Some(end);
    }

    /// The next image and its end, if there is one. It differs from the last one at least in its
    /// end.
    pub fn poll_image(&mut self) -> Option<(MetadataImage, Offset)> {
        let (state, end) = self.applied.stable_state();
        self.has_caught_up |=
            self.has_metadata_record && self.high_watermark.is_some_and(|hw| hw <= end);
        if !self.has_caught_up || self.published_end == Some(end) {
            return None;
        }
        self.published_end = Some(end);

        #[cfg(feature = "tracing")]
        tracing::debug!(
            target: "quorate.requests",
            step = "published",
            end = end.0,
            "the image at {end}"
        );
        Some((state.image.clone(), end))
    }

    /// The offset after the last applied batch, where reading continues.
    pub fn end(&self) -> Offset {
        self.applied.end()
    }

    /// The state for a snapshot; `None` during a transaction and after an invalid record.
    pub fn snapshot(&self) -> Option<StateSnapshot<'_, MetadataImage>> {
        let StateSnapshot { state, end, last_append_time } = self.applied.snapshot()?;
        let snapshot = StateSnapshot { state: &state.image, end, last_append_time };
        (state.invalid_records.count == 0).then_some(snapshot)
    }

    /// The invalid records.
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
