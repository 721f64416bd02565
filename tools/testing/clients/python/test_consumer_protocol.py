"""Groups with group.protocol=consumer (KIP-848): librdkafka, Kafka's Java consumer, and classic members beside them."""

import random
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Consumer, ConsumerGroupState, ConsumerGroupTopicPartitions, ConsumerGroupType, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AclBinding, AclOperation, AclPermissionType, AdminClient, NewPartitions, NewTopic, ResourcePatternType, ResourceType
from harness import wire
from harness.broker import Flowstone, Kafka, chosen
from harness.cluster import Cluster
from harness.places import FLOWSTONE
from harness.until import until

SECONDS = 120
CLASSIC = {"group.protocol": "classic", "partition.assignment.strategy": "cooperative-sticky", "heartbeat.interval.ms": 200}
# So that members of a stable group soon learn of a change.
BRISK = {"group.consumer.heartbeat.interval.ms": "200", "group.consumer.min.heartbeat.interval.ms": "200", "group.consumer.assignment.interval.ms": "0"}
AUTHORIZER = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "allow.everyone.if.no.acl.found": "true"}


class Group:
    """The consumers of one group. It notes each partition that had two owners, and each one that a member lost."""

    def __init__(self, broker, name):
        self.broker, self.name = broker, name
        self.admin = AdminClient({"bootstrap.servers": broker.bootstrap})
        self.members, self.owners, self.wrongs, self.read = [], {}, [], []

    def create_topic(self, name, partitions):
        self.admin.create_topics([NewTopic(name, partitions, 1)])[name].result(SECONDS)

    def produce(self, topic, partitions, value):
        producer = Producer({"bootstrap.servers": self.broker.bootstrap})
        for partition in range(partitions):
            producer.produce(topic, value, partition=partition)
        assert producer.flush(SECONDS) == 0

    def join(self, topic, settings=None):
        common = {"bootstrap.servers": self.broker.bootstrap, "group.id": self.name, "group.protocol": "consumer"}
        member = Consumer(common | {"auto.offset.reset": "earliest", "enable.auto.commit": False} | (settings or {}))

        def assigned(_, partitions):
            for one in partitions:
                if self.owners.setdefault((one.topic, one.partition), member) is not member:
                    self.wrongs.append(f"two owners of {one}")

        def revoked(_, partitions):
            for one in partitions:
                self.owners.pop((one.topic, one.partition), None)

        def lost(_, partitions):
            self.wrongs.append(f"lost {partitions}")
            revoked(member, partitions)

        member.subscribe([topic], on_assign=assigned, on_revoke=revoked, on_lost=lost)
        self.members.append(member)
        return member

    def leave(self, member):
        self.members.remove(member)
        member.close()

    def poll_until(self, true, what):
        """Each record is committed as soon as it is read."""

        def poll():
            for member in self.members:
                message = member.poll(0.01)
                if message and not message.error():
                    self.read.append((message.partition(), message.value()))
                    member.commit(message, asynchronous=False)
            return true()

        until(poll, SECONDS, what)

    def shares(self):
        return [list(self.owners.values()).count(member) for member in self.members]

    def settle(self, *shares):
        self.poll_until(lambda: self.shares() == list(shares), f"the shares {shares}")

    def describe(self):
        return self.admin.describe_consumer_groups([self.name])[self.name].result(SECONDS)

    def close(self):
        for member in list(self.members):
            self.leave(member)


@pytest.fixture
def start(new_broker, name):
    """Starts a broker with a topic of six partitions, and gives a group without members. Both have the test's name."""
    groups = []

    def make(settings=None, **kwargs):
        groups.append(Group(new_broker(settings=BRISK | (settings or {}), **kwargs).start(), name))
        if "data" not in kwargs:
            groups[-1].create_topic(name, 6)
        return groups[-1]

    yield make
    for group in groups:
        group.close()
        assert group.wrongs == []


@pytest.mark.parametrize("assignor", ["uniform", "range"])
def test_members_share_a_topic_and_read_each_record_once(start, name, assignor):
    group = start()
    settings = {"group.remote.assignor": assignor}
    first = group.join(name, settings)
    group.produce(name, 6, b"1")
    group.poll_until(lambda: len(group.read) == 6, "the first records")
    for shares in ((3, 3), (2, 2, 2)):
        group.join(name, settings)
        group.settle(*shares)
    group.poll_until(lambda: group.describe().state == ConsumerGroupState.STABLE, "a stable group")
    described = group.describe()
    assert (described.type, described.partition_assignor) == (ConsumerGroupType.CONSUMER, assignor)
    assert [len(member.assignment.topic_partitions) for member in described.members] == [2, 2, 2]
    assert [listed.group_id for listed in group.admin.list_consumer_groups(types={ConsumerGroupType.CONSUMER}).result(SECONDS).valid] == [name]
    with pytest.raises(KafkaException) as refused:
        group.admin.delete_consumer_groups([name])[name].result(SECONDS)
    assert refused.value.args[0].code() == KafkaError.NON_EMPTY_GROUP

    group.leave(first)
    group.admin.create_partitions([NewPartitions(name, 8)])[name].result(SECONDS)
    group.settle(4, 4)
    group.produce(name, 8, b"2")
    group.poll_until(lambda: len(group.read) == 14, "the second records")
    assert sorted(group.read) == sorted([(partition, b"1") for partition in range(6)] + [(partition, b"2") for partition in range(8)])
    group.close()
    until(lambda: group.describe().state == ConsumerGroupState.EMPTY, SECONDS, "an empty group")
    group.admin.delete_consumer_groups([name])[name].result(SECONDS)


def test_members_keep_their_partitions_when_the_broker_is_killed(start, name):
    group = start()
    group.join(name)
    group.join(name)
    group.settle(3, 3)
    group.produce(name, 6, b"1")
    group.poll_until(lambda: len(group.read) == 6, "the first records")
    owners = dict(group.owners)
    group.broker.kill()
    group.broker.start()
    group.produce(name, 6, b"2")
    group.poll_until(lambda: len(group.read) == 12, "the second records")
    assert group.owners == owners
    (offsets,) = group.admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(name)]).values()
    assert [one.offset for one in offsets.result(SECONDS).topic_partitions] == [2] * 6
    group.join(name)
    group.settle(2, 2, 2)


@pytest.mark.whole
def test_members_keep_their_partitions_when_the_coordinator_moves(run_folder, name):
    cluster = Cluster(run_folder / name, settings=BRISK | {"offsets.topic.replication.factor": "3"})
    group = Group(cluster, name)
    try:
        cluster.start()
        cluster.create_topic(name, 6)
        group.join(name)
        group.join(name)
        group.settle(3, 3)
        owners, lost = dict(group.owners), cluster.nodes[group.describe().coordinator.id]
        lost.kill()
        group.produce(name, 6, b"1")
        group.poll_until(lambda: len(group.read) == 6, "the records")
        assert group.owners == owners
        group.join(name)
        group.settle(2, 2, 2)
        # The first admin client has cached the coordinator, and looks it up again only when a connection changes its state.
        group.admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        assert group.describe().coordinator.id != lost.number
    finally:
        group.close()
        cluster.close()
    assert group.wrongs == []


def test_a_static_member_gets_its_partitions_back(start, name):
    group = start()
    static = group.join(name, {"group.instance.id": "one"})
    group.join(name)
    group.settle(3, 3)
    its = sorted(one.partition for one in static.assignment())
    group.leave(static)
    again = group.join(name, {"group.instance.id": "one"})
    group.settle(3, 3)
    assert sorted(one.partition for one in again.assignment()) == its


@pytest.mark.skipif(chosen() is Kafka, reason="Kafka takes librdkafka's cooperative-sticky for a custom assignor")
def test_a_group_changes_its_protocol_while_it_reads(start, name):
    group = start()
    old = [group.join(name, CLASSIC)]
    group.settle(6)
    # From the second generation on, librdkafka's assignments have user data.
    old.append(group.join(name, CLASSIC))
    group.settle(3, 3)
    new = group.join(name)
    group.settle(2, 2, 2)
    assert group.describe().type == ConsumerGroupType.CONSUMER
    group.produce(name, 6, b"1")
    group.poll_until(lambda: len(group.read) == 6, "the records")
    group.leave(old[0])
    group.settle(3, 3)
    group.join(name, CLASSIC)
    group.settle(2, 2, 2)
    group.leave(new)
    group.settle(3, 3)
    assert group.describe().type == ConsumerGroupType.CLASSIC
    assert [one.offset for one in old[1].committed([TopicPartition(name, partition) for partition in range(6)], SECONDS)] == [1] * 6


@pytest.mark.skipif(chosen() is Kafka, reason="Kafka sees a changed ACL only after group.consumer.regex.refresh.interval.ms")
def test_a_regular_expression_follows_topics_and_acls(start, name):
    group = start(AUTHORIZER)
    group.join(f"^{name}(-a|-b)?")
    group.settle(6)
    group.create_topic(f"{name}-ab", 5)
    group.create_topic(f"{name}-a", 1)
    group.settle(7)
    # A topic with an ACL is closed to all others.
    acl = AclBinding(ResourceType.TOPIC, name, ResourcePatternType.LITERAL, "User:other", "*", AclOperation.ALL, AclPermissionType.ALLOW)
    group.admin.create_acls([acl])[acl].result(SECONDS)
    group.settle(1)
    assert list(group.owners) == [(f"{name}-a", 0)]


@pytest.mark.timing
def test_a_costly_regular_expression_holds_up_no_producer(start, name):
    group = start({"flowstone.shards": "1"})
    letters = random.Random(1)
    for _ in range(100):
        group.create_topic("".join(letters.choices("abcdefghijklmnopqrstuvwxyz", k=50)), 1)
    group.join(name)
    group.settle(6)
    producer, longest = Producer({"bootstrap.servers": group.broker.bootstrap, "linger.ms": 0}), 0.0
    # librdkafka would refuse the expression itself, so this is a ConsumerGroupHeartbeat of version 1 by hand.
    group_id, member_id, regex = (bytes([len(text) + 1]) + text.encode() for text in (name, "costly", "(?:.*[a-m].{9}|.?){1000}!"))
    join = group_id + member_id + wire.int32(0) + b"\0\0" + wire.int32(60_000) + b"\1" + regex + b"\0\1\0"
    with wire.Connection(group.broker.port, SECONDS) as connection, ThreadPoolExecutor() as pool:
        answer = pool.submit(connection.ask, 68, 1, b"\0" + join)
        while not answer.done():
            began = time.monotonic()
            producer.produce(name, b"1", partition=0)
            assert producer.flush(SECONDS) == 0
            longest = max(longest, time.monotonic() - began)
    _tags, _throttle, error = answer.result().int8(), answer.result().int32(), answer.result().int16()
    assert error == 0
    assert longest < 0.5


def test_a_group_is_not_described_to_a_client_that_may_not_describe_its_topic(start, name):
    group = start(AUTHORIZER)
    group.join(name)
    group.settle(6)
    acl = AclBinding(ResourceType.TOPIC, name, ResourcePatternType.LITERAL, "User:other", "*", AclOperation.ALL, AclPermissionType.ALLOW)
    group.admin.create_acls([acl])[acl].result(SECONDS)

    def error():
        failure = group.admin.describe_consumer_groups([name])[name].exception(SECONDS)
        return failure and failure.args[0].code()

    until(error, SECONDS, "the ACL")
    assert error() == KafkaError.TOPIC_AUTHORIZATION_FAILED


def test_kafkas_consumer_and_tools(start, bind_tools, name):
    group = start()
    tools = bind_tools(group.broker)
    group.produce(name, 6, b"1")
    java = tools.start("kafka-console-consumer", "--topic", name, "--group", name, "--from-beginning", "--command-property", "group.protocol=consumer")
    until(lambda: java.peek().out.count("1\n") == 6, SECONDS, "the records")
    group.join(name)
    group.settle(3)

    def state():
        return tools("kafka-consumer-groups", "--describe", "--group", name, "--state").lines[-1].split()[-3:]

    until(lambda: state() == ["uniform", "Stable", "2"], SECONDS, "a stable group")
    java.stop()
    group.settle(6)
    group.produce(name, 6, b"2")
    group.poll_until(lambda: len(group.read) >= 6, "the second records")
    assert {value for _, value in group.read} == {b"2"}, "the Java consumer has committed what it read"


@pytest.mark.skipif(chosen() is Kafka, reason="runs Flowstone's tool")
def test_flowstone_groups_shows_the_members(start, name):
    group = start()
    group.join(name, {"client.id": "reader"})
    group.settle(6)

    def run(*words):
        command = [FLOWSTONE, "-b", group.broker.bootstrap, "groups", *words]
        return subprocess.run(command, capture_output=True, text=True, timeout=SECONDS, check=True).stdout

    members = run("describe", name, "--members")
    assert f"{name}  Stable, protocol uniform" in members
    assert "reader" in members
    assert f"{name}-5" in members
    assert run("describe", name).count("reader") == 6
    assert run("list").splitlines()[-1].split()[:3] == [name, "Stable", "consumer"]
    group.close()
    group.broker.stop()
    (log,) = {file.parent for file in group.broker.data.glob("__consumer_offsets-*/*.log") if name.encode() in file.read_bytes()}
    dump = subprocess.run([FLOWSTONE, "log", "dump", "--records", log], capture_output=True, text=True, timeout=SECONDS, check=True).stdout
    assert f'"subscribed_topic_names":["{name}"]' in dump
    assert "ConsumerGroupCurrentMemberAssignment" in dump


@pytest.mark.whole
@pytest.mark.skipif(chosen() is Kafka, reason="has both brokers already")
def test_a_group_moves_between_kafka_and_flowstone_in_its_epoch(start, bind_tools, name):
    """The static member is away during each move, so the group has a member in the log."""
    static = {"group.instance.id": "one"}

    def epochs(group):
        return bind_tools(group.broker)("kafka-consumer-groups", "--describe", "--group", name, "--state", "--verbose").lines[-1].split()[-3:-1]

    def move(group, **kwargs):
        before = epochs(group)
        group.close()
        until(lambda: group.describe().state != ConsumerGroupState.STABLE, SECONDS, "the leave")
        group.broker.stop()
        group = start(data=group.broker.data, **kwargs)
        group.join(name, static)
        group.settle(6)
        assert epochs(group) == before
        return group

    group = start(kind=Kafka)
    group.join(name, static)
    group.settle(6)
    group = move(group, kind=Flowstone, properties=True)
    # Kafka must also load a downgrade and an upgrade.
    classic = group.join(name, CLASSIC)
    group.settle(3, 3)
    group.leave(group.members[0])
    group.join(name, CLASSIC | static)
    group.settle(3, 3)
    assert group.describe().type == ConsumerGroupType.CLASSIC
    group.leave(group.members[1])
    group.join(name, static)
    group.leave(classic)
    group.settle(6)
    move(group, kind=Kafka)
