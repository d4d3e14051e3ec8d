//! Sends ISR changes to the controller (AlterPartition).
//!
//! Invariants:
//! - A broker has one request pending at a time. That request contains the pending changes of all
//!   partitions, up to a limit of its size.
//! - A partition has at most one pending change. A second change is rejected until the first is
//!   resolved.
//! - A change stays pending until the controller responds to it, however long that takes, or until
//!   newer metadata withdraws it.
//! - A response resolves only the change that was sent. If that change has been withdrawn and
//!   replaced, the replacement is sent with the next request.
//!
//! [`IsrErrorAction`] lists the errors of a partition. If the whole request fails, all changes are
//! sent again after 50 ms.
//!
//! Kafka: `AlterPartitionManager`; KIP-497, KIP-903.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_metadata::{LeaderRecovery, PartitionId};
use quorate_protocol::messages::alter_partition::{
    BrokerState, RequestPartitionData, RequestTopicData, ResponsePartitionData,
};
use quorate_protocol::messages::{AlterPartitionRequest, AlterPartitionResponse};
use quorate_types::{
    Backoff, BrokerEpoch, ErrorCode, LeaderEpoch, MonoTime, NodeId, PartitionEpoch, TopicId,
};

use crate::outbound_requests::{InFlightRequest, RequestNumber};

/// The ISR that a leader proposes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IsrChange {
    /// The leader epoch of the partition.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch that the change is based on.
    pub partition_epoch: PartitionEpoch,
    /// The new ISR. Each member has the broker epoch that the leader knows; the controller does not
    /// check the epoch of a member with `None`.
    pub isr: Vec<(NodeId, Option<BrokerEpoch>)>,
    /// Whether the leader is still recovering from an unclean election.
    pub leader_recovery: LeaderRecovery,
}

/// The committed state of a partition, from the controller's response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedIsr {
    /// The leader, if there is one.
    pub leader: Option<NodeId>,
    /// The leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The ISR.
    pub isr: Vec<NodeId>,
    /// Whether the leader is recovering from an unclean election.
    pub leader_recovery: LeaderRecovery,
    /// The partition epoch.
    pub partition_epoch: PartitionEpoch,
}

/// How a leader reacts to an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IsrErrorAction {
    /// `INELIGIBLE_REPLICA`, `OPERATION_NOT_ATTEMPTED`: the ISR has not changed. The leader keeps
    /// the committed ISR and may propose a change again later.
    Revert,
    /// `UNKNOWN_TOPIC_OR_PARTITION`, `UNKNOWN_TOPIC_ID`, `FENCED_LEADER_EPOCH`,
    /// `INVALID_UPDATE_VERSION`, `INVALID_REQUEST`, `NEW_LEADER_ELECTED`: the leader's metadata is
    /// out of date. The leader proposes nothing until it has newer metadata.
    AwaitMetadata,
    /// All other errors: [`AlterPartitionManager`] sends the change again.
    Retry,
}

impl IsrErrorAction {
    /// The reaction to an error.
    pub(crate) fn for_error(error: ErrorCode) -> IsrErrorAction {
        match error {
            ErrorCode::IneligibleReplica | ErrorCode::OperationNotAttempted => {
                IsrErrorAction::Revert
            }
            ErrorCode::UnknownTopicOrPartition
            | ErrorCode::UnknownTopicId
            | ErrorCode::FencedLeaderEpoch
            | ErrorCode::InvalidUpdateVersion
            | ErrorCode::InvalidRequest
            | ErrorCode::NewLeaderElected => IsrErrorAction::AwaitMetadata,
            _ => IsrErrorAction::Retry,
        }
    }
}

/// The partition already has a pending change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an ISR change of partition {0} is pending")]
pub struct IsrChangePendingError(pub PartitionId);

/// The outputs of [`AlterPartitionManager`].
#[derive(Debug, Clone, PartialEq)]
pub enum IsrOutput {
    /// Send a request to the active controller, version 3.
    Send {
        /// The id for [`AlterPartitionManager::on_response`].
        id: RequestNumber,
        /// The request.
        request: AlterPartitionRequest,
    },
    /// A change is no longer pending, because the controller has responded.
    Resolved {
        /// The partition.
        partition: PartitionId,
        /// The committed state, or an error whose [`IsrErrorAction`] is never `Retry`.
        result: Result<CommittedIsr, ErrorCode>,
    },
}

/// The delay after a failed request.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The timeout of a request (`controller.socket.timeout.ms`).
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The most topics, partitions and ISR members in one request. A controller closes the connection
/// of a broker without CLUSTER_ACTION whose request has more.
const MAX_REQUEST_ENTRIES: usize = 100_000;

/// Sends a broker's ISR changes. See the [module](self).
#[derive(Debug)]
pub struct AlterPartitionManager {
    broker: NodeId,
    epoch: Option<BrokerEpoch>,
    pending: BTreeMap<PartitionId, PendingChange>,
    next_change_id: u64,
    /// The numbers of the changes in the pending request.
    in_flight: InFlightRequest<BTreeMap<PartitionId, u64>>,
    backoff: Backoff,
    outputs: VecDeque<IsrOutput>,
}

#[derive(Debug)]
struct PendingChange {
    change_id: u64,
    change: IsrChange,
}

impl AlterPartitionManager {
    /// Creates the manager of a broker. It sends nothing until the broker is registered.
    pub fn new(broker: NodeId) -> AlterPartitionManager {
        AlterPartitionManager {
            broker,
            epoch: None,
            pending: BTreeMap::new(),
            next_change_id: 0,
            in_flight: InFlightRequest::new(),
            backoff: Backoff::new(RETRY_DELAY, RETRY_DELAY),
            outputs: VecDeque::new(),
        }
    }

    /// Sets the broker epoch for all further requests. Call this method after each registration.
    pub fn on_registered(&mut self, now: MonoTime, epoch: BrokerEpoch) {
        self.epoch = Some(epoch);
        self.tick(now);
    }

    /// Queues a new ISR for a partition that this broker leads. [`poll`](Self::poll) returns the
    /// request to send, and later the outcome as [`IsrOutput::Resolved`].
    ///
    /// # Errors
    /// If an earlier change of this partition is not resolved yet.
    pub fn submit_change(
        &mut self,
        now: MonoTime,
        partition: PartitionId,
        change: IsrChange,
    ) -> Result<(), IsrChangePendingError> {
        if self.pending.contains_key(&partition) {
            return Err(IsrChangePendingError(partition));
        }

        let number = self.next_change_id;
        self.next_change_id += 1;
        self.pending.insert(partition, PendingChange { change_id: number, change });
        self.tick(now);
        Ok(())
    }

    /// Withdraws the partition's pending change because newer metadata has replaced it. If the
    /// change was sent, its response is ignored.
    pub fn withdraw_change(&mut self, partition: PartitionId) {
        self.pending.remove(&partition);
    }

    /// Processes the controller's response to the request `id`. Pass `None` if the request has
    /// failed, and the manager will retry it.
    pub fn on_response(
        &mut self,
        now: MonoTime,
        id: RequestNumber,
        response: Option<AlterPartitionResponse>,
    ) {
        if let Some(sent) = self.in_flight.complete_request(id) {
            match response {
                Some(response) if response.error_code.is_none() => {
                    self.process_response(now, &sent, &response);
                }
                _ => self.backoff.on_failure(now),
            }
        }
        self.tick(now);
    }

    /// Processes the timers. Afterwards, [`poll`](Self::poll) returns a request if one is due.
    pub fn tick(&mut self, now: MonoTime) {
        if self.in_flight.take_if_expired(now).is_some() {
            self.backoff.on_failure(now);
        }
        if self.next_request_at().is_some_and(|due| due <= now) {
            self.send(now);
        }
    }

    /// The next output, in order.
    pub fn poll(&mut self) -> Option<IsrOutput> {
        self.outputs.pop_front()
    }

    /// The latest time for the next [`tick`](AlterPartitionManager::tick).
    pub fn deadline(&self) -> Option<MonoTime> {
        self.in_flight.deadline().or_else(|| self.next_request_at())
    }

    fn next_request_at(&self) -> Option<MonoTime> {
        if self.in_flight.is_pending() || self.epoch.is_none() || self.pending.is_empty() {
            return None;
        }
        Some(self.backoff.retry_at())
    }

    fn send(&mut self, now: MonoTime) {
        let Some(epoch) = self.epoch else { return };

        let mut entry_count = 0;
        let fitting = self.pending.iter().take_while(|(_, pending)| {
            entry_count += 2 + pending.change.isr.len();
            entry_count <= MAX_REQUEST_ENTRIES
        });
        let pending: Vec<_> = fitting.collect();
        let request = AlterPartitionRequest {
            broker_id: self.broker.0,
            broker_epoch: epoch.0,
            topics: pending
                .chunk_by(|(id, _), (next, _)| id.topic == next.topic)
                .map(|of_topic| RequestTopicData {
                    topic_id: of_topic[0].0.topic.0,
                    partitions: of_topic
                        .iter()
                        .map(|(id, pending)| isr_change_to_wire(**id, &pending.change))
                        .collect(),
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        };

        // A change may be replaced while the request is pending, so its number identifies it.
        let sent = pending.iter().map(|(id, pending)| (**id, pending.change_id)).collect();
        let id = self.in_flight.start_request(now, REQUEST_TIMEOUT, sent);
        self.outputs.push_back(IsrOutput::Send { id, request });
    }

    /// Resolves the changes that were sent. A partition stays pending if the response omits it or
    /// has an error that is retried.
    fn process_response(
        &mut self,
        now: MonoTime,
        sent: &BTreeMap<PartitionId, u64>,
        response: &AlterPartitionResponse,
    ) {
        for topic in &response.topics {
            for partition in &topic.partitions {
                let id = PartitionId::new(TopicId(topic.topic_id), partition.partition_index);
                let is_sent = self
                    .pending
                    .get(&id)
                    .is_some_and(|pending| sent.get(&id) == Some(&pending.change_id));
                let result = committed_isr_from_wire(partition);
                if is_sent && result.as_ref().err().is_none_or(|error| is_final_error(*error)) {
                    self.pending.remove(&id);
                    self.outputs.push_back(IsrOutput::Resolved { partition: id, result });
                }
            }
        }

        // Without a pause, a partition with a lasting error would keep the controller busy.
        let unresolved = |(id, number): (&PartitionId, &u64)| {
            self.pending.get(id).is_some_and(|pending| pending.change_id == *number)
        };
        if sent.iter().any(unresolved) {
            self.backoff.on_failure(now);
        }
    }
}

fn is_final_error(error: ErrorCode) -> bool {
    IsrErrorAction::for_error(error) != IsrErrorAction::Retry
}

fn isr_change_to_wire(partition: PartitionId, change: &IsrChange) -> RequestPartitionData {
    RequestPartitionData {
        partition_index: partition.index,
        leader_epoch: change.leader_epoch.0,
        new_isr_with_epochs: change
            .isr
            .iter()
            .map(|(broker, epoch)| BrokerState {
                broker_id: broker.0,
                broker_epoch: epoch.map_or(-1, |epoch| epoch.0),
                ..Default::default()
            })
            .collect(),
        leader_recovery_state: change.leader_recovery.to_wire(),
        partition_epoch: change.partition_epoch.0,
        ..Default::default()
    }
}

fn committed_isr_from_wire(partition: &ResponsePartitionData) -> Result<CommittedIsr, ErrorCode> {
    if !partition.error_code.is_none() {
        return Err(partition.error_code);
    }
    Ok(CommittedIsr {
        leader: NodeId::from_wire(partition.leader_id),
        leader_epoch: LeaderEpoch(partition.leader_epoch),
        isr: partition.isr.iter().copied().map(NodeId).collect(),
        // An unknown recovery state counts as an error of the controller.
        leader_recovery: LeaderRecovery::from_wire(partition.leader_recovery_state)
            .ok_or(ErrorCode::UnknownServerError)?,
        partition_epoch: PartitionEpoch(partition.partition_epoch),
    })
}
