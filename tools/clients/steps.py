"""The steps of `make test`, `make clients` and `make audit`, one after another, with one line of totals at the end.

Each step is a command; its output goes to a file in the build folder, and to the screen only where it failed. What a step skipped is shown with
its reason. Only the standard library: this runs before anything is installed.
"""

import contextlib
import os
import re
import signal
import subprocess
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path

import fips

REPO = Path(__file__).resolve().parent.parent.parent
CLIENTS = REPO / "tools" / "clients"
BUILD = Path(os.environ.get("FLOWSTONE_BUILD") or REPO / "target").resolve()
LOGS = BUILD / "test-logs"
LINES_SHOWN = 120  # Of a failed step's output; the whole is in its file.
STEP_SECONDS_MAX = int(os.environ.get("STEP_MINUTES", "30")) * 60  # A step that hangs fails, and shows how far it came.
SEEDS = os.environ.get("SEEDS", "500")
SKIPS_FAIL = os.environ.get("SKIPS") == "fail"  # For machines that have all that tests need.
NEW_SEEDS = 50  # Other ones for each state of the repository, besides those that every run plays.
SCENARIOS = ("storage", "broker", "crash-points")  # Of flowstone-simulator.
FIPS_TESTS = ("fips", "tls", "logins", "acls", "drill", "all_paths", "oauth", "claims", "policies", "delegation_tokens", "kerberos")  # Of security/.
WITH_FIPS = {"FIPS": "1", "FLOWSTONED": str(fips.PROGRAMS / "flowstoned")}


@dataclass
class Totals:
    """What tests came to."""

    passed: int = 0
    failed: int = 0
    skipped: int = 0
    reasons: list[str] = field(default_factory=list)
    # No tests, and not counted as such: seeds that a simulator played, and steps that are a build or a lint.
    seeds: int = 0
    checks: int = 0

    def add(self, other):
        self.passed += other.passed
        self.failed += other.failed
        self.skipped += other.skipped
        self.seeds += other.seeds
        self.checks += other.checks

    def __str__(self):
        return f"{self.passed} passed, {self.failed} failed, {self.skipped} skipped"


def of_one(text):
    """A step that is one build or lint: its exit status is all there is to count."""
    del text
    return Totals(checks=1)


def of_cargo(text):
    totals = Totals()
    for passed, failed, ignored in re.findall(r"^test result: \w+\. (\d+) passed; (\d+) failed; (\d+) ignored", text, re.M):
        totals.add(Totals(int(passed), int(failed), int(ignored)))
    totals.reasons = re.findall(r"^test (.* \.\.\. ignored.*)$", text, re.M)
    # A test that skips itself (no root, no loop device) says so in a line of this form, and counts as passed to cargo.
    for reason in re.findall(r"^SKIPPED: (.*)$", text, re.M):
        totals.passed -= 1
        totals.skipped += 1
        totals.reasons.append(reason)
    return totals


def of_pytest(text):
    totals = Totals()
    summaries = re.findall(r"^(?:=+ )?((?:\d+ [a-z]+(?:, )?)+) in [\d.]+s", text, re.M)
    for count, kind in re.findall(r"(\d+) ([a-z]+)", summaries[-1] if summaries else ""):
        if kind in ("passed", "xpassed"):
            totals.passed += int(count)
        elif kind in ("failed", "error", "errors"):
            totals.failed += int(count)
        elif kind in ("skipped", "xfailed"):
            totals.skipped += int(count)
    totals.reasons = [f"{where}: {why}" for where, why in re.findall(r"^SKIPPED \[\d+\] (.*?): (.*)$", text, re.M)]
    return totals


def of_simulator(text):
    """A scenario is a test, however many seeds it was played with."""
    seeds = [int(count) for count in re.findall(r"^[\w-]+: (\d+) seeds in ", text, re.M)]
    return Totals(passed=len(seeds), failed=len(re.findall(r"^[\w-]+: seed \d+ failed", text, re.M)), seeds=sum(seeds))


def of_faults(text):
    totals = Totals(len(re.findall(r"^   passed in ", text, re.M)), len(re.findall(r"^   FAILED after ", text, re.M)))
    totals.reasons = re.findall(r"^SKIPPED: (.*)$", text, re.M)
    totals.skipped = len(totals.reasons)
    return totals


def run_limited(command, log, env):
    """Runs a command with its output in `log`, and returns its exit status. What it started ends with it."""
    with log.open("wb") as out:
        process = subprocess.Popen(command, cwd=REPO, stdin=subprocess.DEVNULL, stdout=out, stderr=out, env=env, process_group=0)
        try:
            return process.wait(STEP_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            out.write(f"\nnot done after {STEP_SECONDS_MAX // 60} minutes: ended. STEP_MINUTES=n allows more\n".encode())
            return 1
        except KeyboardInterrupt:
            os.killpg(process.pid, signal.SIGINT)  # It cleans up, as if Ctrl-C had reached it.
            process.wait()
            raise
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


class Run:
    """Steps one after another, and what they came to."""

    def __init__(self):
        self.totals = Totals()
        LOGS.mkdir(parents=True, exist_ok=True)

    def step(self, title, command, count, env=None, background=None):
        """Runs one command from the top of the clone. `background` is waited for first; a step whose background failed has failed."""
        print(f"== {title}", flush=True)
        began = time.monotonic()
        log = LOGS / (re.sub(r"\W+", "-", title).strip("-").lower() + ".log")
        exit_status = background.wait() if background else 0
        os.sync()  # What a build wrote is on the disk before a test measures the time of a flush.
        if exit_status == 0:
            exit_status = run_limited(command, log, os.environ | (env or {}))
        else:
            log = background.log
        text = re.sub(r"\x1b\[[0-9;]*m", "", log.read_text(errors="replace"))
        # A check that failed has not passed; a suite that failed still says how many of its tests did.
        totals = Totals() if exit_status != 0 and count is of_one else count(text)
        if exit_status != 0 and totals.failed == 0:
            totals.failed = 1
        if totals.failed:
            print("\n".join(text.splitlines()[-LINES_SHOWN:]))
            print(f"   FAILED, the whole output: {log}")
        for reason in totals.reasons:
            print(f"   skipped: {reason}")
        print(f"   {'passed' if totals == Totals(checks=1) else totals} ({time.monotonic() - began:.0f} s)", flush=True)
        self.totals.add(totals)
        return totals.failed == 0

    def skip(self, title, reason):
        print(f"== {title}\n   skipped: {reason}", flush=True)
        self.totals.add(Totals(skipped=1))

    def end(self):
        """The totals of the tests, alone on the last line."""
        print(f"\n{self.totals.checks} builds and lints passed; the simulators played {self.totals.seeds:,} seeds")
        if self.totals.skipped and SKIPS_FAIL:
            print("SKIPS=fail: what was skipped counts as failed")
            self.totals.failed += self.totals.skipped
            self.totals.skipped = 0
        print(self.totals, flush=True)
        sys.exit(1 if self.totals.failed else 0)


class Background:
    """A command that runs beside the steps until one needs its result."""

    def __init__(self, name, command):
        self.log = LOGS / f"{name}.log"
        LOGS.mkdir(parents=True, exist_ok=True)
        with self.log.open("wb") as out:
            self.process = subprocess.Popen(command, cwd=REPO, stdin=subprocess.DEVNULL, stdout=out, stderr=out)
        self.said = False

    def wait(self):
        status = self.process.wait()
        if not self.said:
            print(*(f"   {line}" for line in self.log.read_text(errors="replace").splitlines() if line.startswith("setup:")), sep="\n", flush=True)
            self.said = True
        return status


def pytest(*words):
    return [str(BUILD / "clients" / "venv" / "bin" / "pytest"), "-c", str(CLIENTS / "pytest.ini"), "--rootdir", str(CLIENTS), *words]


def new_seeds():
    """The first of the new seeds. The same commit plays the same ones wherever it is tested."""
    try:
        tree = subprocess.run(["git", "rev-parse", "HEAD^{tree}"], cwd=REPO, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=True).stdout
    except (OSError, subprocess.CalledProcessError):
        return 0  # No clone, but a copy of the files: those that every run plays.
    return int(tree[:8], 16)


def fips_build(run, fetched):
    """The FIPS build, unoptimised: its lints, and the tests that need cryptography."""
    every = ["-p", "flowstone-tls", *fips.CRATES, *fips.FEATURES]
    run.step("FIPS: lints", ["cargo", "clippy", *every, "--all-targets", "--", "-D", "warnings"], of_one, background=fetched)
    module = {"OPENSSL_CONF": str(fips.CONFIG)}
    run.step("FIPS: unit tests of tls", ["cargo", "test", "-p", "flowstone-tls", *fips.FEATURES, "--no-fail-fast"], of_cargo, env=module, background=fetched)
    if run.step("FIPS: build", [sys.executable, str(CLIENTS / "fips.py")], of_one, background=fetched):
        files = [str(CLIENTS / "security" / f"test_{name}.py") for name in FIPS_TESTS]
        run.step("FIPS: the module, TLS, logins and ACLs", pytest("-m", "not whole", *files), of_pytest, env=WITH_FIPS)


def test(run):
    # Fetched while cargo compiles: Debian's packages, Kafka's jars, the Python clients, librdkafka's tests.
    fetched = Background("setup", [str(CLIENTS / "setup.sh"), "kcat", "kerberos", "xfs", "faketime", "lint", "jars", "python", "librdkafka", "valgrind", "packages", "promtool", "fips"])
    run.step("Format", ["cargo", "fmt", "--all", "--check"], of_one)
    run.step("Lints", ["cargo", "clippy", "--workspace", "--all-targets", "--locked", "--", "-D", "warnings"], of_one)
    run.step("Documentation", ["cargo", "doc", "--workspace", "--no-deps", "--locked"], of_one, env={"RUSTDOCFLAGS": "-D warnings"})
    run.step("Unit and integration tests: build", ["cargo", "test", "--workspace", "--locked", "--no-run"], of_one)
    # Behind everything that compiles: some tests hold limits of time.
    run.step("Unit and integration tests", ["cargo", "test", "--workspace", "--locked", "--no-fail-fast"], of_cargo, background=fetched)
    first_new = new_seeds()
    print(f"== The simulators' new seeds are {first_new} to {first_new + NEW_SEEDS - 1}")
    # The cores alone, without any runtime: quick to build, and thousands of seeds a second.
    if run.step("Core simulator: build", ["cargo", "build", "--release", "--locked", "-p", "flowstone-core-simulator"], of_one):
        simulator = str(BUILD / "release" / "core-sim")
        run.step(f"Core simulator: {SEEDS} seeds", [simulator, "--seeds", SEEDS], of_simulator)
        run.step("Core simulator: new seeds", [simulator, "--seeds", f"{first_new}..{first_new + NEW_SEEDS}"], of_simulator)
    # The simulator apart from the daemon: built in one go, cargo would join their features, and the daemon would hold the simulated world.
    if run.step("Simulator: build", ["cargo", "build", "--release", "--locked", "-p", "flowstone-simulator"], of_one):
        simulator = str(BUILD / "release" / "flowstone-simulator")
        run.step(f"Simulator: {SEEDS} seeds", [simulator, "--seeds", SEEDS], of_simulator)
        new = ["--from", str(first_new), "--seeds", str(NEW_SEEDS)]
        for scenario in SCENARIOS:
            run.step(f"Simulator: new seeds of {scenario}", [simulator, "--scenario", scenario, *new], of_simulator)
    if run.step("Daemon and tool: build", ["cargo", "build", "--release", "--locked", "-p", "flowstone-broker", "-p", "flowstone-cli"], of_one):
        if run.step("Fault scenarios: build", ["cargo", "build", "--release", "--locked", "-p", "flowstone-faults"], of_one):
            run.step("Fault scenarios, the quick ones", [str(BUILD / "release" / "flowstone-faults"), "run", "--quick"], of_faults, background=fetched)
        packaging = REPO / "packaging"
        paths = {"PYTHONPATH": f"{packaging}:{packaging / 'monitoring'}"}
        run.step("Packages and monitoring, the quick part", pytest("-m", "not whole", str(packaging)), of_pytest, env=paths, background=fetched)
        run.step("Real clients, the quick part", pytest("-m", "not whole", str(CLIENTS)), of_pytest, background=fetched)
    fips_build(run, fetched)
    run.step("Python's format, lints and types", [str(BUILD / "clients" / "lint" / "bin" / "python"), str(CLIENTS / "lint.py")], of_one, background=fetched)
    compare = REPO / "benches" / "compare"
    run.step("The comparison's arithmetic", pytest(str(compare)), of_pytest, env={"PYTHONPATH": str(compare)}, background=fetched)
    # A count is repeatable where a time is not: this holds on a loaded machine too.
    if run.step("Instructions of the produce path: build", ["cargo", "build", "--release", "--locked", "-p", "flowstone-micro"], of_one):
        run.step("Instructions of the produce path", [str(BUILD / "release" / "flowstone-instructions")], of_one, background=fetched)


def clients(run):
    """Everything the client suites have."""
    for title, folder in [
        ("Kafka's own tools", "kafka-tools"),
        ("The codec against Kafka's own classes", "codec"),
        ("The metadata quorum against Kafka's own code", "metadata"),
        ("Python clients and raw bytes", "python"),
        ("TLS and ACLs", "security"),
        ("kcat", "kcat"),
        ("Node clients", "node"),
        ("Go clients", "go"),
        ("Kills under load", "crash"),
        ("librdkafka's own tests", "librdkafka"),
    ]:
        run.step(title, pytest(str(CLIENTS / folder)), of_pytest)
    if run.step("FIPS: build", [sys.executable, str(CLIENTS / "fips.py")], of_one):
        run.step("TLS and ACLs, with the FIPS build", pytest(str(CLIENTS / "security")), of_pytest, env=WITH_FIPS)


def audit(run):
    deny = BUILD / "tools" / "bin" / "cargo-deny"
    deny = [str(deny)] if deny.exists() else ["cargo-deny"]
    run.step("Licences, bans, sources", [*deny, "--all-features", "check", "licenses", "bans", "sources"], of_one)
    reached = subprocess.run([*deny, "fetch", "db"], cwd=REPO, capture_output=True, check=False).returncode == 0
    if reached:
        run.step("Advisories", [*deny, "--all-features", "check", "advisories"], of_one)
    else:
        run.skip("Advisories", "the advisory database cannot be reached from here")


def main():
    steps = {"test": test, "clients": clients, "audit": audit}
    if len(sys.argv) != 2 or sys.argv[1] not in steps:
        sys.exit(f"usage: steps.py {'|'.join(steps)}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    run = Run()
    steps[sys.argv[1]](run)
    run.end()


if __name__ == "__main__":
    main()
