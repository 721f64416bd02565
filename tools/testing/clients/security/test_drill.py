"""`flowstone drill security` against a node with TLS, logins and ACLs: Flowstone, or Apache Kafka. The audit log has what it tried."""

import json
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka.admin import AclBinding, AclOperation, AclPermissionType, AdminClient, NewTopic, ResourcePatternType, ResourceType
from harness import broker as brokers
from harness.broker import Broker
from harness.places import FLOWSTONE, IS_FIPS, REPO, free_port
from harness.secured import is_kafka
from harness.until import until

STORES = REPO / "tls" / "tests" / "golden" / "stores"
PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"
PASSWORDS = {"admin": "admin-secret", "shop": "shop-secret"}
HOST = "127.0.0.1"


class Scene:
    """A node, and a folder with credentials."""

    def __init__(self, broker: Broker, folder: Path, ports: dict[str, int]) -> None:
        self.broker, self.folder, self.ports = broker, folder, ports

    def write(self, name: str, **keys: str) -> None:
        """Client properties, by keys with underscores for dots."""
        keys = {"ssl_truststore_type": "PEM", "ssl_truststore_location": str(self.folder / "ca.pem")} | keys
        lines = "".join(f"{key.replace('_', '.')}={value}\n" for key, value in keys.items())
        (self.folder / f"{name}.properties").write_text(lines)

    def login(self, name: str, user: str, password: str) -> None:
        line = f'{PLAIN} username="{user}" password="{password}";'
        self.write(name, security_protocol="SASL_SSL", sasl_mechanism="PLAIN", sasl_jaas_config=line)

    def certificate(self, name: str) -> None:
        text = (STORES / f"{name}.pem").read_text().replace("TEST KEY", "PRIVATE KEY")
        (self.folder / f"{name}.pem").write_text(text)
        self.write(name, security_protocol="SSL", ssl_keystore_type="PEM", ssl_keystore_location=str(self.folder / f"{name}.pem"))

    def run(self, *words: str, listener: str = "LOGIN") -> subprocess.CompletedProcess[str]:
        config = ["--command-config", str(self.folder / "admin.properties")] if listener == "LOGIN" else []
        command = [str(FLOWSTONE), "-b", f"{HOST}:{self.ports[listener]}", *config, "--json", *words]
        return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False, stdin=subprocess.DEVNULL)

    def drill(self, plan: str, listener: str = "LOGIN") -> tuple[int, list[dict[str, Any]]]:
        file = self.folder / "drill.properties"
        file.write_text(plan)
        done = self.run("drill", "security", str(file), listener=listener)
        assert done.stdout, done.stderr
        found: list[dict[str, Any]] = json.loads(done.stdout)
        return done.returncode, found


@pytest.fixture(scope="module")
def scene(run_folder: Path) -> Iterator[Scene]:
    folder = run_folder / "drill"
    folder.mkdir()
    ports = {name: free_port() for name in ("PLAINTEXT", "LOGIN", "MUTUAL", "CONTROLLER")}
    listeners = ",".join(f"{name}://{HOST}:{port}" for name, port in ports.items())
    users = " ".join(f'user_{user}="{password}"' for user, password in PASSWORDS.items())
    settings = {
        "listeners": listeners,
        "advertised.listeners": listeners.rsplit(",", 1)[0],
        "controller.quorum.bootstrap.servers": f"{HOST}:{ports['CONTROLLER']}",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,LOGIN:SASL_SSL,MUTUAL:SSL,CONTROLLER:PLAINTEXT",
        "inter.broker.listener.name": "PLAINTEXT",
        "listener.name.login.sasl.enabled.mechanisms": "PLAIN",
        "listener.name.login.plain.sasl.jaas.config": f"{PLAIN} {users};",
        "listener.name.mutual.ssl.client.auth": "required",
        "ssl.keystore.type": "PKCS12",
        "ssl.keystore.location": str(STORES / "ec-pkcs12"),
        "ssl.keystore.password": "store-secret",
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": str(STORES / "ca.pem"),
        "ssl.principal.mapping.rules": "RULE:^CN=([^,]+),.*$/$1/,DEFAULT",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS;User:admin",
    }
    if IS_FIPS:
        (folder / "node.pem").write_text((STORES / "rsa.pem").read_text().replace("TEST KEY", "PRIVATE KEY"))
        settings |= {"ssl.keystore.type": "PEM", "ssl.keystore.location": str(folder / "node.pem"), "ssl.key.password": "key-secret"}
    if not is_kafka():
        settings |= {"flowstone.audit.dir": str(folder / "audit"), "flowstone.ssl.crl.location": str(STORES / "revoked-list.pem")}
    broker = brokers.chosen()(folder / "node", settings=settings)
    broker.port = ports["PLAINTEXT"]
    scene = Scene(broker, folder, ports)
    (folder / "ca.pem").write_text((STORES / "ca.pem").read_text())
    for user, password in PASSWORDS.items():
        scene.login(user, user, password)
    scene.login("wrong", "shop", "wrong-secret")
    scene.login("unknown", "nobody", "unknown-secret")
    scene.write("missing", security_protocol="SSL")
    for name in ("client", "expired", "revoked", "self-signed"):
        scene.certificate(name)
    try:
        broker.start()
        admin = AdminClient({"bootstrap.servers": broker.bootstrap})
        admin.create_topics([NewTopic("orders", 1, 1)])["orders"].result(10)
        may = [("User:shop", AclOperation.WRITE), ("User:reader", AclOperation.READ)]
        acls = [AclBinding(ResourceType.TOPIC, "orders", ResourcePatternType.LITERAL, who, "*", what, AclPermissionType.ALLOW) for who, what in may]
        for done in admin.create_acls(acls).values():
            done.result(10)
        yield scene
    finally:
        broker.close()


def plan(scene: Scene) -> str:
    mutual = f"{HOST}:{scene.ports['MUTUAL']}"
    refused = ["expired", "self-signed"] + ([] if is_kafka() else ["revoked"])
    return f"""
        shop.config=shop.properties
        shop.allowed=Write topic orders, Describe topic orders
        shop.denied=Read topic orders, Delete topic orders, Create topic another, AlterConfigs topic orders, \\
          DescribeConfigs topic orders, Create cluster, Alter cluster, Describe cluster, AlterConfigs cluster
        admin.config=admin.properties
        admin.allowed=Read topic orders, Create cluster, Alter cluster, AlterConfigs cluster, ClusterAction cluster
        wrong.config=wrong.properties
        wrong.login=refused
        unknown.config=unknown.properties
        unknown.login=refused
        missing.config=missing.properties
        missing.login=refused
        reader.config=client.properties
        reader.servers={mutual}
        reader.allowed=Read topic orders
        reader.denied=Write topic orders
        nobody.config=missing.properties
        nobody.servers={mutual}
        nobody.login=refused
        """ + "".join(f"{name}.config={name}.properties\n{name}.servers={mutual}\n{name}.login=refused\n" for name in refused)


def test_what_is_as_expected_is_good(scene: Scene) -> None:
    status, found = scene.drill(plan(scene))
    assert {row["state"] for row in found} == {"ok"}, [row for row in found if row["state"] != "ok"]
    assert status == 0
    assert {row["credential"] for row in found} >= {"shop", "missing", "expired", "self-signed", "reader"}
    assert not [row for row in found if "secret" in str(row)]


def test_what_is_not_as_expected_is_named(scene: Scene) -> None:
    text = "a.config=shop.properties\na.allowed=Read topic orders,Write topic nothing\nb.config=admin.properties\nb.login=refused\nc.config=wrong.properties\n"
    status, found = scene.drill(text)
    assert status == 1
    wrong = {(row["credential"], row["check"].split(" at ")[0], row["seen"].split(":")[0]) for row in found if row["state"] == "wrong"}
    assert wrong == {("a", "Read topic orders", "denied"), ("a", "Write topic nothing", "denied"), ("b", "log in", "accepted"), ("c", "log in", "refused")}


def test_listeners_without_encryption_are_found(scene: Scene) -> None:
    text = "a.config=shop.properties\na.servers=" + f"{HOST}:{scene.ports['LOGIN']}\n"
    status, found = scene.drill(text, listener="PLAINTEXT")
    assert (status, [row["seen"] for row in found if row["state"] == "wrong"]) == (1, ["plaintext"])
    status, _ = scene.drill(text + "plaintext.listeners=allowed\n", listener="PLAINTEXT")
    assert status == 0


@pytest.mark.skipif(is_kafka(), reason="Apache Kafka has no audit log")
def test_the_audit_log_has_it(scene: Scene, tmp_path: Path) -> None:
    scene.drill(plan(scene))
    folder = scene.folder / "audit"

    def lines() -> list[dict[str, Any]]:
        return [json.loads(line) for file in sorted(folder.iterdir()) for line in file.read_text().splitlines()]

    def has(**fields: str) -> Callable[[], bool]:
        return lambda: any(fields.items() <= line.items() for line in lines())

    for wanted in [
        {"event": "login", "principal": "User:shop", "mechanism": "PLAIN", "address": HOST, "listener": "LOGIN"},
        {"event": "login", "principal": "User:reader", "mechanism": "SSL", "listener": "MUTUAL"},
        {"event": "login_failed", "principal": "User:shop"},
        {"event": "denied", "principal": "User:shop", "operation": "ALTER_CONFIGS", "resource": "TOPIC", "name": "orders"},
        {"event": "change", "api": "CreateAcls", "resource": "TOPIC", "name": "orders"},
    ]:
        until(has(**wanted), what=str(wanted))
    reasons = " ".join(line["reason"] for line in lines() if line["event"] == "login_failed")
    assert "expired" in reasons
    assert "revoked" in reasons
    text = "".join(file.read_text() for file in folder.iterdir())
    # A user that does not exist may be a password in the wrong place.
    assert "secret" not in text
    assert "User:nobody" not in text

    done = scene.run("audit", "verify", str(folder))
    assert done.returncode == 0, done.stderr
    mark = json.loads(done.stdout)[0]["mark"]
    assert scene.run("audit", "verify", str(folder), "--expect", mark).returncode == 0
    copy = tmp_path / next(folder.iterdir()).name
    copy.write_text(text.replace("User:shop", "User:ship", 1))
    changed = scene.run("audit", "verify", str(tmp_path))
    assert changed.returncode == 5
    assert "one of the two was changed" in changed.stderr
