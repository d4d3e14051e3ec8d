//! Sends a request to the node that serves its partition, until that succeeds.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use quorate_metadata::{MetadataImage, PartitionId, Topic};
use tokio::time::sleep;

use super::{Route, RouteError, Routes, served_topic};
#[cfg(feature = "store")]
use crate::store::StoreError;

/// A connection can fall silent while its node keeps its sessions, so the route never changes.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);

/// Why an attempt of [`Routes::call`] has failed, if another attempt may succeed. `?` converts an
/// I/O error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Retry(String);

impl Retry {
    /// Asks for another attempt. The reason is logged.
    pub fn because(reason: impl Display) -> Retry {
        Retry(format!("{reason:#}"))
    }

    /// Asks for another attempt after a [retriable](StoreError::is_retriable) error, and makes any
    /// other result the result of the call. This function needs the feature `store`.
    ///
    /// # Errors
    /// If the request should be retried.
    #[cfg(feature = "store")]
    pub fn if_retriable<T>(result: Result<T, StoreError>) -> Result<Result<T, StoreError>, Retry> {
        match result {
            Err(error) if error.is_retriable() => Err(Retry::because(error)),
            result => Ok(result),
        }
    }
}

impl From<io::Error> for Retry {
    fn from(error: io::Error) -> Retry {
        Retry::because(error)
    }
}

impl Routes {
    /// Calls `send` with the [route of a hash](Self::owner_of_hash), and again after each
    /// [`Retry`]. Return a final refusal inside `Ok`. There is no overall time limit, and the call
    /// is cancel safe.
    ///
    /// An attempt is dropped when the partition gets another leader, because the old leader may be
    /// frozen, and also after 15 seconds. A dropped attempt can still take effect, so all attempts
    /// of a write need the same id.
    ///
    /// All attempts go to the same replicated partition, even if its topic grows meanwhile, because
    /// only that partition recognizes a retry. A shard is chosen anew, as its workers require.
    ///
    /// # Errors
    /// As [`owner_of_hash`](Self::owner_of_hash), and as [`call_partition`](Self::call_partition)
    /// for a replicated topic.
    pub async fn call<T, F: Future<Output = Result<T, Retry>>>(
        &self,
        topic: &str,
        hash: u64,
        send: impl FnMut(Route) -> F,
    ) -> Result<T, RouteError> {
        let first = self.owner_of_hash(topic, hash).await?.partition();
        let is_sharded =
            self.image().topics().by_id(first.topic).is_some_and(Topic::is_single_owner);
        if is_sharded {
            self.call_with(|| self.owner_of_hash(topic, hash), false, send).await
        } else {
            self.call_partition(first, send).await
        }
    }

    /// Like [`call`](Self::call), for a partition that you already know, such as that of the last
    /// entry that you have read. Another topic with the same name never receives the call.
    ///
    /// # Errors
    /// [`RouteError::DeletedTopic`], and as [`owner`](Self::owner).
    pub async fn call_partition<T, F: Future<Output = Result<T, Retry>>>(
        &self,
        partition: PartitionId,
        send: impl FnMut(Route) -> F,
    ) -> Result<T, RouteError> {
        self.call_with(|| self.owner_by_id(partition), false, send).await
    }

    /// Like [`call_partition`](Self::call_partition), but the [`Route`] names an in-sync follower,
    /// or the leader if there is none. Use it for requests that any replica serves, so that they do
    /// not load the leader. A retry goes to another follower, and an attempt is dropped when its
    /// node leaves the ISR.
    ///
    /// # Errors
    /// As [`call_partition`](Self::call_partition).
    pub async fn call_follower<T, F: Future<Output = Result<T, Retry>>>(
        &self,
        partition: PartitionId,
        send: impl FnMut(Route) -> F,
    ) -> Result<T, RouteError> {
        self.call_with(|| self.owner_by_id(partition), true, send).await
    }

    /// The route to the follower with this number. The last number stands for the leader, so a
    /// client that reaches no follower is served too.
    fn follower_of(&self, leader: &Route, attempt: usize) -> Option<Route> {
        let image = self.image();
        let isr = image.topics().partition(leader.partition())?.isr;
        let mut followers = Vec::from_iter(isr.into_iter().filter(|node| *node != leader.node));

        // Processes differ in their first choice, and each keeps it, so that it can reuse
        // connections.
        let first = (std::process::id() as usize).checked_rem(followers.len())?;
        followers.rotate_left(first);
        let node = *followers.get(attempt % (followers.len() + 1))?;
        Some(Route { node, address: image.advertised_address(node)?.to_owned(), ..leader.clone() })
    }

    async fn owner_by_id(&self, partition: PartitionId) -> Result<Route, RouteError> {
        let deleted = RouteError::DeletedTopic { id: partition.topic };
        let name_in =
            |image: MetadataImage| Some(image.topics().by_id(partition.topic)?.name().clone());

        // This router's image may be older than the topic.
        let name = match name_in(self.image()) {
            Some(name) => name,
            None => name_in(self.read_committed_image().await?).ok_or(deleted.clone())?,
        };
        loop {
            match self.owner(&name, partition.index).await {
                Ok(route) if route.topic_id == partition.topic => return Ok(route),
                Err(error @ (RouteError::Stopped | RouteError::NoAddress { .. })) => {
                    return Err(error);
                }
                Ok(_) | Err(_) => {}
            }

            // The name may still belong to an earlier topic in this router's image.
            let committed = self.read_committed_image().await?;
            let topic =
                served_topic(&committed, &name).filter(|topic| topic.id() == partition.topic);
            if topic.ok_or(deleted.clone())?.partition(partition.index).is_none() {
                let topic = name.to_string();
                return Err(RouteError::UnknownPartition { topic, index: partition.index });
            }
        }
    }

    async fn call_with<T, F: Future<Output = Result<T, Retry>>, R>(
        &self,
        find_route: impl Fn() -> R,
        prefers_follower: bool,
        mut send: impl FnMut(Route) -> F,
    ) -> Result<T, RouteError>
    where
        R: Future<Output = Result<Route, RouteError>>,
    {
        let mut last_failure = String::new();
        let mut attempt = 0;
        loop {
            let owner = find_route().await?;
            let follower = prefers_follower.then(|| self.follower_of(&owner, attempt)).flatten();
            let route = follower.unwrap_or_else(|| owner.clone());
            attempt += 1;

            let failure = tokio::select! {
                biased;
                result = send(route.clone()) => match result {
                    Ok(response) => return Ok(response),
                    Err(Retry(reason)) => reason,
                },
                () = self.moved(&route, prefers_follower) => "it does not serve the partition any more".to_owned(),
                () = sleep(ATTEMPT_TIMEOUT) => format!("no response in {ATTEMPT_TIMEOUT:?}"),
            };

            if failure != last_failure {
                let Route { topic, index, node, .. } = &route;
                tracing::info!("retrying {topic}-{index} after node {node}: {failure}");
                last_failure = failure;
            }
            self.wait_before_retry(&owner).await;
        }
    }

    /// Waits until the route's node does not serve the partition any more, or the topic is gone.
    async fn moved(&self, route: &Route, may_follow: bool) {
        let has_moved = |image: &MetadataImage| match Route::find(image, &route.topic, route.index)
        {
            _ if may_follow => image
                .topics()
                .partition(route.partition())
                .is_none_or(|it| !it.is_in_isr(route.node)),
            Some(current) => (current.node, &current.address) != (route.node, &route.address),
            None => image.topics().by_id(route.topic_id).is_none(),
        };

        // If the routes have stopped, the attempt is the last one, and may as well finish.
        if self.images.clone().wait_for(has_moved).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
