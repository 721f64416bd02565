"""Tiered topics move from Apache Kafka 4.4 with Aiven's plugin to Flowstone, and back. The directories, the store and the settings stay."""

import json
import random
import shutil

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from harness import aiven, transactions
from harness.broker import SETTINGS, Kafka, chosen
from harness.cluster import Node
from harness.command import PATIENT, Command
from harness.places import FLOWSTONED, KAFKA_4_4_LIBS, free_port
from harness.tiered import MIB, Directory, encrypted
from harness.until import HANG_SECONDS, until

pytestmark = [
    pytest.mark.jvm,
    pytest.mark.whole,
    pytest.mark.timeout(900),
    pytest.mark.skipif(aiven.CHECKOUT is None, reason=aiven.NEEDED),
    pytest.mark.skipif(chosen() is Kafka, reason="the tests choose their brokers"),
]

ONE_REPLICA = SETTINGS | {"default.replication.factor": "1", "min.insync.replicas": "1"}
STOP_UPLOADS = "remote.log.copy.disable=true local.retention.ms=-2 local.retention.bytes=-2"
UPLOAD = "remote.log.copy.disable=false local.retention.bytes=1"


class Site:
    """A controller, brokers from number 2 on, and a store. All begin with Apache Kafka, or all with Flowstone."""

    def __init__(self, folder, brokers, *, kafka):
        self.folder, self.store = folder, Directory(folder / "store")
        plugin = {"chunk.size": "300000", "key.prefix": "site/a-", "compression.enabled": "true", "compression.heuristic.enabled": "true"}
        settings = aiven.settings(self.store.settings) | {f"rsm.config.{key}": value for key, value in plugin.items()} | ONE_REPLICA
        settings |= {"rlmm.config.remote.log.metadata.topic.replication.factor": str(brokers), "rlmm.config.remote.log.metadata.topic.min.isr": "1"}
        port = free_port()
        common = {"voters": f"1@127.0.0.1:{port}", "settings": settings, "daemon": FLOWSTONED, "security": None, "libs": KAFKA_4_4_LIBS}
        self.controller = Node(folder / "node-1", 1, "controller", port, kafka=kafka, **common)
        self.brokers = [Node(folder / f"node-{number}", number, "broker", free_port(), kafka=False, **common) for number in range(2, 2 + brokers)]
        self.nodes = [self.controller, *self.brokers]
        self.bootstrap = ",".join(broker.bootstrap for broker in self.brokers)
        self.flowstone = Command(self.bootstrap, *PATIENT)
        for node in self.nodes:
            node.configure(kafka=kafka)

    def __enter__(self):
        for node in self.nodes:
            node.launch()
        return self

    def __exit__(self, *_):
        for node in self.nodes:
            node.kill()

    def wait(self):
        for node in self.nodes:
            node.wait_for_answer()
        until(lambda: len(self.flowstone("cluster brokers")) == len(self.brokers), what="the registration")

    def tiered(self, line, status=0):
        return self.flowstone(f"tiered {line} -c {self.brokers[0].properties}", status=status)

    def manifests(self):
        return set(self.store.root.rglob("*.rsm-manifest"))


def kinds(manifests):
    """Whether they are compressed, and their key pairs."""
    parsed = [json.loads(file.read_text()) for file in manifests]
    return {(it["compression"], it.get("encryption", {}).get("dataKey", "").partition(":")[0]) for it in parsed}


class Topic:
    """One partition with committed and aborted transactions, which span segments. Record n has the timestamp n + 1."""

    def __init__(self, site, name, codec="none"):
        self.site, self.name, self.codec = site, name, codec
        self.records, self.start, self.random = [], 0, random.Random(name)
        replicas = ":".join(str(broker.number) for broker in site.brokers)
        configs = " --config ".join(["", "remote.storage.enable=true", "local.retention.bytes=1", f"segment.bytes={MIB}", "retention.ms=-1"])
        site.flowstone(f"topics create {name} --replica-assignment {replicas} {configs}")

    def write(self):
        """Returns an offset in its last transaction, which a later segment follows."""
        settings = {"bootstrap.servers": self.site.bootstrap, "transactional.id": self.name, "batch.size": 60_000, "compression.type": self.codec}
        producer = Producer(settings | {"log_level": 0, "transaction.timeout.ms": 600_000})
        producer.init_transactions(HANG_SECONDS)
        for count, commits in ((20, True), (150, False), (10, True), (5, False), (150, True)):
            first, sent = len(self.records), []
            producer.begin_transaction()
            for number in range(first, first + count):
                value = self.random.randbytes(4500).hex() + " " * 500
                producer.produce(self.name, value, partition=0, timestamp=number + 1, on_delivery=lambda error, it, sent=sent: sent.append((error, it)))
            assert (producer.flush(HANG_SECONDS), {error for error, _ in sent}) == (0, {None})
            self.records += [(it.offset(), it.value().decode(), commits) for _, it in sent]
            (producer.commit_transaction if commits else producer.abort_transaction)(HANG_SECONDS)
        return self.records[first][0]

    def write_to_store(self):
        offset = self.write()
        until(lambda: all(self.local_start(broker) > offset for broker in self.site.brokers), what=f"the local retention of {self.name}")

    def local_start(self, broker):
        return min((int(file.stem) for file in (broker.data / f"{self.name}-0").glob("*.log")), default=0)

    def configure(self, configs):
        self.site.flowstone(f"configs set --topic {self.name} {configs}")

    def trim(self, offset):
        self.site.flowstone(f"topics trim {self.name} --before {offset} --yes")
        self.start = offset

    def row(self):
        return self.site.flowstone(f"topics describe {self.name}")[0]["partitions"][0]

    def lead(self, broker):
        until(lambda: len(self.row()["isr"]) == len(self.site.brokers), what="the full ISR", pause=0.5)
        others = [str(it.number) for it in self.site.brokers if it is not broker]
        self.site.flowstone(f"partitions move {self.name} -p 0 --replicas {','.join([str(broker.number), *others])} --yes")
        until(lambda: self.site.flowstone.run(f"partitions elect {self.name} --yes") and self.row()["leader"] == broker.number, what="the election", pause=0.5)

    def check(self):
        """Reads all records with both isolation levels, and searches the first by its time."""
        kept = [record for record in self.records if record[0] >= self.start]
        for level in ("read_committed", "read_uncommitted"):
            read = transactions.read(self.site.bootstrap, self.name, level=level)
            written = [value for _, value, commits in kept if commits or level == "read_uncommitted"]
            assert list(map(hash, read)) == list(map(hash, written)), f"{self.name}, {level}"
        consumer = Consumer({"bootstrap.servers": self.site.bootstrap, "group.id": "reader", "log_level": 0})
        [found] = consumer.offsets_for_times([TopicPartition(self.name, 0, self.records.index(kept[1]) + 1)], HANG_SECONDS)
        consumer.close()
        assert found.offset == kept[1][0]


def test_each_kind_of_segment_moves_to_flowstone_and_back(run_folder):
    with Site(run_folder / "kinds", 1, kafka=True) as site:
        site.wait()
        [broker] = site.brokers
        # The plugin compresses the segments of uncompressed batches.
        topics = [Topic(site, "raw"), Topic(site, "packed", "lz4")]

        def restart(keys, *, kafka):
            broker.settings |= keys
            broker.change_to(kafka=kafka)

        for topic in topics:
            topic.write_to_store()
        topics[0].trim(5)
        restart(encrypted(site.folder, "old"), kafka=True)
        for topic in topics:
            topic.write_to_store()
        site.tiered("verify", status=1)
        assert all(row["segments"] >= 4 for row in site.tiered("verify --adopt")["partitions"])

        broker.stop()
        by_kafka = site.manifests()
        site.controller.change_to(kafka=False)
        for keys in ({"rsm.config.encryption.enabled": "false"}, encrypted(site.folder, "old", "new")):
            restart(keys, kafka=False)
            for topic in topics:
                topic.check()
                topic.write_to_store()
        assert kinds(by_kafka) == {(zstd, pair) for zstd in (True, False) for pair in ("", "old")}
        assert kinds(site.manifests() - by_kafka) == {(zstd, pair) for zstd in (True, False) for pair in ("", "new")}
        topics[1].trim(400)
        until(lambda: not list(site.store.root.glob(f"site/a-packed-*/0/{0:020}-*")), what="the deletion of Kafka's first segment")
        for topic in topics:
            topic.configure(STOP_UPLOADS)
        site.tiered("verify")
        assert [(row["added"] >= 4, row["removed"] > 0) for row in site.tiered("export")] == [(True, True), (True, False)]

        restart({}, kafka=True)
        for topic in topics:
            topic.check()
            topic.configure(UPLOAD)
            topic.write_to_store()
            topic.check()
        site.tiered("verify")


def test_flowstone_only_reads_the_store_beside_a_kafka_broker(run_folder):
    with Site(run_folder / "mixed", 2, kafka=True) as site:
        site.wait()
        first, second = site.brokers
        topic = Topic(site, "orders")

        def replace_without_replica(broker, *, kafka):
            """The new replica takes its leader epochs and producers from the other program's segment."""
            broker.stop()
            shutil.rmtree(broker.data / "orders-0")
            broker.change_to(kafka=kafka)
            topic.lead(broker)
            assert topic.local_start(broker) > 0
            topic.check()

        topic.write_to_store()
        site.tiered("verify --adopt")
        replace_without_replica(second, kafka=False)
        local_start = topic.local_start(second)
        offset = topic.write()
        topic.check()
        assert [row["store"] for row in site.flowstone("tiered status")["brokers"]] == ["none or Kafka", "read-only"]
        topic.lead(first)
        until(lambda: topic.local_start(first) > offset, what="Kafka's uploads")
        topic.check()
        first.stop()
        assert {json.loads(file.read_text())["remoteLogSegmentMetadata"]["brokerId"] for file in site.manifests()} == {first.number}
        assert topic.local_start(second) == local_start

        first.change_to(kafka=False)
        topic.write_to_store()
        topic.lead(first)
        topic.check()

        topic.configure(STOP_UPLOADS)
        assert site.tiered("export")[0]["added"] > 0
        replace_without_replica(second, kafka=True)


def test_kafka_takes_over_a_store_that_it_has_never_seen(run_folder):
    with Site(run_folder / "born", 1, kafka=False) as site:
        site.wait()
        topic = Topic(site, "orders")
        topic.write_to_store()
        topic.configure(STOP_UPLOADS)
        site.tiered("export")
        site.brokers[0].change_to(kafka=True)
        topic.check()
