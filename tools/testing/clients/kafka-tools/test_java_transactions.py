"""Kafka's Java producer, which uses transaction version 2, and kafka-transactions.sh."""

from confluent_kafka import Producer
from harness.broker import java
from harness.transactions import begin, read, write
from harness.until import HANG_SECONDS, until


def rows(output):
    head, *lines = (line.split() for line in output.lines)
    return [dict(zip(head, line, strict=False)) for line in lines]


def test_a_copy_with_aborts_has_each_record_once(broker, tools, name):
    source, copy, values = f"{name}-source", f"{name}-copy", [str(number) for number in range(200)]
    for topic in source, copy:
        tools("kafka-topics", "--create", "--topic", topic)
    plain = Producer({"bootstrap.servers": broker.bootstrap, "linger.ms": 0})
    for value in values:
        write(plain, source, value)
    words = ["--broker-list", broker.bootstrap, "--input-topic", source, "--input-partition", "0", "--output-topic", copy]
    words += ["--transactional-id", name, "--consumer-group", name, "--transaction-size", "10", "--enable-random-aborts"]
    java("org.apache.kafka.tools.TransactionalMessageCopier", *words)
    until(lambda: read(broker.bootstrap, copy) == values, HANG_SECONDS, "the copy")
    (described,) = rows(tools("kafka-transactions", "describe", "--transactional-id", name))
    assert int(described["ProducerEpoch"]) >= 20, "each transaction has its own epoch"


def test_an_open_transaction_is_listed_described_and_aborted(broker, tools, name):
    tools("kafka-topics", "--create", "--topic", name)
    producer = begin(broker.bootstrap, name)
    write(producer, name, "open")
    write(Producer({"bootstrap.servers": broker.bootstrap}), name, "plain")
    (listed,) = rows(tools("kafka-transactions", "list", "--transactional-id-pattern", f"{name[:-1]}[{name[-1]}]"))
    assert (listed["TransactionalId"], listed["TransactionState"]) == (name, "Ongoing")
    assert rows(tools("kafka-transactions", "list", "--duration-filter", 3_600_000, "--transactional-id-pattern", name)) == []
    (described,) = rows(tools("kafka-transactions", "describe", "--transactional-id", name))
    assert (described["ProducerId"], described["TransactionTimeoutMs"], described["TopicPartitions"]) == (listed["ProducerId"], "600000", f"{name}-0")
    assert rows(tools("kafka-transactions", "find-hanging", "--topic", name, "--partition", 0, "--max-transaction-timeout", 0)) == []
    assert read(broker.bootstrap, name) == []
    tools("kafka-transactions", "abort", "--topic", name, "--partition", 0, "--start-offset", 0)
    assert read(broker.bootstrap, name) == ["plain"]
