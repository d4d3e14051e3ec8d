//! The metadata log of a node: segments, snapshots and `quorum-state` in one directory.

mod config;
mod file_check;
mod leader_epochs;
mod metadata_log;
mod open_log;
mod reader;
mod recovery;
mod retention;
mod scan;
mod shared_log;
mod snapshots;
mod sparse_index;
mod truncation;
mod vote_marker;

pub use config::LogConfig;
pub use metadata_log::MetadataLog;
pub(crate) use open_log::lock_log_dir;
pub use reader::LogReader;
pub(crate) use recovery::{RepairAction, plan_recovery};
pub use retention::{Retention, RetentionCleaner};
