//! Sends the requests of a backup or a restore to whichever node leads a partition.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use quorate_metadata::authorizer::AuthorizerConfig;
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_runtime::PeerStream;
use quorate_runtime::tls::ClientTls;
use quorate_store::{
    BackupHello, BackupRefusal, BackupRequest, BackupResponse, LeaderDescription,
    MAX_MESSAGE_BYTES, NextStep,
};
use quorate_types::NodeId;
use tokio::time::{Instant, sleep, timeout};

use super::{TopicBackupError, refused};
use crate::admin::{AdminClient, AdminError};
use crate::routing::Routes;
use crate::store::connections::{MAX_SILENCE, greet_node};

/// A node that is killed and started again needs about a session to return.
const MIN_PATIENCE: Duration = Duration::from_secs(30);

/// A node responds within ten seconds, whatever its disk does.
const MAX_RESPONSE_TIME: Duration = Duration::from_secs(12);

pub(super) const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The nodes of a store, for one topic. A clone has its own connections.
pub(super) struct Nodes {
    routes: Routes,
    tls: Option<ClientTls>,
    hello: BackupHello,
    /// How long a request is retried.
    pub patience: Duration,
    connections: BTreeMap<NodeId, PeerStream>,
}

impl Clone for Nodes {
    fn clone(&self) -> Nodes {
        let (routes, tls, hello) = (self.routes.clone(), self.tls.clone(), self.hello.clone());
        Nodes { routes, tls, hello, patience: self.patience, connections: BTreeMap::new() }
    }
}

impl Nodes {
    pub(super) async fn follow(
        admin: &AdminClient,
        topic: &str,
        restores_states: Option<bool>,
    ) -> Result<Nodes, AdminError> {
        let (spec, limit) = (admin.observer_spec().await?, admin.inner.timeout);
        let routes = timeout(limit, Routes::start(spec)).await;
        let cluster_id = admin.inner.client.cluster_id().unwrap_or_default().to_owned();
        Ok(Nodes {
            routes: routes.map_err(|_| AdminError::MetadataTimedOut { timeout: limit })??,
            tls: admin.inner.options.client_security.tls().filter(|tls| tls.has_key()).cloned(),
            hello: BackupHello {
                node: NodeId(0),
                cluster_id,
                topic: topic.to_owned(),
                restores_states,
            },
            patience: limit.max(MIN_PATIENCE),
            connections: BTreeMap::new(),
        })
    }

    pub(super) fn topic(&self) -> &str {
        &self.hello.topic
    }

    pub(super) fn image(&self) -> MetadataImage {
        self.routes.image()
    }

    /// The metadata with every change that was acknowledged before the call.
    pub(super) async fn committed_image(&self) -> Result<MetadataImage, AdminError> {
        let image = timeout(self.patience, self.routes.committed.read()).await;
        image.ok().flatten().ok_or(AdminError::MetadataTimedOut { timeout: self.patience })
    }

    pub(super) async fn connect(&self, node: NodeId) -> io::Result<PeerStream> {
        let (image, authorizer) = (self.image(), AuthorizerConfig::default());
        let hello = BackupHello { node, ..self.hello.clone() }.encode();
        let tls = self.tls.as_ref();
        let greet = async |authorizer| {
            timeout(2 * MAX_SILENCE, greet_node(&image, node, tls, authorizer, &hello)).await?
        };

        // Only the nodes know their super users, which need no ACL.
        match greet(None).await {
            Err(error) if tls.is_some() && error.kind() != io::ErrorKind::PermissionDenied => {
                greet(Some(&authorizer)).await
            }
            result => result,
        }
    }

    pub(super) async fn describe(
        &mut self,
        partition: PartitionId,
    ) -> Result<LeaderDescription, TopicBackupError> {
        match self.call(partition, &BackupRequest::Describe).await {
            Ok(BackupResponse::Described(leader)) => Ok(leader),
            other => Err(failure(partition, other)),
        }
    }

    /// Retries the request while its refusals say so. The response is no refusal.
    pub(super) async fn call(
        &mut self,
        partition: PartitionId,
        request: &BackupRequest,
    ) -> Result<BackupResponse, BackupRefusal> {
        let (frame, began) = (request.encode(partition), Instant::now());
        loop {
            let refusal = match self.image().topics().partition(partition).map(|state| state.leader)
            {
                Some(Some(leader)) => {
                    let response = timeout(self.patience, self.exchange(leader, &frame)).await;
                    match response.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                        Ok(BackupResponse::Refused(refusal)) => refusal,
                        Ok(response) => return Ok(response),
                        Err(error) => {
                            let is_refused = error.kind() == io::ErrorKind::PermissionDenied;
                            let next = if is_refused { NextStep::GiveUp } else { NextStep::Retry };
                            next.because(format!("broker {leader}: {error}"))
                        }
                    }
                }
                Some(None) => {
                    NextStep::Retry.because("it has no leader; `quorate health` says why")
                }
                None if self.is_deleted(partition).await => {
                    NextStep::GiveUp.because("its topic has been deleted")
                }
                None => NextStep::Retry.because("its metadata has not arrived"),
            };
            if refusal.next != NextStep::Retry || began.elapsed() >= self.patience {
                return Err(refusal);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn is_deleted(&mut self, partition: PartitionId) -> bool {
        self.committed_image()
            .await
            .is_ok_and(|image| image.topics().partition(partition).is_none())
    }

    async fn exchange(&mut self, node: NodeId, frame: &Bytes) -> io::Result<BackupResponse> {
        // After an error or a timeout, the connection could still deliver the earlier response.
        let mut stream = match self.connections.remove(&node) {
            Some(stream) => stream,
            None => self.connect(node).await?,
        };
        stream.writer.write(frame).await?;
        stream.writer.flush().await?;
        let response = stream.reader.read(MAX_MESSAGE_BYTES, MAX_RESPONSE_TIME).await?;
        self.connections.insert(node, stream);
        BackupResponse::decode(response)
            .ok_or_else(|| io::Error::other("its response is malformed"))
    }
}

/// The error for a refusal, or for a response that does not fit its request.
pub(super) fn failure(
    partition: PartitionId,
    result: Result<BackupResponse, BackupRefusal>,
) -> TopicBackupError {
    match result {
        Ok(_) => refused("a node has sent an unexpected response"),
        Err(refusal) => {
            TopicBackupError::Partition { index: partition.index, reason: refusal.reason }
        }
    }
}
