//! `quorate configs`: shows and changes dynamic configurations.

use anyhow::Context;
use clap::Args;
use quorate::client::blocking::Connection;
use quorate::metadata::{ConfigKind, ConfigResource};
use quorate::protocol::messages::describe_configs::DescribeConfigsResource;
use quorate::protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate::protocol::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};
use quorate::types::{Address, ErrorCode};
use serde_json::json;

use super::{
    ClientArgs, NO_RESULT, check_error, first_retriable_error, format_table, parse_setting,
};
use crate::output;

/// Show or change the settings of a topic, the defaults of the cluster, or a node's log levels.
///
/// All changes of one command take effect together. With ACLs, the principal needs DescribeConfigs
/// or AlterConfigs on the topic or the cluster.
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
            self.alter(&resource)?;
        }
        Ok(true)
    }

    fn show(&self, resource: &ConfigResource) -> anyhow::Result<()> {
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

        let mut result = response.results.pop().context(NO_RESULT)?;
        check_error(result.error_code, &result.error_message)?;
        result.configs.sort_by(|a, b| a.name.cmp(&b.name));

        if self.json {
            let configs = result.configs.iter().map(|config| {
                json!({ "name": config.name, "source": source_name(config.config_source), "value": config.value })
            });
            output::print_json(&Vec::from_iter(configs));
            return Ok(());
        }

        let mut rows = vec![["Name", "Source", "Value"].map(str::to_owned).to_vec()];
        for config in result.configs {
            let missing = if config.is_sensitive { "(hidden)" } else { "–" };
            let value = config.value.unwrap_or_else(|| missing.to_owned());
            rows.push(vec![config.name, source_name(config.config_source).to_owned(), value]);
        }
        output::print_text(format_table(&rows));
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
