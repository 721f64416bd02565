"""The data and the audit logs of released builds open whole. tools/cli/tests/released/README.md describes them."""

import json
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from harness import transactions
from harness.broker import Kafka, chosen
from harness.command import Command
from harness.places import REPO, free_port
from harness.site import Site
from harness.tiered import TIERED, encrypted
from harness.until import until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="the data is Flowstone's")

ARCHIVE = REPO / "tools" / "cli" / "tests" / "released" / "killed-cluster.tar.xz"
# The last line of each node's audit log, as `flowstone audit verify` of 6ee4abb printed it.
AUDIT_MARKS = {
    1: "4:3d5ac8665a0a48bbf364cda05a52c1aa65fd9d9a9844d9ebc876d53e0c3c8c66",
    2: "2:0d015364111fc4229f3a16f2ba5e9c099ed84c8d03240535b39b8482fd3456a0",
    3: "7:187217cd503a5ab72dab9ada9450e25d798dd72be65fa9e038f5f6c0abbd5133",
}
SETTINGS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
    # The group committed when the data was written.
    "offsets.retention.minutes": "2147483647",
}


@pytest.fixture
def site(run_folder: Path, name: str) -> Iterator[Site]:
    site = Site(run_folder / name, None, ["broker,controller"] * 3)
    subprocess.run(["tar", "-xf", ARCHIVE, "-C", site.folder], check=True)
    voters = ",".join(f"{host.number}@{host.controller}" for host in site.controllers)
    for host in site.controllers:
        host.configure("", SETTINGS | {"controller.quorum.voters": voters, "flowstone.audit.dir": str(host.folder / "audit")})
    yield site
    site.close()


def test_a_killed_cluster_and_its_audit_logs_open_whole(site: Site) -> None:
    hosts = site.controllers
    flowstone = Command(hosts[0].bootstrap, "--timeout", "120s")
    for host in hosts:
        flowstone(f"metadata inspect -c {host.properties} {host.folder}/state")
    plan = flowstone(f"metadata recover --dry-run {' '.join(f'{host.folder}/state' for host in hosts)}")
    assert (plan["partition_count"], plan["partitions"], plan["topics"]) == (5, [], [])

    site.start(hosts)
    flowstone("cluster health --wait")
    assert flowstone.run("produce orders -p 0", "0/40\n").returncode == 0
    read = flowstone.run("consume orders --from beginning --exit").stdout.splitlines()
    for partition, count in enumerate((41, 40, 40)):
        assert [value for value in read if value.startswith(f"{partition}/")] == [f"{partition}/{number}" for number in range(count)]
    assert [row["committed"] for row in flowstone("groups describe readers")["offsets"]] == [25, 25, 25]
    assert "deleted" not in json.dumps(flowstone("topics list"))
    assert [row["principal"] for row in flowstone("acls list")] == ["User:shop"]
    assert [row["user"] for row in flowstone("users list")] == ["shop"]
    for host in hosts:
        mark = AUDIT_MARKS[host.number]
        until(lambda host=host, mark=mark: host.metrics()["flowstone_audit_last_line"] > int(mark.partition(":")[0]), what="a new audit line")
    site.close()
    for host in hosts:
        (found,) = flowstone(f"audit verify {host.folder}/audit --expect {AUDIT_MARKS[host.number]}")
        assert (found["first"], found["events_lost"]) == (1, 0)


@pytest.mark.parametrize("is_repaired", [False, True])
def test_a_kept_topic_is_undeleted_whole(run_folder: Path, name: str, request: pytest.FixtureRequest, *, is_repaired: bool) -> None:
    site = Site(run_folder / name, None, ["broker,controller"])
    request.addfinalizer(site.close)
    (host,) = site.brokers
    subprocess.run(["tar", "-xf", ARCHIVE.with_name("kept-topic.tar.xz"), "-C", site.folder], check=True)
    host.configure("", SETTINGS | {"controller.quorum.voters": f"1@{host.controller}", "flowstone.undelete.free.percent": "0"})
    flowstone = Command(host.bootstrap, "--timeout", "120s")
    if is_repaired:
        flowstone(f"metadata restore -c {host.properties} {site.folder}/metadata.backup {site.folder}/node-1.state --yes")
    host.start()
    flowstone("topics undelete orders")
    assert flowstone("topics describe orders")[0]["configs"] == {"retention.ms": "-1"}
    assert flowstone.run("produce orders -p 0", "0/20\n").returncode == 0
    for partition, end in enumerate((21, 20)):
        read = flowstone.run(f"consume orders -p {partition} --from beginning --exit").stdout.splitlines()
        assert read == [f"{partition}/{number}" for number in range(5, end)]
    assert [row["committed"] for row in flowstone("groups describe readers")["offsets"]] == [20, 20]


def test_the_journals_of_743f2ae5_are_replayed(run_folder: Path, name: str, request: pytest.FixtureRequest) -> None:
    site = Site(run_folder / name, None, ["broker,controller"])
    request.addfinalizer(site.close)
    (host,) = site.brokers
    subprocess.run(["tar", "-xf", ARCHIVE.with_name("journals.tar.xz"), "-C", site.folder], check=True)
    assert [b"/59." in segment.read_bytes() for segment in host.data.glob("orders-*/*.log")] == [False] * 4
    host.configure("", {"controller.quorum.voters": f"1@{host.controller}"})
    host.start()
    read = Command(host.bootstrap, "--timeout", "120s").run("consume orders --from beginning --exit").stdout.splitlines()
    written = [f"{partition}/{number}".ljust(9000 * (number % 2), ".") for partition in range(4) for number in range(60)]
    assert sorted(read, key=lambda value: value[0]) == written


@pytest.mark.parametrize("release", ["0.4.0", "0.5.0"])
def test_a_killed_node_of_a_release_opens_whole(run_folder: Path, name: str, request: pytest.FixtureRequest, release: str) -> None:
    site = Site(run_folder / name, None, ["broker,controller"])
    request.addfinalizer(site.close)
    (host,) = site.brokers
    subprocess.run(["tar", "-xf", ARCHIVE.with_name(f"killed-{release}.tar.xz"), "-C", site.folder], check=True)
    assert [b"last" in segment.read_bytes() for segment in host.data.glob("flushed-0/*.log")] == [False]
    registry = f"127.0.0.1:{free_port()}"
    host.configure("", SETTINGS | {"controller.quorum.voters": f"1@{host.controller}", "flowstone.registry.listener": registry})
    host.start()
    flowstone = Command(host.bootstrap, "--timeout", "120s")
    flowstone("cluster health --wait")
    for topic in ("flushed", "written"):
        assert transactions.read(host.bootstrap, topic) == ["committed", "last"]
        assert transactions.read(host.bootstrap, topic, level="read_uncommitted") == ["committed", "aborted", "last"]
    assert [row["committed"] for row in flowstone("groups describe readers")["offsets"]] == [1]
    assert [row["principal"] for row in flowstone("acls list")] == ["User:shop"]
    assert [row["user"] for row in flowstone("users list")] == ["shop"]
    until(lambda: "flushed-value" in flowstone.run(f"schemas list --schema-registry http://{registry}").stdout, what="the registry")


@pytest.mark.parametrize("has_disk", [True, False])
@pytest.mark.parametrize("release", ["0.2.0", "0.3.0"])
def test_the_tiered_topics_of_a_release_open_whole(run_folder: Path, name: str, request: pytest.FixtureRequest, release: str, *, has_disk: bool) -> None:
    site = Site(run_folder / name, None, ["broker,controller"])
    request.addfinalizer(site.close)
    (host,) = site.brokers
    subprocess.run(["tar", "-xf", ARCHIVE.with_name(f"tiered-{release}.tar.xz"), "-C", site.folder], check=True)
    store = TIERED | {"rsm.config.storage.root": str(site.folder / "store")} | encrypted(site.folder, "a")
    host.configure("", store | {"controller.quorum.voters": f"1@{host.controller}"})
    flowstone = Command(host.bootstrap, "--timeout", "120s")
    if not has_disk:
        shutil.rmtree(host.data)
        host.format(cluster_id="dGllcmVkLW5ldy1jbHVzdA")
    host.start()
    if not has_disk:
        flowstone(f"tiered restore -c {host.properties} --owner-is-stopped --yes")
    for topic in ("clear", "sealed"):
        # The last record was only on the disk.
        wanted = [f"{topic}/{number}" for number in range(2, 12 if has_disk else 11)]
        assert transactions.read(host.bootstrap, topic) == [*wanted[:4], "committed", *wanted[4:]]
    report = flowstone(f"tiered verify -c {host.properties}")
    assert [it["check"] for it in report["findings"]] == ["owner"]
    assert [it["key_pair"] for it in report["keys"] if it["segments"]] == [None, "a"]
    holders = site.folder / "store/flowstone-brokers"
    until(lambda: [it.name for it in holders.glob("*")] == ["fence"], what="a fence in place of the claims of 0.3.0")
    # The segments of 0.2.0 have no checksum of their indexes, so only the batches show a changed producer id.
    manifests = sorted(site.folder.glob("store/clear-*/0/*.rsm-manifest"))
    (indexes,) = [it.with_suffix(".indexes") for it in manifests if json.loads(it.read_text())["segmentIndexes"]["transaction"]]
    content = indexes.read_bytes()
    indexes.write_bytes(content[:-25] + bytes([content[-25] ^ 1]) + content[-24:])
    assert ("batches do not show" if release == "0.2.0" else "checksum") in flowstone(f"tiered verify -c {host.properties}", status=5)["findings"][0]["found"]
