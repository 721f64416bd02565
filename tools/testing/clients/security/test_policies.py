"""A cluster with TLS in which a Rego policy decides, and whose nodes copy their audit logs to a topic. And an OPA server with HTTPS."""

import json
import ssl
import subprocess
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from harness.broker import Broker
from harness.certificates import Authority
from harness.places import FLOWSTONE, free_port
from harness.secured import HOSTS, Member, brokers_of, is_kafka
from harness.until import until

pytestmark = pytest.mark.skipif(is_kafka(), reason="Apache Kafka has neither Rego nor an audit log")

POLICY = """package kafka.authz

team := trim_prefix(input.requestContext.principal.name, "CN=")

allow if glob.match(concat("", [team, "-*"]), [], input.action.resourcePattern.name)

allow if input.action.operation == "IDEMPOTENT_WRITE"
"""
PARTITIONS = 2


@dataclass
class Scene:
    authority: Authority
    nodes: list[Member]

    def client(self, name: str) -> dict[str, str]:
        identity = self.authority.sign(name, f"/CN={name}")
        bootstrap = ",".join(node.bootstrap for node in self.nodes[1:])
        files = {"ssl.ca.location": self.authority.certificate, "ssl.certificate.location": identity.certificate, "ssl.key.location": identity.key}
        return {"bootstrap.servers": bootstrap, "security.protocol": "ssl", "log_level": "0"} | {key: str(file) for key, file in files.items()}


@pytest.fixture(scope="module")
def scene(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    """A controller and two brokers."""
    folder = tmp_path_factory.mktemp("policies")
    authority = Authority(folder / "ca")
    policy = folder / "kafka.rego"
    policy.write_text(POLICY)
    ports = [free_port() for _ in range(3)]
    nodes = []
    for number, role in enumerate(["controller", "broker", "broker"], 1):
        settings = {
            "authorizer.class.name": "org.openpolicyagent.kafka.OpaAuthorizer",
            "flowstone.opa.policy.path": str(policy),
            "super.users": ";".join(["User:CN=admin", *(f"User:CN=node-{each},O=Acme" for each in (1, 2, 3))]),
            "flowstone.audit.dir": str(folder / f"audit-{number}"),
            "flowstone.audit.topic": "audit",
            "num.partitions": str(PARTITIONS),
        }
        nodes.append(Member(folder / f"node-{number}", authority, number, role, ports[number - 1], f"1@127.0.0.1:{ports[0]}", settings))
    try:
        for node in nodes:
            node.launch()
        scene = Scene(authority, nodes)
        admin = AdminClient(scene.client("admin"))
        until(lambda: brokers_of(admin) == 2, 60, "both brokers")
        yield scene
    finally:
        for node in nodes:
            if node.alive():
                node.kill()


def created(admin: AdminClient, topic: str, replicas: int = 2) -> int:
    try:
        admin.create_topics([NewTopic(topic, 2, replicas)])[topic].result(30)
    except KafkaException as refused:
        return int(refused.args[0].code())
    return int(KafkaError.NO_ERROR)


def test_a_team_uses_its_own_topics_and_groups(scene: Scene) -> None:
    shop = scene.client("shop")
    admin = AdminClient(shop)
    assert [created(admin, "shop-orders"), created(admin, "bank-orders")] == [KafkaError.NO_ERROR, KafkaError.TOPIC_AUTHORIZATION_FAILED]
    errors: dict[str, int | None] = {}
    producer = Producer(shop | {"enable.idempotence": "true"})
    for topic in ("shop-orders", "audit"):
        producer.produce(topic, b"1", on_delivery=lambda error, message: errors.update({message.topic(): error and error.code()}))
        assert producer.flush(60) == 0
    assert errors == {"shop-orders": None, "audit": KafkaError.TOPIC_AUTHORIZATION_FAILED}
    consumer = Consumer(shop | {"group.id": "shop-readers", "auto.offset.reset": "earliest"})
    consumer.subscribe(["shop-orders"])
    assert until(lambda: consumer.poll(0.5), 60, "the record").value() == b"1"
    consumer.commit(asynchronous=False)
    assert list(admin.list_topics(timeout=30).topics) == ["shop-orders"]
    assert [group.group_id for group in admin.list_consumer_groups().result(30).valid] == ["shop-readers"]
    consumer.close()


def test_the_topic_proves_the_log_of_each_node_across_a_restart(scene: Scene, tmp_path: Path) -> None:
    keys = scene.client("admin")
    admin = AdminClient(keys)
    assert created(admin, "noted") == KafkaError.NO_ERROR
    until(lambda: "audit" in admin.list_topics(timeout=30).topics, 60, "the topic")
    scene.nodes[2].stop()
    scene.nodes[2].launch()
    consumer = Consumer(keys | {"group.id": "auditor", "enable.auto.commit": "false"})
    consumer.assign([TopicPartition("audit", index, OFFSET_BEGINNING) for index in range(PARTITIONS)])
    values: list[bytes] = []

    def has_all() -> bool:
        values.extend(message.value() for message in consumer.consume(1000, 0.5) if not message.error())
        lines: list[dict[str, Any]] = [json.loads(value) for value in values]
        wanted = [{"node": 1, "event": "change", "name": "noted"}, {"node": 2, "event": "login"}, {"node": 3, "event": "stop"}]
        return all(any(fields.items() <= line.items() for line in lines) for fields in wanted)

    until(has_all, 90, "the lines of all nodes")
    consumer.close()

    def verify(lines: list[bytes]) -> subprocess.CompletedProcess[str]:
        copy = tmp_path / "audit.jsonl"
        copy.write_bytes(b"".join(line + b"\n" for line in lines))
        return subprocess.run([str(FLOWSTONE), "audit", "verify", "--json", "--from-topic", str(copy)], capture_output=True, text=True, check=False, timeout=60)

    whole = verify(values)
    assert whole.returncode == 0, whole.stderr
    assert [(row["node"], row["first"]) for row in json.loads(whole.stdout)] == [(1, 1), (2, 1), (3, 1)]
    cut = verify([value for value in values if not value.startswith(b'{"number":2,')])
    assert (cut.returncode, "number 3 instead of 2" in cut.stderr) == (5, True), cut.stderr


class Opa(BaseHTTPRequestHandler):
    """Allows the topic `open` to librdkafka's clients."""

    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        asked = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["input"]
        software = asked["requestContext"]["clientInformation"]["softwareName"]
        body = json.dumps({"result": asked["action"]["resourcePattern"]["name"] == "open" and software == "confluent-kafka-python"}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.mark.parametrize("is_trusted", [True, False])
def test_a_server_with_https_counts_only_if_it_is_trusted(new_broker: Callable[..., Broker], tmp_path: Path, is_trusted: bool) -> None:
    authority = Authority(tmp_path / "ca")
    identity = authority.sign("opa", "/CN=opa", HOSTS)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(identity.certificate, identity.key)
    with ThreadingHTTPServer(("127.0.0.1", 0), Opa) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        trusted = authority if is_trusted else Authority(tmp_path / "other", "Other CA")
        settings = {
            "authorizer.class.name": "org.openpolicyagent.kafka.OpaAuthorizer",
            "opa.authorizer.url": f"https://localhost:{server.server_port}/v1/data/kafka/authz/allow",
            "opa.authorizer.truststore.path": str(trusted.certificate),
        }
        admin = AdminClient({"bootstrap.servers": new_broker(settings=settings).start().bootstrap})
        codes = [created(admin, topic, 1) for topic in ("open", "closed")]
        server.shutdown()
    assert codes == [KafkaError.NO_ERROR if is_trusted else KafkaError.TOPIC_AUTHORIZATION_FAILED, KafkaError.TOPIC_AUTHORIZATION_FAILED]
