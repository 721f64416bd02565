"""A server.properties as people save it: the broker starts with it and takes its values."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, ConfigResource
from harness import broker as brokers
from harness.cluster import CLUSTER_ID
from harness.places import FLOWSTONE, free_port
from harness.until import HANG_SECONDS, until

AS_SAVED = """\
# Lager Süd
broker.rack=Süd
log.cleanup.policy=delete,delete
max.request.size=2000000
acks=all
bootstrap.servers=127.0.0.1:{port}
\N{NO-BREAK SPACE}
num.partitions\N{NO-BREAK SPACE}=1
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:{controller_port}
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller_port}
log.dirs={data}
"""


class StaticNode(brokers.Broker):
    """One combined node with static voters. Its file is in ISO 8859-1."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.kafka = brokers.chosen() is brokers.Kafka
        self.properties = folder / "server.properties"
        text = AS_SAVED.format(port=self.port, controller_port=free_port(), data=self.data)
        own = brokers.KAFKA_ALONE if self.kafka else brokers.FLOWSTONE_ALONE
        self.properties.write_text(text + "".join(f"{key}={value}\n" for key, value in own.items()), encoding="latin-1")
        words = ["format", "-t", CLUSTER_ID, "-c", str(self.properties)]
        if self.kafka:
            brokers.java("kafka.tools.StorageTool", *words)
        else:
            subprocess.run([str(FLOWSTONE), *words], check=True, timeout=60)

    def command(self) -> list[str]:
        command: list[str] = brokers.kafka_command(self.properties) if self.kafka else brokers.flowstone_command(self.properties)
        return command

    def admin(self) -> AdminClient:
        """A client, once the broker is registered."""
        admin = AdminClient({"bootstrap.servers": self.bootstrap})
        until(lambda: admin.list_topics(timeout=HANG_SECONDS).brokers, what="the broker's registration")
        return admin


@pytest.fixture(scope="module")
def node(run_folder: Path) -> Iterator[StaticNode]:
    node = StaticNode(run_folder / "configs")
    node.start()
    yield node
    node.close()


def test_latin_1_is_read(node: StaticNode) -> None:
    admin = node.admin()
    (described,) = admin.describe_cluster(request_timeout=HANG_SECONDS).result(HANG_SECONDS).nodes
    assert described.rack == "Süd"


def test_a_value_may_be_twice_in_a_list(node: StaticNode) -> None:
    admin = node.admin()
    (described,) = admin.describe_configs([ConfigResource("broker", "1")], request_timeout=HANG_SECONDS).values()
    assert set(described.result(HANG_SECONDS)["log.cleanup.policy"].value.split(",")) == {"delete"}


def test_a_stop_leaves_kafkas_marker_and_static_voters_start_again(node: StaticNode) -> None:
    node.admin()
    node.stop()
    marker = json.loads((node.data / ".kafka_cleanshutdown").read_text())
    assert set(marker) == {"version", "brokerEpoch"}
    assert marker["version"] == 0
    assert marker["brokerEpoch"] >= 0
    node.start()
    admin = node.admin()
    assert admin.list_topics(timeout=HANG_SECONDS).cluster_id == CLUSTER_ID
