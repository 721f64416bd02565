"""Transactions in a data directory that Apache Kafka wrote: the broker under test serves what the files say of them, as Kafka did."""

import itertools

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, IsolationLevel, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, OffsetSpec
from harness.broker import Flowstone, Kafka, chosen, copy_of
from harness.until import until

VALUE = b"x" * 1000
# Ended transactions only; one that is open; ended ones of which the first segments are deleted.
ENDED, OPEN, DELETED = "ended", "open", "deleted"


def begin(kafka, name, codec="none"):
    """A producer in a transaction."""
    # Kafka gives up on one that stays open for longer than 15 minutes.
    settings = {"transactional.id": name, "transaction.timeout.ms": 900_000, "compression.type": codec, "linger.ms": 20}
    producer = Producer({"bootstrap.servers": kafka.bootstrap, **settings})
    producer.init_transactions(30)
    producer.begin_transaction()
    return producer


def write(producer, topic, what, count=1):
    for number in range(count):
        producer.produce(topic, VALUE, f"{what} {number}")
    assert producer.flush(30) == 0


def fill(kafka, topic, *codecs):
    """Three segments. One aborted transaction spans them; beside it others commit and abort, in each codec."""
    long = begin(kafka, f"{topic}-long")
    write(long, topic, "aborted in the end")
    for codec, number in itertools.product(codecs, range(2)):
        short = begin(kafka, f"{topic}-{codec}", codec)
        write(short, topic, f"{codec} {number}", 300 if codec == "none" else 30)
        if number % 2:
            short.commit_transaction(30)
        else:
            short.abort_transaction(30)
        write(Producer({"bootstrap.servers": kafka.bootstrap}), topic, f"plain {codec} {number}", 1000 // len(codecs))
    write(long, topic, "aborted in the end")
    long.abort_transaction(30)


def offsets(admin, topic, spec, isolation):
    asked = {TopicPartition(topic, 0): spec}
    (found,) = admin.list_offsets(asked, isolation_level=isolation, request_timeout=30).values()
    return found.result(30).offset


def is_led(broker, topic):
    """Kafka answers before it has taken up all its partitions."""
    try:
        return offsets(AdminClient({"bootstrap.servers": broker.bootstrap}), topic, OffsetSpec.latest(), IsolationLevel.READ_COMMITTED) >= 0
    except KafkaException:
        return False


def read(broker, topic, level):
    """All that a consumer gets, offset and key, and where it stands at the partition's end."""
    settings = {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True, "isolation.level": level}
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, **settings})
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    records = []
    while True:
        message = consumer.poll(30)
        assert message is not None, f"{level} {topic}: nothing after {records[-1:]}"
        if message.error():
            assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
            consumer.close()
            return records, message.offset()
        records.append((message.offset(), message.key()))


def seen(broker, tools, topic):
    """What clients are told of a topic."""
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    levels = {"read_committed": IsolationLevel.READ_COMMITTED, "read_uncommitted": IsolationLevel.READ_UNCOMMITTED}
    specs = {"latest": OffsetSpec.latest(), "greatest timestamp": OffsetSpec.max_timestamp(), "time 1": OffsetSpec.for_timestamp(1)}
    told = {f"{level}, {name}": offsets(admin, topic, spec, isolation) for level, isolation in levels.items() for name, spec in specs.items()}
    told |= {level: read(broker, topic, level) for level in levels}
    rows = [line.split() for line in tools("kafka-transactions", "describe-producers", "--topic", topic, "--partition", 0).lines[1:]]
    told["open transactions"] = {producer: start for producer, *_, start in rows if start != "None"}
    return told


@pytest.fixture(scope="module")
def taken(run_folder, all_tools):
    """What Kafka told of each topic, and its data directory after a kill and after a clean stop."""
    from conftest import bound

    settings = {"log.retention.check.interval.ms": "500", "log.segment.bytes": "1048576", "log.flush.start.offset.checkpoint.interval.ms": "500"}
    kafka = Kafka(run_folder / "transactions", settings=settings)
    kafka.start()
    tools = bound(all_tools, kafka)
    try:
        for topic, codecs in (ENDED, ("none", "gzip", "snappy", "lz4", "zstd")), (OPEN, ("none",)), (DELETED, ("none", "lz4")):
            tools("kafka-topics", "--create", "--topic", topic)
            fill(kafka, topic, *codecs)
        undecided = begin(kafka, "undecided")
        write(undecided, OPEN, "undecided")
        write(Producer({"bootstrap.servers": kafka.bootstrap}), OPEN, "after it")
        aborted = begin(kafka, "aborted beside it")
        write(aborted, OPEN, "aborted beside it")
        aborted.abort_transaction(30)
        delete = run_folder / "delete.json"
        delete.write_text(f'{{"partitions": [{{"topic": "{DELETED}", "partition": 0, "offset": 1500}}], "version": 1}}')
        tools("kafka-delete-records", "--offset-json-file", delete)
        first = kafka.data / f"{DELETED}-0" / f"{0:020}.log"
        until(lambda: not first.exists(), seconds=90, what="the deletion of the first segment")
        # Kafka forgets the log start offset if it is killed before this checkpoint.
        checkpoint = kafka.data / "log-start-offset-checkpoint"
        until(lambda: f"{DELETED} 0 1500" in checkpoint.read_text(), seconds=90, what="the checkpoint of the log start offset")
        told = {topic: seen(kafka, tools, topic) for topic in (ENDED, OPEN, DELETED)}
        kafka.kill()
        killed = copy_of(kafka.data, run_folder / "killed")
        kafka.start()
        kafka.stop()
        return told, {"killed": killed, "stopped": kafka.data}
    finally:
        kafka.close()


def test_kafka_told_something(taken):
    """The directory has what the next test is about."""
    told, _ = taken
    for topic, of_topic in told.items():
        committed, everything = ([key for _, key in of_topic[level][0]] for level in ("read_committed", "read_uncommitted"))
        assert b"none 1 0" in committed or topic == DELETED
        assert not any(key.startswith((b"aborted", b"none 0")) for key in committed)
        assert b"aborted in the end 0" in everything
    assert told[OPEN]["read_committed, latest"] < told[OPEN]["read_uncommitted, latest"]
    assert told[OPEN]["open transactions"]
    assert not told[ENDED]["open transactions"]
    assert told[DELETED]["read_uncommitted"][0][0][0] == 1500


@pytest.mark.parametrize("how", ["stopped", "killed"])
def test_transactions_of_kafka_are_served(bind_tools, new_broker, taken, tmp_path, how):
    told, data = taken
    settings = {"properties": True} if chosen() is Flowstone else {}
    broker = new_broker(data=copy_of(data[how], tmp_path / "data"), **settings)
    broker.start()
    tools = bind_tools(broker)
    for topic, of_topic in told.items():
        until(lambda: is_led(broker, topic), what="the partition's leader")  # noqa: B023
        assert seen(broker, tools, topic) == of_topic, topic
    # Who writes now has nothing to do with the open transaction, and does not end it.
    write(Producer({"bootstrap.servers": broker.bootstrap, "enable.idempotence": True}), OPEN, "new")
    assert read(broker, OPEN, "read_uncommitted")[0][-1][1] == b"new 0"
    assert read(broker, OPEN, "read_committed") == told[OPEN]["read_committed"]
    # The next producer of its transactional id does.
    begin(broker, "undecided")
    until(lambda: read(broker, OPEN, "read_committed")[0][-1][1] == b"new 0", what="the abort")
    assert [key for _, key in read(broker, OPEN, "read_committed")[0][-2:]] == [b"after it 0", b"new 0"]
