# For bitnami/kafka: three nodes that advertise the host names of their containers.
services:
  kafka-0:
    image: flowstone
    ports: ["9092:9092"]
    volumes:
      - data-0:/bitnami/kafka
    environment: &shared
      KAFKA_CFG_PROCESS_ROLES: broker,controller
      KAFKA_CFG_NODE_ID: 0
      KAFKA_CFG_CONTROLLER_QUORUM_VOTERS: 0@kafka-0:9093,1@kafka-1:9093,2@kafka-2:9093
      KAFKA_CFG_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_CFG_LISTENERS: OUTSIDE://:9092,INSIDE://:19092,CONTROLLER://:9093
      KAFKA_CFG_ADVERTISED_LISTENERS: OUTSIDE://localhost:9092,INSIDE://:19092
      KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP: OUTSIDE:PLAINTEXT,INSIDE:PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_CFG_INTER_BROKER_LISTENER_NAME: INSIDE
      KAFKA_CFG_DEFAULT_REPLICATION_FACTOR: 3
      KAFKA_KRAFT_CLUSTER_ID: abcdefghijklmnopqrstuv
      KAFKA_ENABLE_KRAFT: "yes"
      ALLOW_PLAINTEXT_LISTENER: "yes"
  kafka-1:
    image: flowstone
    ports: ["9192:9092"]
    volumes:
      - data-1:/bitnami/kafka
    environment:
      <<: *shared
      KAFKA_CFG_NODE_ID: 1
      KAFKA_CFG_ADVERTISED_LISTENERS: OUTSIDE://localhost:9192,INSIDE://:19092
  kafka-2:
    image: flowstone
    ports: ["9292:9092"]
    volumes:
      - data-2:/bitnami/kafka
    environment:
      <<: *shared
      KAFKA_CFG_NODE_ID: 2
      KAFKA_CFG_ADVERTISED_LISTENERS: OUTSIDE://localhost:9292,INSIDE://:19092
volumes:
  data-0:
  data-1:
  data-2:
