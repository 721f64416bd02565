"""What tiered storage uploads and deletes, and how replicas continue behind it. The store is a directory."""

import json
import os
import shutil
import tempfile
import time
from pathlib import Path

import pytest
from harness import s3, wire
from harness.batch import batch
from harness.broker import Kafka, chosen
from harness.command import Command
from harness.places import RELEASED
from harness.requests import fetch
from harness.tiered import MIB, Bucket, Directory, History
from harness.tiered_topic import Topic, local
from harness.until import until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Apache Kafka needs a plugin")

OFFSET_OUT_OF_RANGE = 1
OLD = RELEASED / "743f2ae5" / "flowstoned"


@pytest.fixture
def store(tmp_path):
    return Directory(tmp_path / "store")


def test_deleted_records_leave_the_store_and_stay_deleted(new_broker, store):
    """KAFKA-15351, KAFKA-15352: the marker gives a leader the log start that its own files lack. KAFKA-15047: a quiet partition uploads its end."""
    broker = new_broker(settings=store.settings).start()
    topic = Topic(broker, store)
    size = len(topic.write(broker, 12))
    topic.until_offloaded(broker)
    before = {file: file.read_bytes() for file in (broker.data / "log-start-offset-checkpoint", broker.data / "t-0/flowstone-tiered")}
    topic.flowstone("topics trim t -p 0 --before 2 --yes")
    until(lambda: (topic.remote()[0], topic.markers()) == (2, [2]), what="DeleteRecords")
    topic.set(f"retention.bytes={7 * size}")
    until(lambda: (topic.remote()[0], topic.markers()) == (5, [5]), what="retention by size")
    topic.set("retention.bytes=-1 local.retention.ms=1000")
    until(lambda: local(broker) == [12], what="the upload of the active segment")

    broker.kill()
    for file, content in before.items():
        file.write_bytes(content)
    broker.start()
    with wire.Connection(broker.port) as connection:
        until(lambda: fetch(connection, "t", 4)[0] == OFFSET_OUT_OF_RANGE, what="the marked log start")
    topic.check(5)
    topic.set("retention.ms=1000")
    until(lambda: (topic.remote(), topic.markers()) == ([], [12]), what="retention by time")


def test_tiering_is_paused_turned_off_and_turned_on_again(new_broker, store):
    """KIP-950."""
    broker = new_broker(settings=store.settings).start()
    topic = Topic(broker, store)
    topic.write(broker, 3)
    topic.until_offloaded(broker)
    topic.set("local.retention.bytes=-2")
    topic.write(broker, 2)
    until(lambda: len(list(topic.folder.glob("*.rsm-manifest"))) == 4, what="the uploads")
    topic.set("remote.log.copy.disable=true")
    topic.write(broker, 2)
    topic.check(0)
    assert (topic.remote(), local(broker)) == ([0, 1, 2, 3], [2, 3, 4, 5, 6])
    topic.set("remote.storage.enable=false remote.log.delete.on.disable=true")
    until(lambda: not topic.remote(), what="the deletion")
    topic.check(2)
    topic.set("remote.storage.enable=true remote.log.copy.disable=false local.retention.bytes=1")
    topic.until_offloaded(broker)
    topic.check(2)


def test_a_mirror_that_skips_2_to_the_32_offsets_at_the_local_start_leaves_no_hole(new_broker, store):
    broker = new_broker(settings=store.settings).start()
    topic = Topic(broker, store, "-p 1 -c local.retention.ms=1 -c flowstone.mirror.state=following -c flowstone.mirror.source=a/t")

    def is_written(offset):
        """Produce v9 with the tagged field of a mirror."""
        records, field = batch([b"%d" % offset], base_offset=offset, timestamp=topic.timestamp), bytes(9) + b"a/t"
        partition = wire.int32(0) + bytes([len(records) + 1]) + records + b"\1\xd3\x8c\1" + bytes([len(field)]) + field
        with wire.Connection(broker.port) as connection:
            connection.ask(wire.PRODUCE, 9, b"\0\0" + wire.int16(-1) + wire.int32(60_000) + b"\2\2t\2" + partition + b"\0\0")
        return topic.flowstone("topics describe t")[0]["partitions"][0]["end"] == offset + 1

    for offset in (0, 1 << 32):
        until(lambda at=offset: is_written(at), what="the write")
        until(lambda at=offset: local(broker) == [at + 1], what="local retention")
        topic.values.append(str(offset))
    broker.stop()
    broker.start()
    topic.check(0)


def test_a_deleted_topic_leaves_the_store_once_it_cannot_be_undeleted(new_broker, store):
    """RP 10315: the deletion outlives an outage and the process."""
    broker = new_broker(settings=store.settings | {"flowstone.undelete.ms": "3600000", "flowstone.undelete.free.percent": "0"}).start()
    topic = Topic(broker, store)
    topic.write(broker, 3)
    topic.until_offloaded(broker)
    topic.flowstone("topics delete t")
    until(lambda: "deleted" in (broker.data / "flowstone-tiered-topics").read_text(), what="the note of the deletion")
    topic.flowstone("topics undelete t")
    topic.check(0)
    broker.settings["flowstone.undelete.ms"] = "0"
    with store.outage():
        broker.stop()
        broker.start()
        topic.write(broker, 2)
        until(lambda: "tiered storage is unavailable" in broker.log_tail(), what="the warning")
        assert local(broker) == [2, 3, 4]
        topic.flowstone("topics delete t")
        broker.kill()
    broker.start()
    until(lambda: not topic.remote(), what="the sweep")


@pytest.mark.whole
@pytest.mark.skipif(not OLD.exists(), reason="needs the released programs")
def test_an_upgrade_after_a_rollback_finds_the_remote_records_again(new_broker, store, monkeypatch):
    broker = new_broker(settings=store.settings).start()
    topic = Topic(broker, store)
    topic.write(broker, 2)
    broker.stop()
    topic.write(broker.start(), 3)
    topic.until_offloaded(broker)
    broker.stop()
    with monkeypatch.context() as rollback:
        rollback.setattr("harness.broker.FLOWSTONED", OLD)
        rollback.setattr(broker, "settings", {})
        topic.write(broker.start(), 2)
        topic.check(4)
        broker.stop()
    topic.until_offloaded(broker.start())
    topic.check(0)


@pytest.mark.whole
def test_a_store_that_hangs_delays_no_write_stop_or_start(new_broker, s3_server):
    store = Bucket(s3_server)
    patient = {f"rsm.config.storage.s3.api.call.{key}": "3600000" for key in ("timeout", "attempt.timeout")}
    broker = new_broker(settings=store.settings | patient).start()
    history = History(broker.bootstrap, "t")
    history.write(3 * MIB)
    history.wait_until_tiered()
    assert "does not take trailing checksums" not in broker.log.read_text()
    with store.outage():
        history.write(2 * MIB)
        assert broker.stop() == 0
        broker.start()
        history.write(MIB)
        impatient = Command(broker.bootstrap, "--timeout", "2s")
        until(lambda: "tiered status" in impatient.run("topics trim t --before-time 2020-01-01T00:00:00Z --yes").stderr, what="the advice")
    history.wait_until_tiered()
    history.check()


def test_records_expire_and_the_problem_stays_while_the_store_refuses_deletions(new_broker, store, request):
    server = s3.Memory()
    request.addfinalizer(server.shutdown)
    server.refused_method = "DELETE"
    broker = new_broker(settings=Bucket(server).settings).start()
    topic = Topic(broker, store)
    size = len(topic.write(broker, 5))
    topic.until_offloaded(broker)
    topic.flowstone("topics trim t -p 0 --before 1 --yes")
    until(lambda: "cannot apply retention" in broker.log_tail(), what="the refusal")
    topic.set(f"retention.bytes={3 * size}")
    until(lambda: topic.flowstone("topics describe t")[0]["partitions"][0]["start"] == 2, what="retention", pause=0.2)
    topic.check(2)
    # Calls that succeed do not end the alert.
    until(lambda: topic.flowstone("tiered status", status=1)["brokers"][0]["problem"].startswith("DELETE of"), what="the store's problem")
    server.refused_method = ""
    until(lambda: sum(key.endswith(".log") for key in list(server.objects)) == 2, what="the deletion")


def listed_prefixes(broker):
    return [json.loads(line)["prefix"] for line in broker.log.read_text().splitlines() if "listed remote segments" in line]


@pytest.mark.timing
def test_uploads_begin_at_once_keep_the_quota_and_leave_an_idle_store_alone(new_broker, store):
    settings = {"flowstone.log.filter": "info,flowstone_remote=debug", "remote.log.manager.copy.max.bytes.per.second": str(MIB)}
    broker = new_broker(settings=store.settings | settings).start()
    topic = Topic(broker, store, "-p 50")
    topic.write(broker, 2)
    topic.until_offloaded(broker)
    topic.write(broker, 1)
    until(lambda: 1 in topic.remote(), 1, "the upload after a roll")
    history, began = History(broker.bootstrap, "large"), time.monotonic()
    history.write(22 * MIB)
    history.wait_until_tiered()
    assert time.monotonic() - began > 8
    listed = listed_prefixes(broker)
    # While segments are uploaded, their copies are checked twice a second, with up to two listings.
    assert 0 < sum(prefix.startswith("large-") for prefix in listed) <= 4 * (time.monotonic() - began) + 2
    time.sleep(3)
    assert listed_prefixes(broker) == listed
    assert len(set(listed)) == 2, "a partition without records was listed"


@pytest.fixture
def large_store(tmp_path):
    """In memory, if there is room. A file system with `discard` takes ten minutes to delete 300,000 files."""
    with tempfile.TemporaryDirectory(dir="/dev/shm" if shutil.disk_usage("/dev/shm").free > 2048 * MIB else tmp_path) as folder:
        yield Directory(Path(folder) / "store")


@pytest.mark.timing
def test_a_start_with_100_000_segments_in_one_partition_serves_any_of_them_within_two_seconds(large_store, new_broker):
    store = large_store
    broker, count = new_broker(settings=store.settings).start(), 100_000
    topic, home = Topic(broker, store), broker.data / "t-0"
    topic.write(broker, 2)
    topic.until_offloaded(broker)
    broker.stop()
    # Copies of the first segment save 100,000 rolls.
    indexes, log, manifest = (file.read_bytes() for file in sorted(topic.folder.iterdir()))
    upload, fields = min(topic.folder.iterdir()).stem[20:], json.loads(manifest)
    metadata = fields["remoteLogSegmentMetadata"]
    for offset in range(1, count):
        metadata |= {"startOffset": offset, "endOffset": offset, "segmentLeaderEpochs": dict.fromkeys(metadata["segmentLeaderEpochs"], offset)}
        for suffix, content in (("indexes", indexes), ("log", wire.int64(offset) + log[8:]), ("rsm-manifest", json.dumps(fields).encode())):
            (topic.folder / f"{offset:020}{upload}.{suffix}").write_bytes(content)
    for file in home.glob("0*"):
        file.unlink()
    (home / f"{count:020}.log").touch()
    os.sync()

    seconds = {}
    for offset in (0, 54_321, count - 1):
        (home / "flowstone-remote").unlink(missing_ok=True)
        began = time.monotonic()
        with wire.Connection(broker.start().port) as connection:
            records = until(lambda at=offset: fetch(connection, "t", at, max_bytes=1)[2], what="a record", pause=0.02)
        seconds[offset] = round(time.monotonic() - began, 2)
        assert records == wire.int64(offset) + log[8:]
        broker.stop()
    print(f"seconds from the start to the record at each offset: {seconds}")
    assert max(seconds.values()) < 2


@pytest.fixture
def site(new_site, store):
    return new_site(["broker,controller", "broker", "broker"], store.settings)


def test_a_new_replica_takes_epochs_and_producers_from_the_store(site, store):
    """KIP-405, and KIP-1023 for the second move."""
    first, second, third = site.brokers
    topic = Topic(first, store, "--replica-assignment 1")
    once = topic.write(first, 1, producer=7, epoch=0, sequence=0)
    topic.write(first, 3)
    topic.until_offloaded(first)
    topic.set("local.retention.bytes=-2")
    topic.write(first, 2)
    topic.move_to(second)
    assert (topic.send(second, once), local(second)) == (0, [3, 4, 5])

    topic.flowstone("configs set --broker 3 follower.fetch.last.tiered.offset.enable=true")
    topic.flowstone("topics trim t -p 0 --before 1 --yes")
    topic.write(second, 2)
    until(lambda: list(topic.folder.glob(f"{6:020}*.rsm-manifest")), what="the uploads")
    topic.move_to(third)
    assert (topic.send(third, once), local(third)) == (0, [7])
    topic.check(1)


@pytest.mark.whole
def test_the_catalogue_counts_as_memory_until_its_replica_leaves(site, store):
    first, second, _ = site.brokers

    def counted():
        return sum(value for series, value in first.metrics().items() if 'kind="catalogues"' in series)

    topic = Topic(first, store, "--replica-assignment 1")
    topic.write(first, 11)
    topic.until_offloaded(first)
    before = counted()
    topic.move_to(second)
    until(lambda: counted() <= before - 10 * 200, what="the release of ten entries", pause=0.2)


@pytest.mark.whole
def test_an_unclean_leader_without_the_store_serves_and_uploads_its_own_history(site, store):
    """KAFKA-15241. The former leader diverges below its local start, and must not lose the log start over that."""
    first, second, third = site.brokers
    topic = Topic(first, store, "--replica-assignment 2:3 -c min.insync.replicas=1")
    topic.write(second, 3)
    topic.until_offloaded(second, third)
    third.stop()
    topic.write(second, 4)
    topic.until_offloaded(second)
    second.stop()
    with store.outage():
        third.start()
        until(lambda: topic.flowstone.run("partitions elect t --partition 0 --unclean --yes").returncode == 0, what="the election")
        del topic.values[3:]
        topic.write(third, 3)
    topic.until_offloaded(third)
    topic.check(0)
    second.start()
    topic.move_to(second)
    topic.write(second, 3)
    topic.until_offloaded(second)
    topic.check(0)
    topic.flowstone("topics trim t -p 0 --before 7 --yes")
    until(lambda: topic.remote() == [7], what="the deletion of both histories")


@pytest.mark.whole
def test_segments_that_an_unclean_election_lost_do_not_stop_tiering_that_is_turned_on_again(site, store):
    first, second, third = site.brokers
    topic = Topic(first, store, "--replica-assignment 2:3 -c min.insync.replicas=1")
    topic.write(second, 3)
    topic.until_offloaded(second, third)
    third.stop()
    topic.write(second, 4)
    topic.until_offloaded(second)
    second.stop()
    with store.outage():
        third.start()
        until(lambda: topic.flowstone.run("partitions elect t --partition 0 --unclean --yes").returncode == 0, what="the election")
        del topic.values[3:]
        topic.set("remote.log.copy.disable=true local.retention.bytes=-2")
        topic.write(third, 1)
    topic.flowstone("topics trim t -p 0 --before 1 --yes")
    until(lambda: 0 not in topic.remote(), what="a deletion, which follows the comparison with the store")
    topic.set("remote.storage.enable=false remote.log.delete.on.disable=true")
    until(lambda: 1 not in topic.remote(), what="the deletion")
    topic.set("remote.storage.enable=true remote.log.copy.disable=false local.retention.bytes=1")
    topic.write(third, 2)
    topic.until_offloaded(third)
    topic.check(2)
    assert "refuses records" not in third.log.read_text()


@pytest.mark.whole
def test_a_replica_that_is_away_while_tiering_is_off_keeps_its_remote_records(site, store):
    first, second, third = site.brokers
    topic = Topic(first, store, "--replica-assignment 2:3 -c min.insync.replicas=1")
    topic.write(second, 2)
    topic.until_offloaded(second, third)
    topic.flowstone("configs set --broker 3 log.local.retention.bytes=1")
    topic.flowstone("configs delete --topic t local.retention.bytes")
    topic.write(second, 2)
    topic.until_offloaded(third)
    third.stop()
    assert local(second) == [1, 2, 3]
    topic.set("remote.storage.enable=false remote.log.delete.on.disable=true")
    until(lambda: 0 not in topic.remote(), what="the deletion")
    topic.set("remote.storage.enable=true remote.log.copy.disable=true local.retention.bytes=-2")
    topic.move_to(third.start())
    assert topic.remote() == [1, 2]
    topic.check(1)


@pytest.mark.whole
def test_the_status_names_a_follower_without_a_store(site, store):
    first, second, _ = site.brokers
    topic = Topic(first, store, "--replica-assignment 1:2")
    topic.write(first, 1)
    second.stop()
    second.configure(first.controller, {})
    second.start()
    until(lambda: len(json.loads(topic.flowstone.run("tiered status --json").stdout)["brokers"]) == 3, what="the broker", pause=0.2)
    assert "replicas are offline" in topic.flowstone("tiered status", status=1)["brokers"][1]["problem"]
