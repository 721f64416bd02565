"""Which remote segments count as copies of local ones, and what happens if the store lacks one."""

from contextlib import closing
from functools import partial
from itertools import product

import pytest
from harness import transactions, wire
from harness.batch import batch
from harness.broker import Kafka, chosen
from harness.cluster import Cluster
from harness.command import PATIENT, Command
from harness.remote_reads import CORRUPT_MESSAGE, RangeStore, Reader, bucket_at
from harness.requests import produce
from harness.tiered import Bucket, Directory, History, encrypted, properties_of
from harness.tiered_topic import Topic, local
from harness.until import HANG_SECONDS, until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Apache Kafka needs a plugin")

SHORT_OF_SPACE = {"flowstone.undelete.free.percent": "100"}


@pytest.fixture
def store(tmp_path):
    return Directory(tmp_path / "store")


def uploaded(broker, store, count=4):
    """A topic whose closed segments are in both tiers."""
    topic = Topic(broker, store, local_bytes=-2)
    topic.write(broker, count)
    until(lambda: len(list(topic.folder.glob("*.rsm-manifest"))) == count - 1, what="the uploads")
    return topic


def flip(file, position):
    content = bytearray(file.read_bytes())
    content[position] ^= 1
    file.write_bytes(content)


def test_a_copy_that_cannot_be_decrypted_is_replaced(new_broker, store, tmp_path):
    broker = new_broker(settings=store.settings | encrypted(tmp_path, "a")).start()
    topic = uploaded(broker, store)
    broker.stop()
    broker.settings |= encrypted(tmp_path, "b")
    broker.start()
    topic.set("local.retention.bytes=1")
    topic.until_offloaded(broker)
    topic.check(0)
    findings = topic.flowstone(f"tiered verify -c {properties_of(broker)}")["findings"]
    assert [(it["check"], it["state"]) for it in findings] == [("key", "warning"), ("owner", "ok")]


def test_a_broker_without_a_key_uploads_no_clear_copy_of_an_encrypted_segment(new_site, store, tmp_path):
    site = new_site(["broker,controller", "broker"], store.settings | encrypted(tmp_path, "a"))
    leader, follower = site.brokers
    follower.stop()
    follower.configure(leader.controller, store.settings)
    follower.start()
    topic = Topic(leader, store, "--replica-assignment 1:2")
    topic.write(leader, 2)
    topic.until_offloaded(leader)
    until(lambda: 'key pair "a"; add' in topic.problems() or local(follower) == [1], what="the follower's check", pause=0.2)
    assert (local(follower), len(list(topic.folder.glob("*.log")))) == ([0, 1], 1)


def test_a_copy_that_is_repaired_or_cut_off_is_replaced_before_its_local_segment_goes(new_broker, store):
    broker = new_broker(settings=store.settings).start()
    topic, verify = uploaded(broker, store, 5), f"tiered verify -c {properties_of(broker)}"
    damaged = [sorted(topic.folder.glob(f"*{suffix}"))[at] for at, suffix in enumerate((".log", ".log", ".indexes"))]
    broker.stop()
    flip(damaged[0], -3)
    broker.start()
    topic.flowstone(verify, status=5)
    topic.flowstone(f"{verify} --repair")
    assert not damaged[0].exists()
    for file in damaged[1:]:
        file.write_bytes(file.read_bytes()[:-1])
    topic.set("local.retention.bytes=1")
    topic.until_offloaded(broker)
    broker.stop()
    broker.start()
    topic.check(0)
    topic.flowstone(f"{verify} --repair")
    assert [it["check"] for it in topic.flowstone(verify)["findings"]] == ["owner"]


def test_a_flipped_bit_exposes_no_aborted_record(new_broker, store):
    broker = new_broker(settings=store.settings).start()
    topic = Topic(broker, store)
    producer = transactions.begin(broker.bootstrap, "a")
    transactions.write(producer, "t", "aborted")
    producer.abort_transaction(HANG_SECONDS)
    topic.set("local.retention.ms=1")
    until(lambda: local(broker) == [2], what="local retention")
    # The last byte of the producer id, in the last entry of the transaction index.
    flip(max(topic.folder.glob("*.indexes")), -25)
    with Reader(broker.port) as reader:
        assert reader.fetch("t", 0, isolation=1) == (CORRUPT_MESSAGE, [], b"")
    topic.flowstone(f"tiered verify -c {properties_of(broker)}", status=5)


def test_a_hole_is_reported_and_stops_neither_local_retention_nor_a_search_for_newer_records(new_broker, store):
    broker = new_broker(settings=store.settings).start()
    topic = Topic(broker, store)
    topic.write(broker, 4)
    topic.until_offloaded(broker)
    broker.stop()
    (broker.data / "t-0/flowstone-remote").unlink(missing_ok=True)
    sorted(topic.folder.glob("*.rsm-manifest"))[1].write_text("{")
    broker.start()
    topic.until_problem("offset")
    with Reader(broker.port) as reader:
        assert reader.offset("t", topic.timestamp) == 3
    topic.write(broker, 2)
    topic.until_offloaded(broker)
    topic.until_problem("the offsets 1 to 1")
    topic.flowstone("topics trim t --before 2 --yes")
    until(lambda: topic.remote() == [2, 3, 4], what="the deletion of the unreadable segment")
    topic.flowstone(f"tiered verify -c {properties_of(broker)}")
    topic.until_no_problem()


@pytest.mark.parametrize("lost", [".log", pytest.param("", marks=pytest.mark.whole)])
def test_total_retention_passes_a_hole(new_broker, store, lost):
    broker = new_broker(settings=store.settings).start()
    topic = Topic(broker, store)
    size = len(topic.write(broker, 5))
    topic.until_offloaded(broker)
    broker.stop()
    topic.lose(0, lost)
    broker.start()
    topic.until_problem("the offsets 0 to 0")
    topic.set(f"retention.bytes={3 * size}")
    until(lambda: topic.remote() == [2, 3], what="retention")
    topic.check(2)
    topic.until_no_problem()


def test_a_disk_with_room_keeps_a_checked_segment_whose_copy_is_lost_during_an_outage(new_broker, store):
    broker = new_broker(settings=store.settings | {"flowstone.undelete.free.percent": "0"}).start()
    topic = uploaded(broker, store)
    topic.until_checked(broker)
    topic.lose(1)
    with store.outage():
        topic.set("local.retention.bytes=1")
        topic.until_problem("flowstone-cluster")
        # A topic without tiering shows that retention checks have passed.
        plain = Topic(broker, name="plain", is_tiered=False)
        plain.set("retention.ms=1")
        plain.write(broker, 2)
        until(lambda: local(broker, "plain") == [2], what="a retention check")
        assert local(broker) == [0, 1, 2, 3]
    topic.until_offloaded(broker)
    topic.check(0)


def test_checked_segments_leave_the_disk_during_an_outage_also_after_a_restart(new_broker, store):
    broker = new_broker(settings=store.settings | SHORT_OF_SPACE).start()
    topic = uploaded(broker, store)
    topic.until_checked(broker)
    broker.kill()
    with store.outage():
        topic.write(broker.start(), 2)
        topic.set("local.retention.bytes=1")
        until(lambda: local(broker) == [3, 4, 5], what="local retention")
    topic.until_offloaded(broker)
    topic.check(0)


@pytest.mark.whole
def test_checked_segments_leave_the_disk_while_the_store_hangs(new_broker, request):
    server = RangeStore()
    request.addfinalizer(server.shutdown)
    broker = new_broker(settings=bucket_at(server.port) | {"rsm.config.storage.s3.api.call.timeout": "3000"} | SHORT_OF_SPACE).start()
    topic = Topic(broker, local_bytes=-2)
    topic.write(broker, 4)
    topic.until_checked(broker)
    server.delay = 3600
    topic.write(broker, 2)
    topic.set("local.retention.bytes=1")
    until(lambda: local(broker) == [3, 4, 5], what="local retention")


@pytest.mark.whole
def test_a_check_that_waits_for_other_partitions_does_not_take_the_store_for_unresponsive(new_broker, request):
    server, count = RangeStore(), 32
    request.addfinalizer(server.shutdown)
    broker = new_broker(settings=bucket_at(server.port) | {"flowstone.shards": "1"} | SHORT_OF_SPACE).start()
    topic, homes = Topic(broker, None, f"-p {count}", local_bytes=-2), [broker.data / f"t-{index}" for index in range(count)]

    def is_written(index, timestamp):
        with wire.Connection(broker.port) as connection:
            return produce(connection, "t", batch([b"a"], timestamp=timestamp), partition=index)[0] == 0

    for index, later in product(range(count), (0, 10)):
        until(partial(is_written, index, topic.timestamp + later), what="a produce")
    files = [home / "flowstone-remote-time" for home in homes]
    until(lambda: all(it.exists() and it.read_text().split()[4] == "1" for it in files), what="the checks")
    server.objects = {key: content for key, content in server.objects.copy().items() if not key.startswith("t-")}
    # Eight partitions list at a time, so the last ones wait for six seconds.
    server.delay, before = 2, len(server.listings)
    topic.set("local.retention.bytes=1")
    until(lambda: len(server.listings) >= before + count or not all((home / f"{0:020}.log").exists() for home in homes), what="the listings")
    server.delay = 0
    until(lambda: not any((home / f"{0:020}.log").exists() for home in homes), what="local retention")
    assert len({key.split("/")[1] for _, key in server.segments("t")}) == count


def test_a_check_does_not_outlive_the_end_of_tiering(new_broker, store):
    broker = new_broker(settings=store.settings).start()
    topic = uploaded(broker, store)
    topic.until_checked(broker)
    topic.set("remote.storage.enable=false remote.log.delete.on.disable=true")
    until(lambda: not topic.remote(), what="the deletion")
    assert (broker.data / "t-0/flowstone-remote-time").read_text().split()[4] == "0"


def test_an_upload_is_not_downloaded_and_an_idle_partition_is_not_listed(new_broker, request):
    server = RangeStore()
    request.addfinalizer(server.shutdown)
    broker = new_broker(settings=bucket_at(server.port)).start()
    topic = Topic(broker, local_bytes=-2)
    topic.write(broker, 4)
    until(lambda: len(server.segments("t")) == 3, what="the uploads")
    topic.set("local.retention.bytes=1")
    topic.until_offloaded(broker)
    assert server.ranges == []

    def listings_after(writes):
        seen = set()
        until(lambda: seen.add(server.objects["flowstone-brokers/fence"]) or len(seen) > writes, what="the writes of the fence")
        return [it for it in server.listings if it.startswith("t-")]

    assert listings_after(2) == listings_after(4)


@pytest.mark.whole
def test_a_follower_uploads_a_lost_segment_that_only_its_disk_has(new_site, store):
    leader, follower = new_site(["broker,controller", "broker"], store.settings).brokers
    topic = Topic(leader, store, "--replica-assignment 1:2", local_bytes=-2)
    topic.flowstone("configs set --broker 1 log.local.retention.bytes=1")
    topic.flowstone("configs delete --topic t local.retention.bytes")
    topic.write(leader, 4)
    topic.until_offloaded(leader)
    until(lambda: local(follower) == [0, 1, 2, 3], what="the follower")
    topic.lose(1)
    topic.set("local.retention.bytes=1")
    topic.until_offloaded(follower)
    topic.check(0)


@pytest.mark.whole
def test_a_new_replica_needs_no_store_to_find_a_local_record(new_site, store):
    first, second = new_site(["broker,controller", "broker"], store.settings).brokers
    topic = Topic(first, store, "--replica-assignment 1")
    topic.write(first, 3)
    topic.until_offloaded(first)
    topic.flowstone("partitions move t --partition 0 --replicas 1,2 --yes")
    until((second.data / "t-0/flowstone-remote-time").exists, what="the largest timestamp")
    with store.outage():
        topic.move_to(second)
        with Reader(second.port) as reader:
            assert reader.offset("t", topic.timestamp) == 2


@pytest.mark.whole
def test_the_first_tiered_topic_does_not_need_the_lowest_broker(new_site, store):
    first, second, _ = new_site(["broker", "broker,controller", "broker"], store.settings).brokers
    first.stop()
    topic = Topic(second, store, "--replica-assignment 2")
    topic.write(second, 2)
    topic.until_offloaded(second)


def test_a_search_for_a_local_record_needs_no_store_after_a_restart(new_broker, store):
    broker = new_broker(settings=store.settings).start()
    topic = Topic(broker, store)
    topic.write(broker, 3)
    topic.until_offloaded(broker)
    broker.stop()
    with store.outage():
        broker.start()
        until(lambda: topic.flowstone.run("consume t -p 0 --from 2 -n 1").returncode == 0, what="the leader")
        with Reader(broker.port) as reader:
            assert reader.offset("t", topic.timestamp) == 2


def test_a_read_that_finds_no_object_fails_the_status(new_broker, store):
    broker = new_broker(settings=store.settings).start()
    topic = Topic(broker, store)
    topic.write(broker, 3)
    topic.until_offloaded(broker)
    broker.stop()
    topic.write(broker.start(), 1)
    topic.until_offloaded(broker)
    topic.lose(0)
    with Reader(broker.port) as reader:
        reader.send_fetch({("t", 0): 0})
        assert not reader.fetched()["t", 0].records
    topic.until_problem("the offsets 0 to 0")


def test_an_emptied_bucket_is_noticed_and_can_be_adopted_again(new_broker, request):
    server = RangeStore()
    request.addfinalizer(server.shutdown)
    broker = new_broker(settings=bucket_at(server.port)).start()
    topic = Topic(broker)
    topic.write(broker, 3)
    topic.until_offloaded(broker)
    topic.set("local.retention.bytes=-2")
    topic.write(broker, 1)
    topic.until_checked(broker)
    server.objects.clear()
    topic.until_problem("lacks the object")
    topic.set("local.retention.bytes=1")
    topic.write(broker, 1)
    topic.flowstone(f"tiered verify --adopt -c {properties_of(broker)}", status=5)
    assert local(broker) == [2, 3, 4]
    topic.flowstone("topics trim t --before 2 --yes")
    topic.flowstone(f"tiered verify --adopt -c {properties_of(broker)}")
    topic.until_offloaded(broker)
    topic.check(2)
    until(lambda: f"flowstone-topics/{topic.id}" in server.objects, what="the topic's description")


def test_the_status_has_the_answer_to_the_first_write(new_broker, request):
    server = RangeStore()
    request.addfinalizer(server.shutdown)
    server.refused_method = "PUT"
    broker = new_broker(settings=bucket_at(server.port)).start()
    topic = Topic(broker)
    topic.until_problem("AccessDenied")
    server.refused_method = ""
    topic.until_no_problem()


class Unlisted(dict):
    """The objects of a store whose listings lack all segments."""

    def copy(self):
        return {key: content for key, content in super().copy().items() if key.startswith("flowstone-")}


@pytest.mark.whole
def test_uploads_that_are_never_listed_fail_the_status(new_broker, request):
    server = RangeStore()
    request.addfinalizer(server.shutdown)
    server.objects = Unlisted()
    broker = new_broker(settings=bucket_at(server.port)).start()
    topic = Topic(broker)
    topic.write(broker, 3)
    topic.until_problem("lack the segments that were uploaded")
    server.objects = dict(server.objects.items())
    topic.until_offloaded(broker)
    topic.until_no_problem()


def test_a_long_name_neither_stops_a_sweep_nor_is_tiered_in_vain(new_broker, tmp_path):
    store = Directory(tmp_path / "store")
    broker = new_broker(settings=store.settings).start()
    topic, long = Topic(broker, store), "x" * 232
    assert "too long" in topic.flowstone.fails(f"topics create {long}x -c remote.storage.enable=true", 4)
    topic.flowstone(f"topics create {long} -c remote.storage.enable=true -c local.retention.ms=1")
    topic.flowstone.run(f"produce {long}", "a\n")
    topic.write(broker, 2)
    until(lambda: len(list(store.root.rglob("*.rsm-manifest"))) == 2, what="the uploads")
    for name in (long, "t"):
        topic.flowstone(f"topics delete {name}")
    until(lambda: not list(store.root.glob("[tx]*")), what="the sweeps")


def test_a_single_broker_with_a_store_keeps_the_reserve_that_local_retention_needs(new_broker, store):
    broker = new_broker(settings=store.settings).start()
    until((broker.data / "flowstone-reserve").exists, what="the reserve")


@pytest.mark.whole
def test_a_restored_topic_with_high_offsets_has_no_hole_and_uploads_each_segment_once(new_broker, tmp_path):
    store, start = Directory(tmp_path / "store"), 1 << 32
    broker = new_broker(settings=store.settings | dict.fromkeys(("remote.log.manager.task.interval.ms", "log.retention.check.interval.ms"), "3600000")).start()
    flowstone, home = Command(broker.bootstrap, *PATIENT), broker.data / "t-0"
    history = History(broker.bootstrap, "t")
    until((home / "partition.metadata").exists, what="the log")
    broker.stop()
    for file in home.glob("0*"):
        file.unlink()
    (home / f"{start:020}.log").touch()
    broker.start()
    flowstone(f"topics trim t -p 0 --before {start} --yes")
    flowstone.run("produce t", "a\n")
    flowstone("configs set --topic t segment.ms=1 local.retention.bytes=1")
    flowstone.fails(f"backup run {tmp_path}/backup --once", 0)
    flowstone("topics delete t")
    flowstone.fails(f"backup restore {tmp_path}/backup t", 0)
    broker.stop()
    broker.settings |= store.settings
    broker.start()
    flowstone.run("produce t", "b\n")

    def is_tiered():
        uploads = [(file.parent, file.name[:20]) for file in store.root.rglob("*.rsm-manifest")]
        assert len(uploads) == len(set(uploads))
        return history.describe()[0]["local_start"] > start

    until(is_tiered, what="local retention", pause=0.2)
    broker.stop()
    broker.start()
    for offset in ("beginning", start - 1):
        assert flowstone.run(f"consume t -p 0 --from {offset} --exit").stdout == "a\nb\n"
    flowstone(f"tiered verify -c {properties_of(broker)}")


@pytest.mark.whole
def test_a_broker_with_another_prefix_starts_no_second_store(s3_server, tmp_path):
    with closing(Cluster(tmp_path / "cluster", settings=Bucket(s3_server).settings)) as cluster:
        odd = cluster.brokers[-1]
        odd.settings["rsm.config.key.prefix"] = "other/"
        odd.configure(kafka=False)
        cluster.start()
        flowstone = History(cluster.bootstrap, "t").flowstone

        def is_claimed(prefix):
            return s3_server.request("GET", f"{prefix}flowstone-cluster")[0] == 200

        until(lambda: is_claimed(""), what="the cluster's object")
        until(lambda: "lacks the object" in odd.log_tail(200) or is_claimed("other/"), what="the broker's first calls")
        assert not is_claimed("other/")
        assert flowstone("tiered status", status=1)["brokers"][-1]["store"] == "failing"


@pytest.mark.parametrize("is_uploaded", [True, False])
def test_the_lost_oldest_segments_are_skipped_only_if_the_store_lacks_them(new_broker, store, is_uploaded):
    broker = new_broker(settings=store.settings).start()
    topic = uploaded(broker, store)
    topic.set("remote.log.copy.disable=true")
    broker.stop()
    if not is_uploaded:
        topic.lose(1)
    for base in (0, 1):
        (broker.data / f"t-0/{base:020}.log").unlink()
    # The broker does not know that it has checked the copies.
    (broker.data / "t-0/flowstone-remote-time").unlink(missing_ok=True)
    broker.start()
    if not is_uploaded:
        del topic.values[1]
    topic.check(0)
    until(lambda: local(broker) == ([2, 3] if is_uploaded else [1, 2, 3]), what="the removal of the empty files")
