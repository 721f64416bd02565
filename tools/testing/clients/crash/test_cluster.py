"""Three controllers and three brokers lose the active controller and a leader under load. `make cluster` shows more losses, with their times."""

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from harness.cluster import Cluster
from harness.load import Load
from harness.until import until

TOPIC, PARTITIONS = "survivor", 3
# A dead broker is fenced sooner than after Kafka's 9 s.
SETTINGS = {"broker.session.timeout.ms": "4000", "broker.heartbeat.interval.ms": "1000"}


@pytest.fixture
def cluster(run_folder, all_tools):
    cluster = Cluster(run_folder / "cluster", all_tools, SETTINGS)
    yield cluster
    cluster.close()


def test_nothing_is_lost_with_a_controller_and_a_leader(cluster):
    cluster.start()
    cluster.create_topic(TOPIC, PARTITIONS)
    load = Load(cluster.bootstrap, TOPIC, PARTITIONS)
    load.start()
    load.wait_for_acks()

    active = cluster.active_controller()
    active.kill()
    cluster.change_metadata()
    assert cluster.active_controller() is not active
    active.start()

    leader = cluster.leader(TOPIC, 0)
    leader.kill()
    cluster.wait_for_other_leader(TOPIC, leader)
    load.wait_for_acks()
    leader.start()
    cluster.wait_until_whole()

    # The load has a fixed rate, and a cluster that recovers quickly has not seen so many yet.
    until(lambda: min(load.acked) > 1000, what="1,000 acknowledgements of each partition")
    load.stop()
    load.audit()
    assert load.wrongs == [], cluster.warnings()
    assert min(load.acked) > 1000
    cluster.stop_brokers()
    assert cluster.unequal_replicas(TOPIC) == []


def test_the_judge_sees_a_record_too_many(broker, name):
    """Proves that the judge of the load can fail: somebody else writes into its partition."""
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    admin.create_topics([NewTopic(name, 1, 1)])[name].result(20)
    load = Load(broker.bootstrap, name, 1)
    load.start()
    load.wait_for_acks()
    stranger = Producer({"bootstrap.servers": broker.bootstrap})
    stranger.produce(name, b"not ours", partition=0)
    assert stranger.flush(20) == 0
    until(lambda: len(load.wrongs) > 1, what="the judge's complaints")
    load.stop()
    assert any("is acknowledged at offset" in wrong for wrong in load.wrongs)
    load.wrongs.clear()
    load.audit()
    assert "b'not ours' at offset" in load.wrongs[0]
