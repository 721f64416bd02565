"""`flowstone mirror` between two Flowstone clusters. kafka-tools/test_mirror_maker.py has Apache Kafka on one side."""

import base64
import contextlib
import json
import os
import re
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient
from harness import broker as brokers
from harness import transactions
from harness.certificates import Authority
from harness.command import PATIENT, Command
from harness.issuer import AUDIENCE, NAME, SECRET, Issuer, Key
from harness.mirror import Link, Mirror, Node, committed, produce
from harness.places import REPO
from harness.registry import USER_INFO, Registry
from harness.secured import HOSTS, Secured, is_kafka
from harness.site import Site
from harness.until import eventually

pytestmark = pytest.mark.skipif(is_kafka(), reason="both clusters are Flowstone")
Sites = tuple[Node, Node]
NewMirror = Callable[[dict[str, str]], Mirror]


@pytest.fixture(scope="module")
def sites(run_folder: Path) -> Iterator[Sites]:
    """The link to the first has TLS and SASL. The link to the second is readable."""
    nodes = Node(run_folder / "mirror-a", Authority(run_folder / "mirror-ca")), Node(run_folder / "mirror-b")
    try:
        yield nodes[0].start(), nodes[1].start()
    finally:
        for node in nodes:
            node.close()


@pytest.fixture
def new_mirror(sites: Sites, run_folder: Path, name: str) -> Iterator[NewMirror]:
    """Makes a flow a->b for the topics that begin with the test's name."""
    made: list[Mirror] = []

    def make(keys: dict[str, str]) -> Mirror:
        common = {"a->b.enabled": "true", "topics": f"(a[.])?{name}(-.*)?", "group.id": name, "sync.group.offsets.interval.seconds": "1"}
        made.append(Mirror(run_folder / f"{name}-{len(made)}.properties", {"a": sites[0].client_keys, "b": sites[1].client_keys}, common | keys))
        made[-1].cli = Command(None, *PATIENT, "mirror")
        return made[-1]

    yield make
    for mirror in made:
        mirror.stop(signal.SIGKILL)


def test_failover_and_return(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), copy = sites, f"a.{name}"
    mirror = new_mirror({"mode": "exact", "b->a.enabled": "true"})
    a.cli(f"topics create {name} --partitions 2 --config retention.ms=7200000")
    produce(a, name, ["deleted", "one"])
    a.cli(f"topics trim {name} --before 1 -p 0 --yes")
    producer = transactions.begin(a.bootstrap, name)
    transactions.write(producer, name, "aborted")
    producer.abort_transaction()
    producer.begin_transaction()
    transactions.write(producer, name, "two")
    producer.commit_transaction()
    assert [(row["state"], row["longest_cut_hours"]) for row in mirror.rows("plan")] == [("new", 2)]
    assert "no topic is a read-only mirror topic" in mirror.fails("promote --to b --all", 2)
    mirror.start()
    eventually(mirror.has_caught_up)
    assert transactions.read(b.bootstrap, copy) == ["one", "two"]
    assert [row["equal_records"] for row in mirror.rows("verify")] == [2, 0]
    assert "read-only mirror topic" in b.cli.fails(f"produce {copy}", 4, "local\n")
    assert "mirror promote" in b.cli.fails(f"configs delete --topic {copy} flowstone.mirror.state", 4)
    committed(a, f"{name}-readers", name, 2)
    eventually(lambda: committed(b, f"{name}-readers", copy) == 2)

    with b.link.cut():
        produce(a, name, ["three"])
    eventually(mirror.has_caught_up)
    assert [row["missing"] for row in mirror.rows(f"promote --to b {copy}")] == [0, 0]
    eventually(lambda: b.cli.run(f"produce {copy} -p 0", "four\n").returncode == 0)
    assert [row["state"] for row in mirror.rows("return --to a --all")] == ["mirrored"]
    assert mirror.stop() == 0
    mirror.start()
    eventually(lambda: transactions.read(a.bootstrap, name) == ["one", "two", "three", "four"])
    assert [row["equal_records"] for row in mirror.rows("verify")] == [4, 0]


class StallingLink(Link):
    """Its connections until `stall` stay open, and pass nothing any more."""

    def __init__(self, target: int) -> None:
        self.stalled: list[socket.socket] = []
        super().__init__(target)

    def stall(self) -> None:
        self.stalled = list(self.clients)

    def carry(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                if source not in self.stalled:
                    sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)


def test_a_promotion_is_no_loss_of_the_source(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, b = sites
    a.cli(f"topics create {name}")
    produce(a, name, ["one"])
    with contextlib.closing(StallingLink(b.link.target)) as bootstrap:
        mirror = new_mirror({"mode": "exact", "b.bootstrap.servers": f"127.0.0.1:{bootstrap.port}", "b.request.timeout.ms": "600000"})
        mirror.start()
        eventually(mirror.has_caught_up)
        # The mirror gets no new metadata, and compares the logs when the promoted topic refuses a write.
        bootstrap.stall()
        mirror.rows("promote --all --keep-source-writable")
        produce(a, name, ["two"])
        eventually(lambda: mirror.has_logged("is stopped"))
    assert not mirror.has_logged("has lost records")


def test_a_return_opens_no_connection_for_each_topic(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), mirror = sites, new_mirror({"mode": "exact", "b->a.enabled": "true"})
    for number in range(12):
        a.cli(f"topics create {name}-{number}")
    mirror.start()
    eventually(mirror.has_caught_up)
    mirror.stop()
    mirror.rows("promote --to b --all")
    before = len(a.link.clients) + len(b.link.clients)
    assert len(mirror.rows("return --to a --all")) == 12
    assert len(a.link.clients) + len(b.link.clients) - before < 24


def test_copies_of_a_dead_letter_topic_take_dead_letters(sites: Sites, new_mirror: NewMirror, name: str, tmp_path: Path) -> None:
    """The target lists this key only while it is set."""
    (a, b), key = sites, "errors.deadletterqueue.group.enable"

    def is_enabled(topic: str) -> bool:
        return bool(re.search(f"{key} +true", b.cli.run(f"configs describe --topic {topic}").stdout))

    a.cli(f"topics create {name} --config {key}=true")
    a.cli(f"topics create {name}-later")
    mirror = new_mirror({"mode": "exact", "refresh.topics.interval.seconds": "1"})
    mirror.start()
    eventually(lambda: mirror.has_logged(f"created topic a.{name}-later") and is_enabled(f"a.{name}"))
    a.cli(f"configs set --topic {name}-later {key}=true")
    eventually(lambda: is_enabled(f"a.{name}-later"))
    a.cli.run(f"backup run {tmp_path} --once --topics {name}").check_returncode()
    b.cli.run(f"backup restore {tmp_path} {name} --no-groups").check_returncode()
    eventually(lambda: is_enabled(name))


def test_a_forced_promotion_forks(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), copy = sites, f"a.{name}"
    mirror = new_mirror({"mode": "exact", "b->a.enabled": "true"})
    a.cli(f"topics create {name}")
    produce(a, name, ["one"])
    producer = transactions.begin(a.bootstrap, name)
    transactions.write(producer, name, "open")
    mirror.start()
    eventually(mirror.has_caught_up)
    assert mirror.stop() == 0
    produce(a, name, ["not copied"])
    assert "lacks 1 offsets" in mirror.fails("promote --to b --all --wait 1ms", 1)
    assert [(row["promoted_at"], row["missing"]) for row in mirror.rows("promote --to b --all --force")] == [(2, 1)]
    eventually(lambda: b.cli.run(f"produce {copy}", "new\n").returncode == 0)
    assert transactions.read(b.bootstrap, copy) == ["one", "new"]
    assert [(row["state"], row["fork"], row["end"]) for row in mirror.rows("return --to a --all --dry-run")] == [("forked", 2, 3)]
    assert "nothing was changed" in mirror.fails("return --to a --all", 1)
    producer.commit_transaction()
    eventually(lambda: transactions.read(a.bootstrap, name) == ["one", "open", "not copied"])
    assert [(row["state"], row["fork"], row["end"]) for row in mirror.rows("return --to a --all --yes")] == [("mirrored", 2, 4)]
    assert transactions.read(a.bootstrap, f"mm2-fork.{name}.internal") == ["open", "not copied"]
    mirror.start()
    eventually(lambda: transactions.read(a.bootstrap, name) == ["one", "new"])


def test_a_return_is_refused_while_the_original_has_an_open_transaction(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, mirror = sites[0], new_mirror({"mode": "exact", "b->a.enabled": "true"})
    for topic in (name, f"{name}-open"):
        a.cli(f"topics create {topic}")
        produce(a, topic, ["one"])
    producer = transactions.begin(a.bootstrap, name)
    transactions.write(producer, f"{name}-open", "open")
    mirror.start()
    eventually(mirror.has_caught_up)
    assert f"{name}-open-0 has an open transaction" in mirror.fails("promote --to b --all --wait 1ms", 1)
    mirror.rows("promote --to b --all --keep-source-writable")
    rows = mirror.rows("return --to a --all --dry-run")
    assert [(row["topic"], row["state"]) for row in rows] == [(name, "can return"), (f"{name}-open", "open transaction")]
    for option, status in (("--dry-run", 0), ("--yes", 2)):
        assert f"{name}-open-0 has an open transaction from offset 1 on" in mirror.fails(f"return --to a --all {option}", status)
    assert mirror.rows("return --to a --all --dry-run") == rows
    producer.commit_transaction()
    eventually(lambda: transactions.read(a.bootstrap, f"{name}-open") == ["one", "open"])
    assert [(row["fork"], row["end"]) for row in mirror.rows("return --to a --all --yes")] == [(None, None), (2, 3)]
    assert transactions.read(a.bootstrap, f"mm2-fork.{name}-open.internal") == ["open"]


def test_a_return_keeps_protected_fields(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), saved, rule = sites, f"mm2-fork.{name}.internal", {"topics": name, "format": "json", "keep": "id"}
    mirror = new_mirror({"mode": "exact", "b->a.enabled": "true"} | {f"a->b.protect.r.{key}": value for key, value in rule.items()})
    values = [json.dumps({"id": number, "card": "4" * 500}) for number in range(3)]
    a.cli(f"topics create {name} --partitions 2 --config min.insync.replicas=1 --config retention.ms=7200000")
    produce(a, name, values[:2])
    a.cli.run(f"produce {name} -p 1", values[0] + "\n")
    mirror.start()
    eventually(mirror.has_caught_up)
    mirror.rows("promote --to b --all --keep-source-writable")
    produce(a, name, values[2:])
    eventually(lambda: b.cli.run(f"produce a.{name} -p 0", "new\n").returncode == 0)
    assert [(row["partition"], row["fork"], row["fork_topic"]) for row in mirror.rows("return --to a --all --yes")] == [(0, 2, saved)]
    assert mirror.stop() == 0
    mirror.start()
    eventually(lambda: transactions.read(a.bootstrap, name) == [*values[:2], "new"])
    assert transactions.read(a.bootstrap, name, 1) == values[:1]
    assert [transactions.read(a.bootstrap, saved, partition) for partition in (0, 1)] == [values[2:], []]
    assert "min.insync.replicas" in a.cli.run(f"configs describe --topic {name}").stdout


def test_mode_copy_does_not_double_the_records_of_a_promoted_topic(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, identity = sites[0], {"replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy"}
    mirror = new_mirror(identity | {"mode": "exact"})
    a.cli(f"topics create {name}")
    produce(a, name, ["one"])
    mirror.start()
    eventually(mirror.has_caught_up)
    mirror.rows("promote --to b --all")
    # The flow back lacks its mode, or the first flow has lost it.
    for keys in ({"a->b.mode": "exact", "b->a.enabled": "true"}, {}):
        assert "mode = copy would double them" in new_mirror(identity | keys).fails("plan", 1)


@pytest.mark.parametrize("mode", ["exact", "copy"])
def test_a_full_batch_may_grow_by_its_field_rule(sites: Sites, new_mirror: NewMirror, name: str, mode: str, tmp_path: Path) -> None:
    (a, b), rule = sites, {"r.topics": name, "r.format": "json", "r.keep": "id", "r.encrypt": "notes", "key.file": str(tmp_path / "keys")}
    a.cli(f"mirror keygen {tmp_path / 'keys'}")
    (tmp_path / "keys").write_text((tmp_path / "keys").read_text(), "utf-16")  # As PowerShell saves it.
    a.cli(f"topics create {name}")
    # librdkafka fills a batch up to 1,000,000 bytes by default.
    produce(a, name, [json.dumps({"id": number, "notes": "n" * 2000}) for number in range(1000)], {"linger.ms": 60_000})
    mirror = new_mirror({f"a->b.protect.{key}": value for key, value in rule.items()} | {"mode": mode, "emit.heartbeats.enabled": "false"})
    mirror.start()
    eventually(mirror.has_caught_up)
    assert [json.loads(value)["id"] for value in transactions.read(b.bootstrap, f"a.{name}")] == list(range(1000))


def test_offsets_that_the_target_has_lost_are_copied_again(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), group = sites, f"{name}-readers"
    a.cli(f"topics create {name}")
    produce(a, name, ["one"])
    committed(a, group, name, 1)
    new_mirror({"mode": "exact"}).start()
    eventually(lambda: group in b.cli.run("groups list").stdout and committed(b, group, f"a.{name}") == 1)
    # Their expiry has the same effect.
    b.cli(f"groups delete {group}")
    eventually(lambda: committed(b, group, f"a.{name}") == 1)


def test_the_offsets_of_many_groups_are_copied(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), mirror, groups = sites, new_mirror({"mode": "exact"}), [f"{name}-{number}" for number in range(20)]
    a.cli(f"topics create {name}")
    produce(a, name, ["one", "two"])
    for group in groups:
        committed(a, group, name, 1)
    mirror.start()
    eventually(lambda: set(groups) <= set(b.cli.run("groups list").stdout.split()))
    assert mirror.stop() == 0
    for group in groups:
        committed(a, group, name, 2)
    mirror.rows("promote --to b --all")
    assert [committed(b, group, f"a.{name}") for group in groups] == [2] * len(groups)


def test_records_that_wait_for_a_slow_target_share_a_request(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), mirror = sites, new_mirror({"mode": "exact"})
    a.cli(f"topics create {name}")
    produce(a, name, ["first"])
    mirror.start()
    eventually(mirror.has_caught_up)

    def produce_requests() -> int:
        return sum(len(re.findall(rb"\x00\x00\x00[\x09-\x0d]....\x00\x10flowstone-mirror", stream, re.DOTALL)) for stream in b.link.recorded())

    before, producer = produce_requests(), Producer({"bootstrap.servers": a.bootstrap})
    b.pause()
    try:
        for _ in range(100):
            producer.produce(name, "small")
            assert producer.flush(120) == 0
            time.sleep(0.006)
    finally:
        b.go_on()
    eventually(mirror.has_caught_up)
    assert 0 < produce_requests() - before <= 40


@pytest.fixture(scope="module")
def with_acls(run_folder: Path) -> Iterator[list[brokers.Broker]]:
    """Two clusters that allow everything on a resource without ACLs."""
    settings = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "allow.everyone.if.no.acl.found": "true"}
    nodes = [brokers.Flowstone(run_folder / f"acls-{alias}", settings=settings) for alias in "ab"]
    try:
        yield [node.start() for node in nodes]
    finally:
        for node in nodes:
            node.close()


def mirror_with_acls(nodes: list[brokers.Broker], name: str, mode: str, keys: dict[str, str] | None = None) -> Mirror:
    clusters = {alias: {"bootstrap.servers": node.bootstrap} for alias, node in zip("ab", nodes, strict=True)}
    return Mirror(nodes[0].folder / f"{name}.properties", clusters, {"a->b.enabled": "true", "topics": name, "group.id": name, "mode": mode} | (keys or {}))


def test_copied_acls_allow_nobody_to_write(with_acls: list[brokers.Broker], name: str) -> None:
    (a, b), mirror = (Command(node.bootstrap, *PATIENT) for node in with_acls), mirror_with_acls(with_acls, name, "exact")
    a(f"topics create {name}")
    for principal, operation in (("ANONYMOUS", "All"), ("writer", "Write"), ("reader", "Describe")):
        a(f"acls add --principal User:{principal} --operation {operation} --topic {name}")
    b(f"acls add --principal User:ANONYMOUS --operation All --topic a.{name}")
    eventually(lambda: len(a(f"acls list --topic {name}")) == 3)
    mirror.start()
    try:
        eventually(lambda: any(row["principal"] == "User:reader" for row in b(f"acls list --topic a.{name}")))
    finally:
        mirror.stop(signal.SIGKILL)
    copied = sorted((row["principal"], row["operation"].lower()) for row in b(f"acls list --topic a.{name}"))
    assert copied == [("User:ANONYMOUS", "all"), ("User:ANONYMOUS", "read"), ("User:reader", "describe")]


@pytest.mark.parametrize(
    ("mode", "rules", "other"),
    [("exact", "DEFAULT", None), ("copy", "RULE:^CN=([^,]*),.*$/$1/L", None), ("exact", "RULE:^.*$/other/", "other")],
)
def test_a_mirror_continues_when_it_closes_an_open_copy(
    with_acls: list[brokers.Broker], name: str, tmp_path: Path, mode: str, rules: str, other: str | None
) -> None:
    topic, source, authority = f"{name}-x", with_acls[0], Authority(tmp_path / "ca")
    settings = {key: source.settings[key] for key in ("authorizer.class.name", "allow.everyone.if.no.acl.found")}
    settings |= {"super.users": "User:ANONYMOUS", "listener.name.mutual.ssl.principal.mapping.rules": rules}
    target = Secured(tmp_path / "target", authority, settings)
    a, b = (Command(node.bootstrap, *PATIENT) for node in (source, target))
    a(f"topics create {topic}")
    for user, operation in (("ANONYMOUS", "All"), ("anna", "Read")):
        a(f"acls add --principal User:{user} --operation {operation} --topic {name}- --prefixed")
    keys = {"bootstrap.servers": f"127.0.0.1:{target.mutual}", "security.protocol": "SSL", "ssl.truststore.type": "PEM"}
    keys |= {"ssl.truststore.location": str(authority.certificate)} | authority.sign("mirror", "/O=Acme/CN=Mirror", HOSTS).keys()
    clusters = {"a": {"bootstrap.servers": source.bootstrap}, "b": keys}
    flow = {"a->b.enabled": "true", "topics": topic, "mode": mode, "emit.heartbeats.enabled": "false", "offset.storage.partitions": "1"}
    earlier = Mirror(tmp_path / "earlier.properties", clusters, flow | {"sync.topic.acls.enabled": "false"})
    mirror = Mirror(tmp_path / "mirror.properties", clusters, flow)
    try:
        target.start()
        produce(source, topic, ["one"])
        earlier.start()
        eventually(earlier.has_caught_up)
        earlier.stop()
        assert "for the source's clients and for itself" in mirror.fails("plan", 0)
        if other:
            b(f"acls add --principal User:{other} --operation All --topic a.{topic}")
        mirror.start()
        own = [other] if other else ["CN=Mirror,O=Acme", "Mirror", "mirror", "ANONYMOUS", "anna"]
        expected = {f"User:{it}" for it in own}
        eventually(lambda: {row["principal"] for row in b("acls list")} == expected)
        assert {row["name"] for row in b("acls list")} <= {f"a.{topic}"}
        produce(source, topic, ["two"])
        eventually(lambda: transactions.read(target.bootstrap, f"a.{topic}") == ["one", "two"])
        assert not mirror.has_logged("is stopped")
        assert not any(b"mm2-trial" in file.read_bytes() for file in target.data.glob("__cluster_metadata-0/*.log"))
    finally:
        for it in (earlier, mirror):
            it.stop(signal.SIGKILL)
        target.close()


def test_a_mirror_does_not_lock_itself_out_while_its_identity_provider_is_down(with_acls: list[brokers.Broker], name: str, tmp_path: Path) -> None:
    source, issuer, package = with_acls[0], Issuer([Key(tmp_path, "key", "RSA")]), "org.apache.kafka.common.security.oauthbearer"
    settings = {key: source.settings[key] for key in ("authorizer.class.name", "allow.everyone.if.no.acl.found")} | {
        "super.users": "User:ANONYMOUS",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SSL:SSL,MUTUAL:SASL_PLAINTEXT,CONTROLLER:SSL",
        "sasl.enabled.mechanisms": "OAUTHBEARER",
        "listener.name.mutual.oauthbearer.sasl.jaas.config": f"{package}.OAuthBearerLoginModule required;",
        "listener.name.mutual.oauthbearer.sasl.server.callback.handler.class": f"{package}.OAuthBearerValidatorCallbackHandler",
        "sasl.oauthbearer.jwks.endpoint.url": f"{issuer.url}/keys",
        "sasl.oauthbearer.expected.issuer": NAME,
        "sasl.oauthbearer.expected.audience": AUDIENCE,
    }
    target = Secured(tmp_path / "target", Authority(tmp_path / "ca"), settings)
    keys = {
        "bootstrap.servers": f"127.0.0.1:{target.mutual}",
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "OAUTHBEARER",
        "sasl.jaas.config": f'{package}.OAuthBearerLoginModule required clientId="mirror" clientSecret="{SECRET}";',
        "sasl.login.callback.handler.class": f"{package}.OAuthBearerLoginCallbackHandler",
        "sasl.oauthbearer.token.endpoint.url": f"{issuer.url}/token",
    }
    flow = {"a->b.enabled": "true", "topics": name, "mode": "exact", "sync.topic.acls.interval.seconds": "1"}
    mirror = Mirror(tmp_path / "mirror.properties", {"a": {"bootstrap.servers": source.bootstrap}, "b": keys}, flow)
    a, b = (Command(node.bootstrap, *PATIENT) for node in (source, target))
    a(f"topics create {name}")
    try:
        target.start()
        mirror.start()
        eventually(mirror.has_caught_up)
        issuer.close()
        a(f"acls add --principal User:ANONYMOUS --operation All --topic {name}")
        assert {row["principal"] for row in eventually(lambda: b("acls list"))} == {"User:mirror", "User:ANONYMOUS"}
    finally:
        mirror.stop(signal.SIGKILL)
        target.close()
        issuer.close()


def test_the_status_shows_a_topic_that_the_mirror_cannot_create(with_acls: list[brokers.Broker], name: str) -> None:
    (a, b), mirror = (Command(node.bootstrap, *PATIENT) for node in with_acls), mirror_with_acls(with_acls, name, "exact", {"replication.factor": "2"})
    a(f"topics create {name}")
    mirror.start()
    try:
        eventually(lambda: [row["state"] for row in mirror.status()] == ["stopped"])
        assert "INVALID_REPLICATION_FACTOR" in mirror.fails("status", 1)
        assert name not in b.run("topics list").stdout
    finally:
        mirror.stop(signal.SIGKILL)


def test_the_status_shows_each_stop_and_a_mirror_that_does_not_run(with_acls: list[brokers.Broker], name: str) -> None:
    (a, b), mirror = (Command(node.bootstrap, *PATIENT) for node in with_acls), mirror_with_acls(with_acls, name, "exact")
    a(f"topics create {name} -p 2")
    deny = f"--principal User:ANONYMOUS --operation Write --deny --topic a.{name}"

    def states() -> list[tuple[object, object]]:
        return [(row["state"], row["lag"]) for row in mirror.status()]

    mirror.start()
    try:
        eventually(mirror.has_caught_up)
        b(f"acls add --principal User:ANONYMOUS --operation All --topic a.{name}")
        b(f"acls add {deny}")
        eventually(lambda: len(b(f"acls list --topic a.{name}")) == 2)
        produce(with_acls[0], name, ["refused"])
        eventually(lambda: states() == [("stopped", 1), ("mirrored", 0)])
        assert "TOPIC_AUTHORIZATION_FAILED" in mirror.fails("status", 1)
    finally:
        mirror.stop()
    assert "no mirror runs" in mirror.fails("status", 0)


def test_a_copy_gets_a_replica_on_a_broker_that_is_down(with_acls: list[brokers.Broker], name: str, new_site: Callable[..., Site]) -> None:
    up, down = new_site(["broker,controller", "broker"], {}).brokers
    a, b = (Command(node.bootstrap, *PATIENT) for node in (with_acls[0], up))
    eventually(lambda: len(b("cluster brokers")) == 2)
    down.stop()
    a(f"topics create {name}")
    mirror = mirror_with_acls([with_acls[0], up], name, "exact")
    mirror.start()
    try:
        eventually(mirror.has_caught_up)
    finally:
        mirror.stop(signal.SIGKILL)
    assert len(AdminClient({"bootstrap.servers": up.bootstrap}).list_topics(timeout=120).topics[f"a.{name}"].partitions[0].replicas) == 2


def test_a_plan_names_a_limit_of_the_size(with_acls: list[brokers.Broker], name: str) -> None:
    a, mirror = Command(with_acls[0].bootstrap, *PATIENT), mirror_with_acls(with_acls, name, "exact")
    a(f"topics create {name} -c retention.bytes=1000000")
    eventually(lambda: "has grown by retention.bytes=1000000" in mirror.cli.run(f"plan -c {mirror.file}").stderr)


def test_two_files_copy_no_topic_in_a_ring(with_acls: list[brokers.Broker], name: str) -> None:
    keys = {"replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy", "emit.heartbeats.enabled": "false"}
    there, back = (mirror_with_acls(nodes, name, "copy", keys) for nodes in (with_acls, with_acls[::-1]))
    Command(with_acls[0].bootstrap, *PATIENT)(f"topics create {name}")
    produce(with_acls[0], name, ["once"])
    there.start()
    try:
        eventually(there.has_caught_up)
        assert f"topic {name}: the running mirror with the group {name} in a would copy it back" in back.fails("plan", 1)
        back.start()
        eventually(lambda: back.has_logged("this flow waits"))
        assert [transactions.read(node.bootstrap, name) for node in with_acls] == [["once"]] * 2
    finally:
        for mirror in (back, there):
            mirror.stop(signal.SIGKILL)


def test_a_plan_names_the_rights_that_the_target_refuses(with_acls: list[brokers.Broker], name: str) -> None:
    (a, b), mirror = (Command(node.bootstrap, *PATIENT) for node in with_acls), mirror_with_acls(with_acls, name, "copy")
    a(f"topics create {name}")
    eventually(lambda: [row["state"] for row in mirror.rows("plan")] == ["new"])
    b(f"acls add --principal User:ANONYMOUS --operation Create --operation Describe --topic a.{name}")
    b(f"acls add --principal User:other --operation All --group {name}")
    b(f"acls add --principal User:other --operation All --transactional-id {name}-MirrorSourceConnector-0")
    missing = [f"Write on the topic a.{name}", f"Read on the group {name}", f"Write on the transactional id {name}-MirrorSourceConnector-0"]
    eventually(lambda: all(right in mirror.cli.run(f"plan -c {mirror.file}").stderr for right in missing))
    assert [row["state"] for row in mirror.rows("plan", 1)] == ["refused"]


def test_exclusions_that_cannot_be_read_fail_the_plan(with_acls: list[brokers.Broker], name: str) -> None:
    a, b = (Command(node.bootstrap, *PATIENT) for node in with_acls)
    # The separator keeps the ACL away from the other tests.
    mirror = mirror_with_acls(with_acls, name, "exact", {"replication.policy.separator": "_"})
    a(f"topics create {name}")
    b("acls add --principal User:other --operation All --topic mm2-exclusions_internal")
    eventually(lambda: "Allow it Read on mm2-exclusions_internal" in mirror.cli.run(f"plan -c {mirror.file}").stderr)
    mirror.fails("plan", 1)


def test_a_plan_fails_if_the_target_would_not_store_a_protection(with_acls: list[brokers.Broker], name: str) -> None:
    a, b = (Command(node.bootstrap, *PATIENT) for node in with_acls)

    def plan(keys: dict[str, str]) -> subprocess.CompletedProcess[str]:
        # The separator keeps the ACL away from the other tests.
        mirror = mirror_with_acls(with_acls, name, "exact", {"replication.policy.separator": "--"} | keys)
        return mirror.cli.run(f"plan -c {mirror.file}")

    a(f"topics create {name}")
    b("acls add --principal User:ANONYMOUS --operation Read --topic mm2-exclusions--internal")
    b(f"acls add --principal User:ANONYMOUS --operation Create --operation Read --operation Write --operation DescribeConfigs --topic a--{name}")
    rule = {"a->b.protect.r.topics": name, "a->b.protect.r.format": "json", "a->b.protect.r.keep": "id"}
    eventually(lambda: f"lacks AlterConfigs on the topic a--{name}" in plan(rule).stderr)
    assert "lacks Write on the topic mm2-exclusions--internal" in plan({"topics.exclude": "payroll"}).stderr
    assert plan({}).returncode == 0


def test_a_named_topic_that_the_source_hides_is_reported(with_acls: list[brokers.Broker], name: str) -> None:
    a, mirror = Command(with_acls[0].bootstrap, *PATIENT), mirror_with_acls(with_acls, name, "exact", {"topics": f"{name}, {name}-absent"})
    a(f"topics create {name}")
    a(f"acls add --principal User:other --operation All --topic {name}")
    eventually(lambda: f"lacks Read on the topic {name} in a" in mirror.cli.run(f"plan -c {mirror.file}").stderr)
    assert [row["state"] for row in mirror.rows("plan", 1)] == ["hidden", "missing"]
    assert f"lacks Read on the topic {name} in a" in mirror.fails("status", 1)


def test_a_promotion_and_a_return_do_not_pass_over_a_missing_right(with_acls: list[brokers.Broker], name: str) -> None:
    (a, b), first, second = (Command(node.bootstrap, *PATIENT) for node in with_acls), f"{name}-1", f"{name}-2"
    keys = {"topics": f"(a[.])?{name}-.*", "b->a.enabled": "true", "sync.topic.acls.enabled": "false"}
    mirror = mirror_with_acls(with_acls, name, "exact", keys)
    for topic in (first, second):
        a(f"topics create {topic} --partitions 1")
    mirror.start()
    try:
        eventually(lambda: [row["state"] for row in mirror.status()] == ["mirrored"] * 2)
    finally:
        mirror.stop(signal.SIGKILL)
    b(f"acls add --principal User:ANONYMOUS --operation Read --operation Write --operation DescribeConfigs --topic a.{second}")
    eventually(lambda: len(b(f"acls list --topic a.{second}")) == 3)
    assert [row["topic"] for row in mirror.rows("promote --to b --all", 4)] == [f"a.{first}"]
    b(f"acls add --principal User:ANONYMOUS --operation AlterConfigs --topic a.{second}")
    eventually(lambda: mirror.cli.run(f"promote --to b --all -c {mirror.file}").returncode == 0)
    a(f"acls add --principal User:ANONYMOUS --operation Read --topic {second}")
    eventually(lambda: a(f"acls list --topic {second}"))
    assert f"the state of {second} cannot be read" in mirror.fails("return --to a --all", 4)


def test_a_record_that_is_written_during_a_return_is_saved(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, forked, late = sites[0], f"{name}-forked", f"{name}-late"
    mirror = new_mirror({"mode": "exact", "b->a.enabled": "true"})
    for topic in (forked, late):
        a.cli(f"topics create {topic}")
        produce(a, topic, ["one"])
    mirror.start()
    eventually(mirror.has_caught_up)
    mirror.rows("promote --to b --all --keep-source-writable")
    produce(a, forked, ["before the plan"])
    words = [*mirror.cli.words, *f"return --to a --all -c {mirror.file}".split()]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as asking:
        assert asking.stderr.readline()
        produce(a, late, ["after the plan"])
        assert f"a producer has written to {late} meanwhile" in asking.communicate("y\n")[1]
    assert [(row["topic"], row["fork"]) for row in mirror.rows("return --to a --all --yes")] == [(late, 1)]
    assert transactions.read(a.bootstrap, f"mm2-fork.{late}.internal") == ["after the plan"]


def test_a_promotion_of_all_topics_names_those_without_a_copy(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, mirror = sites[0], new_mirror({"mode": "exact"})
    a.cli(f"topics create {name}")
    mirror.start()
    eventually(mirror.has_caught_up)
    assert mirror.stop() == 0
    a.cli(f"topics create {name}-new")
    produce(a, f"{name}-new", ["one"])
    assert f"lacks the topic a.{name}-new" in mirror.fails("promote --to b --all --wait 1ms", 1)
    assert f"{name}-new is selected and is not copied" in mirror.fails("promote --to b --all --force", 0)


def test_a_promotion_of_all_topics_includes_those_that_it_waited_for(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, mirror = sites[0], new_mirror({"mode": "exact"})
    a.cli(f"topics create {name} --partitions 1")
    mirror.start()
    eventually(mirror.has_caught_up)
    assert mirror.stop() == 0
    a.cli(f"topics create {name}-new --partitions 1")
    produce(a, f"{name}-new", ["one"])
    words = [*mirror.cli.words, *f"promote --to b --all --wait 3m --json -c {mirror.file}".split()]
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as promotion:
        assert promotion.stderr
        assert f"waiting for the topic a.{name}-new" in promotion.stderr.readline()
        mirror.start()
        rows = json.loads(promotion.communicate()[0])
    assert [(row["topic"], row["promoted_at"]) for row in rows] == [(f"a.{name}", 0), (f"a.{name}-new", 1)]


def test_a_promotion_waits_for_new_partitions_or_names_them(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, mirror = sites[0], new_mirror({"mode": "exact"})
    a.cli(f"topics create {name} --partitions 1")
    mirror.start()
    eventually(mirror.has_caught_up)
    assert mirror.stop() == 0
    a.cli(f"topics alter {name} --partitions 2")
    eventually(lambda: [row["topic"] for row in mirror.status()].count(name) == 2)
    assert f"lacks the new partitions of a.{name}" in mirror.fails("promote --to b --all --wait 1ms", 1)
    eventually(lambda: a.cli.run(f"produce {name} -p 1", "one\n").returncode == 0)
    assert [(row["promoted_at"], row["missing"]) for row in mirror.rows("promote --to b --all --force")] == [(0, 0), (None, 1)]


def test_another_default_of_the_retention_is_named(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), mirror = sites, new_mirror({"mode": "exact", "use.defaults.from": "target"})
    a.cli(f"topics create {name}")
    a.cli("configs set --brokers log.retention.ms=-1")
    try:
        mirror.start()
        eventually(lambda: mirror.has_logged("retention.ms=604800000 instead of -1"))
        assert mirror.stop() == 0
        new_mirror({"mode": "exact", "use.defaults.from": "source"}).start()
        eventually(lambda: b.cli(f"topics describe a.{name}")[0]["configs"].get("retention.ms") == "-1")
    finally:
        a.cli("configs delete --brokers log.retention.ms")


def test_a_misspelt_rule_lets_no_topic_leave_in_clear(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), rule = sites, {"mode": "exact", "a->b.protect.r.format": "json", "a->b.protect.r.keep": "id"}
    for topic in ("orders", "Orders", "other"):
        a.cli(f"topics create {name}-{topic}")
    misspelt = new_mirror(rule | {"a->b.protect.r.topics": f"{name}-other, {name}-ordres"})
    assert [row["state"] for row in misspelt.rows("plan", 1)] == ["refused", "refused", "new"]
    misspelt.start()
    eventually(lambda: misspelt.has_logged(f"copying {name}-other") and misspelt.metric("refused_topics") == 2)
    assert misspelt.has_logged(f"`{name}-ordres` of protect.r.topics matches no selected topic")
    assert f"{name}-orders" not in b.cli.run("topics list").stdout.lower()
    one_case = new_mirror(rule | {"a->b.protect.r.topics": f"{name}-Orders"})
    assert [row["state"] for row in one_case.rows("plan", 1)] == ["new", "refused", "refused"]


def test_a_registry_that_hangs_holds_up_only_its_topics(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, b = sites
    for topic in (name, f"{name}-other"):
        a.cli(f"topics create {topic}")
    produce(a, name, ["\0\0\0\0\x07\x02"])
    with socket.create_server(("127.0.0.1", 0)) as registry:
        rule = {"r.topics": name, "r.format": "avro", "r.keep": "id", "schema.registry.url": f"http://127.0.0.1:{registry.getsockname()[1]}"}
        new_mirror({f"a->b.protect.{key}": value for key, value in rule.items()} | {"mode": "exact"}).start()
        with registry.accept()[0] as lookup:
            # A few bytes keep the lookup from reaching its timeout.
            lookup.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n")
            produce(a, f"{name}-other", ["plain"])
            eventually(lambda: lookup.send(b" ") and b.cli.run(f"consume a.{name}-other --from beginning --exit").stdout == "plain\n")
        assert transactions.read(b.bootstrap, f"a.{name}") == []


def test_the_registry_is_not_asked_for_each_batch_with_an_unknown_schema(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    a, batches = sites[0], 1000
    a.cli(f"topics create {name}")
    produce(a, name, ["\0\0\0\0\x07\x02"] * batches, {"batch.num.messages": 1})
    with Registry({}) as registry:
        rule = {"r.topics": name, "r.format": "avro", "r.keep": "id", "r.on-error": "drop", "schema.registry.unknown.wait.ms": "0"}
        rule |= {"schema.registry.url": registry.url, "schema.registry.basic.auth.user.info": USER_INFO}
        mirror = new_mirror({f"a->b.protect.{key}": value for key, value in rule.items()} | {"mode": "exact"})
        mirror.start()
        eventually(mirror.has_caught_up)
    # All flows wait during a request.
    assert registry.requests < batches / 4


@pytest.mark.parametrize("mode", ["exact", "copy"])
def test_no_secret_reaches_the_link(sites: Sites, new_mirror: NewMirror, name: str, mode: str) -> None:
    (a, b), rule = sites, "a->b.protect.r"
    mirror = new_mirror({"mode": mode, f"{rule}.topics": name, f"{rule}.format": "json", f"{rule}.keep": "id", "emit.heartbeats.enabled": "false"})
    for topic in (name, f"{name}-other"):
        a.cli(f"topics create {topic}")
    produce(a, name, [json.dumps({"id": 1, "card": "SECRET"})])
    produce(a, name, ['{"id": 2, "card": "SECRET"'])
    produce(a, f"{name}-other", ["plain"])
    assert [row["sample"] for row in mirror.rows("plan")] == ['{"id":1}', None]
    mirror.start()
    eventually(lambda: mirror.has_logged(f"{name}-0 is stopped") and mirror.metric("stopped") == 1)
    eventually(lambda: transactions.read(b.bootstrap, f"a.{name}-other") == ["plain"] and transactions.read(b.bootstrap, f"a.{name}"))
    assert [json.loads(value) for value in transactions.read(b.bootstrap, f"a.{name}")] == [{"id": 1}]
    eventually(lambda: [(row["state"], row["lag"]) for row in mirror.status("--rules")] == [("stopped", 1), ("mirrored", 0)])
    # Without the flag, no record is read: the command may run at the target.
    eventually(lambda: any(row["state"] == "stopped" for row in mirror.status()))
    assert f"{name}-0 is stopped: the mirror's log has the reason" in mirror.fails("status", 1)
    cause = mirror.fails("status --rules", 1)
    assert f"{name}-0 is stopped" in cause
    assert "SECRET" not in cause
    assert any(b'"id"' in stream for stream in b.link.recorded())
    assert not any(b"SECRET" in stream for stream in b.link.recorded())
    assert not mirror.has_logged("SECRET")
    mirror.stop()
    assert [row["state"] for row in mirror.status()] == ["mirrored", "mirrored"]
    if mode == "exact":
        assert "do not apply to producers in b" in mirror.fails("promote --to b --all --force", 0)


@pytest.mark.whole
@pytest.mark.timeout(1800)
def test_no_secret_of_a_million_records_leaves(sites: Sites, new_mirror: NewMirror, name: str, tmp_path: Path) -> None:
    (a, b), count, keys = sites, int(os.environ.get("RECORDS", "1000000")), tmp_path / "keys"
    a.cli(f"mirror keygen {keys}")
    rule = {"topics": name, "format": "json", "keep": "id, items[*].sku", "token": "customer.id", "encrypt": "notes", "on-error": "drop"}
    settings = {f"a->b.protect.r.{key}": value for key, value in rule.items()}
    mirror = new_mirror(settings | {"mode": "exact", "a->b.protect.key.file": str(keys), "emit.heartbeats.enabled": "false"})
    a.cli(f"topics create {name}")
    fields = ['"customer":{"id":"SECRET","email":"SECRET"}', '"items":[{"sku":"a","price":["SECRET"]},"SECRET"]', '"notes":{"SECRET":1}', '"SECRET":{"id":1}']
    broken = ['{"id":"SECRET"', '{"id":' + "[" * 200 + '"SECRET"' + "]" * 200 + "}"]
    # The batches are not compressed, so a secret would show in the bytes.
    producer = Producer({"bootstrap.servers": a.bootstrap, "queue.buffering.max.messages": count})
    for number in range(count):
        value = broken[number // 1000 % 2] if number % 1000 == 0 else f'{{"id":{number},{fields[number % 4]}}}'
        producer.produce(name, value, key="SECRET", headers={"user": "SECRET"}, partition=0)
    assert producer.flush(600) == 0
    mirror.start()
    eventually(lambda: mirror.has_logged(name))
    eventually(lambda: mirror.metric("dropped_records_total") == count // 1000, 1200)
    eventually(lambda: b.cli.run(f"consume a.{name} --from -1 --exit").stdout == f'{{"id":{count - 1}}}\n')
    assert b.cli.run(f"consume a.{name} --from 2 -n 1 --decrypt {keys}").stdout == '{"id":2,"notes":{"SECRET":1}}\n'
    b.stop()
    stored = [file.read_bytes() for file in b.data.rglob("*") if file.is_file()]
    b.start()
    for places in (b.link.recorded(), stored):
        assert sum(place.count(b'"sku":"a"') for place in places) >= count // 4
        assert not any(b"SECRET" in place for place in places)
    assert not mirror.has_logged("SECRET")


@pytest.mark.parametrize("serializes", [True, False])
def test_protobuf_is_protected_by_the_schemas_of_a_registry(sites: Sites, new_mirror: NewMirror, name: str, serializes: bool) -> None:
    (a, b), folder = sites, REPO / "tools/protect/tests/golden"
    golden = json.loads((folder / "protobuf.json").read_text())
    texts = golden["schemas"] if serializes else [(folder / file).read_text() for file in ("customer.proto", "order.proto")]
    imported, schema = ({"schemaType": "PROTOBUF", "schema": text} for text in texts)
    schemas = {"/schemas/ids/7": schema | {"references": [{"subject": "customer", "version": 1}]}, "/subjects/customer/versions/1": imported}
    if not serializes:  # As Karapace answers for a schema with references.
        schemas["/schemas/ids/7?format=serialized&deleted=true"] = {"error_code": 500}
    a.cli(f"topics create {name}")
    unknown = base64.b64encode(b"\0\0\0\0\x08\0SECRET").decode()
    a.cli.run(f"produce {name} -p 0 -f json", "".join(json.dumps({"value_base64": value}) + "\n" for value in (unknown, golden["value"])))
    with Registry(schemas) as registry:
        rule = {"r.topics": name, "r.format": "protobuf", "r.keep": "id", "r.mask": "customer.card:last4", "r.on-error": "drop"}
        rule |= {"schema.registry.unknown.wait.ms": "0"}
        rule |= {"schema.registry.url": registry.url, "schema.registry.basic.auth.user.info": USER_INFO}
        new_mirror({f"a->b.protect.{key}": value for key, value in rule.items()} | {"mode": "exact", "emit.heartbeats.enabled": "false"}).start()
        record = json.loads(eventually(lambda: b.cli.run(f"consume a.{name} --from beginning --exit -f json").stdout))
    assert (record["offset"], record["value"]) == (1, "\0\0\0\0\x07\x02\x02\x08*\x12\x0a\x1a\x08****1234")


@pytest.mark.parametrize("mode", ["exact", "copy"])
def test_a_gap_stops_the_partition(sites: Sites, new_mirror: NewMirror, name: str, mode: str) -> None:
    a, b = sites
    mirror = new_mirror({"mode": mode, "emit.heartbeats.enabled": "false"})
    a.cli(f"topics create {name}")
    produce(a, name, ["one"])
    mirror.start()
    eventually(mirror.has_caught_up)
    assert mirror.stop() == 0
    produce(a, name, ["lost", "two"])
    a.cli(f"topics trim {name} --before 2 --yes")
    mirror.start()
    eventually(lambda: mirror.has_logged("has deleted offsets 1 to 1"))
    assert [row["state"] for row in mirror.status()] == ["gap"]
    assert mirror.stop() == 0
    mirror.start("--accept-gap")
    eventually(lambda: transactions.read(b.bootstrap, f"a.{name}") == ["one", "two"])
    assert mirror.stop() == 0
    a.cli(f"topics delete {name}")
    a.cli(f"topics create {name}")
    mirror.start()
    eventually(lambda: mirror.has_logged("deleted and created again"))
    assert "deleted and created again" in mirror.fails("status", 1)


def test_a_gap_stops_a_partition_that_was_empty(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), mirror = sites, new_mirror({"mode": "exact"})
    a.cli(f"topics create {name}")
    mirror.start()
    eventually(lambda: mirror.has_logged("copying") and mirror.series("lag_records", name))
    with b.link.cut():
        produce(a, name, ["lost", "one"])
        a.cli(f"topics trim {name} --before 1 --yes")
    eventually(lambda: mirror.has_logged("has deleted offsets 0 to 0"))
    assert mirror.stop() == 0
    mirror.start()
    eventually(lambda: mirror.has_logged(f"{name}-0 begins at offset 1"))


def test_the_progress_of_another_process_aborts_the_transaction(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), offsets = sites, f"offsets-{name}"
    keys = {"offset.storage.topic": offsets, "offset.storage.partitions": "1"}
    mirror = new_mirror(keys | {"emit.heartbeats.enabled": "false", "heartbeats.replication.enabled": "false"})
    a.cli(f"topics create {name}")
    produce(a, name, ["one"])
    mirror.start()
    eventually(mirror.has_caught_up)
    key = json.dumps(["MirrorSourceConnector", {"cluster": "a", "partition": 0, "topic": name}])
    b.cli.run(f"produce {offsets} -f json", json.dumps({"key": key, "value": '{"offset":1}'}) + "\n").check_returncode()
    produce(a, name, ["copied by the other process", "three"])
    eventually(lambda: mirror.has_logged(f"another process has copied {name}-0 too"))
    eventually(mirror.has_caught_up)
    assert transactions.read(b.bootstrap, f"a.{name}") == ["one", "three"]


def test_the_progress_of_mirror_maker_gets_the_ids_and_the_offset_of_the_target(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), offsets, copy = sites, f"offsets-{name}", f"a.{name}"
    mirror = new_mirror({"offset.storage.topic": offsets, "sync.group.offsets.enabled": "true", "refresh.topics.interval.seconds": "1"})
    for node, topic, values in ((a, name, ["one"]), (b, copy, ["one", "one"]), (b, offsets, [])):
        node.cli(f"topics create {topic} --partitions 1")
        produce(node, topic, values)
    key = json.dumps(["MirrorSourceConnector", {"cluster": "a", "partition": 0, "topic": name}])
    b.cli.run(f"produce {offsets} -f json", json.dumps({"key": key, "value": '{"offset":0}'}) + "\n").check_returncode()
    committed(a, f"{name}-readers", name, 1)
    mirror.start()
    eventually(lambda: committed(b, f"{name}-readers", copy) == 2)
    b.cli(f"topics delete {copy} --yes")
    eventually(lambda: mirror.has_logged(f"created topic {copy}"))
    eventually(mirror.has_caught_up)
    assert transactions.read(b.bootstrap, copy) == ["one"]


def test_a_copy_that_was_created_again_has_each_record_once(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), copy = sites, f"a.{name}"
    mirror = new_mirror({"refresh.topics.interval.seconds": "3600"})
    a.cli(f"topics create {name} --partitions 1")
    produce(a, name, ["one"])
    mirror.start()
    eventually(mirror.has_caught_up)
    assert mirror.process
    mirror.process.send_signal(signal.SIGSTOP)
    b.cli(f"topics delete {copy} --yes")
    b.cli(f"topics create {copy} --partitions 1")
    mirror.process.send_signal(signal.SIGCONT)
    produce(a, name, ["two"])
    eventually(mirror.has_caught_up)
    assert transactions.read(b.bootstrap, copy) == ["one", "two"]


def test_a_batch_that_the_target_decompresses_is_split(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), mirror, values = sites, new_mirror({}), ["x" * 1000] * 30
    a.cli(f"topics create {name} --partitions 1")
    produce(a, name, values, {"compression.type": "zstd", "linger.ms": 60_000})
    a.cli(f"configs set --topic {name} compression.type=uncompressed max.message.bytes=5000")
    mirror.start()
    eventually(mirror.has_caught_up)
    assert transactions.read(b.bootstrap, f"a.{name}") == values
    assert mirror.has_logged("MESSAGE_TOO_LARGE")


def test_processes_with_different_topics_do_not_share_partitions(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    first, second = (new_mirror({"mode": "exact", "topics": f"{name}-{end}"}) for end in "xy")
    for end in "xy":
        sites[0].cli(f"topics create {name}-{end} --partitions 2")
    first.start()
    eventually(lambda: first.has_logged("copying"))
    second.start()
    eventually(lambda: second.has_logged("A second file needs its own group.id"))
    eventually(lambda: first.series("records_total", f"{name}-x") == 2)
    assert first.stop() == 0
    eventually(lambda: second.series("records_total", f"{name}-y") == 2)


def test_a_promotion_of_all_topics_leaves_those_of_another_source(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), mirror = sites, new_mirror({"mode": "exact", "replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy"})
    a.cli(f"topics create {name} --partitions 1")
    b.cli(f"topics create {name}-other --partitions 1 --config flowstone.mirror.state=following --config flowstone.mirror.source=other/topic")
    mirror.start()
    eventually(mirror.has_caught_up)
    assert [row["topic"] for row in mirror.rows("promote --to b --all --force")] == [name]
    said = mirror.fails("promote --to b --all --force", 2)
    assert ("no topic is a read-only mirror topic" in said, f"{name}-other is left out" in said) == (True, True)
    with a.link.cut():
        assert "come from several clusters" in mirror.fails("promote --to b --all --force", 2)
    assert [row["topic"] for row in mirror.rows(f"promote --to b {name}-other --force")] == [f"{name}-other"]


def test_a_restored_topic_does_not_stop_the_promotion_after_a_loss(sites: Sites, new_mirror: NewMirror, name: str, tmp_path: Path) -> None:
    (a, b), mirror = sites, new_mirror({"mode": "exact", "replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy"})
    a.cli(f"topics create {name} --partitions 1")
    mirror.start()
    eventually(mirror.has_caught_up)
    b.cli(f"backup run {tmp_path / 'backup'} --once --topics {name}")
    b.cli(f"backup restore {tmp_path / 'backup'} {name} --as {name}-restored")
    with a.link.cut():
        assert [row["topic"] for row in mirror.rows("promote --to b --all --force")] == [name]


def test_mistakes_are_named_at_the_start(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    sites[0].cli(f"topics create {name}")
    assert "a->b.protct.r.keep: this key is unknown" in new_mirror({"a->b.protct.r.keep": "id"}).fails("run", 2)
    assert "same cluster id" in new_mirror({f"b.{key}": value for key, value in sites[0].client_keys.items()}).fails("run", 2)
    ring = {"b->a.enabled": "true", "replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy"}
    assert "copy it back under the same name" in new_mirror(ring).fails("run", 2)


@pytest.mark.whole
@pytest.mark.parametrize("mode", ["exact", "copy"])
def test_processes_share_partitions_and_take_over(sites: Sites, new_mirror: NewMirror, name: str, mode: str) -> None:
    (a, b), partitions, written, is_over = sites, 6, [], threading.Event()
    first, second, third = mirrors = [new_mirror({"mode": mode, "sync.group.offsets.enabled": "true"}) for _ in range(3)]
    a.cli(f"topics create {name} --partitions {partitions}")

    def write() -> None:
        producer = Producer({"bootstrap.servers": a.bootstrap, "enable.idempotence": True})
        while not is_over.wait(0.02):
            written.append(str(len(written)))
            for partition in range(partitions):
                producer.produce(name, written[-1], partition=partition)
        producer.flush(120)

    def copy(*running: Mirror) -> None:
        eventually(lambda: all(it.has_logged("copying") and it.series("records_total", name) == partitions // len(running) for it in running))
        before = [it.metric("records_total") for it in running]
        eventually(lambda: all(it.metric("records_total") > old + 300 for it, old in zip(running, before, strict=True)))

    writer = threading.Thread(target=write)
    writer.start()
    try:
        for mirror in mirrors:
            mirror.start()
        copy(first, second, third)
        first.stop(signal.SIGKILL)
        copy(second, third)
        # It wakes with partitions that the other process has taken.
        second.process.send_signal(signal.SIGSTOP)
        copy(third)
        second.process.send_signal(signal.SIGCONT)
        copy(second, third)
        assert third.stop() == 0
        copy(second)
    finally:
        is_over.set()
        writer.join()
    eventually(second.has_caught_up)
    for partition in range(partitions):
        assert transactions.read(b.bootstrap, f"a.{name}", partition) == written
    committed(a, f"{name}-readers", name, len(written) - 10)
    eventually(lambda: committed(b, f"{name}-readers", f"a.{name}") > 0)
    offset = committed(b, f"{name}-readers", f"a.{name}")
    assert b.cli.run(f"consume a.{name} -p 0 --from {offset} -n 1").stdout.strip() == written[-10]
