"""Reads the throughput and latency that Kafka's performance tools print. Their clocks leave out the start of the JVM."""

import re

from clients import VALUE_BYTES, ClientFailed

PRODUCER_TOTAL = re.compile(r"records sent, ([\d.]+) records/sec .* (\d+) ms 50th, \d+ ms 95th, (\d+) ms 99th, (\d+) ms 99\.9th")
CONSUMER_RATE = "fetch.nMsg.sec"


def of_producer(text: str) -> dict[str, float]:
    """The figures in the last line of kafka-producer-perf-test."""
    found = PRODUCER_TOTAL.search(text)
    if not found:
        raise ClientFailed(f"kafka-producer-perf-test printed no total:\n{text[-2000:]}")
    records_s, p50, p99, p999 = map(float, found.groups())
    return {"mb_s": records_s * VALUE_BYTES / 1e6, "p50_ms": p50, "p99_ms": p99, "p99.9_ms": p999}


def of_consumer(text: str) -> dict[str, float]:
    """The throughput of kafka-consumer-perf-test after it has joined its group. The tool measures no latency."""
    lines = [line.split(", ") for line in text.splitlines()]
    names = next((line for line in lines if CONSUMER_RATE in line), [])
    values = [line for line in lines if len(line) == len(names) and line[0][:1].isdigit()]
    if not values:
        raise ClientFailed(f"kafka-consumer-perf-test printed no total:\n{text[-2000:]}")
    return {"mb_s": float(values[-1][names.index(CONSUMER_RATE)]) * VALUE_BYTES / 1e6}
