"""The rows of one broker whose drive is the limit: a cloud volume at its quotas, and a drive that stalls."""

import contextlib
import time
from dataclasses import dataclass, replace

import brokers
import drives
import measure
import steady
import stored
from clients import DEFAULT_BATCHES, Blast
from drives import VOLUME, Sample
from harness.until import until
from places import DATA
from secured import Untyped

TOPIC = "volume"


@dataclass(frozen=True)
class Saturation:
    """Each connection has five requests in flight, and each request has `batches` batches.

    The connections keep to their own partitions. Otherwise they would run in step, and their batches would share a write.
    """

    partitions: int
    connections: int
    batch_bytes: int
    batches: int = 1

    def __call__(self, bench: Untyped, _row: object, side: brokers.Side) -> Sample:
        bench.feeder.order("give")
        load = {"connections": self.connections, "in_flight": 5, "batch_bytes": self.batch_bytes, "batches": self.batches, "stick": True}
        seconds = 8 if bench.is_quick else 14
        with drives.with_quota(DATA / "data", VOLUME), brokers.running(brokers.new(drives.kind_of(side))) as broker:
            steady.create(broker, TOPIC, self.partitions, side)
            with contextlib.closing(Blast("produce", broker, topic=TOPIC, **load)) as producer:
                # The page cache fills, or a new journal grows to its size. On the slowed volume, that takes up to 20 s.
                bench.progress("warming up")
                bench.sleep(2 * seconds)
                before = counters(broker, producer)
                bench.progress("measuring")
                bench.sleep(seconds)
                grown = {key: value - before[key] for key, value in counters(broker, producer).items()}
        bandwidth = VOLUME.mb_s * 1e6 * grown["seconds"]
        shares = {
            "stored_share": 100 * grown["stored"] / bandwidth,
            "acknowledged_share": 100 * grown["acknowledged"] / bandwidth,
            "requests_share": 100 * grown["writes"] / VOLUME.requests_s / grown["seconds"],
        }
        return drives.sample_of(shares | {"disk_written_per_byte": grown["written"] / grown["stored"] if grown["stored"] else None, "raw": grown})


def counters(broker: Untyped, producer: Blast) -> dict[str, float]:
    found: dict[str, float] = {"stored": stored.of_topic(broker.data, TOPIC)} | measure.disk(broker.data)
    return found | {"acknowledged": producer.ask()["bytes"], "seconds": time.monotonic()}


def stall(bench: Untyped, _row: object, side: brokers.Side) -> Sample:
    """20 MB/s while the drive stands still for 3 s, in which each segment becomes full. Before the drive answers again, the broker is killed."""
    partitions, bytes_s, seconds = 4, 20e6, 3
    bench.feeder.order("give")
    with drives.mounted(DATA / "data", 2) as drive, brokers.running(brokers.new(drives.kind_of(side))) as broker:
        touched = steady.create(broker, TOPIC, partitions, replace(side, topic=side.topic | {"segment.bytes": str(8 << 20)}))
        load = DEFAULT_BATCHES | {"connections": 4, "in_flight": 50, "rate": bytes_s / DEFAULT_BATCHES["batch_bytes"]}
        with contextlib.closing(Blast("produce", broker, topic=TOPIC, **load)) as producer:
            bench.sleep(2 * bench.seconds)
            drive.stall(seconds + 1)
            first = producer.ask()
            bench.sleep(seconds)
            last = producer.ask()
            broker.kill()
        broker.start()
        kept = until(lambda: steady.end_offsets(broker, TOPIC), what="the end offsets after the restart")
    share = 100 * (last["bytes"] - first["bytes"]) / bytes_s / (last["seconds"] - first["seconds"])
    return drives.sample_of({"acknowledged_share": share, "lost": max(0, touched + last["records"] - kept["records"]), "raw": last | kept})
