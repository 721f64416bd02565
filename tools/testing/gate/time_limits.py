"""Rejects a test that asserts an upper limit on real time: such a test fails by chance on a busy machine.

The limit belongs to a Rust test named `timing_*` or to a Python test marked `timing`. Steps that a timing test shares with another test take
the limit as an argument named `limit`.
"""

import re
import sys
from collections.abc import Iterator

from run import REPO

REAL_TIME = r"elapsed\(\)(?:\.as_\w+\(\))?|(?:monotonic|perf_counter)\(\) *- *\w+"
# A name that is given a real time, or the longest of several.
MEASURED = re.compile(rf"\b(\w+) = (?:max\(\w+, )?[\w.]*(?:{REAL_TIME})\)?;?$")
ALLOWED = ("limit", r"\w+_MAX", "HANG_SECONDS")
ASSERTION = re.compile(r"\b(?:debug_|prop_)?assert(?:_eq|_ne)?\b")
STRING_OR_COMMENT = re.compile(r""""(?:\\.|[^"\\])*"|(?<=[( ])'(?:\\.|[^'\\])*'|(?:(?:^|(?<=[;,{}] ))\s*//|# ).*""")
FUNCTION = re.compile(r"^(?:pub )?(?:async )?(?:fn|def) (\w+)")
SOURCES = ("benches", "node", "quorum", "storage", "tls", "tools")


def statement(lines: list[str], first: int) -> str:
    """The line with this index, and those that follow while a parenthesis is open."""
    text = ""
    for index in range(first, len(lines)):
        text += f" {lines[index].strip()}"
        if text.count("(") <= text.count(")"):
            break
    return text


def has_upper_limit(assertion: str, measured: list[str]) -> bool:
    """`measured` are the names that hold a real time. A comparison of two of them is no limit."""
    time = "|".join([REAL_TIME, *(rf"(?<![\w.]){name}" for name in measured)])
    return bool(re.search(rf"(?:{time}) *<=? *(?![ =]|(?:{'|'.join([*ALLOWED, *measured])})\b)", assertion))


def upper_limits(text: str) -> Iterator[int]:
    """The numbers of the lines at which an assertion with an upper limit begins, outside a timing test."""
    if not re.search("elapsed|monotonic|perf_counter", text):  # Most files read no clock, and the search below is slow.
        return
    is_marked = is_timing = False
    measured: list[str] = []
    lines = [STRING_OR_COMMENT.sub("", line).rstrip() for line in text.splitlines()]
    for index, line in enumerate(lines):
        is_marked |= line.startswith("@pytest.mark.timing")
        if function := FUNCTION.match(line.lstrip() if "fn " in line else line):
            is_timing, is_marked, measured = is_marked or function[1].startswith("timing_"), False, []
        if name := MEASURED.search(line):
            measured.append(name[1])
        if not is_timing and ASSERTION.search(line) and has_upper_limit(statement(lines, index), measured):
            yield index + 1


def main() -> None:
    files = sorted(file for source in SOURCES for pattern in ("*.rs", "test_*.py") for file in (REPO / source).rglob(pattern))
    places = [f"{file.relative_to(REPO)}:{number}" for file in files for number in upper_limits(file.read_text())]
    if places:
        sys.exit("\n".join([*places, "", __doc__]))


if __name__ == "__main__":
    main()
