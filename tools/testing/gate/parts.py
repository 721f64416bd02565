"""What `make test` runs, and the parts that `make test-all` adds. CONTRIBUTING.md describes them."""

import math
import os
import random
import re
import shutil
import subprocess
import sys
import zlib
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

import rust
import timed_seeds
from run import BUILD, CPUS, REPO, STEP_SECONDS_MAX, Job, Run, in_quickest_order, last_elapsed
from totals import of_faults, of_mutant, of_pytest, of_rust, of_simulator

CLIENTS = REPO / "tools" / "testing" / "clients"
SIMULATOR = REPO / "tools" / "testing" / "simulator"
RUNTIME = REPO / "node" / "io" / "runtime"
DEMOS = REPO / "tools" / "testing" / "demos"
DEBUG, RELEASE, SEEDS = BUILD / "debug", BUILD / "release", BUILD / "seeds"
PYTEST = [str(BUILD / "clients" / "venv" / "bin" / "pytest"), "-c", str(CLIENTS / "pytest.ini"), "--rootdir", str(CLIENTS), "-p", "no:cacheprovider"]
IS_QUICK = bool(os.environ.get("QUICK"))
# Most tests wait for a socket or a disk for a part of their time.
TESTS_AT_ONCE = 2 * CPUS
# A Python file with more test functions than this runs as several jobs. Its tests share brokers, which grow slower with each test's topics.
FUNCTIONS_OF_A_JOB = 25

PYTHON_TOOLS = ("benches/compare", "tools/testing/gate", "tools/testing/simulator")
GATE_MARKS = "not (jvm or timing or whole)"
FIXED_INPUTS = {"FLOWSTONE_SEED": "1", "PROPTEST_RNG_SEED": "1"}
# The scenarios of flowstone-simulator, each with the number of seeds that the gate plays.
# The Rust tests of the simulator play the first seeds of storage, follower, broker and cluster, and a short seed of mirror in each mode.
# They also play one seed each of recover and restore, and the histories in which swarm has found a fault.
GATE_SEEDS = {
    "storage": 0,
    "follower": 0,
    "broker": 0,
    "classic-group": 4,
    "cluster": 0,
    "races": 3,
    "stalls": 4,
    "swarm": 1,
    "tiered": 1,
    "sessions": 0,
    "recover": 0,
    "restore": 0,
    "repair-changes": 4,
    "transactions": 1,
    "share-group": 0,
    "groups": 1,
    "mirror": 0,
    "crash-points": 1,
}
SCENARIOS = GATE_SEEDS | {timed_seeds.CORE_SCENARIO: 50}
# How long `make test-all` plays seeds on all CPUs.
SEED_MINUTES = float(os.environ.get("SEED_MINUTES") or 20)


def setup(*things: str) -> Job:
    return Job(f"Install what is missing: {', '.join(things)}", [CLIENTS / "setup.sh", *things], prepares=True)


def build(profile: str, *crates: str) -> Job:
    packages = [word for crate in crates for word in ("-p", f"flowstone-{crate}")]
    return Job(f"Build with the profile {profile}: {', '.join(crates)}", ["cargo", "build", "--profile", profile, "--locked", *packages], prepares=True)


# A build of its own: together with the simulator, the daemon would contain the simulated runtime.
PROGRAMS = build("release", "broker", "cli")
FIPS_PROGRAMS = Job("FIPS: build", [sys.executable, CLIENTS / "fips.py"], prepares=True)


def pytest(name: str, path: Path, marks: str, **env: str) -> Job:
    return Job(name, [*PYTEST, "-m", marks, path], of_pytest, env)


def listed_tests(root: Path, marks: str, *suites: str, **env: str) -> list[str]:
    """The ids of the tests with these marks. All files if one cannot be imported, so that its job shows the error."""
    directories = [root / suite for suite in suites]
    command = [*PYTEST, "--rootdir", str(root), "-m", marks, "--collect-only", *map(str, directories)]
    listed = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False, env=os.environ | env)
    if listed.returncode != 0:
        return sorted(str(file.relative_to(root)) for directory in directories for file in directory.rglob("test_*.py"))
    tests = re.findall(r"^\S+\.py::.*", listed.stdout, re.MULTILINE)
    assert tests, f"pytest lists its tests in an unknown form: {listed.stdout}"
    return tests


def files_of(tests: list[str]) -> list[str]:
    return sorted({test.partition("::")[0] for test in tests})


def functions_of(tests: list[str]) -> list[str]:
    return list(dict.fromkeys(test.partition("[")[0] for test in tests))


def divided(tests: list[str]) -> dict[str, list[str]]:
    """The name of each job, and its file or functions. A function's name chooses its job, so a new test moves no other into a job that has passed."""
    jobs: dict[str, list[str]] = {}
    for file in files_of(tests):
        functions = [function for function in functions_of(tests) if function.startswith(f"{file}::")]
        count = math.ceil(len(functions) / FUNCTIONS_OF_A_JOB)
        if count <= 1:
            jobs[file] = [file]
            continue
        for function in functions:
            jobs.setdefault(f"{file}, {zlib.crc32(function.encode()) % count + 1} of {count}", []).append(function)
    return dict(sorted(jobs.items()))


def by_file(marks: str, *suites: str, **env: str) -> list[Job]:
    jobs = []
    for name, tests in divided(listed_tests(CLIENTS, marks, *suites)).items():
        folder = re.sub(r"/test_|, | of ", "-", name.replace(".py", ""))
        jobs.append(Job(f"Clients: {name}", [*PYTEST, "-m", marks, *(CLIENTS / test for test in tests)], of_pytest, env | {"FLOWSTONE_RUN": folder}))
    return jobs


def by_function(marks: str, *suites: str) -> list[Job]:
    """For long tests, of which an interruption or a failure should repeat few."""
    functions = functions_of(listed_tests(CLIENTS, marks, *suites))
    return [pytest(f"Clients: {it}", CLIENTS / it, marks, FLOWSTONE_RUN=f"long-{zlib.crc32(it.encode()):x}") for it in functions]


def slow(marks: str = "not timing") -> str:
    return f"({marks}) and not whole" if IS_QUICK else marks


def simulator(scenario: str, count: int) -> Job:
    return Job(f"Simulator: {scenario}, {count} seeds", timed_seeds.command(DEBUG, scenario, 0, count), of_simulator)


def demo(directory: Path) -> Job:
    return Job("The steps of the demo", [sys.executable, DEMOS / "demo.py"], env={"FLOWSTONED": str(directory / "flowstoned")})


def remove_test_data() -> None:
    """The Rust tests leave over 1 GB in their directories."""
    shutil.rmtree(BUILD / "tmp", ignore_errors=True)
    (BUILD / "tmp").mkdir()


def gate_clients() -> list[Job]:
    return by_file(GATE_MARKS, "python", "kcat", FLOWSTONED=str(DEBUG / "flowstoned"))


def without_io_uring(job: Job) -> Job:
    return replace(job, name=f"Without io_uring: {job.name}", command=[sys.executable, Path(__file__).with_name("without_io_uring.py"), *job.command])


def runtime_on_epoll(tests: list[rust.Test]) -> list[Job]:
    """Leaves out the tests that need io_uring, and the modules that use no shard of the real back end."""
    of_runtime = [test for test in tests if test.crate == RUNTIME and not test.is_timing and not test.name.startswith(("sim", "memory", "local", "launch"))]
    return [without_io_uring(test.job(FIXED_INPUTS)) for test in of_runtime if not test.name.rpartition("::")[2].startswith("uring_")]


FORMAT = Job("Format", ["cargo", "fmt", "--all", "--check"])
TIME_LIMITS = Job("No upper limits on real time", [sys.executable, Path(__file__).with_name("time_limits.py")])


def compile_and_lint(run: Run) -> None:
    run.step(rust.BUILD_JOB)
    if not rust.lints_fail():
        run.skip("Lints", f"they fail only with Rust {rust.declared_version()}. The warnings of this newer compiler are in {rust.BUILD_JOB.log}")


def gate(run: Run) -> None:
    """One lightly optimised build, fixed inputs, no JVM, and no upper limit on real time."""
    run.step(setup("kcat", "lint", "python"))
    python = Job("Python's format, lints and types", [BUILD / "clients" / "lint" / "bin" / "python", CLIENTS / "lint.py"])
    run.steps("The format, no upper limits on real time, and Python's lints and types", [FORMAT, TIME_LIMITS, python], CPUS)
    compile_and_lint(run)
    remove_test_data()
    tests = [test for test in rust.tests() if not test.is_timing]
    rust_tests = [test.job(FIXED_INPUTS) for test in tests if test.crate != SIMULATOR] + runtime_on_epoll(tests)
    simulators = [simulator(scenario, count) for scenario, count in SCENARIOS.items() if count]
    simulators += [test.job(FIXED_INPUTS) for test in tests if test.crate == SIMULATOR]
    tools = [pytest(f"Tests of {name}", REPO / name, GATE_MARKS, PYTHONPATH=str(REPO / name)) for name in PYTHON_TOOLS]
    elapsed = last_elapsed()
    # Without known times, the clients begin: they wait most, and would leave the CPUs idle at the end.
    jobs = in_quickest_order([*gate_clients(), demo(DEBUG), *tools, *rust_tests], elapsed)
    simulators = in_quickest_order(simulators, elapsed)
    # A simulator never waits, so it uses the CPU time that the others leave.
    run.steps("Rust tests, the demo, real clients without a JVM, and both simulators with fixed seeds", jobs, TESTS_AT_ONCE, beside=simulators)
    remove_test_data()


def docs(run: Run) -> None:
    run.step(Job("Rust documentation", ["cargo", "doc", "--workspace", "--no-deps", "--locked"], env={"RUSTDOCFLAGS": " ".join(rust.lint_flags())}))
    run.step(Job("Examples in the Rust documentation", ["cargo", "test", "--workspace", "--doc", "--locked"], of_rust, rust.with_lints()))


def release_demo(run: Run) -> None:
    run.step(setup("kcat", "python", "network"))
    run.step(PROGRAMS)
    run.step(demo(RELEASE))
    run.step(Job("The steps of make hybrid", [BUILD / "clients" / "venv" / "bin" / "python", DEMOS / "hybrid.py"]))


def seeds(run: Run) -> None:
    """A seed that fails is printed with the command that plays it again."""
    first = random.randrange(1 << 32)
    run.step(build("seeds", "simulator", "core-simulator"))
    seconds = SEED_MINUTES * 60 * min(CPUS / (2 * len(SCENARIOS)), 1)
    play, seconds_max = [sys.executable, timed_seeds.__file__, str(SEEDS), str(seconds)], int(seconds) + STEP_SECONDS_MAX
    jobs = [
        Job(f"Simulator: {scenario}, {kind} seeds for {seconds:.0f} s", [*play, scenario, str(start)], of_simulator, seconds_max=seconds_max)
        for kind, start in (("fixed", 0), ("fresh", first))
        for scenario in SCENARIOS
    ]
    run.steps(f"Simulators: {SEED_MINUTES:g} minutes of seeds from 0 and from {first}", jobs, CPUS)
    run.step(rust.BUILD_JOB)
    inputs = dict.fromkeys(FIXED_INPUTS, str(first))
    run.steps(f"Rust tests with seed {first}", [test.job(inputs) for test in rust.tests() if not test.is_timing], TESTS_AT_ONCE)


def mutants(run: Run) -> None:
    script = [sys.executable, str(SIMULATOR / "mutants.py")]
    run.step(Job("Build the simulators with all mutants", [*script, "--build"], prepares=True))
    names = subprocess.check_output([*script, "--list"], text=True).splitlines()
    run.steps("Each scenario without a mutant, and each mutant", [Job(f"Mutants: {name}", [*script, "--play", name], of_mutant) for name in names], CPUS)


def instructions(run: Run) -> None:
    run.step(setup("valgrind", "python"))
    run.step(build("release", "micro", "blast", "broker", "cli"))
    path = {"PATH": f"{BUILD / 'tools' / 'valgrind' / 'bin'}:{os.environ['PATH']}"}
    run.step(Job("Instructions of a produce and a fetch", [RELEASE / "flowstone-instructions"], env=path))
    budget = [BUILD / "clients" / "venv" / "bin" / "python", REPO / "benches" / "compare" / "budget.py"]
    programs = {"FLOWSTONED": str(RELEASE / "flowstoned"), "BLAST": str(RELEASE / "flowstone-blast")}
    run.step(Job("Commits, wake-ups and fetches of a request with 16 shards", budget, env=programs))


def clients(run: Run) -> None:
    run.step(setup("kcat", "kerberos", "chromium", "jars", "python", "node", "go", "seaweedfs", "minio", *(["takeover"] if os.environ.get("KARAPACE") else [])))
    run.step(PROGRAMS)
    run.steps("Real clients, TLS, authentication and ACLs", by_file(slow(), "python", "security", "kcat", "node", "go", "takeover"), CPUS)


def kafka(run: Run) -> None:
    run.step(setup("kcat", "jars", "python", "seaweedfs", "minio"))
    run.step(PROGRAMS)
    run.steps("Kafka's own tools, classes and brokers", by_file(slow(), "kafka-tools", "codec", "metadata"))


def crash(run: Run) -> None:
    run.step(setup("kcat", "jars", "python", "go", "seaweedfs", "minio", *([] if IS_QUICK else ["released", "older-jars"])))
    run.step(PROGRAMS)
    run.steps("Kills, migrations and upgrades under load", by_function(slow(), "crash"))


def applications(run: Run) -> None:
    if not IS_QUICK:
        run.step(setup("jars", "python", "applications"))
        run.step(PROGRAMS)
        run.steps("Debezium, Flink and Spark", by_function(slow(), "applications"))


def librdkafka(run: Run) -> None:
    run.step(setup("jars", "python", "librdkafka"))
    run.step(PROGRAMS)
    run.step(pytest("librdkafka's own tests", CLIENTS / "librdkafka", slow(), FLOWSTONE_RUN="librdkafka"))


def fips(run: Run) -> None:
    features = ["--locked", "--no-default-features", "--features", "fips"]
    crates = ["-p", "flowstone-tls", "-p", "flowstone-broker", "-p", "flowstone-cli"]
    module = {"OPENSSL_CONF": str(BUILD / "tools" / "fips" / "openssl.cnf")}
    run.step(setup("kcat", "kerberos", "jars", "python", "fips"))
    run.step(Job("FIPS: lints", ["cargo", "clippy", *crates, *features, "--all-targets", "--", *rust.lint_flags()]))
    run.step(Job("FIPS: tests of tls", ["cargo", "test", "-p", "flowstone-tls", *features, "--no-fail-fast"], of_rust, module))
    run.step(FIPS_PROGRAMS)
    env = {"FIPS": "1", "FLOWSTONED": str(BUILD / "fips-programs" / "flowstoned"), "FLOWSTONE_RUN": "fips"}
    run.step(pytest("FIPS: TLS, authentication and ACLs", CLIENTS / "security", slow("timing or not timing"), **env))


def packages(run: Run) -> None:
    packaging = REPO / "packaging"
    tests = packaging / "tests"
    whole = [] if IS_QUICK else ["package-tests", "machine", "fips", "released", "jars", "image", "containers"]
    run.step(setup("kcat", "packages", "repository", "release-tests", "ansible", "python", "promtool", *whole))
    run.step(PROGRAMS)
    if not IS_QUICK:
        run.step(FIPS_PROGRAMS)
    path = {"PYTHONPATH": f"{tests}:{packaging}:{packaging / 'monitoring'}"}
    files = files_of(listed_tests(tests, slow(), ".", **path))
    run.steps("Packages and monitoring", [pytest(f"Packages: {file}", tests / file, slow(), **path) for file in files])


def containers(run: Run) -> None:
    run.step(setup("kcat", "jars", "python", "image", "containers", *([] if IS_QUICK else ["released"])))
    run.step(PROGRAMS)
    run.steps("The image, Compose files and the Helm chart", by_file(slow(), "containers"))


def fault_scenarios(run: Run, *names: str) -> list[Job]:
    """Builds what the scenarios need, and returns a job for each. Without names, those are all scenarios."""
    run.step(setup("xfs", "faketime", "network"))
    run.step(PROGRAMS)
    run.step(build("seeds", "faults"))
    os.sync()  # Scenarios measure flushes, which must not wait for what the build wrote.
    # Below the ports that the kernel chooses from, so no other process is given one of them.
    ports = {"FLOWSTONE_PORTS": os.environ.get("FLOWSTONE_PORTS", "21000-21999")}
    program = SEEDS / "flowstone-faults"
    chosen = names or re.findall(r"^\S+", subprocess.check_output([program, "list"], text=True), re.MULTILINE)
    return [Job(f"Fault scenario {name}", [program, "run", name], of_faults, ports) for name in chosen]


def faults(run: Run) -> None:
    run.steps("Fault scenarios", fault_scenarios(run, *(["--quick"] if IS_QUICK else [])))


def epoll(run: Run) -> None:
    run.step(setup("kcat", "python"))
    run.step(rust.BUILD_JOB)
    jobs = [*runtime_on_epoll(rust.tests()), *map(without_io_uring, [demo(DEBUG), *gate_clients()])]
    run.steps("Without io_uring: the runtime, the clients of the gate, and the demo", jobs, TESTS_AT_ONCE)
    scenarios = fault_scenarios(run, "S10-ext4", "S20", *([] if IS_QUICK else ["S10-xfs", "S10-cache"]))
    run.steps("Without io_uring: power losses and a hanging disk", [without_io_uring(job) for job in scenarios])


def timing(run: Run) -> None:
    """One test at a time, on a machine that does nothing else."""
    run.step(setup("kcat", "chromium", "jars", "python", "network", "seaweedfs", "librdkafka", "image", "containers"))
    run.step(rust.BUILD_JOB)
    run.step(PROGRAMS)
    run.step(build("seeds", "faults"))
    os.sync()
    jobs = [test.job(FIXED_INPUTS) for test in rust.tests() if test.is_timing]
    run.steps("Tests with upper limits on real time", [*jobs, *by_function(slow("timing"), ".")])


def bench(run: Run) -> None:
    run.step(setup("jars", "python", "login", "network"))
    run.step(build("release", "blast", "broker", "cli"))
    compare = REPO / "benches" / "compare"
    programs = {"FLOWSTONED": str(RELEASE / "flowstoned"), "BLAST": str(RELEASE / "flowstone-blast")}
    run.step(pytest("make bench on four hosts with SSH", compare / "test_hosts.py", "jvm", PYTHONPATH=str(compare), **programs))


def audit(run: Run) -> None:
    run.step(setup("deny"))
    installed = BUILD / "tools" / "bin" / "cargo-deny"
    deny = str(installed) if installed.exists() else "cargo-deny"
    run.step(Job("Licences, bans, sources", [deny, "--all-features", "check", "licenses", "bans", "sources"]))
    if subprocess.run([deny, "fetch", "db"], cwd=REPO, capture_output=True, check=False).returncode == 0:
        run.step(Job("Advisories", [deny, "--all-features", "check", "advisories"]))
    else:
        run.skip("Advisories", "the advisory database cannot be reached from here")


@dataclass(frozen=True)
class Part:
    steps: Callable[[Run], None]
    # An estimate for two cores, with the builds that no earlier part has made. The record replaces it by measured times.
    minutes: float


# The parts of `make test-all`, in their order.
ALL = {
    "gate": Part(gate, 20),
    "audit": Part(audit, 1),
    "docs": Part(docs, 6),
    "demo": Part(release_demo, 7),
    "seeds": Part(seeds, 20 + SEED_MINUTES),
    "mutants": Part(mutants, 25),
    "instructions": Part(instructions, 8),
    "clients": Part(clients, 20),
    "kafka": Part(kafka, 20),
    "crash": Part(crash, 40),
    "applications": Part(applications, 7),
    "librdkafka": Part(librdkafka, 20),
    "fips": Part(fips, 15),
    "packages": Part(packages, 45),
    "containers": Part(containers, 35),
    "bench": Part(bench, 6),
    "faults": Part(faults, 50),
    "epoll": Part(epoll, 15),
    "timing": Part(timing, 45),
}
