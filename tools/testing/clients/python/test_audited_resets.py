"""The audit log has each reset of offsets, and no ordinary commit."""

import pytest
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, ShareConsumer, TopicPartition
from confluent_kafka.admin import AdminClient
from harness import audit
from harness.broker import Flowstone, Kafka, chosen
from harness.command import PATIENT, Command
from harness.until import HANG_SECONDS, eventually

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Apache Kafka has no audit log")


@pytest.fixture(scope="module")
def node(run_folder):
    broker = Flowstone(run_folder / "resets", settings={"flowstone.audit.dir": str(run_folder / "resets" / "audit")})
    yield broker.start()
    broker.close()


@pytest.fixture
def flowstone(node, name):
    """The topic `name` has 100 records in the first of its two partitions."""
    flowstone = Command(node.bootstrap, *PATIENT)
    flowstone(f"topics create {name} -p 2")
    flowstone.run(f"produce {name} -p 0", "record\n" * 100).check_returncode()
    return flowstone


@pytest.fixture
def logged(node, flowstone, name):
    def details():
        """The details of all changes of the group `name`. It deletes the topic, whose line comes after them."""
        flowstone(f"topics delete {name}")
        audit.await_events(node.folder / "audit", api="DeleteTopics", name=name)
        return [line.get("details") for line in audit.events(node.folder / "audit", event="change", resource="GROUP", name=name)]

    return details


def test_a_reset_is_logged_with_its_old_and_new_offsets(node, flowstone, logged, name):
    consumer = Consumer({"bootstrap.servers": node.bootstrap, "group.id": name, "auto.offset.reset": "earliest", "enable.auto.commit": False})
    consumer.subscribe([name])
    for _ in range(7):
        consumer.commit(consumer.poll(HANG_SECONDS), asynchronous=False)
    consumer.close()
    for _ in range(2):
        flowstone(f"groups reset-offsets {name} --topic {name} --to-latest --execute")
    admin = AdminClient({"bootstrap.servers": node.bootstrap})
    admin.alter_consumer_group_offsets([ConsumerGroupTopicPartitions(name, [TopicPartition(name, 0, 3)])])[name].result()
    assert logged() == [f"{name}-0: 7 to 100, {name}-1: none to 0", f"{name}-0: 100 to 3"]


def test_a_consumer_without_a_membership_is_logged_five_times_and_hides_no_reset(node, flowstone, logged, name):
    consumer = Consumer({"bootstrap.servers": node.bootstrap, "group.id": name, "enable.auto.commit": False})
    for offset in range(1, 51):
        consumer.commit(offsets=[TopicPartition(name, 0, offset)], asynchronous=False)
    flowstone(f"groups reset-offsets {name} --topic {name}:0 --to-earliest --execute")
    consumer.close()
    moves = ["none to 1", "1 to 2", "2 to 3", "3 to 4", "4 to 5, the next commits of this connection are not logged", "50 to 0"]
    assert logged() == [f"{name}-0: {move}" for move in moves]


def test_the_reset_of_a_share_group_is_logged_with_its_old_offsets(node, flowstone, logged, name):
    flowstone(f"configs set --group {name} share.auto.offset.reset=earliest")
    member = ShareConsumer({"bootstrap.servers": node.bootstrap, "group.id": name})
    member.subscribe([name])
    eventually(lambda: len(member.poll(1)))
    member.close()
    eventually(lambda: flowstone.run(f"groups reset-offsets {name} --topic {name}:0 --to-latest --execute").returncode == 0)
    flowstone(f"groups reset-offsets {name} --topic {name}:0 --to-earliest --execute")
    assert logged()[-1] == f"{name}-0: 100 to 0"
