"""Rejects a test that asserts an upper limit on real time: such a test fails by chance on a busy machine.

The limit belongs to a Rust test named `timing_*` or to a Python test marked `timing`. Steps that a timing test shares with another test take
the limit as an argument named `limit`.
"""

import re
import sys
from collections.abc import Iterator

from run import REPO

UPPER_LIMIT = re.compile(r"assert.*(?:elapsed\(\)|monotonic\(\) *- *\w+) *<=? *(?! |limit\b|\w+_MAX\b)")
FUNCTION = re.compile(r"^(?:pub )?(?:async )?(?:fn|def) (\w+)")
SOURCES = ("node", "quorum", "storage", "tls", "tools/cli", "tools/clients", "tools/fuzz", "tools/simulator")


def upper_limits(text: str) -> Iterator[int]:
    """The numbers of the lines that have an upper limit outside a timing test."""
    is_marked = is_timing = False
    for number, line in enumerate(text.splitlines(), 1):
        is_marked |= line.startswith("@pytest.mark.timing")
        if function := FUNCTION.match(line.lstrip() if "fn " in line else line):
            is_timing, is_marked = is_marked or function[1].startswith("timing_"), False
        if not is_timing and UPPER_LIMIT.search(line):
            yield number


def main() -> None:
    files = sorted(file for source in SOURCES for pattern in ("*.rs", "test_*.py") for file in (REPO / source).rglob(pattern))
    places = [f"{file.relative_to(REPO)}:{number}" for file in files for number in upper_limits(file.read_text())]
    if places:
        sys.exit("\n".join([*places, "", __doc__]))


if __name__ == "__main__":
    main()
