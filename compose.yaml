# Three nodes and the console, for this host only: docker compose up
#
# Clients connect to 127.0.0.1:9092, and other services of this file to node-1:19092.
# The console prints its URL, which has a new token after each start: docker compose logs console
# Any value of SCHEMA_REGISTRY adds a schema registry at http://127.0.0.1:8081 and http://node-1:8081: SCHEMA_REGISTRY=on docker compose up
name: flowstone

x-image: &image
  image: flowstone
  pull_policy: never

x-node: &node
  <<: *image
  # A node starts one shard for each CPU of its limit.
  cpus: 1
  healthcheck:
    test: [CMD, wget, -qO-, "http://127.0.0.1:9644/readyz"]
    interval: 2s
    start_period: 2m

x-settings: &settings
  # For a mirror or a tiered store, give the cluster an id of its own before the first start.
  CLUSTER_ID: ${CLUSTER_ID:-}
  KAFKA_PROCESS_ROLES: broker,controller
  KAFKA_CONTROLLER_QUORUM_VOTERS: 1@node-1:19093,2@node-2:19093,3@node-3:19093
  KAFKA_LISTENERS: HOST://:9092,DOCKER://:19092,CONTROLLER://:19093
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: HOST:PLAINTEXT,DOCKER:PLAINTEXT,CONTROLLER:PLAINTEXT
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_INTER_BROKER_LISTENER_NAME: DOCKER
  KAFKA_DEFAULT_REPLICATION_FACTOR: 3
  KAFKA_MIN_INSYNC_REPLICAS: 2
  KAFKA_FLOWSTONE_MEMORY_BYTES: 536870912
  KAFKA_FLOWSTONE_REGISTRY_LISTENER: ${SCHEMA_REGISTRY:+0.0.0.0:8081}
  FLOWSTONE_SCHEMA_REGISTRY: &registry ${SCHEMA_REGISTRY:+http://node-1:8081,http://node-2:8081,http://node-3:8081}
  FLOWSTONE_BOOTSTRAP: node-1:19092,node-2:19092,node-3:19092

services:
  node-1:
    <<: *node
    build: .
    # Without the registry, Docker takes any free port, so that 8081 stays free for another service.
    ports: ["127.0.0.1:9092:9092", "127.0.0.1:${SCHEMA_REGISTRY:+8081}:8081"]
    volumes: ["node-1:/var/lib/kafka/data"]
    environment:
      <<: *settings
      KAFKA_NODE_ID: 1
      KAFKA_ADVERTISED_LISTENERS: HOST://127.0.0.1:9092,DOCKER://node-1:19092
  node-2:
    <<: *node
    ports: ["127.0.0.1:9093:9092"]
    volumes: ["node-2:/var/lib/kafka/data"]
    environment:
      <<: *settings
      KAFKA_NODE_ID: 2
      KAFKA_ADVERTISED_LISTENERS: HOST://127.0.0.1:9093,DOCKER://node-2:19092
  node-3:
    <<: *node
    ports: ["127.0.0.1:9094:9092"]
    volumes: ["node-3:/var/lib/kafka/data"]
    environment:
      <<: *settings
      KAFKA_NODE_ID: 3
      KAFKA_ADVERTISED_LISTENERS: HOST://127.0.0.1:9094,DOCKER://node-3:19092
  console:
    <<: *image
    command: [flowstone, console, --listen, "0.0.0.0:9645", --allow-plaintext]
    # The printed URL has the port of --listen, so both numbers must be the same.
    ports: ["127.0.0.1:9645:9645"]
    environment:
      FLOWSTONE_BOOTSTRAP: node-1:19092,node-2:19092,node-3:19092
      FLOWSTONE_SCHEMA_REGISTRY: *registry
    depends_on:
      node-1: {condition: service_healthy}
    # It has no state, and as a container's first process it ignores SIGTERM.
    stop_signal: SIGKILL

volumes:
  node-1:
  node-2:
  node-3:
