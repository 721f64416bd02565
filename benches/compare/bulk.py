"""The wide loads that move gigabytes: keyed records at saturation, and consumers and a new replica that catch up."""

import contextlib
import time
from collections.abc import Iterator
from dataclasses import replace

import brokers
import flexible
import nodes
import steady
import stored
import wide
from brokers import Kind, Side
from clients import DEFAULT_BATCHES, Blast, ClientFailed, blast, fill
from flexible import NO_TAGS, items, read_length, text
from harness import wire
from harness.broker import FLOWSTONE_ALONE, Broker
from harness.cgroups import has_memory_cgroups
from harness.places import free_port
from harness.until import HANG_MS, until
from harness.wire import Connection, array, int8, int16, int32, string
from paired import Counts, Driver, Load
from repeated import Connect, Repeated, Step, require
from replicated import Member

POLL_SECONDS = 0.02
# Of each broker whose consumers catch up, with its page cache.
MEMORY_BYTES = 2 << 30
BACKLOG_BYTES = 1.5 * MEMORY_BYTES
# A cgroup of version 1 does not slow down a writer, so its pages are written back after so many bytes.
DIRTY_BYTES_MAX = 300e6
REPLICA_BYTES = 500e6
ALTER_PARTITION_REASSIGNMENTS = 45
LEADER, FOLLOWER = 1, 2


class Keyed(Load):
    """The load of the keyed rows with Kafka's default producer, without a limit of the rate."""

    partitions = 100
    writes = True
    window_seconds = 0.5
    warm_up_seconds_max = 60

    def create(self, broker: Broker, topic: str, side: Side) -> None:
        steady.create_empty(broker, topic, self.partitions, side)
        until(lambda: steady.end_offsets(broker, topic), what="a leader for each partition")

    @contextlib.contextmanager
    def driver(self, broker: Broker, topic: str) -> Iterator[Driver]:
        def run(seconds: float) -> Counts:
            first = client.ask("rate max")
            time.sleep(seconds)
            client.ask("rate 0")
            last = until(drained, what="the consumers' last record", pause=POLL_SECONDS)
            return {key: last[key] - first[key] for key in ("records", "bytes", "seconds")}

        def drained() -> Counts | None:
            counts: Counts = client.ask()
            return counts if min(counts["records"], counts["consumed"]) >= counts["due"] else None

        with contextlib.closing(Blast("stream", broker, topic=topic)) as client:
            client.ask()
            yield Driver(run, [client.pid])


def new_limited(kind: Kind) -> Broker:
    """A broker that divides its memory as in the keyed rows."""
    if not has_memory_cgroups():
        raise ClientFailed("equal memory needs root, and memory cgroups of version 1. ROWS=keyed also has consumers that catch up")
    own = {"flowstone.memory.bytes": str(MEMORY_BYTES * nodes.FLOWSTONE_MEMORY_PERCENT // 100)} if kind.name == "flowstone" else {}
    broker: Broker = brokers.new(replace(kind, settings=kind.settings | own, heap=f"{nodes.HEAP_MIB_MIN}M", limit_bytes=MEMORY_BYTES))
    return broker


class Behind(Repeated):
    """Four consumers read a backlog that is larger than the memory. Producers add 2,000 records a second meanwhile."""

    partitions = 100
    windows = 2
    window_seconds = 0
    warm_up_seconds_max = 0

    def step(self, connect: Connect, broker: Broker, topic: str) -> Step:
        written = 0
        while written < BACKLOG_BYTES:
            written += fill(broker, topic, min(DIRTY_BYTES_MAX, BACKLOG_BYTES - written), batches=25, **DEFAULT_BATCHES)["bytes"]
            stored.write_back(broker.data)

        def step() -> int:
            with contextlib.closing(Blast("produce", broker, topic=topic, connections=4, in_flight=5, batches=10, rate=200)) as producers:
                read: int = blast("fetch", broker, topic=topic, mode="once", connections=4)["bytes"]
                producers.stop()
            if read < written:
                raise ClientFailed(f"the consumers have read {read} bytes of {written}")
            return read

        return step


class Pair(Member):
    """A broker that is also the controller, and a second broker. Both share the CPU, and the CPU time is their sum."""

    def __init__(self, kind: Kind) -> None:
        brokers.clear(kind)
        kind = wide.with_memory(replace(kind, settings=kind.settings | {"min.insync.replicas": "1"}))
        self.controller = f"127.0.0.1:{free_port()}"
        voters = f"{LEADER}@{self.controller}"
        super().__init__(kind, LEADER, "broker,controller", free_port(), voters)
        self.follower = Member(kind, FOLLOWER, "broker", free_port(), voters)

    def tuning(self) -> dict[str, str]:
        return {**({} if self.kafka else FLOWSTONE_ALONE), **self.settings}

    def listeners(self) -> str:
        return f"PLAINTEXT://{self.bootstrap},CONTROLLER://{self.controller}"

    @property
    def pids(self) -> list[int]:
        return [*super().pids, *self.follower.pids]

    def start(self) -> Pair:
        self.follower.launch()
        super().start()
        self.follower.wait_for_answer()
        self.kind.await_memory(self.pids)
        return self

    def alive(self) -> bool:
        return bool(super().alive() or self.follower.alive())

    def kill(self) -> None:
        if self.follower.alive():
            self.follower.kill()
        super().kill()


class NewReplica(Repeated):
    """A partition gets a second replica, which copies all its records. Once that is in sync, it is removed."""

    windows = 2
    window_seconds = 0
    warm_up_seconds_max = 0

    def create(self, broker: Broker, topic: str, side: Side) -> None:
        placed = string(topic) + int32(-1) + int16(-1) + array([int32(0) + array([int32(LEADER)])]) + array([])
        with Connection(broker.port) as connection:
            until(lambda: connection.ask(wire.METADATA, 1, array([])).int32() == 2, what="both brokers")
            reply = connection.ask(wire.CREATE_TOPICS, 2, array([placed]) + int32(HANG_MS) + int8(0))
        reply.take(4 + 4)  # The throttle time, and the count of the topics.
        reply.string()
        require(reply.int16(), "a topic")
        blast("touch", broker, topic=topic)

    def step(self, connect: Connect, broker: Broker, topic: str) -> Step:
        assert isinstance(broker, Pair)
        connection = connect()
        written: int = fill(broker, topic, REPLICA_BYTES, **DEFAULT_BATCHES)["bytes"]
        stored.write_back(broker.data)
        copy = broker.follower.data / f"{topic}-0"

        def in_sync() -> list[int]:
            reply = connection.ask(wire.METADATA, 0, array([string(topic)]))
            reply.array(lambda: (reply.int32(), reply.string(), reply.int32()))
            reply.take(4 + 2)  # The count of the topics, and the error.
            reply.string()
            reply.take(4 + 2 + 4 + 4)  # The count of the partitions, the error, the index and the leader.
            reply.array(reply.int32)
            return sorted(reply.array(reply.int32))

        def move(replicas: list[int]) -> None:
            wish = items([text(topic) + items([int32(0) + items(list(map(int32, replicas))) + NO_TAGS]) + NO_TAGS])
            error, reply = flexible.ask(connection, ALTER_PARTITION_REASSIGNMENTS, 0, int32(HANG_MS) + wish)
            require(error, "a reassignment")
            read_length(reply)
            reply.take(read_length(reply) + 1 + 4)  # The topic, the count of its partitions, and the index.
            require(reply.int16(), "a reassignment")
            until(lambda: in_sync() == replicas, what=f"the ISR {replicas}", pause=POLL_SECONDS)

        def step() -> int:
            move([LEADER, FOLLOWER])
            move([LEADER])
            until(lambda: not copy.exists(), what="the removal of the replica", pause=POLL_SECONDS)
            return written

        return step
