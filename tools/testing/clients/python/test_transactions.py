"""Transactions on one node: librdkafka, which uses transaction version 1, and the oldest requests by hand."""

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AclBinding, AclOperation, AclPermissionType, AdminClient, NewTopic, ResourcePatternType, ResourceType
from harness import wire
from harness.batch import batch
from harness.broker import Kafka, chosen
from harness.transactions import begin, error_of, read, write
from harness.until import HANG_SECONDS, until
from harness.wire import array, data, int8, int16, int32, int64, string

ADD_PARTITIONS_TO_TXN, END_TXN, WRITE_TXN_MARKERS = 24, 26, 27
TRANSACTIONAL = 0x10


def create(broker, name):
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    admin.create_topics([NewTopic(name, 2, 1)])[name].result(HANG_SECONDS)
    return name


@pytest.fixture
def topic(broker, name):
    return create(broker, name)


def until_read(broker, topic, values, partition=0):
    """Markers are written after the producer has its answer."""
    until(lambda: read(broker.bootstrap, topic, partition) == values, HANG_SECONDS, f"{values} in partition {partition}")


def group_of(broker, name, level="read_committed"):
    return Consumer({"bootstrap.servers": broker.bootstrap, "group.id": name, "enable.auto.commit": False, "isolation.level": level})


def committed(broker, topic, level="read_committed"):
    """The offset of the group with the topic's name. A read_committed consumer waits for open transactions."""
    consumer = group_of(broker, topic, level)
    (found,) = consumer.committed([TopicPartition(topic, 0)], HANG_SECONDS)
    consumer.close()
    return found.offset


def send_offset(producer, broker, topic, offset):
    consumer = group_of(broker, topic)
    producer.send_offsets_to_transaction([TopicPartition(topic, 0, offset)], consumer.consumer_group_metadata(), HANG_SECONDS)
    consumer.close()


def test_consumers_get_committed_transactions_only(broker, topic):
    producer = begin(broker.bootstrap, topic)
    for number in range(6):
        write(producer, topic, str(number), partitions=2)
        (producer.abort_transaction if number % 2 else producer.commit_transaction)(HANG_SECONDS)
        producer.begin_transaction()
    write(producer, topic, "open", partitions=2)
    write(Producer({"bootstrap.servers": broker.bootstrap}), topic, "plain")
    assert read(broker.bootstrap, topic) == ["0", "2", "4"]
    assert read(broker.bootstrap, topic, level="read_uncommitted") == [*"012345", "open", "plain"]
    producer.commit_transaction(HANG_SECONDS)
    until_read(broker, topic, ["0", "2", "4", "open", "plain"])
    until_read(broker, topic, ["0", "2", "4", "open"], partition=1)


def test_a_new_producer_fences_the_old_one_and_aborts_its_transaction(broker, topic):
    old = begin(broker.bootstrap, topic)
    write(old, topic, "old")
    new = begin(broker.bootstrap, topic)
    write(new, topic, "new")
    new.commit_transaction(HANG_SECONDS)
    assert error_of(lambda: old.commit_transaction(HANG_SECONDS)).code() == KafkaError._FENCED
    until_read(broker, topic, ["new"])


def test_offsets_take_effect_with_the_commit(broker, topic):
    producer = begin(broker.bootstrap, topic)
    send_offset(producer, broker, topic, 5)
    assert committed(broker, topic, "read_uncommitted") < 0
    producer.commit_transaction(HANG_SECONDS)
    assert committed(broker, topic) == 5
    producer.begin_transaction()
    send_offset(producer, broker, topic, 9)
    producer.abort_transaction(HANG_SECONDS)
    assert committed(broker, topic) == 5


def test_an_open_transaction_and_its_offsets_survive_a_kill(new_broker, name):
    broker = new_broker().start()
    topic = create(broker, name)
    kept, dropped = begin(broker.bootstrap, "kept"), begin(broker.bootstrap, "dropped")
    write(dropped, topic, "dropped")
    write(kept, topic, "before")
    send_offset(kept, broker, topic, 7)
    broker.kill()
    broker.start()
    write(kept, topic, "after")
    kept.commit_transaction(HANG_SECONDS)
    assert committed(broker, topic) == 7
    assert read(broker.bootstrap, topic) == []
    begin(broker.bootstrap, "dropped")
    until_read(broker, topic, ["before", "after"])
    broker.kill()
    broker.start()
    until_read(broker, topic, ["before", "after"])
    assert committed(broker, topic) == 7


class ByHand:
    """A producer that sends version 0 of each request, and Produce 3."""

    def __init__(self, connection, topic, timeout_ms=600_000):
        self.connection, self.topic = connection, topic

        def init():
            connection.ask(wire.FIND_COORDINATOR, 1, string(topic) + int8(1))
            reply = connection.ask(wire.INIT_PRODUCER_ID, 0, string(topic) + int32(timeout_ms))
            _, error, self.id, self.epoch = reply.int32(), reply.int16(), reply.int64(), reply.int16()
            return error == 0

        until(init, HANG_SECONDS, "a producer id")

    def ask(self, api, body):
        reply = self.connection.ask(api, 0, string(self.topic) + int64(self.id) + int16(self.epoch) + body)
        reply.int32()
        return reply

    def add(self, *partitions):
        reply = self.ask(ADD_PARTITIONS_TO_TXN, array([string(self.topic) + array([int32(index) for index in partitions])]))
        ((_, results),) = reply.array(lambda: (reply.string(), reply.array(lambda: (reply.int32(), reply.int16()))))
        return dict(results)

    def end(self, commit):
        return self.ask(END_TXN, int8(commit)).int16()

    def produce(self, sequence, named=True):
        records = batch([b"by hand"], attributes=TRANSACTIONAL, producer=self.id, epoch=self.epoch, sequence=sequence)
        topics = array([string(self.topic) + array([int32(0) + data(records)])])
        reply = self.connection.ask(wire.PRODUCE, 3, string(self.topic if named else None) + int16(-1) + int32(HANG_SECONDS * 1000) + topics)
        reply.int32(), reply.string(), reply.int32(), reply.int32()
        return reply.int16()


def test_a_write_outside_of_its_transaction_is_refused(broker, topic):
    with wire.Connection(broker.port, HANG_SECONDS) as connection:
        producer = ByHand(connection, topic)
        assert producer.produce(0) == KafkaError.INVALID_TXN_STATE
        assert producer.add(0, 9) == {0: KafkaError.OPERATION_NOT_ATTEMPTED, 9: KafkaError.UNKNOWN_TOPIC_OR_PART}
        assert producer.add(0) == {0: 0}
        assert producer.produce(0) == 0
        assert producer.produce(1, named=False) == KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
        assert producer.end(commit=True) == 0
        until_read(broker, topic, ["by hand"])
        until(lambda: producer.produce(1) == KafkaError.INVALID_TXN_STATE, HANG_SECONDS, "the refusal of a late write")
        assert producer.end(commit=False) == KafkaError.INVALID_TXN_STATE
    assert read(broker.bootstrap, topic, level="read_uncommitted") == ["by hand"]


def test_a_transaction_is_aborted_after_its_timeout(broker, topic):
    with wire.Connection(broker.port, HANG_SECONDS) as connection:
        producer = ByHand(connection, topic, timeout_ms=500)
        assert producer.add(0) == {0: 0}
        # On a slow machine the timeout may come first.
        assert producer.produce(0) in (0, KafkaError.INVALID_PRODUCER_EPOCH)
        write(Producer({"bootstrap.servers": broker.bootstrap}), topic, "plain")
        until(lambda: producer.add(0) == {0: KafkaError.INVALID_PRODUCER_EPOCH}, HANG_SECONDS, "the abort")
        until_read(broker, topic, ["plain"])


@pytest.mark.skipif(chosen() is Kafka, reason="Kafka has no audit log")
def test_the_abort_of_an_operator_is_audited(new_broker, name, tmp_path):
    acls = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "allow.everyone.if.no.acl.found": "true"}
    broker = new_broker(settings={"flowstone.audit.dir": str(tmp_path), **acls}).start()
    topic = create(broker, name)
    with wire.Connection(broker.port, HANG_SECONDS) as connection:
        producer = ByHand(connection, topic)
        assert (producer.add(0), producer.produce(0)) == ({0: 0}, 0)
        admin = AdminClient({"bootstrap.servers": broker.bootstrap})
        alter = AclBinding(ResourceType.BROKER, "kafka-cluster", ResourcePatternType.LITERAL, "User:*", "*", AclOperation.ALTER, AclPermissionType.ALLOW)
        admin.create_acls([alter])[alter].result(HANG_SECONDS)
        # Version 1 is flexible: lengths are one more than the count, and each structure ends with its tagged fields.
        topics = int8(2) + int8(len(topic) + 1) + topic.encode() + int8(2) + int32(0) + int8(0)
        marker = int64(producer.id) + int16(producer.epoch) + int8(0) + topics + int32(0) + int8(0)
        connection.ask(WRITE_TXN_MARKERS, 1, int8(0) + int8(2) + marker + int8(0))
    line = f"abort the transaction of producer {producer.id} with epoch {producer.epoch} in partition 0"
    until(lambda: any(line in file.read_text() for file in tmp_path.rglob("*") if file.is_file()), HANG_SECONDS, "the audit line")
    write(Producer({"bootstrap.servers": broker.bootstrap}), topic, "plain")
    assert read(broker.bootstrap, topic) == ["plain"]
