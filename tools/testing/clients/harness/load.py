"""Producers and a consumer that never rest, and the judge of what was acknowledged.

Each partition has one producer, so record n belongs at offset n. That makes every loss, double and swap visible at once: in the acknowledgement, to
the consumer, and in the audit at the end.
"""

import threading
import time

from confluent_kafka import Consumer, Message, Producer, TopicPartition  # type: ignore[import-not-found]

from harness.until import until

PRODUCERS = 2
RECORDS_PER_SECOND = 200  # Of each partition: a gap is known to 5 ms.
VALUE_BYTES = 200
FLUSH_SECONDS_MAX = 40
WRONGS_MAX = 20  # What goes wrong goes wrong for thousands of records.
# A broker that answers nothing for socket.timeout.ms is left. Its default of 60 s would hide how soon another one leads.
CLIENT = {"log_level": 0, "reconnect.backoff.max.ms": 500, "socket.timeout.ms": 2000}


def value_of(partition: int, number: int) -> bytes:
    return f"{partition}/{number}/".encode().ljust(VALUE_BYTES, b"x")


class Gaps:
    """The longest time between two events of any partition since the last mark."""

    def __init__(self, partitions: int) -> None:
        self.last = [time.monotonic()] * partitions
        self.closed = [0.0] * partitions

    def mark(self) -> None:
        self.closed = [0.0] * len(self.last)

    def event(self, partition: int) -> None:
        now = time.monotonic()
        self.closed[partition] = max(self.closed[partition], now - self.last[partition])
        self.last[partition] = now

    def longest(self) -> float:
        """Counts gaps that are still open."""
        now = time.monotonic()
        return max(max(closed, now - last) for closed, last in zip(self.closed, self.last, strict=True))


class Load:
    """Idempotent producers with acks=all, and a consumer group of one member, from `start` to `stop`."""

    def __init__(self, bootstrap: str, topic: str, partitions: int, login: dict[str, str] | None = None) -> None:
        self.topic, self.partitions = topic, partitions
        self.client: dict[str, int | str] = {**CLIENT, "bootstrap.servers": bootstrap, **(login or {})}
        self.sent = [0] * partitions
        self.acked = [0] * partitions
        self.read = [0] * partitions
        self.acks, self.reads = Gaps(partitions), Gaps(partitions)
        self.wrongs: list[str] = []
        self.producing, self.consuming = threading.Event(), threading.Event()
        self.producers = [threading.Thread(target=self.produce, args=(range(n, partitions, PRODUCERS),), daemon=True) for n in range(PRODUCERS)]
        self.consumer = threading.Thread(target=self.consume, daemon=True)

    def start(self) -> None:
        """Returns once the consumer reads: librdkafka never starts an assigned partition if its first OffsetFetch times out."""
        self.producing.set()
        self.consuming.set()
        for thread in (*self.producers, self.consumer):
            thread.start()
        until(lambda: all(self.read) or self.wrongs, FLUSH_SECONDS_MAX, "a record of each partition")

    def stop(self) -> None:
        """Ends the producers once all is acknowledged, and the consumer once it has read all."""
        self.producing.clear()
        for thread in self.producers:
            thread.join()
        deadline = time.monotonic() + FLUSH_SECONDS_MAX
        while self.read != self.acked and time.monotonic() < deadline and not self.wrongs:
            time.sleep(0.01)
        self.consuming.clear()
        self.consumer.join()
        if self.read != self.acked:
            self.wrong(f"the consumer read {self.read} records of the partitions, of {self.acked}")

    def wait_for_acks(self) -> None:
        """Until each partition has acknowledged something from now on."""
        since = time.monotonic()
        until(lambda: min(self.acks.last) > since or self.wrongs, FLUSH_SECONDS_MAX, "an acknowledgement of each partition")

    def wrong(self, text: str) -> None:
        if len(self.wrongs) < WRONGS_MAX:
            self.wrongs.append(text)

    def produce(self, mine: range) -> None:
        producer = Producer(self.client | {"acks": "all", "enable.idempotence": True, "linger.ms": 0})
        due = time.monotonic()
        while self.producing.is_set():
            for partition in mine:
                producer.produce(self.topic, value_of(partition, self.sent[partition]), partition=partition, on_delivery=self.delivered)
                self.sent[partition] += 1
            due = max(due + 1 / RECORDS_PER_SECOND, time.monotonic() - 1)
            while (left := due - time.monotonic()) > 0:
                producer.poll(left)
            producer.poll(0)
        missing = producer.flush(FLUSH_SECONDS_MAX)
        if missing:
            self.wrong(f"{missing} records are not acknowledged after {FLUSH_SECONDS_MAX} s")

    def delivered(self, error: object, message: Message) -> None:
        partition, value = message.partition(), message.value()
        if error is not None:
            self.wrong(f"partition {partition}: the producer got an error: {error}")
            return
        self.acks.event(partition)
        number = self.acked[partition]
        self.acked[partition] += 1
        if value != value_of(partition, number):
            self.wrong(f"partition {partition}: {value[:20]!r} is acknowledged where record {number} comes next")
        # A record that was written before its retry came is acknowledged without its offset.
        if message.offset() not in (number, None):
            self.wrong(f"partition {partition}: record {number} is acknowledged at offset {message.offset()}")

    def consume(self) -> None:
        consumer = Consumer(self.client | {"group.id": f"{self.topic}-readers", "auto.offset.reset": "earliest"})
        consumer.subscribe([self.topic])
        while self.consuming.is_set():
            for message in consumer.consume(1000, timeout=0.05):
                if message.error() is None:
                    self.check(message)
        consumer.close()

    def check(self, message: Message) -> None:
        """A group may read again behind its last commit, and leaves nothing out."""
        partition, offset = message.partition(), message.offset()
        self.reads.event(partition)
        if message.value() != value_of(partition, offset):
            self.wrong(f"partition {partition}: the consumer read {message.value()[:20]!r} at offset {offset}")
        if offset > self.read[partition]:
            self.wrong(f"partition {partition}: the consumer read offset {offset} where {self.read[partition]} comes next")
        self.read[partition] = max(self.read[partition], offset + 1)

    def audit(self) -> None:
        """Reads every partition from its start. Each acknowledged record is there, once and in order."""
        consumer = Consumer(self.client | {"group.id": f"{self.topic}-audit", "enable.auto.commit": False, "auto.offset.reset": "error"})
        consumer.assign([TopicPartition(self.topic, partition, 0) for partition in range(self.partitions)])
        found = [0] * self.partitions
        deadline = time.monotonic() + FLUSH_SECONDS_MAX
        while any(have < want for have, want in zip(found, self.acked, strict=True)) and time.monotonic() < deadline:
            for message in consumer.consume(10_000, timeout=0.2):
                if message.error() is not None:
                    self.wrong(f"the audit got an error: {message.error()}")
                    continue
                partition, number = message.partition(), found[message.partition()]
                if message.offset() != number or message.value() != value_of(partition, number):
                    self.wrong(f"partition {partition}: {message.value()[:20]!r} at offset {message.offset()}, where record {number} comes next")
                found[partition] += 1
                deadline = time.monotonic() + FLUSH_SECONDS_MAX
        ends = [consumer.get_watermark_offsets(TopicPartition(self.topic, partition), timeout=10)[1] for partition in range(self.partitions)]
        consumer.close()
        if not found == ends == self.acked:
            self.wrong(f"acknowledged {self.acked}, read {found}, and the partitions end at {ends}")
