//! `quorate shards`: moves a shard of a single-owner topic, and retries one that is set aside.

use anyhow::{Context, anyhow};
use clap::{Args, Subcommand};
use quorate::metadata::ConfigKind;
use quorate::metadata::shards::SINGLE_OWNER_CONFIG;
use quorate::protocol::messages::alter_partition_reassignments::{
    ReassignablePartition, ReassignableTopic,
};
use quorate::protocol::messages::describe_configs::DescribeConfigsResource;
use quorate::protocol::messages::elect_leaders::TopicPartitions;
use quorate::protocol::messages::{
    AlterPartitionReassignmentsRequest, DescribeConfigsRequest, ElectLeadersRequest,
};
use quorate::types::ErrorCode;
use serde::Serialize;

use super::{ClientArgs, error_text};
use crate::output;

/// The type of election with which the controller gives an unowned shard to a worker.
const UNCLEAN_ELECTION: i8 = 1;

/// A server describes the configurations of about 2,700 topics at a time.
const TOPICS_PER_REQUEST: usize = 1_000;

/// Move and retry the shards of single-owner topics.
///
/// `quorate topics describe --bootstrap-controller` shows their owners. With ACLs, the principal needs Alter on the
/// cluster and DescribeConfigs on the topic.
#[derive(Debug, Args)]
pub struct Shards {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start to move a shard: the worker prepares, the owner closes the shard, and the worker opens it.
    Move {
        #[command(flatten)]
        shard: ShardArgs,
        /// The id of the next owner; `quorate brokers list` shows the workers.
        #[arg(long, value_name = "ID", value_parser = clap::value_parser!(i32).range(0..))]
        to: i32,
    },
    /// Give a shard that is set aside to a worker again.
    Retry(ShardArgs),
}

#[derive(Debug, Args)]
struct ShardArgs {
    /// The topic.
    topic: String,
    /// The index of the shard.
    #[arg(value_parser = clap::value_parser!(i32).range(0..))]
    shard: i32,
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
    shard: i32,
    topic: &'a str,
}

/// What has happened, or why the request is refused.
type Outcome = Result<String, String>;

impl Shards {
    /// Runs the subcommand.
    pub fn run(&self) -> anyhow::Result<bool> {
        let (Command::Move { shard: args, .. } | Command::Retry(args)) = &self.command;

        // For a topic with replicas, the same requests would drop copies or elect a leader that lacks records.
        let outcome = match (describe_owners(&args.client, &[&args.topic])?.pop(), &self.command) {
            (Some(Ok(true)), Command::Move { to, .. }) => args.move_to(*to)?,
            (Some(Ok(true)), Command::Retry(_)) => args.retry()?,
            (Some(Err(error)), _) => Err(error.to_string()),
            _ => Err("it is not a shard of a single-owner topic".to_owned()),
        };

        let ShardArgs { topic, shard, .. } = args;
        if args.json {
            let (outcome, error) = (outcome.as_ref().ok(), outcome.as_ref().err());
            output::print_verdict_json(&OutcomeJson { error, outcome, shard: *shard, topic });
        } else {
            match &outcome {
                Ok(done) => output::print_line(format_args!("{topic}-{shard} {done}")),
                Err(error) => output::print_error(format_args!("{topic}-{shard}: {error}")),
            }
        }
        Ok(outcome.is_ok())
    }
}

impl ShardArgs {
    fn move_to(&self, worker: i32) -> anyhow::Result<Outcome> {
        let shard = ReassignablePartition {
            partition_index: self.shard,
            replicas: Some(vec![worker]),
            ..Default::default()
        };
        let topic = ReassignableTopic {
            name: self.topic.clone(),
            partitions: vec![shard],
            ..Default::default()
        };
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: self.client.timeout_ms(),
            topics: vec![topic],
            ..Default::default()
        };

        let response = self.client.send_with_retries(&request, |response| response.error_code)?;
        if !response.error_code.is_none() {
            return Ok(Err(error_text(response.error_code, &response.error_message)));
        }
        let result = response.responses.iter().flat_map(|topic| &topic.partitions).next();
        let result = result.context("the response does not name the shard")?;
        Ok(match result.error_code {
            ErrorCode::None => Ok(format!("moves to worker {worker}")),
            code => Err(error_text(code, &result.error_message)),
        })
    }

    fn retry(&self) -> anyhow::Result<Outcome> {
        let topic = TopicPartitions {
            topic: self.topic.clone(),
            partitions: vec![self.shard],
            ..Default::default()
        };
        let request = ElectLeadersRequest {
            election_type: UNCLEAN_ELECTION,
            topic_partitions: Some(vec![topic]),
            timeout_ms: self.client.timeout_ms(),
            ..Default::default()
        };

        let response = self.client.send_with_retries(&request, |response| response.error_code)?;
        if !response.error_code.is_none() {
            return Ok(Err(response.error_code.to_string()));
        }
        let result =
            response.replica_election_results.iter().flat_map(|it| &it.partition_result).next();
        let result = result.context("the response does not name the shard")?;
        Ok(match result.error_code {
            ErrorCode::None => Ok("is given to a worker".to_owned()),
            ErrorCode::ElectionNotNeeded => Ok("needs no retry".to_owned()),
            code => Err(error_text(code, &result.error_message)),
        })
    }
}

/// Whether each of the topics has a single owner, or why the server does not tell.
pub fn describe_owners(
    client: &ClientArgs,
    topics: &[&String],
) -> anyhow::Result<Vec<anyhow::Result<bool>>> {
    let mut results = Vec::new();
    for names in topics.chunks(TOPICS_PER_REQUEST) {
        let resources = names.iter().map(|name| DescribeConfigsResource {
            resource_type: ConfigKind::TOPIC.0,
            resource_name: (*name).clone(),
            configuration_keys: Some(vec![SINGLE_OWNER_CONFIG.to_owned()]),
            ..Default::default()
        });
        let request =
            DescribeConfigsRequest { resources: resources.collect(), ..Default::default() };

        let response = client.send_with_retries(&request, |_| ErrorCode::None)?;
        results.extend(response.results.iter().map(|topic| match topic.error_code {
            ErrorCode::None => Ok(topic.configs.iter().any(|it| it.name == SINGLE_OWNER_CONFIG)),
            code => Err(anyhow!(error_text(code, &topic.error_message))),
        }));
    }
    Ok(results)
}
