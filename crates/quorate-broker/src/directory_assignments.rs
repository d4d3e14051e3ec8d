//! Reports to the controller in which log directory each replica is (AssignReplicasToDirs,
//! KIP-858).
//!
//! Invariants:
//! - One request is pending at a time, with at most [`MAX_REPLICAS_PER_REQUEST`] replicas.
//! - The latest directory of a replica replaces any assignment that is queued or in flight.
//! - Replicas that have left this broker are not sent.
//!
//! A request is sent 100 ms after the first assignment, to include later assignments, or at once if
//! the queue exceeds one request. A failed request is retried with a backoff of 100 ms to 10 s. A
//! replica that the controller rejects is included in the next request.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_metadata::PartitionId;
use quorate_protocol::messages::assign_replicas_to_dirs::{
    RequestDirectoryData, RequestPartitionData, RequestTopicData,
};
use quorate_protocol::messages::{AssignReplicasToDirsRequest, AssignReplicasToDirsResponse};
use quorate_types::{Backoff, BrokerEpoch, DirectoryId, MonoTime, NodeId, TopicId};

use crate::outbound_requests::{InFlightRequest, RequestNumber};

/// The maximum number of replicas in a request.
pub const MAX_REPLICAS_PER_REQUEST: usize = 2250;

const BATCH_DELAY: Duration = Duration::from_millis(100);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);
/// The timeout of a request.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends a broker's directory assignments. See the [module](self).
#[derive(Debug)]
pub struct AssignmentsManager {
    broker: NodeId,
    epoch: Option<BrokerEpoch>,
    queued: BTreeMap<PartitionId, DirectoryId>,
    /// The assignments in the pending request.
    in_flight: InFlightRequest<BTreeMap<PartitionId, DirectoryId>>,
    /// When the batching delay ends; `None` if nothing is queued.
    batch_until: Option<MonoTime>,
    backoff: Backoff,
    outputs: VecDeque<(RequestNumber, AssignReplicasToDirsRequest)>,
}

impl AssignmentsManager {
    /// Creates the manager of a broker. It sends nothing until the broker is registered.
    pub fn new(broker: NodeId) -> AssignmentsManager {
        AssignmentsManager {
            broker,
            epoch: None,
            queued: BTreeMap::new(),
            in_flight: InFlightRequest::new(),
            batch_until: None,
            backoff: Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY),
            outputs: VecDeque::new(),
        }
    }

    /// Sets the broker epoch for all further requests. Call this method after each registration.
    pub fn on_registered(&mut self, now: MonoTime, epoch: BrokerEpoch) {
        self.epoch = Some(epoch);
        self.tick(now);
    }

    /// Queues a report that this broker's replica of `partition` is in `directory`. Call this
    /// method if the metadata names a different directory.
    pub fn queue_assignment(
        &mut self,
        now: MonoTime,
        partition: PartitionId,
        directory: DirectoryId,
    ) {
        self.queued.insert(partition, directory);
        self.start_batch(now);
        self.tick(now);
    }

    /// Drops the queued reports of the partitions for which `has_replica` returns `false`.
    pub fn retain_assignments(&mut self, has_replica: impl Fn(PartitionId) -> bool) {
        self.queued.retain(|partition, _| has_replica(*partition));
    }

    /// Processes the controller's response to the request `id`. Pass `None` if the request has
    /// failed. Failed assignments are retried, unless `has_replica` says that the replica has left
    /// this broker.
    pub fn on_response(
        &mut self,
        now: MonoTime,
        id: RequestNumber,
        response: Option<AssignReplicasToDirsResponse>,
        has_replica: impl Fn(PartitionId) -> bool,
    ) {
        if let Some(mut sent) = self.in_flight.complete_request(id) {
            match response {
                Some(response) if response.error_code.is_none() => {
                    self.backoff.on_success();
                    remove_accepted(&mut sent, &response);
                }
                _ => self.backoff.on_failure(now),
            }

            // The remaining assignments are sent again, unless a newer directory is queued.
            for (partition, directory) in sent {
                if has_replica(partition) {
                    self.queued.entry(partition).or_insert(directory);
                }
            }
            self.start_batch(now);
        }
        self.tick(now);
    }

    /// Processes the timers. Afterwards, [`poll`](Self::poll) returns a request if one is due.
    pub fn tick(&mut self, now: MonoTime) {
        if let Some(sent) = self.in_flight.take_if_expired(now) {
            self.backoff.on_failure(now);
            for (partition, directory) in sent {
                self.queued.entry(partition).or_insert(directory);
            }
            self.start_batch(now);
        }
        if self.next_request_at().is_some_and(|due| due <= now) {
            self.send(now);
        }
    }

    /// Returns the next request to send to the active controller, in version 0. Pass the request's
    /// number to [`on_response`](Self::on_response).
    pub fn poll(&mut self) -> Option<(RequestNumber, AssignReplicasToDirsRequest)> {
        self.outputs.pop_front()
    }

    /// The latest time for the next [`tick`](AssignmentsManager::tick).
    pub fn deadline(&self) -> Option<MonoTime> {
        self.in_flight.deadline().or_else(|| self.next_request_at())
    }

    fn next_request_at(&self) -> Option<MonoTime> {
        if self.in_flight.is_pending() || self.epoch.is_none() {
            return None;
        }
        self.batch_until.map(|until| until.max(self.backoff.retry_at()))
    }

    /// Starts the batching delay, unless the delay is already running or the queue fills a request.
    fn start_batch(&mut self, now: MonoTime) {
        if self.queued.is_empty() {
            self.batch_until = None;
            return;
        }

        let is_full = self.queued.len() > MAX_REPLICAS_PER_REQUEST;
        let until = now + if is_full { Duration::ZERO } else { BATCH_DELAY };
        self.batch_until = Some(self.batch_until.map_or(until, |earlier| earlier.min(until)));
    }

    fn send(&mut self, now: MonoTime) {
        let Some(epoch) = self.epoch else { return };
        self.batch_until = None;

        let mut sent = BTreeMap::new();
        while sent.len() < MAX_REPLICAS_PER_REQUEST {
            let Some((partition, directory)) = self.queued.pop_first() else {
                break;
            };
            sent.insert(partition, directory);
        }
        if sent.is_empty() {
            return;
        }

        let request = AssignReplicasToDirsRequest {
            broker_id: self.broker.0,
            broker_epoch: epoch.0,
            directories: group_by_directory(&sent),
            ..Default::default()
        };
        let id = self.in_flight.start_request(now, REQUEST_TIMEOUT, sent);
        self.outputs.push_back((id, request));
    }
}

/// Removes the assignments that the controller has accepted.
fn remove_accepted(
    sent: &mut BTreeMap<PartitionId, DirectoryId>,
    response: &AssignReplicasToDirsResponse,
) {
    for topic in response.directories.iter().flat_map(|dir| &dir.topics) {
        let accepted = topic.partitions.iter().filter(|partition| partition.error_code.is_none());
        for partition in accepted {
            let topic = TopicId(topic.topic_id);
            sent.remove(&PartitionId::new(topic, partition.partition_index));
        }
    }
}

/// Groups the assignments by directory and topic, both ascending.
fn group_by_directory(sent: &BTreeMap<PartitionId, DirectoryId>) -> Vec<RequestDirectoryData> {
    let mut grouped: BTreeMap<DirectoryId, BTreeMap<TopicId, Vec<RequestPartitionData>>> =
        BTreeMap::new();
    for (partition, directory) in sent {
        grouped
            .entry(*directory)
            .or_default()
            .entry(partition.topic)
            .or_default()
            .push(RequestPartitionData { partition_index: partition.index, ..Default::default() });
    }

    let topic = |(topic, partitions): (TopicId, _)| RequestTopicData {
        topic_id: topic.0,
        partitions,
        ..Default::default()
    };
    grouped
        .into_iter()
        .map(|(directory, topics)| RequestDirectoryData {
            id: directory.0,
            topics: topics.into_iter().map(topic).collect(),
            ..Default::default()
        })
        .collect()
}
