"""Apache Kafka's tools that manage a cluster, on three controllers and three brokers."""

import json
import re
import shutil

import pytest
from harness.cluster import CLUSTER_ID, Cluster
from harness.tools import metadata_tree
from harness.until import until

SETTINGS = {"auto.leader.rebalance.enable": "false"}


@pytest.fixture(scope="module")
def cluster(run_folder, all_tools):
    cluster = Cluster(run_folder / "replicated", all_tools, SETTINGS)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.close()


def at_controller(cluster, tool, *words):
    return cluster.tools.run(tool, "--bootstrap-controller", cluster.controllers[0].bootstrap, *words).out


def replicas(cluster, topic):
    return cluster.metadata(topic).topics[topic].partitions[0].replicas


def test_metadata_quorum(cluster):
    words = ("kafka-metadata-quorum", "describe", "--replication")
    for shown in (cluster.tool(*words), at_controller(cluster, *words)):
        rows = {int(row.split()[0]): row.split()[-1] for row in shown.splitlines()[1:]}
        assert sorted(rows[number] for number in (1, 2, 3)) == ["Follower", "Follower", "Leader"]
        assert [rows[number] for number in (4, 5, 6)] == ["Observer"] * 3


def test_features(cluster):
    def level():
        return re.search(r"eligible\.leader\.replicas\.version.*FinalizedVersionLevel: (\d+)", cluster.tool("kafka-features", "describe"))[1]

    assert level() == "1"
    cluster.tool("kafka-features", "downgrade", "--feature", "eligible.leader.replicas.version=0")
    until(lambda: level() == "0", what="the lower level")
    at_controller(cluster, "kafka-features", "upgrade", "--feature", "eligible.leader.replicas.version=1")
    until(lambda: level() == "1", what="the higher level")
    refused = cluster.tools.run("kafka-features", "upgrade", "--feature", "eligible.leader.replicas.version=9", bootstrap=cluster.bootstrap, fails=True)
    assert "only supports versions 0-1" in refused.out + refused.err


def test_configs_at_a_controller(cluster):
    of_all = ("--entity-type", "brokers", "--entity-default")
    at_controller(cluster, "kafka-configs", *of_all, "--alter", "--add-config", "log.retention.ms=999000000")
    until(lambda: "log.retention.ms=999000000" in at_controller(cluster, "kafka-configs", *of_all, "--describe"), what="the config at a controller")
    until(lambda: "log.retention.ms=999000000" in cluster.tool("kafka-configs", *of_all, "--describe"), what="the config at a broker")


def test_reassignment_and_election(cluster, name, tmp_path):
    cluster.tool("kafka-topics", "--create", "--topic", name, "--replica-assignment", "4:5")
    cluster.tools.run("kafka-console-producer", "--topic", name, bootstrap=cluster.bootstrap, stdin="one\ntwo\n")
    plan = tmp_path / "plan.json"
    plan.write_text(json.dumps({"version": 1, "partitions": [{"topic": name, "partition": 0, "replicas": [6, 5, 4]}]}))
    cluster.tool("kafka-reassign-partitions", "--reassignment-json-file", str(plan), "--execute", "--throttle", "1000000")
    until(lambda: "is completed" in cluster.tool("kafka-reassign-partitions", "--reassignment-json-file", str(plan), "--verify"), what="the move")
    assert "No partition reassignments found" in cluster.tool("kafka-reassign-partitions", "--list")
    until(lambda: replicas(cluster, name) == [6, 5, 4], what="the new replicas")
    assert cluster.leaders(name) == [4]
    assert "Successfully completed" in cluster.tool("kafka-leader-election", "--election-type", "preferred", "--topic", name, "--partition", "0")
    until(lambda: cluster.leaders(name) == [6], what="the preferred leader")
    assert cluster.tool("kafka-console-consumer", "--topic", name, "--partition", "0", "--offset", "0", "--max-messages", "2").split() == ["one", "two"]


def test_metadata_shell(cluster, name, tmp_path):
    cluster.tool("kafka-topics", "--create", "--topic", name, "--replica-assignment", "6:4:5")
    node = cluster.controllers[0]
    cluster.change_metadata()
    node.stop()
    copy = shutil.copy(node.data / "__cluster_metadata-0" / f"{0:020}.log", tmp_path)
    node.start()
    by_name = metadata_tree(copy).partition("  byName:\n")[2].splitlines()
    assert "PartitionRegistration(replicas=[6, 4, 5]" in by_name[by_name.index(f"    {name}:") + 2]


def test_a_stopped_broker_shows_and_is_unregistered(cluster, name):
    def of_cluster(command, *words):
        return cluster.tools.run("kafka-cluster", command, "--bootstrap-server", cluster.brokers[0].bootstrap, *words).out

    def listed():
        return {int(row.split()[0]): row.split()[-2] for row in of_cluster("list-endpoints", "--include-fenced-brokers").splitlines()[1:]}

    def under_replicated():
        return cluster.tool("kafka-topics", "--describe", "--topic", name, "--under-replicated-partitions").strip()

    assert of_cluster("cluster-id").strip() == f"Cluster ID: {CLUSTER_ID}"
    cluster.create_topic(name, 1)
    cluster.wait_until_whole()
    assert under_replicated() == ""
    cluster.nodes[6].stop()
    until(lambda: listed() == {4: "unfenced", 5: "unfenced", 6: "fenced"}, what="a fenced broker")
    assert re.search(r"Isr: [45],[45]\s", under_replicated())
    assert "no longer registered" in of_cluster("unregister", "--id", "6")
    until(lambda: sorted(listed()) == [4, 5], what="two brokers")
    cluster.nodes[6].start()
    cluster.wait_until_whole()
