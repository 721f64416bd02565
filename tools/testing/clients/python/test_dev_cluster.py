"""`flowstoned dev --nodes 3`, with the commands that it prints."""

import os
import re
import shlex
import signal
import subprocess
import time

import pytest
from harness.broker import Kafka, chosen
from harness.command import PATIENT, Command
from harness.dev_cluster import dev_cluster, words
from harness.until import until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Kafka has no such command")


def refusal(command):
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode != 0
    return done.stderr


@pytest.mark.whole
def test_a_node_is_killed_and_restarted_and_the_data_stays(tmp_path):
    data = tmp_path / "it's a café"
    with dev_cluster(data) as (addresses, text):
        flowstone = Command(addresses, *PATIENT)
        flowstone("topics create orders -p 3")
        assert "another cluster runs" in refusal(words(data))
        subprocess.run(re.findall(r"Kill a node +(.*)", text)[0], shell=True, check=True)
        until(lambda: any(it["fenced"] for it in flowstone("cluster brokers")), pause=0.5)
        assert flowstone.run("produce orders", "a\n").returncode == 0
        with subprocess.Popen(shlex.split(re.findall(r"Restart it +(.*)", text)[0])) as node:
            try:
                flowstone("cluster health --wait 120s")
            finally:
                node.terminate()
    assert "use --nodes 3" in refusal(words(data, 5))
    with dev_cluster(data) as (addresses, _):
        assert Command(addresses, *PATIENT).run("consume orders --from beginning -n 1").stdout == "a\n"


@pytest.mark.timing
def test_the_last_node_stops_before_docker_would_kill_it(tmp_path):
    with dev_cluster(tmp_path):
        for node in (1, 2):
            file = tmp_path / f"node{node}/pid"
            os.kill(int(file.read_text()), signal.SIGTERM)
            until(lambda file=file: not file.exists())
        began = time.monotonic()
    assert time.monotonic() - began < 8


def test_wrong_options_start_and_format_nothing(tmp_path):
    assert "did you mean num.partitions" in refusal([*words(tmp_path), "--set", "num.partitons=3"])
    assert "leave it out" in refusal([*words(tmp_path), "--set", "node.id=3"])
    assert not list(tmp_path.iterdir())
    (tmp_path / "meta.properties").touch()
    assert "data of a single node" in refusal(words(tmp_path))
