//! Fetches that wait for new records, a new high watermark, the end of their maximum wait, or the
//! end of the leadership.
//!
//! A commit waits for the voters, and must not wait behind a thousand observers. So a leader with
//! more replicas than [`max_unpaced_replicas`](crate::Config::max_unpaced_replicas) *paces* the
//! fetches of its observers:
//!
//! 1. An append does not complete a paced fetch, but a commit does. An observer applies only
//!    committed records, so one response with the records and the high watermark replaces two.
//! 2. The responses leave in groups, with a pause after each. The driver serves voters and clients
//!    in these pauses. The observers' next fetches arrive at the same pace, so they fill no queue.
//! 3. The pause is longer while records wait for their commit. Observers then take more commits
//!    with each response, and leave most of the processor to the writes.
//! 4. The fetch whose maximum wait ends first is served first, and none waits beyond that. The wait
//!    is at most [`fetch_max_wait`](crate::Config::fetch_max_wait), so no observer starves.
//!
//! Pacing only delays a response. Its content is determined when it is sent, as for any other
//! fetch.

use std::collections::BTreeMap;
use std::iter;
use std::time::Duration;

use quorate_types::{MonoTime, NodeId};

use crate::RequestId;
use crate::fetch_window::LeaderWindow;
use crate::rpc::FetchRequest;

/// The number of paced fetches that are completed together.
const GROUP_SIZE: usize = 16;

/// The time from one group to the next, about as long as it takes to send a group.
const IDLE_INTERVAL: Duration = Duration::from_micros(100);

/// The time between groups while records wait for their commit: 16,000 responses a second.
const COMMIT_INTERVAL: Duration = Duration::from_millis(1);

/// Fetches by the end of their maximum wait.
type FetchQueue = BTreeMap<(MonoTime, RequestId), FetchRequest>;

/// Fetches that are to get their responses.
pub(crate) type CompletedFetches = Vec<(RequestId, FetchRequest)>;

/// What a pending fetch waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FetchWait {
    /// New records or a new high watermark. The fetch is not paced.
    News,
    /// A new high watermark, and then its turn.
    Commit,
    /// Its turn in a group.
    Turn,
}

/// The pending fetches, by what they wait for.
#[derive(Debug, Clone, Default)]
pub(crate) struct PendingFetches {
    awaiting_news: FetchQueue,
    awaiting_commit: FetchQueue,
    awaiting_turn: FetchQueue,
    next_group_at: MonoTime,
    /// The pipelined fetches of voters, which are in none of the queues.
    pub(crate) windows: BTreeMap<NodeId, LeaderWindow>,
}

impl PendingFetches {
    /// Adds a fetch, whose maximum wait ends at `expiry`.
    pub(crate) fn add(
        &mut self,
        expiry: MonoTime,
        from: RequestId,
        request: FetchRequest,
        wait: FetchWait,
    ) {
        let queue = match wait {
            FetchWait::News => &mut self.awaiting_news,
            FetchWait::Commit => &mut self.awaiting_commit,
            FetchWait::Turn => &mut self.awaiting_turn,
        };
        queue.insert((expiry, from), request);
    }

    pub(crate) fn len(&self) -> usize {
        self.queues().into_iter().map(FetchQueue::len).sum()
    }

    /// Removes a fetch without a response.
    pub(crate) fn remove(&mut self, from: RequestId) {
        for queue in self.queues_mut() {
            queue.retain(|(_, id), _| *id != from);
        }
        self.windows.values_mut().for_each(|window| window.cancel(from));
    }

    /// Takes all fetches, including those in windows.
    pub(crate) fn take_all(&mut self) -> CompletedFetches {
        let windows = std::mem::take(&mut self.windows).into_values();
        windows.flat_map(LeaderWindow::into_fetches).chain(self.take_if(|_| true)).collect()
    }

    /// Takes the fetches that match, paced or not.
    pub(crate) fn take_if(&mut self, wanted: impl Fn(&FetchRequest) -> bool) -> CompletedFetches {
        self.queues_mut().into_iter().flat_map(|queue| take_matching(queue, &wanted)).collect()
    }

    /// Takes the fetches that match and are not paced.
    pub(crate) fn take_unpaced_if(
        &mut self,
        wanted: impl Fn(&FetchRequest) -> bool,
    ) -> CompletedFetches {
        take_matching(&mut self.awaiting_news, wanted)
    }

    /// The high watermark has moved, so all paced fetches now wait for their turn.
    pub(crate) fn on_commit(&mut self) {
        self.awaiting_turn.append(&mut self.awaiting_commit);
    }

    /// Takes the fetches whose maximum wait has passed, and the next group if it is due.
    pub(crate) fn take_due(&mut self, now: MonoTime, is_committing: bool) -> CompletedFetches {
        let mut due = Vec::new();
        for queue in self.queues_mut() {
            while first_expiry(queue).is_some_and(|at| at <= now) {
                due.extend(take_first(queue));
            }
        }

        if now >= self.next_group_at && !self.awaiting_turn.is_empty() {
            due.extend(iter::from_fn(|| take_first(&mut self.awaiting_turn)).take(GROUP_SIZE));
            self.next_group_at = now + if is_committing { COMMIT_INTERVAL } else { IDLE_INTERVAL };
        }
        due
    }

    /// When the next fetch is due.
    ///
    /// This runs after every input, so it looks only at the fronts of the queues.
    pub(crate) fn next_due(&self) -> Option<MonoTime> {
        let next_group = (!self.awaiting_turn.is_empty()).then_some(self.next_group_at);
        let of_windows = self.windows.values().filter_map(LeaderWindow::next_expiry);
        self.queues().into_iter().filter_map(first_expiry).chain(next_group).chain(of_windows).min()
    }

    fn queues(&self) -> [&FetchQueue; 3] {
        [&self.awaiting_news, &self.awaiting_commit, &self.awaiting_turn]
    }

    fn queues_mut(&mut self) -> [&mut FetchQueue; 3] {
        [&mut self.awaiting_news, &mut self.awaiting_commit, &mut self.awaiting_turn]
    }
}

fn first_expiry(queue: &FetchQueue) -> Option<MonoTime> {
    queue.first_key_value().map(|((expiry, _), _)| *expiry)
}

fn take_first(queue: &mut FetchQueue) -> Option<(RequestId, FetchRequest)> {
    queue.pop_first().map(|((_, from), request)| (from, request))
}

fn take_matching(
    queue: &mut FetchQueue,
    wanted: impl Fn(&FetchRequest) -> bool,
) -> CompletedFetches {
    let mut taken = Vec::new();
    if queue.is_empty() {
        return taken;
    }

    queue.retain(|(_, from), request| {
        let is_wanted = wanted(request);
        if is_wanted {
            taken.push((*from, request.clone()));
        }
        !is_wanted
    });
    taken
}
