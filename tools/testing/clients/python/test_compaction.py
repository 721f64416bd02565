"""Compacted topics with real clients: the last value of each key stays, and Apache Kafka reads the files."""

import time

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from harness.broker import Kafka, copy_of
from harness.cluster import Cluster
from harness.command import PATIENT, Command
from harness.requests import fetch
from harness.until import until
from harness.wire import Connection

EAGER = {"log.cleaner.backoff.ms": "100", "log.cleaner.max.compaction.lag.ms": "200", "log.cleaner.delete.retention.ms": "200"}
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
KEYS = 50
SECONDS_MAX = 120


def create(bootstrap, topic, replicas=1):
    admin = AdminClient({"bootstrap.servers": bootstrap})
    admin.create_topics([NewTopic(topic, 1, replicas, config={"cleanup.policy": "compact"})])[topic].result(SECONDS_MAX)


def produce(bootstrap, topic, records, codec="none"):
    """Returns the error or the offset of each (key, value)."""
    results = []
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "compression.type": codec, "linger.ms": 50, "log_level": 0})
    for key, value in records:
        producer.produce(topic, value, key, headers=[("codec", codec)], on_delivery=lambda error, message: results.append(error or message.offset()))
    assert producer.flush(SECONDS_MAX) == 0
    return results


def consume(bootstrap, topic):
    """All of partition 0, as (offset, key, value)."""
    reader = Consumer(
        {"bootstrap.servers": bootstrap, "group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True, "check.crcs": True, "log_level": 0}
    )
    reader.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    found = []
    while (message := reader.poll(SECONDS_MAX)).error() is None:
        found.append((message.offset(), message.key(), message.value()))
    assert message.error().code() == KafkaError._PARTITION_EOF
    reader.close()
    return found


@pytest.fixture
def eager(new_broker):
    broker = new_broker(settings=EAGER)
    broker.start()
    return broker


def fill(broker, topic):
    """Each codec overwrites fewer keys than the one before, and deletes one. Returns what compaction leaves."""
    create(broker.bootstrap, topic)
    last = {}
    for turn, codec in enumerate(CODECS):
        records = [(b"key %d" % key, f"{codec} {version} ".encode() * 20) for version in range(3) for key in range(KEYS - 10 * turn)]
        records.append((b"key %d" % (KEYS - 1 - 10 * turn), None))
        for offset, (key, value) in zip(produce(broker.bootstrap, topic, records, codec), records, strict=True):
            last[key] = (offset, key, value)
    left = sorted(record for record in last.values() if record[2] is not None)
    assert len(left) == KEYS - len(CODECS)
    until(lambda: consume(broker.bootstrap, topic) == left, SECONDS_MAX, "that only the last values are left")
    return left


def test_a_quiet_topic_keeps_the_last_value_of_each_key(eager, name):
    left = fill(eager, name)
    eager.kill()
    eager.start()
    assert consume(eager.bootstrap, name) == left
    # The last record was a tombstone. Its offset is not used again.
    assert produce(eager.bootstrap, name, [(b"new", b"value")]) == [left[-1][0] + 3]
    [refused] = produce(eager.bootstrap, name, [(None, b"no key")])
    assert refused.code() == KafkaError.INVALID_RECORD


def test_a_consumer_gets_no_empty_batches_before_a_record(eager, name):
    """The last batch of each producer stays in the log, without its record. kafka-go fails at such batches."""
    create(eager.bootstrap, name)
    for value in (b"1", b"2", b"3"):
        produce(eager.bootstrap, name, [(b"key", value)])
    until(lambda: consume(eager.bootstrap, name) == [(2, b"key", b"3")], SECONDS_MAX, "that only the last value is left")
    produce(eager.bootstrap, name, [(b"key", b"4")])
    until(lambda: consume(eager.bootstrap, name) == [(3, b"key", b"4")], SECONDS_MAX, "that only the last value is left")

    def batches_from(offset, **limits):
        """(base offset, number of records) of each batch in one response."""
        with Connection(eager.port) as connection:
            found, records = [], fetch(connection, name, offset, **limits)[2]
        while records:
            found.append((int.from_bytes(records[:8]), int.from_bytes(records[57:61])))
            records = records[12 + int.from_bytes(records[8:12]) :]
        return found

    assert [batches_from(offset) for offset in range(4)] == [[(3, 1)]] * 4
    # The limit has room for an empty batch, and not for the record.
    assert [batches_from(offset, max_bytes=70) for offset in range(4)] == [[(3, 1)]] * 4
    Command(eager.bootstrap, *PATIENT)(f"configs set --topic {name} cleanup.policy=delete")
    assert [batches_from(offset) for offset in range(4)] == [[(3, 1)]] * 4


def test_an_old_consumer_gets_a_record_that_takes_it_past_an_expired_tombstone(eager, name):
    """kafka-go learns the last offset of a batch from a record. After an empty batch, it would return to offset 1."""
    create(eager.bootstrap, name)
    for record in [(b"a", b"1"), (b"b", b"2"), (b"c", b"3"), (b"c", None)]:
        produce(eager.bootstrap, name, [record])
    until(lambda: consume(eager.bootstrap, name) == [(0, b"a", b"1"), (1, b"b", b"2")], SECONDS_MAX, "that the tombstone has expired")
    with Connection(eager.port) as connection:
        _, end, batch = fetch(connection, name, 2)
    base, length, is_control = int.from_bytes(batch[:8]), int.from_bytes(batch[8:12]), bool(batch[22] & 0x20)
    last, count = base + int.from_bytes(batch[23:27]), int.from_bytes(batch[57:61])
    assert (base, last, end, count, is_control, 12 + length) == (1, 3, 4, 1, True, len(batch))


def test_apache_kafka_serves_a_compacted_directory(eager, new_broker, bind_tools, name):
    left = fill(eager, name)
    eager.stop()
    kafka = new_broker(kind=Kafka, data=copy_of(eager.data, eager.folder / "copy"))
    kafka.start()
    assert consume(kafka.bootstrap, name) == left
    read = bind_tools(kafka)("kafka-console-consumer", "--topic", name, "--partition", 0, "--offset", "earliest", "--max-messages", len(left))
    assert [line.strip() for line in read.lines] == [value.decode().strip() for _, _, value in left]


def test_committed_offsets_are_compacted(new_broker, name):
    broker = new_broker(settings=EAGER | {"offsets.topic.num.partitions": "1"})
    broker.start()
    create(broker.bootstrap, name)
    produce(broker.bootstrap, name, [(b"key", b"value")])
    groups = {group: Consumer({"bootstrap.servers": broker.bootstrap, "group.id": group, "log_level": 0}) for group in ("quiet", "busy")}
    for group, offset in [("quiet", 7), *(("busy", offset) for offset in range(100))]:
        groups[group].commit(offsets=[TopicPartition(name, 0, offset)], asynchronous=False)
    until(lambda: len(consume(broker.bootstrap, "__consumer_offsets")) == 2, SECONDS_MAX, "that one record of each group is left")
    broker.kill()
    broker.start()
    committed = {group: reader.committed([TopicPartition(name, 0)], SECONDS_MAX)[0].offset for group, reader in groups.items()}
    assert committed == {"quiet": 7, "busy": 99}


def test_a_replica_that_was_away_does_not_keep_a_deleted_key(run_folder, name):
    cluster = Cluster(run_folder / "compacted-cluster", settings=EAGER)
    try:
        cluster.start()
        create(cluster.bootstrap, name, replicas=3)
        produce(cluster.bootstrap, name, [(b"deleted key", b"old value"), (b"kept", b"0")])
        away = next(node for node in cluster.brokers if node is not cluster.leader(name, 0))
        away.stop()
        produce(cluster.bootstrap, name, [(b"deleted key", None)])
        until(lambda: (0, b"deleted key", b"old value") not in consume(cluster.bootstrap, name), SECONDS_MAX, "the first pass")
        horizon = time.time() + int(EAGER["log.cleaner.delete.retention.ms"]) / 1000
        until(lambda: time.time() > horizon, what="the delete horizon")
        [last] = produce(cluster.bootstrap, name, [(b"kept", b"1")])
        expected = [(2, b"deleted key", None), (last, b"kept", b"1")]
        until(lambda: consume(cluster.bootstrap, name) == expected, SECONDS_MAX, "a pass after the horizon that keeps the tombstone")

        def segments(node):
            try:
                return b"".join(file.read_bytes() for file in node.data.glob(f"{name}-0/*.log"))
            except FileNotFoundError:
                return b""  # A swap renamed it.

        away.start()
        until(lambda: all(b"kept" in log and b"deleted key" not in log for log in map(segments, cluster.brokers)), SECONDS_MAX, "that no replica has the key")
    finally:
        cluster.close()
