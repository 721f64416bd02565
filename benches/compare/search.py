"""The search for the highest rate within a p99 bound. Pure: it gets the steps so far, and names the next rate.

The rate doubles until it has missed the bound twice. Then the gap above the highest good rate is halved. Then the rate doubles on until the brokers
fall behind, so the chart shows the whole curve, and two pauses do not end the search. That comes last, because a drive stays slow after an overload.

A short step may fit between two pauses of a broker, or into a drive's burst. So the result is a rate that also meets the bound when it is held for long.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from limits import Limit, Usage

# The search ends when the next rate that missed is at most so much higher.
RESOLUTION_PERCENT = 10
MISSES = 2
# If no rate meets the bound, the first rate is halved so often.
HALVINGS_MAX = 2
# The rate of a step in which the producers send as fast as the brokers answer.
UNLIMITED = -1
# A step ends early if the consumers are so many seconds behind the schedule, or so many times the bound.
BEHIND_SECONDS = 1
BEHIND_BOUNDS = 4
# A rate is held for the time of so many steps. If it then misses, these shares of it are tried.
HELD_STEPS = 6
HELD_SHARES = (1, 0.85, 0.7, 0.5, 0.25)
# The drives have kept up if they write no more than this share of a step's bytes after its end.
LATE_SHARE = 0.05
# What a write-back takes besides its bytes.
WRITE_BACK_SECONDS = 0.25


@dataclass(frozen=True)
class Step:
    """One rate for some seconds. Its latencies are those of all records that were due in that time."""

    rate: int  # Records a second, or UNLIMITED.
    seconds: float = 0.0
    carried: float = 0.0  # Records a second that the consumers got meanwhile.
    p50_ms: float | None = None
    p99_ms: float | None = None
    p999_ms: float | None = None
    is_behind: bool = False  # It was ended early, because the consumers were far behind the schedule.
    failure: str | None = None  # A refused request, or a replica that has left the ISR.
    us_per_record: float | None = None  # The CPU time of all nodes.
    machine_us_per_record: float | None = None  # With the kernel's threads and interrupts on their hosts.
    stored: float | None = None  # Records a second that the drives took, if the page cache has carried the rest.
    is_held: bool = False
    usages: tuple[Usage, ...] = ()  # Of each host.
    limits: list[Limit] = field(default_factory=list)

    @property
    def is_carried(self) -> bool:
        return not self.is_behind and self.failure is None

    def meets(self, bound_ms: float) -> bool:
        return self.is_carried and self.stored is None and self.p99_ms is not None and self.p99_ms <= bound_ms


def behind_seconds(step_seconds: float, bound_ms: float) -> float:
    """It is less than a step, or no rate would be too high and the search would not end."""
    return min(step_seconds / 2, max(BEHIND_SECONDS, BEHIND_BOUNDS * bound_ms / 1000))


def stored_rate(records: int, late_share: float, write_back_seconds: float) -> float:
    """The records a second at which the drives took what a step had left in the page cache. Infinite if that was next to nothing.

    The kernel leaves pages there for half a minute even beside an idle drive. So their number proves nothing, but the speed of their write-back does.
    """
    seconds = write_back_seconds - WRITE_BACK_SECONDS
    return late_share * records / seconds if late_share > LATE_SHARE and seconds > 0 else math.inf


def sustained(step: Mapping[str, Any]) -> float:
    """The records a second of a step in results.json that both the consumers and the drives took."""
    return float(step["carried"] if step["stored"] is None else step["stored"])


def next_rate(steps: Sequence[Step], first: int, bound_ms: float, rate_max: int | None = None) -> int | None:
    """None if the short steps are over."""
    if not steps:
        return first
    rates = [step.rate for step in steps]
    top = max(rates)
    at_top = [step for step in steps if step.rate == top]
    higher = None if top == rate_max else min(2 * top, rate_max or 2 * top)
    if any(step.meets(bound_ms) for step in at_top):
        return higher
    good, missed = bracket(steps, bound_ms)
    high = missed.rate
    if rates.count(high) < MISSES:
        return high
    if good and (middle := between(good.rate, high)):
        return middle
    if higher and any(step.is_carried and step.stored is None for step in at_top):
        return higher
    return high // 2 if good is None and high > max(1, first >> HALVINGS_MAX) else None


def next_held(steps: Sequence[Step], bound_ms: float) -> int | None:
    """The next rate to hold after the short steps. None if the search is over."""
    highest = max((step.rate for step in steps if not step.is_held and step.meets(bound_ms)), default=0)
    tried = sum(step.is_held for step in steps)
    if best(steps, bound_ms) or tried == len(HELD_SHARES):
        return None
    return int(float(f"{highest * HELD_SHARES[tried]:.3g}")) if tried else highest or None


def best(steps: Sequence[Step], bound_ms: float) -> Step | None:
    return next((step for step in steps if step.is_held and step.meets(bound_ms)), None)


def limits_above(steps: Sequence[Step], good: Step | None, bound_ms: float) -> list[Limit]:
    """What was full at the lowest rate that missed above the result."""
    above = [step for step in reversed(steps) if not step.meets(bound_ms) and (good is None or step.rate > good.rate)]
    if not above:
        return [Limit("cap", "RATE_MAX= ended the search, so the brokers may carry more.")]
    missed = min(above, key=lambda step: step.rate)
    return [*([Limit("failure", missed.failure)] if missed.failure else []), *missed.limits]


def remark(step: Mapping[str, Any]) -> str:
    """Why a step in results.json does not count, whatever its latency."""
    return str(step["failure"] or ("fell behind" if step["is_behind"] else "" if step["stored"] is None else "only the page cache carried it"))


def told(step: Step) -> str:
    held = f", held for {step.seconds:.0f} s" if step.is_held else ""
    return f"{step.rate:,} records/s{held}: {remark(vars(step)) or f'p99 {step.p99_ms:,.1f} ms'}"


def between(low: int, high: int) -> int | None:
    """A round rate in the middle. None if the two are close enough."""
    middle = int(float(f"{math.sqrt(low * high):.2g}"))
    return middle if 100 * high > (100 + RESOLUTION_PERCENT) * low and low < middle < high else None


def bracket(steps: Sequence[Step], bound_ms: float) -> tuple[Step | None, Step]:
    """The step with the highest rate within the bound, and the latest step of the next higher rate."""
    good = max((step for step in steps if step.meets(bound_ms)), key=lambda step: step.rate, default=None)
    above = [step for step in reversed(steps) if good is None or step.rate > good.rate]
    return good, min(above, key=lambda step: step.rate)


def quantile(histogram: Mapping[int, int], share: float) -> int:
    """The lowest value that this share of the counts does not exceed. 0 without counts."""
    left = share * sum(histogram.values())
    for value in sorted(histogram):
        left -= histogram[value]
        if left <= 0:
            return value
    return 0
