"""Compiles and lints the workspace in one pass, and lists its tests. Each test runs in a process of its own."""

import json
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from run import BUILD, REPO, Job
from totals import of_rust

TEST_SECONDS_MAX = 600
# The test binaries of the last build, each with its crate's directory.
BINARIES = BUILD / "test-binaries.json"

# clippy-driver is rustc with Clippy's lints. A separate `cargo clippy` would check every crate and every dependency a second time.
WITH_LINTS = {"RUSTC_WORKSPACE_WRAPPER": "clippy-driver"}
BUILD_JOB = Job("Compile and lint (8 minutes the first time on two cores)", [sys.executable, __file__], env=WITH_LINTS, prepares=True)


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
    """Builds all targets. A warning fails the build, also one that cargo repeats for a crate that has not changed."""
    command = ["cargo", "build", "--workspace", "--all-targets", "--locked", "--keep-going", "--message-format", "json"]
    binaries, warnings = {}, set()
    with subprocess.Popen(command, cwd=REPO, stdout=subprocess.PIPE, text=True) as cargo:
        for message in map(json.loads, cargo.stdout or []):
            if message["reason"] == "compiler-message":
                warnings.add(message["message"]["rendered"])
            elif message["reason"] == "compiler-artifact" and message["profile"]["test"] and message["target"]["test"]:
                binaries[message["executable"]] = str(Path(message["manifest_path"]).parent)
    print(*sorted(warnings), sep="\n")
    BINARIES.write_text(json.dumps(binaries))
    sys.exit(1 if warnings else cargo.returncode)


if __name__ == "__main__":
    build()
