//! Limits the replication rate while replicas are copied.
//!
//! A limit has two parts: a rate for each broker, and a list of the limited replicas for each
//! topic. Kafka counts all traffic of the listed replicas, also what producers write, so only
//! replicas that are being moved are listed.
//!
//! Other tools and operators use the same settings, and an interrupted run leaves no state but the
//! settings. So this command marks its own, and changes no others:
//! - Its entries of a list are between two entries that match no broker. The rest of the list
//!   stays.
//! - Its rate for moves between log directories is 1 higher than the other two. It does not replace
//!   other rates of a broker, since a later run could not restore them. Defaults for all brokers
//!   apply again when its rates are removed.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, anyhow, bail};
use quorate::protocol::messages::describe_configs::{
    DescribeConfigsResource, DescribeConfigsResourceResult,
};
use quorate::protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate::protocol::messages::{
    DescribeConfigsRequest, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use quorate::types::ErrorCode;

use super::super::{ClientArgs, error_text};
use super::cluster::{ClusterLayout, read_broker_configs};
use crate::output;

const TOPIC_RESOURCE: i8 = 2;
pub const BROKER_RESOURCE: i8 = 4;

/// The limits of a broker in bytes per second.
pub const THROTTLE_RATE_KEYS: [&str; 3] = [
    "leader.replication.throttled.rate",
    "follower.replication.throttled.rate",
    "replica.alter.log.dirs.io.max.bytes.per.second",
];

/// The replicas of a topic that the limits hold for, as `partition:broker` separated by commas.
/// Replicas in sync are never limited.
const THROTTLED_REPLICAS_KEYS: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];

const ALL_REPLICAS: &str = "*";

/// The entries before and after those of this command.
const MARKERS: [&str; 2] = ["0:2147483647", "1:2147483647"];

/// The source of a value that is set for one broker.
const DYNAMIC_BROKER_CONFIG: i8 = 2;

/// Kafka rejects longer values.
const MAX_VALUE_LENGTH: usize = 32_767;

/// Kafka rejects requests that lead to more than 10,000 records.
const TOPICS_PER_REQUEST: usize = 1000;

/// The replicas to limit by topic, as partition and broker.
pub type ThrottledReplicas = BTreeMap<String, Vec<(i32, i32)>>;

/// The lists of a topic, in the order of [`THROTTLED_REPLICAS_KEYS`].
type ReplicaLists = [String; 2];

/// The rates that are set for one broker, in the order of [`THROTTLE_RATE_KEYS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ThrottleRates(pub [Option<u64>; 3]);

impl ThrottleRates {
    /// The rates that this command sets for a limit.
    fn own(rate: u64) -> ThrottleRates {
        ThrottleRates([Some(rate), Some(rate), Some(rate.saturating_add(1))])
    }

    /// Reads the rates of a broker, without defaults.
    pub fn from_configs(configs: &[DescribeConfigsResourceResult]) -> ThrottleRates {
        ThrottleRates(THROTTLE_RATE_KEYS.map(|key| {
            let mut configs =
                configs.iter().filter(|config| config.config_source == DYNAMIC_BROKER_CONFIG);
            configs.find(|config| config.name == key)?.value.as_ref()?.trim().parse().ok()
        }))
    }

    /// Whether this command has set them.
    pub fn is_own(self) -> bool {
        self.0[0].is_some_and(|rate| self == ThrottleRates::own(rate))
    }

    /// Whether another tool or an operator has set one.
    pub fn is_foreign(self) -> bool {
        self != ThrottleRates::default() && !self.is_own()
    }
}

/// The replication limits of a cluster.
pub struct ReplicationThrottle<'a> {
    client: &'a ClientArgs,
    cluster: &'a ClusterLayout,
    rate: u64,
    /// The topics whose lists have entries of this command.
    throttled_topics: BTreeSet<String>,
    /// The topics whose lists had entries of others at the start.
    foreign_topics: BTreeSet<String>,
}

impl<'a> ReplicationThrottle<'a> {
    /// Checks that the replicas of each batch can be limited. This changes nothing.
    pub fn prepare(
        client: &'a ClientArgs,
        cluster: &'a ClusterLayout,
        rate: u64,
        batches: impl Iterator<Item = ThrottledReplicas>,
    ) -> anyhow::Result<ReplicationThrottle<'a>> {
        check_no_foreign_rates(client, cluster)?;
        let lists = read_lists(client, cluster.topics.iter())?;
        let [throttled_topics, foreign_topics] = own_and_foreign_topics(&lists);
        let throttle =
            ReplicationThrottle { client, cluster, rate, throttled_topics, foreign_topics };

        // The brokers check the permissions.
        let mut changes = BTreeMap::new();
        for (topic, replicas) in batches.flatten() {
            let Some(current) = lists.get(&topic) else {
                bail!(
                    "cannot read the configuration of topic {topic}, which --throttle has to change"
                );
            };
            let changed = with_own_entries(current, &replicas);
            if changed.iter().any(|list| list.len() > MAX_VALUE_LENGTH) {
                bail!(
                    "Kafka cannot limit so many replicas of {topic} at a time. Use a smaller --batch-size, and wait \
                     for reassignments in progress"
                );
            }
            changes.insert(topic, changed);
        }
        throttle.write_lists(changes, AlterMode::Validate)?;
        cluster
            .responding_brokers()
            .try_for_each(|(id, _)| throttle.write_rates(*id, AlterMode::Validate))?;
        Ok(throttle)
    }

    pub fn rate(&self) -> u64 {
        self.rate
    }

    /// Sets the rates of all brokers that respond. A copy from another one is limited by its
    /// receiver.
    pub fn set_rates(&self) -> anyhow::Result<()> {
        self.cluster
            .responding_brokers()
            .try_for_each(|(id, _)| self.write_rates(*id, AlterMode::Apply))
    }

    /// Limits these replicas instead of the previous ones.
    pub fn set_throttled_replicas(&mut self, replicas: &ThrottledReplicas) -> anyhow::Result<()> {
        // If a request fails, any of these topics may have entries.
        self.throttled_topics.extend(replicas.keys().cloned());

        // Others may have changed their entries since the last batch.
        let mut lists = read_lists(self.client, self.throttled_topics.iter())?;
        for (topic, lists) in &mut lists {
            *lists = with_own_entries(lists, replicas.get(topic).map_or(&[], Vec::as_slice));
        }
        self.write_lists(lists, AlterMode::Apply)?;
        self.throttled_topics = replicas.keys().cloned().collect();
        Ok(())
    }

    /// Removes the limits of this command. After an error it removes the others that it can.
    pub fn remove_throttle(mut self) -> anyhow::Result<()> {
        let lists = read_lists(self.client, self.cluster.topics.iter())?;
        let [own, foreign] = own_and_foreign_topics(&lists);
        self.throttled_topics.extend(own);
        let mut result = self.set_throttled_replicas(&ThrottledReplicas::new());

        // A tool that has started meanwhile may have set the same rate, which cannot be told from
        // ours.
        let new_topic = foreign.difference(&self.foreign_topics).next();
        if let Some(topic) = new_topic {
            output::print_error(format_args!(
                "another tool limits the replication of {topic} now, so the limits of the brokers stay"
            ));
        }
        for (id, _) in self.cluster.responding_brokers() {
            result = result.and(self.remove_rates(*id, new_topic.is_some()));
        }
        result
    }

    fn remove_rates(&self, id: i32, keeps_replication_rates: bool) -> anyhow::Result<()> {
        let configs = read_broker_configs(self.client, id)?.unwrap_or_default();
        let keys = keys_to_remove(ThrottleRates::from_configs(&configs), self.rate)
            .filter(|key| !keeps_replication_rates || *key == THROTTLE_RATE_KEYS[2]);
        self.alter_broker(id, keys.map(|key| (key, None)), AlterMode::Apply)
    }

    fn write_rates(&self, id: i32, mode: AlterMode) -> anyhow::Result<()> {
        let values =
            ThrottleRates::own(self.rate).0.map(|rate| rate.map(|bytes| bytes.to_string()));
        self.alter_broker(id, THROTTLE_RATE_KEYS.into_iter().zip(values), mode)
    }

    /// Each broker accepts only its own configuration.
    fn alter_broker(
        &self,
        id: i32,
        values: impl Iterator<Item = (&'static str, Option<String>)>,
        mode: AlterMode,
    ) -> anyhow::Result<()> {
        let request =
            mode.request(vec![alter_configs_resource(BROKER_RESOURCE, id.to_string(), values)]);
        let response = self.client.send_to_broker(id, &request);
        check_alter_configs_response(
            &response.with_context(|| format!("broker {id} does not respond"))?,
        )
    }

    /// Sets the lists of topics, and removes empty ones. Deleted topics are ignored.
    fn write_lists(
        &self,
        lists: BTreeMap<String, ReplicaLists>,
        mode: AlterMode,
    ) -> anyhow::Result<()> {
        let resources = lists.into_iter().map(|(topic, lists)| {
            let values = lists.map(|list| Some(list).filter(|list| !list.is_empty()));
            alter_configs_resource(
                TOPIC_RESOURCE,
                topic,
                THROTTLED_REPLICAS_KEYS.into_iter().zip(values),
            )
        });
        for resources in resources.collect::<Vec<_>>().chunks(TOPICS_PER_REQUEST) {
            let request = mode.request(resources.to_vec());
            let response = self.client.send_with_retries(&request, |_| ErrorCode::None)?;
            check_alter_configs_response(&response)?;
        }
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum AlterMode {
    Validate,
    Apply,
}

impl AlterMode {
    fn request(self, resources: Vec<AlterConfigsResource>) -> IncrementalAlterConfigsRequest {
        let validate_only = self == AlterMode::Validate;
        IncrementalAlterConfigsRequest { resources, validate_only, ..Default::default() }
    }
}

/// Refuses to replace the rates of others, and prints the commands that remove them.
fn check_no_foreign_rates(client: &ClientArgs, cluster: &ClusterLayout) -> anyhow::Result<()> {
    let mut commands = Vec::new();
    for (id, broker) in cluster.responding_brokers() {
        let Some(rates) = broker.throttle_rates else {
            bail!("--throttle needs the permission DescribeConfigs on the cluster");
        };
        if rates.is_foreign() {
            let keys: Vec<&str> = THROTTLE_RATE_KEYS
                .into_iter()
                .zip(rates.0)
                .filter_map(|(key, rate)| rate.map(|_| key))
                .collect();
            commands.push(format!(
                "  kafka-configs {} --entity-type brokers --entity-name {id} --alter --delete-config {}",
                client.shell_arguments(),
                keys.join(",")
            ));
        }
    }

    if !commands.is_empty() {
        let advice = "another tool limits the replication of brokers, and --throttle would replace its rates. Wait until it \
             has finished, or run without --throttle. If its rates are not needed, remove them with:";
        commands.insert(0, advice.to_owned());
        bail!(output::ErrorLines(commands));
    }
    Ok(())
}

/// The rates of a broker that no other tool has changed since this command has set them to `rate`.
fn keys_to_remove(current: ThrottleRates, rate: u64) -> impl Iterator<Item = &'static str> {
    // The broker may not know of the last change yet. Then it reports no rates, or those of an
    // earlier run.
    let is_own = move |at: &usize| {
        !current.is_foreign() || current.0[*at] == ThrottleRates::own(rate).0[*at]
    };
    (0..THROTTLE_RATE_KEYS.len()).filter(is_own).map(|at| THROTTLE_RATE_KEYS[at])
}

/// The lists of topics, except those that are deleted or that the caller may not read.
fn read_lists<'t>(
    client: &ClientArgs,
    topics: impl Iterator<Item = &'t String>,
) -> anyhow::Result<BTreeMap<String, ReplicaLists>> {
    let resources = topics.map(|name| {
        describe_configs_resource(TOPIC_RESOURCE, name.clone(), &THROTTLED_REPLICAS_KEYS)
    });

    let mut lists = BTreeMap::new();
    for resources in resources.collect::<Vec<_>>().chunks(TOPICS_PER_REQUEST) {
        let request =
            DescribeConfigsRequest { resources: resources.to_vec(), ..Default::default() };
        for topic in client.send_with_retries(&request, |_| ErrorCode::None)?.results {
            match topic.error_code {
                ErrorCode::None => {}
                ErrorCode::UnknownTopicOrPartition | ErrorCode::TopicAuthorizationFailed => {
                    continue;
                }
                code => bail!(
                    "cannot read the configuration of {}: {}",
                    topic.resource_name,
                    error_text(code, &topic.error_message)
                ),
            }

            let values = THROTTLED_REPLICAS_KEYS.map(|key| {
                let config = topic.configs.iter().find(|config| config.name == key);
                config.and_then(|config| config.value.clone()).unwrap_or_default()
            });
            lists.insert(topic.resource_name, values);
        }
    }
    Ok(lists)
}

/// The topics with entries of this command, and those with other entries.
fn own_and_foreign_topics(lists: &BTreeMap<String, ReplicaLists>) -> [BTreeSet<String>; 2] {
    let topics_with = |fits: &dyn Fn(&String) -> bool| {
        let fitting = lists.iter().filter(|(_, lists)| lists.iter().any(fits));
        fitting.map(|(topic, _)| topic.clone()).collect()
    };
    [
        topics_with(&|list| entries(list).any(|entry| MARKERS.contains(&entry))),
        topics_with(&|list| !foreign_entries(list).is_empty()),
    ]
}

fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|entry| !entry.is_empty())
}

/// The entries of a list that are not from this command.
fn foreign_entries(list: &str) -> Vec<&str> {
    let mut entries: Vec<&str> = entries(list).collect();
    if let [Some(first), Some(last)] =
        MARKERS.map(|marker| entries.iter().position(|entry| *entry == marker))
        && first < last
    {
        entries.drain(first..last);
    }
    entries.retain(|entry| !MARKERS.contains(entry));
    entries
}

/// The lists of a topic with these replicas in place of the earlier entries of this command.
fn with_own_entries(lists: &ReplicaLists, replicas: &[(i32, i32)]) -> ReplicaLists {
    lists.each_ref().map(|list| {
        let foreign = foreign_entries(list);
        let listed: BTreeSet<&str> = foreign.iter().copied().collect();
        let own: Vec<String> = replicas
            .iter()
            .map(|(partition, broker)| format!("{partition}:{broker}"))
            .filter(|entry| !listed.contains(entry.as_str()))
            .collect();
        if own.is_empty() || foreign == [ALL_REPLICAS] {
            return foreign.join(",");
        }
        [foreign, vec![MARKERS[0], &own.join(","), MARKERS[1]]].concat().join(",")
    })
}

/// Requests the values of these configurations.
pub fn describe_configs_resource(kind: i8, name: String, keys: &[&str]) -> DescribeConfigsResource {
    let keys = keys.iter().map(|key| (*key).to_owned());
    DescribeConfigsResource {
        resource_type: kind,
        resource_name: name,
        configuration_keys: Some(keys.collect()),
        ..Default::default()
    }
}

/// Sets configurations to their values, and removes those without one.
fn alter_configs_resource(
    kind: i8,
    name: String,
    values: impl Iterator<Item = (&'static str, Option<String>)>,
) -> AlterConfigsResource {
    let configs = values.map(|(key, value)| AlterableConfig::set_or_delete(key, value));
    AlterConfigsResource {
        resource_type: kind,
        resource_name: name,
        configs: configs.collect(),
        ..Default::default()
    }
}

fn check_alter_configs_response(response: &IncrementalAlterConfigsResponse) -> anyhow::Result<()> {
    let mut results = response.responses.iter();
    let ignored = [ErrorCode::None, ErrorCode::UnknownTopicOrPartition];
    match results.find(|result| !ignored.contains(&result.error_code)) {
        Some(result) => Err(anyhow!(
            "cannot change the configuration of {}: {}",
            result.resource_name,
            error_text(result.error_code, &result.error_message)
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_of_other_tools_are_recognized() {
        assert!(!ThrottleRates::default().is_foreign());
        assert!(!ThrottleRates::own(5).is_foreign());
        assert!(ThrottleRates([Some(5), Some(5), None]).is_foreign());
        assert!(ThrottleRates([Some(5); 3]).is_foreign());
    }

    #[test]
    fn default_rates_are_not_rates_of_the_broker() {
        let config = |key: &str, config_source| DescribeConfigsResourceResult {
            name: key.into(),
            value: Some("5".into()),
            config_source,
            ..Default::default()
        };
        let configs = [config(THROTTLE_RATE_KEYS[0], 3), config(THROTTLE_RATE_KEYS[1], 2)];
        assert_eq!(ThrottleRates::from_configs(&configs), ThrottleRates([None, Some(5), None]));
    }

    #[test]
    fn rates_that_another_tool_has_changed_are_not_removed() {
        let removed = |current| keys_to_remove(current, 5).collect::<Vec<_>>();
        for current in [ThrottleRates::own(5), ThrottleRates::own(9), ThrottleRates::default()] {
            assert_eq!(removed(current), THROTTLE_RATE_KEYS);
        }
        assert_eq!(removed(ThrottleRates([Some(8), Some(8), Some(6)])), THROTTLE_RATE_KEYS[2..]);
    }

    #[test]
    fn the_entries_of_others_are_as_before_afterwards() {
        for before in [["", ""], ["*", "*"], ["*", ""], ["3:4,0:7", "3:4,0:7"], ["3:4", "3:5"]] {
            let before = before.map(str::to_owned);
            let first = with_own_entries(&before, &[(0, 7), (0, 4)]);
            let second = with_own_entries(&first, &[(1, 7)]);
            for (list, before) in second.iter().zip(&before) {
                let has = |entry| entries(list).any(|listed| listed == entry);
                assert!(
                    entries(before).all(has) && (has("1:7") || has("*")) && !has("0:4"),
                    "{list}"
                );
            }
            assert_eq!(with_own_entries(&second, &[]), before);
        }
    }

    #[test]
    fn entries_that_are_appended_meanwhile_stay() {
        let lists = with_own_entries(&ReplicaLists::default(), &[(0, 7)]).map(|list| list + ",2:5");
        assert_eq!(with_own_entries(&lists, &[]), ["2:5", "2:5"]);
    }
}
