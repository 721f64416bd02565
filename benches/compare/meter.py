"""Reads what the CPUs, drives and network interfaces of all hosts do during a step. counters.py computes, and limits.py judges."""

import os
from collections import defaultdict
from collections.abc import Sequence
from statistics import median

import counters
from connection import Program
from counters import Reading, Spent, Watched
from deployed import Deployed
from fleets import Server
from limits import Usage

# What a handshake counts as if it fails.
FAILED_HANDSHAKE_MS = 3000


def watched(server: Server, cluster: Deployed, clients: Sequence[tuple[Program, Sequence[int]]], local_helpers: Sequence[int]) -> Watched:
    host = server.host
    has_network = len(cluster.fleet.servers) > 1 or not cluster.brokers
    return Watched(
        host.name,
        brokers={it.program.pid: it.node.cpus for it in cluster.brokers if it.program.host is host},
        clients={program.pid: cpus for program, cpus in clients if program.host is host},
        helpers=[host.agent_pid, *([] if host.login.target else [os.getpid(), *local_helpers])],
        drives={drive.device: drive.bare_mb_s for drive in server.drives},
        bits_s=server.facts.bits_s if has_network else None,
    )


class Meter:
    """Measures from its creation. `read` is called each second while the load runs, then `end_load`, and `finish` when the drives have the records."""

    def __init__(self, hosts: Sequence[tuple[Server, Watched]], callers: Sequence[Program]) -> None:
        """Each of `callers` is `flowstone-blast reach` on a client host."""
        self.hosts = hosts
        self.callers = callers
        self.round_trips_ms: dict[tuple[str, int], list[float]] = defaultdict(list)
        self.readings = [self.reading(has_processes=True)]

    def reading(self, *, has_processes: bool) -> list[Reading]:
        answers = [server.host.send("read", patterns=it.patterns if has_processes else counters.PATTERNS) for server, it in self.hosts]
        return [counters.reading_of(answer.result()) for answer in answers]

    def read(self) -> None:
        self.readings.append(self.reading(has_processes=False))
        for caller in self.callers:
            for index, handshake in enumerate(caller.ask()["handshakes"]):
                self.round_trips_ms[caller.host.name, index].append(handshake.get("ms", FAILED_HANDSHAKE_MS))

    def end_load(self) -> tuple[Usage, ...]:
        self.readings.append(self.reading(has_processes=True))
        usages = []
        for (_, host), readings in zip(self.hosts, zip(*self.readings, strict=True), strict=True):
            round_trip_ms = max((median(times) for (name, _), times in self.round_trips_ms.items() if name == host.host), default=0.0)
            usages.append(counters.usage_of(host, readings, round_trip_ms))
        return tuple(usages)

    def finish(self) -> dict[str, Spent]:
        """By host."""
        last = self.reading(has_processes=True)
        moments = zip(self.hosts, self.readings[0], self.readings[-1], last, strict=True)
        return {host.host: counters.spent_of(host, *readings) for (_, host), *readings in moments}
