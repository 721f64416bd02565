"""The broker's schema registry over HTTP: the protocol, logins, ACLs, the audit log, and the protection of `_schemas`."""

import base64
import http.client
import json
import socket
import ssl
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import KafkaException, Producer, TopicPartition  # type: ignore[import-not-found]
from confluent_kafka import admin as kafka
from harness.broker import Broker, Kafka, chosen
from harness.certificates import Authority
from harness.dev_cluster import dev_cluster
from harness.issuer import encoded
from harness.logins import AUTHORIZER
from harness.places import free_port
from harness.until import HANG_SECONDS, until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Kafka has no schema registry")

OWNER = "flowstone.registry.owner"
NewBroker = Callable[..., Broker]


def schema(name: str, doc: str = "") -> dict[str, str]:
    return {"schema": json.dumps({"type": "record", "name": name, "doc": doc, "fields": []})}


class Client:
    """One connection to a registry. It is opened again if the broker has closed it."""

    def __init__(self, port: int, tls: ssl.SSLContext | None = None, authorization: str | None = None) -> None:
        self.connection = http.client.HTTPSConnection("127.0.0.1", port, context=tls) if tls else http.client.HTTPConnection("127.0.0.1", port)
        self.headers = {"Content-Type": "application/vnd.schemaregistry.v1+json"} | ({"Authorization": authorization} if authorization else {})

    def __call__(self, method: str, path: str, body: object = None, **headers: str) -> tuple[int, Any]:
        more = {name.replace("_", "-"): value for name, value in headers.items()}
        self.connection.request(method, path, None if body is None else json.dumps(body), self.headers | more)
        response = self.connection.getresponse()
        return response.status, json.loads(response.read() or "null")

    def register(self, subject: str, name: str, doc: str = "") -> int:
        status, answer = self("POST", f"/subjects/{subject}/versions", schema(name, doc))
        assert status == 200, answer
        return int(answer["id"])


def basic(port: int, login: str) -> Client:
    return Client(port, authorization="Basic " + base64.b64encode(login.encode()).decode())


def start(new_broker: NewBroker, settings: dict[str, str] | None = None, protocol: str | None = None) -> tuple[Broker, int, Any]:
    """A broker with a registry, its port, and an admin client. With a protocol, the broker has the further listener SECURE."""
    port = free_port()
    broker = new_broker(settings={"flowstone.registry.listener": f"127.0.0.1:{port}"} | (settings or {}))
    if protocol:
        broker.settings |= {
            "listeners": f"PLAINTEXT://127.0.0.1:{broker.port},SECURE://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
            "listener.security.protocol.map": f"PLAINTEXT:PLAINTEXT,SECURE:{protocol},CONTROLLER:PLAINTEXT",
        }
    broker.start()
    return broker, port, kafka.AdminClient({"bootstrap.servers": broker.bootstrap, "log_level": 0})


def done(futures: dict[Any, Future[Any]]) -> None:
    for future in futures.values():
        future.result(HANG_SECONDS)


def configure(admin: Any, key: str, value: str) -> None:
    entry = kafka.ConfigEntry(key, value, incremental_operation=kafka.AlterConfigOpType.SET)
    done(admin.incremental_alter_configs([kafka.ConfigResource("topic", "_schemas", incremental_configs=[entry])]))


def acl(user: str, topic: str, operation: str) -> object:
    return kafka.AclBinding("TOPIC", topic, "LITERAL", f"User:{user}", "*", operation, "ALLOW")


def produce(broker: Broker) -> str | None:
    """Writes a record that every registry ignores. Returns the error."""
    errors: list[Any] = []
    producer = Producer({"bootstrap.servers": broker.bootstrap, "log_level": 0, "linger.ms": 0})
    producer.produce("_schemas", None, '{"keytype":"NOOP","magic":0}', on_delivery=lambda error, _: errors.append(error))
    producer.flush(HANG_SECONDS)
    return None if errors[0] is None else str(errors[0].name())


def test_schemas_outlive_a_kill_and_only_a_write_creates_the_topic(new_broker: NewBroker) -> None:
    broker, port, admin = start(new_broker, {"message.max.bytes": "10000"})
    client = Client(port)
    assert client("GET", "/subjects") == (200, [])
    assert client("GET", "/schemas/ids/1")[1]["error_code"] == 40403
    assert admin.list_topics("_schemas", timeout=HANG_SECONDS).topics["_schemas"].error is not None
    assert [client.register("a-value", "A"), client.register("b-value", "B", "x" * 1_047_000), client.register("c-value", "A")] == [1, 2, 1]
    broker.kill()
    broker.start()
    client = Client(port)
    assert client("GET", "/subjects") == (200, ["a-value", "b-value", "c-value"])
    assert len(client("GET", "/schemas/ids/2")[1]["schema"]) > 1_000_000
    assert client.register("d-value", "D") == 3


def test_the_forms_of_http(new_broker: NewBroker) -> None:
    _, port, _ = start(new_broker)
    client, body = Client(port), json.dumps(schema("A")).encode()
    with socket.create_connection(("127.0.0.1", port)) as raw, raw.makefile("rb") as replies:
        raw.sendall(b"POST /subjects/a/versions HTTP/1.1\r\nTransfer-Encoding: chunked\r\nExpect: 100-continue\r\n\r\n")
        assert replies.readline() + replies.readline() == b"HTTP/1.1 100 Continue\r\n\r\n"
        raw.sendall(b"5\r\n%s\r\n%x\r\n%s\r\n0\r\n\r\n" % (body[:5], len(body) - 5, body[5:]))
        raw.sendall(b"HEAD /subjects HTTP/1.1\r\n\r\nGET /subjects HTTP/1.1\r\nConnection: close\r\n\r\n")
        _, posted, head, got = replies.read().split(b"HTTP/1.1 200 OK\r\n")
    assert (b'"id":1' in posted, head.endswith(b"\r\n\r\n"), got.endswith(b'["a"]')) == (True, True, True)
    assert client("POST", "/subjects/b/versions", schema("B"), Content_Type="text/plain")[0] == 415
    assert client("POST", "/subjects/b/versions", schema("B"), Origin="https://example.com")[0] == 403
    assert client("POST", "/subjects/b/versions", schema("B", "x" * (1 << 20)))[0] == 413
    assert client("GET", "/subjects", Cookie="x" * 30_000)[0] == 431
    assert client("GET", "/subjects") == (200, ["a"])


def test_the_topic_is_protected_until_it_is_given_back(new_broker: NewBroker) -> None:
    broker, port, admin = start(new_broker)
    client = Client(port)
    client.register("a", "A")
    assert produce(broker) == "INVALID_REQUEST"
    refused: list[Callable[[], None]] = [
        lambda: done(admin.create_partitions([kafka.NewPartitions("_schemas", 2)])),
        lambda: configure(admin, "cleanup.policy", "compact,delete"),
        lambda: configure(admin, "flowstone.durability", "memory"),
        lambda: configure(admin, "unclean.leader.election.enable", "true"),
    ]
    for change in refused:
        with pytest.raises(KafkaException, match=OWNER):
            change()
    with pytest.raises(KafkaException, match="INVALID_REQUEST"):
        done(admin.delete_topics(["_schemas"]))
    with pytest.raises(KafkaException, match="POLICY_VIOLATION"):
        done(admin.delete_records([TopicPartition("_schemas", 0, 1)]))

    configure(admin, OWNER, "false")
    assert produce(broker) is None
    status, answer = client("POST", "/subjects/b/versions", schema("B"))
    assert (status, answer["error_code"], f"{OWNER}=true" in answer["message"]) == (422, 42205, True)
    assert client.register("a", "A") == 1
    configure(admin, OWNER, "true")
    assert client.register("b", "B") == 2

    configure(admin, OWNER, "false")
    done(admin.delete_topics(["_schemas"]))
    assert client("GET", "/schemas/ids/1")[0] == 404
    assert client.register("c", "C") > 1_000_000, "records may still name the deleted ids"


def test_users_of_the_listener_log_in_and_have_the_acls_of_topics(new_broker: NewBroker, tmp_path: Path) -> None:
    jaas = "listener.name.secure.{}.sasl.jaas.config"
    settings = AUTHORIZER | {
        "super.users": "User:ANONYMOUS;User:root",
        "flowstone.audit.dir": str(tmp_path),
        "connection.failed.authentication.delay.ms": "0",
        "listener.name.secure.sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-512,OAUTHBEARER",
        jaas.format("plain"): 'org.apache.kafka.common.security.plain.PlainLoginModule required user_root="a:b";',
        jaas.format("scram-sha-512"): "org.apache.kafka.common.security.scram.ScramLoginModule required;",
        jaas.format("oauthbearer"): 'org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="x";',
    }
    broker, port, admin = start(new_broker, settings, "SASL_PLAINTEXT")

    def bearer(seconds: int) -> Client:
        return Client(port, authorization=f"Bearer {encoded({'alg': 'none'})}.{encoded({'sub': 'anna', 'exp': int(time.time()) + seconds})}.")

    def set_password(password: bytes) -> None:
        credential = kafka.ScramCredentialInfo(kafka.ScramMechanism.SCRAM_SHA_512, 4096)
        done(admin.alter_user_scram_credentials([kafka.UserScramCredentialUpsertion("anna", credential, password, b"salt")]))

    set_password(b"first")
    done(admin.create_acls([acl("anna", "orders", "WRITE")]))
    for stranger in Client(port), basic(port, "root:b"), basic(port, "anna:second"), basic(port, "nobody:first"), bearer(-3600):
        assert stranger("POST", "/subjects/orders-value/versions", schema("A"))[0] == 401
    anna = basic(port, "anna:first")
    assert (basic(port, "root:a:b").register("pay-value", "Pay", "confidential"), anna.register("orders-value", "Order")) == (1, 2)
    assert anna("GET", "/subjects") == bearer(3600)("GET", "/subjects") == (200, ["orders-value"])
    assert (anna("GET", "/schemas/ids/1")[0], anna("DELETE", "/subjects/orders-value")[0]) == (403, 403)
    set_password(b"second")
    assert (anna("GET", "/subjects")[0], basic(port, "anna:second")("GET", "/subjects")[0]) == (401, 200)

    broker.stop()
    text = "".join(file.read_text() for file in tmp_path.glob("*.jsonl"))
    events = {(it.get("event"), it.get("principal"), it.get("name")) for it in map(json.loads, text.splitlines())}
    assert {("change", "User:anna", "orders-value"), ("denied", "User:anna", "orders"), ("login_failed", "User:anna", None)} <= events
    assert "confidential" not in text


def test_only_new_clients_get_the_guid(new_broker: NewBroker) -> None:
    client, path = Client(start(new_broker)[1]), "/subjects/s/versions/latest"
    client.register("s", "A")
    assert "guid" not in client("GET", path)[1]
    assert "guid" in client("GET", path, Confluent_Accept_Unknown_Properties="true")[1]
    assert "guid" in client("GET", path, Confluent_Client_Version="python/2.16.1")[1]


def test_a_client_certificate_names_the_principal(new_broker: NewBroker, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    settings = AUTHORIZER | authority.sign("broker", "/CN=broker", "IP:127.0.0.1").keys()
    settings |= {"ssl.truststore.type": "PEM", "ssl.truststore.location": str(authority.certificate), "ssl.client.auth": "required"}
    settings |= {"super.users": "User:ANONYMOUS", "ssl.principal.mapping.rules": "RULE:^CN=(.*)$/$1/"}
    _, port, admin = start(new_broker, settings, "SSL")
    done(admin.create_acls([acl("anna", "orders", "WRITE")]))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_verify_locations(authority.certificate)
    with pytest.raises((ssl.SSLError, ConnectionError)):
        Client(port, tls)("GET", "/subjects")
    anna = authority.sign("anna", "/CN=anna")
    tls.load_cert_chain(anna.certificate, anna.key)
    client = Client(port, tls)
    assert client.register("orders-value", "Order") == 1
    assert client("POST", "/subjects/pay-value/versions", schema("Pay"))[0] == 403


def test_a_listener_that_authenticates_goes_before_one_with_tls(new_broker: NewBroker, tmp_path: Path) -> None:
    port, plain = free_port(), "org.apache.kafka.common.security.plain.PlainLoginModule"
    broker = new_broker(settings=Authority(tmp_path).sign("broker", "/CN=broker", "IP:127.0.0.1").keys())
    broker.settings |= {
        "flowstone.registry.listener": f"127.0.0.1:{port}",
        "listeners": f"PLAINTEXT://127.0.0.1:{broker.port},OPEN://127.0.0.1:0,APPS://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,OPEN:SSL,APPS:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.apps.plain.sasl.jaas.config": f'{plain} required user_anna="secret";',
    }
    broker.start()
    assert Client(port)("GET", "/subjects")[0] == 401


@pytest.mark.parametrize(("topic", "configs"), [("orders", {"flowstone.mirror.source": "another cluster"}), ("mm2-offsets.plant.internal", {})])
def test_a_new_registry_beside_copied_topics_avoids_their_ids(new_broker: NewBroker, topic: str, configs: dict[str, str]) -> None:
    _, port, admin = start(new_broker)
    done(admin.create_topics([kafka.NewTopic(topic, 1, 1, config=configs)]))
    client = Client(port)
    first = client.register("refunds-value", "Refund")
    assert first > 1_000_000
    assert client.register("payments-value", "Payment") == first + 1


def test_writers_race_on_brokers_that_have_only_cluster_action(tmp_path: Path) -> None:
    users = 'username="broker" password="secret" user_broker="secret" user_root="secret"'
    keys = AUTHORIZER | {
        "super.users": "User:ANONYMOUS;User:root",  # The controller listener has no login.
        "listener.security.protocol.map": "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        "inter.broker.listener.name": "PLAINTEXT",
        "sasl.enabled.mechanisms": "PLAIN",
        "sasl.mechanism.inter.broker.protocol": "PLAIN",
        "listener.name.plaintext.plain.sasl.jaas.config": f"org.apache.kafka.common.security.plain.PlainLoginModule required {users};",
        "flowstone.registry.listener": "127.0.0.1:0",
    }
    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": "root", "sasl.password": "secret"}
    with dev_cluster(tmp_path, *(word for key, value in keys.items() for word in ("--set", f"{key}={value}"))) as (addresses, text):
        admin = kafka.AdminClient({"bootstrap.servers": addresses, "log_level": 0} | login)
        done(admin.create_acls([kafka.AclBinding("BROKER", "kafka-cluster", "LITERAL", "User:broker", "*", "CLUSTER_ACTION", "ALLOW")]))
        logs = [Path(line.split()[-1]) for line in text.splitlines() if line.startswith("  Node")]
        until(lambda: all("registry=" in log.read_text() for log in logs), what="the ready lines")
        ports = [int(log.read_text().split('registry="http://127.0.0.1:')[1].split('"')[0]) for log in logs]

        def write(writer: int) -> list[int]:
            ids, clients = [], [basic(port, "root:secret") for port in ports]
            for name in (f"S{writer}_{number}" for number in range(5)):
                ids.append(clients[writer % 3].register(name, name))
                assert all(name in client("GET", f"/schemas/ids/{ids[-1]}")[1]["schema"] for client in clients)
            return ids

        with ThreadPoolExecutor(6) as pool:
            assert sorted(id_ for ids in pool.map(write, range(6)) for id_ in ids) == list(range(1, 31))
