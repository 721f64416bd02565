"""`cluster roll` upgrades a loaded cluster of the last release, and takes one node back. `setup.sh released` builds the releases."""

from collections import Counter
from contextlib import ExitStack

import pytest
from confluent_kafka import OFFSET_BEGINNING, AcknowledgeType, Consumer, Producer, ShareConsumer, TopicPartition
from confluent_kafka.admin import ScramCredentialInfo, ScramMechanism, UserScramCredentialUpsertion
from harness import mirror as mirrors
from harness import transactions
from harness.broker import Kafka, chosen
from harness.cluster import LOGIN_MODULE, SCRAM, Cluster
from harness.command import PATIENT, Command
from harness.console import console, get
from harness.load import Load
from harness.places import FLOWSTONED, RELEASES, ROLLS_FROM, free_port
from harness.repeat import Repeat
from harness.roll import restart, roll
from harness.tiered import MIB, Directory, History
from harness.until import HANG_SECONDS, until

PARTITIONS = 3
SETTINGS = {
    "offsets.topic.replication.factor": "3",
    "share.coordinator.state.topic.replication.factor": "3",
    "share.coordinator.state.topic.min.isr": "2",
    "log.cleaner.backoff.ms": "500",
}


class Payments:
    """Transactions over all partitions. Every third one is aborted."""

    def __init__(self, cluster):
        self.producer, self.committed = transactions.begin(cluster.bootstrap, "payments"), []

    def step(self, number):
        transactions.write(self.producer, "payments", str(number), PARTITIONS)
        if number % 3 == 0:
            self.producer.abort_transaction(HANG_SECONDS)
        else:
            self.producer.commit_transaction(HANG_SECONDS)
            self.committed.append(str(number))
        self.producer.begin_transaction()

    def check(self, bootstrap):
        until(lambda: all(transactions.read(bootstrap, "payments", it) == self.committed for it in range(PARTITIONS)), what="the committed payments")


class Stock:
    """A compacted topic. Each step adds a key, and changes or deletes an earlier one for the last time."""

    def __init__(self, cluster):
        self.producer, self.latest = Producer(cluster.client | {"enable.idempotence": True}), {}

    def step(self, number):
        for key, value in ((number, b"new"), (number - 5, b"changed" if number % 2 else None)):
            self.producer.produce("stock", value, str(key))
            self.latest[key] = value
        assert self.producer.flush(HANG_SECONDS) == 0

    def records(self, bootstrap):
        """Up to the present end: the writes may continue."""
        consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "unused", "enable.auto.commit": False, "log_level": 0})
        _, end = consumer.get_watermark_offsets(TopicPartition("stock", 0), HANG_SECONDS)
        consumer.assign([TopicPartition("stock", 0, OFFSET_BEGINNING)])
        records, position = [], 0
        while position < end:
            message = consumer.poll(HANG_SECONDS)
            records.append((int(message.key()), message.value()))
            position = message.offset() + 1
        consumer.close()
        return records

    def wait_for_compaction(self, bootstrap):
        replaced = (max(self.latest) - 5, b"new")
        until(lambda: replaced not in self.records(bootstrap), what="a compaction", pause=0.5)

    def check(self, bootstrap):
        assert dict(self.records(bootstrap)) == self.latest


class Jobs:
    """A share group. A job may be delivered again, but not after the broker has confirmed its acknowledgement."""

    def __init__(self, cluster):
        self.producer = Producer(cluster.client | {"enable.idempotence": True})
        self.consumer = ShareConsumer(cluster.client | {"group.id": "workers", "share.acknowledgement.mode": "explicit"})
        self.consumer.subscribe(["jobs"])
        self.written, self.delivered, self.confirmed = set(), set(), set()

    def step(self, number):
        transactions.write(self.producer, "jobs", str(number), PARTITIONS)
        self.written |= {(partition, number) for partition in range(PARTITIONS)}

    def work(self, _number):
        messages = [message for message in self.consumer.poll(0.2) if message.error() is None]
        jobs = {(message.partition(), int(message.value())) for message in messages}
        assert not jobs & self.confirmed
        self.delivered |= jobs
        for message in messages:
            self.consumer.acknowledge(message, AcknowledgeType.ACCEPT)
        stored = {it.partition for it, error in self.consumer.commit_sync().items() if not error}
        self.confirmed |= {job for job in jobs if job[0] in stored}

    def wait_for_delivery(self):
        due = set(self.written)
        until(lambda: due <= self.delivered and self.confirmed, what="the delivery of all jobs")


@pytest.fixture
def scram_addresses():
    """A second listener of each broker, for the mirror."""
    return [f"127.0.0.1:{free_port()}" for _ in range(3)]


@pytest.fixture
def cluster(run_folder, old, scram_addresses):
    store = Directory(run_folder / f"upgrade-store-{old}").settings
    cluster = Cluster(run_folder / f"upgrade-by-roll-{old}", settings=SETTINGS | store, daemon=RELEASES[old] / "flowstoned")
    for node, address in zip(cluster.brokers, scram_addresses, strict=True):
        text = node.properties.read_text().replace("\nlisteners=", f"\nlisteners=USERS://{address},").replace(".map=", ".map=USERS:SASL_PLAINTEXT,")
        node.properties.write_text(f"{text}sasl.enabled.mechanisms={SCRAM}\nlistener.name.users.{SCRAM.lower()}.sasl.jaas.config={LOGIN_MODULE};\n")
    try:
        cluster.start()
        user = UserScramCredentialUpsertion("mirror", ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4096), b"secret")
        cluster.admin.alter_user_scram_credentials([user])["mirror"].result()
        yield cluster
    finally:
        cluster.close()


@pytest.fixture
def target(run_folder, old):
    node = mirrors.Node(run_folder / f"upgrade-target-{old}", host="127.0.0.1")
    yield node.start()
    node.close()


@pytest.fixture
def mirror(scram_addresses, target):
    source = {
        "bootstrap.servers": ",".join(scram_addresses),
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": SCRAM,
        "sasl.jaas.config": f'{LOGIN_MODULE} username="mirror" password="secret";',
    }
    keys = {
        "a->b.enabled": "true",
        "a->b.mode": "exact",
        "a->b.topics": "orders, payments, stock",
        "replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
    }
    mirror = mirrors.Mirror(target.folder / "mirror.properties", {"a": source, "b": target.client_keys}, keys)
    yield mirror
    mirror.stop()


@pytest.mark.whole
@pytest.mark.timeout(900)
@pytest.mark.skipif(chosen() is Kafka, reason="upgrades Flowstone")
@pytest.mark.parametrize("old", [ROLLS_FROM])
def test_an_upgrade_and_a_rollback_lose_nothing(cluster, target, mirror, old):
    def wait_for_all_clients():
        orders.wait_for_acks()
        for load in loads:
            load.wait_for_step()
        jobs.wait_for_delivery()
        # Each mix of versions uploads segments, and reads those of the mixes before it.
        tiered.write(2 * PARTITIONS * MIB)
        tiered.wait_until_tiered()
        tiered.check()

    def install(daemon, options=""):
        def replace(number):
            wait_for_all_clients()
            assert cluster.nodes[number].stop() == 0
            cluster.nodes[number].daemon = daemon
            return restart(cluster.nodes[number])

        status, order, output = roll(flowstone, replace, f"--wait {HANG_SECONDS}s {options}")
        assert status == 0, output + cluster.warnings()
        wait_for_all_clients()
        stock.wait_for_compaction(cluster.bootstrap)
        return sorted(order)

    def versions():
        return Counter(broker["version"] for broker in flowstone("cluster brokers"))

    flowstone = Command(cluster.bootstrap, *PATIENT)
    new, back = flowstone.run("--version").stdout.split()[1], cluster.brokers[0]
    for topic in ("orders", "payments", "jobs"):
        cluster.create_topic(topic, PARTITIONS)
    flowstone("topics create stock --replica-assignment 4:5:6 -c cleanup.policy=compact -c max.compaction.lag.ms=2000")
    flowstone("configs set --group workers share.auto.offset.reset=earliest")
    orders, payments, stock, jobs = Load(cluster.bootstrap, "orders", PARTITIONS), Payments(cluster), Stock(cluster), Jobs(cluster)
    tiered = History(cluster.bootstrap, "history", PARTITIONS)
    tiered.write(PARTITIONS * MIB)
    orders.start()
    mirror.start(program=RELEASES[old] / "flowstone")
    with jobs.consumer, Repeat(jobs.work):
        with ExitStack() as running:
            running.callback(orders.stop)
            loads = [running.enter_context(Repeat(it.step)) for it in (payments, stock, jobs)]
            until(lambda: len(stock.latest) > 20 and "stock" in target.cli.run("topics list").stdout, what="the start of the mirror", pause=0.5)
            stock.wait_for_compaction(cluster.bootstrap)

            assert install(FLOWSTONED) == sorted(cluster.nodes)
            assert versions() == {new: 3}
            assert mirror.metric("records_total") > 0
            assert mirror.stop() == 0
            mirror.start()

            assert install(RELEASES[old] / "flowstoned", f"--nodes {back.number}") == [back.number]
            assert versions() == Counter([new, new, old])
            assert all(back.number in cluster.leaders(topic) for topic in ("orders", "payments", "stock", "jobs"))
        jobs.wait_for_delivery()

    assert (f"{old} on 4" in flowstone.run("doctor").stdout) == (old != new)
    nodes = Counter([*5 * [new], old])
    with console(flowstone) as url:
        until(lambda: {version: get(url)[1].count(f"<td>{version}</td>") for version in nodes} == nodes, what="the versions in the console", pause=0.5)
    orders.audit()
    assert orders.wrongs == [], cluster.warnings()
    until(mirror.has_caught_up, what="that the mirror has caught up", pause=0.5)
    for bootstrap in (cluster.bootstrap, target.bootstrap):
        payments.check(bootstrap)
        stock.check(bootstrap)
    assert {row["topic"] for row in mirror.rows("verify")} == {"orders", "payments", "stock"}
    cluster.stop_brokers()
    assert [partition for topic in ("orders", "payments", "jobs") for partition in cluster.unequal_replicas(topic)] == []
    print(f"{sum(orders.acked)} orders, {len(payments.committed)} transactions, {len(stock.latest)} keys, {len(jobs.written)} jobs")
