"""The rows of coordinators: transactions, consumer groups, and the load of committed offsets. The training also uses a share group."""

import time
from dataclasses import replace
from typing import Any

import brokers
import measure
import starts
import steady
from brokers import Kind, Side
from clients import Blast, kafka_tool
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource  # type: ignore[import-not-found]
from harness import wire
from harness.broker import Broker
from harness.until import until
from harness.wire import array, int32, int64, string

# The harness of the tests has four partitions for each.
SHIPPED = dict.fromkeys(("offsets.topic.num.partitions", "transaction.state.log.num.partitions", "share.coordinator.state.topic.num.partitions"), "50")
# The default of group.consumer.heartbeat.interval.ms and of auto.commit.interval.ms.
INTERVAL_SECONDS = 5
JOIN_SECONDS = 10
PATIENCE_SECONDS = 120


def new(kind: Kind) -> Broker:
    """A broker whose internal topics have their default partitions."""
    broker: Broker = brokers.new(replace(kind, settings=kind.settings | SHIPPED))
    return broker


class Transact(steady.Load):
    """Producers that each commit one transaction after the other."""

    def __init__(self, producers: int) -> None:
        self.producers = producers

    def start(self, broker: Broker, topic: str) -> list[Blast]:
        return [Blast("transact", broker, topic=topic, connections=self.producers)]


class Members(steady.Load):
    """Consumer groups whose members each have a connection and a partition, and send a heartbeat and a commit every five seconds."""

    def __init__(self, groups: int, size: int) -> None:
        self.members, self.partitions = groups * size, size

    def start(self, broker: Broker, topic: str) -> list[Blast]:
        client = Blast("members", broker, topic=topic, connections=self.members, seconds=JOIN_SECONDS, rate=2 * self.members / INTERVAL_SECONDS)
        client.next_counts()  # They come when the time for joining is over.
        return [client]


def share_consume(broker: Broker, topic: str, records: int) -> list[str]:
    """Prepares a new share group that reads from the start. Returns the command of kafka-share-consumer-perf-test for it."""
    admin, group = AdminClient({"bootstrap.servers": broker.bootstrap}), f"share-{time.monotonic_ns()}"
    earliest = ConfigEntry("share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET)
    for future in admin.incremental_alter_configs([ConfigResource("group", group, incremental_configs=[earliest])]).values():
        future.result()
    arguments = ["--bootstrap-server", broker.bootstrap, "--topic", topic, "--group", group, "--num-records", records, "--timeout", PATIENCE_SECONDS * 1000]
    command: list[str] = kafka_tool("kafka-share-consumer-perf-test", *arguments)
    return command


def offsets_load(bench: Any, row: object, side: Side) -> dict[str, Any]:  # noqa: ANN401 (__main__.py imports this file)
    """Commits 10 million offsets, kills the broker, and measures the time until the broker serves all of them again."""
    groups, partitions = 10_000, 1000
    offsets = array([string("offsets") + array(int32(index) + int64(7) + string("") for index in range(partitions))])
    accepted = array([string("offsets") + array(int32(index) + wire.int16(0) for index in range(partitions))])

    def commit(connection: wire.Connection, group: int) -> bool:
        reply = connection.ask(wire.OFFSET_COMMIT, 2, string(f"group-{group}") + int32(-1) + string("") + int64(-1) + offsets)
        return bool(reply.take(reply.left()) == accepted)

    def has_last_offset(connection: wire.Connection, group: int) -> bool:
        reply = connection.ask(wire.OFFSET_FETCH, 1, string(f"group-{group}") + array([string("offsets") + array([int32(partitions - 1)])]))
        return bool(reply.array(lambda: (reply.string(), reply.array(lambda: (reply.int32(), reply.int64())))) == [("offsets", [(partitions - 1, 7)])])

    # The offsets take 1.6 GB, and groups get an eighth of the memory.
    broker = new(replace(side.kind, settings=side.kind.settings | {"flowstone.memory.bytes": str(20 << 30)}))
    try:
        broker.start()
        steady.create(broker, "offsets", partitions, side)
        bench.progress("committing")
        with wire.Connection(broker.port, PATIENCE_SECONDS) as connection:
            connection.ask(wire.FIND_COORDINATOR, 0, string("group"))
            for group in range(groups):
                until(lambda group=group: commit(connection, group), PATIENCE_SECONDS, "a commit")
        committed_mib = measure.resident(broker.pids)[0] / 2**20
        broker.kill()
        is_cold, began = starts.forget_caches(), starts.launch(broker)
        starts.answers(broker, began)
        with wire.Connection(broker.port, PATIENCE_SECONDS) as connection:
            for group in range(groups):
                until(lambda group=group: has_last_offset(connection, group), PATIENCE_SECONDS, "a committed offset")
        figures = {"load_seconds": time.monotonic() - began, "cpu_seconds": measure.cpu_of(*broker.pids), "resident": measure.resident(broker.pids)[0]}
        sample: dict[str, Any] = starts.told(figures | {"committed_mib": committed_mib, "is_cold": is_cold})
        return sample
    finally:
        brokers.remove(broker)
