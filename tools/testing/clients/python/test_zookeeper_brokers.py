"""Brokers that were configured for ZooKeeper, started as in the container image, beside a real ZooKeeper."""

import subprocess

import pytest
from harness.broker import Kafka, chosen
from harness.places import FLOWSTONE, KAFKA_3_9_LIBS, free_port
from harness.until import until

pytestmark = [pytest.mark.jvm, pytest.mark.skipif(chosen() is Kafka, reason="the command is Flowstone's")]


@pytest.fixture
def started():
    processes = []
    yield processes
    for process in processes:
        process.kill()
        process.wait()


@pytest.mark.parametrize("ids", [(0, 1), (-1, -1)])
def test_only_one_of_two_brokers_starts(started, tmp_path, ids):
    port = free_port()

    def start(name, broker_id, chroot=""):
        own = {"BROKER_ID": broker_id, "ZOOKEEPER_CONNECT": f"127.0.0.1:{port}{chroot}", "LOG_DIRS": tmp_path / name, "FLOWSTONE_METRICS_LISTENER": ""}
        own["ADVERTISED_LISTENERS"] = f"PLAINTEXT://127.0.0.1:{free_port()}"
        own["LISTENERS"] = f"{own['ADVERTISED_LISTENERS']},CONTROLLER://127.0.0.1:{free_port()}"
        env = {f"KAFKA_{key}": str(value) for key, value in own.items()} | {"FLOWSTONE_READY_LINE": "It serves"}
        log = tmp_path / f"{name}.log"
        with log.open("w") as file:
            started.append(subprocess.Popen([FLOWSTONE, "container", "--write", tmp_path / f"{name}.properties"], env=env, stdout=file, stderr=file))
        return started[-1], log

    def serves(process, log):
        until(lambda: process.poll() is not None or "] started. It serves" in log.read_text())
        assert process.poll() is None or "would become two clusters" in log.read_text(), log.read_text()
        return process.poll() is None

    # The brokers are faster than ZooKeeper, as in a Compose file.
    brokers = {name: start(name, broker_id) for name, broker_id in zip("ab", ids, strict=True)}
    (tmp_path / "zoo.cfg").write_text(f"clientPortAddress=127.0.0.1\nclientPort={port}\ndataDir={tmp_path}/zoo\nadmin.enableServer=false\n")
    java = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{KAFKA_3_9_LIBS}/*", "org.apache.zookeeper.server.ZooKeeperServerMain"]
    started.append(subprocess.Popen([*java, tmp_path / "zoo.cfg"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
    (first,) = (name for name, broker in brokers.items() if serves(*broker))
    assert [(tmp_path / name / "meta.properties").exists() for name in "ab"] == [name == first for name in "ab"]

    # The first broker may change its address, and another cluster may have another chroot.
    brokers[first][0].kill()
    brokers[first][0].wait()
    assert serves(*start(first, ids["ab".index(first)]))
    assert serves(*start("c", ids[0], "/other"))
