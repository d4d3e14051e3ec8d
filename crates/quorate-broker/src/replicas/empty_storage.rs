//! The storage of a worker that stores nothing.

use std::collections::BTreeSet;
use std::io;

use quorate_metadata::PartitionId;
use quorate_types::Offset;

use super::{AssignedReplica, RemovalReason, ReplicaDirectory, ReplicaRole, ReplicaStorage};

/// A [`ReplicaStorage`] for a worker that needs only its session and the metadata. If it gets replicas, they are empty
/// and [in sync](super::PartitionIsr#shared-storage) without any traffic.
///
/// Unlike [`DatalessReplicas`](super::DatalessReplicas), it cannot follow a stock broker.
#[derive(Debug, Clone, Copy, Default)]
pub struct EmptyStorage;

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
            isr.start_on_shared_storage(Offset::ZERO);
        }
        Ok(())
    }

    fn remove(&mut self, _: PartitionId, _: &ReplicaDirectory, _: RemovalReason) -> io::Result<()> {
        Ok(())
    }

    fn close(&mut self, _: &ReplicaDirectory) -> io::Result<()> {
        Ok(())
    }
}
