//! The version of a user's program, as a feature level (KIP-584).
//!
//! In a rolling upgrade two versions of a program run side by side, and the old version drops what
//! it does not know. So each node declares the [`ProgramLevels`] that it supports, and the cluster
//! has one finalized [level](MetadataImage::program_level). A program writes a new data format only
//! once the level that introduced the format is finalized.
//!
//! 1. A level is finalized only if all voters and all registered brokers and workers support it,
//!    and it is never lowered.
//! 2. A node whose range does not include the cluster's level cannot register.
//! 3. A node stops at a level above its maximum, before anything acts on that level or on a later
//!    record.
//! 4. A node stops at a level below its minimum only when it has caught up, because every log
//!    begins at a lower level.
//!
//! Level 1 needs no record, and a node that supports only level 1 lists no range.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use quorate_types::{NodeId, VersionRange};

use crate::quorate_version::is_first_program_level_pending;
use crate::{Features, MetadataImage};

/// The levels of a user's program that one node supports. The default is level 1 alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProgramLevels(VersionRange);

impl ProgramLevels {
    /// The levels in this range.
    ///
    /// # Panics
    /// If the range is empty or begins below 1.
    #[track_caller]
    pub fn new(levels: RangeInclusive<i16>) -> ProgramLevels {
        let (min, max) = levels.into_inner();
        assert!(
            1 <= min && min <= max,
            "{min}..={max} is no range of levels; the first level is 1"
        );
        ProgramLevels(VersionRange { min, max })
    }

    /// Reads the supported program levels from the features in a node's registration.
    pub fn of(features: &BTreeMap<String, VersionRange>) -> ProgramLevels {
        // A broker lists level 1 as 0.
        let listed = |range: &VersionRange| VersionRange { min: range.min.max(1), ..*range };
        features.get(Features::PROGRAM).map(listed).map(ProgramLevels).unwrap_or_default()
    }

    /// The lowest and the highest level.
    pub fn range(self) -> VersionRange {
        self.0
    }

    /// Adds these levels to the features that a node lists, unless they are the default.
    pub fn add_to(self, features: &mut BTreeMap<String, VersionRange>) {
        if self != ProgramLevels::default() {
            features.insert(Features::PROGRAM.to_owned(), self.0);
        }
    }

    /// Checks that a node with these levels may act on the metadata. `is_caught_up` says whether
    /// the image has everything that the leader has committed.
    ///
    /// # Errors
    /// If the node has to stop.
    pub fn check(self, image: &MetadataImage, is_caught_up: bool) -> Result<(), ProgramLevelError> {
        let level = image.program_level();
        if level > self.0.max {
            return Err(ProgramLevelError::NodeTooOld { level, supported: self });
        }
        if level < self.0.min && is_caught_up && !is_first_program_level_pending(image) {
            return Err(ProgramLevelError::NodeTooNew { level, supported: self });
        }
        Ok(())
    }
}

impl Default for ProgramLevels {
    fn default() -> ProgramLevels {
        ProgramLevels(VersionRange { min: 1, max: 1 })
    }
}

/// For example `level 1` or `levels 1-2`.
impl fmt::Display for ProgramLevels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            VersionRange { min, max } if min == max => write!(f, "level {min}"),
            range => write!(f, "levels {range}"),
        }
    }
}

/// Why a node cannot run at the program level of its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProgramLevelError {
    /// The level is above the node's maximum.
    #[error(
        "the cluster has finalized level {level} of its program ({feature}), and this version of the program supports \
         only {supported}; a level cannot be lowered, so start a version that supports level {level}",
        feature = Features::PROGRAM
    )]
    NodeTooOld {
        /// The cluster's level.
        level: i16,
        /// The node's levels.
        supported: ProgramLevels,
    },
    /// The level is below the node's minimum.
    #[error(
        "the cluster is at level {level} of its program ({feature}), and this version of the program supports only \
         {supported}; first deploy a version that supports level {level} too, and run `quorate features finalize`",
        feature = Features::PROGRAM
    )]
    NodeTooNew {
        /// The cluster's level.
        level: i16,
        /// The node's levels.
        supported: ProgramLevels,
    },
}

/// The features that a registered controller, broker or worker lists. `Display` prints the node's
/// role and id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeFeatures<'a> {
    /// `controller`, `broker` or `worker`.
    pub role: &'static str,
    /// The node.
    pub id: NodeId,
    /// Whether the node is a fenced broker or worker.
    pub is_fenced: bool,
    /// The supported levels by feature.
    pub ranges: &'a BTreeMap<String, VersionRange>,
}

impl NodeFeatures<'_> {
    /// The supported levels of a feature. A node that does not list a Kafka feature supports only
    /// level 0 of that feature.
    pub fn range(&self, feature: &str) -> VersionRange {
        match feature {
            Features::PROGRAM => ProgramLevels::of(self.ranges).range(),
            _ => self.ranges.get(feature).copied().unwrap_or_default(),
        }
    }
}

impl fmt::Display for NodeFeatures<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = if self.is_fenced { "fenced " } else { "" };
        write!(f, "{state}{} {}", self.role, self.id)
    }
}

impl MetadataImage {
    /// The level of your program that the cluster has finalized, or 1 if it has finalized none.
    ///
    /// Check this level before you write data in a new format. Until the format's level is
    /// finalized, nodes that cannot read the format may still be running.
    pub fn program_level(&self) -> i16 {
        self.features().level(Features::PROGRAM).max(1)
    }

    /// The supported features of each registered node. Controllers come before brokers and workers.
    pub fn node_features(&self) -> impl Iterator<Item = NodeFeatures<'_>> {
        let controllers = self.controllers().map(|controller| NodeFeatures {
            role: "controller",
            id: controller.id,
            is_fenced: false,
            ranges: &controller.features,
        });
        let brokers = self.brokers().map(|broker| NodeFeatures {
            role: if broker.is_worker() { "worker" } else { "broker" },
            id: broker.id,
            is_fenced: broker.fenced,
            ranges: &broker.features,
        });
        controllers.chain(brokers)
    }
}
