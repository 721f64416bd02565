"""`flowstone backup` with real clients. A restore needs Flowstone, so these tests do not run on Apache Kafka alone."""

import contextlib
import itertools
import json
import os
import shutil
import struct
import subprocess
import threading
import time

import pytest
from confluent_kafka import Consumer, Producer
from harness import broker as brokers
from harness import s3, transactions
from harness.certificates import Authority
from harness.command import Command
from harness.places import REPO
from harness.requests import fetch
from harness.site import Site
from harness.until import eventually
from harness.wire import Connection

pytestmark = pytest.mark.skipif(brokers.chosen() is not brokers.Flowstone, reason="a restore needs Flowstone")


@pytest.fixture(scope="module")
def node(run_folder):
    settings = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users": "User:ANONYMOUS"}
    settings |= {"group.initial.rebalance.delay.ms": "0", "log.retention.check.interval.ms": "86400000"}
    broker = brokers.Flowstone(run_folder / "backup", settings=settings)
    yield broker.start()
    broker.close()


@pytest.fixture
def admin(node):
    return Command(node.bootstrap, "--timeout", "60s")


@pytest.fixture(scope="module")
def open_node(run_folder):
    """Without a super user: a topic is open to all until it has an ACL."""
    settings = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "allow.everyone.if.no.acl.found": "true"}
    broker = brokers.Flowstone(run_folder / "backup-rights", settings=settings | {"log.cleaner.backoff.ms": "100"})
    yield broker.start()
    broker.close()


@pytest.fixture
def user(open_node):
    return Command(open_node.bootstrap, "--timeout", "60s")


@pytest.fixture
def place(node, name):
    return node.folder / name


def do(command, line, stdin=""):
    done = command.run(line, stdin)
    assert done.returncode == 0, f"{line}: {done.stderr}"
    return done.stdout


def produce(command, topic, values, options=""):
    do(command, f"produce {topic} -p 0 {options}", "".join(f"{value}\n" for value in values))


def values(command, topic, options="--from beginning"):
    return do(command, f"consume {topic} --exit {options}").split()


def batches(broker, topic, partition=0):
    """The batches of a partition, each without its leader epoch."""
    with Connection(broker.port, timeout=120) as connection:
        error, _, raw = fetch(connection, topic, 0, partition=partition)
    assert error == 0
    found = []
    while raw:
        end = 12 + struct.unpack_from(">i", raw, 8)[0]
        found.append(raw[:12] + raw[16:end])
        raw = raw[end:]
    return found


def delete(command, topic):
    do(command, f"topics delete {topic}")
    eventually(lambda: topic not in do(command, "topics list").split())


@contextlib.contextmanager
def denied(user, operation, topic):
    """The user has every right on the topic but this one."""

    def acls(count):
        eventually(lambda: len(user(f"acls list --topic {topic}")) == count)

    allow, deny = f"--operation All --topic {topic}", f"--deny --operation {operation} --topic {topic}"
    for acl in (allow, deny):
        do(user, f"acls add --principal User:ANONYMOUS {acl}")
    acls(2)
    yield
    for acl in (deny, allow):
        do(user, f"acls remove {acl} --yes")
    acls(0)


def bucket_of(server, monkeypatch):
    """The location and the options for a bucket in memory."""
    for variable in [variable for variable in os.environ if variable.startswith("AWS_")]:
        monkeypatch.delenv(variable)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", s3.ACCESS_KEY)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", s3.SECRET_KEY)
    return f"s3://{s3.BUCKET}/p --s3-endpoint http://127.0.0.1:{server.port}"


def problems_of(command, line):
    """What a continuous backup prints until its second manifest. `--once` would wait for --timeout."""
    with subprocess.Popen([*command.words, *f"{line} --interval 10ms".split()], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as running:
        try:
            for _ in range(2):
                assert "Wrote manifest" in running.stdout.readline()
        finally:
            running.terminate()
        problems = running.communicate()[1]
    assert running.returncode == 0, problems
    return problems


def fill(broker, command, topic):
    """Compressed batches, and a committed, an aborted and an open transaction. Returns the producer of the open one."""
    do(command, f"topics create {topic} -p 2 --config max.message.bytes=2000000")
    produce(command, topic, ["a", "b", "c"], "--compression zstd")
    producer = transactions.begin(broker.bootstrap, topic)
    for value, end in (("committed", producer.commit_transaction), ("aborted", producer.abort_transaction)):
        transactions.write(producer, topic, value)
        end(120)
        producer.begin_transaction()
    transactions.write(producer, topic, "open")
    return producer


def test_a_deleted_topic_is_restored_and_its_group_continues(node, admin, name, place):
    _open = fill(node, admin, name)
    do(admin, f"acls add --principal User:billing --operation Read --topic {name}")
    assert values(admin, name, f"--from beginning --group {name} -n 2") == ["a", "b"]
    before, acls = batches(node, name), admin(f"acls list --topic {name}")
    do(admin, f"backup run {place} --once --topics {name}")
    assert admin(f"backup verify {place}")["damage"] == []
    assert "exists" in admin.fails(f"backup restore {place} {name}", 2)
    delete(admin, name)
    do(admin, f"acls remove --topic {name} --yes")
    do(admin, f"backup run {place} --once --topics {name}")
    assert admin(f"backup list {place}")["topics"][0]["ended"]

    assert "ALLOW User:billing Read" in admin.fails(f"backup restore {place} {name}", 1)
    assert [row["end"] for row in admin(f"backup restore {place} {name} --yes")] == [8, 0]
    assert batches(node, name)[: len(before)] == before
    assert admin(f"topics describe {name}")[0]["configs"]["max.message.bytes"] == "2000000"
    eventually(lambda: admin(f"acls list --topic {name}") == acls)
    produce(admin, name, ["new"])
    assert values(admin, name, f"--group {name} --isolation-level read_committed") == ["c", "committed", "new"]

    do(admin, f"backup run {place} --once --topics {name}")
    assert "--generation" in admin.fails(f"backup restore {place} {name} --as {name}-copy", 2)


def test_damage_is_named_and_stops_a_restore_that_then_continues(admin, name, place):
    do(admin, f"topics create {name} -p 1")
    for value in "abc":
        produce(admin, name, [value])
        do(admin, f"backup run {place} --once --topics {name}")
    _, second, third = sorted(place.glob("topics/**/*.log"))
    do(admin, f"log dump {second}")
    whole = second.read_bytes()
    second.write_bytes(whole[:7] + b"\x09" + whole[8:])  # The base offset, which the batch's CRC does not cover.
    aside = third.rename(place / "aside")
    damage = admin(f"backup verify {place}", status=5)["damage"]
    assert [place / row["object"] for row in damage] == [second, third]

    assert second.name in admin.fails(f"backup restore {place} {name} --as {name}-copy", 5)
    assert admin.run(f"produce {name}-copy", "early\n").returncode == 4
    aside.rename(third)
    assert second.name in admin.fails(f"backup restore {place} {name} --as {name}-part --skip-damaged", 5)
    assert values(admin, f"{name}-part") == ["a", "c"]
    second.write_bytes(whole)
    assert "has gaps" in admin.fails(f"backup restore {place} {name} --as {name}-part", 5)
    assert "objects were skipped" in admin.fails(f"backup restore {place} {name} --as {name}-part --skip-damaged", 5)
    admin(f"backup restore {place} {name} --as {name}-copy")
    assert values(admin, f"{name}-copy") == ["a", "b", "c"]


def test_a_restore_continues_after_the_backup_has_copied_its_beginning(admin, name, place):
    do(admin, f"topics create {name} -p 1")
    for value in "ab":
        produce(admin, name, [value])
        do(admin, f"backup run {place} --once --topics {name}")
    do(admin, f"topics delete {name} --yes")
    second = sorted(place.glob("topics/**/*.log"))[1]
    aside = second.rename(place / "aside")
    admin.fails(f"backup restore {place} {name}", 5)
    do(admin, f"backup run {place} --once --topics {name}")
    aside.rename(second)
    assert f"generation 2 of {name}, which is an unfinished restore" in admin.fails(f"backup restore {place} --all", 1)
    admin(f"backup restore {place} {name}")
    assert values(admin, name) == ["a", "b"]


def test_a_restore_of_all_topics_checks_everything_first_and_can_be_repeated(node, admin, name, place):
    first, second, third = topics = [f"{name}-{number}" for number in (1, 2, 3)]
    for topic in topics:
        do(admin, f"topics create {topic} -p 1")
        produce(admin, topic, [topic])
    assert values(admin, second, f"--from beginning --group {name}") == [second]
    do(admin, f"backup run {place} --once --topics {name}-.")
    for topic in (first, second):
        delete(admin, topic)
    assert f"exists: {third}." in admin.fails(f"backup restore {place} --all", 2)
    restore = f"backup restore {place} --all --skip-existing"
    member = Consumer({"bootstrap.servers": node.bootstrap, "group.id": name})
    member.subscribe([third])
    eventually(lambda: member.poll(0.05) or member.assignment())
    assert f"the group {name} has members" in admin.fails(restore, 1)
    member.close()
    assert not {first, second} & set(do(admin, "topics list").split())

    segment = next(place.glob(f"topics/{second}/**/*.log"))
    aside = segment.rename(place / "aside")
    admin.fails(restore, 5)
    assert "unfinished restore" in admin.fails(f"{restore} --until 1970-01-01T00:00:00.005Z", 2)
    aside.rename(segment)
    assert [row["topic"] for row in admin(restore)] == [second]
    assert [values(admin, topic) for topic in topics] == [[topic] for topic in topics]


def test_a_second_restore_fails_if_the_backup_has_grown(admin, name, place):
    restore = f"backup restore {place} {name} --as {name}-drill"
    do(admin, f"topics create {name} -p 1")
    produce(admin, name, ["a"])
    do(admin, f"backup run {place} --once --topics {name}")
    do(admin, restore)
    produce(admin, f"{name}-drill", ["x", "y"])
    do(admin, restore)
    produce(admin, name, ["b"])
    do(admin, f"backup run {place} --once --topics {name}")
    assert f"an earlier restore of these topics lacks: {name}-drill" in admin.fails(restore, 1)
    do(admin, f"{restore} --skip-existing")


def test_a_restore_that_0_2_0_has_begun_or_ended_is_recognised(admin, name, place):
    copy, restore = f"{name}-copy", f"backup restore {place} {name} --as {name}-copy"

    def back_up(*written):
        produce(admin, name, written)
        do(admin, f"backup run {place} --once --topics {name}")

    def mark_as_0_2_0():
        """That release does not record the restored offsets."""
        mark, _ = admin(f"topics describe {copy}")[0]["configs"]["flowstone.mirror.source"].split(":offsets=")
        do(admin, f"configs set --topic {copy} flowstone.mirror.source={mark}")

    do(admin, f"topics create {name} -p 1")
    back_up("a")
    back_up("b")
    second = sorted(place.glob("topics/**/*.log"))[1]
    aside = second.rename(place / "aside")
    admin.fails(restore, 5)
    mark_as_0_2_0()
    aside.rename(second)
    do(admin, restore)
    assert values(admin, copy) == ["a", "b"]
    mark_as_0_2_0()
    assert "was restored from this backup before" in admin.fails(restore, 0)
    back_up("c", "d")
    assert f"an earlier restore of these topics lacks: {copy}" in admin.fails(restore, 1)


def test_a_backup_that_could_not_read_the_acls_is_not_complete(admin, new_broker, name, place):
    settings = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "allow.everyone.if.no.acl.found": "true"}
    user = Command(new_broker(settings=settings).start().bootstrap, "--timeout", "60s")
    do(user, f"topics create {name} -p 1")
    do(user, "acls add --principal User:ANONYMOUS --operation ClusterAction --cluster")
    eventually(lambda: user.run("acls list").returncode != 0)
    problems_of(user, f"backup run {place}")
    assert f"the ACLs of {name} could not be read" in admin.fails(f"backup verify {place}", 1)
    assert [row["complete"] for row in admin(f"backup list {place}")["topics"]] == [False]
    assert "the backup could not read them" in admin.fails(f"backup restore {place} --all --all-acls", 1)
    do(admin, f"backup restore {place} --all --no-acls")


def test_a_restore_ends_at_a_time_and_keeps_old_records(admin, name, place):
    do(admin, f"topics create {name} -p 1")
    produce(admin, name, [json.dumps({"value": str(at), "timestamp": at}) for at in (1000, 2000, 3000)], "-f json")
    assert len(values(admin, name, f"--from beginning --group {name}")) == 3
    do(admin, f"backup run {place} --once --topics {name}")
    assert "loses" in admin.fails(f"backup restore {place} {name} --as {name}-old --until 2500", 0)
    assert values(admin, f"{name}-old") == ["1000", "2000"]
    assert admin(f"topics describe {name}-old")[0]["configs"]["retention.ms"] == "-1"
    offsets = admin(f"groups describe {name}")["offsets"]
    assert [row["committed"] for row in offsets if row["topic"] == f"{name}-old"] == [2]


def test_a_restore_names_a_later_topic_and_the_transactions_that_it_aborts(node, admin, name, place):
    producer = fill(node, admin, name)
    do(admin, f"backup run {place} --once --topics {name}")
    producer.abort_transaction(120)
    assert f"{name}-copy-0 has open transactions from offset" in admin.fails(f"backup restore {place} {name} --as {name}-copy", 0)
    delete(admin, name)
    assert f"--all restores {name} without records" in admin.fails(f"backup restore {place} --all --until 2020-01-01T00:00Z", 0)


def test_a_running_backup_is_killed_and_continued(admin, name, place):
    def start():
        line = f"backup run {place} --topics {name} --interval 10ms --expire-after 0s"
        return subprocess.Popen([*admin.words, *line.split()], stdout=subprocess.DEVNULL)

    def row():
        done = admin.run(f"backup list {place} --topic {name} --json")
        return json.loads(done.stdout)["partitions"][0] if done.returncode == 0 else {}

    do(admin, f"topics create {name} -p 1")
    for end, stop in ((2, subprocess.Popen.kill), (4, subprocess.Popen.terminate)):
        running = start()
        try:
            produce(admin, name, [end - 2, end - 1])
            eventually(lambda end=end: row().get("end") == end)
        finally:
            stop(running)
            status = running.wait()
    assert status == 0

    produce(admin, name, [4, 5])
    do(admin, f"topics trim {name} --all --yes")
    assert "offsets 4 to 5" in admin.fails(f"backup run {place} --once --topics {name}", 1)
    assert "lacks 2 offsets" in admin.run(f"backup restore {place} {name} --as {name}-copy").stderr
    produce(admin, f"{name}-copy", ["new"])
    records = [json.loads(line) for line in do(admin, f"consume {name}-copy --from beginning --exit -f json").splitlines()]
    assert [(record["offset"], record["value"]) for record in records] == [(0, "0"), (1, "1"), (2, "2"), (3, "3"), (7, "new")]
    do(admin, f"backup run {place} --once --topics {name} --expire-after 0s")
    assert (row()["records"], list(place.glob("topics/**/*.log"))) == (0, [])


def test_a_manifest_has_the_records_and_groups_of_a_new_topic(admin, name, place):
    do(admin, f"topics create {name} -p 1")
    with subprocess.Popen([*admin.words, *f"backup run {place} --topics {name}.* --interval 1h".split()], stdout=subprocess.PIPE) as running:
        try:
            assert b"Wrote manifest" in running.stdout.readline()
            do(admin, f"topics create {name}-new -p 1")
            produce(admin, f"{name}-new", ["a", "b"])
            assert values(admin, f"{name}-new", f"--from beginning --group {name} -n 1") == ["a"]
        finally:
            running.terminate()
    assert running.returncode == 0
    do(admin, f"backup restore {place} {name}-new --as {name}-copy")
    assert values(admin, f"{name}-copy", f"--group {name}") == ["b"]


def test_a_topic_that_the_user_may_not_describe_is_not_taken_for_deleted(user, name, place):
    def topics():
        return [(row["generation"], row["records"], row["ended"]) for row in user(f"backup list {place}")["topics"]]

    run = f"backup run {place} --topics {name} --expire-after 0s"
    do(user, f"topics create {name} -p 1")
    produce(user, name, ["a"])
    do(user, f"{run} --once")
    with denied(user, "Describe", name):
        problems = problems_of(user, run)
        assert topics() == [(1, 1, None)]
        assert f"topic {name}: TOPIC_AUTHORIZATION_FAILED" in problems
        do(user, f"{run} --once --exclude {name}")
    produce(user, name, ["b"])
    do(user, f"{run} --once")
    assert topics() == [(1, 2, None)]
    delete(user, name)
    do(user, f"{run} --once")
    assert topics() == []
    assert name not in do(user, "topics list").split()


def test_the_missing_right_on_a_named_topic_is_printed(user, name, place):
    do(user, f"topics create {name} -p 1")
    with denied(user, "Describe", name):
        hidden, absent, _ = user.fails(f"backup run {place} --once --topics {name},{name}-absent", 1).splitlines()
    assert "lacks DESCRIBE" in hidden
    assert absent.endswith(f"no topic matches `{name}-absent` of --topics")


def test_records_wait_for_the_configs_and_a_restore_without_configs_says_so(user, name, place):
    run = f"backup run {place} --topics {name}"
    do(user, f"topics create {name} -p 1")
    produce(user, name, ["a"])
    with denied(user, "DescribeConfigs", name):
        problems = problems_of(user, run)
    assert "lacks the topic's configs" in user.fails(f"backup restore {place} {name} --as {name}-early --no-acls --allow-incomplete", 0)
    assert values(user, f"{name}-early") == []
    assert f"the records of {name} wait until its configs are read: configs of topic {name}: TOPIC_AUTHORIZATION_FAILED" in problems
    do(user, f"{run} --once")
    assert "lacks" not in user.fails(f"backup restore {place} {name} --as {name}-copy --no-acls", 0)
    assert values(user, f"{name}-copy") == ["a"]


@pytest.mark.parametrize("meanwhile", ["nothing", "no_configs", "other_policy"])
def test_a_key_whose_tombstone_has_expired_is_not_restored(open_node, user, name, place, meanwhile):
    configs = ["cleanup.policy=compact", "segment.ms=100", "delete.retention.ms=1", "min.cleanable.dirty.ratio=0"]
    do(user, f"topics create {name} -p 1 --config {' --config '.join(configs)}")
    producer = Producer({"bootstrap.servers": open_node.bootstrap})

    def write(key, value):
        producer.produce(name, value, key)
        assert producer.flush(120) == 0

    def keys(topic):
        return {json.loads(line)["key"] for line in do(user, f"consume {topic} --from beginning --exit -f json").splitlines()}

    run = f"backup run {place} --topics {name}"
    write("anna", "value")
    do(user, f"{run} --once")
    write("anna", None)
    eventually(lambda: write("other", "value") or keys(name) == {"other"})
    if meanwhile == "other_policy":
        do(user, f"configs set --topic {name} cleanup.policy=delete")
        eventually(lambda: user(f"topics describe {name}")[0]["configs"]["cleanup.policy"] == "delete")
    if meanwhile == "no_configs":
        with denied(user, "DescribeConfigs", name):
            problem = problems_of(user, run)
        do(user, f"{run} --once")
    else:
        (problem,) = user.fails(f"{run} --once", 0).splitlines()
    assert "longer than delete.retention.ms" in problem
    do(user, f"backup restore {place} {name} --generation 2 --as {name}-copy")
    assert keys(f"{name}-copy") == {"other"}


@pytest.mark.parametrize("is_deleted", [True, False])
def test_a_slow_first_copy_is_in_doubt_if_the_source_has_lost_one_of_its_records(open_node, user, name, request, monkeypatch, is_deleted):
    do(user, f"topics create {name} -p 1 -c cleanup.policy=compact -c segment.ms=100 -c delete.retention.ms=1 -c min.cleanable.dirty.ratio=0")
    producer = Producer({"bootstrap.servers": open_node.bootstrap})

    def write(key, value):
        producer.produce(name, value, key)
        assert producer.flush(120) == 0

    def keys():
        return [record.key() for record in transactions.messages(open_node.bootstrap, name) if record.value() is None or record.key() == b"anna"]

    # The backup fetches no more until the store has taken a full segment.
    write("anna", "value")
    for number in range(20):
        write(f"large-{number}", "x" * 900_000)
    server, is_open = s3.Memory(), threading.Event()
    request.addfinalizer(server.shutdown)
    request.addfinalizer(is_open.set)

    class Held(dict):
        def __setitem__(self, key, content):
            if key.endswith(".log"):
                is_open.wait()
            super().__setitem__(key, content)

    server.objects, location = Held(), bucket_of(server, monkeypatch)
    for value in (None, None):
        write("gone", value)
    eventually(lambda: write("other", "value") or len(keys()) == 1)
    with subprocess.Popen([*user.words, *f"backup run {location} --once --topics {name}".split()], stderr=subprocess.PIPE, text=True) as running:
        try:
            eventually(lambda: any(target.endswith(".log") for _, target, _ in server.requests))
            if is_deleted:
                write("anna", None)
                eventually(lambda: write("other", "value") or not keys())
        finally:
            is_open.set()
        assert ("may lack tombstones" in running.communicate()[1], running.returncode) == (is_deleted, 0)
    assert ["may lack tombstones" in it for it in user(f"backup verify {location}")["warnings"]] == [True] * is_deleted
    assert ("keys of partition 0" in user.fails(f"backup restore {location} {name} --as {name}-copy", int(is_deleted))) == is_deleted


def test_a_bucket_that_removes_or_keeps_objects_is_named(user, name, request, monkeypatch):
    server = s3.Memory()
    request.addfinalizer(server.shutdown)
    server.lifecycle_rules, server.has_versions, location = s3.EXPIRING_RULE, True, bucket_of(server, monkeypatch)
    do(user, f"topics create {name} -p 1")
    produce(user, name, ["a"])
    run = f"backup run {location} --once --topics {name}.*"
    assert '["old"] delete or archive' in user.fails(run, 0)
    assert ['["old"] delete or archive' in it for it in user(f"backup verify {location}")["warnings"]] == [True]
    do(user, f"topics create {name}-other -p 1")
    delete(user, name)
    eventually(lambda: "the bucket keeps deleted objects" in user.fails(f"{run} --expire-after 1ms", 0))


def test_a_restore_at_a_time_asks_if_compaction_has_removed_unread_records(open_node, user, name, place):
    do(user, f"topics create {name} -p 1 -c cleanup.policy=compact -c max.compaction.lag.ms=100")

    def write(*records):
        for key, value, second in records:
            produce(user, name, [json.dumps({"key": key, "value": value, "timestamp": second * 1000})], "-f json")

    run, restore = f"backup run {place} --once --topics {name}", f"backup restore {place} {name} --until 1970-01-01T00:00:0"
    write(("anna", "one", 1))
    do(user, run)
    write(("anna", "two", 3), ("anna", "three", 5), ("bob", "one", 6))
    eventually(lambda: values(user, name) == ["three", "one"])
    do(user, run)
    write(("bob", "two", 8))
    do(user, run)
    assert "keys of partition 0" in user.fails(f"{restore}4Z --as {name}-wrong", 1)
    assert f"{name}-wrong" not in do(user, "topics list")
    do(user, f"{restore}4Z --as {name}-wrong --yes")
    do(user, f"{restore}7Z --as {name}-right")


def test_a_restored_topic_has_no_reader_whom_the_original_refuses(admin, name, place):
    def acls(topic):
        return sorted((row["principal"], row["permission"].lower()) for row in admin(f"acls list --topic {topic}"))

    payroll, orders, former = f"{name}-payroll", f"{name}-orders", f"--principal User:former --operation Read --topic {name}-orders"
    for topic in (payroll, orders):
        do(admin, f"topics create {topic} -p 1")
    do(admin, f"acls add --principal User:intern --operation Read --deny --topic {name}-pay --prefixed")
    do(admin, f"acls add {former}")
    do(admin, f"backup run {place} --once --topics {name}-.*")
    do(admin, f"acls remove {former} --yes")
    assert "created the ACL DENY User:intern" in admin.fails(f"backup restore {place} {payroll} --as {name}-1", 0)
    assert "User:former" in admin.fails(f"backup restore {place} {orders} --as {name}-2", 0)
    assert (acls(f"{name}-1"), acls(f"{name}-2")) == ([("User:intern", "deny")], [])
    do(admin, f"acls add --principal User:guest --operation Read --topic {name}-public --prefixed")
    restore = f"backup restore {place} {orders} --as {name}-public"
    assert [row["item"] for row in admin(f"{restore} --dry-run") if row["needs_consent"]] == ["ACL ALLOW User:guest Read from host *"]
    assert f"User:guest will get access to {name}-public. Continue?" in admin.fails(restore, 1)
    do(admin, f"{restore} --yes")


@pytest.mark.parametrize(("start", "kept"), [(1, ["second", "third"]), (2, ["third"]), (3, [])])
def test_deleted_records_come_back_only_on_request(admin, name, place, start, kept):
    do(admin, f"topics create {name} -p 1")
    produce(admin, name, ["first", "second"])
    produce(admin, name, ["third"])
    do(admin, f"backup run {place} --once --topics {name}")
    do(admin, f"topics trim {name} --before {start} --yes")
    do(admin, f"backup run {place} --once --topics {name}")
    for chosen in ("--all", name):
        delete(admin, name)
        assert f"had deleted: 0 to {start - 1} of partition 0" in admin.fails(f"backup restore {place} {chosen}", 0)
        assert values(admin, name) == kept
        assert admin(f"topics describe {name}")[0]["partitions"][0]["end"] == 4
    delete(admin, name)
    for topic, option in ((name, "--with-deleted"), (f"{name}-copy", f"--as {name}-copy")):
        rows = admin(f"backup restore {place} {name} {option} --dry-run")
        assert [(row["offsets"], row["needs_consent"]) for row in rows if row["effect"] == "revives"] == [(start, False)]
        assert "revives" in admin.fails(f"backup restore {place} {name} {option}", 0)
        assert values(admin, topic) == ["first", "second", "third"]


@pytest.mark.parametrize("start", [2, 3])
def test_a_restore_at_a_time_asks_if_the_source_has_deleted_all_earlier_records(admin, name, place, start):
    do(admin, f"topics create {name} -p 2")
    produce(admin, name, [json.dumps({"value": str(second), "timestamp": second * 1000}) for second in (1, 2, 4)], "-f json")
    do(admin, f"backup run {place} --once --topics {name}")
    do(admin, f"topics trim {name} -p 0 --before {start} --yes")
    do(admin, f"backup run {place} --once --topics {name}")
    delete(admin, name)
    restore = f"backup restore {place} {name} --until 1970-01-01T00:00:0"
    assert "would have partitions without records" in admin.fails(f"{restore}3Z", 1)
    assert name not in do(admin, "topics list")
    assert any(row["needs_consent"] for row in admin(f"{restore}5Z --dry-run")) == (start == 3)
    do(admin, f"{restore}3Z --with-deleted")
    assert values(admin, name) == ["1", "2"]


def test_a_cluster_without_topics_is_backed_up(new_broker, place):
    command = Command(new_broker().start().bootstrap, "--timeout", "60s")
    assert "the cluster has no topics" in command.fails(f"backup run {place} --once", 0)


@pytest.mark.parametrize("written", ["x", "xyz"])
def test_records_that_the_cluster_has_lost_stay_in_their_generation(name, place, new_broker, written):
    broker = new_broker().start()
    command = Command(broker.bootstrap, "--timeout", "60s")
    do(command, f"topics create {name} -p 1")
    produce(command, name, ["a"])
    broker.stop()
    old = brokers.copy_of(broker.data, broker.folder / "old")
    broker.start()
    produce(command, name, ["b", "c"])
    do(command, f"backup run {place} --once")
    broker.stop()
    shutil.rmtree(broker.data)
    old.rename(broker.data)
    broker.start()
    # The longer log has the backup's leader epoch, and a batch that begins at the backup's end.
    for part in filter(None, (written[:2], written[2:])):
        produce(command, name, part)
    done = command.run(f"backup run {place} --once")
    assert (done.returncode, "has lost records" in done.stderr) == (0, True), done.stderr
    for generation, expected in ((1, ["a", "b", "c"]), (2, ["a", *written])):
        command(f"backup restore {place} {name} --generation {generation} --as copy-{generation}")
        assert values(command, f"copy-{generation}") == expected


@pytest.mark.parametrize("is_lost", [False, True])
def test_only_a_cluster_that_has_lost_its_metadata_is_refused(name, place, new_broker, is_lost):
    broker = new_broker(settings={"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users": "User:ANONYMOUS"}).start()
    command, run = Command(broker.bootstrap, "--timeout", "60s"), f"backup run {place} --once"
    do(command, f"topics create {name} -p 1")
    produce(command, name, ["a"])
    do(command, "acls add --principal User:shop --operation Write --transactional-id shop")
    do(command, run)
    restore = f"backup restore {place} --all --all-acls --yes"
    if is_lost:
        broker.lose_disk(do(command, "cluster id").strip())
        assert "has lost all its topics" in command.run(run).stderr
    else:
        before = time.time_ns() // 1_000_000
        delete(command, name)
        do(command, run)
        assert "--all omits all topics" in command.fails(restore, 1)
        restore += f" --until {before}"
    do(command, restore)
    assert (values(command, name), [row["principal"] for row in command("acls list")]) == (["a"], ["User:shop"])


def test_each_entry_of_the_topic_lists_is_accounted_for(admin, name, place):
    do(admin, f"topics create {name} -p 1")
    run = f"backup run {place} --once"
    assert "no topic is backed up" in admin.fails(f"{run} --topics {name}-.*", 1)
    assert "no topic" in admin.fails(f"backup verify {place}", 1)
    assert "no topic" in admin.fails(f"backup restore {place} --all", 1)
    assert "no topic name can match" in admin.fails(f"{run} --exclude {name};hr", 2)
    assert "`oders` of --topics" in admin.fails(f"{run} --topics {name},oders", 1)
    assert [row["topic"] for row in admin(f"backup list {place}")["topics"]] == [name]
    assert "`payrol` of --exclude" in admin.fails(f"{run} --topics {name} --exclude payrol", 0)


def test_purged_records_are_no_failure(admin, name, place):
    topics, run = [f"{name}-repartition", f"{name}-queue"], f"backup run {place} --once --topics {name}-.*"
    for topic in topics:
        do(admin, f"topics create {topic} -p 1")
    do(admin, run)
    for topic, option in zip(topics, ["", "--purged .*-queue"], strict=True):
        produce(admin, topic, ["a", "b"])
        do(admin, f"topics trim {topic} --before 1 --yes")
        do(admin, f"{run} {option}")
    assert [(row["missed_offsets"], row["lag"]) for row in admin(f"backup list {place}")["topics"]] == [(1, 0), (1, 0)]
    assert f"missed offsets of {name}-queue-0" in admin.run(f"backup verify {place}").stdout


def test_an_aborted_record_stays_aborted_if_its_marker_was_missed(node, admin, name, place):
    producer, run = fill(node, admin, name), f"backup run {place} --once --topics {name}"
    do(admin, run)
    producer.abort_transaction(120)
    producer.begin_transaction()
    transactions.write(producer, name, "next")
    producer.commit_transaction(120)
    committed = "--from beginning --isolation-level read_committed"
    eventually(lambda: "next" in values(admin, name, committed))
    do(admin, f"topics trim {name} -p 0 --before 9 --yes")
    admin.fails(run, 1)
    do(admin, f"backup restore {place} {name} --as {name}-copy")
    assert values(admin, f"{name}-copy", committed) == ["a", "b", "c", "committed", "next"]


def test_a_backup_that_lags_is_shown_and_is_restored_only_on_request(user, name, place):
    run, restore = f"backup run {place} --topics {name}", f"backup restore {place} {name} --as {name}-copy --no-acls"
    do(user, f"topics create {name} -p 1")
    produce(user, name, ["a"])
    do(user, f"{run} --once")
    produce(user, name, ["b", "c"])
    with denied(user, "Read", name):
        problems_of(user, run)
    assert f"{name}-0 ends at offset 1 of 3" in user.fails(restore, 1)
    assert len(user(f"backup verify {place}", status=1)["incomplete"]) == 1
    assert [(row["lag"], row["complete"]) for row in user(f"backup list {place} --topic {name}")["partitions"]] == [(2, False)]
    do(user, f"{restore} --allow-incomplete")
    assert values(user, f"{name}-copy") == ["a"]
    assert user(f"{run} --once")["lag"] == 0
    assert "was restored while the backup was not complete" in user.fails(restore, 1)


def test_a_topic_that_is_deleted_before_it_is_read_fails_the_run(user, name, place):
    do(user, f"topics create {name} -p 1")
    produce(user, name, ["a", "b", "c"])
    words = [*user.words, *f"backup run {place} --once --topics {name}".split()]
    with denied(user, "Read", name), subprocess.Popen(words, stderr=subprocess.PIPE, text=True) as running:
        assert "TOPIC_AUTHORIZATION_FAILED" in running.stderr.readline()
        delete(user, name)
        assert "deleted the topic before 3 of its offsets" in running.stderr.read()
    assert running.returncode == 1
    assert "generation 1 has ended and is not complete" in user(f"backup verify {place}")["warnings"][0]


def test_a_restored_topic_has_the_defaults_of_its_source(admin, name, place, new_broker):
    source = Command(new_broker(settings={"log.cleanup.policy": "compact", "log.retention.ms": "-1"}).start().bootstrap, "--timeout", "60s")
    do(source, f"topics create {name} -p 1")
    do(source, f"backup run {place} --once")
    assert "cleanup.policy=compact is set" in admin.fails(f"backup restore {place} --all", 0)
    configs = admin(f"topics describe {name}")[0]["configs"]
    assert {key: value for key, value in configs.items() if "mirror" not in key} == {"cleanup.policy": "compact", "retention.ms": "-1"}


def test_a_backup_of_743f2ae5_is_restored_whole(admin, place):
    place.mkdir()
    subprocess.run(["tar", "-xf", REPO / "tools/cli/tests/released/backup.tar.xz", "-C", place], check=True)
    location = f"{place}/backup --key-file {place}/backup.keys"
    assert admin(f"backup verify {location}")["damage"] == []
    assert "the replication factor is 1 instead of 2" in admin.fails(f"backup restore {location} --all", 0)
    for topic, partition in (("orders", 0), ("orders", 1), ("stock", 0)):
        read = do(admin, f"consume {topic} -p {partition} --from beginning --exit -f json --isolation-level read_committed")
        written = (place / f"{topic}-{partition}.jsonl").read_text()
        for found, wanted in zip(read.splitlines(), written.splitlines(), strict=True):
            assert json.loads(found).items() >= json.loads(wanted).items()
    assert admin("topics describe stock")[0]["configs"]["cleanup.policy"] == "compact"
    assert [row["committed"] for row in admin("groups describe readers")["offsets"]] == [5]
    eventually(lambda: [row["principal"] for row in admin("acls list --topic orders")] == ["User:billing"])


def test_a_continuous_backup_merges_small_objects(admin, name, place):
    run = f"backup run {place} --topics {name}"
    do(admin, f"topics create {name} -p 1")
    for number in range(16):
        produce(admin, name, [number])
        do(admin, f"{run} --once")
    with subprocess.Popen([*admin.words, *f"{run} --interval 10ms".split()], stdout=subprocess.DEVNULL) as running:
        try:
            eventually(lambda: len(list(place.glob(f"topics/{name}/1/0/*"))) == 1)
        finally:
            running.terminate()
    do(admin, f"backup restore {place} {name} --as {name}-copy")
    assert values(admin, f"{name}-copy") == [str(number) for number in range(16)]


@pytest.mark.whole
def test_an_unreachable_bucket_names_the_proxy_that_is_not_read(monkeypatch):
    server = s3.Memory()
    location = bucket_of(server, monkeypatch)
    server.shutdown()
    monkeypatch.setenv("HTTPS_PROXY", f"http://127.0.0.1:{server.port}")
    with server:
        assert "HTTPS_PROXY is not read" in Command(None, "--timeout", "100ms").run(f"backup list {location}").stderr


@pytest.mark.parametrize("way", ["direct", "http", "https"])
def test_s3_without_conditions_and_with_a_proxy_a_virtual_host_and_sse(admin, name, place, monkeypatch, way):
    authority = Authority(place)
    server = s3.Memory(authority.sign("s3", "/CN=s3", f"DNS:{s3.BUCKET}.localhost"))
    for variable in [variable for variable in os.environ if variable.startswith("AWS_")]:
        monkeypatch.delenv(variable)
    for variable, value in (("AWS_ACCESS_KEY_ID", s3.ACCESS_KEY), ("AWS_SECRET_ACCESS_KEY", s3.SECRET_KEY), ("SSL_CERT_FILE", authority.certificate)):
        monkeypatch.setenv(variable, str(value))
    port = server.server_port
    proxied = f"{way}://localhost:{port} --s3-virtual-host --s3-proxy http://a:b%40+@127.0.0.1:{port} --s3-sse aws:kms --s3-sse-kms-key-id k"
    location = f"s3://{s3.BUCKET}/p --s3-endpoint {f'http://127.0.0.1:{port}' if way == 'direct' else proxied}"
    do(admin, f"topics create {name} -p 1")
    produce(admin, name, ["a"])
    assert "does not support If-None-Match" in admin.fails(f"backup run {location} --once --topics {name}", 0)
    do(admin, f"backup restore {location} {name} --as {name}-copy")
    server.shutdown()
    assert values(admin, f"{name}-copy") == ["a"]
    assert "p/latest" in server.objects
    assert len(server.client_ports) < len(server.requests) / 2
    if way != "direct":
        writes = [headers for method, _, headers in server.requests if method == "PUT"]
        sse = "x-amz-server-side-encryption"
        assert {(it["host"], it[sse], it[f"{sse}-aws-kms-key-id"]) for it in writes} == {(f"{s3.BUCKET}.localhost:{port}", "aws:kms", "k")}
        assert server.requests[0][2]["proxy-authorization"] == "Basic YTpiQCs="
        assert ("proxy-authorization" in writes[0]) == (way == "http")


@pytest.mark.whole
def test_a_restore_gets_past_a_frozen_broker_with_all_replicas(run_folder, name, place):
    settings = {"offsets.topic.num.partitions": "1", "offsets.topic.replication.factor": "3"}
    site = Site(run_folder / name, None, ["controller", "broker", "broker", "broker"], settings)
    site.set_up(list(site.hosts.values()))
    command = Command(site.brokers[-1].bootstrap, "--timeout", "60s")
    try:
        eventually(lambda: command.run(f"topics create {name} -p 3 -r 3").returncode == 0)
        produce(command, name, ["a", "b"])
        assert values(command, name, f"--from beginning --group {name} -n 1") == ["a"]
        do(command, f"backup run {place} --once")
        site.brokers[0].pause()
        for copy in ("frozen", "fenced"):
            do(Command(site.brokers[-1].bootstrap, "--timeout", "5s"), f"backup restore {place} {name} --as {copy}")
            assert [len(row["replicas"]) for row in command(f"topics describe {copy}")[0]["partitions"]] == [3, 3, 3]
            assert values(command, copy, f"--group {name}") == ["b"]
    finally:
        site.brokers[0].go_on()
        site.close()


@pytest.mark.whole
def test_a_backup_follows_leaders_and_a_killed_restore_continues(run_folder, name, place):
    site = Site(run_folder / name, None, ["controller", "broker", "broker", "broker"], {"offsets.topic.num.partitions": "1"})
    site.set_up(list(site.hosts.values()))
    command = Command(site.brokers[-1].bootstrap, "--timeout", "60s")
    started = []

    def start(line):
        started.append(subprocess.Popen([*command.words, *line.split()], stdout=subprocess.DEVNULL))
        return started[-1]

    def records():
        done = command.run(f"backup list {place} --json")
        return json.loads(done.stdout)["topics"][0]["records"] if done.returncode == 0 else 0

    def write(start):
        do(command, f"produce {name} -K :", "".join(f"{number}:{number}\n" for number in range(start, start + 500)))
        eventually(lambda: records() == start + 500)

    try:
        eventually(lambda: command.run(f"topics create {name} -p 12 -r 3").returncode == 0)
        running = start(f"backup run {place} --interval 200ms")
        write(0)
        site.brokers[0].kill()
        write(500)
        site.brokers[0].start()
        command("cluster health --wait")
        write(1000)
        running.terminate()
        assert running.wait() == 0

        restore = f"backup restore {place} {name} --as copy"
        running = start(restore)
        eventually(lambda: command.run("consume copy --from beginning --exit").stdout)
        running.kill()
        do(command, restore)
        for partition in range(12):
            options = f"--from beginning -p {partition} -f full"
            assert values(command, "copy", options) == values(command, name, options)
    finally:
        for process in started:
            process.kill()
            process.wait()
        site.close()


@pytest.mark.whole
def test_the_last_manifest_and_a_restore_do_without_a_broker_that_has_just_died(run_folder, name, place):
    settings = {"offsets.topic.num.partitions": "1", "offsets.topic.replication.factor": "3"}
    site = Site(run_folder / name, None, ["controller", "broker", "broker", "broker"], settings)
    site.set_up(list(site.hosts.values()))
    command = Command(site.brokers[-1].bootstrap, "--timeout", "60s")
    try:
        eventually(lambda: command.run(f"topics create {name} -p 12 -r 3").returncode == 0)
        produce(command, name, ["a"])
        assert values(command, name, f"--from beginning --group {name}") == ["a"]
        words = [*command.words, *f"backup run {place} --interval 1h --no-acls".split()]
        with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as running:
            try:
                assert "Wrote manifest" in running.stdout.readline()
                do(command, f"configs set --topic {name} segment.ms=7777777")
                eventually(lambda: "segment.ms" in command(f"topics describe {name}")[0]["configs"])
                site.brokers[0].kill()
                assert any("cannot be reached" in line for line in running.stderr)
            finally:
                running.terminate()
            running.stderr.close()  # The next problem cannot be printed, which must not cost the last manifest.
        assert running.returncode == 0
        do(command, f"backup restore {place} {name} --as copy")
        assert command("topics describe copy")[0]["configs"]["segment.ms"] == "7777777"
    finally:
        site.close()


@pytest.mark.jvm
def test_a_backup_of_apache_kafka_is_restored(node, admin, name, place, new_broker):
    kafka = new_broker(kind=brokers.Kafka).start()
    source = Command(kafka.bootstrap, "--timeout", "60s")
    _open = fill(kafka, source, name)
    assert values(source, name, f"--from beginning --group {name} -n 2") == ["a", "b"]
    do(source, f"backup run {place} --once")
    produce(source, name, ["later"])
    do(source, f"backup run {place} --once")
    admin(f"backup restore {place} --all")
    assert batches(node, name)[:-2] == batches(kafka, name)
    assert values(admin, name, f"--group {name} --isolation-level read_committed") == ["c", "committed", "later"]
    assert "another location" in admin.fails(f"backup run {place} --once", 2)


@pytest.mark.whole
@pytest.mark.timeout(600)
def test_s3_with_faults_encryption_and_paged_listings(node, admin, name, s3_server, monkeypatch):
    authority = Authority(node.folder / "s3")
    proxy = s3.Proxy(s3_server.port, authority.sign("proxy", "/CN=proxy", "IP:127.0.0.1"))
    for variable in [variable for variable in os.environ if variable.startswith("AWS_")]:
        monkeypatch.delenv(variable)
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.certificate))
    keys, credentials = node.folder / "backup.keys", node.folder / "credentials"
    keys.write_text("key.0000002a = AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=\n")
    credentials.write_text(f"[default]\r\naws_access_key_id = {s3.ACCESS_KEY}\r\naws_secret_access_key = {s3.SECRET_KEY}\r\n")
    server = f"--s3-endpoint https://127.0.0.1:{proxy.server_port} --key-file {keys}"
    place = f"s3://{s3.BUCKET}/site=a/b {server} --s3-credentials {credentials}"
    directory = f"site=a/b/topics/{name}/1/0"

    assert "needs credentials" in admin.fails(f"backup list s3://{s3.BUCKET} {server}", 2)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", s3.ACCESS_KEY)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    assert "SignatureDoesNotMatch" in admin.fails(f"backup list s3://{s3.BUCKET} {server}", 1)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", s3.SECRET_KEY)
    assert "has no backup" in admin.fails(f"backup list s3://{s3.BUCKET} {server}", 2)
    assert "NoSuchBucket" in admin.fails(f"backup list s3://other {server}", 1)
    proxy.faults = itertools.repeat("slow down")
    assert "SlowDown" in admin.fails(f"backup list {place}", 1)

    do(admin, f"topics create {name} -p 1")
    written = []
    for fault in ("slow down", "no request", "no response", "half"):
        proxy.faults = itertools.cycle([fault, ""])
        written += [f"SECRET-{len(written) + index}-{'x' * 1000}" for index in range(2500)]
        produce(admin, name, written[-2500:])
        do(admin, f"backup run {place} --once --topics {name}")
    assert admin(f"backup verify {place}")["segments"] == 4
    admin(f"backup restore {place} {name} --as {name}-copy")
    assert values(admin, f"{name}-copy") == written
    segments = s3_server.names(directory)
    assert b"SECRET" not in s3_server.request("GET", f"{directory}/{segments[0]}")[1]

    # More objects than one page of a listing has, as killed writers leave them.
    proxy.faults = iter(())
    for offset in range(1, 1100):
        s3_server.request("PUT", f"{directory}/{offset:020}.0.log", b"left")
    do(admin, f"topics trim {name} --before 2500 --yes")
    do(admin, f"backup run {place} --once --topics {name} --expire-after 0s")
    assert any("continuation-token" in target for target in proxy.targets)
    assert s3_server.names(directory) == segments[1:]

    s3_server.request("DELETE", f"{directory}/{segments[2]}")
    assert [row["object"] for row in admin(f"backup verify {place}", status=5)["damage"]] == [f"topics/{name}/1/0/{segments[2]}"]

    # The server refuses the second manifest with one number.
    first = subprocess.Popen([*admin.words, *f"backup run {place} --topics {name} --interval 1h".split()], stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    try:
        assert b"Wrote manifest" in first.stdout.readline()
        do(admin, f"backup run {place} --once --topics {name}")
    finally:
        first.terminate()
    assert b"another process" in first.communicate()[1]
    proxy.shutdown()
