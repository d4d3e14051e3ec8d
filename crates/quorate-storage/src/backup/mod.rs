//! Backups, and the sources from which a lost quorum is recovered.
//!
//! A backup is a log in one file: a snapshot, the committed batches after it, or both.
//! [`LogSource`] shows it as a log directory, so the same code reads backups and the directories
//! that have survived.

mod backup_file;
mod file_view;
mod log_source;
#[cfg(test)]
mod tests;

pub use backup_file::{BackupInfo, BackupWriter};
pub use log_source::LogSource;
