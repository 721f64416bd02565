"""The comparison with keyed records, on this machine or on other hosts: what is measured on each side, and in which order."""

import contextlib
import shlex
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from functools import cached_property, partial
from typing import Any

import brokers
import deployed
import incidents
import nodes
import omb
import producers
import search
import topology
from brokers import Side
from connection import HostLost
from deployed import Access, Deployed
from fleets import Fleet, Server
from places import CPUS
from producers import Setting
from search import UNLIMITED, Step
from secured import Untyped
from stepper import RECORD_BYTES, Plan, Stepper
from stream import Clients

CORES = topology.read(CPUS)
# A larger broker gets more clients and partitions: Kafka works on one request of a connection at a time, and a partition has one shard.
CLIENTS_MIN = 4
PARTITIONS_MIN = 100
PARTITIONS_PER_CPU = 4
FIRST_RATE_PER_CORE = {1: 2000, 3: 1000}  # By the number of replicas.
FIRST_RATE_MAX = 16_000
# A JVM warms up for the first time, and while it compiles until the second. Brokers that share a host get twice as long.
JVM_WARM_UP_SECONDS = (120, 300)
# The backlog exceeds the brokers' memory by this factor, unless writing it would take longer than so many steps.
BACKLOG_MEMORIES = 1.5
BACKLOG_STEPS_MAX = 12
CATCH_UP = "catch_up"
KILL = "kill"


@dataclass(frozen=True)
class Search:
    """A row's load."""

    title: str
    replicas: int
    is_omb: bool = False
    cores: int | None = None

    def for_each_count(self, row: Untyped, options: Untyped) -> list[Untyped]:
        """One row for each number of cores. On other hosts, the default is all their cores."""
        counts = options.cores or ([] if options.cluster or options.hosts else topology.counts(len(CORES), self.replicas))
        title = f"{self.title}: the highest rate within a p99 of {options.p99_ms:g} ms"
        rows = [replace(row, name=f"{row.name}-c{count}", title=f"{title}, cores: {count}", run=replace(self, cores=count)) for count in counts]
        return rows or [replace(row, title=title)]

    def settings(self, options: Untyped) -> list[Setting]:
        if self.is_omb:
            return [producers.OMB]
        return [*(producers.SETTINGS[name] for name in options.settings), *([producers.OMB] if omb.CHECKOUT and options.hosts else [])]

    def incidents(self, options: Untyped) -> list[str]:
        """The run cannot kill a broker of a running cluster, and does not know its memory."""
        return [] if options.cluster or self.is_omb else [CATCH_UP, *([KILL] if self.replicas > 1 else [])]

    def part_names(self, options: Untyped, row: Untyped, side: Side, number: int) -> dict[str, str]:
        """The name of each part of a round among the parts of the whole run."""
        parts = [*(setting.name for setting in self.settings(options)), *self.incidents(options)]
        return {part: f"{row.name}/{side.name}/{number}/{part}" for part in parts}

    def __call__(self, bench: Untyped, row: Untyped, side: Side) -> dict[str, Any]:
        names = self.part_names(bench.options, row, side, bench.round)
        try:
            with contextlib.ExitStack() as stack:
                self.measure(Round(self, bench, side, stack), names)
        except HostLost:
            raise
        except Exception as failure:
            if next(iter(names.values())) not in bench.parts.done:
                raise
            return self.sample(bench, names) | {"failure": failure}
        return self.sample(bench, names)

    def measure(self, running: Round, names: Mapping[str, str]) -> None:
        """Measures the parts that are not done."""
        bench = running.bench

        def part(name: str, title: str, measure: Callable[[], dict[str, Any]]) -> dict[str, Any]:
            if names[name] not in bench.parts.done:
                bench.begin_part(names[name], f"{running.side.title}: {title}")
            found: dict[str, Any] = bench.parts.get(names[name], measure)
            return found

        try:
            searches = [part(setting.name, setting.title, partial(running.search, setting)) for setting in self.settings(bench.options)]
            if CATCH_UP in names:
                backlog = bench.parts.get(f"backlog/{self.replicas}/{self.cores}", lambda: running.backlog(searches[0]))
                part(CATCH_UP, "Consumers catch up", lambda: running.catch_up(backlog))
            if KILL in names:
                part(KILL, "A broker is killed", running.kill)
        except Exception:
            # The error of a client may only be the consequence.
            running.require_processes()
            raise

    def sample(self, bench: Untyped, names: Mapping[str, str]) -> dict[str, Any]:
        """Of the parts that are done."""
        done = {part: bench.parts.done[name] for part, name in names.items() if name in bench.parts.done}
        of_incidents = {part: done.pop(part) for part in (CATCH_UP, KILL) if part in done}
        return sample(self.title, self.cores, list(done.values())) | of_incidents


def sample(title: str, cores: int | None, searches: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """The figures of the first client setting, and under `searches` all that the page shows. Other processes never cause a repetition: a limit names them."""
    first = searches[0]
    best, full = first["best"], first["saturated"]
    return {
        "is_spoiled": False,
        "limit": " ".join(limit["evidence"] for limit in first["limits"]),
        "rate": best["rate"] if best else 0,
        "p50_ms": best and best["p50_ms"],
        "p99_ms": best and best["p99_ms"],
        "saturated_rate": full and search.sustained(full),
        "saturated_us": full and full["us_per_record"],
        "is_compiling": any(limit["kind"] == "compilers" for limit in first["limits"]),
        "title": title,
        "cores": cores,
        "searches": searches,
    }


def outcome(steps: Sequence[Step], full: Step | None, bound_ms: float) -> dict[str, Any]:
    """`full` is the step at saturation."""
    best = search.best(steps, bound_ms)
    limits = search.limits_above(steps, best, bound_ms)
    found = {"bound_ms": bound_ms, "best": best and asdict(best), "limits": list(map(asdict, limits)), "steps": list(map(asdict, steps))}
    return found | {"saturated": asdict(full) if full and full.is_carried else None}


def machine_of(server: Server) -> nodes.Machine:
    return nodes.Machine(server.host.name, server.host.address, server.facts.cores, server.facts.memory_bytes, server.host.directories)


def lay_out(fleet: Fleet, row: Search, options: Untyped) -> nodes.Layout:
    memory_bytes = options.memory_gib and round(options.memory_gib * 1024) << 20
    return nodes.lay_out(list(map(machine_of, fleet.brokers)), list(map(machine_of, fleet.clients)), row.replicas, row.cores, memory_bytes, options.port)


class Round:
    """One side's cluster. It starts when the first part needs it, so a round that is done starts none."""

    def __init__(self, row: Search, bench: Untyped, side: Side, stack: contextlib.ExitStack) -> None:
        self.row = row
        self.bench = bench
        self.options = bench.options
        self.side = side
        self.stack = stack
        self.fleet: Fleet = bench.fleet
        self.layout = lay_out(self.fleet, row, self.options)
        self.daemon = side.kind.daemon if side.kind.name == "flowstone" else None
        self.configs = {"min.insync.replicas": str(min(row.replicas, 2)), "compression.type": "producer", "cleanup.policy": "delete", **side.topic}
        self.warm_up_seconds: float | None = None

    @cached_property
    def cluster(self) -> Deployed:
        if self.options.cluster:
            return Deployed(self.fleet, self.options.cluster, Access(bool(self.options.cluster_ca), self.options.cluster_user))
        self.bench.progress("starting the brokers")
        local = [server.facts for server in self.fleet.brokers if not server.host.login.target]
        # Only a virtual machine loses its free memory. With several NUMA nodes, the feeder would hand out memory of the wrong one.
        if local and local[0].is_virtual and len({core.node for core in local[0].cores}) == 1:
            self.bench.feeder.fill()
            self.bench.feeder.order("give")
        logs = self.bench.parts.folder / "logs" / f"{self.side.name}-{time.strftime('%H%M%S')}"
        return self.stack.enter_context(deployed.formed(self.fleet, self.layout, self.daemon, logs))

    def require_processes(self) -> None:
        self.fleet.require_connections()
        if "cluster" in vars(self):
            self.cluster.require_brokers()

    @contextlib.contextmanager
    def stepper(self, setting: Setting) -> Iterator[Stepper]:
        """The clients of one setting, on warm brokers."""
        options, layout = self.options, self.layout
        cores = layout.cores or self.row.cores or 1
        cpus = max((len(node.cpus) for node in layout.nodes), default=cores)
        count = options.producers or max(CLIENTS_MIN, cores // max(1, len(layout.nodes)))
        partitions = options.partitions or max(PARTITIONS_MIN, PARTITIONS_PER_CPU * cpus)
        plan = Plan(
            partitions=max(1, partitions * setting.partitions_percent // 100),
            replicas=self.row.replicas,
            configs=self.configs,
            first_rate=min(FIRST_RATE_PER_CORE[self.row.replicas] * cores, FIRST_RATE_MAX, options.rate_max or FIRST_RATE_MAX),
            rate_max=options.rate_max,
            seconds=options.step_seconds,
            bound_ms=options.p99_ms,
            waits_for_flush=self.side.durability == brokers.FLUSHED,
        )
        clients = (omb.Clients if setting.is_omb else Clients)(self.cluster, count, layout.client_cpus, setting)
        stepper = Stepper(clients, plan, self.bench.feeder.pids, self.bench.progress)
        try:
            if self.warm_up_seconds is None or clients.has_jvm:
                self.warm_up_seconds = self.warm_up(stepper)
            yield stepper
        except BaseException as failure:
            stepper.close(is_interrupted=not isinstance(failure, Exception))
            raise
        stepper.close(is_interrupted=False)

    def warm_up(self, stepper: Stepper) -> float:
        """Alternates small and full batches, so that a JVM compiles the code of both. Returns the seconds that it took."""
        plan = stepper.plan
        seconds_min, seconds_max = JVM_WARM_UP_SECONDS if not self.daemon or stepper.clients.has_jvm else (0, 0)
        if len(self.layout.nodes) > len(self.fleet.brokers):
            seconds_max *= 2
        if self.options.warm_up_seconds is not None:
            seconds_min = seconds_max = self.options.warm_up_seconds
        began = time.monotonic()
        while True:
            if stepper.clients.can_saturate:
                stepper.step(plan.rate_max or UNLIMITED, plan.seconds / 5)
            step = stepper.step(min(4 * plan.first_rate, plan.rate_max or 4 * plan.first_rate))
            took = time.monotonic() - began
            if took >= seconds_max or (took >= seconds_min and step.usages and not any(usage.is_compiling for usage in step.usages)):
                return took

    def search(self, setting: Setting) -> dict[str, Any]:
        with self.stepper(setting) as stepper:
            plan = stepper.plan
            steps: list[Step] = []
            while rate := search.next_rate(steps, plan.first_rate, plan.bound_ms, plan.rate_max):
                steps.append(stepper.step(rate))
                self.bench.say(f"  {search.told(steps[-1])}")
            while rate := search.next_held(steps, plan.bound_ms):
                steps.append(replace(stepper.step(rate, search.HELD_STEPS * plan.seconds), is_held=True))
                self.bench.say(f"  {search.told(steps[-1])}")
            full = stepper.step(UNLIMITED) if stepper.clients.can_saturate and not plan.rate_max else None
            return outcome(steps, full, plan.bound_ms) | {"setting": setting.name, "title": setting.title, "setup": self.setup(stepper)}

    def backlog(self, found: dict[str, Any]) -> int:
        """The records that the consumers of all sides catch up with. `found` is a search of the first side."""
        held = sum(node.memory_bytes for node in self.layout.nodes) / self.row.replicas
        fastest = max(step["carried"] for step in [*found["steps"], *filter(None, [found["saturated"]])])
        space = found["setup"]["topic_bytes_max"] / 2
        written_in_time = fastest * BACKLOG_STEPS_MAX * self.options.step_seconds
        return int(min(min(BACKLOG_MEMORIES * held, space) / RECORD_BYTES, written_in_time))

    def catch_up(self, backlog: int) -> dict[str, Any]:
        with self.stepper(self.row.settings(self.options)[0]) as stepper:
            return incidents.catch_up(stepper, backlog)

    def kill(self) -> dict[str, Any]:
        if self.warm_up_seconds is None:
            # A run that continues here has cold brokers, and a stepper warms them.
            with self.stepper(self.row.settings(self.options)[0]):
                pass
        return incidents.kill(self.cluster, self.row.replicas, self.configs)

    def setup(self, stepper: Stepper) -> dict[str, Any]:
        """All that somebody needs to repeat a search."""
        clients, plan = stepper.clients, stepper.plan
        load = {
            "client": clients.name,
            "clients": clients.count,
            "client_cpus": [{"host": host.name, "cpus": cpus} for host, cpus in clients.places],
            "producer": clients.setting.keys,
            "partitions": plan.partitions,
            "replicas": plan.replicas,
            "topic": plan.configs,
            "topic_bytes_max": stepper.bytes_max,
            "has_tls": self.cluster.access.has_tls,
            "step_seconds": plan.seconds,
            "warm_up_seconds": self.warm_up_seconds,
            "brokers": [
                {"host": it.node.machine.name, "cpus": it.node.cpus, "memory_bytes": it.node.memory_bytes, "has_memory_limit": it.has_memory_limit}
                for it in self.cluster.brokers
            ],
        }
        if not self.cluster.brokers:
            return load | {"version": f"The cluster at {self.options.cluster}"}
        node = self.layout.nodes[0]
        return load | {
            "version": self.fleet.brokers[0].versions[self.daemon] if self.daemon else f"{brokers.SIDES['kafka'].title} on {self.fleet.brokers[0].java}",
            "command": shlex.join(nodes.commands(node, self.daemon)[1]),
            "properties": nodes.properties(node, self.layout.nodes, is_kafka=not self.daemon, has_tls=self.cluster.access.has_tls),
        }
