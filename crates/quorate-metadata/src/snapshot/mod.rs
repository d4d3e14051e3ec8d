//! Snapshots.
//!
//! - [`SnapshotRecords`] returns the records of an image in groups of about a thousand, so that the
//!   caller can do other work in between.
//! - [`SnapshotBatches`] returns the records as the batches of a snapshot file.
//! - [`SnapshotLoader`] builds an image from a snapshot file.
//!
//! Loading a snapshot gives an equal image if the `metadata.version` is the same.

mod snapshot_batches;
mod snapshot_loader;
mod snapshot_records;
mod unsupported_metadata;

pub use snapshot_batches::{SnapshotBatches, SnapshotWriteError};
pub use snapshot_loader::{LoadedSnapshot, SnapshotLoadError, SnapshotLoader};
pub use snapshot_records::SnapshotRecords;
pub use unsupported_metadata::{UnsupportedMetadata, UnwritableMetadataError};
