import sys

import pytest
from run import Job, Run, StepFailed
from time_limits import upper_limits
from totals import Totals, of_pytest, of_rust


def test_an_upper_limit_needs_a_timing_test():
    limit = "    assert!(began.elapsed() < Duration::from_secs(2));"
    assert list(upper_limits(f"fn quick() {{\n{limit}\n}}\nfn timing_quick() {{\n{limit}\n}}")) == [2]
    assert list(upper_limits("fn quick() {\n    assert!(began.elapsed() < limit);\n    assert!(began.elapsed() >= TWO);")) == []
    limit = "    assert time.monotonic() - began < 3"
    assert list(upper_limits(f"@pytest.mark.timing\ndef test_a():\n{limit}\ndef test_b():\n{limit}")) == [5]


def test_a_skipped_test_has_not_passed():
    assert of_rust("SKIPPED: no root\ntest result: ok. 3 passed; 1 failed; 0 ignored") == Totals(2, 1, ["no root"])
    assert of_pytest("SKIPPED [2] a.py:1: no go\n1 failed, 4 passed, 2 skipped, 1 error in 0.1s") == Totals(4, 2, ["a.py:1: no go"] * 2)


@pytest.mark.parametrize(("keep_going", "checks"), [(False, 0), (True, 1)])
def test_a_failure_ends_a_step_unless_the_run_keeps_going(keep_going, checks):
    run = Run(keep_going=keep_going)
    with pytest.raises(StepFailed):
        run.steps("two jobs", [Job("gate fails", ["false"]), Job("gate passes", ["true"])])
    assert run.totals == Totals(failed=1, checks=checks)


def test_a_job_that_hangs_fails():
    with pytest.raises(StepFailed):
        Run(keep_going=False).step(Job("gate hangs", [sys.executable, "-c", "import signal; signal.pause()"], seconds_max=0))
