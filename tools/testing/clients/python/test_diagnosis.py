"""What `doctor`, the console and the log say of nodes and of old clients."""

import json

import pytest
from harness.broker import Kafka, chosen
from harness.command import PATIENT, Command
from harness.console import console, get
from harness.site import Site
from harness.until import HANG_SECONDS, until
from harness.wire import Connection, header

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="the nodes are Flowstone's")


@pytest.fixture(scope="module")
def node(run_folder):
    """Broker 2, beside controller 1."""
    site = Site(run_folder / "diagnosis", None, ["controller", "broker"])
    site.set_up(list(site.hosts.values()))
    yield site.hosts[2]
    site.close()


def finding(node, check):
    return until(lambda: next((it for it in json.loads(Command(node.bootstrap).run("doctor --json").stdout) if it["check"] == check), None))


def test_each_node_shows_its_version(node):
    flowstone = Command(node.bootstrap, *PATIENT)
    version = flowstone.run("--version").stdout.split()[1]
    assert [row["version"] for row in flowstone("cluster brokers")] == [version]
    until(lambda: [row["version"] for row in flowstone("cluster quorum")["replicas"]] == [version] * 2)
    assert finding(node, "versions")["found"] == f"all nodes run {version}"
    with console(flowstone) as url:
        until(lambda: get(url)[1].count(f"<td>{version}</td>") == 2)


def test_a_client_with_a_removed_version_is_counted_and_named(node):
    for version in (3, 3, 1000, 2000):
        with Connection(node.port) as connection:
            connection.frame(header(1, version, client="Telegraf"))
            assert connection.closes_within(HANG_SECONDS)
    counts = {series.partition("{")[2]: count for series, count in node.metrics().items() if "unsupported_version" in series}
    assert counts == {'request="Fetch",version="3"}': 2, 'request="Fetch",version="-1"}': 2}
    until(lambda: '"client_id":"Telegraf"' in node.log.read_text())
    old = finding(node, "old clients")
    assert 'client "Telegraf" at 127.0.0.1: Fetch version 3 is not supported, only 4 to' in old["found"]
    assert ("kafka_version" in old["advice"], "Faust" in old["advice"]) == (True, False)
