//! Messages from the threads of a storage to the broker.
//!
//! Only rare events take this lock, which all partitions share: a proposed ISR, a stall, a failed
//! directory, and a failed or closed replica.

use std::sync::Arc;
use std::task::Waker;

use parking_lot::Mutex;
use quorate_metadata::PartitionId;
use quorate_types::{DirectoryId, Offset};

use crate::clean_shutdown::ClosedReplica;

/// An event that the broker has to handle.
#[derive(Debug)]
pub(super) enum Notification {
    IsrProposed(PartitionId),
    /// The state of a leader cannot serve, and another one may, if it has applied more than this.
    StateBehind(PartitionId, Option<Offset>),
    MeasurementNeeded,
    LogChanged(PartitionId),
    DirectoryFailed {
        directory: DirectoryId,
        reason: String,
    },
    ReplicaClosed {
        partition: PartitionId,
        directory: DirectoryId,
        closed: ClosedReplica,
    },
    ReplicaFailed {
        partition: PartitionId,
        directory: DirectoryId,
        reason: String,
    },
}

/// The events that the broker has not handled yet. Clones share the queue.
#[derive(Debug, Clone, Default)]
pub(super) struct Notifications(Arc<Mutex<Queue>>);

#[derive(Debug, Default)]
struct Queue {
    pending: Vec<Notification>,
    waker: Option<Waker>,
}

impl Notifications {
    pub(super) fn set_waker(&self, waker: Waker) {
        self.0.lock().waker = Some(waker);
    }

    pub(super) fn push(&self, notification: Notification) {
        let mut queue = self.0.lock();
        queue.pending.push(notification);
        let waker = queue.waker.clone();

        // The waker is the driver's code, so it runs without the lock.
        drop(queue);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    pub(super) fn take_all(&self) -> Vec<Notification> {
        std::mem::take(&mut self.0.lock().pending)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().pending.is_empty()
    }
}
