"""Each procedure of docs/repair.md and docs/repair-metadata.md, as it is printed."""

import itertools
import json
import shutil
import stat
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from harness.broker import BrokerDied, Kafka, chosen
from harness.command import Command
from harness.page import Operator, procedures
from harness.site import METADATA, Host, Site
from harness.until import HANG_MS, until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="the procedures are Flowstone's")

PAGE = procedures("repair.md") | procedures("repair-metadata.md")
THREE_AND_THREE = ["controller"] * 3 + ["broker"] * 3
SETTINGS = {"offsets.topic.num.partitions": "2", "offsets.topic.replication.factor": "2", "broker.session.timeout.ms": "3000"}


class Cluster:
    """A running site with records in `orders`, and a group that has read them."""

    def __init__(self, site: Site) -> None:
        self.site, self.hosts = site, site.hosts
        self.flowstone = Command(site.brokers[0].bootstrap, "--timeout", "60s")
        self.records: dict[str, list[str]] = {}

    def set_up(self, *, static: bool) -> None:
        hosts = [host for host in self.hosts.values() if host.number <= len(THREE_AND_THREE)]
        if static:
            voters = ",".join(f"{host.number}@{host.controller}" for host in self.site.controllers)
            for host in hosts:
                host.configure("", SETTINGS | {"controller.quorum.voters": voters})
                host.format()
            self.site.start(hosts)
        else:
            self.site.set_up(hosts)
        brokers = [host for host in hosts if host in self.site.brokers]
        until(lambda: sum(not row["fenced"] for row in self.flowstone("cluster brokers")) == len(brokers))
        self.create("orders", len(brokers))
        assert self.flowstone.run("consume orders --group readers --from beginning -n 3").returncode == 0

    def create(self, topic: str, replicas: int, options: str = "") -> None:
        self.flowstone(f"topics create {topic} -p 1 -r {replicas} {options}")
        self.produce(topic)

    def produce(self, topic: str) -> None:
        """Three more records."""
        records = self.records.setdefault(topic, [])
        new = [f"{topic} {len(records) + number}" for number in range(3)]
        done = self.flowstone.run(f"produce {topic}", "".join(f"{record}\n" for record in new))
        assert done.returncode == 0, done.stderr
        records += new

    def replicas(self, topic: str) -> list[int]:
        replicas: list[int] = self.flowstone(f"topics describe {topic}")[0]["partitions"][0]["replicas"]
        return replicas

    def assert_whole(self) -> None:
        """All records and offsets are there, each topic takes more, and the metadata can be changed."""
        self.flowstone("cluster health --wait")
        self.create("after-the-repair", 2)
        for topic, records in self.records.items():
            self.produce(topic)
            assert self.flowstone.run(f"consume {topic} --from beginning --exit").stdout.splitlines() == records
        assert self.flowstone("groups describe readers")["offsets"][0]["committed"] == 3


Start = Callable[..., Cluster]


@pytest.fixture
def start(run_folder: Path, name: str) -> Iterator[Start]:
    sites = []

    def make(roles: list[str], *, static: bool = False, settings: dict[str, str] | None = None) -> Cluster:
        sites.append(Site(run_folder / name, None, roles, SETTINGS | (settings or {})))
        cluster = Cluster(sites[-1])
        cluster.set_up(static=static)
        return cluster

    yield make
    for site in sites:
        site.close()


def recover_metadata(site: Site, *, new_disks: list[Host]) -> str:
    """What `recover` and the commands after it print."""
    operator = Operator(site, each_node_with_a_new_disk=new_disks)
    inspect, recover = PAGE["The quorum is lost"]
    operator.run(inspect)
    operator.copy_to_controllers()
    return operator.run(recover)


def restore_metadata() -> tuple[list[str], list[str]]:
    """The two blocks of commands of a recovery, with `restore` in place of `recover`."""
    inspect, (_, *start_nodes) = PAGE["The quorum is lost"]
    return inspect, PAGE["Restore"][0] + start_nodes


def add_node() -> list[str]:
    """The commands of cluster.md, to which the pages link."""
    return [f"{line.removeprefix('sudo ')} # on each node with a new disk" for line in procedures("cluster.md")["Add a broker"][0]]


def add_controller_1() -> list[str]:
    """The commands of install.md, to which the page links, for a dedicated controller without security."""
    ((format_disk, start_node, add_voter),) = procedures("install.md")["Add a controller"]
    format_disk = format_disk.replace("$(sudo cat /etc/flowstone/cluster-id)", "$CLUSTER").replace("/etc/flowstone/", "")
    add_voter = add_voter.replace("quorum add 2", "-b b4:9092 quorum add 1").replace("n2.example.com", "c1")
    lines = [f"{format_disk} # on each node with a new disk", f"{start_node} # on each node with a new disk", add_voter]
    return [line.removeprefix("sudo ") for line in lines]


def assert_exits_with_its_metadata(host: Host) -> None:
    """Starts a node beside controllers that were formatted again."""
    host.launch()
    until(lambda: not host.alive(), what="the exit of the node")
    assert "the controllers lack the metadata that was committed" in host.log_tail()
    assert "flowstone metadata recover" in host.log_tail()
    assert b"orders" in next((host.data / METADATA).glob("*.log")).read_bytes()


def test_each_procedure_of_the_page_has_a_test() -> None:
    source = Path(__file__).read_text()
    assert [heading for heading in PAGE if f'PAGE["{heading}"]' not in source] == []


def test_a_backup_is_restored_after_all_metadata_is_lost(start: Start) -> None:
    cluster = start(["broker,controller", "broker", "broker"], settings={"broker.session.timeout.ms": str(HANG_MS)})
    site, flowstone = cluster.site, cluster.flowstone
    site.hosts[4] = site.brokers[0]  # `b4` on the page
    operator = Operator(site, each_node=site.brokers, each_node_with_a_new_disk=[])
    cluster.create("moves", 1)
    (back_up,) = PAGE["Back up and restore the metadata"]
    operator.run(back_up)
    backup = site.folder / "metadata.backup"
    assert stat.S_IMODE(backup.stat().st_mode) == 0o600
    (old,) = cluster.replicas("moves")
    new = old % 3 + 1
    flowstone(f"partitions move moves --from {old} --to {new} --wait")
    cluster.produce("moves")
    cluster.create("late", 2, "--config retention.ms=86400000")
    first = site.brokers[0]
    assert "stop the node first" in flowstone.fails(f"metadata inspect -c {first.properties}", 1)
    assert "did not write it" in flowstone.fails(f"metadata backup {first.properties}", 2)
    for host in site.brokers:
        host.kill()
        shutil.rmtree(host.data / METADATA)

    inspect, restore = restore_metadata()
    operator.run(inspect)
    operator.copy_to_controllers(backup)
    states = [str(first.folder / f"node-{number}.state") for number in (1, 2, 3)]
    assert "with a backup" in flowstone.fails(f"metadata recover --dry-run {' '.join(states)}", 1)
    assert "--without 3" in flowstone.fails(f"metadata restore --dry-run {backup} {states[0]} {states[1]}", 1)
    assert "not written by `flowstone metadata backup`" in flowstone.fails(f"metadata restore --dry-run {' '.join(states)}", 2)
    line = f"metadata restore -c {first.properties} {backup} {' '.join(states)}"
    plan = flowstone(f"{line} --dry-run")
    assert [(row["topic"], row["change"]) for row in plan["topics"]] == [("late", "only-on-disks")]
    assert [(row["topic"], row["change"], row["before"], row["replicas"], row["end_offset"]) for row in plan["partitions"]] == [
        ("moves", "moved", [old], [new], 6)
    ]
    assert "nothing was changed" in flowstone.fails(line, 1, stdin="n\n")
    assert not (first.data / METADATA).exists()
    assert plan["snapshot"] in operator.run(restore[:1])
    assert "moved" in flowstone.run(f"{line} --yes").stderr
    operator.run(restore[1:])
    cluster.assert_whole()
    assert cluster.replicas("moves") == [new]
    assert "The repair is confirmed" in operator.run(PAGE["Confirm the repair"][0])


@pytest.mark.whole
def test_a_restore_undoes_a_mistake_and_keeps_newer_topics(start: Start) -> None:
    cluster = start(THREE_AND_THREE)
    flowstone, operator = cluster.flowstone, Operator(cluster.site, each_node_with_a_new_disk=[])
    flowstone("quotas set --user alice producer_byte_rate=1000000")
    for host in cluster.site.controllers:
        Command(host.bootstrap)(f"metadata backup {host.folder}/own.backup")
    operator.run(PAGE["Back up and restore the metadata"][0])
    flowstone("quotas delete --user alice producer_byte_rate")
    cluster.create("late", 3, "--config retention.ms=86400000")
    inspect, restore = restore_metadata()
    operator.run(inspect)
    operator.copy_to_controllers(cluster.site.folder / "metadata.backup")
    assert "created after the backup" in operator.run(restore)
    cluster.assert_whole()
    assert "alice" in json.dumps(flowstone("quotas list"))
    assert "86400000" in json.dumps(flowstone("configs describe --topic late"))
    host = cluster.site.controllers[0]
    assert host.stop() == 0
    assert "has changed since" in operator.start(restore[0], host.folder).stderr


@pytest.mark.whole
@pytest.mark.parametrize(("lost", "static"), [(2, False), (3, False), (2, True)])
def test_the_quorum_is_lost(start: Start, lost: int, *, static: bool) -> None:
    cluster = start(THREE_AND_THREE, static=static)
    controllers = cluster.site.controllers
    controllers[2].kill()
    cluster.create("missed", 2)  # Controller 3 is behind the brokers.
    for host in controllers[:lost]:
        host.lose_disk()
    recover_metadata(cluster.site, new_disks=controllers[:lost])
    cluster.assert_whole()


@pytest.mark.whole
def test_the_metadata_is_recovered_after_newly_formatted_controllers_have_run(start: Start) -> None:
    cluster = start(THREE_AND_THREE)
    site = cluster.site
    assert [host.stop() for host in site.brokers] == [0, 0, 0]
    for host in site.controllers:
        host.lose_disk()
    site.set_up(site.controllers)
    until(lambda: Command(site.controllers[0].bootstrap).run("cluster quorum").returncode == 0, what="a leader of the empty cluster")
    for host in site.controllers:
        assert host.stop() == 0
        shutil.move(host.data / METADATA, host.folder / "empty-cluster")
    recover_metadata(site, new_disks=[])
    cluster.assert_whole()


@pytest.mark.whole
def test_the_last_voter_keeps_the_metadata_from_two_empty_ones(start: Start) -> None:
    cluster = start(["broker,controller"] * 3, static=True)
    site, (intact, *empty) = cluster.site, cluster.site.controllers
    epoch = cluster.flowstone("cluster quorum")["leader_epoch"]
    site.close()
    for host in empty:
        host.lose_disk()
        host.format()
    site.start(empty)
    while Command(empty[0].bootstrap, "--timeout", "60s")("cluster quorum")["leader_epoch"] <= epoch:
        site.close()
        site.start(empty)
    assert_exits_with_its_metadata(intact)
    site.close()
    for host in empty:
        shutil.move(host.data / METADATA, host.folder / "empty-cluster")
    site.hosts[4] = intact  # `b4` on the page
    operator, (inspect, recover) = Operator(site, each_node=site.brokers, each_node_with_a_new_disk=[]), PAGE["The quorum is lost"]
    operator.run(inspect)
    operator.copy_to_controllers()
    operator.run(recover)
    assert cluster.flowstone.run("consume orders --from beginning --exit").stdout.splitlines() == cluster.records["orders"]


@pytest.mark.whole
@pytest.mark.parametrize("replaced", [1, 3])
def test_the_metadata_is_recovered_after_brokers_took_the_snapshot_of_newly_formatted_controllers(start: Start, replaced: int) -> None:
    cluster = start(THREE_AND_THREE)
    site = cluster.site
    assert [host.stop() for host in site.brokers] == [0, 0, 0]
    controller = Command(site.controllers[0].bootstrap, "--timeout", "60s")
    old = controller("cluster quorum")
    for host in site.controllers:
        host.lose_disk()
        host.properties.write_text(host.properties.read_text() + "metadata.log.max.record.bytes.between.snapshots=1000\nmetadata.max.retention.bytes=1\n")
    site.set_up(site.controllers)
    # A broker exits if it finds an older epoch than its own, or another leader of that epoch.
    while controller("cluster quorum")["leader_epoch"] <= old["leader_epoch"]:
        site.close()
        site.start(site.controllers)
    rates = itertools.count(1_000_000)

    def is_shortened() -> bool:
        controller(f"quotas set --user alice producer_byte_rate={next(rates)}")
        snapshots = [int(file.name[:20]) for host in site.controllers for file in (host.data / METADATA).glob("*.checkpoint")]
        return min(filter(None, snapshots), default=0) > old["high_watermark"]  # The snapshot of `format` always stays.

    until(is_shortened, 120, "a log that starts beyond the end of the brokers' logs")
    for host in site.brokers[:replaced]:
        assert_exits_with_its_metadata(host)
        shutil.rmtree(host.data / METADATA)  # Against the advice of that message.
    site.start(site.brokers[:replaced])
    assert "orders" not in json.dumps(cluster.flowstone("topics list"))
    for host in (*site.brokers[:replaced], *site.controllers):
        assert host.stop() == 0
    is_all_lost = replaced == len(site.brokers)
    operator, (inspect, recover) = Operator(site, each_node_with_a_new_disk=[]), PAGE["The quorum is lost"]
    operator.run(inspect)
    operator.copy_to_controllers()
    assert ("brokers 4,5,6." if is_all_lost else "nodes 1,2,3,4 ") in operator.start(recover[0], site.controllers[0].folder).stderr
    for host in site.brokers[:replaced] + ([] if is_all_lost else site.controllers):
        shutil.move(host.data / METADATA, host.folder / "empty-cluster")
    printed = recover_metadata(site, new_disks=[])
    assert ("only-on-disks" in printed) == is_all_lost
    cluster.assert_whole()


@pytest.mark.whole
def test_a_repaired_partition_waits_for_a_lost_broker(start: Start) -> None:
    cluster = start(THREE_AND_THREE)
    site, hosts, flowstone = cluster.site, cluster.hosts, cluster.flowstone
    flowstone("partitions move orders --partition 0 --replicas 4,5,6 --wait --yes")
    assert hosts[4].stop() == 0
    assert Command(hosts[5].bootstrap, "--timeout", "60s").run("produce orders", "not on broker 4\n").returncode == 0
    cluster.records["orders"].append("not on broker 4")
    site.close()
    operator = Operator(site, each_node=[*site.controllers, hosts[4]], each_node_with_a_new_disk=[])
    inspect, (recover, start_nodes, _) = PAGE["The quorum is lost"]
    operator.run(inspect)
    operator.copy_to_controllers()
    states = " ".join(str(path) for path in hosts[1].folder.glob("node-*.state"))
    plan = flowstone(f"metadata recover --dry-run --without 5,6 {states}")
    assert [(row["change"], sorted(row["may_lead"])) for row in plan["partitions"] if row["topic"] == "orders"] == [("offline", [5, 6])]
    operator.run([recover.replace(" recover ", " recover --without 5,6 "), start_nodes])
    hosts[6].start()
    until(lambda: sum(not row["fenced"] for row in flowstone("cluster brokers")) == 2)
    assert '"orders"' in flowstone.run("partitions elect --unclean --dry-run --json").stdout
    operator.run(PAGE["An offline partition waits for a lost broker"][0])
    assert flowstone.run("consume orders --from beginning --exit").stdout.splitlines() == cluster.records["orders"]


@pytest.mark.whole
@pytest.mark.parametrize(("elr", "remedy"), [(1, "elect"), (0, "elect"), (1, "recover")])
def test_a_broker_that_lost_its_replica_after_the_backup_does_not_lead(start: Start, elr: int, remedy: str) -> None:
    cluster = start(THREE_AND_THREE)
    site, hosts, flowstone = cluster.site, cluster.hosts, cluster.flowstone
    if not elr:
        flowstone("features downgrade eligible.leader.replicas.version=0 --yes")
    present = [*site.controllers, hosts[4], hosts[5]]
    operator = Operator(site, each_node=present, each_node_with_a_new_disk=[])
    flowstone("partitions move orders --partition 0 --replicas 6 --wait --yes")
    operator.run(PAGE["Back up and restore the metadata"][0])
    flowstone("partitions move orders --partition 0 --replicas 4 --wait --yes")
    until(lambda: not (hosts[6].data / "orders-0").exists())
    site.close()
    for host in present:
        shutil.rmtree(host.data / METADATA)
    inspect, (restore, start_nodes, _) = restore_metadata()
    operator.run(inspect)
    operator.copy_to_controllers(site.folder / "metadata.backup")
    plan = operator.run([restore.replace(" restore ", " restore --without 6 "), start_nodes])
    hosts[6].start()
    until(lambda: sum(not row["fenced"] for row in flowstone("cluster brokers")) == 3)
    if remedy == "elect":
        operator.run(PAGE["A partition stays offline"][0])
    else:
        recover_metadata(site, new_disks=[])
    cluster.assert_whole()
    assert "undecided" in plan


@pytest.mark.whole
@pytest.mark.parametrize("static", [False, True])
def test_one_controller_is_lost(start: Start, *, static: bool) -> None:
    cluster = start(THREE_AND_THREE, static=static)
    cluster.hosts[1].lose_disk()
    cluster.create("meanwhile", 2)
    lines = ["flowstone -b b4:9092 cluster quorum", *add_node()] if static else PAGE["One controller is lost"][0] + add_controller_1()
    Operator(cluster.site, each_node_with_a_new_disk=[cluster.hosts[1]]).run(lines)
    cluster.assert_whole()
    cluster.hosts[2].kill()
    cluster.create("needs-controller-1", 2)


@pytest.mark.whole
def test_a_controller_with_auto_join_replaces_its_lost_disk(start: Start) -> None:
    cluster = start(THREE_AND_THREE)
    host = cluster.hosts[1]
    host.lose_disk()
    host.properties.write_text(host.properties.read_text() + "controller.quorum.auto.join.enable=true\n")
    host.format("--no-initial-controllers")
    host.start()
    as_voter = 'kafka_server_raftmetrics_current_state{current_state="follower"}'
    until(lambda: host.metrics().get(as_voter), what="the new voter")
    cluster.assert_whole()
    cluster.hosts[2].kill()
    cluster.create("needs-controller-1", 2)


@pytest.mark.whole
def test_the_disk_of_a_broker_is_lost(start: Start) -> None:
    cluster = start(THREE_AND_THREE)
    cluster.hosts[6].lose_disk()
    cluster.produce("orders")
    Operator(cluster.site, each_node_with_a_new_disk=[cluster.hosts[6]]).run(PAGE["A broker's disk is lost"][0])
    cluster.assert_whole()


@pytest.mark.whole
def test_the_only_in_sync_replica_is_lost(start: Start) -> None:
    cluster = start(THREE_AND_THREE)
    cluster.flowstone("partitions move orders --partition 0 --replicas 6,5 --wait --yes")
    assert cluster.hosts[5].stop() == 0
    assert cluster.flowstone.run("produce orders", "only on broker 6\n").returncode == 0
    cluster.hosts[6].lose_disk()
    cluster.hosts[5].start()
    until(lambda: json.loads(cluster.flowstone.run("partitions elect --unclean --dry-run --json").stdout or "{}").get("changes"))
    Operator(cluster.site).run(PAGE["A partition stays offline"][0])
    cluster.produce("orders")
    assert cluster.flowstone.run("consume orders --from beginning --exit").stdout.splitlines() == cluster.records["orders"]


@pytest.mark.whole
def test_a_broker_is_lost_permanently(start: Start) -> None:
    cluster = start([*THREE_AND_THREE, "broker", "broker"])
    cluster.hosts[6].lose_disk()
    Operator(cluster.site, each_node_with_a_new_disk=[cluster.hosts[8]]).run(add_node() + PAGE["A broker is lost permanently"][0])
    cluster.assert_whole()
    assert sorted(cluster.replicas("orders")) == [4, 5, 8]
    assert len(cluster.flowstone("cluster brokers")) == 3


@pytest.mark.whole
def test_all_nodes_are_killed(start: Start) -> None:
    cluster = start(THREE_AND_THREE)
    for host in cluster.hosts.values():
        host.pause()
    cluster.site.close()
    Operator(cluster.site).run(PAGE["The whole cluster lost power"][0])
    cluster.assert_whole()


def damage_segment(host: Host, partition: str) -> tuple[Path, bytes]:
    """Changes the last byte of a stopped node's segment. Returns the segment and what it contained."""
    (segment,) = (host.data / partition).glob("*.log")
    whole = segment.read_bytes()
    segment.write_bytes(whole[:-1] + bytes([whole[-1] ^ 1]))
    return segment, whole


def damage_partition(host: Host, partition: str) -> tuple[Path, bytes]:
    """The same, and starts the node."""
    damaged = damage_segment(host, partition)
    host.start()
    assert "partition is offline" in host.log.read_text()
    return damaged


@pytest.mark.whole
def test_a_damaged_replica_is_copied_again(start: Start) -> None:
    cluster = start(THREE_AND_THREE)
    host = cluster.hosts[6]
    assert host.stop() == 0
    segment, whole = damage_partition(host, "orders-0")
    Operator(cluster.site, the_damaged_node=[host]).run(PAGE["If the broker cannot repair it"][0])
    cluster.assert_whole()
    assert host.stop() == 0
    assert segment.read_bytes().startswith(whole)


def start_before_the_others(site: Site, first: Host) -> None:
    first.start()
    until(lambda: [row for row in Command(first.bootstrap)("cluster brokers") if not row["fenced"]], what="the first broker")
    site.start([broker for broker in site.brokers if broker is not first])


@pytest.mark.whole
@pytest.mark.parametrize("repairs_metadata", [False, True])
def test_a_replica_that_is_cut_takes_no_record_from_the_others(start: Start, *, repairs_metadata: bool) -> None:
    cluster = start(THREE_AND_THREE)
    site, host = cluster.site, cluster.hosts[6]
    cluster.flowstone("configs set --topic orders min.insync.replicas=2")
    assert [broker.stop() for broker in site.brokers] == [0, 0, 0]
    damage_segment(host, "orders-0")
    (host.data / "orders-0" / "flowstone-cut-allowed").touch()
    if repairs_metadata:
        operator, (inspect, recover) = Operator(site, each_node_with_a_new_disk=[]), PAGE["The quorum is lost"]
        operator.run(inspect)
        operator.copy_to_controllers()
        operator.run(recover[:1])
        site.start(site.controllers)
    start_before_the_others(site, host)
    cluster.assert_whole()


@pytest.mark.whole
def test_an_old_copy_of_a_log_directory_takes_no_record_from_the_others(start: Start) -> None:
    cluster = start(THREE_AND_THREE)
    site, host = cluster.site, cluster.hosts[6]
    cluster.flowstone("configs set --topic orders min.insync.replicas=2")
    host.pause()
    copy = shutil.copytree(host.data, host.folder / "copy")
    host.go_on()
    cluster.produce("orders")
    cluster.flowstone("cluster health --wait")
    assert [broker.stop() for broker in site.brokers] == [0, 0, 0]
    shutil.rmtree(host.data)
    copy.rename(host.data)
    (host.data / "flowstone-cut-allowed").touch()
    start_before_the_others(site, host)
    cluster.assert_whole()


@pytest.mark.whole
def test_an_intact_replica_is_elected_before_the_only_eligible_one_is_cut(start: Start) -> None:
    cluster = start(THREE_AND_THREE)
    site, host = cluster.site, cluster.hosts[6]
    assert [broker.stop() for broker in site.brokers] == [0, 0, 0]
    damage_segment(host, "orders-0")
    site.start(site.brokers[:2])
    until(lambda: sum(not row["fenced"] for row in cluster.flowstone("cluster brokers")) == 2)
    Operator(site, the_damaged_node=[host]).run(PAGE["A partition stays offline"][0] + PAGE["If the broker cannot repair it"][0])
    cluster.assert_whole()


@pytest.mark.whole
@pytest.mark.parametrize("is_older", [False, True])
@pytest.mark.parametrize("copied", ["alone-0", "."])
def test_the_only_replica_is_restored_from_a_copy(start: Start, copied: str, *, is_older: bool) -> None:
    """The copy is of the partition's directory, or of the whole log directory."""
    cluster = start(THREE_AND_THREE)
    cluster.create("alone", 1)
    host = cluster.hosts[cluster.replicas("alone")[0]]
    directory, copy = host.data / copied, host.folder / "copy"
    assert host.stop() == 0
    shutil.copytree(directory, copy)
    if is_older:
        host.start()
        assert cluster.flowstone.run("produce alone", "not in the copy\n").returncode == 0
        assert host.stop() == 0
        (copy / "flowstone-cut-allowed").touch()
    damage_partition(host, "alone-0")
    assert host.stop() == 0
    shutil.rmtree(directory)
    shutil.copytree(copy, directory)
    host.start()
    cluster.assert_whole()


def damage_metadata(host: Host) -> None:
    assert host.stop() == 0
    (segment,) = (host.data / METADATA).glob("*.log")
    segment.write_bytes(segment.read_bytes()[:100])
    with pytest.raises(BrokerDied):
        host.start()


@pytest.mark.whole
def test_a_broker_fetches_its_damaged_metadata_log_again(start: Start) -> None:
    cluster = start(THREE_AND_THREE)
    host = cluster.hosts[6]
    damage_metadata(host)
    Operator(cluster.site, the_damaged_node=[host]).run(PAGE["A damaged metadata log"][0])
    cluster.assert_whole()


@pytest.mark.whole
def test_the_damaged_metadata_log_of_a_combined_node_is_recovered(start: Start) -> None:
    cluster = start(["broker,controller", "broker", "broker", "broker"])
    damage_metadata(cluster.hosts[1])
    recover_metadata(cluster.site, new_disks=[])
    cluster.assert_whole()


@pytest.mark.whole
def test_recover_runs_on_a_broker_whose_metadata_log_is_damaged(start: Start) -> None:
    cluster = start(THREE_AND_THREE)
    site, host = cluster.site, cluster.hosts[6]
    damage_metadata(host)
    for controller in site.controllers[:2]:
        controller.lose_disk()
    operator = Operator(site, each_node_with_a_new_disk=site.controllers[:2], each_controller=[*site.controllers, host])
    inspect, recover = PAGE["The quorum is lost"]
    operator.run(inspect)
    operator.copy_to_controllers()
    assert "damaged" in operator.run(recover)
    cluster.assert_whole()
