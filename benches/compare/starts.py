"""Rows that are about starting: each starts brokers of its own, on an empty folder, and kills them.

Times count from before the process is made to the reply that a client waits for, so that everything in between is in them.
"""

import subprocess
import time
from pathlib import Path

import measure
from brokers import as_packaged, new, remove
from clients import MEGABYTES, Blast, blast, fill
from harness import wire
from places import DATA

PATIENCE_SECONDS = 300
SETTLE_SECONDS = 3
DROP_CACHES = Path("/proc/sys/vm/drop_caches")


def launch(broker):
    """Makes the process and returns when that was."""
    began = time.monotonic()
    with broker.log.open("ab") as log:
        broker.process = subprocess.Popen(broker.command(), stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=broker.folder)
    return began


def answers(broker, began):
    """Seconds to the first answer."""
    while time.monotonic() - began < PATIENCE_SECONDS:
        if not broker.alive():
            raise OSError(f"the broker ended while starting:\n{broker.log_tail()}")
        try:
            wire.api_versions(broker.port)
            return time.monotonic() - began
        except OSError:
            time.sleep(0.001)
    raise OSError(f"no answer within {PATIENCE_SECONDS} s")


def idle(bench, broker):
    """Share of a core that a broker uses when nobody asks anything, and its memory."""
    bench.sleep(SETTLE_SECONDS)
    before = measure.look(broker.pids, bench.feeder.pids, DATA)
    bench.sleep(bench.seconds)
    spent = measure.between(before, measure.look(broker.pids, bench.feeder.pids, DATA))
    rss, peak = measure.resident(broker.pids)
    return {"idle_percent": spent["broker_cpu_exact"] / spent["seconds"] * 100, "resident": rss, "resident_peak": peak, "raw_idle": spent}


def forget_caches():
    """Nothing that was written is in memory any more, as after a restart of the machine; only root may do that. Whether it was done."""
    subprocess.run(["sync"], check=True)
    try:
        DROP_CACHES.write_text("3")
    except PermissionError:
        return False
    return True


def told(figures):
    """A sample of these figures. Nobody else's time is taken off a start, so it is never spoiled, but its load is told."""
    with open("/proc/loadavg") as load:
        return figures | {"load": float(load.read().split()[0]), "is_spoiled": False}


def empty_start(bench, row, side):
    """From an empty folder to the first answer, then idle."""
    broker = new(side.kind)
    try:
        seconds = answers(broker, launch(broker))
        bench.progress("idle")
        return told({"start_seconds": seconds} | idle(bench, broker))
    finally:
        remove(broker)


def cold_read(bench, row, side):
    """A producer's p99 alone, and while somebody reads what is on disk only."""
    gb = 2 if bench.is_quick else 6
    batch_bytes = 64 << 10
    broker = new(as_packaged(side.kind))
    try:
        broker.start()
        blast("create", broker, topic="cold", partitions=16)
        blast("touch", broker, topic="cold", connections=4)
        bench.progress(f"writing {gb} GB")
        fill(broker, "cold", gb * 1e9, **MEGABYTES)
        broker.stop()
        is_cold = forget_caches()
        broker.start()
        blast("create", broker, topic="hot", partitions=16)
        blast("touch", broker, topic="hot", connections=4)
        bench.feeder.fill()
        bench.feeder.order("give")
        producer = Blast("produce", broker, topic="hot", connections=4, in_flight=50, batch_bytes=batch_bytes, rate=50e6 / batch_bytes)
        try:
            bench.progress("the producer alone")
            bench.sleep(bench.seconds)
            producer.ask()
            bench.sleep(bench.seconds)
            alone = producer.ask()["latency_us"]
            bench.progress("the producer beside a reader")
            began = time.monotonic()
            # The reader gives way on the CPU that the two clients share, so that the broker is what is measured.
            read = blast("fetch", broker, topic="cold", mode="once", connections=4, nice=True)
            seconds = time.monotonic() - began
            beside = producer.ask()["latency_us"]
            producer.stop()
        finally:
            producer.close()
        return told({
            "p99_alone_ms": alone["p99"] / 1000,
            "p99_beside_ms": beside["p99"] / 1000,
            "p99_factor": beside["p99"] / alone["p99"],
            "read_mb_s": read["bytes"] / 1e6 / seconds,
            "is_cold": is_cold,
            "raw": {"alone": alone, "beside": beside, "read": read},
        })
    finally:
        remove(broker)
