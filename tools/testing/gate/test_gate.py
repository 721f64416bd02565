import sys

import pytest
from parts import divided
from run import Job, Run, StepFailed, in_quickest_order, last_elapsed
from time_limits import upper_limits
from totals import Totals, of_pytest, of_rust


def test_an_upper_limit_needs_a_timing_test():
    limit = "    assert!(began.elapsed() < Duration::from_secs(2));"
    assert list(upper_limits(f"fn quick() {{\n{limit}\n}}\nfn timing_quick() {{\n{limit}\n}}")) == [2]
    assert list(upper_limits("fn quick() {\n    assert!(began.elapsed() < limit);\n    assert!(began.elapsed() >= TWO);")) == []
    limit = "    assert time.monotonic() - began < 3"
    assert list(upper_limits(f"@pytest.mark.timing\ndef test_a():\n{limit}\ndef test_b():\n{limit}")) == [5]


@pytest.mark.parametrize(
    ("text", "lines"),
    [
        ("let took = began.elapsed();\nassert!(took < TWO);", [2]),
        ("slowest = max(slowest, time.monotonic() - began)\nassert slowest <= 2", [2]),
        ('assert!(\n    began.elapsed().as_secs() < 2,\n    "slow"\n);', [1]),
        ("let took = began.elapsed();\nassert!(took <= limit && took > TWO);", []),
        ("let took = now().since(began);\nassert!(took < TWO);", []),
        ("fn a() {\n    let took = began.elapsed();\n}\nfn b(took: Duration) {\n    assert!(took < TWO);", []),
        ("let one = a.elapsed();\nlet all = b.elapsed();\nassert!(one < all / 2);", []),
        ("assert_eq!(began.elapsed() < TWO, true);", [1]),
        ("assert size // 2 and time.monotonic() - began < 3", [1]),
        ("    // assert!(began.elapsed() < TWO);\nwork(); // assert!(began.elapsed() < TWO);", []),
        ('assert!(is_done, "(");\nwhile began.elapsed() < TWO {', []),
    ],
)
def test_a_limit_is_found_behind_a_name_and_over_several_lines(text, lines):
    assert list(upper_limits(text)) == lines


def test_a_skipped_test_has_not_passed():
    assert of_rust("SKIPPED: no root\ntest result: ok. 3 passed; 1 failed; 0 ignored") == Totals(2, 1, ["no root"])
    assert of_pytest("SKIPPED [2] a.py:1: no go\n1 failed, 4 passed, 2 skipped, 1 error in 0.1s") == Totals(4, 2, ["a.py:1: no go"] * 2)


@pytest.mark.parametrize(("keep_going", "checks"), [(False, 0), (True, 1)])
def test_a_failure_ends_a_step_unless_the_run_keeps_going(keep_going, checks):
    run = Run(keep_going=keep_going)
    with pytest.raises(StepFailed):
        run.steps("two jobs", [Job("gate fails", ["false"]), Job("gate passes", ["true"])])
    assert run.totals == Totals(failed=1, checks=checks)


def test_a_job_beside_the_others_fails_the_step():
    run = Run(keep_going=True)
    with pytest.raises(StepFailed):
        run.steps("two jobs", [Job("gate passes", ["true"])], beside=[Job("gate fails", ["false"])])
    assert run.totals == Totals(failed=1, checks=1)


def test_new_and_short_jobs_begin_and_the_longest_follows(tmp_path):
    file = tmp_path / "seconds.txt"
    jobs = [Job(name, ["true"]) for name in ("medium", "new", "a long one", "short")]
    assert in_quickest_order(jobs, last_elapsed(file)) == jobs
    file.write_text("    CPU elapsed job\n    9.0     9.5 medium\n    2.0 10000.0 a long one\n    0.1     0.3 short\n    0.1     7.0 deleted\n    0.")
    assert [job.name for job in in_quickest_order(jobs, last_elapsed(file))] == ["new", "short", "a long one", "medium"]


def test_each_function_of_a_large_file_is_in_one_job_and_stays_there():
    functions = [f"large.py::test_{number}" for number in range(60)]
    tests = [f"{function}[{case}]" for function in functions for case in "ab"]
    jobs = divided([*tests, "small.py::test_a", "broken.py"])
    assert (jobs.pop("small.py"), jobs.pop("broken.py")) == (["small.py"], ["broken.py"])
    assert list(jobs) == ["large.py, 1 of 3", "large.py, 2 of 3", "large.py, 3 of 3"]
    assert sorted(function for job in jobs.values() for function in job) == sorted(functions)
    assert all(set(jobs[name]) <= set(job) for name, job in divided(["large.py::test_new", *tests]).items())


def test_a_job_that_hangs_fails():
    with pytest.raises(StepFailed):
        Run(keep_going=False).step(Job("gate hangs", [sys.executable, "-c", "import signal; signal.pause()"], seconds_max=0))
