"""Quotas: clients of librdkafka are held to their rate, beside others that keep their speed."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

RATE = 100_000
VALUE = b"x" * 10_000
# What a client without a quota moves, in less than the time in which the others are measured.
FAST_VALUES = 500
BATCHES = {"batch.size": 50_000}
SECONDS = 12
# A quota that is not used adds up for so long.
BURST_SECONDS = 4


def total(step):
    """The bytes that `step` tells of."""
    end = time.monotonic() + SECONDS
    count = 0
    while time.monotonic() < end:
        count += step()
    return count


def client(broker, name, **settings):
    return {"bootstrap.servers": broker.bootstrap, "client.id": name} | settings


def produced(broker, topic):
    """The bytes of a producer that always has something to send."""
    delivered = [0]

    def count(error, message):
        assert error is None, error
        delivered[0] += len(message)

    producer = Producer(client(broker, "held", **BATCHES, **{"queue.buffering.max.kbytes": 200}))

    def step():
        before = delivered[0]
        try:
            producer.produce(topic, VALUE, on_delivery=count)
        except BufferError:
            producer.poll(0.01)
        producer.poll(0)
        return delivered[0] - before

    result = total(step)
    assert producer.flush(20) == 0
    return result


def consumed(broker, topic):
    """The bytes of a consumer that has more to read than it may."""
    consumer = Consumer(client(broker, "held", **{"group.id": topic, "fetch.message.max.bytes": 50_000}))
    consumer.assign([TopicPartition(topic, 0, 0)])
    result = total(lambda: sum(len(message) for message in consumer.consume(10, 0.01)))
    consumer.close()
    return result


@pytest.mark.timing
def test_clients_are_held_to_their_rate(new_broker, bind_tools, name):
    broker = new_broker(settings={"quota.window.num": str(BURST_SECONDS)}).start()
    quotas = f"producer_byte_rate={RATE},consumer_byte_rate={RATE}"
    bind_tools(broker)("kafka-configs", "--alter", "--entity-type", "clients", "--entity-name", "held", "--add-config", quotas)
    # A consumer gets the first batch as a whole, however large.
    free = Producer(client(broker, "free", **BATCHES))
    free.produce(name, VALUE)
    assert free.flush(20) == 0

    with ThreadPoolExecutor() as pool:
        began = time.monotonic()
        of_producer = pool.submit(produced, broker, f"{name}-held")
        for _ in range(FAST_VALUES):
            free.produce(name, VALUE)
        assert free.flush(20) == 0
        assert time.monotonic() - began < SECONDS, "the producer without a quota"

        of_consumer = pool.submit(consumed, broker, name)
        began = time.monotonic()
        reader = Consumer(client(broker, "free", **{"group.id": f"{name}-free"}))
        reader.assign([TopicPartition(name, 0, 0)])
        count = 0
        while count < FAST_VALUES:
            count += len(reader.consume(100, 0.1))
            assert time.monotonic() - began < SECONDS, "the consumer without a quota"
        reader.close()

        totals = {"producer": of_producer.result(), "consumer": of_consumer.result()}
    least, most = RATE * SECONDS / 2, 1.2 * RATE * (SECONDS + BURST_SECONDS)
    assert most < FAST_VALUES * len(VALUE)
    assert all(least < count < most for count in totals.values()), totals
