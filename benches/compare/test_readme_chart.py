"""The README's chart shows the figures of docs/performance.md."""

import re

from readme_chart import CHART, chart, current


def test_the_chart_is_up_to_date():
    assert CHART.read_text(encoding="utf-8") == current(), "run python3 benches/compare/readme_chart.py"


def test_all_bars_have_one_scale():
    page = "| a | `omb-a` | CPU-us/record | 1 | 2 |\n| b | `omb-b` | CPU-us/record | 5 | 10 |\n"
    assert re.findall(r'width="(\d+)" height="22"', chart(page)) == ["49", "98", "245", "490"]
