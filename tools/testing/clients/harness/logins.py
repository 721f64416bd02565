"""Nodes whose listeners all want a login, and Kafka's and Flowstone's tools with client properties."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness import broker as brokers
from harness.places import FLOWSTONE, KAFKA_LIBS, free_port
from harness.tools import LOGGING, QUICK_START

CLUSTER = "MkU3OEVBNTcwNTJENDM2Qg"
ON_KAFKA = brokers.chosen() is brokers.Kafka
AUTHORIZER = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"}


def write(file: Path, keys: dict[str, str]) -> Path:
    file.write_text("".join(f"{key}={value}\n" for key, value in keys.items()))
    return file


def run(*words: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run([str(word) for word in words], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=180, check=False)


def java(main: str, *words: str | Path) -> subprocess.CompletedProcess[str]:
    """In a JVM of its own, which sees JAVA_TOOL_OPTIONS."""
    return run("java", *QUICK_START, LOGGING, "-cp", f"{KAFKA_LIBS}/*", main, *words)


class Node(brokers.Broker):
    """A node of the broker under test. Both kinds get the same file."""

    def __init__(self, folder: Path, port: int, keys: dict[str, str]) -> None:
        super().__init__(folder)
        self.port = port
        self.properties = write(folder / "server.properties", brokers.SETTINGS | brokers.FLOWSTONE_ALONE | keys | {"log.dirs": str(folder / "data")})
        words = ["format", "-t", CLUSTER, "-c", str(self.properties)]
        done = java("kafka.tools.StorageTool", *words) if ON_KAFKA else run(FLOWSTONE, *words)
        assert done.returncode == 0, done.stdout + done.stderr

    def command(self) -> list[str]:
        make = brokers.kafka_command if ON_KAFKA else brokers.flowstone_command
        return list(make(self.properties))


@contextmanager
def broker_with_controller(folder: Path, keys: dict[str, str], host: str = "127.0.0.1") -> Iterator[Node]:
    """A broker with the listener BROKER, and a controller in another process. `keys` may change the protocols from SASL_PLAINTEXT."""
    of_controller, of_broker = free_port(), free_port()
    common = {
        "controller.quorum.voters": f"1@{host}:{of_controller}",
        "controller.listener.names": "CONTROLLER",
        "listener.security.protocol.map": "BROKER:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
        "flowstone.memory.bytes": str(128 << 20),
    }
    controller = {"process.roles": "controller", "node.id": "1", "listeners": f"CONTROLLER://127.0.0.1:{of_controller}"}
    controller["advertised.listeners"] = f"CONTROLLER://{host}:{of_controller}"
    broker = {
        "process.roles": "broker",
        "node.id": "2",
        "listeners": f"BROKER://127.0.0.1:{of_broker}",
        "advertised.listeners": f"BROKER://{host}:{of_broker}",
        "inter.broker.listener.name": "BROKER",
    }
    nodes = [Node(folder / "controller", of_controller, common | controller | keys), Node(folder / "broker", of_broker, common | broker | keys)]
    try:
        for node in nodes:
            node.launch()
        for node in nodes:
            node.wait_for_answer()
        yield nodes[1]
    finally:
        for node in nodes:
            if node.alive():
                node.kill()


def of_both(mechanism: str, keys: dict[str, str]) -> dict[str, str]:
    """Nodes and clients log in by one mechanism, with these keys on both listeners."""
    own = {f"listener.name.{listener}.{mechanism.lower()}.{key}": value for listener in ("broker", "controller") for key, value in keys.items()}
    return own | dict.fromkeys(("sasl.enabled.mechanisms", "sasl.mechanism.inter.broker.protocol", "sasl.mechanism.controller.protocol"), mechanism)


def client_file(file: Path, mechanism: str, jaas: str, more: dict[str, str] | None = None) -> Path:
    return write(file, {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": mechanism, "sasl.jaas.config": jaas} | (more or {}))
