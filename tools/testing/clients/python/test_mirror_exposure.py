"""The mirror publishes no topic that ACLs restrict, and no healthy target keeps it from copying."""

import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from harness.broker import Flowstone
from harness.command import PATIENT, Command
from harness.mirror import Mirror, committed, produce
from harness.places import FLOWSTONE
from harness.secured import is_kafka
from harness.until import eventually

pytestmark = pytest.mark.skipif(is_kafka(), reason="both clusters are Flowstone")
OPEN = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "allow.everyone.if.no.acl.found": "true"}
EXPOSED = "ACLs restrict the topic in a, but everybody could read its copy"
MIRROR = "--principal User:ANONYMOUS"
# The ACLs of the cluster that leave the mirror Describe, and those that leave it nothing.
MAY_ONLY_DESCRIBE = f"{MIRROR} --operation Describe --cluster"
MAY_NOTHING = "--principal User:admin --operation All --cluster"
IDENTITY = {"replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy"}
both_modes = pytest.mark.parametrize("mode", ["exact", "copy"])


class Site(Flowstone):
    def __init__(self, folder: Path, settings: dict[str, str], release: str | None) -> None:
        super().__init__(folder, settings=settings | {"flowstone.shards": "1"}, properties=bool(release))
        self.cli = Command(self.bootstrap, *PATIENT)
        if release:
            words = [f"--cluster-id={self.cli.run('random-uuid').stdout.strip()}", f"--release-version={release}", "--standalone"]
            subprocess.run([FLOWSTONE, "format", "-c", str(self.properties), *words], check=True, capture_output=True)

    def has(self, topic: str) -> bool:
        return topic in self.cli.run("topics list").stdout.split()

    def add_topic(self, topic: str, *readers: str) -> None:
        """With readers, only they and the mirror may use it."""
        self.cli(f"topics create {topic} -p 1")
        produce(self, topic, ["record"])
        if readers:
            self.cli(f"acls add {MIRROR} --operation All --topic {topic}")
            for reader in readers:
                self.cli(f"acls add --principal User:{reader} --operation Read --topic {topic}")
            eventually(lambda: self.readers(topic) == sorted(readers))

    def readers(self, topic: str) -> list[str]:
        users = (row["principal"].removeprefix("User:") for row in self.cli(f"acls list --topic {topic}"))
        return sorted(user for user in users if user != "ANONYMOUS")

    def lock_acls(self, acl: str) -> None:
        """Takes the right to change ACLs from the mirror, and from this test."""
        self.cli(f"acls add {acl}")
        eventually(lambda: self.cli.run("acls add --principal User:probe --operation Read --group probe").returncode != 0)


NewSite = Callable[..., Site]
NewMirror = Callable[..., Mirror]


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as it:
        yield it


@pytest.fixture
def new_cluster(run_folder: Path, name: str, stack: ExitStack) -> NewSite:
    aliases = iter("abc")

    def make(settings: dict[str, str], release: str | None = None) -> Site:
        site = Site(run_folder / f"{name}-{next(aliases)}", settings, release)
        stack.callback(site.close)
        site.start()
        return site

    return make


@pytest.fixture
def new_mirror(tmp_path: Path, stack: ExitStack) -> NewMirror:
    numbers = iter(range(100))

    def make(a: Site, b: Site, mode: str, keys: dict[str, str] | None = None, alias: str = "a") -> Mirror:
        flow = {f"{alias}->b.enabled": "true", "mode": mode, "emit.heartbeats.enabled": "false", "offset.storage.partitions": "1"}
        flow |= {"sync.topic.acls.interval.seconds": "1", "refresh.topics.interval.seconds": "1"}
        clusters = {alias: {"bootstrap.servers": a.bootstrap}, "b": {"bootstrap.servers": b.bootstrap}}
        mirror = Mirror(tmp_path / f"{next(numbers)}.properties", clusters, flow | (keys or {}))
        stack.callback(mirror.stop, signal.SIGKILL)
        return mirror

    return make


def copy_all(mirror: Mirror) -> None:
    mirror.start()
    eventually(mirror.has_caught_up)
    assert mirror.stop() == 0


def check_refuses_only(mirror: Mirror, topic: str, a: Site, b: Site) -> None:
    """The running mirror refuses this new topic. It goes on with `orders`, and copies a new topic without ACLs."""
    eventually(lambda: mirror.has_logged(f"error: topic {topic}: {EXPOSED}") or b.has(f"a.{topic}"))
    assert not b.has(f"a.{topic}")
    assert topic in next(line for line in mirror.fails("plan", 1).splitlines() if EXPOSED in line)
    eventually(lambda: f"{topic}-0 is stopped: {EXPOSED}" in mirror.cli.run(f"status -c {mirror.file}").stderr)
    a.add_topic("weather")
    produce(a, "orders", ["later"])
    eventually(lambda: sorted(str(row["topic"]) for row in mirror.status() if row["lag"] == 0) == ["news", "orders", "weather"])
    assert not b.has(f"a.{topic}")


@both_modes
def test_a_target_without_an_authorizer_gets_no_new_restricted_topic(new_cluster: NewSite, new_mirror: NewMirror, mode: str) -> None:
    a, b = new_cluster(OPEN), new_cluster({})
    a.add_topic("news")
    a.add_topic("orders", "clerk")
    mirror = new_mirror(a, b, mode)
    for command, status in (("plan", 1), ("run", 2)):
        assert f"orders: {EXPOSED}. b has no authorizer" in mirror.fails(command, status)
    assert not b.has("a.orders")
    new_mirror(a, b, mode, {"topics": "news"}).rows("plan")
    lifted = new_mirror(a, b, mode, {"sync.topic.acls.enabled": "false"})
    lifted.rows("plan")
    copy_all(lifted)
    a.add_topic("payments", "clerk")
    mirror.start()
    check_refuses_only(mirror, "payments", a, b)
    assert mirror.stop() == 0
    copy_all(lifted)


@pytest.mark.parametrize("hiding", ["source", "target"])
def test_a_running_mirror_that_may_not_read_acls_publishes_no_new_topic(new_cluster: NewSite, new_mirror: NewMirror, hiding: str) -> None:
    a, b = new_cluster(OPEN), new_cluster(OPEN)
    a.add_topic("news")
    a.add_topic("orders", "clerk")
    a.add_topic("payments")
    a.cli(f"acls add {MIRROR} --operation Read --operation DescribeConfigs --topic payments")
    (a if hiding == "source" else b).lock_acls(MAY_NOTHING)
    copy_all(new_mirror(a, b, "exact", {"topics": "news, orders", "sync.topic.acls.enabled": "false"}))
    mirror = new_mirror(a, b, "exact")
    mirror.start()
    check_refuses_only(mirror, "payments", a, b)


def test_a_copy_is_not_created_while_the_creation_of_its_acls_fails(new_cluster: NewSite, new_mirror: NewMirror) -> None:
    """The target refuses a range of addresses. That ends the round before the ACLs of the next topic."""
    a, b = new_cluster(OPEN, "4.4-IV1"), new_cluster(OPEN, "4.2")
    for topic in ("orders", "payments"):
        a.add_topic(topic, "clerk")
    a.cli("acls add --principal User:office --host 192.0.2.0/24 --operation Read --topic orders")
    eventually(lambda: a.readers("orders") == ["clerk", "office"])
    mirror = new_mirror(a, b, "exact")
    mirror.start()
    eventually(lambda: mirror.has_logged("copying payments"))
    before = mirror.log.read_text().partition("created topic a.payments")[0]
    assert any("created the ACL" in line and "a.payments" in line for line in before.splitlines()), before


def test_a_first_site_without_an_authorizer_gets_its_own_topic_back(new_cluster: NewSite, new_mirror: NewMirror) -> None:
    a, b = new_cluster({}), new_cluster(OPEN)
    a.add_topic("orders")
    mirror = new_mirror(a, b, "exact", IDENTITY)
    copy_all(mirror)
    mirror.rows("promote --to b --all --force")
    b.cli(f"acls add {MIRROR} --operation All --topic orders")
    back = new_mirror(a, b, "copy", IDENTITY | {"a->b.enabled": "false", "b->a.enabled": "true", "b.consumer.auto.offset.reset": "latest"})
    back.start()
    eventually(lambda: back.has_logged("copying orders") or back.has_logged("error: topic orders"))
    assert back.has_logged("copying orders")


@both_modes
@pytest.mark.parametrize("acl", [MAY_ONLY_DESCRIBE, MAY_NOTHING])
def test_an_open_target_that_refuses_acls_gets_no_restricted_topic(new_cluster: NewSite, new_mirror: NewMirror, mode: str, acl: str) -> None:
    a, b = new_cluster(OPEN), new_cluster(OPEN)
    b.cli(f"acls add {MIRROR} --operation All --topic a.covered")
    b.lock_acls(acl)
    a.add_topic("news")
    mirror = new_mirror(a, b, mode)
    copy_all(mirror)
    a.add_topic("orders", "clerk")
    assert f"orders: {EXPOSED}" in mirror.fails("plan", 1)
    mirror.start()
    eventually(lambda: mirror.has_logged(f"error: topic orders: {EXPOSED}") and mirror.has_logged("copying news"))
    eventually(lambda: EXPOSED in mirror.cli.run(f"status -c {mirror.file}").stderr)
    assert not b.has("a.orders")
    if acl == MAY_ONLY_DESCRIBE:
        assert mirror.stop() == 0
        a.add_topic("covered", "clerk")
        copy_all(new_mirror(a, b, mode, {"topics": "covered"}))


def test_a_source_that_hides_its_acls_is_not_copied_to_an_open_target(new_cluster: NewSite, new_mirror: NewMirror) -> None:
    a, b = new_cluster(OPEN), new_cluster(OPEN)
    for topic in ("news", "orders"):
        a.add_topic(topic)
    a.cli(f"acls add {MIRROR} --operation Read --operation DescribeConfigs --topic orders")
    a.lock_acls(MAY_NOTHING)
    assert f"orders: {EXPOSED}" in new_mirror(a, b, "exact").fails("run", 2)
    copy_all(new_mirror(a, b, "exact", {"topics": "news"}))


def test_a_target_that_denies_by_default_needs_no_acl_of_the_mirror(new_cluster: NewSite, new_mirror: NewMirror) -> None:
    a, b = new_cluster(OPEN), new_cluster(OPEN)
    a.add_topic("orders", "clerk")
    for resource in ("topic", "group"):
        b.cli(f"acls add {MIRROR} --operation All --{resource} *")
    b.stop()
    b.settings["allow.everyone.if.no.acl.found"] = "false"
    b.start()
    assert b.cli.run("acls list").returncode != 0
    mirror = new_mirror(a, b, "exact")
    mirror.rows("plan")
    copy_all(mirror)


def test_in_mode_copy_a_revoked_reader_loses_the_copy(new_cluster: NewSite, new_mirror: NewMirror) -> None:
    a, b = new_cluster(OPEN), new_cluster(OPEN)
    a.add_topic("orders", "analyst", "clerk")
    b.cli(f"acls add {MIRROR} --operation All --topic a.orders")
    b.cli("acls add --principal User:analyst --operation Read --topic a.orders")
    mirror = new_mirror(a, b, "copy")
    copy_all(mirror)
    assert b.readers("a.orders") == ["analyst", "clerk"]
    for reader in ("analyst", "clerk"):
        a.cli(f"acls remove --principal User:{reader} --operation Read --topic orders --yes")
    eventually(lambda: not a.readers("orders"))
    mirror.start()
    eventually(lambda: b.readers("a.orders") == ["analyst"])


def test_in_mode_copy_a_revoked_reader_loses_the_copy_of_a_deleted_topic(new_cluster: NewSite, new_mirror: NewMirror) -> None:
    """The operator's own reader stays. So does the reader of a topic that the flow of another source has copied."""
    a, b, c = (new_cluster(OPEN) for _ in range(3))
    a.add_topic("orders", "analyst", "clerk")
    c.add_topic("invoices", "clerk")
    b.cli(f"acls add {MIRROR} --operation All --topic orders")
    b.cli("acls add --principal User:analyst --operation Read --topic orders")
    copy_all(new_mirror(c, b, "copy", IDENTITY, alias="c"))
    mirror = new_mirror(a, b, "copy", IDENTITY)
    copy_all(mirror)
    a.cli("topics delete orders")
    a.cli("acls add --principal User:new --operation Read --topic orders")
    a.cli("acls add --principal User:intern --operation Read --deny --topic invoices")
    mirror.start()
    a.cli("acls remove --principal User:clerk --operation Read --topic orders --yes")
    eventually(lambda: b.readers("orders") == ["analyst"])
    a.cli("acls remove --principal User:analyst --operation Read --topic orders --yes")
    a.cli("acls add --principal User:intern --operation Read --deny --topic orders")
    eventually(lambda: "intern" in b.readers("orders"))
    assert (b.readers("orders"), b.readers("invoices")) == (["analyst", "intern"], ["clerk"])


def test_a_user_who_may_not_describe_the_offsets_topic_copies_groups(new_cluster: NewSite, new_mirror: NewMirror, tmp_path: Path) -> None:
    a, b = new_cluster(OPEN), new_cluster(OPEN)
    a.add_topic("orders")
    mirror = new_mirror(a, b, "exact")
    copy_all(mirror)
    committed(a, "billing", "orders", 1)
    a.cli(f"acls add {MIRROR} --operation Describe --deny --topic __consumer_offsets")
    eventually(lambda: a.cli.run("topics describe __consumer_offsets").returncode != 0)
    a.cli(f"backup run {tmp_path}/backup --once")
    b.cli(f"backup restore {tmp_path}/backup orders")
    mirror.rows("promote --to b --all")
    assert [committed(b, "billing", topic) for topic in ("orders", "a.orders")] == [1, 1]
