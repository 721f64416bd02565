"""A cluster with default settings on the hosts of a `Network`: Flowstone's, or Apache Kafka's with BROKER=kafka."""

import json
import subprocess
from dataclasses import dataclass, field
from pathlib import Path

from confluent_kafka import KafkaException  # type: ignore[import-not-found]
from confluent_kafka.admin import AdminClient, NewTopic  # type: ignore[import-not-found]

from harness import broker as brokers
from harness.cluster import CLUSTER_ID, FLOWSTONE_ALONE
from harness.namespaces import Network, address
from harness.places import FLOWSTONE
from harness.until import HANG_SECONDS, until

IS_KAFKA = brokers.chosen() is brokers.Kafka


@dataclass
class Place:
    """Where a node runs, and as what."""

    host: int
    roles: str
    settings: dict[str, str] = field(default_factory=dict)


class Hosts:
    """The nodes, by id."""

    def __init__(self, folder: Path, network: Network, places: dict[int, Place]) -> None:
        self.folder, self.network, self.places = folder, network, places
        self.brokers = {number: f"{address(it.host)}:{9100 + number}" for number, it in places.items() if "broker" in it.roles}
        self.voters = {number: f"{address(it.host)}:{9200 + number}" for number, it in places.items() if "controller" in it.roles}
        self.bootstrap = ",".join(self.brokers.values())
        self.admin = AdminClient({"bootstrap.servers": self.bootstrap, "log_level": 0, "socket.timeout.ms": 10_000, "reconnect.backoff.max.ms": 500})
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def start(self) -> None:
        commands = {number: self.format(number) for number in self.places}
        for number, command in commands.items():
            with (self.folder / f"{number}.log").open("ab") as log:
                # Linux divides the CPUs between sessions, so a busy client or node does not starve the others.
                words = [*self.network.words(self.places[number].host), *command]
                self.processes[number] = subprocess.Popen(words, stdout=log, stderr=log, start_new_session=True)
        until(self.is_whole, 3 * HANG_SECONDS, "the start of the cluster", pause=0.5)

    def format(self, number: int) -> list[str]:
        """Returns the command that starts the node."""
        listeners = [f"{name}://{of[number]}" for name, of in (("PLAINTEXT", self.brokers), ("CONTROLLER", self.voters)) if number in of]
        keys = FLOWSTONE_ALONE | {
            "node.id": str(number),
            "process.roles": self.places[number].roles,
            "listeners": ",".join(listeners),
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.voters": ",".join(f"{voter}@{at}" for voter, at in self.voters.items()),
            "log.dirs": str(self.folder / f"data-{number}"),
            "min.insync.replicas": "2",
        }
        file = self.folder / f"{number}.properties"
        self.folder.mkdir(parents=True, exist_ok=True)
        file.write_text("".join(f"{key}={value}\n" for key, value in (keys | self.places[number].settings).items()))
        words = ["format", "-t", CLUSTER_ID, "-c", str(file)]
        if IS_KAFKA:
            brokers.java("kafka.tools.StorageTool", *words)
        else:
            subprocess.run([FLOWSTONE, *words], check=True, capture_output=True)
        command: list[str] = brokers.kafka_command(file) if IS_KAFKA else brokers.flowstone_command(file)
        return command

    def close(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()

    def flowstone(self, *words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([FLOWSTONE, *words, "--bootstrap-server", self.bootstrap], capture_output=True, text=True, check=False)

    def create(self, topic: str, replicas: list[int]) -> None:
        """With one partition."""
        self.admin.create_topics([NewTopic(topic, 1, replica_assignment=[replicas])])[topic].result()

    def is_whole(self, *, has_preferred_leaders: bool = False) -> bool:
        assert all(process.poll() is None for process in self.processes.values()), f"a node has ended; see {self.folder}"
        try:
            seen = self.admin.list_topics(timeout=10)
        except KafkaException:
            return False
        partitions = [partition for topic in seen.topics.values() for partition in topic.partitions.values()]
        are_led = all(it.leader in it.replicas[: 1 if has_preferred_leaders else None] for it in partitions)
        return len(seen.brokers) == len(self.brokers) and are_led and all(len(it.isrs) == len(it.replicas) for it in partitions)

    def restore(self) -> None:
        """Waits until all replicas are in sync, and elects the preferred leaders."""

        def is_restored() -> bool:
            if self.is_whole():
                self.flowstone("partitions", "elect")
            return self.is_whole(has_preferred_leaders=True)

        until(is_restored, what="that all replicas are in sync", pause=1)

    def active_controller(self) -> int:
        states = [json.loads(file.read_text()) for file in self.folder.glob("data-*/__cluster_metadata-0/quorum-state")]
        return int(max((state["leaderEpoch"], state["leaderId"]) for state in states)[1])

    def logged(self) -> str:
        return "".join(file.read_text(errors="replace") for file in self.folder.glob("*.log"))
