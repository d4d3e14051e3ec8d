# promtool test rules alerts.test.yml
#
# The series have a sample every five seconds, as with prometheus.yml. Most faults begin at 60 s.
rule_files:
  - alerts.yml
evaluation_interval: 5s

tests:
  - name: a healthy cluster fires nothing, also during an election and a quick restart
    interval: 5s
    input_series:
      - {series: 'up{job="quorate", instance="a"}', values: 1x11 0 0 1x110}
      - {series: 'up{job="quorate", instance="b"}', values: 1x124}
      - {series: 'quorate_has_leader{job="quorate", instance="a"}', values: 1x11 stale _ 1x110}
      - {series: 'quorate_has_leader{job="quorate", instance="b"}', values: 1x11 0 1x111}
      - {series: 'quorate_ready{job="quorate", instance="a"}', values: 1x11 stale _ 0 1x109}
      - {series: 'quorate_ready{job="quorate", instance="b"}', values: 1x11 0 1x111}
      - {series: 'quorate_voter_silent{job="quorate", instance="b", voter="1"}', values: 0x12 1 0x110}
      - {series: 'kafka_server_raftmetrics_current_epoch{job="quorate", instance="b"}', values: 1x11 2x112}
      - {series: 'kafka_controller_kafkacontroller_brokerregistrationstate{job="quorate", instance="b", broker="4"}', values: 30x124}
      - {series: 'kafka_controller_kafkacontroller_offlinepartitionscount{job="quorate", instance="b"}', values: 0x124}
      - {series: 'quorate_partitions_below_min_isr{job="quorate", instance="b"}', values: 0x124}
      - {series: 'quorate_event_loop_poll_interval_max_seconds{job="quorate", instance="b"}', values: 0.01x11 0.9x11 0.01x100}
      # Errors from long ago, which the restart resets.
      - {series: 'kafka_controller_kafkacontroller_metadataerrorcount{job="quorate", instance="a"}', values: 3x11 stale _ 0x110}
      - {series: 'kafka_controller_controllerstats_uncleanleaderelections_total{job="quorate", instance="a"}', values: 3x11 stale _ 0x110}
      # 15 days, and an authority that has expired.
      - {series: 'quorate_certificate_expiry_timestamp_seconds{job="quorate", instance="b", store="key"}', values: 1296000x124}
      - {series: 'quorate_certificate_expiry_timestamp_seconds{job="quorate", instance="b", store="trust"}', values: 0x124}
      # A key that is replaced ten seconds before its certificate.
      - {series: 'quorate_certificates_rejected{job="quorate", instance="b"}', values: 0x11 1 1 0x110}
      - {series: 'up{job="other", instance="c"}', values: 0x124}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[11m])', eval_time: 10m, exp_samples: []}

  - name: one controller is dead, and then all
    interval: 5s
    input_series:
      - {series: 'up{job="quorate", instance="a"}', values: 1x11 0x24}
      - {series: 'up{job="quorate", instance="b"}', values: 1x23 0x12}
      - {series: 'quorate_has_leader{job="quorate", instance="b"}', values: 1x23 stale}
      - {series: 'up{job="other", instance="c"}', values: 1x36}
    alert_rule_test:
      - eval_time: 70s
        alertname: QuorateControllerDown
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations: {summary: The controller at a cannot be scraped.}
      - {eval_time: 115s, alertname: QuorateAllControllersDown, exp_alerts: []}
      - eval_time: 125s
        alertname: QuorateAllControllersDown
        exp_alerts: &all_down
          - exp_labels: {job: quorate, severity: critical}
            exp_annotations: {summary: No controller can be scraped.}

  - name: all targets vanish from service discovery
    interval: 5s
    input_series:
      - {series: 'up{job="quorate", instance="a"}', values: 1x11 stale}
    alert_rule_test:
      - {eval_time: 65s, alertname: QuorateAllControllersDown, exp_alerts: *all_down}
      - {eval_time: 30m, alertname: QuorateAllControllersDown, exp_alerts: *all_down}

  - name: the survivor has no leader, although another cluster has one
    interval: 5s
    input_series:
      - {series: 'up{job="quorate", instance="a"}', values: 1x24}
      - {series: 'quorate_has_leader{job="quorate", instance="a"}', values: 1x11 0x12}
      - {series: 'quorate_has_leader{job="other", instance="c"}', values: 1x24}
    alert_rule_test:
      - eval_time: 70s
        alertname: QuorateNoLeader
        exp_alerts: &no_leader
          - exp_labels: {job: quorate, severity: critical}
            exp_annotations: {summary: "The quorum has no leader, so no metadata can change."}

  - name: a controller that waits for the other initial voters has no metrics of the quorum
    interval: 5s
    input_series:
      - {series: 'up{job="quorate", instance="a"}', values: 1x12}
    alert_rule_test:
      - {eval_time: 10s, alertname: QuorateNoLeader, exp_alerts: *no_leader}

  - name: controller 2 is cut off; it blames the leader and has old metadata, and only it is named
    interval: 5s
    input_series:
      - {series: 'up{job="quorate", instance="a"}', values: 1x48}
      - {series: 'quorate_has_leader{job="quorate", instance="a"}', values: 1x48}
      - {series: 'quorate_has_leader{job="quorate", instance="b"}', values: 0x48}
      - {series: 'quorate_ready{job="quorate", instance="a"}', values: 1x48}
      - {series: 'quorate_ready{job="quorate", instance="b"}', values: 0x48}
      - {series: 'quorate_voter_silent{job="quorate", instance="a", voter="2"}', values: 0 1x47}
      - {series: 'quorate_voter_silent{job="quorate", instance="b", voter="1"}', values: 0 1x47}
      - {series: 'kafka_controller_kafkacontroller_brokerregistrationstate{job="quorate", instance="b", broker="4"}', values: 10x48}
      - {series: 'kafka_controller_kafkacontroller_offlinepartitionscount{job="quorate", instance="b"}', values: 1x48}
      - {series: 'quorate_partitions_below_min_isr{job="quorate", instance="b"}', values: 1x48}
    alert_rule_test:
      - eval_time: 10s
        alertname: QuorateVoterSilent
        exp_alerts:
          - exp_labels: {job: quorate, voter: "2", severity: warning}
            exp_annotations: {summary: The leader does not hear from voter 2.}
      - eval_time: 2m
        alertname: QuorateControllerNotReady
        exp_alerts:
          - exp_labels: {job: quorate, instance: b, severity: warning}
            exp_annotations: {summary: The controller at b does not reach the leader or does not become ready.}
    promql_expr_test:
      - {expr: 'count(ALERTS)', eval_time: 3m, exp_samples: [{labels: '{}', value: 2}]}

  - name: a broker is fenced; every controller reports it, and each alert fires once
    interval: 5s
    input_series:
      - {series: 'quorate_ready{job="quorate", instance="a", pod="a"}', values: 1x24}
      - {series: 'quorate_ready{job="quorate", instance="b", pod="b"}', values: 1x24}
      - {series: 'kafka_controller_kafkacontroller_brokerregistrationstate{job="quorate", instance="a", pod="a", broker="4"}', values: 30x11 10x12}
      - {series: 'kafka_controller_kafkacontroller_brokerregistrationstate{job="quorate", instance="b", pod="b", broker="4"}', values: 30x11 10x12}
      - {series: 'kafka_controller_kafkacontroller_brokerregistrationstate{job="quorate", instance="b", pod="b", broker="5"}', values: 30x11 20x12}
      - {series: 'kafka_controller_kafkacontroller_offlinepartitionscount{job="quorate", instance="a", pod="a"}', values: 0x11 2x12}
      - {series: 'kafka_controller_kafkacontroller_offlinepartitionscount{job="quorate", instance="b", pod="b"}', values: 0x11 2x12}
      - {series: 'quorate_partitions_below_min_isr{job="quorate", instance="a", pod="a"}', values: 0x11 7x12}
      - {series: 'quorate_partitions_below_min_isr{job="quorate", instance="b", pod="b"}', values: 0x11 7x12}
    alert_rule_test:
      - eval_time: 65s
        alertname: QuorateBrokerFenced
        exp_alerts:
          - exp_labels: {job: quorate, broker: "4", severity: warning}
            exp_annotations: {summary: Broker 4 is fenced.}
      - eval_time: 65s
        alertname: QuoratePartitionsOffline
        exp_alerts:
          - exp_labels: {job: quorate, severity: critical}
            exp_annotations: {summary: "Partitions without a leader: 2. `quorate health` gives the reason, and `quorate topics elect` ends a wait for an operator."}
      - eval_time: 65s
        alertname: QuoratePartitionsBelowMinIsr
        exp_alerts:
          - exp_labels: {job: quorate, severity: critical}
            exp_annotations: {summary: "Partitions below their minimum ISR, which refuse writes with acks=all: 7."}

  - name: a shard that fails for a moment fires nothing; one that keeps failing and a stuck one do
    interval: 5s
    input_series:
      - {series: 'quorate_ready{job="quorate", instance="a"}', values: 1x24}
      - {series: 'quorate_shards_unserved{job="quorate", instance="a"}', values: 0 1 1 0x8 3x12}
      - {series: 'quorate_shards_stuck{job="quorate", instance="a"}', values: 0x11 2x12}
      - {series: 'quorate_worker_ejected{job="quorate", instance="a", worker="7", cause="failed_shards"}', values: _x11 1x12}
    alert_rule_test:
      - {eval_time: 10s, alertname: QuorateShardsUnserved, exp_alerts: []}
      - eval_time: 80s
        alertname: QuorateShardsUnserved
        exp_alerts:
          - exp_labels: {job: quorate, severity: critical}
            exp_annotations: {summary: "Shards that are not served: 3."}
      - eval_time: 80s
        alertname: QuorateWorkerEjected
        exp_alerts:
          - exp_labels: {job: quorate, severity: warning, worker: "7", cause: failed_shards}
            exp_annotations: {summary: "Worker 7 is ejected: failed_shards."}
      - eval_time: 80s
        alertname: QuorateShardsStuck
        exp_alerts:
          - exp_labels: {job: quorate, severity: warning}
            exp_annotations: {summary: "Shards whose move or deletion takes long: 2."}

  - name: elections, errors and stalls
    interval: 5s
    input_series:
      - {series: 'kafka_server_raftmetrics_current_epoch{job="quorate", instance="a"}', values: 1x11 2+1x5 7x60}
      - {series: 'kafka_controller_controllerstats_uncleanleaderelections_total{job="quorate", instance="a"}', values: 0x11 1x66}
      - {series: 'kafka_controller_kafkacontroller_metadataerrorcount{job="quorate", instance="a"}', values: 0x11 1x66}
      - {series: 'quorate_event_loop_poll_interval_max_seconds{job="quorate", instance="a"}', values: 0.01x11 0.9x66}
    alert_rule_test:
      - eval_time: 6m
        alertname: QuorateFrequentElections
        exp_alerts:
          - exp_labels: {job: quorate, severity: warning}
            exp_annotations: {summary: The quorum has held 6 elections or more in ten minutes.}
      - eval_time: 60s
        alertname: QuorateUncleanLeaderElection
        exp_alerts:
          - exp_labels: {job: quorate, severity: warning}
            exp_annotations: {summary: "A replica outside the ISR has become a leader, so acknowledged records may be lost."}
      - eval_time: 60s
        alertname: QuorateMetadataErrors
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations: {summary: A request or a task has failed on the controller at a because of a bug.}
      - eval_time: 6m
        alertname: QuorateEventLoopSlow
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations: {summary: The controller at a keeps delaying heartbeats by more than half a second.}

  - name: a certificate has 14 days left after 30 s, and is renewed after 60 s
    interval: 5s
    input_series:
      - {series: 'quorate_certificate_expiry_timestamp_seconds{job="quorate", instance="a", listener="CONTROLLER", store="key"}', values: 1209630x11 9000000x12}
      - {series: 'quorate_certificate_expiry_timestamp_seconds{job="quorate", instance="a", store="key"}', values: 1209630x11 9000000x12}
    alert_rule_test:
      - {eval_time: 30s, alertname: QuorateCertificateExpiring, exp_alerts: []}
      - eval_time: 35s
        alertname: QuorateCertificateExpiring
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations: {summary: "A certificate of the controller at a expires within 14 days, or has expired."}
      - {eval_time: 60s, alertname: QuorateCertificateExpiring, exp_alerts: []}

  - name: a key store is rejected after 60 s, and corrected after 180 s
    interval: 5s
    input_series:
      - {series: 'quorate_certificates_rejected{job="quorate", instance="a"}', values: 0x11 1x23 0x2}
    alert_rule_test:
      - eval_time: 120s
        alertname: QuorateCertificatesRejected
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations: {summary: The controller at a rejects its changed key or trust stores. Do not restart it.}
      - {eval_time: 180s, alertname: QuorateCertificatesRejected, exp_alerts: []}

  - name: a split brain and faults of the storage begin after 60 s, and end after 180 s
    interval: 5s
    input_series:
      - {series: 'quorate_split_brain{job="quorate", instance="a"}', values: 0x11 1x23 0x2}
      - {series: 'quorate_storage_failed{job="quorate", instance="a"}', values: 0x11 1x23 0x2}
      - {series: 'quorate_storage_nearly_full{job="quorate", instance="a"}', values: 0x11 1x23 0x2}
    alert_rule_test:
      - eval_time: 120s
        alertname: QuorateSplitBrain
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: critical}
            exp_annotations: {summary: The controller at a is not the only leader with its cluster id.}
      - {eval_time: 180s, alertname: QuorateSplitBrain, exp_alerts: []}
      - eval_time: 120s
        alertname: QuorateStorageFailed
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: critical}
            exp_annotations: {summary: The disk of the controller at a hangs or has lost files.}
      - {eval_time: 180s, alertname: QuorateStorageFailed, exp_alerts: []}
      - eval_time: 120s
        alertname: QuorateDiskNearlyFull
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations: {summary: The disk of the controller at a is nearly full.}
      - {eval_time: 180s, alertname: QuorateDiskNearlyFull, exp_alerts: []}

  - name: workers and routers that are cut off or fail; b only sees a failover or restarts
    interval: 5s
    input_series:
      - {series: 'quorate_worker_lease_remaining_seconds{job="w", instance="a"}', values: 8x11 0x12 8x20}
      - {series: 'quorate_worker_lease_remaining_seconds{job="w", instance="b"}', values: 8x11 0 8x30}
      - {series: 'quorate_worker_controller_contact_age_seconds{job="w", instance="a"}', values: 0x11 5+5x12 0x20}
      - {series: 'quorate_worker_controller_contact_age_seconds{job="w", instance="b"}', values: 0x11 4 0x30}
      - {series: 'quorate_worker_call_failures_total{job="w", instance="a", method="open"}', values: 0x19 1x24}
      - {series: 'quorate_worker_call_failures_total{job="w", instance="b", method="open"}', values: 3x11 0x30}
      - {series: 'quorate_router_controller_contact_age_seconds{job="w", instance="a"}', values: 0x11 5+5x12 0x20}
      - {series: 'quorate_router_controller_contact_age_seconds{job="w", instance="b"}', values: 0x11 4 0x30}
    alert_rule_test:
      - {eval_time: 65s, alertname: QuorateWorkerLeaseExpired, exp_alerts: []}
      - eval_time: 120s
        alertname: QuorateWorkerLeaseExpired
        exp_alerts:
          - exp_labels: {job: w, instance: a, severity: critical}
            exp_annotations: {summary: "The lease of the worker at a has expired."}
      - {eval_time: 180s, alertname: QuorateWorkerLeaseExpired, exp_alerts: []}
      - {eval_time: 65s, alertname: QuorateWorkerCutOff, exp_alerts: []}
      - eval_time: 120s
        alertname: QuorateWorkerCutOff
        exp_alerts:
          - exp_labels: {job: w, instance: a, severity: warning}
            exp_annotations: {summary: "The worker at a does not reach the controllers."}
      - {eval_time: 180s, alertname: QuorateWorkerCutOff, exp_alerts: []}
      - {eval_time: 65s, alertname: QuorateWorkerCallsFailing, exp_alerts: []}
      - eval_time: 120s
        alertname: QuorateWorkerCallsFailing
        exp_alerts:
          - exp_labels: {job: w, instance: a, method: open, severity: warning}
            exp_annotations: {summary: "Shards fail to open on the worker at a."}
      - {eval_time: 180s, alertname: QuorateWorkerCallsFailing, exp_alerts: []}
      - {eval_time: 65s, alertname: QuorateRouterCutOff, exp_alerts: []}
      - eval_time: 120s
        alertname: QuorateRouterCutOff
        exp_alerts:
          - exp_labels: {job: w, instance: a, severity: warning}
            exp_annotations: {summary: "The router at a does not reach the controllers, and keeps its last routes."}
      - {eval_time: 180s, alertname: QuorateRouterCutOff, exp_alerts: []}

  - name: a disk and a link are slow from 60 s to 180 s
    interval: 5s
    input_series:
      - {series: 'quorate_storage_slow{job="quorate", instance="a"}', values: 0x11 1x23 0x2}
      - {series: 'quorate_link_slow{job="quorate", instance="a"}', values: 0x11 1x23 0x2}
    alert_rule_test:
      - eval_time: 75s
        alertname: QuorateDiskSlow
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations: {summary: The disk of the controller at a is slow.}
      - {eval_time: 180s, alertname: QuorateDiskSlow, exp_alerts: []}
      - eval_time: 75s
        alertname: QuorateLinkSlow
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations: {summary: A network link of the controller at a is slow.}
      - {eval_time: 180s, alertname: QuorateLinkSlow, exp_alerts: []}

  - name: a fifth of the operations are slow for ten minutes; b stalls once, and fetches and prepares may take long
    interval: 5s
    input_series:
      - {series: 'quorate_sync_duration_seconds_bucket{job="quorate", instance="a", le="0.1"}', values: 0+8x120 970+10x39}
      - {series: 'quorate_sync_duration_seconds_bucket{job="quorate", instance="a", le="0.25"}', values: 0+10x160}
      - {series: 'quorate_sync_duration_seconds_bucket{job="quorate", instance="a", le="+Inf"}', values: 0+10x160}
      - {series: 'quorate_sync_duration_seconds_bucket{job="quorate", instance="b", le="0.1"}', values: 0x160}
      - {series: 'quorate_sync_duration_seconds_bucket{job="quorate", instance="b", le="0.25"}', values: 0x59 9x100}
      - {series: 'quorate_sync_duration_seconds_bucket{job="quorate", instance="b", le="+Inf"}', values: 0x59 9x100}
      - {series: 'quorate_commit_duration_seconds_bucket{job="quorate", instance="a", le="0.5"}', values: 0+8x120 970+10x39}
      - {series: 'quorate_commit_duration_seconds_bucket{job="quorate", instance="a", le="1"}', values: 0+10x160}
      - {series: 'quorate_commit_duration_seconds_bucket{job="quorate", instance="a", le="+Inf"}', values: 0+10x160}
      - {series: 'quorate_request_duration_seconds_bucket{job="quorate", instance="a", request="BrokerHeartbeat", le="1"}', values: 0+8x120 970+10x39}
      - {series: 'quorate_request_duration_seconds_bucket{job="quorate", instance="a", request="BrokerHeartbeat", le="2.5"}', values: 0+10x160}
      - {series: 'quorate_request_duration_seconds_bucket{job="quorate", instance="a", request="BrokerHeartbeat", le="+Inf"}', values: 0+10x160}
      - {series: 'quorate_request_duration_seconds_bucket{job="quorate", instance="a", request="Fetch", le="1"}', values: 0+8x120 970+10x39}
      - {series: 'quorate_request_duration_seconds_bucket{job="quorate", instance="a", request="Fetch", le="2.5"}', values: 0+10x160}
      - {series: 'quorate_request_duration_seconds_bucket{job="quorate", instance="a", request="Fetch", le="+Inf"}', values: 0+10x160}
      - {series: 'quorate_worker_call_duration_seconds_bucket{job="w", instance="a", method="open", le="10"}', values: 0+8x120 970+10x39}
      - {series: 'quorate_worker_call_duration_seconds_bucket{job="w", instance="a", method="open", le="30"}', values: 0+10x160}
      - {series: 'quorate_worker_call_duration_seconds_bucket{job="w", instance="a", method="open", le="+Inf"}', values: 0+10x160}
      - {series: 'quorate_worker_call_duration_seconds_bucket{job="w", instance="a", method="prepare", le="10"}', values: 0+8x120 970+10x39}
      - {series: 'quorate_worker_call_duration_seconds_bucket{job="w", instance="a", method="prepare", le="30"}', values: 0+10x160}
      - {series: 'quorate_worker_call_duration_seconds_bucket{job="w", instance="a", method="prepare", le="+Inf"}', values: 0+10x160}
    alert_rule_test:
      - eval_time: 6m
        alertname: QuorateSyncLatencyHigh
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations: {summary: A tenth of the syncs of the controller at a take more than 100 ms.}
      - {eval_time: 12m, alertname: QuorateSyncLatencyHigh, exp_alerts: []}
      - eval_time: 6m
        alertname: QuorateCommitLatencyHigh
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations: {summary: A tenth of the commits of the controller at a take more than 500 ms.}
      - {eval_time: 12m, alertname: QuorateCommitLatencyHigh, exp_alerts: []}
      - eval_time: 6m
        alertname: QuorateHeartbeatLatencyHigh
        exp_alerts:
          - exp_labels: {job: quorate, request: BrokerHeartbeat, instance: a, severity: warning}
            exp_annotations: {summary: A tenth of the heartbeats wait more than 1 s for the controller at a.}
      - {eval_time: 12m, alertname: QuorateHeartbeatLatencyHigh, exp_alerts: []}
      - eval_time: 6m
        alertname: QuorateWorkerCallsSlow
        exp_alerts:
          - exp_labels: {job: w, method: open, instance: a, severity: warning}
            exp_annotations: {summary: A tenth of the shards take more than 10 s to open on the worker at a.}
      - {eval_time: 12m, alertname: QuorateWorkerCallsSlow, exp_alerts: []}

  - name: under-replicated partitions alert only after a rolling restart has ended
    interval: 1m
    input_series:
      - {series: 'quorate_ready{job="quorate", instance="a"}', values: 1x50}
      - {series: 'quorate_partitions_under_replicated{job="quorate", instance="a"}', values: 9x50}
      - {series: 'kafka_controller_kafkacontroller_fencedbrokercount{job="quorate", instance="a"}', values: 1 0x9 1 0x9 1 0x27}
    alert_rule_test:
      - eval_time: 32m
        alertname: QuoratePartitionsUnderReplicated
      - eval_time: 40m
        alertname: QuoratePartitionsUnderReplicated
        exp_alerts:
          - exp_labels: {job: quorate, severity: warning}
            exp_annotations: {summary: "Partitions that lack an in-sync replica although all brokers run: 9."}

  - name: a repair is blocked
    interval: 1m
    input_series:
      - series: 'quorate_ready{job="quorate", instance="a"}'
        values: 1x20
      - series: 'quorate_repair_blocked_replicas{job="quorate", instance="a"}'
        values: 0x2 4x17
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorateRepairBlocked
      - eval_time: 15m
        alertname: QuorateRepairBlocked
        exp_alerts:
          - exp_labels: {job: quorate, severity: warning}
            exp_annotations: {summary: "Replicas that the repair cannot replace without an operator: 4."}

  - name: the replicas of a store are sick
    interval: 1m
    input_series:
      - {series: 'quorate_store_replica_offline{job="s", instance="a", partition="t-0"}', values: 1x70}
      - {series: 'quorate_store_replica_damaged{job="s", instance="a", partition="t-0"}', values: 1x70}
      - {series: 'quorate_store_replica_lost_entries{job="s", instance="a", partition="t-0"}', values: 1x70}
      - {series: 'quorate_store_replica_suspect{job="s", instance="a", partition="t-0"}', values: 1x70}
      - {series: 'quorate_store_state_failed{job="s", instance="a", partition="t-0"}', values: 1x70}
      - {series: 'quorate_store_replica_lag{job="s", instance="a", partition="t-0"}', values: 5000x70}
    alert_rule_test:
      - {eval_time: 4m, alertname: QuorateStoreReplicaOffline, exp_alerts: []}
      - eval_time: 65m
        alertname: QuorateStoreReplicaOffline
        exp_alerts:
          - exp_labels: {job: s, instance: a, severity: critical}
            exp_annotations: {summary: "Replicas that have failed and are not being rebuilt at a: 1."}
      - {eval_time: 4m, alertname: QuorateStoreEntryDamaged, exp_alerts: []}
      - eval_time: 65m
        alertname: QuorateStoreEntryDamaged
        exp_alerts:
          - exp_labels: {job: s, instance: a, severity: critical}
            exp_annotations: {summary: "Replicas with an entry that no other replica supplies at a: 1."}
      - eval_time: 2m
        alertname: QuorateStoreEntriesLost
        exp_alerts:
          - exp_labels: {job: s, instance: a, severity: critical}
            exp_annotations: {summary: "Replicas that have lost committed entries at a: 1."}
      - {eval_time: 4m, alertname: QuorateStoreReplicaSuspect, exp_alerts: []}
      - eval_time: 65m
        alertname: QuorateStoreReplicaSuspect
        exp_alerts:
          - exp_labels: {job: s, instance: a, severity: warning}
            exp_annotations: {summary: "Replicas that may have lost entries and do not catch up at a: 1."}
      - {eval_time: 4m, alertname: QuorateStoreStateFailed, exp_alerts: []}
      - eval_time: 65m
        alertname: QuorateStoreStateFailed
        exp_alerts:
          - exp_labels: {job: s, instance: a, severity: critical}
            exp_annotations: {summary: "States that have failed or write no checkpoint at a: 1."}
      - {eval_time: 4m, alertname: QuorateStoreFollowerLagging, exp_alerts: []}
      - eval_time: 65m
        alertname: QuorateStoreFollowerLagging
        exp_alerts:
          - exp_labels: {job: s, instance: a, severity: warning}
            exp_annotations: {summary: "Followers that stay more than one batch behind their leader at a: 1."}
