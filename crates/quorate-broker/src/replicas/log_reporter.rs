//! Reports the logs of leaderless partitions in heartbeats, so that the controller can elect the
//! most complete log (unclean recovery, KIP-966).
//!
//! Each report is sent until the active controller acknowledges it, and again after a failover.
//! Kafka's controllers acknowledge nothing, and so receive no reports.

use std::collections::{BTreeMap, BTreeSet};

use quorate_metadata::__private::watermarks::LogTrust;
use quorate_metadata::PartitionId;
use quorate_protocol::extensions::{
    EpochEndData, Extension, LogReport, LogReports, LogReportsResponse,
};
use quorate_protocol::messages::{BrokerHeartbeatRequest, BrokerHeartbeatResponse};
use quorate_types::{LeaderEpoch, Offset};

use super::EpochEnd;
use crate::outbound_requests::RequestNumber;

/// The number of reports, epochs and watermarks after which a heartbeat is full. Each is smaller
/// than 40 bytes.
const MAX_ITEMS: usize = LogReports::MAX_BYTES / 40;

/// What an election needs to know of a log.
#[derive(Debug)]
pub struct LogDescription {
    /// The first offset that is not trimmed.
    pub start: Offset,
    /// Newest first.
    pub last_epochs: Vec<EpochEnd>,
    /// Whether a crash loses no entry that the replica has acknowledged.
    pub is_durable: bool,
    /// How many entries the replica, as the leader, may have sent before its own sync.
    pub max_unsynced_entries: i32,
    /// What the watermark of a store's replica shows.
    pub trust: Option<LogTrust>,
    /// The leaderless epoch in which such a replica has left the ELR to be mended.
    pub eligible_in: Option<LeaderEpoch>,
    /// The watermark of such a replica, if its readable log ends before that.
    pub committed_end: Option<Offset>,
}

#[derive(Debug, Default)]
pub(crate) struct LogReporter {
    reports: BTreeMap<PartitionId, LogReport>,
    unsent: BTreeSet<PartitionId>,
    /// The last heartbeat and its reports, until they are acknowledged.
    in_flight: Option<(RequestNumber, Vec<PartitionId>)>,
    /// The epoch of the controller that has the reports; `None` if it does not accept any.
    controller_epoch: Option<i32>,
}

impl LogReporter {
    /// Queues the report of a replica that is idle in `leader_epoch`. `log` is `None` if the
    /// storage cannot describe the log.
    pub(super) fn insert(
        &mut self,
        id: PartitionId,
        leader_epoch: LeaderEpoch,
        log: Option<&LogDescription>,
    ) {
        let to_wire = |end: &EpochEnd| EpochEndData {
            epoch: end.epoch.0,
            end: end.end.0,
            ..Default::default()
        };
        let trust = log.and_then(|log| log.trust);
        let report = LogReport {
            topic_id: id.topic.0,
            index: id.index,
            leader_epoch: leader_epoch.0,
            start: log.map_or(0, |log| log.start.0),
            epochs: log.map(|log| log.last_epochs.iter().map(to_wire).collect()),
            is_durable: log.is_some_and(|log| log.is_durable),
            max_unsynced_entries: log.map_or(0, |log| log.max_unsynced_entries),
            trust: trust.map_or(0, |trust| trust as i8),
            was_in_elr: log.is_some_and(|log| log.eligible_in == Some(leader_epoch)),
            committed_end: log.and_then(|log| log.committed_end).map_or(0, |end| end.0),
            ..Default::default()
        };

        if self.reports.get(&id) != Some(&report) {
            self.reports.insert(id, report);
            self.unsent.insert(id);
        }
    }

    pub(super) fn remove(&mut self, id: PartitionId) {
        self.reports.remove(&id);
        self.unsent.remove(&id);
    }

    /// The controller ignores the reports of an earlier registration.
    pub(super) fn on_registered(&mut self) {
        self.controller_epoch = None;
    }

    /// Whether an election may be waiting for the next heartbeat.
    pub(crate) fn has_unsent_reports(&self) -> bool {
        self.controller_epoch.is_some() && !self.unsent.is_empty()
    }

    pub(crate) fn add_to_heartbeat(
        &mut self,
        id: RequestNumber,
        heartbeat: &mut BrokerHeartbeatRequest,
    ) {
        if let Some((_, unacknowledged)) = self.in_flight.take() {
            self.unsent
                .extend(unacknowledged.into_iter().filter(|id| self.reports.contains_key(id)));
        }

        let mut message = LogReports::default();
        let mut sent = Vec::new();
        let mut items = 0;
        while self.controller_epoch.is_some()
            && items < MAX_ITEMS
            && let Some(partition) = self.unsent.pop_first()
        {
            let report = &self.reports[&partition];
            items += 1 + usize::from(report.trust > 0) + report.epochs.as_ref().map_or(0, Vec::len);
            message.reports.push(report.clone());
            sent.push(partition);
        }

        message.add_to(&mut heartbeat.unknown_tags);
        self.in_flight = Some((id, sent));
    }

    /// Returns whether the next heartbeat should follow at once.
    pub(crate) fn on_response(
        &mut self,
        id: RequestNumber,
        response: &BrokerHeartbeatResponse,
    ) -> bool {
        if !response.error_code.is_none()
            || self.in_flight.take_if(|(sent, _)| *sent == id).is_none()
        {
            return false;
        }

        let field = LogReportsResponse::find_in(&response.unknown_tags);
        let epoch = field.map(|field| field.controller_epoch);
        if std::mem::replace(&mut self.controller_epoch, epoch) != epoch {
            self.unsent = self.reports.keys().copied().collect();
        }
        self.has_unsent_reports()
    }
}
