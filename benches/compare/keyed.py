"""The rows of the keyed load: the highest rate within a p99 bound for each number of cores, and the cost of many shards at one rate."""

import contextlib
import os
import shutil
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from functools import cache
from pathlib import Path
from typing import Any

import brokers
import description
import replicated
import saturated
import search
import server
import topology
from brokers import Kind, Side
from clients import ClientFailed
from jit import Compilers
from meter import Target
from places import BENCH, CPUS
from search import UNLIMITED
from secured import Untyped
from stepper import Access, Clients, Plan, Stepper

CORES = topology.read(CPUS)
# More cores get more clients and partitions: Kafka works on one request of a connection at a time, and a partition has one shard.
CLIENTS_MIN = 4
PARTITIONS_MIN = 100
PARTITIONS_PER_CPU = 4
FIRST_RATE_PER_CORE = {1: 2000, 3: 1000}  # By the number of replicas.
MEMORY_BYTES_PER_CPU = 4 << 30
HEAP_MIB_MAX = 6 << 10
# A JVM warms up for the first time, and while it compiles until the second. Three brokers get twice as long.
JVM_WARM_UP_SECONDS = (120, 300)
BARE_WRITE_BYTES = 16 << 20
BARE_SECONDS = 2
SHARDS_RATE = 45_000


@dataclass(frozen=True)
class Search:
    """A row's load. The brokers are as many as the replicas."""

    title: str
    replicas: int
    clients: type[Clients] = Clients
    cores: int | None = None

    def for_each_count(self, row: Untyped, options: Untyped) -> list[Untyped]:
        """One row for each number of cores. Of a cluster on other hosts, only its operator knows that number."""
        counts = options.cores or ([] if options.cluster else topology.counts(len(CORES), self.replicas))
        title = f"{self.title}: the highest rate within a p99 of {options.p99_ms:g} ms"
        rows = [replace(row, name=f"{row.name}-c{count}", title=f"{title}, cores: {count}", run=replace(self, cores=count)) for count in counts]
        return rows or [replace(row, title=title)]

    def __call__(self, bench: Untyped, _row: object, side: Side) -> dict[str, Any]:
        with self.stage(bench, side) as (stepper, setup, _):
            setup["warm_up_seconds"] = self.warm_up(bench, side, stepper)
            steps: list[search.Step] = []
            while rate := search.next_rate(steps, stepper.plan.first_rate, stepper.plan.bound_ms):
                steps.append(stepper.step(rate))
            full = stepper.step(UNLIMITED) if self.clients.can_saturate else None
        return self.sample(steps, full, stepper.plan.bound_ms, setup)

    def sample(self, steps: Sequence[search.Step], full: search.Step | None, bound_ms: float, setup: dict[str, Any]) -> dict[str, Any]:
        """The figures of a round, and under `search` all that the page shows. `full` is the step at saturation."""
        good, missed = search.bracket(steps, bound_ms)
        found = {"title": self.title, "cores": self.cores, "bound_ms": bound_ms, "setup": setup, "missed": asdict(missed)}
        return common_figures(" ".join([missed.failure or "", *(limit.evidence for limit in missed.limits)]).strip()) | {
            "rate": good.rate if good else 0,
            "p50_ms": good and good.p50_ms,
            "p99_ms": good and good.p99_ms,
            "saturated_rate": full.carried if full and full.is_carried else None,
            "saturated_us": full.us_per_record if full and full.is_carried else None,
            "is_compiling": any(step.usage.is_compiling for step in (missed, full) if step and step.usage),
            "search": found | {"steps": list(map(asdict, steps)), "saturated": full and asdict(full)},
        }

    def warm_up(self, bench: Untyped, side: Side, stepper: Stepper) -> float:
        """Alternates small and full batches, so that a JVM compiles the code of both. Returns the seconds that it took."""
        is_remote = not stepper.target.pids
        seconds_min, seconds_max = JVM_WARM_UP_SECONDS if side.kind.name == "kafka" or is_remote or self.clients.has_jvm else (0, 0)
        seconds_max *= min(self.replicas, 2)
        if bench.options.warm_up_seconds is not None:
            seconds_min = seconds_max = bench.options.warm_up_seconds
        began = time.monotonic()
        stepper.step(stepper.plan.first_rate)
        while True:
            if self.clients.can_saturate:
                stepper.step(UNLIMITED, stepper.plan.seconds / 5)
            compilers = Compilers([*stepper.target.pids, *(stepper.clients.pids if self.clients.has_jvm else [])], 1, 0)
            is_refused = not stepper.step(4 * stepper.plan.first_rate).usage
            took = time.monotonic() - began
            if not is_refused:
                compilers.look()
            if took >= seconds_max or (took >= seconds_min and not is_refused and not compilers.are_busy()):
                break
        if not is_remote:
            os.sync()
        return took

    @contextlib.contextmanager
    def stage(self, bench: Untyped, side: Side) -> Iterator[tuple[Stepper, dict[str, Any], list[Any]]]:
        """Starts the brokers, unless they run elsewhere. Yields the stepper, what the page says about the set-up, and the brokers."""
        options = bench.options
        cores = self.cores or 1
        with contextlib.ExitStack() as stack:
            if options.cluster:
                client_cpus = topology.cpus_of(CORES)
                target = Target(options.cluster)
                nodes: list[Any] = []
                setup: dict[str, Any] = {"cluster": options.cluster}
            else:
                allotment = topology.allot(CORES, cores, self.replicas)
                client_cpus = allotment.clients
                target, nodes, setup = stack.enter_context(started(bench, side, allotment.brokers))
            access = Access(options.cluster_ca, options.cluster_user, options.cluster_password_file) if options.cluster else Access()
            clients = self.clients(options.producers or max(CLIENTS_MIN, cores), client_cpus, access)
            cpu_count = len({cpu for cpus in target.cpus for cpu in cpus}) or cores
            plan = Plan(
                partitions=options.partitions or max(PARTITIONS_MIN, PARTITIONS_PER_CPU * cpu_count),
                replicas=self.replicas,
                configs=side.topic,
                first_rate=FIRST_RATE_PER_CORE[self.replicas] * cores,
                seconds=options.step_seconds,
                bound_ms=options.p99_ms,
                waits_for_flush=side.durability == brokers.FLUSHED,
            )
            # This process reads its counters on a CPU that no broker has.
            stack.enter_context(replicated.pinned_to(client_cpus))
            stepper = stack.enter_context(contextlib.closing(Stepper(target, clients, plan, bench.feeder.pids, bench.progress)))
            load = {"client": clients.name, "clients": clients.count, "client_cpus": clients.cpus, "partitions": plan.partitions, "replicas": plan.replicas}
            yield stepper, setup | load | {"step_seconds": plan.seconds}, nodes


@contextlib.contextmanager
def started(bench: Untyped, side: Side, cpus: list[list[int]]) -> Iterator[tuple[Target, list[Any], dict[str, Any]]]:
    """One broker for each list of CPUs, with log directories of its own on the drives."""
    drives = [Path(drive) for drive in bench.options.drives or [BENCH]]
    bare = [(drive, bare_mb_s(drive)) for drive in {drive.stat().st_dev: drive for drive in drives}.values()]
    # Only a virtual machine loses its free memory. With several NUMA nodes, the feeder would hand out memory of the wrong one.
    if description.is_virtual() and len({core.node for core in CORES}) == 1:
        bench.feeder.fill()
        bench.feeder.order("give")
    with contextlib.ExitStack() as stack:
        dirs = [[stack.enter_context(directory_on(drive)) for drive in own] for own in topology.split(drives, len(cpus))]
        kinds = [sized(side.kind, own_cpus, own_dirs, len(cpus), brokers.memory_share()) for own_cpus, own_dirs in zip(cpus, dirs, strict=True)]
        if len(kinds) == 1:
            running = stack.enter_context(brokers.running(brokers.new(kinds[0])))
            nodes = [running]
        else:
            running = stack.enter_context(replicated.running(kinds))
            nodes = running.brokers
        setup = {
            "version": side.title if side.kind.name == "kafka" else description.first_line([str(side.kind.daemon), "--version"]),
            "broker_cpus": cpus,
            "settings": {key: value for key, value in kinds[0].settings.items() if key != "log.dirs"},
            "heap": kinds[0].heap if side.kind.name == "kafka" else None,
            "drives": [description.file_system(str(drive)) | {"bare_mb_s": mb_s} for drive, mb_s in bare],
        }
        yield Target(running.bootstrap, running.pids, cpus, [folder for own in dirs for folder in own], bare), nodes, setup


def sized(kind: Kind, cpus: Sequence[int], dirs: Sequence[Path], broker_count: int, memory_bytes: int) -> Kind:
    """The settings that an operator would choose for so many CPUs. `memory_bytes` is for all brokers together."""
    memory_bytes = min(memory_bytes // broker_count, MEMORY_BYTES_PER_CPU * len(cpus))
    settings = {"log.dirs": ",".join(map(str, dirs)), "offsets.topic.num.partitions": "50", "offsets.topic.replication.factor": str(broker_count)}
    if kind.name == "kafka":
        threads = {"num.network.threads": max(3, len(cpus) // 2), "num.io.threads": max(8, len(cpus)), "num.replica.fetchers": max(1, len(cpus) // 4)}
        settings |= {key: str(count) for key, count in threads.items()}
    else:
        settings |= brokers.PRETOUCH | {"flowstone.memory.bytes": str(memory_bytes), "flowstone.shards": str(len(cpus))}
    heap = f"{max(768, min(HEAP_MIB_MAX, memory_bytes >> 21))}M" if kind.heap == Kind.heap else kind.heap
    return replace(kind, pinned=tuple(cpus), heap=heap, settings=settings | kind.settings)


@contextlib.contextmanager
def directory_on(drive: Path) -> Iterator[Path]:
    folder = Path(tempfile.mkdtemp(prefix="flowstone-bench-", dir=drive))
    try:
        yield folder
    finally:
        shutil.rmtree(folder, ignore_errors=True)


@cache
def bare_mb_s(drive: Path) -> float | None:
    """None if the file system has no direct I/O."""
    with directory_on(drive) as folder, contextlib.suppress(OSError):
        return saturated.bare_mb_s(folder / "bare", BARE_WRITE_BYTES, BARE_SECONDS)
    return None


def common_figures(limit: str | None = None) -> dict[str, Any]:
    """A round is never repeated because of other processes. Its limit names them instead."""
    return {"load": os.getloadavg()[0], "is_spoiled": False, "limit": limit}


def shards(bench: Untyped, _row: object, side: Side) -> dict[str, Any]:
    """Counts for each record with 1 shard and with 16, on one core. No step saturates the broker, because that would spread its partitions."""
    counts = {}
    for count in 1, 16:
        kind = replace(side.kind, settings=side.kind.settings | server.METRICS | {"flowstone.shards": str(count)})
        with Search("", replicas=1).stage(bench, replace(side, kind=kind)) as (stepper, _, nodes):
            for rate in SHARDS_RATE // 4, SHARDS_RATE // 2, SHARDS_RATE:
                stepper.step(rate)
            before = server.counts(nodes)
            records = stepper.records
            step = stepper.run(SHARDS_RATE, stepper.plan.seconds)
            if not step.is_carried:
                raise ClientFailed(f"with flowstone.shards={count}, the broker carried {step.carried:,.0f} of {SHARDS_RATE:,} records/s")
            counts[count] = {key: (value - before[key]) / (stepper.records - records) for key, value in server.counts(nodes).items()} | asdict(step)
    one, sixteen = counts[1], counts[16]
    factors = {f"{key}_factor": sixteen[key] / one[key] for key in ("commits", "wake_ups", "us_per_record")}
    return common_figures() | factors | {"p50_one_ms": one["p50_ms"], "p50_sixteen_ms": sixteen["p50_ms"], "raw": counts}
