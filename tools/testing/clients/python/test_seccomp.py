"""A node under the seccomp filters of containers."""

import json
import subprocess
import sys
import urllib.request

import pytest
from harness import seccomp
from harness.broker import Flowstone, Kafka, chosen
from harness.command import PATIENT, Command
from harness.places import FLOWSTONED, REPO, free_port

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="the nodes are Flowstone's")

PROFILE = REPO / "packaging" / "seccomp.json"
UNDER = [sys.executable, "-P", seccomp.__file__]


class Confined(Flowstone):
    def command(self):
        return [*UNDER, str(PROFILE), *super().command()]


class WithoutUring(Flowstone):
    def command(self):
        return [sys.executable, str(REPO / "tools/testing/gate/without_io_uring.py"), *super().command()]


class OnRamfs(Flowstone):
    """ramfs has neither direct I/O nor fallocate. The mount ends with the node."""

    def command(self):
        self.data.mkdir()
        return ["unshare", "-rm", "sh", "-c", 'mount -t ramfs none "$0" && exec "$@"', str(self.data), *super().command()]


@pytest.mark.parametrize(("io", "cause", "words"), [("auto", "seccomp", "allow io_uring_setup"), ("epoll", "configured", "because flowstone.io=epoll")])
def test_the_log_a_metric_and_doctor_name_the_cause_of_epoll(new_broker, io, cause, words):
    metrics = f"127.0.0.1:{free_port()}"
    node = new_broker(WithoutUring, settings={"flowstone.io": io, "flowstone.metrics.listener": metrics}).start()
    line = next(json.loads(line) for line in node.log.read_text().splitlines() if "using epoll" in line)
    finding = next(it for it in json.loads(Command(node.bootstrap, *PATIENT).run("doctor --json").stdout) if it["check"] == "I/O")
    assert words in line["message"]
    assert words in str(finding)
    assert (line["level"] == "WARN") == (finding["state"] == "warning") == (io == "auto")
    with urllib.request.urlopen(f"http://{metrics}/metrics") as response:
        assert f'flowstone_io_info{{io="epoll",cause="{cause}"}} 1' in response.read().decode()


def test_a_file_system_in_memory_and_without_direct_io_costs_two_warnings(new_broker, tmp_path):
    if subprocess.run(["unshare", "-rm", "mount", "-t", "ramfs", "none", tmp_path], capture_output=True, check=False).returncode != 0:
        pytest.skip("it needs a user namespace")
    node = new_broker(OnRamfs).start()
    flowstone = Command(node.bootstrap, *PATIENT)
    flowstone("topics create small")
    assert flowstone.run("produce small", "x\n").returncode == 0
    assert flowstone.run("consume small --from beginning --exit").stdout == "x\n"
    assert "is on ramfs: its records take memory" in node.log.read_text()
    assert "cannot do direct I/O" in node.log.read_text()


@pytest.mark.parametrize("io", ["auto", "epoll"])
def test_a_node_serves_and_recovers_under_the_shipped_profile(new_broker, io):
    node = new_broker(Confined, settings={"flowstone.io": io}).start()
    flowstone, record = Command(node.bootstrap, *PATIENT), "x" * 200_000 + "\n"
    flowstone("topics create large")
    assert flowstone.run("produce large", record).returncode == 0
    assert flowstone.run("consume large --from beginning --exit").stdout == record
    node.kill()
    node.start()
    assert flowstone.run("consume large --from beginning --exit").stdout == record
    assert node.stop() == 0
    if io == "auto" and "using io_uring" not in node.log.read_text():
        assert "using epoll" in new_broker().start().log.read_text(), "the profile refuses io_uring"
        pytest.skip("io_uring is refused on this machine")


@pytest.mark.parametrize("errno", [1, 38], ids=["docker", "podman"])
def test_a_filter_without_io_uring_is_named_as_the_cause(tmp_path, errno):
    profile = json.loads(PROFILE.read_text().replace('"io_uring_setup"', '"clone3"')) | {"defaultErrnoRet": errno}
    (tmp_path / "default.json").write_text(json.dumps(profile))
    words = [*UNDER, tmp_path / "default.json", FLOWSTONED, "dev", "--data", tmp_path / "data", "--port", "0", "--set", "flowstone.io=uring"]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "flowstoned: io_uring is forbidden by a sandbox (seccomp)" in done.stderr
