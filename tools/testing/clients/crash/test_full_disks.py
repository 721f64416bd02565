"""A node starts again and again on real file systems that are full."""

import errno
import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest
from harness.batch import batch
from harness.broker import Broker, Kafka, chosen
from harness.command import Command
from harness.requests import create_topic, fetch, produce
from harness.until import until
from harness.wire import Connection

pytestmark = [
    pytest.mark.skipif(chosen() is Kafka, reason="Apache Kafka takes a full directory offline"),
    pytest.mark.skipif(os.geteuid() != 0 or not Path("/dev/loop-control").exists(), reason="needs root and loop devices"),
]

SETTINGS = {"log.retention.ms": "-1"}  # The records have old times.
STARTS = 10
DISK_BYTES = 320 << 20  # XFS needs 300 MiB. The file is sparse.
FREE_BYTES = 20 << 20
VALUE = b"v" * 16_000
WAITS_SECONDS = 3  # A produce that takes longer waits for space.


@contextmanager
def small_disk(mount: Path, kind: str) -> Iterator[Path]:
    """A file system with about FREE_BYTES of free space. Yields a path on it for a log directory."""
    image = mount.with_suffix(".img")
    mount.mkdir()
    with image.open("wb") as file:
        file.truncate(DISK_BYTES)
    subprocess.run([f"mkfs.{kind}", "-q", *(["-m0", "-b4096"] if kind == "ext4" else []), image], check=True)
    subprocess.run(["mount", "-o", "loop", image, mount], check=True)
    try:
        space = os.statvfs(mount)
        with (mount / "other").open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, space.f_bavail * space.f_frsize - FREE_BYTES)
        yield mount / "data"
    finally:
        subprocess.run(["umount", "--lazy", mount], check=True)
        image.unlink()


def take_the_rest(data: Path) -> None:
    """Another program takes each free block."""
    with (data.parent / "other").open("ab") as file:
        for size in (1 << 20, 4096):
            try:
                while True:
                    os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise


def fill(broker: Broker, partition: int) -> int:
    """Produces until the disk is full. Returns the number of acknowledged records."""
    count = 0
    with Connection(broker.port, WAITS_SECONDS) as connection, suppress(TimeoutError):
        while produce(connection, "orders", batch([VALUE]), partition=partition)[0] == 0:
            count += 1
    return count


def end(broker: Broker, start: int) -> None:
    if start % 2:
        broker.kill()
    else:
        broker.stop()


def records(broker: Broker, partition: int) -> int:
    """The high watermark of a partition, once its first record can be read."""
    with Connection(broker.port) as connection:
        until(lambda: fetch(connection, "orders", 0, partition=partition, max_bytes=1)[2], what=f"a record of partition {partition}")
        high_watermark: int = fetch(connection, "orders", 0, partition=partition, max_bytes=1)[1]
    return high_watermark


def test_a_node_with_two_full_directories_serves_its_third(new_broker: Callable[..., Broker]) -> None:
    broker = new_broker(settings=SETTINGS)
    with ExitStack() as stack:
        full = [stack.enter_context(small_disk(broker.folder / kind, kind)) for kind in ("xfs", "ext4")]
        stack.callback(broker.close)
        broker.settings["log.dirs"] = ",".join(map(str, [broker.data, *full]))
        broker.start()
        with Connection(broker.port) as connection:
            create_topic(connection, "orders", 6)
        free, *others = (int(next(data.glob("orders-*")).name.removeprefix("orders-")) for data in [broker.data, *full])
        written = {partition: fill(broker, partition) for partition in others}
        for start in range(STARTS):
            end(broker, start)
            for data in full:
                take_the_rest(data)
            broker.start()
            with Connection(broker.port) as connection:
                assert produce(connection, "orders", batch([b"value"]), partition=free) == (0, start)
            for partition in others:
                assert records(broker, partition) >= written[partition] > 0
                written[partition] += fill(broker, partition)


@pytest.mark.parametrize("kind", ["xfs", "ext4"])
@pytest.mark.parametrize("has_other_writer", [False, True], ids=["alone", "beside-another-program"])
def test_a_node_whose_only_disk_is_full_starts_and_frees_it(new_broker: Callable[..., Broker], kind: str, has_other_writer: bool) -> None:
    broker = new_broker(settings=SETTINGS)
    with ExitStack() as stack:
        broker.data = stack.enter_context(small_disk(broker.folder / kind, kind))
        stack.callback(broker.close)
        broker.start()
        with Connection(broker.port) as connection:
            create_topic(connection, "orders", 1)
        written = fill(broker, 0)
        for start in range(STARTS):
            end(broker, start)
            if has_other_writer:
                take_the_rest(broker.data)
            broker.start()
            assert records(broker, 0) >= written > 0
            written += fill(broker, 0)
        if not has_other_writer:
            assert (broker.data / "__cluster_metadata-0" / f"{0:020}.log").stat().st_size > 2 << 20
        Command(broker.bootstrap)("topics delete orders")
        with Connection(broker.port) as connection:
            create_topic(connection, "next", 1)
            until(lambda: produce(connection, "next", batch([VALUE]))[0] == 0, what="a record in the freed space")
