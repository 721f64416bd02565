"""Compiles and lints the workspace in one pass, and lists its tests. Each test runs in a process of its own."""

import json
import os
import re
import subprocess
import sys
import tomllib
from dataclasses import dataclass
from pathlib import Path

from run import BUILD, REPO, Job
from totals import of_rust

TEST_SECONDS_MAX = 600
# The test binaries of the last build, each with its crate's directory.
BINARIES = BUILD / "test-binaries.json"

BUILD_JOB = Job("Compile and lint (15 minutes the first time on two cores)", [sys.executable, __file__], prepares=True)


def declared_version() -> str:
    """The oldest Rust that builds the workspace."""
    return str(tomllib.loads((REPO / "Cargo.toml").read_text())["workspace"]["package"]["rust-version"])


def is_newer(compiler: str, declared: str) -> bool:
    """Compares the first two numbers of each text. A patch release adds no lint."""
    return list(map(int, re.findall(r"\d+", compiler)[:2])) > list(map(int, re.findall(r"\d+", declared)[:2]))


def lints_fail() -> bool:
    """Each Rust release adds lints, which an untouched clone cannot satisfy. So lints fail only with the declared version."""
    return not is_newer(subprocess.check_output(["rustc", "--version"], cwd=REPO, text=True), declared_version())


def lint_flags() -> list[str]:
    """For `cargo clippy` and rustdoc."""
    return ["-D", "warnings"] if lints_fail() else ["--cap-lints=warn"]


def with_lints() -> dict[str, str]:
    """clippy-driver is rustc with Clippy's lints. A separate `cargo clippy` would check every crate and every dependency a second time."""
    return {"RUSTC_WORKSPACE_WRAPPER": "clippy-driver"} | ({} if lints_fail() else {"CLIPPY_ARGS": "--cap-lints=warn"})


@dataclass(frozen=True)
class Test:
    """One test function."""

    binary: Path
    crate: Path
    name: str

    @property
    def is_timing(self) -> bool:
        """Whether the test has an upper limit on real time."""
        return self.name.rpartition("::")[2].startswith("timing_")

    def job(self, env: dict[str, str]) -> Job:
        title = f"{self.crate.relative_to(REPO)} {self.binary.name.rpartition('-')[0]} {self.name}"
        env = env | {"CARGO_MANIFEST_DIR": str(self.crate)}
        return Job(title, [self.binary, "--exact", self.name], of_rust, env, self.crate, TEST_SECONDS_MAX)


def tests() -> list[Test]:
    """All tests of the last build."""
    found = []
    for binary, crate in sorted(json.loads(BINARIES.read_text()).items()):
        listed = subprocess.run([binary, "--list", "--format", "terse"], cwd=crate, stdout=subprocess.PIPE, text=True, check=True).stdout
        found += [Test(Path(binary), Path(crate), line.removesuffix(": test")) for line in listed.splitlines()]
    return found


def build() -> None:
    """Builds all targets. If lints fail, a warning fails the build, also one that cargo repeats for a crate that has not changed."""
    # --all-targets would also compile each library with `test = false` a second time, as a benchmark.
    targets = ["--lib", "--bins", "--tests", "--examples", "--bench", "*"]
    command = ["cargo", "build", "--workspace", *targets, "--locked", "--keep-going", "--message-format", "json"]
    binaries, warnings = {}, set()
    with subprocess.Popen(command, cwd=REPO, env=os.environ | with_lints(), stdout=subprocess.PIPE, text=True) as cargo:
        for message in map(json.loads, cargo.stdout or []):
            if message["reason"] == "compiler-message":
                warnings.add(message["message"]["rendered"])
            elif message["reason"] == "compiler-artifact" and message["profile"]["test"] and message["target"]["test"]:
                binaries[message["executable"]] = str(Path(message["manifest_path"]).parent)
    print(*sorted(warnings), sep="\n")
    BINARIES.write_text(json.dumps(binaries))
    sys.exit(1 if warnings and lints_fail() else cargo.returncode)


if __name__ == "__main__":
    build()
