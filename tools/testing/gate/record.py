"""Which jobs of `make test-all` have passed, on which commit, and how long they took.

The file has one JSON line for each result, and only grows. So an interruption loses only the jobs that were running.
"""

import contextlib
import hashlib
import json
import subprocess
import time
import uuid
from collections.abc import Collection
from dataclasses import asdict, dataclass
from pathlib import Path

from totals import Totals

# In place of a job's name: the result of all jobs of a part, and the mark that a part begins again.
WHOLE_PART, FORGOTTEN = "(all)", "(forgotten)"
# Any change can affect this part, so its passes count only for their own commit.
GATE = "gate"
# A pass on another commit counts for so long. An older one is not of this run.
OTHER_COMMIT_SECONDS_MAX = 3 * 24 * 3600


@dataclass(frozen=True)
class Result:
    part: str
    job: str
    commit: str
    at: float
    # The job's time, divided by the number of jobs that ran at once.
    seconds: float
    totals: Totals


def commit_of(repo: Path) -> str:
    """The commit, followed by `+` and a hash if there are uncommitted changes. Without git, no two runs count as having the same code."""

    def git(*words: str, stdin: bytes = b"") -> bytes:
        return subprocess.run(["git", *words], cwd=repo, input=stdin, capture_output=True, check=True).stdout

    try:
        commit, new = git("rev-parse", "HEAD").decode()[:8], git("ls-files", "--others", "--exclude-standard")
        changes = git("diff", "HEAD", "--binary") + new + git("hash-object", "--stdin-paths", stdin=new)
    except (OSError, subprocess.CalledProcessError):
        return f"unknown+{uuid.uuid4().hex[:6]}"
    return f"{commit}+{hashlib.sha256(changes).hexdigest()[:6]}" if changes else commit


class Record:
    """The results in a file, as they count for `commit`."""

    def __init__(self, file: Path, commit: str, *, skips_fail: bool = False) -> None:
        self.file, self.commit, self.skips_fail = file, commit, skips_fail
        self.results: dict[tuple[str, str], Result] = {}
        # The time of each job's last pass, also of a forgotten one.
        self.seconds: dict[tuple[str, str], float] = {}
        for line in file.read_bytes().splitlines() if file.exists() else []:
            with contextlib.suppress(ValueError):  # A power failure can tear a line.
                fields = json.loads(line)
                self.apply(Result(**fields | {"totals": Totals(**fields["totals"])}))

    def apply(self, result: Result) -> None:
        if result.job == FORGOTTEN:
            self.results = {key: it for key, it in self.results.items() if it.part != result.part}
            return
        self.results.pop((result.part, WHOLE_PART), None)
        self.results[result.part, result.job] = result
        if not result.totals.failed:
            self.seconds[result.part, result.job] = result.seconds

    def add(self, part: str, job: str, totals: Totals, seconds: float = 0) -> None:
        result = Result(part, job, self.commit, time.time(), seconds, Totals(**asdict(totals)))
        self.apply(result)
        with self.file.open("ab", buffering=0) as file:
            file.write(f"\n{json.dumps(asdict(result))}".encode())

    def begin(self, parts: Collection[str], again: Collection[str]) -> None:
        """Forgets the parts in `again`. Without any, a run that was completed on other code begins anew."""
        ends = [self.results.get((part, WHOLE_PART)) for part in parts]
        is_over = all(end and not self.has_failed(end) and end.commit != self.commit for end in ends)
        for part in again or (parts if is_over else []):
            self.add(part, FORGOTTEN, Totals())

    def has_failed(self, result: Result) -> bool:
        return bool(result.totals.failed or (self.skips_fail and result.totals.skipped))

    def passed(self, part: str, job: str = WHOLE_PART) -> Result | None:
        """The pass that still counts."""
        result = self.results.get((part, job))
        if result is None or self.has_failed(result):
            return None
        is_recent = time.time() - result.at < OTHER_COMMIT_SECONDS_MAX
        return result if result.commit == self.commit or (is_recent and part != GATE) else None

    def minutes_left(self, part: str, estimate: float) -> float:
        """By the times of the part's jobs if it has ever passed, and otherwise by the estimate for the whole part."""
        if self.passed(part):
            return 0
        minutes = {job: seconds / 60 for (of, job), seconds in self.seconds.items() if of == part}
        whole = sum(minutes.values()) if WHOLE_PART in minutes else estimate
        return max(whole - sum(taken for job, taken in minutes.items() if self.passed(part, job)), 1)

    def status(self, estimates: dict[str, float]) -> str:
        """A line for each part and for each failed job, and the time that is left."""
        lines, left = [], {part: self.minutes_left(part, estimate) for part, estimate in estimates.items()}
        for part in estimates:
            jobs = sorted((it for it in self.results.values() if it.part == part and it.job != WHOLE_PART), key=lambda it: it.at)
            passes = [it for it in jobs if self.passed(part, it.job)]
            commits = ", ".join(dict.fromkeys(it.commit for it in passes))
            if end := self.passed(part):
                lines.append(f"{part:<13} passed on {commits or end.commit} in {sum(it.seconds for it in passes) / 60:.0f} min: {end.totals}")
            else:
                lines.append(f"{part:<13} about {left[part]:.0f} min left" + (f"; {len(passes)} jobs passed on {commits}" if passes else ""))
                lines += [f"{'':<13} FAILED on {it.commit}: {it.job}" for it in jobs if self.has_failed(it)]
        return "\n".join([*lines, f"About {sum(left.values()):.0f} min are left." if any(left.values()) else "These parts have all passed."])
