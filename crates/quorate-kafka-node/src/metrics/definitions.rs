//! The table of Kafka's metrics beyond those of all nodes: Kafka's name, the name in Prometheus,
//! and the value.

use MetricKind::{Counter, Gauge, Summary};
use MetricValue::{Number, OptionalNumber, Samples};
use quorate_engine::Priority;
use quorate_node::metrics::{
    MetricDefinition, MetricKind, MetricValue, NODE_METRICS, PrometheusText, count_to_f64,
    duration_to_ms, node_id_to_f64, offset_to_f64, write_metrics,
};

use super::{ControllerMetrics, KafkaMetrics};

/// The metrics of controllers, one per line.
#[rustfmt::skip]
pub const CONTROLLER_METRICS: &[MetricDefinition<ControllerMetrics>] = &[
    MetricDefinition::new("kafka.controller:type=KafkaController,name=ActiveControllerCount", "kafka_controller_kafkacontroller_activecontrollercount", Gauge, "1 on the active controller, 0 on the others.", Number(|c| f64::from(c.is_active))),
    MetricDefinition::new("kafka.controller:type=KafkaController,name=ActiveBrokerCount", "kafka_controller_kafkacontroller_activebrokercount", Gauge, "The number of registered brokers that are not fenced.", Number(|c| count_to_f64(c.brokers.len() - c.fenced_broker_count.min(c.brokers.len())))),
    MetricDefinition::new("kafka.controller:type=KafkaController,name=FencedBrokerCount", "kafka_controller_kafkacontroller_fencedbrokercount", Gauge, "The number of registered brokers that are fenced.", Number(|c| count_to_f64(c.fenced_broker_count))),
    MetricDefinition::new("kafka.controller:type=KafkaController,name=ControlledShutdownBrokerCount", "kafka_controller_kafkacontroller_controlledshutdownbrokercount", Gauge, "The number of registered brokers that are in controlled shutdown.", Number(|c| count_to_f64(c.shutting_down_broker_count))),
    MetricDefinition::new("kafka.controller:type=KafkaController,name=BrokerRegistrationState,broker=ID", "kafka_controller_kafkacontroller_brokerregistrationstate", Gauge, "The state of each registered broker: 10 means fenced, 20 means in controlled shutdown, and 30 means active.", Samples(write_registration_states)),
    MetricDefinition::new("kafka.controller:type=KafkaController,name=TimeSinceLastHeartbeatReceivedMs,broker=ID", "kafka_controller_kafkacontroller_timesincelastheartbeatreceivedms", Gauge, "The time since each broker's last heartbeat, in milliseconds, capped at the session timeout. Only the active controller exports this metric.", Samples(write_heartbeat_ages)),
    MetricDefinition::new("kafka.controller:type=KafkaController,name=GlobalTopicCount", "kafka_controller_kafkacontroller_globaltopiccount", Gauge, "The number of topics in the cluster.", Number(|c| count_to_f64(c.topic_count))),
    MetricDefinition::new("kafka.controller:type=KafkaController,name=GlobalPartitionCount", "kafka_controller_kafkacontroller_globalpartitioncount", Gauge, "The number of partitions in the cluster.", Number(|c| count_to_f64(c.partition_count))),
    MetricDefinition::new("kafka.controller:type=KafkaController,name=OfflinePartitionsCount", "kafka_controller_kafkacontroller_offlinepartitionscount", Gauge, "The number of partitions that have no leader.", Number(|c| count_to_f64(c.leaderless_partition_count))),
    MetricDefinition::new("kafka.controller:type=KafkaController,name=PreferredReplicaImbalanceCount", "kafka_controller_kafkacontroller_preferredreplicaimbalancecount", Gauge, "The number of partitions that are not led by their preferred replica.", Number(|c| count_to_f64(c.preferred_replica_imbalance_count))),
    MetricDefinition::new("kafka.controller:type=KafkaController,name=LastAppliedRecordOffset", "kafka_controller_kafkacontroller_lastappliedrecordoffset", Gauge, "The offset of the last record that this controller applied, or -1 if there is none. On the active controller, that record may not be committed yet.", Number(|c| offset_to_f64(c.last_applied.map(|(last, _)| last)))),
    MetricDefinition::new("kafka.controller:type=KafkaController,name=LastAppliedRecordTimestamp", "kafka_controller_kafkacontroller_lastappliedrecordtimestamp", Gauge, "The time at which the last applied record was appended to the log, in milliseconds since 1970, or -1 if no record has been applied.", Number(|c| last_applied_timestamp(c) as f64)),
    MetricDefinition::new("kafka.controller:type=KafkaController,name=MetadataErrorCount", "kafka_controller_kafkacontroller_metadataerrorcount", Gauge, "The number of times that a bug caused a request, a task or a metadata record to fail.", Number(|c| c.counts.metadata_errors as f64)),
    MetricDefinition::new("kafka.controller:type=KafkaController,name=NewActiveControllersCount", "kafka_controller_kafkacontroller_newactivecontrollerscount", Gauge, "The number of times that this controller has seen a new quorum leader, including the times that it became the leader itself.", Number(|c| c.counts.new_active_controllers as f64)),
    MetricDefinition::new("kafka.controller:type=KafkaController,name=TimedOutBrokerHeartbeatCount", "kafka_controller_kafkacontroller_timedoutbrokerheartbeatcount", Gauge, "The number of broker heartbeats that timed out while waiting in the controller's queue.", Number(|c| c.engine.expired(Priority::Heartbeat) as f64)),
    MetricDefinition::new("kafka.controller:type=KafkaController,name=EventQueueOperationsStartedCount", "kafka_controller_kafkacontroller_eventqueueoperationsstartedcount", Gauge, "The number of queued requests and periodic tasks that the controller has started to process.", Number(|c| c.engine.operations_started as f64)),
    MetricDefinition::new("kafka.controller:type=KafkaController,name=EventQueueOperationsTimedOutCount", "kafka_controller_kafkacontroller_eventqueueoperationstimedoutcount", Gauge, "The number of requests that timed out while waiting in the controller's queue.", Number(|c| c.engine.total_expired() as f64)),
    MetricDefinition::new("kafka.controller:type=ControllerEventManager,name=EventQueueTimeMs", "kafka_controller_controllereventmanager_eventqueuetimems", Summary, "The time that requests spent waiting in the controller's queue, in milliseconds.", Samples(write_queue_times)),
    MetricDefinition::new("kafka.controller:type=ControllerStats,name=UncleanLeaderElectionsPerSec", "kafka_controller_controllerstats_uncleanleaderelections_total", Counter, "The number of unclean elections, in which an out-of-sync replica became a partition's leader.", Number(|c| c.counts.unclean_elections as f64)),
    MetricDefinition::new("kafka.controller:type=ControllerStats,name=ElectionFromEligibleLeaderReplicasPerSec", "kafka_controller_controllerstats_electionfromeligibleleaderreplicas_total", Counter, "The number of partition leaders that were elected from the eligible leader replicas (ELR).", Number(|c| c.counts.elections_from_elr as f64)),
    MetricDefinition::new("–", "quorate_partitions_below_min_isr", Gauge, "The number of partitions that have a leader but fewer in-sync replicas than min.insync.replicas. These partitions reject writes with acks=all.", OptionalNumber(|c| c.under_min_isr_partition_count.map(count_to_f64))),
    MetricDefinition::new("–", "quorate_partitions_under_replicated", Gauge, "The number of partitions that have a leader, but fewer in-sync replicas than their replication factor.", OptionalNumber(|c| c.under_replicated_partition_count.map(count_to_f64))),
    MetricDefinition::new("–", "quorate_shards_unserved", Gauge, "The number of shards that no worker is serving. A shard that is being handed over to another worker counts only after 8 s.", OptionalNumber(|c| c.unserved_shard_count.map(count_to_f64))),
    MetricDefinition::new("–", "quorate_shards_quarantined", Gauge, "The number of shards that are temporarily not assigned to any worker, because they repeatedly crashed their workers.", OptionalNumber(|c| c.quarantined_shard_count.map(count_to_f64))),
    MetricDefinition::new("–", "quorate_worker_ejected", Gauge, "1 for each ejected worker, which is a faulty worker that the controller avoids when it assigns shards. The labels give the worker's id and the cause: failed_shards, crash_loop or no_lease.", Samples(write_ejections)),
    MetricDefinition::new("–", "quorate_shards_stuck", Gauge, "The number of shards whose move or deletion is stuck: the target worker of a move has been preparing the shard for 60 s, or the shard still exists 30 s after its topic was deleted.", OptionalNumber(|c| c.stuck_shard_count.map(count_to_f64))),
    MetricDefinition::new("–", "quorate_brokers_draining", Gauge, "The number of brokers and workers that are marked as draining, so that they give up their shards and leaderships and receive no new replicas or shards.", Number(|c| count_to_f64(c.draining_broker_count))),
    MetricDefinition::new("–", "quorate_brokers_demoted", Gauge, "The number of brokers and workers that are marked as demoted, so that they give up their shards and leaderships.", Number(|c| count_to_f64(c.demoted_broker_count))),
    MetricDefinition::new("–", "quorate_balancer_paused", Gauge, "1 if the balancer is paused, 0 otherwise.", Number(|c| f64::from(c.is_balancer_paused))),
    MetricDefinition::new("–", "quorate_balancer_moves_in_flight", Gauge, "The number of shards that the balancer is currently moving. Only the active controller exports this metric.", OptionalNumber(|c| c.balancer.as_ref().map(|b| count_to_f64(b.moves_in_flight)))),
    MetricDefinition::new("–", "quorate_balancer_moves_total", Counter, "The number of moves of shards, partition leaders and replicas that the balancer has started since this controller became active.", OptionalNumber(|c| c.balancer.as_ref().map(|b| b.started_moves.values().sum::<u64>() as f64))),
    MetricDefinition::new("–", "quorate_balancer_failed_moves_total", Counter, "The number of the balancer's shard moves that have failed since this controller became active. A move fails if the shard does not reach the target worker, or leaves that worker within 5 s.", OptionalNumber(|c| c.balancer.as_ref().map(|b| b.failed_move_count as f64))),
    MetricDefinition::new("–", "quorate_balancer_dropped_moves_total", Counter, "The number of planned moves that the controller has dropped since it became active. The controller checks each move when the move is planned, and again when the move is due to start. It drops a move that fails either check, for example because the target worker is no longer active.", OptionalNumber(|c| c.balancer.as_ref().map(|b| b.dropped_move_count as f64))),
    MetricDefinition::new("–", "quorate_balancer_plans_total", Counter, "The number of plans that the balancer has computed since this controller became active. A plan is the list of the balancer's next moves.", OptionalNumber(|c| c.balancer.as_ref().map(|b| b.plan_count as f64))),
    MetricDefinition::new("–", "quorate_balancer_failed_plans_total", Counter, "The number of times that the balancer has panicked or taken too long while computing a plan, since this controller became active.", OptionalNumber(|c| c.balancer.as_ref().map(|b| b.failed_plan_count as f64))),
    MetricDefinition::new("–", "quorate_balancer_plan_seconds", Gauge, "The time that the balancer took to compute its last plan, in seconds, with a resolution of about 10 ms.", OptionalNumber(|c| c.balancer.as_ref().map(|b| b.last_plan_time.as_secs_f64()))),
    MetricDefinition::new("–", "quorate_balancer_obstacles", Gauge, "The number of obstacles in the balancer's last plan. An obstacle is a reason why the balancer cannot make a needed move, for example that a shard is in backoff after a failed move. Run quorate health to list the obstacles.", OptionalNumber(|c| c.balancer.as_ref().map(|b| count_to_f64(b.obstacles.len())))),
    MetricDefinition::new("–", "quorate_repair_remaining_replicas", Gauge, "The number of replicas on dead and draining brokers that the repair has yet to replace. Only the active controller exports this metric.", OptionalNumber(|c| c.balancer.as_ref().map(|b| count_to_f64(b.repair.remaining_replicas)))),
    MetricDefinition::new("–", "quorate_repair_blocked_replicas", Gauge, "The number of replicas that the repair cannot replace without an operator, for example because no broker can receive them, the balancer is paused, or their brokers are part of an outage. Run quorate health for the reasons.", OptionalNumber(|c| c.balancer.as_ref().map(|b| count_to_f64(b.repair.blocked_replicas())))),
    MetricDefinition::new("–", "quorate_plugin_seconds_total", Counter, "The time that each placer, manager or policy has taken on the event loop since the start, in seconds. The label plugin names it.", Samples(write_total_plugin_times)),
    MetricDefinition::new("–", "quorate_plugin_max_seconds", Gauge, "The longest time that each plugin has taken for one request or periodic task since the start, in seconds. A time near the fetch timeout causes an election.", Samples(write_max_plugin_times)),
    MetricDefinition::new("–", "quorate_unfinished_decisions", Gauge, "The number of long operations, such as fencing a broker, that the controller has split into steps and has not finished yet.", Number(|c| count_to_f64(c.paused_job_count))),
];

/// The metrics of the metadata, and those of controllers that depend on the quorum or the event
/// loop.
#[rustfmt::skip]
pub const KAFKA_METRICS: &[MetricDefinition<KafkaMetrics>] = &[
    MetricDefinition::new("kafka.controller:type=KafkaController,name=LastAppliedRecordLagMs", "kafka_controller_kafkacontroller_lastappliedrecordlagms", Gauge, "The age of the last record that this controller applied, in milliseconds since the record was appended to the log.", OptionalNumber(|m| m.controller.as_ref().map(|c| (m.node.timestamp.0 - last_applied_timestamp(c)) as f64))),
    MetricDefinition::new("kafka.controller:type=KafkaController,name=LastCommittedRecordOffset", "kafka_controller_kafkacontroller_lastcommittedrecordoffset", Gauge, "The offset of the last record that this controller knows to be committed, or -1 if there is none.", OptionalNumber(|m| m.controller.as_ref().map(|_| offset_to_f64(m.node.quorum.high_watermark.map(|end| end - 1))))),
    MetricDefinition::new("kafka.controller:type=KafkaController,name=IgnoredStaticVoters", "kafka_controller_kafkacontroller_ignoredstaticvoters", Gauge, "1 if controller.quorum.voters is set but ignored because the metadata log contains the voter set, 0 otherwise.", OptionalNumber(|m| m.controller.as_ref().map(|_| f64::from(m.node.quorum.ignores_static_voters)))),
    MetricDefinition::new("kafka.controller:type=ControllerEventManager,name=AvgIdleRatio", "kafka_controller_controllereventmanager_avgidleratio", Gauge, "The fraction of time that the controller's event loop was idle, from 0 to 1.", OptionalNumber(|m| m.controller.as_ref().and(m.node.event_loop.idle_ratio))),
    MetricDefinition::new("kafka.server:type=MetadataLoader,name=CurrentMetadataVersion", "kafka_server_metadataloader_currentmetadataversion", Gauge, "The current level of the feature metadata.version.", Number(|m| f64::from(m.metadata_version))),
    MetricDefinition::new("kafka.server:type=MetadataLoader,name=CurrentControllerId", "kafka_server_metadataloader_currentcontrollerid", Gauge, "The id of the active controller, or -1 if this node has no live leader.", Number(|m| node_id_to_f64(m.node.quorum.leader))),
    MetricDefinition::new("kafka.server:type=MetadataLoader,name=FinalizedLevel,featureName=NAME", "kafka_server_metadataloader_finalizedlevel", Gauge, "The finalized level of each feature, by the label featureName.", Samples(write_feature_levels)),
];

/// Writes all metrics that have a value in Prometheus' text format.
pub fn prometheus_text(metrics: &KafkaMetrics) -> String {
    let mut text = PrometheusText::default();
    if let Some(controller) = &metrics.controller {
        write_metrics(&mut text, CONTROLLER_METRICS, controller);
    }
    write_metrics(&mut text, KAFKA_METRICS, metrics);
    write_metrics(&mut text, NODE_METRICS, &metrics.node);
    text.into()
}

fn last_applied_timestamp(controller: &ControllerMetrics) -> i64 {
    controller.last_applied.map_or(-1, |(_, at)| at.0)
}

fn write_registration_states(metrics: &ControllerMetrics, text: &mut PrometheusText) {
    for broker in &metrics.brokers {
        text.write_sample("", &[("broker", &broker.id)], f64::from(broker.state as u8));
    }
}

fn write_ejections(metrics: &ControllerMetrics, text: &mut PrometheusText) {
    for broker in &metrics.brokers {
        if let Some(cause) = broker.ejection {
            text.write_sample("", &[("worker", &broker.id), ("cause", &cause.name())], 1.0);
        }
    }
}

fn write_heartbeat_ages(metrics: &ControllerMetrics, text: &mut PrometheusText) {
    for broker in &metrics.brokers {
        if let Some(since) = broker.since_heartbeat {
            text.write_sample("", &[("broker", &broker.id)], since.as_millis() as f64);
        }
    }
}

fn write_total_plugin_times(metrics: &ControllerMetrics, text: &mut PrometheusText) {
    for (plugin, time) in &metrics.plugin_times {
        text.write_sample("", &[("plugin", plugin)], time.total.as_secs_f64());
    }
}

fn write_max_plugin_times(metrics: &ControllerMetrics, text: &mut PrometheusText) {
    for (plugin, time) in &metrics.plugin_times {
        text.write_sample("", &[("plugin", plugin)], time.max.as_secs_f64());
    }
}

fn write_queue_times(metrics: &ControllerMetrics, text: &mut PrometheusText) {
    let total_ms = duration_to_ms(metrics.engine.queue_time);
    text.write_sample("_sum", &[], total_ms);
    text.write_sample("_count", &[], metrics.engine.queue_time_count as f64);
}

fn write_feature_levels(metrics: &KafkaMetrics, text: &mut PrometheusText) {
    for (name, level) in &metrics.features {
        text.write_sample("", &[("featureName", &to_camel_case(name))], f64::from(*level));
    }
}

/// A feature name in Kafka's style for metrics: `metadata.version` is `metadataVersion`.
fn to_camel_case(name: &str) -> String {
    let mut words = name.split('.');
    let mut joined = words.next().unwrap_or_default().to_owned();
    for word in words {
        let mut letters = word.chars();
        joined.extend(letters.next().into_iter().flat_map(char::to_uppercase));
        joined.extend(letters.flat_map(char::to_lowercase));
    }
    joined
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn feature_names_are_those_of_kafka() {
        assert_eq!(to_camel_case("metadata.version"), "metadataVersion");
        assert_eq!(
            to_camel_case("eligible.leader.replicas.version"),
            "eligibleLeaderReplicasVersion"
        );
        assert_eq!(to_camel_case("kraft"), "kraft");
    }

    #[test]
    fn prometheus_names_follow_from_kafkas_names() {
        fn names<M>(metrics: &[MetricDefinition<M>]) -> Vec<(&'static str, &'static str)> {
            metrics.iter().map(|metric| (metric.mbean, metric.name)).collect()
        }
        let all = [names(CONTROLLER_METRICS), names(NODE_METRICS), names(KAFKA_METRICS)].concat();
        let (own, kafka): (Vec<_>, Vec<_>) = all.into_iter().partition(|(kafka, _)| *kafka == "–");
        assert!(own.iter().all(|(_, name)| name.starts_with("quorate_")));
        for (kafka, metric) in kafka {
            let (bean, attribute) = kafka.split_once(", ").unwrap_or((kafka, ""));
            let words =
                bean.split([':', ',']).map(|word| word.split_once('=').unwrap_or(("", word)));
            let kept = words.filter(|(key, _)| ["", "type", "name"].contains(key));
            let mut words: Vec<String> = kept.map(|(_, word)| word.replace(['.'], "_")).collect();
            words.retain(|word| !word.is_empty());
            if let Some(kind) = words.get_mut(1) {
                *kind = kind.replace('-', "");
            }
            words.extend((!attribute.is_empty()).then(|| attribute.replace('-', "_")));
            let name = words.join("_").to_lowercase();
            let name = match name.strip_suffix("persec") {
                Some(name) => format!("{name}_total"),
                None => name,
            };
            assert_eq!(metric, name, "{kafka}");
        }
    }
}
