"""Three brokers are offered more than they can carry (docs/memory.md). Each test prints its rates, which `-s` shows."""

import itertools
import os
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from confluent_kafka import Producer
from harness.cluster import Cluster

pytestmark = [pytest.mark.timing, pytest.mark.whole, pytest.mark.timeout(1200)]

MIB = 1 << 20
PARTITIONS = 600
SECONDS = float(os.environ.get("OVERLOAD_SECONDS", "300"))
GAP_MAX = 2
SMALL, LARGE = 100, 140_000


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


def gap_of(all_acks):
    """The longest time in which none of them got an acknowledgement."""
    times = sorted(moment for acks in all_acks for moment in acks.times)
    return max(later - earlier for earlier, later in itertools.pairwise(times))


def produce(cluster, topic, size, pause, is_over):
    """Keeps the queue of one producer full. The queue is small, or the producers would need more memory than the brokers."""
    producer, acks, value = Producer(cluster.client | {"queue.buffering.max.kbytes": 8192}), Acks(), bytes(size)
    for number in itertools.takewhile(lambda _: not is_over.is_set(), itertools.count()):
        try:
            producer.produce(topic, value, key=str(number), on_delivery=acks.delivered)
            producer.poll(0)
        except BufferError:
            producer.poll(0.05)
        if pause:
            producer.flush(GAP_MAX)
            time.sleep(pause)
    acks.times.append(time.monotonic())
    carried = acks.bytes
    assert producer.flush(60) == 0
    assert not acks.errors
    acks.bytes = carried
    return acks


def resident_bytes(node):
    """Without the program's own file."""
    lines = Path(f"/proc/{node.process.pid}/status").read_text().splitlines()
    return sum(int(line.split()[1]) for line in lines if line.startswith(("RssAnon", "RssShmem"))) * 1024


def offer(cluster, sizes, seconds):
    """Returns the acknowledged bytes a second, the longest gaps of the load and of another topic, and the most memory of a broker."""
    is_over, peak = threading.Event(), 0
    with ThreadPoolExecutor(len(sizes) + 1) as pool:
        try:
            load = [pool.submit(produce, cluster, "wide", size, 0, is_over) for size in sizes]
            other = pool.submit(produce, cluster, "other", SMALL, 0.05, is_over)
            end = time.monotonic() + seconds
            while time.monotonic() < end:
                time.sleep(1)
                peak = max(peak, *map(resident_bytes, cluster.brokers))
                assert cluster.replicated(), "an ISR has shrunk"
        finally:
            is_over.set()
        acks = [it.result() for it in load]
    return sum(it.bytes for it in acks) / seconds, gap_of(acks), gap_of([other.result()]), peak


@pytest.mark.parametrize(("mib", "busy"), [(256, 0), (2048, 0), (256, 2)], ids=["256_mib", "2_gib", "beside_busy_processes"])
def test_overload_slows_producers_down_and_stops_nothing(run_folder, name, mib, busy):
    # The disk could not hold all records.
    retention = {"log.segment.bytes": str(MIB), "log.retention.bytes": str(MIB), "log.retention.check.interval.ms": "1000", "log.segment.delete.delay.ms": "0"}
    with ExitStack() as stack:
        cluster = stack.enter_context(closing(Cluster(run_folder / name, settings=retention | {"flowstone.memory.bytes": str(mib * MIB)})))
        cluster.start()
        cluster.create_topic("wide", PARTITIONS)
        cluster.create_topic("other", 1)
        cluster.wait_until_whole()
        for _ in range(busy):
            process = stack.enter_context(subprocess.Popen([sys.executable, "-c", "while True: pass"]))
            stack.callback(process.kill)
        best = max(offer(cluster, [LARGE] * count, SECONDS / 15)[0] for count in (2, 8, 32))
        rate, gap, gap_of_other, peak = offer(cluster, [SMALL] * 4 + [LARGE] * 64, SECONDS)
    print(f"{rate / MIB:.0f} of at best {best / MIB:.0f} MiB/s; gaps of {gap:.1f} s and {gap_of_other:.1f} s; {peak // MIB} MiB")
    assert rate >= 0.8 * best
    assert max(gap, gap_of_other) <= GAP_MAX
    assert peak <= (mib + 64) * MIB
