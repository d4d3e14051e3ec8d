//! The part of Raft that a [`StoredRaft`](super::StoredRaft) lends to its owner.

use std::ops::Deref;

use quorate_types::{Epoch, MonoTime, Offset};

use crate::{Raft, RaftAppendError, RaftBatch};

/// Reads the state of a [`Raft`], and appends to its log. Inputs and outputs pass through the
/// [`StoredRaft`](super::StoredRaft), which checks their cluster and writes the disk.
///
/// `as_mut` returns the `Raft` itself, for code that runs on either type, such as an engine.
pub struct LocalRaft<P>(pub(super) Raft<P>);

impl<P> LocalRaft<P> {
    /// See [`Raft::append`].
    ///
    /// # Errors
    /// As for that method.
    pub fn append(
        &mut self,
        now: MonoTime,
        epoch: Epoch,
        base: Offset,
        batches: Vec<RaftBatch<P>>,
    ) -> Result<(), RaftAppendError> {
        self.0.append(now, epoch, base, batches)
    }
}

impl<P> Deref for LocalRaft<P> {
    type Target = Raft<P>;

    fn deref(&self) -> &Raft<P> {
        &self.0
    }
}

impl<P> AsMut<Raft<P>> for LocalRaft<P> {
    fn as_mut(&mut self) -> &mut Raft<P> {
        &mut self.0
    }
}

impl<P> AsMut<Raft<P>> for Raft<P> {
    fn as_mut(&mut self) -> &mut Raft<P> {
        self
    }
}

impl<P> std::fmt::Debug for LocalRaft<P> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("LocalRaft").field(&self.0.id()).finish()
    }
}
