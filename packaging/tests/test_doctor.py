"""`flowstone doctor` on real nodes that were made wrong on purpose."""

import json
import shutil
import socket
import tarfile

import pytest
from confluent_kafka.admin import AclBinding, AclOperation, AclPermissionType, AdminClient, ResourcePatternType, ResourceType
from harness.places import free_port
from harness.until import HANG_SECONDS
from observed import CLUSTER, Node, until

pytestmark = [pytest.mark.whole, pytest.mark.timeout(600)]
# This is true of all nodes here.
KNOWN = "listener LOGIN has PLAIN without TLS: everybody on the way can read the passwords. Use SASL_SSL or SCRAM"


def problems(node, *words):
    """State and evidence of each check that has something to say. This machine and its disk are left out."""
    done = node.tries(*words, "--json", "-c", str(node.config), "--root", str(node.config.parent / "no-host"))
    found = json.loads(done.stdout)
    assert done.returncode == ("may not describe" in done.stderr or any(row["state"] == "wrong" for row in found)), done.stderr
    rows = (row for row in found if row["state"] in {"wrong", "warning"} and row["check"] not in {"file system", "free space", "slow disks"})
    return [f"{row['state']} {row['check']}: {row['found']}" for row in rows if row["found"] != KNOWN]


def finds(node, *wanted, words=("doctor",)):
    """Waits until a finding begins with each of these."""
    found = []

    def has_all():
        found[:] = problems(node, *words)
        return all(any(line.startswith(start) for line in found) for start in wanted)

    until(has_all, lambda: found)


def is_well(node):
    until(lambda: not problems(node, "doctor"), lambda: problems(node, "doctor"))


@pytest.fixture
def node(tmp_path):
    node = Node(tmp_path, [tmp_path / "first", tmp_path / "second"])
    try:
        node.serve()
        is_well(node)
        yield node
    finally:
        node.kill()


@pytest.fixture
def nodes(tmp_path):
    """Nodes 1 and 2 are brokers and controllers, node 3 is a controller only."""
    voters = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    nodes = [Node(tmp_path, [tmp_path / str(number)], number, voters) for number in (1, 2, 3)]
    nodes[2].configure({"process.roles": "controller", "listeners": f"CONTROLLER://{voters[2]}"})
    try:
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait()
        is_well(nodes[0])
        yield nodes
    finally:
        for node in nodes:
            node.kill()


def test_a_wrong_file_is_found(node):
    node.configure({"broker.heartbeat.interval.ms": "600"})
    finds(node, "warning values in force: broker.heartbeat.interval.ms: 600 in the file, 500 in the node")
    node.configure({"super.users": "User:a,User:b"})
    finds(node, "warning configuration: ")
    node.configure({"num.partitions": "many"})
    finds(node, "wrong configuration: ")


def test_a_key_that_was_deleted_from_the_file_is_found(node):
    node.config.write_text(node.config.read_text().replace("offsets.topic.num.partitions=2\n", ""))
    finds(node, "warning values in force: offsets.topic.num.partitions: not in the file, 2 in the node")


def test_a_certificate_that_ends_soon_is_found(node):
    node.certify(days=3)
    finds(node, "warning certificates: listener SSL: expires in ")


def test_the_review_reads_topics_file_systems_and_the_cluster_id(node, tmp_path):
    # Both log directories are on this file system.
    size = shutil.disk_usage(tmp_path).total
    configs = ("--config", "flowstone.durability=memory", "--config", f"retention.bytes={size}")
    node.run("topics", "create", "orders", "--partitions", "1", *configs)
    meta = tmp_path / "first" / "meta.properties"
    meta.write_text(meta.read_text().replace(CLUSTER, "b3RoZXItY2x1c3Rlci1pZA"))
    wanted = ("warning durability: topic orders: memory", "wrong retention: broker 1", "wrong node ids: node 1 of this host is formatted for")
    finds(node, *wanted, words=("doctor", "--readiness"))


def test_a_node_that_is_down_and_its_missing_disk_are_found(node, tmp_path):
    node.kill()
    (tmp_path / "second").rename(tmp_path / "elsewhere")
    finds(node, f"wrong broker: {node.broker} does not answer", f"wrong log directories: {tmp_path}/second: is not there")


def test_an_address_that_leads_nowhere_is_found(node):
    with socket.socket() as deaf:
        deaf.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{deaf.getsockname()[1]}"
        node.kill()
        node.configure({"advertised.listeners": f"PLAINTEXT://{address}"})
        node.serve()
        finds(node, f"wrong addresses: broker 1 at {address}")


def test_a_group_that_is_behind_is_found(node):
    node.run("topics", "create", "orders", "--partitions", "1")
    node.run("produce", "orders", sent="x\n" * 20_001)
    node.run("consume", "orders", "--group", "billing", "--from", "beginning", "--count", "1")
    finds(node, "warning consumer groups: billing: 20000 records behind, without consumers")


def test_a_lost_broker_and_what_it_costs_are_found(nodes):
    first, second, _ = nodes
    first.run("topics", "create", "alone", "--replica-assignment", "2")
    first.run("topics", "create", "pair", "--replica-assignment", "1:2", "--config", "min.insync.replicas=2")
    second.kill()
    finds(first, "wrong brokers: broker 2 is fenced", "wrong leaders: alone-0", "wrong writable: pair-0", "warning replicas: ")
    second.serve()
    is_well(first)


def test_a_lost_controller_and_a_lost_quorum_are_found(nodes):
    first, second, third = nodes
    third.kill()
    finds(first, "warning controllers: controller 3 has not fetched")
    second.kill()
    finds(first, "wrong controllers: no controller is active")


def test_the_review_reads_places_roles_and_acls(nodes):
    first, review = nodes[0], ("doctor", "--readiness")
    first.run("topics", "create", "pair", "--replica-assignment", "1:2")
    admin = AdminClient({"bootstrap.servers": first.broker})
    acl = AclBinding(ResourceType.TOPIC, "pair", ResourcePatternType.LITERAL, "User:*", "*", AclOperation.READ, AclPermissionType.ALLOW)
    admin.create_acls([acl])[acl].result(HANG_SECONDS)
    finds(
        first,
        "warning controllers: 3 of 3 are on 127.0.0.1",
        "warning roles: broker 1 is a controller too, broker 2",
        "warning places of copies: pair",
        "warning access control: broker 2: User:ANONYMOUS is a super user",
        "warning ACLs: User:* on pair",
        words=review,
    )
    # Who may not ask for the quorum is not told that it is lost.
    finds(first, "warning not reviewed: ", words=(*first.as_guest(), *review))
    assert problems(first, *first.as_guest(), "doctor") == []
    assert "the principal may not describe the cluster" in first.tries(*first.as_guest(), "doctor", "--root", "/no-host").stderr
    strict = first.tries(*review, "--strict", "--root", "/no-host")
    assert (strict.returncode, strict.stdout.splitlines()[-1].partition(".")[0]) == (1, "Not ready for production")


def test_a_bundle_has_metrics_and_neither_secrets_nor_records(nodes):
    first, _, controller = nodes
    first.run("topics", "create", "orders", "--replica-assignment", "1")
    first.run("produce", "orders", sent="a private record\n")
    for node in (first, controller):
        bundle = node.config.with_suffix(".tar")
        problems(node, "-b", first.broker, "doctor", "--bundle", str(bundle))
        with tarfile.open(bundle) as archive:
            assert b"flowstone_cluster_info" in archive.extractfile("flowstone-support/metrics.txt").read()
        for secret in (Node.PASSWORD, "PRIVATE KEY", "a private record"):
            assert secret.encode() not in bundle.read_bytes()
