//! Replicas without data. A follower is in sync as soon as it follows the current leader epoch.
//!
//! As with data, leader, follower and controller have to agree:
//! 1. The follower sends a Fetch with the leader epoch that it follows and with its broker epoch.
//! 2. The leader accepts it if the leader epoch is its own. Otherwise it responds with
//!    `FENCED_LEADER_EPOCH` or `UNKNOWN_LEADER_EPOCH`.
//! 3. The leader proposes to add the follower to the ISR. The controller decides, and both brokers
//!    learn the result from the metadata log.
//!
//! The request is a Fetch from offset 0, version 17 or later. Stock leaders also use Fetch to
//! determine the ISR, and no other request contains topic id, leader epoch and broker epoch.
//! OffsetForLeaderEpoch has no broker epoch, so a follower that has restarted could join the ISR by
//! mistake (KIP-903). One request to each leader contains all partitions that are due.
//!
//! A follower in the ISR sends nothing more after the leader has accepted its fetch. A follower
//! outside the ISR fetches every second, in case the leader has restarted or a message was lost.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_metadata::{LocalDelete, LocalReplica, MetadataImage, PartitionId};
use quorate_protocol::messages::{FetchRequest, FetchResponse};
use quorate_types::{Backoff, BrokerEpoch, DirectoryId, ErrorCode, LeaderEpoch, MonoTime, NodeId};

use super::follower_fetch::{
    accepted_partitions, fetch_request, fetch_response, fetching_follower,
};
use super::{LocalReplicas, ReplicaStorage};
use crate::outbound_requests::{InFlightRequest, RequestNumber};

/// A fetch to send to a leader.
#[derive(Debug, Clone, PartialEq)]
pub struct FollowerFetch {
    /// The id for [`DatalessReplicas::on_response`].
    pub id: RequestNumber,
    /// The leader.
    pub leader: NodeId,
    /// The request.
    pub request: FetchRequest,
}

/// The maximum number of partitions in a request.
const MAX_PARTITIONS_PER_REQUEST: usize = 1000;
/// The timeout of a request.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const REFETCH_INTERVAL: Duration = Duration::from_secs(1);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(50);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Clone)]
struct DatalessReplica {
    leader_epoch: LeaderEpoch,
    /// The leader to fetch from; `None` if this broker leads the partition or nobody does.
    leader: Option<NodeId>,
    /// Whether this broker is in the ISR.
    is_in_sync: bool,
    /// Whether the leader has accepted a fetch in this leader epoch.
    is_fetch_accepted: bool,
}

/// The fetches from one leader.
#[derive(Debug)]
struct LeaderFetcher {
    /// The partitions in the pending request.
    in_flight: InFlightRequest<Vec<(PartitionId, LeaderEpoch)>>,
    /// The partitions to fetch next.
    due_partitions: BTreeSet<PartitionId>,
    backoff: Backoff,
    /// The partitions outside the ISR, and when to fetch them again.
    scheduled_refetch: Option<(MonoTime, BTreeSet<PartitionId>)>,
}

impl LeaderFetcher {
    fn new() -> LeaderFetcher {
        LeaderFetcher {
            in_flight: InFlightRequest::new(),
            due_partitions: BTreeSet::new(),
            backoff: Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY),
            scheduled_refetch: None,
        }
    }

    fn deadline(&self) -> Option<MonoTime> {
        if let Some(until) = self.in_flight.deadline() {
            return Some(until);
        }
        let due = (!self.due_partitions.is_empty()).then_some(self.backoff.retry_at());
        let refetch = self.scheduled_refetch.as_ref().map(|(at, _)| *at);
        [due, refetch].into_iter().flatten().min()
    }

    fn on_fetch_failure(&mut self, now: MonoTime, sent: Vec<(PartitionId, LeaderEpoch)>) {
        self.backoff.on_failure(now);
        self.due_partitions.extend(sent.into_iter().map(|(id, _)| id));
    }
}

/// A [`ReplicaStorage`] without data. Its followers are in sync as soon as they follow the current
/// leader epoch.
#[derive(Debug)]
pub struct DatalessReplicas {
    broker: NodeId,
    epoch: Option<BrokerEpoch>,
    directory: DirectoryId,
    replicas: BTreeMap<PartitionId, DatalessReplica>,
    fetchers: BTreeMap<NodeId, LeaderFetcher>,
    outputs: VecDeque<FollowerFetch>,
}

impl DatalessReplicas {
    /// Creates a host without replicas. All its replicas will be in `directory`.
    pub fn new(broker: NodeId, directory: DirectoryId) -> DatalessReplicas {
        DatalessReplicas {
            broker,
            epoch: None,
            directory,
            replicas: BTreeMap::new(),
            fetchers: BTreeMap::new(),
            outputs: VecDeque::new(),
        }
    }

    /// The broker was registered with this epoch. Nothing is sent before. A new epoch is sent for
    /// all partitions, because a leader that knows only the old one cannot change an ISR with this
    /// broker in it.
    pub fn on_registered(&mut self, epoch: BrokerEpoch) {
        if self.epoch.replace(epoch) == Some(epoch) {
            return;
        }
        for (id, replica) in &mut self.replicas {
            replica.is_fetch_accepted = false;
            if let Some(leader) = replica.leader {
                let fetcher = self.fetchers.entry(leader).or_insert_with(LeaderFetcher::new);
                fetcher.due_partitions.insert(*id);
            }
        }
    }

    /// Handles a leader's response; `None` if the request has failed.
    pub fn on_response(
        &mut self,
        now: MonoTime,
        leader: NodeId,
        id: RequestNumber,
        response: Option<FetchResponse>,
    ) {
        let Some(fetcher) = self.fetchers.get_mut(&leader) else {
            return;
        };
        let Some(sent) = fetcher.in_flight.complete_request(id) else {
            return;
        };
        match response {
            Some(response) if response.error_code.is_none() => {
                self.process_response(now, leader, sent, &accepted_partitions(&response));
            }
            _ => fetcher.on_fetch_failure(now, sent),
        }
    }

    /// Sends the due fetches and handles timeouts. Call it after every other method too.
    pub fn tick(&mut self, now: MonoTime) {
        let Some(epoch) = self.epoch else { return };
        for (leader, fetcher) in &mut self.fetchers {
            if let Some(sent) = fetcher.in_flight.take_if_expired(now) {
                fetcher.on_fetch_failure(now, sent);
            }
            if let Some((_, partitions)) = fetcher.scheduled_refetch.take_if(|(at, _)| *at <= now) {
                fetcher.due_partitions.extend(partitions);
            }
            if fetcher.in_flight.is_pending()
                || fetcher.due_partitions.is_empty()
                || fetcher.backoff.retry_at() > now
            {
                continue;
            }
            let replicas = &self.replicas;
            let due_fetch = |id: PartitionId| {
                let replica = replicas.get(&id)?;
                (replica.leader == Some(*leader)
                    && !(replica.is_fetch_accepted && replica.is_in_sync))
                    .then_some((id, replica.leader_epoch))
            };
            let mut partitions = Vec::new();
            while partitions.len() < MAX_PARTITIONS_PER_REQUEST {
                let Some(id) = fetcher.due_partitions.pop_first() else {
                    break;
                };
                partitions.extend(due_fetch(id));
            }
            if partitions.is_empty() {
                continue;
            }
            let request = fetch_request(self.broker, epoch, &partitions);
            let id = fetcher.in_flight.start_request(now, REQUEST_TIMEOUT, partitions);
            self.outputs.push_back(FollowerFetch { id, leader: *leader, request });
        }
    }

    /// The next fetch to send, in order.
    pub fn poll(&mut self) -> Option<FollowerFetch> {
        self.outputs.pop_front()
    }

    /// The latest time for the next [`tick`](DatalessReplicas::tick).
    pub fn deadline(&self) -> Option<MonoTime> {
        self.epoch?;
        self.fetchers.values().filter_map(LeaderFetcher::deadline).min()
    }

    /// Handles a fetch as the leader. The accepted followers can join the ISR. A fetch of a consumer
    /// or without leader epochs gets `INVALID_REQUEST` for each partition.
    pub fn handle_fetch(
        local: &mut LocalReplicas,
        request: &FetchRequest,
        image: &MetadataImage,
    ) -> FetchResponse {
        let follower = fetching_follower(request);
        let follower_epoch = BrokerEpoch(request.replica_state.replica_epoch);
        fetch_response(request, |id, leader_epoch| {
            let follower = follower.ok_or(ErrorCode::InvalidRequest)?;
            local.check_follower_fetch(id, follower, leader_epoch)?;
            local.on_follower_caught_up(id, follower, follower_epoch, image);
            Ok(())
        })
    }

    /// Partitions that the response omits count as rejected.
    fn process_response(
        &mut self,
        now: MonoTime,
        leader: NodeId,
        sent: Vec<(PartitionId, LeaderEpoch)>,
        accepted: &BTreeSet<PartitionId>,
    ) {
        let Some(fetcher) = self.fetchers.get_mut(&leader) else {
            return;
        };
        let (accepted, rejected): (Vec<_>, Vec<_>) =
            sent.into_iter().partition(|(id, _)| accepted.contains(id));
        let mut out_of_sync = BTreeSet::new();
        for (id, epoch) in accepted {
            if let Some(replica) = self.replicas.get_mut(&id)
                && replica.leader_epoch == epoch
            {
                replica.is_fetch_accepted = true;
                if !replica.is_in_sync {
                    out_of_sync.insert(id);
                }
            }
        }
        if !out_of_sync.is_empty() {
            let refetch =
                fetcher.scheduled_refetch.get_or_insert((now + REFETCH_INTERVAL, BTreeSet::new()));
            refetch.1.append(&mut out_of_sync);
        }
        if rejected.is_empty() {
            fetcher.backoff.on_success();
        } else {
            fetcher.on_fetch_failure(now, rejected);
        }
    }

    fn update_replica(&mut self, replica: &LocalReplica, leader: Option<NodeId>) {
        let partition = &replica.partition;
        let before = self.replicas.get(&replica.id);
        let is_accepted = before.is_some_and(|before| {
            before.is_fetch_accepted
                && before.leader_epoch == partition.leader_epoch
                && before.leader == leader
        });
        let state = DatalessReplica {
            leader_epoch: partition.leader_epoch,
            leader,
            is_in_sync: partition.is_in_isr(self.broker),
            is_fetch_accepted: is_accepted,
        };
        let needs_fetch = !(state.is_fetch_accepted && state.is_in_sync);
        self.replicas.insert(replica.id, state);
        if let Some(leader) = leader.filter(|_| needs_fetch) {
            let fetcher = self.fetchers.entry(leader).or_insert_with(LeaderFetcher::new);
            fetcher.due_partitions.insert(replica.id);
        }
    }
}

impl ReplicaStorage for DatalessReplicas {
    fn become_leader(&mut self, replica: &LocalReplica) {
        self.update_replica(replica, None);
    }

    fn become_follower(&mut self, replica: &LocalReplica) {
        self.update_replica(replica, replica.partition.leader);
    }

    fn delete(&mut self, replica: &LocalDelete) {
        self.replicas.remove(&replica.id);
    }

    fn directory(&self, partition: PartitionId) -> Option<DirectoryId> {
        self.replicas.get(&partition).map(|_| self.directory)
    }

    fn stop_fetching(&mut self, partition: PartitionId) {
        if let Some(replica) = self.replicas.get_mut(&partition) {
            replica.leader = None;
        }
    }
}
