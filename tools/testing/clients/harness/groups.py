"""Groups that stand exactly where a test wants them."""

import time
from collections.abc import Iterable

from confluent_kafka import Consumer, Producer, TopicPartition  # type: ignore[import-not-found]

from harness.until import HANG_SECONDS, until

MINUTE_MS = 60_000


def fill(bootstrap: str, topic: str, minutes_ago: Iterable[float], partition: int = 0, **settings: str) -> None:
    """Writes one record for each of these ages. Its value is its place among them."""
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, **{key.replace("_", "."): it for key, it in settings.items()}})
    now = time.time() * 1000
    for number, minutes in enumerate(minutes_ago):
        producer.produce(topic, str(number), partition=partition, timestamp=int(now - minutes * MINUTE_MS))
    if producer.flush(HANG_SECONDS):
        raise AssertionError(f"not all records were written to {topic}")


def commit(bootstrap: str, group: str, topic: str, offsets: dict[int, int]) -> None:
    """Commits offsets without a member. Unlike a reset, it also takes offsets outside of the log."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": group})
    consumer.commit(offsets=[TopicPartition(topic, *it) for it in offsets.items()], asynchronous=False)
    consumer.close()


def member(bootstrap: str, group: str, topics: list[str], settings: dict[str, str] | None = None) -> Consumer:
    """A member that has its partitions, and commits only when it is told to."""
    own = {"group.id": group, "enable.auto.commit": False, "auto.offset.reset": "earliest", "max.poll.interval.ms": 600_000, "fetch.wait.max.ms": 20}
    consumer = Consumer({"bootstrap.servers": bootstrap, **own, **(settings or {})})
    consumer.subscribe(topics)

    def has_partitions() -> bool:
        consumer.poll(0.1)
        return bool(consumer.assignment())

    until(has_partitions, what=f"the partitions of {group}")
    return consumer
