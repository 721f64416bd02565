"""The charts of the page, as SVG. Pure."""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from html import escape
from statistics import median
from typing import Any

import search

WIDTH = 520
HEIGHT = 290
LEFT = 56
RIGHT = WIDTH - 18
TOP = 30
BOTTOM = HEIGHT - 44
# The chart of the latency ends at so many times the bound.
BOUNDS_SHOWN = 20

# The steps of all rounds, by colour.
Series = Mapping[str, Sequence[Mapping[str, Any]]]
Scale = Callable[[float], float]


@dataclass(frozen=True)
class Bar:
    colour: str
    rounds: Sequence[float]


def short(number: float) -> str:
    """1500 as 1.5k."""
    unit, name = (1e6, "M") if number >= 999_500 else (1e3, "k") if number >= 999.5 else (1, "")
    return f"{number / unit:.3g}{name}"


def rate_over_cores(groups: Mapping[str, Sequence[Bar]]) -> str:
    highest = max(1000, *(rate for bars in groups.values() for bar in bars for rate in bar.rounds))
    tick = next(tick for tick in round_numbers(highest / 100, highest) if 5 * tick >= highest)
    ticks = [tick * index for index in range(math.ceil(highest / tick) + 1)]
    y = scale(0, ticks[-1], BOTTOM, TOP, float)
    parts = [grid_line(y(tick), short(tick)) for tick in ticks]
    pitch = (RIGHT - LEFT) / len(groups)
    for index, (label, bars) in enumerate(groups.items()):
        centre = LEFT + pitch * (index + 0.5)
        width = min(60, 0.9 * pitch / len(bars))
        parts.append(text(centre, BOTTOM + 16, label))
        for position, bar in enumerate(bars):
            x = centre + width * (position - (len(bars) - 1) / 2)
            top = y(median(bar.rounds))
            parts.append(f'<rect x="{x - 0.46 * width:.1f}" y="{top:.1f}" width="{0.92 * width:.1f}" height="{BOTTOM - top:.1f}" fill="{bar.colour}"/>')
            parts.append(f'<path d="M{x:.1f} {y(min(bar.rounds)):.1f}V{y(max(bar.rounds)):.1f}" stroke="#222"/>')
            parts.append(text(x, y(max(bar.rounds)) - 4, short(median(bar.rounds)), size=11 if width > 36 else 9))
    return chart(parts, "cores of all brokers", "records/s")


def latency_over_rate(series: Series, bound_ms: float) -> str:
    steps = [step for own in series.values() for step in own]
    lowest_ms = min([bound_ms / 10, *(step["p50_ms"] for step in steps if step["p50_ms"])])
    bottom_ms = 10.0 ** math.floor(math.log10(lowest_ms))
    top_ms = BOUNDS_SHOWN * bound_ms
    x, parts = rate_axis(series)
    y = scale(bottom_ms, top_ms, BOTTOM, TOP, math.log)
    parts += [grid_line(y(tick), f"{tick:,g}") for tick in round_numbers(bottom_ms, top_ms, (1,))]
    parts += [f'<path d="M{LEFT} {y(bound_ms):.1f}H{RIGHT}" stroke="#b3261e"/>', text(LEFT + 4, y(bound_ms) - 4, f"bound: {bound_ms:g} ms", "start")]
    for colour, own in series.items():
        parts += [curve(own, "p99_ms", colour, x, y), curve(own, "p50_ms", colour, x, y, is_dashed=True)]
        parts += [f'<path d="M{x(it["rate"]) - 4:.1f} {TOP - 4}l8 8m0-8l-8 8" stroke="{colour}" stroke-width="2"/>' for it in own if search.remark(it)]
    return chart(parts, "records/s", "end-to-end latency, ms")


def cpu_over_rate(series: Series) -> str:
    """Empty for a running cluster, whose CPU time is unknown."""
    times = [us for own in series.values() for step in own if (us := step["machine_us_per_record"])]
    if not times:
        return ""
    bottom_us, top_us = min(times) / 1.6, max(times) * 1.6
    x, parts = rate_axis(series)
    y = scale(bottom_us, top_us, BOTTOM, TOP, math.log)
    parts += [grid_line(y(tick), f"{tick:,g}") for tick in round_numbers(bottom_us, top_us)]
    parts += [curve(own, "machine_us_per_record", colour, x, y) for colour, own in series.items()]
    return chart(parts, "records/s", "CPU time for a record, µs")


def rate_axis(series: Series) -> tuple[Scale, list[str]]:
    rates = [step["rate"] for own in series.values() for step in own]
    low, high = min(rates) / 1.2, max(rates) * 1.2
    x = scale(low, high, LEFT, RIGHT, math.log)
    ticks = [f'<path d="M{x(tick):.1f} {BOTTOM}v4" stroke="#9aa5ae"/>' + text(x(tick), BOTTOM + 16, short(tick)) for tick in round_numbers(low, high)]
    return x, [f'<path d="M{LEFT} {BOTTOM}H{RIGHT}" stroke="#9aa5ae"/>', *ticks]


def curve(steps: Sequence[Mapping[str, Any]], key: str, colour: str, x: Scale, y: Scale, *, is_dashed: bool = False) -> str:
    """Through the median of the carried steps of each rate."""
    carried = [step for step in steps if not search.remark(step) and step[key] is not None]
    rates = sorted({step["rate"] for step in carried})
    points = [(x(rate), y(median(step[key] for step in carried if step["rate"] == rate))) for rate in rates]
    style = 'stroke-dasharray="4 3"' if is_dashed else 'stroke-width="2.2" stroke-linejoin="round"'
    line = f'<polyline points="{" ".join(f"{at:.1f},{height:.1f}" for at, height in points)}" fill="none" stroke="{colour}" {style}/>'
    return line + ("" if is_dashed else "".join(f'<circle cx="{at:.1f}" cy="{height:.1f}" r="2.8" fill="{colour}"/>' for at, height in points))


def round_numbers(low: float, high: float, digits: Sequence[int] = (1, 2, 5)) -> list[float]:
    powers = range(math.floor(math.log10(low)), math.floor(math.log10(high)) + 1)
    return [number for power in powers for digit in digits if low <= (number := digit * 10.0**power) <= high]


def scale(low: float, high: float, start: float, end: float, shape: Callable[[float], float]) -> Scale:
    """Maps values to positions. A value outside the range stays at its edge."""
    return lambda value: start + (end - start) * (shape(min(max(value, low), high)) - shape(low)) / (shape(high) - shape(low))


def text(x: float, y: float, words: str, anchor: str = "middle", size: int = 11) -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}" font-size="{size}">{escape(words)}</text>'


def grid_line(y: float, label: str) -> str:
    return f'<path d="M{LEFT} {y:.1f}H{RIGHT}" stroke="#e2e2e2"/>' + text(LEFT - 6, y + 4, label, "end")


def chart(parts: Sequence[str], x_title: str, y_title: str) -> str:
    titles = text((LEFT + RIGHT) / 2, HEIGHT - 8, x_title, size=12) + text(4, 13, y_title, "start", 12)
    return f'<svg viewBox="0 0 {WIDTH} {HEIGHT}" role="img" aria-label="{y_title} over {x_title}" fill="#46535f">{"".join(parts)}{titles}</svg>'
