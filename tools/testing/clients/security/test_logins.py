"""Logins by SASL: PLAIN and SCRAM, right, wrong and unknown credentials, with librdkafka, kafka-python and Kafka's own tools."""

import base64
import random
import socket
import statistics
import struct
import subprocess
import time
from contextlib import ExitStack

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic, ScramCredentialInfo, ScramMechanism, UserScramCredentialDeletion, UserScramCredentialUpsertion
from harness import broker as brokers
from harness.certificates import PASSWORD, Authority
from harness.places import FLOWSTONE, free_port
from harness.until import until
from harness.wire import Connection, data, string
from kafka import KafkaProducer
from kafka.errors import KafkaError as PythonError

MECHANISMS = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]
PLAIN_LINE = 'org.apache.kafka.common.security.plain.PlainLoginModule required user_anna="plain secret" user_ben="ben";'
SCRAM_LINE = "org.apache.kafka.common.security.scram.ScramLoginModule required;"
PASSWORDS = {"PLAIN": "plain secret", "SCRAM-SHA-256": "secret, 256", "SCRAM-SHA-512": "secret=512"}


def secured(new_broker, protocol="SASL_PLAINTEXT", **more):
    """A broker with a listener for everybody, and one that wants a login."""
    plain, sasl, controller = free_port(), free_port(), free_port()
    listeners = f"PLAINTEXT://127.0.0.1:{plain},LOGIN://127.0.0.1:{sasl}"
    lines = dict.fromkeys(MECHANISMS, SCRAM_LINE) | {"PLAIN": PLAIN_LINE}
    settings = {
        "listeners": f"{listeners},CONTROLLER://127.0.0.1:{controller}",
        "advertised.listeners": listeners,
        "controller.quorum.bootstrap.servers": f"127.0.0.1:{controller}",
        "listener.security.protocol.map": f"CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,LOGIN:{protocol}",
        "inter.broker.listener.name": "PLAINTEXT",
        "listener.name.login.sasl.enabled.mechanisms": ",".join(MECHANISMS),
    }
    settings |= {f"listener.name.login.{mechanism.lower()}.sasl.jaas.config": line for mechanism, line in lines.items()}
    broker = new_broker(settings=settings | more)
    broker.port, broker.sasl = plain, f"127.0.0.1:{sasl}"
    return broker.start()


def set_passwords(bind_tools, broker, user, passwords):
    config = ",".join(f"{mechanism}=[iterations=4096,password={password}]" for mechanism, password in passwords.items())
    args = ["--alter", "--entity-type", "users", "--entity-name", user, "--add-config", config]
    assert f"Completed updating config for user {user}" in bind_tools(broker)("kafka-configs", *args).out


@pytest.fixture
def broker(new_broker):
    broker = secured(new_broker)
    # By an admin client: the syntax of kafka-configs has no way to write a comma in a password.
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    for mechanism, number in (("SCRAM-SHA-256", ScramMechanism.SCRAM_SHA_256), ("SCRAM-SHA-512", ScramMechanism.SCRAM_SHA_512)):
        wish = UserScramCredentialUpsertion("anna", ScramCredentialInfo(number, 8192), PASSWORDS[mechanism].encode())
        admin.alter_user_scram_credentials([wish])["anna"].result(10)
    return broker


def login(mechanism, user="anna", password=None):
    password = password or PASSWORDS[mechanism]
    return {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": mechanism, "sasl.username": user, "sasl.password": password}


def refused(broker, settings):
    """The server's words in librdkafka's first error, and how long it took."""
    errors, began = [], time.monotonic()
    client = Producer({"bootstrap.servers": broker.sasl, "error_cb": errors.append} | settings)

    def failed():
        client.poll(0.05)
        return [error for error in errors if error.code() == KafkaError._AUTHENTICATION]

    text = until(failed, what="the refusal")[0].str()
    return text.split("/bootstrap: ")[-1].split(" (after ")[0], time.monotonic() - began


def test_clients_log_in(broker, name):
    admin = AdminClient({"bootstrap.servers": broker.sasl} | login("PLAIN"))
    admin.create_topics([NewTopic(name, 1, 1)])[name].result(10)
    for mechanism in MECHANISMS:
        settings = {"bootstrap.servers": broker.sasl} | login(mechanism)
        producer = Producer(settings)
        producer.produce(name, mechanism)
        assert producer.flush(20) == 0
        keys = {"sasl_mechanism": mechanism, "sasl_plain_username": "anna", "sasl_plain_password": PASSWORDS[mechanism]}
        python = KafkaProducer(bootstrap_servers=broker.sasl, security_protocol="SASL_PLAINTEXT", **keys)
        python.send(name, b"python").get(20)
        python.close()
    reader = Consumer({"bootstrap.servers": broker.sasl, "group.id": name, "auto.offset.reset": "earliest"} | login("SCRAM-SHA-512"))
    reader.subscribe([name])
    got = []
    until(lambda: got.extend(message.value() for message in reader.consume(6, 0.5)) or len(got) == 6, what="six records")
    reader.close()
    assert sorted(got) == sorted([b"python"] * 3 + [mechanism.encode() for mechanism in MECHANISMS])


def test_wrong_and_unknown_credentials_look_alike(broker):
    for mechanism in MECHANISMS:
        wrong, took = refused(broker, login(mechanism, password="wrong"))
        unknown, took_too = refused(broker, login(mechanism, user="nobody", password="wrong"))
        assert wrong == unknown
        assert min(took, took_too) > 0.1, "connection.failed.authentication.delay.ms"
        keys = {"sasl_mechanism": mechanism, "sasl_plain_username": "anna", "sasl_plain_password": "wrong", "bootstrap_timeout_ms": 2000}
        with pytest.raises(PythonError):
            KafkaProducer(bootstrap_servers=broker.sasl, security_protocol="SASL_PLAINTEXT", max_block_ms=3000, **keys).send("t", b"x").get(5)
    log = broker.log.read_text()
    assert not [secret for secret in PASSWORDS.values() if secret in log]


def time_of_refusal(port: int, mechanism: str, user: str) -> float:
    """The seconds that a broker takes for all messages of a login with a wrong password."""
    with Connection(port) as connection:
        assert connection.ask(17, 1, string(mechanism)).int16() == 0
        began = time.perf_counter()
        last = f"\0{user}\0wrong".encode()
        if mechanism != "PLAIN":
            challenge = connection.ask(36, 0, data(f"n,,n={user},r=nonce".encode()))
            assert (challenge.int16(), challenge.string()) == (0, None)
            last = b"c=biws," + challenge.data().split(b",")[0] + b",p=" + base64.b64encode(bytes(int(mechanism[-3:]) // 8))
        assert connection.ask(36, 0, data(last)).int16() == KafkaError.SASL_AUTHENTICATION_FAILED
        return time.perf_counter() - began


@pytest.mark.whole
@pytest.mark.timing
@pytest.mark.skipif(brokers.chosen() is brokers.Kafka, reason="Kafka refuses an unknown user at the first message of SCRAM")
def test_an_unknown_user_takes_as_long_as_a_wrong_password(new_broker, bind_tools):
    """Without the delay after a failure, which would hide a difference."""
    broker = secured(new_broker, **{"connection.failed.authentication.delay.ms": "0"})
    for mechanism in MECHANISMS[1:]:
        set_passwords(bind_tools, broker, "anna", {mechanism: "secret"})
    port = int(broker.sasl.split(":")[1])
    # The shard with the fewest connections takes the next one. In a fixed order, each user could always meet the same core.
    users = random.Random(1).choices(("anna", "nemo"), k=2000)
    for mechanism in MECHANISMS:
        times = [(user, time_of_refusal(port, mechanism, user)) for user in users]
        wrong, unknown = (statistics.median(seconds for user, seconds in times if user == wanted) for wanted in ("anna", "nemo"))
        print(f"{mechanism}: wrong password {wrong * 1e6:.1f} us, unknown user {unknown * 1e6:.1f} us")
        assert unknown == pytest.approx(wrong, rel=0.1)


def test_a_client_without_a_login_is_not_served(broker):
    assert not AdminClient({"bootstrap.servers": broker.bootstrap}).list_topics(timeout=5).topics.get("no such topic")
    client = AdminClient({"bootstrap.servers": broker.sasl})
    with pytest.raises(Exception, match=r"transport|timed out|Timed out"):
        client.list_topics(timeout=3)
    token = {"sasl.mechanism": "OAUTHBEARER", "enable.sasl.oauthbearer.unsecure.jwt": "true", "sasl.oauthbearer.config": "principal=anna"}
    text, _ = refused(broker, login("SCRAM-SHA-256") | token)
    assert "OAUTHBEARER" in text
    assert "SCRAM-SHA-512" in text


def test_kafkas_tools_manage_and_use_credentials(broker, bind_tools, name):
    tools = bind_tools(broker)
    set_passwords(bind_tools, broker, name, {"SCRAM-SHA-256": "first"})
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    shown = admin.describe_user_scram_credentials([name])[name].result(10)
    assert [(info.mechanism, info.iterations) for info in shown.scram_credential_infos] == [(ScramMechanism.SCRAM_SHA_256, 4096)]
    config = broker.folder / "client.properties"

    def topics(password, **expected):
        line = f'org.apache.kafka.common.security.scram.ScramLoginModule required username="{name}" password="{password}";'
        config.write_text(f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-256\nsasl.jaas.config={line}\n")
        # The last --bootstrap-server would count: this one has the right port.
        port, broker.port = broker.port, int(broker.sasl.split(":")[1])
        try:
            return bind_tools(broker)("kafka-topics", "--list", "--command-config", str(config), **expected)
        finally:
            broker.port = port

    topics("first")
    # A client that is connected stays so after its password was changed. A new one needs the new password.
    # The first record opens the connection to the leader, which carries the second one too: librdkafka closes the one to the bootstrap server.
    old = Producer({"bootstrap.servers": broker.sasl} | login("SCRAM-SHA-256", name, "first"))
    old.produce(name, "before")
    assert old.flush(20) == 0
    set_passwords(bind_tools, broker, name, {"SCRAM-SHA-256": "second"})
    old.produce(name, "after")
    assert old.flush(20) == 0
    topics("first", fails=True)
    topics("second")
    tools("kafka-configs", "--alter", "--entity-type", "users", "--entity-name", name, "--delete-config", "SCRAM-SHA-256")
    topics("second", fails=True)


def test_a_login_is_renewed_on_its_connection(new_broker, name):
    broker = secured(new_broker, **{"connections.max.reauth.ms": "2000"})
    events = []
    producer = Producer({"bootstrap.servers": broker.sasl, "error_cb": events.append} | login("PLAIN"))
    until_then = time.monotonic() + 7
    while time.monotonic() < until_then:
        producer.produce(name, "x")
        assert producer.flush(10) == 0
        time.sleep(0.1)
    assert not events, events


def test_logins_by_tls(new_broker, run_folder, name):
    """SASL_SSL: the principal is that of the login."""
    authority = Authority(run_folder / "login-ca")
    identity = authority.sign("broker", "/CN=broker", "DNS:localhost,IP:127.0.0.1")
    store = {"type": "PKCS12", "location": str(identity.keystore), "password": PASSWORD}
    settings = {f"ssl.keystore.{key}": value for key, value in store.items()}
    broker = secured(new_broker, protocol="SASL_SSL", **settings)
    config = {"bootstrap.servers": broker.sasl, "ssl.ca.location": str(authority.certificate)}
    producer = Producer(config | login("PLAIN") | {"security.protocol": "SASL_SSL"})
    producer.produce(name, "x")
    assert producer.flush(20) == 0
    text, _ = refused(broker, config | login("PLAIN", password="wrong") | {"security.protocol": "SASL_SSL"})
    assert "Invalid username or password" in text


@pytest.mark.skipif(brokers.chosen() is brokers.Kafka, reason="controllers of Apache Kafka cannot log in by SCRAM before they have a leader")
def test_nodes_log_in_to_each_other(run_folder, name):
    """Three controllers and two brokers, all by SCRAM: the credential of the nodes exists before the cluster starts."""
    folder = run_folder / "login-cluster"
    ports = [free_port() for _ in range(5)]
    voters = ",".join(f"{at + 1}@127.0.0.1:{port}" for at, port in enumerate(ports[:3]))
    line = 'org.apache.kafka.common.security.scram.ScramLoginModule required username="nodes" password="of nodes";'
    nodes = []
    for at, port in enumerate(ports):
        role, listener = ("controller", "CONTROLLER") if at < 3 else ("broker", "BROKER")
        keys = {
            "process.roles": role,
            "node.id": str(at + 1),
            "controller.quorum.voters": voters,
            "controller.listener.names": "CONTROLLER",
            "listeners": f"{listener}://127.0.0.1:{port}",
            "listener.security.protocol.map": "BROKER:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
            "sasl.enabled.mechanisms": "SCRAM-SHA-512",
            "sasl.mechanism.inter.broker.protocol": "SCRAM-SHA-512",
            "sasl.mechanism.controller.protocol": "SCRAM-SHA-512",
            "listener.name.broker.scram-sha-512.sasl.jaas.config": line,
            "listener.name.controller.scram-sha-512.sasl.jaas.config": line,
            "log.dirs": str(folder / f"node-{at + 1}" / "data"),
            "flowstone.memory.bytes": str(128 << 20),
        }
        keys |= {"inter.broker.listener.name": "BROKER"} if role == "broker" else {}
        nodes.append(Member(folder / f"node-{at + 1}", port, brokers.SETTINGS | brokers.FLOWSTONE_ALONE | keys))
    config = {"bootstrap.servers": ",".join(f"127.0.0.1:{port}" for port in ports[3:]), "log_level": 0} | login("SCRAM-SHA-512", "nodes", "of nodes")
    try:
        for node in nodes:
            node.launch()
        admin = AdminClient(config)
        until(lambda: brokers_of(admin) == 2, 60, "both brokers")
        admin.create_topics([NewTopic(name, 4, 2, config={"min.insync.replicas": "2"})])[name].result(20)
        producer = Producer(config | {"acks": "all"})
        for at in range(100):
            producer.produce(name, bytes([at]) * 20_000)
        assert producer.flush(30) == 0
        # The controllers find each other again, although none can read the log before.
        for node in nodes[:3]:
            node.kill()
        for node in nodes[:3]:
            node.launch()
        until(lambda: made(admin, f"{name}-again"), 60, "another topic")
        # Another user takes the place of the first one, node by node. There is a controller all the time.
        wish = UserScramCredentialUpsertion("nodes2", ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4096), b"new")
        admin.alter_user_scram_credentials([wish])["nodes2"].result(20)
        for at, node in enumerate(nodes):
            assert node.stop() == 0
            lines = node.properties.read_text()
            node.properties.write_text(lines.replace('username="nodes" password="of nodes"', 'username="nodes2" password="new"'))
            node.launch()
            until(lambda at=at: made(admin, f"{name}-{at}"), 60, "a topic")
        admin = AdminClient(config | login("SCRAM-SHA-512", "nodes2", "new"))
        admin.alter_user_scram_credentials([UserScramCredentialDeletion("nodes", ScramMechanism.SCRAM_SHA_512)])["nodes"].result(20)
        nodes[0].kill()
        nodes[0].launch()
        until(lambda: brokers_of(admin) == 2 and made(admin, f"{name}-last"), 60, "a topic without the first user")
    finally:
        for node in nodes:
            if node.alive():
                node.kill()


class Member(brokers.Broker):
    """A node of a cluster without a plaintext listener."""

    def __init__(self, folder, port, keys):
        super().__init__(folder)
        self.port = port
        self.properties = folder / "server.properties"
        self.properties.write_text("".join(f"{key}={value}\n" for key, value in keys.items()))
        words = ["format", "-t", "MkU3OEVBNTcwNTJENDM2Qg", "-c", str(self.properties), "--add-scram", "SCRAM-SHA-512=[name=nodes,password=of nodes]"]
        subprocess.run([str(FLOWSTONE), *words], check=True, capture_output=True, timeout=60)

    def command(self):
        return brokers.flowstone_command(self.properties)


def brokers_of(admin):
    try:
        return len(admin.list_topics(timeout=1).brokers)
    except KafkaException:
        return 0


def made(admin, topic):
    try:
        admin.create_topics([NewTopic(topic, 1, 2)], request_timeout=5)[topic].result(10)
    except KafkaException as error:
        return error.args[0].code() == KafkaError.TOPIC_ALREADY_EXISTS
    return True


@pytest.mark.skipif(brokers.chosen() is brokers.Kafka, reason="the tool is Flowstone's")
def test_the_tool_flowstone_logs_in(broker):
    config = broker.folder / "tool.properties"

    def topics(mechanism, password):
        module = "plain.PlainLoginModule" if mechanism == "PLAIN" else "scram.ScramLoginModule"
        line = f'org.apache.kafka.common.security.{module} required username="anna" password="{password}";'
        config.write_text(f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism={mechanism}\nsasl.jaas.config={line}\n")
        words = [str(FLOWSTONE), "topics", "list", "--bootstrap-server", broker.sasl, "--command-config", str(config)]
        return subprocess.run(words, capture_output=True, text=True, timeout=30, check=False)

    for mechanism in MECHANISMS:
        done = topics(mechanism, PASSWORDS[mechanism])
        assert done.returncode == 0, done.stderr
        refused = topics(mechanism, "wrong secret")
        assert refused.returncode != 0
        assert "Authentication failed" in refused.stderr
        assert "wrong secret" not in refused.stderr


def test_a_long_first_message_in_pieces_is_refused(broker):
    """As of a client that sends tokens without requests around them (SaslHandshake 0)."""
    host, port = broker.sasl.split(":")
    with socket.create_connection((host, int(port)), timeout=10) as client:
        handshake = struct.pack(">hhih", 17, 0, 1, -1) + struct.pack(">h5s", 5, b"PLAIN")
        client.sendall(struct.pack(">i", len(handshake)) + handshake)
        assert client.recv(1000)[8:10] == b"\0\0"
        client.sendall(struct.pack(">i", 5000) + b"x" * 4092)
        for left in (4, 904):
            time.sleep(0.1)
            client.sendall(b"x" * left)
        assert client.recv(1) == b""
    assert broker.alive()


@pytest.mark.skipif(brokers.chosen() is brokers.Kafka, reason="Kafka has no limit for the memory of logins")
@pytest.mark.timing
def test_logins_that_stand_still_give_way(broker: brokers.Broker) -> None:
    """Together they announce more than the memory for logins, and send a part of it."""
    host, port = broker.sasl.split(":")
    with ExitStack() as stack:
        for _ in range(40):
            client = stack.enter_context(socket.create_connection((host, int(port)), timeout=10))
            client.sendall(struct.pack(">ih", 500_000, 36) + bytes(20_000))
        until(lambda: "the client stalled during SASL authentication" in broker.log.read_text(), 10, "the end of a login that stands still")
        _, took = refused(broker, login("PLAIN", password="x" * 20_000))
        assert took < 10, "a large login is answered meanwhile"
