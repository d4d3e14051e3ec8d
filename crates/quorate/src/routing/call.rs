//! Sends a request to the node that serves its partition, until that succeeds.

use std::fmt::Display;
use std::time::Duration;

use quorate_metadata::MetadataImage;
use tokio::time::sleep;

use super::{Route, RouteError, Routes};

/// A connection can fall silent while its node keeps its sessions, so the route never changes.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);

impl Routes {
    /// Calls `send` with the [route of a hash](Self::owner_of_hash), until it returns `Ok`. Each
    /// error is logged and retried after a pause, so return a final refusal inside `Ok`. There is
    /// no overall time limit, and the call is cancel safe.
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
    pub async fn call<T, E: Display, F: Future<Output = Result<T, E>>>(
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
                    Err(error) => format!("{error:#}"),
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
