"""Three brokers are offered more than they can carry (docs/memory.md). Each test prints its figures, which `-s` shows."""

import itertools
import os
import shutil
import statistics
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest
from confluent_kafka import Producer
from harness.cgroups import MemoryCgroup, has_memory_cgroups
from harness.cluster import Cluster
from harness.command import Command
from harness.disks import mounted
from harness.until import HANG_SECONDS, until

pytestmark = [
    pytest.mark.timing,
    pytest.mark.whole,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(not has_memory_cgroups(), reason="needs root and a memory cgroup of version 1"),
]

MIB = 1 << 20
PARTITIONS = 600
SECONDS = float(os.environ.get("OVERLOAD_SECONDS", "300"))
# The best rate is the highest of these numbers of producers. Each runs for so long before the overload, and again after it:
# the speed of a shared machine drifts.
BEST_OF, BEST_SECONDS = (2, 8), min(15, SECONDS / 4)
GAP_MAX = 2
SMALL, LARGE = bytes(100), bytes(140_000)
QUEUE_RECORDS = 56
# What the manual plans for the connection and the socket buffers of a busy client.
BUSY_CLIENT_BYTES = (16 + 256) << 10
# Four producers of small records run beside all others. At full speed, Python would take the brokers' cores.
SMALL_PRODUCERS, SMALL_PER_SECOND = 4, 250


class Acks:
    """When records were acknowledged, and their bytes."""

    def __init__(self):
        self.times, self.bytes, self.errors = [time.monotonic()], 0, Counter()

    def delivered(self, error, message):
        if error:
            self.errors[error.name()] += 1
            return
        self.bytes += len(message)
        if time.monotonic() - self.times[-1] > 0.01:
            self.times.append(time.monotonic())

    def gap(self):
        """The longest time without an acknowledgement, up to now. Prints when it began."""
        gap, began = max((later - earlier, earlier) for earlier, later in itertools.pairwise([*self.times, time.monotonic()]))
        print(f"a gap of {gap:.1f} s began after {began - self.times[0]:.1f} s")
        return gap


def finish(producers, acks):
    """Returns the acknowledged bytes and the longest gap. All records that are still queued must be acknowledged too."""
    found = acks.bytes, acks.gap()
    assert [producer.flush(60) for producer in producers] == [0] * len(producers)
    assert not acks.errors
    return found


def keep_full(cluster, count, is_over):
    """The queues of `count` producers are always full. They are small, or the producers would need more memory than the brokers."""
    large, small = [Producer(cluster.client) for _ in range(count)], [Producer(cluster.client) for _ in range(SMALL_PRODUCERS)]
    acks, keys, rounds, began = Acks(), map(str, itertools.count()), 0, time.monotonic()
    while not is_over.wait(0.02):
        for producer in large:
            producer.poll(0)
            # Filling all queues at once would keep this thread from seeing acknowledgements.
            for _ in range(min(QUEUE_RECORDS - len(producer), 256 // count)):
                producer.produce("wide", LARGE, key=next(keys), on_delivery=acks.delivered)
        due = int((time.monotonic() - began) * SMALL_PER_SECOND)
        for producer in small:
            producer.poll(0)
            for _ in range(rounds, due):
                producer.produce("wide", SMALL, key=next(keys), on_delivery=acks.delivered)
        rounds = due
    return finish(large + small, acks)


def trickle(cluster, is_over):
    """A producer of another topic sends one record after the other."""
    producer, acks = Producer(cluster.client), Acks()
    while not is_over.wait(0.05):
        producer.produce("other", SMALL, on_delivery=acks.delivered)
        producer.flush(60)
    return finish([producer], acks)


def offer(cluster, cgroups, count, seconds):
    """Measures the acknowledged bytes a second, the longest gaps, and the most memory of a broker."""
    is_over, used = threading.Event(), []
    with ThreadPoolExecutor() as pool:
        try:
            load, other = pool.submit(keep_full, cluster, count, is_over), pool.submit(trickle, cluster, is_over)
            end = time.monotonic() + seconds
            while time.monotonic() < end:
                time.sleep(0.1)
                used += [cgroup.used() for cgroup in cgroups]
                assert all(broker.alive() for broker in cluster.brokers), "a broker was killed"
        finally:
            is_over.set()
        (carried, gap), (_, gap_of_other) = load.result(), other.result()
    sockets = max(sockets for _, sockets in used)
    return SimpleNamespace(rate=carried / seconds, gap=gap, gap_of_other=gap_of_other, peak=max(map(sum, used)), sockets=sockets)


def rates_without_overload(cluster, cgroups):
    return [offer(cluster, cgroups, count, BEST_SECONDS).rate for count in BEST_OF]


def limit_of(mib):
    return (mib + 64) * MIB


def start(stack, folder, mib, settings, disk_bytes=None):
    """Returns a cluster with both topics, and the cgroups of its brokers."""
    cgroups = [stack.enter_context(closing(MemoryCgroup(str(number), limit_of(mib)))) for number in range(3)]
    # The logs stay. The records of one run would leave no space for the next.
    stack.callback(lambda: [shutil.rmtree(data) for data in folder.glob("*/data")])
    cluster = Cluster(folder, settings=settings | {"flowstone.memory.bytes": str(mib * MIB)})
    for broker, cgroup in zip(cluster.brokers, cgroups, strict=True):
        broker.command = cgroup.inside(broker.command()).copy
        if disk_bytes:
            stack.enter_context(mounted(broker.data, disk_bytes))
    stack.enter_context(closing(cluster)).start()
    cluster.create_topic("wide", PARTITIONS)
    cluster.create_topic("other", 1)
    cluster.wait_until_whole()
    return cluster, cgroups


@pytest.mark.parametrize(("mib", "busy"), [(256, 0), (2048, 0), (256, 2)], ids=["256_mib", "2_gib", "beside_busy_processes"])
def test_overload_slows_producers_down_and_stops_nothing(run_folder, name, mib, busy):
    """SATURATED=1 says that other programs keep the machine busy already."""
    # The disk could not hold all records.
    retention = {"log.segment.bytes": str(4 * MIB), "log.retention.bytes": "1", "log.retention.check.interval.ms": "5000", "log.segment.delete.delay.ms": "0"}
    limit = limit_of(mib)
    with ExitStack() as stack:
        cluster, cgroups = start(stack, run_folder / name, mib, retention)
        for _ in range(0 if os.environ.get("SATURATED") else busy):
            process = stack.enter_context(subprocess.Popen([sys.executable, "-c", "while True: pass"]))
            stack.callback(process.kill)
        # The first rates do not count: the brokers touch their memory for the first time, and neither roll nor delete a segment.
        rates_without_overload(cluster, cgroups)
        before = rates_without_overload(cluster, cgroups)
        it = offer(cluster, cgroups, 64, SECONDS)
        # Each replica has deleted about six segments.
        unremoved = len(list((run_folder / name).glob("*/data/wide-*/*.log.deleted"))) / (3 * PARTITIONS)
        after = rates_without_overload(cluster, cgroups)
        shrinks = [line for node in cluster.nodes.values() for line in node.log.read_text().splitlines() if "the ISR shrank" in line]
    best = max(map(statistics.mean, zip(before, after, strict=True)))
    print(f"\n{it.rate / MIB:.0f} of at best {best / MIB:.0f} MiB/s; gaps of {it.gap:.1f} s, and of {it.gap_of_other:.1f} s in another topic")
    print(f"{it.peak // MIB} of {limit // MIB} MiB; sockets had up to {it.sockets // MIB} MiB; {unremoved:.1f} deleted segments wait for each replica")
    assert not shrinks
    assert unremoved < 2, "retention does not keep up"
    assert it.rate >= 0.8 * best
    assert max(it.gap, it.gap_of_other) <= GAP_MAX
    assert it.peak <= limit


@pytest.mark.parametrize(
    "remedy", ["topics delete wide --yes", "configs set --topic wide retention.ms=1000", "topics trim wide --all --yes"], ids=["deletion", "retention", "trim"]
)
def test_overload_on_full_disks_stays_within_the_memory_and_each_remedy_frees_them(run_folder, name, remedy):
    def produce_and_measure():
        for producer in producers:
            producer.poll(0)
            for _ in range(min(QUEUE_RECORDS - len(producer), 4)):
                producer.produce("wide", LARGE, key=next(keys))
        used.extend(sum(cgroup.used()) for cgroup in cgroups)
        assert all(broker.alive() for broker in cluster.brokers), "a broker was killed"
        return min(free_bytes())

    def free_bytes():
        return [shutil.disk_usage(broker.data).free for broker in cluster.brokers]

    settings = {"auto.create.topics.enable": "false", "log.retention.check.interval.ms": "5000", "log.segment.delete.delay.ms": "10000"}
    keys, used = map(str, itertools.count()), []
    with ExitStack() as stack:
        cluster, cgroups = start(stack, run_folder / name, 256, settings, disk_bytes=1024 * MIB)
        producers = [Producer(cluster.client) for _ in range(64)]
        until(lambda: produce_and_measure() < MIB, what="a full disk")
        end = time.monotonic() + SECONDS / 10
        while time.monotonic() < end:
            produce_and_measure()
            time.sleep(0.05)
        limit = limit_of(256) + len(producers) * BUSY_CLIENT_BYTES
        print(f"\n{max(used) // MIB} of {limit // MIB} MiB")
        assert max(used) <= limit

        for producer in producers:
            producer.purge()
        # The first trim leaves out the partitions whose new leaders have no end offset yet (docs/repair.md).
        until(lambda: Command(cluster.bootstrap).run(remedy).returncode == 0, what=remedy)
        until(lambda: min(free_bytes()) > 512 * MIB, what="free space on all disks")
        producer, acks = Producer(cluster.client), Acks()
        producer.produce("other", LARGE, on_delivery=acks.delivered)
        assert producer.flush(HANG_SECONDS) == 0
        assert acks.bytes == len(LARGE), acks.errors
        cluster.wait_until_whole()
