"""Counts what passed, failed and was skipped, from the output of each kind of test runner."""

import re
from dataclasses import dataclass, field


@dataclass
class Totals:
    """The results of some steps."""

    passed: int = 0
    failed: int = 0
    # The reason for each test that was skipped.
    skipped: list[str] = field(default_factory=list)
    # Seeds and checks (builds and lints) do not count as tests.
    seeds: int = 0
    checks: int = 0

    def add(self, other: "Totals") -> None:
        self.passed += other.passed
        self.failed += other.failed
        self.skipped += other.skipped
        self.seeds += other.seeds
        self.checks += other.checks

    def __str__(self) -> str:
        return f"{self.passed} passed, {self.failed} failed, {len(self.skipped)} skipped"


def found(pattern: str, text: str) -> list[str]:
    return re.findall(pattern, text, re.MULTILINE)


def of_check(_text: str) -> Totals:
    """A build or a lint has only its exit status."""
    return Totals(checks=1)


def of_mutant(text: str) -> Totals:
    return Totals(passed=len(found(r"^passed: ", text)))


def of_rust(text: str) -> Totals:
    """A test that lacks something (root, a loop device) prints SKIPPED, and its harness counts it as passed."""
    skipped = found(r"^SKIPPED: (.*)$", text)
    passed = sum(map(int, found(r"^test result: \w+\. (\d+) passed", text)))
    failed = sum(map(int, found(r"^test result: .* (\d+) failed", text)))
    return Totals(max(passed - len(skipped), 0), failed, skipped + found(r"^test (.* \.\.\. ignored.*)$", text))


def of_pytest(text: str) -> Totals:
    summary = "".join(found(r"^(?:=+ )?((?:\d+ [a-z]+(?:, )?)+) in [\d.]+s", text)[-1:])
    skipped = [reason for count, reason in re.findall(r"^SKIPPED \[(\d+)\] (.*)$", text, re.MULTILINE) for _ in range(int(count))]
    passed, failed = (sum(map(int, found(rf"(\d+) (?:{kinds})\b", summary))) for kinds in ("passed|xpassed", "failed|errors?"))
    return Totals(passed, failed, skipped + found(r"^XFAIL (.*)$", text))


def of_simulator(text: str) -> Totals:
    """A job plays one scenario. That is one test, however many seeds it has."""
    seeds = [int(count) for count in found(r"^[\w-]+: (\d+) seeds in ", text)]
    return Totals(passed=min(len(seeds), 1), failed=len(found(r"^[\w-]+: seed \d+ failed", text)), seeds=sum(seeds))


def of_faults(text: str) -> Totals:
    return Totals(len(found(r"^   passed in ", text)), len(found(r"^   FAILED after ", text)), found(r"^SKIPPED: (.*)$", text))
