"""Files that Apache Kafka serves: linked segments, and batches that Flowstone would not take from a producer."""

import time

import pytest
from harness.batch import batch, record
from harness.broker import Flowstone
from harness.command import PATIENT, Command
from harness.requests import fetch, list_offset, produce
from harness.until import until
from harness.wire import Connection


def with_topic(new_broker, configs):
    node = new_broker(kind=Flowstone, settings={"log.retention.ms": "-1", "log.cleaner.backoff.ms": "100"}).start()
    Command(node.bootstrap, *PATIENT)(f"topics create t -p 1 {configs}")
    return node


def values_of(node):
    done = Command(node.bootstrap, *PATIENT).run("consume t --from beginning --exit")
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def with_linked_segments(new_broker):
    """A stopped node with three records in two segments, which are links to another directory."""
    node = with_topic(new_broker, "-c segment.bytes=1048576")
    with Connection(node.port) as client:
        records = batch([b"v" * 400_000])
        for _ in range(3):
            until(lambda: produce(client, "t", records)[0] == 0)
    assert node.stop() == 0
    (node.folder / "elsewhere").mkdir()
    for file in list((node.data / "t-0").glob("0*")):
        file.symlink_to(file.rename(node.folder / "elsewhere" / file.name))
    return node


@pytest.mark.parametrize("is_clean", [True, False])
def test_linked_segments_are_served_and_continued(new_broker, is_clean):
    node = with_linked_segments(new_broker)
    if not is_clean:
        node.start().kill()
    with Connection(node.start().port) as client:
        until(lambda: fetch(client, "t", 3)[0] == 0 or "cut-allowed" in node.log.read_text())
        assert produce(client, "t", batch([b"later"])) == (0, 3)
    assert values_of(node) == ["v" * 400_000] * 3 + ["later"]


def test_no_cut_is_offered_for_a_link_whose_target_is_away(new_broker):
    node = with_linked_segments(new_broker)
    away = (node.folder / "elsewhere").rename(node.folder / "away")
    node.start()
    until(lambda: "No such file" in node.log.read_text() or "cut-allowed" in node.log.read_text())
    node.close()
    assert "cut-allowed" not in node.log.read_text()
    away.rename(node.folder / "elsewhere")
    assert len(values_of(node.start())) == 3


def test_a_batch_with_wrong_offset_deltas_is_read_searched_and_compacted(new_broker):
    node = with_topic(new_broker, "-c cleanup.policy=compact -c segment.ms=300 -c min.cleanable.dirty.ratio=0.01")
    with Connection(node.port) as client:
        until(lambda: fetch(client, "t", 0)[0] == 0)
    assert node.stop() == 0
    payload = b"".join(record(0, b"old-" + key, key, time=at) for at, key in enumerate([b"a", b"b", b"c"]))
    for file in (node.data / "t-0").glob("0*"):
        file.unlink()
    (node.data / "t-0" / f"{0:020}.log").write_bytes(batch([b""] * 3, payload=payload, max_timestamp=1002, leader_epoch=0))
    (node.data / ".kafka_cleanshutdown").unlink()

    with Connection(node.start().port) as client:
        until(lambda: fetch(client, "t", 3)[0] == 0)
        assert values_of(node) == ["old-a", "old-b", "old-c"]
        assert list_offset(client, "t", 1001) == (0, 1001, 0), "Kafka answers with the stored offset"

        def is_compacted():
            assert produce(client, "t", batch([b""], payload=record(0, b"new", b"b"), timestamp=int(time.time() * 1000)))[0] == 0
            return b"old-b" not in fetch(client, "t", 0)[2]

        until(is_compacted, pause=0.2)
    assert values_of(node)[:3] == ["old-a", "old-c", "new"]
