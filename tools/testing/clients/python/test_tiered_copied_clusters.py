"""Disks that were copied while their brokers ran, and clusters that share a store or an id. The store is a directory."""

import re
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import wire
from harness.batch import batch
from harness.broker import Kafka, chosen, copy_of
from harness.command import PATIENT, Command
from harness.remote_reads import RangeStore, bucket_at
from harness.requests import fetch
from harness.tiered import Directory, properties_of
from harness.tiered_topic import Topic, is_refused, local
from harness.until import until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Apache Kafka needs a plugin")

OFFSET_OUT_OF_RANGE = 1


@pytest.fixture
def store(tmp_path):
    return Directory(tmp_path / "store")


def snapshot(broker, target):
    broker.pause()
    copy = copy_of(broker.data, target)
    broker.go_on()
    return copy


def until_written(store):
    """Until a broker has made a new token, and has written it to the store."""
    fence, seen = store.root / "flowstone-brokers/fence", set()
    until(fence.exists, what="the fence")
    until(lambda: seen.add(fence.read_text()) or len(seen) > 2, what="the next writes of the fence")


def put_back(broker, store, copy):
    until_written(store)
    broker.kill()
    shutil.rmtree(broker.data)
    copy.rename(broker.data)


def restore(broker, options=""):
    return f"tiered restore -c {properties_of(broker)} --yes {options}"


def offloaded(broker, store, count, **options):
    topic = Topic(broker, store, **options)
    topic.write(broker, count)
    topic.until_offloaded(broker)
    return topic


def test_old_metadata_deletes_nothing_and_a_restore_corrects_all_topics(new_broker, store, tmp_path):
    broker = new_broker(settings=store.settings).start()
    topic, off = offloaded(broker, store, 2), offloaded(broker, store, 2, name="off")
    later = Topic(broker, store, name="later", is_tiered=False)
    later.write(broker, 1)
    off.set("remote.storage.enable=false remote.log.delete.on.disable=true")
    topic.set("retention.bytes=300")
    until(lambda: not off.remote(), what="the end of tiering")
    copy = snapshot(broker, tmp_path / "copy")
    topic.set("retention.bytes=-1")
    for it in (off, later):
        it.set("remote.storage.enable=true")
    for it in (topic, off, later):
        it.write(broker, 5)
        it.until_offloaded(broker)
        it.values.pop()
    put_back(broker, store, copy)
    broker.start()
    topic.until_problem("flowstone tiered restore")
    # A topic without tiering shows that a retention check has passed.
    topic.set("retention.ms=1")
    plain = Topic(broker, name="plain", is_tiered=False)
    plain.set("retention.ms=1")
    plain.write(broker, 2)
    until(lambda: local(broker, "plain") == [2], what="a retention check")
    topic.flowstone(restore(broker, "t"))
    for it, start in ((topic, 0), (off, 1), (later, 0)):
        it.write(broker, 2)
        it.until_offloaded(broker)
        it.check(start)
    topic.until_no_problem()


def test_a_restore_names_what_was_deleted_after_the_copy(new_broker, store, tmp_path):
    broker = new_broker(settings=store.settings | {"flowstone.undelete.ms": "0"}).start()
    topic, gone = Topic(broker, store, local_bytes=-2), offloaded(broker, store, 2, name="gone")
    late = Topic(broker, store, name="late", local_bytes=-2, is_tiered=False)
    topic.write(broker, 4)
    until(lambda: topic.remote() == [0, 1, 2], what="the uploads")
    copy = snapshot(broker, tmp_path / "copy")
    topic.flowstone("topics trim t --before 2 --yes")
    topic.flowstone("topics delete gone --yes")
    late.set("remote.storage.enable=true local.retention.bytes=1")
    until(lambda: topic.markers() == [2] and not gone.remote(), what="the deletions")
    put_back(broker, store, copy)
    broker.start()
    topic.until_problem("If it has that copy, or replaces the original, run `flowstone tiered restore`")
    assert topic.flowstone.run(f"tiered discard late -c {properties_of(broker)} --dry-run").returncode == 0
    told = topic.flowstone.fails(restore(broker), 5)
    assert "`flowstone topics trim t -p 0 --before 2` deletes them again" in told
    assert "the store has nothing of the cluster's topic gone" in told
    late.write(broker, 2)
    late.until_offloaded(broker)


@pytest.mark.whole
def test_the_records_that_a_restore_brings_back_to_replicas_can_be_read(site, store, tmp_path):
    first, second = site.brokers
    topic = Topic(first, store, "--replica-assignment 1:2 -c min.insync.replicas=1", is_tiered=False)
    topic.write(first, 3)
    copies = [snapshot(host, tmp_path / f"copy-{host.number}") for host in site.brokers]
    topic.set("remote.storage.enable=true")
    topic.write(first, 3)
    topic.until_offloaded(first, second)
    until_written(store)
    for host, copy in zip((second, first), copies[::-1], strict=True):
        host.kill()
        shutil.rmtree(host.data)
        copy.rename(host.data)
    site.start(site.brokers)
    topic.set("retention.ms=1")
    until(lambda: local(first) == local(second) == [3], what="the outdated retention")
    leader = site.brokers[topic.flowstone("topics describe t")[0]["partitions"][0]["leader"] - 1]
    # A fetch must arrive while the leader's log starts again.
    with ThreadPoolExecutor() as pool, wire.Connection(leader.port) as connection:
        restored = pool.submit(topic.flowstone, f"tiered restore -c {first.properties} --yes")
        while not restored.done():
            fetch(connection, "t", 0)
        restored.result()
        assert fetch(connection, "t", 0)[0] != OFFSET_OUT_OF_RANGE
    topic.values.pop()
    topic.check(0)


@pytest.mark.parametrize("is_ahead", [True, pytest.param(False, marks=pytest.mark.whole)])
def test_a_restore_undoes_or_names_what_an_outdated_retention_has_deleted(new_broker, store, tmp_path, is_ahead):
    broker = new_broker(settings=store.settings).start()
    topic = Topic(broker, store, is_tiered=False)
    topic.write(broker, 3)
    copy = snapshot(broker, tmp_path / "copy")
    topic.set("remote.storage.enable=true")
    if is_ahead:
        topic.write(broker, 3)
    topic.until_offloaded(broker)
    put_back(broker, store, copy)
    broker.start()
    topic.set("retention.ms=1")
    until(lambda: local(broker) == [3], what="the outdated retention")
    question = topic.flowstone.fails(f"tiered restore -c {properties_of(broker)}", 1)
    assert f"below offset 3, perhaps by an outdated retention. Those in the store {'come back' if is_ahead else 'will be deleted'}" in question
    if is_ahead:
        assert [(it["start"], it["end"]) for it in topic.flowstone.changes(restore(broker))] == [(0, 5)]
        topic.values.pop()
        topic.write(broker, 2)
        topic.until_offloaded(broker)
        broker.kill()
        broker.start()
        topic.check(0)


@pytest.mark.whole
def test_a_log_that_ends_inside_a_batch_of_the_store_takes_the_stores_records(new_broker, store, tmp_path):
    broker = new_broker(settings=store.settings).start()
    topic = offloaded(broker, store, 2)
    broker.stop()
    copy = copy_of(broker.data, tmp_path / "copy")
    topic.timestamp += 10
    topic.send(broker.start(), batch([b"a", b"b"], timestamp=topic.timestamp))
    topic.values += ["a", "b"]
    topic.write(broker, 2)
    topic.until_offloaded(broker)
    put_back(broker, store, copy)
    with store.outage():
        topic.send(broker.start(), batch([b"stray"], timestamp=topic.timestamp))
    topic.until_problem("--prefer-store")
    topic.flowstone(restore(broker, "--prefer-store"))
    topic.values.pop()
    topic.check(0)


@pytest.mark.whole
def test_a_topic_that_was_undeleted_after_the_copy_keeps_the_cluster_from_the_store(new_broker, store, tmp_path):
    broker = new_broker(settings=store.settings).start()
    topic, deleted = offloaded(broker, store, 2), offloaded(broker, store, 3, name="u")
    topic.flowstone("configs set --brokers flowstone.undelete.ms=3600000")
    topic.flowstone("topics delete u --yes")
    copy = snapshot(broker, tmp_path / "copy")
    topic.flowstone("topics undelete u")
    put_back(broker, store, copy)
    broker.start()
    topic.until_problem("flowstone tiered restore")
    assert "topics undelete" in topic.flowstone.run(restore(broker, "t")).stderr
    topic.flowstone("configs set --brokers flowstone.undelete.ms=0")
    until(lambda: topic.flowstone.run(restore(broker, "t")).returncode == 0, what="the restore", pause=0.5)
    deleted.values.pop()
    deleted.check(0)


@pytest.mark.whole
def test_a_partition_that_was_added_after_the_copy_is_restored(new_broker, store, tmp_path):
    broker = new_broker(settings=store.settings).start()
    topic = offloaded(broker, store, 2)
    copy = snapshot(broker, tmp_path / "copy")
    topic.flowstone("topics alter t -p 2")
    topic.set("local.retention.ms=1")
    assert topic.flowstone.run("produce t -p 1", "added\n").returncode == 0
    until(lambda: topic.flowstone("topics describe t")[0]["partitions"][1]["local_start"] == 1, what="local retention", pause=0.2)
    put_back(broker, store, copy)
    topic.flowstone(restore(broker.start()))
    assert topic.flowstone.run("consume t -p 1 --from beginning --exit").stdout == "added\n"


@pytest.mark.parametrize("loss", ["disks", pytest.param("directory", marks=pytest.mark.whole)])
def test_records_in_the_place_of_the_stores_are_refused_also_after_a_restart(new_broker, store, tmp_path, loss):
    broker = new_broker(settings=store.settings).start()
    topic = offloaded(broker, store, 2)
    copy = snapshot(broker, tmp_path / "copy")
    topic.write(broker, 4)
    topic.until_offloaded(broker)
    if loss == "disks":
        put_back(broker, store, copy)
    else:
        broker.stop()
        shutil.rmtree(broker.data / "t-0")
    with store.outage():
        topic.send(broker.start(), batch([b"stray"], timestamp=topic.timestamp))
    topic.until_problem("--prefer-store")
    broker.stop()
    broker.start()
    topic.until_problem("--prefer-store")
    assert "--prefer-store" in topic.flowstone.fails(restore(broker), 1)
    assert [(it["action"], it["start"], it["end"]) for it in topic.flowstone.changes(restore(broker, "--prefer-store"))] == [("replace", 0, 5)]
    topic.values.pop()
    topic.write(broker, 1)
    topic.check(0)
    topic.until_no_problem()


@pytest.mark.whole
def test_a_copy_that_is_older_than_the_stores_start_continues(new_broker, store, tmp_path):
    broker = new_broker(settings=store.settings).start()
    topic = offloaded(broker, store, 2)
    topic.flowstone(
        "topics create frozen -c remote.storage.enable=true -c remote.log.copy.disable=true -c retention.ms=86400000 -c local.retention.ms=86400000"
    )
    copy = snapshot(broker, tmp_path / "copy")
    topic.write(broker, 5)
    topic.until_offloaded(broker)
    topic.flowstone("topics trim t -p 0 --before 4 --yes")
    until(lambda: topic.remote() == [4, 5], what="the deletions")
    put_back(broker, store, copy)
    topic.flowstone(restore(broker.start()))
    topic.values.pop()
    topic.write(broker, 1)
    topic.check(4)
    topic.until_no_problem()


def test_a_clone_of_a_running_broker_leaves_the_store_to_the_stopped_original(new_broker, store, tmp_path):
    original = new_broker(settings=store.settings).start()
    topic = offloaded(original, store, 3)
    clone = new_broker(settings=store.settings, data=snapshot(original, tmp_path / "copy"))
    until_written(store)
    original.stop()
    of_clone = Command(clone.start().bootstrap, *PATIENT)
    until(lambda: "give it a copy of the store" in of_clone.run("tiered status").stdout, what="the clone's problem", pause=0.2)
    topic.write(original.start(), 1)
    topic.until_offloaded(original)
    topic.check(0)


@pytest.fixture
def site(new_site, store):
    return new_site(["broker,controller", "broker"], store.settings)


@pytest.mark.whole
def test_one_outdated_broker_keeps_all_brokers_from_the_store_and_followers_take_the_stores_records(site, store, tmp_path):
    first, second = site.brokers
    topic = Topic(first, store, "--replica-assignment 1:2 -c min.insync.replicas=1")
    topic.write(first, 2)
    topic.until_offloaded(first, second)
    for host in (second, first):
        host.stop()
    copies = [copy_of(host.data, tmp_path / f"copy-{host.number}") for host in site.brokers]
    fence = store.root / "flowstone-brokers/fence"
    of_first = fence.read_text().splitlines()[1]
    site.start(site.brokers)
    topic.write(first, 4)
    topic.until_offloaded(first, second)
    until_written(store)
    for host, copy in zip((second, first), copies[::-1], strict=True):
        host.kill()
        shutil.rmtree(host.data)
        copy.rename(host.data)
    # As if the first broker had not run since the copy, and as if the offsets of the metadata log showed nothing.
    head, _, of_second = fence.read_text().splitlines()
    fence.write_text(f"{head.rpartition(' ')[0]} 0\n{of_first}\n{of_second}\n")
    with store.outage():
        site.start(site.brokers)
        topic.send(first, batch([b"stray"], timestamp=topic.timestamp))
        until(lambda: len(topic.flowstone("topics describe t")[0]["partitions"][0]["isr"]) == 2, what="the follower")
    topic.until_problem("--prefer-store")
    until(lambda: "cannot claim the store: another copy" in first.log_tail(500), what="the first broker's refusal")
    topic.flowstone(f"tiered restore -c {first.properties} --yes --prefer-store")
    topic.values.pop()
    topic.write(first, 2)
    topic.until_offloaded(first, second)
    topic.move_to(second)
    topic.check(0)


@pytest.mark.whole
def test_a_restored_follower_that_has_caught_up_reuses_no_offset_of_the_store(site, store, tmp_path):
    first, second = site.brokers
    topic = Topic(first, store, "--replica-assignment 1:2 -c min.insync.replicas=1")
    topic.write(first, 2)
    topic.until_offloaded(first, second)
    second.stop()
    topic.write(first, 1)
    topic.until_offloaded(first)
    first.stop()
    copies = [copy_of(host.data, tmp_path / f"copy-{host.number}") for host in site.brokers]
    site.start(site.brokers)
    topic.write(first, 4)
    topic.until_offloaded(first)
    until_written(store)
    for host, copy in zip((second, first), copies[::-1], strict=True):
        host.kill()
        shutil.rmtree(host.data)
        copy.rename(host.data)
    site.start(site.brokers)
    topic.until_problem("refuses records")
    until(lambda: len(topic.flowstone("topics describe t")[0]["partitions"][0]["isr"]) == 2, what="the follower")
    topic.move_to(second)
    # In an epoch that the store lacks, the new leader continues behind the store by itself.
    topic.values[-1:] = [] if is_refused(second) else ["refused"]
    topic.flowstone(f"tiered restore -c {first.properties} --yes")
    topic.write(second, 1)
    topic.check(0)


def test_a_restore_keeps_a_retention_that_the_store_confirms(new_broker, store, tmp_path):
    broker = new_broker(settings=store.settings).start()
    topic = offloaded(broker, store, 2, options="-p 1 -c retention.ms=86400000")
    put_back(broker, store, snapshot(broker, tmp_path / "copy"))
    broker.start()
    topic.until_problem("flowstone tiered restore")
    topic.flowstone(restore(broker))
    assert topic.flowstone("topics describe t")[0]["configs"]["retention.ms"] == "86400000"


@pytest.mark.parametrize("is_outdated", [False, True])
def test_the_object_of_0_3_0_counts_until_the_fence_replaces_it(new_broker, store, is_outdated):
    broker = new_broker(settings=store.settings).start()
    topic, fence = offloaded(broker, store, 2), store.root / "flowstone-brokers/fence"
    broker.stop()
    token, rest = fence.read_text().splitlines()[0].split(" ", 1)
    unknown = f"{'B' * 21}Q"
    fence.with_name("1").write_text(f"{unknown if is_outdated else token} {rest}\n")
    fence.unlink()
    broker.start()
    if is_outdated:
        topic.until_problem("give it a copy of the store")
    else:
        until(lambda: list(fence.parent.iterdir()) == [fence], what="the fence")


def test_an_object_of_0_3_0_no_longer_counts_beside_a_fence(new_broker, store):
    """A broker may end after it has written the fence, and before it has deleted the objects."""
    broker = new_broker(settings=store.settings).start()
    offloaded(broker, store, 2)
    broker.stop()
    fence = store.root / "flowstone-brokers/fence"
    token, rest = fence.read_text().splitlines()[0].split(" ", 1)
    fence.with_name("1").write_text(f"{'B' * 21}Q {rest}\n")
    broker.start()
    until(lambda: not fence.read_text().startswith(token), what="a new token in the fence")


@pytest.mark.whole
def test_a_restore_refuses_a_running_cluster_with_the_same_id(new_broker, store):
    original = new_broker(settings=store.settings).start()
    offloaded(original, store, 2)
    drill = new_broker(settings=store.settings).start()
    flowstone, meta = Command(drill.bootstrap, *PATIENT), drill.data / "meta.properties"
    drill.stop()
    meta.write_text(re.sub(r"cluster.id=.*\n", f"cluster.id={(store.root / 'flowstone-cluster').read_text()}", meta.read_text()))
    assert "still uses" in flowstone.fails(restore(drill.start()), 1)
    assert flowstone("topics list") == []


@pytest.mark.whole
def test_a_restore_takes_no_topic_of_a_longer_prefix_and_skips_no_damaged_end(new_broker, store):
    lost, other = (new_broker(settings=store.settings | {"rsm.config.key.prefix": prefix}).start() for prefix in ("prod-", "prod-eu-"))
    topic = offloaded(lost, store, 4)
    offloaded(other, store, 2, name="pay")
    lost.kill()
    new = new_broker(settings=lost.settings).start()
    flowstone = Command(new.bootstrap, *PATIENT)
    for suffix in ("rsm-manifest", "indexes"):
        file = max((store.root / f"prod-t-{topic.id}/0").glob(f"*.{suffix}"))
        content = file.read_bytes()
        file.unlink() if suffix == "indexes" else file.write_text("{")
        assert "Restore the segment" in flowstone.fails(restore(new), 5)
        file.write_bytes(content)
    assert [(it["topic"], it["end"]) for it in flowstone.changes(restore(new))] == [("t", 3)]


@pytest.fixture
def hanging(new_broker):
    """The topic `t` with two records, beside the topic `empty`. Their broker has started again, and its store hangs."""
    server = RangeStore()
    broker = new_broker(settings=bucket_at(server.port)).start()
    topic = offloaded(broker, None, 2)
    Topic(broker, name="empty")
    broker.stop()
    server.delay = 3600
    broker.start()
    until(lambda: topic.flowstone.run("consume t -p 0 --from 1 -n 1").returncode == 0, what="the leader")
    yield topic
    server.shutdown()


@pytest.mark.whole
def test_a_store_that_hangs_fails_the_status_and_costs_no_record_without_acks(hanging):
    topic = hanging
    for name, offset in (("empty", 0), ("t", 2)):
        assert topic.flowstone.run(f"produce {name} --acks 0", "unacknowledged\n").returncode == 0
        read = f"consume {name} -p 0 --from {offset} --exit"
        until(lambda read=read: topic.flowstone.run(read).stdout == "unacknowledged\n", what="the record", pause=0.2)
    assert topic.problems()


@pytest.mark.whole
def test_the_status_of_a_store_that_hangs_is_never_ok(hanging):
    assert hanging.problems()


@pytest.mark.whole
def test_a_broker_that_cannot_reach_the_store_does_not_stop_the_uploads_of_the_others(site, store, tmp_path):
    first, second = site.brokers
    topic = Topic(first, store, "--replica-assignment 1")
    until_written(store)
    for host in (second, first):
        host.stop()
    (tmp_path / "unmounted").mkdir()
    second.properties.write_text(second.properties.read_text().replace(str(store.root), str(tmp_path / "unmounted")))
    site.start(site.brokers)
    topic.write(first, 3)
    topic.until_offloaded(first)
    assert "another copy" not in topic.problems()
