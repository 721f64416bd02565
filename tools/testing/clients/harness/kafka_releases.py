"""Three combined nodes of an older Apache Kafka, with TLS, SCRAM and ACLs. Flowstone can take over each with the same file."""

from pathlib import Path

from harness import broker as brokers
from harness.cluster import CLUSTER_ID, FLOWSTONE_ALONE, SETTINGS, Cluster, Node, Security
from harness.command import PATIENT, Command
from harness.places import CLIENTS, FLOWSTONED, KAFKA_3_9_LIBS, free_port
from harness.until import until

# `setup.sh older-jars` brings the releases after 3.9.
LIBS = {"3.9": KAFKA_3_9_LIBS} | {release: CLIENTS / "older-kafka" / f"libs-{release}" for release in ("4.0", "4.1", "4.2")}
KEYS = SETTINGS | {
    "process.roles": "broker,controller",
    "controller.listener.names": "CONTROLLER",
    # The controllers of these releases have no SCRAM.
    "listener.security.protocol.map": "CONTROLLER:SSL,SASL_SSL:SASL_SSL",
    "listener.name.controller.ssl.client.auth": "required",
    "super.users": "User:nodes;User:CN=node",
    # On a busy machine, a JVM would otherwise lose its leadership by chance. Each stop here is a controlled one.
    "controller.quorum.fetch.timeout.ms": "15000",
    "controller.quorum.request.timeout.ms": "15000",
    "broker.session.timeout.ms": "30000",
    "transaction.state.log.num.partitions": "2",
    "log.cleaner.dedupe.buffer.size": str(2 << 20),
    "log.cleaner.backoff.ms": "2000",
}
START_SECONDS_MAX = 300  # Three JVMs start at once.


class Combined(Node):
    """One node. Its server.properties stays as it is when the program changes."""

    def __init__(self, folder: Path, number: int, ports: tuple[int, int], keys: dict[str, str], libs: Path, security: Security) -> None:
        brokers.Broker.__init__(self, folder)
        self.number, self.role, self.libs, self.daemon = number, KEYS["process.roles"], libs, FLOWSTONED
        self.port, controller_port = ports
        self.kafka = True
        self.admin = Command(self.bootstrap, "--command-config", str(security.command_config), *PATIENT)
        self.properties = folder / "server.properties"
        listeners = f"SASL_SSL://{self.bootstrap},CONTROLLER://127.0.0.1:{controller_port}"
        own = {"node.id": str(number), "listeners": listeners, "advertised.listeners": listeners, "log.dirs": str(self.data)}
        with_scram = {key: value for key, value in security.server.items() if "controller" not in key}
        lines = with_scram | KEYS | keys | own | FLOWSTONE_ALONE | {"flowstone.shards": "2"}
        self.properties.write_text("".join(f"{key}={value}\n" for key, value in lines.items()))

    def configure(self, *, kafka: bool) -> None:
        self.kafka = kafka

    def command(self) -> list[str]:
        program, *words = super().command()
        # The last option of a kind counts.
        at = words.index("-cp") if self.kafka else 0
        small = ["-Xms64m", "-Xmx256m", "-XX:-UseG1GC", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"] if self.kafka else []
        return [program, *words[:at], *small, *words[at:]]

    def wait_for_answer(self) -> Combined:
        until(lambda: not self.alive() or self.admin.run("cluster api-versions").returncode == 0, START_SECONDS_MAX, f"the start of {self}", pause=1)
        assert self.alive(), self.log_tail()
        return self


class OlderKafka(Cluster):
    """The nodes 1 to 3, which are formatted and do not run yet."""

    def __init__(self, folder: Path, release: str, *, has_static_voters: bool) -> None:
        self.security = Security(folder / "ca")
        ports = {number: (free_port(), free_port()) for number in (1, 2, 3)}
        voters = {number: f"127.0.0.1:{port}" for number, (_, port) in ports.items()}
        if has_static_voters:
            quorum = {"controller.quorum.voters": ",".join(f"{number}@{address}" for number, address in voters.items())}
            options = []
        else:
            quorum = {"controller.quorum.bootstrap.servers": ",".join(voters.values())}
            options = ["--initial-controllers", ",".join(f"{number}@{address}:{number}EXY6aqzQY-32P5TStzaFg" for number, address in voters.items())]
        nodes: dict[int, Node] = {}
        for number, pair in ports.items():
            nodes[number] = node = Combined(folder / f"node-{number}", number, pair, quorum, LIBS[release], self.security)
            words = ["format", "-t", CLUSTER_ID, "-c", str(node.properties), *self.security.format_words, *options]
            brokers.java("kafka.tools.StorageTool", *words, libs=node.libs)
        self.adopt(nodes, security=self.security)
        self.command = Command(self.bootstrap, "--command-config", str(self.security.command_config), *PATIENT)

    def active_controller(self) -> Node:
        return self.nodes[self.command("cluster quorum")["leader"]]

    def wait_until_healthy(self) -> None:
        """Until all brokers serve, and all replicas are in sync."""
        until(lambda: self.replicated() and self.command.run("cluster health").returncode == 0, START_SECONDS_MAX, "a healthy cluster", pause=1)
