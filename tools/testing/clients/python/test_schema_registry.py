"""The requests of a schema registry, such as Karapace or Confluent's: a compacted topic with its schemas, and a group that elects the primary."""

import json

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic
from harness import wire
from harness.until import until
from harness.wire import array, data, int32, string

SECONDS = 120
REBALANCE_IN_PROGRESS = 27
COORDINATOR_NOT_READY = (14, 15, 16)


class Instance:
    """One instance of a registry, as a member of the group whose protocol type is `sr`."""

    def __init__(self, connection, group, host):
        self.connection, self.group, self.member, self.generation = connection, group, "", -1
        self.identity = json.dumps({"host": host, "port": 8081, "master_eligibility": True, "scheme": "http", "version": 1}).encode()

    def send_join(self):
        body = string(self.group) + int32(300_000) * 2 + string(self.member) + string("sr") + array([string("v0") + data(self.identity)])
        self.connection.frame(wire.header(wire.JOIN_GROUP, 1) + body)

    def joined(self):
        """{member: identity}, which only the group's leader gets. None if the coordinator is not ready."""
        reply = self.connection.reply()
        reply.int32()
        if (error := reply.int16()) in COORDINATOR_NOT_READY:
            return None
        self.generation, protocol, _, self.member = reply.int32(), reply.string(), reply.string(), reply.string()
        assert (error, protocol) == (0, "v0")
        return dict(reply.array(lambda: (reply.string(), reply.data())))

    def ask(self, api, rest=b""):
        return self.connection.ask(api, 0, string(self.group) + int32(self.generation) + string(self.member) + rest)

    def primary(self, members):
        """The leader names the instance with the lowest address to all members."""
        reply = self.ask(wire.SYNC_GROUP, array([string(member) + data(min(members.values())) for member in members]))
        assert reply.int16() == 0
        return json.loads(reply.data())["host"]


def test_instances_elect_a_primary(broker, name):
    with wire.Connection(broker.port, SECONDS) as one, wire.Connection(broker.port, SECONDS) as two:
        first, second = Instance(one, name, "b"), Instance(two, name, "a")
        until(lambda: one.ask(wire.FIND_COORDINATOR, 0, string(name)).int16() == 0, what="the group's coordinator")
        assert first.primary(until(lambda: first.send_join() or first.joined(), what="the first generation")) == "b"

        second.send_join()
        until(lambda: first.ask(wire.HEARTBEAT).int16() == REBALANCE_IN_PROGRESS, what="the rebalance")
        first.send_join()
        members = first.joined()
        assert (first.primary(members), second.primary(second.joined())) == ("a", "a")

        assert two.ask(wire.LEAVE_GROUP, 0, string(name) + string(second.member)).int16() == 0
        assert first.ask(wire.HEARTBEAT).int16() == REBALANCE_IN_PROGRESS
        first.send_join()
        assert first.primary(first.joined()) == "b"


def test_a_new_instance_reads_the_schemas_from_the_compacted_topic(new_broker):
    broker = new_broker(settings={"log.cleaner.backoff.ms": "100", "log.cleaner.max.compaction.lag.ms": "100"}).start()
    client = {"bootstrap.servers": broker.bootstrap, "log_level": 0}
    admin, producer = AdminClient(client), Producer(client | {"enable.idempotence": True, "linger.ms": 0})
    admin.create_topics([NewTopic("_schemas", 1, 1, config={"cleanup.policy": "compact"})])["_schemas"].result(SECONDS)
    until(lambda: "_schemas" in admin.list_topics(timeout=SECONDS).topics, what="the topic")
    (described,) = admin.describe_configs([ConfigResource("topic", "_schemas")]).values()
    assert described.result(SECONDS)["cleanup.policy"].value == "compact"

    def write(key, value=None):
        offsets = []
        producer.produce("_schemas", value, json.dumps(key), on_delivery=lambda _, message: offsets.append(message.offset()))
        producer.flush(SECONDS)
        return offsets[0]

    def load():
        """An instance writes a record without a value, and reads up to that record. Returns the first offset, and the live values."""
        end, messages = write({"keytype": "NOOP", "magic": 0}), []
        reader = Consumer(client | {"group.id": "unused", "enable.auto.commit": False, "fetch.wait.max.ms": 20})
        reader.assign([TopicPartition("_schemas", 0, OFFSET_BEGINNING)])
        while not messages or messages[-1].offset() < end:
            messages.append(reader.poll(SECONDS))
        reader.close()
        newest = {message.key(): message.value() for message in messages}
        return messages[0].offset(), sorted(value for value in newest.values() if value)

    for version, schema in (1, "first"), (2, "second"), (3, "third"), (1, "first, soft-deleted"), (2, None):
        write({"keytype": "SCHEMA", "subject": "orders-value", "version": version, "magic": 1}, schema)
    until(lambda: load()[0] == 2, what="compaction", pause=0.2)
    broker.kill()
    broker.start()
    assert load() == (2, [b"first, soft-deleted", b"third"])
