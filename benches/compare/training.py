"""Runs short versions of the rows, so that instrumented programs count their branches. packaging/profile_guided.py calls it.

The compiler optimises less where nothing was counted. So the loads cover what a broker and the mirror spend their time on, not only produce and fetch.
A process writes its counts when it exits, so each process is stopped and never killed.
"""

import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

import places  # First: it makes tools/testing/clients/harness importable.

# isort: split
import brokers
import compacted
import coordinated
import mirroring
import registry
import secured
import server
import steady
from clients import DEFAULT_BATCHES, VALUE_BYTES, blast, fill, kafka_tool, whole_run
from confluent_kafka import Producer  # type: ignore[import-not-found]
from harness.broker import Broker
from harness.until import until

LOAD_SECONDS = 2
JAVA_SECONDS = 10
VALIDATED_BYTES = 30e6
MIRRORED_RECORDS = 100_000
SIDE = brokers.SIDES["flowstone"]
SETTINGS = coordinated.SHIPPED | {"flowstone.memory.bytes": str(1 << 30), "log.cleaner.backoff.ms": "200"}
LOADS = [
    steady.Produce(16, 2, batch_bytes=16 << 10),
    steady.Produce(16, 2, batch_bytes=64 << 10),
    steady.Produce(16, 5, value_bytes=100),
    steady.Produce(4, 5, batches=server.BATCHES),
    steady.Fetch(0.2),
    steady.FanOut(16, 20, 16 << 10),
    secured.Produce(16, 2, batch_bytes=16 << 10),
    secured.Fetch(0.2, 16 << 10),
    secured.Handshakes(),
    coordinated.Transact(64),
    coordinated.Members(20, 10),
]
JAVA_TLS = {"security.protocol": "SSL", "ssl.truststore.type": "PEM", "ssl.truststore.location": secured.TLS["ca"]}


def run(load: steady.Load, broker: Broker, topic: str) -> None:
    """Deletes its topic afterwards: a fast disk takes gigabytes in that time."""
    steady.create(broker, topic, load.partitions, SIDE)
    load.prepare(broker, topic)
    clients = load.start(broker, topic)
    try:
        time.sleep(LOAD_SECONDS)
        for client in reversed(clients):
            client.stop()
    finally:
        for client in clients:
            client.close()
    blast("delete", broker, topic=topic)


def java_clients(bootstrap: str, topic: str, records_s: int, **settings: object) -> None:
    """Like the OpenMessaging Benchmark with keys: a request has small batches for many partitions, and the consumer commits all the time."""
    file = places.BENCH / "training.properties"
    settings |= {"partitioner.class": "org.apache.kafka.clients.producer.RoundRobinPartitioner", "linger.ms": 1, "auto.commit.interval.ms": 5}
    file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    both = ["--bootstrap-server", bootstrap, "--topic", topic, "--num-records", records_s * JAVA_SECONDS, "--command-config", file]
    producer = kafka_tool("kafka-producer-perf-test", *both, "--record-size", VALUE_BYTES, "--throughput", records_s)
    consumer = kafka_tool("kafka-consumer-perf-test", *both, "--timeout", 60_000)
    with ThreadPoolExecutor() as pool:
        list(pool.map(whole_run, [producer, consumer], ["training-producer.log", "training-consumer.log"]))


def codecs(broker: Broker) -> None:
    """The broker decompresses each batch to check it."""
    blast("create", broker, topic="codecs")
    for codec in ("lz4", "zstd", "snappy", "gzip"):
        producer = Producer({"bootstrap.servers": broker.bootstrap, "compression.type": codec, "enable.idempotence": True})
        for number in range(90_000):
            producer.produce("codecs", key=str(number), value=f'{{"order":{number},"customer":"{os.urandom(8).hex()}","state":"paid"}}' * 4)
        producer.flush()


def stop(node: Broker) -> None:
    if node.stop() != 0:
        sys.exit(f"training.py: flowstoned has failed:\n{node.log_tail()}")


def one_node() -> None:
    broker: Any = secured.new(replace(SIDE.kind, settings=SETTINGS))
    with brokers.running(broker):
        for number, load in enumerate(LOADS):
            run(load, broker, f"load-{number}")
        for topic, bootstrap, settings in ("plain", broker.bootstrap, {}), ("tls", broker.tls.bootstrap, JAVA_TLS):
            steady.create(broker, topic, 100, SIDE)
            java_clients(bootstrap, topic, 5000, **settings)
        codecs(broker)
        steady.create(broker, "stored", 16, SIDE)
        fill(broker, "stored", 1e9, **DEFAULT_BATCHES)
        whole_run(coordinated.share_consume(broker, "stored", 100_000), "training-consumer.log")
        compacted.WARM_UP.fill(broker)
        compacted.WARM_UP.compact(broker)
        stop(broker)
        broker.start()
        blast("touch", broker, topic="stored")
        blast("fetch", broker, topic="stored", mode="once", connections=4)
        stop(broker)


def three_brokers() -> None:
    with server.cluster_of(brokers.SIDES["flowstone-16"]) as cluster:
        for options in {"rate": 200}, {"batch_bytes": 16 << 10, "connections": 2}:
            with server.producers(cluster, **options):
                time.sleep(3 * LOAD_SECONDS)
        cluster.create_topic("java", 100)
        java_clients(cluster.bootstrap, "java", 2000)
        cluster.create_topic("many", 2000)
        cluster.wait_until_whole()
        for node in *cluster.brokers, *cluster.controllers:
            stop(node)


def schemas() -> None:
    with registry.with_registry(SIDE, SETTINGS) as (broker, port):
        for name in registry.orders():
            registry.send_orders(broker, port, name, "refuse", VALIDATED_BYTES)
        stop(broker)


def mirrors() -> None:
    """The backup and `consume` share most of the mirror's code."""
    with mirroring.clusters() as (both, _):
        mirroring.write(both.producer, MIRRORED_RECORDS)
        for mirror in [both.mirror(mode, {"mode": mode}) for mode in mirroring.MODES] + [both.mirror_with_rule(name) for name in mirroring.RULES]:
            mirror.start()
            until(mirror.has_caught_up, mirroring.PATIENCE_SECONDS, pause=0.5)
            if mirror.stop() != 0:
                sys.exit(f"training.py: the mirror has failed:\n{mirror.log.read_text()}")


if __name__ == "__main__":
    places.BENCH.mkdir(parents=True, exist_ok=True)
    one_node()
    three_brokers()
    schemas()
    mirrors()
