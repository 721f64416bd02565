"""The Grafana dashboard of `flowstone mirror run`: `python3 mirror_board.py DIR` writes its JSON file there."""

import json
import sys
from pathlib import Path

from boards import Panel, board_json, choice, rate, table, tile, top

UID = "flowstone-mirror"
JOB = 'job="flowstone-mirror"'
FLOWS = f'{JOB}, source=~"$source", target=~"$target"'
FLOW, TOPIC = "source, target", "source, target, topic"
OF_FLOW = "{{source}} to {{target}}"
OF_TOPIC = "{{topic}} to {{target}}"


def of(metric: str) -> str:
    """The series of the chosen flows."""
    return f"flowstone_mirror_{metric}{{{FLOWS}}}"


def once(metric: str) -> str:
    """One series for each partition. Two processes report a partition for a moment when it moves."""
    return f"max by ({TOPIC}, partition) ({of(metric)})"


PANELS = [
    tile("Processes that are down", f"sum(1 - up{{{JOB}}})"),
    tile("Largest lag", f"max({of('lag_seconds')})", (None, "green"), (60, "orange"), (300, "red"), unit="s"),
    tile("Time until retention overtakes", f"min({of('retention_left_seconds')})", (None, "red"), (3600, "orange"), (21600, "green"), unit="s"),
    tile("Stopped partitions", f"sum({once('stopped')})"),
    tile("Refused topics", f"sum(max by ({FLOW}) ({of('refused_topics')}))"),
    tile("Age of group offsets", f"max({of('group_offsets_age_seconds')})", (None, "green"), (900, "red"), unit="s"),
    Panel("Lag in seconds", "s", {top(f"max by ({TOPIC}) ({of('lag_seconds')})"): OF_TOPIC}),
    Panel("Lag in records", "short", {top(f"sum by ({TOPIC}) ({once('lag_records')})"): OF_TOPIC}),
    Panel("Lag in bytes", "bytes", {f"sum by ({FLOW}) ({once('lag_bytes')})": OF_FLOW}),
    Panel("Time until retention overtakes the copy", "s", {f"min by ({FLOW}) ({of('retention_left_seconds')})": OF_FLOW}),
    Panel("Bytes copied by each process", "Bps", {rate("flowstone_mirror_bytes_total", f"{FLOW}, instance", FLOWS): OF_FLOW + ", {{instance}}"}),
    Panel("Records copied", "suffix:/s", {top(rate("flowstone_mirror_records_total", TOPIC, FLOWS)): OF_TOPIC}),
    Panel("Records dropped by field rules", "suffix:/s", {top(rate("flowstone_mirror_dropped_records_total", TOPIC, FLOWS)): OF_TOPIC}),
    Panel("Processes that copy", "short", {f"sum by ({FLOW}) ({of('active')})": OF_FLOW}),
    table("Partitions with the largest lag", "short", top(once("lag_records"))),
    table("Partitions that are stopped", "short", f"{once('stopped')} > 0"),
]


def write(folder: Path) -> None:
    """Writes the dashboard, with a choice of flows in place of the choice of nodes."""
    board = board_json(UID, "Flowstone: mirror", PANELS)
    aliases = [choice(side, side.title(), f"label_values(flowstone_mirror_active{{{JOB}}}, {side})", many=True) for side in ("source", "target")]
    board["templating"]["list"][1:] = aliases
    (folder / f"{UID}.json").write_text(json.dumps(board, indent=1) + "\n")


if __name__ == "__main__":
    if len(sys.argv) != 2 or not Path(sys.argv[1]).is_dir():
        sys.exit("usage: mirror_board.py DIR")
    write(Path(sys.argv[1]))
