"""What a host has spent between two readings of its /proc. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from statistics import mean

import jit
import measure
from limits import Drive, Network, Usage

# The unit of the times in /proc, on every architecture that Flowstone runs on.
TICK = 100
PATTERNS = ("/proc/uptime", "/proc/stat", "/proc/diskstats", "/proc/net/dev", "/proc/net/snmp", "/proc/net/netstat")
Texts = Mapping[str, str]


@dataclass(frozen=True)
class Watched:
    """What runs on a host. Each process has its id and its CPUs."""

    host: str
    brokers: Mapping[int, Sequence[int]] = field(default_factory=dict)
    clients: Mapping[int, Sequence[int]] = field(default_factory=dict)
    helpers: Sequence[int] = ()  # Processes of the run that are no load.
    drives: Mapping[str, float | None] = field(default_factory=dict)  # By MAJOR:MINOR, the MB/s of a bare writer.
    bits_s: Mapping[str, int] | None = None  # Of each interface. None if the load stays within the host.

    @property
    def patterns(self) -> list[str]:
        """Of the first and the last reading."""
        return [*PATTERNS, "/proc/*/stat", *(f"/proc/{pid}/task/*/stat" for pid in (*self.brokers, *self.clients))]


@dataclass(frozen=True)
class Task:
    name: str
    parent: int
    seconds: float
    ended_seconds: float  # Of its children that have ended.


@dataclass(frozen=True)
class Disk:
    name: str
    read: int
    written: int
    writes: int
    write_ms: int
    busy_ms: int


@dataclass(frozen=True)
class Reading:
    at: float
    idle: dict[int, float]  # By CPU.
    steal: float
    disks: dict[str, Disk]
    interfaces: dict[str, tuple[int, int]]  # The bytes received and sent.
    segments: int
    segments_lost: int  # Sent again, or received out of order.
    processes: dict[int, Task]
    threads: dict[tuple[int, int], Task]

    def seconds_of(self, pids: Sequence[int]) -> float:
        return sum(self.processes[pid].seconds for pid in pids if pid in self.processes)


@dataclass(frozen=True)
class Spent:
    """From the first reading of a step until the drives have its records."""

    broker_seconds: float
    machine_seconds: float  # With the kernel's threads and interrupts. 0 on a host without a broker.
    read_bytes: int
    late_share: float  # Of the written bytes, those that came after the load. 1 if the drives cannot be watched.


def reading_of(texts: Texts) -> Reading:
    cpus = [line.split() for line in texts["/proc/stat"].splitlines() if line.startswith("cpu")]
    disks = [line.split() for line in texts.get("/proc/diskstats", "").splitlines()]
    interfaces = [line.replace(":", " ").split() for line in texts["/proc/net/dev"].splitlines()[2:]]
    tcp = [line.split() for name in ("snmp", "netstat") for line in texts[f"/proc/net/{name}"].splitlines() if line.startswith("Tcp")]
    counts = {name: int(value) for names, values in zip(tcp[::2], tcp[1::2], strict=True) for name, value in zip(names[1:], values[1:], strict=True)}
    tasks = {tuple(path.split("/")[2:-1]): text for path, text in texts.items() if path.endswith("/stat") and path[6].isdigit() and text}
    return Reading(
        at=float(texts["/proc/uptime"].split()[0]),
        idle={int(it[0][3:]): (int(it[4]) + int(it[5])) / TICK for it in cpus[1:]},
        steal=int(cpus[0][8]) / TICK,
        disks={f"{it[0]}:{it[1]}": Disk(it[2], int(it[5]) * measure.SECTOR, int(it[9]) * measure.SECTOR, int(it[7]), int(it[10]), int(it[12])) for it in disks},
        interfaces={it[0]: (int(it[1]), int(it[9])) for it in interfaces if it[0] != "lo"},
        segments=counts["InSegs"] + counts["OutSegs"],
        segments_lost=counts["RetransSegs"] + counts.get("TCPOFOQueue", 0),
        processes={int(path[0]): task_of(text) for path, text in tasks.items() if len(path) == 1},
        threads={(int(path[0]), int(path[2])): task_of(text) for path, text in tasks.items() if len(path) == 3},
    )


def task_of(stat: str) -> Task:
    name, _, rest = stat.partition("(")[2].rpartition(")")
    fields = rest.split()
    return Task(name, int(fields[1]), (int(fields[11]) + int(fields[12])) / TICK, (int(fields[13]) + int(fields[14])) / TICK)


def busy_seconds(first: Reading, last: Reading) -> float:
    """The kernel measures idleness, and only samples what a busy CPU does."""
    return sum(last.at - first.at - (last.idle[cpu] - idle) for cpu, idle in first.idle.items()) - (last.steal - first.steal)


def unowned_seconds(watched: Watched, first: Reading, last: Reading) -> tuple[float, float]:
    """The CPU time outside the run's processes: that of the kernel, and that of other processes."""
    ours = [*watched.brokers, *watched.clients, *watched.helpers]
    rest = max(0.0, busy_seconds(first, last) - (last.seconds_of(ours) - first.seconds_of(ours)))
    # A container sees neither the kernel's threads nor the processes beside it.
    if measure.KTHREADD not in last.processes or last.processes[measure.KTHREADD].name != "kthreadd":
        return 0.0, rest

    def others(reading: Reading) -> measure.Processes:
        tasks = {pid: it for pid, it in reading.processes.items() if pid not in ours and measure.KTHREADD not in (pid, it.parent)}
        return measure.Processes(others={pid: it.seconds for pid, it in tasks.items()}, ended=sum(it.ended_seconds for it in tasks.values()))

    foreign = min(rest, measure.spent_by_others(others(first), others(last)))
    return rest - foreign, foreign


def usage_of(watched: Watched, readings: Sequence[Reading], round_trip_ms: float) -> Usage:
    """`readings` span the load. The first and the last have the processes."""
    first, last = readings[0], readings[-1]
    seconds = max(last.at - first.at, 1 / TICK)

    def busy(processes: Mapping[int, Sequence[int]]) -> float:
        return max(0.0, *(1 - mean(last.idle[cpu] - first.idle[cpu] for cpu in cpus) / seconds for cpus in processes.values()))

    def threads(pids: Mapping[int, object], names: str | tuple[str, ...] = "") -> list[float]:
        tasks = {key: it for key, it in last.threads.items() if key[0] in pids and it.name.startswith(names)}
        return [it.seconds - (first.threads[key].seconds if key in first.threads else 0) for key, it in tasks.items()]

    def busiest(pids: Mapping[int, object]) -> float:
        return min(1.0, max(threads(pids), default=0) / seconds)

    def is_compiling(pids: Mapping[int, object]) -> bool:
        return sum(threads(pids, measure.COMPILER_THREADS)) > jit.BUSY_ABOVE_SHARE * sum(threads(pids))

    return Usage(
        watched.host,
        client=max(busy(watched.clients), busiest(watched.clients)) if watched.clients else None,
        others=(unowned_seconds(watched, first, last)[1] + last.steal - first.steal) / seconds / len(first.idle),
        broker=busy(watched.brokers) if watched.brokers else None,
        broker_thread=busiest(watched.brokers),
        is_compiling=is_compiling(watched.brokers) or is_compiling(watched.clients),
        drives=tuple(drive_of([it.disks[device] for it in readings], bare, seconds) for device, bare in watched.drives.items() if device in first.disks),
        network=None if watched.bits_s is None else network_of(first, last, watched.bits_s, seconds, round_trip_ms),
    )


def drive_of(disks: Sequence[Disk], bare_mb_s: float | None, seconds: float) -> Drive:
    first, last = disks[0], disks[-1]
    write_ms = max((after.write_ms - before.write_ms) / max(1, after.writes - before.writes) for before, after in pairwise(disks))
    mb_s = (last.read - first.read + last.written - first.written) / 1e6 / seconds
    return Drive(first.name, mb_s, bare_mb_s, min(1.0, (last.busy_ms - first.busy_ms) / 1000 / seconds), write_ms)


def network_of(first: Reading, last: Reading, bits_s: Mapping[str, int], seconds: float, round_trip_ms: float) -> Network:
    names = first.interfaces.keys() & last.interfaces.keys()
    bytes_s = {name: max(after - before for before, after in zip(first.interfaces[name], last.interfaces[name], strict=True)) / seconds for name in names}
    link = max((8 * rate / bits_s[name] for name, rate in bytes_s.items() if name in bits_s), default=None)
    lost = (last.segments_lost - first.segments_lost) / max(1, last.segments - first.segments)
    return Network(max(bytes_s.values(), default=0) / 1e6, link, round_trip_ms, lost)


def spent_of(watched: Watched, first: Reading, load_end: Reading, last: Reading) -> Spent:
    def moved(since: Reading, direction: str) -> int:
        return sum(getattr(last.disks[it], direction) - getattr(since.disks[it], direction) for it in watched.drives if it in first.disks)

    broker = last.seconds_of(list(watched.brokers)) - first.seconds_of(list(watched.brokers))
    machine = broker + unowned_seconds(watched, first, last)[0] if watched.brokers else 0.0
    written = moved(first, "written")
    return Spent(broker, machine, moved(first, "read"), moved(load_end, "written") / written if written else 1.0)
