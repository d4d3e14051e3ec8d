//! What the active controller knows of the logs of leaderless partitions, and of the brokers that
//! hold them. The [unclean recovery](super::unclean_recovery) decides with this knowledge.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_metadata::__private::SelectionPosition;
use quorate_metadata::__private::watermarks::LogTrust;
use quorate_metadata::{BrokerRegistration, MetadataImage, PartitionId};
use quorate_protocol::extensions::{Extension, LogReport, LogReports, WorkerRegistration};
use quorate_protocol::messages::BrokerHeartbeatRequest;
use quorate_protocol::records::MetadataRecord;
use quorate_types::{BrokerEpoch, LeaderEpoch, MonoTime, NodeId, Offset, TopicId};

use super::change_builder::LEADER_UNCHANGED;
use super::log_epochs::LogEpochs;

/// How long a silent broker stays in [`ReportedLogs`] at least.
const BROKER_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// A stock broker opens its port only after it has been unfenced, so its first reads may fail.
const TRANSIENT_FAILURE_TIME: Duration = Duration::from_secs(3);

/// The reports that the active controller has received, and the brokers that can send more.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReportedLogs {
    pub(super) active_since: MonoTime,
    /// A broker that is silent for longer counts as down.
    pub(super) session_timeout: Duration,
    pub(super) brokers: BTreeMap<NodeId, ReportingBroker>,
    /// The reports of each leaderless partition, in its current leader epoch.
    pub(super) partitions: BTreeMap<PartitionId, Vec<ReceivedReport>>,
    /// Where the next periodic check of the leaderless partitions continues, if a check is due.
    pub(super) next_check: Option<SelectionPosition>,
    last_silence_check: MonoTime,
    trusted: BTreeMap<NodeId, TrustedBroker>,
    /// The brokers whose last read has failed.
    pub(super) read_failures: BTreeMap<NodeId, ReadFailure>,
    /// Whether an election may need a log that has not been requested yet.
    pub(super) may_want_reads: bool,
}

/// A broker at whose listeners tools and the controller may log in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TrustedBroker {
    /// Whether this controller could [read](super::log_reads) its logs, if it reports none.
    pub(crate) is_readable: bool,
}

/// The latest process of a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReportingBroker {
    epoch: BrokerEpoch,
    /// Assumed until the first heartbeat.
    pub(super) can_report: bool,
    pub(super) is_stopped: bool,
    /// Whether its last heartbeat has asked to stay fenced, as a starting broker's does. Assumed
    /// until the first heartbeat.
    is_staying_fenced: bool,
    /// Whether its last heartbeat has asked to be unfenced.
    pub(super) is_unfencing: bool,
    pub(super) first_contact: MonoTime,
    pub(super) last_contact: MonoTime,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ReceivedReport {
    pub(super) broker: NodeId,
    pub(super) broker_epoch: BrokerEpoch,
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) received_at: MonoTime,
    /// `None` if the broker's storage cannot describe the log.
    pub(super) log: Option<LogEpochs>,
    /// Whether the log loses no acknowledged entry in a crash.
    pub(super) is_durable: bool,
    /// How many uncommitted entries a crash can have taken from the log of a durable leader.
    pub(super) max_unsynced_entries: i32,
    /// Counts only for a broker that stores watermarks.
    pub(super) trust: LogTrust,
    pub(super) was_in_elr: bool,
    pub(super) committed_end: Offset,
}

/// An unbroken series of failed reads from one process of a broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ReadFailure {
    pub(super) error: String,
    pub(super) first_at: MonoTime,
    last_at: MonoTime,
}

impl ReportedLogs {
    pub(crate) fn new(now: MonoTime, session_timeout: Duration) -> ReportedLogs {
        ReportedLogs {
            active_since: now,
            session_timeout,
            brokers: BTreeMap::new(),
            partitions: BTreeMap::new(),
            next_check: None,
            last_silence_check: now,
            trusted: BTreeMap::new(),
            read_failures: BTreeMap::new(),
            may_want_reads: false,
        }
    }

    pub(super) fn has_reports(&self) -> bool {
        !self.partitions.is_empty()
    }

    /// Call this before the broker's heartbeat is handled, which may hold elections.
    pub(crate) fn set_trust(&mut self, broker: NodeId, trust: Option<TrustedBroker>) {
        match trust {
            Some(trust) => self.trusted.insert(broker, trust),
            None => self.trusted.remove(&broker),
        };
    }

    pub(crate) fn is_trusted(&self, broker: NodeId) -> bool {
        self.trusted.contains_key(&broker)
    }

    /// Whether the broker reports no logs, and this controller reads them instead.
    pub(super) fn is_stock(&self, broker: NodeId) -> bool {
        self.trusted.get(&broker).is_some_and(|trusted| trusted.is_readable)
            && self.brokers.get(&broker).is_some_and(|known| !known.can_report)
    }

    pub(super) fn stock_brokers(&self) -> impl Iterator<Item = NodeId> {
        self.trusted.keys().copied().filter(|broker| self.is_stock(*broker))
    }

    pub(super) fn record_read_failure(&mut self, now: MonoTime, broker: NodeId, error: String) {
        let first_at = self.read_failures.get(&broker).map_or(now, |earlier| earlier.first_at);
        self.read_failures.insert(broker, ReadFailure { error, first_at, last_at: now });
    }

    /// Why a stock broker cannot be read, unless that may be transient.
    pub(super) fn read_failure(&self, broker: NodeId) -> Option<&ReadFailure> {
        let failure = self.read_failures.get(&broker).filter(|_| self.is_stock(broker))?;
        (failure.last_at.since(failure.first_at) >= TRANSIENT_FAILURE_TIME).then_some(failure)
    }

    pub(super) fn insert(&mut self, id: PartitionId, report: ReceivedReport) {
        let received = self.partitions.entry(id).or_default();

        // Mending only ends, so such a report was delayed, and its broker would not correct it.
        let is_later = |other: &ReceivedReport| {
            (other.broker, other.broker_epoch, other.leader_epoch)
                == (report.broker, report.broker_epoch, report.leader_epoch)
                && other.trust != LogTrust::Mending
        };
        if report.trust == LogTrust::Mending && received.iter().any(is_later) {
            return;
        }
        received.retain(|earlier| earlier.broker != report.broker);
        received.push(report);
    }

    /// Makes a check due if a broker has come to count as down since the last call. A broker that
    /// dies while it starts is fenced already, so no record ends the wait for it.
    pub(super) fn schedule_check_after_silence(&mut self, now: MonoTime) {
        // A check that has begun must reach its end.
        if self.next_check.is_some() {
            return;
        }

        let elapsed = std::mem::replace(&mut self.last_silence_check, now)..now;
        let contacts = self.brokers.values().map(|broker| broker.last_contact);
        let mut deadlines = contacts.chain([self.active_since]).map(|at| at + self.session_timeout);
        if deadlines.any(|deadline| elapsed.contains(&deadline)) {
            self.next_check = Some(SelectionPosition::default());
        }
    }

    /// Stores the `reports` of a valid heartbeat, or notes that its sender cannot report.
    pub(super) fn on_heartbeat(
        &mut self,
        now: MonoTime,
        request: &BrokerHeartbeatRequest,
        reports: Option<&LogReports>,
        is_fenced: bool,
    ) {
        let broker = NodeId(request.broker_id);
        let broker_epoch = BrokerEpoch(request.broker_epoch);
        let sender = self.record_contact(now, broker, broker_epoch);
        sender.is_stopped = request.want_shut_down;
        sender.is_staying_fenced = is_fenced && request.want_fence;
        sender.is_unfencing = is_fenced && !request.want_fence;

        // After a failover, elections may have waited for this broker's reports in vain.
        let was_awaited = std::mem::replace(&mut sender.can_report, reports.is_some());
        self.may_want_reads |= was_awaited && reports.is_none();
        let has_aborted_start = is_fenced && request.want_shut_down;
        if (was_awaited && reports.is_none() && !is_fenced) || has_aborted_start {
            self.next_check = Some(SelectionPosition::default());
        }

        for report in reports.iter().flat_map(|reports| &reports.reports) {
            self.insert(
                reported_partition(report),
                ReceivedReport {
                    broker,
                    broker_epoch,
                    leader_epoch: LeaderEpoch(report.leader_epoch),
                    received_at: now,
                    log: report
                        .epochs
                        .as_ref()
                        .map(|epochs| LogEpochs::from_wire(report.start, epochs)),
                    is_durable: report.is_durable,
                    max_unsynced_entries: report.max_unsynced_entries,
                    trust: LogTrust::from_wire(report.trust),
                    was_in_elr: report.was_in_elr,
                    committed_end: Offset(report.committed_end),
                },
            );
        }
    }

    /// Counts a fetch of the metadata as a sign of life of a fenced broker that has not stopped.
    /// `has_lost_session` says whether this controller has fenced the broker.
    pub(crate) fn on_metadata_fetch(
        &mut self,
        now: MonoTime,
        broker: &BrokerRegistration,
        has_lost_session: bool,
    ) {
        // A process that hangs or shuts down can still fetch, but will never lead. The registration
        // may also be older than the entry, because the caller's image can lag.
        let may_be_starting = match self.brokers.get(&broker.id) {
            Some(known) => known.epoch == broker.epoch && !known.is_stopped,
            None => !has_lost_session && !broker.in_controlled_shutdown,
        };
        if may_be_starting {
            self.record_contact(now, broker.id, broker.epoch);
        }
    }

    pub(crate) fn on_record_appended(&mut self, record: &MetadataRecord, now: MonoTime) {
        self.may_want_reads |= matches!(
            record,
            MetadataRecord::PartitionChange(_) | MetadataRecord::BrokerRegistrationChange(_)
        );

        match record {
            MetadataRecord::PartitionChange(record) if record.leader != LEADER_UNCHANGED => {
                let id = PartitionId::new(TopicId(record.topic_id), record.partition_id);
                self.partitions.remove(&id);
            }

            MetadataRecord::RemoveTopic(record) => {
                let [first, last] =
                    [0, i32::MAX].map(|index| PartitionId::new(TopicId(record.topic_id), index));
                while let Some((&id, _)) = self.partitions.range(first..=last).next() {
                    self.partitions.remove(&id);
                }
            }

            MetadataRecord::RegisterBroker(record)
                if WorkerRegistration::find_in(&record.unknown_tags).is_none() =>
            {
                self.read_failures.remove(&NodeId(record.broker_id));
                self.record_contact(
                    now,
                    NodeId(record.broker_id),
                    BrokerEpoch(record.broker_epoch),
                );
            }

            // A stock broker sends no heartbeats while it loads its logs, so its session can expire
            // before it was ever unfenced. That broker has not stopped, and may hold the only copy.
            MetadataRecord::BrokerRegistrationChange(record) if record.fenced > 0 => {
                self.brokers
                    .entry(NodeId(record.broker_id))
                    .and_modify(|broker| broker.is_stopped |= !broker.is_staying_fenced);
            }

            // This broker may still run and register again, so only long silence removes an entry.
            MetadataRecord::UnregisterBroker(record) => {
                self.read_failures.remove(&NodeId(record.broker_id));
                self.brokers.retain(|_, broker| now.since(broker.last_contact) < BROKER_RETENTION);

                // A stock broker that counted as unreadable would end the comparison of the logs.
                self.trusted.retain(|id, _| self.brokers.contains_key(id));
            }

            _ => {}
        }
    }

    fn record_contact(
        &mut self,
        now: MonoTime,
        id: NodeId,
        epoch: BrokerEpoch,
    ) -> &mut ReportingBroker {
        let new = ReportingBroker {
            epoch,
            can_report: true,
            is_stopped: false,
            is_staying_fenced: true,
            is_unfencing: false,
            first_contact: now,
            last_contact: now,
        };
        let broker = self.brokers.entry(id).or_insert(new);
        if broker.epoch != epoch {
            *broker = new;
        }

        broker.last_contact = now;
        broker
    }
}

pub(super) fn reported_partition(report: &LogReport) -> PartitionId {
    PartitionId::new(TopicId(report.topic_id), report.index)
}

/// Whether a report describes a replica of `broker` in a partition that has no leader now.
pub(super) fn is_current_report(image: &MetadataImage, broker: NodeId, report: &LogReport) -> bool {
    image.topics().partition(reported_partition(report)).is_some_and(|partition| {
        partition.leader.is_none()
            && partition.leader_epoch.0 == report.leader_epoch
            && partition.has_replica(broker)
    })
}
