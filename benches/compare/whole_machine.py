"""The rows of the whole machine's CPU time, from the first request until the drive has every record.

A broker that writes through the page cache leaves a part of its work to the kernel's threads, and on an encrypted drive also the cipher.
"""

import contextlib
import time
from dataclasses import dataclass, replace

import brokers
import drives
import measure
import steady
import stored
from clients import Blast, blast
from drives import Sample
from harness.until import until
from jit import Compilers
from places import DATA
from secured import Untyped

MEMORY = {"flowstone.memory.bytes": str(1 << 30)}
RUN_BYTES_MAX = 3e9


@dataclass(frozen=True)
class Saturation:
    """Batches of 16 KiB to 16 partitions, or keyed records to 100 partitions and their consumers."""

    has_keys: bool
    is_encrypted: bool

    def __call__(self, bench: Untyped, _row: object, side: brokers.Side) -> Sample:
        kind = replace(side.kind, settings=side.kind.settings | MEMORY) if side.kind.name == "flowstone" else side.kind
        drive = drives.encrypted(DATA / "data") if self.is_encrypted else contextlib.nullcontext()
        with drive, brokers.running(brokers.new(brokers.as_packaged(kind))) as broker:
            bench.feeder.fill()
            bench.feeder.order("give")
            bench.progress("warming up")
            compilers = Compilers(broker.pids, 1, bench.compile_seconds_max)
            while True:
                self.run(bench, side, broker)
                compilers.look()
                if not compilers.are_awaited():
                    break
            bench.progress("measuring")
            return self.run(bench, side, broker) | compilers.figures()

    def run(self, bench: Untyped, side: brokers.Side, broker: Untyped) -> Sample:
        topic = f"machine{time.monotonic_ns()}"
        if self.has_keys:
            steady.create_empty(broker, topic, 100, side)
            until(lambda: steady.end_offsets(broker, topic), what="a leader for each partition")
        else:
            steady.create(broker, topic, 16, side)
        stored.write_back(broker.data)
        load = {} if self.has_keys else {"connections": 16, "in_flight": 2, "batch_bytes": 16 << 10}
        with contextlib.closing(Blast("stream" if self.has_keys else "produce", broker, topic=topic, **load)) as client:
            pids = [client.pid, *bench.feeder.pids]
            first = client.ask("rate max" if self.has_keys else "")
            before = measure.look(broker.pids, pids, broker.data)
            while (last := client.ask())["bytes"] < RUN_BYTES_MAX and last["seconds"] < first["seconds"] + bench.seconds:
                bench.sleep(0.2)
            client.pause()
            stored.write_back(broker.data)
            spent = measure.between(before, measure.look(broker.pids, pids, broker.data))
        blast("delete", broker, topic=topic)
        until(lambda: not any(broker.data.glob(f"{topic}-*")), what="the removal of a deleted topic")
        gb = (last["bytes"] - first["bytes"]) / 1e9
        times = {"box_per_gb": spent["box_cpu"] / gb, "cpu_per_gb": spent["broker_cpu"] / gb, "kernel_per_gb": spent["kernel_threads_cpu"] / gb}
        figures = times | {"mb_s": 1000 * gb / spent["seconds"], "disk_written_per_byte": spent["disk"]["written"] / 1e9 / gb, "raw": spent}
        return figures | {key: spent[key] for key in ("load", "foreign_cpu", "is_spoiled")}
