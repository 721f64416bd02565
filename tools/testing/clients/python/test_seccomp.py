"""A node under the seccomp filters of containers."""

import json
import subprocess
import sys

import pytest
from harness import seccomp
from harness.broker import Flowstone, Kafka, chosen
from harness.command import PATIENT, Command
from harness.places import FLOWSTONED, REPO

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="the nodes are Flowstone's")

PROFILE = REPO / "packaging" / "seccomp.json"
UNDER = [sys.executable, "-P", seccomp.__file__]


class Confined(Flowstone):
    def command(self):
        return [*UNDER, str(PROFILE), *super().command()]


def test_a_node_serves_and_recovers_under_the_shipped_profile(new_broker):
    node = new_broker(Confined).start()
    flowstone, record = Command(node.bootstrap, *PATIENT), "x" * 200_000 + "\n"
    flowstone("topics create large")
    assert flowstone.run("produce large", record).returncode == 0
    assert flowstone.run("consume large --from beginning --exit").stdout == record
    node.kill()
    node.start()
    assert flowstone.run("consume large --from beginning --exit").stdout == record
    assert node.stop() == 0


@pytest.mark.parametrize("errno", [1, 38], ids=["docker", "podman"])
def test_a_filter_without_io_uring_is_named_as_the_cause(tmp_path, errno):
    profile = json.loads(PROFILE.read_text().replace('"io_uring_setup"', '"clone3"')) | {"defaultErrnoRet": errno}
    (tmp_path / "default.json").write_text(json.dumps(profile))
    words = [*UNDER, tmp_path / "default.json", FLOWSTONED, "dev", "--data", tmp_path / "data", "--port", "0", "--set", "flowstone.io=uring"]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "flowstoned: io_uring is forbidden by a sandbox (seccomp)" in done.stderr
