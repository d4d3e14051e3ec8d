//! Crash-safe storage for a KRaft node, in Kafka's file formats.
//!
//! A Raft node must not forget its log or its vote when it crashes. This crate reads, writes and
//! recovers the files that hold this state: the segments of the metadata log, its snapshots,
//! `quorum-state` and `meta.properties`. Use the crate as the disk layer of your own node, or to
//! inspect a log directory.
//!
//! Apache Kafka can start from a directory that this crate wrote, and vice versa. All code is
//! synchronous and accesses files through a small trait, [`vfs::Vfs`]. The crate implements this
//! trait for the operating system's file system, and for a simulated disk that loses unsynced data.
//! `vfs::conformance` tests other implementations.
//!
//! The crate works with batches, offsets and epochs. The only records that it decodes are the
//! control records that Raft needs at startup. The caller is responsible for elections, the high
//! watermark, threads and clocks, and decides what to append, when to sync and where to truncate.
//!
//! - [`MetadataLog`] writes a log. Other threads read the log with a [`LogReader`] and delete old
//!   data with a [`RetentionCleaner`]. [`RecoveredState`] is the state of the log when it was
//!   opened.
//! - [`LogFiles`] reads the files of any log, also while a node is running on them.
//! - [`QuorumState`] and [`MetaProperties`] represent the files `quorum-state` and
//!   `meta.properties`.
//! - [`format()`] formats a directory.
//! - [`BackupWriter`] writes a backup. [`LogSource`] reads a backup, or a log directory that
//!   survived the loss of a cluster.
//!
//! Of these, only [`LogFiles`] is available without the default feature `write`.
//!
//! Opening a log repairs any damage that a crash can cause or a snapshot covers, and reports the
//! repairs. Any other damage is an error that names the file, the position and what to do.
//! [`MetadataLog::verify`] checks a log without modifying it.
//!
//! ```
//! use std::path::Path;
//! use std::sync::Arc;
//! use bytes::Bytes;
//! use quorate_protocol::batch::encode_data_batch;
//! use quorate_storage::vfs::{Crash, MemVfs};
//! use quorate_storage::{LogConfig, MetadataLog};
//! use quorate_types::{Epoch, Offset, WallTime};
//!
//! let disk = MemVfs::new();
//! let open =
//!     || MetadataLog::open(Arc::new(disk.clone()), Path::new("/data"), LogConfig::default());
//! let batch =
//!     |base| encode_data_batch(Offset(base), Epoch(1), WallTime(7), &[Bytes::from("value")]);
//!
//! let (mut log, _) = open()?;
//! log.append(&[batch(0)?, batch(1)?])?;
//! log.sync()?; // one sync for both
//! log.append(&[batch(2)?])?; // not synced
//! disk.crash(Crash::LoseUnsynced);
//! drop(log);
//!
//! let (_, recovered) = open()?;
//! assert_eq!(recovered.end, Offset(2));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(not(feature = "write"), allow(dead_code, reason = "helpers of the writing modules"))]

#[cfg(feature = "write")]
mod backup;
mod batch_reader;
mod error;
pub mod file_names;
#[cfg(feature = "write")]
mod format;
#[cfg(feature = "write")]
mod log;
mod log_files;
#[cfg(feature = "write")]
mod meta_properties;
#[cfg(feature = "write")]
pub mod properties;
#[cfg(feature = "write")]
mod quorum_state;
#[cfg(feature = "write")]
mod recovered_state;
mod snapshot_file;
pub mod vfs;

#[cfg(feature = "write")]
pub use backup::{BackupInfo, BackupWriter, LogSource};
pub use batch_reader::BatchReader;
pub use error::{ParseError, StorageError};
#[cfg(feature = "write")]
pub use format::{FormatSpec, format};
#[cfg(feature = "write")]
pub use log::{LogConfig, LogReader, MetadataLog, Retention, RetentionCleaner};
pub use log_files::LogFiles;
#[cfg(feature = "write")]
pub use meta_properties::MetaProperties;
#[cfg(feature = "write")]
pub use quorum_state::QuorumState;
#[cfg(feature = "write")]
pub use recovered_state::{RecoveredState, RecoveredVote, RepairNote, VoteLoss};
pub use snapshot_file::{PartialSnapshot, SnapshotEntries, SnapshotFile, SnapshotInfo};

/// Runs the code in the README as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
