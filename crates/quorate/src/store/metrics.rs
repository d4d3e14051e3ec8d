//! The probes and the metrics of a store's node.

use std::time::Duration;

use quorate_kafka_node::metrics::{KafkaMetrics, prometheus_text};
use quorate_node::metrics::MetricKind::{Counter, Gauge};
use quorate_node::metrics::{NodeMetrics, PrometheusText};
use quorate_runtime::http::{HttpServer, NodeReport, serve_node};
use quorate_store::{HostedReplicas, ReplicaProgress, StateProgress};

use crate::RunningBroker;

/// A scrape must work while the disk of a replica hangs.
const PATIENCE: Duration = Duration::from_secs(1);

type ReplicaMetric = (&'static str, &'static str, fn(&ReplicaProgress) -> f64);

#[rustfmt::skip]
const REPLICA_METRICS: [ReplicaMetric; 9] = [
    ("quorate_store_replica_leader", "1 if the replica leads.", |replica| replica.is_leader.into()),
    ("quorate_store_replica_offline", "1 if the replica or its disk has failed.", |replica| replica.is_offline.into()),
    ("quorate_store_replica_suspect", "1 if the replica may have lost entries, and is not in sync yet.", |replica| replica.is_suspect.into()),
    ("quorate_store_replica_damaged", "1 if the replica waits for a good copy of an entry.", |replica| replica.is_damaged.into()),
    ("quorate_store_replica_lost_entries", "1 if the replica has cut committed entries, and has not got them back.", |replica| replica.has_lost_entries.into()),
    ("quorate_store_replica_kept_bytes", "Size of the files with bytes that were cut from the log.", |replica| replica.kept_bytes as f64),
    ("quorate_store_replica_bytes", "Size of the replica's log.", |replica| replica.bytes as f64),
    ("quorate_store_replica_end_offset", "End of the replica's log.", |replica| replica.end.0 as f64),
    ("quorate_store_replica_high_watermark", "End of the entries that the replica knows to be committed.", |replica| replica.high_watermark.0 as f64),
];

type StateMetric = (&'static str, &'static str, fn(&ReplicaProgress, &StateProgress) -> f64);

#[rustfmt::skip]
const STATE_METRICS: [StateMetric; 5] = [
    ("quorate_store_state_running", "1 if the replica has a state, and 0 during its restore.", |_, state| state.applied.is_some().into()),
    ("quorate_store_state_failed", "1 if the state has failed or hangs.", |_, state| state.has_failed.into()),
    ("quorate_store_state_lag", "Committed entries that the state has not applied.", |replica, state| (replica.high_watermark - state.applied.unwrap_or(state.checkpoint_end)).max(0) as f64),
    ("quorate_store_checkpoint_bytes", "Size of the state's checkpoint.", |_, state| state.checkpoint_bytes as f64),
    ("quorate_store_checkpoint_failed", "1 if the last attempt to write a checkpoint has failed.", |_, state| state.has_failed_checkpoint.into()),
];

pub(super) fn serve(server: &HttpServer, broker: &RunningBroker, replicas: HostedReplicas) {
    let into_report = move |metrics| StoreReport { metrics, replicas: replicas.clone() };
    serve_node(server, broker.metrics().clone(), into_report);
}

struct StoreReport {
    metrics: KafkaMetrics,
    replicas: HostedReplicas,
}

impl NodeReport for StoreReport {
    fn node_metrics(&self) -> &NodeMetrics {
        &self.metrics.node
    }

    /// The listener has no authentication, so the labels have the ids of topics, not their names.
    fn prometheus_text(&self) -> String {
        let replicas = self.replicas.progress(PATIENCE);
        let mut text = PrometheusText::default();
        for (name, help, value) in REPLICA_METRICS {
            text.begin_metric(name, Gauge, help);
            for replica in &replicas {
                text.write_sample("", &[("partition", &replica.partition)], value(replica));
            }
        }

        for (name, help, value) in STATE_METRICS {
            text.begin_metric(name, Gauge, help);
            for (replica, state) in replicas.iter().filter_map(|it| Some((it, it.state.as_ref()?)))
            {
                text.write_sample("", &[("partition", &replica.partition)], value(replica, state));
            }
        }

        let help = "Entries of this leader that the follower has not acknowledged.";
        text.begin_metric("quorate_store_replica_lag", Gauge, help);
        for replica in &replicas {
            for (follower, lag) in &replica.follower_lags {
                let labels = [("partition", &replica.partition as _), ("follower", follower as _)];
                text.write_sample("", &labels, *lag as f64);
            }
        }

        let (passes, share) = self.replicas.scrub_progress();
        let help = "Passes over all replicas that the scrub of this process has completed.";
        text.begin_metric("quorate_store_scrub_passes_total", Counter, help);
        text.write_sample("", &[], passes as f64);
        let help = "Share of the node's bytes that the present pass of the scrub has read.";
        text.begin_metric("quorate_store_scrub_progress", Gauge, help);
        text.write_sample("", &[], share);
        prometheus_text(&self.metrics) + &String::from(text)
    }
}
