"""A running cluster of Apache Kafka becomes one of Flowstone, node by node in the same directories, and can go back."""

import pytest
from harness.broker import Kafka, chosen
from harness.cluster import Cluster
from harness.load import Load
from harness.word_count import WordCount

TOPIC, PARTITIONS = "orders", 3


@pytest.fixture
def cluster(run_folder):
    cluster = Cluster(run_folder / "migration", settings={"transaction.state.log.num.partitions": "3", "offsets.topic.replication.factor": "3"}, kafka=True)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.close()


@pytest.fixture
def word_counts(cluster, run_folder):
    """Kafka Streams with exactly_once_v2: one application for each group protocol."""
    apps = []
    try:
        for protocol in "classic", "streams":
            for topic in "lines", "counts":
                cluster.create_topic(f"moved-{protocol}-{topic}", PARTITIONS)
            apps.append(WordCount(run_folder, cluster.bootstrap, f"moved-{protocol}", protocol))
        yield apps
    finally:
        for app in apps:
            app.kill()


@pytest.mark.whole
@pytest.mark.timeout(1500)
@pytest.mark.skipif(chosen() is Kafka, reason="has both brokers already")
def test_each_node_changes_while_clients_go_on(cluster, word_counts):
    cluster.create_topic(TOPIC, PARTITIONS)
    load = Load(cluster.bootstrap, TOPIC, PARTITIONS)
    load.start()
    for app in word_counts:
        app.send(30)

    def change(node, *, kafka):
        load.wait_for_acks()
        for app in word_counts:
            app.check_output()
            app.send(200)
        node.change_to(kafka=kafka)
        cluster.wait_until_whole()
        cluster.change_metadata()

    for node in (*cluster.brokers, *cluster.controllers):
        change(node, kafka=False)
    for node in (cluster.brokers[0], cluster.controllers[0]):
        change(node, kafka=True)
    load.wait_for_acks()
    for app in word_counts:
        app.check_output()
        app.stop()
    load.stop()
    load.audit()
    assert load.wrongs == [], cluster.warnings()
    cluster.stop_brokers()
    assert cluster.unequal_replicas(TOPIC) == []
