//! `quorate configs`: shows and changes dynamic configurations.

use anyhow::{Context, bail};
use clap::Args;
use quorate::client::blocking::Connection;
use quorate::metadata::balancing::is_balancing_config;
use quorate::metadata::{ConfigKind, ConfigResource};
use quorate::protocol::messages::describe_configs::{
    DescribeConfigsResource, DescribeConfigsResourceResult,
};
use quorate::protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate::protocol::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};
use quorate::types::{Address, ErrorCode, NodeId};
use quorate_config::node::{
    DynamicScope, MAX_CONNECTIONS_PER_IP, MAX_CONNECTIONS_PER_IP_OVERRIDES, broker_config_type,
    check_dynamic_config, is_connection_limit,
};
use quorate_config::{MIN_INSYNC_REPLICAS, UNCLEAN_LEADER_ELECTION, java};
use serde_json::json;

use super::rebalance::kafka_brokers;
use super::{
    ClientArgs, NO_RESULT, check_error, first_retriable_error, format_table, parse_setting,
};
use crate::output;

/// Show or change the settings of a topic, the defaults of the cluster, or a node's log levels.
///
/// All changes of one command take effect together. A value that nodes would ignore is refused.
/// Only a broker can check most of the brokers' settings, so set those with --bootstrap-server.
///
/// With ACLs, the principal needs DescribeConfigs or AlterConfigs on the topic or the cluster. At a
/// controller, --node and --loggers also need Alter on the cluster, to find the node's address. To
/// set a broker's key there while no broker runs, the principal must also be allowed to follow the
/// metadata, for example with Read on the topic quorate:observer.
#[derive(Debug, Args)]
pub struct Configs {
    #[command(flatten)]
    resource: Resource,
    /// Set a value; may be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_setting)]
    set: Vec<(String, String)>,
    /// Return these settings to their defaults.
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    delete: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
    /// Print the settings as JSON.
    #[arg(long, conflicts_with_all = ["set", "delete"])]
    json: bool,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Resource {
    /// The settings of this topic.
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    /// The defaults of all nodes, which override their properties files.
    #[arg(long)]
    cluster: bool,
    /// The settings of this node.
    #[arg(long, value_name = "ID")]
    node: Option<i32>,
    /// The log levels of this node, which last until it restarts.
    #[arg(long, value_name = "ID")]
    loggers: Option<i32>,
}

impl Configs {
    /// Makes the changes, or shows the settings if there are no changes.
    pub fn run(&self) -> anyhow::Result<bool> {
        let resource = match &self.resource {
            Resource { topic: Some(name), .. } => ConfigResource::topic(name.as_str()),
            Resource { node: Some(id), .. } => {
                ConfigResource::new(ConfigKind::BROKER, id.to_string().as_str())
            }
            Resource { loggers: Some(id), .. } => {
                ConfigResource::new(ConfigKind::BROKER_LOGGER, id.to_string().as_str())
            }
            _ => ConfigResource::cluster(),
        };

        if self.set.is_empty() && self.delete.is_empty() {
            self.show(&resource)?;
        } else {
            if resource.kind == ConfigKind::BROKER {
                self.check_node_settings()?;
            }
            self.alter(&resource)?;
        }
        Ok(true)
    }

    fn describe(
        &self,
        resource: &ConfigResource,
    ) -> anyhow::Result<Vec<DescribeConfigsResourceResult>> {
        let resource = DescribeConfigsResource {
            resource_type: resource.kind.0,
            resource_name: resource.name.to_string(),
            configuration_keys: None,
            ..Default::default()
        };
        let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
        let mut response = match self.resource.node.or(self.resource.loggers) {
            Some(id) => self.connect_to(id)?.send(&request)?,
            None => self.client.send_with_retries(&request, |_| ErrorCode::None)?,
        };

        let result = response.results.pop().context(NO_RESULT)?;
        check_error(result.error_code, &result.error_message)?;
        Ok(result.configs)
    }

    fn show(&self, resource: &ConfigResource) -> anyhow::Result<()> {
        let mut configs = self.describe(resource)?;
        configs.sort_by(|a, b| a.name.cmp(&b.name));

        if self.json {
            let configs: Vec<_> = configs.iter().map(|config| {
                json!({ "name": config.name, "source": source_name(config.config_source), "value": config.value })
            }).collect();
            output::print_json(&configs);
            return Ok(());
        }

        let mut rows = vec![["Name", "Source", "Value"].map(str::to_owned).to_vec()];
        for config in configs {
            let missing = if config.is_sensitive { "(hidden)" } else { "–" };
            let value = config.value.unwrap_or_else(|| missing.to_owned());
            rows.push(vec![config.name, source_name(config.config_source).to_owned(), value]);
        }
        output::print_text(format_table(&rows));
        Ok(())
    }

    /// The controller stores almost any value for nodes, as Kafka's does. A value that the nodes
    /// ignore would still replace the valid one, so that they fall back to their files.
    fn check_node_settings(&self) -> anyhow::Result<()> {
        let scope =
            if self.resource.cluster { DynamicScope::ClusterWide } else { DynamicScope::PerBroker };
        for (name, value) in &self.set {
            check_dynamic_config(name, value, scope)
                .with_context(|| format!("cannot set {name}"))?;
        }

        self.check_limits_per_address()?;

        let names = self.set.iter().map(|(name, _)| name.as_str());
        if self.client.uses_controllers()
            && let Some(name) = names.clone().find(|name| !is_checked_by_controllers(name))
        {
            self.check_no_broker_runs(name)?;
        }

        let is_unknown =
            |name: &&str| broker_config_type(name).is_none() && !is_balancing_config(name);
        for name in names.filter(is_unknown) {
            output::print_error(format_args!(
                "{name} is not a setting of Kafka 4.4 or of quorate, so only a plugin or a newer broker would read it"
            ));
        }
        Ok(())
    }

    /// A limit of 0 for each address is valid only together with overrides. Without them,
    /// controllers ignore the limit, and a stock broker drops all defaults of the cluster.
    fn check_limits_per_address(&self) -> anyhow::Result<()> {
        // `Some("")` if the command removes the key.
        let new_value = |key: &str| {
            let set = self.set.iter().find(|(name, _)| name == key).map(|(_, value)| value.trim());
            set.or(self.delete.iter().any(|name| name == key).then_some(""))
        };
        let overrides = new_value(MAX_CONNECTIONS_PER_IP_OVERRIDES);

        let counts =
            overrides.unwrap_or_default().split(',').filter_map(|pair| pair.rsplit_once(':'));
        if counts.filter_map(|(_, count)| java::parse_int(count.trim())).any(i32::is_negative) {
            bail!(
                "cannot set {MAX_CONNECTIONS_PER_IP_OVERRIDES}: a negative count does not mean unlimited, but bans the host"
            );
        }

        let is_zero = |value: &str| java::parse_int(value.trim()) == Some(0);
        let lacks_overrides = match (new_value(MAX_CONNECTIONS_PER_IP), overrides) {
            (Some(limit), _) => is_zero(limit) && overrides.is_none_or(str::is_empty),
            (None, Some("")) if self.resource.cluster => {
                let stored = self.describe(&ConfigResource::cluster())?;
                stored.iter().any(|config| {
                    config.name == MAX_CONNECTIONS_PER_IP
                        && config.value.as_deref().is_some_and(is_zero)
                })
            }
            (None, _) => false,
        };
        if lacks_overrides {
            bail!(
                "{MAX_CONNECTIONS_PER_IP}=0 admits only the addresses in {MAX_CONNECTIONS_PER_IP_OVERRIDES}, and is invalid without them; set both \
                 keys in one command, or delete both"
            );
        }
        Ok(())
    }

    /// A stock broker checks a value against its other settings and its current state. If a stored
    /// value fails that check when the broker starts, the broker drops all defaults of the cluster.
    fn check_no_broker_runs(&self, name: &str) -> anyhow::Result<()> {
        let advice = format!(
            "only a broker can check {name}; use --bootstrap-server with the address of a broker"
        );
        let image = self.client.read_metadata().with_context(|| {
            format!(
                "{advice}. Whether any broker runs is unknown, because the metadata cannot be read"
            )
        })?;

        let is_affected = |id: NodeId| self.resource.node.is_none_or(|node| node == id.0);
        let affected: Vec<_> =
            kafka_brokers(&image).filter(|broker| is_affected(broker.id)).collect();
        if affected.iter().any(|broker| !broker.fenced) {
            bail!(advice);
        }

        // The setting may be the one that keeps the brokers from starting, so it is not refused. A
        // broker that has never registered is at the same risk as one that has stopped.
        if self.resource.cluster || !affected.is_empty() {
            output::print_error(format_args!(
                "no running broker has checked {name}; when the brokers start, look for errors in their logs. \
                 A Kafka broker that refuses a stored value can ignore all defaults of the cluster, including \
                 {MIN_INSYNC_REPLICAS}"
            ));
        }
        Ok(())
    }

    fn alter(&self, resource: &ConfigResource) -> anyhow::Result<()> {
        let set = self.set.iter().map(|(name, value)| (name, Some(value.clone())));
        let changes = set.chain(self.delete.iter().map(|name| (name, None)));
        let configs =
            changes.clone().map(|(name, value)| AlterableConfig::set_or_delete(name, value));
        let resource = AlterConfigsResource {
            resource_type: resource.kind.0,
            resource_name: resource.name.to_string(),
            configs: configs.collect(),
            ..Default::default()
        };

        // A broker validates its own settings before it forwards them.
        let broker = self.resource.node.filter(|_| !self.client.uses_controllers());
        let request =
            IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
        let response = match self.resource.loggers.or(broker) {
            Some(id) => self.connect_to(id)?.send(&request)?,
            None => self.client.send_with_retries(&request, |response| {
                first_retriable_error(response.responses.iter().map(|result| result.error_code))
            })?,
        };

        let result = response.responses.first().context(NO_RESULT)?;
        check_error(result.error_code, &result.error_message)?;
        for (name, value) in changes {
            output::print_line(format_args!(
                "{name} {}",
                if value.is_some() { "set" } else { "deleted" }
            ));
        }
        Ok(())
    }

    /// Only a node itself knows its properties file and its loggers.
    fn connect_to(&self, id: i32) -> anyhow::Result<Connection> {
        let kind = if self.client.uses_controllers() { "controller" } else { "running broker" };
        let cluster = self.client.describe_cluster()?;
        check_error(cluster.error_code, &cluster.error_message)?;

        let node = cluster.brokers.into_iter().find(|node| node.broker_id == id);
        let node = node.with_context(|| format!("node {id} is not a {kind} of this cluster"))?;
        let address = Address::new(node.host, node.port.try_into()?);
        Ok(Connection::open(&address.to_string(), &self.client.connection_config()?)?)
    }
}

/// Whether the controllers use a key of nodes themselves, so that it can be set without a broker.
fn is_checked_by_controllers(name: &str) -> bool {
    [MIN_INSYNC_REPLICAS, UNCLEAN_LEADER_ELECTION].contains(&name)
        || name.starts_with("quorate.")
        || is_connection_limit(name)
}

/// Where a value comes from, by Kafka's number (KIP-226).
fn source_name(source: i8) -> &'static str {
    match source {
        1 => "topic",
        2 | 6 => "node",
        3 => "cluster",
        4 => "file",
        5 => "default",
        _ => "unknown",
    }
}
