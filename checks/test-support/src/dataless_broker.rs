//! A broker whose replicas have no records, for tests that need brokers and produce nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate::broker::replicas::{
    AssignedReplica, RemovalReason, ReplicaDirectory, ReplicaRole, ReplicaStorage, SharedIsr,
};
use quorate::metadata::PartitionId;
use quorate::types::{NodeId, Offset};
use quorate::{BrokerHandle, BrokerSpec, NodeError, PublishedMetadata, RunningBroker, StartError};
use quorate_runtime::Clock;

/// How often followers report to their leaders.
const REPORT_INTERVAL: Duration = Duration::from_millis(50);

/// The leaders of all brokers in this process, with their clocks. Followers report here instead of
/// fetching. The ids of topics are random, so concurrent tests do not meet.
static LEADERS: Mutex<BTreeMap<(PartitionId, NodeId), (SharedIsr, Clock)>> =
    Mutex::new(BTreeMap::new());

/// A running broker that serves only the APIs of the library.
pub struct DatalessBroker(RunningBroker);

impl DatalessBroker {
    /// Returns when the broker is unfenced.
    pub async fn start(spec: BrokerSpec) -> Result<DatalessBroker, StartError> {
        let storage = EmptyStorage { node: spec.id(), clock: spec.clock, replicas: Arc::default() };
        let broker = spec.with_storage(storage.clone()).start().await?;

        tokio::spawn(serve_clients(broker.handle()));
        let handle = broker.handle();
        tokio::spawn(async move {
            while tokio::time::timeout(REPORT_INTERVAL, handle.stopped()).await.is_err() {
                storage.report_to_leaders();
            }
        });
        Ok(DatalessBroker(broker))
    }

    /// The address for clients.
    pub fn address(&self) -> SocketAddr {
        self.0.address().expect("the broker has a listener")
    }

    /// The latest metadata that the broker has published.
    pub fn metadata(&self) -> PublishedMetadata {
        self.0.metadata()
    }

    /// Shuts the broker down gracefully.
    pub async fn shutdown(self) -> Result<(), NodeError> {
        self.0.shutdown().await
    }

    /// Stops the broker without a graceful shutdown.
    pub fn crash(self) {
        self.0.crash();
    }
}

async fn serve_clients(broker: BrokerHandle) {
    while let Some(mut connection) = broker.accept().await {
        // The library answers all requests, so this returns when the connection ends.
        tokio::spawn(async move { connection.next_request().await.is_some() });
    }
}

#[derive(Clone)]
struct EmptyStorage {
    node: NodeId,
    clock: Clock,
    replicas: Arc<Mutex<BTreeMap<PartitionId, AssignedReplica>>>,
}

impl EmptyStorage {
    fn report_to_leaders(&self) {
        for replica in self.replicas.lock().unwrap().values() {
            if let ReplicaRole::Follower(leader) = &replica.role
                && let Some((isr, clock)) =
                    LEADERS.lock().unwrap().get(&(replica.partition, leader.id))
            {
                // A leader in another epoch rejects the report, which is repeated anyway.
                let _ = isr.on_follower_caught_up(
                    clock.now().mono,
                    leader.follower,
                    leader.follower_epoch,
                    replica.leader_epoch,
                    Offset::ZERO,
                );
            }
        }
    }
}

impl ReplicaStorage for EmptyStorage {
    fn recover(
        &mut self,
        _: &ReplicaDirectory,
        _: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        Ok(Vec::new())
    }

    fn assign(&mut self, replica: &AssignedReplica) -> io::Result<()> {
        if let ReplicaRole::Leader(isr) = &replica.role {
            isr.start(Offset::ZERO, Offset::ZERO);
            LEADERS
                .lock()
                .unwrap()
                .insert((replica.partition, self.node), (isr.clone(), self.clock));
        }
        self.replicas.lock().unwrap().insert(replica.partition, replica.clone());
        Ok(())
    }

    fn remove(
        &mut self,
        id: PartitionId,
        _: &ReplicaDirectory,
        _: RemovalReason,
    ) -> io::Result<()> {
        self.replicas.lock().unwrap().remove(&id);
        Ok(())
    }

    fn close(&mut self, _: &ReplicaDirectory) -> io::Result<()> {
        Ok(())
    }
}
