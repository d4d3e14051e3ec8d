//! Limits the replication rate while replicas are copied.
//!
//! A limit has two parts: a rate for each broker, and a list of the limited replicas for each topic. Kafka counts all
//! traffic of the listed replicas, also what producers write, so only replicas that are being moved are listed.
//!
//! Kafka has separate lists for leaders and followers. This command sets both to the same value, and other tools set
//! different values, so a later run recognizes its limits. The same holds for the rates of a broker.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{anyhow, bail};
use quorate::protocol::messages::describe_configs::DescribeConfigsResource;
use quorate::protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate::protocol::messages::{
    DescribeConfigsRequest, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use quorate::types::ErrorCode;

use super::super::{ClientArgs, error_text};
use super::cluster::{Broker, ClusterLayout};
use crate::output;

const TOPIC_RESOURCE: i8 = 2;
pub const BROKER_RESOURCE: i8 = 4;

/// The limits of a broker in bytes per second.
pub const THROTTLE_RATE_KEYS: [&str; 3] = [
    "leader.replication.throttled.rate",
    "follower.replication.throttled.rate",
    "replica.alter.log.dirs.io.max.bytes.per.second",
];

/// The replicas of a topic that the limits hold for, as `partition:broker` separated by commas. Replicas in sync are
/// never limited.
const THROTTLED_REPLICAS_KEYS: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];

const ALL_REPLICAS: &str = "*";

/// Kafka rejects longer values.
const VALUE_LENGTH_MAX: usize = 32_767;

/// The value of a rate that is not limited.
pub const UNLIMITED: u64 = i64::MAX as u64;

/// Kafka rejects requests that lead to more than 10,000 records.
const TOPICS_PER_REQUEST: usize = 1000;

/// The replicas to limit by topic, as partition and broker.
pub type ThrottledReplicas = BTreeMap<String, Vec<(i32, i32)>>;

/// The replication limits of a cluster.
pub struct ReplicationThrottle<'a> {
    client: &'a ClientArgs,
    cluster: &'a ClusterLayout,
    /// The topics that have lists of this command.
    throttled_topics: BTreeSet<String>,
}

impl<'a> ReplicationThrottle<'a> {
    /// Limits the replication of these replicas, unless another tool limits replication.
    pub fn set_throttle(
        client: &'a ClientArgs,
        cluster: &'a ClusterLayout,
        rate: u64,
        replicas: &ThrottledReplicas,
    ) -> anyhow::Result<ReplicationThrottle<'a>> {
        let mut limits = ReplicationThrottle { client, cluster, throttled_topics: BTreeSet::new() };
        let (own, others) = limits.read_throttled_topics()?;
        if let Some(topic) = others.first() {
            bail!(
                "another tool limits the replication of {topic}. Wait until it has finished. If it no longer runs, \
                 remove its limits with kafka-reassign-partitions --verify"
            );
        }
        let mut brokers = cluster.brokers.iter();
        if let Some((id, broker)) = brokers.find(|(_, broker)| is_throttled_by_others(broker)) {
            let keys = THROTTLE_RATE_KEYS.into_iter().zip(broker.throttle_rates);
            let keys: Vec<&str> = keys.filter_map(|(key, rate)| rate.map(|_| key)).collect();
            bail!(
                "another tool limits the replication of broker {id}. Run without --throttle to keep this limit, or \
                 remove it with: kafka-configs --entity-type brokers --entity-name {id} --alter --delete-config {}",
                keys.join(",")
            );
        }
        limits.throttled_topics = own;
        limits.set_throttled_replicas(replicas)?;
        let errors = limits.set_throttle_rates(Some(rate));
        errors.into_iter().next().map_or(Ok(limits), Err)
    }

    /// Limits these replicas instead of the previous ones.
    pub fn set_throttled_replicas(&mut self, replicas: &ThrottledReplicas) -> anyhow::Result<()> {
        let lists = replicas.iter().map(|(topic, replicas)| {
            let replicas = replicas.iter();
            let replicas = replicas.map(|(partition, broker)| format!("{partition}:{broker}"));
            let list = replicas.collect::<Vec<String>>().join(",");
            let is_valid = list.len() <= VALUE_LENGTH_MAX;
            let list = if is_valid { list } else { ALL_REPLICAS.into() };
            (topic.clone(), Some(list))
        });
        let previous = self.throttled_topics.iter();
        let previous = previous.filter(|topic| !replicas.contains_key(*topic));
        let lists = lists.chain(previous.map(|topic| (topic.clone(), None)));
        self.alter_throttled_replicas_configs(&lists.collect::<Vec<_>>())?;
        self.throttled_topics = replicas.keys().cloned().collect();
        Ok(())
    }

    /// Removes the limits.
    pub fn remove_throttle(mut self) -> anyhow::Result<()> {
        let (own, others) = self.read_throttled_topics()?;
        self.throttled_topics = own;
        if let Some(topic) = others.first() {
            output::print_error(format_args!(
                "another tool limits the replication of {topic} now, so the limits of the brokers stay"
            ));
        } else if let Some(error) = self.set_throttle_rates(None).into_iter().next() {
            return Err(error.context(
                "a replication limit is not removed; run this command again with --execute and --throttle",
            ));
        }
        self.set_throttled_replicas(&ThrottledReplicas::new())
    }

    /// The topics that this command limits, and those that others limit.
    fn read_throttled_topics(&self) -> anyhow::Result<(BTreeSet<String>, BTreeSet<String>)> {
        let (mut own, mut others) = (BTreeSet::new(), BTreeSet::new());
        for topics in self.cluster.topics.chunks(TOPICS_PER_REQUEST) {
            let resources = topics.iter().map(|name| {
                describe_configs_resource(TOPIC_RESOURCE, name.clone(), &THROTTLED_REPLICAS_KEYS)
            });
            let request =
                DescribeConfigsRequest { resources: resources.collect(), ..Default::default() };
            for topic in self.client.send_with_retries(&request, |_| ErrorCode::None)?.results {
                let mut values = topic.configs.iter().map(|config| &config.value);
                let leaders = values.next().cloned().flatten().unwrap_or_default();
                let followers = values.next().cloned().flatten().unwrap_or_default();
                match (leaders.is_empty() && followers.is_empty(), leaders == followers) {
                    (true, _) => false,
                    (false, true) => own.insert(topic.resource_name),
                    (false, false) => others.insert(topic.resource_name),
                };
            }
        }
        Ok((own, others))
    }

    /// Sets or removes the lists of topics. Deleted topics are ignored.
    fn alter_throttled_replicas_configs(
        &self,
        lists: &[(String, Option<String>)],
    ) -> anyhow::Result<()> {
        for lists in lists.chunks(TOPICS_PER_REQUEST) {
            let resources = lists.iter().map(|(topic, list)| {
                alter_configs_resource(
                    TOPIC_RESOURCE,
                    topic.clone(),
                    &THROTTLED_REPLICAS_KEYS,
                    list.as_deref(),
                )
            });
            let request = IncrementalAlterConfigsRequest {
                resources: resources.collect(),
                ..Default::default()
            };
            check_alter_configs_response(
                &self.client.send_with_retries(&request, |_| ErrorCode::None)?,
            )?;
        }
        Ok(())
    }

    /// Sets or removes the limits of all brokers, and returns the errors. Each broker accepts only its own
    /// configuration.
    fn set_throttle_rates(&self, rate: Option<u64>) -> Vec<anyhow::Error> {
        let value = rate.map(|rate| rate.to_string());
        let set_rate = |id: &i32| {
            let resource = alter_configs_resource(
                BROKER_RESOURCE,
                id.to_string(),
                &THROTTLE_RATE_KEYS,
                value.as_deref(),
            );
            let request =
                IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
            let response = self.client.send_to_broker(*id, &request);
            response.and_then(|it| check_alter_configs_response(&it)).err()
        };
        self.cluster.brokers.keys().filter_map(set_rate).collect()
    }
}

/// Whether another tool has limited the replication of a broker. This command sets all rates to the same value.
fn is_throttled_by_others(broker: &Broker) -> bool {
    let [first, others @ ..] = broker.throttle_rates;
    others.iter().any(|rate| *rate != first)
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

/// Sets configurations to a value, or removes them.
fn alter_configs_resource(
    kind: i8,
    name: String,
    keys: &[&str],
    value: Option<&str>,
) -> AlterConfigsResource {
    const SET: i8 = 0;
    const DELETE: i8 = 1;
    let configs = keys.iter().map(|key| AlterableConfig {
        name: (*key).to_owned(),
        config_operation: if value.is_some() { SET } else { DELETE },
        value: value.map(str::to_owned),
        ..Default::default()
    });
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
    fn limits_of_other_tools_are_recognized() {
        let is_limited_by_others = |rates| {
            is_throttled_by_others(&Broker {
                rack: None,
                directories: Vec::new(),
                throttle_rates: rates,
            })
        };
        assert!(!is_limited_by_others([None; 3]));
        assert!(!is_limited_by_others([Some(5); 3]));
        assert!(is_limited_by_others([Some(5), Some(5), None]));
    }
}
