"""Keeps the finished parts of a run, so that a second call with the same options and programs continues it."""

import hashlib
import json
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

FILE = "unfinished.json"
Part = Any


def fingerprint(options: Mapping[str, object], programs: Sequence[Path]) -> str:
    digest = hashlib.sha256(json.dumps(options, sort_keys=True, default=str).encode())
    for program in programs:
        digest.update(program.read_bytes())
    return digest.hexdigest()


class Parts:
    def __init__(self, parent: Path, key: str, *, may_continue: bool) -> None:
        """Takes the folder of the latest unfinished run with this key, or else names a new one."""
        self.key = key
        self.folder = parent / time.strftime("%Y%m%d-%H%M%S")
        self.done: dict[str, Part] = {}
        for file in sorted(parent.glob(f"*/{FILE}")):
            if (kept := json.loads(file.read_text()))["key"] != key:
                continue
            if may_continue:
                self.folder, self.done = file.parent, kept["done"]
            else:
                file.unlink()

    def get(self, name: str, measure: Callable[[], Part]) -> Part:
        """Measures a part, unless it is done."""
        if name not in self.done:
            self.done[name] = json.loads(json.dumps(measure()))
            self.folder.mkdir(parents=True, exist_ok=True)
            new = self.folder / f"{FILE}.new"
            new.write_text(json.dumps({"key": self.key, "done": self.done}))
            new.replace(self.folder / FILE)
        return self.done[name]

    def finish(self) -> None:
        (self.folder / FILE).unlink(missing_ok=True)
