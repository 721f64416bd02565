"""A group coordinator beside a broker that hangs."""

import pytest
from confluent_kafka import Consumer, TopicPartition
from harness import wire
from harness.cluster import Cluster
from harness.until import HANG_SECONDS
from harness.wire import array, int32, string

# The frozen broker stays in the ISR throughout.
SETTINGS = {
    "offsets.topic.num.partitions": "1",
    "offsets.topic.replication.factor": "3",
    "broker.session.timeout.ms": "600000",
    "replica.lag.time.max.ms": "600000",
    "flowstone.silence.ms": "0",
}


@pytest.mark.whole
def test_offsets_are_fetched_while_a_follower_hangs(run_folder, name, request):
    cluster = Cluster(run_folder / name, settings=SETTINGS)
    request.addfinalizer(cluster.close)
    cluster.start()
    cluster.create_topic("orders", 1)
    consumer = Consumer(cluster.client | {"group.id": "billing"})
    consumer.committed([TopicPartition("orders", 0)], HANG_SECONDS)
    consumer.commit(offsets=[TopicPartition("orders", 0, 7)], asynchronous=False)
    consumer.close()
    coordinator = cluster.leader("__consumer_offsets", 0)
    next(broker for broker in cluster.brokers if broker is not coordinator).pause()
    with wire.Connection(coordinator.port, HANG_SECONDS) as connection:
        reply = connection.ask(wire.OFFSET_FETCH, 1, string("billing") + array([string("orders") + array([int32(0)])]))
    topics = reply.array(lambda: (reply.string(), reply.array(lambda: (reply.int32(), reply.int64(), reply.string(), reply.int16()))))
    assert topics == [("orders", [(0, 7, "", 0)])]
