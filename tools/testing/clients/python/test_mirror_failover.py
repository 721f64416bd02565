"""What a promotion and a return keep: records, deletions, configs, ACLs and the positions of groups."""

import hashlib
import json
import shutil
import signal
import subprocess
import tarfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from confluent_kafka import Producer, ShareConsumer
from harness import transactions
from harness.broker import Flowstone, copy_of
from harness.command import PATIENT, Command
from harness.mirror import Mirror, committed, produce
from harness.places import free_port
from harness.secured import is_kafka
from harness.until import HANG_SECONDS, eventually

pytestmark = pytest.mark.skipif(is_kafka(), reason="both clusters are Flowstone")
SETTINGS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
    "log.cleaner.backoff.ms": "100",
    "flowstone.shards": "1",
}
IDENTITY = {"replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy"}
COPY = {"mode": "copy", "b->a.enabled": "false", "emit.heartbeats.enabled": "false", "offset.storage.partitions": "1"}
COMPACTED = "-c cleanup.policy=compact -c max.compaction.lag.ms=100 -c delete.retention.ms=100"
CARD = '{"card":"4111"}'
TODAY = int(time.time()) * 1000
MONTH_MS = 30 * 86_400_000


class Site(Flowstone):
    def __init__(self, folder: Path) -> None:
        super().__init__(folder, settings=SETTINGS)
        self.cli = Command(self.bootstrap, *PATIENT)

    def read(self, topic: str) -> list[str]:
        return transactions.read(self.bootstrap, topic)

    def configs(self, topic: str) -> dict[str, str]:
        return {key: value for key, value in self.cli(f"topics describe {topic}")[0]["configs"].items() if not key.startswith("flowstone.mirror.")}

    def change_mark(self, topic: str, origin: str = "", **changes: object) -> None:
        """Gives a topic the mark of an earlier release, or another origin. `None` removes a field."""
        before, _, text = self.cli(f"topics describe {topic}")[0]["configs"]["flowstone.mirror.source"].partition(" ")
        origin = origin or before
        fields = json.dumps({key: value for key, value in (json.loads(text or "{}") | changes).items() if value is not None})
        subprocess.run([*self.cli.words, "configs", "set", "--topic", topic, f"flowstone.mirror.source={origin} {fields}"], check=True, capture_output=True)

    def acls(self, topic: str) -> list[tuple[str, str]]:
        return sorted((row["principal"], row["permission"].lower()) for row in self.cli(f"acls list --topic {topic}") if "ANONYMOUS" not in row["principal"])

    def write(self, topic: str, *records: str, timestamp: int = TODAY) -> None:
        """Each is VALUE, KEY=VALUE, or KEY= for a tombstone. Each has its own batch, without a producer id."""
        producer, errors = Producer({"bootstrap.servers": self.bootstrap, "batch.num.messages": 1}), []
        for key, _, value in (record.rpartition("=") for record in records):
            producer.produce(topic, value or None, key or None, partition=0, timestamp=timestamp, on_delivery=lambda error, _: errors.append(error))
        assert (producer.flush(HANG_SECONDS), errors) == (0, [None] * len(records))

    def table(self, topic: str) -> list[str]:
        records = map(json.loads, self.cli.run(f"consume {topic} --from beginning --exit -f json").stdout.splitlines())
        return [f"{record['key']}={record['value'] or ''}" for record in records]


Sites = tuple[Site, Site]
NewMirror = Callable[..., Mirror]


@pytest.fixture(scope="module")
def sites(run_folder: Path) -> Iterator[Sites]:
    a, b = (Site(run_folder / f"failover-{alias}") for alias in "ab")
    try:
        yield a.start(), b.start()
    finally:
        a.close()
        b.close()


@pytest.fixture
def new_mirror(sites: Sites, run_folder: Path, name: str) -> Iterator[NewMirror]:
    """Makes both flows for the topics that begin with the test's name."""
    made: list[Mirror] = []

    def make(keys: dict[str, str]) -> Mirror:
        common = {"a->b.enabled": "true", "b->a.enabled": "true", "mode": "exact", "topics": f"(a[.])?{name}(-.*)?", "group.id": f"{name}-mirror"}
        common |= {f"{work}.interval.seconds": "1" for work in ("sync.group.offsets", "sync.topic.acls", "refresh.topics")}
        clusters = {alias: {"bootstrap.servers": site.bootstrap} for alias, site in zip("ab", sites, strict=True)}
        made.append(Mirror(run_folder / f"{name}-{len(made)}.properties", clusters, common | keys))
        return made[-1]

    yield make
    for mirror in made:
        mirror.stop(signal.SIGKILL)


def catch_up(mirror: Mirror, *options: str) -> Mirror:
    mirror.start(*options)
    eventually(mirror.has_caught_up)
    mirror.stop()
    return mirror


@pytest.mark.parametrize("forks", [False, True])
def test_a_returned_topic_keeps_its_retention_and_its_own_configs(sites: Sites, new_mirror: NewMirror, name: str, forks: bool) -> None:
    (a, b), own = sites, {"retention.ms": "-1", "max.message.bytes": "200"}
    a.cli(f"topics create {name} -c retention.ms=-1")
    a.write(name, "old" * 100)
    mirror = catch_up(new_mirror(IDENTITY | {"a->b.config.properties.exclude": "retention.ms"}))
    mirror.rows("promote --to b --all" + " --force" * forks)
    a.cli(f"configs set --topic {name} max.message.bytes=200")
    a.write(name, *["forked"] * forks)
    b.cli(f"configs set --topic {name} retention.bytes=1000000")
    for principal in ("ANONYMOUS", "analyst"):
        b.cli(f"acls add --principal User:{principal} --operation All --topic {name}")
    b.write(name, "new")
    assert "gets the ACL ALLOW User:analyst Read" in mirror.fails("return --to a --all --dry-run", 0)
    mirror.rows("return --to a --all" + " --yes" * forks)
    catch_up(mirror)
    assert (a.acls(name), a.configs(name), a.read(name)) == ([("User:analyst", "allow")], own, ["old" * 100, "new"])
    mirror.rows("promote --to a --all")
    assert [row["state"] for row in mirror.rows("plan")] == ["can return", "promoted"]
    assert "no topic is the original" in mirror.fails("return --to a --all --yes", 2)
    assert "retention.bytes changes from 1000000" in mirror.fails("return --to b --all", 0)
    assert b.configs(name)["retention.bytes"] == "-1"


def allow_all(sites: Sites, name: str) -> None:
    """Closes the test's topics in both clusters to all but its own clients."""
    for site in sites:
        site.cli(f"acls add --principal User:ANONYMOUS --operation All --topic {name}- --prefixed")


def fail_back(mirror: Mirror) -> str:
    """Returns what the three commands print."""
    said = mirror.fails("return --to a --all", 0)
    return said + catch_up(mirror).fails("promote --to a --all", 0) + mirror.fails("return --to b --all", 0)


def test_every_copy_follows_after_a_failback(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), old, new = sites, f"{name}-old", f"{name}-new"
    allow_all(sites, name)
    a.cli(f"topics create {old} -c retention.ms=86400000")
    mirror = catch_up(new_mirror(IDENTITY))
    assert "original" not in mirror.fails("promote --to b --all", 0)
    b.cli(f"topics create {new} -c retention.ms=86400000")
    fail_back(mirror)
    for topic in (old, new):
        a.cli(f"acls add --principal User:intern --operation Read --topic {topic}")
        a.cli(f"acls add --principal User:former --operation Read --deny --topic {topic}")
        a.cli(f"configs set --topic {topic} retention.ms=7200000")
    mirror.start()
    acls = [("User:former", "deny"), ("User:intern", "allow")]
    eventually(lambda: [(b.acls(it), b.configs(it)["retention.ms"]) for it in (old, new)] == [(acls, "7200000")] * 2)


def test_only_a_raised_retention_follows_the_records_back(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), raised, cut, archive = sites, f"{name}-raised", f"{name}-cut", f"{name}-archive"
    for topic in (raised, cut, archive):
        a.cli(f"topics create {topic} -c retention.ms=86400000")
    mirror = catch_up(new_mirror(IDENTITY | {"a->b.sync.topic.configs.enabled": "false"}))
    b.cli(f"configs set --topic {archive} retention.ms=-1")
    mirror.rows("promote --to b --all")
    b.cli(f"configs set --topic {raised} retention.ms=-1")
    mirror.rows("return --to a --all")
    assert a.configs(raised) == {"retention.ms": "-1"}
    b.cli(f"configs set --topic {cut} retention.ms=7200000")
    mirror.start()
    eventually(lambda: mirror.has_logged(f"{cut}: the target has retention.ms=86400000 instead of 7200000"))
    assert a.configs(cut) == a.configs(archive) == {"retention.ms": "86400000"}


def test_a_change_that_is_undone_during_a_failover_flows_back(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), topic = sites, f"{name}-x"
    allow_all(sites, name)
    reader = f"--principal User:clerk --operation Read --topic {topic}"
    a.cli(f"topics create {topic} -c segment.ms=7200000")
    a.cli(f"acls add {reader}")
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all")
    b.cli(f"configs set --topic {topic} segment.ms=3600000 compression.type=zstd")
    b.cli(f"acls remove {reader} --yes")
    mirror.rows("return --to a --all")
    assert (a.acls(topic), a.configs(topic)) == ([], {"segment.ms": "3600000", "compression.type": "zstd"})
    b.cli(f"configs set --topic {topic} segment.ms=7200000")
    b.cli(f"configs delete --topic {topic} compression.type")
    b.cli(f"acls add {reader}")
    catch_up(mirror).rows("promote --to a --all")
    assert (a.acls(topic), a.configs(topic)) == ([("User:clerk", "allow")], {"segment.ms": "7200000"})


def test_a_reader_who_was_revoked_in_a_failover_of_0_3_0_gets_no_copy(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    """0.3.0 has marked one revocation in the original. It has promoted the copy again, in which another reader is revoked."""
    (a, b), topic = sites, f"{name}-x"
    allow_all(sites, name)
    a.cli(f"topics create {topic}")
    read = f"--operation Read --topic {topic} --principal User:"
    a.cli(f"acls add {read}clerk --principal User:second")
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all")
    a.cli(f"acls add {read}first")
    a.change_mark(topic, original=True, revoked=[hashlib.sha256(b"3 * User:first").hexdigest()[:16]])
    b.change_mark(topic, base_configs=None, promoted_acls=None)
    b.cli(f"acls remove {read}second --yes")
    fail_back(mirror)
    assert (a.acls(topic), b.acls(topic)) == ([("User:clerk", "allow"), ("User:first", "allow")], [("User:clerk", "allow")])


def test_the_original_of_0_3_0_is_the_first_site_whatever_its_number(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    """0.1.0 has not counted its promotion, so `promote --original` has given the failback the number 1."""
    (a, b), topic = sites, f"{name}-x"
    b.cli(f"topics create {topic} -c retention.ms=-1")
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to a --all")
    a.change_mark(topic, original=True, base_configs=None, promoted_acls=None)
    b.change_mark(topic, original=None)
    a.cli(f"configs set --topic {topic} segment.ms=7200000")
    mirror.rows("return --to b --all")
    assert b.configs(topic) == {"retention.ms": "-1", "segment.ms": "7200000"}
    catch_up(mirror).rows("promote --to b --all")
    mirror.rows("return --to a --all")
    catch_up(mirror).rows("promote --to a --all")
    mirror.rows("return --to b --all")
    a.cli(f"configs set --topic {topic} retention.ms=7200000")
    mirror.start()
    eventually(lambda: b.configs(topic)["retention.ms"] == "7200000")


def test_no_acl_flows_back_in_mode_copy(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    """A site in Flowstone takes this flow only with auto.offset.reset = latest."""
    (a, b), old, new = sites, f"{name}-old", f"{name}-new"
    allow_all(sites, name)
    a.cli(f"topics create {old}")
    a.cli(f"acls add --principal User:clerk --operation Read --topic {old}")
    catch_up(new_mirror(IDENTITY)).rows("promote --to b --all --force")
    b.cli(f"acls remove --topic {old} --yes")
    b.cli(f"acls add --principal User:analyst --operation Read --topic {old}")
    b.cli(f"topics create {new}")
    back = new_mirror(IDENTITY | COPY | {"a->b.enabled": "false", "b->a.enabled": "true", "b.consumer.auto.offset.reset": "latest"})
    back.start()
    eventually(lambda: back.has_logged(f"copying {old}") and back.has_logged(f"copying {new}"))
    # The second ACL shows that a whole round of both topics has ended.
    for user in ("one", "two"):
        b.cli(f"acls add --principal User:{user} --operation Read --topic {new}")
        eventually(lambda user=user: back.has_logged(f"created the ACL ALLOW User:{user} "))
    assert a.acls(old) == [("User:clerk", "allow")]


def test_no_config_and_no_reader_flows_back_against_a_field_rule(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), topic = sites, f"{name}-x"
    allow_all(sites, name)
    a.cli(f"topics create {topic}")
    mirror = catch_up(new_mirror(masking(topic)))
    mirror.rows("promote --to b --all")
    b.cli(f"acls add --principal User:analyst --operation Read --topic {topic}")
    b.cli(f"configs set --topic {topic} retention.ms=-1")
    assert "only b has the ACL ALLOW User:analyst Read" in fail_back(mirror)
    assert (a.acls(topic), a.configs(topic)) == ([], {})


@pytest.mark.parametrize("has_rule", [False, True])
def test_a_rebuilt_topic_costs_no_reader(sites: Sites, new_mirror: NewMirror, name: str, has_rule: bool) -> None:
    (a, b), topic, readers = sites, f"{name}-x", [("User:clerk", "allow")]
    allow_all(sites, name)
    a.cli(f"topics create {topic}")
    a.cli(f"acls add --principal User:clerk --operation Read --topic {topic}")
    mirror = new_mirror(masking(topic) if has_rule else IDENTITY)
    catch_up(mirror).rows("promote --to b --all --force")
    a.cli(f"topics delete {topic}")
    a.cli(f"acls remove --principal User:clerk --operation Read --topic {topic} --yes")
    said = fail_back(mirror)
    assert ("only b has the ACL ALLOW User:clerk Read" in said, "may have been revoked" in said) == (has_rule, not has_rule)
    assert (a.acls(topic), b.acls(topic)) == ([] if has_rule else readers, readers)


def test_an_acl_that_the_copy_never_had_is_not_revoked(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), topic = sites, f"{name}-x"
    allow_all(sites, name)
    a.cli(f"topics create {topic}")
    mirror = catch_up(new_mirror(IDENTITY))
    new_mirror(IDENTITY | {"sync.topic.acls.enabled": "false"}).rows("promote --to b --all --force")
    a.cli(f"acls add --principal User:late --operation Read --topic {topic}")
    fail_back(mirror)
    assert a.acls(topic) == b.acls(topic) == [("User:late", "allow")]


def test_a_failback_names_the_readers_of_a_prefix_that_differ(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), read = sites, f"--operation Read --topic {name}- --prefixed --principal User:"
    allow_all(sites, name)
    a.cli(f"topics create {name}-x")
    for site in sites:
        site.cli(f"acls add {read}former")
    mirror = catch_up(new_mirror(IDENTITY))
    assert "ACL" not in mirror.fails("promote --to b --all", 0)
    b.cli(f"acls remove {read}former --yes")
    b.cli(f"acls add {read}new")
    lines = [f"flowstone: {name}-x: only {alias} has the ACL ALLOW User:{user} Read from host *" for alias, user in (("a", "former"), ("b", "new"))]
    assert mirror.fails("return --to a --all", 0).splitlines() == lines
    rows = catch_up(mirror).rows("promote --to a --all --dry-run")
    assert [(row["effect"], row["needs_consent"]) for row in rows] == [("exposes", False), ("changes", False)]
    assert mirror.fails("promote --to a --all", 0).splitlines()[:2] == lines


def test_a_return_continues_after_a_failure(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, deny = sites[0], f"--principal User:ANONYMOUS --operation Delete --deny --topic mm2-fork.{name}.internal"
    a.cli(f"topics create {name} -c retention.ms=7200000")
    a.write(name, "one")
    mirror = catch_up(new_mirror({"config.properties.exclude": "retention.ms"}))
    mirror.rows("promote --to b --all --force")
    a.write(name, "forked")
    a.cli(f"acls add --principal User:ANONYMOUS --operation All --topic mm2-fork.{name}.internal")
    a.cli(f"acls add {deny}")
    assert "TOPIC_AUTHORIZATION_FAILED" in mirror.fails("return --to a --all --yes", 4)
    assert [row["state"] for row in mirror.rows("return --to a --all --dry-run")] == ["half returned"]
    assert "Nothing is promoted" in mirror.fails("promote --to a --all", 1)
    a.cli(f"acls remove {deny} --yes")
    assert [row["fork"] for row in mirror.rows("return --to a --all --yes")] == [1]
    assert (a.configs(name), a.read(name), a.read(f"mm2-fork.{name}.internal")) == ({"retention.ms": "7200000"}, ["one"], ["forked"])


def interrupt_return(site: Site, mirror: Mirror, name: str, stage: str) -> str:
    """The message of a return that fails at the group offsets in the fork topic, or at the trim of that topic."""
    on_fork = f"--principal User:ANONYMOUS --topic mm2-fork.{name}.internal --operation"
    deny = f"{on_fork} {'Delete' if stage == 'filling' else 'Read'} --deny"
    committed(site, name, name, 1)
    site.cli(f"acls add {on_fork} All")
    site.cli(f"acls add {deny}")
    said = mirror.fails("return --to a --all --yes", 4)
    site.cli(f"acls remove {deny} --yes")
    return said


@pytest.mark.parametrize("stage", ["saving", pytest.param("reopened", marks=pytest.mark.whole), "filling"])
def test_a_return_that_continues_ends_with_the_warnings_of_its_plan(sites: Sites, new_mirror: NewMirror, name: str, stage: str) -> None:
    a, b = sites
    a.cli(f"topics create {name}")
    a.write(name, "one")
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all --force")
    a.write(name, "forked")
    b.write(name, "trimmed", "last")
    b.cli(f"topics trim {name} --before 3 --yes")
    assert "has deleted offsets 2 to 2" in interrupt_return(a, mirror, name, stage)
    if stage == "reopened":
        for state in ("promoting", "promoted"):
            a.cli(f"configs set --topic {name} flowstone.mirror.state={state}")
    assert "has deleted offsets 2 to 2" in mirror.fails("return --to a --all --yes", 1)
    assert (a.read(name), a.read(f"mm2-fork.{name}.internal")) == (["one"], ["forked"])


def test_a_return_that_0_3_0_has_begun_continues(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, fork = sites[0], f"mm2-fork.{name}.internal"
    a.cli(f"topics create {name}")
    a.write(name, "one")
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all --force")
    a.write(name, "forked")
    interrupt_return(a, mirror, name, "saving")
    for topic in (name, fork):
        a.change_mark(topic, original=True, revoked=["0a"], gaps=["g"], base_configs=None)
    mirror.rows("return --to a --all --yes")
    assert (a.read(name), a.read(fork)) == (["one"], ["forked"])


def test_an_original_is_not_deleted_while_its_fork_topic_lacks_its_first_records(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a = sites[0]
    a.cli(f"topics create {name}")
    a.write(name, "one")
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all --force")
    a.write(name, "forked")
    interrupt_return(a, mirror, name, "saving")
    a.cli(f"topics trim mm2-fork.{name}.internal --before 1 --yes")
    assert f"so {name} is not deleted" in mirror.fails("return --to a --all --yes", 2)
    a.cli(f"topics delete mm2-fork.{name}.internal")
    mirror.rows("return --to a --all --yes")
    assert a.read(name) == ["one"]


def test_the_plan_of_a_forced_promotion_needs_no_source(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    sites[0].cli(f"topics create {name}")
    catch_up(new_mirror({}))
    lost = new_mirror({"a.bootstrap.servers": f"127.0.0.1:{free_port()}"})
    assert [(row["topic"], row["effect"]) for row in lost.rows("promote --to b --all --force --dry-run")] == [(f"a.{name}", "unknown")]


@pytest.mark.parametrize("stage", ["filling", "deleted"])
def test_a_forced_promotion_gives_up_an_unfinished_return(sites: Sites, new_mirror: NewMirror, name: str, stage: str) -> None:
    a, fork = sites[0], f"mm2-fork.{name}.internal"
    a.cli(f"topics create {name} -c cleanup.policy=compact")
    a.write(name, "one=1", "two=1")
    committed(a, name, name, 1)
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all --force")
    a.write(name, "forked=1")
    # Without AlterConfigs on the fork topic, the return ends when it has filled the original up to the fork.
    a.cli(f"acls add --principal User:ANONYMOUS --operation Read,Write,Delete,DescribeConfigs --topic {fork}")
    assert "promote --force" in mirror.fails("return --to a --all --yes", 4)
    a.cli(f"acls add --principal User:ANONYMOUS --operation All --topic {fork}")
    if stage == "deleted":
        a.cli(f"topics delete {name}")
    assert "has not returned" in mirror.fails("promote --to a --all", 1)
    assert "is given up" in mirror.fails("promote --to a --all --force", 0)
    assert (a.table(name), a.configs(name), committed(a, name, name)) == (["one=1", "two=1", "forked=1"], {"cleanup.policy": "compact"}, 1)
    assert fork not in a.cli.run("topics list").stdout


def test_a_return_keeps_the_log_start_and_the_groups_of_the_original(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), stayed, moved = sites, f"{name}-1", f"{name}-2"
    a.cli(f"topics create {name} -c cleanup.policy=compact,delete")
    a.write(name, "erased=1", "kept=1", "last=1")
    committed(a, stayed, name, 1)
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all --force")
    a.write(name, "forked=1")
    a.cli(f"topics trim {name} --before 1 --yes")
    committed(a, stayed, name, 3)
    mirror.rows("return --to a --all --yes")
    assert a.table(name) == ["kept=1", "last=1"]
    mirror.start()
    for offset in (3, 2):
        committed(b, moved, name, offset)
        eventually(lambda offset=offset: moved in a.cli.run("groups list").stdout.split() and committed(a, moved, name) == offset)
    assert committed(a, stayed, name) == 3


def test_a_topic_that_a_drill_has_promoted_is_not_passed_over(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, other, gone = sites[0], f"{name}-other", f"{name}-gone"
    for topic in (name, other, gone):
        a.cli(f"topics create {topic}")
    mirror = catch_up(new_mirror(IDENTITY | {"topics": f"{name},{other},{gone}", "b->a.enabled": "false"}))
    mirror.rows(f"promote {name} --keep-source-writable")
    assert "still takes producers" in mirror.fails("promote --all", 1)
    a.write(name, "late")
    for command in ("plan", "promote --all --dry-run", "promote --all --keep-source-writable"):
        assert "has records that it lacks" in mirror.fails(command, 1)
    a.cli(f"topics delete {gone}")
    said = mirror.fails("promote --all --force", 0)
    assert ("has records that it lacks" in said, "which the source has deleted" in said) == (True, True)


def test_a_promotion_names_a_copy_that_is_open_to_all(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    name += "-x"
    a, b = sites
    a.cli(f"topics create {name}")
    a.cli(f"acls add --principal User:ANONYMOUS --operation All --topic {name[:-1]} --prefixed")
    catch_up(new_mirror(IDENTITY))
    assert [row["principal"] for row in b.cli(f"acls list --topic {name}")] == ["User:ANONYMOUS"]
    b.cli(f"acls remove --topic {name} --yes")
    assert "only b has the ACL ALLOW User:* All" in new_mirror(IDENTITY | {"sync.topic.acls.enabled": "false"}).fails("promote --to b --all", 0)


def test_a_partition_that_the_cloud_has_emptied_has_no_fork(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, b = sites
    a.cli(f"topics create {name}")
    a.write(name, "one", "two")
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all")
    b.cli(f"topics trim {name} --before 3 --yes")
    assert [row["fork"] for row in mirror.rows("return --to a --all --yes")] == [None]
    b.write(name, "three")
    catch_up(mirror)
    assert a.read(name) == ["one", "two", "three"]


def test_a_fork_with_equal_batch_headers_is_reported_and_saved(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, b = sites
    a.cli(f"topics create {name}")
    a.write(name, "one")
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all --force")
    a.write(name, "a1", "a2", "a3")
    b.write(name, "b1", "b2", "b3")
    assert [row["fork"] for row in mirror.rows("return --to a --all --dry-run")] == [1]
    assert [row["state"] for row in mirror.status("--to b")] == ["forked"]
    mirror.start()
    eventually(lambda: mirror.has_logged("records from offset 1 on that the promoted topic lacks") and mirror.metric("refused_topics") == 2)
    assert mirror.has_logged("is not copied until `flowstone mirror return`")
    mirror.rows("return --to a --all --yes")
    eventually(mirror.has_caught_up)
    assert (a.read(name), a.read(f"mm2-fork.{name}.internal")) == (["one", "b1", "b2", "b3"], ["a1", "a2", "a3"])


def test_a_copy_with_other_records_is_not_promoted(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, b = sites
    a.cli(f"topics create {name}")
    a.write(name, "one", "a2", "a3")
    mirror = catch_up(new_mirror(IDENTITY))
    # An unclean election in the source has the same effect.
    source = b.cli(f"topics describe {name}")[0]["configs"]["flowstone.mirror.source"].split()[0]
    b.cli(f"topics delete {name}")
    b.cli(f"topics create {name}")
    b.write(name, "one", "b2", "b3")
    b.cli(f"configs set --topic {name} flowstone.mirror.state=following flowstone.mirror.source={source}")
    assert "other records than its source from offset 1 on" in mirror.fails("promote --to b --all", 1)
    assert [(row["state"], row["lag"]) for row in mirror.status()] == [("forked", 2)]
    mirror.start()
    eventually(lambda: mirror.has_logged("the source has lost records that are copied, from offset 1 to 2"))
    assert [row["missing"] for row in mirror.rows("promote --to b --all --force")] == [2]
    assert [row["fork"] for row in mirror.rows("return --to a --all --dry-run")] == [1]


def test_only_a_promotion_that_succeeds_makes_the_source_read_only(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, b = sites
    a.cli(f"topics create {name}")
    mirror = catch_up(new_mirror(IDENTITY))
    committed(a, name, name, 0)
    b.cli(f"acls add --principal User:other --operation All --group {name}")
    assert "GROUP_AUTHORIZATION_FAILED" in mirror.fails("promote --to b --all", 1)
    eventually(lambda: a.cli(f"topics describe {name}")[0]["configs"] == {})
    b.cli(f"acls add --principal User:ANONYMOUS --operation All --group {name}")
    assert "To call off an interrupted promotion" in mirror.fails("promote --to b --all", 0)
    assert "read-only" in a.cli.fails(f"produce {name}", 4, "forgotten\n")
    a.cli(f"configs set --topic {name} flowstone.mirror.state=promoted")
    eventually(lambda: a.cli.run(f"produce {name}", "wanted\n").returncode == 0)


def test_a_group_goes_back_only_if_it_has_moved_in_the_source(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), mirror, moved, stayed = sites, new_mirror(IDENTITY), f"{name}-moved", f"{name}-stayed"
    a.cli(f"topics create {name}")
    a.write(name, "one", "two", "three", "four")
    mirror.start()
    for group, offset in ((moved, 1), (stayed, 1), (name, 4), (name, 3)):
        committed(a, group, name, offset)
        eventually(lambda group=group, offset=offset: group in b.cli.run("groups list").stdout.split() and committed(b, group, name) == offset)
    mirror.stop()
    committed(b, moved, name, 2)
    for group in (name, f"connect-{name}"):
        committed(a, group, name, 2)
    for option in ("--dry-run", ""):
        said = mirror.fails(f"promote --to b --all {option}", 0)
        assert f"the offsets of group connect-{name} are not copied" in said
        assert f"group {name} has moved in the source, and goes back to offset 2 instead of 3 in {name}-0" in said
        assert f"group {moved} is further in the target, and keeps its offset 2 instead of 1 in {name}-0" in said
    assert [committed(b, group, name) for group in (name, moved)] == [2, 2]

    # No mirror runs at this reset, and another group has stayed in the first site.
    committed(b, name, name, 1)
    committed(a, stayed, name, 4)
    mirror.rows("return --to a --all")
    catch_up(mirror).rows("promote --to a --all")
    assert [committed(a, group, name) for group in (name, stayed)] == [1, 4]


def test_a_group_whose_copied_offset_is_not_recorded_keeps_a_higher_one(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    """A mirror of 0.4.0 records no offsets."""
    (a, b), mirror, witness = sites, new_mirror(IDENTITY), f"{name}-witness"
    a.cli(f"topics create {name}")
    a.write(name, "one", "two", "three")
    catch_up(mirror)
    committed(a, name, name, 1)
    committed(b, name, name, 3)
    assert "keeps its offset 3 instead of 1" in mirror.fails("promote --to b --all --dry-run", 0)
    mirror.start()
    for offset in (1, 2):
        committed(a, witness, name, offset)
        eventually(lambda offset=offset: committed(b, witness, name) == offset)
    assert committed(b, name, name) == 3


def test_a_group_that_is_deleted_and_set_again_goes_back_after_a_failover(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), witness = sites, f"{name}-witness"
    a.cli(f"topics create {name}")
    a.write(name, "one", "two", "three")
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all")
    mirror.rows("return --to a --all")
    mirror.start()
    committed(b, name, name, 3)
    for offset in (1, 2):
        committed(b, witness, name, offset)
        eventually(lambda offset=offset: committed(a, witness, name) == offset)
    mirror.stop()
    b.cli(f"groups delete {name}")
    mirror.start()
    committed(b, witness, name, 3)
    eventually(lambda: committed(a, witness, name) == 3)
    assert committed(a, name, name) == 3
    mirror.stop()
    committed(b, name, name, 1)
    mirror.rows("promote --to a --all")
    assert committed(a, name, name) == 1


def test_a_deny_that_the_source_lifts_is_lifted_in_the_copy(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), mirror, topic = sites, new_mirror(IDENTITY), f"{name}-pay"
    a.cli(f"topics create {topic}")
    allow_all(sites, name)
    denies = [f"--deny --principal {who} --operation {what} --topic {topic}" for who, what in (("User:shop", "All"), ("User:*", "Write"))]
    a.cli(f"acls add --principal User:shop --operation Write --topic {topic}")
    mirror.start()
    eventually(mirror.has_caught_up)
    for deny in denies:
        a.cli(f"acls add {deny}")
    eventually(lambda: b.acls(topic) == [("User:*", "deny"), ("User:shop", "deny")])
    mirror.stop()
    for deny in denies:
        a.cli(f"acls remove {deny} --yes")
    a.write(topic, "one")
    # The copied DENY refuses the mirror too, and so stops the partition.
    catch_up(mirror)
    assert (b.acls(topic), b.read(topic)) == ([], ["one"])


def test_a_failback_names_the_records_that_only_the_promoted_topic_has(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a = sites[0]
    a.cli(f"topics create {name}")
    a.write(name, "one", "two", "three", "four")
    committed(a, name, name, 1)
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all")
    mirror.rows("return --to a --all")
    catch_up(mirror)
    a.cli(f"topics trim {name} --before 3 --yes")
    rows = mirror.rows("promote --to a --all --dry-run")
    assert [(row["effect"], row["offsets"]) for row in rows] == [("loses", 3), ("loses", 2)]
    said = mirror.fails("promote --to a --all", 0)
    assert "only b has the 3 offsets of partition 0 from 0 on" in said
    assert f"group {name} would skip 2 offsets of partition 0" in said


def test_a_drill_needs_no_force_while_the_source_grows(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, b = sites
    a.cli(f"topics create {name}")
    mirror = catch_up(new_mirror(IDENTITY | {"b->a.enabled": "false"}))
    a.write(name, "one")
    words = [*mirror.cli.words, *f"promote --all --keep-source-writable --wait 2m --json -c {mirror.file}".split()]
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as drill:
        assert drill.stderr
        assert "waiting for 1 offsets" in drill.stderr.readline()
        drill.send_signal(signal.SIGSTOP)
        try:
            catch_up(mirror)
            a.write(name, "two")
        finally:
            drill.send_signal(signal.SIGCONT)
        rows = json.loads(drill.communicate()[0])
    assert (drill.returncode, [(row["promoted_at"], row["missing"]) for row in rows]) == (0, [(1, 1)])
    assert "If this is a drill, end it by deleting the promoted topic" in mirror.fails("status", 1)
    b.cli(f"topics delete {name}")
    catch_up(mirror)
    assert b.read(name) == ["one", "two"]


def test_a_return_after_a_drill_asks(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a = sites[0]
    a.cli(f"topics create {name}")
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all --keep-source-writable")
    assert f"get the records of a drill: {name}." in mirror.fails("return --to a --all", 1)
    a.write(name, "still in use")


def test_a_stopped_copy_takes_no_shorter_retention_and_no_reader(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), topic = sites, f"{name}-x"
    allow_all(sites, name)
    a.cli(f"topics create {topic} -c retention.ms=-1")
    a.write(topic, "only copy")
    mirror = catch_up(new_mirror(IDENTITY | COPY))
    a.cli(f"topics delete {topic}")
    a.cli(f"topics create {topic} -c segment.ms=7200000")
    a.cli(f"acls add --principal User:new --operation Read --topic {topic}")
    a.cli(f"acls add --principal User:new --operation Delete --deny --topic {topic}")
    mirror.start()
    eventually(lambda: all(mirror.has_logged(it) for it in ("deleted and created again", "segment.ms", "created the ACL DENY")))
    assert (b.configs(topic), b.acls(topic)) == ({"retention.ms": "-1", "segment.ms": "7200000"}, [("User:new", "deny")])


@pytest.mark.parametrize("keys", [{}, COPY], ids=["exact", "copy"])
def test_a_source_that_returns_to_a_snapshot_stops_the_copy(sites: Sites, new_mirror: NewMirror, name: str, tmp_path: Path, keys: dict[str, str]) -> None:
    """The restored node uses its leader epoch again, and has passed the copy's end before the mirror reaches it."""
    a, b = Site(tmp_path).start(), sites[1]
    mirror = new_mirror(IDENTITY | {"a.bootstrap.servers": a.bootstrap, "b->a.enabled": "false"} | keys)
    try:
        a.cli(f"topics create {name}")
        a.write(name, "one")
        a.stop()
        snapshot = copy_of(a.data, tmp_path / "snapshot")
        a.start().write(name, "lost")
        mirror.start()
        eventually(mirror.has_caught_up)
        assert mirror.process
        mirror.process.send_signal(signal.SIGSTOP)
        a.stop()
        shutil.rmtree(a.data)
        snapshot.rename(a.data)
        a.start().write(name, "new", "newer", timestamp=TODAY + 1)
        mirror.process.send_signal(signal.SIGCONT)
        eventually(lambda: mirror.has_logged("the source has lost records that are copied") or len(b.read(name)) > 2)
        assert b.read(name) == ["one", "lost"]
        if not keys:
            committed(a, name, name, 3)
            mirror.rows("promote --all --force")
            assert committed(b, name, name) == 1
    finally:
        a.close()


def test_a_return_takes_a_topic_that_the_mirror_has_just_created(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, forked, lost = sites[0], f"{name}-forked", f"{name}-lost"
    for topic in (forked, lost):
        a.cli(f"topics create {topic}")
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all --force")
    a.write(forked, "forked")
    a.cli(f"topics delete {lost}")
    sites[1].change_mark(lost, "former-cluster/topic")
    words = [*mirror.cli.words, *f"return --to a --all -c {mirror.file}".split()]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as asking:
        assert asking.stderr
        eventually(lambda: lost in asking.stderr.readline())
        mirror.start()
        eventually(lambda: mirror.has_logged(f"created topic {lost}"))
        asking.communicate("y\n")
    assert asking.returncode == 0


@pytest.mark.whole
def test_a_share_group_continues_where_it_was(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, b = sites

    def first_value(site: Site) -> bytes:
        member = ShareConsumer({"bootstrap.servers": site.bootstrap, "group.id": name})
        member.subscribe([name])
        try:
            return eventually(lambda: list(member.poll(0.1)))[0].value()
        finally:
            member.close()

    a.cli(f"topics create {name}")
    a.write(name, "done", "waiting")
    a.cli(f"configs set --group {name} share.auto.offset.reset=earliest")
    assert first_value(a) == b"done"
    eventually(lambda: a.cli.run(f"groups reset-offsets {name} --all-topics --to-offset 1 --execute").returncode == 0)
    catch_up(new_mirror(IDENTITY)).rows("promote --to b --all")
    assert "earliest" in b.cli.run(f"configs describe --group {name}").stdout
    assert first_value(b) == b"waiting"


def test_a_return_neither_revives_nor_loses_a_key(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), forked = sites, f"{name}-forked"
    for topic in (name, forked):
        a.cli(f"topics create {topic} {COMPACTED}")
        a.write(topic, "kept=1", "deleted=1")
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all --force")
    b.write(name, "deleted=", "last=1")
    a.write(forked, "kept=2", "last=2")
    eventually(lambda: b.table(name) == ["kept=1", "last=1"] and "kept=1" not in a.table(forked))
    mirror.rows("return --to a --all --yes")
    catch_up(mirror)
    assert (a.table(name), a.table(forked)) == (["kept=1", "last=1"], ["kept=1", "deleted=1"])
    assert a.table(f"mm2-fork.{forked}.internal") == ["kept=2", "last=2"]


def test_an_original_has_all_its_keys_before_the_mirror_has_caught_up(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, b = sites
    a.cli(f"topics create {name} {COMPACTED}")
    assert a.cli.run(f"produce {name} --key-separator =", "here=1\nthere=1\ndeleted=1\nkept=1\n").returncode == 0
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all --force")
    a.write(name, "here=2", "last=1")
    b.write(name, "there=2", "deleted=", "last=2")
    eventually(lambda: "here=1" not in a.table(name) and b.table(name) == ["here=1", "kept=1", "there=2", "last=2"])
    mirror.rows("return --to a --all --yes")
    mirror.rows("promote --to a --all --force")
    assert (a.table(name), a.table(f"mm2-fork.{name}.internal")) == (["here=1", "there=1", "kept=1"], ["here=2", "last=1"])


@pytest.mark.parametrize("keys", [{}, pytest.param(COPY, marks=pytest.mark.whole)], ids=["exact", "copy"])
def test_only_an_expired_tombstone_stops_a_compacted_partition(sites: Sites, new_mirror: NewMirror, name: str, keys: dict[str, str]) -> None:
    (a, b), changed = sites, f"{name}-changed"
    for topic in (name, changed):
        a.cli(f"topics create {topic} {COMPACTED}")
        a.write(topic, "key=1")
    mirror = catch_up(new_mirror(IDENTITY | keys))
    a.write(name, "key=", "last=1")
    a.write(changed, "key=2", "key=3", "last=1")
    eventually(lambda: (a.table(name), a.table(changed)) == (["last=1"], ["key=3", "last=1"]))
    mirror.start()
    eventually(lambda: "key=3" in b.table(changed))
    assert b.table(name) == ["key=1"]
    eventually(lambda: mirror.has_logged(f"{name}-0 is stopped: the source has deleted the key at offset 0"))
    mirror.stop()
    catch_up(mirror, "--accept-gap")


def test_the_keys_after_an_open_transaction_of_the_copy_are_compared_too(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), copied = sites, f"{name}-copied"
    for topic in (name, copied):
        a.cli(f"topics create {topic} {COMPACTED}")
    a.write(copied, "key=1")
    producer = transactions.begin(a.bootstrap, name)
    for topic in (name, copied):
        producer.produce(topic, "1", "first", partition=0)
    assert producer.flush(HANG_SECONDS) == 0
    a.write(name, "key=1")
    a.write(copied, "key=")
    mirror = catch_up(new_mirror(IDENTITY))
    producer.commit_transaction()
    a.write(name, "key=", "last=1")
    a.write(copied, "last=0", "last=1")
    eventually(lambda: a.table(name) == a.table(copied) == ["first=1", "last=1"])
    mirror.start()
    eventually(lambda: "last=1" in b.table(copied))
    eventually(lambda: mirror.has_logged(f"{name}-0 is stopped: the source has deleted the key at offset 1"))


def test_an_aborted_record_does_not_hide_a_deleted_key(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a = sites[0]
    a.cli(f"topics create {name} {COMPACTED}")
    a.write(name, "key=1")
    mirror = catch_up(new_mirror(IDENTITY))
    a.write(name, "key=", "last=1")
    eventually(lambda: a.table(name) == ["last=1"])
    a.cli(f"configs set --topic {name} max.compaction.lag.ms=7200000 min.compaction.lag.ms=3600000")
    producer = transactions.begin(a.bootstrap, name)
    producer.produce(name, "aborted", "key", partition=0)
    assert producer.flush(HANG_SECONDS) == 0
    producer.abort_transaction()
    mirror.start()
    eventually(lambda: mirror.has_logged(f"{name}-0 is stopped: the source has deleted the key at offset 0"))


def test_an_accepted_gap_aborts_open_transactions(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, b = sites
    a.cli(f"topics create {name}")
    producer = transactions.begin(a.bootstrap, name)
    transactions.write(producer, name, "aborted")
    mirror = catch_up(new_mirror(IDENTITY))
    producer.abort_transaction()
    producer.begin_transaction()
    transactions.write(producer, name, "committed")
    producer.commit_transaction()
    eventually(lambda: a.read(name))
    a.cli(f"topics trim {name} --before 2 --yes")
    catch_up(mirror, "--accept-gap")
    assert b.read(name) == ["committed"]


@pytest.mark.whole
def test_a_rebuilt_site_gets_its_topics_back(sites: Sites, new_mirror: NewMirror, name: str, tmp_path: Path) -> None:
    (a, b), lost = sites, Site(tmp_path).start()
    try:
        lost.cli(f"topics create {name}")
        lost.write(name, "one")
        first = catch_up(new_mirror({"a.bootstrap.servers": lost.bootstrap}))
    finally:
        lost.kill()
    first.rows("promote --to b --all --force")
    b.write(f"a.{name}", "two")
    mirror = new_mirror({})
    assert [row["topic"] for row in mirror.rows("return --to a --all")] == [name]
    catch_up(mirror).rows("promote --to a --all")
    a.write(name, "three")
    mirror.rows("return --to b --all")
    catch_up(mirror)
    assert a.read(name) == b.read(f"a.{name}") == ["one", "two", "three"]


@pytest.mark.whole
def test_a_topic_that_the_mirror_has_created_in_a_rebuilt_site_needs_no_return(sites: Sites, new_mirror: NewMirror, name: str, tmp_path: Path) -> None:
    lost = Site(tmp_path).start()
    try:
        lost.cli(f"topics create {name}")
        first = catch_up(new_mirror({"a.bootstrap.servers": lost.bootstrap}))
    finally:
        lost.kill()
    first.rows("promote --to b --all --force")
    assert [(row["topic"], row["state"]) for row in catch_up(new_mirror({})).rows("return --to a --all")] == [(name, "mirrored")]


@pytest.mark.parametrize("early", [[], ["early"]], ids=["empty", "written"])
def test_a_topic_with_only_the_name_of_the_original_gets_the_promoted_configs(sites: Sites, new_mirror: NewMirror, name: str, early: list[str]) -> None:
    a, b = sites
    a.cli(f"topics create {name} -c retention.ms=-1")
    a.write(name, "old", "old", timestamp=TODAY - MONTH_MS)
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all --force")
    b.cli(f"topics trim {name} --before 1 --yes")
    a.cli(f"topics delete {name}")
    a.cli(f"topics create {name}")
    a.write(name, *early)
    assert [row["fork"] for row in mirror.rows("return --to a --all" + " --yes" * len(early))] == [0 if early else None]
    catch_up(mirror).rows("promote --to a --all")
    mirror.rows("return --to b --all")
    assert (a.configs(name), a.read(name)) == ({"retention.ms": "-1"}, ["old"])


@pytest.mark.parametrize("config", ["retention.ms=86400000", "retention.bytes=100", "cleanup.policy=compact"])
def test_no_config_of_a_return_deletes_records(sites: Sites, new_mirror: NewMirror, name: str, config: str) -> None:
    a, b = sites
    a.cli(f"topics create {name} -c retention.ms=-1")
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all")
    mirror.rows("return --to a --all")
    catch_up(mirror).rows("promote --to a --all")
    a.cli(f"configs set --topic {name} {config}")
    difference = f"instead of {config.split('=')[1]}"
    assert difference in mirror.fails("return --to b --all", 0)
    mirror.start()
    eventually(lambda: mirror.has_logged(difference))
    assert b.configs(name) == {"retention.ms": "-1"}


@pytest.mark.parametrize("option", ["--yes", "--force"])
def test_no_config_of_a_promotion_deletes_records(sites: Sites, new_mirror: NewMirror, name: str, option: str) -> None:
    a, b = sites
    a.cli(f"topics create {name} -c retention.ms=-1")
    mirror = catch_up(new_mirror(IDENTITY))
    a.cli(f"configs set --topic {name} retention.ms=86400000 segment.ms=7200000")
    for line in ("--dry-run", ""):
        assert "retention.ms=-1 instead of 86400000" in mirror.fails(f"promote --to b --all {option} {line}", 0)
    assert b.configs(name) == {"retention.ms": "-1", "segment.ms": "7200000"}


def test_a_return_names_a_revoked_reader_of_a_prefix(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, b = sites
    a.cli(f"topics create {name}-x")
    for principal, operation in (("ANONYMOUS", "All"), ("former", "Read")):
        a.cli(f"acls add --principal User:{principal} --operation {operation} --topic {name}- --prefixed")
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all")
    b.cli(f"acls remove --principal User:former --operation Read --topic {name}-x --yes")
    assert "only a has the ACL ALLOW User:former Read" in mirror.fails("return --to a --all", 0)


def test_a_return_names_a_site_that_is_open_to_all(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, b = sites
    a.cli(f"topics create {name}")
    mirror = catch_up(new_mirror(IDENTITY | {"sync.topic.acls.enabled": "false"}))
    mirror.rows("promote --to b --all")
    a.cli(f"topics delete {name}")
    b.cli(f"acls add --principal User:ANONYMOUS --operation All --topic {name}")
    assert "only a has the ACL ALLOW User:* All" in mirror.fails("return --to a --all", 0)


def test_a_return_gives_a_copy_its_denies_before_the_mirror_runs(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, b = sites
    a.cli(f"topics create {name}")
    for site in sites:
        site.cli(f"acls add --principal User:* --operation All --topic {name}")
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all")
    mirror.rows("return --to a --all")
    catch_up(mirror).rows("promote --to a --all")
    a.cli(f"acls add --principal User:intern --operation Read --deny --topic {name}")
    mirror.rows("return --to b --all")
    assert ("User:intern", "deny") in b.acls(name)


def test_the_copy_of_a_deleted_topic_loses_a_revoked_reader(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), reader = sites, f"--principal User:former --operation Read --topic {name}"
    a.cli(f"topics create {name}")
    for site in sites:
        site.cli(f"acls add --principal User:ANONYMOUS --operation All --topic {name}")
    a.cli(f"acls add {reader}")
    mirror = catch_up(new_mirror(IDENTITY))
    assert b.acls(name) == [("User:former", "allow")]
    a.cli(f"topics delete {name}")
    a.cli(f"acls remove {reader} --yes")
    a.cli(f"acls add --principal User:new --operation Read --topic {name}")
    mirror.start()
    eventually(lambda: b.acls(name) == [])


def test_a_return_with_a_fork_keeps_the_offsets_of_all_groups(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, behind, ahead, queue = sites[0], f"connect-{name}-behind", f"connect-{name}-ahead", f"connect-{name}-queue"
    a.cli(f"topics create {name}")
    a.write(name, "one", "two")
    a.cli(f"configs set --group {queue} share.auto.offset.reset=earliest")
    member = ShareConsumer({"bootstrap.servers": a.bootstrap, "group.id": queue})
    member.subscribe([name])
    eventually(lambda: list(member.poll(0.1)))
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all --force")
    a.write(name, "forked")
    committed(a, behind, name, 1)
    committed(a, ahead, name, 3)
    assert f"the group {queue} has members" in mirror.fails("return --to a --all --yes", 2)
    member.close()
    eventually(lambda: a.cli.run(f"groups reset-offsets {queue} --all-topics --to-offset 1 --execute").returncode == 0)
    mirror.rows("return --to a --all --yes")
    assert [committed(a, group, name) for group in (behind, ahead)] == [1, 2]
    assert [row["committed"] for row in a.cli(f"groups describe {queue}")["offsets"] if row["topic"] == name] == [1]


def test_a_revocation_follows_the_records_back(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), reader = sites, f"--principal User:former --operation Read --topic {name}"
    a.cli(f"topics create {name}")
    for site in sites:
        site.cli(f"acls add --principal User:ANONYMOUS --operation All --topic {name}")
    a.cli(f"acls add {reader}")
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all --force")
    b.cli(f"acls remove {reader} --yes")
    assert "loses the ACL ALLOW User:former Read" in fail_back(mirror)
    assert a.acls(name) == b.acls(name) == []
    a.cli(f"acls add {reader}")
    mirror.start()
    assert eventually(lambda: b.acls(name)) == [("User:former", "allow")]


def test_an_acl_that_is_revoked_while_no_mirror_runs_is_removed(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), reader = sites, f"--principal User:former --operation Read --topic {name}"
    a.cli(f"topics create {name}")
    for site in sites:
        site.cli(f"acls add --principal User:ANONYMOUS --operation All --topic {name}")
    a.cli(f"acls add {reader}")
    b.cli(f"acls add --principal User:analyst --operation Read --topic {name}")
    mirror = new_mirror(IDENTITY)
    mirror.start()
    eventually(lambda: f'"key":"{name}"' in b.cli.run("consume mm2-acls.internal --from beginning --exit -f json").stdout)
    # The mirror lists the ACLs before it creates the topic.
    eventually(mirror.has_caught_up)
    mirror.stop()
    a.cli(f"acls remove {reader} --yes")
    mirror.rows("promote --to b --all")
    assert b.acls(name) == [("User:analyst", "allow")]


def test_a_copy_and_a_fork_topic_refuse_whom_the_original_refuses(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    name += "-x"
    (a, b), fork = sites, f"mm2-fork.{name}.internal"
    a.cli(f"topics create {name}")
    for site, topic in ((a, f"{name[:-1]} --prefixed"), (b, f"a.{name}"), (a, fork)):
        site.cli(f"acls add --principal User:* --operation All --topic {topic}")
    a.cli(f"acls add --principal User:intern --operation Read --deny --topic {name[:-1]} --prefixed")
    mirror = catch_up(new_mirror({}))
    assert ("User:intern", "deny") in b.acls(f"a.{name}")
    mirror.rows("promote --to b --all --force")
    a.write(name, "forked")
    mirror.rows("return --to a --all --yes")
    assert ("User:intern", "deny") in a.acls(fork)


def test_a_promotion_names_the_deleted_records_that_come_back(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a = sites[0]
    for topic, limit in ((name, -1), (f"{name}-full", 50)):
        a.cli(f"topics create {topic} -c retention.bytes={limit}")
        a.write(topic, "erased", "kept")
    mirror = catch_up(new_mirror(IDENTITY))
    for topic in (name, f"{name}-full"):
        a.cli(f"topics trim {topic} --before 1 --yes")
    assert [(row["effect"], row["offsets"]) for row in mirror.rows("promote --to b --all --dry-run")] == [("revives", 1)]
    assert f"{name}: a promotion revives 1 offsets of partition 0" in mirror.fails("promote --to b --all", 0)


def test_a_topic_that_is_deleted_after_its_promotion_stays_deleted(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), gone, new = sites, f"{name}-gone", f"{name}-new"
    for topic in (name, gone, new):
        a.cli(f"topics create {topic}")
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all")
    for topic in (gone, new):
        b.cli(f"topics delete {topic}")
    b.cli(f"topics create {new}")
    mirror.start()
    eventually(lambda: all(mirror.has_logged(f"{topic} in a is the read-only original") for topic in (gone, new)))
    assert gone not in b.cli.run("topics list").stdout
    said = mirror.fails("return --to a --all", 1)
    assert (gone in said, new in said, "so keep it" in said) == (True, True, True)
    assert [row["state"] for row in mirror.rows(f"return --to a {name}")] == ["mirrored"]


def test_an_exclusion_that_matches_no_name_stops_only_what_it_may_mean(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    mirror = new_mirror({"topics.exclude": f"{name}/.*"})
    sites[0].cli(f"topics create {name}-keys")
    assert [row["state"] for row in new_mirror({"topics.exclude": "secret/.*"}).rows("plan")] == ["new"]
    assert "may mean this topic" in mirror.fails("plan", 1)


def test_copied_acls_allow_no_more_than_the_source(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    name += "-x"
    (a, b), copy, everybody = sites, f"a.{name}", f"--principal User:* --operation Read --topic {name}"
    a.cli(f"topics create {name}")
    for site, topic in ((a, name), (b, copy)):
        site.cli(f"acls add --principal User:ANONYMOUS --operation All --topic {topic}")
    a.cli(f"acls add --principal User:intern --operation All --deny --topic {name[:-1]} --prefixed")
    a.cli(f"acls add {everybody}")
    new_mirror({}).start()
    eventually(lambda: ("User:*", "allow") in b.acls(copy))
    assert b.acls(copy) == [("User:*", "allow"), ("User:intern", "deny")]
    a.cli(f"acls remove {everybody} --yes")
    eventually(lambda: b.acls(copy) == [("User:intern", "deny")])


def test_a_copy_loses_a_deny_that_the_source_has_lifted(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    name += "-x"
    (a, b), deny = sites, "--operation Read --deny --principal User:"
    a.cli(f"topics create {name}")
    for site in sites:
        site.cli(f"acls add --principal User:* --operation All --topic {name[:-1]} --prefixed")
    a.cli(f"acls add {deny}billing --topic {name[:-1]} --prefixed")
    b.cli(f"acls add {deny}intern --topic {name}")
    mirror = catch_up(new_mirror(IDENTITY))
    assert ("User:billing", "deny") in b.acls(name)
    a.cli(f"acls remove {deny}billing --topic {name[:-1]} --prefixed --yes")
    assert "only b has the ACL DENY User:intern" in mirror.fails("promote --to b --all", 0)
    assert [it for it in b.acls(name) if it[1] == "deny"] == [("User:intern", "deny")]


def test_a_forced_promotion_names_the_transactions_that_it_aborts(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a = sites[0]
    a.cli(f"topics create {name}")
    a.write(name, "one")
    producer = transactions.begin(a.bootstrap, name)
    transactions.write(producer, name, "open")
    assert f"{name}-0 has open transactions from offset 1 on" in catch_up(new_mirror(IDENTITY)).fails("promote --to b --all --force", 0)
    producer.abort_transaction()


def test_the_copy_of_a_deleted_topic_is_named_and_left(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a = sites[0]
    for topic in (name, f"{name}-deleted"):
        a.cli(f"topics create {topic}")
    mirror = catch_up(new_mirror({}))
    a.cli(f"topics delete {name}-deleted")
    assert f"a.{name}-deleted is not promoted" in mirror.fails("promote --to b --all", 0)
    assert [row["state"] for row in mirror.status("--to b")] == ["promoted", "source deleted"]


def test_a_promoted_topic_has_each_config_or_its_difference_is_named(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, b = sites
    a.cli(f"topics create {name} -c message.timestamp.type=LogAppendTime -c unclean.leader.election.enable=true")
    mirror = catch_up(new_mirror(IDENTITY))
    assert b.configs(name) == {"message.timestamp.type": "LogAppendTime"}
    for command in ("plan", "promote --to b --all"):
        assert "unclean.leader.election.enable=false instead of true" in mirror.fails(command, 0)


@pytest.mark.whole
def test_mode_copy_takes_stored_records_that_the_configs_refuse(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), mirror, large = sites, new_mirror(IDENTITY | COPY), "x" * 3000
    limits = {"old": "message.timestamp.before.max.ms=3600000", "large": "max.message.bytes=1000", "keyless": "cleanup.policy=compact"}
    for kind, limit in limits.items():
        a.cli(f"topics create {name}-{kind} -c retention.ms=-1")
        a.write(f"{name}-{kind}", "a=first", large, "b=last", timestamp=1_700_000_000_000)
        a.cli(f"configs set --topic {name}-{kind} {limit} min.compaction.lag.ms={10**15}")
    mirror.start()
    eventually(lambda: [row["lag"] for row in mirror.status()][1:] == [0, 0])
    assert b.read(f"{name}-old") == b.read(f"{name}-large") == ["first", large, "last"]
    eventually(lambda: mirror.has_logged(f"--skip {name}-keyless:0:1`"))
    mirror.stop()
    catch_up(mirror, "--skip", f"{name}-keyless:0:1")
    eventually(lambda: b.read(f"{name}-keyless") == ["first", "last"])


def test_a_group_before_the_first_copied_record_begins_with_that_record(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, b = sites
    a.cli(f"topics create {name}")
    produce(a, name, ["gone", "gone", "first"])
    committed(a, name, name, 1)
    a.cli(f"topics trim {name} --before 2 --yes")
    new_mirror(IDENTITY | COPY | {"sync.group.offsets.enabled": "true"}).start()
    eventually(lambda: name in b.cli.run("groups list").stdout.split())
    assert committed(b, name, name) == 0


@pytest.mark.parametrize("keys", [{}, pytest.param(COPY, marks=pytest.mark.whole)], ids=["exact", "copy"])
def test_an_old_file_does_not_undo_an_exclusion(sites: Sites, new_mirror: NewMirror, name: str, keys: dict[str, str]) -> None:
    (a, b), secret = sites, f"{name}-payroll"
    for topic in (name, secret):
        a.cli(f"topics create {topic}")
        a.write(topic, "one")
    catch_up(new_mirror(keys | {"topics.exclude": secret}))
    stale = new_mirror(keys)
    assert "topics.exclude.version = 1" in stale.fails("plan", 1)
    a.write(name, "two")
    stale.start()
    eventually(lambda: stale.has_logged("has excluded it") and b.read(f"a.{name}") == ["one", "two"])
    stale.stop()
    assert secret not in b.cli.run("topics list").stdout
    new_mirror(keys | {"topics.exclude.version": "1"}).start()
    eventually(lambda: secret in b.cli.run("topics list").stdout)


def masking(topic: str, keys: dict[str, str] | None = None) -> dict[str, str]:
    rule = {"r.topics": topic, "r.format": "json", "r.keep": "*", "r.mask": "card"} | (keys or {})
    return IDENTITY | {f"a->b.protect.{key}": value for key, value in rule.items()}


def mark_as_743f2ae5(site: Site, topic: str) -> None:
    """That release records neither promotions nor rules."""
    mark = site.cli(f"topics describe {topic}")[0]["configs"]["flowstone.mirror.source"]
    site.cli(f"configs set --topic {topic} flowstone.mirror.source={mark.split()[0]}")


def test_a_protected_original_survives_a_failover_that_is_not_recorded(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), values = sites, ["{}", "{}", CARD]
    a.cli(f"topics create {name} -c retention.ms=-1")
    a.write(name, *values)
    mirror = catch_up(new_mirror(masking(name)))
    mirror.rows("promote --to b --all --keep-source-writable")
    mark_as_743f2ae5(b, name)
    assert [row["fork"] for row in mirror.rows("return --to a --all --yes")] == [None]
    mark_as_743f2ae5(a, name)
    catch_up(mirror).rows("promote --to a --all")
    b.cli(f"topics delete {name}")
    catch_up(mirror).rows("promote --to b --all")
    b.cli(f"configs set --topic {name} retention.ms=7200000")
    mirror.rows("return --to a --all")
    catch_up(mirror).rows("promote --to a --all")
    assert (a.read(name), a.configs(name)) == (values, {"retention.ms": "-1"})


@pytest.mark.parametrize("is_forced", [False, pytest.param(True, marks=pytest.mark.whole)])
def test_a_new_copy_shortens_no_retention_after_a_return_that_is_not_recorded(sites: Sites, new_mirror: NewMirror, name: str, is_forced: bool) -> None:
    a, b = sites
    a.cli(f"topics create {name} -c retention.ms=-1")
    a.write(name, "one")
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows("promote --to b --all")
    mirror.rows("return --to a --all")
    for site in sites:
        mark_as_743f2ae5(site, name)
    catch_up(mirror)
    if not is_forced:
        mirror.rows("promote --to a --all")
    b.cli(f"topics delete {name}")
    if is_forced:
        mirror.rows("promote --to a --all --force")
        mirror.rows("return --to b --all")
    catch_up(mirror).rows("promote --to b --all")
    b.cli(f"configs set --topic {name} retention.ms=7200000")
    mirror.rows("return --to a --all")
    catch_up(mirror)
    assert a.configs(name) == {"retention.ms": "-1"}


def test_the_advice_is_to_keep_the_copy_of_a_topic_that_was_created_again(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, b = sites
    a.cli(f"topics create {name}")
    a.write(name, "one")
    mirror = catch_up(new_mirror(IDENTITY))
    a.cli(f"topics delete {name}")
    a.cli(f"topics create {name}")
    assert "it may have their only copy. `flowstone mirror promote --force`" in mirror.fails("status", 1)
    mirror.rows(f"promote --to b {name} --force")
    assert b.read(name) == ["one"]


def test_the_advice_is_to_keep_the_only_clear_records(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, b = sites
    a.cli(f"topics create {name}")
    a.write(name, CARD)
    mirror = catch_up(new_mirror(masking(name)))
    mirror.rows("promote --to b --all")
    mirror.rows("return --to a --all")
    b.cli(f"topics delete {name}")
    b.cli(f"topics create {name}")
    mirror.start()
    eventually(lambda: mirror.has_logged("Keep the target's topic"))


@pytest.mark.parametrize(("leaks", "retries"), [(False, False), (True, False), (True, True)])
def test_verify_excuses_only_the_clear_records_of_a_failover(sites: Sites, new_mirror: NewMirror, name: str, leaks: bool, retries: bool) -> None:
    a, b = sites
    a.cli(f"topics create {name}")
    a.write(name, CARD)
    mirror = new_mirror(masking(name))
    catch_up(new_mirror(IDENTITY) if leaks else mirror).rows("promote --to b --all")
    if retries:
        b.cli(f"configs set --topic {name} flowstone.mirror.state=promoting")
        mirror.rows("promote --to b --all --force")
    b.write(name, CARD)
    mirror.rows("return --to a --all")
    assert [row["difference"] for row in catch_up(mirror).rows("verify")] == [None]
    mirror.rows("promote --to a --all")
    mirror.rows("return --to b --all")
    assert mirror.rows("verify", int(leaks))[0]["difference"] == ("the record at offset 0 has left without its field rule" if leaks else None)


def test_a_return_compares_keys_after_their_rule(sites: Sites, new_mirror: NewMirror, name: str, tmp_path: Path) -> None:
    a = sites[0]
    a.cli(f"topics create {name} {COMPACTED}")
    a.write(name, "k={}")
    Command(None).run(f"mirror keygen {tmp_path}/keys")
    mirror = catch_up(new_mirror(masking(name, {"r.key": "token", "key.file": f"{tmp_path}/keys"})))
    mirror.rows("promote --to b --all")
    mirror.rows("return --to a --all")
    catch_up(mirror).rows("promote --to a --all")
    a.write(name, "k={}", "k={}", "z={}")
    eventually(lambda: a.table(name) == ["k={}", "z={}"])
    assert [row["state"] for row in mirror.rows("return --to b --all")] == ["mirrored"]


def test_a_dropped_record_is_no_deleted_key(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, b = sites
    a.cli(f"topics create {name} {COMPACTED}")
    a.write(name, "dropped=text", "old={}", "k={}")
    mirror = catch_up(new_mirror(masking(name, {"r.key": "keep", "r.on-error": "drop"})))
    a.write(name, "old={}", "old=text", "y={}")
    eventually(lambda: "old={}" not in a.table(name))
    catch_up(mirror).rows("promote --to b --all")
    b.write(name, "k={}", "k={}", "z={}")
    eventually(lambda: b.table(name) == ["old={}", "y={}", "k={}", "z={}"])
    assert "keeps the key at offset 0, which its source lacks" in mirror.fails("return --to a --all", 0)
    catch_up(mirror)
    assert {"dropped=text", "z={}"} <= set(a.table(name))


def fail_over_with_tokens(site: Site, new_mirror: NewMirror, name: str, folder: Path) -> Mirror:
    site.cli(f"topics create {name} -c cleanup.policy=compact")
    site.write(name, "k={}")
    Command(None).run(f"mirror keygen {folder}/keys")
    mirror = catch_up(new_mirror(masking(name, {"r.key": "token", "key.file": f"{folder}/keys"})))
    mirror.rows("promote --to b --all")
    return mirror


def test_a_tombstone_deletes_a_key_that_was_written_in_the_cloud(sites: Sites, new_mirror: NewMirror, name: str, tmp_path: Path) -> None:
    a, b = sites
    mirror = fail_over_with_tokens(a, new_mirror, name, tmp_path)
    b.write(name, "deleted={}", f"k={CARD}")
    assert "tokens as keys" in mirror.fails("return --to a --all", 0)
    catch_up(mirror).rows("promote --to a --all")
    assert "tokens as keys" not in mirror.fails("return --to b --all --yes", 0)
    a.write(name, "deleted=")
    catch_up(mirror).rows("verify")
    assert list(dict(record.split("=") for record in b.table(name)).values()) == [CARD, ""]


@pytest.mark.parametrize(
    ("commit", "wrong_return"), [("743f2ae5", "was promoted after"), ("ec4fdcb6", "back is not the original"), ("c72c17ee", "back is not the original")]
)
def test_the_mirror_topics_of_a_release_open_whole(new_mirror: NewMirror, tmp_path: Path, commit: str, wrong_return: str) -> None:
    """golden/README.md describes the two clusters."""
    with tarfile.open(Path(__file__).parent / f"golden/mirror-{commit}.tar.xz") as archive:
        archive.extractall(tmp_path)
    a, b = Site(tmp_path / "a"), Site(tmp_path / "b")
    try:
        keys = {"topics": ".*", "a.bootstrap.servers": a.start().bootstrap, "b.bootstrap.servers": b.start().bootstrap}
        mirror = new_mirror(IDENTITY | keys)
        assert b.read("following") == ["one", "committed"]
        assert transactions.read(b.bootstrap, "following", level="read_uncommitted") == ["one", "aborted", "committed"]
        assert wrong_return in mirror.fails("return --to a back --yes", 2)
        assert [row["fork"] for row in mirror.rows("return --to a forked --yes") + mirror.rows("return --to b back")] == [1, None]
        a.write("following", "new")
        b.cli("configs set --topic returned retention.bytes=1000000")
        catch_up(mirror).rows("promote --to b following")
        expected = {"following": ["committed", "new"], "forked": ["b1", "b2", "b3"], "returned": ["b1"], "back": ["b1", "a1"]}
        for topic, values in expected.items():
            assert (a.read(topic), b.read(topic), a.configs(topic)) == (["one", *values], ["one", *values], {"retention.ms": "-1"})
        assert a.read("mm2-fork.forked.internal") == ["a1", "a2", "a3"]
    finally:
        a.close()
        b.close()


def test_the_acls_that_0_5_0_has_copied_follow_their_source(new_mirror: NewMirror, tmp_path: Path) -> None:
    with tarfile.open(Path(__file__).parent / "golden/mirror-c72c17ee.tar.xz") as archive:
        archive.extractall(tmp_path)
    a, b = Site(tmp_path / "a"), Site(tmp_path / "b")
    try:
        keys = {"topics": "guarded", "a.bootstrap.servers": a.start().bootstrap, "b.bootstrap.servers": b.start().bootstrap}
        assert b.acls("guarded") == [("User:clerk", "allow"), ("User:intern", "deny")]
        for acl in ("--principal User:clerk", "--deny --principal User:intern"):
            a.cli(f"acls remove {acl} --operation Read --topic guarded --yes")
        eventually(lambda: not a.acls("guarded"))
        new_mirror(IDENTITY | keys).start()
        eventually(lambda: not b.acls("guarded"))
    finally:
        a.close()
        b.close()


@pytest.mark.parametrize("commit", ["ec4fdcb6", "c72c17ee"])
def test_a_backup_of_a_release_is_restored_whole(sites: Sites, tmp_path: Path, name: str, commit: str) -> None:
    with tarfile.open(Path(__file__).parent / f"golden/mirror-{commit}.tar.xz") as archive:
        archive.extractall(tmp_path)
    a = sites[0]
    assert a.cli(f"backup verify {tmp_path}/backup")["damage"] == []
    a.cli(f"backup restore {tmp_path}/backup following --as {name}")
    assert transactions.read(a.bootstrap, name, level="read_uncommitted") == ["one", "aborted", "committed"]
    assert (a.read(name), a.configs(name)["retention.ms"], committed(a, "readers", name)) == (["one", "committed"], "-1", 1)


def test_status_names_an_interrupted_promotion_and_topics_that_follow_each_other(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, b = sites
    a.cli(f"topics create {name}")
    mirror = catch_up(new_mirror(IDENTITY))
    before = b.cli(f"topics describe {name}")[0]["configs"]["flowstone.mirror.source"].split()[0]
    mirror.rows("promote --to b --all")
    as_before = f"configs set --topic {name} flowstone.mirror.state=following flowstone.mirror.source={before}"
    b.cli(as_before)
    assert f"{name} is read-only in both clusters" in mirror.fails("status", 1)
    mirror.rows("promote --to b --all")
    mirror.rows("return --to a --all")
    b.cli(as_before)
    assert [row["state"] for row in mirror.status()] == ["refused"] * 2


def test_a_failback_does_not_wait_for_the_next_survey(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, b = sites
    a.cli(f"topics create {name}")
    mirror = new_mirror(IDENTITY | {"refresh.topics.interval.seconds": "86400"})
    mirror.start()
    eventually(mirror.has_caught_up)
    # The only survey of the flow back must see the copy.
    mirror.stop()
    mirror.start()
    eventually(lambda: mirror.has_caught_up() and mirror.metric("active") == 2)
    mirror.rows("promote --to b --all")
    b.write(name, "new")
    mirror.rows("return --to a --all")
    eventually(lambda: a.read(name) == ["new"])


def test_verify_fails_at_a_gap(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a = sites[0]
    a.cli(f"topics create {name}")
    a.write(name, "copied")
    mirror = catch_up(new_mirror(IDENTITY))
    a.write(name, "deleted", "last")
    assert "lacks the last 2 offsets" in mirror.fails("verify", 0)
    a.cli(f"topics trim {name} --before 2 --yes")
    assert "has the state `gap`" in mirror.fails("verify", 1)


def test_a_migrated_topic_is_at_home_in_its_new_site(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), topic = sites, f"{name}-x"
    allow_all(sites, name)
    a.cli(f"topics create {topic} -c retention.ms=-1 -c flowstone.mirror.state=following -c flowstone.mirror.source=old/topic")
    mirror = new_mirror(IDENTITY)
    mirror.rows(f"promote --to a {topic} --force")
    a.change_mark(topic, alias="old")
    catch_up(mirror)
    b.cli(f"acls add --principal User:analyst --operation Read --topic {topic}")
    mirror.rows("promote --to b --all")
    mirror.rows("return --to a --all")
    b.cli(f"configs set --topic {topic} retention.ms=7200000")
    mirror.start()
    eventually(lambda: mirror.has_logged("the target has retention.ms=-1 instead of 7200000"))
    assert (a.configs(topic), a.acls(topic)) == ({"retention.ms": "-1"}, [])


def test_only_a_confirmed_return_revives_a_deleted_topic(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, erased = sites[0], f"{name}-erased"
    for topic in (name, erased):
        a.cli(f"topics create {topic}")
    a.write(erased, "erased")
    mirror = catch_up(new_mirror(IDENTITY))
    a.cli(f"topics delete {erased}")
    mirror.rows("promote --to b --all --force")
    mirror.start()
    eventually(lambda: mirror.has_logged(f"a no longer has {erased}"))
    assert f"will get their records back: {erased}." in mirror.fails("return --to a --all", 1)
    assert erased not in a.cli.run("topics list").stdout
    assert [row["state"] for row in mirror.rows("return --to a --all --yes")] == ["mirrored"] * 2
    eventually(lambda: a.read(erased) == ["erased"])


def test_a_drill_creates_no_topic_in_the_source_and_hides_none(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), drilled, new = sites, f"{name}-drilled", f"{name}-new"
    for topic in (name, drilled):
        a.cli(f"topics create {topic}")
    mirror = catch_up(new_mirror(IDENTITY))
    mirror.rows(f"promote --to b {drilled} --keep-source-writable")
    b.cli(f"topics create {new}")
    mirror.start()
    eventually(lambda: mirror.has_logged(f"topic {new}: b has a drill"))
    mirror.stop()
    assert new not in a.cli.run("topics list").stdout
    b.cli(f"topics delete {drilled}")
    b.cli(f"topics create {drilled}")
    for option in ("--dry-run", ""):
        assert f"{drilled} is selected and is not copied" in mirror.fails(f"promote --to b --all {option}", 1)


def test_a_promoted_topic_of_another_origin_is_refused(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a = sites[0]
    a.cli(f"topics create {name}")
    mirror = catch_up(new_mirror(IDENTITY | {"b->a.enabled": "false"}))
    a.cli(f"topics delete {name}")
    a.cli(f"topics create {name}")
    mirror.rows(f"promote {name} --force")
    assert [row["state"] for row in mirror.rows("plan", 1)] == ["refused"]
    mirror.start()
    eventually(lambda: mirror.has_logged("promoted as the copy of another topic") and mirror.metric("refused_topics") == 1)


@pytest.mark.parametrize(("state", "mark"), [("promoted", "backup:1"), ("promoting", "third/topic/fenced")])
def test_a_restored_or_migrated_topic_is_no_promoted_copy(sites: Sites, new_mirror: NewMirror, name: str, state: str, mark: str) -> None:
    a, b = sites
    a.cli(f"topics create {name}")
    b.cli(f"topics create {name} -c flowstone.mirror.state=following -c flowstone.mirror.source={mark}")
    for step in dict.fromkeys(("promoting", state)):
        b.cli(f"configs set --topic {name} flowstone.mirror.state={step}")
    mirror = new_mirror(IDENTITY | {"b->a.enabled": "false"})
    assert [row["state"] for row in mirror.rows("plan", 1) + mirror.status()] == ["refused"] * 2


def test_a_purged_repartition_topic_continues(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), topic = sites, f"{name}-repartition"
    a.cli(f"topics create {topic}")
    a.write(topic, "copied")
    mirror = catch_up(new_mirror(IDENTITY))
    a.write(topic, "purged", "last")
    a.cli(f"topics trim {topic} --before 2 --yes")
    catch_up(mirror)
    assert b.read(topic) == ["copied", "last"]


def test_a_failed_promotion_does_not_reopen_the_source_of_a_promoted_topic(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    """The first command makes the source read-only, and waits for a record. The second one promotes the copy."""
    a = sites[0]
    a.cli(f"topics create {name}")
    mirror = catch_up(new_mirror(IDENTITY))
    producer = transactions.begin(a.bootstrap, name)
    transactions.write(producer, name, "open")
    catch_up(mirror)
    words = [*mirror.cli.words, *f"promote --to b --all --wait 2m -c {mirror.file}".split()]
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as first:
        assert first.stderr
        assert "open transaction" in first.stderr.readline()
        producer.commit_transaction()
        eventually(lambda: "waiting for 1 offsets" in first.stderr.readline())
        mirror.rows("promote --to b --all --force")
        assert "stays read-only, because its copy may be promoted" in first.communicate()[1]
    assert "read-only" in a.cli.fails(f"produce {name}", 4, "late\n")


def test_a_migrated_topic_does_not_stop_the_promotion_after_a_loss(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), moved = sites, f"{name}-moved"
    for topic in (name, moved):
        a.cli(f"topics create {topic}")
    catch_up(new_mirror(IDENTITY)).rows(f"promote --to b {moved}")
    b.change_mark(moved, "old/topic", alias="old")
    lost = new_mirror(IDENTITY | {"a.bootstrap.servers": f"127.0.0.1:{free_port()}"})
    assert [row["topic"] for row in lost.rows("promote --to b --all --force")] == [name]


def test_a_partition_that_only_the_copy_has_lacks_nothing(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, b = sites
    a.cli(f"topics create {name}")
    mirror = catch_up(new_mirror(IDENTITY))
    b.cli(f"topics alter {name} -p 2")
    assert [row["missing"] for row in mirror.rows("promote --to b --all")] == [0, 0]


def test_mode_copy_warns_of_a_restored_copy(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, b = sites
    a.cli(f"topics create {name}")
    a.write(name, "one")
    mirror = catch_up(new_mirror(IDENTITY | COPY))
    b.cli(f"topics delete {name}")
    b.cli(f"topics create {name}")
    b.write(name, "one")
    mirror.start()
    eventually(lambda: mirror.has_logged("which may double them"))
