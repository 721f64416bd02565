"""The rows of a whole cluster: what three controllers and three brokers spend on records that every broker keeps."""

import contextlib
import os
import shutil
from collections.abc import Iterator, Sequence
from typing import Any

import printed
import steady
from brokers import Side
from clients import kafka_consume, kafka_produce, rdkafka_produce, whole_run
from confluent_kafka.admin import NewTopic  # type: ignore[import-not-found]
from harness.cluster import Cluster
from harness.places import KAFKA_4_4_LIBS
from places import BROKER_CPU, DATA

TOPIC = "replicated"
SINGLE_TOPIC = "single"
LOAD = steady.Tool("rf3", lambda broker, topic, records: rdkafka_produce(broker, topic, records, 16 << 10), 1_000_000)
KAFKA_PRODUCER = steady.Tool("kafka-produce", kafka_produce, 1_000_000, printed=printed.of_producer)
KAFKA_CONSUMER = steady.Tool("kafka-consume", kafka_consume, 2_000_000, reads=True, printed=printed.of_consumer)


@contextlib.contextmanager
def pinned_to(cpus: Sequence[int]) -> Iterator[None]:
    """Processes that are started meanwhile run on these CPUs."""
    usual = os.sched_getaffinity(0)
    os.sched_setaffinity(0, cpus)
    try:
        yield
    finally:
        os.sched_setaffinity(0, usual)


@contextlib.contextmanager
def started(side: Side, cpus: Sequence[int] = (BROKER_CPU,), of_flowstone: dict[str, str] | None = None) -> Iterator[Cluster]:
    """A fresh cluster on these CPUs. Its brokers have the settings of the side, and Flowstone's also `of_flowstone`."""
    shutil.rmtree(DATA, ignore_errors=True)
    is_kafka = side.kind.name == "kafka"
    with pinned_to(cpus):
        cluster = Cluster(DATA, settings={} if is_kafka else {"flowstone.shards": "1"}, kafka=is_kafka, libs=KAFKA_4_4_LIBS)
    for node in cluster.brokers:
        node.settings |= side.kind.settings | ({} if is_kafka else of_flowstone or {})
        node.configure(kafka=is_kafka)
    try:
        with pinned_to(cpus):
            cluster.start()
        yield cluster
    finally:
        cluster.close()
        shutil.rmtree(DATA, ignore_errors=True)


@contextlib.contextmanager
def cluster_of(side: Side) -> Iterator[Cluster]:
    """A running cluster with a topic of three replicas, of which two must be in sync."""
    with started(side) as cluster:
        cluster.create_topic(TOPIC, LOAD.partitions)
        cluster.wait_until_whole()
        yield cluster


def produce(bench: object, row: object, side: Side) -> dict[str, Any]:
    """Produces with acks=all to three replicas, then to one replica of the same cluster."""
    with cluster_of(side) as cluster:
        three: dict[str, Any] = steady.whole_runs(bench, LOAD, cluster, TOPIC)
        single = NewTopic(SINGLE_TOPIC, LOAD.partitions, 1, config={"min.insync.replicas": "1"})
        cluster.admin.create_topics([single])[SINGLE_TOPIC].result()
        one = steady.whole_runs(bench, LOAD, cluster, SINGLE_TOPIC)
        return three | {"replication_cost": three["cpu_per_gb"] / one["cpu_per_gb"], "is_spoiled": three["is_spoiled"] or one["is_spoiled"]}


def kafka_producer(bench: object, row: object, side: Side) -> dict[str, Any]:
    """Runs kafka-producer-perf-test with its defaults."""
    with cluster_of(side) as cluster:
        sample: dict[str, Any] = steady.whole_runs(bench, KAFKA_PRODUCER, cluster, TOPIC)
        return sample


def kafka_consumer(bench: object, row: object, side: Side) -> dict[str, Any]:
    """Runs kafka-consumer-perf-test with its defaults, on records that were written just before."""
    with cluster_of(side) as cluster:
        whole_run(LOAD.command(cluster, TOPIC, KAFKA_CONSUMER.count(bench)), "rf3-fill.log")
        sample: dict[str, Any] = steady.whole_runs(bench, KAFKA_CONSUMER, cluster, TOPIC)
        return sample
