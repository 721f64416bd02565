"""A directory that Apache Kafka 4.4 has formatted, with the clients and tools of 4.4."""

import subprocess

import pytest
from harness.broker import Flowstone, kafka_command
from harness.command import Command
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
    kafka = [word.replace(str(KAFKA_LIBS), str(KAFKA_4_4_LIBS)) for word in kafka_command(node.properties)]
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
