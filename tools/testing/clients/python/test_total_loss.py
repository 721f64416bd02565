"""A site loses all its disks, while its backup and its mirror run. The procedure is that of docs/total-loss.md."""

import json
import os
import re
import shlex
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient
from harness import logins, transactions
from harness.cluster import CLUSTER_ID
from harness.command import PATIENT, Command
from harness.mirror import Mirror, committed, produce
from harness.page import Operator, procedures
from harness.places import free_port
from harness.secured import is_kafka
from harness.site import Site
from harness.tiered import Directory
from harness.until import HANG_SECONDS, eventually

pytestmark = [pytest.mark.whole, pytest.mark.skipif(is_kafka(), reason="the procedure is Flowstone's")]
SETTINGS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
    "super.users": "User:ANONYMOUS",
    "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,USERS:SASL_PLAINTEXT",
    "sasl.enabled.mechanisms": "SCRAM-SHA-512",
    "offsets.topic.replication.factor": "1",
    "offsets.topic.num.partitions": "1",
}
SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule required"
UPLOADED = [f"uploaded {number}" for number in range(20)]
LATER = [f"later {number}" for number in range(5)]
READERS = [("User:clerk", "allow"), ("User:intern", "deny")]
CARDS = [f'{{"card":"411{number}"}}' for number in range(3)]
RULE = {"topics": "orders", "format": "json", "keep": "*", "mask": "card"}
MASKING = {f"plant->cloud.protect.r.{key}": value for key, value in RULE.items()}


class Cluster:
    """One node with a tiered store, a schema registry, and a listener for SCRAM users."""

    def __init__(self, folder: Path) -> None:
        self.site = Site(folder, None, ["broker,controller"])
        self.host = self.site.hosts[1]
        self.users, self.registry = f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
        listeners = f"PLAINTEXT://{self.host.bootstrap},USERS://{self.users},CONTROLLER://{self.host.controller}"
        own = {"listeners": listeners, "flowstone.registry.listener": self.registry, "flowstone.registry.security.listener.name": "PLAINTEXT"}
        self.host.configure(self.host.controller, SETTINGS | Directory(folder / "store").settings | own)
        self.cli = Command(self.host.bootstrap, *PATIENT)

    def start(self, cluster_id: str = CLUSTER_ID) -> None:
        self.host.format("--standalone", cluster_id=cluster_id)
        self.host.start()

    def read(self, topic: str) -> list[str]:
        values: list[str] = transactions.read(self.host.bootstrap, topic)
        return values

    def run_as(self, user: str, line: str) -> subprocess.CompletedProcess[str]:
        jaas = f'{SCRAM} username="{user}" password="of-{user}";'
        keys = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-512", "sasl.jaas.config": jaas}
        login = logins.write(self.host.folder / f"{user}.properties", keys)
        done: subprocess.CompletedProcess[str] = Command(self.users, "--command-config", str(login)).run(line)
        return done

    def read_as(self, user: str, topic: str) -> subprocess.CompletedProcess[str]:
        return self.run_as(user, f"consume {topic} --from beginning --exit")

    def acls(self, option: str = "") -> list[tuple[str, str]]:
        return sorted((row["principal"], row["permission"].lower()) for row in self.cli(f"acls list {option}") if "ANONYMOUS" not in row["principal"])

    def schemas(self, line: str) -> object:
        return self.cli(f"schemas {line} --schema-registry http://{self.registry}")

    def upload(self, topic: str) -> None:
        """Uploads all records, and leaves the later ones on the disk."""
        self.cli(f"configs set --topic {topic} local.retention.ms=1")
        eventually(lambda: all(it["local_start"] == it["end"] for it in self.cli(f"topics describe {topic}")[0]["partitions"]))
        self.cli(f"configs delete --topic {topic} local.retention.ms")

    def restore_from_store(self) -> str:
        return str(self.cli.fails(f"tiered restore -c {self.host.properties} --yes", 0))


class Plant(Cluster):
    """The site that is lost, with its backup and its mirror."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        super().__init__(folder / "plant")
        self.stack, self.backup = stack, folder / "backup"
        stack.callback(self.site.close)
        self.start()
        for user in ("clerk", "intern"):
            self.cli(f"users set {user}", f"of-{user}")
        self.cli("topics create history -p 1 -c remote.storage.enable=true")
        self.cli("topics create orders -p 1 -c max.message.bytes=50000")
        produce(self.host, "history", UPLOADED)
        self.upload("history")
        for topic in ("history", "orders"):
            self.cli(f"acls add --principal User:clerk --operation Read --topic {topic}")
            self.cli(f"acls add --deny --principal User:intern --operation Read --topic {topic}")
        self.cli("acls add --principal User:shop --operation Write --transactional-id shop")

    def run_backup(self) -> None:
        """Starts the backup again after each failure, as systemd does."""
        line = shlex.join([*self.cli.words[:3], "backup", "run", str(self.backup), "--interval", "1s"])
        with self.backup.with_suffix(".log").open("wb") as log:
            loop = subprocess.Popen(["sh", "-c", f"while :; do {line}; sleep 1; done"], stdout=log, stderr=log, start_new_session=True)
        self.stack.callback(loop.wait)
        self.stack.callback(os.killpg, loop.pid, signal.SIGKILL)

    def manifests(self) -> int:
        latest = self.backup / "latest"
        return max((int(it.stem) for it in (self.backup / "manifests").glob("*.json")), default=0) if latest.exists() else 0

    def refusals(self) -> int:
        return self.backup.with_suffix(".log").read_text().count("Use another location")

    def new_mirror(self, further: dict[str, str] | None = None) -> tuple[Cluster, Mirror]:
        cloud = Cluster(self.site.folder.with_name("cloud"))
        self.stack.callback(cloud.site.close)
        cloud.start(self.cli.run("random-uuid").stdout.strip())
        keys = {"plant->cloud.enabled": "true", "cloud->plant.enabled": "true", "mode": "exact", "topics": "history, orders"}
        keys |= {f"{work}.interval.seconds": "1" for work in ("sync.group.offsets", "sync.topic.acls", "refresh.topics")}
        keys["replication.policy.class"] = "org.apache.kafka.connect.mirror.IdentityReplicationPolicy"
        clusters = {"plant": {"bootstrap.servers": self.host.bootstrap}, "cloud": {"bootstrap.servers": cloud.host.bootstrap}}
        mirror = Mirror(self.site.folder / "mirror.properties", clusters, keys | (further or {}))
        self.stack.callback(mirror.stop, signal.SIGKILL)
        mirror.start()
        eventually(lambda: mirror.has_caught_up() and cloud.acls("--topic history") == READERS)
        return cloud, mirror


class Procedure:
    """The steps of the manual, after the loss of the plant's disk."""

    def __init__(self, plant: Plant, monkeypatch: pytest.MonkeyPatch) -> None:
        host = plant.host
        plant.cli(f"metadata backup {host.folder / 'metadata.backup'}")
        host.lose_disk()
        plant.site.hosts[4] = host
        monkeypatch.setenv("CONTROLLERS", plant.site.initial)
        self.run = Operator(plant.site, each_node=[host], each_other_node=[], one_broker=[host]).run
        blocks = [[line.replace("/mnt/backup", str(plant.backup)) for line in block] for block in procedures("total-loss.md")["Recover from a total loss"]]
        self.promote, self.create, self.attach, self.copy_back, self.restore, self.fail_back = blocks

    def recover(self, mirror: Mirror) -> str:
        """All steps after the promotion. Returns what they print."""
        said: str = self.run(self.create + self.attach + self.copy_back)
        eventually(mirror.has_caught_up)
        said += self.run(self.restore + self.fail_back)
        return said


@pytest.fixture
def plant(run_folder: Path, name: str) -> Iterator[Plant]:
    with ExitStack() as stack:
        yield Plant(run_folder / name, stack)


@pytest.mark.parametrize("has_second_site", [False, True])
def test_the_procedure_brings_everything_back(plant: Plant, has_second_site: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    host = plant.host
    schema = host.folder / "order.avsc"
    schema.write_text(json.dumps({"type": "record", "name": "Order", "fields": []}))
    plant.schemas(f"register orders-value {schema}")
    plant.cli("topics create local -p 1")
    records = {"history": UPLOADED + LATER, "orders": list(LATER), "local": list(LATER)}
    offsets = {("billing", "history"): 23, ("connect-sink", "history"): 7, ("billing", "orders"): 4, ("connect-sink", "orders"): 2, ("billing", "local"): 1}
    for topic in records:
        produce(host, topic, LATER)
    for (group, topic), offset in offsets.items():
        committed(host, group, topic, offset)
    acls, schemas = plant.acls(), plant.schemas("list")
    plant.run_backup()
    eventually(lambda: plant.manifests() >= 2)
    if has_second_site:
        cloud, mirror = plant.new_mirror({"topics": "history, orders, _schemas"})
        eventually(lambda: committed(cloud.host, "billing", "history") == 23)

    steps = Procedure(plant, monkeypatch)
    if has_second_site:
        steps.run(steps.promote)
        produce(cloud.host, "history", ["in the cloud"])
        records["history"].append("in the cloud")
    steps.run(steps.create + steps.attach)
    assert "TOPIC_AUTHORIZATION_FAILED" in plant.read_as("intern", "history").stderr
    refusals = plant.refusals()
    eventually(lambda: plant.refusals() >= refusals + 2)
    if has_second_site:
        assert "forked" not in steps.run(steps.copy_back)
        eventually(lambda: mirror.has_caught_up() and len(mirror.status("--to plant")) == 3 and committed(host, "billing", "orders") == 4)
    said = steps.run(steps.restore)
    assert "already has _schemas" not in said
    assert "orders lacks" not in said
    if has_second_site:
        steps.run(steps.fail_back)
        eventually(mirror.has_caught_up)
        assert cloud.acls("--topic history") == READERS

    assert {place: committed(host, *place) for place in offsets} == offsets
    assert (plant.acls(), plant.schemas("list")) == (acls, schemas)
    assert plant.cli("topics describe orders")[0]["configs"]["max.message.bytes"] == "50000"
    for topic, values in records.items():
        produce(host, topic, ["new"])
        assert plant.read_as("clerk", topic).stdout.splitlines() == [*values, "new"]
    for topic in ("history", "orders"):
        assert "TOPIC_AUTHORIZATION_FAILED" in plant.read_as("intern", topic).stderr


def test_a_reader_whose_revocation_only_the_backup_has_seen_stays_out(plant: Plant, monkeypatch: pytest.MonkeyPatch) -> None:
    topics, read = ("history", "orders"), "--operation Read --principal User:"
    cloud, mirror = plant.new_mirror()
    eventually(lambda: cloud.acls("--topic orders") == READERS)
    mirror.stop()
    for topic in topics:
        plant.cli(f"acls remove {read}clerk --topic {topic} --yes")
        cloud.cli(f"acls add --deny {read}spy --topic {topic}")
    plant.cli.fails(f"backup run {plant.backup} --once", 0)
    steps = Procedure(plant, monkeypatch)
    mirror.start()
    steps.run(steps.promote)
    for topic in topics:
        cloud.cli(f"acls add {read}new --topic {topic}")
    said = steps.recover(mirror)
    for topic in topics:
        assert plant.acls(f"--topic {topic}") == [("User:intern", "deny"), ("User:new", "allow"), ("User:spy", "deny")]
        assert "TOPIC_AUTHORIZATION_FAILED" in plant.read_as("clerk", topic).stderr
    assert "history, orders: only cloud has the ACL ALLOW User:clerk Read" in said


def test_a_tiered_topic_gets_the_records_that_only_the_backup_has(plant: Plant, monkeypatch: pytest.MonkeyPatch) -> None:
    produce(plant.host, "history", LATER, {"batch.num.messages": 1})
    plant.cli.fails(f"backup run {plant.backup} --once", 0)
    produce(plant.host, "history", ["after the backup"])
    cloud, mirror = plant.new_mirror()
    steps = Procedure(plant, monkeypatch)
    steps.run(steps.promote)
    cloud.cli("topics trim history --before 23 --yes")
    produce(cloud.host, "history", ["in the cloud"])
    steps.recover(mirror)
    assert plant.read("history") == [*UPLOADED, *LATER, "after the backup", "in the cloud"]
    assert [it.offset() for it in transactions.messages(plant.host.bootstrap, "history")] == [*range(26), 27]


def test_the_second_site_continues_the_clear_records_of_the_backup(plant: Plant, monkeypatch: pytest.MonkeyPatch) -> None:
    host = plant.host
    produce(host, "orders", CARDS[:2], {"batch.num.messages": 1})
    for group in ("reset-before", "reset-after"):
        committed(host, group, "orders", 2)
    producer = transactions.begin(host.bootstrap, "open")
    transactions.write(producer, "orders", CARDS[2])
    # An earlier failback has left it, and the return must be able to write to it.
    plant.cli("topics create mm2-acls.internal -p 1 -c cleanup.policy=compact")
    plant.cli.fails(f"backup run {plant.backup} --once", 0)
    producer.commit_transaction(HANG_SECONDS)
    del producer
    produce(host, "orders", ['{"card":"4119"}'])
    committed(host, "reset-before", "orders", 1)
    cloud, mirror = plant.new_mirror(MASKING)
    eventually(lambda: [committed(cloud.host, group, "orders") for group in ("reset-before", "reset-after")] == [1, 2])
    steps = Procedure(plant, monkeypatch)
    steps.run(steps.promote)
    committed(cloud.host, "reset-after", "orders", 0)
    produce(cloud.host, "orders", ['{"in":"cloud"}'])
    said = steps.recover(mirror)
    assert plant.read("orders") == [*CARDS, '{"card":"****"}', '{"in":"cloud"}']
    assert [committed(host, group, "orders") for group in ("reset-before", "reset-after")] == [1, 0]
    assert "orders-0 gets offsets 3 to 4 from a copy with a field rule" in said
    assert not re.search("forked|orders has the records of a copy|Allow Create", said)


def test_the_records_that_the_mirror_has_missed_move_into_fork_topics(plant: Plant, monkeypatch: pytest.MonkeyPatch) -> None:
    before = {"history": UPLOADED, "orders": LATER}
    produce(plant.host, "orders", LATER)
    cloud, mirror = plant.new_mirror()
    mirror.stop()
    for topic in before:
        produce(plant.host, topic, ["missed"])
    plant.cli("acls remove --principal User:clerk --operation Read --topic orders --yes")
    plant.cli.fails(f"backup run {plant.backup} --once", 0)
    steps = Procedure(plant, monkeypatch)
    mirror.start()
    steps.run(steps.promote)
    for topic in before:
        produce(cloud.host, topic, ["in the cloud"])
    steps.recover(mirror)
    for topic, values in before.items():
        assert (plant.read(topic), plant.read(f"mm2-fork.{topic}.internal")) == ([*values, "in the cloud"], ["missed"])
    assert plant.acls("--topic orders") == [("User:intern", "deny")]


@pytest.mark.filterwarnings("ignore:list_groups")  # Only that call shows the metadata of members.
def test_the_restore_names_what_the_second_site_lacks_and_its_remedy_works(plant: Plant) -> None:
    host, restore = plant.host, f"backup restore {plant.backup} --all --skip-existing --yes"
    configs = {"flowstone.durability": "written", "unclean.leader.election.enable": "true"}
    for key, value in configs.items():
        plant.cli(f"configs set --topic orders {key}={value}")
    produce(host, "orders", CARDS, {"batch.num.messages": 1})
    committed(host, "billing", "orders", 1)
    committed(host, "reset", "orders", 3)
    cloud, mirror = plant.new_mirror(MASKING)
    eventually(lambda: committed(cloud.host, "reset", "orders") == 3)
    plant.cli.fails(f"backup run {plant.backup} --once", 0)
    host.lose_disk()
    mirror.rows("promote --to cloud --all --force")
    cloud.cli("topics trim orders --before 2 --yes")
    committed(cloud.host, "reset", "orders", 2)
    produce(cloud.host, "orders", ['{"in":"cloud"}'])
    plant.start()
    plant.cli(f"backup restore {plant.backup} --all-acls --yes")
    # The stopped process keeps the report that it has published before the return.
    admin = AdminClient({"bootstrap.servers": host.bootstrap})
    eventually(lambda: any(b"plant no longer has orders" in (it.metadata or b"") for group in admin.list_groups(timeout=HANG_SECONDS) for it in group.members))
    assert mirror.process
    mirror.process.send_signal(signal.SIGSTOP)
    mirror.rows("return --to plant --all --yes")
    assert "no longer has" not in mirror.fails("status --to plant", 0)
    mirror.process.send_signal(signal.SIGCONT)
    eventually(lambda: mirror.has_caught_up() and committed(host, "reset", "orders") == 2)

    said = plant.cli.fails(restore, 0)
    assert "orders has the records of a copy with a field rule" in said
    assert "orders-0 lacks the backup's offsets 0 to 1, which these groups had not read to the end: billing" in said
    assert re.findall("`flowstone configs set --topic orders (.*)=(.*)`", said) == list(configs.items())
    plant.cli("topics delete orders --yes")
    plant.cli(f"{restore} --read-only")
    mirror.rows("return --to plant orders --yes")
    mirror.rows("promote --to plant --all")
    assert (plant.read("orders"), committed(host, "billing", "orders")) == ([*CARDS, '{"in":"cloud"}'], 1)
    assert committed(host, "reset", "orders") == 2
    assert configs.items() <= plant.cli("topics describe orders")[0]["configs"].items()


@pytest.mark.parametrize("sees_cluster", [False, True])
def test_the_backup_outlasts_a_new_cluster_that_hides_its_topics(plant: Plant, sees_cluster: bool) -> None:
    host, run = plant.host, f"backup run {plant.backup} --once"
    rights = ["--operation Describe --cluster", "--operation Read,DescribeConfigs --topic *", "--operation Describe --group *"]
    plant.cli("users set backup", "of-backup")
    for right in rights:
        plant.cli(f"acls add --principal User:backup {right}")
    produce(host, "orders", LATER)
    acls = plant.acls()
    assert plant.run_as("backup", run).returncode == 0
    host.lose_disk()
    host.properties.write_text(host.properties.read_text() + "\nallow.everyone.if.no.acl.found=false\n")
    plant.start()
    plant.cli("users set backup", "of-backup")
    if sees_cluster:
        plant.cli(f"acls add --principal User:backup {rights[0]}")
    assert plant.run_as("backup", run).returncode != 0
    plant.cli(f"backup restore {plant.backup} --all-acls --yes")
    assert plant.acls() == acls
    assert "Use another location" in plant.run_as("backup", run).stderr
    plant.cli(f"backup restore {plant.backup} --all --skip-existing --yes")
    assert plant.read("orders") == LATER


def test_the_backup_outlasts_a_tiered_restore_and_gives_the_topic_its_groups(plant: Plant) -> None:
    produce(plant.host, "history", LATER)
    for group, offset in (("early", 7), ("late", 23), ("running", 3)):
        committed(plant.host, group, "history", offset)
    acls, run = plant.acls(), f"backup run {plant.backup} --once"
    plant.cli.fails(run, 0)
    plant.host.lose_disk()
    plant.start()
    plant.restore_from_store()
    assert "Use another location" in plant.cli.run(run).stderr
    produce(plant.host, "history", ["new"] * 10)
    committed(plant.host, "running", "history", 25)
    said = plant.cli.fails(f"backup restore {plant.backup} --all --all-acls --skip-existing --yes", 0)
    assert "history-0 lacks the backup's offsets 20 to 24" in said
    assert [committed(plant.host, group, "history") for group in ("early", "late", "running")] == [7, 20, 25]
    assert (plant.acls(), plant.read("orders")) == (acls, [])


@pytest.mark.parametrize("keeps_id", [True, False])
def test_the_copy_keeps_its_acls_and_gives_them_to_the_rebuilt_site(plant: Plant, keeps_id: bool) -> None:
    cloud, mirror = plant.new_mirror()
    if not keeps_id:
        mirror.stop()
    plant.host.lose_disk()
    plant.start(CLUSTER_ID if keeps_id else plant.cli.run("random-uuid").stdout.strip())
    mirror.stop()
    plant.restore_from_store()
    if keeps_id:
        mirror.start()
        eventually(lambda: mirror.has_logged("history keeps its ACLs") or mirror.has_logged("removed the ACL"))
    mirror.rows("promote --to cloud history --force")
    assert cloud.acls("--topic history") == READERS
    produce(cloud.host, "history", LATER)
    assert [row["state"] for row in mirror.rows("return --to plant history --dry-run")] == ["can return"]
    assert "ALLOW User:clerk Read" in mirror.fails("return --to plant history", 0).partition("may have been revoked")[2]
    if not keeps_id:
        mirror.start()
    mirror.rows("promote --to plant history")
    assert (plant.acls("--topic history"), plant.read("history")) == (READERS, UPLOADED + LATER)


def test_a_forced_promotion_takes_no_acl_from_the_copy_of_a_rebuilt_site(plant: Plant) -> None:
    cloud, mirror = plant.new_mirror()
    mirror.stop()
    plant.host.lose_disk()
    plant.start()
    plant.restore_from_store()
    assert "history keeps its ACLs" in mirror.fails("promote --to cloud history --force", 0)
    assert cloud.acls("--topic history") == READERS


def test_a_mirror_topic_stays_one(plant: Plant) -> None:
    cloud, mirror = plant.new_mirror()
    mirror.stop()
    cloud.upload("history")
    cloud.host.lose_disk()
    cloud.start(plant.cli.run("random-uuid").stdout.strip())
    assert "is a read-only mirror topic, as before" in cloud.restore_from_store()
    produce(plant.host, "history", LATER)
    mirror.start()
    eventually(mirror.has_caught_up)
    assert cloud.read("history") == UPLOADED + LATER


def test_a_read_only_topic_becomes_writable_without_a_backup(plant: Plant) -> None:
    plant.host.lose_disk()
    plant.start()
    plant.cli(f"tiered restore -c {plant.host.properties} --read-only --yes")
    assert "read-only" in plant.cli.fails("produce history", 4, "early\n")
    plant.restore_from_store()
    produce(plant.host, "history", LATER)
    assert plant.read("history") == UPLOADED + LATER
