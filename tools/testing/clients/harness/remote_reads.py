"""Reads from tiered storage: a bucket whose reads hang on command, and fetches of several partitions by hand."""

import struct
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple
from urllib.parse import parse_qs, unquote, urlsplit

from harness import s3, wire
from harness.tiered import MIB, TIERED
from harness.until import HANG_MS
from harness.wire import array, int8, int32, int64, string

LATEST, EARLIEST, MAX_TIMESTAMP, EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING_UPLOAD = range(-1, -7, -1)
CORRUPT_MESSAGE, REQUEST_TIMED_OUT, KAFKA_STORAGE_ERROR = 2, 7, 56
Place = tuple[str, int]


def bucket_at(port: int) -> dict[str, str]:
    """The settings of a broker."""
    keys = {
        "s3.bucket.name": s3.BUCKET,
        "s3.endpoint.url": f"http://127.0.0.1:{port}",
        "aws.access.key.id": s3.ACCESS_KEY,
        "aws.secret.access.key": s3.SECRET_KEY,
    }
    return TIERED | {f"rsm.config.storage.{key}": value for key, value in keys.items()}


class RangeStore(s3.Memory):
    """A bucket in memory that serves ranges, and lists sizes."""

    def __init__(self) -> None:
        super().__init__()
        self.RequestHandlerClass = ServeRanges
        self.port = self.server_address[1]
        self.ranges: list[tuple[str, range]] = []
        self.listings: list[str] = []
        self.answers = threading.Event()
        self.answers.set()

    @contextmanager
    def hanging(self) -> Iterator[None]:
        """Reads of records and indexes wait."""
        self.answers.clear()
        try:
            yield
        finally:
            self.answers.set()

    def segments(self, topic: str) -> list[tuple[int, str]]:
        """The base offset and the `.log` object of each segment."""
        return sorted((int(key.split("/")[2][:20]), key) for key in list(self.objects) if key.startswith(f"{topic}-") and key.endswith(".log"))


class ServeRanges(s3.Serve):
    """The requests of one connection."""

    server: RangeStore

    def do_GET(self) -> None:
        url, objects = urlsplit(self.path), self.server.objects
        key, query = unquote(url.path).removeprefix(f"/{s3.BUCKET}/"), {name: values[0] for name, values in parse_qs(url.query).items()}
        if query:
            self.server.listings.append(query.get("prefix", ""))
            listed = [it for it in sorted(objects.copy().items()) if it[0].startswith(query.get("prefix", "")) and it[0] > query.get("start-after", "")]
            rows = "".join(f"<Contents><Key>{name}</Key><Size>{len(content)}</Size></Contents>" for name, content in listed)
            head, body = "200 -", memoryview(f"<ListBucketResult>{rows}</ListBucketResult>".encode())
        elif "Range" in self.headers and (whole := objects.get(key)):
            first, last = map(int, self.headers["Range"].removeprefix("bytes=").split("-"))
            body = memoryview(whole)[first : last + 1]
            head = f"206 -\r\nContent-Range: bytes {first}-{first + len(body) - 1}/{len(whole)}"
            self.server.ranges.append((key, range(first, last + 1)))
            self.server.answers.wait()
        else:
            self.serve()
            return
        time.sleep(self.server.delay)
        with suppress(ConnectionError):
            self.wfile.write(f"HTTP/1.1 {head}\r\nContent-Length: {len(body)}\r\n\r\n".encode())
            self.wfile.write(body)


class Fetched(NamedTuple):
    """One partition of a fetch response. An aborted transaction is a producer id and a first offset."""

    error: int
    aborted: list[tuple[int, int]]
    records: bytes

    def batches(self) -> Iterator[tuple[range, bytes]]:
        """Each batch with its offsets."""
        position = 0
        while position < len(self.records):
            base, length, delta = struct.unpack_from(">qi11xi", self.records, position)
            yield range(base, base + delta + 1), self.records[position : position + 12 + length]
            position += 12 + length


class Reader(wire.Connection):
    """A consumer. It opens a fetch session once `epoch` is 0."""

    session, epoch = 0, -1

    def send_fetch(self, offsets: dict[Place, int], wait_ms: int = HANG_MS, max_bytes: int = MIB, isolation: int = 0) -> None:
        """Fetch v11."""
        topics = [string(topic) + array([int32(index) + int32(-1) + int64(offset) + int64(-1) + int32(MIB)]) for (topic, index), offset in offsets.items()]
        limits = struct.pack(">iiiibii", -1, wait_ms, 1, max_bytes, isolation, self.session, self.epoch)
        self.frame(wire.header(wire.FETCH, 11) + limits + array(topics) + array([]) + string(""))

    def fetched(self) -> dict[Place, Fetched]:
        """Its response."""
        reply, found = self.reply(), {}
        error, self.session = struct.unpack(">8xhi", reply.take(14))
        assert (error, self.session != 0) == (0, self.epoch >= 0)
        self.epoch += self.epoch >= 0
        for _ in range(reply.int32()):
            topic = reply.string()
            for _ in range(reply.int32()):
                index, error = struct.unpack(">ih24x", reply.take(30))
                aborted, _ = reply.array(lambda: (reply.int64(), reply.int64())), reply.int32()
                found[topic, index] = Fetched(error, aborted, reply.data() or b"")
        return found

    def fetch(self, topic: str, offset: int, **options: int) -> Fetched:
        """Reads partition 0."""
        self.send_fetch({(topic, 0): offset}, **options)
        return self.fetched()[topic, 0]

    def replay(self, topic: str, offset: int = 0) -> list[tuple[range, bytes]]:
        """The batches of partition 0, up to its end."""
        batches: list[tuple[range, bytes]] = []
        end = self.offset(topic, LATEST)
        while offset < end:
            fetched = self.fetch(topic, offset)
            assert fetched.error == 0
            batches += fetched.batches()
            offset = batches[-1][0].stop
        return batches

    def search(self, topic: str, timestamp: int, partition: int = 0, timeout_ms: int = HANG_MS) -> tuple[int, ...]:
        """ListOffsets v11: the error, the timestamp, the offset and the leader epoch."""
        asked = bytes([2, len(topic) + 1]) + topic.encode() + struct.pack(">biiqxx", 2, partition, -1, timestamp)
        reply = self.ask(wire.LIST_OFFSETS, 11, b"\0" + int32(-1) + int8(0) + asked + int32(timeout_ms) + b"\0")
        return struct.unpack(">hqqi", reply.raw[-25:-3])

    def offset(self, topic: str, timestamp: int, partition: int = 0) -> int:
        """The offset alone."""
        error, _, offset, _ = self.search(topic, timestamp, partition)
        assert error == 0
        return offset
