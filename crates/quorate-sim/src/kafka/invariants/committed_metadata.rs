//! The committed metadata, computed from the bytes of the committed log only, with the replica that
//! brokers use.

use std::collections::BTreeMap;

use quorate_engine::AppliedState;
use quorate_metadata::{MetadataImage, MetadataStateMachine, decode_batch};
use quorate_protocol::batch::BatchView;
use quorate_types::{ControlRecord, Offset, OffsetAndEpoch, VoterSet, WallTime};

use crate::reference_log::ReferenceBatch;
use crate::violation::{CheckResult, InvariantViolation};

/// The metadata at each committed offset.
pub(super) struct CommittedMetadata {
    replica: AppliedState<MetadataStateMachine>,
    /// The metadata at each offset at which it can be published.
    images: BTreeMap<Offset, MetadataImage>,
    /// The last voter set in the log.
    pub(super) voters: Option<VoterSet>,
}

/// Without the images.
impl std::fmt::Debug for CommittedMetadata {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CommittedMetadata").field("end", &self.end()).finish_non_exhaustive()
    }
}

impl Default for CommittedMetadata {
    fn default() -> CommittedMetadata {
        CommittedMetadata {
            replica: AppliedState::new(),
            images: [(Offset::ZERO, MetadataImage::default())].into(),
            voters: None,
        }
    }
}

impl CommittedMetadata {
    /// The log continues with a snapshot of that image. Nodes may still publish the earlier ones.
    pub(super) fn continue_at(&mut self, start: OffsetAndEpoch, image: MetadataImage) {
        self.images.insert(start.offset, image.clone());
        self.replica = AppliedState::from_snapshot(image, start, WallTime(0));
        self.voters = None;
    }

    /// The offset of the newest metadata.
    pub(super) fn end(&self) -> Offset {
        self.replica.stable_state().1
    }

    /// The newest metadata.
    pub(super) fn image(&self) -> &MetadataImage {
        self.replica.stable_state().0
    }

    /// The metadata at an offset, if it can be published there.
    pub(super) fn image_at(&self, end: Offset) -> Option<&MetadataImage> {
        self.images.get(&end)
    }

    /// The metadata at an offset, and at all later ones at which it can be published.
    pub(super) fn images_since(&self, end: Offset) -> impl Iterator<Item = &MetadataImage> {
        self.images.range(end..).map(|(_, image)| image)
    }

    /// Applies the next committed batch.
    pub(super) fn apply_batch(&mut self, committed: &ReferenceBatch) -> CheckResult {
        let failed = |problem: String| {
            let detail = format!("the batch at {}: {problem}", committed.base);
            InvariantViolation::new("committed records can be applied", detail)
        };
        let view =
            BatchView::new(committed.bytes.clone()).map_err(|error| failed(error.to_string()))?;
        for record in view.control_records().unwrap_or_default() {
            if let ControlRecord::Voters(voters) = record {
                self.voters = Some(voters);
            }
        }

        let batch = decode_batch(&view).map_err(|error| failed(error.to_string()))?;
        self.replica.apply_batch(&batch).map_err(|error| failed(error.to_string()))?;
        let (image, end) = self.replica.stable_state();
        self.images.insert(end, image.clone());
        Ok(())
    }
}
