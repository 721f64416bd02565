"""Plays seeds of one scenario on one CPU for a given time: `timed_seeds.py PROGRAMS SECONDS SCENARIO FIRST_SEED`.

The seeds of one scenario take a hundred times as long as those of another, so no count suits all.
"""

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

# What core-sim plays. All other scenarios are those of flowstone-simulator.
CORE_SCENARIO = "raft"
# For more seeds, flowstone-simulator starts a second process.
BATCH_SEEDS_MAX = 50


def command(programs: Path, scenario: str, first: int, count: int) -> list[str]:
    if scenario == CORE_SCENARIO:
        return [str(programs / "core-sim"), "--threads", "1", "--seeds", f"{first}..{first + count}"]
    return [str(programs / "flowstone-simulator"), "--scenario", scenario, "--from", str(first), "--seeds", str(count)]


def batches(first: int, seconds: float, clock: Callable[[], float] = time.monotonic) -> Iterator[tuple[int, int]]:
    """The first seed and the size of each batch. At least one seed is played, and a batch at most doubles their number."""
    began, played, count = clock(), 0, 1
    while count > 0:
        yield first + played, count
        played += count
        spent = clock() - began
        count = min(round((seconds - spent) * played / spent), played, BATCH_SEEDS_MAX)


def main() -> None:
    programs, seconds, scenario, first = sys.argv[1:]
    for batch in batches(int(first), float(seconds)):
        if subprocess.run(command(Path(programs), scenario, *batch), check=False).returncode != 0:
            sys.exit(1)


if __name__ == "__main__":
    main()
