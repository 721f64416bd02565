"""Drives in memory whose every request takes the same time L, and the rows that count a broker's waits in multiples of L."""

import contextlib
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import brokers
import measure
import replicated
import starts
import steady
from clients import MEGABYTES, VALUE_BYTES, Blast, ClientFailed, blast, fill, words_of
from confluent_kafka.admin import NewTopic  # type: ignore[import-not-found]
from harness.cluster import Cluster
from harness.until import until
from jit import Compilers
from places import CPUS, DATA, FAULTS
from secured import Untyped

GIB = 2
# A run on one topic ends after so many bytes. The drive also holds journals, and space that is allocated ahead.
RUN_BYTES_MAX = 600e6
# Set in the mount namespace of the benchmark.
IS_PRIVATE = "FLOWSTONE_BENCH_PRIVATE_MOUNTS"
BROKER_FOLDERS = [DATA / f"node-{number}" / "data" for number in (4, 5, 6)]
LEADER = 4
# The cache is small, so that a replay reads the drive.
MEMORY = {"flowstone.memory.bytes": str(384 << 20)}

Sample = dict[str, Any]


def missing() -> str | None:
    """Why such drives cannot be made here, if they cannot."""
    devices = [name for name in ("/dev/fuse", "/dev/loop-control") if not Path(name).exists()]
    return "root" if os.geteuid() != 0 else " and ".join(devices) or None


def make_mounts_private() -> None:
    """Starts this program again in a mount namespace of its own. A container that starts meanwhile would otherwise keep a drive busy."""
    if IS_PRIVATE not in os.environ:
        os.execvpe("unshare", ["unshare", "--mount", sys.executable, *sys.argv], os.environ | {IS_PRIVATE: "1"})


@dataclass(frozen=True)
class Quota:
    """The limits of a cloud volume."""

    mb_s: int
    requests_s: int
    latency_ms: float


# A volume with 125 MB/s, 3,000 requests a second and 1 ms, slowed fivefold so that the CPUs do not matter.
VOLUME = Quota(25, 600, 5)


@dataclass(frozen=True)
class Drive:
    server: subprocess.Popen[str]

    def stall(self, seconds: float) -> None:
        assert self.server.stdin is not None
        self.server.stdin.write(f"{round(seconds * 1000)}\n")
        self.server.stdin.flush()


@contextlib.contextmanager
def served(kind: str, folder: Path, **options: int) -> Iterator[Drive]:
    """A fresh file system at this folder. Its server has a session of its own, so that it unmounts after ctrl-C too."""
    command = [str(FAULTS), kind, str(folder), *words_of(options)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, start_new_session=True) as server:
        assert server.stdout is not None
        if not server.stdout.readline():
            raise OSError(f"the drive could not be made: {server.communicate()[1]}")
        measure.DRIVE_SERVERS.add(server.pid)
        try:
            yield Drive(server)
        finally:
            server.communicate()
            measure.DRIVE_SERVERS.remove(server.pid)


def mounted(folder: Path, latency_ms: float) -> contextlib.AbstractContextManager[Drive]:
    return served("latency-drive", folder, latency=round(latency_ms * 1000), gib=GIB)


def with_quota(folder: Path, quota: Quota) -> contextlib.AbstractContextManager[Drive]:
    limits = {"bytes_s": quota.mb_s * 1_000_000, "requests_s": quota.requests_s}
    return served("latency-drive", folder, latency=round(quota.latency_ms * 1000), gib=2 * GIB, **limits)


def encrypted(folder: Path) -> contextlib.AbstractContextManager[Drive]:
    return served("encrypted-drive", folder, gib=4 * GIB)


def sample_of(figures: Sample) -> Sample:
    sample: Sample = starts.told(figures)
    return sample


def kind_of(side: brokers.Side) -> brokers.Kind:
    return replace(side.kind, settings=side.kind.settings | MEMORY) if side.kind.name == "flowstone" else side.kind


@contextlib.contextmanager
def cluster_on_drives(bench: Untyped, side: brokers.Side, latency_ms: float) -> Iterator[Cluster]:
    """Three brokers on all CPUs, each with a drive of its own."""
    bench.feeder.order("give")
    with contextlib.ExitStack() as stack:
        for folder in BROKER_FOLDERS:
            stack.enter_context(mounted(folder, latency_ms))
        yield stack.enter_context(replicated.started(side, CPUS, MEMORY))


@contextlib.contextmanager
def broker_on_drive(bench: Untyped, side: brokers.Side, latency_ms: float) -> Iterator[Untyped]:
    bench.feeder.order("give")
    with mounted(DATA / "data", latency_ms), brokers.running(brokers.new(kind_of(side))) as broker:
        yield broker


@contextlib.contextmanager
def topic_of_one_leader(cluster: Cluster, side: brokers.Side, partitions: int) -> Iterator[str]:
    """A new topic with three replicas. Afterwards it is deleted, and its space is free again."""
    name, replicas = f"drive-{next(cluster.changes)}", [node.number for node in cluster.brokers]
    cluster.admin.create_topics([NewTopic(name, partitions, replica_assignment=[replicas] * partitions, config=side.topic)])[name].result()
    until(lambda: cluster.leaders(name) == [LEADER] * partitions)
    cluster.wait_until_whole()
    yield name
    cluster.admin.delete_topics([name])[name].result()
    until(lambda: not any(any(folder.glob(f"{name}-*")) for folder in BROKER_FOLDERS), what="the removal of a deleted topic")


@dataclass(frozen=True)
class Requests:
    """One connection with five requests in flight, as kafka-producer-perf-test has. Each has one batch of so many records."""

    records: int
    latency_ms: float

    def __call__(self, bench: Untyped, _row: object, side: brokers.Side) -> Sample:
        with cluster_on_drives(bench, side, self.latency_ms) as cluster:
            bench.progress("warming up")
            compilers = Compilers(cluster.pids, 1, bench.compile_seconds_max * len(cluster.brokers))
            while True:
                self.run(cluster, side, bench.seconds)
                compilers.look()
                if not compilers.are_awaited():
                    break
            bench.progress("measuring")
            figures = self.run(cluster, side, bench.seconds)
            return sample_of(figures | compilers.figures())

    def run(self, cluster: Cluster, side: brokers.Side, seconds: float) -> Sample:
        """Leaves out the first second, or the first quarter of the bytes."""
        leader = cluster.nodes[LEADER]
        with topic_of_one_leader(cluster, side, 3) as topic:
            blast("touch", leader, topic=topic)
            with contextlib.closing(Blast("produce", leader, topic=topic, in_flight=5, batch_bytes=self.records * (VALUE_BYTES + 20))) as producer:
                logs = [leader.data / f"{topic}-{partition}" for partition in range(3)]
                wait(1, logs, RUN_BYTES_MAX / 4)
                first = producer.ask()
                wait(seconds, logs, RUN_BYTES_MAX)
                last = producer.ask()
                producer.stop()
        median_ms, took = last["latency_us"]["p50"] / 1000, last["seconds"] - first["seconds"]
        times = {"p50_ms": median_ms, "p99_ms": last["latency_us"]["p99"] / 1000, "wait_l": median_ms / self.latency_ms}
        return times | {"mb_s": (last["bytes"] - first["bytes"]) / 1e6 / took, "raw": {"first": first, "last": last}}


def wait(seconds: float, logs: list[Path], bytes_max: float) -> None:
    """Returns after that time, or once the logs have so many bytes. A question to the producer would begin its latencies anew."""
    end = time.monotonic() + seconds
    while time.monotonic() < end and sum(segment.stat().st_size for log in logs for segment in log.glob("*.log")) < bytes_max:
        time.sleep(0.05)


@dataclass(frozen=True)
class FirstWrites:
    """Five requests a second, each with the first record of a partition."""

    latency_ms: float

    def __call__(self, bench: Untyped, _row: object, side: brokers.Side) -> Sample:
        rate, seconds = 5, 4
        with cluster_on_drives(bench, side, self.latency_ms) as cluster:
            for _ in ("warm-up", "measured"):
                with topic_of_one_leader(cluster, side, rate * (seconds + 1)) as topic:
                    bench.sleep(2)  # The followers have begun to fetch by then.
                    counts = blast("produce", cluster.nodes[LEADER], topic=topic, rate=rate, seconds=seconds)
        if counts["errors"]:
            raise ClientFailed(f"{counts['errors']} requests were refused")
        median_ms = counts["latency_us"]["p50"] / 1000
        return sample_of({"p50_ms": median_ms, "wait_l": median_ms / self.latency_ms, "raw": counts})


@dataclass(frozen=True)
class Rolls:
    """100 requests a second, each with one record for each of 100 partitions. Their segments of 2 MiB are full after 20 s."""

    latency_ms: float

    def __call__(self, bench: Untyped, _row: object, side: brokers.Side) -> Sample:
        partitions, p99_ms, rolled = 100, {}, {}
        with broker_on_drive(bench, side, self.latency_ms) as broker:
            steady.create(broker, "rolls", partitions, replace(side, topic=side.topic | {"segment.bytes": str(2 << 20)}))
            with contextlib.closing(Blast("produce", broker, topic="rolls", batches=partitions, in_flight=250, rate=100)) as producer:
                for phase, seconds in ("warming up", 6), ("before", 8), ("rolling", 12):
                    bench.progress(phase)
                    bench.sleep(seconds)
                    p99_ms[phase] = producer.ask()["latency_us"]["p99"] / 1000
                    rolled[phase] = len(list(broker.data.glob("rolls-*/*.log"))) - partitions
                producer.stop()
        if rolled["before"] > 0 or rolled["rolling"] < partitions:
            raise ClientFailed(f"the segments did not all roll in the last 12 s: {rolled}")
        return sample_of({"p99_alone_ms": p99_ms["before"], "p99_beside_ms": p99_ms["rolling"], "p99_factor": p99_ms["rolling"] / p99_ms["before"]})


@dataclass(frozen=True)
class Replay:
    """One consumer reads 900 MB in four partitions, alone and beside 20 records a second."""

    latency_ms: float

    def __call__(self, bench: Untyped, _row: object, side: brokers.Side) -> Sample:
        with broker_on_drive(bench, side, self.latency_ms) as broker:
            bench.progress("writing")
            steady.create(broker, "replay", 4, side)
            steady.create(broker, "trickle", 1, side)
            fill(broker, "replay", 300e6 if bench.is_quick else 900e6, **MEGABYTES)
            bench.progress("reading")
            alone, beside = (self.mb_s(bench, side, broker, has_trickle=has_trickle) for has_trickle in (False, True))
        return sample_of({"read_share": beside / alone, "alone_mb_l": alone * self.latency_ms / 1000, "beside_mb_l": beside * self.latency_ms / 1000})

    def mb_s(self, bench: Untyped, side: brokers.Side, broker: Untyped, *, has_trickle: bool) -> float:
        """After a restart, nothing is in memory."""
        broker.stop()
        if side.kind.name == "kafka":
            starts.forget_caches()
        broker.start()
        blast("touch", broker, topic="trickle")
        with contextlib.ExitStack() as stack:
            if has_trickle:
                stack.enter_context(contextlib.closing(Blast("produce", broker, topic="trickle", in_flight=5, rate=20)))
            bench.sleep(bench.seconds)  # The broker has made its journal by then.
            read = blast("fetch", broker, topic="replay", mode="once")
        return float(read["bytes"] / 1e6 / read["seconds"])
