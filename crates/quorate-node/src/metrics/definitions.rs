//! The table of the metrics: Kafka's name, the name in Prometheus, and the value.
//!
//! The names in Prometheus are those of the JMX exporter with Strimzi's rules, in lower case, so
//! that existing dashboards and alerts work.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use quorate_types::{NodeId, Offset, Uuid};

use super::{Latency, MetricKind, NodeMetrics, PrometheusText, Readiness};
use crate::certificates::{CertificateStatus, LoadedCertificate};

/// One metric, whose value is a part of `M`.
pub struct MetricDefinition<M> {
    /// Kafka's MBean, with its attribute if there are several; a dash if Kafka has no such metric.
    pub mbean: &'static str,
    /// The name in Prometheus; a summary adds `_count` and `_sum`, and a histogram also `_bucket`.
    pub name: &'static str,
    /// The type of the metric.
    pub kind: MetricKind,
    /// The description.
    pub help: &'static str,
    /// How to get its value.
    pub value: MetricValue<M>,
}

/// How to get the value of a metric.
pub enum MetricValue<M> {
    /// A number.
    Number(fn(&M) -> f64),
    /// A number that may be missing.
    OptionalNumber(fn(&M) -> Option<f64>),
    /// A text, as the value of that label.
    Label(&'static str, fn(&M) -> String),
    /// Samples with labels.
    Samples(fn(&M, &mut PrometheusText)),
}

impl<M> MetricDefinition<M> {
    /// A metric with these fields.
    pub const fn new(
        mbean: &'static str,
        name: &'static str,
        kind: MetricKind,
        help: &'static str,
        value: MetricValue<M>,
    ) -> MetricDefinition<M> {
        MetricDefinition { mbean, name, kind, help, value }
    }
}

/// Writes the metrics that have a value.
pub fn write_metrics<M>(
    text: &mut PrometheusText,
    definitions: &[MetricDefinition<M>],
    metrics: &M,
) {
    for metric in definitions {
        text.begin_metric(metric.name, metric.kind, metric.help);
        match metric.value {
            Number(value) => text.write_sample("", &[], value(metrics)),
            OptionalNumber(value) => {
                if let Some(value) = value(metrics) {
                    text.write_sample("", &[], value);
                }
            }
            Label(label, value) => text.write_sample("", &[(label, &value(metrics))], 1.0),
            Samples(write) => write(metrics, text),
        }
    }
}

use MetricKind::{Counter, Gauge, Histogram, Summary};
use MetricValue::{Label, Number, OptionalNumber, Samples};

/// The metrics of all nodes, one per line.
#[rustfmt::skip]
pub const NODE_METRICS: &[MetricDefinition<NodeMetrics>] = &[
    MetricDefinition::new("kafka.server:type=raft-metrics, current-state", "kafka_server_raftmetrics_current_state", Gauge, "This node's Raft state, in the label current_state: leader, candidate, prospective, prospective-voted, follower, observer, unattached or unattached-voted.", Label("current_state", |m| m.quorum.state.to_owned())),
    MetricDefinition::new("kafka.server:type=raft-metrics, current-leader", "kafka_server_raftmetrics_current_leader", Gauge, "The id of the quorum's leader, or -1 if this node has no live leader.", Number(|m| node_id_to_f64(m.quorum.leader))),
    MetricDefinition::new("kafka.server:type=raft-metrics, current-vote", "kafka_server_raftmetrics_current_vote", Gauge, "The id of the candidate that this node voted for in the current epoch, or -1 if this node has not voted.", Number(|m| node_id_to_f64(m.quorum.vote.map(|voted| voted.id)))),
    MetricDefinition::new("kafka.server:type=raft-metrics, current-vote-directory-id", "kafka_server_raftmetrics_current_vote_directory_id", Gauge, "The directory id of the candidate that this node voted for, in the label current_vote_directory_id.", Label("current_vote_directory_id", voted_directory_id)),
    MetricDefinition::new("kafka.server:type=raft-metrics, current-epoch", "kafka_server_raftmetrics_current_epoch", Gauge, "The current epoch of the quorum.", Number(|m| f64::from(m.quorum.epoch.0))),
    MetricDefinition::new("kafka.server:type=raft-metrics, high-watermark", "kafka_server_raftmetrics_high_watermark", Gauge, "The high watermark of the metadata log, or -1 if this node does not know it. All records below this offset are committed.", Number(|m| offset_to_f64(m.quorum.high_watermark))),
    MetricDefinition::new("kafka.server:type=raft-metrics, log-end-offset", "kafka_server_raftmetrics_log_end_offset", Gauge, "The end offset of this node's metadata log.", Number(|m| m.quorum.log_end.offset.0 as f64)),
    MetricDefinition::new("kafka.server:type=raft-metrics, log-end-epoch", "kafka_server_raftmetrics_log_end_epoch", Gauge, "The epoch of the last record in this node's metadata log.", Number(|m| f64::from(m.quorum.log_end.epoch.0))),
    MetricDefinition::new("kafka.server:type=raft-metrics, number-unknown-voter-connections", "kafka_server_raftmetrics_number_unknown_voter_connections", Gauge, "The number of voters whose address is unknown. In quorate, this is always 0.", Number(|_| 0.0)),
    MetricDefinition::new("kafka.server:type=raft-metrics, number-of-voters", "kafka_server_raftmetrics_number_of_voters", Gauge, "The number of voters in the quorum.", Number(|m| count_to_f64(m.quorum.voters.len()))),
    MetricDefinition::new("kafka.server:type=raft-metrics, number-of-observers", "kafka_server_raftmetrics_number_of_observers", Gauge, "The number of observers, which are nodes that fetch the log but do not vote. Only the leader exports this metric.", OptionalNumber(|m| m.quorum.observer_count.map(count_to_f64))),
    MetricDefinition::new("kafka.server:type=raft-metrics, uncommitted-voter-change", "kafka_server_raftmetrics_uncommitted_voter_change", Gauge, "1 while a change to the voter set is not yet committed, 0 otherwise. Only the leader exports this metric.", OptionalNumber(|m| m.quorum.is_changing_voters.map(f64::from))),
    MetricDefinition::new("kafka.server:type=raft-metrics, commit-latency-avg", "kafka_server_raftmetrics_commit_latency_avg", Gauge, "The average per-record commit latency on the leader, in milliseconds. As in Kafka, each batch's time from append to commit is divided by the number of records in the batch, so a batch of four records that takes 8 ms counts as 2 ms.", Number(|m| average_ms(m.quorum.commit_latency))),
    MetricDefinition::new("kafka.server:type=raft-metrics, commit-latency-max", "kafka_server_raftmetrics_commit_latency_max", Gauge, "The maximum per-record commit latency on the leader, in milliseconds. As in Kafka, each batch's time from append to commit is divided by the number of records in the batch, so a batch can take longer to commit than this value.", Number(|m| max_ms(m.quorum.commit_latency))),
    MetricDefinition::new("kafka.server:type=raft-metrics, election-latency-avg", "kafka_server_raftmetrics_election_latency_avg", Gauge, "The average duration of an election, in milliseconds, from this node's latest pre-vote or candidacy until this node becomes the leader or a follower.", Number(|m| average_ms(m.quorum.election_latency))),
    MetricDefinition::new("kafka.server:type=raft-metrics, election-latency-max", "kafka_server_raftmetrics_election_latency_max", Gauge, "The maximum duration of an election, in milliseconds, from this node's latest pre-vote or candidacy until this node becomes the leader or a follower.", Number(|m| max_ms(m.quorum.election_latency))),
    MetricDefinition::new("kafka.server:type=raft-metrics, fetch-records-rate", "kafka_server_raftmetrics_fetch_records_rate", Gauge, "The number of records per second that this node fetches from the leader.", Number(|m| m.quorum.fetched_per_second)),
    MetricDefinition::new("kafka.server:type=raft-metrics, append-records-rate", "kafka_server_raftmetrics_append_records_rate", Gauge, "The number of records per second that this node appends as the leader.", Number(|m| m.quorum.appended_per_second)),
    MetricDefinition::new("kafka.server:type=raft-metrics, poll-idle-ratio-avg", "kafka_server_raftmetrics_poll_idle_ratio_avg", Gauge, "The fraction of time that the thread that runs Raft was idle, from 0 to 1.", OptionalNumber(|m| m.event_loop.idle_ratio)),
    MetricDefinition::new("kafka.server:type=raft-channel-metrics, request-total", "kafka_server_raftchannelmetrics_request_total", Counter, "The number of requests that this node has sent to voters.", Number(|m| m.quorum.channel.request_count as f64)),
    MetricDefinition::new("kafka.server:type=raft-channel-metrics, response-total", "kafka_server_raftchannelmetrics_response_total", Counter, "The number of responses that this node has received from voters.", Number(|m| m.quorum.channel.response_count as f64)),
    MetricDefinition::new("kafka.server:type=raft-channel-metrics, outgoing-byte-total", "kafka_server_raftchannelmetrics_outgoing_byte_total", Counter, "The total size of the requests that this node has sent to voters, in bytes.", Number(|m| m.quorum.channel.outgoing_bytes as f64)),
    MetricDefinition::new("kafka.server:type=raft-channel-metrics, incoming-byte-total", "kafka_server_raftchannelmetrics_incoming_byte_total", Counter, "The total size of the responses that this node has received from voters, in bytes.", Number(|m| m.quorum.channel.incoming_bytes as f64)),
    MetricDefinition::new("kafka.server:type=MetadataLoader,name=HandleLoadSnapshotCount", "kafka_server_metadataloader_handleloadsnapshotcount", Gauge, "The number of snapshots that this node has loaded since it started.", Number(|m| m.snapshots.loaded_count as f64)),
    MetricDefinition::new("kafka.server:type=SnapshotEmitter,name=LatestSnapshotGeneratedBytes", "kafka_server_snapshotemitter_latestsnapshotgeneratedbytes", Gauge, "The size of the last snapshot that this node wrote, in bytes, or 0 if the node has written no snapshot since it started.", Number(|m| m.snapshots.last_snapshot_bytes as f64)),
    MetricDefinition::new("kafka.server:type=SnapshotEmitter,name=LatestSnapshotGeneratedAgeMs", "kafka_server_snapshotemitter_latestsnapshotgeneratedagems", Gauge, "The time since this node last wrote a snapshot, in milliseconds. Until the node writes a snapshot, this is the time since the node started.", Number(|m| m.snapshots.last_snapshot_age.as_millis() as f64)),
    MetricDefinition::new("kafka.network:type=RequestMetrics,name=RequestsPerSec,request=API,version=V", "kafka_network_requestmetrics_requests_total", Counter, "The number of completed requests, by API and version. A request that a broker forwards is counted twice: as an Envelope request, and under its own API.", Samples(write_request_counts)),
    MetricDefinition::new("kafka.network:type=RequestMetrics,name=TotalTimeMs,request=API", "kafka_network_requestmetrics_totaltimems", Summary, "The time from receiving a request to responding to it, in milliseconds, by API.", Samples(write_request_times)),
    MetricDefinition::new("–", "quorate_ready", Gauge, "1 if this node is ready, 0 otherwise. A ready node has caught up with a live leader, is not in the process of joining the voters, and has detected neither a storage fault nor a split brain.", Number(|m| f64::from(m.quorum.readiness.is_ready()))),
    MetricDefinition::new("–", "quorate_has_leader", Gauge, "1 if this node has a live leader, 0 otherwise. The leader reports 1 while a majority of the voters supports it. Any other node reports 1 while the leader responds to it.", Number(|m| f64::from(m.quorum.leader.is_some()))),
    MetricDefinition::new("–", "quorate_split_brain", Gauge, "1 if this controller is the leader and has found a second leader with the same cluster id, 0 otherwise.", Number(|m| f64::from(m.quorum.readiness == Readiness::SplitBrain))),
    MetricDefinition::new("–", "quorate_storage_failed", Gauge, "1 if this node's disk hangs or files of its metadata log are lost or corrupt, 0 otherwise.", Number(|m| f64::from(m.storage.fault.is_some()))),
    MetricDefinition::new("–", "quorate_storage_nearly_full", Gauge, "1 if this node's disk is nearly full, 0 otherwise.", Number(|m| f64::from(m.storage.is_nearly_full))),
    MetricDefinition::new("–", "quorate_storage_available_bytes", Gauge, "The free space that is available to this node's log directory, in bytes.", OptionalNumber(|m| m.storage.available_bytes.map(|bytes| bytes as f64))),
    MetricDefinition::new("–", "quorate_storage_slow", Gauge, "1 if this node's disk is slow, which means that its syncs keep taking more than half a second, 0 otherwise.", Number(|m| f64::from(m.storage.slow_disk.is_some()))),
    MetricDefinition::new("–", "quorate_link_slow", Gauge, "1 if this node has detected a slow network link to another node, 0 otherwise.", Number(|m| f64::from(m.quorum.slow_link.is_some()))),
    MetricDefinition::new("–", "quorate_sync_duration_seconds", Histogram, "A histogram of the time to write to the metadata log and sync it, in seconds, as the event loop observes it. Writes that share a sync count once. A broker does not wait for syncs, and reports only the time to write.", Samples(|m, text| text.write_histogram(&[], &m.storage.sync_duration))),
    MetricDefinition::new("–", "quorate_commit_duration_seconds", Histogram, "A histogram of the time from an append on the leader to its commit, in seconds. Unlike Kafka's commit latency, the time is not divided by the number of records.", Samples(|m, text| text.write_histogram(&[], &m.quorum.commit_duration))),
    MetricDefinition::new("–", "quorate_request_duration_seconds", Histogram, "A histogram of the time from receiving a request to responding to it, in seconds, with the API in the label request. The time of a Fetch request includes its wait for new records.", Samples(write_request_durations)),
    MetricDefinition::new("–", "quorate_voter_lag_records", Gauge, "The number of records that each voter is behind the leader. Only the leader exports this metric, and only for voters that have fetched in the current epoch.", Samples(write_voter_lags)),
    MetricDefinition::new("–", "quorate_voter_last_contact_seconds", Gauge, "The time since this node last had contact with a voter, in seconds. The leader reports on all voters, and a follower reports on the leader.", Samples(write_voter_contacts)),
    MetricDefinition::new("–", "quorate_voter_silent", Gauge, "1 if this node has had no contact with a voter for 2.5 fetch timeouts (5 s by default), 0 otherwise. The leader reports on all voters, and a follower reports on the leader.", Samples(write_silent_voters)),
    MetricDefinition::new("–", "quorate_event_loop_round_max_seconds", Gauge, "The time that the node spent processing its pending requests and timers in one iteration of the event loop, in seconds. The value is the maximum over the last 30 to 60 seconds. The time for receiving requests and sending responses is not included.", OptionalNumber(|m| m.event_loop.longest_drive_ms.map(|ms| ms / 1000.0))),
    MetricDefinition::new("–", "quorate_event_loop_poll_interval_max_seconds", Gauge, "The time that the event loop was busy between two polls of the network, in seconds. Incoming requests wait during this time. The value is the maximum over the last 30 to 60 seconds.", OptionalNumber(|m| m.event_loop.longest_round_ms.map(|ms| ms / 1000.0))),
];

/// The metrics of the certificates that a node has loaded. Only its runtime knows them.
#[rustfmt::skip]
pub const CERTIFICATE_METRICS: &[MetricDefinition<CertificateStatus>] = &[
    MetricDefinition::new("–", "quorate_certificate_expiry_timestamp_seconds", Gauge, "The earliest expiry time among the certificates in each key store and trust store, in seconds since 1970. The labels give the kind of store (key or trust) and the listener that uses the store. A store for outgoing connections to other nodes has no listener label.", Samples(|status, text| write_certificate_expiries(&status.loaded, text))),
    MetricDefinition::new("–", "quorate_certificates_rejected", Gauge, "1 if a key store or trust store has changed and this node rejects the new contents, 0 otherwise. Only nodes that use TLS export this metric.", OptionalNumber(|status| (!status.loaded.is_empty()).then(|| f64::from(status.reload_error.is_some())))),
];

/// A number of things as the value of a metric.
pub fn count_to_f64(count: usize) -> f64 {
    count as f64
}

/// A node id as the value of a metric; -1 for none.
pub fn node_id_to_f64(node: Option<NodeId>) -> f64 {
    f64::from(NodeId::to_wire(node))
}

/// An offset as the value of a metric; -1 for none.
pub fn offset_to_f64(offset: Option<Offset>) -> f64 {
    offset.map_or(-1.0, |offset| offset.0 as f64)
}

fn average_ms(latency: Latency) -> f64 {
    latency.average_ms.unwrap_or(f64::NAN)
}

fn max_ms(latency: Latency) -> f64 {
    latency.max_ms.unwrap_or(f64::NAN)
}

fn voted_directory_id(metrics: &NodeMetrics) -> String {
    let directory = metrics.quorum.vote.and_then(|voted| voted.directory);
    directory.map_or(Uuid::ZERO, |directory| directory.0).to_string()
}

fn write_voter_lags(metrics: &NodeMetrics, text: &mut PrometheusText) {
    for voter in &metrics.quorum.voters {
        if let Some(lag) = voter.lag {
            text.write_sample("", &[("voter", &voter.id)], lag as f64);
        }
    }
}

fn write_voter_contacts(metrics: &NodeMetrics, text: &mut PrometheusText) {
    for voter in &metrics.quorum.voters {
        if let Some(since) = voter.since_contact {
            text.write_sample("", &[("voter", &voter.id)], since.as_secs_f64());
        }
    }
}

fn write_silent_voters(metrics: &NodeMetrics, text: &mut PrometheusText) {
    for voter in metrics.quorum.voters.iter().filter(|voter| voter.since_contact.is_some()) {
        text.write_sample("", &[("voter", &voter.id)], f64::from(voter.is_silent));
    }
}

/// One sample for each store. Labels for single certificates would reveal subjects, and change with
/// each renewal.
fn write_certificate_expiries(certificates: &[LoadedCertificate], text: &mut PrometheusText) {
    let mut first_expiries = BTreeMap::new();
    for certificate in certificates {
        let store = (certificate.listener.as_deref(), certificate.store.name());
        let first = first_expiries.entry(store).or_insert(certificate.expires);
        *first = certificate.expires.min(*first);
    }

    for ((listener, store), expires) in first_expiries {
        let seconds = expires.0 as f64 / 1000.0;
        match listener {
            Some(name) => text.write_sample("", &[("listener", &name), ("store", &store)], seconds),
            None => text.write_sample("", &[("store", &store)], seconds),
        }
    }
}

fn write_request_counts(metrics: &NodeMetrics, text: &mut PrometheusText) {
    for requests in &metrics.requests {
        for (version, count) in &requests.by_version {
            let name = requests.api.name();
            let labels: [(&str, &dyn Display); 2] = [("request", &name), ("version", version)];
            text.write_sample("", &labels, *count as f64);
        }
    }
}

fn write_request_times(metrics: &NodeMetrics, text: &mut PrometheusText) {
    for requests in &metrics.requests {
        let name = requests.api.name();
        text.write_sample("_sum", &[("request", &name)], duration_to_ms(requests.duration.sum()));
        text.write_sample("_count", &[("request", &name)], requests.count as f64);
    }
}

fn write_request_durations(metrics: &NodeMetrics, text: &mut PrometheusText) {
    for requests in &metrics.requests {
        text.write_histogram(&[("request", &requests.api.name())], &requests.duration);
    }
}

/// A duration in milliseconds with its fraction.
pub fn duration_to_ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

#[cfg(test)]
mod tests {
    use quorate_types::WallTime;

    use super::*;
    use crate::certificates::CertificateStore::{Key, Trust};

    #[test]
    fn a_store_expires_with_its_first_certificate() {
        let certificate = |listener: Option<&str>, store, expires| LoadedCertificate {
            listener: listener.map(str::to_owned),
            store,
            subject: "CN=one".to_owned(),
            alternative_names: Vec::new(),
            is_leaf: false,
            serial: "01".to_owned(),
            valid_from: WallTime(0),
            expires: WallTime(expires),
        };
        let loaded = vec![
            certificate(Some("SSL"), Key, 9000),
            certificate(Some("SSL"), Key, 2000),
            certificate(Some("SSL"), Key, 5000),
            certificate(None, Trust, 1000),
        ];

        let mut text = PrometheusText::default();
        write_metrics(
            &mut text,
            CERTIFICATE_METRICS,
            &CertificateStatus { loaded, reload_error: None },
        );
        let text = String::from(text);
        let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        let expected = [
            r#"quorate_certificate_expiry_timestamp_seconds{store="trust"} 1"#,
            r#"quorate_certificate_expiry_timestamp_seconds{listener="SSL",store="key"} 2"#,
            "quorate_certificates_rejected 0",
        ];
        assert_eq!(samples, expected);
    }
}
