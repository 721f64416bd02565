"""`make bench HOSTS=` against four hosts with their own sshd and namespaces, with short steps. It needs root: `make test-all ONLY=bench`."""

import contextlib
import json
import os
import signal
import subprocess
import time
from pathlib import Path

import places

# isort: split
import pytest
import trial_hosts
from harness.namespaces import CLIENTS, address
from harness.until import until
from trial_hosts import NUMBERS

pytestmark = [pytest.mark.jvm, pytest.mark.timeout(1800), pytest.mark.skipif(os.geteuid() != 0, reason="namespaces need root")]

HOSTS = {"HOSTS": "a,b,c", "CLIENTS": "d", "DRIVES": "/mnt", "FLOWSTONED": places.FLOWSTONED, "BLAST": places.BLAST}
SHORT = {"SETTINGS": "defaults", "STEP_SECONDS": 0.5, "WARM_UP_SECONDS": 1, "RATE_MAX": 300, "P99_MS": 20_000, "PARTITIONS": 6, "MEMORY_GIB": 1.5}


class Bench:
    """One call of make."""

    def __init__(self, hosts, variables):
        words = [f"{key}={value}" for key, value in (HOSTS | SHORT | {"SSH": hosts.ssh, "BENCH_DIR": hosts.folder / "bench"} | variables).items()]
        environment = {"PATH": os.environ["PATH"], "FLOWSTONE_BUILD": str(places.BUILD)}
        command = ["env", "--default-signal=INT", "make", "-s", "-C", places.REPO, "bench", *words]
        self.process = subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, start_new_session=True)
        self.printed = ""

    def read_until(self, text):
        for line in self.process.stdout:
            print(line, end="")
            self.printed += line
            if text and text in line:
                return
        assert not text, f"the run has ended before it printed {text!r}"

    def end(self):
        self.read_until(None)
        return self.process.wait()

    def signal(self, number):
        os.killpg(self.process.pid, number)

    def ssh_to(self, host):
        def children(pid):
            return [int(child) for file in Path(f"/proc/{pid}/task").glob("*/children") for child in file.read_text().split()]

        family = [self.process.pid]
        for pid in family:
            family += children(pid)
        return next(pid for pid in family if Path(f"/proc/{pid}/cmdline").read_text().endswith(f"\0{host}\0sh\0"))


@contextlib.contextmanager
def bench(hosts, **variables):
    run = Bench(hosts, variables)
    try:
        yield run
    finally:
        if run.process.poll() is None:
            run.signal(signal.SIGKILL)
        run.end()


def left_on(hosts, names=NUMBERS):
    cgroups = [group for name in names for parent in ("", "memory") for group in Path("/sys/fs/cgroup", parent).glob(f"flowstone-bench-{name}-*")]
    return [*cgroups, *(found for name in names for found in (*hosts.processes(name), *hosts.files(name)))]


def listeners(hosts, name):
    """Java opens its sockets for both families of addresses."""
    lines = subprocess.check_output([*hosts.network.words(NUMBERS[name]), "ss", "-Hltun"], text=True).splitlines()
    return {line.split()[4].replace("[::ffff:", "").replace("]", "") for line in lines}


def assert_keeps_to_its_place(hosts):
    for name in "abc":
        assert listeners(hosts, name) == {f"{address(NUMBERS[name])}:{port}" for port in (22, 19192, 19193)}
        assert hosts.files(name) == [hosts.folder / name / f"drive/flowstone-bench-{name}"]
    assert listeners(hosts, "d") == {f"{address(NUMBERS['d'])}:22"}
    assert hosts.files("d") == [hosts.folder / "d/home/ops/flowstone-bench-d"]


def test_a_run_continues_after_ctrl_c_and_a_lost_connection_and_leaves_nothing(tmp_path):
    with trial_hosts.booted(tmp_path) as hosts:
        with bench(hosts, BROKERS="flowstone,kafka") as run:
            run.read_until("Part 2 of 6")
            assert run.printed.index("duration") < run.printed.index("Checking the hosts")
            assert_keeps_to_its_place(hosts)
            run.signal(signal.SIGINT)
            run.end()
            assert left_on(hosts) == []
        with bench(hosts, BROKERS="flowstone,kafka") as run:
            run.read_until("Part 3 of 6")
            os.kill(run.ssh_to("b"), signal.SIGKILL)
            assert run.end() != 0
            assert "1 of 6 parts are done" in run.printed
            assert "FAILED: b: the connection has ended" in run.printed
            assert left_on(hosts, "acd") == []
            until(lambda: not left_on(hosts), what="that b has removed all")
        with bench(hosts, BROKERS="flowstone,kafka") as run:
            run.read_until("Part 5 of 6")
            assert_keeps_to_its_place(hosts)
            assert run.end() == 0
            assert "2 of 6 parts are done" in run.printed
            assert left_on(hosts) == []
    (results,) = tmp_path.glob("bench/*/results.json")
    assert {file.name for file in results.parent.iterdir()} == {"results.json", "report.html", "table.txt", "table.md", "logs"}
    samples = {row["side"]: row["samples"][0] for row in json.loads(results.read_text())["rows"]}
    assert list(samples) == ["flowstone", "kafka"]
    for sample in samples.values():
        steps = sample["searches"][0]["steps"]
        assert any(step["us_per_record"] and step["p50_ms"] for step in steps)
        roles = {(usage["host"], usage["broker"] is not None, usage["client"] is not None) for step in steps for usage in step["usages"]}
        assert roles == {("a", True, False), ("b", True, False), ("c", True, False), ("d", False, True)}
        assert sample["catch_up"]["mb_s"] > 0
    assert samples["kafka"]["kill"]["gap_seconds"] > 5, "Kafka waits for the end of the broker's session"
    assert samples["flowstone"]["kill"]["gap_seconds"] > 0
    assert "Where Kafka wins" in results.with_name("report.html").read_text()


def test_hosts_end_their_brokers_when_the_network_is_silent_or_the_run_is_killed(tmp_path):
    with trial_hosts.booted(tmp_path) as hosts, bench(hosts, BROKERS="flowstone-written", TLS=1, HOSTS="a,b", CLIENTS="c,d", STEP_SECONDS=2) as run:
        run.read_until("records/s: ")
        assert "flowstoned" in hosts.processes("a")
        with hosts.network.cut([CLIENTS], [NUMBERS["a"]]):
            run.signal(signal.SIGKILL)
            until(lambda: not left_on(hosts), what="that all hosts have removed all", pause=0.5)


@pytest.mark.timing
def test_each_unfit_host_is_named_within_a_minute(tmp_path):
    scripts = {
        "a": 'for java in $(which -a java); do mount --bind /dev/null "$(realpath "$java")"; done',
        "b": "mount -t tmpfs -o size=1m none /mnt",
        "c": "nft add rule ip faults arriving tcp dport 19193 drop; mount -t tmpfs -o size=1g none /mnt",
        "d": "cp /bin/sleep /run/flowstoned; /run/flowstoned 1h &",
    }
    with trial_hosts.booted(tmp_path, scripts) as hosts:
        began = time.monotonic()
        with bench(hosts, CLIENTS=f"d,{address(9)}") as run:
            assert run.end() != 0
        assert time.monotonic() - began < 60
        assert left_on(hosts) == ["flowstoned"]
    reasons = run.printed.partition("The run cannot begin:")[2]
    assert "a: Kafka needs Java 17" in reasons
    assert any(line.startswith("  b: ") and "No space left on device" in line for line in reasons.splitlines())
    assert "c: /mnt has 1." in reasons
    assert f"a: cannot reach c at {address(3)}:19193" in reasons
    assert "d: a broker runs there: flowstoned" in reasons
    assert f"{address(9)}: the run cannot begin there: ssh: " in reasons


def test_a_directory_of_that_name_is_left_alone(tmp_path):
    with trial_hosts.booted(tmp_path, {"a": "mkdir -p /mnt/first /mnt/second/flowstone-bench-a/kept"}) as hosts:
        with bench(hosts, HOSTS="a", DRIVES="/mnt/first,/mnt/second", BROKERS="flowstone") as run:
            assert run.end() != 0
        assert "a: the run cannot begin there: /mnt/second/flowstone-bench-a exists" in run.printed
    drive = tmp_path / "a/drive"
    assert sorted(str(file.relative_to(drive)) for file in drive.rglob("*")) == ["first", "second", "second/flowstone-bench-a", "second/flowstone-bench-a/kept"]
