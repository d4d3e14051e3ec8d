//! A broker: `quorate-metadata` follows the log, and `quorate-broker` acts on it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use quorate_broker::lifecycle::{LifecycleConfig, LifecycleOutput};
use quorate_broker::replicas::{
    AssignedReplica, DirectoryUsage, RemovalReason, ReplicaDirectory, ReplicaRole, ReplicaStorage,
    ReplicaStorageConfig,
};
use quorate_broker::{Broker, BrokerInput, BrokerOutput, BrokerRequestId};
use quorate_metadata::{Delta, Loader, MetadataImage, PartitionId};
use quorate_types::{DirectoryId, DiskSpace, IncarnationId, MonoTime, NodeId, Offset, Rng};

use crate::cluster::CallId;
use crate::controllers::Controllers;
use crate::search::CLUSTER_ID;

pub struct BrokerNode {
    pub broker: Broker,
    loader: Loader,
    storage: Replicas,
    pending_requests: BTreeMap<CallId, BrokerRequestId>,
}

impl BrokerNode {
    pub fn start(
        id: NodeId,
        disk: &str,
        directory: DirectoryId,
        now: MonoTime,
        rng: &mut Rng,
    ) -> BrokerNode {
        let incarnation = IncarnationId(rng.uuid());
        let mut config = LifecycleConfig::new(id, CLUSTER_ID, incarnation, vec![directory]);
        config.labels.insert("disk".to_owned(), disk.to_owned());

        let storage = ReplicaStorageConfig::new(vec![(directory, "memory".into())]);
        let mut broker = Broker::new(config, Default::default(), storage);
        broker.handle(now, BrokerInput::Start);

        let loader = Loader::new(broker.lifecycle().config().program_levels);
        let storage = Replicas::default();
        BrokerNode { broker, loader, storage, pending_requests: BTreeMap::new() }
    }

    pub fn run(&mut self, now: MonoTime, controllers: &mut Controllers) -> anyhow::Result<()> {
        // 1. The loader applies the committed records, and publishes the image to the broker.
        controllers.fetch(&mut self.loader)?;
        self.loader.publish(&mut |_: &Delta, image: &MetadataImage, end| {
            self.broker.publish_image(now, image.clone(), end);
        })?;

        // 2. The storage learns which replicas it leads and follows.
        while let Some(job) = self.broker.poll_storage_job() {
            self.broker.on_storage_job_done(now, job.run(&mut self.storage));
        }

        // 3. The broker receives its responses. It retries failed and lost requests by itself.
        self.pending_requests.retain(|call, &mut id| {
            let Some(response) = controllers.responses.remove(call) else { return true };
            self.broker.handle(now, BrokerInput::Response { id, response: Some(response) });
            false
        });

        // 4. It sends its registration, heartbeats, and ISR changes (AlterPartition).
        self.broker.handle(now, BrokerInput::Tick);
        while let Some(output) = self.broker.poll() {
            match output {
                BrokerOutput::Send { id, request } => {
                    self.pending_requests.insert(controllers.send(request), id);
                }
                BrokerOutput::Warning(warning) => eprintln!("  {warning}"),
                BrokerOutput::Lifecycle(LifecycleOutput::Stopped(reason)) => {
                    println!("  a broker has stopped: {reason:?}");
                }
                BrokerOutput::Lifecycle(_) => {}
            }
        }
        Ok(())
    }

    /// Tells `leader` that this broker has caught up with the partitions that it leads. Without
    /// such reports, a replica that has left the ISR would never return.
    pub fn report_to(&self, leader: &BrokerNode, now: MonoTime) {
        for (partition, replica) in &self.storage.0 {
            if let ReplicaRole::Follower(role) = &replica.role
                && let Some(other) = leader.storage.0.get(partition)
                && let ReplicaRole::Leader(isr) = &other.role
            {
                // This fails while one of the two has old metadata. A later report succeeds.
                let _ = isr.on_follower_caught_up(
                    now,
                    role.follower,
                    role.follower_epoch,
                    replica.leader_epoch,
                    Offset::ZERO,
                );
            }
        }
    }
}

/// Replicas that have a role but no data. A search engine would open and copy its indexes here.
#[derive(Default)]
struct Replicas(BTreeMap<PartitionId, AssignedReplica>);

impl ReplicaStorage for Replicas {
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
        }
        self.0.insert(replica.partition, replica.clone());
        Ok(())
    }

    fn remove(
        &mut self,
        id: PartitionId,
        _: &ReplicaDirectory,
        _: RemovalReason,
    ) -> io::Result<()> {
        self.0.remove(&id);
        Ok(())
    }

    fn close(&mut self, _: &ReplicaDirectory) -> io::Result<()> {
        Ok(())
    }

    /// The repair copies only to brokers that report their space.
    fn measure(
        &mut self,
        _: &ReplicaDirectory,
        ids: &[PartitionId],
    ) -> io::Result<Option<DirectoryUsage>> {
        let space = DiskSpace::of_share(1 << 30, 0);
        Ok(Some(DirectoryUsage { space, replica_bytes: vec![0; ids.len()] }))
    }
}
