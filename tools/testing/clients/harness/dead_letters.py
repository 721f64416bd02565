"""Reads the dead-letter topic of a share group."""

from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition  # type: ignore[import-not-found]

from harness.until import until

REJECTED = "Offset rejected by client."
EXHAUSTED = "Offset delivery count exceeded the threshold."
Letter = tuple[bytes | None, bytes | None, list[tuple[str, bytes]]]


def headers(topic: str, partition: int, offset: int, group: str, deliveries: int, message: str) -> list[tuple[str, bytes]]:
    """The headers of a dead letter, in Kafka's order."""
    values = {"topic": topic, "partition": partition, "offset": offset, "group": group, "delivery.count": deliveries, "message": message}
    return [(f"__dlq.errors.{name}", str(value).encode()) for name, value in values.items()]


def read(bootstrap: str, topic: str, count: int, partition: int = 0) -> list[Letter]:
    """Waits for the topic and for `count` records. Returns their keys, values and headers, in the order of the headers."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "reader", "enable.auto.commit": False, "fetch.wait.max.ms": 50})
    letters: list[Letter] = []

    def has_all() -> bool:
        letters.extend((it.key(), it.value(), it.headers()) for it in consumer.consume(100, 0.1) if it.error() is None)
        return len(letters) >= count

    try:
        until(lambda: topic in consumer.list_topics().topics, what=f"the topic {topic}")
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING)])
        until(has_all, what=f"{count} dead letters")
    finally:
        consumer.close()
    return sorted(letters, key=lambda letter: letter[2])
