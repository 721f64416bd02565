"""A cluster of the latest release is upgraded node by node while clients produce, consume and commit. `setup.sh released` builds that release."""

import pytest
from confluent_kafka import KafkaException, Producer
from confluent_kafka.admin import NewTopic
from harness.broker import Kafka, chosen
from harness.cluster import Cluster
from harness.load import Load
from harness.places import BUILD, FLOWSTONED
from harness.until import until

TOPIC, PARTITIONS = "orders", 3
RELEASED = BUILD / "released" / "flowstoned"


@pytest.fixture
def cluster(run_folder, first):
    cluster = Cluster(run_folder / f"upgrade-{first}", daemon=RELEASED)
    yield cluster
    cluster.close()


def creates_a_compacted_topic(cluster):
    try:
        cluster.admin.create_topics([NewTopic("state", 1, 3, config={"cleanup.policy": "compact"})])["state"].result()
    except KafkaException:
        return False
    return True


def commits_a_transaction(cluster, seconds):
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "upgrade", "log_level": 0})
    try:
        producer.init_transactions(seconds)
    except KafkaException:
        return False
    producer.begin_transaction()
    producer.produce("state", key=b"key", value=b"value")
    producer.commit_transaction(seconds)
    return True


@pytest.mark.whole
@pytest.mark.timeout(900)
@pytest.mark.skipif(chosen() is Kafka, reason="upgrades Flowstone")
@pytest.mark.parametrize("first", ["controllers", "brokers"])
def test_each_node_is_upgraded_while_clients_continue(cluster, first):
    cluster.start()
    cluster.create_topic(TOPIC, PARTITIONS)
    load = Load(cluster.bootstrap, TOPIC, PARTITIONS)
    load.start()
    nodes = [*cluster.controllers, *cluster.brokers] if first == "controllers" else [*cluster.brokers, *cluster.controllers]
    for node in nodes:
        load.wait_for_acks()
        if node is cluster.brokers[-1]:
            assert not creates_a_compacted_topic(cluster), "one broker cannot compact yet"
            assert not commits_a_transaction(cluster, 5), "one broker takes no markers yet"
        assert node.stop() == 0
        node.daemon = FLOWSTONED
        node.start()
        cluster.wait_until_whole()
        cluster.change_metadata()
    until(lambda: creates_a_compacted_topic(cluster), what="a compacted topic")
    assert commits_a_transaction(cluster, 120)
    load.wait_for_acks()
    load.stop()
    load.audit()
    assert load.wrongs == [], cluster.warnings()
    cluster.stop_brokers()
    assert cluster.unequal_replicas(TOPIC) == []
