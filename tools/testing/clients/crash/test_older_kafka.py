"""A cluster of an older Apache Kafka goes to Flowstone and back, by the steps of docs/migration.md without Ansible."""

import subprocess
import time
from contextlib import ExitStack

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from harness.broker import Kafka, chosen
from harness.command import PATIENT, Command
from harness.kafka_releases import LIBS, OlderKafka
from harness.load import Load
from harness.places import HERE
from harness.tools import LOGGING, QUICK_START
from harness.until import HANG_MS, HANG_SECONDS, until

pytestmark = [pytest.mark.whole, pytest.mark.jvm, pytest.mark.timeout(2400), pytest.mark.skipif(chosen() is Kafka, reason="has both brokers already")]

PARTITIONS = 3
HOUR_MS = 3_600_000
local = Command(None, *PATIENT)


class Transactions:
    """The Java producer of the cluster's release. It writes each number to `ledger`, and to the compacted topic `latest`."""

    def __init__(self, cluster, folder, libs):
        client = folder / "shop.properties"
        client.write_text(cluster.security.command_config.read_text().replace('nodes"', 'shop"'))
        self.printed, self.log = folder / "committed", folder / "transactions.log"
        source = HERE / "kafka/transactions/SteadyTransactions.java"
        command = ["java", "-Xmx128m", *QUICK_START, LOGGING, "-cp", f"{libs}/*", source, cluster.bootstrap, client, "ledger", "latest"]
        with self.printed.open("w") as printed, self.log.open("w") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=printed, stderr=log)

    def committed(self):
        assert self.process.poll() in (None, 0), self.log.read_text()
        return [line for line in self.printed.read_text().splitlines() if line.isdigit()]

    def wait_for_commits(self):
        before = len(self.committed())
        until(lambda: len(self.committed()) >= before + 3, what="three more commits")

    def stop(self):
        self.process.communicate(b"\n", timeout=HANG_SECONDS)


def committed_records(cluster, topic):
    consumer = Consumer(cluster.client | {"group.id": "audit", "enable.auto.commit": False, "enable.partition.eof": True})
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    records = []
    while (message := consumer.poll(HANG_SECONDS)).error() is None:
        records.append((message.key().decode(), message.value().decode()))
    assert message.error().code() == KafkaError._PARTITION_EOF
    consumer.close()
    return records


def accepts(cluster, topic, ahead_ms):
    """Whether each partition of a topic accepts a record with such a timestamp."""
    errors = []
    producer = Producer(cluster.client)
    for partition in range(PARTITIONS):
        producer.produce(topic, "x", partition=partition, timestamp=int(time.time() * 1000) + ahead_ms, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(HANG_SECONDS) == 0
    assert {error.code() for error in errors if error} <= {KafkaError.INVALID_TIMESTAMP}
    return [error is None for error in errors]


def findings(node, command, status=0):
    """The checks that are wrong, and what they have found."""
    return {it["check"]: it["found"] for it in local(f"migration {command} -c {node.properties}", status=status) if it["state"] == "wrong"}


def create_resources(cluster):
    command = cluster.command
    for topic in ("classic", "consumer", "future", "bounded"):
        command(f"topics create --if-not-exists {topic} --partitions {PARTITIONS} --replication-factor 3")
    command("topics create --if-not-exists ledger --partitions 1")
    compacted = "--config cleanup.policy=compact --config segment.ms=5000 --config min.cleanable.dirty.ratio=0.01"
    command(f"topics create --if-not-exists latest --partitions 1 {compacted}")
    # The search for a coordinator creates the topic of the groups.
    command.run("groups describe none")
    command("users set shop", stdin=cluster.security.password("shop"))
    topics = [f"--topic {name}" for name in ("classic", "consumer", "ledger", "latest")]
    groups = [f"--group {protocol}-{use}" for protocol in ("classic", "consumer") for use in ("readers", "audit")]
    for resource in [*topics, *groups, "--transactional-id shop"]:
        command(f"acls add --principal User:shop --operation All {resource}")


def follow_the_check_of_kafka_3(cluster):
    """The check names both rules for timestamps, and its advice keeps them."""
    cluster.command("configs set --topic bounded message.timestamp.difference.max.ms=86400000")
    node = cluster.nodes[1]
    until(lambda: len(findings(node, "check", status=1)) == 2, what="the topic's config on this node")
    assert findings(node, "check", status=1) == {
        "defaults": 'log.message.timestamp.after.max.ms from "9223372036854775807" to "3600000"',
        "topic configs": "bounded: message.timestamp.difference.max.ms=86400000",
    }
    cluster.command("configs set --topic bounded message.timestamp.before.max.ms=86400000 message.timestamp.after.max.ms=86400000")
    for node in cluster.nodes.values():
        with node.properties.open("a") as file:
            file.write(local.run(f"migration defaults -c {node.properties}").stdout)


def administer(cluster, node, name):
    """Through this node, a topic is created, its config is changed, and its replica is moved."""
    node.admin(f"topics create --if-not-exists {name} --partitions 1 --replication-factor 2")
    node.admin(f"configs set --topic {name} retention.ms=7200000")
    node.admin(f"partitions move {name} --replication-factor 3 --yes --wait")
    cluster.wait_until_healthy()
    assert len(cluster.metadata(name).topics[name].partitions[0].isrs) == 3
    assert cluster.command(f"configs describe --topic {name} retention.ms")[0]["value"] == "7200000"


def reassignment_versions(node):
    """Before 4.1, Kafka lacks the newest one."""
    apis = node.admin(f"cluster api-versions --broker {node.number}")["apis"]
    return [it for it in apis if it["api"] == "AlterPartitionReassignments"]


@pytest.mark.parametrize(("release", "has_static_voters"), [("3.9", True), ("4.0", True), ("4.1", False), ("4.2", False)])
def test_a_cluster_goes_to_flowstone_and_back(run_folder, release, has_static_voters):
    if not LIBS[release].exists():
        pytest.skip("needs `setup.sh older-jars`")
    folder = run_folder / f"kafka-{release}"
    cluster = OlderKafka(folder, release, has_static_voters=has_static_voters)
    # Kafka's move from ZooKeeper leaves such a file.
    meta = cluster.nodes[2].data / "meta.properties"
    meta.write_text(meta.read_text().replace("version=1", "version=0").replace("node.id", "broker.id"))
    with ExitStack() as cleanup:
        cleanup.callback(cluster.close)
        cluster.start()
        create_resources(cluster)
        if release == "3.9":
            follow_the_check_of_kafka_3(cluster)
        protocols = ["classic"] if release == "3.9" else ["classic", "consumer"]
        # No node hangs here, and a JVM that has just started may take long for a login.
        login = cluster.security.login("shop") | {"socket.timeout.ms": str(HANG_MS)}
        loads = [Load(cluster.bootstrap, it, PARTITIONS, login | {"group.protocol": it}) for it in protocols]
        transactions = Transactions(cluster, folder, LIBS[release])
        cleanup.callback(transactions.process.kill)
        transactions.wait_for_commits()
        cluster.wait_until_healthy()
        for load in loads:
            load.start()
            cleanup.callback(load.producing.clear)
            cleanup.callback(load.consuming.clear)

        def state():
            """What no switch may change."""
            levels = {it["feature"]: it["level"] for it in cluster.command("features list") if it["level"]}
            timestamps = [accepts(cluster, "future", 2 * HOUR_MS), accepts(cluster, "bounded", -48 * HOUR_MS)]
            return levels, timestamps, cluster.command("acls list")

        def roll(*, kafka):
            """The active controller comes last, so each program is the controller of the other's brokers."""
            active = cluster.active_controller()
            for node in sorted(cluster.nodes.values(), key=lambda it: it is active):
                if kafka:
                    assert findings(node, f"check-back --kafka-version {release}") == {}
                    assert "have last run Flowstone" in local.fails(f"migration clean-up -c {node.properties}", 1)
                else:
                    assert findings(node, "check") == {}
                node.change_to(kafka=kafka)
                cluster.wait_until_healthy()
                until(lambda node=node: kafka or reassignment_versions(node) == reassignment_versions(cluster.active_controller()), what="equal versions")
                administer(cluster, node, f"through-{node.number}-{'kafka' if kafka else 'flowstone'}")
                transactions.wait_for_commits()
                for load in loads:
                    load.wait_for_acks()
                assert state() == before

        before = state()
        assert before[1][0] == [release == "3.9"] * PARTITIONS
        roll(kafka=False)
        cluster.command("configs set --topic future flowstone.durability=written")
        cluster.command("configs set --broker 3 flowstone.drained=true")
        roll(kafka=True)

        removed = local.changes(f"migration clean-up -c {cluster.nodes[1].properties}")
        assert [f"{it['name']}: {it['key']}={it['value']}" for it in removed] == ["future: flowstone.durability=written", "3: flowstone.drained=true"]
        cluster.command("configs set --topic future retention.ms=7200000")

        transactions.stop()
        for load in loads:
            load.stop()
            load.audit()
            assert load.wrongs == [], cluster.warnings()
        committed = [(number[-1], number) for number in transactions.committed()]
        until(lambda: len(committed_records(cluster, "ledger")) >= len(committed), what="the last commit")
        assert committed_records(cluster, "ledger") == committed
        until(lambda: dict(committed_records(cluster, "latest")) == dict(committed), what="the last value of each key")
        compacted = committed_records(cluster, "latest")
        assert set(compacted) < set(committed)
        print(f"\nKafka {release}: {sum(sum(it.acked) for it in loads)} records, {len(committed)} transactions")
