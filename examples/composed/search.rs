//! Everything that is particular to this controller: a placer, a manager, and their composition.

use std::time::Duration;

use quorate_controller::manager::{Manager, TopicSpec, Tx};
use quorate_controller::{ApiError, ControllerConfig, Plugins};
use quorate_metadata::Table;
use quorate_placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, RuleViolations, StripedPlacer, TopicDescriber,
    UsableBroker,
};
use quorate_types::{NodeId, Rng};

/// A fixed id suits only a cluster in memory. A real cluster draws a random id at its creation.
pub const CLUSTER_ID: &str = "search";

/// Keeps all replicas on brokers that have the label `disk=ssd`.
pub struct SsdOnly;

impl ReplicaPlacer for SsdOnly {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        let mut ssds = brokers.to_vec();
        ssds.retain(has_ssd);
        StripedPlacer
            .place(rng, topic, spec, &ssds)
            .map_err(|error| error.among("brokers with SSDs"))
    }

    /// The controller refuses manual assignments and reassignments that violate these rules, and
    /// obeys them when it replaces the replicas of a dead broker.
    fn check_rules(
        &self,
        _: &dyn TopicDescriber,
        replicas: &[&UsableBroker],
    ) -> Option<RuleViolations> {
        let mut violations = RuleViolations::default();
        for broker in replicas.iter().filter(|broker| !has_ssd(broker)) {
            violations.add(format_args!("Broker {} has no SSD.", broker.id));
        }
        Some(violations)
    }
}

fn has_ssd(broker: &UsableBroker) -> bool {
    broker.label("disk") == Some("ssd")
}

/// The schema of each search index, by the name of its topic.
pub const SCHEMAS: Table<String, String> = Table::new("schemas");

/// Creates search indexes. An index is a topic with a schema.
pub struct Search;

impl Manager for Search {
    /// The name and the schema of a new index.
    type Request = (String, String);
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, (name, schema): Self::Request) -> Result<(), ApiError> {
        // A client retries after a failover, and its first attempt may have been committed.
        if tx.get(SCHEMAS, &name)?.as_ref() == Some(&schema) {
            return Ok(());
        }

        // Both changes are one batch, so no broker ever sees the topic without its schema.
        // As in Kafka, -1 selects the configured replication factor.
        let topic = tx.create_topic(&TopicSpec::new(&name, 3, -1))?;
        tx.put_for_topic(SCHEMAS, topic, &name, &schema)
    }
}

pub fn config() -> ControllerConfig {
    let plugins = Plugins::default().with_placer(SsdOnly).with_manager(Search);
    let mut config = ControllerConfig::new(plugins);
    config.default_replication_factor = 3;
    config.replace_after = Some(Duration::from_secs(30));
    config
}
