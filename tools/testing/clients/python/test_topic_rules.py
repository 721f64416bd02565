"""The cluster's rules for topics, with librdkafka and the command. Apache Kafka has Java policies instead."""

import json

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions, NewTopic
from harness import transactions
from harness.broker import Kafka, chosen
from harness.command import PATIENT, Command
from harness.mirror import Mirror
from harness.site import Site
from harness.until import HANG_SECONDS, eventually, until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="the rules are Flowstone's")

RULES = {
    "name.pattern": "team[.].+",
    "max.partitions": "2",
    "min.replicas": "2",
    "min.insync.replicas": "2",
    "max.retention.ms": "86400000",
    "min.durability": "written",
}
GOOD = {"min.insync.replicas": "2", "retention.ms": "3600000"}
BAD = "-p 3 -r 1 -c retention.ms=-1 -c flowstone.durability=memory"
SETTINGS = {"flowstone.undelete.ms": "600000"}


def set_rules(flowstone):
    flowstone("configs set --brokers " + " ".join(f"flowstone.topic.rule.{rule}={value}" for rule, value in RULES.items()))


@pytest.fixture(scope="module")
def site(run_folder):
    """A controller and two brokers, so that each request is forwarded. The topics `old` and `gone` are older than the rules."""
    site = Site(run_folder / "topic-rules", None, ["controller", "broker", "broker"], SETTINGS)
    try:
        site.set_up(list(site.hosts.values()))
        flowstone = Command(site.brokers[0].bootstrap, *PATIENT)
        until(lambda: sum(not row["fenced"] for row in flowstone("cluster brokers")) == 2)
        for topic in ("old", "gone"):
            flowstone(f"topics create {topic} {BAD}")
        set_rules(flowstone)
        yield site
    finally:
        site.close()


@pytest.fixture
def flowstone(site):
    return Command(site.brokers[0].bootstrap, *PATIENT)


@pytest.fixture
def admin(site):
    return AdminClient({"bootstrap.servers": site.brokers[0].bootstrap, "socket.timeout.ms": HANG_SECONDS * 1000})


def named(text):
    return [rule for rule, value in RULES.items() if f"flowstone.topic.rule.{rule}={value}" in text]


def broken(futures):
    """For each part of a request, the rules that its error names."""
    found = []
    for future in futures.values():
        try:
            future.result()
            found.append([])
        except KafkaException as failure:
            error = failure.args[0]
            if error.code() != KafkaError.POLICY_VIOLATION:
                raise
            found.append(named(error.str()))
    return found


def change(admin, topic, key, value):
    operation = AlterConfigOpType.DELETE if value is None else AlterConfigOpType.SET
    resource = ConfigResource("topic", topic, incremental_configs=[ConfigEntry(key, value, incremental_operation=operation)])
    return broken(admin.incremental_alter_configs([resource]))[0]


@pytest.mark.filterwarnings("ignore:alter_configs has been deprecated")
def test_each_way_to_create_or_change_a_topic_is_judged(admin, flowstone):
    wild = NewTopic("wild", 200, 1, config={"retention.ms": "-1", "flowstone.durability": "memory"})
    assert broken(admin.create_topics([wild, NewTopic("team.a", 1, 2, config=GOOD)])) == [list(RULES), []]
    assert broken(admin.create_topics([wild], validate_only=True)) == [list(RULES)]
    assert broken(admin.create_partitions([NewPartitions("team.a", 3)])) == [["max.partitions"]]
    assert broken(admin.create_partitions([NewPartitions("team.a", 2)])) == [[]]
    assert change(admin, "team.a", "flowstone.durability", "memory") == ["min.durability"]
    assert change(admin, "team.a", "retention.ms", None) == ["max.retention.ms"]
    assert broken(admin.alter_configs([ConfigResource("topic", "team.a", {"retention.ms": "1000"})])) == [["min.insync.replicas"]]
    until(lambda: flowstone.run("topics describe team.a").returncode == 0)
    refusal = flowstone.fails("partitions move team.a --replicas 2 --yes", 4)
    assert ("POLICY_VIOLATION" in refusal, named(refusal)) == (True, ["min.replicas"])


def test_a_topic_is_not_created_automatically_with_defaults_that_break_a_rule(site):
    def reasons():
        """The producer may ask any broker, and asks again."""
        lines = (line for broker in site.brokers for line in broker.log.read_text().splitlines())
        return [line for line in lines if "cannot auto-create a topic: Topic 'team.auto'" in line]

    producer = Producer({"bootstrap.servers": site.brokers[0].bootstrap, "log_level": 0})
    producer.produce("team.auto", b"x")
    until(reasons, what="the reason in the log")
    assert named(reasons()[0]) == ["min.replicas", "min.insync.replicas", "max.retention.ms"]
    assert "team.auto" not in producer.list_topics(timeout=HANG_SECONDS).topics
    producer.purge()


def test_old_topics_and_those_of_the_cluster_keep_working(site, admin, flowstone):
    bootstrap = site.brokers[0].bootstrap
    assert change(admin, "old", "segment.ms", "60000") == []
    (replicas,) = (it["replicas"] for it in flowstone("topics describe old")[0]["partitions"] if it["partition"] == 0)
    flowstone(f"partitions move old -p 0 --replicas {5 - replicas[0]} --wait")

    producer = transactions.begin(bootstrap, "writer")
    transactions.write(producer, "old", "in a transaction")
    producer.commit_transaction(HANG_SECONDS)
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "readers"})
    consumer.commit(offsets=[TopicPartition("old", 0, 1)], asynchronous=False)
    consumer.close()

    repartition = NewTopic("App-KSTREAM-0000000003-repartition", 3, 2, config=GOOD | {"retention.ms": "-1"})
    assert broken(admin.create_topics([repartition])) == [[]]

    flowstone("topics delete gone")
    eventually(lambda: flowstone.run("topics undelete gone").returncode == 0)
    flowstone("topics delete gone")


def test_doctor_lists_the_topics_that_break_a_rule(flowstone):
    printed = flowstone.run("doctor --json").stdout
    found = [row["found"] for row in json.loads(printed) if (row["check"], row["state"]) == ("topic rules", "warning")]
    assert sorted(rule for text in found if " old (" in text for rule in named(text)) == sorted(RULES)
    assert not any(topic in text for text in found for topic in ("team.a", "__consumer_offsets", "-repartition"))


def test_a_backup_is_restored(flowstone, tmp_path):
    flowstone.run("produce old -p 2", "kept\n").check_returncode()
    flowstone.run(f"backup run {tmp_path} --topics old --once").check_returncode()
    restored = flowstone.run(f"backup restore {tmp_path} old --as restored")
    assert restored.returncode == 0, restored.stderr
    assert "kept" in flowstone.run("consume restored --from beginning --exit").stdout


def test_a_mirror_copies_and_promotes_a_topic(site, flowstone, new_broker, tmp_path):
    source = new_broker().start()
    there = Command(source.bootstrap, *PATIENT)
    there(f"topics create orders {BAD}")
    there.run("produce orders", "copied\n").check_returncode()
    clusters = {"a": {"bootstrap.servers": source.bootstrap}, "b": {"bootstrap.servers": site.brokers[0].bootstrap}}
    mirror = Mirror(tmp_path / "mirror.properties", clusters, {"a->b.enabled": "true", "mode": "exact", "topics": "orders"})
    mirror.start()
    try:
        eventually(lambda: flowstone.run("consume a.orders --from beginning --exit").stdout == "copied\n")
        promoted = mirror.cli.run(f"promote -c {mirror.file} --all --yes")
        assert promoted.returncode == 0, promoted.stderr
    finally:
        mirror.stop()
    assert "POLICY_VIOLATION" not in mirror.log.read_text()
    flowstone.run("produce a.orders", "written\n").check_returncode()


def test_the_migration_check_points_to_the_rules(site, flowstone, tmp_path):
    file = tmp_path / "server.properties"
    file.write_text(site.brokers[0].properties.read_text() + "create.topic.policy.class.name=com.example.Policy\n")
    (refused,) = (row["found"] for row in flowstone(f"migration check -c {file}", status=1) if "create.topic.policy" in row["found"])
    assert "flowstone.topic.rule.* set rules for topics, see docs/topic-rules.md" in refused
