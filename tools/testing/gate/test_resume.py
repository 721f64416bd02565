"""`make test-all` continues where it stopped."""

import signal
import subprocess
import time

import pytest
from record import OTHER_COMMIT_SECONDS_MAX, WHOLE_PART, Record, commit_of
from run import Job, Run
from timed_seeds import batches
from totals import Totals, of_rust

EVERYTHING = ["lint", "build", "a", "b", "c", "power"]


class Suite:
    """Three parts whose jobs note that they have run."""

    def __init__(self, folder):
        self.file, self.trace = folder / "record", folder / "trace"

    def __call__(self, commit, again=(), skips_fail=False, **scripts):
        """Runs all parts as a new process would, and returns the jobs that ran."""

        def job(name):
            script = f"echo {name} >>{self.trace}; echo 'test result: ok. 1 passed; 0 failed'; {scripts.get(name, '')}"
            return Job(f"resume {name}", ["sh", "-c", script], of_rust, prepares=name == "build")

        def clients(run):
            run.step(job("build"))
            run.steps("clients", [job(name) for name in "abc"])

        parts = {"gate": lambda run: run.step(job("lint")), "clients": clients, "faults": lambda run: run.step(job("power"))}
        self.trace.write_text("")
        self.record = Record(self.file, commit, skips_fail=skips_fail)
        self.record.begin(parts, again)
        self.run = Run(keep_going=True, record=self.record)
        for name, steps in parts.items():
            self.run.part(name, steps)
        return self.trace.read_text().split()


@pytest.fixture
def suite(tmp_path):
    return Suite(tmp_path)


def test_only_a_failed_job_and_its_build_run_again(suite):
    assert suite("one", b="false") == EVERYTHING
    assert "FAILED on one: resume b" in suite.record.status({"clients": 1})
    assert suite("one") == ["build", "b"]
    assert suite.run.totals == Totals(passed=6)
    assert suite("one") == []
    assert suite.run.totals == Totals(passed=6)


def test_a_correction_repeats_the_gate_and_each_pass_keeps_its_commit(suite):
    suite("one", b="false")
    assert suite("two") == ["lint", "build", "b"]
    lines = suite.record.status({"gate": 1, "clients": 1, "faults": 1}).splitlines()
    assert [line.split(" on ")[1].split(" in ")[0] for line in lines[:3]] == ["two", "one, two", "one"]
    assert suite("two") == []


def test_new_code_after_a_complete_run_repeats_everything_or_the_named_parts(suite):
    suite("one")
    assert suite("two", again=["faults"]) == ["lint", "power"]
    assert suite("three") == EVERYTHING


def test_an_interrupted_job_has_not_passed_even_with_status_0(suite):
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    with pytest.raises(KeyboardInterrupt):
        suite("one", b="trap 'exit 0' INT; kill -INT $PPID; while sleep 0.05; do :; done")
    signal.signal(signal.SIGINT, before)
    assert suite("one") == ["build", "b", "c", "power"]


def test_an_interruption_that_reaches_another_thread_ends_the_jobs():
    def interrupt(_):
        signal.raise_signal(signal.SIGINT)
        return Totals()

    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    with pytest.raises(KeyboardInterrupt):
        Run(keep_going=True).steps("jobs", [Job("resume waits", ["sleep", "infinity"]), Job("resume interrupts", ["true"], interrupt)], at_once=2)
    signal.signal(signal.SIGINT, before)


def test_a_torn_line_loses_only_itself(suite):
    suite("one", b="false")
    suite.file.write_bytes(suite.file.read_bytes() + b'\n{"part": "cli\0\xff')
    assert suite("one") == ["build", "b"]
    assert suite("one") == []


def test_a_skip_stays_in_the_totals_and_is_repeated_if_skips_fail(suite):
    suite("one", power="echo SKIPPED: no root")
    assert (suite("one"), suite.run.totals.skipped) == ([], ["no root"])
    assert suite("one", skips_fail=True) == ["power"]


def test_old_passes_of_other_code_do_not_count(suite, monkeypatch):
    suite("one", b="false")
    later = time.time() + OTHER_COMMIT_SECONDS_MAX
    monkeypatch.setattr(time, "time", lambda: later)
    assert suite("two") == EVERYTHING


def test_measured_times_replace_the_estimate(tmp_path):
    record = Record(tmp_path / "record", "one")
    record.add("faults", "a", Totals(), 120)
    assert record.minutes_left("faults", 30) == 28
    record.add("faults", "b", Totals(), 300)
    record.add("faults", WHOLE_PART, Totals())
    assert record.minutes_left("faults", 30) == 0
    record.begin(["faults"], again=["faults"])
    assert Record(record.file, "one").minutes_left("faults", 30) == 7


def test_uncommitted_changes_are_other_code(tmp_path):
    def git(line):
        subprocess.run(["git", "-c", "user.name=test", "-c", "user.email=test@example.com", *line.split()], cwd=tmp_path, check=True)

    git("init")
    (tmp_path / "known").write_text("0")
    git("add known")
    git("commit --no-gpg-sign --no-verify -m first")
    seen = [commit_of(tmp_path)]
    for name, text in (("known", "1"), ("new", "1"), ("new", "2")):
        (tmp_path / name).write_text(text)
        seen.append(commit_of(tmp_path))
    assert (len(set(seen)), {it.partition("+")[0] for it in seen}, commit_of(tmp_path)) == (4, {seen[0]}, seen[-1])


@pytest.mark.parametrize(("seconds_of_a_seed", "count"), [(0.125, 480), (15, 4), (500, 1)])
def test_seeds_fill_their_time_without_a_gap(seconds_of_a_seed, count):
    played = []
    for first, size in batches(7, 60, clock=lambda: len(played) * seconds_of_a_seed):
        played.extend(range(first, first + size))
    assert played == list(range(7, 7 + count))
