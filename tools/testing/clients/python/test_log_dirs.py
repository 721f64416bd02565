"""The trouble of one log directory or one partition directory stays there."""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from harness.batch import batch
from harness.broker import Broker, Kafka, chosen
from harness.command import Command
from harness.requests import create_topic, fetch, produce
from harness.wire import Connection

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="changes the files of `flowstoned dev`")

KAFKA_STORAGE_ERROR = 56
SETTINGS = {"log.retention.ms": "-1"}  # The records have old times.


def test_a_directory_with_a_damaged_meta_properties_is_offline(new_broker: Callable[..., Broker]) -> None:
    broker = new_broker(settings=SETTINGS)
    second = broker.folder / "second"
    broker.settings["log.dirs"] = f"{broker.data},{second}"
    broker.start()
    with Connection(broker.port) as connection:
        create_topic(connection, "orders", 2)
        assert [produce(connection, "orders", batch([b"value"]), partition=index) for index in (0, 1)] == [(0, 0), (0, 0)]
    assert broker.stop() == 0
    (second / "meta.properties").write_bytes(bytes(100))
    broker.start()
    with Connection(broker.port) as connection:
        errors = [fetch(connection, "orders", 0, version=6, partition=index)[0] for index in (0, 1)]
    assert errors == [KAFKA_STORAGE_ERROR if (second / f"orders-{index}").exists() else 0 for index in (0, 1)]
    assert sorted(errors) == [0, KAFKA_STORAGE_ERROR]
    assert f"{second}/meta.properties is damaged" in broker.log.read_text()


@pytest.mark.parametrize("damage", [lambda file: file.write_bytes(bytes(43)), Path.unlink], ids=["zeroed", "missing"])
def test_the_remains_of_a_deleted_topic_are_put_aside(new_broker: Callable[..., Broker], damage: Callable[[Path], object]) -> None:
    broker = new_broker(settings=SETTINGS).start()
    home, copy = broker.data / "orders-0", broker.folder / "copy"
    with Connection(broker.port) as connection:
        create_topic(connection, "orders", 1)
        assert produce(connection, "orders", batch([b"deleted"])) == (0, 0)
    assert broker.stop() == 0
    shutil.copytree(home, copy)
    broker.start()
    Command(broker.bootstrap)("topics delete orders")
    assert broker.stop() == 0
    damage(copy / "partition.metadata")
    copy.rename(home)
    broker.start()
    with Connection(broker.port) as connection:
        create_topic(connection, "orders", 1)
        assert produce(connection, "orders", batch([b"new"])) == (0, 0)
    (stray,) = broker.data.glob("orders-0.*-stray")
    assert b"deleted" in (stray / f"{0:020}.log").read_bytes()
