# A Prometheus for three controllers with `quorate.metrics.listener=:9404`.
# With these intervals, the alerts for dead nodes and for partitions fire within 30 seconds.
global:
  scrape_interval: 5s
  scrape_timeout: 4s
  evaluation_interval: 5s

rule_files:
  - alerts.yml

scrape_configs:
  # The rules expect this name, and only the controllers of one cluster in the job.
  - job_name: quorate
    static_configs:
      - targets: [controller-1:9404, controller-2:9404, controller-3:9404]
