"""The life of a secured cluster under load, with `flowstone` alone. With BROKER=kafka, the nodes are Apache Kafka's."""

import json
import os

import pytest
from harness import broker as brokers
from harness.cluster import CLUSTER_ID, SETTINGS, Security
from harness.command import Command
from harness.load import Load
from harness.logins import ON_KAFKA, write
from harness.site import Host, flowstone
from harness.until import until

PARTITIONS = 2
ROLES = {1: "broker,controller", 2: "broker,controller", 3: "broker,controller", 4: "broker", 5: "controller"}
SECONDS_MAX = 600


class Node(Host):
    """Clients and brokers have TLS and SCRAM. The controller listener wants certificates: Kafka's quorum cannot begin with SCRAM."""

    def set_up(self, security, controllers, *words):
        listeners = {"broker": f"SASL_SSL://{self.bootstrap}", "controller": f"CONTROLLER://{self.controller}"}
        cpus = sorted(os.sched_getaffinity(0))
        keys = {
            "flowstone.cpus": str(cpus[self.number % len(cpus)]),
            "listeners": ",".join(listeners[role] for role in self.roles.split(",")),
            "listener.security.protocol.map": "CONTROLLER:SSL,SASL_SSL:SASL_SSL",
            "listener.name.controller.ssl.client.auth": "required",
            "offsets.topic.replication.factor": "3",
            "super.users": "User:nodes;User:CN=node",
        }
        server = {key: value for key, value in security.server.items() if "controller" not in key}
        self.configure(",".join(node.controller for node in controllers), SETTINGS | server | keys)
        if ON_KAFKA:
            brokers.java("kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", str(self.properties), *security.format_words, *words)
        else:
            self.format(*security.format_words, *words)

    def command(self):
        return brokers.kafka_command(self.properties) if ON_KAFKA else super().command()


@pytest.fixture
def nodes(run_folder, name):
    nodes = {number: Node(run_folder / name / f"node-{number}", number, roles) for number, roles in ROLES.items()}
    yield nodes
    for node in nodes.values():
        if node.alive():
            node.kill()


def with_login(security, bootstrap, user):
    keys = dict(line.split("=", 1) for line in security.command_config.read_text().replace("nodes", user).splitlines())
    keys["ssl.truststore.location"] = str(security.authority.certificate)
    return Command(bootstrap, "--command-config", str(write(security.command_config.with_name(f"{user}.properties"), keys)), "--timeout", "60s")


@pytest.mark.whole
@pytest.mark.timeout(3600)
def test_a_secured_cluster_grows_restarts_and_shrinks_without_an_error_at_its_clients(nodes, tmp_path):
    security, controllers = Security(tmp_path), [nodes[number] for number in (1, 2, 3, 5)]
    initial = ",".join(f"{node.number}@{node.controller}:{flowstone('random-uuid').strip()}" for node in controllers[:3])
    for number, node in nodes.items():
        node.set_up(security, controllers, *(["--initial-controllers", initial] if number <= 3 else ["--no-initial-controllers"]))
    for node in controllers[:3]:
        node.launch()
    bootstrap = ",".join(node.bootstrap for node in controllers[:3])
    admin = with_login(security, bootstrap, "nodes")

    def soon(true, what):
        until(true, SECONDS_MAX, what, pause=0.5)

    def serve(*numbers):
        def listed():
            rows = json.loads(admin.run("cluster brokers --json").stdout or "[]")
            return {row["broker"] for row in rows if not row["fenced"]} == set(numbers)

        soon(listed, f"the brokers {numbers}")

    def partitions(topic):
        return admin(f"topics describe {topic}")[0]["partitions"]

    serve(1, 2, 3)
    admin("cluster health --wait 10m")

    # A user with its ACLs and its quota.
    admin(f"topics create orders -p {PARTITIONS}")
    admin("users set shop", security.password("shop"))
    shop = with_login(security, bootstrap, "shop")
    soon(lambda: "TOPIC_AUTHORIZATION_FAILED" in shop.run("consume orders --exit").stderr, "a login without permissions")
    admin("acls add --principal User:shop --role producer --topic orders")
    admin("acls add --principal User:shop --role consumer --topic orders --group orders-readers --group orders-audit")
    admin("quotas set --user shop producer_byte_rate=10MB consumer_byte_rate=100MB")
    for number in (1, 2, 3):
        asked = with_login(security, nodes[number].bootstrap, "nodes")
        soon(lambda asked=asked: len(asked("quotas list")) == 2, "the last change at each broker")
    assert sorted(row["user"] for row in admin("users list")) == ["nodes", "shop"]
    assert "CLUSTER_AUTHORIZATION_FAILED" in shop.fails("acls list", 4)
    assert "metadata.version" in [row["feature"] for row in admin("features list")]

    load = Load(bootstrap, "orders", PARTITIONS, security.login("shop"))
    load.start()
    try:
        load.wait_for_acks()

        # A broker is added, and gets its share.
        nodes[4].launch()
        serve(1, 2, 3, 4)
        admin("cluster health --wait 10m")
        assert admin.changes("cluster balance --measure 1s")
        soon(lambda: admin("cluster log-dirs --broker 4")[0]["partitions"] > 0, "replicas on broker 4")
        load.wait_for_acks()

        # Single changes.
        admin("topics create old --replica-assignment 1 --config min.insync.replicas=1")
        assert admin.run("produce old", "a\nb\nc\n").returncode == 0
        admin("partitions move old --replication-factor 3 --throttle 10MB --wait")
        admin("partitions move old --replicas 4,2,1 --wait")
        admin("cluster health --wait 10m")
        soon(lambda: admin.run("partitions elect old").returncode == 0 and partitions("old")[0]["leader"] == 4, "the preferred leader")
        admin("topics trim old -p 0 --before 2 --yes")
        assert admin.run("consume old --from beginning --exit").stdout == "c\n"

        # A rolling restart.
        for node in (nodes[number] for number in (1, 2, 3, 4)):
            admin(f"cluster can-stop {node.number} --wait 10m")
            node.stop()
            node.launch()
            admin("cluster health --wait 10m")
            load.wait_for_acks()

        # The active controller is replaced.
        nodes[5].launch()
        add = f"quorum add 5 CONTROLLER://{nodes[5].controller}"
        soon(lambda: admin.run(f"{add} --dry-run").returncode == 0, "the new observer")
        admin(add)
        old = min(admin("cluster quorum")["leader"], 3)
        admin(f"quorum remove {old} --yes")
        admin("cluster health --wait 10m")
        assert {row["node"] for row in admin("cluster quorum")["replicas"] if row["role"] != "observer"} == {1, 2, 3, 5} - {old}
        load.wait_for_acks()

        # Its broker leaves too.
        assert admin(f"cluster decommission {old} --yes")["unregistered"] is False
        nodes[old].stop()
        serve(*{1, 2, 3, 4} - {old})
        assert admin(f"cluster decommission {old} --yes")["unregistered"] is True
        admin("cluster health --wait 10m")
        admin("topics delete old")
        load.wait_for_acks()
    finally:
        load.stop()
    load.audit()
    assert load.wrongs == []

    admin("quotas delete --user shop")
    admin("acls remove --principal User:shop --yes")
    admin("users delete shop --yes")
    soon(lambda: "SASL_AUTHENTICATION_FAILED" in shop.run("cluster id").stderr, "the end of the user")
