"""Brokers are balanced, drained and decommissioned with `flowstone`."""

import json
import subprocess
import time
from collections import Counter

import pytest
from confluent_kafka import Producer
from harness.broker import Kafka, chosen
from harness.command import Command
from harness.load import Load
from harness.site import Site
from harness.until import HANG_SECONDS, until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="the nodes of a site are Flowstone's")

SETTINGS = {"offsets.topic.num.partitions": "1", "offsets.topic.replication.factor": "2", "group.initial.rebalance.delay.ms": "0"}


@pytest.fixture
def start(run_folder, name):
    """Starts controller 1 and brokers from 2 on, but not the last broker. Returns the nodes by id, and the command."""
    sites = []

    def make(brokers):
        sites.append(Site(run_folder / name, None, ["controller"] + ["broker"] * brokers, SETTINGS))
        hosts = sites[0].hosts
        sites[0].set_up(list(hosts.values())[:-1])
        flowstone = Command(",".join(host.bootstrap for host in sites[0].brokers), "--timeout", "60s")
        wait_for_brokers(flowstone, brokers - 1)
        return hosts, flowstone

    yield make
    for site in sites:
        site.close()


def wait_for_brokers(flowstone, count):
    until(lambda: sum(not row["fenced"] for row in flowstone("cluster brokers")) == count)


def join(flowstone, host):
    host.format()
    host.start()
    wait_for_brokers(flowstone, host.number - 1)
    flowstone("cluster health --wait")


def partitions(flowstone, topic):
    return flowstone(f"topics describe {topic}")[0]["partitions"]


def stored(flowstone):
    return {row["broker"]: row["bytes"] for row in flowstone("cluster log-dirs")}


def fill(bootstrap, topic, sizes):
    producer = Producer({"bootstrap.servers": bootstrap, "log_level": 0})
    for partition, size in enumerate(sizes):
        producer.produce(topic, b"x" * size, partition=partition)
    assert producer.flush(120) == 0


def has_no_throttle(flowstone, topic):
    return flowstone.changes(f"partitions unthrottle {topic} --dry-run") == []


def test_a_broker_joins_and_another_one_leaves(start):
    hosts, flowstone = start(3)
    flowstone("topics create orders -p 6 -r 2")
    fill(hosts[2].bootstrap, "orders", [10_000] * 6)
    assert "no other broker can take the replicas of orders-" in flowstone.fails("cluster decommission 2 --yes", 1)
    assert "broker 9 is not registered" in flowstone.fails("cluster drain 9", 2)
    join(flowstone, hosts[4])

    plan = flowstone("cluster balance --measure 0 --dry-run")
    assert [row["replicas"]["after"] for row in plan["brokers"]] == [4, 4, 4]
    assert stored(flowstone)[4] == 0
    assert flowstone("cluster balance --measure 0")["changes"] == plan["changes"]
    until(lambda: Counter(it["leader"] for it in partitions(flowstone, "orders")) == {2: 2, 3: 2, 4: 2})
    until(lambda: has_no_throttle(flowstone, "orders"))
    assert flowstone.changes("cluster balance --measure 0") == []

    def layout():
        return [(it["leader"], it["replicas"]) for it in partitions(flowstone, "orders")]

    before = layout()
    assert [row["leader"] for row in flowstone("cluster drain 2")["elections"]] == [2, 2]
    until(lambda: layout() == [(next(it for it in replicas if it != 2), replicas) for _, replicas in before])
    flowstone("topics create wide -r 3 --validate-only")
    until(lambda: [(row["drained"], row["cordoned"]) for row in flowstone("cluster brokers")] == [(True, False), (False, False), (False, False)])
    assert "broker 2 is drained" in [row["found"] for row in flowstone("cluster health")]
    assert flowstone.changes("partitions elect") == []
    leaders = [row["leaders"]["before"] for row in flowstone("cluster balance --measure 0 --dry-run")["brokers"]]
    assert leaders == [[leader for leader, _ in layout()].count(broker) for broker in (2, 3, 4)]
    flowstone("cluster drain 2 --undo")
    until(lambda: layout() == before)

    assert "nothing was changed" in flowstone.fails("cluster decommission 3", 1)
    assert flowstone("cluster decommission 3 --yes")["unregistered"] is False
    assert stored(flowstone)[3] == 0
    until(lambda: "Broker 3 does not count, because it is cordoned" in flowstone.run("topics create wide -r 3 --validate-only").stderr)
    assert "broker 3 is cordoned" in [row["found"] for row in flowstone("cluster health")]
    hosts[3].stop()
    wait_for_brokers(flowstone, 2)
    assert flowstone("cluster decommission 3 --yes")["unregistered"] is True
    until(lambda: [row["broker"] for row in flowstone("cluster brokers")] == [2, 4])
    assert flowstone.run("consume orders --from beginning --exit").stdout == ("x" * 10_000 + "\n") * 6


def test_the_leaders_of_a_busy_topic_are_spread_over_three_brokers_without_a_copy(start):
    hosts, flowstone = start(3)
    join(flowstone, hosts[4])
    flowstone(f"topics create busy --replica-assignment {','.join(['2:3:4'] * 6)}")
    flowstone(f"topics create idle --replica-assignment {','.join(['3:4:2', '4:2:3'] * 6)}")
    flowstone("cluster health --wait")
    assert flowstone.changes("cluster balance --measure 0 --dry-run") == [], "each broker has six leaders"

    def balance():
        """Balances, while each partition of `busy` gets the same traffic."""
        with subprocess.Popen([*flowstone.words, "cluster", "balance", "--measure", "2s", "--json"], stdout=subprocess.PIPE) as balancing:
            producer = Producer({"bootstrap.servers": hosts[2].bootstrap, "log_level": 0})
            while balancing.poll() is None:
                for partition in range(6):
                    producer.produce("busy", b"x" * 100_000, partition=partition)
                assert producer.flush(HANG_SECONDS) == 0
                time.sleep(0.05)
            assert balancing.returncode == 0
            return json.load(balancing.stdout)

    def is_spread():
        """A busy machine may measure little or uneven traffic, and then needs another plan."""
        plans.append(balance())
        return Counter(it["replicas"][0] for it in partitions(flowstone, "busy")) == {2: 2, 3: 2, 4: 2}

    plans = []
    until(is_spread)
    assert {plan["bytes"] for plan in plans} == {0}
    assert [row["leader_traffic"]["before"] > 0 for row in plans[0]["brokers"]][1:] == [False, False]
    until(lambda: Counter(it["leader"] for it in partitions(flowstone, "busy")) == {2: 2, 3: 2, 4: 2})
    until(lambda: Counter(it["leader"] for it in partitions(flowstone, "idle")) == {2: 4, 3: 4, 4: 4})


def test_a_decommission_outlasts_its_bootstrap_broker_and_moves_a_late_replica(start):
    hosts, flowstone = start(3)
    own = Command(hosts[3].bootstrap, "--timeout", "60s")
    wait_for_brokers(own, 2)
    words = [*own.words, "cluster", "decommission", "3", "--yes", "--wait"]
    flowstone("topics create late --replica-assignment 2 -c min.insync.replicas=1")
    with subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as leaving:
        try:
            assert "Broker 3 has no replicas. Waiting until it is stopped.\n" in iter(leaving.stderr.readline, "")
            # A cluster before metadata.version 4.3-IV0 has no cordon.
            flowstone("cluster drain 3 --undo")
            until(lambda: flowstone.run("partitions move late --replicas 2,3 --wait").returncode == 0)
            join(flowstone, hosts[4])
            hosts[3].stop()
            assert leaving.wait() == 0, leaving.stderr.read()
        finally:
            leaving.kill()
    until(lambda: [row["broker"] for row in flowstone("cluster brokers")] == [2, 4])
    until(lambda: partitions(flowstone, "late")[0]["replicas"] == [2, 4])


def rates(flowstone, broker):
    return {row["value"] for row in flowstone(f"configs describe --broker {broker}") if row["key"].endswith("throttled.rate")}


def test_a_balance_keeps_the_rates_of_others_and_a_deleted_topic_leaves_none(start):
    hosts, flowstone = start(3)
    flowstone("topics create large --replica-assignment 2")
    for _ in range(4):
        fill(hosts[2].bootstrap, "large", [900_000])
    move = [*flowstone.words, "partitions", "move", "large", "--replicas", "3", "--throttle", "1", "--wait"]
    with subprocess.Popen(move, stdout=subprocess.DEVNULL) as moving:
        try:
            until(lambda: flowstone("partitions moves") and rates(flowstone, 2))
            with subprocess.Popen([*flowstone.words, "cluster", "balance", "--measure", "0"], stderr=subprocess.PIPE, text=True) as balance:
                is_waiting = any("keep their rate" in line for line in balance.stderr)
                balance.kill()
            assert (is_waiting, rates(flowstone, 2)) == (True, {"1"})
            flowstone("topics delete large")
            assert moving.wait() == 0
        finally:
            moving.kill()
    assert rates(flowstone, 2) | rates(flowstone, 3) == set()

    flowstone("topics create uneven --replica-assignment 2,2,2,2")
    flowstone("configs set --broker 2 leader.replication.throttled.rate=7000000")
    until(lambda: rates(flowstone, 2) and flowstone.changes("cluster balance --measure 0"))
    until(lambda: (rates(flowstone, 2), rates(flowstone, 3)) == ({"7000000"}, set()))


@pytest.mark.whole
def test_a_slow_move_holds_up_no_drain_and_can_be_unthrottled(start):
    hosts, flowstone = start(3)
    flowstone("topics create large --replica-assignment 2")
    flowstone("topics create led --replica-assignment 2:3 -c follower.replication.throttled.replicas=*")
    join(flowstone, hosts[4])
    for _ in range(4):
        fill(hosts[2].bootstrap, "large", [900_000])
    flowstone("partitions move large --replicas 4 --throttle 1")
    said = flowstone.fails("cluster drain 2", 1)
    assert ("still leads large-0" in said, "broker 2 stays drained" in said) == (True, True), said
    until(lambda: partitions(flowstone, "led")[0]["leader"] == 3)
    flowstone("cluster drain 2 --replicas --throttle 0")
    assert stored(flowstone)[2] == 0
    until(lambda: has_no_throttle(flowstone, "large"))
    assert flowstone("topics describe led")[0]["configs"]["follower.replication.throttled.replicas"] == "*"
    assert "Broker 2 is cordoned" in until(lambda: flowstone.run("cluster balance --measure 0 --dry-run").stderr)


@pytest.mark.whole
@pytest.mark.timeout(900)
def test_skewed_partitions_are_balanced_under_load_after_an_interruption(start):
    hosts, flowstone = start(4)
    flowstone("topics create skewed -p 1000 -r 2")
    flowstone("topics create busy -p 4 -r 2")
    fill(hosts[2].bootstrap, "skewed", [int(900_000 / (1 + index) ** 0.5) for index in range(1000)])
    load = Load(hosts[2].bootstrap, "busy", 4)
    load.start()
    join(flowstone, hosts[5])
    least = 0.9 * sum(stored(flowstone).values()) / 4
    assert flowstone("cluster balance --measure 1s --dry-run")["bytes"] <= 1.2 * least

    with subprocess.Popen([*flowstone.words, "cluster", "balance", "--measure", "0", "--throttle", "50kB"], stdout=subprocess.DEVNULL) as slow:
        until(lambda: flowstone("partitions moves"), pause=0.5)
        slow.kill()
    flowstone("cluster balance --measure 1s --throttle 100MB")
    load.wait_for_acks()
    load.stop()
    flowstone("cluster balance --measure 0")
    until(lambda: all(abs(size * 4 / sum(sizes) - 1) <= 0.1 for sizes in [stored(flowstone).values()] for size in sizes))
    until(lambda: has_no_throttle(flowstone, "skewed busy"))

    flowstone("topics create late --replica-assignment 2")
    hosts[3].pause()
    flowstone("partitions move late --replicas 3")
    hosts[3].kill()
    wait_for_brokers(flowstone, 3)
    assert "late-0 is to move to broker 3, which does not run" in flowstone.fails("cluster decommission 3 --yes", 1)
    flowstone("partitions cancel")
    until(lambda: partitions(flowstone, "late")[0]["replicas"] == [2])
    assert "not healthy" in flowstone.fails("cluster balance --measure 0", 1)
    assert flowstone("cluster decommission 3 --yes")["unregistered"] is True
    flowstone("cluster health --wait")
    load.audit()
    assert load.wrongs == []


@pytest.mark.whole
def test_continuous_balancing_fills_a_new_broker_and_then_rests(start):
    hosts, flowstone = start(3)
    flowstone("topics create orders -p 12 -r 1")
    words = [*flowstone.words, "cluster", "balance", "--continuous", "--measure", "1s"]
    with subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as balancer:
        try:
            assert balancer.stderr.readline() == "The cluster is balanced.\n"
            join(flowstone, hosts[4])
            lines = iter(balancer.stderr.readline, "")
            assert "The plan is complete.\n" in lines
            assert next(lines) == "The cluster is balanced.\n"
        finally:
            balancer.kill()
    assert Counter(it["leader"] for it in partitions(flowstone, "orders")) == {2: 4, 3: 4, 4: 4}
