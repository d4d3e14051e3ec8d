//! The operator marks brokers and changes the balancer's settings, so that leaders and shards move
//! during the faults.

use quorate_controller::{BalancerStatus, RepairStatus};
use quorate_metadata::ConfigKind;
use quorate_metadata::balancing::{BALANCER_CONFIG_PREFIX, BrokerMark, MARK_CONFIG};
use quorate_node::io::Node;
use quorate_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate_protocol::messages::{IncrementalAlterConfigsRequest, Request};
use quorate_types::{NodeId, Rng};

use super::KafkaCluster;
use super::process::KafkaProcess;
use crate::simulation::Simulation;
use crate::violation::CheckResult;

/// The settings of the balancer that the operator changes.
const SETTINGS: [&str; 5] =
    ["paused", "interval.ms", "fill.delay.ms", "leader.return.enable", "leader.return.delay.ms"];

/// Whether the brokers of a run are demoted and restored. In the other runs the balancer has
/// nothing to do, as in most clusters of brokers.
pub(super) fn has_marks(seed: u64) -> bool {
    seed % 4 == 3
}

impl Simulation<KafkaCluster> {
    /// What the active controller tells the operator about its repair of replicas.
    pub(crate) fn repair_status(&self) -> RepairStatus {
        self.balancer_status().repair
    }

    /// The same about all that it knows of the brokers.
    pub(crate) fn balancer_status(&self) -> BalancerStatus {
        let status = self.active_controller().and_then(|id| match &self.machines[&id].process {
            Some(KafkaProcess::Controller(node)) => {
                node.metrics(self.clock(id), Default::default())?.controller?.balancer
            }
            _ => None,
        });
        status.unwrap_or_default()
    }

    /// Demotes or restores a random broker. None is drained, because the clients need all of them
    /// for new topics.
    pub(super) fn change_random_mark(&mut self) -> CheckResult {
        let brokers = &self.cluster.spec.brokers;
        let Some((broker, _)) = brokers.get(self.rng.index(brokers.len().max(1))) else {
            return Ok(());
        };

        let (request, line) = random_request(&mut self.rng, *broker, BrokerMark::Demote);
        self.note(None, || format!("the operator {line}"));
        self.send_to_controller(request)
    }
}

/// A request that sets or removes a mark, and its line for the trace. It also makes the balancer
/// quick enough for short faults, and sometimes pauses it.
pub(super) fn random_request(rng: &mut Rng, broker: NodeId, mark: BrokerMark) -> (Request, String) {
    let mark = rng.one_in(2).then_some(mark.name());
    let is_paused = rng.one_in(8);
    let values = [if is_paused { "true" } else { "false" }, "50", "200", "true", "200"];

    let resources = vec![settings_resource(values.map(Some)), mark_resource(broker, mark)];
    let line = format!("marks {broker} with {mark:?}; the balancer is paused: {is_paused}");
    (IncrementalAlterConfigsRequest { resources, ..Default::default() }.into(), line)
}

/// The request that sets or removes a mark.
pub(crate) fn mark_request(broker: NodeId, mark: Option<BrokerMark>) -> Request {
    let resources = vec![mark_resource(broker, mark.map(BrokerMark::name))];
    IncrementalAlterConfigsRequest { resources, ..Default::default() }.into()
}

/// The request that sets a configuration of the whole cluster.
pub(crate) fn cluster_config_request(key: &str, value: &str) -> Request {
    let resources = vec![resource(String::new(), [(key.to_owned(), Some(value))])];
    IncrementalAlterConfigsRequest { resources, ..Default::default() }.into()
}

/// The request that gives the balancer its default settings again.
#[cfg(feature = "shards")]
pub(super) fn default_settings_request() -> Request {
    let resources = vec![settings_resource([None; SETTINGS.len()])];
    IncrementalAlterConfigsRequest { resources, ..Default::default() }.into()
}

fn settings_resource(values: [Option<&str>; SETTINGS.len()]) -> AlterConfigsResource {
    let names = SETTINGS.map(|name| format!("{BALANCER_CONFIG_PREFIX}{name}"));
    resource(String::new(), names.into_iter().zip(values))
}

fn mark_resource(broker: NodeId, mark: Option<&str>) -> AlterConfigsResource {
    resource(broker.to_string(), [(MARK_CONFIG.to_owned(), mark)])
}

/// Sets the values. To set none deletes the key.
fn resource<'a>(
    resource_name: String,
    values: impl IntoIterator<Item = (String, Option<&'a str>)>,
) -> AlterConfigsResource {
    let configs = values
        .into_iter()
        .map(|(name, value)| AlterableConfig::set_or_delete(&name, value.map(str::to_owned)));
    AlterConfigsResource {
        resource_type: ConfigKind::BROKER.0,
        resource_name,
        configs: configs.collect(),
        ..Default::default()
    }
}
