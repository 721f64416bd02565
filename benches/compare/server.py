"""The rows of a server with many cores: requests with batches for many partitions, and groups that replay a topic together."""

import contextlib
import re
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from statistics import mean
from typing import Any
from urllib.request import urlopen

import brokers
import measure
import replicated
import starts
import steady
from clients import MEGABYTES, Blast, blast, fill
from harness.broker import Broker
from harness.cluster import Cluster
from jit import Compilers
from places import CPUS, DATA
from secured import Untyped

TOPIC = "wide"
PARTITIONS = 96
BATCHES = 16  # Of one request, with one record each.
REQUESTS_S = 30  # For each broker.
WARM_UP_SECONDS = 15
GROUPS = 4
SHARD_THREADS = "shard-"
METRICS = {"flowstone.metrics.listener": "127.0.0.1:0"}
UNEQUAL_SHARDS = (31, 32, 32)
SHARD_MESSAGES = "flowstone_shard_messages_total"
PRODUCES = 'kafka_network_requestmetrics_requests_total{request="Produce'

# The most for each request with 16 shards, over all three brokers. budget.py checks them, and prints the counts.
BUDGETS = {"commits": 3.6, "wake_ups": 24.0, "fetches": 6.0}


@contextlib.contextmanager
def cluster_of(side: brokers.Side) -> Iterator[Cluster]:
    """Three brokers on all CPUs, with the topic."""
    with replicated.started(side, CPUS, {"flowstone.memory.bytes": str(1 << 30)} | METRICS) as cluster:
        cluster.create_topic(TOPIC, PARTITIONS)
        cluster.wait_until_whole()
        for node in cluster.brokers:
            blast("touch", node, topic=TOPIC, leader=node.number, in_flight=BATCHES)
        yield cluster


@contextlib.contextmanager
def producers(cluster: Cluster, **options: float) -> Iterator[list[Blast]]:
    """One for each broker."""
    shape: dict[str, Any] = {"topic": TOPIC, "batches": BATCHES, "in_flight": 5, **options}
    with contextlib.ExitStack() as stack:
        clients = []
        for node in cluster.brokers:
            clients.append(stack.enter_context(contextlib.closing(Blast("produce", node, leader=node.number, **shape))))
            time.sleep(1 / REQUESTS_S / len(cluster.brokers))  # Requests at the same moment would share their writes.
        yield clients
        for client in clients:
            client.stop()


def metrics_of(nodes: Sequence[Broker]) -> str:
    """The metrics of Flowstone's brokers, one after the other."""
    metrics = ""
    for node in nodes:
        with urlopen(re.findall(r'"metrics":"(http[^"]+)"', node.log.read_text())[-1]) as page:
            metrics += page.read().decode()
    return metrics


def total(metrics: str, prefix: str) -> float:
    return sum(float(line.split()[-1]) for line in metrics.splitlines() if line.startswith(prefix))


def counts(nodes: Sequence[Broker]) -> dict[str, float]:
    """What Flowstone's brokers have done so far, by the keys of BUDGETS."""
    metrics = metrics_of(nodes)
    threads = measure.scheduled([node.pids[0] for node in nodes], SHARD_THREADS)
    status = "".join(Path(f"/proc/{thread}/status").read_text() for thread in threads)
    return {
        "commits": total(metrics, "flowstone_commit_groups_total"),
        "wake_ups": sum(map(int, re.findall(r"^voluntary_ctxt_switches:\s+(\d+)", status, re.M))),
        "fetches": total(metrics, 'kafka_network_requestmetrics_requests_total{request="Fetch'),
    }


def light_load(cluster: Cluster, seconds: float) -> dict[str, Any]:
    """Warms up, and measures one window. The latencies are those of the slowest broker."""
    pids, has_counts = [node.pids[0] for node in cluster.brokers], not cluster.brokers[0].kafka
    with producers(cluster, rate=REQUESTS_S) as clients:
        time.sleep(WARM_UP_SECONDS)
        ours = [client.pid for client in clients] + [node.pids[0] for node in cluster.controllers]
        counted, compilers = counts(cluster.brokers) if has_counts else {}, Compilers(pids, 1, 0)
        first, before = [client.ask() for client in clients], measure.look(pids, ours, DATA)
        time.sleep(seconds)
        last, after = [client.ask() for client in clients], measure.look(pids, ours, DATA)
        compilers.look()
        counted = {key: count - counted[key] for key, count in counts(cluster.brokers).items()} if has_counts else {}
    spent = measure.between(before, after)
    sent = {key: sum(it[key] for it in last) - sum(it[key] for it in first) for key in ("requests", "bytes")}
    spent |= {"counts": sent | {"seconds": spent["seconds"]}, "latency_us": max((it["latency_us"] for it in last), key=lambda it: it["p50"])}
    counted["writes"] = spent["disk"]["writes"]
    sample: dict[str, Any] = steady.figures(spent) | {key: count / sent["requests"] for key, count in counted.items()}
    return sample | compilers.figures() | {"raw": spent}


def wide_requests(bench: Untyped, row: Untyped, side: brokers.Side) -> dict[str, Any]:
    """A light load on three brokers. It would never warm a JVM, so Kafka first gets as many requests as it takes."""
    with cluster_of(side) as cluster:
        if side.kind.name == "kafka":
            bench.progress("warming up the JVMs")
            with producers(cluster):
                compilers = Compilers(cluster.pids, 1, bench.compile_seconds_max * len(cluster.brokers))
                while True:
                    bench.sleep(bench.seconds)
                    compilers.look()
                    if not compilers.are_awaited():
                        break
        bench.progress("measuring")
        return light_load(cluster, bench.seconds if bench.is_quick else row.seconds)


def unequal_shards(bench: Untyped, _row: object, side: brokers.Side) -> dict[str, Any]:
    """Counts the messages between shards for a request. All shards are in use, as under a high load."""
    settings = METRICS | {"flowstone.memory.bytes": str(2 << 30), "flowstone.memory.pretouch": "false", "flowstone.shard.placement": "fixed"}
    kinds = [replace(side.kind, pinned=tuple(CPUS), settings=settings | {"flowstone.shards": str(count)}) for count in UNEQUAL_SHARDS]
    with replicated.running(kinds) as cluster:
        cluster.create_topic(TOPIC, 100)
        cluster.wait_until_whole()
        with producers(cluster, batches=22, rate=2):
            bench.sleep(4)
            before = metrics_of(cluster.brokers)
            bench.sleep(10)
            after = metrics_of(cluster.brokers)
    messages = total(after, SHARD_MESSAGES) - total(before, SHARD_MESSAGES)
    requests = total(after, PRODUCES) - total(before, PRODUCES)
    sample: dict[str, Any] = starts.told({"messages": messages / requests})
    return sample


def evenness(bench: Untyped, _row: object, side: brokers.Side) -> dict[str, Any]:
    """A light load gathers the partitions. Then as many requests as go must spread them again."""
    with brokers.running(brokers.new(side.kind)) as broker:
        steady.create(broker, TOPIC, PARTITIONS, side)
        with contextlib.closing(Blast("produce", broker, topic=TOPIC, batches=BATCHES, in_flight=5, rate=REQUESTS_S)) as light:
            bench.sleep(6)
            light.stop()
        with contextlib.closing(Blast("produce", broker, topic=TOPIC, batches=BATCHES, batch_bytes=16 << 10, connections=16, in_flight=2)) as heavy:
            bench.progress("warming up")
            bench.sleep(WARM_UP_SECONDS)  # The broker doubles its shards in use every two seconds.
            before = measure.scheduled(broker.pids, SHARD_THREADS)
            spent = steady.window(bench, broker, [heavy], bench.seconds)
            busy = [seconds - before[thread] for thread, seconds in measure.scheduled(broker.pids, SHARD_THREADS).items()]
            heavy.stop()
    sample: dict[str, Any] = steady.figures(spent)
    return sample | {"busiest": max(busy) / mean(busy), "raw": spent | {"shards_cpu": busy}}


def replay(bench: Untyped, _row: object, side: brokers.Side) -> dict[str, Any]:
    """Several consumers begin at the same time, and each reads all of a topic that is on disk only."""
    with brokers.running(brokers.new(side.kind)) as broker:
        steady.create(broker, TOPIC, 16, side)
        fill(broker, TOPIC, 0.3e9 if bench.is_quick else 4e9, **MEGABYTES)
        broker.stop()
        is_cold = side.kind.name == "flowstone" or starts.forget_caches()
        broker.start()
        blast("touch", broker, topic=TOPIC, connections=4)
        before = measure.look(broker.pids, [], DATA)
        with ThreadPoolExecutor(GROUPS) as pool:
            fetched = sum(pool.map(lambda _: blast("fetch", broker, topic=TOPIC, mode="once")["bytes"], range(GROUPS)))
        spent = measure.between(before, measure.look(broker.pids, [], DATA))
    figures = {"read_per_byte": spent["disk"]["read"] / fetched, "cpu_per_gb": spent["broker_cpu"] * 1e9 / fetched, "mb_s": fetched / 1e6 / spent["seconds"]}
    sample: dict[str, Any] = starts.told(figures | {"is_cold": is_cold, "raw": spent})
    return sample
