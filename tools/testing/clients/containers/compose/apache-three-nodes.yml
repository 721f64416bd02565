# For apache/kafka: three nodes without a CLUSTER_ID. The service init does not wait for a health check.
services:
  kafka-1:
    image: flowstone
    ports: ["9092:9092"]
    volumes:
      - data-1:/tmp/kraft-combined-logs
    environment: &shared
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_NODE_ID: 1
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@kafka-1:9093,2@kafka-2:9093,3@kafka-3:9093
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_LISTENERS: OUTSIDE://:9092,INSIDE://:19092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: OUTSIDE://localhost:9092,INSIDE://kafka-1:19092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: OUTSIDE:PLAINTEXT,INSIDE:PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: INSIDE
      KAFKA_LOG_DIRS: /tmp/kraft-combined-logs
  kafka-2:
    image: flowstone
    ports: ["9192:9092"]
    volumes:
      - data-2:/tmp/kraft-combined-logs
    environment:
      <<: *shared
      KAFKA_NODE_ID: 2
      KAFKA_ADVERTISED_LISTENERS: OUTSIDE://localhost:9192,INSIDE://kafka-2:19092
  kafka-3:
    image: flowstone
    ports: ["9292:9092"]
    volumes:
      - data-3:/tmp/kraft-combined-logs
    environment:
      <<: *shared
      KAFKA_NODE_ID: 3
      KAFKA_ADVERTISED_LISTENERS: OUTSIDE://localhost:9292,INSIDE://kafka-3:19092
  init:
    image: flowstone
    depends_on: [kafka-1, kafka-2, kafka-3]
    command: kafka-topics.sh --bootstrap-server kafka-1:19092 --create --if-not-exists --topic orders --replication-factor 3
volumes:
  data-1:
  data-2:
  data-3:
