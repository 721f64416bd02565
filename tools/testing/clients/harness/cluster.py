"""A cluster of controllers and brokers as child processes on this machine: Flowstone's, or Apache Kafka's with BROKER=kafka.

Nodes are configured as an operator does it: a server.properties each, formatted with the same cluster id, with static voters.
"""

import itertools
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from confluent_kafka import KafkaError, KafkaException  # type: ignore[import-not-found]
from confluent_kafka.admin import AdminClient, ClusterMetadata, NewTopic  # type: ignore[import-not-found]

from harness import broker as brokers
from harness.certificates import Authority
from harness.places import FLOWSTONED, KAFKA_LIBS, free_port
from harness.tools import Tools
from harness.until import HANG_SECONDS, until

CLUSTER_ID = "MkU3OEVBNTcwNTJENDM2Qg"
SETTINGS = {
    "default.replication.factor": "3",
    "min.insync.replicas": "2",
    "offsets.topic.num.partitions": "4",
    "transaction.state.log.replication.factor": "3",
    "transaction.state.log.min.isr": "2",
    "group.initial.rebalance.delay.ms": "0",
}
# Six nodes share this machine.
FLOWSTONE_ALONE = {"flowstone.metrics.listener": "", "flowstone.memory.bytes": str(128 << 20)}
SHARDS = {"controller": "1", "broker": "2"}
LOGIN_MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule required"
SCRAM = "SCRAM-SHA-512"
WHOLE_SECONDS_MAX = 40
LAG_MAX = 3  # Records of the metadata log: the active controller writes one twice a second.


class Security:
    """TLS and SCRAM on all listeners, and ACLs. The user `nodes` is a super user, and exists from the start."""

    def __init__(self, folder: Path) -> None:
        self.authority = Authority(folder)
        self.format_words = ["--add-scram", f"{SCRAM}=[name=nodes,password={self.password('nodes')}]"]
        jaas = f'{LOGIN_MODULE} username="nodes" password="{self.password("nodes")}";'
        trust = {"ssl.truststore.type": "PEM", "ssl.truststore.location": str(self.authority.certificate)}
        self.server = trust | self.authority.sign("node", "/CN=node", "IP:127.0.0.1").keys()
        self.server |= {
            "listener.security.protocol.map": "CONTROLLER:SASL_SSL,SASL_SSL:SASL_SSL",
            "security.inter.broker.protocol": "SASL_SSL",
            "sasl.enabled.mechanisms": SCRAM,
            "sasl.mechanism.inter.broker.protocol": SCRAM,
            "sasl.mechanism.controller.protocol": SCRAM,
            "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config": jaas,
            "listener.name.controller.scram-sha-512.sasl.jaas.config": jaas,
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:nodes",
        }
        self.command_config = folder / "nodes.properties"
        client = trust | {"security.protocol": "SASL_SSL", "sasl.mechanism": SCRAM, "sasl.jaas.config": jaas}
        self.command_config.write_text("".join(f"{key}={value}\n" for key, value in client.items()))

    def password(self, user: str) -> str:
        return f"secret-of-{user}"

    def login(self, user: str) -> dict[str, str]:
        """The settings of a librdkafka client."""
        return {
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": str(self.authority.certificate),
            "sasl.mechanism": SCRAM,
            "sasl.username": user,
            "sasl.password": self.password(user),
        }


class Node(brokers.Broker):
    """One process of the cluster: a controller or a broker."""

    def __init__(
        self,
        folder: Path,
        number: int,
        role: str,
        port: int,
        voters: str,
        settings: dict[str, str],
        *,
        kafka: bool,
        daemon: Path,
        security: Security | None,
        libs: Path = KAFKA_LIBS,
    ) -> None:
        super().__init__(folder, SETTINGS | settings)
        self.number, self.role, self.port, self.voters = number, role, port, voters
        self.properties = folder / "server.properties"
        self.daemon, self.security, self.starts, self.libs = daemon, security, 0, libs
        self.configure(kafka=kafka)
        words = ["format", "-t", CLUSTER_ID, "-c", str(self.properties), *(security.format_words if security else [])]
        if kafka:
            brokers.java("kafka.tools.StorageTool", *words, libs=libs)
        else:
            subprocess.run([daemon.with_name("flowstone"), *words], check=True, capture_output=True, timeout=60)

    def configure(self, *, kafka: bool) -> None:
        """Writes its server.properties, for Apache Kafka or for Flowstone."""
        self.kafka, self.clean_exit = kafka, 143 if kafka else 0
        keys = {
            "process.roles": self.role,
            "node.id": str(self.number),
            "controller.quorum.voters": self.voters,
            "listeners": self.listeners(),
            "controller.listener.names": "CONTROLLER",
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
        }
        keys = {"log.dirs": str(self.data)} | self.tuning() | keys | (self.security.server if self.security else {})
        self.properties.write_text("".join(f"{key}={value}\n" for key, value in keys.items()))

    def listeners(self) -> str:
        name = "CONTROLLER" if self.role == "controller" else "SASL_SSL" if self.security else "PLAINTEXT"
        return f"{name}://{self.bootstrap}"

    def tuning(self) -> dict[str, str]:
        """The keys in which it differs from the defaults."""
        own = {} if self.kafka else FLOWSTONE_ALONE | {"flowstone.shards": SHARDS[self.role]}
        return {**own, **self.settings}

    def wait_for_answer(self) -> Node:
        """A listener with TLS does not answer the plaintext request of the base class, so the log tells."""
        if self.security is None:
            super().wait_for_answer()
        else:
            self.starts += 1
            until(lambda: not self.alive() or self.log.read_text().count('"message":"ready"') == self.starts, what=f"the start of {self}")
            assert self.alive(), self.log_tail()
        return self

    def change_to(self, *, kafka: bool) -> None:
        """The other program takes over its directory."""
        self.stop()
        self.configure(kafka=kafka)
        self.start()

    def __str__(self) -> str:
        return f"{self.role} {self.number}"

    def command(self) -> list[str]:
        command: list[str] = brokers.kafka_command(self.properties, self.libs) if self.kafka else [str(self.daemon), "--config", str(self.properties)]
        return command


class Cluster:
    """Controllers 1 to 3 and brokers 4 to 6. `tools` are Apache Kafka's, which tell who leads the metadata quorum."""

    def __init__(
        self,
        folder: Path,
        tools: Tools | None = None,
        settings: dict[str, str] | None = None,
        *,
        kafka: bool | None = None,
        daemon: Path = FLOWSTONED,
        security: Security | None = None,
        libs: Path = KAFKA_LIBS,
    ) -> None:
        kafka = brokers.chosen() is brokers.Kafka if kafka is None else kafka
        roles = ["controller"] * 3 + ["broker"] * 3
        ports = [free_port() for _ in roles]
        voters = ",".join(f"{number}@127.0.0.1:{port}" for number, port in enumerate(ports[:3], 1))
        nodes = {
            number: Node(folder / f"node-{number}", number, role, port, voters, settings or {}, kafka=kafka, daemon=daemon, security=security, libs=libs)
            for number, (role, port) in enumerate(zip(roles, ports, strict=True), 1)
        }
        self.adopt(nodes, tools, security)

    def adopt(self, nodes: dict[int, Node], tools: Tools | None = None, security: Security | None = None) -> None:
        """Makes these nodes the cluster."""
        self.nodes = nodes
        self.controllers = [node for node in self.nodes.values() if "controller" in node.role]
        self.brokers = [node for node in self.nodes.values() if "broker" in node.role]
        self.bootstrap = ",".join(node.bootstrap for node in self.brokers)
        self.tools = tools
        self.changes = itertools.count(1)
        self.client = {"bootstrap.servers": self.bootstrap, "log_level": 0} | (security.login("nodes") if security else {})
        self.admin = AdminClient(self.client | {"socket.timeout.ms": 3000, "reconnect.backoff.max.ms": 500})

    @property
    def pids(self) -> list[int]:
        """The processes of all nodes."""
        return [pid for node in self.nodes.values() for pid in node.pids]

    def start(self) -> None:
        """Returns once every node answers, and the brokers know of each other."""
        for node in self.nodes.values():
            node.launch()
        for node in self.nodes.values():
            node.wait_for_answer()
        until(self.replicated, HANG_SECONDS, "the brokers' registration")

    def close(self) -> None:
        """Ends every process at once, also a paused one. The data stay."""
        for node in self.nodes.values():
            if node.alive():
                node.kill()

    def stop_brokers(self) -> None:
        """SIGTERM to all at once, as when a site is shut down."""
        with ThreadPoolExecutor() as pool:
            list(pool.map(Node.stop, self.brokers))

    def unequal_replicas(self, topic: str) -> list[str]:
        """The partitions whose log files differ between the brokers, which are stopped: followers keep the bytes of their leader."""

        def log(node: Node, partition: str) -> bytes:
            return b"".join(file.read_bytes() for file in sorted((node.data / partition).glob("*.log")))

        partitions = sorted(folder.name for folder in self.brokers[0].data.glob(f"{topic}-*"))
        return [partition for partition in partitions if len({log(node, partition) for node in self.brokers}) > 1]

    def tool(self, name: str, *words: str) -> str:
        """What a tool of Apache Kafka prints."""
        assert self.tools is not None, "the cluster was made without tools"
        printed: str = self.tools.run(name, *words, bootstrap=self.bootstrap).out
        return printed

    def active_controller(self) -> Node:
        status = self.tool("kafka-metadata-quorum", "describe", "--status")
        found = re.search(r"^LeaderId:\s+(\d+)$", status, re.M)
        if found is None:
            raise AssertionError(f"kafka-metadata-quorum names no leader:\n{status}")
        return self.nodes[int(found[1])]

    def controllers_follow(self, since: float) -> bool:
        """Whether every controller has the end of the metadata log, and has asked for it after `since`, a time of the wall clock."""
        rows = [row.split() for row in self.tool("kafka-metadata-quorum", "describe", "--replication").splitlines()[1:]]
        voters = [row for row in rows if row and row[-1] in ("Leader", "Follower")]
        return len(voters) == len(self.controllers) and all(int(lag) <= LAG_MAX and int(asked) > since * 1000 for _, _, _, lag, asked, _, _ in voters)

    def metadata(self, topic: str | None = None) -> ClusterMetadata | None:
        """What some broker knows of the cluster; nothing where it does not answer."""
        try:
            return self.admin.list_topics(topic, timeout=10) if topic else self.admin.list_topics(timeout=10)
        except KafkaException:
            return None

    def leaders(self, topic: str) -> list[int]:
        """The number of the leader of each partition; -1 where there is none."""
        seen = until(lambda: self.metadata(topic), HANG_SECONDS, "the metadata")
        return [partition.leader for _, partition in sorted(seen.topics[topic].partitions.items())]

    def leader(self, topic: str, partition: int) -> Node:
        return self.nodes[until(lambda: max(self.leaders(topic)[partition], 0), HANG_SECONDS, f"a leader of {topic}-{partition}")]

    def wait_for_other_leader(self, topic: str, lost: Node) -> Node:
        """Waits until `lost` leads nothing, and every partition has a leader. Returns that of partition 0."""
        until(lambda: not {-1, lost.number} & set(self.leaders(topic)), WHOLE_SECONDS_MAX, f"another leader than {lost}")
        return self.leader(topic, 0)

    def replicated(self) -> bool:
        """Whether every broker is there, and every replica in sync."""
        seen = self.metadata()
        if seen is None:
            return False
        partitions = [partition for topic in seen.topics.values() for partition in topic.partitions.values()]
        return len(seen.brokers) == len(self.brokers) and all(len(p.isrs) == len(p.replicas) and p.leader in p.isrs for p in partitions)

    def wait_until_whole(self, since: float | None = None) -> None:
        """Until no partition is under-replicated; with `since`, until the controllers follow too."""
        until(self.replicated, WHOLE_SECONDS_MAX, "that every replica is in sync")
        if since is not None:
            until(lambda: self.controllers_follow(since), WHOLE_SECONDS_MAX, "that every controller has the metadata log")

    def create_topic(self, name: str, partitions: int) -> None:
        """With three replicas. Tries again until a controller did it."""
        deadline = time.monotonic() + WHOLE_SECONDS_MAX
        while True:
            try:
                self.admin.create_topics([NewTopic(name, partitions, 3)], request_timeout=10)[name].result()
                return
            except KafkaException as error:
                if error.args[0].code() == KafkaError.TOPIC_ALREADY_EXISTS:
                    return  # By an attempt whose answer was lost.
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.05)

    def change_metadata(self) -> None:
        """Creates a topic that nobody uses: that needs the active controller and a majority."""
        self.create_topic(f"change-{next(self.changes)}", 1)

    def warnings(self, lines: int = 12) -> str:
        """The last warnings and errors in the log of each node."""
        found = []
        for node in self.nodes.values():
            logged = node.log.read_text(errors="replace").splitlines() if node.log.exists() else []
            found += [f"-- {node}", *[line for line in logged if re.search(r"\b(WARN|ERROR)\b|panicked", line)][-lines:]]
        return "\n".join(found)
