"""The arithmetic of the comparison: what is spent between two moments, whose it is, and how goals fare."""

import os
import types

import places  # noqa: F401 (makes tools/testing/clients/harness importable)
import jit
import measure
import omb
import printed
import pytest
import report
import rows
import steady
from clients import ClientFailed

CPUS = os.cpu_count()


def moment(at, broker=0.0, client=0.0, kernel=0.0, idle=0.0, steal=0.0, others=None, ended=0.0, are_all=True):
    disk = {"read": 0, "written": 0, "writes": 0, "flushes": 0}
    found = measure.Processes({"2": kernel}, others or {}, ended, are_all)
    return measure.Moment(at, broker, {"1": broker}, {7: client}, 0.0, found, idle, steal, disk, load=0.0)


# Ten seconds: the broker had 4, the client 3, the kernel's threads 1, and 0.6 more went somewhere.
BUSY = {"broker": 4, "client": 3, "kernel": 1, "idle": 10 * CPUS - 8.6}


def test_what_other_processes_used_spoils_a_window():
    before = moment(0, others={"9": 5.0})
    quiet = measure.between(before, moment(10, others={"9": 5.3}, **BUSY))
    assert not quiet["is_spoiled"]
    assert abs(quiet["foreign_cpu"] - 0.3) < 1e-9
    assert measure.between(before, moment(10, others={"9": 5.3, "10": 0.3}, **BUSY))["is_spoiled"], "one that began meanwhile counts"


def test_who_ended_counts_by_what_its_parent_took_over():
    before = moment(0, others={"1": 1.0, "9": 50.0}, ended=7.0)
    spent = measure.between(before, moment(10, others={"1": 1.0}, ended=57.55, **BUSY))
    assert abs(spent["foreign_cpu"] - 0.55) < 1e-9
    # One whose parent never asks leaves no trace; it must not make up for another.
    spent = measure.between(before, moment(10, others={"1": 1.55}, ended=7.0, **BUSY))
    assert abs(spent["foreign_cpu"] - 0.55) < 1e-9


def test_interrupts_are_the_measured_works_and_spoil_nothing():
    spent = measure.between(moment(0), moment(10, **BUSY))
    assert not spent["is_spoiled"]
    assert abs(spent["interrupts_cpu"] - 0.6) < 1e-9
    assert abs(spent["box_cpu"] - 5.6) < 1e-9


def test_where_we_do_not_see_every_process_what_is_nobodys_is_somebody_elses():
    spent = measure.between(moment(0, are_all=False), moment(10, are_all=False, **BUSY))
    assert spent["is_spoiled"]
    assert abs(spent["foreign_cpu"] - 0.6) < 1e-9


def test_a_client_that_ended_is_nobody_elses():
    spent = measure.between(moment(0, are_all=False), moment(10, are_all=False, **BUSY), ended=0.6)
    assert spent["foreign_cpu"] < 1e-9
    assert abs(spent["client_cpu"] - 3.6) < 1e-9


def test_the_whole_machine_has_the_kernels_threads_and_not_the_clients():
    spent = measure.between(moment(0), moment(10, broker=4, client=3, kernel=1, idle=10 * CPUS - 8))
    assert abs(spent["box_cpu"] - 5) < 1e-9


def test_a_kernel_thread_that_ended_takes_no_time_away():
    before = measure.Processes(kernel={"2": 1.0, "77": 50.0})
    assert measure.spent_by_kernel(before, measure.Processes(kernel={"2": 1.5, "78": 0.25})) == 0.75


def test_what_the_host_gave_to_others_is_not_ours():
    spent = measure.between(moment(0), moment(10, broker=4, idle=10 * CPUS - 6, steal=2))
    assert abs(spent["box_cpu"] - 4) < 1e-9
    assert not spent["is_spoiled"]


def results(**samples):
    found = report.Results({"line": "a machine"}, types.SimpleNamespace(rounds=3))
    for side, values in samples.items():
        for value in values:
            found.add(ROW, types.SimpleNamespace(name=side.replace("_", "-")), {"cpu_per_gb": value, "is_kept": True})
    return found


ROW = rows.Row("r", "a row", ("flowstone", "kafka", "kafka-flush"), rows.CPU_GB, goals=(rows.Goal("kafka", 3, 5), rows.Goal("kafka-flush", 8, 20)))


def test_goals_are_held_against_medians():
    verdicts = [goal["verdict"] for goal in report.goals(results(flowstone=[1, 9, 1], kafka=[4, 4, 1], kafka_flush=[7, 7, 7]), ROW)]
    assert verdicts == ["reached", "MISSED"]
    verdicts = [goal["verdict"] for goal in report.goals(results(flowstone=[1], kafka=[5]), ROW)]
    assert verdicts == ["aim reached"], "a side that was not measured has no verdict"


def test_more_is_better_where_it_is_said():
    row = rows.Row("r", "a row", ("flowstone", "flowstone-2"), rows.MB_S, goals=(rows.Goal("flowstone", 1.6, 1.9, side="flowstone-2"),))
    found = report.Results({"line": "a machine"}, types.SimpleNamespace(rounds=1))
    for side, value in (("flowstone", 100), ("flowstone-2", 170)):
        found.add(row, types.SimpleNamespace(name=side), {"mb_s": value, "is_kept": True})
    assert [goal["verdict"] for goal in report.goals(found, row)] == ["reached"]


def test_sixteen_shards_are_held_against_one_and_against_their_budgets():
    row, found = next(row for row in rows.ROWS if row.name == "shards-light"), results()
    for side, cpu, writes in (("flowstone", 100, 8), ("flowstone-16", 140, 17)):
        found.add(row, types.SimpleNamespace(name=side), {"us_per_request": cpu, "writes": writes, "commits": writes - 7, "is_kept": True})
    assert [goal["verdict"] for goal in report.goals(found, row)] == ["reached", "MISSED", "MISSED"]
    assert "| 8.0; 16 shards: 17.0 |" in report.markdown(found, [row])


def test_rounds_that_were_thrown_away_do_not_count_but_stay():
    found = results(flowstone=[1, 1, 1])
    found.add(ROW, types.SimpleNamespace(name="flowstone"), {"cpu_per_gb": 100, "is_kept": False})
    assert found.median(ROW, "flowstone", "cpu_per_gb") == 1
    assert [len(entry["samples"]) for entry in found.document()["rows"]] == [4]


def test_every_row_is_about_sides_that_there_are():
    names = [row.name for row in rows.ROWS]
    assert len(set(names)) == len(names)
    for row in rows.ROWS:
        assert set(row.sides) <= set(report.SIDES), row.name
        assert {goal.against for goal in row.goals} | {goal.side for goal in row.goals} <= set(row.sides) | {"flowstone"}, row.name
        assert all(row.metric_of(limit.metric) for limit in row.limits), row.name


def test_a_row_that_failed_stands_in_the_table():
    found = results(flowstone=[1])
    found.failed(ROW, types.SimpleNamespace(name="kafka"), OSError("no answer\nwithin 300 s"))
    assert "FAILED in a round: Kafka 4.4: OSError: no answer within 300 s" in report.table(found, [ROW])
    assert "Kafka 4.4 failed in a round" in report.markdown(found, [ROW])
    nothing = results()
    nothing.failed(ROW, types.SimpleNamespace(name="flowstone"), OSError("no answer"))
    assert "FAILED in a round: Flowstone" in report.table(nothing, [ROW])


def test_the_producers_total_is_read_and_not_its_progress():
    text = (
        "61 records sent, 12.0 records/sec (0.01 MB/sec), 9.0 ms avg latency, 700.0 ms max latency.\n"
        "500000 records sent, 80000.5 records/sec (76.29 MB/sec), 30.12 ms avg latency, 700.00 ms max latency, 4 ms 50th, 90 ms 95th, 120 ms 99th, 310 ms 99.9th.\n"
    )
    assert printed.of_producer(text) == {"mb_s": 80.0005, "p50_ms": 4, "p99_ms": 120, "p99.9_ms": 310}
    with pytest.raises(ClientFailed):
        printed.of_producer(text.splitlines()[0])


def test_the_consumers_rate_leaves_out_the_rebalance():
    names = "start.time, end.time, data.consumed.in.MB, MB.sec, data.consumed.in.nMsg, nMsg.sec, rebalance.time.ms, fetch.time.ms, fetch.MB.sec, fetch.nMsg.sec\n"
    values = "2026-12-26 16:00:00:000, 2026-12-26 16:00:05:000, 476.8372, 95.3674, 500000, 100000.0000, 3000, 2000, 238.4186, 250000.0000\n"
    assert printed.of_consumer(names + values) == {"mb_s": 250}
    with pytest.raises(ClientFailed):
        printed.of_consumer(names)


def test_a_warm_up_waits_while_the_compilers_of_a_jvm_are_busy(monkeypatch):
    total, compiled = iter([0, 1, 2, 3]), iter([0, 0.4, 0.41, 0.42])
    monkeypatch.setattr(measure, "cpu_of", lambda *_: next(total))
    monkeypatch.setattr(measure, "scheduled", lambda *_: {"9": next(compiled)})
    compilers = jit.Compilers([1], intervals=2, seconds_max=3600)
    for is_busy in (True, True, False):
        compilers.look()
        assert compilers.are_awaited() == is_busy


def test_a_window_without_bytes_prolongs_the_warm_up():
    costs = [None, 1.0, 1.04, 1.02, None, 1.0, 1.0, 1.1]
    assert [end for end in range(len(costs) + 1) if steady.last_agree(costs[:end], 3, 0.05)] == [4]


def test_a_process_without_compilers_is_never_waited_for():
    compilers = jit.Compilers([os.getpid()], intervals=1, seconds_max=3600)
    compilers.look()
    assert not compilers.are_busy()


def test_the_end_of_the_warm_up_does_not_end_the_measured_minute(tmp_path, monkeypatch):
    log, ended = tmp_path / "omb.log", types.SimpleNamespace(poll=lambda: 0)
    monkeypatch.setattr(omb, "LOG", log)
    log.write_text(f"{omb.ENDED}\n{omb.BEGUN}\n")
    with pytest.raises(ClientFailed):
        omb.wait_for(ended, log, omb.ENDED, after=omb.BEGUN)
    log.write_text(f"{omb.ENDED}\n{omb.BEGUN}\n{omb.ENDED}\n")
    omb.wait_for(ended, log, omb.ENDED, after=omb.BEGUN)
