//! The trait for the log below the engine. It only orders, replicates and commits batches of
//! records.

use quorate_types::{Epoch, NodeId, Offset};

/// A replicated log that this node may append to while it leads.
///
/// The suite `conformance::log` checks everything that the engine relies on.
///
/// Only the engine appends during [`Engine::process`](crate::Engine::process). The log's own
/// records, such as changes of the voters, are appended between two calls.
pub trait Log<R> {
    /// The id of this node, which must differ from the ids of all other voters.
    fn node_id(&self) -> NodeId;

    /// The offset of the next record, after all appends, whether they are flushed or not.
    ///
    /// If this offset contradicts the appends, the leader resigns with
    /// [`LogEndMismatch`](crate::EngineError::LogEndMismatch).
    fn end(&self) -> Offset;

    /// Whether too many records wait for the disk or the followers. While this returns `true`,
    /// commands stay in the engine's queue.
    ///
    /// The engine checks this once before each round. After returning `false`, the log must accept
    /// all appends of that round, because a refusal makes the leader resign. A log with a hard
    /// limit buffers the appends until [`flush`](Self::flush).
    fn is_full(&self) -> bool {
        false
    }

    /// The size of the records that wait for the disk or for a majority, if the log knows it. The
    /// engine handles no command while these records and its waiting responses take 16 MiB.
    ///
    /// Include the appends that are not flushed yet. They then count towards the
    /// [limit of a round](crate::EngineConfig::max_round_bytes).
    fn backlog_bytes(&self) -> usize {
        0
    }

    /// The current voters except this node; `None` if they are not known. A controller refuses a
    /// change that all voters must support unless it knows the voters.
    fn other_voters(&self) -> Option<Vec<NodeId>> {
        None
    }

    /// How far the current leader has committed; `None` if that is unknown. Without it, a
    /// controller that is too new for its cluster fails only when it is elected.
    fn leader_high_watermark(&self) -> Option<Offset> {
        None
    }

    /// Begins to check that this node still leads, because a deposed leader must neither respond
    /// from its stale state nor renew a lease. The engine calls this at most once in a round, for
    /// responses that no commit would confirm.
    fn confirm_leadership(&mut self) -> Confirmation;

    /// Appends `batches`, none of them empty, at `base`, the log's end: all of them or none.
    ///
    /// `Ok` means that they are ordered, not that they are durable or committed.
    ///
    /// # Errors
    /// Nothing was appended; [`LogAppendError`] gives the reason.
    fn append(
        &mut self,
        epoch: Epoch,
        base: Offset,
        batches: &[&[R]],
    ) -> Result<(), LogAppendError>;

    /// Writes the appends since the last flush, for a log that buffers them. Called at the end of
    /// each round that appended something.
    ///
    /// # Errors
    /// Nothing was written, because this node does not lead `epoch`.
    fn flush(&mut self, epoch: Epoch) -> Result<(), LogAppendError> {
        let _ = epoch;
        Ok(())
    }

    /// Gives up the leadership of `epoch`. Does nothing if this node does not lead it.
    fn resign(&mut self, epoch: Epoch);
}

impl<R, L: Log<R> + ?Sized> Log<R> for &mut L {
    fn node_id(&self) -> NodeId {
        (**self).node_id()
    }

    fn end(&self) -> Offset {
        (**self).end()
    }

    fn is_full(&self) -> bool {
        (**self).is_full()
    }

    fn backlog_bytes(&self) -> usize {
        (**self).backlog_bytes()
    }

    fn other_voters(&self) -> Option<Vec<NodeId>> {
        (**self).other_voters()
    }

    fn leader_high_watermark(&self) -> Option<Offset> {
        (**self).leader_high_watermark()
    }

    fn confirm_leadership(&mut self) -> Confirmation {
        (**self).confirm_leadership()
    }

    fn append(
        &mut self,
        epoch: Epoch,
        base: Offset,
        batches: &[&[R]],
    ) -> Result<(), LogAppendError> {
        (**self).append(epoch, base, batches)
    }

    fn flush(&mut self, epoch: Epoch) -> Result<(), LogAppendError> {
        (**self).flush(epoch)
    }

    fn resign(&mut self, epoch: Epoch) {
        (**self).resign(epoch);
    }
}

/// When a [`Log`] has confirmed that this node still leads (Raft, section 8).
///
/// A response that is not confirmed within 5 s fails with
/// [`NotActive`](crate::CommandError::NotActive).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Confirmation {
    /// After a linearizable read (a *read index*) that begins now or later. Number the reads in
    /// ascending order, and pass the number to
    /// [`Engine::on_read_confirmed`](crate::Engine::on_read_confirmed) when a majority has
    /// responded. The next commit confirms the leadership too.
    AfterRead(u64),
    /// After the commit of the next record. This suits a log without reads, if the controller
    /// writes regularly. Also return this variant if this node no longer leads, because no commit
    /// follows then.
    AfterCommit,
    /// At once. This is correct only if no other node can lead the log.
    Immediate,
}

/// The reason why a log rejected an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LogAppendError {
    /// This node does not lead that epoch, or the log does not end where the engine expects. The
    /// engine resigns.
    #[error("not the leader of that epoch")]
    NotLeader,
    /// One of the batches exceeds the maximum size.
    #[error("a batch is too large")]
    TooLarge,
}
