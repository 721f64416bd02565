"""Runs the keyed load at one rate after another, on a topic of its own.

Each run begins with empty queues, and ends when the consumers and the drives have every record that was due in it. So no slow record escapes its
latencies, and no record stays in the page cache.
"""

import contextlib
import secrets
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace

import meter
import search
from clients import ClientFailed, Refused
from connection import HostLost, Program
from deployed import Deployed
from harness.until import HANG_SECONDS
from limits import Limit, limits_of
from search import UNLIMITED, Step
from stream import Clients

RECORD_BYTES = 1100  # In a log, with its part of a small batch.
POLL_SECONDS = 1
# The free space of a running cluster is unknown.
RUNNING_TOPIC_BYTES_MAX = 50e9
FREE_SHARE_USED_MAX = 0.8
# A topic that would reach this part of its most bytes is replaced before the next step.
REPLACED_FROM_SHARE = 0.4


@dataclass(frozen=True)
class Plan:
    """What is the same for all steps of a search."""

    partitions: int
    replicas: int
    configs: Mapping[str, str]
    first_rate: int
    rate_max: int | None
    seconds: float
    bound_ms: float
    waits_for_flush: bool


class Stepper:
    def __init__(self, clients: Clients, plan: Plan, local_helpers: Sequence[int], progress: Callable[[str], None]) -> None:
        self.cluster = clients.cluster
        self.clients = clients
        self.plan = plan
        self.local_helpers = local_helpers
        self.progress = progress
        self.topic: str | None = None
        self.is_usable = False
        self.records = 0  # In the topic.
        self.bytes_max = topic_bytes_max(self.cluster, plan.replicas)
        self.callers: list[Program] = []

    def step(self, rate: int, seconds: float | None = None) -> Step:
        """Lets the brokers adapt to the rate for half of a usual step, and then measures it."""
        seconds = seconds or self.plan.seconds
        self.progress(f"{'no rate limit' if rate == UNLIMITED else f'{rate:,} records/s'} for {seconds:g} s")
        try:
            expected = self.records + max(0, rate) * seconds
            if not self.is_usable or expected * RECORD_BYTES > REPLACED_FROM_SHARE * self.bytes_max:
                self.replace_topic()
            self.cluster.wait_until(self.is_whole, "all replicas to be in sync")
            self.run(rate, min(seconds, self.plan.seconds) / 2)
            step = self.run(rate, seconds)
        except Refused as refusal:
            self.is_usable = False
            self.clients.close()
            return Step(rate, failure=str(refusal))
        return step if self.is_whole() else replace(step, failure="a replica has left the ISR")

    def meter(self) -> meter.Meter:
        clients = [(process, cpus) for process, (_, cpus) in zip(self.clients.processes, self.clients.places, strict=True)]
        servers = self.cluster.fleet.servers.values()
        return meter.Meter([(server, meter.watched(server, self.cluster, clients, self.local_helpers)) for server in servers], self.callers)

    def run(self, rate: int, seconds: float) -> Step:
        measuring = self.meter()
        _, before = self.clients.order()
        began = time.monotonic()
        self.clients.set_rate(rate)
        behind_max = rate * search.behind_seconds(seconds, self.plan.bound_ms)
        while True:
            time.sleep(max(0, min(POLL_SECONDS, began + seconds - time.monotonic())))
            due, consumed = self.clients.order()
            took = time.monotonic() - began
            is_behind = rate != UNLIMITED and due - consumed > behind_max
            if is_behind or took >= seconds or (self.records + due - before) * RECORD_BYTES > self.bytes_max:
                break
            measuring.read()
        self.clients.set_rate(0)
        usages = measuring.end_load()
        records = self.drain() - before
        self.records += records
        write_back_seconds = self.cluster.write_back()
        spent = measuring.finish()
        p50_ms, p99_ms, p999_ms = self.clients.latencies_ms(0.5, 0.99, 0.999)
        step = Step(rate, took, (consumed - before) / took, p50_ms, p99_ms, p999_ms, is_behind, usages=usages)
        step = replace(step, limits=limits_of(usages, self.plan.bound_ms, self.plan.waits_for_flush))
        if not self.cluster.brokers or not records:
            return step
        broker_seconds = sum(it.broker_seconds for it in spent.values())
        machine_seconds = sum(it.machine_seconds for it in spent.values())
        stored, host = min((search.stored_rate(records, spent[name].late_share, late), name) for name, late in write_back_seconds.items())
        step = replace(step, us_per_record=broker_seconds * 1e6 / records, machine_us_per_record=machine_seconds * 1e6 / records)
        if stored >= step.carried:
            return step
        evidence = f"{host}: The page cache grew. The drives took only {stored:,.0f} records/s."
        return replace(step, stored=stored, limits=[Limit("drive", evidence), *(it for it in step.limits if it.kind != "pauses")])

    def drain(self, records: int | None = None) -> int:
        """Waits until so many records are consumed, or each record that was due. Returns the number of consumed records."""
        progress = (-1, 0.0)
        while True:
            due, consumed = self.clients.order()
            if consumed >= (due if records is None else records):
                return consumed
            if consumed != progress[0]:
                progress = (consumed, time.monotonic())
            elif time.monotonic() > progress[1] + HANG_SECONDS:
                raise ClientFailed(f"{due:,} records were due, and the consumers got {consumed:,}")
            time.sleep(0.02)

    def replace_topic(self) -> None:
        """Deletes the topic, which frees the drives, and creates another."""
        if self.topic:
            self.clients.leave()
            self.cluster.delete_topic(self.topic)
        self.topic = new_topic_name()
        self.cluster.create_topic(self.topic, self.plan.partitions, self.plan.replicas, self.plan.configs)
        if not self.callers and (len(self.cluster.fleet.servers) > 1 or not self.cluster.brokers):
            addresses = self.cluster.status()["brokers"]
            self.callers = [host.start_blast("reach", *addresses) for host in self.clients.hosts]
        self.clients.open(self.topic)
        self.records = 0
        # The first record of a partition creates its files.
        self.run(self.plan.first_rate, self.plan.seconds / 2)
        self.is_usable = True

    def is_whole(self) -> bool:
        assert self.topic
        return self.cluster.is_whole(self.topic, self.plan.replicas)

    def close(self, *, is_interrupted: bool) -> None:
        """Ends the clients, and deletes the topic. After an interruption, only a running cluster needs that."""
        if is_interrupted and self.cluster.brokers:
            return
        self.clients.close()
        for caller in self.callers:
            caller.kill()
        with contextlib.suppress(ClientFailed, HostLost):
            if self.topic:
                self.cluster.delete_topic(self.topic)
            self.topic = None
        if self.topic and not self.cluster.brokers:
            print(f"The topic {self.topic} could not be deleted. Delete it if it exists.")


def new_topic_name() -> str:
    return f"flowstone-bench-{secrets.token_hex(4)}"


def topic_bytes_max(cluster: Deployed, replicas: int) -> float:
    """The partitions spread evenly over the brokers and their drives, so the fullest drive decides."""
    servers = cluster.fleet.brokers
    if not servers:
        return RUNNING_TOPIC_BYTES_MAX
    free = [{drive.device: drive.free_bytes for drive in server.drives} for server in servers]
    return FREE_SHARE_USED_MAX * min(min(own.values()) * len(own) for own in free) * len(servers) / replicas
