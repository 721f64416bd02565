"""The steps of test_delays.py with librdkafka. The argument is the bootstrap server."""

import sys
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import AcknowledgeType, Consumer, KafkaError, Producer, ShareConsumer, TopicPartition  # type: ignore[import-not-found]

TOPIC = "orders"


def say(line: str) -> None:
    sys.stdout.write(f"{line}\n")


def report(error: KafkaError) -> None:
    if error.code() == KafkaError._TIMED_OUT:
        say(f"error {error}")


def transact(common: dict[str, str]) -> None:
    producer, group = Producer({**common, "transactional.id": "writer"}), Consumer({**common, "group.id": "writer"})
    producer.init_transactions()
    for value in "first", "aborted", "last":
        producer.begin_transaction()
        producer.produce(TOPIC, value)
        producer.flush()
        producer.send_offsets_to_transaction([TopicPartition(TOPIC, 0, 1)], group.consumer_group_metadata())
        (producer.abort_transaction if value == "aborted" else producer.commit_transaction)()
    group.close()


def rebalance(common: dict[str, str], protocol: str) -> None:
    members: list[Consumer] = []
    unread = 2
    for shares in [2], [1, 1]:
        members.append(Consumer({**common, "group.id": protocol, "group.protocol": protocol, "auto.offset.reset": "earliest", "error_cb": report}))
        members[-1].subscribe([TOPIC], on_lost=lambda *_: say(f"{protocol} lost partitions"))
        while unread > 0 or [len(member.assignment()) for member in members] != shares:
            for member in members:
                if (message := member.poll(0.1)) is not None:
                    say(f"{protocol} read {(message.value() or b'').decode()}")
                    member.commit(message=message, asynchronous=False)
                    unread -= 1
            if sum(len(member.assignment()) for member in members) > 2:
                say(f"{protocol} has two owners")
    for member in members:
        member.close()


def share(common: dict[str, str]) -> None:
    member, deliveries = ShareConsumer({**common, "group.id": "share", "share.acknowledgement.mode": "explicit"}), 0
    member.subscribe([TOPIC])
    while deliveries < 4:
        for message in member.poll(0.1):
            say(f"share {bytes(message.value() or b'').decode()} {message.delivery_count()}")
            member.acknowledge(message, AcknowledgeType.RELEASE if message.delivery_count() == 1 else AcknowledgeType.ACCEPT)
            deliveries += 1
    member.close()


if __name__ == "__main__":
    settings = {"bootstrap.servers": sys.argv[1]}
    transact(settings)
    with ThreadPoolExecutor() as pool:
        for step in [pool.submit(rebalance, settings, "classic"), pool.submit(rebalance, settings, "consumer"), pool.submit(share, settings)]:
            step.result()
