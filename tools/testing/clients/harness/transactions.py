"""Transactional producers and read_committed consumers of librdkafka, for tests of one node and of clusters."""

from collections.abc import Callable

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition  # type: ignore[import-not-found]

from harness.until import HANG_SECONDS


def begin(bootstrap: str, transactional_id: str, timeout_ms: int = 600_000, more: dict[str, int] | None = None) -> Producer:
    """A producer in a transaction, with `more` settings."""
    settings = {"transactional.id": transactional_id, "transaction.timeout.ms": timeout_ms, "reconnect.backoff.max.ms": 500, "log_level": 0}
    producer = Producer({"bootstrap.servers": bootstrap, **settings, **(more or {})})
    producer.init_transactions(HANG_SECONDS)
    producer.begin_transaction()
    return producer


def write(producer: Producer, topic: str, value: str, partitions: int = 1) -> None:
    """Writes `value` to each partition, and waits for the acknowledgements."""
    errors: list[KafkaError | None] = []
    for partition in range(partitions):
        producer.produce(topic, value, partition=partition, on_delivery=lambda error, _: errors.append(error))
    if producer.flush(HANG_SECONDS) or any(errors):
        raise AssertionError(f"{value} was not written: {errors}")


def error_of(call: Callable[[], object]) -> KafkaError | None:
    """The error that a call of a client raises."""
    try:
        call()
    except KafkaException as error:
        return error.args[0]
    return None


def read(bootstrap: str, topic: str, partition: int = 0, level: str = "read_committed") -> list[str]:
    """The values that a consumer gets now, up to the last stable offset or the high watermark."""
    return [message.value().decode() for message in messages(bootstrap, topic, partition, level)]


def messages(bootstrap: str, topic: str, partition: int = 0, level: str = "read_committed") -> list[Message]:
    """The same, as whole records."""
    settings = {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True, "isolation.level": level, "fetch.wait.max.ms": 20}
    consumer = Consumer({"bootstrap.servers": bootstrap, "log_level": 0, **settings})
    consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING)])
    found: list[Message] = []
    try:
        while True:
            message = consumer.poll(HANG_SECONDS)
            if message is None:
                raise AssertionError(f"{topic}-{partition}: nothing after {[last.value() for last in found[-1:]]}")
            if message.error() is None:
                found.append(message)
            elif message.error().code() == KafkaError._PARTITION_EOF:
                return found
            else:
                raise KafkaException(message.error())
    finally:
        consumer.close()
