"""A cluster with default settings on the hosts of a `Network`: Flowstone's, or Apache Kafka's with BROKER=kafka."""

import json
from dataclasses import dataclass, field
from pathlib import Path

from confluent_kafka.admin import NewTopic  # type: ignore[import-not-found]

from harness import broker as brokers
from harness.cluster import FLOWSTONE_ALONE, Cluster, Node
from harness.command import Command
from harness.namespaces import Network, address
from harness.places import FLOWSTONED
from harness.until import HANG_SECONDS, until

IS_KAFKA = brokers.chosen() is brokers.Kafka
# A node adds its id to these.
PORTS = {"broker": 9100, "controller": 9200}


@dataclass
class Place:
    """Where a node runs, and as what."""

    host: int
    roles: str
    settings: dict[str, str] = field(default_factory=dict)

    def endpoint(self, number: int, role: str) -> str:
        return f"{address(self.host)}:{PORTS[role] + number}"


class HostedNode(Node):
    """A node in the network namespace of its host."""

    def __init__(self, folder: Path, number: int, place: Place, voters: str, network: Network) -> None:
        self.place, self.network = place, network
        super().__init__(folder, number, place.roles, PORTS["broker"] + number, voters, {}, kafka=IS_KAFKA, daemon=FLOWSTONED, security=None)

    @property
    def bootstrap(self) -> str:
        return self.place.endpoint(self.number, "broker")

    def listeners(self) -> str:
        names = {"broker": "PLAINTEXT", "controller": "CONTROLLER"}
        return ",".join(f"{names[role]}://{self.place.endpoint(self.number, role)}" for role in self.role.split(","))

    def tuning(self) -> dict[str, str]:
        return {**FLOWSTONE_ALONE, "min.insync.replicas": "2", **self.place.settings}

    def command(self) -> list[str]:
        # Linux divides the CPUs between sessions, so a busy client or node does not starve the others.
        return ["setsid", *self.network.words(self.place.host), *super().command()]


class Hosts(Cluster):
    """The nodes of `places`, by id."""

    def __init__(self, folder: Path, network: Network, places: dict[int, Place]) -> None:
        voters = ",".join(f"{number}@{it.endpoint(number, 'controller')}" for number, it in places.items() if "controller" in it.roles)
        self.adopt({number: HostedNode(folder / f"node-{number}", number, it, voters, network) for number, it in places.items()})
        self.network, self.flowstone = network, Command(self.bootstrap)

    def start(self) -> None:
        for node in self.nodes.values():
            node.launch()
        until(self.replicated, 3 * HANG_SECONDS, "the start of the cluster", pause=0.5)

    def replicated(self) -> bool:
        assert all(node.alive() for node in self.nodes.values()), f"a node has ended:\n{self.warnings()}"
        return super().replicated()

    def create(self, topic: str, replicas: list[int]) -> None:
        """With one partition."""
        self.admin.create_topics([NewTopic(topic, 1, replica_assignment=[replicas])], request_timeout=HANG_SECONDS)[topic].result()

    def restore(self) -> None:
        """Waits until all replicas are in sync, and elects the preferred leaders."""

        def is_restored() -> bool:
            if not self.replicated():
                return False
            self.flowstone.run("partitions elect")
            seen = self.metadata()
            return seen is not None and all(it.leader == it.replicas[0] for topic in seen.topics.values() for it in topic.partitions.values())

        until(is_restored, what="that all replicas are in sync", pause=1)

    def quorum_leader(self) -> int:
        """By the files of the voters, which can be read during any fault of the network. -1 during an election."""
        states = [json.loads((node.data / "__cluster_metadata-0" / "quorum-state").read_text()) for node in self.controllers]
        return int(max((state["leaderEpoch"], state["leaderId"]) for state in states)[1])

    def logged(self) -> str:
        return "".join(node.log.read_text(errors="replace") for node in self.nodes.values())
