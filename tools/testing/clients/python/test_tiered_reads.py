"""Reads across both tiers. Most tests note the answers of a local log, move its segments to the store, and ask again."""

import random
import re
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from confluent_kafka import AcknowledgeType, Producer, ShareConsumer
from harness import dead_letters, transactions
from harness import remote_reads as remote
from harness.broker import Flowstone, Kafka, chosen
from harness.command import PATIENT, Command
from harness.console import console, get
from harness.dev_cluster import dev_cluster
from harness.mirror import Mirror
from harness.remote_reads import RangeStore, Reader, bucket_at
from harness.tiered import MIB, History, encrypted
from harness.until import HANG_SECONDS, until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Apache Kafka needs a plugin")

SMALL = {"flowstone.memory.bytes": str(64 * MIB), "flowstone.shards": "2", "flowstone.shard.placement": "fixed", "log.cleaner.backoff.ms": "100"}
# Ten such records fill a segment.
VALUE_BYTES = 100_000


class Topic:
    """A topic with one record in each batch. It is local until `tier`."""

    def __init__(self, broker, name, partitions=1, options=f"--config segment.bytes={MIB}"):
        self.name, self.partitions = name, range(partitions)
        self.flowstone, self.reader = Command(broker.bootstrap, *PATIENT), Reader(broker.port)
        self.flowstone(f"topics create {name} -p {partitions} --config retention.ms=-1 {options}")
        self.producer = Producer({"bootstrap.servers": broker.bootstrap, "batch.num.messages": 1, "enable.idempotence": True, "message.max.bytes": 8 * MIB})

    def write(self, count, size=VALUE_BYTES, fields=lambda _: {}):
        for partition in self.partitions:
            for number in range(count):
                self.producer.produce(self.name, random.Random(number).randbytes(size // 2).hex(), partition=partition, **fields(number))
        assert self.producer.flush(HANG_SECONDS) == 0
        return self

    def tier(self, local_start):
        self.flowstone(f"configs set --topic {self.name} remote.storage.enable=true local.retention.bytes={VALUE_BYTES}")
        until(lambda: all(self.reader.offset(self.name, remote.EARLIEST_LOCAL, it) >= local_start for it in self.partitions), what="the local retention")
        return self


@pytest.fixture(scope="module")
def store():
    with RangeStore() as store:
        yield store
        store.shutdown()


@pytest.fixture(scope="module")
def node(store, run_folder):
    with closing(Flowstone(run_folder / "tiered-reads", bucket_at(store.port) | SMALL)) as node:
        yield node.start()


@pytest.fixture
def own_node(store, new_broker, name):
    return lambda settings: new_broker(settings=bucket_at(store.port) | SMALL | {"rsm.config.key.prefix": f"{name}/"} | settings).start()


@pytest.mark.parametrize("epoch", [-1, 0], ids=["without a session", "with a session"])
def test_all_partitions_progress_within_one_limit(node, store, name, epoch):
    """KAFKA-14915: only one remote partition of a fetch was read. KAFKA-19462, KAFKA-19795: responses exceeded fetch.max.bytes."""
    reader = Topic(node, name, 3).write(15).tier(10).reader
    offsets, reader.epoch = {(name, index): 0 for index in range(3)}, epoch
    with store.hanging():
        reader.send_fetch(offsets, max_bytes=250_000)
        until(lambda: len({key for key, _ in store.ranges if key.startswith(name)}) == 3, what="a read of each partition")
    while True:
        fetched = reader.fetched()
        assert 0 < sum(len(it.records) for it in fetched.values()) <= 250_000
        for place, answer in fetched.items():
            for batch, _ in answer.batches():
                assert batch.start == offsets[place]
                offsets[place] = batch.stop
        if set(offsets.values()) == {15}:
            break
        reader.send_fetch(offsets, max_bytes=250_000)


def test_a_fetch_waits_for_the_store_but_local_records_do_not(node, store, name):
    """KAFKA-19599: consumers sent 9,000 fetches a second while they could not be served."""
    reader, local = Topic(node, name).write(15).tier(10).reader, Topic(node, f"local-{name}")
    with store.hanging():
        began = time.monotonic()
        assert reader.fetch(name, 0, wait_ms=0) == (0, [], b"")
        assert time.monotonic() - began >= 0.5
        reader.send_fetch({(name, 0): 0, (local.name, 0): 0})
        local.write(1)
        assert [bool(it.records) for it in reader.fetched().values()] == [False, True]
        assert reader.search(name, 0, timeout_ms=50)[0] == remote.REQUEST_TIMED_OUT
        assert reader.fetch(name, 10).records
    assert [it.start for it, _ in reader.fetch(name, 0, max_bytes=0).batches()] == [0]


def test_a_consumer_stops_at_damage_and_holes_until_the_objects_are_replaced(node, store, name):
    """Redpanda 15422: a reader was stuck on an object that another one had replaced."""
    topic = Topic(node, name).write(25)
    reader, whole = topic.reader, topic.reader.replay(name)
    topic.tier(20)
    (_, first), (_, second) = store.segments(name)
    good = store.objects[first]
    store.objects[first] = struct.pack(">q", 5) + good[8:]
    stem = second.removesuffix(".log")
    objects = {key: store.objects.pop(key) for key in list(store.objects) if key.startswith(stem)}
    began = time.monotonic()
    assert [reader.fetch(name, offset) for offset in (0, 10)] == [(remote.CORRUPT_MESSAGE, [], b""), (remote.KAFKA_STORAGE_ERROR, [], b"")]
    assert time.monotonic() - began >= 0.8, "errors are paced"
    assert reader.offset(name, remote.EARLIEST) == 0

    old, new = stem[-22:], "Zmxvd3N0b25lLXRlc3QtMQ"
    store.objects |= {first: good} | {key.replace(old, new): content.replace(old.encode(), new.encode()) for key, content in objects.items()}
    until(lambda: reader.fetch(name, 10).error == 0, what="a new listing")
    assert reader.replay(name) == whole


def test_gaps_of_a_formerly_compacted_topic_are_passed(node, name):
    """KAFKA-15388: reads were stuck in a gap at the end of a segment."""
    topic = Topic(node, name).write(45, fields=lambda number: {"key": str(number if number % 10 < 6 else "same")})
    topic.flowstone(f"configs set --topic {name} cleanup.policy=compact min.cleanable.dirty.ratio=0")

    def firsts():
        return [next(topic.reader.fetch(name, offset, max_bytes=1).batches())[0].start for offset in (5, 6, 19, 27, 36)]

    until(lambda: firsts() == [5, 10, 20, 30, 39], what="the compaction")
    topic.flowstone(f"configs set --topic {name} cleanup.policy=delete")
    whole = topic.reader.replay(name)
    topic.tier(40)
    assert firsts() == [5, 10, 20, 30, 39]
    assert topic.reader.replay(name) == whole


def test_aborts_are_found_in_both_tiers_and_only_where_they_matter(node, store, name):
    """Redpanda 7043, KAFKA-17801: aborted records appeared where the tiers meet. KAFKA-16780: all later indexes were downloaded."""
    topic = Topic(node, name).write(1)
    short, long = (transactions.begin(node.bootstrap, f"{name}-{it}") for it in "ab")

    def end(producer, how):
        before = topic.reader.offset(name, remote.LATEST)
        how(producer, HANG_SECONDS)
        until(lambda: topic.reader.offset(name, remote.LATEST) > before, what="the marker")
        producer.begin_transaction()

    transactions.write(short, name, "committed")
    end(short, Producer.commit_transaction)
    topic.write(11)
    transactions.write(long, name, "aborted locally")
    transactions.write(short, name, "aborted two segments later")
    topic.write(20)
    end(short, Producer.abort_transaction)
    transactions.write(short, name, "committed locally")
    topic.write(12)
    end(short, Producer.commit_transaction)
    end(long, Producer.abort_transaction)

    def answers(*offsets):
        return [topic.reader.fetch(name, offset, max_bytes=1, isolation=1) for offset in offsets]

    def indexes():
        return {key for key, _ in store.ranges if key.startswith(name) and key.endswith(".indexes")}

    local = answers(0, 1, 14, 15, 36, 37)
    assert [[first for _, first in it.aborted] for it in local] == [[], [], [14], [15, 14], [15, 14], [14]]
    topic.tier(46)
    assert (answers(0), len(indexes())) == (local[:1], 0)
    assert (answers(1), len(indexes())) == (local[1:2], 1)
    assert answers(14, 15, 36, 37) == local[2:]
    assert [it for it in transactions.read(node.bootstrap, name) if len(it) < 100] == ["committed", "committed locally"]


def test_searches_by_time_equal_those_of_a_local_log(node, name):
    """Redpanda 18097, 28642: searches gave deleted offsets, or none."""
    times = [{3: 900, 12: 800, 17: 700, 33: 700}.get(number, 100 + number * 10 - number % 3 * 15) for number in range(35)]
    tiered, twin = (Topic(node, it).write(35, fields=lambda number: {"timestamp": times[number]}) for it in (name, f"twin-{name}"))
    reader, special = tiered.tier(30).reader, (remote.EARLIEST_LOCAL, remote.LATEST_TIERED, remote.EARLIEST_PENDING_UPLOAD)
    assert [[reader.offset(topic, it) for it in special] for topic in (name, twin.name)] == [[30, 29, 30], [0, -1, -1]]
    for start, latest in (0, 3), (4, 12), (13, 17), (18, 33):
        for topic in tiered, twin:
            topic.flowstone(f"topics trim {topic.name} --before {start} --yes")
        for at in remote.EARLIEST, remote.MAX_TIMESTAMP, 0, *range(95, 450, 25), 700, 701, 801, 901:
            assert reader.search(name, at) == reader.search(twin.name, at), (start, at)
        assert reader.offset(name, remote.MAX_TIMESTAMP) == latest


def test_readers_reserve_memory_first_and_leave_no_work_behind(node, store, name):
    """Redpanda 6111, 11914: readers at random places exhausted the memory, also after they had gone."""
    topic = Topic(node, name).write(125).tier(120)
    for base, _ in store.segments(name):
        topic.reader.fetch(name, base + 1, max_bytes=1)
    store.ranges.clear()
    with store.hanging():
        with ExitStack() as stack:
            readers = [stack.enter_context(Reader(node.port)) for _ in range(60)]
            for number, reader in enumerate(readers):
                reader.send_fetch({(name, 0): 2 * number}, wait_ms=0, max_bytes=1)
            assert {reader.fetched()[name, 0].error for reader in readers} == {0}
        # Each of these takes half a second of the broker's time. A read waits a second for its consumer.
        for _ in range(3):
            assert topic.reader.search(name, 0, timeout_ms=500)[0] == remote.REQUEST_TIMED_OUT
    assert topic.reader.fetch(name, 119, max_bytes=1).records
    assert 0 < sum(len(it) for _, it in set(store.ranges)) <= 5 * MIB, "a shard has 4 MiB for 12 MB of records"


@pytest.mark.whole
@pytest.mark.parametrize("chunk_bytes", [None, MIB // 4, 4 * MIB])
def test_many_readers_at_random_places_all_progress(own_node, name, tmp_path, chunk_bytes):
    encoded = encrypted(tmp_path, "a") | {"rsm.config.compression.enabled": "true", "rsm.config.chunk.size": str(chunk_bytes)}
    node = own_node(encoded if chunk_bytes else {"flowstone.shard.placement": "random"})
    topic = Topic(node, name, options=f"--config segment.bytes={16 * MIB} --config max.message.bytes={8 * MIB}")
    for _ in range(3):
        topic.write(100).write(1, 5 * MIB)
    # The last large record and these exceed a segment, so one ends behind that record wherever the others have rolled.
    whole = topic.write(120).reader.replay(name)
    topic.tier(303)

    def read(seed):
        with Reader(node.port) as reader:
            for offset in [*random.Random(seed).sample(range(303), 2), 100 if seed % 10 == 0 else 0]:
                fetched = until(lambda at=offset: list(reader.fetch(name, at).batches()), what="records")
                assert fetched == whole[offset : offset + len(fetched)]

    with ThreadPoolExecutor(100) as pool:
        list(pool.map(read, range(100)))
    assert topic.reader.replay(name) == whole
    status = dict(re.findall(r"(\w+):\s+(\d+) kB", Path(f"/proc/{node.process.pid}/status").read_text()))
    assert int(status["VmHWM"]) - int(status["RssFile"]) < (64 + 64) << 10


@pytest.mark.whole
def test_a_slow_consumer_gets_all_of_many_partitions_in_turn(own_node, name):
    topic = Topic(own_node({"flowstone.shards": "1"}), name, 70).write(3, 400_000).tier(2)
    reader, served = topic.reader, set()
    reader.epoch = 0
    # It never advances, so each partition always has records. Its first pauses outlast the reads that it has begun.
    for number in range(700):
        reader.send_fetch({} if number else {(name, index): 0 for index in topic.partitions}, max_bytes=4 * MIB)
        served |= {index for (_, index), it in reader.fetched().items() if it.records}
        if len(served) == 70:
            return
        time.sleep(1.2 * (number < 3))
    pytest.fail(f"only these partitions were served: {served}")


@pytest.mark.whole
def test_the_fetch_quota_slows_only_remote_reads(own_node, name):
    topic = Topic(own_node({"remote.log.manager.fetch.max.bytes.per.second": "1"}), name).write(15).tier(10)
    assert topic.reader.fetch(name, 0, max_bytes=1).records
    assert topic.reader.fetch(name, 1, wait_ms=0) == (0, [], b"")
    assert topic.reader.fetch(name, 10, wait_ms=0).records
    topic.flowstone(f"configs set --broker 1 remote.log.manager.fetch.max.bytes.per.second={1 << 30}")
    assert topic.reader.fetch(name, 1, wait_ms=5000).records


@pytest.mark.whole
def test_a_share_group_begins_by_duration_and_copies_a_dead_letter(node, store, name):
    now = int(time.time() * 1000)
    topic = Topic(node, name).write(35, fields=lambda number: {"timestamp": now - 7_200_000 * (number < 4), "key": str(number)}).tier(30)
    topic.flowstone(f"topics create dlq.{name} -p 1 --config errors.deadletterqueue.group.enable=true")
    topic.flowstone("features upgrade share.version=2 --yes")
    letters = f"errors.deadletterqueue.topic.name=dlq.{name} errors.deadletterqueue.copy.record.enable=true"
    topic.flowstone(f"configs set --group {name} share.auto.offset.reset=by_duration:PT1H {letters}")
    got = []
    with closing(ShareConsumer({"bootstrap.servers": node.bootstrap, "group.id": name, "share.acknowledgement.mode": "explicit"})) as member:

        def poll():
            for message in member.poll(0.1):
                got.append(message.offset())
                member.acknowledge(message, AcknowledgeType.REJECT if got[-1] == 15 else AcknowledgeType.ACCEPT)
            member.commit_sync()
            return got

        member.subscribe([name])
        until(poll, what="the first records")
        with store.hanging():
            used = node.cpu_seconds()
            for _ in range(20):
                poll()
            assert node.cpu_seconds() - used < 0.7, "the share fetch waits"
        until(lambda: 34 in poll(), what="the last record")
    assert got == list(range(4, 35))
    assert [(key, len(value)) for key, value, _ in dead_letters.read(node.bootstrap, f"dlq.{name}", 1)] == [(b"15", VALUE_BYTES)]


@pytest.mark.whole
def test_no_tool_takes_a_slow_store_for_the_end(own_node, new_broker, store, name, tmp_path, monkeypatch):
    source, target = own_node({"remote.fetch.max.wait.ms": "1"}), new_broker().start()
    topic, copies = Topic(source, name).write(25), Command(target.bootstrap, *PATIENT)
    consume = "consume {} --from beginning --exit"
    whole = topic.flowstone.run(consume.format(name)).stdout
    topic.tier(20)
    clusters = {"a": {"bootstrap.servers": source.bootstrap}, "b": {"bootstrap.servers": target.bootstrap}}
    mirror = Mirror(tmp_path / "mm2.properties", clusters, {"a->b.enabled": "true", "topics": name, "mode": "exact", "replication.factor": "1"})
    with store.hanging(), console(topic.flowstone) as url:
        until(lambda: "has not sent" in get(f"{url}records?topic={name}&offset=0")[1], what="the console's warning")
    monkeypatch.setattr(store, "delay", 1.2)
    mirror.start()
    try:
        with ThreadPoolExecutor() as pool:
            backup, consumed = pool.map(topic.flowstone.run, [f"backup run {tmp_path}/backup --once --topics {name}", consume.format(name)])
        until(mirror.has_caught_up, pause=0.5)
    finally:
        mirror.stop()
    assert (backup.returncode, whole.count("\n")) == (0, 25)
    copies(f"backup restore {tmp_path}/backup {name}")
    assert [it.stdout == whole for it in (consumed, copies.run(consume.format(name)), copies.run(consume.format(f"a.{name}")))] == [True] * 3


@pytest.mark.whole
def test_followers_serve_remote_records(store, name, tmp_path):
    """KIP-392."""
    settings = bucket_at(store.port) | {"rsm.config.key.prefix": f"{name}/"}
    with dev_cluster(tmp_path / "data", *(f"--set={key}={value}" for key, value in settings.items())) as (bootstrap, _):
        history = History(bootstrap, name, options="-p 1 --replication-factor 3")
        history.write(4 * MIB)
        until(lambda: not list(tmp_path.glob(f"**/{name}-0/{0:020}.log")), what="the local retention of all replicas")
        first = [Reader(int(address.split(":")[1])).fetch(name, 0, max_bytes=1) for address in bootstrap.split(",")]
        assert first[0].records
        assert first == [first[0]] * 3
        history.check("librdkafka")
