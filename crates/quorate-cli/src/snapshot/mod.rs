//! `quorate snapshot`: shows the metadata in a node's files, at their end or at an offset.

mod report;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use quorate::metadata::directory::StoredMetadata;
use quorate::storage::vfs::OsVfs;
use quorate::storage::{LogSource, RepairNote, StorageError};
use quorate::types::Offset;

use crate::output;

/// Inspect the metadata in a directory.
#[derive(Debug, Args)]
pub struct Snapshot {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show the brokers, topics and other metadata in a directory.
    ///
    /// Reads the newest snapshot and the log after that snapshot. The command only reads, so it is
    /// safe while a node is using the directory. The last records of the log may not be committed
    /// yet.
    Show(ShowSnapshot),
}

#[derive(Debug, Args)]
struct ShowSnapshot {
    /// A log directory, the metadata log directory in it, or a backup.
    dir: PathBuf,
    /// Show the metadata as of this offset.
    #[arg(long, value_name = "OFFSET")]
    at: Option<i64>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

impl Snapshot {
    /// Prints the metadata. Returns false if a record could not be applied.
    pub fn run(&self) -> anyhow::Result<bool> {
        let Command::Show(show) = &self.command;
        let end = Offset(show.at.unwrap_or(i64::MAX));
        let found = if LogSource::is_backup(&OsVfs, &show.dir) {
            read_backup(&show.dir, end)?
        } else {
            read_directory(&show.dir, end)?
        };
        if show.json {
            output::print_json(&report::snapshot_json(&found));
        } else {
            output::print_text(report::snapshot_text(&found));
        }
        for problem in &found.problems {
            output::print_error(problem);
        }
        Ok(found.problems.is_empty())
    }
}

/// The metadata in a log directory, up to an offset. A node skips damage that its snapshot covers,
/// so that damage is no problem here either.
pub fn read_directory(dir: &Path, end: Offset) -> Result<StoredMetadata, StorageError> {
    let found = StoredMetadata::read_until(&OsVfs, dir, end)?;

    let is_covered = |note: &RepairNote| matches!(note, RepairNote::DamageBeforeSnapshot { .. });
    if !found.problems.is_empty()
        && let Ok(log) = LogSource::open(&OsVfs, dir)
        && log.state().notes.iter().any(is_covered)
        && let Ok(repaired) = StoredMetadata::read_until(log.vfs(), log.dir(), end)
    {
        return Ok(repaired);
    }
    Ok(found)
}

/// The metadata in a backup, up to an offset.
fn read_backup(path: &Path, end: Offset) -> anyhow::Result<StoredMetadata> {
    let backup = LogSource::open(&OsVfs, path)?;
    let mut found = StoredMetadata::read_until(backup.vfs(), backup.dir(), end)?;
    found.dir = path.to_path_buf();
    Ok(found)
}
