"""The rows of a whole cluster: what three controllers and three brokers spend on records that every broker keeps."""

import contextlib
import os
import shutil
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

import printed
import steady
from brokers import Kind, Side
from clients import kafka_consume, kafka_produce, rdkafka_produce, whole_run
from confluent_kafka.admin import NewTopic  # type: ignore[import-not-found]
from harness.cluster import Cluster, Node
from harness.places import KAFKA_4_4_LIBS, free_port
from places import BROKER_CPU, DATA

TOPIC = "replicated"
SINGLE_TOPIC = "single"
HEAP = "768M"  # Six JVMs share the machine.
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


class Member(Node):
    """A node with the program, the CPUs and the settings of its kind."""

    def __init__(self, kind: Kind, number: int, role: str, port: int, voters: str) -> None:
        self.kind = kind
        is_kafka = kind.name == "kafka"
        own = {} if is_kafka else {"flowstone.shards": "1", "flowstone.cpus": ",".join(map(str, kind.cpu_list))}
        folder = DATA / f"node-{number}"
        super().__init__(folder, number, role, port, voters, own | kind.settings, kafka=is_kafka, daemon=kind.daemon, security=None, libs=KAFKA_4_4_LIBS)

    def command(self) -> list[str]:
        command: list[str] = self.kind.command(super().command())
        return command


class Members(Cluster):
    """A broker of each kind, and a controller with default settings on the CPUs of each broker."""

    def __init__(self, kinds: Sequence[Kind]) -> None:
        roles = [("controller", replace(kind, heap=HEAP, settings={})) for kind in kinds] + [("broker", kind) for kind in kinds]
        ports = [free_port() for _ in roles]
        voters = ",".join(f"{number}@127.0.0.1:{port}" for number, port in enumerate(ports[: len(kinds)], 1))
        self.adopt({number: Member(kind, number, role, ports[number - 1], voters) for number, (role, kind) in enumerate(roles, 1)})


@contextlib.contextmanager
def running(kinds: Sequence[Kind]) -> Iterator[Cluster]:
    """A fresh cluster with a broker of each kind."""
    shutil.rmtree(DATA, ignore_errors=True)
    cluster = Members(kinds)
    try:
        cluster.start()
        for kind, node in zip(kinds, cluster.brokers, strict=True):
            kind.await_memory(node.pids)
        yield cluster
    finally:
        cluster.close()
        shutil.rmtree(DATA, ignore_errors=True)


def started(side: Side, cpus: Sequence[int] = (BROKER_CPU,), of_flowstone: dict[str, str] | None = None) -> contextlib.AbstractContextManager[Cluster]:
    """Three brokers that share these CPUs. They have the settings of the side, and Flowstone's also `of_flowstone`."""
    settings = side.kind.settings | ({} if side.kind.name == "kafka" else of_flowstone or {})
    return running([replace(side.kind, pinned=tuple(cpus), heap=HEAP, settings=settings)] * 3)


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
