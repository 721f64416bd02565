"""The brokers that are compared, each pinned, with the settings that its makers recommend and one tuned run."""

import contextlib
import shutil
import subprocess
import time
from dataclasses import dataclass, field, replace
from pathlib import Path

import measure
from harness import broker as harness
from harness.cgroups import MemoryCgroup
from harness.places import KAFKA_4_4_LIBS
from places import BROKER_CPU, CPUS, DATA, FLOWSTONED, on_cpus

# What bin/kafka-server-start.sh and bin/kafka-run-class.sh give the JVM.
JVM = ["-server", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35", "-XX:+ExplicitGCInvokesConcurrent", "-Djava.awt.headless=true"]

FLUSHED = "acknowledged after the flush to disk"
CACHED = "acknowledged from the page cache, no flush"
MEMORY = "acknowledged from memory, no flush"

PRETOUCH = {"flowstone.memory.pretouch": "true"}
# A broker looks once a second whether a topic needs the cache.
TOUCH_BEGINS_SECONDS = 1.5


@dataclass(frozen=True)
class Kind:
    """A broker process: which, on how many CPUs, with what settings."""

    name: str
    cpus: int = 1
    heap: str = "1G"
    settings: dict = field(default_factory=dict)
    pinned: tuple = ()  # The CPUs, if they are not the first ones.
    daemon: Path = FLOWSTONED
    folder: Path = DATA
    limit_bytes: int | None = None  # Of its memory and its page cache together.

    @property
    def cpu_list(self):
        return list(self.pinned) or (CPUS[: self.cpus] if self.cpus > 1 else [BROKER_CPU])

    def command(self, of_harness):
        """The harness's command on these CPUs, with this program, or with the JVM's flags of Kafka's start script."""
        if self.name == "flowstone":
            return [*on_cpus(*self.cpu_list), str(self.daemon), *of_harness[1:]]
        rest = of_harness[of_harness.index("-Djava.awt.headless=true") + 1 :]
        return [*on_cpus(*self.cpu_list), "java", f"-Xmx{self.heap}", f"-Xms{self.heap}", *JVM, *rest]

    def await_memory(self, pids):
        """Returns once the broker has touched its memory, if it does that."""
        if not PRETOUCH.items() <= self.settings.items():
            return
        time.sleep(TOUCH_BEGINS_SECONDS)
        before = 0
        while (resident := measure.resident(pids)[0]) > before + (1 << 20):
            before = resident
            time.sleep(0.5)


FLOWSTONE = Kind("flowstone")
FLOWSTONE_2 = Kind("flowstone", cpus=2)
FLOWSTONE_16 = Kind("flowstone", cpus=16, settings={"flowstone.shards": "16"})
KAFKA = Kind("kafka")
# One core has no use for three network and eight I/O threads; the larger heap spares it collections.
KAFKA_TUNED = Kind("kafka", heap="4G", settings={"num.network.threads": "1", "num.io.threads": "1", "num.replica.fetchers": "1"})


@dataclass(frozen=True)
class Side:
    """One side of a comparison: a broker, and the durability of the topics on it."""

    name: str
    title: str
    kind: Kind
    durability: str
    topic: dict = field(default_factory=dict)


SIDES = {
    side.name: side
    for side in [
        Side("flowstone", "Flowstone", FLOWSTONE, FLUSHED),
        Side("flowstone-written", "Flowstone, written", FLOWSTONE, CACHED, {"flowstone.durability": "written"}),
        Side("kafka", "Kafka 4.4", KAFKA, CACHED),
        Side("kafka-tuned", "Kafka 4.4, tuned", KAFKA_TUNED, CACHED),
        Side("kafka-flush", "Kafka 4.4, flush.messages=1", KAFKA, FLUSHED, {"flush.messages": "1"}),
        Side("flowstone-memory", "Flowstone, memory", FLOWSTONE, MEMORY, {"flowstone.durability": "memory"}),
        Side("flowstone-epoll", "Flowstone, epoll", Kind("flowstone", settings={"flowstone.io": "epoll"}), FLUSHED),
        Side("flowstone-2", "Flowstone, two shards", FLOWSTONE_2, FLUSHED),
        Side("flowstone-16", "Flowstone, 16 shards", FLOWSTONE_16, FLUSHED),
        # The options say which program and which cluster these are.
        Side("baseline", "Flowstone (baseline)", FLOWSTONE, FLUSHED),
        Side("cluster", "the cluster", Kind("cluster"), "acknowledged as the cluster is configured"),
    ]
}


class Flowstone(harness.Flowstone):
    """`flowstoned dev` with its shards pinned, and the memory that it takes outside of dev."""

    def __init__(self, kind, folder):
        cpus = ",".join(map(str, kind.cpu_list))
        memory = {"flowstone.cpus": cpus, "flowstone.memory.bytes": str(memory_share())}
        self.kind = kind
        super().__init__(folder, memory | kind.settings)

    def command(self):
        return self.kind.command(super().command())

    def start(self):
        super().start()
        self.kind.await_memory(self.pids)
        return self


# The tests shorten these, so that they wait less after a SIGKILL; here they are as Kafka is shipped.
SHIPPED = {"broker.session.timeout.ms": "9000", "broker.heartbeat.interval.ms": "2000"}


class Kafka(harness.Kafka):
    """Apache Kafka as its start script runs it."""

    libs = KAFKA_4_4_LIBS

    def __init__(self, kind, folder):
        self.kind = kind
        super().__init__(folder, SHIPPED | kind.settings)

    def command(self):
        return self.kind.command(super().command())


def memory_share():
    """A quarter of the machine, as flowstoned takes where it is not told."""
    with open("/proc/meminfo") as lines:
        return int(next(lines).split()[1]) * 1024 // 4


def as_packaged(kind):
    """Flowstone takes its cache's memory at the start, as with the file of the packages. Not for rows that measure a start or memory."""
    return replace(kind, settings=kind.settings | PRETOUCH) if kind.name == "flowstone" else kind


def clear(kind):
    shutil.rmtree(kind.folder, ignore_errors=True)


def new(kind):
    """A broker of this kind on an empty folder, not started."""
    clear(kind)
    return (Flowstone if kind.name == "flowstone" else Kafka)(kind, kind.folder)


def remove(broker):
    """Ends it at once and deletes what it wrote."""
    if broker.alive():
        broker.kill()
    clear(broker.kind)
    subprocess.run(["sync"], check=True)


@contextlib.contextmanager
def running(broker):
    """Starts it, and removes it afterwards."""
    with contextlib.ExitStack() as stack:
        if broker.kind.limit_bytes:
            cgroup = stack.enter_context(contextlib.closing(MemoryCgroup(broker.folder.name, broker.kind.limit_bytes)))
            command = cgroup.inside(broker.command())
            broker.command = lambda: command
        stack.callback(remove, broker)
        broker.start()
        yield broker
