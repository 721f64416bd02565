"""An application of the user shop, on the administrator's computer of ssh_hosts.py. It writes numbered records without a pause.

Its argument names the topic, by default `orders`.
For each line of its input, it prints the longest wait for an acknowledgement since the line before, in seconds.
At the end of its input, it reads the topic, and fails unless each record is there once and in order.
"""

import select
import sys
from pathlib import Path

from confluent_kafka import OFFSET_END, Consumer, Message, Producer, TopicPartition  # type: ignore[import-not-found]

PARTITIONS = 6
PAUSE_SECONDS = 0.02
PATIENCE = 300


def main() -> None:
    """Runs until the end of its input."""
    topic = sys.argv[1] if sys.argv[1:] else "orders"
    settings = {
        "bootstrap.servers": "n1.example.com,n2.example.com,n3.example.com",
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": "secrets/ca.pem",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": "shop",
        "sasl.password": Path("secrets/clients/shop.password").read_text().strip(),
        "log_level": 0,
    }
    producer = Producer(settings | {"enable.idempotence": True})
    consumer = Consumer(settings | {"group.id": "shop"})
    starts = consumer.offsets_for_times([TopicPartition(topic, partition, OFFSET_END) for partition in range(PARTITIONS)], PATIENCE)
    waits: list[float] = []
    errors: list[object] = []

    def delivered(error: object, message: Message) -> None:
        errors.extend([error] if error else [])
        waits.append(message.latency() or 0)

    sent = 0
    while True:
        producer.produce(topic, str(sent), partition=sent % PARTITIONS, on_delivery=delivered)
        producer.poll(0)
        sent += 1
        if select.select([sys.stdin], [], [], PAUSE_SECONDS)[0]:
            assert producer.flush(PATIENCE) == 0
            assert errors == []
            if not sys.stdin.readline():
                break
            print(f"{max(waits):.2f}", flush=True)
            waits.clear()

    consumer.assign(starts)
    read: list[list[int]] = [[] for _ in range(PARTITIONS)]
    while sum(map(len, read)) < sent and (message := consumer.poll(PATIENCE)):
        if not message.error():
            read[message.partition()].append(int(message.value()))
    assert read == [list(range(partition, sent, PARTITIONS)) for partition in range(PARTITIONS)]
    print(f"{sent} records")


if __name__ == "__main__":
    main()
