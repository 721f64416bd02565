"""Brokers replace damaged batches with those of other replicas (docs/repair.md). The simulator plays the faults during a repair."""

from contextlib import closing

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from harness.broker import Kafka, chosen
from harness.cluster import Cluster
from harness.command import PATIENT, Command
from harness.until import HANG_SECONDS, eventually

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Kafka repairs no segment")

SETTINGS = {"log.segment.bytes": str(1 << 20), "replica.selector.class": "org.apache.kafka.common.replica.RackAwareReplicaSelector"}
VALUES = [b"%05d" % number * 2000 for number in range(500)]


def flip_a_bit(segments, replica):
    data = bytearray(segments[1].read_bytes())
    data[len(data) * (replica + 1) // 4] ^= 4
    segments[1].write_bytes(data)


def zero_pages(segments, replica):
    with segments[1].open("r+b") as file:
        file.seek(replica << 18)
        file.write(bytes(1 << 17))


def shorten(segments, replica):
    segments[replica].write_bytes(segments[replica].read_bytes()[: replica * 300_000])


DAMAGES = {damage.__name__: damage for damage in (flip_a_bit, zero_pages, shorten)}


def segments_of(broker, topic):
    return sorted((broker.data / f"{topic}-0").glob("*.log"))


def read_from(cluster, broker, topic):
    """The values that a consumer in the broker's rack gets. The consumer must report no error."""
    with closing(Consumer(cluster.client | {"group.id": "unused", "enable.auto.commit": False, "client.rack": broker.number, "check.crcs": True})) as consumer:
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        messages = consumer.consume(len(VALUES), HANG_SECONDS)
    assert [message.error() for message in messages if message.error()] == []
    return [message.value() for message in messages]


def test_damage_at_different_places_of_all_replicas_costs_no_record(run_folder, name):
    def is_repaired_by_a_read(broker, topic):
        assert read_from(cluster, broker, topic) == VALUES, cluster.warnings()
        return any("replaced from another replica" in line and topic in line for line in broker.log.read_text().splitlines())

    with closing(Cluster(run_folder / name, settings=SETTINGS)) as cluster:
        for broker in cluster.brokers:
            broker.settings["broker.rack"] = str(broker.number)
            broker.configure(kafka=False)
        cluster.start()
        producer = Producer(cluster.client | {"enable.idempotence": True, "batch.num.messages": 5})
        for topic in DAMAGES:
            cluster.create_topic(topic, 1)
            for value in VALUES:
                producer.produce(topic, value)
        assert producer.flush(HANG_SECONDS) == 0
        cluster.wait_until_whole()

        # A running broker would serve the records from its cache.
        for replica, broker in enumerate(cluster.brokers):
            assert broker.stop() == 0
            for topic, damage in DAMAGES.items():
                damage(segments_of(broker, topic), replica)
            broker.start()
            cluster.wait_until_whole()

        eventually(lambda: all(is_repaired_by_a_read(broker, topic) for broker in cluster.brokers for topic in DAMAGES))
        assert Command(cluster.bootstrap, *PATIENT).run(f"cluster health --wait {HANG_SECONDS}s").returncode == 0
        cluster.stop_brokers()
        assert [partition for topic in DAMAGES for partition in cluster.unequal_replicas(topic)] == []
