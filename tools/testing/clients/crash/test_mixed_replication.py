"""This version, 0.5.0 and Apache Kafka replicate each other's partitions. The two versions have different tagged fields in Fetch."""

import pytest
from confluent_kafka import ElectionType, TopicPartition
from harness.broker import Kafka, chosen
from harness.cluster import Cluster
from harness.load import Load
from harness.places import FLOWSTONED, RELEASED
from harness.until import until

OLD = RELEASED / "c72c17ee" / "flowstoned"
TOPIC, PARTITIONS = "orders", 3
# A dead broker is fenced sooner than after Kafka's 9 s.
SETTINGS = {"broker.session.timeout.ms": "6000", "broker.heartbeat.interval.ms": "1000"}


@pytest.fixture
def cluster(run_folder):
    """Broker 4 has this version, broker 5 has 0.5.0, and broker 6 is Apache Kafka."""
    cluster = Cluster(run_folder / "mixed-replication", settings=SETTINGS, daemon=OLD)
    cluster.brokers[0].daemon = FLOWSTONED
    cluster.brokers[2].configure(kafka=True)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.close()


def lead_preferred(cluster):
    """Asks for the preferred leaders. Returns whether each broker leads a partition."""
    cluster.admin.elect_leaders(ElectionType.PREFERRED, [TopicPartition(TOPIC, it) for it in range(PARTITIONS)]).result()
    return sorted(cluster.leaders(TOPIC)) == [node.number for node in cluster.brokers]


@pytest.mark.whole
@pytest.mark.timeout(900)
@pytest.mark.skipif(chosen() is Kafka, reason="has both brokers already")
def test_nothing_is_lost_with_each_kind_of_leader(cluster):
    cluster.create_topic(TOPIC, PARTITIONS)
    load = Load(cluster.bootstrap, TOPIC, PARTITIONS)
    load.start()
    for leader in cluster.brokers:
        until(lambda: lead_preferred(cluster), what="a partition on each broker", pause=0.5)
        load.wait_for_acks()
        leader.kill()
        cluster.wait_for_other_leader(TOPIC, leader)
        load.wait_for_acks()
        leader.start()
        cluster.wait_until_whole()
    load.wait_for_acks()
    load.stop()
    load.audit()
    assert load.wrongs == [], cluster.warnings()
    cluster.stop_brokers()
    assert cluster.unequal_replicas(TOPIC) == []
