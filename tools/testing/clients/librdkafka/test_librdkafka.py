"""librdkafka's own regression tests on three brokers, with both group protocols.

Every test that librdkafka declares is run, needs no broker (TEST_F_LOCAL), or is in left-out.md with the reason.
The tests mostly wait, so several run at the same time, as they do in librdkafka's own runs.
"""

import os
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from threading import Lock
from typing import NamedTuple

import pytest
from confluent_kafka.admin import ScramCredentialInfo, ScramMechanism, UserScramCredentialUpsertion

from harness.broker import chosen
from harness.cluster import Cluster, Security
from harness.places import CLIENTS, HERE, KAFKA_LIBS
from harness.tools import LOGGING, MAINS, QUICK_START

TESTS = CLIENTS / "librdkafka" / "tests"

# Enough of the suite to find a broken broker within a minute. The others are marked `whole`.
QUICK = {"0001", "0005", "0008", "0012", "0013", "0015", "0017", "0022", "0026", "0030", "0031", "0054", "0063", "0073", "0090", "0099", "0130"}
# These tests need an idle machine. 0103 allows the library's own thread 1 ms, and 0127 allows 60 ms for a fetch. In 0115, a second record
# must be queued before the first one is refused. In 0137, one thread must seek before another gets its first record.
TIMING = {"0103", "0115", "0127", "0137"}
# These tests need SASL.
SCENARIOS = dict.fromkeys(("0081", "0135", "0142"), "sasl")
# These tests need ACLs without SASL.
SCENARIOS |= dict.fromkeys(("0109", "0115", "0119"), "acls")
# These tests delete topics. The producers of other tests would create the topics again, because they have listed all topics.
SCENARIOS |= dict.fromkeys(("0033", "0181", "0184"), "alone")
# With group.protocol=consumer, 0084 and 0132 skip themselves, and 0045 fails on Apache Kafka too (left-out.md).
CLASSIC_ONLY = {"0045", "0084", "0132"}
# The tests of `sasl` change the ACLs of the cluster.
AT_ONCE = {"default": 5, "noautocreate": 1, "sasl": 1, "alone": 1, "acls": 1}
# The brokers of librdkafka's own runs have these settings.
SETTINGS = {
    "num.partitions": "4",
    "min.insync.replicas": "1",
    "group.initial.rebalance.delay.ms": "3000",
    "group.share.min.record.lock.duration.ms": "1000",
    "replica.selector.class": "org.apache.kafka.common.replica.RackAwareReplicaSelector",
    "transaction.state.log.num.partitions": "4",
    "share.coordinator.state.topic.num.partitions": "4",
}
# The tests expect that no leader changes, also if this machine's disk stalls. A new leader repeats a share group's first deliveries, which 0174 counts.
SETTINGS |= {"flowstone.silence.ms": "0"}
SCENARIO_SETTINGS = {
    "noautocreate": {"auto.create.topics.enable": "false"},
    "acls": {"allow.everyone.if.no.acl.found": "true", "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"},
    "sasl": {"allow.everyone.if.no.acl.found": "true", "connections.max.reauth.ms": "10000"},
}
SECONDS_MAX = 1500
# The last subtest of 0142 ends so in about half of its runs, on Apache Kafka too (left-out.md).
RACE_IN_0142 = re.compile(r"do_test_share_reauth_failure:.* failed at .*\n.*GroupCoordinator: SASL authentication error: SaslAuthenticateRequest failed: .* in state DOWN")
RACE_ATTEMPTS = 20
# A copy, because pytest changes os.environ between tests, while the threads here read it.
INHERITED = dict(os.environ)


class Case(NamedTuple):
    number: str
    scenario: str
    protocol: str


class Target(NamedTuple):
    """What a test must know of its brokers."""

    nodes: list
    client: dict


def declared():
    """[(number, name, scenario)] of the tests that need a broker, from the suite's own table. It is empty if the suite was not built."""
    table = TESTS / "test.c"
    if not table.exists():
        return []
    rows = table.read_text().split("struct test tests[] = {")[1].split("{NULL}};")[0].split("_TEST(")[1:]
    names = [(row.split(",")[0], row) for row in rows if "TEST_F_LOCAL" not in row and "TEST_F_MANUAL" not in row]
    return [(name[:4], name, "noautocreate" if '"noautocreate"' in row else "default") for name, row in names if not name.endswith("_mock")]


def left_out():
    """{number: reason} of the table in left-out.md."""
    return dict(re.findall(r"^\| (\d{4}) \| (.+?) \|$", (HERE / "librdkafka" / "left-out.md").read_text(), re.M))


def marks_of(number):
    return ([] if number in QUICK else [pytest.mark.whole]) + ([pytest.mark.timing] if number in TIMING else [])


def cases():
    # A share consumer has no group.protocol.
    found = {
        Case(number, SCENARIOS.get(number, scenario), protocol)
        for number, name, scenario in declared()
        for protocol in (["classic"] if "share_consumer" in name or number in CLASSIC_ONLY else ["classic", "consumer"])
        if number not in left_out()
    }
    return [pytest.param(case, id="-".join(case), marks=marks_of(case.number)) for case in sorted(found)]


def start_brokers(folder, scenario, stack):
    if scenario == "acls":
        # One node. In a cluster without SASL the nodes need User:ANONYMOUS as a super user, and no ACL would apply to the tests.
        broker = chosen()(folder, settings={"num.partitions": "4"} | SCENARIO_SETTINGS[scenario])
        stack.callback(broker.close)
        return Target([broker.start()], {"bootstrap.servers": broker.bootstrap})
    security = Security(folder / "keys") if scenario == "sasl" else None
    cluster = Cluster(folder, settings=SETTINGS | SCENARIO_SETTINGS.get(scenario, {}), security=security)
    stack.callback(cluster.close)
    for node in cluster.brokers:
        node.settings["broker.rack"] = f"RACK{node.number}"
        node.configure(kafka=node.kafka)
    cluster.start()
    client = {"bootstrap.servers": cluster.bootstrap}
    if security is None:
        return Target(list(cluster.nodes.values()), client)
    user = UserScramCredentialUpsertion("tester", ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4096), security.password("tester").encode())
    cluster.admin.alter_user_scram_credentials([user])["tester"].result()
    cluster.change_metadata()
    return Target(list(cluster.nodes.values()), client | security.login("tester"))


@pytest.fixture(scope="module")
def runs(request, run_folder):
    """Starts the brokers and all selected tests. {case: the future of its exit status and output}"""
    selected = [item.callspec.params["case"] for item in request.session.items if item.originalname == "test_librdkafka"]
    # Otherwise each test that calls Java compiles the classes, within its own time limit.
    subprocess.run(["make", "-s", "-C", TESTS / "java", f"KAFKA_JARS={KAFKA_LIBS}"], check=True)
    with ExitStack() as stack:
        futures = {}
        # Some tests have a fixed group id, so the two protocols of a test must not run at the same time.
        turns = {case.number: Lock() for case in selected}

        def run_in_turn(case, target, folder):
            with turns[case.number]:
                return run(case, target, folder)

        selected.sort(key=lambda case: case.protocol)
        for scenario in sorted({case.scenario for case in selected}):
            folder = run_folder / f"librdkafka-{scenario}"
            target = start_brokers(folder, scenario, stack)
            pool = ThreadPoolExecutor(AT_ONCE[scenario])
            stack.callback(pool.shutdown, cancel_futures=True)
            futures |= {case: pool.submit(run_in_turn, case, target, folder / "-".join(case)) for case in selected if case.scenario == scenario}
        yield futures


def write_distribution(folder):
    """The parts of Kafka's distribution that some tests call."""
    (folder / "bin").mkdir(parents=True)
    (folder / "libs").symlink_to(KAFKA_LIBS)
    java = f'exec java {" ".join(QUICK_START)} {LOGGING} -cp "{KAFKA_LIBS}/*:$CLASSPATH"'
    scripts = {name: f'{java} {MAINS[name]} "$@"' for name in ("kafka-topics", "kafka-acls")} | {"kafka-run-class": f'{java} "$@"'}
    for name, line in scripts.items():
        script = folder / "bin" / f"{name}.sh"
        script.write_text(f"#!/bin/sh\n{line}\n")
        script.chmod(0o755)


def run(case, target, folder):
    """Runs a test. If the last subtest of 0142 meets the library's race, that subtest runs again, and must pass once."""
    status, text = run_once(case, target, folder, {})
    for attempt in range(RACE_ATTEMPTS):
        if not RACE_IN_0142.search(text):
            break
        status, text = run_once(case, target, folder / f"attempt-{attempt}", {"SUBTESTS": "do_test_share_reauth_failure"})
    return status, text


def run_once(case, target, folder, selection):
    write_distribution(folder)
    settings = target.client | {"test.topic.random": "true", "test.timeout.multiplier": "2"}
    (folder / "test.conf").write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    environment = {
        "TESTS": case.number,
        "TEST_CONSUMER_GROUP_PROTOCOL": case.protocol,
        "TEST_KAFKA_VERSION": "4.3.1",
        "TEST_SCENARIO": "noautocreate" if case.scenario == "noautocreate" else "default",
        "RDKAFKA_TEST_CONF": str(folder / "test.conf"),
        "LD_LIBRARY_PATH": f"{TESTS.parent}/src:{TESTS.parent}/src-cpp",
        "KAFKA_PATH": str(folder),
        "BROKERS": target.client["bootstrap.servers"],
        "CI": "true",  # The tests then allow requests more time.
    }
    # -L leaves out the tests that need no broker.
    command = [str(TESTS / "test-runner"), "-L", "-p1"]
    with (folder / "output").open("wb") as output:
        done = subprocess.run(command, cwd=TESTS, env=INHERITED | environment | selection, stdout=output, stderr=output, timeout=SECONDS_MAX, check=False)
    for node in target.nodes:
        assert node.alive(), node.log_tail()
    return done.returncode, re.sub(r"\x1b\[[0-9;]*m", "", (folder / "output").read_text(errors="replace"))


@pytest.mark.timeout(2 * SECONDS_MAX)
@pytest.mark.parametrize("case", cases())
def test_librdkafka(runs, case):
    status, text = runs[case].result()
    assert status == 0, "\n".join([line for line in text.splitlines() if "test(s) running" not in line][-60:])
    assert re.search(rf"\|\s*{case.number}_\w+\s*\|\s*PASSED", text), "the test skipped itself\n" + text[-3000:]


def test_nothing_is_left_out_silently():
    if not declared():
        pytest.skip("librdkafka's test suite is not built: tools/testing/clients/setup.sh librdkafka")
    assert set(left_out()) <= {number for number, _, _ in declared()}, "a reason for a test that librdkafka does not have"
    assert len(cases()) > 150
