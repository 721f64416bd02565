"""`make check`: formats and lints as the gate does, and runs the Rust tests of the crates that have changed. It installs nothing.

It runs the gate's own build, in which cargo compiles only the changed crates and their dependents. `cargo build -p` would select other
features of the dependencies, and so compile them a second time.
"""

import argparse
import signal
import subprocess
import sys
import tomllib
from collections.abc import Iterable
from functools import partial
from pathlib import Path

import parts
import rust
from run import REPO, Run

# The first that exists is the default base. In a clone, local commits on main count as changes.
MAIN_BRANCHES = ("origin/main", "main")


class NoBase(Exception):
    """Git cannot tell what has changed."""


def git(repo: Path, *words: str) -> str:
    return subprocess.run(["git", *words], cwd=repo, capture_output=True, text=True, check=True).stdout


def branch_point(repo: Path, base: str | None) -> str:
    """The last commit that HEAD shares with the base."""
    names = (base,) if base else MAIN_BRANCHES
    for name in names:
        try:
            return git(repo, "merge-base", "HEAD", name).strip()
        except (OSError, subprocess.CalledProcessError):
            continue
    raise NoBase(f"git finds no commit that HEAD shares with {' or '.join(names)}. Name another with BASE=, or run `make test`.")


def changed_files(repo: Path, base: str | None) -> list[Path]:
    """Committed, uncommitted and new files. A file that has moved counts in both places."""
    tracked = git(repo, "diff", "--name-only", "--no-renames", "-z", branch_point(repo, base), "--")
    new = git(repo, "ls-files", "--others", "--exclude-standard", "-z")
    return sorted(Path(name) for name in (tracked + new).split("\0") if name)


def members(repo: Path) -> set[Path]:
    """The directories of the workspace's crates."""
    patterns = tomllib.loads((repo / "Cargo.toml").read_text())["workspace"]["members"]
    return {manifest.parent.relative_to(repo) for pattern in patterns for manifest in repo.glob(f"{pattern}/Cargo.toml")}


def select(files: Iterable[Path], crates: set[Path]) -> tuple[list[Path], list[Path]]:
    """The crates that hold the files, and the files outside all crates. Of two nested crates, the inner one holds a file."""
    owners = {file: next((folder for folder in file.parents if folder in crates), None) for file in files}
    return sorted({crate for crate in owners.values() if crate}), [file for file, crate in owners.items() if not crate]


def check(run: Run, crates: list[Path]) -> None:
    run.step(parts.FORMAT)
    run.step(parts.TIME_LIMITS)
    parts.compile_and_lint(run)
    if not crates:
        return
    tests = [test for test in rust.tests() if test.crate.relative_to(REPO) in crates and not test.is_timing]
    jobs = [test.job(parts.FIXED_INPUTS) for test in tests] + parts.runtime_on_epoll(tests)
    parts.remove_test_data()
    run.steps(f"Rust tests of {', '.join(map(str, crates))}", jobs, parts.TESTS_AT_ONCE)
    parts.remove_test_data()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--base", help=f"the branch or commit to compare with; by default {' or else '.join(MAIN_BRANCHES)}")
    try:
        files = changed_files(REPO, parser.parse_args().base)
    except NoBase as error:
        sys.exit(f"make check: {error}")
    crates, outside = select(files, members(REPO))
    print(f"Changed crates: {', '.join(map(str, crates)) or 'none'}")
    if outside:
        print(f"These changed files belong to no crate, so run `make test` for them: {', '.join(map(str, outside))}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    run = Run(keep_going=False)
    run.part("check", partial(check, crates=crates))
    run.end()


if __name__ == "__main__":
    main()
