"""Kafka Connect in distributed mode on three brokers, with an exactly-once source. Its configs, offsets and status are in compacted topics."""

import json
import subprocess
import urllib.request

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from harness.cluster import Cluster
from harness.places import HERE, KAFKA_LIBS, free_port
from harness.until import until

EAGER = {"log.cleaner.backoff.ms": "100", "log.cleaner.max.compaction.lag.ms": "500", "log.cleaner.delete.retention.ms": "500"}
SECONDS_MAX = 240


class Worker:
    """One Connect worker, with the connector of kafka/connect."""

    def __init__(self, folder, bootstrap):
        self.folder, self.url = folder, f"http://127.0.0.1:{free_port()}"
        settings = {
            "bootstrap.servers": bootstrap,
            "listeners": self.url,
            "group.id": "connect",
            "key.converter": "org.apache.kafka.connect.storage.StringConverter",
            "value.converter": "org.apache.kafka.connect.storage.StringConverter",
            "exactly.once.source.support": "enabled",
            "plugin.discovery": "service_load",
            "offset.storage.partitions": 1,
            "status.storage.partitions": 1,
            "session.timeout.ms": 6000,
            "heartbeat.interval.ms": 1000,
            "scheduled.rebalance.max.delay.ms": 0,
        }
        for store in ("config", "offset", "status"):
            settings |= {f"{store}.storage.topic": f"connect-{store}", f"{store}.storage.replication.factor": 3}
        (folder / "worker.properties").write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        subprocess.run(["javac", "-d", folder, "-cp", f"{KAFKA_LIBS}/*", HERE / "kafka" / "connect" / "Counter.java"], check=True)
        services = folder / "META-INF" / "services"
        services.mkdir(parents=True)
        (services / "org.apache.kafka.connect.source.SourceConnector").write_text("Counter\n")

    def start(self):
        log4j = f"-Dlog4j2.configurationFile=file:{HERE}/kafka/tools-log4j2.properties"
        main = ["org.apache.kafka.connect.cli.ConnectDistributed", self.folder / "worker.properties"]
        with (self.folder / "worker.log").open("ab") as log:
            command = ["java", "-Xmx256m", "-XX:TieredStopAtLevel=1", log4j, "-cp", f"{KAFKA_LIBS}/*:{self.folder}", *main]
            self.process = subprocess.Popen(command, stdout=log, stderr=log)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def put(self, path, body):
        """Returns whether the worker took it."""
        assert self.process.poll() is None, (self.folder / "worker.log").read_text()
        request = urllib.request.Request(self.url + path, json.dumps(body).encode(), {"Content-Type": "application/json"}, method="PUT")
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=SECONDS_MAX):
                return True
        except OSError:
            return False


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

    worker = Worker(tmp_path, cluster.bootstrap)
    worker.start()
    try:
        config = {"connector.class": "Counter", "exactly.once.support": "required"}
        until(lambda: worker.put("/connectors/counter/config", config), SECONDS_MAX, "that the worker takes the connector")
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
