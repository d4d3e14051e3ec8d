//! Copies the evidence of an election from the metadata and from what the active controller has
//! heard of the brokers.

use std::time::Duration;

use quorate_metadata::__private::Durability;
use quorate_metadata::__private::watermarks::{LogTrust, has_watermarks};
use quorate_metadata::balancing::REPLACE_AFTER_CONFIG;
use quorate_metadata::{MetadataImage, Partition, PartitionId};
use quorate_types::{DirectoryId, NodeId};

use super::FORCED_ELECTION_TIMEOUT;
use super::evidence::{Evidence, KnownLog, LogAccess, ReplicaEvidence, ReplicaPresence};
use crate::partitions::active_brokers::ActiveBrokers;
use crate::replication::reported_logs::ReceivedReport;

/// Whether the repair is on, or has been on and may have left copies behind.
pub(in crate::replication) fn has_repair_key(image: &MetadataImage) -> bool {
    image.configs().cluster_config(REPLACE_AFTER_CONFIG).is_some()
}

/// What the controller knows of a partition. `timeout` is how long it awaits a replica that it may
/// skip.
pub(in crate::replication) fn collect_evidence<'a>(
    active: ActiveBrokers<'a>,
    id: PartitionId,
    partition: &Partition,
    timeout: Duration,
) -> Evidence<'a> {
    let logs = &active.managers.reported_logs;
    let reports = logs.partitions.get(&id).map_or(&[][..], Vec::as_slice);
    let report_of = |node| current_report(active.image, partition, reports, node);
    let collect = |node: &NodeId| collect_replica(active, partition, report_of(*node), *node);

    let topic = active.image.topics().by_id(id.topic);
    let min_isr = topic.and_then(|topic| Durability::new(active.image).min_isr(Some(topic.name())));
    let older_count = partition.replicas.len().saturating_sub(partition.adding.len());
    let mut registered =
        partition.replicas.iter().filter(|node| active.image.broker(**node).is_some());
    let mut evidence = Evidence {
        replicas: partition.replicas.iter().map(collect).collect(),
        has_watermarks: registered.all(|node| has_watermarks(active.image, *node)),
        has_unknown_isr: partition.has_unknown_isr(),
        commits_need_follower: min_isr.unwrap_or(1).min(older_count) > 1,
        has_repair_key: has_repair_key(active.image),
        ..Default::default()
    };

    let of_leader = evidence.last_leader().and_then(|leader| report_of(leader.id));
    evidence.is_last_leader_behind = of_leader.is_some_and(|own| is_behind(own, reports));

    // The timeout restarts with each replica that can lead again, because the others may be
    // following it. A node that hangs or keeps restarting prolongs nothing.
    let age_of = |node| Some(active.now.since(report_of(node)?.received_at));
    let youngest = evidence.candidates().filter_map(|replica| age_of(replica.id)).min();
    evidence.has_timed_out = youngest.is_some_and(|age| age >= timeout);

    // A stock broker sends nothing while it loads its logs, so nobody is expected beside one.
    let can_all_report = !evidence.has(|replica| replica.source != LogAccess::Report);
    let oldest = partition.replicas.iter().filter_map(|node| age_of(*node)).max();
    for replica in &mut evidence.replicas {
        let process = logs.brokers.get(&replica.id);
        let started_at = process.map_or(logs.active_since, |broker| broker.first_contact);
        let times = [oldest, age_of(replica.id), Some(active.now.since(started_at))];
        let is_early = times.into_iter().flatten().any(|time| time < FORCED_ELECTION_TIMEOUT);
        replica.is_expected = can_all_report && replica.is_running() && is_early;
    }
    evidence
}

/// A follower with more entries shows that the last leader has lost some, but not how many. The
/// report of an earlier process proves that too. Only a leader that sends before its own sync can
/// lose an uncommitted tail.
fn is_behind(of_leader: &ReceivedReport, reports: &[ReceivedReport]) -> bool {
    let Some(log) = &of_leader.log else { return false };
    let sent_end = log.end().0.saturating_add(of_leader.max_unsynced_entries.max(0).into());
    let mut others = reports.iter().filter_map(|report| report.log.as_ref());
    others.any(|other| other.contains(log) != Some(false) && other.end().0 > sent_end)
}

fn collect_replica<'a>(
    active: ActiveBrokers<'a>,
    partition: &Partition,
    report: Option<&'a ReceivedReport>,
    id: NodeId,
) -> ReplicaEvidence<'a> {
    let logs = &active.managers.reported_logs;
    let status = replica_status(active, partition, id);

    let can_report = logs.brokers.get(&id).is_none_or(|broker| broker.can_report)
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
            trust: has_watermarks(active.image, id).then_some(report.trust),
            committed_end: report.committed_end,
        })
    });
    let is_unread = status == ReplicaPresence::Available && report.is_none();

    // The placeholder of lost entries hides a later change of the disk. Only the disk that was
    // mended knows that it has left the ELR in this epoch.
    let has_lost_files = partition.directory(id) == Some(DirectoryId::INCOMPLETE);
    let was_in_elr = report.is_some_and(|report| report.was_in_elr);
    let is_mended = has_lost_files && was_in_elr && report.is_some_and(|it| !it.trust.is_suspect());

    // Without ELR, the last leader stays in the ISR, and the other lists may be outdated.
    let has_elr = active.image.features().is_elr_enabled();
    let is_last_leader = match (partition.isr.as_slice(), partition.last_known_elr.as_slice()) {
        ([leader], _) => *leader == id,
        (_, [leader]) => *leader == id && has_elr,
        _ => false,
    };
    ReplicaEvidence {
        id,
        status,
        is_registered: active.image.broker(id).is_some(),
        is_marked: active.is_marked(id),
        is_last_leader,
        is_eligible: partition.is_in_isr(id) || (has_elr && partition.is_in_elr(id)) || was_in_elr,
        is_being_added: partition.adding.contains(&id),
        is_presumed_empty: partition.is_presumed_empty(id) && !is_mended,
        has_new_disk: partition.is_presumed_empty(id) && !has_lost_files,
        source,
        log,
        read_error: logs.read_failure(id).filter(|_| is_unread).map(|failure| &*failure.error),
        is_expected: false,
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
        if active.is_passed_over(partition, id) {
            return ReplicaPresence::Starting;
        }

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

    // Until the metadata knows the disk, a backup on a new disk would pass for the replica's log.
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
