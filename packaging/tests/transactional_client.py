"""An application of the user shop, as steady_client.py. It also copies `orders` to `copies` in transactions, as a member of the group shop.

For each line of its input, it prints the longest time between two commits of records since the line before, in seconds.
At the end of its input, it reads the copies, and fails unless each record is there once and in order.
Its arguments are further settings of the transactional producer, as KEY=VALUE.
"""

import select
import sys
import time
import uuid
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition  # type: ignore[import-not-found]

PARTITIONS = 6
PAUSE_SECONDS = 0.2
PATIENCE = 300
SETTINGS = {
    "bootstrap.servers": "n1.example.com,n2.example.com,n3.example.com",
    "security.protocol": "SASL_SSL",
    "ssl.ca.location": "secrets/ca.pem",
    "sasl.mechanism": "SCRAM-SHA-512",
    "sasl.username": "shop",
    "log_level": 0,
}


class Application:
    """A source and a copier. The records of one run have its key."""

    def __init__(self) -> None:
        """Joins the group."""
        self.settings = SETTINGS | {"sasl.password": Path("secrets/clients/shop.password").read_text().strip()}
        self.source = Producer(self.settings | {"enable.idempotence": True})
        self.copier = Producer(self.settings | {"transactional.id": "shop"} | dict(it.split("=") for it in sys.argv[1:]))
        self.member = Consumer(self.settings | {"group.id": "shop", "enable.auto.commit": False, "auto.offset.reset": "earliest"})
        self.key = uuid.uuid4().bytes
        self.sent = 0
        self.copied = 0
        self.copier.init_transactions(PATIENCE)
        self.member.subscribe(["orders"])

    def send(self) -> None:
        """Sends a record to each partition."""
        for partition in range(PARTITIONS):
            self.source.produce("orders", str(self.sent), self.key, partition=partition)
            self.sent += 1
        self.source.poll(0)

    def copy(self) -> bool:
        """Copies the records that have arrived, and returns whether it has committed any."""
        records = [it for it in self.member.consume(1000, 0.05) if not it.error() and it.key() == self.key]
        if not records:
            return False
        self.copier.begin_transaction()
        try:
            for record in records:
                self.copier.produce("copies", record.value(), self.key, partition=record.partition())
            self.copier.send_offsets_to_transaction(self.member.position(self.member.assignment()), self.member.consumer_group_metadata(), PATIENCE)
            self.copier.commit_transaction(PATIENCE)
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            self.copier.abort_transaction(PATIENCE)
            for committed in self.member.committed(self.member.assignment(), PATIENCE):
                self.member.seek(TopicPartition("orders", committed.partition, committed.offset if committed.offset >= 0 else OFFSET_BEGINNING))
            return False
        self.copied += len(records)
        return True

    def verify(self) -> None:
        """Copies the rest, and reads all committed copies."""
        assert self.source.flush(PATIENCE) == 0
        deadline = time.monotonic() + PATIENCE
        while self.copied < self.sent and time.monotonic() < deadline:
            self.copy()
        self.member.close()
        reader = Consumer(self.settings | {"group.id": "shop", "enable.auto.commit": False, "enable.partition.eof": True})
        reader.assign([TopicPartition("copies", partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)])
        read: list[list[int]] = [[] for _ in range(PARTITIONS)]
        ended: set[int] = set()
        while (len(ended) < PARTITIONS or sum(map(len, read)) < self.sent) and (record := reader.poll(PATIENCE)):
            if record.error():
                ended.add(record.partition())
            elif record.key() == self.key:
                read[record.partition()].append(int(record.value()))
        assert read == [list(range(partition, self.sent, PARTITIONS)) for partition in range(PARTITIONS)]


def main() -> None:
    """Runs until the end of its input."""
    application = Application()
    application.send()
    while not application.copy():
        pass
    committed, gap = time.monotonic(), 0.0
    while True:
        application.send()
        has_copied = application.copy()
        gap = max(gap, time.monotonic() - committed)
        committed = time.monotonic() if has_copied else committed
        if select.select([sys.stdin], [], [], PAUSE_SECONDS)[0]:
            if not sys.stdin.readline():
                break
            print(f"{gap:.2f}", flush=True)
            gap = 0
    application.verify()
    print(f"{application.sent} records")


if __name__ == "__main__":
    main()
