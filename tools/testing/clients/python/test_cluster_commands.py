"""A cluster is run with `flowstone` alone: replicas move, voters change, and the commands show each fault."""

import json
import shutil
import subprocess
import time

import pytest
from harness.broker import Kafka, chosen
from harness.command import PATIENT, Command
from harness.delay import Delay
from harness.places import free_port
from harness.site import Site
from harness.until import HANG_SECONDS, until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="the nodes of a site are Flowstone's")

SETTINGS = {"offsets.topic.num.partitions": "1", "auto.leader.rebalance.enable": "false"}


@pytest.fixture
def start(run_folder, name):
    """Starts nodes with these roles. Returns them by id, and the command against the last one. With a proxy, node 1 is the controller behind it."""
    sites = []

    def make(roles, settings=None, proxy=None):
        site = Site(run_folder / name, None, roles, SETTINGS | (settings or {}))
        sites.append(site)
        if proxy:
            proxy.start(site.hosts[1].controller_port)
            site.initial = site.initial.replace(site.hosts[1].controller, proxy.bootstrap)
            for host in site.hosts.values():
                advertised = {"advertised.listeners": f"CONTROLLER://{proxy.bootstrap}"} if host.number == 1 else {}
                host.configure(proxy.bootstrap, SETTINGS | (settings or {}) | advertised)
        site.set_up(list(site.hosts.values()))
        flowstone = Command(site.brokers[-1].bootstrap, "--timeout", "60s")
        until(lambda: sum(not row["fenced"] for row in flowstone("cluster brokers")) == len(site.brokers), HANG_SECONDS)
        flowstone("cluster health --wait")
        return site.hosts, flowstone

    yield make
    for site in sites:
        site.close()


def column(flowstone, topic, name):
    done = flowstone.run(f"topics describe {topic} --json")
    return [partition[name] for partition in json.loads(done.stdout)[0]["partitions"]]


def failed(findings):
    return {finding["check"] for finding in findings if finding["state"] != "ok"}


def until_it_fails(command, line, status, message):
    """Repeats a command whose short timeout may end it with another error. Returns the seconds of the run that fails as expected."""

    def attempt():
        began = time.monotonic()
        done = command.run(line)
        assert done.returncode != 0, done.stdout
        return done.returncode == status and message in done.stderr and time.monotonic() - began

    return until(attempt, HANG_SECONDS, f"the error `{message}`")


def test_replicas_move_and_leaders_return_after_a_restart(start, tmp_path):
    hosts, flowstone = start(["controller", "broker", "broker", "broker"])
    assert [row["controller"] for row in flowstone("cluster brokers")] == [False] * 3
    flowstone("topics create orders --replica-assignment 2,3 --config min.insync.replicas=2")
    assert flowstone.run("produce orders -p 0", "a\nb\n").returncode == 0
    assert failed(flowstone("cluster can-stop 2", status=1)) == {"leaders"}
    assert failed(flowstone("cluster can-stop 1", status=1)) == {"controllers"}
    for node in (1, 2):
        Command(None, "--timeout", "60s")(f"cluster can-stop -c {hosts[node].properties} --allow-unavoidable")
    assert "neither a broker nor a voter" in flowstone.fails("cluster can-stop 9", 2)

    assert "broker 9 does not run" in flowstone.fails("partitions move --from 2 --to 9", 2)
    moved = {"topic": "orders", "partition": 0, "replicas": [2], "new_replicas": [4]}
    assert flowstone.changes("partitions move --from 2 --to 4 --dry-run") == [moved]
    assert column(flowstone, "orders", "replicas") == [[2], [3]]
    assert flowstone.changes("partitions move --from 2 --to 4 --throttle 10MB --wait") == [moved]
    until(lambda: flowstone("topics describe orders")[0]["configs"] == {"min.insync.replicas": "2"}, HANG_SECONDS)
    until(lambda: flowstone("configs describe --broker 4") == [], HANG_SECONDS)
    flowstone("partitions move orders --replication-factor 3 --wait")
    until(lambda: [len(replicas) for replicas in column(flowstone, "orders", "replicas")] == [3, 3], HANG_SECONDS)
    for target in ("--replication-factor 1", "--replicas 2"):
        assert "will have fewer replicas" in flowstone.fails(f"partitions move orders {target}", 1, "n\n")
    assert flowstone("partitions moves") == []
    plan = tmp_path / "plan.json"
    plan.write_text(json.dumps({"version": 1, "partitions": [{"topic": "orders", "partition": 0, "replicas": [2, 3, 4]}]}))
    flowstone(f"partitions move --plan {plan} --wait")
    assert column(flowstone, "orders", "replicas") == [[2, 3, 4], [3, 2, 4]]

    flowstone("cluster can-stop 3 --wait")
    hosts[3].stop()
    until(lambda: (done := flowstone.run("cluster health --json")).returncode == 1 and failed(json.loads(done.stdout)) == {"brokers", "replicas"}, HANG_SECONDS)
    assert failed(flowstone("cluster can-stop 2", status=1)) == {"writable"}
    assert [(row["partition"], sorted(row["isr"])) for row in flowstone("topics describe --under-replicated")] == [(0, [2, 4]), (1, [2, 4])]
    assert "PREFERRED_LEADER_NOT_AVAILABLE" in flowstone.fails("partitions elect orders -p 1", 4)
    hosts[3].start()
    flowstone("cluster health --wait")
    assert 1 in [row["partition"] for row in flowstone.changes("partitions elect --dry-run")]
    flowstone("partitions elect")
    until(lambda: column(flowstone, "orders", "leader") == [2, 3], HANG_SECONDS)
    assert flowstone.run("consume orders --from beginning --exit").stdout == "a\nb\n"


def test_a_move_is_listed_and_cancelled_and_its_throttle_is_removed(start, tmp_path):
    # The paused broker cannot copy anything, and is not fenced during the test.
    hosts, flowstone = start(["controller", "broker", "broker"], {"broker.session.timeout.ms": "600000"})
    flowstone("topics create orders --replica-assignment 3")
    flowstone("partitions move orders --replicas 3,2 --throttle 1MB --dry-run")
    assert flowstone("partitions moves") == []
    hosts[2].pause()
    move = {"topic": "orders", "partition": 0, "replicas": [3], "new_replicas": [2]}
    assert flowstone.changes("partitions move orders --replicas 2") == [move]
    assert flowstone("partitions moves") == [move]
    assert flowstone.changes("partitions move --from 3 --to 2") == [move], "the command can be repeated"
    assert "another move is in progress" in flowstone.fails("partitions move orders --replicas 3,2", 2)
    assert flowstone.changes("partitions cancel --dry-run") == flowstone("partitions moves") == [move]
    cancelled = flowstone.run("partitions cancel orders --json")
    assert (cancelled.returncode, json.loads(cancelled.stdout)["changes"]) == (0, [move])
    assert "`flowstone partitions unthrottle orders`" in cancelled.stderr
    assert flowstone("partitions moves") == []
    hosts[2].go_on()

    until(lambda: column(flowstone, "orders", "replicas") == [[3]], HANG_SECONDS)
    flowstone("partitions move orders --replicas 3,2 --throttle 1MB")
    flowstone("partitions moves --wait")
    want = {("orders", "0:3"), ("orders", "0:2"), ("2", "1000000"), ("3", "1000000")}
    until(lambda: {(row["name"], row["value"]) for row in flowstone.changes("partitions unthrottle orders --dry-run")} == want, HANG_SECONDS)
    flowstone("partitions unthrottle orders")
    until(lambda: flowstone.changes("partitions unthrottle orders --dry-run") == [], HANG_SECONDS)

    # A command that is repeated after the end of its move removes the throttle.
    def is_moved_and_throttled(broker):
        throttled = {row["name"] for row in flowstone.changes("partitions unthrottle orders --dry-run")}
        return column(flowstone, "orders", "replicas") == [[broker]] and "orders" in throttled

    plan = tmp_path / "plan.json"
    plan.write_text(json.dumps({"version": 1, "partitions": [{"topic": "orders", "partition": 0, "replicas": [3]}]}))
    for broker, target in ((2, "orders --replicas 2 --yes"), (3, f"--plan {plan}")):
        flowstone(f"partitions move {target} --throttle 1MB")
        until(lambda broker=broker: is_moved_and_throttled(broker), HANG_SECONDS)
        repeated = flowstone.run(f"partitions move {target} --throttle 1MB --wait")
        assert (repeated.returncode, repeated.stdout) == (0, "Moves started: 0\n")
        assert "leader.replication.throttled.rate" in repeated.stderr
        until(lambda: flowstone.changes("partitions unthrottle orders --dry-run") == [], HANG_SECONDS)


def test_the_checks_agree_with_the_producers_at_each_stage_of_a_move(start):
    hosts, flowstone = start(["controller", "broker", "broker", "broker"])
    flowstone("topics create orders --replica-assignment 4 --config min.insync.replicas=2")
    throttles = "leader.replication.throttled.replicas=* follower.replication.throttled.replicas=*"
    flowstone(f"configs set --topic orders {throttles}")
    flowstone("configs set --broker 4 leader.replication.throttled.rate=1")
    assert flowstone.run("produce orders", ("x" * 500_000 + "\n") * 60).returncode == 0

    def stage(isr):
        """The checks of `cluster health` that fail. Producers go on, and no check denies that."""
        until(lambda: sorted(column(flowstone, "orders", "isr")[0]) == isr, HANG_SECONDS)
        assert flowstone.run("produce orders", "a\n").returncode == 0
        health, doctor = (failed(json.loads(flowstone.run(f"{line} --json").stdout)) for line in ("cluster health", "doctor"))
        assert "writable" not in health | doctor
        return health

    flowstone("partitions move orders --replicas 4,2,3")
    assert stage([4]) == {"moves"}
    hosts[2].stop()
    until(lambda: any(row["fenced"] for row in flowstone("cluster brokers")), HANG_SECONDS)
    assert stage([4]) == {"brokers", "moves"}
    flowstone("configs delete --broker 4 leader.replication.throttled.rate")
    assert stage([3, 4]) == {"brokers", "moves"}
    flowstone("cluster can-stop 3")
    hosts[3].stop()
    assert stage([4]) <= {"brokers", "addresses", "moves"}
    for node in (2, 3):
        hosts[node].start()
    flowstone("cluster health --wait")
    assert stage([2, 3, 4]) == set()

    for node in (2, 3):
        hosts[node].stop()
    until(lambda: "writable" in failed(flowstone("cluster health", status=1)), HANG_SECONDS)


def test_one_fault_does_not_hide_the_rest(start):
    hosts, flowstone = start(["controller", "broker", "broker"], {"offsets.topic.replication.factor": "2", "broker.session.timeout.ms": "600000"})
    flowstone("topics create orders --replica-assignment 2,3")
    flowstone("topics create copied --replica-assignment 2:3")
    flowstone("topics create unread --replica-assignment 2")
    for partition in (0, 1):
        assert flowstone.run(f"produce orders -p {partition}", "a\n").returncode == 0
    assert flowstone.run("consume orders --group etl --from beginning --count 2").returncode == 0
    flowstone("cluster health --wait")

    hosts[2].pause()
    impatient = Command(hosts[3].bootstrap, "--timeout", "1s")
    until(
        lambda: "groups of broker 2 are missing" in (done := impatient.run("groups list")).stderr and "GROUP" in done.stdout and done.returncode == 3,
        HANG_SECONDS,
    )
    hosts[2].go_on()

    hosts[2].stop()
    until(lambda: column(flowstone, "orders", "leader") == [-1, 3], HANG_SECONDS)
    assert column(flowstone, "orders", "end") == [None, 1]
    assert [row["lag"] for row in flowstone("groups describe etl", status=4)["offsets"]] == [None, 0]
    assert [(row["broker"], row["error"]) for row in flowstone("cluster log-dirs")] == [(2, "fenced"), (3, None)]
    for undo, is_drained in (("", True), ("--undo", False)):
        flowstone(f"cluster drain 2 {undo}")
        assert flowstone("cluster brokers")[0]["drained"] is is_drained
    assert "its users of the topic are not known" in flowstone.run("topics delete unread").stderr

    # Broker 2 lacks the record, and is the only replica that runs.
    assert flowstone.run("produce copied", "lost\n").returncode == 0
    hosts[3].stop()
    hosts[2].start()
    flowstone = Command(hosts[2].bootstrap, "--timeout", "60s")
    until(lambda: column(flowstone, "orders", "leader") == [2, -1], HANG_SECONDS)
    question = flowstone.fails("partitions elect copied --unclean", 1)
    assert ("will be lost" in question, "copied-0 needs no unclean election if broker 3 starts" in question) == (True, True)
    assert column(flowstone, "copied", "leader") == [-1]
    flowstone("partitions elect copied --unclean --yes")
    until(lambda: column(flowstone, "copied", "end") == [0], HANG_SECONDS)


def test_a_controller_is_replaced_and_a_lost_quorum_is_named(start):
    hosts, flowstone = start(["controller"] * 3 + ["broker"])

    def replicas():
        return flowstone("cluster quorum")["replicas"]

    leader = hosts[flowstone("cluster quorum")["leader"]]
    lost, other = (hosts[number] for number in (1, 2, 3) if number != leader.number)
    assert [row["address"] for row in replicas()] == [hosts[1].controller, hosts[2].controller, hosts[3].controller, None]
    lost.lose_disk()
    # The active controller has heard the lost one a moment ago.
    assert failed(flowstone(f"cluster can-stop {other.number}", status=1)) == {"controllers"}
    assert failed(Command(None, *PATIENT)(f"cluster can-stop -c {other.properties} --allow-unavoidable", status=1)) == {"controllers"}
    assert failed(flowstone("cluster health", status=1)) == {"controllers"}
    assert "no majority" in flowstone.fails(f"quorum remove {other.number} --yes", 1)
    assert next(row["last_heard_ms"] for row in replicas() if row["node"] == lost.number) > 3000
    add = f"quorum add {lost.number} CONTROLLER://{lost.controller}"
    assert "is a voter already" in flowstone.fails(add, 2)
    flowstone(f"quorum remove {lost.number} --dry-run")
    assert "is a voter" in flowstone.fails(f"quorum unregister {lost.number}", 2)
    flowstone(f"quorum remove {lost.number} --yes")
    flowstone("features upgrade --release-version 4.4 --yes")
    assert flowstone.changes(f"quorum unregister {lost.number}") == [{"node": lost.number}]
    took = until_it_fails(Command(hosts[4].bootstrap, "--timeout", "2s"), add, 2, "does not fetch the metadata log")
    assert took >= 2, "the command waits for the controller"
    lost.format("--no-initial-controllers")
    lost.start()
    until(lambda: flowstone.run(f"{add} --dry-run").returncode == 0, HANG_SECONDS)
    # The leader gives the same error for a controller that has not caught up, and for one that does not answer.
    began = time.monotonic()
    assert Command(hosts[4].bootstrap, "--timeout", "2s").run(f"quorum add {lost.number} CONTROLLER://127.0.0.1:{free_port()}").returncode != 0
    assert time.monotonic() - began >= 2, "the request is repeated"
    flowstone(add)
    assert sorted(row["node"] for row in replicas() if row["role"] != "observer") == [1, 2, 3]

    leader.kill()
    lost.kill()
    want = {host.controller: "accepted" if host is other else "connection refused" for host in (leader, lost, other)}

    def connections(asked):
        printed = Command(asked.bootstrap, "--timeout", "1s").run("cluster quorum --json").stdout
        return {row["address"]: row["connection"] for row in json.loads(printed or "{}").get("controllers", [])}

    until(lambda: connections(hosts[4]) == want, HANG_SECONDS)
    until(lambda: connections(other) == want, HANG_SECONDS)
    impatient = Command(hosts[4].bootstrap, "--timeout", "1s")
    until_it_fails(impatient, "topics create y", 3, "no answer from an active controller")
    assert json.loads(until(lambda: impatient.run("cluster brokers --json").stdout, HANG_SECONDS))[0]["controller"] is None
    doctor = Command(None)
    until(lambda: "there is no active controller" in doctor.run(f"doctor -c {other.properties}").stdout, HANG_SECONDS)


def test_a_broker_is_no_voter(start):
    hosts, flowstone = start(["controller", "broker,controller", "broker"])
    add = f"quorum add 3 CONTROLLER://{hosts[1].controller}"
    assert "cannot vote" in flowstone.fails(f"{add} --dry-run", 2)
    # Through a controller listener, the command cannot ask the broker. The leader refuses.
    leader = Command(hosts[flowstone("cluster quorum")["leader"]].controller, *PATIENT)
    assert "cannot vote" in leader.run(add).stderr
    assert sorted(row["node"] for row in flowstone("cluster quorum")["replicas"] if row["role"] != "observer") == [1, 2]


def test_a_new_node_with_both_roles_registers_as_a_controller_before_it_is_unfenced(run_folder, name, request):
    """Otherwise the leader would refuse it as a voter."""
    site = Site(run_folder / name, None, ["controller", "broker,controller"])
    request.addfinalizer(site.close)
    for host, option in zip(site.hosts.values(), ["--standalone", "--no-initial-controllers"], strict=True):
        host.format(option)
        host.start()
    dump = f"log dump --records {site.hosts[1].data}/__cluster_metadata-0"
    before = until(lambda: Command(None).run(dump).stdout.split('"fenced":-1')[:-1], HANG_SECONDS, "the record that unfences the broker")
    assert 'RegisterControllerRecord {"controller_id":2' in before[0]


@pytest.mark.whole
def test_a_voter_that_has_lost_the_controller_role_does_not_count(start):
    hosts, flowstone = start(["controller", "controller", "broker,controller"])
    hosts[3].stop()
    hosts[3].roles = "broker"
    hosts[3].configure(f"{hosts[1].controller},{hosts[2].controller}", SETTINGS)
    hosts[3].start()
    until(lambda: "voter 3 is a broker" in flowstone.run("cluster health").stdout, HANG_SECONDS)
    assert failed(flowstone("cluster can-stop 1", status=1)) == {"controllers"}
    flowstone("quorum remove 3 --yes")
    # It is still registered as a controller.
    leader = Command(hosts[flowstone("cluster quorum")["leader"]].controller, *PATIENT)
    assert "cannot vote" in leader.run(f"quorum add 3 CONTROLLER://{hosts[1].controller}").stderr
    flowstone("cluster health --wait")


@pytest.mark.timing
def test_the_commands_do_not_believe_a_broker_with_old_metadata(start, request):
    proxy = Delay(0)
    request.addfinalizer(proxy.close)
    hosts, flowstone = start(["controller", "broker", "broker", "broker"], {"flowstone.silence.ms": "0"}, proxy)
    current = Command(hosts[2].bootstrap, *PATIENT)
    flowstone("topics create orders --replica-assignment 2:3:4 -c min.insync.replicas=2")
    flowstone("topics create pair --replica-assignment 4:2")
    flowstone("cluster health --wait")
    # Its heartbeats go on. The response to a fetch that is under way brings this topic at most.
    proxy.dropped = b"raft-client-4"
    current("topics create other --replica-assignment 2:3")
    current("configs set --topic orders min.insync.replicas=3")
    until(lambda: "broker 4: it has applied no metadata" in current.run("cluster health").stdout, HANG_SECONDS)
    refused = Command(None, *PATIENT).run(f"cluster can-stop -c {hosts[4].properties}")
    assert (refused.returncode, "orders-0" in refused.stdout) == (1, True), refused.stdout
    assert "has not handed over pair-0: it has applied no metadata" in Command(hosts[2].bootstrap).fails("cluster drain 4", 1)


def test_an_offline_log_directory_has_a_row(start, tmp_path):
    disks = [tmp_path / "good", tmp_path / "bad"]
    hosts, flowstone = start(["broker,controller"], {"log.dirs": str(disks[0])})
    hosts[1].stop()
    hosts[1].configure(hosts[1].controller, SETTINGS | {"log.dirs": ",".join(map(str, disks))})
    added = Command(None)(f"format --ignore-formatted -c {hosts[1].properties}")
    assert [row["formatted"] for row in added["directories"]] == [False, True]
    shutil.rmtree(disks[1])
    disks[1].write_text("")
    hosts[1].start()
    flowstone("cluster health --wait")
    errors = {row["directory"]: row["error"] for row in flowstone("cluster log-dirs", status=4)}
    assert errors == {str(disks[0]): None, str(disks[1]): "KAFKA_STORAGE_ERROR"}


def test_a_single_node_with_an_offline_partition_is_not_healthy(start):
    hosts, flowstone = start(["broker,controller"])
    flowstone("topics create orders -p 2")
    for partition in (0, 1):
        assert flowstone.run(f"produce orders -p {partition}", "a\n").returncode == 0
    hosts[1].stop()
    next((hosts[1].data / "orders-0").glob("*.log")).unlink()
    hosts[1].start()

    for line in ("cluster health", "doctor"):
        done = flowstone.run(line)
        assert (done.returncode, "orders-0 (broker 1: its log is offline)" in done.stdout) == (1, True), done.stdout
    flowstone("cluster can-stop 1 --allow-unavoidable")
    impatient = Command(hosts[1].bootstrap, "--timeout", "1s")

    def ends():
        described = impatient.run("topics describe orders --json").stdout
        return described and [partition["end"] for partition in json.loads(described)[0]["partitions"]]

    until(lambda: ends() == [None, 1], HANG_SECONDS)


def test_a_metadata_log_in_another_directory_is_named(start, tmp_path):
    first, second, new = (str(tmp_path / name) for name in ("a", "b", "new"))
    hosts, _ = start(["broker,controller"], {"log.dirs": f"{first},{second}"})
    host, tool = hosts[1], Command(None)
    host.stop()
    (tmp_path / "new").mkdir()
    for configured, keys in ((second, {"log.dirs": f"{second},{first}"}), (new, {"log.dirs": f"{first},{second}", "metadata.log.dir": new})):
        host.configure(host.controller, SETTINGS | keys)
        runs = [tool.run(f"{line} -c {host.properties}") for line in ("info", "format --ignore-formatted --standalone")]
        runs.append(subprocess.run(host.command(), capture_output=True, text=True, timeout=HANG_SECONDS, check=False))
        for done in runs:
            assert done.returncode != 0
            assert f"the metadata log is in {first}, but the configured metadata directory is {configured}" in done.stdout + done.stderr
    host.configure(host.controller, SETTINGS | {"log.dirs": f"{second},{first}", "metadata.log.dir": first, "min.insync.replicas": "2"})
    host.start()
    until(lambda: "min.insync.replicas=2 has no effect" in host.log.read_text(), HANG_SECONDS)
