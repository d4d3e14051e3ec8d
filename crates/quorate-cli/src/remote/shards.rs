//! `quorate shards`: moves a shard of a single-owner topic, and ends the quarantine of shards.

use clap::{Args, Subcommand};
use quorate::NodeId;
use quorate::admin::{AdminClient, AdminError};
use serde::Serialize;

use super::ClientArgs;
use crate::output;

/// Move and retry the shards of single-owner topics.
///
/// `quorate topics describe --bootstrap-controller` shows their owners. With ACLs, the principal
/// needs Alter on the cluster and DescribeConfigs on the topic.
#[derive(Debug, Args)]
pub struct Shards {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start moving a shard: the target worker prepares, the current owner closes the shard, and
    /// the target opens it.
    Move {
        /// The topic.
        topic: String,
        /// The index of the shard.
        #[arg(value_parser = clap::value_parser!(i32).range(0..))]
        shard: i32,
        /// The id of the next owner; `quorate brokers list` shows the workers.
        #[arg(long, value_name = "ID", value_parser = clap::value_parser!(i32).range(0..))]
        to: i32,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// End the quarantine of one shard, of a topic or of all topics, so that the shards are
    /// assigned to workers again.
    ///
    /// Fix the cause first. Otherwise each shard crashes one more worker, and is quarantined for
    /// twice as long.
    Retry {
        /// The topic.
        #[arg(required_unless_present = "all")]
        topic: Option<String>,
        /// The index of the shard. If omitted, the command fetches all metadata, as `quorate table`
        /// does, and retries all quarantined shards of the topic.
        #[arg(value_parser = clap::value_parser!(i32).range(0..))]
        shard: Option<i32>,
        /// Retry the quarantined shards of all topics.
        #[arg(long, conflicts_with = "topic")]
        all: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
}

#[derive(Debug, Args)]
struct CommonArgs {
    #[command(flatten)]
    client: ClientArgs,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// The result of a command in JSON.
#[derive(Serialize)]
struct OutcomeJson<'a> {
    error: Option<&'a String>,
    outcome: Option<&'a String>,
    /// `None` for a whole topic.
    shard: Option<i32>,
    /// `None` for all topics.
    topic: Option<&'a String>,
}

impl Shards {
    /// Runs the subcommand.
    pub fn run(&self) -> anyhow::Result<bool> {
        let (args, topic, shard) = match &self.command {
            Command::Move { topic, shard, common, .. } => (common, Some(topic), Some(*shard)),
            Command::Retry { topic, shard, common, .. } => (common, topic.as_ref(), *shard),
        };

        let outcome = args.client.administer(async |admin| self.command.call(admin).await)?;
        let outcome = outcome.map_err(|error| match (error, shard) {
            (AdminError::NotSingleOwner { .. }, None) => {
                "it is not a single-owner topic".to_owned()
            }
            (AdminError::NotSingleOwner { .. }, Some(_)) => {
                "it is not a shard of a single-owner topic".to_owned()
            }
            (error, _) => error.to_string(),
        });

        if args.json {
            let error = outcome.as_ref().err();
            let outcome = outcome.as_ref().ok();
            output::print_verdict_json(&OutcomeJson { error, outcome, shard, topic });
        } else {
            let name = match (topic, shard) {
                (Some(topic), Some(shard)) => format!("{topic}-{shard}"),
                (Some(topic), None) => topic.clone(),
                (None, _) => "the cluster".to_owned(),
            };
            match &outcome {
                Ok(done) => output::print_line(format_args!("{name} {done}")),
                Err(error) => output::print_error(format_args!("{name}: {error}")),
            }
        }
        Ok(outcome.is_ok())
    }
}

impl Command {
    /// Makes the call, and says what has happened.
    async fn call(&self, admin: &AdminClient) -> Result<String, AdminError> {
        match self {
            Command::Move { topic, shard, to, .. } => {
                admin.move_shard(topic, *shard, NodeId(*to)).await?;
                Ok(format!("moves to worker {to}"))
            }
            Command::Retry { topic: Some(topic), shard: Some(shard), .. } => {
                let is_retried = admin.retry_shard(topic, *shard).await?;
                Ok(if is_retried { "is given to a worker" } else { "needs no retry" }.to_owned())
            }
            Command::Retry { topic, .. } => {
                let count = match topic {
                    Some(topic) => admin.retry_quarantined_shards(topic).await?,
                    None => admin.retry_all_quarantined_shards().await?,
                };
                Ok(match count {
                    0 => "has no quarantined shard".to_owned(),
                    1 => "has 1 shard whose quarantine has ended".to_owned(),
                    count => format!("has {count} shards whose quarantine has ended"),
                })
            }
        }
    }
}
