"""A node with TLS listeners: Flowstone, or Apache Kafka with the same server.properties."""

import subprocess
from pathlib import Path

from confluent_kafka import KafkaException  # type: ignore[import-not-found]
from confluent_kafka.admin import AdminClient  # type: ignore[import-not-found]

from harness import broker as brokers
from harness.certificates import Authority, Identity
from harness.places import FLOWSTONE, free_port

CLUSTER_ID = "MkU3OEVBNTcwNTJENDM2Qg"
HOSTS = "DNS:localhost,IP:127.0.0.1"


def is_kafka() -> bool:
    return brokers.chosen() is brokers.Kafka


def formatted(folder: Path, keys: dict[str, str]) -> Path:
    """Writes a server.properties, and formats the log directory that it names."""
    properties = folder / "server.properties"
    properties.write_text("".join(f"{key}={value}\n" for key, value in keys.items()))
    words = ["format", "-t", CLUSTER_ID, "-c", str(properties)]
    if is_kafka():
        brokers.java("kafka.tools.StorageTool", *words)
    else:
        subprocess.run([str(FLOWSTONE), *words], check=True, capture_output=True, timeout=60)
    return properties


def brokers_of(admin: AdminClient) -> int:
    """How many brokers a client sees."""
    try:
        return len(admin.list_topics(timeout=1).brokers)
    except KafkaException:
        return 0


def command(properties: Path) -> list[str]:
    words: list[str] = (brokers.kafka_command if is_kafka() else brokers.flowstone_command)(properties)
    return words


class Secured(brokers.Broker):
    """Clients of `SSL` need no certificate, those of `MUTUAL` do. Its controller and its own connections have TLS, too."""

    def __init__(self, folder: Path, authority: Authority, settings: dict[str, str]) -> None:
        super().__init__(folder)
        self.kafka = is_kafka()
        self.authority = authority
        self.tls, self.mutual, controller = free_port(), free_port(), free_port()
        self.identity = authority.sign("broker", "/O=Acme/CN=broker", HOSTS)
        keys = (
            brokers.SETTINGS
            | (brokers.KAFKA_ALONE if self.kafka else brokers.FLOWSTONE_ALONE)
            | {
                "process.roles": "broker,controller",
                "node.id": "1",
                "controller.quorum.voters": f"1@127.0.0.1:{controller}",
                "controller.listener.names": "CONTROLLER",
                "listeners": f"PLAINTEXT://127.0.0.1:{self.port},SSL://127.0.0.1:{self.tls},MUTUAL://127.0.0.1:{self.mutual},CONTROLLER://127.0.0.1:{controller}",
                "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SSL:SSL,MUTUAL:SSL,CONTROLLER:SSL",
                "inter.broker.listener.name": "SSL",
                "log.dirs": str(self.data),
                **self.identity.keys(),
                "ssl.truststore.type": "PEM",
                "ssl.truststore.location": str(authority.certificate),
                "listener.name.mutual.ssl.client.auth": "required",
            }
            | settings
        )
        self.properties = formatted(folder, keys)

    def command(self) -> list[str]:
        return command(self.properties)

    def client_properties(self, identity: Identity | None = None) -> Path:
        """A file for the tools of Apache Kafka."""
        keys = {"security.protocol": "SSL", "ssl.truststore.type": "PEM", "ssl.truststore.location": str(self.authority.certificate)}
        if identity:
            keys |= identity.keys()
        file: Path = self.folder / ("mutual.properties" if identity else "client.properties")
        file.write_text("".join(f"{key}={value}\n" for key, value in keys.items()))
        return file


class Member(brokers.Broker):
    """A node of a cluster that has TLS listeners only. Its clients need a certificate, and so do the other nodes."""

    def __init__(self, folder: Path, authority: Authority, number: int, role: str, port: int, voters: str, settings: dict[str, str] | None = None) -> None:
        super().__init__(folder)
        self.port = port
        self.identity = identity = authority.sign(f"node-{number}", f"/O=Acme/CN=node-{number}", HOSTS)
        listener = "CONTROLLER" if role == "controller" else "SSL"
        keys = (
            brokers.SETTINGS
            | ({} if is_kafka() else brokers.FLOWSTONE_ALONE | {"flowstone.memory.bytes": str(128 << 20)})
            | {
                "process.roles": role,
                "node.id": str(number),
                "controller.quorum.voters": voters,
                "controller.listener.names": "CONTROLLER",
                "listeners": f"{listener}://127.0.0.1:{port}",
                "listener.security.protocol.map": "SSL:SSL,CONTROLLER:SSL",
                "security.inter.broker.protocol": "SSL",
                "log.dirs": str(self.data),
                **identity.keys(),
                "ssl.truststore.type": "PEM",
                "ssl.truststore.location": str(authority.certificate),
                "ssl.client.auth": "required",
            }
            | (settings or {})
        )
        self.properties = formatted(folder, keys)

    def command(self) -> list[str]:
        return command(self.properties)
