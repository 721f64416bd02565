"""A cluster grows and is repaired with Kafka's tools. python/test_repair.py runs the commands of docs/repair*.md."""

import json
import shutil

import pytest
from harness.broker import Kafka, chosen
from harness.places import REPO
from harness.site import Site, flowstone
from harness.until import until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="the procedures are Flowstone's")

RELEASED = REPO / "tools" / "cli" / "tests" / "released"
THREE_AND_THREE = ["controller"] * 3 + ["broker"] * 3
RECORDS = [f"record {number}" for number in range(100)]


@pytest.fixture
def new_site(run_folder, all_tools, name):
    made = []

    def make(roles, settings=None):
        made.append(Site(run_folder / name, all_tools, roles, settings))
        return made[-1]

    yield make
    for site in made:
        site.close()


def filled(site, hosts):
    """A new cluster with records in the topic `orders`."""
    site.set_up(hosts)
    until(lambda: sum(status == "Observer" for *_, status in site.quorum()) == 3, what="three brokers")
    site.tool("kafka-topics", "--create", "--topic", "orders", "--replica-assignment", "4:5:6", "--config", "min.insync.replicas=2")
    site.tool("kafka-console-producer", "--topic", "orders", stdin="".join(f"{record}\n" for record in RECORDS))
    return site


@pytest.fixture
def site(new_site):
    site = new_site(THREE_AND_THREE)
    return filled(site, list(site.hosts.values()))


def works(site, topic):
    """The records are there, and the metadata can be changed."""
    site.tool("kafka-topics", "--create", "--topic", topic, "--replication-factor", "3")
    site.wait_until_whole()
    site.tool("kafka-console-producer", "--topic", "orders", stdin="one more\n")
    read = site.tool("kafka-console-consumer", "--topic", "orders", "--partition", "0", "--offset", "0", "--max-messages", str(len(RECORDS) + 1))
    assert read.splitlines() == [*RECORDS, "one more"]


@pytest.mark.parametrize("kind", ["stopped", pytest.param("killed", marks=pytest.mark.whole)])
def test_a_released_single_node_becomes_the_first_of_three(new_site, kind):
    def is_as_released(host):
        for topic in ("codecs", "trimmed", "rolled"):
            read = flowstone("-b", host.bootstrap, "consume", topic, "--from", "beginning", "--exit", "-f", "json").splitlines()
            wanted = (RELEASED / kind / f"{topic}.jsonl").read_text().splitlines()
            assert all(json.loads(old).items() <= json.loads(new).items() for old, new in zip(wanted, read, strict=True))
        return json.loads(flowstone("-b", host.bootstrap, "--json", "groups", "describe", "readers"))["offsets"][0]["committed"]

    # The group has committed when the data was written.
    site = new_site(["broker,controller"] * 3, {"offsets.retention.minutes": "2147483647"})
    first, *others = site.hosts.values()
    shutil.copytree(RELEASED / kind / "data", first.data)
    cluster_id = (first.data / "meta.properties").read_text().partition("cluster.id=")[2].split()[0]
    first.start()
    committed = is_as_released(first)
    for host in others:
        site.add_controller(host, cluster_id)
    assert sorted(site.voters()) == [1, 2, 3]
    partitions = [("codecs", 0), ("trimmed", 0), ("rolled", 0), ("__consumer_offsets", 0), ("__consumer_offsets", 1)]
    site.reassign({partition: [1, 2, 3] for partition in partitions})
    site.tool("kafka-configs", "--entity-type", "brokers", "--entity-default", "--alter", "--add-config", "min.insync.replicas=2")
    first.stop()
    shutil.rmtree(first.data)
    until(lambda: "Leader: 1" not in site.tool("kafka-topics", "--describe"), what="other leaders")
    assert is_as_released(others[0]) == committed


def test_one_controller_is_lost(site):
    lost = site.active_controller()
    directory = site.voters()[lost.number]
    lost.lose_disk()
    site.tool("kafka-metadata-quorum", "remove-controller", "--controller-id", str(lost.number), "--controller-directory-id", directory)
    site.add_controller(lost)
    voters = site.voters()
    assert sorted(voters) == [1, 2, 3]
    assert voters[lost.number] != directory
    next(host for host in site.controllers if host is not lost).kill()
    works(site, "later")


def test_a_broker_is_lost_for_good_and_the_metrics_tell(new_site):
    site = new_site([*THREE_AND_THREE, "broker"])
    *first, new = site.hosts.values()
    filled(site, first)
    active = site.active_controller()

    def changes(cause):
        return active.metrics()[f'flowstone_metadata_changes_total{{cause="{cause}"}}']

    assert (changes("topic_created"), changes("broker_registered"), changes("broker_fenced"), changes("leader_elected")) == (1, 3, 0, 0)
    site.hosts[4].lose_disk()
    until(lambda: changes("broker_fenced") == 1, what="the fencing")
    assert (changes("leader_elected"), active.metrics()["flowstone_brokers_timed_out_total"]) == (1, 1)

    def lag_of(number):
        return next(lag for series, lag in active.metrics().items() if series.startswith(f'flowstone_quorum_replica_lag_records{{replica="{number}"'))

    until(lambda: lag_of(4) > 2 and lag_of(5) == 0, what="the lag of the lost broker alone")
    new.format()
    new.start()
    site.reassign({("orders", 0): [7, 5, 6]})
    site.tools.run("kafka-cluster", "unregister", "--bootstrap-server", new.bootstrap, "--id", "4")
    works(site, "later")
