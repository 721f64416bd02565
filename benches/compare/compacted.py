"""The rows of compaction. Each fills a partition under `cleanup.policy=delete`, then changes the policy and waits for the cleaner."""

import contextlib
import struct
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import brokers
import jit
import measure
from brokers import Side
from clients import ClientFailed, blast
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource  # type: ignore[import-not-found]
from harness.broker import Broker
from harness.until import until
from places import DATA

PATIENCE_SECONDS = 300
SEGMENT_BYTES = 128 << 20
# The length of a batch, and its number of records.
BATCH_HEADER = struct.Struct(">8xi45xi")


@dataclass(frozen=True)
class Log:
    """The one partition of a topic. Its first records have each key once, and the others have random keys."""

    topic: str
    keys: int
    records: int
    value_bytes: int

    def fill(self, broker: Broker) -> None:
        """Writes the records."""
        blast("create", broker, topic=self.topic, partitions=1, config=f"segment.bytes={SEGMENT_BYTES}")
        blast("touch", broker, topic=self.topic)
        blast("keyed", broker, topic=self.topic, keys=self.keys, records=self.records, value_bytes=self.value_bytes, in_flight=32)

    def segments(self, broker: Broker) -> list[Path]:
        """The files of its segments. The last one is active, and is not compacted."""
        return sorted((broker.data / f"{self.topic}-0").glob("*.log"))

    def compact(self, broker: Broker) -> None:
        """Has all segments compacted but the active one, and waits for that."""
        active = self.segments(broker)[-1]
        configs = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0"}
        entries = [ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET) for key, value in configs.items()]
        admin = AdminClient({"bootstrap.servers": broker.bootstrap})
        for future in admin.incremental_alter_configs([ConfigResource("topic", self.topic, incremental_configs=entries)]).values():
            future.result()
        files = (active.with_name("flowstone-cleaner-checkpoint"), broker.data / "cleaner-offset-checkpoint")
        # The entry of each file begins like this, once the first dirty offset is that of the active segment.
        entries_when_clean = (f"\n{int(active.stem)} ", f"\n{self.topic} 0 {int(active.stem)}\n")
        until(lambda: any(file.exists() and entry in file.read_text() for file, entry in zip(files, entries_when_clean, strict=True)), PATIENCE_SECONDS)

    def check(self, broker: Broker) -> None:
        """Fails unless the compacted segments have one record for each key."""
        records = 0
        for segment in self.segments(broker)[:-1]:
            with segment.open("rb", buffering=0) as file:
                while header := file.read(BATCH_HEADER.size):
                    length, count = BATCH_HEADER.unpack(header)
                    records += count
                    file.seek(12 + length - BATCH_HEADER.size, 1)
        # Flowstone keeps the two records without a key that `touch` wrote.
        if records not in (self.keys, self.keys + 2):
            raise ClientFailed(f"{records} records are left of {self.keys} keys")


WARM_UP = Log("warm-up", 300_000, 2_500_000, 100)
USUAL = Log("usual", 1_000_000, 9_500_000, 100)
LARGE = Log("large", 10_000_000, 20_000_000, 20)


@contextlib.contextmanager
def broker_with(bench: Any, side: Side, log: Log) -> Iterator[Broker]:  # noqa: ANN401 (__main__.py imports this file)
    """A broker that has compacted one log, so that a JVM is warm, and that has the records of `log`."""
    broker = brokers.new(replace(side.kind, settings=side.kind.settings | {"log.cleaner.backoff.ms": "200"}))
    try:
        broker.start()
        bench.progress("warming up")
        WARM_UP.fill(broker)
        WARM_UP.compact(broker)
        bench.progress("writing")
        log.fill(broker)
        bench.feeder.fill()
        bench.feeder.order("give")
        bench.progress("compacting")
        yield broker
    finally:
        brokers.remove(broker)


def cost(bench: Any, side: Side, log: Log) -> dict[str, Any]:  # noqa: ANN401
    """What the compaction of a log takes: CPU time, and memory above what the broker had before."""
    with broker_with(bench, side, log) as broker:
        gb = sum(segment.stat().st_size for segment in log.segments(broker)[:-1]) / 1e9
        Path(f"/proc/{broker.pids[0]}/clear_refs").write_text("5")  # The peak of the resident memory begins anew.
        resident, before = measure.resident(broker.pids)[0], measure.look(broker.pids, bench.feeder.pids, DATA)
        watch = jit.Stopwatch(broker.pids)
        log.compact(broker)
        cpu = watch.read()
        spent = measure.between(before, measure.look(broker.pids, bench.feeder.pids, DATA))
        more_mib = (measure.resident(broker.pids)[1] - resident) / 2**20
        log.check(broker)
        figures = {"cpu_per_gb": cpu.work / gb, "box_per_gb": spent["box_cpu"] / gb, "mb_s": gb * 1e3 / spent["seconds"], "more_mib": more_mib}
        return figures | cpu.figures() | {key: spent[key] for key in ("seconds", "load", "is_spoiled", "foreign_cpu")} | {"raw": spent}
