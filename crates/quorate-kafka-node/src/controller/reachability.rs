//! Finds out that the workers reach a standby, but not the active controller.
//!
//! Silence alone is no evidence, because the workers may be dead. A transfer would then restart
//! their sessions, and erase what this controller has learned about their crashes.
//!
//! 1. A worker without responses of its leader keeps asking all controllers for a new one.
//! 2. A standby names the workers that have done so for [`EVIDENCE_TIME`], in its next fetch.
//! 3. The active controller hands over to that standby if it has not heard from those workers
//!    meanwhile, and they are the majority of the running workers.
//!
//! Only a worker that has been active under this leader counts, for or against a handover. One that
//! merely registers has lost nothing, and could otherwise depose one leader after another.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_metadata::MetadataImage;
use quorate_protocol::extensions::{Extension, SearchingWorkers};
use quorate_protocol::messages::{FetchRequest, Request};
use quorate_raft::Role;
use quorate_types::{BrokerEpoch, MonoTime, NodeId};

use super::clients::AdmittedRequest;
use super::crash_detection::fetching_worker;
use super::event_queue::EventQueue;
use super::node_permissions::fetching_replica;
use super::published_state::ControllerView;

/// When a cut from all controllers ends, a worker needs less time than this to reach the leader
/// too.
const EVIDENCE_TIME: Duration = Duration::from_secs(4);

/// A search has ended after this time without a request.
const MAX_SEARCH_PAUSE: Duration = Duration::from_millis(1500);

const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// What this controller has heard from the workers under the current leader.
pub(super) struct WorkerReachability {
    /// On the leader: the last heartbeat or registration of each worker.
    contacts: BTreeMap<NodeId, MonoTime>,
    /// The registrations of workers that have been seen unfenced.
    activated: BTreeMap<NodeId, BrokerEpoch>,
    /// On a standby: the first and the last request of each worker's search.
    searches: BTreeMap<NodeId, (MonoTime, MonoTime)>,
    next_report_at: MonoTime,
}

impl WorkerReachability {
    pub(super) fn new(now: MonoTime) -> WorkerReachability {
        WorkerReachability {
            contacts: BTreeMap::new(),
            activated: BTreeMap::new(),
            searches: BTreeMap::new(),
            next_report_at: now,
        }
    }

    /// Notes the sender of a request. Returns a successor and a reason if this node should hand
    /// over.
    pub(super) fn on_request(
        &mut self,
        now: MonoTime,
        admitted: &AdmittedRequest,
        view: ControllerView<'_>,
        events: &mut EventQueue,
    ) -> Option<(NodeId, String)> {
        let is_worker = |id| view.image.is_worker(id);
        let is_leader = view.replica.quorum.raft().role() == Role::Leader;

        let sender = match &admitted.request {
            Request::BrokerHeartbeat(request) => NodeId(request.broker_id),
            Request::BrokerRegistration(request) => NodeId(request.broker_id),
            Request::Fetch(fetch) if is_leader => return self.judge_report(now, fetch, view),
            Request::Fetch(_) => {
                let worker = fetching_worker(&admitted.context, view, events, is_worker)?;
                let (_, last) = self.searches.entry(worker).or_insert((now, now));
                *last = now;
                return None;
            }
            _ => return None,
        };

        if is_worker(sender) {
            self.contacts.insert(sender, now);
        }
        None
    }

    /// The report of a standby, if one is due. It needs no timer, because fetches wake the node.
    pub(super) fn take_report(
        &mut self,
        now: MonoTime,
        image: &MetadataImage,
    ) -> Option<SearchingWorkers> {
        if now < self.next_report_at {
            return None;
        }
        self.next_report_at = now + REPORT_INTERVAL;
        self.update_workers(image);
        self.searches.retain(|_, (_, last)| now.since(*last) <= MAX_SEARCH_PAUSE);

        let lasting =
            self.searches.iter().filter(|(_, (first, last))| last.since(*first) >= EVIDENCE_TIME);
        let worker_ids: Vec<_> = lasting.map(|(id, _)| id.0).collect();
        (!worker_ids.is_empty()).then(|| SearchingWorkers { worker_ids, ..Default::default() })
    }

    /// Notes the active workers, because a cut may fence them before the evidence is complete.
    fn update_workers(&mut self, image: &MetadataImage) {
        self.contacts.retain(|id, _| image.is_worker(*id));
        self.activated.retain(|id, _| image.is_worker(*id));

        let active = image.workers().filter(|broker| !broker.fenced);
        self.activated.extend(active.map(|worker| (worker.id, worker.epoch)));
    }

    fn judge_report(
        &self,
        now: MonoTime,
        fetch: &FetchRequest,
        view: ControllerView<'_>,
    ) -> Option<(NodeId, String)> {
        // Only a client with CLUSTER_ACTION can fetch with the id of a voter.
        let voters = view.replica.quorum.raft().voters();
        let standby = fetching_replica(fetch).filter(|id| voters.contains_id(*id))?;
        let report = SearchingWorkers::find_in(&fetch.unknown_tags)?;
        let searching = BTreeSet::from_iter(report.worker_ids);

        let mut running = 0;
        let mut cut_off = 0;
        for worker in view.image.workers() {
            if worker.fenced && self.activated.get(&worker.id) != Some(&worker.epoch) {
                continue;
            }

            // A worker on a slow link searches too, but its heartbeats arrive.
            let is_heard =
                self.contacts.get(&worker.id).is_some_and(|at| now.since(*at) < EVIDENCE_TIME);
            let is_cut_off = !is_heard && searching.contains(&worker.id.0);
            cut_off += usize::from(is_cut_off);
            running += usize::from(is_cut_off || is_heard || !worker.fenced);
        }
        if 2 * cut_off <= running {
            return None;
        }

        let reason = format!(
            "{cut_off} of {running} workers reach that node but not this one; check the network between \
             them and this node"
        );
        Some((standby, reason))
    }
}
