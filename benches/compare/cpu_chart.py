"""Draws the chart of the keyed records from the figures in docs/performance.md. Run it after a change of those figures."""

import re
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"
CHART = DOCS / "cpu-time.svg"
# The chart shows only medians of several rounds, which have a range.
MEDIAN = r"([\d.]+) \([\d.-]+\)"
# A line of the table: the client setting, and the CPU time of Flowstone and of Kafka at the highest rate.
LINE = re.compile(rf"^\| `([\w-]+)` \| 128,000 \| {MEDIAN} \| {MEDIAN} \|", re.M)
BROKERS = (("Flowstone", "#0b6e99"), ("Apache Kafka", "#d9822b"))
WIDTH, BARS_LEFT, BAR_WIDTH_MAX, LINE_HEIGHT = 720, 130, 490, 28


def chart(page: str) -> str:
    """One pair of bars for each client setting, all on one scale, as SVG."""
    settings = LINE.findall(page)
    if not settings:
        raise ValueError("the page has no CPU-us/record at 128,000 records/s with a range")
    longest = max(float(time) for _, *times in settings for time in times)
    parts = [
        '<text x="16" y="30" font-size="18" font-weight="bold">CPU time of the broker for one record (less is better)</text>',
        '<text x="16" y="52">128,000 keyed records of 1 KiB a second, on one core. Only Flowstone flushes each record.</text>',
    ]
    y = 60
    for setting, *times in settings:
        y += LINE_HEIGHT + 8
        parts.append(f'<text x="16" y="{y}" font-weight="bold">{setting}</text>')
        for (broker, colour), time in zip(BROKERS, times, strict=True):
            y += LINE_HEIGHT
            width = round(BAR_WIDTH_MAX * float(time) / longest)
            parts.append(f'<text x="16" y="{y}">{broker}</text>')
            parts.append(f'<rect x="{BARS_LEFT}" y="{y - 16}" width="{width}" height="22" fill="{colour}"/>')
            parts.append(f'<text x="{BARS_LEFT + width + 8}" y="{y}">{time} µs</text>')
    size = f'width="{WIDTH}" height="{y + LINE_HEIGHT}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="14" fill="#222">'
    # The text needs a white background on a dark page too.
    return "\n".join([head, f'<rect {size} fill="#fff"/>', *parts, "</svg>\n"])


def current() -> str:
    """The chart of today's figures."""
    return chart((DOCS / "performance.md").read_text(encoding="utf-8"))


if __name__ == "__main__":
    CHART.write_text(current(), encoding="utf-8")
