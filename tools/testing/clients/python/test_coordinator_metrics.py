"""The coordinators' memory, the lag in seconds, share records at their delivery limit, and dead letters, as an operator sees them."""

import itertools
import urllib.request

import pytest
from confluent_kafka import AcknowledgeType, Consumer, Producer, ShareConsumer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from harness import dead_letters, wire
from harness.broker import Kafka, chosen
from harness.command import PATIENT, Command
from harness.places import free_port
from harness.transactions import begin, write
from harness.until import HANG_SECONDS, until
from harness.wire import array, int32, int64, string

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="reads Flowstone's metrics")
SETTINGS = {"flowstone.memory.bytes": str(64 << 20), "group.share.heartbeat.interval.ms": "200", "group.share.min.heartbeat.interval.ms": "200"}


@pytest.fixture
def node(new_broker):
    """A broker with one record in the topic `orders`, and with a coordinator for each group."""
    node = new_broker(settings=SETTINGS | {"flowstone.metrics.listener": f"127.0.0.1:{free_port()}"}).start()
    write(Producer({"bootstrap.servers": node.bootstrap}), "orders", "value")
    for group in "abcd":
        commit(node, group, 0)
    return node


def commit(node, group, offset):
    consumer = Consumer({"bootstrap.servers": node.bootstrap, "group.id": group})
    consumer.committed([TopicPartition("orders", 0)], HANG_SECONDS)
    consumer.commit(offsets=[TopicPartition("orders", 0, offset)], asynchronous=False)
    consumer.close()


def metric(node, series):
    with urllib.request.urlopen(f"http://{node.settings['flowstone.metrics.listener']}/metrics", timeout=HANG_SECONDS) as response:
        return float(dict(line.rsplit(" ", 1) for line in response.read().decode().splitlines())[series])


def test_a_committed_offset_of_minus_one_is_no_lag(node):
    with wire.Connection(node.port, HANG_SECONDS) as connection:
        offsets = array([string("orders") + array([int32(0) + int64(-1) + string("")])])
        reply = connection.ask(wire.OFFSET_COMMIT, 2, string("a") + int32(-1) + string("") + int64(-1) + offsets)
        assert reply.take(reply.left())[-2:] == bytes(2)
    assert metric(node, 'kafka_consumergroup_lag_sum{consumergroup="b",topic="orders"}') == 1
    for series in 'lag{consumergroup="a",topic="orders",partition="0"}', 'lag_sum{consumergroup="a",topic="orders"}':
        with pytest.raises(KeyError):
            metric(node, f"kafka_consumergroup_{series}")


@pytest.mark.whole
def test_one_client_cannot_close_the_coordinators_to_others(node):
    def add_group(name):
        offsets = array([string("orders") + array([int32(0) + int64(1) + string("")])])
        reply = connection.ask(wire.OFFSET_COMMIT, 2, string(name) + int32(-1) + string("") + int64(-1) + offsets)
        return reply.take(reply.left())[-1]

    def add_transactional_id(name):
        reply = connection.ask(22, 0, string(name) + int32(60_000))
        _throttle, error = reply.int32(), reply.int16()
        return error

    begin(node.bootstrap, "first")
    with wire.Connection(node.port, HANG_SECONDS) as connection:
        for kind, add, limit in ("groups", add_group, 8 << 20), ("transactions", add_transactional_id, 4 << 20):
            errors = (add("x" * (30_000 + number)) for number in itertools.count())
            assert 15 in itertools.islice(errors, 1000), "COORDINATOR_NOT_AVAILABLE"
            assert metric(node, f'flowstone_coordinator_memory_limit_bytes{{kind="{kind}"}}') == limit
            assert 0.8 < metric(node, f'flowstone_coordinator_memory_bytes{{kind="{kind}"}}') / limit < 0.9
            assert metric(node, f'flowstone_coordinator_memory_refusals_total{{kind="{kind}"}}') == 1
    commit(node, "other", 1)
    write(begin(node.bootstrap, "other"), "orders", "value")
    until(lambda: "a group cannot grow" in node.log.read_text(), what="the warning")


def test_the_lag_in_seconds_grows_until_the_group_commits(node):
    series = 'flowstone_consumergroup_lag_seconds{consumergroup="a",topic="orders"}'
    until(lambda: metric(node, series) >= 1, what="a lag", pause=0.3)
    commit(node, "a", 1)
    assert metric(node, series) == 0


def test_a_share_record_at_its_delivery_limit_is_counted_and_logged(node):
    admin = AdminClient({"bootstrap.servers": node.bootstrap})
    earliest = ConfigEntry("share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET)
    for future in admin.incremental_alter_configs([ConfigResource("group", "workers", incremental_configs=[earliest])]).values():
        future.result()
    member = ShareConsumer({"bootstrap.servers": node.bootstrap, "group.id": "workers", "share.acknowledgement.mode": "explicit"})
    member.subscribe(["orders"])
    for given_up in 0, 0, 0, 0, 1:
        (message,) = until(lambda: list(member.poll(0.1)), what="a delivery")
        member.acknowledge(message, AcknowledgeType.RELEASE)
        assert not any(member.commit_sync().values())
        assert metric(node, "flowstone_share_delivery_limit_records_total") == given_up
    member.close()
    until(lambda: "records have reached share.delivery.count.limit" in node.log.read_text(), what="the warning")


def test_dead_letters_are_written_or_counted_as_dropped(node):
    flowstone, producer = Command(node.bootstrap, *PATIENT), Producer({"bootstrap.servers": node.bootstrap, "compression.type": "zstd"})
    configure = "configs set --group workers share.auto.offset.reset=earliest errors.deadletterqueue.topic.name=dlq.orders"
    assert "share.version=2" in flowstone.run(configure).stderr
    flowstone("features upgrade share.version=2 --yes")
    flowstone(f"{configure} errors.deadletterqueue.copy.record.enable=true")
    member = ShareConsumer({"bootstrap.servers": node.bootstrap, "group.id": "workers", "share.acknowledgement.mode": "explicit"})
    member.subscribe(["orders"])
    kinds = {b"accept": AcknowledgeType.ACCEPT, b"release": AcknowledgeType.RELEASE}

    def is_done_below(offset):
        for message in member.poll(0.1):
            member.acknowledge(message, kinds.get(bytes(message.value()), AcknowledgeType.REJECT))
        member.commit_sync()
        return f'"committed":{offset},' in flowstone.run("groups describe workers --json").stdout.replace(" ", "")

    until(lambda: is_done_below(1), what="the archiving without a topic")
    until(lambda: "the dead-letter topic does not exist" in node.log.read_text(), what="the error")
    flowstone("configs set --broker 1 errors.deadletterqueue.auto.create.topics.enable=true")
    large = b"x" * 900_000
    for value in b"accept", b"release", large:
        producer.produce("orders", value, key=b"key")
    producer.flush(HANG_SECONDS)
    until(lambda: is_done_below(4), what="the archiving")
    member.close()
    assert dead_letters.read(node.bootstrap, "dlq.orders", 2) == [
        (b"key", b"release", dead_letters.headers("orders", 0, 2, "workers", 5, dead_letters.EXHAUSTED)),
        (b"key", large, dead_letters.headers("orders", 0, 3, "workers", 1, dead_letters.REJECTED)),
    ]
    assert metric(node, 'kafka_server_sharegroupmetrics_deadletterqueuerecordcount_total{group="workers"}') == 2
    assert metric(node, 'flowstone_share_dead_letters_dropped_total{group="workers"}') == 1
