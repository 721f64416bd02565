"""Debezium, Flink and Spark deliver each record once, while each broker and then the application is killed. Needs `setup.sh applications`."""

import json
from collections import Counter

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from harness.application import SECONDS_MAX, Application, ConnectWorker
from harness.cluster import Cluster
from harness.places import CLIENTS
from harness.postgres import postgres
from harness.repeat import Repeat
from harness.until import HANG_SECONDS, until

pytestmark = [pytest.mark.jvm, pytest.mark.whole, pytest.mark.timeout(900)]
JARS = CLIENTS / "applications"
PARTITIONS = 3
NUMBERS_OF_A_STEP = 9


@pytest.fixture
def folder(run_folder, name):
    return run_folder / name


@pytest.fixture
def cluster(folder):
    cluster = Cluster(folder, settings={"offsets.topic.replication.factor": "3"})
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.close()


@pytest.fixture
def follow(cluster):
    """Creates a topic, and returns a function that gives all its committed values so far."""
    consumer, values = Consumer(cluster.client | {"group.id": "unused", "enable.auto.commit": False, "isolation.level": "read_committed"}), []

    def start(topic, decode):
        def read():
            values.extend(decode(message.value()) for message in consumer.consume(10_000, 0.2) if message.error() is None)
            return values

        cluster.create_topic(topic, PARTITIONS)
        cluster.wait_until_whole()
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)])
        return read

    yield start
    consumer.close()


def numbers(step):
    return range(step * NUMBERS_OF_A_STEP, (step + 1) * NUMBERS_OF_A_STEP)


@pytest.fixture
def produce(cluster):
    """Writes the numbers of a step to all partitions of the topic `numbers`, and returns them."""
    cluster.create_topic("numbers", PARTITIONS)
    producer = Producer(cluster.client | {"enable.idempotence": True})

    def write(step):
        for number in numbers(step):
            producer.produce("numbers", str(number), partition=number % PARTITIONS)
        assert producer.flush(HANG_SECONDS) == 0
        return numbers(step)

    return write


def check_through_kills(cluster, application, write, read, restart, existing=()):
    """`write` makes one step of input, and returns the output that it must cause. `read` gives all output."""
    expected = list(existing)

    def catch_up():
        due = set(expected)
        until(lambda: application.check() or due <= set(read()), SECONDS_MAX, f"the output of {len(due)} records", pause=0.2)

    catch_up()
    with Repeat(lambda step: expected.extend(write(step)), 0.2) as load:
        for broker in cluster.brokers:
            load.wait_for_step()
            catch_up()
            broker.kill()
            load.wait_for_step()
            catch_up()
            broker.start()
            cluster.wait_until_whole()
        application.kill()
        restart()
        load.wait_for_step()
        catch_up()
    catch_up()
    assert Counter(read()) == Counter(expected)
    print(f"{len(expected)} records, each once")


def test_debezium_captures_a_snapshot_inserts_updates_and_deletes(cluster, folder, follow, request):
    def change_of(value):
        event = json.loads(value)
        return event["op"], (event["after"] or event["before"])["id"]

    def write(step):
        first, *_, last = numbers(step)
        sql(f"INSERT INTO orders SELECT generate_series({first}, {last}); UPDATE orders SET paid = true WHERE id = {first}")
        sql(f"DELETE FROM orders WHERE id = {last}")
        return [*(("c", number) for number in numbers(step)), ("u", first), ("d", last)]

    read = follow("shop.public.orders", change_of)
    with postgres() as (port, sql):
        sql("CREATE TABLE orders (id int PRIMARY KEY, paid boolean); INSERT INTO orders SELECT generate_series(-100, -1)")
        worker = ConnectWorker(folder, cluster.bootstrap, f"{JARS}/debezium/*")
        worker.start()
        request.addfinalizer(worker.kill)
        source = {
            "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
            "plugin.name": "pgoutput",
            "database.hostname": "127.0.0.1",
            "database.port": str(port),
            "database.user": "postgres",
            "database.dbname": "postgres",
            "topic.prefix": "shop",
            "tombstones.on.delete": "false",
            "value.converter": "org.apache.kafka.connect.json.JsonConverter",
            "value.converter.schemas.enable": "false",
        }
        worker.add_source("shop", source)
        check_through_kills(cluster, worker, write, read, worker.start, existing=[("r", number) for number in range(-100, 0)])


def test_flink_copies_a_topic_and_restores_a_checkpoint(cluster, folder, follow, produce, request):
    def restore():
        latest = max(checkpoints.glob("*/chk-*/_metadata"), key=lambda file: int(file.parent.name.removeprefix("chk-")))
        flink.start(latest.parent.as_uri())

    read, checkpoints = follow("copies", int), folder / "checkpoints"
    flink = Application(folder, f"{JARS}/flink/*:{JARS}", "FlinkCopy", cluster.bootstrap, checkpoints.as_uri())
    flink.start()
    request.addfinalizer(flink.kill)
    check_through_kills(cluster, flink, produce, read, restore)


def test_spark_streams_a_topic_into_files(cluster, folder, produce, request):
    def read():
        """A file counts once the sink's log names it. Each file of that log begins with its version."""
        entries = [json.loads(line) for log in output.glob("_spark_metadata/[0-9]*") for line in log.read_text().splitlines()[1:]]
        names = {entry["path"].rpartition("/")[2] for entry in entries}
        return [int(number) for name in names for number in (output / name).read_text().split()]

    output = folder / "output"
    opens = [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in ("sun.nio.ch", "java.nio", "java.lang.invoke", "jdk.internal.ref")]
    spark = Application(folder, f"{JARS}/spark/*:{JARS}", *opens, "SparkCopy", cluster.bootstrap, folder / "checkpoints", output)
    spark.start()
    request.addfinalizer(spark.kill)
    check_through_kills(cluster, spark, produce, read, spark.start)
