"""Rare requests and settings that users depend on. These tests show that Flowstone answers them as Apache Kafka does."""

import time

import lz4.frame
import pytest
import zstandard
from harness import wire
from harness.batch import batch, record
from harness.requests import create_topic, fetch, produce
from harness.until import HANG_MS, until
from harness.wire import Connection, array, data, int8, int16, int32, int64, string

DESCRIBE_LOG_DIRS = 35
OFFSET_OUT_OF_RANGE, UNKNOWN_TOPIC = 1, 3
LZ4, ZSTD = 3, 4
# Longer than a connection waits for a reply: a fetch that waits this long fails its test.
FOR_EVER_MS = 600_000


@pytest.fixture
def connection(broker):
    with Connection(broker.port) as connection:
        yield connection


@pytest.fixture
def topic(connection, name):
    return create_topic(connection, name, partitions=4)


def fetch_from_start(connection, partitions, wait_ms=FOR_EVER_MS, min_bytes=1, max_bytes=1 << 20):
    """Fetch v4 of (topic, partition) pairs, in their order: {(topic, partition): (error, bytes of records)}."""
    topics = array(string(topic) + array([int32(index) + int64(0) + int32(1 << 20)]) for topic, index in partitions)
    reply = connection.ask(wire.FETCH, 4, int32(-1) + int32(wait_ms) + int32(min_bytes) + int32(max_bytes) + int8(0) + topics)
    reply.int32()

    def answer():
        index, error, _, _ = reply.int32(), reply.int16(), reply.int64(), reply.int64()
        reply.array(lambda: (reply.int64(), reply.int64()))
        return index, (error, len(reply.data() or b""))

    return {(topic, index): found for topic, answers in reply.array(lambda: (reply.string(), reply.array(answer))) for index, found in answers}


def compressed(values, codec, compress):
    return batch(values, attributes=codec, payload=compress(b"".join(record(n, value) for n, value in enumerate(values))))


def test_expired_records_of_a_quiet_topic_are_deleted(new_broker, name):
    broker = new_broker(settings={"log.retention.check.interval.ms": "500", "log.initial.task.delay.ms": "0"}).start()
    with Connection(broker.port) as connection:
        create_topic(connection, name, partitions=1)
        for offset in range(40):
            assert produce(connection, name, batch([b"of 1970"])) == (0, offset)
        until(lambda: fetch(connection, name, 39)[0] == OFFSET_OUT_OF_RANGE, seconds=60, what="the deletion of the last record")


def test_a_batch_is_taken_however_well_it_compresses(connection, topic):
    values = [b"x" * 30_000] * 2_000
    records = compressed(values, ZSTD, zstandard.compress)
    assert sum(map(len, values)) > 2_000 * len(records)
    assert produce(connection, topic, records, version=7) == (0, 0)


def test_lz4_with_linked_blocks_is_refused(connection, topic):
    """Java's consumer cannot read it."""
    values = [b"x" * 1000] * 200
    assert produce(connection, topic, compressed(values, LZ4, lambda raw: lz4.frame.compress(raw, block_linked=True)))[0] != 0
    assert produce(connection, topic, compressed(values, LZ4, lambda raw: lz4.frame.compress(raw, block_linked=False))) == (0, 0)


def test_a_producer_goes_on_in_a_topic_that_was_created_again(connection, topic):
    assert produce(connection, topic, batch([b"a", b"b"], producer=7, epoch=0, sequence=0)) == (0, 0)
    reply = connection.ask(wire.DELETE_TOPICS, 1, array([string(topic)]) + int32(HANG_MS))
    assert (reply.int32(), reply.int32(), reply.string(), reply.int16()) == (0, 1, topic, 0)
    until(lambda: fetch(connection, topic, 0)[0] == UNKNOWN_TOPIC, what="the deletion")
    create_topic(connection, topic)
    assert produce(connection, topic, batch([b"c"], producer=7, epoch=0, sequence=2)) == (0, 0)


def test_an_empty_transactional_id_is_none(connection, topic):
    body = string("") + int16(-1) + int32(HANG_MS) + array([string(topic) + array([int32(0) + data(batch([b"a"]))])])
    reply = connection.ask(wire.PRODUCE, 3, body)
    assert (reply.int32(), reply.string(), reply.int32(), reply.int32()) == (1, topic, 1, 0)
    assert (reply.int16(), reply.int64()) == (0, 0)


def test_a_minimum_above_the_maximum_is_not_waited_for(connection, topic):
    records = batch([b"x" * 1000])
    for offset in range(4):
        assert produce(connection, topic, records) == (0, offset)
    found = fetch_from_start(connection, [(topic, 0)], min_bytes=1 << 20, max_bytes=2 * len(records))
    assert found == {(topic, 0): (0, 2 * len(records))}


def test_an_unknown_topic_does_not_end_the_wait_for_others(connection, topic):
    gone, began = (f"{topic}-gone", 0), time.monotonic()
    assert fetch_from_start(connection, [gone, (topic, 0)], wait_ms=500) == {gone: (UNKNOWN_TOPIC, 0), (topic, 0): (0, 0)}
    assert time.monotonic() - began > 0.4
    assert fetch_from_start(connection, [gone]) == {gone: (UNKNOWN_TOPIC, 0)}


def test_a_full_response_has_the_partitions_that_were_named_first(connection, topic):
    records = batch([b"x" * 1000])
    for index in range(4):
        assert produce(connection, topic, records, partition=index) == (0, 0)
    for first in range(4):
        order = [(topic, (first + n) % 4) for n in range(4)]
        found = fetch_from_start(connection, order, max_bytes=2 * len(records))
        assert [found[partition] for partition in order] == [(0, len(records))] * 2 + [(0, 0)] * 2


def test_a_fetch_without_partitions_does_not_wait(connection):
    assert fetch_from_start(connection, []) == {}


def test_log_dirs_do_not_list_the_metadata_log(connection, topic):
    reply = connection.ask(DESCRIBE_LOG_DIRS, 1, int32(-1))
    assert (reply.int32(), reply.int32(), reply.int16()) == (0, 1, 0)
    reply.string()
    topics = dict(reply.array(lambda: (reply.string(), reply.array(lambda: (reply.int32(), reply.int64(), reply.int64(), reply.int8())))))
    assert topic in topics
    assert "__cluster_metadata" not in topics


def test_metadata_tells_a_topic_once(connection, topic):
    reply = connection.ask(wire.METADATA, 1, array([string(topic)] * 2))
    reply.array(lambda: (reply.int32(), reply.string(), reply.int32(), reply.string()))
    reply.int32()
    assert (reply.int32(), reply.int16(), reply.string()) == (1, 0, topic)
