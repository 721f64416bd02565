"""Which node runs where, and the files and commands of each. Pure."""

import ipaddress
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import topology
from harness.certificates import PASSWORD

# Paths in a host's directory.
JARS = "kafka"
CA = "ca.pem"
KEYSTORE = "broker.p12"

CLUSTER_ID = "MkU3OEVBNTcwNTJENDM2Qg"
VOTERS = 3
# Less does not hold Kafka's heap and a page cache.
MEMORY_BYTES_MIN = 3 << 29
MEMORY_BYTES_MAX = 32 << 30
# As in the server.properties of the packages.
FLOWSTONE_MEMORY_PERCENT = 70
# Kafka's documentation has this heap and these flags, under "Java Version".
HEAP_MIB_MAX = 6 << 10
HEAP_MIB_MIN = 768
JVM = (
    "-XX:MetaspaceSize=96m",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:G1HeapRegionSize=16M",
    "-XX:MinMetaspaceFreeRatio=50",
    "-XX:MaxMetaspaceFreeRatio=80",
    "-XX:+ExplicitGCInvokesConcurrent",
)
LOG4J = "rootLogger.level=WARN\nrootLogger.appenderRef.out.ref=out\nappender.out.type=Console\nappender.out.name=out\nappender.out.target=SYSTEM_ERR\n"


@dataclass(frozen=True)
class Machine:
    """A host, as far as the layout needs to know it."""

    name: str
    address: str
    cores: Sequence[topology.Core]
    memory_bytes: int
    directories: Sequence[str]  # One on each drive. The first also has the programs.


@dataclass(frozen=True)
class Node:
    """A broker. The first three are also the controllers."""

    number: int
    machine: Machine
    port: int  # Its controller has the next one.
    cpus: Sequence[int]
    drives: Sequence[str]
    memory_bytes: int

    @property
    def folders(self) -> list[str]:
        """All that it writes is in them. The first has its configuration."""
        return [f"{drive}/node-{self.number}" for drive in self.drives]

    @property
    def log_dirs(self) -> list[str]:
        return [f"{folder}/data" for folder in self.folders]

    def path(self, name: str) -> str:
        return f"{self.machine.directories[0]}/{name}"


@dataclass(frozen=True)
class Layout:
    nodes: Sequence[Node]
    client_cpus: Mapping[str, Sequence[int]]  # By host.
    cores: int  # Of all brokers.


def endpoint(address: str, port: int) -> str:
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def alternative_name(address: str) -> str:
    """For a certificate."""
    try:
        return f"IP:{ipaddress.ip_address(address)}"
    except ValueError:
        return f"DNS:{address}"


def programs_of(daemon: Path) -> str:
    return f"flowstone-{zlib.crc32(bytes(daemon)):08x}"


def java(directory: str) -> list[str]:
    """Without these flags, a JVM writes to /tmp."""
    return ["java", "-XX:-UsePerfData", f"-Djava.io.tmpdir={directory}"]


def brokers_of_a_host(hosts: int, replicas: int) -> int:
    """A single host has all replicas."""
    return replicas if hosts == 1 else 1


def lay_out(brokers: Sequence[Machine], clients: Sequence[Machine], replicas: int, cores: int | None, memory_bytes: int | None, port: int) -> Layout:
    """`cores` are those of all brokers together. By default, they get all, or three quarters of a host that also has clients."""
    client_cpus = {machine.name: topology.cpus_of(machine.cores) for machine in clients}
    count = brokers_of_a_host(len(brokers), replicas)
    nodes: list[Node] = []
    used = 0
    for machine in brokers:
        is_shared = machine.name in client_cpus
        most = topology.counts_max(len(machine.cores)) if is_shared else len(machine.cores)
        usual = max(1, len(machine.cores) * 3 // 4) if is_shared else most
        own = max(1, cores // len(brokers)) if cores else usual
        if own > most:
            raise ValueError(f"CORES={cores} is too many: {machine.name} has {most} cores for brokers")
        allotment = topology.allot(machine.cores, own, count)
        if is_shared:
            client_cpus[machine.name] = allotment.clients
        quarters = 1 if is_shared else 3
        memory = memory_bytes or max(MEMORY_BYTES_MIN, min(MEMORY_BYTES_MAX, machine.memory_bytes * quarters // 4 // count))
        if memory * count > machine.memory_bytes:
            raise ValueError(f"{machine.name} has {machine.memory_bytes / 2**30:.1f} GiB of memory, and its brokers need {memory * count / 2**30:.1f}")
        for index, (cpus, drives) in enumerate(zip(allotment.brokers, topology.split(machine.directories, count), strict=True)):
            nodes.append(Node(len(nodes) + 1, machine, port + 2 * index, cpus, drives, memory))
        used += own
    return Layout(nodes, client_cpus, used)


def tuning(node: Node, is_kafka: bool) -> dict[str, object]:
    """The keys that an operator would choose for such a server."""
    if not is_kafka:
        memory = node.memory_bytes * FLOWSTONE_MEMORY_PERCENT // 100
        return {"flowstone.memory.bytes": memory, "flowstone.memory.pretouch": "true", "flowstone.metrics.listener": ""}
    cpus = len(node.cpus)
    threads = {"num.network.threads": max(3, cpus // 2), "num.io.threads": max(8, cpus), "num.replica.fetchers": max(1, cpus // 4)}
    # With -1, the kernel sizes the buffers. Kafka's defaults of 100 KiB and less would limit a fast network.
    return {**threads, **dict.fromkeys(("socket.send.buffer.bytes", "socket.receive.buffer.bytes", "replica.socket.receive.buffer.bytes"), -1)}


def properties(node: Node, nodes: Sequence[Node], *, is_kafka: bool, has_tls: bool) -> str:
    voters = nodes[: VOTERS if len(nodes) >= VOTERS else 1]
    protocol = "SSL" if has_tls else "PLAINTEXT"
    broker = f"BROKER://{endpoint(node.machine.address, node.port)}"
    controller = f"CONTROLLER://{endpoint(node.machine.address, node.port + 1)}"
    keys: dict[str, object] = {
        "process.roles": "broker,controller" if node in voters else "broker",
        "node.id": node.number,
        "controller.quorum.voters": ",".join(f"{it.number}@{endpoint(it.machine.address, it.port + 1)}" for it in voters),
        "listeners": f"{broker},{controller}" if node in voters else broker,
        "advertised.listeners": broker,
        "controller.listener.names": "CONTROLLER",
        "inter.broker.listener.name": "BROKER",
        "listener.security.protocol.map": f"BROKER:{protocol},CONTROLLER:{protocol}",
        "log.dirs": ",".join(node.log_dirs),
        "auto.create.topics.enable": "false",
        "offsets.topic.replication.factor": len(voters),
        "group.initial.rebalance.delay.ms": 0,
        "log.segment.delete.delay.ms": 1000,
    }
    if has_tls:
        keys |= {"ssl.keystore.type": "PKCS12", "ssl.keystore.location": node.path(KEYSTORE), "ssl.keystore.password": PASSWORD}
        keys |= {"ssl.truststore.type": "PEM", "ssl.truststore.location": node.path(CA)}
    return "".join(f"{key}={escaped(str(value))}\n" for key, value in (keys | tuning(node, is_kafka)).items())


def escaped(value: str) -> str:
    """Java reads a properties file as Latin-1."""
    return "".join(letter if letter.isascii() else f"\\u{ord(letter):04x}" for letter in value.replace("\\", "\\\\"))


def commands(node: Node, daemon: Path | None) -> tuple[list[str], list[str]]:
    """The commands that format and start a node. Without a daemon, the node is Kafka."""
    file = f"{node.folders[0]}/server.properties"
    formatting = ["format", "-t", CLUSTER_ID, "-c", file]
    if daemon:
        programs = node.path(programs_of(daemon))
        return [f"{programs}/flowstone", *formatting], [f"{programs}/flowstoned", "--config", file]
    heap = max(HEAP_MIB_MIN, min(HEAP_MIB_MAX, (node.memory_bytes >> 20) // 3))
    jvm = [*java(node.folders[0]), f"-Dlog4j2.configurationFile={node.folders[0]}/log4j2.properties", "-cp", f"{node.path(JARS)}/*"]
    return [*jvm, "-XX:TieredStopAtLevel=1", "kafka.tools.StorageTool", *formatting], [*jvm, f"-Xms{heap}m", f"-Xmx{heap}m", *JVM, "kafka.Kafka", file]
