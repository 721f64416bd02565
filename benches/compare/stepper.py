"""Runs the keyed load at one rate after another, on a topic of its own.

Each run begins with empty queues, and ends when the consumers have every record that was due in it. So no slow record escapes its latencies.
"""

import contextlib
import secrets
import shutil
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from clients import Blast, Client, ClientFailed, Refused, timer
from confluent_kafka import KafkaException, TopicPartition  # type: ignore[import-not-found]
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec  # type: ignore[import-not-found]
from harness.until import HANG_SECONDS, until
from limits import limits_of
from meter import Meter, Target
from search import UNLIMITED, Step, quantile

RECORD_BYTES = 1100  # In a log, with its part of a small batch.
POLL_SECONDS = 1
# A run ends early if the consumers are so many seconds behind the schedule, or so many times the bound.
BEHIND_SECONDS = 1
BEHIND_BOUNDS = 4
# The free space of a cluster on other hosts is unknown.
REMOTE_TOPIC_BYTES_MAX = 50e9
FREE_SHARE_USED_MAX = 0.8
# A topic that has reached this part of its most bytes is replaced before the next step.
REPLACED_FROM_SHARE = 0.4
ADMIN_SECONDS = 30


@dataclass(frozen=True)
class Access:
    """How clients reach a secured cluster."""

    ca: str | None = None
    user: str | None = None
    password_file: str | None = None

    def of_admin(self) -> dict[str, str]:
        keys = {"security.protocol": ("SASL_" if self.user else "") + ("SSL" if self.ca else "PLAINTEXT")}
        if self.ca:
            keys["ssl.ca.location"] = self.ca
        if self.user and self.password_file:
            keys |= {"sasl.mechanism": "SCRAM-SHA-256", "sasl.username": self.user, "sasl.password": Path(self.password_file).read_text().rstrip("\n")}
        return keys


class Clients:
    """The producers and consumers of flowstone-blast, in one process for each CPU."""

    name = "flowstone-blast"
    can_saturate = True
    has_jvm = False

    def __init__(self, count: int, cpus: Sequence[int], access: Access) -> None:
        self.count = count
        self.access = access
        self.cpus = self.groups_of(cpus)
        self.processes: list[Client] = []

    def groups_of(self, cpus: Sequence[int]) -> list[Sequence[int]]:
        """The CPUs of each process."""
        return [[cpu] for cpu in cpus[: self.count]]

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self.processes]

    def open(self, address: str, topic: str) -> None:
        """Connects to an empty topic."""
        options = {key: value for key, value in vars(self.access).items() if value} | {"topic": topic, "clients": self.count, "processes": len(self.cpus)}
        for number, cpus in enumerate(self.cpus):
            self.processes.append(Blast("stream", SimpleNamespace(bootstrap=address), cpus=cpus, process=number, **options))

    def leave(self) -> None:
        """Stops using the topic."""
        self.close()

    def close(self) -> None:
        for process in self.processes:
            process.close()
        self.processes.clear()

    def order(self, line: str = "") -> tuple[int, int]:
        """Returns how many records have been due, and consumed."""
        answers = [process.ask(line) for process in self.processes]
        return sum(answer["due"] for answer in answers), sum(answer["consumed"] for answer in answers)

    def latencies_ms(self, *shares: float) -> list[float]:
        """Quantiles since the last call. A client that counts from the real send time also tells by how much it sent too late."""
        histograms: dict[str, Counter[int]] = {"end_to_end_us": Counter(), "send_delay_us": Counter()}
        for process in self.processes:
            answer = process.ask("latencies")
            for key, histogram in histograms.items():
                histogram.update(dict(answer.get(key, [])))
        return [sum(quantile(histogram, share) for histogram in histograms.values()) / 1000 for share in shares]


@dataclass(frozen=True)
class Plan:
    """What is the same for all steps of a round."""

    partitions: int
    replicas: int
    configs: Mapping[str, str]
    first_rate: int
    seconds: float
    bound_ms: float
    waits_for_flush: bool


class Stepper:
    def __init__(self, target: Target, clients: Clients, plan: Plan, helper_pids: Sequence[int], progress: Callable[[str], None]) -> None:
        self.target = target
        self.clients = clients
        self.plan = plan
        self.helper_pids = helper_pids
        self.progress = progress
        self.admin = AdminClient({"bootstrap.servers": target.bootstrap, "log_level": 0} | clients.access.of_admin())
        self.topic: str | None = None
        self.is_usable = False
        self.records = 0  # In the topic.
        self.remote: list[tuple[str, int]] = []
        free = [shutil.disk_usage(folder).free for folder, _ in target.bare_mb_s]
        self.bytes_max = FREE_SHARE_USED_MAX * min(free) * len(free) / plan.replicas if free else REMOTE_TOPIC_BYTES_MAX

    def step(self, rate: int, seconds: float | None = None) -> Step:
        """Lets the brokers adapt to the rate for half the time, and then measures it."""
        seconds = seconds or self.plan.seconds
        self.progress("without a rate limit" if rate == UNLIMITED else f"{rate:,} records/s")
        try:
            if not self.is_usable or self.records * RECORD_BYTES > REPLACED_FROM_SHARE * self.bytes_max:
                self.replace_topic()
            until(self.is_in_sync, what="that all replicas are in sync", pause=0.5)
            self.run(rate, seconds / 2)
            step = self.run(rate, seconds)
        except Refused as refusal:
            self.is_usable = False
            self.clients.close()
            return Step(rate, failure=str(refusal))
        return step if self.is_in_sync() else replace(step, failure="a replica has left the ISR")

    def run(self, rate: int, seconds: float) -> Step:
        meter = Meter(self.target, [*self.clients.pids, *self.helper_pids], self.clients.cpus, self.remote)
        _, before = self.clients.order()
        began = time.monotonic()
        self.clients.order(f"rate {'max' if rate == UNLIMITED else rate}")
        behind_max = rate * max(BEHIND_SECONDS, BEHIND_BOUNDS * self.plan.bound_ms / 1000)
        while True:
            time.sleep(max(0, min(POLL_SECONDS, began + seconds - time.monotonic())))
            due, consumed = self.clients.order()
            took = time.monotonic() - began
            meter.read()
            is_behind = rate != UNLIMITED and due - consumed > behind_max
            if is_behind or took >= seconds or (self.records + due - before) * RECORD_BYTES > self.bytes_max:
                break
        self.clients.order("rate 0")
        records = self.drain() - before
        self.records += records
        usage, broker_cpu = meter.finish()
        p50_ms, p99_ms, p999_ms = self.clients.latencies_ms(0.5, 0.99, 0.999)
        us_per_record = broker_cpu * 1e6 / records if self.target.pids and records else None
        limits = limits_of(usage, self.plan.bound_ms, self.plan.waits_for_flush)
        return Step(rate, took, (consumed - before) / took, p50_ms, p99_ms, p999_ms, is_behind, None, us_per_record, usage, limits)

    def drain(self) -> int:
        """Waits until each record that was due is consumed. Returns the number of consumed records."""
        progress = (-1, 0.0)
        while True:
            due, consumed = self.clients.order()
            if consumed == due:
                return consumed
            if consumed != progress[0]:
                progress = (consumed, time.monotonic())
            elif time.monotonic() > progress[1] + HANG_SECONDS:
                raise ClientFailed(f"{due:,} records were due, and the consumers got {consumed:,}")
            time.sleep(0.02)

    def replace_topic(self) -> None:
        """Deletes the topic, which frees the drives, and creates another."""
        if old := self.topic:
            self.clients.leave()
            self.delete_topic()
            until(lambda: not any(any(folder.glob(f"{old}-*")) for folder in self.target.dirs), what=f"the deletion of {old}", pause=0.5)
        name = f"flowstone-bench-{secrets.token_hex(4)}"
        brokers = [(broker.host, broker.port) for broker in self.admin.list_topics(timeout=ADMIN_SECONDS).brokers.values()]
        if len(brokers) < self.plan.replicas:
            raise ClientFailed(f"this row needs {self.plan.replicas} brokers, and the cluster has {len(brokers)}. ROWS=keyed has one replica")
        self.remote = [] if self.target.pids else brokers
        configs = {"min.insync.replicas": str(min(self.plan.replicas, 2)), "compression.type": "producer", "cleanup.policy": "delete", **self.plan.configs}
        self.topic = name
        self.admin.create_topics([NewTopic(name, self.plan.partitions, self.plan.replicas, config=configs)], operation_timeout=ADMIN_SECONDS)[name].result()
        until(self.is_served, what=f"that each partition of {name} has a leader", pause=0.5)
        self.clients.open("{}:{}".format(*brokers[0]), name)
        for process in self.clients.processes:
            with timer(process.process):
                process.ask()
        self.records = 0
        # The first record of a partition creates its files.
        self.run(self.plan.first_rate, self.plan.seconds / 2)
        self.is_usable = True

    def partitions(self) -> list[Any]:
        return list(self.admin.list_topics(self.topic, timeout=ADMIN_SECONDS).topics[self.topic].partitions.values())

    def is_in_sync(self) -> bool:
        partitions = self.partitions()
        return len(partitions) == self.plan.partitions and all(len(partition.isrs) == self.plan.replicas for partition in partitions)

    def is_served(self) -> bool:
        """A leader in the metadata may not have opened its log yet."""
        ends = {TopicPartition(self.topic, partition): OffsetSpec.latest() for partition in range(self.plan.partitions)}
        return self.is_in_sync() and not any(end.exception() for end in self.admin.list_offsets(ends, request_timeout=ADMIN_SECONDS).values())

    def delete_topic(self) -> None:
        self.admin.delete_topics([self.topic], request_timeout=ADMIN_SECONDS)[self.topic].result()
        self.topic = None

    def close(self) -> None:
        """Ends the clients. A cluster on other hosts outlives the run, so its topic is deleted."""
        self.clients.close()
        if self.topic and not self.target.pids:
            with contextlib.suppress(KafkaException):
                self.delete_topic()
            if self.topic:
                print(f"The topic {self.topic} could not be deleted. Delete it if it exists.")
