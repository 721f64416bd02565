"""The rows of tiered storage on SeaweedFS. Each fills a local partition, turns tiering on, and then reads all records from the store."""

import contextlib
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import brokers
import measure
from brokers import Side
from clients import ClientFailed, blast, fill
from harness import aiven, s3
from harness.broker import Broker
from harness.command import PATIENT, Command
from harness.tiered import Bucket
from harness.until import until
from places import BENCH, CLIENT_CPU, DATA

FOLDER = BENCH / "seaweed"
BYTES, QUICK_BYTES = 1 << 30, 64 << 20
PATIENCE_SECONDS = 300


@contextlib.contextmanager
def seaweed() -> Iterator[s3.Seaweed]:
    """An empty store on the clients' CPU."""
    if not s3.WEED:
        raise ClientFailed("SeaweedFS is missing: run `setup.sh seaweedfs`")
    shutil.rmtree(FOLDER, ignore_errors=True)
    server = s3.Seaweed(s3.WEED, FOLDER)
    try:
        server.wait()
        subprocess.run(["taskset", "-apc", str(CLIENT_CPU), str(server.process.pid)], check=True, capture_output=True)
        yield server
    finally:
        server.close()
        shutil.rmtree(FOLDER)


def cost(bench: Any, side: Side) -> dict[str, Any]:  # noqa: ANN401 (__main__.py imports this file)
    """The CPU time for a GB that is uploaded and replayed. A first topic warms the broker up."""
    with seaweed() as server:
        settings = Bucket(server).settings
        settings = aiven.settings(settings) if side.kind.name == "kafka" else settings
        with brokers.running(brokers.new(replace(side.kind, settings=side.kind.settings | settings))) as broker:
            upload_and_replay(bench, broker, server, "warm-up")
            return upload_and_replay(bench, broker, server, "measured")


def upload_and_replay(bench: Any, broker: Broker, server: s3.Seaweed, topic: str) -> dict[str, Any]:  # noqa: ANN401
    """The figures of one topic."""
    flowstone, folder = Command(broker.bootstrap, *PATIENT), broker.data / f"{topic}-0"
    flowstone(f"topics create {topic} -p 1 --config segment.bytes={128 << 20} --config retention.ms=-1")
    blast("touch", broker, topic=topic)
    fill(broker, topic, QUICK_BYTES if bench.is_quick else BYTES, in_flight=2, batch_bytes=64 << 10)
    subprocess.run(["sync"], check=True)
    segments = list(folder.glob("*.log"))
    others = [server.process.pid, *bench.feeder.pids]

    def upload() -> None:
        # Local retention by time also rolls the active segment, so that every record is read from the store.
        flowstone(f"configs set --topic {topic} remote.storage.enable=true local.retention.ms=1")
        until(lambda: not any(file.exists() for file in segments) and not list(folder.glob("*.deleted")), PATIENCE_SECONDS, "the upload")

    def spend(title: str, work: Callable[[], Any]) -> tuple[dict[str, Any], Any]:
        bench.progress(f"{topic}: {title}")
        bench.feeder.fill()
        bench.feeder.order("give")
        children, before = sum(os.times()[2:4]), measure.look(broker.pids, others, DATA)
        result = work()
        return measure.between(before, measure.look(broker.pids, others, DATA), sum(os.times()[2:4]) - children), result

    uploaded, _ = spend("uploading", upload)
    replayed, read = spend(
        "replaying", lambda: blast("fetch", broker, topic=topic, mode="once", connections=1, partition_bytes=1 << 20, seconds=PATIENCE_SECONDS)
    )
    written = blast("ends", broker, topic=topic)["records"]
    if read["records"] != written:
        raise ClientFailed(f"{read['records']} of {written} records were replayed")
    gb, both = read["bytes"] / 1e9, (uploaded, replayed)
    total = {key: sum(spent[key] for spent in both) for key in ("broker_cpu", "box_cpu", "seconds", "foreign_cpu")}
    return total | {
        "cpu_per_gb": total["broker_cpu"] / gb,
        "box_per_gb": total["box_cpu"] / gb,
        "upload_per_gb": uploaded["broker_cpu"] / gb,
        "replay_per_gb": replayed["broker_cpu"] / gb,
        "mb_s": gb * 1e3 / replayed["seconds"],
        "load": replayed["load"],
        "is_spoiled": any(spent["is_spoiled"] for spent in both),
        "raw": both,
    }
