//! Sends a request to the node that serves its partition, until that succeeds.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use quorate_metadata::MetadataImage;
use tokio::time::sleep;

use super::{Route, RouteError, Routes};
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
    /// As [`owner_of_hash`](Self::owner_of_hash). [`RouteError::UnknownTopic`] also if a replicated
    /// topic is replaced by another one of the same name.
    pub async fn call<T, F: Future<Output = Result<T, Retry>>>(
        &self,
        topic: &str,
        hash: u64,
        mut send: impl FnMut(Route) -> F,
    ) -> Result<T, RouteError> {
        let mut route = self.owner_of_hash(topic, hash).await?;
        let first = route.partition();
        let is_replicated =
            self.images.borrow().topics().by_id(first.topic).is_none_or(|it| !it.is_single_owner());

        let mut last_failure = String::new();
        loop {
            let failure = tokio::select! {
                biased;
                result = send(route.clone()) => match result {
                    Ok(response) => return Ok(response),
                    Err(Retry(reason)) => reason,
                },
                () = self.moved(&route) => "it does not serve the partition any more".to_owned(),
                () = sleep(ATTEMPT_TIMEOUT) => format!("no response in {ATTEMPT_TIMEOUT:?}"),
            };
            if failure != last_failure {
                tracing::info!(
                    "retrying {topic}-{} after node {}: {failure}",
                    route.index,
                    route.node
                );
                last_failure = failure;
            }
            self.wait_before_retry(&route).await;

            route = match is_replicated {
                true => self.owner(topic, first.index).await?,
                false => self.owner_of_hash(topic, hash).await?,
            };
            if is_replicated && route.topic_id != first.topic {
                return Err(RouteError::UnknownTopic { topic: topic.to_owned() });
            }
        }
    }

    /// Waits until another node serves the partition, or the topic is gone.
    async fn moved(&self, route: &Route) {
        let has_moved = |image: &MetadataImage| match Route::find(image, &route.topic, route.index)
        {
            Some(current) => (current.node, &current.address) != (route.node, &route.address),
            None => image.topics().by_id(route.topic_id).is_none(),
        };

        // If the routes have stopped, the attempt is the last one, and may as well finish.
        if self.images.clone().wait_for(has_moved).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
