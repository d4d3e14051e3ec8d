//! The simplest storage, which is also the model of the conformance suite.

use std::collections::BTreeMap;
use std::convert::Infallible;

use quorate_types::Offset;

use super::{RaftPayload, RaftStorage};
use crate::RaftBatch;

/// A [`RaftStorage`] in memory, for tests and for observers. A real voter must not use it, because
/// the voter would forget its vote and its records at a restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemoryRaftStorage<P = Vec<u8>> {
    pub(crate) election: Option<Vec<u8>>,
    pub(crate) snapshot: Option<Vec<u8>>,
    pub(crate) log: BTreeMap<Offset, RaftBatch<P>>,
}

impl<P> Default for MemoryRaftStorage<P> {
    fn default() -> Self {
        MemoryRaftStorage { election: None, snapshot: None, log: BTreeMap::new() }
    }
}

impl<P: RaftPayload + Clone> RaftStorage for MemoryRaftStorage<P> {
    type Payload = P;
    type Error = Infallible;

    fn read_election(&mut self) -> Result<Option<Vec<u8>>, Infallible> {
        Ok(self.election.clone())
    }

    fn save_election(&mut self, election: &[u8]) -> Result<(), Infallible> {
        self.election = Some(election.to_vec());
        Ok(())
    }

    fn read_snapshot(&mut self) -> Result<Option<Vec<u8>>, Infallible> {
        Ok(self.snapshot.clone())
    }

    fn save_snapshot(&mut self, snapshot: &[u8]) -> Result<(), Infallible> {
        self.snapshot = Some(snapshot.to_vec());
        Ok(())
    }

    fn read_batch(&mut self, from: Offset) -> Result<Option<RaftBatch<P>>, Infallible> {
        Ok(self.log.range(from..).next().map(|(_, batch)| batch.clone()))
    }

    fn append(&mut self, batches: &[RaftBatch<P>]) -> Result<(), Infallible> {
        self.log.extend(batches.iter().map(|batch| (batch.base, batch.clone())));
        Ok(())
    }

    fn truncate(&mut self, end: Offset) -> Result<(), Infallible> {
        self.log.retain(|base, _| *base < end);
        Ok(())
    }

    fn delete_before(&mut self, start: Offset) -> Result<(), Infallible> {
        self.log.retain(|base, _| *base >= start);
        Ok(())
    }

    fn sync(&mut self) -> Result<(), Infallible> {
        Ok(())
    }
}
