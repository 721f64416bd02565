"""Each alert of the mirror fires while its reason lasts, and clears afterwards. Each panel of its dashboard shows something."""

import json
import re
from pathlib import Path

import mirror_board
from folders import MONITORING, REPO
from test_alerts import AFTER, BEFORE, DURING, counter, gauge, needs_promtool, promtool, series

RULES = MONITORING / "mirror-alerts.yml"
LABELS = 'source="a", target="b", topic="t"'
# The metrics of each alert, with a good and a bad value.
REASONS = {
    "FlowstoneMirrorDown": {"up": (1, 0)},
    "FlowstoneMirrorInactive": {"flowstone_mirror_active": (1, 0)},
    "FlowstoneMirrorLag": {"flowstone_mirror_lag_seconds": (1, 600)},
    "FlowstoneMirrorRetentionNear": {"flowstone_mirror_lag_seconds": (0, 200), "flowstone_mirror_retention_left_seconds": (300, 100)},
    "FlowstoneMirrorPartitionStopped": {"flowstone_mirror_stopped": (0, 1)},
    "FlowstoneMirrorRecordsDropped": {"flowstone_mirror_dropped_records_total": (0, 5)},
    "FlowstoneMirrorTopicRefused": {"flowstone_mirror_refused_topics": (0, 1)},
    "FlowstoneMirrorGroupOffsetsOld": {"flowstone_mirror_group_offsets_age_seconds": (60, 1000)},
}


def case(alert: str) -> dict[str, object]:
    def firing(minute: int, alerts: list[str]) -> dict[str, object]:
        samples = [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in alerts]
        return {"expr": 'count by (alertname) (ALERTS{alertstate="firing"})', "eval_time": f"{minute}m", "exp_samples": samples}

    course = counter if all(metric.endswith("_total") for metric in REASONS[alert]) else gauge
    inputs = [series("flowstone-mirror", "host", metric, course(*values).ill, LABELS) for metric, values in REASONS[alert].items()]
    checks = [firing(BEFORE - 1, []), firing(BEFORE + DURING - 1, [alert]), firing(BEFORE + DURING + AFTER - 1, [])]
    return {"interval": "1m", "input_series": inputs, "promql_expr_test": checks}


@needs_promtool
def test_alerts_fire_and_clear(tmp_path: Path) -> None:
    assert re.findall(r"- alert: (\w+)", RULES.read_text()) == list(REASONS)
    file = tmp_path / "tests.yml"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "1m", "tests": [case(alert) for alert in REASONS]}))
    promtool("test", "rules", file)


@needs_promtool
def test_each_panel_shows_the_metrics_of_the_manual(tmp_path: Path) -> None:
    manual = (REPO / "docs/reference-metrics.md").read_text().split("| metric, after")[1].split("\n\n")[0]
    names = [name for row in manual.splitlines()[2:] for name in re.findall(r"`(\w+)`", row.split("|")[1])]
    inputs = [series("flowstone-mirror", "host", metric, "1+1x9", LABELS) for metric in ("up", *(f"flowstone_mirror_{name}" for name in names))]
    mirror_board.write(tmp_path)
    queries = [target["expr"] for panel in json.loads((tmp_path / "flowstone-mirror.json").read_text())["panels"] for target in panel["targets"]]
    assert all(any(f"_{name}{{" in query for query in queries) for name in names)
    queries = [query.replace("$__rate_interval", "5m").replace("$source", "a").replace("$target", "b") for query in queries]
    checks = [{"expr": f"count({query})", "eval_time": "8m", "exp_samples": [{"labels": "{}", "value": 1}]} for query in queries]
    file = tmp_path / "tests.yml"
    file.write_text(json.dumps({"tests": [{"interval": "1m", "input_series": inputs, "promql_expr_test": checks}]}))
    promtool("test", "rules", file)
