"""The rows in which the disk is the limit: bytes written for a byte, and throughput as a share of a bare synchronous writer."""

import mmap
import os
import time
from pathlib import Path
from typing import Any

import steady
from brokers import Side
from places import BENCH

BARE_SECONDS = 3
BARE_FILE_BYTES = 1 << 30


class Produce(steady.Produce):
    """A closed loop of 16 connections that write batches of one size to all partitions in turn."""

    def __init__(self, batch_bytes: int, in_flight: int, partitions: int) -> None:
        connections = 16
        super().__init__(connections, in_flight, batch_bytes=batch_bytes)
        self.partitions = partitions
        self.bytes_in_flight = connections * in_flight * batch_bytes


def bare_mb_s(path: Path, write_bytes: int, seconds: float) -> float:
    """The MB/s of one writer with O_DIRECT and O_DSYNC on a preallocated file. Like a broker, it writes no block twice."""
    file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_DIRECT | os.O_DSYNC)
    try:
        with mmap.mmap(-1, write_bytes) as pages:
            pages.write(os.urandom(write_bytes))
            written = allocated = 0
            began = time.monotonic()
            while (took := time.monotonic() - began) < seconds:
                if written + write_bytes > allocated:
                    os.posix_fallocate(file, allocated, BARE_FILE_BYTES)
                    allocated += BARE_FILE_BYTES
                written += os.pwrite(file, pages, written)
        return written / took / 1e6
    finally:
        os.close(file)
        path.unlink()


def run(bench: object, row: Any, side: Side, broker: object, topic: str) -> dict[str, float]:  # noqa: ANN401 (rows.py imports this file)
    """Measures the bare writer with as many bytes in flight, then the row's load."""
    os.sync()
    bare = bare_mb_s(BENCH / f"bare-{os.getpid()}", row.load.bytes_in_flight, BARE_SECONDS)
    sample: dict[str, float] = steady.run(bench, row, side, broker, topic)
    return sample | {"bare_mb_s": bare, "disk_share": 100 * sample["mb_s"] / bare}
