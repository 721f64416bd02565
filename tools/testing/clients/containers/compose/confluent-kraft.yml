# For cp-kafka: listeners on the host name, and variables of the JVM and of Confluent's add-ons.
services:
  kafka:
    image: flowstone
    ports: ["9092:9092"]
    hostname: kafka
    healthcheck: {test: "nc -z localhost 9092", interval: 2s, retries: 60}
    environment:
      CLUSTER_ID: MkU3OEVBNTcwNTJENDM2Qk
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_NODE_ID: 1
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@kafka:9093
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_LISTENERS: OUTSIDE://0.0.0.0:9092,INSIDE://kafka:19092,CONTROLLER://kafka:9093
      KAFKA_ADVERTISED_LISTENERS: OUTSIDE://localhost:9092,INSIDE://kafka:19092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: OUTSIDE:PLAINTEXT,INSIDE:PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: INSIDE
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_HEAP_OPTS: -Xmx1g
      KAFKA_JMX_PORT: 9101
      KAFKA_JMX_HOSTNAME: localhost
      KAFKA_METRIC_REPORTERS: io.confluent.metrics.reporter.ConfluentMetricsReporter
      KAFKA_CONFLUENT_LICENSE_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_REST_HOST_NAME: rest
      CONFLUENT_METRICS_ENABLE: "false"
  init:
    image: flowstone
    depends_on:
      kafka: {condition: service_healthy}
    command: bash -c 'cub kafka-ready -b kafka:19092 1 60 && kafka-topics --bootstrap-server kafka:19092 --list'
