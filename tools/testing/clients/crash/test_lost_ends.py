"""A `written` log loses its end. Real consumers continue there, and 0.5.0 and Apache Kafka read what that leaves on the disk."""

import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Consumer, TopicPartition
from harness.broker import BrokerDied, Flowstone, Kafka, chosen
from harness.cluster import Cluster
from harness.command import Command
from harness.places import RELEASES
from harness.until import HANG_SECONDS, eventually, until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Kafka stores no recovered ends")
TOPIC = "orders"
NEW = [f"new-{number}" for number in range(5)]


def produce(command, values):
    command.run(f"produce {TOPIC}", "".join(f"{value}\n" for value in values)).check_returncode()


def fill(command, node, groups):
    """Writes a batch that stays, and three more records. The groups commit the end. Returns the first batch's size."""
    produce(command, ["kept"])
    produce(command, ["lost"] * 3)
    for group in groups:
        command(f"groups reset-offsets {group} --topic {TOPIC} --to-latest --execute")
    return 12 + int.from_bytes(segment(node).read_bytes()[8:12])


def segment(node):
    return node.data / f"{TOPIC}-0" / "00000000000000000000.log"


def lose_power(node, kept_bytes):
    node.kill()
    with segment(node).open("r+b") as file:
        file.truncate(kept_bytes)


def read_with_librdkafka(bootstrap, group):
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": group, "auto.offset.reset": "earliest"})
    consumer.subscribe([TOPIC])
    values = []

    def has_last():
        values.extend(it.value().decode() for it in consumer.consume(timeout=0.1) if not it.error())
        return NEW[-1] in values

    try:
        until(has_last)
    finally:
        consumer.close()
    return values


def read_with_kcat(bootstrap, group):
    words = ["kcat", "-b", bootstrap, "-G", group, "-X", "auto.offset.reset=earliest", "-c", str(len(NEW)), TOPIC]
    return subprocess.run(words, capture_output=True, text=True, timeout=HANG_SECONDS, check=True).stdout.split()


def test_consumers_that_start_before_the_election_get_exactly_the_new_records(run_folder, all_tools):
    def read_with_java(bootstrap, group):
        words = ("--topic", TOPIC, "--group", group, "--from-beginning", "--max-messages", len(NEW))
        return all_tools.start("kafka-console-consumer", *words, bootstrap=bootstrap).wait(HANG_SECONDS).lines

    readers = {"librdkafka": read_with_librdkafka, "kcat": read_with_kcat, "java": read_with_java}
    cluster = Cluster(run_folder / "lost-end", settings={"offsets.topic.replication.factor": "3"})
    try:
        cluster.start()
        command = Command(cluster.bootstrap)
        command(f"topics create {TOPIC} -p 1 -r 1 -c flowstone.durability=written")
        leader = cluster.leader(TOPIC, 0)
        lose_power(leader, fill(command, leader, readers))
        until(lambda: cluster.leaders(TOPIC) == [-1])
        with ThreadPoolExecutor() as pool:
            read = {group: pool.submit(reader, cluster.bootstrap, group) for group, reader in readers.items()}
            eventually(lambda: command.run("groups list").stdout.count("Stable") == len(readers))
            leader.start()
            produce(command, NEW)
            assert {group: it.result() for group, it in read.items()} == dict.fromkeys(readers, NEW)
    finally:
        cluster.close()


class Released(Flowstone):
    """Flowstone 0.5.0."""

    def command(self):
        return [str(RELEASES["0.5.0"] / "flowstoned"), *super().command()[1:]]


def committed(node, group):
    consumer = Consumer({"bootstrap.servers": node.bootstrap, "group.id": group})
    try:
        return consumer.committed([TopicPartition(TOPIC, 0)], HANG_SECONDS)[0].offset
    finally:
        consumer.close()


@pytest.mark.whole
@pytest.mark.jvm
@pytest.mark.parametrize("kind", [Released, Kafka])
def test_a_node_with_recovered_ends_goes_back(new_broker, kind):
    """The metadata log, its snapshot and __consumer_offsets then have tagged fields that the other program does not know."""
    formatted = new_broker(Kafka)
    node = new_broker(Flowstone, data=formatted.data, properties=True, settings={"metadata.log.max.snapshot.interval.ms": "500"}).start()
    command = Command(node.bootstrap)
    command(f"topics create {TOPIC} -p 1 -c flowstone.durability=written")
    lose_power(node, fill(command, node, ["reader"]))
    node.start()
    snapshots = set(node.data.glob("__cluster_metadata-0/*.checkpoint"))
    produce(command, NEW[:2])
    assert committed(node, "reader") == 1
    command(f"groups reset-offsets reader --topic {TOPIC} --to-offset 1 --execute")
    command(f"configs delete --topic {TOPIC} flowstone.durability")
    until(lambda: set(node.data.glob("__cluster_metadata-0/*.checkpoint")) - snapshots, what="a snapshot")
    # The snapshot has one recovered end, and the log behind it gets another.
    command("topics create other -p 1 -c flowstone.durability=written")
    node.kill()
    node = new_broker(Flowstone, data=node.data, properties=True).start()
    Command(node.bootstrap)("configs delete --topic other flowstone.durability")
    assert node.stop() == 0

    other = new_broker(kind, data=node.data, **({"properties": True} if kind is Released else {})).start()
    produce(Command(other.bootstrap), NEW[2:])
    assert read_with_librdkafka(other.bootstrap, "reader") == NEW
    other.stop()
    assert committed(node.start(), "reader") == 1 + len(NEW)


@pytest.mark.jvm
def test_kafka_does_not_start_beside_a_journal(new_broker):
    kafka = new_broker(Kafka)
    node = new_broker(Flowstone, data=kafka.data, properties=True).start()
    command = Command(node.bootstrap)
    command(f"topics create {TOPIC} -p 1")
    for value in NEW:
        produce(command, [value])
    # Small writes to many partitions take the journal.
    command("topics create filler -p 16")
    keyed = "".join(f'{{"key": "{key}", "value": "filler"}}\n' for key in range(100))
    eventually(lambda: command.run("produce filler -f json", keyed).returncode == 0 and any(node.data.glob("flowstone-journal-*")))
    node.kill()
    with pytest.raises(BrokerDied):
        kafka.start()
    assert "flowstone-has-a-journal-so-start-and-stop-flowstone" in kafka.log.read_text()
    assert node.start().stop() == 0
    assert read_with_librdkafka(kafka.start().bootstrap, "reader") == NEW
