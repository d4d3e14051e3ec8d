//! The same client for programs without `async`. Do not use it in an asynchronous task.

use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::messages::{ApiKey, ApiRequest};
use quorate_types::{ErrorCode, NodeId, OffsetAndEpoch, VersionRange};
use tokio::runtime::{Builder, Runtime};

use super::{ClientError, ConnectionConfig, PartitionLeader, RetryBudget};
use crate::ClusterSnapshot;

/// A thread of its own notices that a server has closed a connection while no method is called.
fn new_runtime() -> Result<Runtime, ClientError> {
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("quorate-client")
        .enable_all()
        .build();
    runtime.map_err(ClientError::Runtime)
}

/// A [`Client`](super::Client) whose methods block.
#[derive(Debug)]
pub struct Client {
    client: super::Client,
    runtime: Runtime,
}

impl Client {
    /// See [`Client::connect`](super::Client::connect).
    pub fn connect(servers: &str) -> Result<Client, ClientError> {
        Client::connect_with(servers, ConnectionConfig::default())
    }

    /// See [`Client::connect_with`](super::Client::connect_with).
    pub fn connect_with(servers: &str, config: ConnectionConfig) -> Result<Client, ClientError> {
        let runtime = new_runtime()?;
        let client = runtime.block_on(super::Client::connect_with(servers, config))?;
        Ok(Client { client, runtime })
    }

    /// See [`Client::cluster_id`](super::Client::cluster_id).
    pub fn cluster_id(&self) -> Option<&str> {
        self.client.cluster_id()
    }

    /// See [`Client::leader`](super::Client::leader).
    pub fn leader(&self, topic: &str, partition: i32) -> Result<PartitionLeader, ClientError> {
        self.runtime.block_on(self.client.leader(topic, partition))
    }

    /// See [`Client::metadata`](super::Client::metadata).
    pub fn metadata(&self) -> Result<Arc<ClusterSnapshot>, ClientError> {
        self.runtime.block_on(self.client.metadata())
    }

    /// See [`Client::invalidate_metadata_on_error`](super::Client::invalidate_metadata_on_error).
    pub fn invalidate_metadata_on_error(&self, error: ErrorCode) {
        self.client.invalidate_metadata_on_error(error);
    }

    /// See [`Client::uses_controllers`](super::Client::uses_controllers).
    pub fn uses_controllers(&self) -> Result<bool, ClientError> {
        self.runtime.block_on(self.client.uses_controllers())
    }

    /// See [`Client::committed_metadata_end`](super::Client::committed_metadata_end).
    pub fn committed_metadata_end(
        &self,
        cluster_id: &str,
        wait_for_others: Duration,
    ) -> Result<OffsetAndEpoch, ClientError> {
        self.runtime.block_on(self.client.committed_metadata_end(cluster_id, wait_for_others))
    }

    /// See [`Client::send`](super::Client::send).
    pub fn send<R: ApiRequest>(&self, request: &R) -> Result<R::Response, ClientError> {
        self.runtime.block_on(self.client.send(request))
    }

    /// See [`Client::send_to`](super::Client::send_to).
    pub fn send_to<R: ApiRequest>(
        &self,
        broker: NodeId,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        self.runtime.block_on(self.client.send_to(broker, request))
    }

    /// See [`Client::send_to_controller`](super::Client::send_to_controller).
    pub fn send_to_controller<R: ApiRequest>(
        &self,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        self.runtime.block_on(self.client.send_to_controller(request))
    }

    /// See [`Client::send_with_budget`](super::Client::send_with_budget).
    pub fn send_with_budget<R: ApiRequest>(
        &self,
        request: &R,
        budget: &RetryBudget,
    ) -> Result<R::Response, ClientError> {
        self.runtime.block_on(self.client.send_with_budget(request, budget))
    }
}

/// A [`Connection`](super::Connection) whose methods block.
#[derive(Debug)]
pub struct Connection {
    connection: super::Connection,
    runtime: Runtime,
}

impl Connection {
    /// See [`Connection::open`](super::Connection::open).
    pub fn open(server: &str, config: &ConnectionConfig) -> Result<Connection, ClientError> {
        let runtime = new_runtime()?;
        let connection = runtime.block_on(super::Connection::open(server, config))?;
        Ok(Connection { connection, runtime })
    }

    /// See [`Connection::versions`](super::Connection::versions).
    pub fn versions(&self, api: ApiKey) -> Option<VersionRange> {
        self.connection.versions(api)
    }

    /// See [`Connection::send`](super::Connection::send).
    pub fn send<R: ApiRequest>(&self, request: &R) -> Result<R::Response, ClientError> {
        self.runtime.block_on(self.connection.send(request))
    }
}
