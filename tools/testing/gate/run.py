"""Runs commands as the steps of a test run. The output of a command goes to a file, and to the screen only if the command fails."""

import contextlib
import math
import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from pathlib import Path

from record import WHOLE_PART, Record
from totals import Totals, of_check

REPO = Path(__file__).resolve().parents[3]
BUILD = Path(os.environ.get("FLOWSTONE_BUILD") or REPO / "target").resolve()
LOGS = BUILD / "test-logs"
SECONDS = LOGS / "seconds.txt"
CPUS = len(os.sched_getaffinity(0))
SKIPS_FAIL = os.environ.get("SKIPS") == "fail"
LINES_SHOWN = 120
# Nine of ten jobs take less time than this.
SHORT_SECONDS = 2
STEP_SECONDS_MAX = int(os.environ.get("STEP_MINUTES", "60")) * 60


class StepFailed(Exception):
    """A step failed, and its output has been shown."""


@dataclass(frozen=True)
class Job:
    """One command, and how to count its tests."""

    name: str
    command: Sequence[str | Path]
    count: Callable[[str], Totals] = of_check
    env: dict[str, str] = field(default_factory=dict)
    directory: Path = REPO
    # A job that takes longer hangs. It is ended and has failed.
    seconds_max: int = STEP_SECONDS_MAX
    # Whether it installs or builds something for later jobs. A resumed run repeats it.
    prepares: bool = False

    @property
    def log(self) -> Path:
        return LOGS / (re.sub(r"\W+", "-", self.name).strip("-").lower()[:200] + ".log")


class Run:
    """Steps one after another, and their totals."""

    def __init__(self, *, keep_going: bool, record: Record | None = None) -> None:
        # Whether the other jobs of a step are started after one has failed.
        self.keep_going = keep_going
        # With a record, jobs that have passed are not run again.
        self.record = record
        self.part_name = ""
        self.totals = Totals()
        self.began = time.monotonic()
        self.running: set[int] = set()
        self.stopping = threading.Event()
        self.is_interrupted = False
        # The CPU time and the elapsed time of each job. Only the first is independent of the jobs beside it.
        self.seconds: dict[str, tuple[float, float]] = {}
        LOGS.mkdir(parents=True, exist_ok=True)

    def part(self, name: str, steps: Callable[["Run"], None]) -> None:
        """Runs the steps of a part until one fails."""
        if self.record and (earlier := self.record.passed(name)):
            self.totals.add(earlier.totals)
            return
        self.part_name, others, self.totals = name, self.totals, Totals()
        with contextlib.suppress(StepFailed):
            steps(self)
        if self.record:
            self.record.add(name, WHOLE_PART, self.totals)
        self.totals.add(others)

    def step(self, job: Job) -> None:
        """Runs one job. Raises StepFailed if it fails."""
        self.steps(job.name, [job])

    def steps(self, title: str, jobs: Sequence[Job], at_once: int = 1, beside: Sequence[Job] = ()) -> None:
        """Runs the jobs in their order, `at_once` at the same time, and one job of `beside` for each CPU. Raises StepFailed if one fails."""
        print(f"== {title}", flush=True)
        began, totals = time.monotonic(), Totals()
        assert len({job.name for job in chain(jobs, beside)}) == len(jobs) + len(beside), "the record knows a job by its name"
        perform = partial(self.perform, at_once=at_once + (CPUS if beside else 0))
        self.stopping.clear()
        with ThreadPoolExecutor(at_once) as pool, ThreadPoolExecutor(CPUS) as second:
            try:
                for future in [pool.submit(perform, job) for job in jobs] + [second.submit(perform, job) for job in beside]:
                    totals.add(result_of(future))
            except KeyboardInterrupt:
                self.is_interrupted = True
                self.stopping.set()
                for group in list(self.running):
                    signal_group(group, signal.SIGINT)  # The job cleans up, as if Ctrl-C had reached it.
                raise
        for reason in totals.skipped:
            print(f"   skipped: {reason}")
        has_tests = totals.passed or totals.failed or totals.skipped
        print(f"   {totals if has_tests else 'passed'} ({time.monotonic() - began:.0f} s)", flush=True)
        self.totals.add(totals)
        if totals.failed:
            raise StepFailed

    def perform(self, job: Job, at_once: int) -> Totals:
        if self.stopping.is_set():
            return Totals()
        if self.record and not job.prepares and (earlier := self.record.passed(self.part_name, job.name)):
            return earlier.totals
        began = time.monotonic()
        status, cpu_seconds = self.execute(job)
        if self.is_interrupted:  # The job has neither passed nor failed, whatever its status.
            return Totals()
        elapsed = time.monotonic() - began
        self.seconds[job.name] = (cpu_seconds, elapsed)
        text = re.sub(r"\x1b\[[0-9;]*m", "", job.log.read_text(errors="replace"))
        totals = job.count(text)
        if status != 0:
            totals.failed, totals.checks = max(totals.failed, 1), 0
        if self.record:
            self.record.add(self.part_name, job.name, totals, elapsed / at_once)
        if totals.failed:
            if not self.keep_going:
                self.stopping.set()
            print("\n".join([*text.splitlines()[-LINES_SHOWN:], f"   FAILED: {job.name}. The whole output is in {job.log}"]), flush=True)
        return totals

    def execute(self, job: Job) -> tuple[int, float]:
        """Returns the job's exit status, and the CPU time of the processes that it has waited for. The processes that the job started end with it."""
        with job.log.open("ab") as out:
            out.truncate(0)
            process = subprocess.Popen(
                job.command, cwd=job.directory, stdin=subprocess.DEVNULL, stdout=out, stderr=out, env=os.environ | job.env, process_group=0
            )
            self.running.add(process.pid)
            if self.is_interrupted:
                signal_group(process.pid, signal.SIGINT)

            def end_hanging_job() -> None:
                os.write(out.fileno(), f"\nended: it was not done after {job.seconds_max // 60} minutes\n".encode())
                signal_group(process.pid, signal.SIGKILL)

            guard = threading.Timer(job.seconds_max, end_hanging_job)
            guard.start()
            try:
                _, status, usage = os.wait4(process.pid, 0)
                process.returncode = os.waitstatus_to_exitcode(status)
                return process.returncode, usage.ru_utime + usage.ru_stime
            finally:
                guard.cancel()
                guard.join()
                self.running.discard(process.pid)
                signal_group(process.pid, signal.SIGKILL)
                process.wait()

    def skip(self, title: str, reason: str) -> None:
        print(f"== {title}\n   skipped: {reason}", flush=True)
        self.totals.add(Totals(skipped=[reason]))

    def end(self) -> None:
        """Prints the totals, alone on the last line, and exits."""
        costliest = sorted(self.seconds.items(), key=lambda item: item[1], reverse=True)
        rows = (f"{cpu:7.1f} {elapsed:7.1f} {name}\n" for name, (cpu, elapsed) in costliest)
        SECONDS.write_text("    CPU elapsed job\n" + "".join(rows))
        totals, minutes = self.totals, (time.monotonic() - self.began) / 60
        print(f"\n{totals.checks} builds and lints passed; the simulators played {totals.seeds:,} seeds; {minutes:.1f} minutes")
        if totals.skipped and SKIPS_FAIL:
            print("SKIPS=fail: each skipped test counts as failed")
            totals.failed, totals.skipped = totals.failed + len(totals.skipped), []
        print(totals, flush=True)
        sys.exit(1 if totals.failed else 0)


def last_elapsed(file: Path = SECONDS) -> dict[str, float]:
    """The elapsed time of each job of the last run."""
    text = file.read_text(errors="replace") if file.exists() else ""
    return {name: float(seconds) for seconds, name in re.findall(r"^ *\d+\.\d +(\d+\.\d) (.+)$", text, re.MULTILINE)}


def in_quickest_order(jobs: Sequence[Job], elapsed: dict[str, float]) -> list[Job]:
    """New and short jobs come first, so most failures show early. The others follow from the longest down, so none runs alone at the end."""
    long = {name: seconds for name, seconds in elapsed.items() if seconds >= SHORT_SECONDS}
    return sorted(jobs, key=lambda job: -long.get(job.name, math.inf))


def result_of(future: Future[Totals]) -> Totals:
    """Python handles a signal only while the main thread runs. A wait without a timeout misses a signal that reaches another thread."""
    while not future.done():
        time.sleep(0.02)
    return future.result()


def signal_group(group: int, number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(group, number)
