//! The store's code inside the controllers: a manager for buckets, and a placer.

use quorate::controller::manager::{Manager, TopicSpec, Tx};
use quorate::controller::{ApiError, Plugins};
use quorate::metadata::Table;
use quorate::placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, RuleViolations, StripedPlacer, TopicDescriber,
    UsableBroker,
};
use quorate::types::{NodeId, Rng, TopicId, WallTime};
use serde::{Deserialize, Serialize};

/// The buckets by their names. Each bucket is a topic of the same name.
pub const BUCKETS: Table<String, Bucket> = Table::new("buckets");

#[derive(Debug, Serialize, Deserialize)]
pub struct Bucket {
    pub topic: TopicId,
    pub expires_at: Option<WallTime>,
}

#[derive(Serialize, Deserialize)]
pub enum BucketRequest {
    /// Creates a bucket, or changes when it expires.
    Put {
        name: String,
        expires_at: Option<WallTime>,
    },
    Delete {
        topic: TopicId,
    },
}

pub struct Buckets;

impl Manager for Buckets {
    type Request = BucketRequest;
    type Response = TopicId;

    fn handle(&self, tx: &mut Tx<'_>, request: BucketRequest) -> Result<TopicId, ApiError> {
        match request {
            BucketRequest::Put { name, expires_at } => {
                let spec = TopicSpec::new(&name, 4, 3).with_config("min.insync.replicas", "2");
                let topic = match tx.get(BUCKETS, &name)? {
                    Some(bucket) => bucket.topic,
                    None => tx.create_topic(&spec)?,
                };
                tx.put_for_topic(BUCKETS, topic, &name, &Bucket { topic, expires_at })?;
                Ok(topic)
            }
            BucketRequest::Delete { topic } => {
                // The topic is missing if the client has retried its request.
                if tx.image().topics().by_id(topic).is_some() {
                    tx.delete_topic(topic)?;
                }
                Ok(topic)
            }
        }
    }

    /// Deletes the buckets that have expired.
    fn tick(&self, tx: &mut Tx<'_>) -> Result<(), ApiError> {
        let image = tx.image().clone();
        let now = tx.wall_time();

        // An entry that this version cannot decode must not stop the others. The limit keeps the
        // tick within one batch.
        let buckets = BUCKETS.iter(&image).flatten().map(|(_, bucket)| bucket);
        let expired = buckets.filter(|bucket| bucket.expires_at.is_some_and(|time| time <= now));
        for bucket in expired.take(100) {
            tx.delete_topic(bucket.topic)?;
        }
        Ok(())
    }
}

/// Keeps all replicas on nodes that have the label `disk=ssd`.
pub struct SsdOnly;

impl ReplicaPlacer for SsdOnly {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        nodes: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        let mut ssds = nodes.to_vec();
        ssds.retain(|node| node.label("disk") == Some("ssd"));
        StripedPlacer.place(rng, topic, spec, &ssds).map_err(|error| error.among("nodes with SSDs"))
    }

    fn check_rules(
        &self,
        _: &dyn TopicDescriber,
        replicas: &[&UsableBroker],
    ) -> Option<RuleViolations> {
        let mut violations = RuleViolations::default();
        for node in replicas.iter().filter(|node| node.label("disk") != Some("ssd")) {
            violations.add(format_args!("Node {} has no SSD.", node.id));
        }
        Some(violations)
    }
}

pub fn plugins() -> Plugins {
    Plugins::default().with_manager(Buckets).with_placer(SsdOnly)
}
