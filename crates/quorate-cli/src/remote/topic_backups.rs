//! `quorate topics backup` and `quorate topics restore`.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::bail;
use bytesize::ByteSize;
use clap::Args;
use quorate::admin::AdminClient;
use quorate::store::{BackupProgress, BackupStep, RestoredTopic, TopicBackup};
use serde_json::{Value, json};

use super::{ClientArgs, block_on};
use crate::output;
use crate::shell::shell_quote;
use crate::start::signals::StopSignals;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Copy a topic of a store into one file, beside its writers.
///
/// Each partition contains every write that was acknowledged before the command started, but the
/// partitions are not consistent with each other. Use --bootstrap-controller. With TLS, the
/// principal needs a certificate, and Read on the topic, on quorate:router and on quorate:backup.
#[derive(Debug, Args)]
#[command(mut_arg("bootstrap_server", |arg| arg.required_unless_present("verify")))]
pub struct BackUpTopic {
    #[command(flatten)]
    client: ClientArgs,
    /// The topic.
    #[arg(required_unless_present = "verify")]
    topic: Option<String>,
    /// The destination, or - for standard output. It replaces only an earlier backup of the same
    /// topic, and only when it is complete.
    #[arg(required_unless_present = "verify")]
    file: Option<PathBuf>,
    /// Only check that this backup is complete and undamaged, without a cluster. - is standard
    /// input.
    #[arg(long, value_name = "FILE", conflicts_with = "topic")]
    verify: Option<PathBuf>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// Create a topic of a store from its backup.
///
/// An existing topic is filled only if it is new and empty. The topic serves nobody until it is
/// whole, and gets no retention. After an interruption, run the same command again.
///
/// Use --bootstrap-controller. With TLS, the principal needs a certificate, Write on the topic and
/// on quorate:backup, Read on quorate:router, Create and AlterConfigs on the topic, and Alter on
/// the cluster.
#[derive(Debug, Args)]
pub struct RestoreTopic {
    #[command(flatten)]
    client: ClientArgs,
    /// The backup, or - for standard input.
    file: PathBuf,
    /// The name of the topic; the default is its old name.
    #[arg(long, value_name = "TOPIC")]
    name: Option<String>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

impl BackUpTopic {
    pub fn run(&self) -> anyhow::Result<bool> {
        let (verb, backup) = match (&self.topic, &self.file, &self.verify) {
            (Some(topic), Some(file), _) => ("Backed up", self.back_up(topic, file)?),
            (.., Some(file)) => {
                ("Verified", block_on(TopicBackup::verify(file, print_progress()))??)
            }
            _ => bail!("name a topic and a file"),
        };

        let text = if self.json {
            to_json(&backup).to_string()
        } else {
            describe(verb, &backup.topic, &backup)
        };
        match () {
            () if backup.is_standard_output => output::print_status(text),
            () if self.json => output::print_json(&to_json(&backup)),
            () => output::print_line(text),
        }
        Ok(true)
    }

    /// A signal cancels the backup, which deletes its unfinished file.
    fn back_up(&self, topic: &str, file: &Path) -> anyhow::Result<TopicBackup> {
        let admin = admin_client(&self.client)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut signals = StopSignals::new(&runtime)?;
        let result = runtime.block_on(async {
            tokio::select! {
                backup = admin.backup_topic(topic, file, print_progress()) => Ok(backup?),
                signal = signals.receive() => bail!("{signal} has cancelled the backup"),
            }
        });

        // A write that is under way owns the file, and may hang on a pipe.
        runtime.shutdown_timeout(Duration::from_secs(2));
        result
    }
}

impl RestoreTopic {
    pub fn run(&self) -> anyhow::Result<bool> {
        let admin = admin_client(&self.client)?;
        let restore = admin.restore_topic(&self.file, self.name.as_deref(), print_progress());
        let RestoredTopic { name, backup, retention, .. } = block_on(restore)??;
        if self.json {
            output::print_json(
                &json!({ "name": name, "backup": to_json(&backup), "retention": retention }),
            );
            return Ok(true);
        }

        output::print_line(describe("Restored", &name, &backup));
        if !retention.is_empty() {
            let settings = retention
                .iter()
                .map(|(key, value)| format!("--set {} ", shell_quote(&format!("{key}={value}"))));
            output::print_line("The topic keeps all entries. To let them expire as before, run:");
            output::print_line(format_args!(
                "  quorate configs --topic {} {}{}",
                shell_quote(&name),
                String::from_iter(settings),
                self.client.shell_arguments()
            ));
        }
        Ok(true)
    }
}

fn admin_client(client: &ClientArgs) -> anyhow::Result<AdminClient> {
    if !client.uses_controllers() {
        bail!("only the controllers know the nodes of a store; use --bootstrap-controller");
    }
    client.retry_until_success(|_| Ok(()))?;
    client.admin_client()
}

fn print_progress() -> impl FnMut(BackupProgress) {
    let mut printed_at = Instant::now();
    move |BackupProgress { step, bytes, finished_partitions, partition_count, .. }| {
        if printed_at.elapsed() < PROGRESS_INTERVAL {
            return;
        }
        printed_at = Instant::now();
        let (verb, bytes) = match step {
            BackupStep::Verifying => ("Verifying", format!("{}, ", ByteSize(bytes))),
            BackupStep::Transferring => ("Copying", format!("{}, ", ByteSize(bytes))),
            _ => (
                "Waiting for replicas and states, whose obstacles `quorate health` names",
                String::new(),
            ),
        };
        output::print_status(format_args!(
            "{verb}: {bytes}{finished_partitions} of {partition_count} partitions done"
        ));
    }
}

fn describe(verb: &str, name: &str, backup: &TopicBackup) -> String {
    let offsets: i64 =
        backup.partitions.iter().map(|partition| partition.end - partition.start).sum();
    let kind = if backup.has_states { "a state" } else { "a plain log" };
    let (size, count) = (ByteSize(backup.size_bytes), backup.partitions.len());
    format!(
        "{verb} {name} ({size}): {count} partition(s) with {kind}, and {offsets} entries in all."
    )
}

fn to_json(backup: &TopicBackup) -> Value {
    let partitions = backup.partitions.iter().enumerate().map(|(index, partition)| {
        let checkpoint_end = partition.checkpoint_end.map(|end| end.0);
        json!({ "index": index, "start": partition.start.0, "end": partition.end.0, "checkpointEnd": checkpoint_end })
    });
    json!({
        "topic": backup.topic,
        "hasStates": backup.has_states,
        "settings": backup.settings,
        "sizeBytes": backup.size_bytes,
        "partitions": Vec::from_iter(partitions),
    })
}
