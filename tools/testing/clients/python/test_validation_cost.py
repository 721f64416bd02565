"""Validation takes a limited amount of memory, and no thread that other topics need."""

import json
import re
from collections.abc import Callable
from pathlib import Path

import pytest
from confluent_kafka import Producer
from harness.broker import Broker, Kafka, chosen
from harness.command import PATIENT, Command
from harness.places import free_port
from harness.until import HANG_SECONDS, until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Kafka has no schema registry")

FRAME = b"\0\0\0\0\1"


def start(new_broker: Callable[..., Broker], schema: object) -> Broker:
    """A broker whose topic `checked` refuses values that do not fit this schema."""
    address = f"127.0.0.1:{free_port()}"
    broker = new_broker(settings={"flowstone.registry.listener": address, "flowstone.memory.bytes": str(256 << 20)}).start()
    flowstone = Command(broker.bootstrap, *PATIENT)
    flowstone(f"schemas register checked-value - --format json --schema-registry http://{address}", json.dumps(schema))
    flowstone("topics create checked -p 1 -c flowstone.value.validation=refuse")
    flowstone("topics create other -p 1")
    return broker


def send(broker: Broker, topic: str, value: bytes, outcomes: list[str | None], codec: str = "zstd") -> Producer:
    producer = Producer({"bootstrap.servers": broker.bootstrap, "compression.type": codec, "message.max.bytes": 100 << 20, "retries": 0, "log_level": 0})
    producer.produce(topic, value, on_delivery=lambda error, _: outcomes.append(error and error.name()))
    return producer


def numbers(count: int) -> bytes:
    return FRAME + b"[" + b"7," * count + b"7]"


def test_a_huge_value_is_refused_within_the_memory_of_the_node(new_broker: Callable[..., Broker]) -> None:
    broker = start(new_broker, {"items": {"oneOf": [{"const": it} for it in range(300)]}})
    outcomes: list[str | None] = []
    for count in 1000, 500_000, 15_000_000:
        assert send(broker, "checked", numbers(count), outcomes).flush(HANG_SECONDS) == 0
    peak = re.search(r"VmHWM:\s+(\d+) kB", Path(f"/proc/{broker.pids[0]}/status").read_text())
    assert (outcomes, int(peak[1]) < 256 << 10) == ([None, None, "INVALID_RECORD"], True)


def test_another_topic_does_not_wait_for_slow_checks(new_broker: Callable[..., Broker]) -> None:
    """Each check takes hundreds of millions of steps. The other batch is too large to be decompressed on a shard."""
    broker = start(new_broker, {"items": {"anyOf": [*({"maximum": -it} for it in range(2000)), True]}})
    outcomes: list[str | None] = []
    assert send(broker, "checked", numbers(1), outcomes).flush(HANG_SECONDS) == 0  # Compiles the schema.
    idle_seconds = broker.cpu_seconds()
    slow = [send(broker, "checked", numbers(100_000), outcomes, "none") for _ in range(12)]
    until(lambda: broker.cpu_seconds() > idle_seconds + 1, what="the checks")
    assert send(broker, "other", b"x" * 4_000_000, outcomes, "gzip").flush(HANG_SECONDS) == 0
    for producer in slow:
        producer.poll(0.1)
    broker.kill()
    assert outcomes == [None, None]
