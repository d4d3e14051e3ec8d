//! `quorate topics`: lists, describes, creates and deletes topics.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::bail;
use clap::{Args, Subcommand};
use quorate::broker::cache::is_internal_topic;
use quorate::metadata::shards::SINGLE_OWNER_CONFIG;
use quorate::metadata::{MetadataImage, Topic};
use quorate::protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use quorate::protocol::messages::delete_topics::DeleteTopicState;
use quorate::protocol::messages::describe_topic_partitions::{
    DescribeTopicPartitionsResponseTopic, TopicRequest,
};
use quorate::protocol::messages::metadata::MetadataRequestTopic;
use quorate::protocol::messages::{
    CreateTopicsRequest, DeleteTopicsRequest, DescribeTopicPartitionsRequest, MetadataRequest,
};
use quorate::types::{ErrorCode, Uuid};
use serde::{Serialize, Serializer};

use super::elect::Elect;
use super::topic_backups::{BackUpTopic, RestoreTopic};
use super::topic_image::{ShardedTopic, describe_replicas};
use super::{ClientArgs, error_text, first_retriable_error, format_table, parse_setting};
use crate::output;

/// A page of DescribeTopicPartitions has at most this many partitions by default.
const MAX_NAMES_PER_REQUEST: usize = 2_000;

/// List, describe, create, delete, back up and restore topics, and bring offline partitions back.
///
/// With --bootstrap-controller, `list`, `describe` and `delete` read the metadata log. With ACLs,
/// the principal then needs Read on the topic quorate:observer. To show or change the settings of a
/// topic, use `quorate configs`.
#[derive(Debug, Args)]
pub struct Topics {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the names of the topics.
    List(ListTopics),
    /// Show the partitions of topics with leaders, replicas and in-sync replicas. A controller also
    /// shows the phases and owners of shards.
    Describe(DescribeTopics),
    /// Create topics.
    Create(CreateTopics),
    /// Delete topics and their data.
    Delete(DeleteTopics),
    Elect(Elect),
    Backup(BackUpTopic),
    Restore(RestoreTopic),
}

#[derive(Debug, Args)]
struct ListTopics {
    #[command(flatten)]
    client: ClientArgs,
    /// Leave out internal topics.
    #[arg(long)]
    exclude_internal: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct DescribeTopics {
    #[command(flatten)]
    client: ClientArgs,
    /// The topics; the default is all.
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct CreateTopics {
    #[command(flatten)]
    client: ClientArgs,
    /// The topics.
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// The number of partitions; the default is the cluster's.
    #[arg(short, long, value_name = "COUNT", default_value_t = -1, hide_default_value = true)]
    partitions: i32,
    /// The number of replicas; the default is the cluster's.
    #[arg(short, long, value_name = "COUNT", default_value_t = -1, hide_default_value = true)]
    replication_factor: i16,
    /// Create a single-owner topic, whose partitions are shards that each belong to one worker. The
    /// controllers must run a manager, or set quorate.shards.enable=true.
    #[arg(long, conflicts_with = "replication_factor")]
    single_owner: bool,
    /// A setting of the topics; may be repeated.
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = parse_setting)]
    config: Vec<(String, String)>,
    /// Ignore topics that exist.
    #[arg(long)]
    if_not_exists: bool,
    /// Check the request without creating topics.
    #[arg(long)]
    validate_only: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct DeleteTopics {
    #[command(flatten)]
    client: ClientArgs,
    /// The topics.
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// Ignore topics that do not exist.
    #[arg(long)]
    if_exists: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

impl Topics {
    /// Runs the command. Returns `false` if it has failed for a topic.
    pub fn run(&self) -> anyhow::Result<bool> {
        match &self.command {
            Command::List(list) => list.run(),
            Command::Describe(describe) => describe.run(),
            Command::Create(create) => create.run(),
            Command::Delete(delete) => delete.run(),
            Command::Elect(elect) => elect.run(),
            Command::Backup(backup) => backup.run(),
            Command::Restore(restore) => restore.run(),
        }
    }
}

/// The sorted names of all topics, and whether they are internal.
fn request_topic_names(client: &ClientArgs) -> anyhow::Result<Vec<(String, bool)>> {
    if client.uses_controllers() {
        let image = client.read_metadata()?;
        let names = image.topics().iter().map(|topic| topic.name().to_string());
        return Ok(names.map(|name| (name.clone(), is_internal_topic(&name))).collect());
    }

    let request =
        MetadataRequest { topics: None, allow_auto_topic_creation: false, ..Default::default() };
    let response = client.send_with_retries(&request, |_| ErrorCode::None)?;
    let topics = response.topics.into_iter();
    let mut names: Vec<(String, bool)> =
        topics.filter_map(|topic| Some((topic.name?, topic.is_internal))).collect();
    names.sort();
    Ok(names)
}

impl ListTopics {
    fn run(&self) -> anyhow::Result<bool> {
        let names: Vec<String> = request_topic_names(&self.client)?
            .into_iter()
            .filter(|(_, is_internal)| !(self.exclude_internal && *is_internal))
            .map(|(name, _)| name)
            .collect();
        if self.json {
            output::print_json(&names);
        } else {
            let line = |name: &String| output::escape_invisible(name).into_owned() + "\n";
            output::print_text(String::from_iter(names.iter().map(line)));
        }
        Ok(true)
    }
}

impl DescribeTopics {
    fn run(&self) -> anyhow::Result<bool> {
        if self.client.uses_controllers() {
            return self.describe_metadata();
        }

        let topics = self.request_topic_descriptions()?;
        let known =
            |topic: &DescribeTopicPartitionsResponseTopic| topic.error_code == ErrorCode::None;
        for topic in topics.iter().filter(|topic| !known(topic)) {
            let name = topic.name.as_deref().unwrap_or_default();
            output::print_error(format_args!("{name}: {}", topic.error_code));
        }

        let is_success = topics.iter().all(known);
        let shown: Vec<_> = topics.into_iter().filter(known).collect();
        if self.json {
            output::print_json(&shown.iter().map(topic_json).collect::<Vec<_>>());
        } else {
            for topic in &shown {
                // A partition that is moving lists its old and its new replicas, and a broker's
                // response does not say which partitions move.
                let counts = topic.partitions.iter().map(|partition| partition.replica_nodes.len());
                output::print_text(topic_text(topic, counts.min().unwrap_or(0)));
            }
        }
        Ok(is_success)
    }

    /// Describes the topics from the metadata of the controllers.
    fn describe_metadata(&self) -> anyhow::Result<bool> {
        let image = match &self.topics[..] {
            [] => self.client.read_metadata()?,
            names => self.client.read_topics(names)?,
        };
        let is_unknown = |name: &&String| image.topics().by_name(name).is_none();
        for name in self.topics.iter().filter(is_unknown) {
            output::print_error(format_args!("{name}: {}", ErrorCode::UnknownTopicOrPartition));
        }

        let names = BTreeSet::from_iter(self.topics.iter().map(String::as_str));
        let is_selected = |topic: &Topic<'_>| names.is_empty() || names.contains(&**topic.name());
        let selected = image.topics().iter().filter(is_selected);
        if self.json {
            output::print_json(&Vec::from_iter(selected.map(|topic| StoredTopic(&image, topic))));
        } else {
            selected.for_each(|topic| output::print_text(StoredTopic(&image, topic).text()));
        }
        Ok(!self.topics.iter().any(|name| is_unknown(&name)))
    }

    /// Requests the descriptions page by page, and sorts them by their names.
    fn request_topic_descriptions(
        &self,
    ) -> anyhow::Result<Vec<DescribeTopicPartitionsResponseTopic>> {
        // A request without names describes all topics. Each page repeats the names.
        let names = Vec::from_iter(BTreeSet::from_iter(&self.topics));
        let all = names.is_empty().then_some(&names[..]);

        let mut topics = BTreeMap::<_, DescribeTopicPartitionsResponseTopic>::new();
        for names in names.chunks(MAX_NAMES_PER_REQUEST).chain(all) {
            let named =
                |name: &&String| TopicRequest { name: (*name).clone(), ..Default::default() };
            let topics_of_request = names.iter().map(named).collect();
            let mut request =
                DescribeTopicPartitionsRequest { topics: topics_of_request, ..Default::default() };
            loop {
                let response = self.client.send_with_retries(&request, |_| ErrorCode::None)?;

                // A topic can continue on the next page, and denied topics end every page.
                for topic in response.topics {
                    match topics.get_mut(&topic.name) {
                        Some(known) if topic.error_code.is_none() => {
                            known.partitions.extend(topic.partitions)
                        }
                        _ => drop(topics.insert(topic.name.clone(), topic)),
                    }
                }

                if response.next_cursor.is_none() {
                    break;
                }
                if response.next_cursor == request.cursor {
                    bail!("the server has returned the same page twice");
                }
                request.cursor = response.next_cursor;
            }
        }
        Ok(topics.into_values().collect())
    }
}

/// A topic in the metadata, which is described only while it is printed.
struct StoredTopic<'a>(&'a MetadataImage, Topic<'a>);

impl StoredTopic<'_> {
    fn text(&self) -> String {
        let StoredTopic(image, topic) = *self;
        if topic.is_single_owner() {
            return ShardedTopic::new(image, topic).text();
        }
        let factor = topic.partition(0).map_or(0, |first| first.target_replicas().len());
        topic_text(&describe_replicas(image, topic), factor)
    }
}

impl Serialize for StoredTopic<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let StoredTopic(image, topic) = *self;
        if topic.is_single_owner() {
            return ShardedTopic::new(image, topic).serialize(serializer);
        }
        topic_json(&describe_replicas(image, topic)).serialize(serializer)
    }
}

fn join_ids(ids: &[i32]) -> String {
    let ids: Vec<String> = ids.iter().map(i32::to_string).collect();
    if ids.is_empty() { "–".into() } else { ids.join(",") }
}

fn topic_text(topic: &DescribeTopicPartitionsResponseTopic, factor: usize) -> String {
    let name = output::escape_invisible(topic.name.as_deref().unwrap_or_default());
    let head = format!(
        "{name}  id {}, {} partitions, replication factor {factor}\n",
        topic.topic_id,
        topic.partitions.len()
    );

    let columns = ["  Partition", "Leader", "Epoch", "Replicas", "InSync", "Eligible", "Offline"];
    let mut rows = vec![columns.map(str::to_owned).to_vec()];
    rows.extend(topic.partitions.iter().map(|partition| {
        vec![
            format!("  {}", partition.partition_index),
            match partition.leader_id {
                -1 => "none".into(),
                id => id.to_string(),
            },
            partition.leader_epoch.to_string(),
            join_ids(&partition.replica_nodes),
            join_ids(&partition.isr_nodes),
            join_ids(partition.eligible_leader_replicas.as_deref().unwrap_or_default()),
            join_ids(&partition.offline_replicas),
        ]
    }));
    head + &format_table(&rows)
}

/// A topic in the output of `topics describe --json`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct TopicJson<'a> {
    id: String,
    is_internal: bool,
    name: Option<&'a str>,
    partitions: Vec<PartitionJson<'a>>,
}

/// A partition of that topic.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PartitionJson<'a> {
    eligible_leader_replicas: Option<&'a [i32]>,
    isr: &'a [i32],
    last_known_elr: Option<&'a [i32]>,
    leader: Option<i32>,
    leader_epoch: i32,
    offline_replicas: &'a [i32],
    partition: i32,
    replicas: &'a [i32],
}

fn topic_json(topic: &DescribeTopicPartitionsResponseTopic) -> TopicJson<'_> {
    let partitions = topic.partitions.iter().map(|partition| PartitionJson {
        partition: partition.partition_index,
        leader: (partition.leader_id >= 0).then_some(partition.leader_id),
        leader_epoch: partition.leader_epoch,
        replicas: &partition.replica_nodes,
        isr: &partition.isr_nodes,
        eligible_leader_replicas: partition.eligible_leader_replicas.as_deref(),
        last_known_elr: partition.last_known_elr.as_deref(),
        offline_replicas: &partition.offline_replicas,
    });
    TopicJson {
        name: topic.name.as_deref(),
        id: topic.topic_id.to_string(),
        is_internal: topic.is_internal,
        partitions: partitions.collect(),
    }
}

/// The result for a topic.
struct TopicOutcome {
    name: String,
    id: Option<String>,
    /// That of a new topic, if it is known and the topic has replicas.
    replication_factor: Option<i16>,
    /// The outcome, or the error.
    result: Result<&'static str, String>,
}

/// A [`TopicOutcome`] in JSON.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct OutcomeJson<'a> {
    error: Option<&'a String>,
    id: Option<&'a str>,
    name: &'a str,
    outcome: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replication_factor: Option<i16>,
}

/// Prints the results. Returns `false` if there was an error.
fn print_topic_outcomes(outcomes: &[TopicOutcome], as_json: bool) -> bool {
    for outcome in outcomes.iter().filter(|_| !as_json) {
        let factor =
            outcome.replication_factor.map(|factor| format!(", replication factor {factor}"));
        match &outcome.result {
            Ok(done) => output::print_line(format_args!(
                "{} {done}{}",
                outcome.name,
                factor.unwrap_or_default()
            )),
            Err(error) => output::print_error(format_args!("{}: {error}", outcome.name)),
        }
    }
    if as_json {
        let items: Vec<_> = outcomes
            .iter()
            .map(|outcome| OutcomeJson {
                name: &outcome.name,
                id: outcome.id.as_deref(),
                outcome: outcome.result.as_ref().ok().copied(),
                error: outcome.result.as_ref().err(),
                replication_factor: outcome.replication_factor,
            })
            .collect();
        output::print_json(&items);
    }
    outcomes.iter().all(|outcome| outcome.result.is_ok())
}

impl CreateTopics {
    fn run(&self) -> anyhow::Result<bool> {
        let single_owner = self.single_owner.then(|| (SINGLE_OWNER_CONFIG.into(), "true".into()));
        let settings = self.config.iter().cloned().chain(single_owner);
        let configs: Vec<_> = settings
            .map(|(name, value)| CreatableTopicConfig {
                name,
                value: Some(value),
                ..Default::default()
            })
            .collect();

        let topics = self.topics.iter().map(|name| CreatableTopic {
            name: name.clone(),
            num_partitions: self.partitions,
            replication_factor: if self.single_owner { 1 } else { self.replication_factor },
            configs: configs.clone(),
            ..Default::default()
        });
        let request = CreateTopicsRequest {
            topics: topics.collect(),
            timeout_ms: self.client.timeout_ms(),
            validate_only: self.validate_only,
            ..Default::default()
        };

        let response = self.client.send_with_retries(&request, |response| {
            first_retriable_error(response.topics.iter().map(|topic| topic.error_code))
        })?;

        let outcomes = response.topics.into_iter().map(|topic| {
            let result = match topic.error_code {
                ErrorCode::None if self.validate_only => Ok("can be created"),
                ErrorCode::None => Ok("created"),
                ErrorCode::TopicAlreadyExists if self.if_not_exists => Ok("already exists"),
                code => Err(error_text(code, &topic.error_message)),
            };

            // The response has no factor for a client that may not describe the topic's settings.
            let factor = topic.replication_factor.max(self.replication_factor);
            let has_factor = topic.error_code.is_none() && !self.single_owner && factor > 0;
            TopicOutcome {
                replication_factor: has_factor.then_some(factor),
                name: topic.name,
                id: topic.topic_id.non_zero().map(|id| id.to_string()),
                result,
            }
        });
        Ok(print_topic_outcomes(&outcomes.collect::<Vec<_>>(), self.json))
    }
}

impl DeleteTopics {
    fn run(&self) -> anyhow::Result<bool> {
        // The request is retried if its response is lost. By then a name may belong to a new topic,
        // but an id cannot.
        let mut names_by_id = BTreeMap::new();
        let mut outcomes = Vec::new();
        for (name, found) in self.look_up_ids()? {
            let result = match found {
                Ok(id) => {
                    names_by_id.insert(id, name);
                    continue;
                }
                Err(ErrorCode::UnknownTopicOrPartition) if self.if_exists => Ok("does not exist"),
                Err(code) => Err(error_text(code, &None)),
            };
            outcomes.push(TopicOutcome { name, id: None, replication_factor: None, result });
        }

        if !names_by_id.is_empty() {
            outcomes.extend(self.delete(&names_by_id)?);
        }
        Ok(print_topic_outcomes(&outcomes, self.json))
    }

    fn look_up_ids(&self) -> anyhow::Result<BTreeMap<String, Result<Uuid, ErrorCode>>> {
        if self.client.uses_controllers() {
            let image = self.client.read_topics(&self.topics)?;
            let ids = self.topics.iter().map(|name| {
                let id = image.topics().by_name(name).map(|topic| topic.id().0);
                (name.clone(), id.ok_or(ErrorCode::UnknownTopicOrPartition))
            });
            return Ok(ids.collect());
        }

        let topics = self
            .topics
            .iter()
            .map(|name| MetadataRequestTopic { name: Some(name.clone()), ..Default::default() });
        let request = MetadataRequest {
            topics: Some(topics.collect()),
            allow_auto_topic_creation: false,
            ..Default::default()
        };
        let response = self.client.send_with_retries(&request, |_| ErrorCode::None)?;

        let ids = response.topics.into_iter().map(|topic| {
            let id = match topic.error_code {
                ErrorCode::None => Ok(topic.topic_id),
                code => Err(code),
            };
            (topic.name.unwrap_or_default(), id)
        });
        Ok(ids.collect())
    }

    fn delete(&self, names_by_id: &BTreeMap<Uuid, String>) -> anyhow::Result<Vec<TopicOutcome>> {
        let topics =
            names_by_id.keys().map(|&topic_id| DeleteTopicState { topic_id, ..Default::default() });
        let request = DeleteTopicsRequest {
            topics: topics.collect(),
            timeout_ms: self.client.timeout_ms(),
            ..Default::default()
        };

        let response = self.client.send_with_retries(&request, |response| {
            first_retriable_error(response.responses.iter().map(|topic| topic.error_code))
        })?;

        let outcomes = response.responses.into_iter().map(|topic| {
            let result = match topic.error_code {
                // An unknown id means that an earlier attempt or another client has deleted the
                // topic.
                ErrorCode::None | ErrorCode::UnknownTopicId => Ok("deleted"),
                code => Err(error_text(code, &topic.error_message)),
            };
            TopicOutcome {
                name: names_by_id.get(&topic.topic_id).cloned().unwrap_or_default(),
                id: topic.topic_id.non_zero().map(|id| id.to_string()),
                replication_factor: None,
                result,
            }
        });
        Ok(outcomes.collect())
    }
}
