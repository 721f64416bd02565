"""The chart of the keyed records shows the figures of docs/performance.md."""

import re

from cpu_chart import CHART, chart, current


def test_the_chart_is_up_to_date():
    assert CHART.read_text(encoding="utf-8") == current(), "run target/clients/venv/bin/python benches/compare/cpu_chart.py"


def test_all_bars_have_one_scale():
    page = "| `a` | 128,000 | 1 (1-2) | 2 (1-3) |\n| `b` | 128,000 | 5 (4-6) | 10 (9-11) |\n"
    assert re.findall(r'width="(\d+)" height="22"', chart(page)) == ["49", "98", "245", "490"]


def test_a_single_round_is_not_drawn():
    page = "| `a` | 128,000 | 1.5 (1.4-1.9) | 3 (2-4) |\n| `b` | 128,000 | 5 | 10 |\n"
    assert re.findall(r">([\d.]+) µs<", chart(page)) == ["1.5", "3"]
