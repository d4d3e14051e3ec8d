//! Whether a node leads, for work that only the leader does.

use quorate_types::Epoch;
use tokio::sync::watch;

/// Tells in which epoch a node leads, and waits for that to change.
/// [`RunningService::leadership`](crate::RunningService::leadership) returns it.
///
/// **The answer can be stale.** A leader that is cut off notices that only after about three
/// seconds, and a process can be paused for any time right after it has asked. Meanwhile another
/// node may lead. But an epoch has at most one leader, and a later leader has a larger epoch. So
/// send the epoch with all outside work as a fencing token, and let the receiver reject an epoch
/// below the largest that it has seen. The service itself can compare the token with
/// [`Changes::epoch`](crate::Changes::epoch).
///
/// How to check the token depends on who receives the work:
///
/// - **An external system** should store the largest epoch that it has seen, and reject work with a
///   smaller epoch. The check and the work must be one transaction, for example `UPDATE exports SET
///   data = $1, epoch = $2 WHERE epoch <= $2`.
/// - **The service itself** forwards a former leader's request to the new leader. Include the
///   epoch's number, `epoch.0`, in the request, and let `handle` reject the request if that number
///   differs from `changes.epoch().0`.
/// - **A system that cannot check a token,** such as a mail server, must tolerate duplicate and
///   late work.
///
/// ```
/// use quorate_service::{Epoch, Leadership};
///
/// async fn export_while_leading(leadership: Leadership) {
///     while let Some(epoch) = leadership.acquired().await {
///         tokio::select! {
///             () = leadership.lost(epoch) => {}
///             () = export_continuously(epoch) => {}
///         }
///         // If the work has ended, `acquired` would return the same epoch at once.
///         leadership.lost(epoch).await;
///     }
/// }
/// # async fn export_continuously(_fencing_token: Epoch) { std::future::pending().await }
/// ```
#[derive(Debug, Clone)]
pub struct Leadership(pub(crate) watch::Receiver<Option<Epoch>>);

impl Leadership {
    /// The epoch in which the node leads, as far as it knows. `None` if it does not lead, or has
    /// stopped.
    ///
    /// Once a node leads, its [`local_state`](crate::RunningService::local_state) has everything
    /// that earlier leaders have acknowledged.
    pub fn epoch(&self) -> Option<Epoch> {
        // A node that fails or is dropped cannot withdraw its last epoch.
        let has_stopped = self.0.has_changed().is_err();
        if has_stopped {
            return None;
        }
        *self.0.borrow()
    }

    /// Waits until the node leads, and returns the epoch; at once if it leads already. `None` when
    /// the node has stopped.
    pub async fn acquired(&self) -> Option<Epoch> {
        let mut changes = self.0.clone();
        loop {
            if let Some(epoch) = self.epoch() {
                return Some(epoch);
            }
            changes.changed().await.ok()?;
        }
    }

    /// Waits until the node does not lead in this epoch: it has resigned, leads in a later epoch,
    /// or has stopped.
    pub async fn lost(&self, epoch: Epoch) {
        // The error means that the node has stopped.
        let _ = self.0.clone().wait_for(|current| *current != Some(epoch)).await;
    }
}
