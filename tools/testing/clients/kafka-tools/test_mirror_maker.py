"""`flowstone mirror` with Apache Kafka as source and as target, and as the successor of a real MirrorMaker 2. MirrorMaker 2 itself in both directions."""

import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from harness import transactions
from harness.broker import Broker, Kafka
from harness.cluster import Cluster
from harness.command import Command
from harness.mirror import Mirror, Node, committed, produce
from harness.places import HERE, KAFKA_LIBS, free_port
from harness.secured import is_kafka
from harness.until import until

pytestmark = [pytest.mark.jvm, pytest.mark.timeout(600), pytest.mark.skipif(is_kafka(), reason="it starts both kinds of broker itself")]
JAVA = ["java", "-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", f"-Dlog4j2.configurationFile=file:{HERE}/kafka/tools-log4j2.properties"]
ONE_REPLICA = ("", "checkpoints.topic.", "heartbeats.topic.", "offset-syncs.topic.", "offset.storage.", "status.storage.", "config.storage.")
NewMirror = Callable[[dict[str, str]], Mirror]


@pytest.fixture(scope="module")
def kafka(run_folder: Path) -> Iterator[Broker]:
    broker = Kafka(run_folder / "mirror-kafka")
    yield broker.start()
    broker.close()


@pytest.fixture(scope="module")
def flowstone(run_folder: Path) -> Iterator[Node]:
    node = Node(run_folder / "mirror-flowstone")
    yield node.start()
    node.close()


@pytest.fixture
def new_mirror(kafka: Broker, flowstone: Node, run_folder: Path, name: str) -> Iterator[NewMirror]:
    made: list[Mirror] = []

    def make(keys: dict[str, str]) -> Mirror:
        clusters = {"kafka": {"bootstrap.servers": kafka.bootstrap}, "flowstone": flowstone.client_keys}
        common = {"topics": name} | {f"{prefix}replication.factor": "1" for prefix in ONE_REPLICA}
        made.append(Mirror(run_folder / f"{name}-{len(made)}.properties", clusters, common | keys))
        return made[-1]

    yield make
    for mirror in made:
        mirror.stop(signal.SIGKILL)


def write_with_transactions(broker: Broker, topic: str) -> list[str]:
    """Returns the committed values."""
    values = [str(number) for number in range(2000)]
    produce(broker, topic, values, {"batch.size": 200, "compression.type": "lz4"})
    producer = transactions.begin(broker.bootstrap, topic)
    transactions.write(producer, topic, "aborted")
    producer.abort_transaction()
    producer.begin_transaction()
    transactions.write(producer, topic, "committed")
    producer.commit_transaction()
    return [*values, "committed"]


def test_exact_from_kafka(kafka: Broker, flowstone: Node, new_mirror: NewMirror, name: str) -> None:
    Command(kafka.bootstrap)(f"topics create {name}")
    values = write_with_transactions(kafka, name)
    mirror = new_mirror({"kafka->flowstone.enabled": "true", "mode": "exact"})
    mirror.start()
    until(mirror.has_caught_up)
    assert mirror.stop() == 0
    produce(kafka, name, ["after a restart"])
    mirror.start()
    until(mirror.has_caught_up)
    assert [row["equal_records"] for row in mirror.rows("verify")] == [len(values) + 1]
    assert [row["missing"] for row in mirror.rows("promote --all")] == [0]
    until(lambda: flowstone.cli.run(f"produce kafka.{name}", "local\n").returncode == 0)
    consumer = ["org.apache.kafka.tools.consumer.ConsoleConsumer", "--bootstrap-server", flowstone.bootstrap, "--topic", f"kafka.{name}"]
    consumer += ["--partition", "0", "--offset", "earliest", "--isolation-level", "read_committed", "--max-messages", str(len(values) + 2)]
    read = subprocess.run([*JAVA, "-cp", f"{KAFKA_LIBS}/*", *consumer], capture_output=True, text=True, check=True).stdout
    assert read.splitlines() == [*values, "after a restart", "local"]


def test_an_original_in_kafka_gets_the_records_after_the_promotion(kafka: Broker, flowstone: Node, new_mirror: NewMirror, name: str) -> None:
    cli, copy = Command(kafka.bootstrap), f"kafka.{name}"
    cli(f"topics create {name} --config retention.ms=-1")
    produce(kafka, name, ["one"])
    mirror = new_mirror({"kafka->flowstone.enabled": "true", "mode": "exact", "use.defaults.from": "source", "config.properties.exclude": "retention.ms"})
    mirror.start()
    until(mirror.has_caught_up)
    assert mirror.stop() == 0
    assert f"{name} in kafka stays writable" in mirror.fails("promote --all", 0)
    produce(flowstone, copy, ["two", "three"])
    committed(flowstone, name, copy, 3)
    back = {"flowstone->kafka.enabled": "true", "topics": copy, "sync.group.offsets.enabled": "true", "sync.group.offsets.interval.seconds": "1"}
    assert "Set mode = copy" in new_mirror(back | {"mode": "exact"}).fails("return --all --dry-run", 2)
    mirror = new_mirror(back | {"emit.heartbeats.enabled": "false"})
    mirror.start()
    until(lambda: transactions.read(kafka.bootstrap, name) == ["one", "two", "three"] and committed(kafka, name, name) == 2)
    assert mirror.stop() == 0
    assert cli(f"topics describe {name}")[0]["configs"]["retention.ms"] == "-1"


def test_copy_to_kafka_with_checkpoints(kafka: Broker, flowstone: Node, new_mirror: NewMirror, name: str) -> None:
    flowstone.cli(f"topics create {name} --config retention.ms=7200000 --config flowstone.durability=written")
    values, copy = write_with_transactions(flowstone, name), f"flowstone.{name}"
    committed(flowstone, "billing", name, 1234)
    exact = new_mirror({"flowstone->kafka.enabled": "true", "mode": "exact"})
    exact.start()
    until(lambda: exact.has_logged("INVALID_CONFIG"))
    assert exact.stop() == 0
    often = {f"{work}.interval.seconds": "1" for work in ("emit.checkpoints", "sync.group.offsets", "refresh.topics")}
    mirror = new_mirror({"flowstone->kafka.enabled": "true", "sync.group.offsets.enabled": "true"} | often)
    mirror.start()
    until(mirror.has_caught_up)
    until(lambda: committed(kafka, "billing", copy) > 0 and mirror.has_logged("copying heartbeats"))
    assert transactions.read(kafka.bootstrap, copy) == values
    offset = committed(kafka, "billing", copy)
    assert Command(kafka.bootstrap).run(f"consume {copy} --from {offset} -n 1").stdout.strip() == "1234"
    assert "7200000" in Command(kafka.bootstrap).run(f"configs describe --topic {copy}").stdout
    translate = [*JAVA, "-cp", f"{KAFKA_LIBS}/*", str(HERE / "kafka/mirror/Translate.java"), kafka.bootstrap, "flowstone", "billing"]
    assert subprocess.run(translate, capture_output=True, text=True, check=True).stdout.splitlines() == ["hops 1", f"{copy}-0 {offset}"]


def test_it_takes_over_from_mirror_maker_and_gives_back(kafka: Broker, flowstone: Node, new_mirror: NewMirror, name: str) -> None:
    Command(kafka.bootstrap)(f"topics create {name}")
    mirror = new_mirror({"kafka->flowstone.enabled": "true", "emit.heartbeats.enabled": "false", "flowstone.offset.flush.interval.ms": "500"})
    copy, values = f"kafka.{name}", ["by MirrorMaker", "by Flowstone", "by MirrorMaker again"]

    def run_mirror_maker(meanwhile: Callable[[], object]) -> None:
        with mirror.file.with_suffix(".java.log").open("ab") as log:
            words = [*JAVA, "-cp", f"{KAFKA_LIBS}/*", "org.apache.kafka.connect.mirror.MirrorMaker", str(mirror.file)]
            process = subprocess.Popen(words, stdout=log, stderr=log)
        try:
            until(mirror.has_caught_up, 300)
            meanwhile()
        finally:
            process.terminate()
            process.wait(120)

    def start_beside() -> None:
        mirror.start()
        until(lambda: mirror.has_logged("waiting for MirrorMaker 2 to stop"))

    produce(kafka, name, values[:1])
    run_mirror_maker(start_beside)
    produce(kafka, name, values[1:2])
    until(mirror.has_caught_up)
    assert mirror.stop() == 0
    produce(kafka, name, values[2:])
    run_mirror_maker(lambda: None)
    assert transactions.read(flowstone.bootstrap, copy) == values


@pytest.fixture
def cluster(run_folder: Path) -> Iterator[Cluster]:
    cluster = Cluster(run_folder / "mirror-cluster", settings={"transaction.state.log.num.partitions": "3"})
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.close()


def test_mirror_maker_copies_from_and_to_three_brokers_exactly_once(kafka: Broker, cluster: Cluster, run_folder: Path, name: str) -> None:
    sites = {"kafka": kafka, "flowstone": cluster.brokers[0]}
    keys = {"topics": name, "groups": name, "kafka->flowstone.enabled": "true", "flowstone->kafka.enabled": "true", "sync.group.offsets.enabled": "true"}
    keys |= {"exactly.once.source.support": "enabled", "dedicated.mode.enable.internal.rest": "true", "listeners": f"http://127.0.0.1:{free_port()}"}
    keys |= {f"{work}.interval.seconds": "1" for work in ("emit.checkpoints", "sync.group.offsets")} | {"offset.lag.max": "0"}
    keys |= {f"{prefix}replication.factor": "1" for prefix in ONE_REPLICA} | {"kafka->flowstone.replication.factor": "3"}
    for alias, site in sites.items():
        keys |= {f"{alias}.consumer.isolation.level": "read_committed", f"{alias}.offset.flush.interval.ms": "500"}
        keys |= {f"{alias}.{store}.storage.partitions": "1" for store in ("offset", "status")}
        Command(site.bootstrap)(f"topics create {name}")
        values = write_with_transactions(site, name)
        committed(site, name, name, 2000)
    file = Mirror(
        run_folder / f"{name}.properties", {"kafka": {"bootstrap.servers": kafka.bootstrap}, "flowstone": {"bootstrap.servers": cluster.bootstrap}}, keys
    ).file
    with file.with_suffix(".log").open("ab") as log:
        process = subprocess.Popen([*JAVA, "-cp", f"{KAFKA_LIBS}/*", "org.apache.kafka.connect.mirror.MirrorMaker", str(file)], stdout=log, stderr=log)

    def check_copy(source: str, target: Broker) -> None:
        copy = f"{source}.{name}"
        until(lambda: Command(target.bootstrap).run(f"topics describe {copy}").returncode == 0, 300, f"the topic {copy}", pause=1)
        until(lambda: transactions.read(target.bootstrap, copy) == values, 300, f"the records of {copy}", pause=1)
        until(lambda: committed(target, name, copy) > 0, 300, f"the group's offset in {copy}", pause=1)

    try:
        check_copy("kafka", sites["flowstone"])
        check_copy("flowstone", kafka)
    finally:
        process.kill()
        process.wait()
