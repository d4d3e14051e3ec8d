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
//! outside the ISR keeps fetching, because only a new fetch lets it join. Its pauses grow from 50
//! ms to a second.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::time::Duration;

use quorate_broker::replicas::{
    AssignedReplica, FollowedLeader, RemovalReason, ReplicaDirectory, ReplicaRole, ReplicaStorage,
};
use quorate_metadata::PartitionId;
use quorate_protocol::messages::{FetchRequest, FetchResponse};
use quorate_types::{
    Backoff, BrokerEpoch, DirectoryId, ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset,
};

use super::follower_fetch::{
    accepted_partitions, fetch_request, fetch_response, fetching_follower,
};

/// A fetch to send to a leader.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct FollowerFetch {
    /// The id for [`DatalessReplicas::on_response`].
    pub(super) id: u64,
    /// The leader.
    pub(super) leader: NodeId,
    /// The request.
    pub(super) request: FetchRequest,
}

/// The maximum number of partitions in a request.
const MAX_PARTITIONS_PER_REQUEST: usize = 1000;
/// The timeout of a request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(50);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct DatalessReplica {
    directory: DirectoryId,
    leader_epoch: LeaderEpoch,
    role: ReplicaRole,
    /// Whether the leader has accepted a fetch since the last change of the role.
    is_fetch_accepted: bool,
}

impl DatalessReplica {
    /// The leader, if it needs a fetch of this replica.
    fn leader_to_fetch_from(&self) -> Option<&FollowedLeader> {
        match &self.role {
            ReplicaRole::Follower(leader) if !(self.is_fetch_accepted && leader.is_in_isr) => {
                Some(leader)
            }
            _ => None,
        }
    }
}

/// A fetch without a response yet.
#[derive(Debug)]
struct SentFetch {
    id: u64,
    deadline: MonoTime,
    partitions: Vec<(PartitionId, LeaderEpoch)>,
}

/// The fetches from one leader.
#[derive(Debug)]
struct LeaderFetcher {
    in_flight: Option<SentFetch>,
    /// The partitions to fetch next.
    due_partitions: BTreeSet<PartitionId>,
    backoff: Backoff,
    /// The partitions outside the ISR, and when to fetch them again.
    scheduled_refetch: Option<(MonoTime, BTreeSet<PartitionId>)>,
    refetch_backoff: Backoff,
}

impl LeaderFetcher {
    fn new() -> LeaderFetcher {
        LeaderFetcher {
            in_flight: None,
            due_partitions: BTreeSet::new(),
            backoff: Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY),
            scheduled_refetch: None,
            refetch_backoff: Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY),
        }
    }

    fn deadline(&self) -> Option<MonoTime> {
        if let Some(sent) = &self.in_flight {
            return Some(sent.deadline);
        }
        let due = (!self.due_partitions.is_empty()).then_some(self.backoff.retry_at());
        let refetch = self.scheduled_refetch.as_ref().map(|(at, _)| *at);
        [due, refetch].into_iter().flatten().min()
    }

    fn on_fetch_failure(&mut self, now: MonoTime, sent: Vec<(PartitionId, LeaderEpoch)>) {
        self.backoff.on_failure(now);
        self.due_partitions.extend(sent.into_iter().map(|(id, _)| id));
    }

    fn schedule_refetch(&mut self, now: MonoTime, mut partitions: BTreeSet<PartitionId>) {
        if let Some((_, scheduled)) = &mut self.scheduled_refetch {
            return scheduled.append(&mut partitions);
        }
        self.scheduled_refetch = Some((now + self.refetch_backoff.next_delay(), partitions));
    }

    /// Fetches the partitions outside the ISR now, and soon again.
    fn refetch_now(&mut self) {
        self.refetch_backoff.reset();
        if let Some((_, partitions)) = self.scheduled_refetch.take() {
            self.due_partitions.extend(partitions);
        }
    }
}

/// A [`ReplicaStorage`] without data. Its followers are in sync as soon as they follow the current
/// leader epoch.
#[derive(Debug, Default)]
pub(super) struct DatalessReplicas {
    replicas: BTreeMap<PartitionId, DatalessReplica>,
    fetchers: BTreeMap<NodeId, LeaderFetcher>,
    last_fetch_id: u64,
    outputs: VecDeque<FollowerFetch>,
}

impl DatalessReplicas {
    /// The broker was unfenced, so its next fetches let it join the ISRs.
    pub(super) fn on_unfenced(&mut self) {
        self.fetchers.values_mut().for_each(LeaderFetcher::refetch_now);
    }

    /// Handles a leader's response; `None` if the request has failed.
    pub(super) fn on_response(
        &mut self,
        now: MonoTime,
        leader: NodeId,
        id: u64,
        response: Option<FetchResponse>,
    ) {
        let Some(fetcher) = self.fetchers.get_mut(&leader) else {
            return;
        };
        let Some(SentFetch { partitions: sent, .. }) =
            fetcher.in_flight.take_if(|fetch| fetch.id == id)
        else {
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
    pub(super) fn tick(&mut self, now: MonoTime) {
        for (leader, fetcher) in &mut self.fetchers {
            if let Some(sent) = fetcher.in_flight.take_if(|sent| sent.deadline <= now) {
                fetcher.on_fetch_failure(now, sent.partitions);
            }
            if let Some((_, partitions)) = fetcher.scheduled_refetch.take_if(|(at, _)| *at <= now) {
                fetcher.due_partitions.extend(partitions);
            }
            if fetcher.in_flight.is_some() || fetcher.backoff.retry_at() > now {
                continue;
            }

            // A partition may have got another role or leader since it became due.
            let mut partitions = Vec::new();
            let mut sender = None;
            while partitions.len() < MAX_PARTITIONS_PER_REQUEST
                && let Some(id) = fetcher.due_partitions.pop_first()
            {
                if let Some(replica) = self.replicas.get(&id)
                    && let Some(followed) = replica.leader_to_fetch_from()
                    && followed.id == *leader
                {
                    partitions.push((id, replica.leader_epoch));
                    sender = Some((followed.follower, followed.follower_epoch));
                }
            }

            if let Some((follower, epoch)) = sender {
                let request = fetch_request(follower, epoch, &partitions);
                self.last_fetch_id += 1;
                let id = self.last_fetch_id;
                fetcher.in_flight =
                    Some(SentFetch { id, deadline: now + REQUEST_TIMEOUT, partitions });
                self.outputs.push_back(FollowerFetch { id, leader: *leader, request });
            }
        }
    }

    /// The next fetch to send, in order.
    pub(super) fn poll(&mut self) -> Option<FollowerFetch> {
        self.outputs.pop_front()
    }

    /// The latest time for the next [`tick`](DatalessReplicas::tick).
    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.fetchers.values().filter_map(LeaderFetcher::deadline).min()
    }

    /// Handles a fetch as the leader. The accepted followers can join the ISR. A fetch of a
    /// consumer or without leader epochs gets `INVALID_REQUEST` for each partition.
    pub(super) fn handle_fetch(&self, now: MonoTime, request: &FetchRequest) -> FetchResponse {
        let follower = fetching_follower(request);
        let follower_epoch = BrokerEpoch(request.replica_state.replica_epoch);
        fetch_response(request, |id, leader_epoch| {
            let follower = follower.ok_or(ErrorCode::InvalidRequest)?;
            let replica = self.replicas.get(&id).ok_or(ErrorCode::UnknownTopicId)?;
            let ReplicaRole::Leader(isr) = &replica.role else {
                return Err(ErrorCode::NotLeaderOrFollower);
            };
            isr.on_follower_caught_up(now, follower, follower_epoch, leader_epoch, Offset::ZERO)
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

        let mut to_refetch = BTreeSet::new();
        for (id, epoch) in accepted {
            // A partition that is due has changed since the request, which may have had another
            // broker epoch.
            if let Some(replica) = self.replicas.get_mut(&id)
                && replica.leader_epoch == epoch
                && !fetcher.due_partitions.contains(&id)
            {
                replica.is_fetch_accepted = true;
                to_refetch.extend(replica.leader_to_fetch_from().map(|_| id));
            }
        }
        if !to_refetch.is_empty() {
            fetcher.schedule_refetch(now, to_refetch);
        }

        if rejected.is_empty() {
            fetcher.backoff.on_success();
        } else {
            fetcher.on_fetch_failure(now, rejected);
        }
    }
}

impl ReplicaStorage for DatalessReplicas {
    fn recover(
        &mut self,
        directory: &ReplicaDirectory,
        _: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        let here = self.replicas.iter().filter(|(_, replica)| replica.directory == directory.id());
        Ok(here.map(|(id, _)| *id).collect())
    }

    fn assign(&mut self, assigned: &AssignedReplica) -> io::Result<()> {
        if let ReplicaRole::Leader(isr) = &assigned.role {
            isr.start(Offset::ZERO, Offset::ZERO);
        }

        // The leader needs a fetch with each new leader epoch and broker epoch.
        let epochs = |role: &ReplicaRole, leader_epoch| match role {
            ReplicaRole::Follower(leader) => Some((leader_epoch, leader.follower_epoch)),
            ReplicaRole::Leader(_) | ReplicaRole::Idle => None,
        };
        let is_fetch_accepted = self.replicas.get(&assigned.partition).is_some_and(|before| {
            before.is_fetch_accepted
                && epochs(&before.role, before.leader_epoch)
                    == epochs(&assigned.role, assigned.leader_epoch)
        });
        let replica = DatalessReplica {
            directory: assigned.directory.id(),
            leader_epoch: assigned.leader_epoch,
            role: assigned.role.clone(),
            is_fetch_accepted,
        };

        if let Some(leader) = replica.leader_to_fetch_from() {
            let fetcher = self.fetchers.entry(leader.id).or_insert_with(LeaderFetcher::new);
            fetcher.due_partitions.insert(assigned.partition);
            fetcher.refetch_now();
        }
        self.replicas.insert(assigned.partition, replica);
        Ok(())
    }

    fn remove(
        &mut self,
        partition: PartitionId,
        _: &ReplicaDirectory,
        _: RemovalReason,
    ) -> io::Result<()> {
        self.replicas.remove(&partition);
        Ok(())
    }

    fn close(&mut self, _: &ReplicaDirectory) -> io::Result<()> {
        self.fetchers.clear();
        Ok(())
    }
}
