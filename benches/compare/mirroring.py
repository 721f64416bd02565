"""The rows of `flowstone mirror`. Both clusters are one Flowstone node, so the side `kafka` is MirrorMaker 2 between the same clusters."""

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import brokers
import jit
import measure
from confluent_kafka import Consumer, Producer, TopicPartition  # type: ignore[import-not-found]
from harness.mirror import Mirror, Node
from harness.places import HERE, KAFKA_LIBS
from harness.until import until
from harness.wan import Site, Wan
from places import BROKER_CPU, DATA, on_cpus

# The bench and its rows are objects of files without types.
Untyped = Any
Sample = dict[str, object]

TOPIC, PARTITIONS, VALUE_BYTES = "orders", 16, 1000
MODES = ("exact", "copy")
PATIENCE_SECONDS = 400
ROUND_TRIP_SECONDS = 0.1
# A measurement on the link begins after the first time, and lasts as long as a transaction and its commit.
START_SECONDS, LINK_SECONDS = 4, 13
# CUT_SECONDS=600 gives ten minutes.
CUT_SECONDS = int(os.environ.get("CUT_SECONDS") or 45)
CUT_RECORDS_A_SECOND = 10_000
ONE_REPLICA = ("", "checkpoints.topic.", "heartbeats.topic.", "offset-syncs.topic.", "offset.storage.", "status.storage.", "config.storage.")
RULES = {
    "keep": {"keep": "id, total, items[*].sku"},
    "all": {"keep": "id, total, items[*].sku", "mask": "customer.card:last4", "token": "customer.id", "encrypt": "notes"},
}


def order() -> bytes:
    """A JSON value of VALUE_BYTES with 38 scalar fields."""
    items = [{"sku": f"sku-{number:08}", "name": "a part of a machine", "count": 3, "price": 12.5} for number in range(8)]
    value = {"id": 12345678, "total": 300.0, "customer": {"id": "c-00012345", "card": "4111111111111111", "email": "anna@example.net"}, "items": items}
    return json.dumps(value | {"notes": "n" * (VALUE_BYTES - len(json.dumps(value | {"notes": ""})))}).encode()


def write(producer: Untyped, records: int) -> None:
    value = order()
    for number in range(records):
        producer.produce(TOPIC, value, partition=number % PARTITIONS)
        if number % 50_000 == 0:
            producer.flush()
    if producer.flush(PATIENCE_SECONDS):
        raise OSError("the source has not taken all records")


class Clusters:
    """A source with the topic, a target, and the mirrors between them. With a link, the target is at its far end."""

    def __init__(self, stack: contextlib.ExitStack, wan: Wan | None) -> None:
        self.stack = stack
        self.source = self.node("source", wan.near if wan else None)
        self.source.cli(f"topics create {TOPIC} --partitions {PARTITIONS}")
        # The batch size of Java's producer.
        self.producer = Producer({"bootstrap.servers": self.source.bootstrap, "batch.size": 16384, "linger.ms": 100, "log_level": 0})
        with wan.far.entered() if wan else contextlib.nullcontext():
            self.target = self.node("target", wan.far if wan else None)
        self.far = wan.far.entered if wan else contextlib.nullcontext

    def node(self, name: str, site: Site | None) -> Node:
        node = Node(DATA / name, host=site.address if site else "127.0.0.1")
        self.stack.callback(node.close)
        node.start()
        return node

    def mirror(self, alias: str, keys: dict[str, str]) -> Mirror:
        """A file that copies the topic to `ALIAS.orders`."""
        common = {f"{alias}->b.enabled": "true", "topics": TOPIC} | {f"{prefix}replication.factor": "1" for prefix in ONE_REPLICA}
        mirror = Mirror(DATA / f"{alias}.properties", {alias: self.source.client_keys, "b": self.target.client_keys}, common | keys)
        self.stack.callback(mirror.stop, signal.SIGKILL)
        return mirror

    def mirror_with_rule(self, name: str) -> Mirror:
        """A file that copies the topic in `mode = exact`, with one of RULES. The rule's name is the alias."""
        keys = DATA / f"{name}.keys"
        self.source.cli(f"mirror keygen {keys}")
        settings = {f"r.{key}": value for key, value in (RULES[name] | {"topics": TOPIC, "format": "json"}).items()} | {"key.file": str(keys)}
        return self.mirror(name, {"mode": "exact"} | {f"{name}->b.protect.{key}": value for key, value in settings.items()})

    def counter(self, alias: str) -> Callable[[], int]:
        """Returns a function that tells how many offsets the copy has. It waits until the mirror has created the copy."""
        with self.far():
            until(lambda: f"{alias}.{TOPIC}" in self.target.cli.run("topics list").stdout, PATIENCE_SECONDS, pause=0.2)
            consumer = Consumer({"bootstrap.servers": self.target.bootstrap, "group.id": "bench", "log_level": 0, "isolation.level": "read_uncommitted"})
        self.stack.callback(consumer.close)
        ends = [TopicPartition(f"{alias}.{TOPIC}", index, -1) for index in range(PARTITIONS)]
        return lambda: sum(end.offset for end in consumer.offsets_for_times(ends, PATIENCE_SECONDS))


@contextlib.contextmanager
def clusters(wan: Wan | None = None) -> Iterator[tuple[Clusters, Sample]]:
    """Runs at the near end of the link, and closes the link. The sample gets what every row tells of the machine."""
    shutil.rmtree(DATA, ignore_errors=True)
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, DATA, ignore_errors=True)
        if wan:
            stack.callback(wan.close)
            stack.enter_context(wan.near.entered())
        sample: Sample = {}
        yield Clusters(stack, wan), sample
        sample |= {"load": os.getloadavg()[0], "is_spoiled": False}


def pid_of(mirror: Mirror) -> int:
    if mirror.process is None or mirror.process.poll() is not None:
        raise OSError(f"the mirror has ended: {mirror.log.read_text()[-1000:]}")
    return mirror.process.pid


def cost(both: Clusters, alias: str, mirror: Mirror, records: int) -> Sample:
    """The figures of a started mirror. The first third is its warm-up. The mirror is then ended."""
    copied, pid = both.counter(alias), pid_of(mirror)

    def reach(least: int) -> tuple[int, float]:
        until(lambda: pid_of(mirror) and copied() >= least, PATIENCE_SECONDS, pause=0.02)
        return copied(), time.monotonic()

    first, began = reach(records // 3)
    watch = jit.Stopwatch([pid])
    last, ended = reach(records)
    cpu, gb = watch.read(), (last - first) * VALUE_BYTES / 1e9
    peak = measure.resident([pid])[1]
    mirror.stop(signal.SIGKILL)
    both.target.cli(f"topics delete {alias}.{TOPIC} --yes")
    return cpu.figures() | {"cpu_per_gb": cpu.work / gb, "mb_s": gb * 1000 / (ended - began), "resident": peak}


def start_mirror_maker(mirror: Mirror) -> None:
    """As connect-mirror-maker.sh starts it."""
    options = ["-Xms256M", "-Xmx2G", *brokers.JVM, f"-Dlog4j2.configurationFile=file:{HERE}/kafka/tools-log4j2.properties"]
    words = [*on_cpus(BROKER_CPU), "java", *options, "-cp", f"{KAFKA_LIBS}/*", "org.apache.kafka.connect.mirror.MirrorMaker", str(mirror.file)]
    with mirror.log.open("ab") as log:
        mirror.process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def cpu(bench: Untyped, _row: Untyped, side: brokers.Side) -> Sample:
    """A backlog is copied without rules."""
    records = 1_000_000 if bench.is_quick else 3_000_000
    with clusters() as (both, sample):
        write(both.producer, records)
        mirror = both.mirror("copy", {})
        if side.name == "kafka":
            start_mirror_maker(mirror)
        else:
            mirror.start()
        sample |= cost(both, "copy", mirror, records)
        if side.name != "kafka":
            mirror = both.mirror("exact", {"mode": "exact"})
            mirror.start()
            sample["exact_cpu_per_gb"] = cost(both, "exact", mirror, records)["cpu_per_gb"]
    return sample


def rules(_bench: Untyped, _row: Untyped, _side: brokers.Side) -> Sample:
    """The same with each of RULES, in `mode = exact`."""
    records = 500_000
    with clusters() as (both, sample):
        write(both.producer, records)
        for name in RULES:
            mirror = both.mirror_with_rule(name)
            mirror.start()
            sample |= cost(both, name, mirror, records)
            sample[f"{name}_cpu_per_gb"] = sample.pop("cpu_per_gb")
    return sample


def rate(count: Callable[[], int]) -> float:
    """How much `count` grows in a second, once it has grown for a while."""
    until(count, PATIENCE_SECONDS)
    time.sleep(START_SECONDS)
    before, began = count(), time.monotonic()
    time.sleep(LINK_SECONDS)
    return (count() - before) / (time.monotonic() - began)


def bare_stream(wan: Wan) -> float:
    """Bytes a second of one TCP connection with the kernel's defaults."""
    with wan.far.entered():
        listener = socket.create_server((wan.far.address, 0))
    received = [0]

    def send() -> None:
        with contextlib.suppress(OSError):
            while True:
                sender.sendall(bytes(1 << 20))

    def receive() -> None:
        buffer = bytearray(1 << 20)
        while count := receiver.recv_into(buffer):
            received[0] += count

    with listener, socket.create_connection(listener.getsockname()) as sender, listener.accept()[0] as receiver:
        threads = [threading.Thread(target=work) for work in (send, receive)]
        for thread in threads:
            thread.start()
        found = rate(lambda: received[0])
        sender.shutdown(socket.SHUT_WR)
        for thread in threads:
            thread.join()
    return found


def distant(_bench: Untyped, _row: Untyped, _side: brokers.Side) -> Sample:
    """A backlog is pushed over a link with a long round trip."""
    wan = Wan(ROUND_TRIP_SECONDS)
    with clusters(wan) as (both, sample):
        bare = bare_stream(wan)
        write(both.producer, int(bare * 1.5 * (START_SECONDS + LINK_SECONDS) / VALUE_BYTES))
        for mode in MODES:
            mirror = both.mirror(mode, {"mode": mode})
            mirror.start()
            sample[f"{mode}_percent"] = 100 * rate(both.counter(mode)) * VALUE_BYTES / bare
            mirror.stop(signal.SIGKILL)
        sample["bare_mb_s"] = bare / 1e6
    return sample


def cut(_bench: Untyped, _row: Untyped, _side: brokers.Side) -> Sample:
    """The link loses all packets while the source is written. One mirror of each mode runs, and the worse figures count."""
    wan = Wan()
    with clusters(wan) as (both, sample):
        mirrors = [both.mirror(mode, {"mode": mode}) for mode in MODES]
        for mirror in mirrors:
            mirror.start()
        counters = [both.counter(mode) for mode in MODES]
        for is_cut, seconds in ((False, 5), (True, CUT_SECONDS)):
            wan.is_cut = is_cut
            end = time.monotonic() + seconds
            while (began := time.monotonic()) < end:
                write(both.producer, CUT_RECORDS_A_SECOND)
                time.sleep(max(0, began + 1 - time.monotonic()))
        before, restored = [count() for count in counters], time.monotonic()
        wan.is_cut = False
        # An abort marker is no new record.
        until(lambda: all(count() > old + PARTITIONS for count, old in zip(counters, before, strict=True)), PATIENCE_SECONDS)
        sample["first_byte_seconds"] = time.monotonic() - restored
        until(lambda: all(mirror.has_caught_up() for mirror in mirrors), PATIENCE_SECONDS, pause=0.5)
        sample["resident"] = max(measure.resident([pid_of(mirror)])[1] for mirror in mirrors)
    return sample
