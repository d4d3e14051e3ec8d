//! Copies the evidence of an election from the metadata and from what the active controller has
//! heard of the brokers.

use std::time::Duration;

use quorate_metadata::__private::Durability;
use quorate_metadata::__private::watermarks::{LogTrust, has_watermarks};
use quorate_metadata::balancing::REPLACE_AFTER_CONFIG;
use quorate_metadata::{MetadataImage, Partition, PartitionId};
use quorate_types::{DirectoryId, NodeId};

use super::evidence::{Evidence, KnownLog, LogAccess, ReplicaEvidence, ReplicaPresence};
use crate::partitions::active_brokers::ActiveBrokers;
use crate::replication::reported_logs::ReceivedReport;

/// Whether the repair is on, or has been on and may have left copies behind.
pub(in crate::replication) fn has_repair_key(image: &MetadataImage) -> bool {
    image.configs().cluster_config(REPLACE_AFTER_CONFIG).is_some()
}

/// What the controller knows of a partition. `timeout` is that of rule 3.
pub(in crate::replication) fn collect_evidence<'a>(
    active: ActiveBrokers<'a>,
    id: PartitionId,
    partition: &Partition,
    timeout: Duration,
) -> Evidence<'a> {
    let logs = &active.managers.reported_logs;
    let reports = logs.partitions.get(&id).map_or(&[][..], Vec::as_slice);
    let has_elr = active.image.features().is_elr_enabled();
    let replicas =
        partition.replicas.iter().map(|node| collect_replica(active, partition, reports, *node));

    // A change of the minimum clears the last leader, and an unfinished copy does not count.
    let topic = active.image.topics().by_id(id.topic);
    let min_isr = topic.and_then(|topic| Durability::new(active.image).min_isr(Some(topic.name())));
    let older_count = partition.replicas.len().saturating_sub(partition.adding.len());
    let commits_need_follower = min_isr.unwrap_or(1).min(older_count) > 1
        && partition.last_known_elr.len().max(partition.isr.len()) == 1;

    Evidence {
        replicas: replicas.collect(),
        reported_logs: reports.iter().filter_map(|report| report.log.as_ref()).collect(),
        is_last_leader_next: has_elr && partition.isr.is_empty() && partition.elr.is_empty(),
        commits_need_follower,
        has_spare_copy: min_isr.unwrap_or(1) > 1 && older_count > 2,
        has_unknown_isr: partition.has_unknown_isr(),
        has_elr,
        timeout,
    }
}

fn collect_replica<'a>(
    active: ActiveBrokers<'a>,
    partition: &Partition,
    reports: &'a [ReceivedReport],
    id: NodeId,
) -> ReplicaEvidence<'a> {
    let logs = &active.managers.reported_logs;
    let process = logs.brokers.get(&id);
    let status = replica_status(active, partition, id);
    let report = current_report(active.image, partition, reports, id);

    let can_report = process.is_none_or(|broker| broker.can_report)
        && report.is_none_or(|report| report.log.is_some());
    let source = match (logs.is_stock(id), can_report) {
        (true, _) => LogAccess::Read,
        (false, true) => LogAccess::Report,
        (false, false) => LogAccess::Unknown,
    };
    let log = report.and_then(|report| {
        report.log.as_ref().map(|epochs| KnownLog {
            epochs,
            start: epochs.start,
            syncs: report.is_durable,
            max_unsynced_entries: report.max_unsynced_entries,
            age: active.now.since(report.received_at),
        })
    });
    let is_unread = status == ReplicaPresence::Available && report.is_none();

    let has_watermarks = has_watermarks(active.image, id);
    let trust = report.filter(|_| has_watermarks && log.is_some()).map(|report| report.trust);
    let is_in_elr = partition.is_in_elr(id);

    // Without ELR, the last leader stays in the ISR. It had all records, however new it is.
    let is_last_leader = match (partition.isr.as_slice(), partition.last_known_elr.as_slice()) {
        (_, [leader]) | ([leader], _) => *leader == id,
        _ => false,
    };
    let is_copy = partition.is_unfinished_copy(id) && !is_last_leader;

    // The heartbeats of an active broker do not count, because its replica may be offline.
    let last_contact =
        process.map(|broker| broker.last_contact).filter(|_| active.get(id).is_none());
    let first_contact = process.map_or(logs.active_since, |broker| broker.first_contact);
    ReplicaEvidence {
        id,
        status,
        is_registered: active.image.broker(id).is_some(),
        is_marked: active.is_marked(id),
        is_last_leader,
        is_eligible: partition.is_in_isr(id)
            || (is_in_elr && trust.is_none_or(|trust| trust == LogTrust::Intact)),
        is_in_elr: is_in_elr || report.is_some_and(|report| report.was_in_elr),
        has_watermarks,
        trust,
        is_being_added: partition.adding.contains(&id),
        is_unfinished_copy: is_copy && has_repair_key(active.image),
        is_presumed_empty: partition.is_presumed_empty(id),
        has_new_disk: partition.is_presumed_empty(id)
            && partition.directory(id) != Some(DirectoryId::INCOMPLETE),
        source,
        log,
        read_error: logs.read_failure(id).filter(|_| is_unread).map(|failure| &*failure.error),
        running_for: active.now.since(first_contact),
        silent_for: last_contact.map(|at| active.now.since(at)),
    }
}

/// Whether a member of the ELR may lead without a comparison of the logs. A replica with a
/// watermark stays in the ELR after a crash, so only its report can tell.
pub(in crate::replication) fn can_lead_from_elr(
    active: ActiveBrokers<'_>,
    id: PartitionId,
    partition: &Partition,
    node: NodeId,
) -> bool {
    if partition.replicas.len() == 1 || !has_watermarks(active.image, node) {
        return true;
    }
    let reports = active.managers.reported_logs.partitions.get(&id);
    let report = reports.and_then(|reports| current_report(active.image, partition, reports, node));
    report.is_some_and(|report| report.trust == LogTrust::Intact)
}

/// Whether a replica runs or starts, and is no unfinished copy. It may then have all committed
/// records even outside the ISR and the ELR, and will soon be in sync again.
pub(in crate::replication) fn is_returning(
    active: ActiveBrokers<'_>,
    partition: &Partition,
    id: NodeId,
) -> bool {
    let status = replica_status(active, partition, id);
    !matches!(status, ReplicaPresence::Down | ReplicaPresence::Offline)
        && !partition.is_unfinished_copy(id)
}

fn replica_status(active: ActiveBrokers<'_>, partition: &Partition, id: NodeId) -> ReplicaPresence {
    if active.get(id).is_some() {
        // A placeholder is no directory, so it cannot be offline.
        let is_online = partition.is_presumed_empty(id) || active.can_lead(partition, id);
        return if is_online { ReplicaPresence::Available } else { ReplicaPresence::Offline };
    }

    let logs = &active.managers.reported_logs;
    let is_recent = |contact| active.now.since(contact) <= logs.session_timeout;
    let is_fenced = || active.image.broker(id).is_some_and(|broker| broker.fenced);
    match logs.brokers.get(&id) {
        Some(broker) if broker.is_stopped || !is_recent(broker.last_contact) => {
            ReplicaPresence::Down
        }
        Some(broker) if broker.is_unfencing => ReplicaPresence::Unfencing,
        Some(_) => ReplicaPresence::Starting,
        // A new active controller learns only from the next heartbeat that a broker is starting.
        None if is_fenced() && is_recent(logs.active_since) => ReplicaPresence::Unheard,
        None => ReplicaPresence::Down,
    }
}

/// Only the registered process counts, because a restart can cost the reported entries.
fn current_report<'a>(
    image: &MetadataImage,
    partition: &Partition,
    reports: &'a [ReceivedReport],
    id: NodeId,
) -> Option<&'a ReceivedReport> {
    let registered = image.broker(id)?;

    // Rule 9.
    let is_known = |disk: DirectoryId| disk.is_placeholder() || registered.has_online_dir(disk);
    if !partition.directory(id).is_none_or(is_known) {
        return None;
    }
    reports.iter().find(|report| {
        report.broker == id
            && report.broker_epoch == registered.epoch
            && report.leader_epoch == partition.leader_epoch
    })
}
