"""The method of the wide rows: whose CPU time counts, the order of the windows, and what the table says."""

import os
import time
from contextlib import ExitStack
from types import SimpleNamespace

import places  # noqa: F401 (makes tools/testing/clients/harness importable)

# isort: split
import jit
import measure
import paired
import pytest
import report
import rows
from brokers import SIDES


def test_the_exact_cpu_time_is_that_of_the_process():
    before = time.process_time()
    assert before <= measure.exact_cpu_of(os.getpid()) <= time.process_time()


def test_the_compilers_are_left_out_and_named(monkeypatch):
    total, compiled = iter([10, 13]), iter([4, 5])
    monkeypatch.setattr(measure, "exact_cpu_of", lambda *_: next(total))
    monkeypatch.setattr(measure, "scheduled", lambda *_: {"9": next(compiled)})
    sample = paired.figures({"requests": 1000, "records": 0, "bytes": 0, "read": 0, "seconds": 4}, jit.Stopwatch([1]).read())
    assert (sample["us_per_request"], sample["requests_s"], sample["cpu_per_gb"]) == (2000, 250, None)
    assert (sample["is_compiling"], sample["compilers_percent"]) == (True, 50)


def one_round(monkeypatch, tmp_path, run):
    monkeypatch.setattr(paired, "DATA", tmp_path)
    broker = SimpleNamespace(pids=[os.getpid()])
    pairs = [(paired.Running(SIDES[name], broker, ExitStack()), paired.Driver(lambda _, name=name: run(name))) for name in ("flowstone", "kafka")]
    return paired.measured(SimpleNamespace(is_quick=False, feeder=SimpleNamespace(pids=[])), paired.Load(), pairs)


def test_the_sides_take_turns_and_keep_their_own_counts(monkeypatch, tmp_path):
    order = []

    def run(name):
        order.append(name[0])
        return {"requests": len(name), "seconds": 1}

    samples = one_round(monkeypatch, tmp_path, run)
    assert "".join(order) == "fkkffkkf"
    assert [sample["requests_s"] for sample in samples] == [len("flowstone"), len("kafka")]


def test_a_failure_names_its_side(monkeypatch, tmp_path):
    with pytest.raises(paired.SideFailed) as failed:
        one_round(monkeypatch, tmp_path, lambda name: {"flowstone": {"requests": 1}}[name])
    assert failed.value.side.name == "kafka"


def test_a_factor_compares_the_sides_of_one_round_and_a_cold_jvm_is_named():
    row = next(row for row in rows.ROWS if row.name == "wide-json")
    found = report.Results({"line": "a machine"}, SimpleNamespace(rounds=3))
    for ours, theirs in (100, 200), (300, 330), (200, 500):
        found.add(row, SIDES["flowstone"], {"us_per_request": ours, "is_kept": True})
        found.add(row, SIDES["kafka"], {"us_per_request": theirs, "is_kept": True, "is_compiling": ours == 100})
    for text in report.table(found, [row]), report.markdown(found, [row]):
        assert "x 2.00 (rounds: 2.00, 1.10, 2.50; at least 1.7" in text
        assert "Kafka 4.4: the JVM still compiled in round 1" in text
