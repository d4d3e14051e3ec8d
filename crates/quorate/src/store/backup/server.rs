//! Serves backups and restores on a node's port for peers.
//!
//! Ordinary clients have Read and Write on a topic, and must not download or replace a whole state.
//! So with TLS, a command needs its operation both on the topic and on [`BACKUP_RESOURCE`]. The
//! check is repeated for each request.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_metadata::authorizer::{AuthorizerConfig, ClientAuthorizer, Principal};
use quorate_metadata::{AclOperation, PartitionId};
use quorate_runtime::PeerStream;
use quorate_store::{
    BackupHello, BackupRefusal, BackupRequest, BackupResponse, MAX_MESSAGE_BYTES, NextStep,
    StoreError, StoreRequest, StoreResponse,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::store::Store;

const BACKUP_RESOURCE: &str = "quorate:backup";

/// Each connection can hold one frame in memory.
const MAX_CONNECTIONS: usize = 64;

/// A command whose pipe has stalled for so long connects again.
const MAX_IDLE_TIME: Duration = Duration::from_mins(1);

pub(in crate::store) struct BackupServer {
    store: Store,
    /// `None` without TLS.
    authorizer: Option<AuthorizerConfig>,
    has_states: bool,
    connections: Arc<Semaphore>,
}

impl BackupServer {
    pub(in crate::store) fn new(
        store: Store,
        authorizer: Option<AuthorizerConfig>,
        has_states: bool,
    ) -> BackupServer {
        BackupServer {
            store,
            authorizer,
            has_states,
            connections: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
        }
    }

    pub(in crate::store) fn admit(
        &self,
        stream: &PeerStream,
        hello: &BackupHello,
    ) -> io::Result<OwnedSemaphorePermit> {
        self.authorize(stream, hello).map_err(io::Error::other)?;
        if let Some(has_states) =
            hello.restores_states.filter(|has_states| *has_states != self.has_states)
        {
            let (backup, node) =
                if has_states { ("states", "plain logs") } else { ("plain logs", "states") };
            return Err(io::Error::other(format!(
                "the backup has {backup}, and this node has {node}"
            )));
        }
        let permit = self.connections.clone().try_acquire_owned();
        permit.map_err(|_| {
            io::Error::other("too many backups and restores are running; try again later")
        })
    }

    fn authorize(&self, stream: &PeerStream, hello: &BackupHello) -> Result<(), String> {
        let (operation, name) = match hello.restores_states {
            None => (AclOperation::READ, "Read"),
            Some(_) => (AclOperation::WRITE, "Write"),
        };
        let principal = Principal::user(stream.subject.as_deref().unwrap_or_default());
        let (image, host) = (self.store.broker.metadata().image, stream.ip.to_string());
        let client =
            ClientAuthorizer::new(self.authorizer.as_ref(), None, &image, &principal, &host);
        match [BACKUP_RESOURCE, &hello.topic]
            .into_iter()
            .find(|topic| !client.allows_topic(operation, topic))
        {
            Some(topic) => {
                Err(format!("{principal} needs an ACL that allows {name} on the topic {topic}"))
            }
            None => Ok(()),
        }
    }

    /// Returns why the connection has ended.
    pub(in crate::store) async fn serve(
        &self,
        mut stream: PeerStream,
        hello: &BackupHello,
    ) -> io::Result<Infallible> {
        loop {
            let frame = stream.reader.read(MAX_MESSAGE_BYTES, MAX_IDLE_TIME).await?;
            let bytes = frame.len();
            let (partition, request) =
                BackupRequest::decode(frame).ok_or(io::ErrorKind::InvalidData)?;

            let response = match self.check(&stream, hello, partition, &request) {
                Ok(()) => self.call(partition, bytes, request).await,
                Err(refusal) => BackupResponse::Refused(refusal),
            };
            let send = async {
                stream.writer.write(&response.encode()).await.and(stream.writer.flush().await)
            };
            timeout(MAX_IDLE_TIME, send).await??;
        }
    }

    async fn call(
        &self,
        partition: PartitionId,
        bytes: usize,
        request: BackupRequest,
    ) -> BackupResponse {
        match self.store.call(partition, bytes, StoreRequest::Backup(request)).await {
            Ok(StoreResponse::Backup(response)) => response,
            Ok(other) => unreachable!("a step of a backup has ended with {other:?}"),
            Err(error) => BackupResponse::Refused(error.into()),
        }
    }

    fn check(
        &self,
        stream: &PeerStream,
        hello: &BackupHello,
        partition: PartitionId,
        request: &BackupRequest,
    ) -> Result<(), BackupRefusal> {
        self.authorize(stream, hello).map_err(|reason| NextStep::GiveUp.because(reason))?;
        let image = self.store.broker.metadata().image;
        let topic = image.topics().by_id(partition.topic).ok_or(StoreError::NotLeader)?;
        let is_allowed = match request {
            BackupRequest::Describe => true,
            BackupRequest::Export(_) => hello.restores_states.is_none(),
            BackupRequest::Import(_) => hello.restores_states.is_some(),
        };
        if !is_allowed || **topic.name() != *hello.topic {
            return Err(
                NextStep::GiveUp.because("the connection was opened for another topic or purpose")
            );
        }
        Ok(())
    }
}
