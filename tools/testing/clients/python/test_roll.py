"""`flowstone cluster roll` and `can-stop --rack`."""

import os
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from confluent_kafka import Consumer, Producer
from harness import transactions
from harness.broker import Kafka, chosen, kafka_command
from harness.certificates import Authority
from harness.cluster import Node
from harness.command import PATIENT, Command
from harness.load import Load
from harness.places import FLOWSTONED, free_port
from harness.roll import restart, roll
from harness.site import Site
from harness.steady import Clients
from harness.until import HANG_SECONDS, until

only_flowstone = pytest.mark.skipif(chosen() is Kafka, reason="the tests choose their nodes")
COMBINED = "broker,controller"


@pytest.fixture
def start(run_folder, name):
    sites = []

    def make(roles, settings):
        site = Site(run_folder / name, None, roles)
        sites.append(site)
        cpus = sorted(os.sched_getaffinity(0))
        for host in site.hosts.values():
            host.settings["flowstone.cpus"] = str(cpus[host.number % len(cpus)])
            host.configure(",".join(it.controller for it in site.controllers), settings(host))
            if chosen() is Kafka:
                host.command = partial(kafka_command, host.properties)
        site.set_up(list(site.hosts.values()))
        flowstone = Command(site.brokers[0].bootstrap, *PATIENT)
        until(lambda: len(flowstone("cluster brokers")) == len(site.brokers))
        flowstone("cluster health --wait")
        return site.hosts, flowstone

    yield make
    for site in sites:
        site.close()


def notices_no_restart(bootstrap, node, options=""):
    impatient = Command(bootstrap, "--timeout", "1s")

    def attempt():
        status, _, output = roll(impatient, lambda _: 0, f"--nodes {node} {options}")
        assert status != 0
        return f"has not restarted node {node}" in output

    until(attempt)


@only_flowstone
def test_a_roll_stops_at_a_failure_and_continues(start):
    # No heartbeat comes by its interval, so each handover and each return needs its wake-ups.
    slow = {"broker.heartbeat.interval.ms": "200000", "broker.session.timeout.ms": "600000", "auto.leader.rebalance.enable": "false"}
    hosts, flowstone = start(["controller", COMBINED, COMBINED, "broker"], lambda host: slow | {"broker.rack": "b" if host.number == 3 else "a"})
    flowstone("topics create orders --replica-assignment 2:3:4,3:4:2,4:2:3 -c min.insync.replicas=2")
    flowstone("topics create alone --replica-assignment 3")
    until(lambda: "alone" in flowstone.run("topics list").stdout)
    status, order, output = roll(flowstone, lambda _: 0)
    assert (status, order, "node 3 cannot stop without an outage (leaders: alone-0)" in output) == (1, [], True)
    flowstone("topics delete alone")
    until(lambda: "alone" not in flowstone.run("topics list").stdout)
    for nodes, failed in (("--rack a", {"writable", "controllers"}), ("--rack b", {"controllers"}), ("1 4", set())):
        assert {row["check"] for row in flowstone(f"cluster can-stop {nodes}", status=int(bool(failed))) if row["state"] != "ok"} == failed
    assert "no broker has the rack" in flowstone.fails("cluster can-stop --rack c", 2)
    notices_no_restart(hosts[2].bootstrap, 1)

    status, order, output = roll(flowstone, lambda node: hosts[node].stop() + 7)
    assert (status, order, "stopped at node 4, and --nodes 4," in output) == (1, [4], True)
    assert roll(flowstone, lambda _: 0, "--nodes 1 --wait 0s")[:2] == (1, []), "another node is down"
    left = output.split("stopped at node 4, and --nodes ")[1].split()[0]
    status, order, _ = roll(flowstone, lambda node: restart(hosts[node]), f"--nodes {left}")
    assert (status, order[0], sorted(order)) == (0, 4, [1, 2, 3, 4])
    until(lambda: [it["leader"] for it in flowstone("topics describe orders")[0]["partitions"]] == [2, 3, 4])
    assert not any("controlled shutdown failed" in host.log.read_text() for host in hosts.values())


@only_flowstone
def test_a_roll_is_safe_from_its_operator(start):
    hosts, flowstone = start([COMBINED] * 3, lambda _: {})
    flowstone("topics create orders -p 1 -r 3")
    assert "have the same command" in flowstone.fails("cluster roll --exec {host}", 2)

    def meanwhile(node):
        status, order, output = roll(flowstone, lambda _: 1, "--nodes 2 --wait 0s")
        assert (status, order, "waiting for another roll" in output) == (1, [], True)
        return restart(hosts[node])

    assert roll(flowstone, meanwhile, "--nodes 1")[:2] == (0, [1])
    until(lambda: flowstone("quotas list") == [], what="the end of the lease")

    status, order, output = roll(flowstone, lambda node: restart(hosts[node]) + restart(hosts[3]), "--nodes 1,2")
    assert (status, len(order), "node 3 was stopped or restarted" in output) == (1, 1, True)

    hosts[3].close()
    until(lambda: "add --without 3" in roll(flowstone, lambda _: 1, "--nodes 1 --wait 0s")[2])
    status, order, output = roll(flowstone, lambda _: 1, "--without 3")
    assert (status, order, "1 of 3 voters would run" in output) == (1, [], True)


@only_flowstone
def test_a_roll_passes_a_dead_broker_and_ends_a_command_that_hangs(start):
    hosts, flowstone = start([COMBINED, "broker", "broker"], lambda _: {})
    flowstone("topics create orders --replica-assignment 1:2:3 -c min.insync.replicas=1")
    hosts[3].close()
    assert roll(flowstone, lambda node: restart(hosts[node]), "--nodes 2 --without 3")[:2] == (0, [2])

    # The output ends only with the shell's child.
    hangs = ["cluster", "roll", "--nodes", "2", "--without", "3", "--exec"]
    impatient = [*Command(hosts[1].bootstrap, "--timeout", "1s").words, *hangs, "sleep 600; true", "--wait", "1s"]
    until(lambda: b"waiting for the command to end" in subprocess.run(impatient, capture_output=True, timeout=HANG_SECONDS, check=False).stderr)

    with subprocess.Popen(
        [*flowstone.words, *hangs, "echo begun; read never"], stdin=subprocess.PIPE, stderr=subprocess.PIPE, start_new_session=True
    ) as process:
        assert b"begun\n" in process.stderr
        os.killpg(process.pid, signal.SIGINT)
        assert process.wait() == -signal.SIGINT
    until(lambda: flowstone("quotas list") == [], what="the end of the lease")


@only_flowstone
def test_a_roll_names_the_reassignment_that_it_waits_for(start):
    hosts, flowstone = start([COMBINED, "broker"], lambda _: {})
    flowstone("topics create orders --replica-assignment 1")
    flowstone.run("produce orders", "a\n").check_returncode()
    # A directory of that name cannot be created, so the new replica never catches up.
    (hosts[2].data / "orders-0").touch()
    flowstone("partitions move orders --replicas 1,2")
    until(lambda: "Reassignments in progress: 1" in roll(flowstone, lambda _: 1, "--nodes 1 --allow-unavoidable --wait 0s")[2])


@only_flowstone
def test_a_roll_must_see_all_topics(start):
    acls = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "allow.everyone.if.no.acl.found": "true"}
    _, flowstone = start([COMBINED], lambda _: acls)
    flowstone("topics create salaries")
    flowstone.run("produce salaries", "1\n").check_returncode()
    flowstone("acls add --principal User:other --operation All --topic salaries")
    until(lambda: "salaries" not in flowstone.run("topics list").stdout)
    status, order, output = roll(flowstone, lambda _: 1, "--allow-unavoidable")
    assert (status, order, 'may not describe the topic "salaries"' in output) == (2, [], True)


@pytest.mark.jvm
@pytest.mark.whole
@only_flowstone
def test_apache_kafka_is_rolled_and_migrated(tmp_path):
    ports = {number: free_port() for number in (1, 2, 3)}
    voters, roles = f"1@127.0.0.1:{ports[1]}", {1: "controller", 2: "broker", 3: "broker"}
    nodes = {it: Node(tmp_path / str(it), it, roles[it], ports[it], voters, {}, kafka=True, daemon=FLOWSTONED, security=None) for it in ports}
    flowstone = Command(nodes[2].bootstrap, *PATIENT)

    def migrate(number):
        nodes[number].change_to(kafka=False)
        return 0

    try:
        for node in nodes.values():
            node.launch()
        until(lambda: flowstone.run("topics create orders -p 2 -r 2").returncode == 0, 2 * HANG_SECONDS, pause=1)
        flowstone.run("produce orders", "kept\n").check_returncode()
        for number in (1, 2):
            notices_no_restart(nodes[2].bootstrap, number, "--allow-unavoidable")
        for act in (lambda number: restart(nodes[number]), migrate):
            assert roll(flowstone, act, "--allow-unavoidable")[:2] == (0, [2, 3, 1])
        assert flowstone.run("consume orders --from beginning --exit").stdout == "kept\n"
    finally:
        for node in nodes.values():
            if node.alive():
                node.kill()


def run_transactions(client, committed, stops):
    """Commits numbers, and reads them in a group. Returns the numbers that were read, and the count of assignments."""
    producer, consumer = Producer(client | {"transactional.id": "t"}), Consumer(client | {"group.id": "g", "auto.offset.reset": "earliest"})
    assignments, read = [], []
    consumer.subscribe(["payments"], on_assign=lambda _, partitions: assignments.append(partitions))
    producer.init_transactions(HANG_SECONDS)

    def poll():
        for message in consumer.consume(100, 0.05):
            assert message.error() is None
            read.append(int(message.value()))
        return len(read) >= 3 * len(committed)

    until(lambda: poll() and assignments)
    while not stops.is_set():
        producer.begin_transaction()
        transactions.write(producer, "payments", str(len(committed)), 3)
        producer.commit_transaction(HANG_SECONDS)
        committed.append(len(committed))
        poll()
    until(poll)
    consumer.close()
    return sorted(read), len(assignments)


@pytest.mark.timing
@pytest.mark.whole
@pytest.mark.jvm
@pytest.mark.timeout(900)
def test_clients_do_not_notice_a_roll(start, tmp_path, request):
    """Three nodes with 1,000 partitions and TLS. The times need an optimised build. With BROKER=kafka, their limits do not apply."""
    authority, ports = Authority(tmp_path), {number: free_port() for number in (1, 2, 3)}
    settings = authority.sign("node", "/CN=node", "IP:127.0.0.1").keys() | {
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": str(authority.certificate),
        "listener.security.protocol.map": "CONTROLLER:SSL,SSL:SSL,PLAINTEXT:PLAINTEXT",
        "inter.broker.listener.name": "SSL",
        "broker.heartbeat.interval.ms": "2000",
        "min.insync.replicas": "2",
        "flowstone.memory.bytes": str(512 << 20),
    }
    settings |= {f"{topic}.replication.factor": "3" for topic in ("default", "offsets.topic", "transaction.state.log")}
    hosts, flowstone = start(
        [COMBINED] * 3, lambda it: settings | {"listeners": f"PLAINTEXT://{it.bootstrap},SSL://127.0.0.1:{ports[it.number]},CONTROLLER://{it.controller}"}
    )
    for topic, partitions in (("orders", 6), ("payments", 3), ("quiet", 988)):
        flowstone(f"topics create {topic} -p {partitions}")
    of_java = {"java-1": "1:2:3", "java-2": "2:3:1", "java-3": "3:1:2"}
    for topic, replicas in of_java.items():
        flowstone(f"topics create {topic} --replica-assignment {replicas}")
    until(lambda: all(len(list(host.data.glob("quiet-*"))) == 988 for host in hosts.values()), pause=1)
    flowstone("cluster health --wait")
    bootstrap = ",".join(f"127.0.0.1:{port}" for port in ports.values())
    load, committed, stops = Load(bootstrap, "orders", 6), [], threading.Event()
    # All timeouts are the defaults.
    load.client = {"bootstrap.servers": bootstrap, "security.protocol": "SSL", "ssl.ca.location": str(authority.certificate), "log_level": 0}
    java = Clients(bootstrap)
    request.addfinalizer(java.close)
    java.settings["java"] |= {"security.protocol": "SSL"} | {key: value for key, value in settings.items() if key.startswith("ssl.truststore.")}
    java.start_java(list(of_java), pause_seconds=0.02)
    java.wait_until_steady()
    load.start()
    with ThreadPoolExecutor() as pool:
        application = pool.submit(run_transactions, load.client, committed, stops)
        try:
            until(lambda: committed or application.done())
            for acks in (load.acks, *java.acks.values()):
                acks.mark()
            began = time.monotonic()
            status, order, _ = roll(flowstone, lambda node: restart(hosts[node]))
            seconds = time.monotonic() - began
            load.wait_for_acks()
            gaps = [round(it, 2) for it in (load.acks.longest(), max(it.longest() for it in java.acks.values()))]
        finally:
            stops.set()
            load.stop()
    load.audit()
    print(f"the roll took {seconds:.1f} s, the longest gaps of librdkafka and Java were {gaps} s, and {len(committed)} transactions were committed")
    assert (status, sorted(order), load.wrongs, application.result()) == (0, [1, 2, 3], [], (sorted(committed * 3), 1))
    assert chosen() is Kafka or (max(gaps) <= 0.3, seconds <= 15) == (True, True)
