"""A directory that Apache Kafka 4.4 has formatted, with the clients and tools of 4.4."""

import subprocess

import pytest
from confluent_kafka import Producer
from harness import dead_letters
from harness.broker import Flowstone, kafka_command
from harness.command import PATIENT, Command
from harness.places import KAFKA_4_4_LIBS, KAFKA_LIBS
from harness.tools import LOGGING, MAINS, QUICK_START
from harness.until import HANG_SECONDS, until
from harness.word_count import PARTITIONS, WordCount

SETTINGS = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "allow.everyone.if.no.acl.found": "true"}
pytestmark = [pytest.mark.jvm, pytest.mark.timeout(900)]


def tool(name, *words):
    """All that a tool of Kafka 4.4 prints."""
    command = ["java", *QUICK_START, LOGGING, "-cp", f"{KAFKA_4_4_LIBS}/*", MAINS[name], *map(str, words)]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=HANG_SECONDS, check=False).stdout


def kafka_4_4(node):
    return [word.replace(str(KAFKA_LIBS), str(KAFKA_4_4_LIBS)) for word in kafka_command(node.properties)]


@pytest.fixture(scope="module")
def node(run_folder):
    node = Flowstone(run_folder / "kafka-4.4", settings=SETTINGS, properties=True)
    assert "4.4-IV2" in tool("kafka-storage", "format", "-t", "MkU3OEVBNTcwNTJENDM2Qk", "-c", node.properties, "--standalone")
    yield node.start()
    node.close()


def test_an_acl_applies_to_a_range_of_addresses(node):
    admin = Command(node.bootstrap)
    for topic, hosts in ("near", "127.0.0.0/8"), ("far", "192.0.2.0/24"):
        admin(f"topics create {topic}")
        admin(f"acls add --principal User:ANONYMOUS --host {hosts} --operation All --topic {topic}")
    until(lambda: "AUTHORIZATION" in admin.run("topics describe far").stderr, HANG_SECONDS, "the denial")
    admin("topics describe near")
    assert "CIDR" in admin.run("acls add --principal User:ANONYMOUS --host 192.0.2.0/33 --operation All --topic far").stderr


def test_a_controller_that_is_not_registered_cannot_be_unregistered(node):
    assert "not currently registered" in tool("kafka-cluster", "unregister-controller", "--bootstrap-server", node.bootstrap, "--id", 9)


def test_kafka_goes_on_with_a_streams_group(node, run_folder):
    """These clients use ApiVersions 5, TxnOffsetCommit 6, DeleteGroups 3, and version 1 of the streams APIs."""
    for topic in "lines", "counts":
        Command(node.bootstrap)(f"topics create app-{topic} --partitions {PARTITIONS}")
    app = WordCount(run_folder, node.bootstrap, "app", "streams", KAFKA_4_4_LIBS)
    flowstone = node.command()
    kafka = kafka_4_4(node)
    try:
        for command in kafka, flowstone, None:
            app.send(30)
            app.check_output()
            if command:
                node.process.terminate()
                node.process.wait(HANG_SECONDS)
                node.command = command.copy
                node.start()
        app.stop()
    finally:
        app.kill()
    assert "Empty" in tool("kafka-streams-groups", "--bootstrap-server", node.bootstrap, "--describe", "--group", "app", "--state")
    assert "successful" in tool("kafka-streams-groups", "--bootstrap-server", node.bootstrap, "--delete", "--group", "app")


@pytest.mark.parametrize("program", ["flowstone", "kafka"])
def test_rejected_and_exhausted_records_get_dead_letters(new_broker, program):
    node = new_broker(kind=Flowstone, properties=True, settings={"errors.deadletterqueue.auto.create.topics.enable": "true"})
    tool("kafka-storage", "format", "-t", "MkU3OEVBNTcwNTJENDM2Qk", "-c", node.properties, "--standalone")
    if program == "kafka":
        node.command = kafka_4_4(node).copy
    admin, producer = Command(node.start().bootstrap, *PATIENT), Producer({"bootstrap.servers": node.bootstrap})
    admin("topics create jobs --partitions 4")
    admin("topics create dlq.reject --partitions 2")
    admin("configs set --topic dlq.reject errors.deadletterqueue.group.enable=true max.message.bytes=2000")
    for value in b"small", b"large" * 1000:
        producer.produce("jobs", value, key=b"key", partition=3, headers={"own": b"header"})
    producer.flush(HANG_SECONDS)
    for group, deliveries, config in ("reject", 2, "errors.deadletterqueue.copy.record.enable=true"), ("release", 4, "share.delivery.count.limit=2"):
        admin(f"configs set --group {group} share.auto.offset.reset=earliest errors.deadletterqueue.topic.name=dlq.{group} {config}")
        tool(
            "kafka-console-share-consumer",
            "--bootstrap-server",
            node.bootstrap,
            "--topic",
            "jobs",
            "--group",
            group,
            f"--{group}",
            "--max-messages",
            deliveries,
        )
    first, second = (dead_letters.headers("jobs", 3, offset, "reject", 1, dead_letters.REJECTED) for offset in (0, 1))
    assert dead_letters.read(node.bootstrap, "dlq.reject", 2, partition=1) == [(b"key", b"small", first), (None, None, second)]
    exhausted = [(None, None, dead_letters.headers("jobs", 3, offset, "release", 2, dead_letters.EXHAUSTED)) for offset in (0, 1)]
    assert dead_letters.read(node.bootstrap, "dlq.release", 2) == exhausted
    assert "must not start with '__'" in admin.run("configs set --group reject errors.deadletterqueue.topic.name=__dlq").stderr
