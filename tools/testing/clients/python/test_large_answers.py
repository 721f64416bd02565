"""Small requests with large answers, or with much to decompress, stay within the memory of a Flowstone broker (docs/memory.md)."""

import contextlib
import itertools
import re
import resource
import selectors
import time
from compression import zstd
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness import wire
from harness.batch import batch, record
from harness.broker import Flowstone
from harness.cgroups import MemoryCgroup, has_memory_cgroups
from harness.command import PATIENT, Command
from harness.requests import create_topic, list_offset, produce
from harness.until import HANG_MS, HANG_SECONDS, until
from harness.wire import Connection, array, int8, int16, int32, string

MIB = 1 << 20
ALL_TOPICS = wire.header(wire.METADATA, 1) + int32(-1)


def new_node(new_broker, memory_mib, settings=None):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    usual = {"flowstone.shards": "1", "flowstone.memory.bytes": str(memory_mib * MIB), "log.retention.ms": "-1"}
    return new_broker(kind=Flowstone, settings=usual | (settings or {}))


def mib_of(node, name):
    """Without the pages of the program's file."""
    status = dict(re.findall(r"^(\w+):\s*(\d+) kB", Path(f"/proc/{node.process.pid}/status").read_text(), re.MULTILINE))
    return (int(status[name]) - int(status["RssFile"])) >> 10


def create_topics(client, names, partitions):
    # One request may cause at most 10,000 metadata records.
    for some in itertools.batched(names, 5000 // (partitions + 1), strict=False):
        topics = array(string(name) + int32(partitions) + int16(1) + array([]) + array([]) for name in some)
        reply = client.ask(wire.CREATE_TOPICS, 2, topics + int32(HANG_MS) + int8(0))
        reply.int32()
        assert {error for _, error, _ in reply.array(lambda reply=reply: (reply.string(), reply.int16(), reply.string()))} == {0}
    # The logs open in the background, and in no fixed order.
    for name, index in itertools.product(names, range(partitions)):
        until(lambda name=name, index=index: list_offset(client, name, -1, index)[0] == 0, what=f"the log of {name}-{index}")
    until(lambda: produce(client, names[-1], batch([b"first"]), partition=partitions - 1)[0] == 0)


def storm(node, count):
    """So many clients ask for all topics at the same moment. Each must get the whole response."""
    with contextlib.ExitStack() as stack, selectors.DefaultSelector() as selector:
        clients = [stack.enter_context(Connection(node.port)) for _ in range(count)]
        for client in clients:
            client.ask(wire.API_VERSIONS, 0)
            selector.register(client.socket, selectors.EVENT_READ)
        clients[0].frame(ALL_TOPICS)
        missing = dict.fromkeys((client.socket for client in clients), 4 + len(clients[0].reply().raw))
        node.pause()
        for client in clients:
            client.frame(ALL_TOPICS)
        node.go_on()
        while missing:
            ready = selector.select(HANG_SECONDS)
            assert ready, f"{len(missing)} clients get no answer"
            for key, _ in ready:
                received = len(key.fileobj.recv(MIB))
                assert received, "a client was disconnected"
                missing[key.fileobj] -= received
                if not missing[key.fileobj]:
                    del missing[key.fileobj]
                    selector.unregister(key.fileobj)


def test_many_requests_for_all_metadata_stay_within_the_memory(new_broker):
    node = new_node(new_broker, 64).start()
    with Connection(node.port) as client:
        create_topics(client, [f"{number:0249}" for number in range(700)], 1)
    storm(node, 1000)
    assert mib_of(node, "VmHWM") < 64 + 64 + 16


@pytest.mark.whole
@pytest.mark.timing
@pytest.mark.skipif(not has_memory_cgroups(), reason="needs root, and memory cgroups of version 1")
def test_a_producer_goes_on_while_5000_clients_get_the_metadata_of_10000_partitions(new_broker):
    node = new_node(new_broker, 256)
    with contextlib.closing(MemoryCgroup("storm", 640 * MIB)) as cgroup, contextlib.closing(node), ThreadPoolExecutor() as pool:
        command = cgroup.inside(node.command())
        node.command = lambda: command
        with Connection(node.start().port) as producer:
            create_topics(producer, [f"topic-{number}" for number in range(100)], 100)
            clients = pool.submit(storm, node, 5000)
            longest = 0
            while not clients.done():
                began = time.monotonic()
                assert produce(producer, "topic-0", batch([b"record"]))[0] == 0
                longest = max(longest, time.monotonic() - began)
                time.sleep(0.01)
            clients.result()
        print(f"the longest produce took {longest:.2f} s, and the peak was {mib_of(node, 'VmHWM')} MiB")
        assert longest < 3
        assert mib_of(node, "VmHWM") < 256 + 64 + 80


def test_searches_by_time_do_not_hold_a_long_record(new_broker):
    node = new_node(new_broker, 64).start()
    with Connection(node.port) as client:
        create_topic(client, "t", 1)
        assert produce(client, "t", batch([b""], attributes=4, payload=zstd.compress(record(0, bytes(100 * MIB)))), version=7) == (0, 0)

    def search(_):
        with Connection(node.port) as client:
            return list_offset(client, "t", 1)

    with ThreadPoolExecutor(12) as pool:
        assert set(pool.map(search, range(12))) == {(0, 1000, 0)}
    assert mib_of(node, "VmHWM") < 64


def test_the_cache_has_its_memory_only_while_a_topic_is_flushed(new_broker):
    node = new_node(new_broker, 512, {"flowstone.memory.pretouch": "true"}).start()
    flowstone = Command(node.bootstrap, *PATIENT)
    until(lambda: mib_of(node, "VmRSS") > 350, what="the touched cache")
    flowstone("topics create written -c flowstone.durability=written")
    until(lambda: mib_of(node, "VmRSS") < 150, what="the released cache")
    flowstone("topics create flushed")
    until(lambda: mib_of(node, "VmRSS") > 350, what="the touched cache")
