"""`make cluster`: three controllers and three brokers on this machine lose one node after the other, while producers and a consumer never rest.

For each loss it prints what was expected, what happened and how long it took. At the end every acknowledged record must be there, once and in order.
The exit status is 0 if that holds, and if no gap exceeds its limit. Our goals and the gaps of Apache Kafka 4.3.1 are printed, and decide nothing.
For a row that misses its goal, it prints the slow requests that the brokers have logged.
BROKER=kafka shows the same on Apache Kafka. KEEP=1 leaves the directories and logs of the nodes.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "clients"))

from confluent_kafka import KafkaException  # type: ignore[import-not-found]
from harness.broker import BrokerDied
from harness.cluster import Cluster, Node
from harness.command import Command
from harness.disks import frozen, mounted
from harness.load import Load
from harness.places import BUILD
from harness.roll import restart, roll
from harness.show import Wrong, end_cleanly_on_signals, say, step, timed
from harness.tools import Tools

TOPIC = "orders"
PARTITIONS = 6
SETTLE_SECONDS = 1.0  # Of load before each loss.
PAUSE_SECONDS = 15.0
HANG_SECONDS = 6.0
DISK_BYTES = 4 << 30  # In a sparse file.
OUTAGE_SECONDS = 4.0  # Without a majority of the controllers.
# A controller waits controller.quorum.fetch.timeout.ms (2 s) for the active one; then another one is to serve within a second.
TAKE_OVER_SECONDS = 3.0
TAKE_OVER_SECONDS_MAX = TAKE_OVER_SECONDS + 2
CHANGE_SECONDS_MAX = 1.0


@dataclass
class Gap:
    """The longest time between two acknowledgements of any partition, in seconds."""

    goal: float
    kafka: float | None  # Apache Kafka 4.3.1, if it was measured the same way.
    most: float  # More is a failure.
    seen: float = 0.0
    during: tuple[float, float] = (0.0, 0.0)  # The row's start and end, by the wall clock.


CONTROLLER_LOST = Gap(goal=0.1, kafka=0.1, most=1.0)
LEADER_KILLED = Gap(goal=1.5, kafka=8.0, most=10.0)
LEADER_PAUSED = Gap(goal=9.2, kafka=9.2, most=11.0)
DISK_HANGS = Gap(goal=3.0, kafka=None, most=HANG_SECONDS + 4)
# A follower that asks a new leader too early waits replica.fetch.backoff.ms, 1 s.
LEADER_STOPPED = Gap(goal=0.2, kafka=0.3, most=1.5)
ROLLED = Gap(goal=0.2, kafka=None, most=1.5)


class Show:
    """The losses, one after the other, on a cluster under load."""

    def __init__(self, cluster: Cluster, load: Load) -> None:
        self.cluster, self.load = cluster, load
        self.failures: list[str] = []
        self.rows: list[tuple[str, Gap, float]] = []
        self.whole_seconds = 0.0

    @contextmanager
    def loss(self, title: str, nodes: list[Node], expected: str, limits: Gap) -> Iterator[None]:
        """Measures the longest gap from here to the end of the block, and prints the result."""
        step(f"{title}: {names(nodes)}")
        say(f"expected: {expected}")
        time.sleep(SETTLE_SECONDS)
        self.load.acks.mark()
        self.load.reads.mark()
        began = time.time()
        yield
        gap = Gap(limits.goal, limits.kafka, limits.most, self.load.acks.longest(), (began, time.time()))
        self.rows.append((title, gap, self.whole_seconds))
        say(f"longest gap between acknowledgements {gap.seen:.2f} s, between reads {self.load.reads.longest():.2f} s")
        if self.load.wrongs:
            raise Wrong("\n".join(self.load.wrongs))
        self.hold(
            gap.seen <= gap.most,
            f"{title}: acknowledgements of a partition paused for {gap.seen:.2f} s, more than {gap.most:.1f} s",
        )

    def hold(self, true: bool, otherwise: str) -> None:
        if not true:
            self.failures.append(otherwise)
            say(f"FAILED: {otherwise}")

    def restart(self, *nodes: Node) -> None:
        """Starts nodes again, and waits until they have caught up."""
        began, since = time.monotonic(), time.time()
        for node in nodes:
            node.launch()
        for node in nodes:
            node.wait_for_answer()
        self.cluster.wait_until_whole(since if nodes[0].role == "controller" else None)
        self.whole_seconds = time.monotonic() - began
        whole = "every controller has the whole metadata log" if nodes[0].role == "controller" else "no partition is under-replicated"
        say(f"started {names(nodes)} again: {whole} after {self.whole_seconds:.2f} s")

    def others_lead(self, lost: Node) -> None:
        """Waits until every partition has another leader, and is written to."""
        leader = self.cluster.wait_for_other_leader(TOPIC, lost)
        self.load.wait_for_acks()
        say(f"happened: {leader} leads partition 0")

    def active_controller_killed(self) -> None:
        node = self.cluster.active_controller()
        expected = f"producing goes on; another controller is active within {TAKE_OVER_SECONDS:.0f} s"
        with self.loss("Kill the active controller", [node], expected, CONTROLLER_LOST):
            node.kill()
            seconds = timed(self.cluster.change_metadata)
            say(f"happened: {self.cluster.active_controller()} is active; a topic could be created after {seconds:.2f} s")
            self.hold(seconds <= TAKE_OVER_SECONDS_MAX, f"no topic could be created for {seconds:.2f} s, more than {TAKE_OVER_SECONDS_MAX:.0f} s")
            self.restart(node)

    def follower_controller_killed(self) -> None:
        node = self.follower_controller()
        with self.loss("Kill a follower controller", [node], "producing and metadata changes go on", CONTROLLER_LOST):
            node.kill()
            seconds = timed(self.cluster.change_metadata)
            say(f"happened: a topic was created in {seconds:.2f} s")
            self.hold(seconds <= CHANGE_SECONDS_MAX, f"creating a topic took {seconds:.2f} s, more than {CHANGE_SECONDS_MAX:.0f} s")
            self.restart(node)

    def two_controllers_killed(self) -> None:
        nodes = [self.cluster.active_controller(), self.follower_controller()]
        expected = "producing goes on; metadata changes wait until two controllers are there"
        with self.loss("Kill two of three controllers", nodes, expected, CONTROLLER_LOST):
            for node in nodes:
                node.kill()
            changed: list[float] = []
            change = threading.Thread(target=lambda: changed.append(timed(self.cluster.change_metadata)), daemon=True)
            change.start()
            time.sleep(OUTAGE_SECONDS)
            self.hold(change.is_alive(), "a topic was created without a majority of the controllers")
            self.restart(*nodes)
            change.join()
            if not changed:
                raise Wrong("the topic creation that waited for the controllers failed")
            say(f"happened: a topic creation waited for the controllers, and was done after {changed[0]:.2f} s")

    def leader_killed(self) -> None:
        node = self.cluster.leader(TOPIC, 0)
        expected = "other replicas lead within a second: the active controller sees that the broker's connections have ended"
        with self.loss("Kill a leader", [node], expected, LEADER_KILLED):
            node.kill()
            self.others_lead(node)
            self.restart(node)

    def leader_paused(self) -> None:
        node = self.cluster.leader(TOPIC, 0)
        expected = "other replicas lead once the session of the broker ends, after 9 s; when the broker wakes up, it follows the new leaders"
        with self.loss(f"Pause a leader for {PAUSE_SECONDS:.0f} s", [node], expected, LEADER_PAUSED):
            end = time.monotonic() + PAUSE_SECONDS
            node.pause()
            self.others_lead(node)
            time.sleep(max(0, end - time.monotonic()))
            node.go_on()
            self.whole_seconds = timed(self.cluster.wait_until_whole)
            say(f"woke {node} up: no partition is under-replicated after {self.whole_seconds:.2f} s")

    def leader_stopped(self) -> None:
        node = self.cluster.leader(TOPIC, 0)
        with self.loss("Stop a leader cleanly", [node], "it hands its partitions over first, and producing goes on", LEADER_STOPPED):
            began = time.monotonic()
            status = node.stop()
            say(f"{node} stopped after {time.monotonic() - began:.2f} s with exit status {status}")
            self.hold(status == node.clean_exit, f"{node} stopped with exit status {status}")
            self.others_lead(node)
            self.restart(node)

    def rolled(self) -> None:
        nodes = self.cluster.nodes
        with self.loss("Roll the cluster", list(nodes.values()), "`flowstone cluster roll` restarts each node, and producing goes on", ROLLED):
            began = time.monotonic()
            status, order, _ = roll(Command(self.cluster.bootstrap), lambda number: restart(nodes[number]), "--wait 2m", say)
            self.whole_seconds = time.monotonic() - began
            self.hold((status, sorted(order)) == (0, list(nodes)), f"the roll ended with exit status {status} after the nodes {order}")
            self.load.wait_for_acks()

    def disk_hangs(self, mounts: ExitStack) -> None:
        title, node = f"Freeze a leader's disk for {HANG_SECONDS:.0f} s", self.cluster.brokers[0]
        if os.geteuid() != 0 or not Path("/dev/loop-control").exists():
            step(f"{title}: left out, because it needs root and a loop device")
            return
        step(f"Move the data of {node} to a disk of its own")
        node.stop()
        mounts.enter_context(mounted(node.data, DISK_BYTES))
        self.restart(node)
        self.cluster.tool("kafka-leader-election", "--election-type", "preferred", "--all-topic-partitions")
        expected = "other replicas lead after a second; the broker's replicas return once its disk is quick again"
        with self.loss(title, [node], expected, DISK_HANGS):
            with frozen(node.data):
                time.sleep(HANG_SECONDS)
            self.whole_seconds = timed(self.cluster.wait_until_whole)
            self.load.wait_for_acks()
            led = self.cluster.leaders(TOPIC).count(node.number)
            say(f"happened: {node} leads {led} partitions; none is under-replicated {self.whole_seconds:.2f} s after the disk has answered")

    def follower_controller(self) -> Node:
        active = self.cluster.active_controller()
        return next(node for node in self.cluster.controllers if node is not active)


def names(nodes: Iterable[Node]) -> str:
    return " and ".join(map(str, nodes))


def main() -> None:
    end_cleanly_on_signals("cluster")
    (BUILD / "cluster").mkdir(parents=True, exist_ok=True)
    folder = Path(tempfile.mkdtemp(prefix="run-", dir=BUILD / "cluster"))
    began = time.monotonic()
    cluster, tools, mounts = None, None, ExitStack()
    try:
        with (folder / "tools.log").open("wb") as log:
            tools = Tools(log)
        cluster = Cluster(folder, tools, {"offsets.topic.replication.factor": "3"})
        failures = show(cluster, mounts)
    except (Wrong, AssertionError, BrokerDied, KafkaException, subprocess.SubprocessError) as error:
        failures = [str(error)]
        print(f"\nFAILED: {error}\n\nThe warnings of the nodes:\n{cluster.warnings() if cluster else ''}", file=sys.stderr)
    finally:
        if cluster:
            cluster.close()
        mounts.close()
        if tools:
            tools.process.kill()
        if not os.environ.get("KEEP"):
            shutil.rmtree(folder, ignore_errors=True)
    if failures:
        sys.exit("\nNot all held:\n" + "\n".join(failures))
    print(f"\nAll held, in {time.monotonic() - began:.0f} s.")


def show(cluster: Cluster, mounts: ExitStack) -> list[str]:
    """Everything; returns what did not hold."""
    step("Start three controllers and three brokers, and load a topic with three replicas, min.insync.replicas=2")
    seconds = timed(cluster.start)
    say(f"all six nodes serve after {seconds:.2f} s")
    cluster.create_topic(TOPIC, PARTITIONS)
    load = Load(cluster.bootstrap, TOPIC, PARTITIONS)
    load.start()
    load.wait_for_acks()
    for words in (["kafka-metadata-quorum", "describe", "--replication"], ["kafka-topics", "--describe", "--topic", TOPIC]):
        say(f"$ {' '.join(words)}")
        for line in cluster.tool(*words).expandtabs(4).splitlines():
            say(f"  {line.rstrip()}")

    losses = Show(cluster, load)
    losses.active_controller_killed()
    losses.follower_controller_killed()
    losses.two_controllers_killed()
    losses.leader_killed()
    losses.leader_paused()
    losses.leader_stopped()
    losses.rolled()
    losses.disk_hangs(mounts)

    step("Check every record")
    load.stop()
    load.audit()
    if load.wrongs:
        raise Wrong("\n".join(load.wrongs))
    say(f"{sum(load.acked):,} records were acknowledged with acks=all. Each is there once, in order, and the consumer group read each.")
    under_replicated = cluster.tool("kafka-topics", "--describe", "--under-replicated-partitions").strip()
    losses.hold(not under_replicated, f"kafka-topics --under-replicated-partitions shows\n{under_replicated}")
    seconds = timed(cluster.stop_brokers)
    say(f"all brokers stopped together after {seconds:.2f} s")
    unequal = cluster.unequal_replicas(TOPIC)
    if unequal:
        losses.hold(False, f"the replicas of these partitions differ: {', '.join(unequal)}")
    else:
        say("the three replicas of each partition are equal, byte for byte")

    step("Longest gap between two acknowledgements of any partition, and time until the cluster was whole again, in seconds")
    say(f"{'':32}{'gap':>6}{'goal':>8}{'Apache Kafka':>15}{'whole again':>14}")
    for title, gap, whole in losses.rows:
        say(f"{title:32}{gap.seen:6.2f}{gap.goal:8.1f}{gap.kafka or '-':>15}{whole:14.2f}")
    # Only now: a broker may log a slow request up to a minute later, or when it stops.
    for title, gap, _ in losses.rows:
        if gap.seen > gap.goal:
            step(f"{title}: the goal was missed. The brokers' slow requests, with the seconds since the row began")
            for line in slow_requests(cluster.brokers, *gap.during) or ["none was logged"]:
                say(line)
    return losses.failures


def slow_requests(nodes: Iterable[Node], began: float, ended: float) -> list[str]:
    """The log lines of the slow requests that have ended within these times, in their order."""
    found = []
    for node in nodes:
        for line in node.log.read_text(errors="replace").splitlines():
            if '"message":"slow request: ' not in line:
                continue
            fields = json.loads(line)
            at = datetime.fromisoformat(fields["timestamp"]).timestamp() - fields.get("ms_ago", 0) / 1000
            if began <= at <= ended:
                found.append((at, f"{at - began:6.2f} {node}: {fields['message']} ({fields.get('partition', 'no partition')})"))
    return [line for _, line in sorted(found)]


if __name__ == "__main__":
    main()
