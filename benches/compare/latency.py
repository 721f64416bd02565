"""The row of a light load: its p99 as a multiple of that of a bare synchronous writer at the same rate."""

import mmap
import os
import statistics
import time
from pathlib import Path
from typing import Any

import steady
from brokers import Side
from places import DATA

BARE_SECONDS = 8
PAGE_BYTES, FILE_PAGES = 4096, 4096


def bare_p99_ms(path: Path, rate: float, seconds: float) -> float:
    """The p99 from the intended time of writes with O_DIRECT and O_DSYNC, which overwrite a page each. Late ones share a write, as in a group commit."""
    file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_DIRECT | os.O_DSYNC)
    try:
        with mmap.mmap(-1, FILE_PAGES * PAGE_BYTES) as zeros, mmap.mmap(-1, PAGE_BYTES) as page:
            os.pwrite(file, zeros, 0)
            page.write(os.urandom(PAGE_BYTES))
            took: list[float] = []
            began = time.monotonic()
            while (at := time.monotonic() - began) < seconds:
                if due := range(len(took), int(at * rate) + 1):
                    os.pwrite(file, page, due.start % FILE_PAGES * PAGE_BYTES)
                    ended = time.monotonic() - began
                    took += [ended - number / rate for number in due]
        return 1000 * statistics.quantiles(took, n=100)[-1]
    finally:
        os.close(file)
        path.unlink()


def run(bench: object, row: Any, side: Side, broker: object, topic: str) -> dict[str, float]:  # noqa: ANN401 (rows.py imports this file)
    """Measures the bare writer, then the row's load."""
    os.sync()
    bare = bare_p99_ms(DATA / f"bare-{os.getpid()}", row.load.options["rate"], BARE_SECONDS)
    sample: dict[str, float] = steady.run(bench, row, side, broker, topic)
    return sample | {"bare_p99_ms": bare, "p99_by_bare": sample["p99_ms"] / bare}
