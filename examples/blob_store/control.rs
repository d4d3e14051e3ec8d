//! The store's code inside the controllers: a manager for buckets, and a placer.

use quorate::controller::manager::{Manager, TopicSpec, Tx};
use quorate::controller::{ApiError, Plugins};
use quorate::metadata::{AclOperation, Table};
use quorate::placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, RuleViolations, StripedPlacer, TopicDescriber,
    UsableBroker,
};
use quorate::types::{NodeId, Rng, TopicId, WallTime};
use serde::{Deserialize, Serialize};

/// The buckets by their names. Each bucket is a topic of the same name.
pub const BUCKETS: Table<String, Bucket> = Table::new("buckets");

/// The topics of the buckets that expire, by [`expiry_key`].
const EXPIRIES: Table<String, TopicId> = Table::new("expiries");

/// The zeros make the keys sort by their times.
fn expiry_key(time: WallTime, name: &str) -> String {
    format!("{:020}/{name}", time.0.max(0))
}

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
                // Whoever may write to a bucket may also create and delete it.
                tx.authorize_topic(AclOperation::WRITE, &name)?;

                let spec = TopicSpec::new(&name, 4, 3).with_config("min.insync.replicas", "2");
                let old = tx.get(BUCKETS, &name)?;
                let topic = match &old {
                    Some(bucket) => bucket.topic,
                    None => tx.create_topic(&spec)?,
                };

                let old_time = old.and_then(|bucket| bucket.expires_at);
                if let Some(time) = old_time.filter(|time| Some(*time) != expires_at) {
                    tx.remove(EXPIRIES, &expiry_key(time, &name))?;
                }
                if let Some(time) = expires_at {
                    tx.put_for_topic(EXPIRIES, topic, &expiry_key(time, &name), &topic)?;
                }
                tx.put_for_topic(BUCKETS, topic, &name, &Bucket { topic, expires_at })?;
                Ok(topic)
            }
            BucketRequest::Delete { topic } => {
                // The topic is missing if the client has retried its request.
                if let Some(bucket) = tx.image().topics().by_id(topic) {
                    tx.authorize_topic(AclOperation::WRITE, bucket.name())?;
                    tx.delete_topic(topic)?;
                }
                Ok(topic)
            }
        }
    }

    /// Deletes the buckets that have expired.
    fn tick(&self, tx: &mut Tx<'_>) -> Result<(), ApiError> {
        let image = tx.image().clone();
        let now = expiry_key(tx.wall_time(), "");

        // The range skips the buckets that are not due. An entry that this version cannot decode
        // must not stop the others. The limit keeps the tick within one batch.
        for (_, topic) in EXPIRIES.range(&image, ..now.as_str()).flatten().take(100) {
            tx.delete_topic(topic)?;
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
