"""Divides a machine between brokers and clients. Only `read` looks at the machine.

A core is a physical core with all its SMT threads, and belongs either to a broker or to the clients. The brokers fill one NUMA node before
the next. The clients begin at the other end.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from pathlib import Path

SYSFS = Path("/sys/devices/system/cpu")
IN_SYSFS = ("cpu*/topology/thread_siblings_list", "cpu*/node*")
PATTERNS = tuple(f"{SYSFS}/{pattern}" for pattern in IN_SYSFS)


@dataclass(frozen=True, order=True)
class Core:
    node: int
    cpus: tuple[int, ...]


@dataclass(frozen=True)
class Allotment:
    """The CPUs of each broker and of the clients. Each list has one thread of every core first."""

    brokers: list[list[int]]
    clients: list[int]


def read(allowed: Iterable[int], sysfs: Path = SYSFS) -> list[Core]:
    """The cores of these CPUs on this machine."""
    return cores_of(allowed, {str(path): path.read_text() if path.is_file() else "" for pattern in IN_SYSFS for path in sysfs.glob(pattern)})


def cores_of(allowed: Iterable[int], texts: Mapping[str, str]) -> list[Core]:
    """`texts` has the files of PATTERNS. A CPU that sysfs does not describe is a core of its own."""
    siblings = {int(it[1]): text for path, text in texts.items() if (it := re.search(r"/cpu(\d+)/topology/thread_siblings_list$", path))}
    nodes = {int(it[1]): int(it[2]) for path in texts if (it := re.search(r"/cpu(\d+)/node(\d+)$", path))}
    found: dict[tuple[int, str], list[int]] = {}
    for cpu in sorted(allowed):
        found.setdefault((nodes.get(cpu, 0), siblings.get(cpu, str(cpu))), []).append(cpu)
    cores = sorted(Core(node, tuple(cpus)) for (node, _), cpus in found.items())
    # The two CPUs of a small virtual machine are often one core. The clients then need one of its threads.
    return cores if len(cores) > 1 else [Core(cores[0].node, (cpu,)) for cpu in cores[0].cpus]


def counts_max(cores: int) -> int:
    """The most cores that the brokers can get."""
    return max(1, cores - 1)


def counts(cores: int, brokers: int) -> list[int]:
    """The numbers of cores to measure: one for all brokers, then 1, 2, 4 and more for each. The clients keep a quarter of the machine."""
    each_max = cores * 3 // 4 // brokers
    each = {1 << shift for shift in range(each_max.bit_length())} | {each_max}
    return sorted({1} | {count * brokers for count in each if count})


def allot(cores: Sequence[Core], count: int, brokers: int) -> Allotment:
    """Gives `count` cores to the brokers together. If none is left, the clients share them."""
    assert 1 <= count <= len(cores)
    return Allotment([cpus_of(part) for part in split(cores[:count], brokers)], cpus_of(cores[count:][::-1] or cores))


def split[T](items: Sequence[T], parts: int) -> list[Sequence[T]]:
    """Divides cores or drives among brokers. If there are too few, the brokers share them."""
    if len(items) < parts:
        return [[items[part % len(items)]] for part in range(parts)]
    return [items[len(items) * part // parts : len(items) * (part + 1) // parts] for part in range(parts)]


def cpus_of(cores: Sequence[Core]) -> list[int]:
    return [cpu for threads in zip_longest(*(core.cpus for core in cores)) for cpu in threads if cpu is not None]
