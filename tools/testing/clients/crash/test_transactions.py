"""Transactions on three brokers, whose coordinators and leaders are killed, and of which one may be Apache Kafka."""

import threading
from multiprocessing.pool import ThreadPool

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from harness.broker import Kafka, chosen, java
from harness.cluster import Cluster
from harness.command import PATIENT, Command
from harness.transactions import begin, read, write
from harness.until import HANG_SECONDS, until

PARTITIONS = 3
SETTINGS = {"transaction.state.log.num.partitions": "3", "offsets.topic.num.partitions": "3", "offsets.topic.replication.factor": "3"}
# One for each partition of __transaction_state, and as groups for each one of __consumer_offsets.
IDS = ["a", "b", "c"]


@pytest.fixture
def cluster(run_folder, name):
    cluster = Cluster(run_folder / f"transactions-{name}", settings=SETTINGS)
    cluster.start()
    yield cluster
    cluster.close()


def until_read(cluster, topic, values):
    for partition in range(PARTITIONS):
        until(lambda: read(cluster.bootstrap, topic, partition) == values, HANG_SECONDS, f"{values} in partition {partition}")  # noqa: B023


def commit_and_abort(cluster, topic, producers, step, between=lambda: None):
    """Each producer aborts one transaction and commits one, with an offset of each group. Returns the committed values."""
    # Each step has new groups, because a broker may be Apache Kafka, where librdkafka waits for ever for a coordinator that was killed.
    settings = {"bootstrap.servers": cluster.bootstrap, "enable.auto.commit": False, "log_level": 0}
    groups = [Consumer({"group.id": f"{step}{name}", **settings}) for name in IDS]
    for producer in producers:
        write(producer, topic, "aborted", PARTITIONS)
        producer.abort_transaction(HANG_SECONDS)
        producer.begin_transaction()
    values = [f"{step} of {number}" for number in range(len(producers))]
    for producer, value in zip(producers, values, strict=True):
        write(producer, topic, value, PARTITIONS)
        for group in groups:
            producer.send_offsets_to_transaction([TopicPartition(topic, 0, step)], group.consumer_group_metadata(), HANG_SECONDS)
    between()
    for producer in producers:
        producer.commit_transaction(HANG_SECONDS)
        producer.begin_transaction()
    for group in groups:
        assert group.committed([TopicPartition(topic, 0)], HANG_SECONDS)[0].offset == step
        group.close()
    return values


@pytest.mark.timeout(600)
def test_open_transactions_commit_after_a_broker_is_killed(cluster):
    cluster.create_topic("orders", PARTITIONS)
    producers, values = [begin(cluster.bootstrap, name) for name in IDS], []
    for step, broker in enumerate(cluster.brokers, 1):
        values += commit_and_abort(cluster, "orders", producers, step, broker.kill)
        broker.start()
        cluster.wait_until_whole()
    until_read(cluster, "orders", values)
    cluster.stop_brokers()
    assert cluster.unequal_replicas("orders") == []


@pytest.mark.whole
@pytest.mark.skipif(chosen() is Kafka, reason="librdkafka hangs on Kafka")
def test_librdkafka_sends_offsets_after_the_coordinator_of_its_group_is_killed(cluster):
    cluster.create_topic("orders", PARTITIONS)
    group = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "a", "log_level": 0})
    metadata, producers = group.consumer_group_metadata(), [begin(cluster.bootstrap, name) for name in "abcdef"]
    group.close()

    def commit(producer):
        write(producer, "orders", "value", PARTITIONS)
        producer.send_offsets_to_transaction([TopicPartition("orders", 0, 1)], metadata, HANG_SECONDS)
        producer.commit_transaction(HANG_SECONDS)
        producer.begin_transaction()

    pool = ThreadPool(len(producers))  # A thread that hangs in it does not keep pytest from ending.
    pool.map_async(commit, producers).get(HANG_SECONDS)
    lost = cluster.leader("__consumer_offsets", ord("a") % 3)
    lost.kill()
    cluster.wait_for_other_leader("__consumer_offsets", lost)
    pool.map_async(commit, producers).get(HANG_SECONDS)
    pool.close()
    # An admin client asks every broker that it is told of.
    admin = AdminClient(cluster.client)
    assert lost.number not in admin.list_topics(timeout=HANG_SECONDS).brokers
    assert lost.number not in admin.list_topics("orders", HANG_SECONDS).brokers
    assert admin.list_consumer_groups().result().errors == []


@pytest.mark.whole
@pytest.mark.jvm
def test_an_idle_timeout_ends_librdkafkas_hang_if_kafka_coordinates_the_transaction(cluster):
    """The remedy of docs/clients.md. Kafka does not close the connection of a producer that waits for a lost group coordinator."""
    kafka, lost = cluster.brokers[:2]
    kafka.change_to(kafka=True)
    cluster.wait_until_whole()
    cluster.create_topic("orders", PARTITIONS)
    producers = {name: begin(cluster.bootstrap, name, more={"connections.max.idle.ms": 5000}) for name in IDS}
    groups = {}
    for name in IDS:
        with Consumer(cluster.client | {"group.id": name}) as consumer:
            consumer.committed([TopicPartition("orders", 0)], HANG_SECONDS)
            groups[name] = consumer.consumer_group_metadata()
    producer = next(it for name, it in producers.items() if cluster.leader("__transaction_state", ord(name) % 3) is kafka)
    group = next(it for name, it in groups.items() if cluster.leader("__consumer_offsets", ord(name) % 3) is lost)

    def commit(value):
        write(producer, "orders", value, PARTITIONS)
        producer.send_offsets_to_transaction([TopicPartition("orders", 0, 1)], group, HANG_SECONDS)
        producer.commit_transaction(HANG_SECONDS)
        producer.begin_transaction()

    commit("before")
    lost.stop()
    # From Metadata without that broker, librdkafka ends the broker's thread.
    until(lambda: lost.number not in producer.list_topics("orders", HANG_SECONDS).brokers)
    commit("after")
    until_read(cluster, "orders", ["before", "after"])


@pytest.mark.whole
@pytest.mark.skipif(chosen() is Kafka, reason="librdkafka hangs on Kafka")
def test_busy_librdkafka_producers_survive_the_kill_of_both_their_coordinators(run_folder):
    settings = SETTINGS | {"transaction.state.log.num.partitions": "1", "offsets.topic.num.partitions": "1"}
    cluster = Cluster(run_folder / "both-coordinators", settings=settings)
    stops = threading.Event()
    try:
        cluster.start()
        cluster.create_topic("orders", PARTITIONS)
        group = Consumer(cluster.client | {"group.id": "a"})
        metadata, producers = group.consumer_group_metadata(), [begin(cluster.bootstrap, f"id-{number}") for number in range(24)]
        group.close()
        commits = [0] * len(producers)

        def work(number, producer):
            while not stops.is_set():
                try:
                    producer.produce("orders", "value")
                    producer.send_offsets_to_transaction([TopicPartition("orders", 0, 1)], metadata)
                    producer.commit_transaction()
                    commits[number] += 1
                except KafkaException:
                    producer.abort_transaction()
                producer.begin_transaction()

        def until_all_commit():
            before = list(commits)
            until(lambda: all(now > then + 1 for now, then in zip(commits, before, strict=True)), HANG_SECONDS, "transactions of all producers")

        for number, producer in enumerate(producers):
            threading.Thread(target=work, args=(number, producer), daemon=True).start()
        until_all_commit()
        flowstone, internal = Command(cluster.bootstrap, *PATIENT), "__consumer_offsets __transaction_state"
        flowstone(f"partitions move {internal} --replicas 4,5,6 --wait")
        flowstone(f"partitions elect {internal}")
        until_all_commit()
        cluster.nodes[4].kill()
        until_all_commit()
    finally:
        stops.set()
        cluster.close()


@pytest.mark.whole
@pytest.mark.skipif(chosen() is Kafka, reason="librdkafka never reads the partition on Kafka")
def test_librdkafka_fetches_stable_offsets_again_after_its_coordinator_has_moved(cluster):
    cluster.create_topic("orders", 1)
    write(Producer(cluster.client), "orders", "value")
    consumer, index = Consumer(cluster.client | {"group.id": "a", "auto.offset.reset": "earliest"}), ord("a") % 3
    consumer.committed([TopicPartition("orders", 0)], HANG_SECONDS)
    preferred = cluster.leader("__consumer_offsets", index)
    preferred.stop()
    consumer.committed([TopicPartition("orders", 0)], HANG_SECONDS)
    interim = cluster.leader("__consumer_offsets", index)
    preferred.start()
    until(lambda: "another broker coordinates the groups" in interim.log.read_text(), what="the return of the coordinator")
    consumer.assign([TopicPartition("orders", 0)])
    assert consumer.poll(HANG_SECONDS).value() == b"value"
    consumer.close()


@pytest.mark.whole
@pytest.mark.jvm
@pytest.mark.timeout(900)
@pytest.mark.skipif(chosen() is Kafka, reason="has both brokers already")
def test_transactions_span_apache_kafka_and_flowstone(cluster):
    """Each broker coordinates, leads and verifies. Then Flowstone finishes what Kafka has left open."""
    kafka = cluster.brokers[0]
    kafka.change_to(kafka=True)
    cluster.wait_until_whole()
    for topic in "orders", "source", "copy":
        cluster.create_topic(topic, PARTITIONS)
    producers = [begin(cluster.bootstrap, name) for name in IDS]
    values = commit_and_abort(cluster, "orders", producers, 1)
    for topic in "orders", "copy", "__transaction_state", "__consumer_offsets":
        assert kafka.number in cluster.leaders(topic)

    # Kafka's Java producer uses transaction version 2. It writes to a partition of Kafka, and its offsets go to one of Flowstone.
    partition = cluster.leaders("copy").index(kafka.number)
    group = next(group for group in "xyz" if cluster.leaders("__consumer_offsets")[ord(group) % 3] != kafka.number)
    copied = [str(number) for number in range(30)]
    plain = Producer({"bootstrap.servers": cluster.bootstrap})
    for value in copied:
        write(plain, "source", value, PARTITIONS)
    for number, name in enumerate(["d", "e", "f"]):
        words = ["--broker-list", cluster.bootstrap, "--input-topic", "source", "--input-partition", str(partition), "--output-topic", "copy"]
        words += ["--transactional-id", name, "--consumer-group", group, "--transaction-size", "2", "--max-messages", "10"]
        java("org.apache.kafka.tools.TransactionalMessageCopier", *words, "--enable-random-aborts")
        done = min(len(copied), 10 * (number + 1))
        until(lambda: len(read(cluster.bootstrap, "copy", partition)) >= done, HANG_SECONDS, "the copy")  # noqa: B023
    assert read(cluster.bootstrap, "copy", partition) == copied

    values += commit_and_abort(cluster, "orders", producers, 2, lambda: kafka.change_to(kafka=False))
    until_read(cluster, "orders", values)
