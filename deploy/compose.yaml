# Three controllers of quorate and three stock brokers on one machine; see docs/operations/running.md.
#
#   BOOTSTRAP=true docker compose --file deploy/compose.yaml up --build --wait   # only for a new cluster
#   docker compose --file deploy/compose.yaml up --wait
#
# Nothing is encrypted or authenticated, so the ports are published only on this machine.
name: quorate

x-cluster: &cluster
  # Each cluster needs its own id; `quorate random-uuid` prints one.
  CLUSTER_ID: q7Rk2mVxTQOa5nJc8LwZ1g
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  # The controllers apply these to new topics.
  KAFKA_DEFAULT_REPLICATION_FACTOR: "3"
  KAFKA_MIN_INSYNC_REPLICAS: "2"

x-controller-environment: &controller-environment
  <<: *cluster
  KAFKA_PROCESS_ROLES: controller
  KAFKA_LISTENERS: CONTROLLER://:9093
  KAFKA_CONTROLLER_QUORUM_VOTERS: 1@controller-1:9093,2@controller-2:9093,3@controller-3:9093
  KAFKA_QUORATE_METRICS_LISTENER: 0.0.0.0:9404
  # Only this machine and the other containers reach the controllers.
  KAFKA_QUORATE_OPEN_ACCESS: "true"
  KAFKA_QUORATE_STATUS_PAGE_NAMES_ENABLE: "true"

x-controller: &controller
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck:
    # The image has no HTTP client.
    test:
      - CMD
      - bash
      - -c
      - >-
        exec 3<>/dev/tcp/127.0.0.1/9404 &&
        printf 'GET /readyz HTTP/1.0\r\n\r\n' >&3 &&
        head -n 1 <&3 | grep -q ' 200 '
    interval: 5s
    timeout: 3s
    start_period: 60s

x-broker-environment: &broker-environment
  <<: *cluster
  KAFKA_PROCESS_ROLES: broker
  KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS: controller-1:9093,controller-2:9093,controller-3:9093
  KAFKA_LISTENERS: INTERNAL://:19092,HOST://:9092
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,INTERNAL:PLAINTEXT,HOST:PLAINTEXT
  KAFKA_INTER_BROKER_LISTENER_NAME: INTERNAL
  KAFKA_LOG_DIRS: /var/lib/kafka/data

x-broker: &broker
  image: docker.io/apache/kafka:4.2.0
  restart: unless-stopped
  stop_grace_period: 60s
  healthcheck:
    # A broker opens its listeners only when it is unfenced, and so can serve clients.
    test: [CMD, bash, -c, "exec 3<>/dev/tcp/127.0.0.1/9092"]
    interval: 5s
    timeout: 3s
    start_period: 120s
  # This also stops the brokers first, whose controlled shutdown needs the controllers.
  depends_on:
    controller-1: {condition: service_healthy}
    controller-2: {condition: service_healthy}
    controller-3: {condition: service_healthy}

services:
  controller-1:
    <<: *controller
    environment:
      <<: *controller-environment
      KAFKA_NODE_ID: "1"
      # With a lasting permission, a start without the volumes would create an empty cluster.
      KAFKA_QUORATE_BOOTSTRAP_ENABLE: ${BOOTSTRAP:-false}
    ports: ["127.0.0.1:9404:9404"]
    volumes: ["controller-1:/var/lib/quorate"]

  controller-2:
    <<: *controller
    environment:
      <<: *controller-environment
      KAFKA_NODE_ID: "2"
    ports: ["127.0.0.1:9405:9404"]
    volumes: ["controller-2:/var/lib/quorate"]

  controller-3:
    <<: *controller
    environment:
      <<: *controller-environment
      KAFKA_NODE_ID: "3"
    ports: ["127.0.0.1:9406:9404"]
    volumes: ["controller-3:/var/lib/quorate"]

  broker-4:
    <<: *broker
    environment:
      <<: *broker-environment
      KAFKA_NODE_ID: "4"
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://broker-4:19092,HOST://127.0.0.1:9092
    ports: ["127.0.0.1:9092:9092"]
    volumes: ["broker-4:/var/lib/kafka/data"]

  broker-5:
    <<: *broker
    environment:
      <<: *broker-environment
      KAFKA_NODE_ID: "5"
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://broker-5:19092,HOST://127.0.0.1:9192
    ports: ["127.0.0.1:9192:9092"]
    volumes: ["broker-5:/var/lib/kafka/data"]

  broker-6:
    <<: *broker
    environment:
      <<: *broker-environment
      KAFKA_NODE_ID: "6"
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://broker-6:19092,HOST://127.0.0.1:9292
    ports: ["127.0.0.1:9292:9092"]
    volumes: ["broker-6:/var/lib/kafka/data"]

volumes:
  controller-1:
  controller-2:
  controller-3:
  broker-4:
  broker-5:
  broker-6:
