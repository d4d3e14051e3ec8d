//! What the metadata says about the watermarks of a store's nodes.
//!
//! A restored disk agrees with itself, so only something outside the disk can reveal it. Each
//! directory therefore counts the syncs of its watermarks, and the controller stores that
//! *generation* in a configuration of the broker.

use quorate_types::{DirectoryId, NodeId, VersionRange};

use crate::balancing::broker_resource;
use crate::{ConfigChange, MetadataImage};

/// A node that stores watermarks lists this feature in its registration. It is never finalized.
pub const FEATURE: &str = "quorate.watermarks.version";

/// The levels of [`FEATURE`].
pub const LEVELS: VersionRange = VersionRange { min: 0, max: 1 };

/// The key of a broker's generations: pairs of `DIRECTORY:GENERATION`, separated by commas.
pub const GENERATIONS_CONFIG: &str = "quorate.watermarks.generations";

/// How far an election may rely on a log that has a watermark.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LogTrust {
    /// The log has all that the replica has acknowledged.
    Intact = 1,
    /// The same, except that a fault could have hit its last entries unnoticed, in a crash.
    Crashed = 2,
    /// The log may have lost entries.
    #[default]
    Suspect = 3,
    /// The log lacks entries, and other replicas may still supply them.
    Mending = 4,
}

impl LogTrust {
    /// A number that this release does not know earns no trust.
    pub fn from_wire(code: i8) -> LogTrust {
        let known = [LogTrust::Intact, LogTrust::Crashed, LogTrust::Mending];
        known.into_iter().find(|trust| *trust as i8 == code).unwrap_or_default()
    }

    /// Whether the log may lack entries that the replica has acknowledged.
    pub fn is_suspect(self) -> bool {
        matches!(self, LogTrust::Suspect | LogTrust::Mending)
    }
}

/// Whether the registered process of a broker stores watermarks.
pub fn has_watermarks(image: &MetadataImage, broker: NodeId) -> bool {
    image.broker(broker).is_some_and(|broker| broker.features.contains_key(FEATURE))
}

/// The generations that a broker's directories have reached at least, the latest directories first.
pub fn stored_generations(image: &MetadataImage, broker: NodeId) -> Vec<(DirectoryId, i64)> {
    let value = image.configs().get(&broker_resource(broker), GENERATIONS_CONFIG);
    let pairs = value.into_iter().flat_map(|value| value.split(',')).filter_map(|pair| {
        let (directory, generation) = pair.split_once(':')?;
        Some((DirectoryId(directory.parse().ok()?), generation.parse().ok()?))
    });
    pairs.collect()
}

/// The value of [`GENERATIONS_CONFIG`].
pub fn format_generations(generations: &[(DirectoryId, i64)]) -> String {
    let pairs = generations.iter().map(|(directory, number)| format!("{directory}:{number}"));
    Vec::from_iter(pairs).join(",")
}

/// Whether only generations have changed. They do so all the time, and configure nothing.
pub fn changes_only_generations(change: &ConfigChange<'_>) -> bool {
    change.value_changes().all(|value| value.key == GENERATIONS_CONFIG)
}
