"""Tells whether a JVM still compiles. Its compilers share the broker's core, so its cost can hold steady at twice the final one."""

import os
import time
from collections import deque
from dataclasses import dataclass

import measure
from places import CPUS

BUSY_ABOVE_SHARE = 0.03  # Of the broker's CPU time.


class Compilers:
    """The just-in-time compilers of some processes during a warm-up. Flowstone has none, so they are never busy there."""

    def __init__(self, pids: list[int], intervals: int, seconds_max: float) -> None:
        self.pids = pids
        self.until = time.monotonic() + seconds_max
        self.looks: deque[tuple[float, dict[str, float]]] = deque(maxlen=intervals + 1)
        self.look()

    def look(self) -> None:
        """Ends an interval."""
        self.looks.append((measure.cpu_of(*self.pids), measure.scheduled(self.pids, measure.COMPILER_THREADS)))

    def are_busy(self) -> bool:
        """Whether they were busy in the last intervals."""
        (total_before, before), (total, after) = self.looks[0], self.looks[-1]
        return measure.scheduled_between(before, after) > BUSY_ABOVE_SHARE * (total - total_before)

    def are_awaited(self) -> bool:
        """Whether the warm-up continues for their sake."""
        return self.are_busy() and time.monotonic() < self.until

    def figures(self) -> dict[str, bool]:
        """What a sample says about them."""
        return {"is_compiling": self.are_busy()}


@dataclass(frozen=True)
class Times:
    """CPU seconds of some processes: those of their compilers, and all others."""

    compilers: float
    work: float

    def figures(self) -> dict[str, object]:
        """What a sample says about the compilers, if its figures leave them out."""
        return {"is_compiling": self.compilers > BUSY_ABOVE_SHARE * self.work, "compilers_percent": 100 * self.compilers / self.work}


class Stopwatch:
    """Measures from its creation."""

    def __init__(self, pids: list[int]) -> None:
        self.pids = pids
        self.compilers = measure.scheduled(pids, measure.COMPILER_THREADS)
        self.total = measure.exact_cpu_of(*pids)

    def read(self) -> Times:
        compilers = measure.scheduled_between(self.compilers, measure.scheduled(self.pids, measure.COMPILER_THREADS))
        return Times(compilers, measure.exact_cpu_of(*self.pids) - self.total - compilers)


def unpin(pids: list[int]) -> None:
    """Lets the compilers use all CPUs. A broker that fills its own CPU would leave them little time."""
    for thread in measure.scheduled(pids, measure.COMPILER_THREADS):
        os.sched_setaffinity(int(thread), CPUS)
