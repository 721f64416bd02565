"""A replay from a store that is 30 ms away, beside bare GETs and a producer. As a program, it prints the figures of both stores."""

import fcntl
import hashlib
import hmac
import http.client
import itertools
import os
import shutil
import socket
import socketserver
import statistics
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager, suppress

import places  # First: it makes tools/testing/clients/harness importable.
from harness import s3
from harness.batch import batch
from harness.broker import Broker, Flowstone
from harness.command import PATIENT, Command
from harness.remote_reads import EARLIEST_LOCAL, RangeStore, Reader, bucket_at
from harness.requests import produce
from harness.tiered import MIB
from harness.until import until

# The port of a store, and a function that lists a directory.
Store = tuple[int, Callable[[str], list[str]]]

FOLDER = places.BENCH / "distant"
DELAY, SECONDS = 0.03, 3
# The p99 of one round is its 15 slowest requests, and varies by a factor of two.
ROUNDS = 5
# What was read ahead for a consumer that has gone fills the cache for so long. An earlier replay would be slow, and delay nobody.
AHEAD_KEPT_SECONDS = 10
# The topic lasts for one replay, and is 48 times as large as the broker's memory for it.
SEGMENTS, SEGMENT_MIB = 48, 64
# A segment rolls up to an eighth early, so only so many MiB are in each segment.
SEGMENT_MIB_MIN = SEGMENT_MIB * 7 // 8 - 1
# With `pretouch`, as in the packages. On a virtual machine, the first touch of a huge page stops the producer's shard for 5 ms.
MEMORY = {"flowstone.memory.bytes": str(1 << 30), "flowstone.shards": "2", "flowstone.memory.pretouch": "true"}


def on_another_host[T](work: Callable[[], T]) -> T:
    """Runs `work` in a thread that takes a CPU only while the broker and the producer need none. Its threads and processes inherit that."""

    def run() -> T:
        os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
        return work()

    with ThreadPoolExecutor(1) as pool:
        return pool.submit(run).result()


class DelayRequests(socketserver.BaseRequestHandler):
    """One connection through the proxy. The kernel passes the responses on, without a copy."""

    server: Proxy

    def handle(self) -> None:
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.server.upstream)) as store:
            for side in store, self.request:
                side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=self.pass_responses, args=(store.dup(), self.request.dup()), daemon=True).start()
            while request := self.request.recv(1 << 16):
                time.sleep(DELAY * request.startswith(b"GET /"))
                store.sendall(request)
            store.shutdown(socket.SHUT_RDWR)

    def pass_responses(self, store: socket.socket, client: socket.socket) -> None:
        out, into = os.pipe()
        fcntl.fcntl(into, fcntl.F_SETPIPE_SZ, MIB)
        with suppress(OSError), store, client, os.fdopen(out), os.fdopen(into, "w"):
            while left := os.splice(store.fileno(), into, MIB):
                while left:
                    left -= os.splice(out, client.fileno(), left)
            client.shutdown(socket.SHUT_RDWR)


class Proxy(socketserver.ThreadingTCPServer):
    daemon_threads, request_queue_size = True, 128
    upstream: int


@contextmanager
def in_memory() -> Iterator[Store]:
    """This bucket needs little CPU, like a store on other hosts."""
    with on_another_host(RangeStore) as server:
        server.delay = DELAY
        yield server.port, lambda directory: [key.rsplit("/", 1)[1] for key in list(server.objects) if key.startswith(directory)]
        server.shutdown()


@contextmanager
def on_seaweed() -> Iterator[Store]:
    """SeaweedFS behind a proxy."""
    with closing(on_another_host(lambda: s3.Seaweed(str(s3.WEED), FOLDER / "seaweed"))) as seaweed, Proxy(("127.0.0.1", 0), DelayRequests) as server:
        seaweed.wait()
        server.upstream = seaweed.port
        on_another_host(threading.Thread(target=server.serve_forever, daemon=True).start)
        yield server.server_address[1], seaweed.names
        server.shutdown()


def signed(port: int, path: str) -> dict[str, str]:
    """The headers of a GET, with AWS Signature Version 4."""
    date = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    headers, scope = {"host": f"127.0.0.1:{port}", "x-amz-content-sha256": "UNSIGNED-PAYLOAD", "x-amz-date": date}, f"{date[:8]}/us-east-1/s3/aws4_request"
    canonical = "\n".join(["GET", path, "", *map(":".join, headers.items()), "", ";".join(headers), "UNSIGNED-PAYLOAD"])
    key = f"AWS4{s3.SECRET_KEY}".encode()
    for part in *scope.split("/"), f"AWS4-HMAC-SHA256\n{date}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}":
        key = hmac.digest(key, part.encode(), "sha256")
    return headers | {"authorization": f"AWS4-HMAC-SHA256 Credential={s3.ACCESS_KEY}/{scope}, SignedHeaders={';'.join(headers)}, Signature={key.hex()}"}


def bare_rate(port: int, paths: list[str], connections: int, seconds: float = SECONDS) -> float:
    """The MB/s of GETs of 1 MiB."""
    ranges = itertools.cycle(
        [(path, signed(port, path) | {"range": f"bytes={at * MIB}-{at * MIB + MIB - 1}"}) for path in paths for at in range(SEGMENT_MIB_MIN)]
    )

    def read(_: int) -> int:
        buffer, total = bytearray(MIB), 0
        with closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
            while time.monotonic() < began + seconds:
                path, headers = next(ranges)
                connection.request("GET", path, headers=headers)
                assert connection.getresponse().readinto(buffer) == MIB
                total += MIB
        return total

    with ThreadPoolExecutor(connections) as pool:
        began = time.monotonic()
        return sum(pool.map(read, range(connections))) / (time.monotonic() - began) / 1e6


def sample(store: Callable[[], AbstractContextManager[Store]]) -> dict[str, float]:
    """The figures of a new broker with `in_memory` or `on_seaweed`."""
    shutil.rmtree(FOLDER, ignore_errors=True)
    FOLDER.mkdir(parents=True)
    try:
        with store() as (port, names), closing(Flowstone(FOLDER / "broker", settings=bucket_at(port) | MEMORY)) as broker:
            return measured(broker.start(), port, names)
    finally:
        shutil.rmtree(FOLDER)


def measured(broker: Broker, port: int, names: Callable[[str], list[str]]) -> dict[str, float]:
    """Fills a tiered topic, and replays it."""
    flowstone, writer, reader = Command(broker.bootstrap, *PATIENT), Reader(broker.port), Reader(broker.port)
    configs = ["remote.storage.enable=true", "retention.ms=-1", f"local.retention.bytes={MIB}", f"segment.bytes={SEGMENT_MIB * MIB}"]
    directory = "old-{id}/0".format(**flowstone(f"topics create old -p 1 --config {' --config '.join(configs)}"))
    flowstone("topics create new -p 1")
    large, small, records = batch([os.urandom(MIB // 8 - 100)]), batch([b"a"], timestamp=int(time.time() * 1000)), SEGMENTS * SEGMENT_MIB * 8

    def write(count: int) -> bool:
        with Reader(broker.port) as connection:
            return all(produce(connection, "old", large)[0] == 0 for _ in range(count))

    with ThreadPoolExecutor(8) as pool:
        assert all(pool.map(write, [records // 8 + 2] * 8))
    until(lambda: reader.offset("old", EARLIEST_LOCAL) > records - records // SEGMENTS, what="the uploads")
    tiered = reader.offset("old", EARLIEST_LOCAL)
    paths = [f"/{s3.BUCKET}/{directory}/{name}" for name in names(directory) if name.endswith(".log")]

    def replay() -> float:
        return float(flowstone(f"bench consume -t old --warm-up 500ms -s {SECONDS}s")["bytes_per_second"]) / 1e6

    def p99_beside(load: Callable[[], object]) -> float:
        with ThreadPoolExecutor() as pool:
            running = pool.submit(on_another_host, load)
            report = flowstone(f"bench produce -t new --rate 500 -i 64 --batch-bytes 2KiB --warm-up 500ms -s {SECONDS}s")
            running.result()
        assert report["requests"] > 1000
        return float(report["latency_ms"]["p99"])

    def local_wait(others: dict[tuple[str, int], int]) -> float:
        """The milliseconds of a fetch that finds a local record."""
        offset, began = produce(writer, "new", small)[1], time.monotonic()
        reader.send_fetch(others | {("new", 0): offset})
        assert reader.fetched()["new", 0].records
        return (time.monotonic() - began) * 1000

    bare, rate = {connections: bare_rate(port, paths, connections) for connections in (8, 32)}, replay()
    os.sync()
    rounds = []
    for _ in range(ROUNDS):
        time.sleep(AHEAD_KEPT_SECONDS - 2 * SECONDS)
        rounds.append([p99_beside(load) for load in (lambda: None, lambda: bare_rate(port, paths, 32, SECONDS + 0.5), replay)])
    idle, with_gets, with_replay = map(statistics.median, zip(*rounds, strict=True))
    waits = [(local_wait({}), local_wait({("old", 0): offset})) for offset in range(0, tiered, 64)]
    alone, together = (statistics.quantiles(it, n=10)[-1] for it in zip(*waits, strict=True))
    return {
        "mb_s": rate,
        "bare_8_mb_s": bare[8],
        "bare_32_mb_s": bare[32],
        "rate_by_bare": rate / bare[32],
        "p99_alone_ms": idle,
        "p99_beside_gets_ms": with_gets,
        "p99_ms": with_replay,
        # The store and the clients share this machine, so bare GETs delay the producer too.
        "p99_by_bare": with_replay / max(idle, with_gets),
        "local_alone_ms": alone,
        "local_with_remote_ms": together,
    }


if __name__ == "__main__":
    for store in (in_memory, on_seaweed) if s3.WEED else (in_memory,):
        print(f"{store.__name__}:", ", ".join(f"{key} {value:.2f}" for key, value in sample(store).items()))
