//! Finds the controllers that are still registered, but have left the cluster.
//!
//! A registration cannot be removed before metadata.version 4.4-IV2, so the old version in the
//! registration of a removed controller would block every later upgrade. A controller is *retired*
//! if it is not a voter, and has not fetched records or a snapshot from the active controller for
//! [`SILENT_FETCH_TIMEOUTS`] fetch timeouts. The fetches of a broker that has
//! [taken over its id](is_replaced_by_broker) do not count.
//!
//! An observer that is only cut off looks the same. That is safe, because the quorum does not
//! depend on an observer, and every node stops at a level that it does not support.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_metadata::{Features, MetadataImage};
use quorate_raft::Role;
use quorate_types::{Epoch, MonoTime, NodeId};

use super::published_state::ControllerView;

/// This is enough time for a running observer to find a new leader.
const SILENT_FETCH_TIMEOUTS: u32 = 5;

/// An update can take a pass over all observers, which is too much for every round.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// The retired controllers. Only the active controller receives fetches, so a standby knows of
/// none.
#[derive(Debug, Default)]
pub(super) struct RetiredControllers {
    ids: Vec<NodeId>,
    active_since: Option<(Epoch, MonoTime)>,
    next_update: MonoTime,
    /// Raft records only the fetches of records, and the download of a snapshot can take long.
    last_snapshot_fetch: BTreeMap<NodeId, MonoTime>,
}

impl RetiredControllers {
    /// Starts the wait again, because a new leader knows of no earlier fetch.
    pub(super) fn on_active(&mut self, now: MonoTime, epoch: Epoch) {
        self.active_since = Some((epoch, now));
        self.last_snapshot_fetch.clear();
    }

    /// Records a FetchSnapshot request. Only registered controllers are tracked, which limits the
    /// memory.
    pub(super) fn on_fetch_snapshot(&mut self, now: MonoTime, id: NodeId, image: &MetadataImage) {
        if image.controller(id).is_some() {
            self.last_snapshot_fetch.insert(id, now);
        }
    }

    /// The result of the last update, for reports. Decisions use [`find`](Self::find).
    pub(super) fn ids(&self) -> &[NodeId] {
        &self.ids
    }

    /// Returns whether the retired controllers have changed. There is no timer, because any request
    /// that depends on the result also causes a round.
    pub(super) fn update_if_due(&mut self, now: MonoTime, view: ControllerView<'_>) -> bool {
        if now < self.next_update {
            return false;
        }
        self.next_update = now + UPDATE_INTERVAL;

        let ids = self.find(now, view);
        std::mem::replace(&mut self.ids, ids) != self.ids
    }

    /// The controllers that are retired at this moment.
    pub(super) fn find(&self, now: MonoTime, view: ControllerView<'_>) -> Vec<NodeId> {
        let quorum = &view.replica.quorum;
        let silence = quorum.config().raft.fetch_timeout.saturating_mul(SILENT_FETCH_TIMEOUTS);

        // A new leader publishes its first image before it reports that it is active, so the epoch
        // must match too.
        let has_waited = self.active_since.is_some_and(|(epoch, since)| {
            view.replica.engine.active_epoch() == Some(epoch) && now.since(since) >= silence
        });
        if !has_waited || quorum.raft().role() != Role::Leader {
            return Vec::new();
        }

        let registered = view.image.controllers().map(|controller| controller.id);
        let mut ids: Vec<_> =
            registered.filter(|id| !quorum.raft().voters().contains_id(*id)).collect();
        if ids.is_empty() {
            return ids;
        }

        let downloads = self.last_snapshot_fetch.iter().filter(|(_, at)| now.since(**at) < silence);
        let mut fetching = BTreeSet::from_iter(downloads.map(|(id, _)| *id));
        for observer in quorum.raft().describe_quorum(now).observers {
            if observer.time_since_last_fetch.is_some_and(|time| time < silence) {
                fetching.insert(observer.replica.id);
            }
        }

        ids.retain(|id| !fetching.contains(id) || is_replaced_by_broker(view.image, *id));
        ids
    }
}

/// Whether a combined node has become a plain broker, which still fetches with the same id.
///
/// A broker's registration alone does not prove that, because a combined node can be an observer.
/// But both roles of one process should declare the same program levels, so different levels
/// indicate a stale controller registration.
fn is_replaced_by_broker(image: &MetadataImage, id: NodeId) -> bool {
    let (Some(controller), Some(broker)) = (image.controller(id), image.broker(id)) else {
        return false;
    };
    !broker.fenced
        && broker.features.get(Features::PROGRAM) != controller.features.get(Features::PROGRAM)
}
