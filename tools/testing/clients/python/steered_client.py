"""Obeys the commands of crash/test_delayed_cluster.py with librdkafka. The arguments are the bootstrap servers and the topic."""

import sys
import threading

from confluent_kafka import Consumer, KafkaException, Producer, ShareConsumer  # type: ignore[import-not-found]

COMMON = {"bootstrap.servers": sys.argv[1], "topic.metadata.refresh.interval.ms": 15_000}
TOPIC = sys.argv[2]
leaving: set[str] = set()
transactions: dict[str, Producer] = {}
producer = Producer(COMMON | {"enable.idempotence": True, "linger.ms": 0})


def say(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def send(*values: str) -> None:
    for number, value in enumerate(values):
        producer.produce(TOPIC, value, partition=number % 3, on_delivery=lambda error, _: say(f"error {error}") if error else None)
    producer.flush()
    say(f"sent {values[-1]}")


def join(name: str, group: str, protocol: str, subscription: str, instance: str | None = None) -> None:
    settings = COMMON | {"group.id": f"{TOPIC}-{group}"}
    if protocol == "share":
        member = ShareConsumer(settings)
        member.subscribe([TOPIC])
    else:
        settings |= {"partition.assignment.strategy": "cooperative-sticky"} if protocol == "classic" else {}
        settings |= {"group.instance.id": instance} if instance else {}
        member = Consumer(settings | {"group.protocol": protocol, "auto.offset.reset": "earliest"})
        member.subscribe([f"^{TOPIC}" if subscription == "regex" else TOPIC], on_assign=lambda _, added: say(f"{name} assigned") if added else None)
    while name not in leaving:
        for message in member.poll(0.5) if protocol == "share" else member.consume(100, 0.5):
            say(f"error {name} {message.error()}" if message.error() else f"{group} read {bytes(message.value()).decode()}")
    member.close()
    say(f"{name} left")


def begin(name: str, transactional_id: str, timeout_ms: str) -> None:
    writer = transactions[name] = Producer(COMMON | {"transactional.id": f"{TOPIC}-{transactional_id}", "transaction.timeout.ms": timeout_ms})
    writer.init_transactions()
    writer.begin_transaction()
    writer.produce("transactions", f"{TOPIC}-{name}", partition=0)
    writer.flush()
    say(f"{name} begun")


def commit(name: str) -> None:
    try:
        transactions[name].commit_transaction()
        say(f"{name} committed")
    except KafkaException:
        say(f"{name} refused")


if __name__ == "__main__":
    threading.excepthook = lambda failed: say(f"error {failed.exc_value!r}")
    leave = leaving.add
    for command, *words in map(str.split, sys.stdin):
        threading.Thread(target=globals()[command], args=words, daemon=True).start()
