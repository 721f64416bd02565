"""KafkaShareConsumer, kafka-console-share-consumer and kafka-share-groups, on three brokers."""

import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from confluent_kafka import Producer
from harness.cluster import Cluster, Node
from harness.places import HERE, KAFKA_LIBS
from harness.tools import LOGGING, QUICK_START, Tools
from harness.until import until

SETTINGS = {
    "offsets.topic.replication.factor": "3",
    "share.coordinator.state.topic.replication.factor": "3",
    "share.coordinator.state.topic.min.isr": "2",
    "share.coordinator.state.topic.num.partitions": "5",
    "share.coordinator.state.topic.prune.interval.ms": "1000",
}


@pytest.fixture(scope="module")
def cluster(run_folder: Path, all_tools: Tools) -> Iterator[Cluster]:
    cluster = Cluster(run_folder / "share-groups", all_tools, SETTINGS)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.close()


def produce(cluster: Cluster, topic: str, values: range) -> None:
    """Spreads the values evenly over three partitions."""
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, "batch.num.messages": 20, "log_level": 0})
    for value in values:
        producer.produce(topic, str(value), partition=value % 3)
    assert producer.flush(60) == 0


def prepare(cluster: Cluster, name: str, count: int) -> None:
    cluster.create_topic(name, 3)
    cluster.tool("kafka-configs", "--alter", "--group", name, "--add-config", "share.auto.offset.reset=earliest")
    produce(cluster, name, range(count))


def rows(cluster: Cluster, *words: str) -> list[dict[str, str]]:
    lines = [line.split() for line in cluster.tool("kafka-share-groups", *words).splitlines() if line.strip()]
    tables = [at for at, line in enumerate(lines) if line[0] in {"GROUP", "TOPIC"}]
    return [dict(zip(lines[tables[0]], line, strict=False)) for line in lines[tables[0] + 1 :]] if tables else []


def offsets(cluster: Cluster, group: str) -> list[tuple[str, str]]:
    """The start offset and the lag of each partition."""
    return [(row["START-OFFSET"], row["LAG"]) for row in sorted(rows(cluster, "--describe", "--group", group), key=lambda row: row["PARTITION"])]


def test_the_tools_consume_describe_reset_and_delete(cluster: Cluster, all_tools: Tools, name: str) -> None:
    prepare(cluster, name, 30)
    group = ("--group", name)
    console = all_tools.start("kafka-console-share-consumer", *group, "--topic", name, bootstrap=cluster.bootstrap)
    until(lambda: sorted(map(int, console.peek().lines)) == list(range(30)), what="all records")
    until(lambda: offsets(cluster, name) == [("10", "0")] * 3, what="the acknowledgements")
    assert {"GROUP": name, "STATE": "Stable"} in rows(cluster, "--list", "--state")
    (member,) = rows(cluster, "--describe", "--members", "--verbose", *group)
    assert (member["#PARTITIONS"], member["ASSIGNMENT"]) == ("3", f"{name}:0,1,2")
    assert "not empty" in cluster.tool("kafka-share-groups", "--delete", *group).lower()
    console.stop()
    until(lambda: "Empty" in cluster.tool("kafka-share-groups", "--describe", "--state", *group), what="an empty group")

    produce(cluster, name, range(30, 36))
    assert offsets(cluster, name) == [("10", "2")] * 3
    for target, want in ("--to-latest", ("12", "0")), ("--to-earliest", ("0", "12")):
        cluster.tool("kafka-share-groups", "--reset-offsets", *group, "--topic", name, target, "--execute")
        assert offsets(cluster, name) == [want] * 3
    again = cluster.tool("kafka-console-share-consumer", *group, "--topic", name, "--max-messages", "36")
    assert sorted(map(int, again.split())) == list(range(36))

    assert rows(cluster, "--delete-offsets", *group, "--topic", name) == [{"TOPIC": name, "STATUS": "Successful"}]
    assert offsets(cluster, name) == []
    cluster.tool("kafka-share-groups", "--reset-offsets", *group, "--topic", name, "--to-datetime", "2020-01-01T00:00:00.000", "--execute")
    assert "successful" in cluster.tool("kafka-share-groups", "--delete", *group)
    assert name not in cluster.tool("kafka-share-groups", "--list")


def work_through(cluster: Cluster, name: str, folder: Path, events: list[Callable[[], None]]) -> None:
    """Consumers work while these events happen. They must accept all records, and get none after its acknowledgement was confirmed."""
    step, path = 900, folder / f"{name}.out"
    prepare(cluster, name, step)
    source = HERE / "kafka" / "ShareWorkers.java"
    command = ["java", *QUICK_START, LOGGING, "-cp", f"{KAFKA_LIBS}/*", str(source), cluster.bootstrap, name, name, str((len(events) + 1) * step)]
    with path.open("w") as out, subprocess.Popen(command, stdout=out) as workers:
        try:
            for count, event in enumerate(events, 1):
                wanted = count * step - step // 2
                until(lambda wanted=wanted: workers.poll() is not None or path.read_text().count("confirmed") > wanted, what="acknowledgements")
                event()
                produce(cluster, name, range(count * step, (count + 1) * step))
            assert workers.wait(120) == 0
        finally:
            workers.kill()
    assert [line for line in path.read_text().splitlines() if line.startswith("again")] == []


def come_back(cluster: Cluster, broker: Node) -> None:
    """Starts a broker, and gives it its leaderships back."""
    broker.start()
    cluster.wait_until_whole()
    cluster.tool("kafka-leader-election", "--election-type", "preferred", "--all-topic-partitions")


@pytest.mark.timeout(400)
def test_consumers_go_on_when_brokers_stop(cluster: Cluster, name: str, run_folder: Path) -> None:
    first, second, _ = cluster.brokers
    work_through(cluster, name, run_folder, [first.kill, lambda: come_back(cluster, first), second.stop, lambda: come_back(cluster, second)])


@pytest.mark.whole
@pytest.mark.timeout(400)
def test_flowstone_and_kafka_serve_a_group_together(cluster: Cluster, name: str, run_folder: Path) -> None:
    """Each reads the other's records, and asks the other's share coordinators."""
    broker = cluster.brokers[0]

    def change() -> None:
        broker.stop()
        broker.configure(kafka=not broker.kafka)
        come_back(cluster, broker)

    work_through(cluster, name, run_folder, [change, change])
