"""`flowstone connections`, and the connections that end with their credential. Apache Kafka has neither."""

import json
import resource
import subprocess
import time
from contextlib import ExitStack

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from harness import audit
from harness.broker import Kafka, chosen
from harness.command import PATIENT, Command
from harness.logins import AUTHORIZER, broker_with_controller, client_file, of_both
from harness.until import HANG_SECONDS, eventually, until
from harness.wire import API_VERSIONS, Connection, header

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Apache Kafka does not list its connections")

PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"
SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule required"
SHA_256, SHA_512 = "SCRAM-SHA-256", "SCRAM-SHA-512"


@pytest.fixture(scope="module")
def node(run_folder):
    """A broker beside its controller. Clients use the inter-broker listener."""
    keys = of_both("PLAIN", {"sasl.jaas.config": f'{PLAIN} username="admin" password="secret" user_admin="secret";'}) | AUTHORIZER
    keys |= {f"listener.name.broker.{mechanism.lower()}.sasl.jaas.config": f"{SCRAM};" for mechanism in (SHA_256, SHA_512)}
    keys |= {
        "listener.name.broker.sasl.enabled.mechanisms": f"PLAIN,{SHA_256},{SHA_512}",
        "super.users": "User:admin",
        "delegation.token.secret.key": "the key of all nodes",
        "flowstone.audit.dir": "audit",
        "flowstone.shards": "2",
    }
    with broker_with_controller(run_folder / "connections", keys) as node:
        yield node


def command(node, user, password="secret", mechanism=SHA_512, more=""):
    module = PLAIN if mechanism == "PLAIN" else SCRAM
    file = client_file(node.folder / f"{user}-{mechanism}.properties", mechanism, f'{module} username="{user}" password="{password}"{more};')
    return Command(node.bootstrap, "--command-config", str(file), *PATIENT)


@pytest.fixture
def admin(node):
    return command(node, "admin", mechanism="PLAIN")


@pytest.fixture
def user(node, admin, name):
    """A user with both mechanisms, who may use the topic of the same name."""
    admin(f"topics create {name} -p 1")
    admin(f"acls add --principal User:{name} --role producer,consumer --topic {name} --group {name}")
    for mechanism in (SHA_256, SHA_512):
        admin(f"users set {name} -m {mechanism}", "secret")
    eventually(lambda: command(node, name).run("cluster id").returncode == 0)
    return name


class App:
    """A producer that has written one record."""

    def __init__(self, node, user, client_id, mechanism=SHA_512):
        self.topic, self.errors = user, []
        self.settings = {"bootstrap.servers": node.bootstrap, "security.protocol": "SASL_PLAINTEXT", "log_level": 0}
        self.settings |= {"sasl.mechanism": mechanism, "sasl.username": user, "sasl.password": "secret"}
        self.producer = Producer(self.settings | {"client.id": client_id, "error_cb": lambda error: self.errors.append(error.code())})
        self.write()

    def write(self):
        errors = []
        self.producer.produce(self.topic, b"x" * 1000, on_delivery=lambda error, _: errors.append(error))
        assert (self.producer.flush(HANG_SECONDS), errors) == (0, [None])

    def is_locked_out(self):
        """Tries to write, until the broker refuses the password."""
        self.producer.produce(self.topic, b"too late")
        until(lambda: self.producer.poll(0.1) >= 0 and KafkaError._AUTHENTICATION in self.errors, what="a refused login")
        self.producer.purge()
        return True


def with_records(admin, selection):
    """The client ids of the connections that have produced. A client opens another connection once its first one has ended."""
    return sorted(row["client_id"] for row in admin(f"connections list {selection}") if row["produced"])


def test_the_list_has_each_client_with_the_traffic_that_who_shows(node, admin, user):
    app = App(node, user, "writer")
    consumer = Consumer(app.settings | {"client.id": "reader", "group.id": user})
    consumer.assign([TopicPartition(user, 0, 0)])
    assert consumer.poll(HANG_SECONDS).value() == b"x" * 1000
    busy = [row for row in admin(f"connections list --user User:{user}") if row["produced"] + row["consumed"]]
    (size,) = {row["bytes"] for row in admin(f"who {user}")}
    assert sorted((row["client_id"], row["produced"], row["consumed"]) for row in busy) == [("reader", 0, size), ("writer", size, 0)]
    (row,) = (row for row in busy if row["client_id"] == "writer")
    assert (row["broker"], row["principal"], row["listener"], row["age"] >= 0) == (2, f"User:{user}", "BROKER", True)
    assert row["software"].startswith("confluent-kafka-python ")
    for selection in (f"--address {row['address']}", f"--user {user} --software rdkafka --listener broker --address 127.0.0.1 --broker 2"):
        assert with_records(admin, selection) == ["writer"]
    for selection in ("--client-id write", "--software java", "--listener APPS", "--address 127.0.0.2", "--nodes"):
        assert admin(f"connections list --user {user} {selection}") == []
    assert "writer" in admin.run("connections list").stdout
    consumer.close()
    until(lambda: admin(f"connections list --user {user} --client-id reader") == [])


def test_only_the_cluster_permissions_show_and_end_connections(node, admin, user):
    app, own = App(node, user, "writer"), command(node, user)
    denied = own.run("connections list --json")
    assert (denied.returncode, denied.stdout.strip(), "CLUSTER_AUTHORIZATION_FAILED" in denied.stderr) == (4, "[]", True)
    admin(f"acls add --principal User:{user} --operation Describe --cluster")
    eventually(lambda: own.run("connections list").returncode == 0)
    assert "CLUSTER_AUTHORIZATION_FAILED" in own.fails(f"connections end --user {user} --yes", 4)
    assert with_records(own, f"--user {user}") == ["writer"]
    audit.await_events(node.folder / "audit", event="denied", principal=f"User:{user}", operation="ALTER")
    app.write()


def test_the_selected_connections_end_and_the_audit_log_has_them(node, admin, user):
    # A client without ClusterAction cannot pass for a node.
    apps = [App(node, user, client_id) for client_id in ("broker-7-fetcher-0", "other")]
    selection = f"--user {user} --client-id broker-7-fetcher-0"
    assert "--user" in admin.fails("connections end --yes", 2)
    assert "nothing was changed" in admin.fails(f"connections end {selection}", 1)
    assert admin.changes(f"connections end {selection} --dry-run")
    assert with_records(admin, f"--user {user}") == ["broker-7-fetcher-0", "other"]
    ended = admin.changes(f"connections end {selection} --yes")
    assert with_records(admin, f"--user {user}") == ["other"]
    (line,) = audit.await_events(node.folder / "audit", resource="CONNECTIONS", name=f"principal=User:{user}, client_id=broker-7-fetcher-0")
    assert (line["principal"], line["details"]) == ("User:admin", ", ".join([f"ended={len(ended)}", *(f"User:{user} at {row['address']}" for row in ended)]))
    for app in apps:
        app.write()


def test_a_deleted_credential_ends_only_its_connections(node, admin, user):
    apps = {mechanism: App(node, user, mechanism, mechanism) for mechanism in (SHA_256, SHA_512)}
    admin(f"users delete {user} -m {SHA_256} --yes")
    until(lambda: with_records(admin, f"--user {user}") == [SHA_512])
    assert apps[SHA_256].is_locked_out()
    assert admin.run(f"consume {user} --from beginning --exit").stdout.count("\n") == 2
    apps[SHA_512].write()


def test_a_new_password_ends_connections_only_with_disconnect(node, admin, user):
    app = App(node, user, "writer")
    admin(f"users set {user}", "secret")
    admin(f"users set {user} --disconnect --dry-run", "new-secret")
    app.write()
    assert with_records(admin, f"--user {user}") == ["writer"]
    admin(f"users set {user} --disconnect", "new-secret")
    assert admin(f"connections list --user {user}") == []
    assert app.is_locked_out()


@pytest.mark.parametrize("mechanism", [SHA_256, SHA_512])
def test_an_administrator_changes_and_deletes_its_own_credentials(node, admin, user, mechanism):
    admin(f"acls add --principal User:{user} --operation Alter --cluster")
    own = command(node, user, mechanism=mechanism)
    eventually(lambda: own.run("connections list").returncode == 0)
    assert len(own.changes(f"users set {user} --disconnect", "new-secret")) == 2
    assert len(command(node, user, "new-secret", mechanism).changes(f"users delete {user} --yes")) == 2


def test_an_expired_token_ends_its_connections(node, admin, user):
    owner = command(node, user)
    token = owner("tokens create")
    holder = command(node, token["id"], token["hmac"], more=' tokenauth="true"')
    eventually(lambda: holder.run("cluster id").returncode == 0)
    with subprocess.Popen([*holder.words, "consume", user, "--from", "beginning"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as reading:
        try:
            app = App(node, user, "writer")
            until(lambda: any(row["consumed"] for row in admin(f"connections list --user {user}")))
            owner(f"tokens expire {token['id']} --yes")
            until(lambda: not any(row["consumed"] for row in admin(f"connections list --user {user}")))
        finally:
            reading.kill()
    assert with_records(admin, f"--user {user}") == ["writer"]
    app.write()


def test_no_connection_between_nodes_is_ended(new_site):
    """Nodes and clients have the same listener, principal and address."""
    site = new_site(["broker,controller"] * 3, {})
    flowstone = Command(site.brokers[0].bootstrap, *PATIENT)
    until(lambda: sum(not row["fenced"] for row in flowstone("cluster brokers")) == 3)
    flowstone("topics create orders -p 3 -r 3 -c min.insync.replicas=3")
    for partition in range(3):
        flowstone.run(f"produce orders -p {partition}", "replicated\n").check_returncode()
    with Connection(site.brokers[1].port) as client:
        client.ask(API_VERSIONS, 0)
        of_nodes = flowstone("connections list --nodes")
        assert {row["listener"] for row in of_nodes} == {"PLAINTEXT", "CONTROLLER"}
        assert {row["broker"] for row in of_nodes if "-fetcher-" in row["client_id"]} == {1, 2, 3}
        ended = flowstone.changes("connections end --address 127.0.0.1 --yes")
        assert {row["client_id"] for row in ended} - {"flowstone-cli"} == {"raw"}
        assert client.closes_within(HANG_SECONDS)


def test_a_fenced_broker_is_named_and_the_others_are_asked(new_site):
    site = new_site(["broker,controller", "broker"], {})
    flowstone = Command(site.hosts[1].bootstrap, *PATIENT)
    until(lambda: sum(not row["fenced"] for row in flowstone("cluster brokers")) == 2)
    site.hosts[2].stop()
    until(lambda: any(row["fenced"] for row in flowstone("cluster brokers")))
    done = flowstone.run("connections list --json")
    assert (done.returncode, "broker 2 is fenced, and was not asked" in done.stderr) == (1, True)
    assert {row["broker"] for row in json.loads(done.stdout)} == {1}


@pytest.mark.timing
def test_ten_thousand_connections_are_listed_within_a_second(new_broker):
    count = 10_000
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    if files_max < 2 * count:
        pytest.skip(f"a process may open only {files_max} files")
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    broker = new_broker().start()
    flowstone = Command(broker.bootstrap, *PATIENT)
    with ExitStack() as clients:
        for number in range(count):
            client = clients.enter_context(Connection(broker.port))
            client.frame(header(API_VERSIONS, 0, client=f"app-{number}"))
            client.reply()
        for form in ("", "--json"):
            began = time.monotonic()
            listed = flowstone.run(f"connections list {form}")
            seconds = time.monotonic() - began
            print(f"{seconds:.2f} s for {count} connections {form}")
            assert (listed.returncode, listed.stdout.count("app-")) == (0, count)
            assert seconds < 1
