"""Steady clients, and the gaps between their acknowledgements. Each topic has one partition, and its own producer of each kind."""

import functools
import itertools
import subprocess
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress

from confluent_kafka import Consumer, KafkaException, Message, Producer, TopicPartition  # type: ignore[import-not-found]

from harness.load import Gaps
from harness.places import HERE, KAFKA_LIBS
from harness.tools import LOGGING, QUICK_START
from harness.until import until

PAUSE_SECONDS = 0.1
# A fault lasts until all clients have gone on after the first of these times, and at most for the second.
FAULT_SECONDS_MIN, FAULT_SECONDS_MAX = 6, 50
SHORT_TIMEOUTS = {
    "java": {
        "request.timeout.ms": "2000",
        "socket.connection.setup.timeout.ms": "1000",
        "socket.connection.setup.timeout.max.ms": "1000",
        "reconnect.backoff.ms": "2000",
        "reconnect.backoff.max.ms": "2000",
    },
    "librdkafka": {"socket.timeout.ms": "2000", "socket.connection.setup.timeout.ms": "1000", "topic.metadata.refresh.interval.ms": "2000"},
}


class Clients:
    """Producers with acks=all. `acks` has their gaps by topic and kind of client, and `acknowledged` the topic and value of each record."""

    def __init__(self, bootstrap: str, *, has_short_timeouts: bool = False) -> None:
        self.settings = {kind: {"bootstrap.servers": bootstrap} | (short if has_short_timeouts else {}) for kind, short in SHORT_TIMEOUTS.items()}
        self.acks: dict[tuple[str, str], Gaps] = {}
        self.acknowledged: list[tuple[str, str]] = []
        self.closed = threading.Event()
        self.java: subprocess.Popen[str] | None = None

    def close(self) -> None:
        self.closed.set()
        if self.java:
            self.java.kill()
            self.java.wait()

    def note(self, topic: str, kind: str, value: str) -> None:
        self.acks[topic, kind].event(0)
        self.acknowledged.append((topic, value))

    def start_java(self, topics: list[str], pause_seconds: float = PAUSE_SECONDS) -> None:
        self.acks |= {(topic, "java"): Gaps(1) for topic in topics}
        words = [",".join(topics), str(round(pause_seconds * 1000)), *(f"{key}={value}" for key, value in self.settings["java"].items())]
        command = ["java", *QUICK_START, LOGGING, "-cp", f"{KAFKA_LIBS}/*", str(HERE / "kafka" / "SteadyProducers.java"), *words]
        self.java = java = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)

        def read() -> None:
            for line in java.stdout or ():
                if line.startswith("acknowledged "):
                    _, topic, value = line.split()
                    self.note(topic, "java", value)

        threading.Thread(target=read, daemon=True).start()

    def start_librdkafka(self, topics: list[str]) -> None:
        def delivered(error: object, message: Message) -> None:
            if error is None:
                self.note(message.topic(), "librdkafka", message.value().decode())

        def produce(producer: Producer, topic: str, number: int) -> None:
            producer.produce(topic, f"librdkafka-{number}", on_delivery=delivered)
            producer.poll(0)

        for topic in topics:
            self.acks[topic, "librdkafka"] = Gaps(1)
            self.repeat(functools.partial(produce, Producer(self.settings["librdkafka"] | {"log_level": "0"}), topic))

    def start_commits(self, topic: str, group: str) -> None:
        """Commits offsets with librdkafka."""
        consumer, done = self.consumer(group), self.acks.setdefault((topic, f"commits of {group}"), Gaps(1))

        def commit(number: int) -> None:
            with suppress(KafkaException):
                if consumer.commit(offsets=[TopicPartition(topic, 0, number)], asynchronous=False)[0].error is None:
                    done.event(0)

        self.repeat(commit)

    def consumer(self, group: str) -> Consumer:
        return Consumer(self.settings["librdkafka"] | {"group.id": group, "enable.auto.commit": "false", "log_level": "0"})

    def repeat(self, step: Callable[[int], None]) -> None:
        def run() -> None:
            for number in itertools.takewhile(lambda _: not self.closed.wait(PAUSE_SECONDS), itertools.count()):
                step(number)

        threading.Thread(target=run, daemon=True).start()

    def have_gone_on(self, since: float, topics: list[str] | None = None) -> bool:
        return all(gaps.last[0] > since for (topic, _), gaps in self.acks.items() if topics is None or topic in topics)

    def wait_until_steady(self) -> None:
        until(functools.partial(self.have_gone_on, time.monotonic() + 3), what="acknowledgements for all clients")

    def gaps(self, fault: AbstractContextManager[object], topics: list[str]) -> dict[tuple[str, str], float]:
        """The longest gap of each client of these topics during a fault, in seconds."""
        self.wait_until_steady()
        began = time.monotonic()
        for gaps in self.acks.values():
            gaps.mark()
        with fault:
            enough = time.monotonic() + FAULT_SECONDS_MIN
            until(lambda: self.have_gone_on(enough, topics) or time.monotonic() > began + FAULT_SECONDS_MAX)
            return {key: round(gaps.longest(), 2) for key, gaps in sorted(self.acks.items()) if key[0] in topics}

    def check_records(self) -> None:
        """Reads every acknowledged record."""
        missing = set(self.acknowledged)
        consumer = self.consumer("check")
        consumer.assign([TopicPartition(topic, 0, 0) for topic in {topic for topic, _ in missing}])

        def has_all() -> bool:
            missing.difference_update((it.topic(), it.value().decode()) for it in consumer.consume(10_000, timeout=0.2) if not it.error())
            return not missing

        until(has_all, what="that every acknowledged record is read")
        consumer.close()
