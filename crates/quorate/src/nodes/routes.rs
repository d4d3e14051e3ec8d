//! Finds the owners of shards, from any program.

use std::sync::Arc;
use std::time::Duration;

use quorate_metadata::shards::ShardPhase;
use quorate_metadata::{MetadataImage, Partition, Topic};
use quorate_types::{LeaderEpoch, NodeId};
use tokio::sync::watch;
use tokio::time::timeout;

use super::{Observer, ObserverError, ObserverSpec};

/// How long a shard that is not in the metadata is waited for. Its creation may have been acknowledged just now.
const UNKNOWN_SHARD_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a route that has failed is waited on. It stays the same if only the worker's lease or network is out.
const RETRY_DELAY_MAX: Duration = Duration::from_millis(100);

/// Where to send the requests for a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Route {
    /// The shard's topic.
    pub topic: Arc<str>,
    /// The shard's index.
    pub index: i32,
    /// The owner.
    pub worker: NodeId,
    /// The [address](super::WorkerSpec::with_address) that the owner has advertised.
    pub address: String,
    /// The epoch of the owner's grant.
    pub epoch: LeaderEpoch,
}

impl Route {
    /// The route to a shard in any metadata; `None` unless a worker serves it.
    pub fn find(image: &MetadataImage, topic: &str, index: i32) -> Option<Route> {
        let topic = served_topic(image, topic)?;
        Route::of(image, topic, index, &topic.partition(index)?)
    }

    fn of(image: &MetadataImage, topic: Topic<'_>, index: i32, shard: &Partition) -> Option<Route> {
        let worker = ShardPhase::of(shard).serving_owner()?;
        let address = image.worker(worker)?.address.clone();
        Some(Route {
            topic: topic.name().clone(),
            index,
            worker,
            address,
            epoch: shard.leader_epoch,
        })
    }
}

/// Why a shard has no route.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RouteError {
    /// The topic does not exist, is replicated, is being deleted, or has fewer shards.
    #[error("there is no shard {index} of a single-owner topic named {topic}")]
    UnknownShard {
        /// The topic.
        topic: String,
        /// The index.
        index: i32,
    },
    /// The observer of the metadata has failed, and has logged why.
    #[error("the routes no longer follow the controllers; start them again")]
    Stopped,
}

/// The owners of all shards, kept up to date by an [`Observer`]. Clones share it, and the last one stops it.
///
/// A route can be outdated at any time. The worker then refuses the request, so retry like this:
///
/// ```no_run
/// # use quorate::shards::{Route, RouteError, Routes};
/// # async fn send(_: &Route) -> Option<String> { None }
/// # async fn get(routes: &Routes) -> Result<String, RouteError> {
/// loop {
///     let route = routes.owner("users", 3).await?;
///     match send(&route).await {
///         Some(response) => return Ok(response),
///         None => routes.wait_before_retry(&route).await,
///     }
/// }
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Routes(watch::Receiver<MetadataImage>);

impl Routes {
    /// Follows the controllers at these addresses: `host:port`, separated by commas. It returns when it has their
    /// metadata, and waits for that without a time limit.
    ///
    /// # Errors
    /// As [`ObserverSpec::start`].
    pub async fn follow(controllers: &str) -> Result<Routes, ObserverError> {
        Routes::start(ObserverSpec::new(controllers)?).await
    }

    /// The same with an observer of your own configuration, for example with TLS or with
    /// [the id of the cluster](ObserverSpec::with_cluster_id).
    ///
    /// # Errors
    /// As [`ObserverSpec::start`].
    pub async fn start(spec: ObserverSpec) -> Result<Routes, ObserverError> {
        let mut observer = spec.start().await?;
        let first = observer.recv().await.transpose().map_err(crate::StartError::from)?;

        let (sender, receiver) =
            watch::channel(first.map(|it| it.image().clone()).unwrap_or_default());
        tokio::spawn(publish_updates(observer, sender));
        Ok(Routes(receiver))
    }

    /// The owner of a shard. It waits while the shard moves or has no owner, without a time limit, and is cancel safe.
    ///
    /// # Errors
    /// If there is still no such shard after a second.
    pub async fn owner(&self, topic: &str, index: i32) -> Result<Route, RouteError> {
        let exists = |image: &MetadataImage| {
            served_topic(image, topic).is_some_and(|it| it.partition(index).is_some())
        };

        let mut images = self.0.clone();
        loop {
            let image = images.borrow_and_update().clone();
            images.has_changed().map_err(|_| RouteError::Stopped)?;
            if let Some(route) = Route::find(&image, topic, index) {
                return Ok(route);
            }

            // The next round notices a closed channel.
            if exists(&image) {
                let _ = images.changed().await;
            } else if timeout(UNKNOWN_SHARD_TIMEOUT, images.wait_for(exists)).await.is_err() {
                return Err(RouteError::UnknownShard { topic: topic.to_owned(), index });
            }
        }
    }

    /// Waits after a request on `route` has failed: until the route changes, but at most a tenth of a second.
    pub async fn wait_before_retry(&self, route: &Route) {
        let has_changed = |image: &MetadataImage| {
            Route::find(image, &route.topic, route.index).as_ref() != Some(route)
        };
        let _ = timeout(RETRY_DELAY_MAX, self.0.clone().wait_for(has_changed)).await;
    }

    /// The number of shards of a single-owner topic; `None` if there is no such topic.
    pub fn shard_count(&self, topic: &str) -> Option<usize> {
        served_topic(&self.0.borrow(), topic).map(Topic::partition_count)
    }

    /// The routes of all shards that a worker serves now, by topic and index.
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
        self.0.borrow().clone()
    }
}

async fn publish_updates(mut observer: Observer, sender: watch::Sender<MetadataImage>) {
    let result = loop {
        tokio::select! {
            update = observer.recv() => match update {
                Some(Ok(update)) => drop(sender.send_replace(update.image().clone())),
                Some(Err(error)) => break Err(error),
                None => break Ok(()),
            },
            () = sender.closed() => break Ok(()),
        }
    };

    if let Err(error) = result.and(observer.shutdown().await) {
        tracing::error!("the routes no longer follow the controllers: {error}");
    }
}

fn served_topic<'a>(image: &'a MetadataImage, name: &str) -> Option<Topic<'a>> {
    image.topics().by_name(name).filter(|topic| is_served(image, *topic))
}

fn is_served(image: &MetadataImage, topic: Topic<'_>) -> bool {
    topic.is_single_owner() && !image.is_being_deleted(topic.id())
}
