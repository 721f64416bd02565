"""Reads what the CPUs, drives and network interfaces of this host do during a step. limits.py judges it."""

import os
import socket
import struct
import time
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from statistics import mean, median

import measure
from jit import Compilers
from limits import Drive, Network, Usage

# Unlike /proc/net, this follows a thread into its network namespace.
NET = Path("/proc/thread-self/net")
TCP_INFO_RTT_OFFSET = 68
CONNECT_SECONDS_MAX = 0.5


@dataclass(frozen=True)
class Target:
    """The brokers of a run. Of a cluster on other hosts, only the addresses are known."""

    bootstrap: str
    pids: Sequence[int] = ()
    cpus: Sequence[Sequence[int]] = ()  # Of each broker.
    dirs: Sequence[Path] = ()
    bare_mb_s: Sequence[tuple[Path, float | None]] = ()  # A directory on each drive, and what a bare writer reaches there.


@dataclass(frozen=True)
class Reading:
    at: float
    idle: dict[int, float]
    drives: list[dict[str, int]]
    interfaces: dict[str, tuple[int, int]]
    segments: int
    segments_lost: int


class Meter:
    """Measures from its creation until `finish`. `read` is called each second while the load runs."""

    def __init__(self, target: Target, client_pids: Sequence[int], client_cpus: Sequence[Sequence[int]], remote: Sequence[tuple[str, int]]) -> None:
        self.target = target
        self.client_pids = client_pids
        self.client_cpus = client_cpus
        self.round_trips_ms: dict[tuple[str, int], list[float]] = {address: [] for address in remote}
        self.compilers = Compilers(list(target.pids), 1, 0)
        self.client_threads = measure.scheduled(client_pids)
        self.first = measure.look(target.pids, client_pids, ".")
        self.readings = [self.reading()]

    def reading(self) -> Reading:
        drives = [measure.disk(folder) for folder, _ in self.target.bare_mb_s]
        return Reading(time.monotonic(), idle_seconds(), drives, interfaces(), *tcp_segments())

    def read(self) -> None:
        self.readings.append(self.reading())
        for address, times in self.round_trips_ms.items():
            times.append(round_trip_ms(address))

    def finish(self) -> tuple[Usage, float]:
        """The usage, and the CPU seconds of the brokers."""
        last = measure.look(self.target.pids, self.client_pids, ".")
        spent = measure.between(self.first, last)
        self.compilers.look()

        def busiest(before: dict[str, float], after: dict[str, float]) -> float:
            return min(1.0, max((seconds - before.get(thread, 0) for thread, seconds in after.items()), default=0.0) / float(spent["seconds"]))

        usage = Usage(
            client=max(self.busy(self.client_cpus), busiest(self.client_threads, measure.scheduled(self.client_pids))),
            others=(spent["foreign_cpu"] + spent["steal"]) / spent["seconds"] / len(self.readings[0].idle),
            broker=self.busy(self.target.cpus) if self.target.cpus else None,
            broker_thread=busiest(self.first.threads, last.threads),
            is_compiling=self.compilers.are_busy(),
            drives=tuple(self.drive(index) for index, counters in enumerate(self.readings[0].drives) if counters["writes"]),
            network=self.network() if self.round_trips_ms else None,
        )
        return usage, spent["broker_cpu"]

    @property
    def seconds(self) -> float:
        return self.readings[-1].at - self.readings[0].at

    def busy(self, groups: Sequence[Sequence[int]]) -> float:
        """The busy share of the busiest group of CPUs."""
        before, after = self.readings[0].idle, self.readings[-1].idle
        return max(0.0, *(1 - mean(after[cpu] - before[cpu] for cpu in cpus) / self.seconds for cpus in groups))

    def drive(self, index: int) -> Drive:
        folder, bare_mb_s = self.target.bare_mb_s[index]
        counters = [reading.drives[index] for reading in self.readings]
        grown = {key: counters[-1][key] - counters[0][key] for key in counters[0]}
        write_ms = max((after["write_ms"] - before["write_ms"]) / max(1, after["writes"] - before["writes"]) for before, after in pairwise(counters))
        mb_s = (grown["read"] + grown["written"]) / 1e6 / self.seconds
        return Drive(device_of(folder), mb_s, bare_mb_s, min(1.0, grown["busy_ms"] / 1000 / self.seconds), write_ms)

    def network(self) -> Network:
        first, last = self.readings[0], self.readings[-1]
        shares = [
            8 * (after - before) / self.seconds / speed
            for name, counters in last.interfaces.items()
            if name in first.interfaces and (speed := bits_s(name))
            for before, after in zip(first.interfaces[name], counters, strict=True)
        ]
        lost = (last.segments_lost - first.segments_lost) / max(1, last.segments - first.segments)
        return Network(max(shares, default=None), max(map(median, self.round_trips_ms.values())), lost)


def idle_seconds() -> dict[int, float]:
    lines = (line.split() for line in Path("/proc/stat").read_text().splitlines() if line.startswith("cpu") and line[3].isdigit())
    return {int(fields[0][3:]): (int(fields[4]) + int(fields[5])) / measure.TICK for fields in lines}


def device_of(folder: Path) -> str:
    device = os.stat(folder).st_dev
    link = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}")
    return link.resolve().name if link.exists() else str(folder)


def interfaces() -> dict[str, tuple[int, int]]:
    """The bytes that each interface has received and sent."""
    lines = (line.replace(":", " ").split() for line in (NET / "dev").read_text().splitlines()[2:])
    return {fields[0]: (int(fields[1]), int(fields[9])) for fields in lines}


def bits_s(interface: str) -> int:
    """0 if the interface tells no speed, as most virtual ones."""
    try:
        return max(0, int(Path(f"/sys/class/net/{interface}/speed").read_text())) * 1_000_000
    except OSError:
        return 0


def tcp_segments() -> tuple[int, int]:
    """All segments of this host, and those that it has sent again or received out of order."""
    lines = [line.split() for name in ("snmp", "netstat") for line in (NET / name).read_text().splitlines() if line.startswith("Tcp")]
    counters = {name: int(value) for names, values in zip(lines[::2], lines[1::2], strict=True) for name, value in zip(names[1:], values[1:], strict=True)}
    return counters["InSegs"] + counters["OutSegs"], counters["RetransSegs"] + counters.get("TCPOFOQueue", 0)


def round_trip_ms(address: tuple[str, int]) -> float:
    """The time of a TCP handshake. The broker's kernel answers it, so it shows the queues of the network and not those of the broker."""
    try:
        with socket.create_connection(address, CONNECT_SECONDS_MAX) as connection:
            info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TCP_INFO_RTT_OFFSET + 4)
    except TimeoutError:
        return 1000 * CONNECT_SECONDS_MAX
    return float(struct.unpack_from("I", info, TCP_INFO_RTT_OFFSET)[0]) / 1000
