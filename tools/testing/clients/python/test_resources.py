"""What clients cost a Flowstone broker: memory, reads from disk, threads, and the load of single shards."""

import contextlib
import gzip
import itertools
import os
import re
import resource
import selectors
import shutil
import socket
import ssl
import subprocess
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness import wire
from harness.batch import batch, record
from harness.broker import Flowstone
from harness.command import PATIENT, Command
from harness.places import REPO, free_port
from harness.requests import create_topic, fetch, produce
from harness.until import HANG_MS, until
from harness.wire import Connection, array, data, int8, int16, int32, int64, string

KIB, MIB = 1 << 10, 1 << 20
LIMIT = 256 * MIB
ALTER_CONFIGS = 33


@pytest.fixture
def make_node(new_broker):
    def make(settings=None):
        port = free_port()
        usual = {
            "flowstone.metrics.listener": f"127.0.0.1:{port}",
            "flowstone.shards": "2",
            "flowstone.shard.placement": "fixed",
            "flowstone.memory.bytes": str(LIMIT),
            "log.retention.ms": "-1",
        }
        node = new_broker(kind=Flowstone, settings=usual | (settings or {}))
        node.metrics_url = f"http://127.0.0.1:{port}/metrics"
        return node

    return make


def metric(node, prefix):
    with urllib.request.urlopen(node.metrics_url) as page:
        return [float(line.split()[-1]) for line in page.read().decode().splitlines() if line.startswith(prefix)]


def of_process(node, file, name):
    return int(re.search(rf"^{name}:\s*(\d+)", Path(f"/proc/{node.process.pid}/{file}").read_text(), re.MULTILINE)[1])


def produce_frame(topic, batches, timeout_ms=HANG_MS):
    partitions = array(int32(partition) + data(records) for partition, records in batches)
    return data(wire.header(wire.PRODUCE, 3) + string(None) + int16(-1) + int32(timeout_ms) + array([string(topic) + partitions]))


def fetch_frame(topic, offsets, min_bytes=1, has_session=False):
    partitions = array(int32(partition) + int64(offset) + int64(0) + int32(MIB) for partition, offset in offsets)
    limits = int32(-1) + int32(2 * HANG_MS) + int32(min_bytes) + int32(50 * MIB) + int8(0)
    return data(wire.header(wire.FETCH, 7) + limits + int32(0) + int32(0 if has_session else -1) + array([string(topic) + partitions]) + array([]))


def with_batches_on_disk(node, count):
    """Partition 0 of topic `t` has `count` batches of 100 kB, none of them in memory."""
    with Connection(node.start().port) as client:
        create_topic(client, "t")
        records = batch([bytes(100_000)])
        assert all(produce(client, "t", records)[0] == 0 for _ in range(count))
    node.stop()
    with Connection(node.start().port) as client:
        until(lambda: fetch(client, "t", count)[0] == 0 and produce(client, "t", batch([b"first"]), partition=1)[0] == 0)
    return node


def test_a_fetch_that_waits_for_min_bytes_reads_once(make_node):
    node, small = with_batches_on_disk(make_node(), 8), batch([bytes(1000)])
    wanted = 8 * len(batch([bytes(100_000)])) + 30 * len(small)
    with Connection(node.port) as consumer, Connection(node.port) as producer:
        consumer.send(fetch_frame("t", [(0, 0), (1, 1)], min_bytes=wanted))
        before = of_process(node, "io", "read_bytes")
        assert all(produce(producer, "t", small, partition=1)[0] == 0 for _ in range(29))
        assert of_process(node, "io", "read_bytes") - before < 4 * wanted
        assert sum(metric(node, 'flowstone_memory_bytes{shard="0",kind="reads"') + metric(node, 'flowstone_memory_bytes{shard="1",kind="reads"')) < 100_000
        produce(producer, "t", small, partition=1)
        assert consumer.reply().left() > wanted


def test_consumers_that_replay_together_share_their_reads(make_node):
    node = with_batches_on_disk(make_node(), 400)
    before = of_process(node, "io", "read_bytes")
    with Connection(node.port) as client:
        for offset in range(0, 400, 10):
            (records,) = {fetch(client, "t", offset)[2] for _ in range(4)}
            assert len(records) > 1_000_000
    assert of_process(node, "io", "read_bytes") - before < 1.2 * 400 * 100_000


def test_batches_that_grow_by_recompression_stay_within_the_limit(make_node):
    node, partitions = make_node({"flowstone.memory.bytes": str(64 * MIB)}).start(), 150
    flowstone = Command(node.bootstrap, *PATIENT)
    flowstone(f"topics create t -p {partitions} -c compression.type=uncompressed")
    records = batch([b""], attributes=1, payload=gzip.compress(record(0, bytes(1_000_000))))
    with Connection(node.port) as client:
        for partition in range(partitions):
            until(lambda at=partition: fetch(client, "t", 0, partition=at)[0] == 0)
        client.send(produce_frame("t", [(partition, records) for partition in range(partitions)]))
        client.reply()
    assert [it["end"] for it in flowstone("topics describe t")[0]["partitions"]] == [1] * partitions
    assert of_process(node, "status", "VmHWM") - of_process(node, "status", "RssFile") < (64 + 64) * KIB


def test_all_of_many_shards_end_at_a_stop(make_node):
    assert make_node({"flowstone.shards": "8"}).start().stop() == 0


def test_slow_senders_take_no_threads(make_node):
    node, request = make_node().start(), produce_frame("t", [(0, batch([bytes(15_000)]))])
    with contextlib.ExitStack() as stack:
        senders = [stack.enter_context(Connection(node.port)) for _ in range(40)]
        create_topic(senders[0], "t")
        for sender in senders:
            sender.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sender.send(request[:5000])
        before = of_process(node, "status", "Threads")
        for at in range(5000, 5300):
            for sender in senders:
                sender.send(request[at : at + 1])
            time.sleep(0.003)
        assert of_process(node, "status", "Threads") < before + 20
        for sender in senders:
            sender.send(request[5300:])
            sender.reply()


@pytest.mark.parametrize(("kind", "spread"), [("small", [0, 4]), ("large", [2, 2]), ("compressed", [2, 2]), ("tls", [2, 2])])
def test_only_cheap_connections_move_to_the_shard_of_their_partition(make_node, kind, spread):
    node, port = make_node(), free_port()
    node.settings |= {
        "listeners": f"PLAINTEXT://127.0.0.1:{node.port},APPS://127.0.0.1:{port},CONTROLLER://127.0.0.1:0",
        "listener.security.protocol.map": f"PLAINTEXT:PLAINTEXT,APPS:{'SSL' if kind == 'tls' else 'PLAINTEXT'},CONTROLLER:PLAINTEXT",
        "ssl.keystore.location": str(REPO / "tls/tests/golden/stores/ec-pkcs12"),
        "ssl.keystore.password": "store-secret",
    }
    with Connection(node.start().port) as client:
        create_topic(client, "t")
    connections = "kafka_server_socket_server_metrics_connection_count"
    until(lambda: not any(metric(node, connections)))
    records = batch([b"x"], attributes=1, payload=gzip.compress(record(0, b"x"))) if kind == "compressed" else batch([bytes(140_000 if kind == "large" else 1)])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(Connection(port)) for _ in range(4)]
        until(lambda: sum(metric(node, connections)) == 4)
        # The broker closes a connection whose handshake waits for the requests of the others.
        for client in clients if kind == "tls" else ():
            client.socket = context.wrap_socket(client.socket)
        for client in clients:
            until(lambda: sum(metric(node, connections)) == 4)
            assert all(produce(client, "t", records)[0] == 0 for _ in range(66))
        assert sorted(metric(node, connections + '{listener="APPS"')) == spread


class Loads:
    """Clients that take much memory. Their connections stay open after their load has ended."""

    def __init__(self, node, disk):
        self.node, self.disk, self.is_over, self.connections = node, disk, threading.Event(), []
        self.large = batch([bytes(900_000)])
        with Connection(node.port) as client:
            for topic, count in [("wide", 100), ("calm", 4), ("busy", 4), ("keys", 4)]:
                create_topic(client, topic, count)
            wide = self.on_disk("wide", False)
            assert all(produce(client, "wide", self.large, partition=partition)[0] == 0 for _ in range(6) for partition in wide)

    def on_disk(self, topic, is_frozen):
        """The partitions of a topic on the disk that is frozen, or on the other."""
        return sorted(int(path.name.split("-")[1]) for path in (self.disk / "data" if is_frozen else self.node.data).glob(f"{topic}-*"))

    def connect(self):
        self.connections.append(connection := Connection(self.node.port))
        return connection

    def send_from_each(self, count, raw):
        with selectors.DefaultSelector() as selector:
            for _ in range(count):
                sender = self.connect().socket
                sender.setblocking(False)
                sender.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 128 * KIB)
                selector.register(sender, selectors.EVENT_WRITE, [memoryview(raw)])
            while selector.get_map():
                for key, _ in selector.select():
                    key.data[0] = key.data[0][key.fileobj.send(key.data[0]) :]
                    if not key.data[0]:
                        selector.unregister(key.fileobj)

    def frozen_disk(self):
        """The broker reads a producer's next request when the last one times out. Meanwhile the producer's TCP backs off for seconds."""
        batches = [(self.on_disk("busy", False)[0], self.large), (self.on_disk("busy", True)[0], batch([bytes(100)]))]
        request = produce_frame("busy", batches, timeout_ms=8000)
        subprocess.run(["fsfreeze", "--freeze", self.disk], check=True)
        self.send_from_each(120, request * 5)

    def stalled_consumers(self):
        wide = self.on_disk("wide", False)
        for number in range(500):
            offsets = [(partition, number % 6) for partition in wide[number % len(wide) :] + wide[: number % len(wide)]]
            self.connect().send(fetch_frame("wide", offsets if number % 4 < 2 else offsets[:1], has_session=number % 2 == 0) * 2)
        until(lambda: "does not read its response" in self.node.log.read_text())
        time.sleep(10)  # Memory that is not bounded grows meanwhile.

    def producers(self):
        self.send_from_each(2000, produce_frame("busy", [(self.on_disk("busy", False)[0], batch([bytes(60_000)]))]) * 5)

    def compaction(self):
        """The key map is as large as the offsets need, however few keys there are."""
        client, partition = self.connect(), self.on_disk("keys", False)[0]
        records = batch([b""] * 20_000, payload=b"".join(record(number, b"", int32(number)) for number in range(20_000)))
        configs = array(string(key) + string(value) for key, value in [("cleanup.policy", "compact"), ("segment.bytes", str(MIB))])
        assert all(produce(client, "keys", records, partition=partition)[0] == 0 for _ in range(60))
        client.ask(ALTER_CONFIGS, 0, array([int8(2) + string("keys") + configs]) + int8(0))
        until(lambda: produce(client, "keys", records, partition=partition) and any(metric(self.node, "flowstone_cleaner_written_bytes_total")), pause=1)

    def full_coordinator(self):
        """Commits offsets of new groups until the coordinator refuses, or has got more than the node's limit."""
        client, accepted = self.connect(), 0
        offsets = array([string("wide") + array(int32(partition) + int64(0) + string("m" * 4000) for partition in range(100))])
        for number in range(LIMIT // len(offsets) * 2):
            if client.ask(wire.OFFSET_COMMIT, 2, string(f"g{number}") + int32(-1) + string("") + int64(-1) + offsets).raw[-2:] != int16(0):
                break
            accepted += 1
        assert accepted > 0

    def well_behaved(self):
        """Writes and reads one record after the other. Returns the longest time for one."""
        client, partition, slowest = self.connect(), self.on_disk("calm", False)[0], 0
        for offset in itertools.takewhile(lambda _: not self.is_over.wait(0.05), itertools.count()):
            began, value = time.monotonic(), f"{offset:1000}".encode()
            assert produce(client, "calm", batch([value]), partition=partition) == (0, offset)
            assert value in fetch(client, "calm", offset, partition=partition)[2]
            slowest = max(slowest, time.monotonic() - began)
        return slowest


@pytest.fixture
def disk(run_folder, name):
    """A file system of its own, which may be frozen."""
    if os.geteuid() != 0 or not Path("/dev/loop-control").exists():
        pytest.skip("needs root and loop devices")
    image, mount = run_folder / f"{name}.img", run_folder / name
    mount.mkdir()
    subprocess.run(["mkfs.ext4", "-q", image, "4G"], check=True, capture_output=True)
    subprocess.run(["mount", "-o", "loop", image, mount], check=True)
    yield mount
    subprocess.run(["umount", "--lazy", mount], check=True)
    image.unlink()


LOADS = ["frozen_disk", "stalled_consumers", "producers", "compaction", "full_coordinator"]


@pytest.mark.whole
@pytest.mark.parametrize(("names", "shards"), [([name], 2) for name in LOADS] + [(LOADS, 2), (LOADS, 16)], ids=[*LOADS, "together", "16_shards"])
def test_resident_memory_stays_within_the_limit(disk, make_node, names, shards):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    node = make_node(
        {"flowstone.shards": str(shards), "socket.send.buffer.bytes": "102400", "log.cleaner.backoff.ms": "500", "offsets.topic.num.partitions": "1"}
    )
    node.settings |= {"log.dirs": f"{node.data},{disk / 'data'}", "cordoned.log.dirs": str(disk / "data")}
    with Connection(node.start().port) as client:  # The coordinator's log is on the healthy disk.
        until(lambda: client.ask(wire.FIND_COORDINATOR, 0, string("g")).int16() == 0 and any(node.data.glob("__consumer_offsets-*")))
    node.stop()
    del node.settings["cordoned.log.dirs"]
    loads, peak = Loads(node.start(), disk), 0
    with ThreadPoolExecutor(1 + len(names)) as pool:
        try:
            calm, running = pool.submit(loads.well_behaved), [pool.submit(getattr(loads, name)) for name in names]
            quiet = 0
            while quiet < 100:  # The sockets still have requests when a load has ended.
                # The program's own file does not count: an unoptimised build has 50 MiB more.
                peak = max(peak, (of_process(node, "status", "RssAnon") + of_process(node, "status", "RssShmem")) * KIB)
                quiet += all(load.done() for load in running)
                time.sleep(0.03)
            loads.is_over.set()
            slowest, *_ = [load.result() for load in [calm, *running]]
        finally:
            loads.is_over.set()
            subprocess.run(["fsfreeze", "--unfreeze", disk], check=False, capture_output=True)
            node.kill()
            shutil.rmtree(node.data)
            for connection in loads.connections:
                connection.socket.close()
    allowed = LIMIT + 64 * MIB + len(loads.connections) * 16 * KIB
    print(f"{peak // MIB} of {allowed // MIB} MiB; the slowest record took {slowest:.1f} s")
    assert peak <= allowed
