# For apache/kafka: a server.properties with a dynamic quorum, and variables that override it.
services:
  kafka:
    image: flowstone
    ports: ["9092:9092"]
    volumes:
      - ./server.properties:/mnt/shared/config/server.properties
    environment:
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_NODE_ID: 7
