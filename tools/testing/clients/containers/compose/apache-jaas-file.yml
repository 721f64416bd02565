# For apache/kafka: PLAIN with a JAAS file, and a service that adds ACLs.
services:
  kafka:
    image: flowstone
    ports: ["9092:9092"]
    volumes:
      - ./jaas.conf:/etc/kafka/jaas.conf
    environment:
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_NODE_ID: 1
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@kafka:9093
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_LISTENERS: SASL_PLAINTEXT_HOST://:9092,SASL_PLAINTEXT://:19092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: SASL_PLAINTEXT_HOST://localhost:9092,SASL_PLAINTEXT://kafka:19092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: SASL_PLAINTEXT_HOST:SASL_PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: SASL_PLAINTEXT
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_SASL_ENABLED_MECHANISMS: PLAIN
      KAFKA_SASL_MECHANISM_INTER_BROKER_PROTOCOL: PLAIN
      KAFKA_AUTHORIZER_CLASS_NAME: org.apache.kafka.metadata.authorizer.StandardAuthorizer
      KAFKA_SUPER_USERS: User:admin;User:ANONYMOUS
      KAFKA_OPTS: -Djava.security.auth.login.config=/etc/kafka/jaas.conf -Djava.net.preferIPv4Stack=true
  init:
    image: flowstone
    volumes:
      - ./jaas.conf:/jaas.conf
    depends_on: [kafka]
    command:
      - bash
      - -c
      - |
        printf 'security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n' >/tmp/admin
        kafka-acls.sh --bootstrap-server kafka:19092 --command-config /tmp/admin --add --allow-principal User:shop \
          --operation Create --operation Write --operation Read --topic ord --resource-pattern-type PREFIXED
    environment:
      KAFKA_OPTS: -Djava.security.auth.login.config=/jaas.conf
