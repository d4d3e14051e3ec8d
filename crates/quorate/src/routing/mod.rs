//! Finds the owners of shards and the leaders of replicated partitions, from any program.
//!
//! A client of your own protocol must send each request to the node that serves its partition, and
//! that node changes at a failover. [`Routes`] follows the metadata, and returns the current
//! [`Route`].

mod call;
mod status;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorate_broker::shards::ShardRef;
use quorate_kafka_node::metrics::KafkaMetrics;
use quorate_metadata::shards::ShardPhase;
use quorate_metadata::{MetadataImage, Partition, PartitionId, Topic};
use quorate_runtime::MetricsReader;
use quorate_types::{LeaderEpoch, NodeId, TopicId};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

pub use self::call::Retry;
pub use self::status::RouterStatus;
use crate::box_future::BoxFuture;
use crate::nodes::observer_updates::CommittedMetadata;
use crate::nodes::{ObserverError, ObserverSpec, RunningObserver};

/// How long a shard that is not in the metadata is waited for, before the controllers are asked. A
/// new one mostly arrives within this time.
const UNKNOWN_SHARD_DELAY: Duration = Duration::from_millis(100);

/// How long a route that has failed is waited on. It stays the same if only the worker's lease or
/// network is out.
const MAX_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Where to send the requests for a shard, or for a partition of a replicated topic.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Route {
    /// The topic.
    pub topic: Arc<str>,
    /// The id of that topic.
    pub topic_id: TopicId,
    /// The index of the shard or partition.
    pub index: i32,
    /// The number of shards or partitions that the topic has.
    pub partition_count: i32,
    /// The owner of the shard, the leader of the partition, or [a follower](Routes::call_follower).
    pub node: NodeId,
    /// The address that this [worker](crate::shards::WorkerSpec::with_address) or
    /// [broker](crate::BrokerSpec::with_address) has advertised.
    pub address: String,
    /// The epoch of the owner's grant, or the leader epoch.
    pub epoch: LeaderEpoch,
    /// Whether the worker's session has ended, and the shard has no successor yet. The worker may
    /// be dead. If the worker is only cut off from the controllers, it can still
    /// [confirm its grant](crate::shards::Grant::confirm) and serve the request.
    pub is_last_owner: bool,
}

impl Route {
    /// The route to a shard in any metadata; `None` unless a worker serves it, or it has a
    /// [last owner](Self::is_last_owner). A replicated partition needs a leader with an address.
    pub fn find(image: &MetadataImage, topic: &str, index: i32) -> Option<Route> {
        let topic = served_topic(image, topic)?;
        Route::of(image, topic, index, &topic.partition(index)?)
    }

    /// The shard reference that a request carries to the worker, for
    /// [`WorkerHandle::shard`](crate::shards::WorkerHandle::shard).
    pub fn shard(&self) -> ShardRef {
        ShardRef { index: self.index, shard_count: self.partition_count, topic_id: self.topic_id }
    }

    /// The partition or shard. Unlike its name, the id of a topic differs when the topic is deleted
    /// and created again.
    pub fn partition(&self) -> PartitionId {
        PartitionId::new(self.topic_id, self.index)
    }

    fn of(image: &MetadataImage, topic: Topic<'_>, index: i32, shard: &Partition) -> Option<Route> {
        let owner = if topic.is_single_owner() {
            ShardPhase::of(shard).serving_owner()
        } else {
            Some(shard.leader?)
        };
        let (node, epoch) = match owner {
            Some(owner) => (owner, shard.leader_epoch),
            None => {
                let last = image.last_owner(PartitionId::new(topic.id(), index))?;
                (last.worker, last.epoch)
            }
        };

        let address = image.advertised_address(node)?.to_owned();
        Some(Route {
            topic: topic.name().clone(),
            topic_id: topic.id(),
            index,
            partition_count: partition_count(topic),
            node,
            address,
            epoch,
            is_last_owner: owner.is_none(),
        })
    }
}

/// Why a shard or partition has no route.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RouteError {
    /// The topic does not exist, or is being deleted.
    #[error("there is no topic named {topic}")]
    UnknownTopic {
        /// The topic.
        topic: String,
    },
    /// No topic has this id any more. Another topic may have taken its name.
    #[error(
        "the topic with the id {id} has been deleted; a new topic of its name has other entries"
    )]
    DeletedTopic {
        /// The id of the topic.
        id: TopicId,
    },
    /// The topic has fewer shards or partitions.
    #[error("the topic {topic} has no partition {index}")]
    UnknownPartition {
        /// The topic.
        topic: String,
        /// The index.
        index: i32,
    },
    /// The topic is replicated, and its brokers serve only Kafka's protocol.
    #[error(
        "no broker of {topic}-{index} advertises an address; call BrokerSpec::with_address, or use a Kafka client"
    )]
    NoAddress {
        /// The topic.
        topic: String,
        /// The index of the partition.
        index: i32,
    },
    /// The observer of the metadata has failed, and has logged why.
    #[error("the routes no longer follow the controllers; start them again")]
    Stopped,
}

/// The owners of all shards, kept up to date by an [observer](RunningObserver). Clones share the
/// observer, which stops when the last clone is dropped.
///
/// All methods also work for replicated topics whose brokers
/// [advertise an address](crate::BrokerSpec::with_address). Read "partition" for "shard" there, and
/// "leader" for "owner".
///
/// A route can be outdated at any time. The worker then refuses the request. [`call`](Self::call)
/// retries for you. To retry yourself, get a new route, which can name another shard:
///
/// ```no_run
/// # use quorate::routing::{RouteError, Routes};
/// # use quorate::shards::ShardRef;
/// # async fn send(_: &str, _: ShardRef) -> Option<String> { None }
/// # async fn get(routes: &Routes, hash_of_key: u64) -> Result<String, RouteError> {
/// loop {
///     let route = routes.owner_of_hash("users", hash_of_key).await?;
///     match send(&route.address, route.shard()).await {
///         Some(response) => return Ok(response),
///         None => routes.wait_before_retry(&route).await,
///     }
/// }
/// # }
/// ```
#[derive(Clone)]
pub struct Routes {
    images: watch::Receiver<MetadataImage>,
    pub(crate) committed: Arc<CommittedMetadata>,
    metrics: MetricsReader<KafkaMetrics>,
}

impl Routes {
    /// Follows the controllers at these addresses: `host:port`, separated by commas. The call
    /// waits, without a time limit, until the metadata has arrived.
    ///
    /// # Errors
    /// As [`ObserverSpec::start`].
    pub async fn follow(controllers: &str) -> Result<Routes, ObserverError> {
        Routes::start(ObserverSpec::new(controllers)?).await
    }

    /// Like [`follow`](Self::follow), but with an observer that you configure, for example with
    /// TLS, with [the levels of your program](ObserverSpec::with_program_levels) or with
    /// [the id of the cluster](ObserverSpec::with_cluster_id).
    ///
    /// With an authorizer, Read on the topic `quorate:router` is enough, unless the observer has a
    /// directory. SCRAM keys and the passwords in configurations are then blank in the
    /// [image](Self::image).
    ///
    /// # Errors
    /// As [`ObserverSpec::start`].
    pub async fn start(spec: ObserverSpec) -> Result<Routes, ObserverError> {
        Self::start_boxed(spec).await
    }

    fn start_boxed(mut spec: ObserverSpec) -> BoxFuture<'static, Result<Routes, ObserverError>> {
        // A recovery could take a stored log for a complete one.
        spec.accepts_redaction = spec.log_dir.is_none();
        Box::pin(async move {
            let mut observer = spec.start().await?;
            let first = observer.next().await.transpose().map_err(crate::StartError::from)?;

            let committed = observer.committed.clone();
            let metrics = observer.metrics.clone();
            let (sender, images) =
                watch::channel(first.map(|first| first.image().clone()).unwrap_or_default());
            tokio::spawn(publish_updates(observer, sender));
            Ok(Routes { images, committed, metrics })
        })
    }

    /// The owner of a key, which is the owner of the shard with the index `hash % partition_count`.
    /// All routers need the same hash function, in all their versions; the hashers of the standard
    /// library do not promise that.
    ///
    /// The call waits while the shard moves, or has neither an owner nor a
    /// [last owner](Route::is_last_owner). The wait has no time limit, and is cancel safe.
    ///
    /// # Errors
    /// If there is no such topic. The controllers first confirm that the topic is missing, so a
    /// topic is found as soon as its creation is acknowledged. If no controller responds, the call
    /// keeps waiting.
    pub async fn owner_of_hash(&self, topic: &str, hash: u64) -> Result<Route, RouteError> {
        self.owner_with(topic, |partition_count| (hash % partition_count as u64) as i32).await
    }

    /// The owner of the shard with a fixed index. Do not compute the index from the number of
    /// shards, which can change before this call; use [`owner_with`](Self::owner_with) for that.
    ///
    /// # Errors
    /// As [`owner_with`](Self::owner_with).
    pub async fn owner(&self, topic: &str, index: i32) -> Result<Route, RouteError> {
        self.owner_with(topic, |_| index).await
    }

    /// Like [`owner_of_hash`](Self::owner_of_hash), with your own mapping. `choose_index` receives
    /// the number of shards, which is at least 1. The function is called again when the metadata
    /// changes.
    ///
    /// # Errors
    /// As [`owner_of_hash`](Self::owner_of_hash), and also if the topic has no shard with that
    /// index.
    pub async fn owner_with(
        &self,
        topic: &str,
        choose_index: impl Fn(i32) -> i32,
    ) -> Result<Route, RouteError> {
        let mut images = self.images.clone();
        loop {
            let image = images.borrow_and_update().clone();
            images.has_changed().map_err(|_| RouteError::Stopped)?;

            // The index and the route come from one image, so the route names the count that the
            // index is based on.
            if let Ok(index) = choose_shard(&image, topic, &choose_index) {
                if let Some(route) = Route::find(&image, topic, index) {
                    return Ok(route);
                }
            } else {
                // This image may lag by any time, so it does not prove that the shard is missing.
                let mut later_images = images.clone();
                let appears = async {
                    let has_shard =
                        |image: &MetadataImage| choose_shard(image, topic, &choose_index).is_ok();
                    let _ = later_images.wait_for(has_shard).await;
                };
                tokio::select! {
                    () = appears => {}
                    image = self.read_committed_image() => {
                        choose_shard(&image?, topic, &choose_index)?;
                    }
                }
            }

            // The next round notices a closed channel.
            let _ = images.changed().await;
        }
    }

    /// Asks the controllers for the committed metadata, after [`UNKNOWN_SHARD_DELAY`].
    fn read_committed_image(&self) -> BoxFuture<'_, Result<MetadataImage, RouteError>> {
        Box::pin(async move {
            sleep(UNKNOWN_SHARD_DELAY).await;
            self.committed.read().await.ok_or(RouteError::Stopped)
        })
    }

    /// Waits after a request on `route` has failed: until the route changes, but at most a tenth of
    /// a second.
    pub async fn wait_before_retry(&self, route: &Route) {
        self.wait_before_retry_boxed(route).await;
    }

    fn wait_before_retry_boxed<'a>(&'a self, route: &'a Route) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let has_changed = |image: &MetadataImage| {
                Route::find(image, &route.topic, route.index).as_ref() != Some(route)
            };
            let _ = timeout(MAX_RETRY_DELAY, self.images.clone().wait_for(has_changed)).await;
        })
    }

    /// The routes of all shards that have a route now, by topic and index. The list includes routes
    /// to [last owners](Route::is_last_owner).
    pub fn all(&self) -> Vec<Route> {
        let image = self.image();
        let mut routes = Vec::new();
        for topic in image.topics().iter().filter(|topic| is_served(&image, *topic)) {
            let shards = topic.partitions();
            routes.extend(
                shards.filter_map(|(index, shard)| Route::of(&image, topic, index, &shard)),
            );
        }
        routes
    }

    /// The newest metadata, for example to read a manager's tables.
    pub fn image(&self) -> MetadataImage {
        self.images.borrow().clone()
    }

    /// The state of the routes, for probes and metrics. The call queries the observer's own thread,
    /// and contacts no controller.
    pub async fn status(&self) -> RouterStatus {
        let quorum = self.metrics.read().await.map(|metrics| metrics.node.quorum);

        let image = self.image();
        let mut shards_with_route = 0;
        let mut shards_without_route = 0;
        for topic in image.topics().iter().filter(|topic| is_served(&image, *topic)) {
            for (index, shard) in topic.partitions() {
                match Route::of(&image, topic, index, &shard) {
                    Some(_) => shards_with_route += 1,
                    None if is_routable(&image, topic, &shard) => shards_without_route += 1,
                    None => {}
                }
            }
        }

        RouterStatus {
            is_running: quorum.is_some(),
            since_controller_contact: quorum.and_then(|quorum| quorum.since_leader_response),
            shards_with_route,
            shards_without_route,
        }
    }
}

impl fmt::Debug for Routes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Routes").finish_non_exhaustive()
    }
}

async fn publish_updates(mut observer: RunningObserver, sender: watch::Sender<MetadataImage>) {
    loop {
        tokio::select! {
            biased;
            () = sender.closed() => break,
            update = observer.next() => match update {
                Some(Ok(update)) => drop(sender.send_replace(update.image().clone())),
                Some(Err(error)) => {
                    tracing::error!("the routes no longer follow the controllers: {error}");
                    break;
                }
                None => break,
            },
        }
    }

    // A program that drops its routes is usually about to end, and its runtime can cancel this.
    if let Err(error) = observer.shutdown().await {
        tracing::debug!("the observer of the routes has not stopped cleanly: {error}");
    }
}

/// The index that `choose_index` returns, if the image has that shard.
fn choose_shard(
    image: &MetadataImage,
    name: &str,
    choose_index: impl Fn(i32) -> i32,
) -> Result<i32, RouteError> {
    let Some(topic) = served_topic(image, name).filter(|topic| topic.partition_count() > 0) else {
        return Err(RouteError::UnknownTopic { topic: name.to_owned() });
    };

    let index = choose_index(partition_count(topic));
    match topic.partition(index) {
        Some(partition) if is_routable(image, topic, &partition) => Ok(index),
        Some(_) => Err(RouteError::NoAddress { topic: name.to_owned(), index }),
        None => Err(RouteError::UnknownPartition { topic: name.to_owned(), index }),
    }
}

fn partition_count(topic: Topic<'_>) -> i32 {
    topic.partition_count().try_into().unwrap_or(i32::MAX)
}

fn served_topic<'a>(image: &'a MetadataImage, name: &str) -> Option<Topic<'a>> {
    image.topics().by_name(name).filter(|topic| is_served(image, *topic))
}

fn is_served(image: &MetadataImage, topic: Topic<'_>) -> bool {
    !image.is_being_deleted(topic.id())
}

/// Whether a route is worth waiting for. The partitions of Kafka's brokers never get a route.
fn is_routable(image: &MetadataImage, topic: Topic<'_>, partition: &Partition) -> bool {
    topic.is_single_owner()
        || partition.replicas.iter().any(|broker| image.advertised_address(*broker).is_some())
}
