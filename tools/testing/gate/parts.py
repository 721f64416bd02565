"""What `make test` runs, and the parts that `make test-all` adds. CONTRIBUTING.md describes them."""

import math
import os
import random
import shutil
import subprocess
import sys
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import rust
from run import BUILD, CPUS, REPO, Job, Run
from totals import of_faults, of_pytest, of_rust, of_simulator

CLIENTS = REPO / "tools" / "testing" / "clients"
SIMULATOR = REPO / "tools" / "testing" / "simulator"
RUNTIME = REPO / "node" / "io" / "runtime"
DEMOS = REPO / "tools" / "testing" / "demos"
DEBUG, RELEASE, SEEDS = BUILD / "debug", BUILD / "release", BUILD / "seeds"
PYTEST = [str(BUILD / "clients" / "venv" / "bin" / "pytest"), "-c", str(CLIENTS / "pytest.ini"), "--rootdir", str(CLIENTS), "-p", "no:cacheprovider"]
IS_QUICK = bool(os.environ.get("QUICK"))
# Most tests wait for a socket or a disk for a part of their time.
TESTS_AT_ONCE = 2 * CPUS

GATE_MARKS = "not (jvm or timing or whole)"
FIXED_INPUTS = {"FLOWSTONE_SEED": "1", "PROPTEST_RNG_SEED": "1"}
# The scenarios of flowstone-simulator, each with the number of seeds that the gate plays unoptimised. One seed of mirror or sessions takes 15 s there.
# The Rust tests of the simulator play the first seeds of storage, follower, broker and cluster, and a short seed of failover, and of mirror in each mode.
GATE_SEEDS = {
    "storage": 0,
    "follower": 0,
    "broker": 0,
    "cluster": 0,
    "races": 3,
    "stalls": 4,
    "tiered": 1,
    "sessions": 0,
    "loss": 2,
    "recover": 1,
    "restore": 1,
    "repair-changes": 4,
    "transactions": 1,
    "share-group": 0,
    "groups": 1,
    "failover": 0,
    "backup": 0,
    "mirror": 0,
    "crash-points": 1,
}
GATE_CORE_SEEDS = 50
FIXED_SEEDS = int(os.environ.get("SEEDS", "500"))
# One seed of crash-points tries 100 moments of a crash.
SEEDS_FOR_ONE_OF_CRASH_POINTS = 25
FRESH_SEEDS = int(os.environ.get("FRESH_SEEDS", "50"))

CLIENT_SUITES = {
    "kafka-tools": "Kafka's own tools",
    "codec": "The codec against Kafka's own classes",
    "metadata": "The metadata quorum against Kafka's own code",
    "python": "Python clients and raw bytes",
    "security": "TLS, authentication and ACLs",
    "kcat": "kcat",
    "node": "Node clients",
    "go": "Go clients",
    "crash": "Kills under load",
}


def setup(*things: str) -> Job:
    return Job(f"Install what is missing: {', '.join(things)}", [CLIENTS / "setup.sh", *things])


def build(profile: str, *crates: str) -> Job:
    packages = [word for crate in crates for word in ("-p", f"flowstone-{crate}")]
    return Job(f"Build with the profile {profile}: {', '.join(crates)}", ["cargo", "build", "--profile", profile, "--locked", *packages])


# A build of its own: together with the simulator, the daemon would contain the simulated runtime.
PROGRAMS = build("release", "broker", "cli")


def pytest(name: str, path: Path, marks: str, **env: str) -> Job:
    return Job(name, [*PYTEST, "-m", marks, path], of_pytest, env)


def files_with_tests(marks: str, *directories: Path) -> list[Path]:
    """The files that have a test with these marks. All files if one cannot be imported, so that its job shows the error."""
    listed = subprocess.run([*PYTEST, "-m", marks, "--collect-only", *directories], stdout=subprocess.PIPE, text=True, check=False)
    files = sorted(file for directory in directories for file in directory.glob("test_*.py"))
    chosen = [file for file in files if listed.returncode != 0 or f"{file.relative_to(CLIENTS)}::" in listed.stdout]
    assert chosen, f"pytest lists its tests in an unknown form: {listed.stdout}"
    return chosen


def slow_pytest(name: str, path: Path, marks: str = "not timing", **env: str) -> Job:
    return pytest(name, path, f"{marks} and not whole" if IS_QUICK else marks, **env)


def simulator(directory: Path, scenario: str, first: int, count: int) -> Job:
    command = [str(directory / "flowstone-simulator"), "--scenario", scenario, "--from", str(first), "--seeds", str(count)]
    return Job(f"Simulator: {scenario}, {count} seeds from {first}", command, of_simulator)


def core_simulator(directory: Path, first: int, count: int) -> Job:
    return Job(f"Core simulator: {count} seeds from {first}", [directory / "core-sim", "--seeds", f"{first}..{first + count}"], of_simulator)


def demo(directory: Path) -> Job:
    return Job("The steps of the demo", [sys.executable, DEMOS / "demo.py"], env={"FLOWSTONED": str(directory / "flowstoned")})


def remove_test_data() -> None:
    """The Rust tests leave over 1 GB in their directories."""
    shutil.rmtree(BUILD / "tmp", ignore_errors=True)
    (BUILD / "tmp").mkdir()


def gate_clients() -> list[Job]:
    files = files_with_tests(GATE_MARKS, CLIENTS / "python", CLIENTS / "kcat")
    return [pytest(f"Clients: {file.name}", file, GATE_MARKS, FLOWSTONED=str(DEBUG / "flowstoned"), FLOWSTONE_RUN=file.stem) for file in files]


def without_io_uring(job: Job) -> Job:
    return replace(job, name=f"Without io_uring: {job.name}", command=[sys.executable, Path(__file__).with_name("without_io_uring.py"), *job.command])


def runtime_on_epoll(tests: list[rust.Test]) -> list[Job]:
    """Leaves out the tests that need io_uring, and the modules that use no shard of the real back end."""
    of_runtime = [test for test in tests if test.crate == RUNTIME and not test.is_timing and not test.name.startswith(("sim", "memory", "local", "launch"))]
    return [without_io_uring(test.job(FIXED_INPUTS)) for test in of_runtime if not test.name.rpartition("::")[2].startswith("uring_")]


def gate(run: Run) -> None:
    """One unoptimised build, fixed inputs, no JVM, and no upper limit on real time."""
    run.step(Job("Format", ["cargo", "fmt", "--all", "--check"]))
    run.step(Job("No upper limits on real time", [sys.executable, Path(__file__).with_name("time_limits.py")]))
    run.step(setup("kcat", "lint", "python"))
    run.step(Job("Python's format, lints and types", [BUILD / "clients" / "lint" / "bin" / "python", CLIENTS / "lint.py"]))
    run.step(rust.BUILD_JOB)
    remove_test_data()
    tests = [test for test in rust.tests() if not test.is_timing]
    rust_tests = [test.job(FIXED_INPUTS) for test in tests if test.crate != SIMULATOR] + runtime_on_epoll(tests)
    simulators = [simulator(DEBUG, scenario, 0, count) for scenario, count in GATE_SEEDS.items() if count]
    simulators += [core_simulator(DEBUG, 0, GATE_CORE_SEEDS), *(test.job(FIXED_INPUTS) for test in tests if test.crate == SIMULATOR)]
    tools = [pytest(f"Tests of {name}", REPO / name, GATE_MARKS, PYTHONPATH=str(REPO / name)) for name in ("benches/compare", "tools/testing/gate")]
    jobs = [*rust_tests, demo(DEBUG), *gate_clients(), *tools]
    # A simulator never waits, so it uses the CPU time that the others leave.
    run.steps("Rust tests, the demo, real clients without a JVM, and both simulators with fixed seeds", jobs, TESTS_AT_ONCE, beside=simulators)
    remove_test_data()


def docs(run: Run) -> None:
    run.step(Job("Rust documentation", ["cargo", "doc", "--workspace", "--no-deps", "--locked"], env={"RUSTDOCFLAGS": "-D warnings"}))
    run.step(Job("Examples in the Rust documentation", ["cargo", "test", "--workspace", "--doc", "--locked"], of_rust, rust.WITH_LINTS))


def release_demo(run: Run) -> None:
    run.step(setup("kcat", "python", "network"))
    run.step(PROGRAMS)
    run.step(demo(RELEASE))
    run.step(Job("The steps of make hybrid", [BUILD / "clients" / "venv" / "bin" / "python", DEMOS / "hybrid.py"]))


def seeds(run: Run) -> None:
    """A seed that fails is printed with the command that plays it again."""
    first = random.randrange(1 << 32)
    run.step(build("seeds", "simulator", "core-simulator"))
    counts = dict.fromkeys(GATE_SEEDS, FIXED_SEEDS) | {"crash-points": math.ceil(FIXED_SEEDS / SEEDS_FOR_ONE_OF_CRASH_POINTS)}
    fixed = [core_simulator(SEEDS, 0, FIXED_SEEDS), *(simulator(SEEDS, scenario, 0, count) for scenario, count in counts.items())]
    fresh = [core_simulator(SEEDS, first, FRESH_SEEDS), *(simulator(SEEDS, scenario, first, FRESH_SEEDS) for scenario in GATE_SEEDS)]
    run.steps(f"Simulators: {FIXED_SEEDS} fixed seeds, and {FRESH_SEEDS} of each scenario from {first}", [*fixed, *fresh])
    run.step(rust.BUILD_JOB)
    inputs = dict.fromkeys(FIXED_INPUTS, str(first))
    run.steps(f"Rust tests with seed {first}", [test.job(inputs) for test in rust.tests() if not test.is_timing], TESTS_AT_ONCE)


def instructions(run: Run) -> None:
    run.step(setup("valgrind", "python"))
    run.step(build("release", "micro", "blast", "broker", "cli"))
    path = {"PATH": f"{BUILD / 'tools' / 'valgrind' / 'bin'}:{os.environ['PATH']}"}
    run.step(Job("Instructions of a produce and a fetch", [RELEASE / "flowstone-instructions"], env=path))
    budget = [BUILD / "clients" / "venv" / "bin" / "python", REPO / "benches" / "compare" / "budget.py"]
    programs = {"FLOWSTONED": str(RELEASE / "flowstoned"), "BLAST": str(RELEASE / "flowstone-blast")}
    run.step(Job("Commits, wake-ups and fetches of a request with 16 shards", budget, env=programs))


def clients(run: Run) -> None:
    run.step(setup("kcat", "kerberos", "jars", "python", "node", "go", "seaweedfs", *([] if IS_QUICK else ["released"])))
    run.step(PROGRAMS)
    run.steps("Real clients", [slow_pytest(title, CLIENTS / suite) for suite, title in CLIENT_SUITES.items()])


def librdkafka(run: Run) -> None:
    run.step(setup("jars", "python", "librdkafka"))
    run.step(PROGRAMS)
    run.step(slow_pytest("librdkafka's own tests", CLIENTS / "librdkafka"))


def fips(run: Run) -> None:
    features = ["--locked", "--no-default-features", "--features", "fips"]
    crates = ["-p", "flowstone-tls", "-p", "flowstone-broker", "-p", "flowstone-cli"]
    module = {"OPENSSL_CONF": str(BUILD / "tools" / "fips" / "openssl.cnf")}
    run.step(setup("kcat", "kerberos", "jars", "python", "fips"))
    run.step(Job("FIPS: lints", ["cargo", "clippy", *crates, *features, "--all-targets", "--", "-D", "warnings"]))
    run.step(Job("FIPS: tests of tls", ["cargo", "test", "-p", "flowstone-tls", *features, "--no-fail-fast"], of_rust, module))
    run.step(Job("FIPS: build", [sys.executable, CLIENTS / "fips.py"]))
    daemon = str(BUILD / "fips-programs" / "flowstoned")
    run.step(slow_pytest("FIPS: TLS, authentication and ACLs", CLIENTS / "security", "timing or not timing", FIPS="1", FLOWSTONED=daemon))


def packages(run: Run) -> None:
    packaging = REPO / "packaging"
    run.step(setup("kcat", "packages", "python", "promtool", *([] if IS_QUICK else ["package-tests", "machine", "fips"])))
    run.step(PROGRAMS)
    if not IS_QUICK:
        run.step(Job("FIPS: build", [sys.executable, CLIENTS / "fips.py"]))
    run.step(slow_pytest("Packages and monitoring", packaging, PYTHONPATH=f"{packaging}:{packaging / 'monitoring'}"))


def containers(run: Run) -> None:
    run.step(setup("kcat", "jars", "python", "image", "containers"))
    run.step(PROGRAMS)
    run.step(slow_pytest("The image, Compose files and the Helm chart", CLIENTS / "containers"))


def fault_scenarios(run: Run, *names: str) -> Job:
    """Builds what the scenarios need, and returns their job."""
    run.step(setup("xfs", "faketime", "network"))
    run.step(PROGRAMS)
    run.step(build("release", "faults"))
    os.sync()  # Scenarios measure flushes, which must not wait for what the build wrote.
    # Below the ports that the kernel chooses from, so no other process is given one of them.
    ports = {"FLOWSTONE_PORTS": os.environ.get("FLOWSTONE_PORTS", "21000-21999")}
    return Job("Fault scenarios", [RELEASE / "flowstone-faults", "run", *names], of_faults, ports)


def faults(run: Run) -> None:
    run.step(fault_scenarios(run, "--quick" if IS_QUICK else "all"))


def epoll(run: Run) -> None:
    run.step(setup("kcat", "python"))
    run.step(rust.BUILD_JOB)
    jobs = [*runtime_on_epoll(rust.tests()), *map(without_io_uring, [demo(DEBUG), *gate_clients()])]
    run.steps("Without io_uring: the runtime, the clients of the gate, and the demo", jobs, TESTS_AT_ONCE)
    run.step(without_io_uring(fault_scenarios(run, "S10-ext4", "S20", *([] if IS_QUICK else ["S10-xfs", "S10-cache"]))))


def timing(run: Run) -> None:
    """One test at a time, on a machine that does nothing else."""
    run.step(setup("kcat", "jars", "python", "network"))
    run.step(rust.BUILD_JOB)
    run.step(PROGRAMS)
    run.step(build("release", "faults"))
    os.sync()
    jobs = [test.job(FIXED_INPUTS) for test in rust.tests() if test.is_timing]
    run.steps("Tests with upper limits on real time", [*jobs, slow_pytest("Clients: timing", CLIENTS, "timing")])


def audit(run: Run) -> None:
    installed = BUILD / "tools" / "bin" / "cargo-deny"
    deny = str(installed) if installed.exists() else "cargo-deny"
    run.step(Job("Licences, bans, sources", [deny, "--all-features", "check", "licenses", "bans", "sources"]))
    if subprocess.run([deny, "fetch", "db"], cwd=REPO, capture_output=True, check=False).returncode == 0:
        run.step(Job("Advisories", [deny, "--all-features", "check", "advisories"]))
    else:
        run.skip("Advisories", "the advisory database cannot be reached from here")


# The parts of `make test-all`, in their order.
ALL: dict[str, Callable[[Run], None]] = {
    "gate": gate,
    "docs": docs,
    "demo": release_demo,
    "seeds": seeds,
    "instructions": instructions,
    "clients": clients,
    "librdkafka": librdkafka,
    "fips": fips,
    "packages": packages,
    "containers": containers,
    "faults": faults,
    "epoll": epoll,
    "timing": timing,
}
