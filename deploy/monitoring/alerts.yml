# Alerts for the controllers in the job "quorate". For a second cluster, copy this file and replace the job's name.
# docs/operations/monitoring.md explains them, and `promtool test rules alerts.test.yml` tests them.
#
# A controller that is cut off keeps serving its last metadata, and finds all others silent. So the rules about
# brokers and partitions ask only ready controllers, and the rule about voters only those with a leader.
groups:
  - name: quorate-quorum
    rules:
      # `absent` also fires when service discovery has dropped the targets.
      - alert: QuorateAllControllersDown
        expr: absent(up{job="quorate"} == 1)
        for: 5s
        labels:
          job: quorate
          severity: critical
        annotations:
          summary: No controller can be scraped.

      - alert: QuorateNoLeader
        expr: |
          max by (job) (up{job="quorate"} == 1)
            unless max by (job) (quorate_has_leader{job="quorate"} == 1)
        for: 10s
        labels:
          severity: critical
        annotations:
          summary: The quorum has no leader, so no metadata can change.

      - alert: QuorateSplitBrain
        expr: quorate_split_brain{job="quorate"} == 1
        for: 5s
        labels:
          severity: critical
        annotations:
          summary: The controller at {{ $labels.instance }} is not the only leader with its cluster id.

      - alert: QuorateStorageFailed
        expr: quorate_storage_failed{job="quorate"} == 1
        for: 5s
        labels:
          severity: critical
        annotations:
          summary: The disk of the controller at {{ $labels.instance }} hangs or has lost files.

      - alert: QuorateDiskNearlyFull
        expr: quorate_storage_nearly_full{job="quorate"} == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The disk of the controller at {{ $labels.instance }} is nearly full.

      - alert: QuorateDiskSlow
        expr: quorate_storage_slow{job="quorate"} == 1
        for: 15s
        labels:
          severity: warning
        annotations:
          summary: The disk of the controller at {{ $labels.instance }} is slow.

      - alert: QuorateLinkSlow
        expr: quorate_link_slow{job="quorate"} == 1
        for: 15s
        labels:
          severity: warning
        annotations:
          summary: A network link of the controller at {{ $labels.instance }} is slow.

      - alert: QuorateControllerDown
        expr: up{job="quorate"} == 0
        for: 10s
        labels:
          severity: warning
        annotations:
          summary: The controller at {{ $labels.instance }} cannot be scraped.

      # It also finds a voter that is no target any more, or that runs and does not replicate.
      - alert: QuorateVoterSilent
        expr: |
          max by (job, voter) (
            quorate_voter_silent{job="quorate"} == 1 and on (job, instance) quorate_has_leader == 1
          )
        for: 5s
        labels:
          severity: warning
        annotations:
          summary: The leader does not hear from voter {{ $labels.voter }}.

      - alert: QuorateControllerNotReady
        expr: quorate_ready{job="quorate"} == 0 and on (job) quorate_has_leader == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: The controller at {{ $labels.instance }} does not reach the leader or does not become ready.

      # A rolling restart takes one election for each controller at most.
      - alert: QuorateFrequentElections
        expr: max by (job) (changes(kafka_server_raftmetrics_current_epoch{job="quorate"}[10m])) > 5
        labels:
          severity: warning
        annotations:
          summary: The quorum has held {{ $value }} elections or more in ten minutes.

  - name: quorate-cluster
    rules:
      - alert: QuorateBrokerFenced
        expr: |
          max by (job, broker) (
            kafka_controller_kafkacontroller_brokerregistrationstate{job="quorate"} == 10
              and on (job, instance) quorate_ready == 1
          )
        for: 5s
        labels:
          severity: warning
        annotations:
          summary: Broker {{ $labels.broker }} is fenced.

      - alert: QuoratePartitionsOffline
        expr: |
          max by (job) (
            kafka_controller_kafkacontroller_offlinepartitionscount{job="quorate"} > 0
              and on (job, instance) quorate_ready == 1
          )
        for: 5s
        labels:
          severity: critical
        annotations:
          summary: "Partitions without a leader: {{ $value }}. `quorate health` gives the reason, and `quorate topics elect` ends a wait for an operator."

      - alert: QuoratePartitionsBelowMinIsr
        expr: |
          max by (job) (
            quorate_partitions_below_min_isr{job="quorate"} > 0 and on (job, instance) quorate_ready == 1
          )
        for: 5s
        labels:
          severity: critical
        annotations:
          summary: "Partitions below their minimum ISR, which refuse writes with acks=all: {{ $value }}."

      # Each step of a rolling restart leaves partitions under-replicated, so the wait begins when all brokers are back.
      - alert: QuoratePartitionsUnderReplicated
        expr: |
          max by (job) (
            quorate_partitions_under_replicated{job="quorate"} > 0
              and on (job, instance) quorate_ready == 1
              unless on (job, instance) kafka_controller_kafkacontroller_fencedbrokercount > 0
          )
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Partitions that lack an in-sync replica although all brokers run: {{ $value }}."

      # A short pause of the balancer, or a rolling restart that looks like an outage, should not fire the alert.
      - alert: QuorateRepairBlocked
        expr: |
          max by (job) (
            quorate_repair_blocked_replicas{job="quorate"} > 0 and on (job, instance) quorate_ready == 1
          )
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Replicas that the repair cannot replace without an operator: {{ $value }}."

      - alert: QuorateShardsUnserved
        expr: |
          max by (job) (
            quorate_shards_unserved{job="quorate"} > 0 and on (job, instance) quorate_ready == 1
          )
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: "Shards that are not served: {{ $value }}."

      - alert: QuorateWorkerEjected
        expr: |
          max by (job, worker, cause) (
            quorate_worker_ejected{job="quorate"} and on (job, instance) quorate_ready == 1
          )
        for: 15s
        labels:
          severity: warning
        annotations:
          summary: "Worker {{ $labels.worker }} is ejected: {{ $labels.cause }}."

      - alert: QuorateShardsStuck
        expr: |
          max by (job) (
            quorate_shards_stuck{job="quorate"} > 0 and on (job, instance) quorate_ready == 1
          )
        for: 5s
        labels:
          severity: warning
        annotations:
          summary: "Shards whose move or deletion takes long: {{ $value }}."

      - alert: QuorateUncleanLeaderElection
        expr: |
          max by (job) (
            increase(kafka_controller_controllerstats_uncleanleaderelections_total{job="quorate"}[10m])
          ) > 0
        labels:
          severity: warning
        annotations:
          summary: A replica outside the ISR has become a leader, so acknowledged records may be lost.

  - name: quorate-controllers
    rules:
      # Old authorities stay in trust stores during a rotation, and nothing checks their expiry.
      - alert: QuorateCertificateExpiring
        expr: |
          min without (listener, store) (quorate_certificate_expiry_timestamp_seconds{job="quorate", store="key"})
            - time() < 14 * 24 * 3600
        labels:
          severity: warning
        annotations:
          summary: A certificate of the controller at {{ $labels.instance }} expires within 14 days, or has expired.

      # The parts of a store may be replaced one after the other.
      - alert: QuorateCertificatesRejected
        expr: quorate_certificates_rejected{job="quorate"} == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The controller at {{ $labels.instance }} rejects its changed key or trust stores. Do not restart it.

      - alert: QuorateMetadataErrors
        expr: increase(kafka_controller_kafkacontroller_metadataerrorcount{job="quorate"}[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: A request or a task has failed on the controller at {{ $labels.instance }} because of a bug.

      # The window of each latency is shorter than `for`, so a single stall does not fire.
      - alert: QuorateSyncLatencyHigh
        expr: |
          histogram_quantile(0.9, rate(quorate_sync_duration_seconds_bucket{job="quorate"}[2m])) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A tenth of the syncs of the controller at {{ $labels.instance }} take more than 100 ms.

      - alert: QuorateCommitLatencyHigh
        expr: |
          histogram_quantile(0.9, rate(quorate_commit_duration_seconds_bucket{job="quorate"}[2m])) > 0.5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A tenth of the commits of the controller at {{ $labels.instance }} take more than 500 ms.

      - alert: QuorateHeartbeatLatencyHigh
        expr: |
          histogram_quantile(0.9, rate(quorate_request_duration_seconds_bucket{job="quorate", request="BrokerHeartbeat"}[2m])) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A tenth of the heartbeats wait more than 1 s for the controller at {{ $labels.instance }}.

      # The metric keeps its maximum for up to a minute, so a single stall does not fire.
      - alert: QuorateEventLoopSlow
        expr: quorate_event_loop_poll_interval_max_seconds{job="quorate"} > 0.5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The controller at {{ $labels.instance }} keeps delaying heartbeats by more than half a second.

  # The metrics of `WorkerStatus` and `RouterStatus`, in whichever jobs scrape your own programs.
  - name: quorate-workers
    rules:
      - alert: QuorateWorkerLeaseExpired
        expr: quorate_worker_lease_remaining_seconds == 0
        for: 10s
        labels:
          severity: critical
        annotations:
          summary: The lease of the worker at {{ $labels.instance }} has expired.

      - alert: QuorateWorkerCutOff
        expr: quorate_worker_controller_contact_age_seconds > 15
        for: 5s
        labels:
          severity: warning
        annotations:
          summary: The worker at {{ $labels.instance }} does not reach the controllers.

      - alert: QuorateWorkerCallsFailing
        expr: increase(quorate_worker_call_failures_total{method=~"open|close"}[1m]) > 0
        labels:
          severity: warning
        annotations:
          summary: Shards fail to {{ $labels.method }} on the worker at {{ $labels.instance }}.

      - alert: QuorateWorkerCallsSlow
        expr: |
          histogram_quantile(0.9, rate(quorate_worker_call_duration_seconds_bucket{method=~"open|close"}[2m])) > 10
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A tenth of the shards take more than 10 s to {{ $labels.method }} on the worker at {{ $labels.instance }}.

      - alert: QuorateRouterCutOff
        expr: quorate_router_controller_contact_age_seconds > 15
        for: 5s
        labels:
          severity: warning
        annotations:
          summary: The router at {{ $labels.instance }} does not reach the controllers, and keeps its last routes.

  # The metrics of `StoreConfig::with_http_server`, in whichever jobs scrape the nodes of your store.
  - name: quorate-stores
    rules:
      - alert: QuorateStoreReplicaOffline
        expr: count by (job, instance) (quorate_store_replica_offline == 1)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Replicas that have failed and are not being rebuilt at {{ $labels.instance }}: {{ $value }}."

      - alert: QuorateStoreEntryDamaged
        expr: count by (job, instance) (quorate_store_replica_damaged == 1)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Replicas with an entry that no other replica supplies at {{ $labels.instance }}: {{ $value }}."

      - alert: QuorateStoreEntriesLost
        expr: count by (job, instance) (quorate_store_replica_lost_entries == 1)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Replicas that have lost committed entries at {{ $labels.instance }}: {{ $value }}."

      - alert: QuorateStoreReplicaSuspect
        expr: count by (job, instance) (quorate_store_replica_suspect == 1)
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "Replicas that may have lost entries and do not catch up at {{ $labels.instance }}: {{ $value }}."

      - alert: QuorateStoreStateFailed
        expr: count by (job, instance) (quorate_store_state_failed == 1 or quorate_store_checkpoint_failed == 1)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "States that have failed or write no checkpoint at {{ $labels.instance }}: {{ $value }}."

      - alert: QuorateStoreFollowerLagging
        expr: count by (job, instance) (quorate_store_replica_lag > 4096)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Followers that stay more than one batch behind their leader at {{ $labels.instance }}: {{ $value }}."
