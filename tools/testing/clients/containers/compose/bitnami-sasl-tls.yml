# For bitnami/kafka: SASL with TLS from PEM files, also for the controller.
services:
  kafka:
    image: flowstone
    ports: ["9092:9092"]
    volumes:
      - data:/bitnami
      - ./secrets/kafka.key:/opt/bitnami/kafka/config/certs/kafka.keystore.key:ro
      - ./secrets/kafka.pem:/opt/bitnami/kafka/config/certs/kafka.keystore.pem:ro
      - ./secrets/ca.pem:/opt/bitnami/kafka/config/certs/kafka.truststore.pem:ro
    environment:
      KAFKA_CFG_PROCESS_ROLES: broker,controller
      KAFKA_CFG_NODE_ID: 1
      KAFKA_CFG_CONTROLLER_QUORUM_VOTERS: 1@kafka:9093
      KAFKA_CFG_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_CFG_LISTENERS: SASL_SSL://:9092,INTERNAL://:19092,CONTROLLER://:9093
      KAFKA_CFG_ADVERTISED_LISTENERS: SASL_SSL://localhost:9092,INTERNAL://kafka:19092
      KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP: SASL_SSL:SASL_SSL,INTERNAL:SASL_SSL,CONTROLLER:SASL_SSL
      KAFKA_CFG_INTER_BROKER_LISTENER_NAME: INTERNAL
      KAFKA_CFG_SASL_MECHANISM_CONTROLLER_PROTOCOL: PLAIN
      KAFKA_CFG_SASL_MECHANISM_INTER_BROKER_PROTOCOL: PLAIN
      KAFKA_TLS_TYPE: PEM
      KAFKA_CLIENT_LISTENER_NAME: SASL_SSL
      KAFKA_CLIENT_USERS: shop,billing-eu
      KAFKA_CLIENT_PASSWORDS: shop-secret,billing-secret
      KAFKA_CONTROLLER_PASSWORD: controller-secret
      KAFKA_INTER_BROKER_PASSWORD: broker-secret
  init:
    image: flowstone
    depends_on: [kafka]
    volumes:
      - ./secrets/ca.pem:/ca.pem:ro
      - ./scram.properties:/scram.properties:ro
    command: /opt/bitnami/kafka/bin/kafka-topics.sh --bootstrap-server kafka:19092 --command-config /scram.properties --list
volumes:
  data:
