//! `quorate backup`: copies the committed metadata log of a running quorum into one file.
//!
//! If the output path is a symbolic link, the command replaces the link's target. A backup to a
//! pipe or to the standard output is not compared with the previous backup. In addition, the
//! shell's `> FILE` truncates the file before the command runs, so each streamed backup needs a new
//! file.

use std::path::PathBuf;

use anyhow::{anyhow, bail};
use bytesize::ByteSize;
use clap::Args;
use quorate::backup::TakeBackupError;

use super::{ClientArgs, NO_LEADER, block_on};
use crate::output;

/// Copy the metadata of a running quorum into one file.
///
/// Also works with Kafka's own controllers. The backup contains every change that was acknowledged
/// before the command started. Because that includes credentials, the file is readable only by its
/// owner. Inspect a backup with `quorate snapshot show`, and restore it with `quorate recover`.
///
/// Use --bootstrap-controller. With ACLs, the principal needs Read on the topic quorate:observer.
/// Kafka's controllers require ClusterAction and Alter on the cluster.
#[derive(Debug, Args)]
pub struct Backup {
    #[command(flatten)]
    client: ClientArgs,
    /// The destination: a file, a pipe, or - for standard output. An existing backup in the file is
    /// replaced only when the new backup is complete, and only if the cluster's log is a
    /// continuation of the existing backup.
    #[arg(short, long, value_name = "FILE")]
    output: PathBuf,
}

impl Backup {
    /// Writes the backup and describes it.
    pub fn run(&self) -> anyhow::Result<bool> {
        if !self.client.uses_controllers() {
            bail!("brokers do not serve the metadata log; use --bootstrap-controller");
        }

        let backup = block_on(self.client.admin_client()?.backup(&self.output))?;
        let backup = backup.map_err(|error| self.explain(error))?;
        let summary = format!(
            "Wrote {} ({}): the metadata of cluster {} up to offset {}, epoch {}.",
            self.output.display(),
            ByteSize(backup.size_bytes),
            backup.cluster_id,
            backup.end.offset,
            backup.end.epoch
        );

        // The standard error is no place for it either: after `2>&1` the text would damage the
        // backup.
        if !backup.is_standard_output {
            output::print_line(summary);
        }
        Ok(true)
    }

    /// An error in the terms of the command line.
    fn explain(&self, error: TakeBackupError) -> anyhow::Error {
        let timed_out = format!("no response within {} s", self.client.timeout);
        match error {
            TakeBackupError::Broker { servers } => {
                anyhow!("{servers} is a broker; use --bootstrap-server")
            }
            TakeBackupError::NoLeader(_) => anyhow!(NO_LEADER).context(timed_out),
            error if error.is_retriable() => anyhow::Error::from(error).context(timed_out),
            error => error.into(),
        }
    }
}
