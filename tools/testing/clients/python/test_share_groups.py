"""librdkafka's share consumer (KIP-932)."""

from collections.abc import Callable, Iterator

import pytest
from confluent_kafka import AcknowledgeType, Producer, ShareConsumer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from harness.broker import Broker
from harness.command import PATIENT, Command
from harness.transactions import begin, write
from harness.until import HANG_SECONDS, until

Join = Callable[..., ShareConsumer]


@pytest.fixture
def join(broker: Broker, name: str) -> Iterator[Join]:
    """Makes members of a group that reads committed records of the topic `name` from its start."""
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    admin.create_topics([NewTopic(name, 1)])[name].result()
    settings = {"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}
    entries = [ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET) for key, value in settings.items()]
    for future in admin.incremental_alter_configs([ConfigResource("group", name, incremental_configs=entries)]).values():
        future.result()
    members: list[ShareConsumer] = []

    def make(more: dict[str, int] | None = None) -> ShareConsumer:
        member = ShareConsumer({"bootstrap.servers": broker.bootstrap, "group.id": name, "share.acknowledgement.mode": "explicit", **(more or {})})
        member.subscribe([name])
        members.append(member)
        return member

    yield make
    for member in members:
        member.close()


def test_released_records_return_and_aborted_ones_never_come(broker: Broker, name: str, join: Join) -> None:
    producer = begin(broker.bootstrap, name)
    write(producer, name, "aborted")
    producer.abort_transaction(HANG_SECONDS)
    producer.begin_transaction()
    for value in "accept", "release", "reject":
        write(producer, name, value)
    producer.commit_transaction(HANG_SECONDS)
    member, got = join(), []
    kinds = {("release", 1): AcknowledgeType.RELEASE, ("reject", 1): AcknowledgeType.REJECT}

    def has(last: tuple[str, int]) -> bool:
        for message in member.poll(0.1):
            got.append((bytes(message.value() or b"").decode(), message.delivery_count() or 0))
            member.acknowledge(message, kinds.get(got[-1], AcknowledgeType.ACCEPT))
        assert not any(member.commit_sync().values())
        return last in got

    until(lambda: has(("release", 2)), HANG_SECONDS, "the second delivery")
    write(Producer({"bootstrap.servers": broker.bootstrap}), name, "last")
    until(lambda: has(("last", 1)), HANG_SECONDS, "the last record")
    assert sorted(got) == [("accept", 1), ("last", 1), ("reject", 1), ("release", 1), ("release", 2)]


def test_the_command_shows_resets_and_deletes_a_share_group(broker: Broker, name: str, join: Join) -> None:
    flowstone, member = Command(broker.bootstrap, *PATIENT), join()
    for value in "first", "second":
        write(Producer({"bootstrap.servers": broker.bootstrap}), name, value)
    for message in until(lambda: list(member.poll(0.1)), HANG_SECONDS, "records"):
        member.acknowledge(message, AcknowledgeType.ACCEPT if message.offset() else AcknowledgeType.REJECT)
    member.commit_sync()
    assert [row["type"] for row in flowstone("groups list") if row["group"] == name] == ["share"]
    assert [row["partitions"] for row in flowstone(f"groups describe {name} --members")] == [[f"{name}-0"]]
    member.close()

    def progress() -> list[tuple[int, int]]:
        return [(row["committed"], row["lag"]) for row in flowstone(f"groups describe {name}")["offsets"]]

    until(lambda: flowstone(f"groups describe {name}")["state"] == "Empty", HANG_SECONDS, "an empty group")
    flowstone(f"groups reset-offsets {name} --all-topics --to-offset 1 --execute")
    assert progress() == [(1, 1)]
    flowstone(f"groups delete-offsets {name} --topic {name}")
    assert progress() == []
    flowstone(f"groups delete {name}")
    partitions = " ".join(str(path) for topic in ("__consumer_offsets", "__share_group_state") for path in broker.data.glob(f"{topic}-*"))
    dumped = Command(None).run(f"log dump {partitions} --records").stdout
    assert all(kind in dumped for kind in ("ShareSnapshot", "ShareUpdate", "ShareGroupStatePartitionMetadata"))


def test_the_first_fetch_gets_as_many_records_as_it_asks_for(broker: Broker, name: str, join: Join) -> None:
    producer = Producer({"bootstrap.servers": broker.bootstrap, "batch.num.messages": 100})
    for _ in range(500):
        producer.produce(name, bytes(1000))
    assert producer.flush(HANG_SECONDS) == 0
    member = join()
    assert len(until(lambda: member.poll(0.1), HANG_SECONDS, "records")) == 500


def test_a_fetch_for_no_bytes_gets_no_records(broker: Broker, name: str, join: Join) -> None:
    write(Producer({"bootstrap.servers": broker.bootstrap}), name, "one")
    idle = join({"fetch.max.bytes": 0, "fetch.min.bytes": 0, "fetch.wait.max.ms": 20})
    assert sum(len(idle.poll(0.1)) for _ in range(20)) == 0
    member = join()
    assert [message.delivery_count() for message in until(lambda: member.poll(0.1), HANG_SECONDS, "the record")] == [1]
