"""Divides a machine between brokers and clients. Only `read` looks at the machine.

A core is a physical core with all its SMT threads, and belongs either to a broker or to the clients. The brokers fill one NUMA node before
the next. The clients begin at the other end.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")
SYSFS = Path("/sys/devices/system/cpu")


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
    """The cores of these CPUs. A CPU that sysfs does not describe is a core of its own."""
    found: dict[tuple[int, str], list[int]] = {}
    for cpu in sorted(allowed):
        siblings = sysfs / f"cpu{cpu}/topology/thread_siblings_list"
        node = next((int(link.name.removeprefix("node")) for link in sysfs.glob(f"cpu{cpu}/node[0-9]*")), 0)
        found.setdefault((node, siblings.read_text() if siblings.exists() else str(cpu)), []).append(cpu)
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
    """Gives `count` cores to the brokers together. On a machine with one CPU, the clients share it."""
    assert 1 <= count <= counts_max(len(cores))
    return Allotment([cpus_of(part) for part in split(cores[:count], brokers)], cpus_of(cores[count:][::-1] or cores))


def split(items: Sequence[T], parts: int) -> list[Sequence[T]]:
    """Divides cores or drives among brokers. If there are too few, the brokers share them."""
    if len(items) < parts:
        return [[items[part % len(items)]] for part in range(parts)]
    return [items[len(items) * part // parts : len(items) * (part + 1) // parts] for part in range(parts)]


def cpus_of(cores: Sequence[Core]) -> list[int]:
    return [cpu for threads in zip_longest(*(core.cpus for core in cores)) for cpu in threads if cpu is not None]
