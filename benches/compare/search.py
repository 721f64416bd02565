"""The search for the highest rate within a p99 bound. Pure: it gets the steps so far, and names the next rate.

The rate doubles until it has missed the bound twice. Then the gap above the highest good rate is halved. Then the rate doubles on until the brokers
fall behind, so the chart shows the whole curve, and two pauses do not end the search. That comes last, because a drive stays slow after an overload.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from limits import Limit, Usage

# The search ends when the next rate that missed is at most so much higher.
RESOLUTION_PERCENT = 10
MISSES = 2
# If no rate meets the bound, the first rate is halved so often.
HALVINGS_MAX = 2
# The rate of a step in which the producers send as fast as the brokers answer.
UNLIMITED = -1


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
    usage: Usage | None = None
    limits: list[Limit] = field(default_factory=list)

    @property
    def is_carried(self) -> bool:
        return not self.is_behind and self.failure is None

    def meets(self, bound_ms: float) -> bool:
        return self.is_carried and self.p99_ms is not None and self.p99_ms <= bound_ms


def next_rate(steps: Sequence[Step], first: int, bound_ms: float) -> int | None:
    """None if the search is over."""
    if not steps:
        return first
    rates = [step.rate for step in steps]
    top = max(rates)
    at_top = [step for step in steps if step.rate == top]
    if any(step.meets(bound_ms) for step in at_top):
        return 2 * top
    good, missed = bracket(steps, bound_ms)
    high = missed.rate
    if rates.count(high) < MISSES:
        return high
    if good and (middle := between(good.rate, high)):
        return middle
    if any(step.is_carried for step in at_top):
        return 2 * top
    return high // 2 if good is None and high > max(1, first >> HALVINGS_MAX) else None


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
