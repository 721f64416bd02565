"""A cluster of the last release is upgraded node by node while clients produce, consume and commit. `setup.sh released` builds that release."""

import contextlib
import time

import pytest
from confluent_kafka import KafkaError, KafkaException, Producer, ShareConsumer
from confluent_kafka.admin import AdminClient, NewTopic
from harness.broker import Kafka, chosen
from harness.cluster import SCRAM, Cluster, Security
from harness.command import Command
from harness.load import Load
from harness.places import FLOWSTONED, RELEASES, ROLLS_FROM
from harness.until import until

TOPIC, PARTITIONS = "orders", 3
OLD = RELEASES[ROLLS_FROM] / "flowstoned"


@pytest.fixture
def security(run_folder, first, secured):
    return Security(run_folder / f"upgrade-{first}-ca") if secured else None


@pytest.fixture
def cluster(run_folder, first, secured, security):
    cluster = Cluster(run_folder / f"upgrade-{first}-{secured}", daemon=OLD, security=security)
    yield cluster
    cluster.close()


def creates_a_compacted_topic(cluster):
    try:
        cluster.admin.create_topics([NewTopic("state", 1, 3, config={"cleanup.policy": "compact"})])["state"].result()
    except KafkaException:
        return False
    return True


def commits_a_transaction(cluster, seconds):
    producer = Producer(cluster.client | {"transactional.id": "upgrade"})
    try:
        producer.init_transactions(seconds)
    except KafkaException:
        return False
    producer.begin_transaction()
    producer.produce("state", key=b"key", value=b"value")
    producer.commit_transaction(seconds)
    return True


def joins_a_share_group(cluster, seconds):
    with ShareConsumer(cluster.client | {"group.id": "shared"}) as consumer:
        consumer.subscribe([TOPIC])
        deadline = time.monotonic() + seconds
        with contextlib.suppress(KafkaException):
            while time.monotonic() < deadline:
                if list(consumer.poll(0.2)):
                    return True
    return False


def as_nodes(cluster, security):
    return Command(cluster.brokers[0].bootstrap, "--command-config", str(security.command_config), "--timeout", "60s")


def add_users(cluster, security):
    """`shop` may use the topic and its groups. `guest` may only log in."""
    flowstone = as_nodes(cluster, security)
    for user in ("shop", "guest"):
        flowstone(f"users set {user} --mechanism {SCRAM}", security.password(user))
    flowstone(f"acls add --principal User:shop --role producer --topic {TOPIC}")
    flowstone(f"acls add --principal User:shop --role consumer --topic {TOPIC} --group {TOPIC}- --prefixed")


def is_denied(node, security):
    """Whether `guest` can log in at this broker, and is denied the topic."""
    guest = AdminClient({"bootstrap.servers": node.bootstrap, "log_level": 0} | security.login("guest"))
    error = guest.list_topics(TOPIC, timeout=60).topics[TOPIC].error
    return error is not None and error.code() == KafkaError.TOPIC_AUTHORIZATION_FAILED


@pytest.mark.whole
@pytest.mark.timeout(900)
@pytest.mark.skipif(chosen() is Kafka, reason="upgrades Flowstone")
@pytest.mark.parametrize("first", ["controllers", "brokers"])
@pytest.mark.parametrize("secured", [False, True], ids=["plaintext", "tls-scram-acls"])
def test_each_node_is_upgraded_while_clients_continue(cluster, first, security):
    cluster.start()
    cluster.create_topic(TOPIC, PARTITIONS)
    if security:
        add_users(cluster, security)
    load = Load(cluster.bootstrap, TOPIC, PARTITIONS, security.login("shop") if security else None)
    load.start()
    nodes = [*cluster.controllers, *cluster.brokers] if first == "controllers" else [*cluster.brokers, *cluster.controllers]
    for node in nodes:
        load.wait_for_acks()
        assert node.stop() == 0
        node.daemon = FLOWSTONED
        node.start()
        cluster.wait_until_whole()
        cluster.change_metadata()
        assert not security or all(is_denied(broker, security) for broker in cluster.brokers)
    until(lambda: creates_a_compacted_topic(cluster), what="a compacted topic")
    assert commits_a_transaction(cluster, 120)
    assert joins_a_share_group(cluster, 120)
    if security:
        assert as_nodes(cluster, security)(f"metadata backup {cluster.brokers[0].folder}/metadata.backup")["end_offset"] > 0
    load.wait_for_acks()
    load.stop()
    load.audit()
    assert load.wrongs == [], cluster.warnings()
    cluster.stop_brokers()
    assert cluster.unequal_replicas(TOPIC) == []
