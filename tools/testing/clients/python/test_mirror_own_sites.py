"""What a mirror and a backup do with `_schemas`, and with a source that has lost its disk. Each test has its own clusters."""

import json
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from confluent_kafka import Producer
from harness import transactions
from harness.broker import Flowstone
from harness.command import PATIENT, Command
from harness.mirror import Mirror, produce
from harness.secured import is_kafka
from harness.until import HANG_SECONDS, eventually

pytestmark = pytest.mark.skipif(is_kafka(), reason="both clusters are Flowstone")
SETTINGS = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users": "User:ANONYMOUS", "flowstone.shards": "1"}
IDENTITY = {"replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy"}
COPY = {"mode": "copy", "b->a.enabled": "false", "emit.heartbeats.enabled": "false", "offset.storage.partitions": "1"}
OWNER = "flowstone.registry.owner"
AMOUNT = json.dumps({"id": 1, "schema": '"long"'})
USER = json.dumps({"id": 1, "schema": '"string"'})


class Site(Flowstone):
    def __init__(self, folder: Path) -> None:
        super().__init__(folder, settings=SETTINGS)
        self.cli = Command(self.bootstrap, *PATIENT)

    def has(self, topic: str) -> bool:
        return topic in self.cli.run("topics list").stdout.split()

    def register(self, subject: str, *, value: str = "", deletes: bool = False, timestamp: int = 0) -> None:
        """Writes the record of a schema as another registry does, and then gives the topic to the broker's registry."""
        self.cli(f"configs set --topic _schemas {OWNER}=false" if self.has("_schemas") else "topics create _schemas -p 1 -c cleanup.policy=compact")
        key, errors = json.dumps({"keytype": "SCHEMA", "subject": subject, "version": 1, "magic": 1}), []

        def is_written() -> bool:
            producer = Producer({"bootstrap.servers": self.bootstrap})
            producer.produce("_schemas", None if deletes else value or subject, key, timestamp=timestamp, on_delivery=lambda error, _: errors.append(error))
            return producer.flush(HANG_SECONDS) == 0 and errors[-1] is None

        eventually(is_written)
        self.cli(f"configs set --topic _schemas {OWNER}=true")

    def schemas(self, topic: str = "_schemas") -> list[str]:
        return transactions.read(self.bootstrap, topic)

    def origin(self) -> tuple[str, str]:
        """The mark of `_schemas`, and whether the registry owns that topic."""
        configs = self.cli("topics describe _schemas")[0]["configs"]
        return configs.get("flowstone.mirror.source", ""), configs.get(OWNER, "false")


Sites = tuple[Site, Site]
NewMirror = Callable[..., Mirror]


@pytest.fixture
def sites(run_folder: Path, name: str) -> Iterator[Sites]:
    a, b = (Site(run_folder / f"{name}-{alias}") for alias in "ab")
    try:
        yield a.start(), b.start()
    finally:
        a.close()
        b.close()


@pytest.fixture
def new_mirror(sites: Sites, run_folder: Path, name: str) -> Iterator[NewMirror]:
    """Makes both flows for all topics."""
    made: list[Mirror] = []

    def make(keys: dict[str, str]) -> Mirror:
        common = {
            "a->b.enabled": "true",
            "b->a.enabled": "true",
            "mode": "exact",
            "sync.topic.acls.interval.seconds": "1",
            "refresh.topics.interval.seconds": "1",
        }
        clusters = {alias: {"bootstrap.servers": site.bootstrap} for alias, site in zip("ab", sites, strict=True)}
        made.append(Mirror(run_folder / f"{name}-{len(made)}.properties", clusters, common | keys))
        return made[-1]

    yield make
    for mirror in made:
        mirror.stop(signal.SIGKILL)


def catch_up(mirror: Mirror) -> Mirror:
    mirror.start()
    eventually(mirror.has_caught_up)
    mirror.stop()
    return mirror


def test_the_schemas_fail_over_and_return_under_their_name(sites: Sites, new_mirror: NewMirror) -> None:
    a, b = sites
    a.cli("topics create orders")
    a.register("first")
    assert "`_schemas` is not copied" in new_mirror({"topics": "orders", "b->a.enabled": "false"}).fails("plan", 0)
    rule = {"a->b.protect.r.topics": ".*", "a->b.protect.r.format": "json", "a->b.protect.r.keep": "id", "a->b.protect.unchanged": ""}
    mirror = catch_up(new_mirror({"b->a.topics": "a[.].*"} | rule))
    a.register("forked")
    assert [row["topic"] for row in mirror.rows("promote --to b --all --force")] == ["_schemas", "a.orders"]
    origins = [b.origin()]
    b.register("second")
    mirror.rows("return --to a --all --yes")
    catch_up(mirror).rows("promote --to a --all")
    origins.append(a.origin())
    assert (a.schemas(), a.schemas("mm2-fork._schemas.internal")) == (["first", "second"], ["forked"])
    mirror.rows("return --to b --all")
    catch_up(mirror).rows("promote --to b --all")
    marks, owners = zip(*origins, b.origin(), strict=True)
    assert (len(set(marks) - {""}), owners) == (3, ("true",) * 3)


def test_the_schemas_of_the_target_stay_as_they_are(sites: Sites, new_mirror: NewMirror) -> None:
    a, b = sites
    a.cli("topics create orders")
    a.register("of-a")
    b.register("of-b")
    b.cli(f"configs set --topic _schemas {OWNER}=false")
    for keys in (IDENTITY, IDENTITY | COPY):
        mirror = new_mirror(keys | {"b->a.enabled": "false"})
        assert "b has its own topic of that name" in mirror.fails("plan", 0)
        assert [row["topic"] for row in mirror.status()] == ["orders"]
    mirror = catch_up(new_mirror({}))
    assert "is copied as a._schemas" in mirror.fails("plan --to b", 0)
    assert "is copied as b._schemas" in mirror.fails("plan --to a", 0)
    assert (b.schemas(), b.schemas("a._schemas"), a.schemas("b._schemas")) == (["of-b"], ["of-a"], ["of-b"])


@pytest.mark.parametrize("keys", [IDENTITY | {"topics": "orders"}, {}])
def test_a_target_with_its_own_registry_is_reported(sites: Sites, new_mirror: NewMirror, keys: dict[str, str]) -> None:
    a, b = sites
    a.cli("topics create orders")
    a.register("of-a")
    b.register("of-b")
    mirror = catch_up(new_mirror(keys | {"b->a.enabled": "false"}))
    mirror.rows("plan")
    a.register("orders-value")
    produce(a, "orders", ["a flow that has begun goes on"])
    catch_up(mirror)
    assert ("_schemas", "mirrored" if not keys else "refused") in [(row["topic"], row["state"]) for row in mirror.status()]
    for command in ("plan", "status"):
        assert "would decode copied records with wrong schemas" in mirror.fails(command, 1)
    new_mirror(keys | {"b->a.enabled": "false", "topics.exclude": "_schemas, __.*"}).rows("status")
    is_selected = "topics" not in keys
    assert "would decode copied records with wrong schemas" in mirror.fails("promote --all", 1 if is_selected else 0)


@pytest.mark.parametrize("keys", [IDENTITY, IDENTITY | COPY])
def test_a_new_flow_does_not_give_records_the_schemas_of_the_target(sites: Sites, new_mirror: NewMirror, keys: dict[str, str]) -> None:
    (a, b), flow = sites, keys | {"b->a.enabled": "false", "topics": "orders"}
    a.cli("topics create orders")
    a.register("orders-value", value=AMOUNT)
    b.register("users-value", value=USER)
    for command, status in (("plan", 1), ("run", 2)):
        assert "orders: b runs its own schema registry" in new_mirror(flow).fails(command, status)
    assert not b.has("orders")
    new_mirror(flow | {"topics.exclude": "_schemas"}).rows("plan")
    b.register("users-value", deletes=True)
    b.register("imported", value=AMOUNT)
    produce(a, "orders", ["record"])
    catch_up(new_mirror(flow)).rows("plan")


def test_a_restore_asks_before_it_gives_records_the_schemas_of_the_target(sites: Sites, tmp_path: Path) -> None:
    a, b = sites
    for topic in ("orders", "logs"):
        a.cli(f"topics create {topic}")
    a.register("orders-value", value=AMOUNT)
    b.register("users-value", value=USER)
    a.cli(f"backup run {tmp_path} --once")
    a.cli(f"backup restore {tmp_path} orders --as in-its-own-cluster")
    b.cli(f"backup restore {tmp_path} logs")
    for chosen in ("orders", "--all --skip-existing"):
        assert "would misread these topics: orders" in b.cli.fails(f"backup restore {tmp_path} {chosen}", 1)
    assert not b.has("orders")
    b.cli(f"backup restore {tmp_path} orders --yes")


def test_mode_copy_continues_its_own_copy_of_the_schemas(sites: Sites, new_mirror: NewMirror) -> None:
    (a, b), mirror = sites, new_mirror(IDENTITY | COPY)
    for subject in ("first", "second"):
        a.register(subject)
        catch_up(mirror)
    assert (b.schemas(), b.origin()) == (["first", "second"], ("", "false"))


def test_a_restore_at_a_time_has_the_schema_of_each_record(sites: Sites, tmp_path: Path) -> None:
    (a, b), now = sites, int(time.time()) * 1000
    a.cli("topics create Orders")
    produce(a, "Orders", ["record"])
    a.register("early", timestamp=now - 1000)
    until = int(time.time() + 1) * 1000
    a.register("late", timestamp=until + 1000)
    a.register("early", deletes=True, timestamp=until + 2000)
    a.cli(f"backup run {tmp_path} --once")
    assert [row["topic"] for row in b.cli(f"backup restore {tmp_path} --all --until {until}")] == ["_schemas", "Orders"]
    mark, owner = b.origin()
    assert (b.schemas(), mark.startswith("backup:"), owner) == (["early", "late"], True, "true")


@pytest.mark.parametrize("is_lost", [False, True])
def test_only_a_source_that_has_kept_its_metadata_revokes_readers(sites: Sites, new_mirror: NewMirror, is_lost: bool) -> None:
    (a, b), reader = sites, "--principal User:clerk --operation Read --topic orders"
    a.cli("topics create orders")
    a.cli(f"acls add {reader}")
    mirror = catch_up(new_mirror(IDENTITY | {"b->a.enabled": "false"}))
    if is_lost:
        a.lose_disk(a.cli.run("cluster id").stdout.strip())
    else:
        a.cli("topics delete orders")
        a.cli(f"acls remove {reader} --yes")
    mirror.start()
    eventually(lambda: mirror.has_logged("orders keeps its ACLs") or mirror.has_logged("removed the ACL"))
    mirror.rows("promote --all --force")
    assert [row["principal"] for row in b.cli("acls list")] == ["User:clerk"] * is_lost


@pytest.mark.parametrize("has_new_topic", [False, True])
def test_a_forced_promotion_of_all_topics_finds_the_copies_of_a_lost_site(sites: Sites, new_mirror: NewMirror, has_new_topic: bool) -> None:
    a = sites[0]
    a.cli("topics create orders")
    mirror = catch_up(new_mirror(IDENTITY | {"b->a.enabled": "false"}))
    a.lose_disk(a.cli.run("random-uuid").stdout.strip())
    assert [(row["topic"], row["state"]) for row in mirror.status()] == [("orders", "source lost")]
    if has_new_topic:
        a.cli("topics create new")
        assert "stay read-only, because their source had another cluster id: orders" in catch_up(mirror).fails("promote --all --force", 1)
    else:
        assert [row["topic"] for row in mirror.rows("promote --all --force")] == ["orders"]
