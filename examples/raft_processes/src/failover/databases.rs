//! Everything that is particular to this controller: a placer, a manager, and their composition.

use std::time::Duration;

use quorate_controller::manager::{Manager, TopicSpec, Tx};
use quorate_controller::{ApiError, ControllerConfig, Plugins};
use quorate_metadata::Table;
use quorate_placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, StripedPlacer, TopicDescriber, UsableBroker,
};
use quorate_types::{NodeId, Rng};
use serde::{Deserialize, Serialize};

/// Orders the replicas by their brokers' label `priority`, which is then the order of failover.
pub struct ByPriority;

impl ReplicaPlacer for ByPriority {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        let rank = |id: &NodeId| {
            let broker = brokers.iter().find(|broker| broker.id == *id)?;
            let priority = broker.label("priority").and_then(|priority| priority.parse().ok());
            Some((broker.fenced, priority.unwrap_or(u32::MAX)))
        };

        let mut partitions = StripedPlacer.place(rng, topic, spec, brokers)?;
        partitions.iter_mut().for_each(|replicas| replicas.sort_by_key(rank));
        Ok(partitions)
    }
}

/// The owner of each database.
pub const OWNERS: Table<String, String> = Table::new("owners");

/// What a client sends to the manager.
#[derive(Serialize, Deserialize)]
pub enum DatabaseRequest {
    /// Creates a database with three replicas.
    Create {
        /// Also the name of its topic.
        name: String,
        /// The team that uses the database.
        owner: String,
    },
    /// Changes the primary of a database.
    SwitchOver {
        /// The name of the database.
        name: String,
        /// The new primary, which must be in sync.
        primary: NodeId,
    },
}

/// The manager, which creates databases and switches their primaries.
pub struct Databases;

impl Manager for Databases {
    type Request = DatabaseRequest;
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, request: DatabaseRequest) -> Result<(), ApiError> {
        match request {
            DatabaseRequest::Create { name, owner } => {
                // A client retries after a failover, and its first attempt may have been committed.
                if tx.get(OWNERS, &name)?.as_ref() == Some(&owner) {
                    return Ok(());
                }
                let topic = tx.create_topic(&TopicSpec::new(&name, 1, 3))?;
                tx.put_for_topic(OWNERS, topic, &name, &owner)
            }
            DatabaseRequest::SwitchOver { name, primary } => tx.elect_leader(&name, 0, primary),
        }
    }
}

/// Composes the controller. `max_level` is the highest program level that this node supports.
pub fn config(max_level: i16) -> ControllerConfig {
    let plugins = Plugins::default().with_placer(ByPriority).with_manager(Databases);
    let mut config = ControllerConfig::new(plugins.with_program_levels(1..=max_level));
    config.broker_session_timeout = Duration::from_secs(5);

    // A primary stays where a failover or a switchover has put it.
    config.leader_imbalance_check_interval = None;
    config
}
