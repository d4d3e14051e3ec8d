//! The state of the managers that is not replicated, and the events that update it.

use std::collections::BTreeSet;

use quorate_metadata::MetadataImage;
use quorate_metadata::shards::WorkerInfo;
use quorate_protocol::extensions::{Extension, WorkerRegistration};
use quorate_protocol::messages::{BrokerHeartbeatRequest, Request, Response};
use quorate_protocol::records::{MetadataRecord, VersionedRecord};
use quorate_types::{BrokerEpoch, MonoTime, NodeId, Offset};

use crate::heartbeat::{BrokerHeartbeatManager, BrokerSessionConfig, ReportedDisks};
use crate::partitions::isr_removals::IsrRemovals;
use crate::rejection_log::RejectionLog;
use crate::replication::election_reasons::UncleanElectionLog;
use crate::replication::{AssignmentSenders, ReportedLogs};
use crate::shards::{ReportedLoads, ShardLeaderState, WorkerRank, is_revocation};

/// The state of the managers that only the active controller has. The state is lost when the
/// controller steps down.
///
/// A driver can report a crashed broker to the [`sessions`](Self::sessions), and read the
/// [`rejections`](Self::rejections).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ManagerState {
    /// The sessions of brokers, and the offsets that they have applied.
    pub sessions: BrokerHeartbeatManager,
    /// The brokers and directories that are being taken out of service.
    pub(crate) isr_removals: IsrRemovals,
    /// The reasons why requests of nodes were rejected.
    pub rejections: RejectionLog,
    /// The logs of the partitions that have no leader.
    pub(crate) reported_logs: ReportedLogs,
    /// The disks of brokers, and the sizes of partitions.
    pub(crate) disks: ReportedDisks,
    pub(crate) unclean_elections: UncleanElectionLog,
    pub(crate) assignment_senders: AssignmentSenders,
    /// The loads of shards.
    pub(crate) loads: ReportedLoads,
    pub(crate) shards: ShardLeaderState,
    /// The nodes that had a Kafka listener, but not CLUSTER_ACTION, at their last heartbeat.
    pub(crate) untrusted_listeners: BTreeSet<NodeId>,
}

impl ManagerState {
    /// The state of a controller that becomes active at `now`.
    pub(crate) fn new(
        image: &MetadataImage,
        config: BrokerSessionConfig,
        now: MonoTime,
    ) -> ManagerState {
        ManagerState {
            sessions: BrokerHeartbeatManager::from_image(image, config, now),
            isr_removals: IsrRemovals::default(),
            rejections: RejectionLog::default(),
            reported_logs: ReportedLogs::new(now, config.timeout),
            disks: ReportedDisks::new(now),
            unclean_elections: UncleanElectionLog::default(),
            assignment_senders: AssignmentSenders::default(),
            loads: ReportedLoads::default(),
            shards: ShardLeaderState::new(image, now),
            untrusted_listeners: BTreeSet::new(),
        }
    }

    /// Whether a balancer may move a shard to the worker now: it is trusted, or is probing and has
    /// no trial yet.
    pub(crate) fn accepts_shard_moves(
        &self,
        image: &MetadataImage,
        id: NodeId,
        now: MonoTime,
    ) -> bool {
        // A worker that may be dead would hold up each move until its session ends.
        self.shards.accepts_move(image, id)
            && image.worker_ejection(id).is_none()
            && !self.sessions.is_overdue(id, now)
    }

    /// Whether unowned shards wait for more workers, because the first worker has just started. The
    /// wait takes up to three seconds.
    #[cfg(feature = "test-util")]
    pub(crate) fn is_waiting_for_workers(&self) -> bool {
        self.shards.is_cold_start()
    }

    /// Updates the sessions for a record that this controller has appended. Call this for each of
    /// Kafka's records. The managers cannot do so when they push the record, because a proposal can
    /// still be dropped then.
    pub(crate) fn on_record_appended(&mut self, record: &VersionedRecord, now: MonoTime) {
        self.reported_logs.on_record_appended(&record.data, now);
        self.disks.on_record_appended(&record.data);
        self.assignment_senders.on_record_appended(&record.data);

        match &record.data {
            MetadataRecord::RegisterBroker(record) => {
                let id = NodeId(record.broker_id);
                self.sessions.on_broker_registered(id, BrokerEpoch(record.broker_epoch));
                if let Some(worker) = WorkerRegistration::find_in(&record.unknown_tags) {
                    self.sessions.set_timeout(id, WorkerInfo::from(worker).session_timeout);
                }
                self.isr_removals.on_registration_replaced(id);

                // A new process always starts fenced.
                if record.fenced {
                    self.shards.forget_worker(id);
                }
            }
            MetadataRecord::UnregisterBroker(record) => {
                self.sessions.on_broker_unregistered(NodeId(record.broker_id));
                self.isr_removals.on_registration_replaced(NodeId(record.broker_id));
            }
            MetadataRecord::BrokerRegistrationChange(record) if record.fenced > 0 => {
                self.sessions.on_broker_fenced(NodeId(record.broker_id), now);
                self.isr_removals.on_broker_fenced(NodeId(record.broker_id));
            }
            record if is_revocation(record) => self.sessions.record_general_revocation(),
            _ => {}
        }
    }

    /// Reports that all records of a request are appended, and end before `end`. If a heartbeat
    /// starts a controlled shutdown, the broker may stop once the other brokers have applied those
    /// records.
    pub(crate) fn on_request_appended(
        &mut self,
        request: &Request,
        response: &Response,
        end: Offset,
    ) {
        let (Request::BrokerHeartbeat(request), Response::BrokerHeartbeat(response)) =
            (request, response)
        else {
            return;
        };

        let is_shutting_down =
            request.want_shut_down && !response.is_fenced && !response.should_shut_down;
        if is_shutting_down && response.error_code.is_none() {
            self.sessions.on_controlled_shutdown(NodeId(request.broker_id), end - 1);
        }
    }

    /// Reports that the broker `id` has fetched the metadata. Call this only for a sender that may
    /// also send that broker's heartbeats, and not for a voter.
    ///
    /// A stock broker sends no heartbeats while it loads its logs, but continues to fetch. An
    /// unclean election then waits for that broker instead of electing a replica on a new disk. A
    /// fetch never extends a session or a lease. The call is optional if all brokers are built on
    /// `quorate-broker`, which continues its heartbeats.
    pub fn on_metadata_fetch(&mut self, image: &MetadataImage, id: NodeId, now: MonoTime) {
        let Some(broker) =
            image.broker(id).filter(|broker| broker.fenced && broker.holds_replicas())
        else {
            return;
        };
        let has_lost_session =
            self.sessions.get(id).is_some_and(|session| session.fence_reason.is_some());
        self.reported_logs.on_metadata_fetch(now, broker, has_lost_session);
    }

    /// Reports a heartbeat that expired in the queue. That heartbeat still extends the session and
    /// reports the applied offset, so an overloaded controller does not fence live brokers.
    pub(crate) fn on_heartbeat_expired(
        &mut self,
        image: &MetadataImage,
        request: &BrokerHeartbeatRequest,
        received_at: MonoTime,
    ) {
        let id = NodeId(request.broker_id);
        let epoch = BrokerEpoch(request.broker_epoch);
        let applied = Offset::from_wire(request.current_metadata_offset);
        if crate::check_broker_epoch(image, id, epoch).is_ok()
            && self.sessions.has_applied_last_renewal(id, applied)
        {
            self.sessions.record_heartbeat(id, epoch, received_at, applied);
        }
    }
}

/// The nodes that have kept a Kafka listener although they lack CLUSTER_ACTION.
pub fn nodes_with_untrusted_listeners(
    image: &MetadataImage,
    managers: &ManagerState,
) -> Vec<NodeId> {
    let has_listener =
        |id: &NodeId| image.broker(*id).is_some_and(|node| !node.endpoints.is_empty());
    managers.untrusted_listeners.iter().copied().filter(has_listener).collect()
}

/// How far an operator can rely on a worker to take shards over. A worker whose last attempt has
/// failed counts as suspended until it opens a shard. Ejections are recorded in the image instead.
pub fn worker_rank(managers: &ManagerState, id: NodeId) -> WorkerRank {
    managers.shards.strict_rank(id)
}
