"""Planned moves of leaders under load lose and double no record (docs/availability.md). MOVES=n changes their number."""

import collections
import os
import threading
import time
from contextlib import ExitStack

import pytest
from confluent_kafka import Producer
from harness.broker import Kafka, chosen
from harness.cluster import Cluster
from harness.command import PATIENT, Command
from harness.disks import frozen, mounted
from harness.transactions import read, write
from harness.until import HANG_SECONDS, until

pytestmark = [pytest.mark.whole, pytest.mark.timeout(3000), pytest.mark.skipif(chosen() is Kafka, reason="Apache Kafka has no hand-over")]

MOVES = int(os.environ.get("MOVES") or 100)
RECORDS_PER_SECOND = 5000
TOPIC, PARTITIONS = "orders", 4
# librdkafka has acks=all and no idempotence by default.
PRODUCERS = {"default": {}, "acks-1": {"acks": "1"}}


class Load(threading.Thread):
    """Sends numbered records until it is stopped."""

    def __init__(self, name, settings):
        super().__init__(name=name, daemon=True)
        self.producer = Producer(settings | {"delivery.report.only.error": True})
        self.sent, self.errors, self.stops = 0, [], threading.Event()

    def run(self):
        began = time.monotonic()
        while not self.stops.wait(0.002):
            while self.sent < (time.monotonic() - began) * RECORDS_PER_SECOND and len(self.producer) < 50_000:
                self.producer.produce(
                    TOPIC, f"{self.name} {self.sent}", partition=self.sent % PARTITIONS, on_delivery=lambda error, _: self.errors.append(error)
                )
                self.sent += 1
            self.producer.poll(0)

    def finish(self):
        self.stops.set()
        self.join()
        assert self.producer.flush(HANG_SECONDS) == 0
        assert self.errors == []


def assign(flowstone, replicas):
    flowstone(f"partitions move {TOPIC} --replicas {','.join(str(node.number) for node in replicas)} --wait --yes")


def balance(cluster, flowstone, leader, others):
    assign(flowstone, [*others, leader])
    cluster.wait_for_other_leader(TOPIC, leader)


def election(cluster, flowstone, leader, others):
    assign(flowstone, [*others, leader])
    flowstone(f"partitions elect {TOPIC}")
    cluster.wait_for_other_leader(TOPIC, leader)


def drain(cluster, flowstone, leader, _):
    flowstone(f"cluster drain {leader.number}")
    cluster.wait_for_other_leader(TOPIC, leader)
    flowstone(f"cluster drain {leader.number} --undo")


def shutdown(cluster, _, leader, __):
    assert leader.stop() == 0
    cluster.wait_for_other_leader(TOPIC, leader)
    leader.start()


def reassignment(cluster, flowstone, leader, others):
    assign(flowstone, others)
    cluster.wait_for_other_leader(TOPIC, leader)


def slow_disk(cluster, _, leader, __):
    with frozen(leader.data):
        cluster.wait_for_other_leader(TOPIC, leader)


needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root, for loop devices")


@pytest.mark.parametrize("move", [balance, election, drain, shutdown, reassignment, pytest.param(slow_disk, marks=needs_root)])
def test_planned_moves_lose_and_double_nothing(run_folder, move):
    settings = {"auto.leader.rebalance.enable": str(move is balance).lower(), "leader.imbalance.check.interval.seconds": "1"}
    cluster = Cluster(run_folder / f"moves-{move.__name__}", settings=settings)
    with ExitStack() as stack:
        for broker in cluster.brokers if move is slow_disk else []:
            stack.enter_context(mounted(broker.data, 8 << 30))
        stack.callback(cluster.close)
        cluster.start()
        cluster.create_topic(TOPIC, PARTITIONS)
        flowstone = Command(cluster.bootstrap, *PATIENT)
        loads = [Load(name, cluster.client | own) for name, own in PRODUCERS.items()]
        for load in loads:
            stack.callback(load.stops.set)
            load.start()
        until(lambda: all(load.sent - len(load.producer) > RECORDS_PER_SECOND for load in loads), HANG_SECONDS, "the first records")
        for _ in range(MOVES):
            leader = cluster.leader(TOPIC, 0)
            move(cluster, flowstone, leader, [it for it in cluster.brokers if it is not leader])
            cluster.wait_until_whole()
        for load in loads:
            load.finish()

        # A record with acks=1 can be read only once it is replicated. So each partition gets a last record with acks=all.
        write(Producer(cluster.client | {"enable.idempotence": True}), TOPIC, "end", PARTITIONS)
        counts = collections.Counter(value for partition in range(PARTITIONS) for value in read(cluster.bootstrap, TOPIC, partition))
        copies = {load.name: collections.Counter(counts[f"{load.name} {number}"] for number in range(load.sent)) for load in loads}
        print(f"\n{MOVES} moves by {move.__name__}: records by their number of copies: {copies}")
        assert copies == {load.name: {1: load.sent} for load in loads}
