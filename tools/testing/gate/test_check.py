"""Which crates `make check` tests, and with which compiler a lint fails."""

import subprocess
from pathlib import Path

import check
import parts
import pytest
import rust
from run import REPO

CRATES = ("storage/log", "storage/batch", "tls", "tls/gssapi")


class Clone:
    """A workspace with one commit on main, and a branch."""

    def __init__(self, root):
        self.root = root
        self.write("Cargo.toml", '[workspace]\nmembers = ["storage/*", "tls", "tls/gssapi"]\n')
        self.write(".gitignore", "target/\n")
        self.write("packaging/fips/Cargo.toml")
        for crate in CRATES:
            self.write(f"{crate}/Cargo.toml")
            self.write(f"{crate}/src/lib.rs", f"//! {crate}\n")
        self.git("init -q -b main")
        self.commit()
        self.git("switch -q -c work")

    def write(self, name, text="changed\n"):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    def git(self, line):
        check.git(self.root, "-c", "user.name=test", "-c", "user.email=test@example.com", *line.split())

    def commit(self):
        self.git("add --all")
        self.git("commit -q -m change")

    def selected(self, base=None):
        crates, outside = check.select(check.changed_files(self.root, base), check.members(self.root))
        return list(map(str, crates)), list(map(str, outside))


@pytest.fixture
def clone(tmp_path):
    return Clone(tmp_path)


def test_an_untouched_clone_selects_nothing(clone):
    clone.write("tls/target/ignored")
    assert clone.selected() == ([], [])


def test_committed_uncommitted_and_new_files_select_their_crates(clone):
    clone.write("storage/log/src/lib.rs")
    clone.commit()
    clone.write("storage/batch/src/lib.rs")
    clone.write("tls/tests/golden/größe 1.pem")
    assert clone.selected() == (["storage/batch", "storage/log", "tls"], [])
    assert clone.selected("HEAD") == (["storage/batch", "tls"], [])


def test_a_file_of_a_nested_crate_selects_only_that_crate(clone):
    clone.write("tls/gssapi/src/lib.rs")
    assert clone.selected() == (["tls/gssapi"], [])


def test_a_moved_file_selects_both_crates(clone):
    clone.git("mv storage/log/src/lib.rs tls/src/log.rs")
    assert clone.selected() == (["storage/log", "tls"], [])


def test_files_outside_the_members_are_named(clone):
    clone.write("Cargo.lock")
    clone.write("packaging/fips/Cargo.toml", "other\n")
    clone.git("rm -q -r storage/batch")
    assert clone.selected() == ([], ["Cargo.lock", "packaging/fips/Cargo.toml", "storage/batch/Cargo.toml", "storage/batch/src/lib.rs"])


def test_later_commits_of_main_are_no_change(clone):
    clone.git("switch -q main")
    clone.write("tls/src/lib.rs")
    clone.commit()
    clone.git("switch -q work")
    assert clone.selected() == ([], [])


def test_commits_on_main_count_until_they_are_pushed(clone):
    clone.git("switch -q main")
    clone.git("update-ref refs/remotes/origin/main HEAD")
    clone.write("tls/src/lib.rs")
    clone.commit()
    assert clone.selected() == (["tls"], [])


def test_an_unknown_base_is_an_error(clone):
    with pytest.raises(check.NoBase, match="shares with mian"):
        clone.selected("mian")


class Steps:
    """In place of a run, it notes the jobs."""

    def __init__(self):
        self.jobs, self.skipped = [], []

    def step(self, job):
        self.jobs.append(job)

    def steps(self, _title, jobs, _at_once):
        self.jobs += jobs

    def skip(self, title, _reason):
        self.skipped.append(title)


def test_the_build_is_the_gates_and_only_the_tests_of_the_selected_crates_run(monkeypatch):
    names = [("tls", "a"), ("tls", "timing_b"), ("tls/gssapi", "c"), ("storage/log", "d")]
    monkeypatch.setattr(rust, "tests", lambda: [rust.Test(Path("all-0"), REPO / crate, name) for crate, name in names])
    monkeypatch.setattr(parts, "remove_test_data", lambda: None)
    steps = Steps()
    check.check(steps, [Path("tls")])
    assert steps.jobs[:3] == [parts.FORMAT, parts.TIME_LIMITS, rust.BUILD_JOB]
    assert [job.name for job in steps.jobs[3:]] == ["tls all a"]


@pytest.mark.parametrize(("compiler", "is_newer"), [("1.95.0", False), ("1.95.1", False), ("1.96.0-nightly", True), ("1.100.0", True), ("2.0.0", True)])
def test_only_a_later_minor_version_is_newer(compiler, is_newer):
    assert rust.is_newer(f"rustc {compiler} (59807616e 2026-04-14)", "1.95") == is_newer


@pytest.mark.parametrize("lints_fail", [True, False])
def test_a_lint_that_clippy_denies_fails_only_with_the_declared_compiler(lints_fail, monkeypatch, tmp_path):
    monkeypatch.setattr(rust, "lints_fail", lambda: lints_fail)
    monkeypatch.delenv("CLIPPY_ARGS", raising=False)
    for name, value in rust.with_lints().items():
        monkeypatch.setenv(name, value)
    (tmp_path / "lib.rs").write_text("pub fn same(a: u8) -> bool { a == a }")
    linted = subprocess.run(["clippy-driver", "--crate-type=lib", "--emit=metadata", "lib.rs"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "clippy::eq_op" in linted.stderr
    assert (linted.returncode != 0) == lints_fail
    steps = Steps()
    parts.compile_and_lint(steps)
    assert steps.skipped == ([] if lints_fail else ["Lints"])


def test_the_workflows_use_the_compiler_with_which_lints_fail():
    workflows = list((REPO / ".github/workflows").glob("*.yml"))
    assert workflows
    for workflow in workflows:
        assert f"image: rust:{rust.declared_version()}-bookworm" in workflow.read_text(), workflow
