"""Kafka Connect in distributed mode on three brokers, with an exactly-once source. Its configs, offsets and status are in compacted topics."""

import subprocess

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from harness.application import SECONDS_MAX, ConnectWorker
from harness.cluster import Cluster
from harness.places import HERE, KAFKA_LIBS
from harness.until import until

EAGER = {"log.cleaner.backoff.ms": "100", "log.cleaner.max.compaction.lag.ms": "500", "log.cleaner.delete.retention.ms": "500"}


def compile_connector(folder):
    subprocess.run(["javac", "-d", folder, "-cp", f"{KAFKA_LIBS}/*", HERE / "kafka" / "connect" / "Counter.java"], check=True)
    services = folder / "META-INF" / "services"
    services.mkdir(parents=True)
    (services / "org.apache.kafka.connect.source.SourceConnector").write_text("Counter\n")


def reader_of(cluster, topic):
    reader = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "unused", "enable.auto.commit": False, "log_level": 0})
    reader.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    return reader


def first_offset(cluster, topic):
    reader = reader_of(cluster, topic)
    offset = reader.poll(SECONDS_MAX).offset()
    reader.close()
    return offset


@pytest.fixture
def cluster(run_folder):
    cluster = Cluster(run_folder / "connect", settings=EAGER | {"transaction.state.log.num.partitions": "3", "offsets.topic.replication.factor": "3"})
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.close()


@pytest.mark.jvm
@pytest.mark.timeout(900)
def test_an_exactly_once_source_goes_on_after_worker_and_brokers_are_killed(cluster, tmp_path):
    cluster.create_topic("numbers", 1)
    reader, numbers = reader_of(cluster, "numbers"), []

    def read(count):
        def has_all():
            numbers.extend(int(message.value()) for message in reader.consume(100, 0.2) if message.error() is None)
            return len(numbers) >= count

        until(has_all, SECONDS_MAX, f"{count} numbers")

    compile_connector(tmp_path)
    worker = ConnectWorker(tmp_path, cluster.bootstrap, str(tmp_path))
    worker.start()
    try:
        worker.add_source("counter", {"connector.class": "Counter"})
        read(50)
        until(lambda: first_offset(cluster, "connect-offset") > 0, SECONDS_MAX, "that the source offsets are compacted")
        for broker in cluster.brokers:
            broker.kill()
            read(len(numbers) + 20)
            broker.start()
            cluster.wait_until_whole()
        worker.kill()
        end = reader.get_watermark_offsets(TopicPartition("numbers", 0), SECONDS_MAX)[1]
        worker.start()
        read(end + 20)  # More than the first worker can have written.
    finally:
        worker.kill()
    assert numbers == list(range(len(numbers)))
