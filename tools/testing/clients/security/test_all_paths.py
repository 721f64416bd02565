"""One server.properties secures every path of a single node, and of three controllers with three brokers.

Apache Kafka gets the same file. Each advertised port is a proxy that records what passes, so the test sees all bytes between
the nodes and from their clients.
"""

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaError, Producer
from confluent_kafka.admin import AdminClient
from harness import broker as brokers
from harness.capture import Recorder, is_tls
from harness.certificates import Authority
from harness.places import CLIENTS, FLOWSTONE, HERE, free_port
from harness.secured import CLUSTER_ID, HOSTS, brokers_of, command, is_kafka
from harness.tools import Output, Tools
from harness.until import until
from kafka import KafkaConsumer, KafkaProducer

PASSWORDS = {"admin": "secret-of-admin", "shop": "secret-of-shop"}
# In the name of each topic and group, and in each record.
MARK = "confidential"
SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule required"

# Nodes know each other by their certificates, and clients log in.
SERVER_PROPERTIES = """\
process.roles={roles}
node.id={number}
log.dirs={data}
controller.quorum.voters={voters}
listeners={listeners}
advertised.listeners={advertised}
listener.security.protocol.map=CLIENT:SASL_SSL,INTERNAL:SSL,CONTROLLER:SSL
controller.listener.names=CONTROLLER
inter.broker.listener.name=INTERNAL
{keystore}
ssl.truststore.type=PEM
ssl.truststore.location={ca}
ssl.client.auth=required
ssl.principal.mapping.rules=RULE:^CN=node-[0-9]+,O=Acme$/node/,DEFAULT
listener.name.client.sasl.enabled.mechanisms=SCRAM-SHA-512,PLAIN
listener.name.client.scram-sha-512.sasl.jaas.config={scram};
listener.name.client.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_shop="{shop}";
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:node;User:admin
auto.create.topics.enable=false
offsets.topic.replication.factor={replicas}
offsets.topic.num.partitions=4
group.initial.rebalance.delay.ms=0
"""
LISTENERS = {"controller": ["CONTROLLER"], "broker": ["CLIENT", "INTERNAL"], "broker,controller": ["CLIENT", "INTERNAL", "CONTROLLER"]}

pytestmark = pytest.mark.timeout(600)


class Node(brokers.Broker):
    """A node with a recorder before each listener."""

    def __init__(self, folder: Path, roles: str) -> None:
        super().__init__(folder)
        self.roles = roles
        self.recorders = {listener: Recorder(free_port()) for listener in LISTENERS[roles]}
        self.properties = folder / "server.properties"

    def format(self, number: int, authority: Authority, voters: str, replicas: int) -> None:
        keystore = authority.sign(f"node-{number}", f"/O=Acme/CN=node-{number}", HOSTS).keys()
        text = SERVER_PROPERTIES.format(
            roles=self.roles,
            number=number,
            data=self.data,
            voters=voters,
            listeners=",".join(f"{name}://127.0.0.1:{recorder.target}" for name, recorder in self.recorders.items()),
            advertised=",".join(f"{name}://127.0.0.1:{recorder.port}" for name, recorder in self.recorders.items()),
            keystore="\n".join(f"{key}={value}" for key, value in keystore.items()),
            ca=authority.certificate,
            scram=SCRAM,
            shop=PASSWORDS["shop"],
            replicas=replicas,
        )
        self.properties.write_text(text)
        words = ["format", "-t", CLUSTER_ID, "-c", str(self.properties), "--add-scram", f"SCRAM-SHA-512=[name=admin,password={PASSWORDS['admin']}]"]
        if is_kafka():
            brokers.java("kafka.tools.StorageTool", *words)
        else:
            subprocess.run([str(FLOWSTONE), *words], check=True, capture_output=True, timeout=60)

    def command(self) -> list[str]:
        # Several nodes share this machine.
        shared = ["--set", "flowstone.metrics.listener=", "--set", f"flowstone.memory.bytes={128 << 20}"]
        return command(self.properties) + ([] if is_kafka() else shared)

    def listening(self) -> set[int]:
        """The TCP ports that its process listens on."""
        own = {os.path.realpath(file).rsplit("/", 1)[-1] for file in Path(f"/proc/{self.process.pid}/fd").iterdir()}
        tables = [table for table in (Path("/proc/net/tcp"), Path("/proc/net/tcp6")) if table.exists()]
        rows = [line.split() for table in tables for line in table.read_text().splitlines()[1:]]
        return {int(row[1].split(":")[1], 16) for row in rows if row[3] == "0A" and f"socket:[{row[9]}]" in own}


class Site:
    """The nodes, and what their clients need."""

    def __init__(self, folder: Path, roles: list[str], tools: Tools) -> None:
        self.folder, self.tools = folder, tools
        self.authority = Authority(folder / "ca")
        self.ca = str(self.authority.certificate)
        self.nodes = [Node(folder / f"node-{at + 1}", role) for at, role in enumerate(roles)]
        self.replicas = len(self.recorders("CLIENT"))
        self.bootstrap = ",".join(f"127.0.0.1:{recorder.port}" for recorder in self.recorders("CLIENT"))

    def recorders(self, listener: str) -> list[Recorder]:
        return [node.recorders[listener] for node in self.nodes if listener in node.recorders]

    def start(self) -> None:
        """Starts all nodes. Kafka's tools give the user shop a password, and the right to topics and groups that begin with MARK."""
        voters = ",".join(f"{at + 1}@127.0.0.1:{recorder.port}" for at, recorder in enumerate(self.recorders("CONTROLLER")))
        for at, node in enumerate(self.nodes):
            node.format(at + 1, self.authority, voters, self.replicas)
        for node in self.nodes:
            node.launch()
        admin = AdminClient(self.librdkafka("admin"))

        def is_whole() -> bool:
            assert all(node.alive() for node in self.nodes), [node.log_tail() for node in self.nodes if not node.alive()]
            return brokers_of(admin) == self.replicas

        until(is_whole, 240, "all brokers")
        self.tool(
            "admin",
            "kafka-configs",
            "--alter",
            "--entity-type",
            "users",
            "--entity-name",
            "shop",
            "--add-config",
            f"SCRAM-SHA-512=[password={PASSWORDS['shop']}]",
        )
        rights = ["--producer", "--consumer", "--topic", MARK, "--group", MARK, "--resource-pattern-type", "prefixed"]
        self.tool("admin", "kafka-acls", "--add", "--allow-principal", "User:shop", *rights)

    def close(self) -> None:
        for node in self.nodes:
            if node.alive():
                node.kill()
            for recorder in node.recorders.values():
                recorder.close()

    def librdkafka(self, user: str) -> dict[str, str | int]:
        login = {"sasl.mechanism": "SCRAM-SHA-512", "sasl.username": user, "sasl.password": PASSWORDS[user]}
        return {"bootstrap.servers": self.bootstrap, "security.protocol": "SASL_SSL", "ssl.ca.location": self.ca, "log_level": 0, **login}

    def client_properties(self, user: str) -> Path:
        file = self.folder / f"{user}.properties"
        login = f'sasl.mechanism=SCRAM-SHA-512\nsasl.jaas.config={SCRAM} username="{user}" password="{PASSWORDS[user]}";\n'
        file.write_text(f"security.protocol=SASL_SSL\nssl.truststore.type=PEM\nssl.truststore.location={self.ca}\n{login}")
        return file

    def tool(self, user: str, name: str, *words: str | int, stdin: str = "") -> Output:
        output: Output = self.tools.run(name, "--command-config", self.client_properties(user), *words, bootstrap=self.bootstrap, stdin=stdin, seconds=120)
        return output

    def new_topic(self, name: str) -> str:
        """A topic whose records all brokers must have, once each of them knows it."""
        sizes = ["--partitions", self.replicas, "--replication-factor", self.replicas, "--config", f"min.insync.replicas={self.replicas}"]
        self.tool("admin", "kafka-topics", "--create", "--topic", name, *sizes)
        for address in self.bootstrap.split(","):
            admin = AdminClient(self.librdkafka("admin") | {"bootstrap.servers": address})
            until(lambda admin=admin: name in admin.list_topics(timeout=30).topics, 60, "the topic")
        return name

    def run(self, topic: str, *words: str | Path, cwd: Path | None = None) -> str:
        """Runs a client of another language."""
        given = {"BOOTSTRAP": self.bootstrap, "NAME": topic, "CA": self.ca, "LOGIN": "shop", "PASSWORD": PASSWORDS["shop"]}
        done = subprocess.run(words, cwd=cwd, env=os.environ | given, capture_output=True, text=True, timeout=170, check=False)
        assert done.returncode == 0, done.stdout[-4000:] + done.stderr[-1000:]
        return done.stdout

    def check_recordings(self) -> None:
        secrets = [text.encode() for text in (MARK, CLUSTER_ID, "SCRAM-SHA-512", *PASSWORDS.values())]
        for node in self.nodes:
            assert node.listening() == {recorder.target for recorder in node.recorders.values()}
            for listener, recorder in node.recorders.items():
                for stream in recorder.recorded():
                    assert is_tls(stream), (listener, stream[:100])
                    assert not [secret for secret in secrets if secret in stream], listener

    def bytes_of(self, listener: str) -> list[int]:
        return [sum(map(len, recorder.recorded())) for recorder in self.recorders(listener)]


ONE, SIX = ["broker,controller"], ["controller"] * 3 + ["broker"] * 3


@pytest.fixture(scope="module", params=[pytest.param(ONE, id="one-node"), pytest.param(SIX, id="cluster", marks=pytest.mark.whole)])
def site(request: pytest.FixtureRequest, run_folder: Path, all_tools: Tools) -> Iterator[Site]:
    site = Site(run_folder / f"all-paths-{len(request.param)}", request.param, all_tools)
    try:
        site.start()
        yield site
    finally:
        site.close()


@pytest.fixture
def topic(site: Site, name: str) -> Iterator[str]:
    """A new topic. After each test, nothing that was recorded is plaintext."""
    yield site.new_topic(f"{MARK}-{name}")
    site.check_recordings()


def test_plaintext_would_be_noticed() -> None:
    hello, api_versions = bytes([22, 3, 1, 0, 2, 1, 0]), bytes([0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 255, 255])
    assert [is_tls(stream) for stream in (hello, api_versions, hello + api_versions)] == [True, False, False]


def test_librdkafka_and_replication(site: Site, topic: str) -> None:
    values = [f"{at} {MARK} ".encode() * 1000 for at in range(60)]
    before = sum(site.bytes_of("INTERNAL"))
    producer = Producer(site.librdkafka("shop") | {"acks": "all"})
    for at, value in enumerate(values):
        producer.produce(topic, value, partition=at % site.replicas)
    assert producer.flush(60) == 0
    consumer = Consumer(site.librdkafka("shop") | {"group.id": topic, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    read = []
    until(lambda: read.extend(message.value() for message in consumer.consume(60, 0.2)) or len(read) >= len(values), 90, "all records")
    consumer.close()
    assert sorted(read) == sorted(values)
    # The recorders have seen the copies for the followers, and the metadata quorum.
    assert sum(site.bytes_of("INTERNAL")) - before >= (site.replicas - 1) * sum(map(len, values))
    assert site.replicas == 1 or all(site.bytes_of("CONTROLLER"))


def test_other_topics_are_denied(site: Site, name: str) -> None:
    errors = []
    producer = Producer(site.librdkafka("shop"))
    producer.produce(site.new_topic(f"other-{name}"), b"x", on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(60) == 0
    assert errors[0].code() == KafkaError.TOPIC_AUTHORIZATION_FAILED


def test_the_java_client_and_the_tools_of_kafka(site: Site, topic: str) -> None:
    lines = [f"{MARK} {at}" for at in range(10)]
    site.tool("shop", "kafka-console-producer", "--topic", topic, stdin="\n".join(lines) + "\n")
    read = site.tool("shop", "kafka-console-consumer", "--topic", topic, "--group", topic, "--from-beginning", "--max-messages", len(lines))
    assert sorted(read.lines) == lines
    assert topic in site.tool("admin", "kafka-consumer-groups", "--list").lines
    assert "LeaderId" in site.tool("admin", "kafka-metadata-quorum", "describe", "--status").out


def test_kafka_python(site: Site, topic: str) -> None:
    login = {"sasl_mechanism": "SCRAM-SHA-512", "sasl_plain_username": "shop", "sasl_plain_password": PASSWORDS["shop"]}
    common = {"bootstrap_servers": site.bootstrap, "security_protocol": "SASL_SSL", "ssl_cafile": site.ca} | login
    producer = KafkaProducer(acks="all", **common)
    producer.send(topic, MARK.encode()).get(60)
    producer.close()
    consumer = KafkaConsumer(topic, group_id=topic, auto_offset_reset="earliest", consumer_timeout_ms=60_000, **common)
    assert next(consumer).value == MARK.encode()
    consumer.close()


def test_the_tool_flowstone(site: Site, topic: str) -> None:
    tool = [FLOWSTONE, "-b", site.bootstrap, "--timeout", "60s", "--command-config", site.client_properties("shop")]
    subprocess.run([*tool, "produce", topic], input=f"{MARK}\n", text=True, check=True, timeout=120)
    assert site.run(topic, *tool, "consume", topic, "--from", "beginning", "--exit") == f"{MARK}\n"


@pytest.mark.whole
@pytest.mark.parametrize("client", ["Franz", "Sarama"])
def test_go(site: Site, topic: str, client: str) -> None:
    binary = CLIENTS / "go" / "smoke.test"
    if not binary.exists():
        pytest.skip("the Go tests are not built: tools/testing/clients/setup.sh go")
    assert f"--- PASS: TestSecured{client}" in site.run(topic, binary, "-test.v", "-test.run", f"^TestSecured{client}$")


@pytest.mark.whole
def test_kafkajs(site: Site, topic: str) -> None:
    folder = CLIENTS / "node"
    if not (folder / "node_modules").exists():
        pytest.skip("kafkajs is not there: tools/testing/clients/setup.sh node")
    # Beside node_modules, where Node looks for what the script requires.
    script = shutil.copy(HERE / "node" / "secured.js", folder)
    assert site.run(topic, "node", script, cwd=folder) == f"{topic}\n"
