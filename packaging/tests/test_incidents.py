"""Ten incidents on a real cluster. The log, `flowstone doctor`, an alert and the console each name the incident."""

import html
import re
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import contextmanager
from typing import NamedTuple

import pytest
import test_live
from folders import MONITORING
from harness.command import Command
from harness.console import console, get
from harness.places import free_port
from observed import Node, Prometheus, hastened, until

pytestmark = test_live.pytestmark

CONSUMER = """
import sys
from confluent_kafka import Consumer
consumer = Consumer({"bootstrap.servers": sys.argv[1], "group.id": "billing", "auto.offset.reset": "earliest", "session.timeout.ms": 6000})
consumer.subscribe(["orders"])
while True:
    if (message := consumer.poll(1)) and not message.error():
        consumer.commit(message, asynchronous=False)
        print("committed", flush=True)
"""


class Scene:
    """Three combined nodes. Node 1 is asked. The incidents hit `node`, which is node 2: it leads `orders`, and has a second disk."""

    def __init__(self, folder):
        self.disk = test_live.Disk(folder / "disk")
        voters = [f"127.0.0.1:{free_port()}" for _ in range(3)]
        dirs = {1: [folder / "1"], 2: [folder / "2", self.disk.folder / "data"], 3: [folder / "3"]}
        self.nodes = self.asked, self.node, self.third = [Node(folder, own, number, voters) for number, own in dirs.items()]
        # The window of this alert must hold three starts, also on a busy machine.
        rules = hastened(MONITORING / "alerts.yml", folder / "alerts.yml")
        rules.write_text(re.sub(r"(process_start_time_seconds\S+)\[15s]", r"\1[15m]", rules.read_text()))
        self.prometheus = Prometheus(folder, self.nodes, [rules])

    def start(self):
        for node in self.nodes:
            node.configure({"flowstone.memory.bytes": 128 << 20})
            node.start()
        for node in self.nodes:
            node.wait()
        self.prometheus.start()
        self.node.run("topics", "create", "orders", "--replica-assignment", "2:1,2:3,2:1,2:3")
        self.node.run("cluster", "health", "--wait")
        until(lambda: len(self.prometheus.shown("up == 1")) == len(self.nodes))

    def end(self):
        for program in (self.prometheus, *self.nodes):
            program.kill()
        subprocess.run(["umount", self.disk.folder], check=True)


@pytest.fixture
def scene(tmp_path):
    scene = Scene(tmp_path)
    try:
        scene.start()
        yield scene
    finally:
        scene.end()


@contextmanager
def broker_is_paused(scene):
    scene.node.process.send_signal(signal.SIGSTOP)
    yield


@contextmanager
def quorum_is_lost(scene):
    scene.node.kill()
    scene.third.kill()
    yield


@contextmanager
def only_replica_is_down(scene):
    scene.node.run("topics", "create", "alone", "--replica-assignment", "2")
    scene.node.run("produce", "alone", sent="kept\n")
    with test_live.node_is_down(scene):
        yield
    # The replica was flushed, so its return is no unclean election.
    until(lambda: scene.asked.tries("consume", "alone", "--from", "beginning", "--exit").stdout == "kept\n")
    assert not any("unclean leader election" in node.log.read_text() for node in scene.nodes)


@contextmanager
def consumer_is_killed(scene):
    scene.node.run("produce", "orders", "--partition", "0", sent="read\n")
    with subprocess.Popen([sys.executable, "-c", CONSUMER, scene.asked.broker], stdout=subprocess.PIPE, text=True) as consumer:
        try:
            assert consumer.stdout.readline() == "committed\n"
        finally:
            consumer.kill()
    scene.node.run("produce", "orders", "--partition", "0", sent="waits\n")
    yield


class Incident(NamedTuple):
    """Its cause, and regular expressions. {dir} is the second log directory of node 2, and {instance} the address of its metrics."""

    cause: Callable
    log: str
    finding: str
    """What `doctor` prints, and the console's first page shows."""
    alert: str


INCIDENTS = {
    "broker killed": Incident(test_live.node_is_down, "fencing broker 2: ", "broker 2 is fenced", "FlowstoneNodeDown: {instance}"),
    "broker paused": Incident(broker_is_paused, "fencing broker 2: it has sent no heartbeat", "broker 2 is fenced", "FlowstoneBrokerFenced: 1 "),
    "crash loop": Incident(test_live.node_restarts, "broker 2: restarted at least 3 times", "broker 2: restarted", "FlowstoneNodeRestarts: {instance}"),
    "quorum lost": Incident(quorum_is_lost, "there is no active controller", "no controller is active", "FlowstoneNoActiveController"),
    "disk full": Incident(test_live.disk_is_full, "no space left for {dir}", r"broker 2 {dir}.* (99|100) ?%", "FlowstoneDiskAlmostFull: {dir} of {instance}"),
    "disk offline": Incident(
        test_live.disk_is_broken, "the log directory goes offline.*{dir}", "broker 2 {dir}: KAFKA_STORAGE_ERROR", "FlowstoneOfflineLogDirectory: .*{dir}"
    ),
    "disk slow": Incident(test_live.disk_is_slow, "{dir}: the disk is slow", "broker 2 {dir}: the disk is slow", "FlowstoneSlowDisk: .*{instance}"),
    "partition offline": Incident(only_replica_is_down, "partitions are offline.*alone-0", "leader.* alone-0", "FlowstoneOfflinePartitions: 1 "),
    "dead consumer": Incident(
        consumer_is_killed, "members of a group have failed.*billing", "billing: 1 record behind, without consumers", "FlowstoneConsumersStopped: billing"
    ),
    "refused batches": Incident(
        test_live.batches_are_too_large,
        "topic orders: refused a batch.*MESSAGE_TOO_LARGE",
        "topic orders: refused a batch of client .flowstone-cli.*MESSAGE_TOO_LARGE",
        "FlowstoneBatchesRefused: .*orders",
    ),
}


def first_page(url):
    """The text of each finding, on a line."""
    findings = re.findall(r'<div class="finding.*?</div>', get(url)[1])
    return "\n".join(html.unescape(re.sub("<[^>]*>", "", finding)) for finding in findings)


@pytest.mark.parametrize("name", INCIDENTS)
def test_the_log_doctor_an_alert_and_the_console_name_the_incident(scene, name):
    incident, seen = INCIDENTS[name], {}
    with console(Command(scene.asked.broker)) as url:
        witnesses = {
            "log": (
                incident.log,
                lambda: "\n".join(line for node in scene.nodes for line in node.log.read_text().splitlines() if re.search("WARN|ERROR", line)),
            ),
            "alert": (incident.alert, lambda: "\n".join(scene.prometheus.summaries())),
            "doctor": (incident.finding, lambda: scene.asked.tries("doctor", "--root", "/no-host").stdout),
            "console": (incident.finding, lambda: first_page(url)),
        }

        def names_it(witness):
            pattern, look = witnesses[witness]
            seen[witness] = look()
            return re.search(pattern.format(dir=re.escape(str(scene.disk.folder / "data")), instance=scene.node.metrics), seen[witness])

        assert [witness for witness in witnesses if names_it(witness)] == [], "before the incident"
        with incident.cause(scene):
            for witness in witnesses:
                until(lambda witness=witness: names_it(witness), lambda witness=witness: f"the {witness} has:\n{seen[witness]}")
