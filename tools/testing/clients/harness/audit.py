"""The lines of a node's audit log."""

import json
from pathlib import Path
from typing import Any

from harness.until import until


def events(folder: Path, **fields: str) -> list[dict[str, Any]]:
    """The complete lines that have these fields, the oldest first."""
    text = "".join(file.read_text() for file in sorted(folder.glob("audit-*.jsonl")))
    lines = [json.loads(line) for line in text.split("\n")[:-1]]
    return [line for line in lines if fields.items() <= line.items()]


def await_events(folder: Path, **fields: str) -> list[dict[str, Any]]:
    """The same, once there is such a line. The node has then also written the lines of all earlier requests."""
    found: list[dict[str, Any]] = until(lambda: events(folder, **fields), what=f"an audit line with {fields}")
    return found
