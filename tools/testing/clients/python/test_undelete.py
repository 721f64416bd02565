"""`flowstone topics undelete`."""

import json

import pytest
from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient
from harness.broker import Kafka, chosen
from harness.cluster import Cluster
from harness.command import Command
from harness.transactions import begin, read, write
from harness.until import HANG_SECONDS, until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Apache Kafka has no undelete")

KEEP = {"flowstone.undelete.ms": "3600000", "flowstone.undelete.free.percent": "0", "group.initial.rebalance.delay.ms": "0"}


def folders(broker, topic):
    return list(broker.data.glob(f"{topic}-*"))


def next_values(consumer, count):
    return [until(lambda: (record := consumer.poll(0.2)) and not record.error() and record.value(), HANG_SECONDS) for _ in range(count)]


def test_clients_go_on_after_an_undelete(new_broker, tmp_path):
    broker = new_broker(settings=KEEP | {"flowstone.audit.dir": str(tmp_path)}).start()
    flowstone = Command(broker.bootstrap, "--timeout", "60s")
    topic_id = flowstone("topics create orders -p 2 -c cleanup.policy=compact")["id"]
    client = {"bootstrap.servers": broker.bootstrap, "log_level": 0, "reconnect.backoff.max.ms": 200}
    producer = Producer(client | {"enable.idempotence": True})
    group = client | {"group.id": "g", "auto.offset.reset": "earliest", "enable.auto.commit": False}

    def send(*values):
        errors = []
        for value in values:
            producer.produce("orders", value, key=value, partition=0, on_delivery=lambda error, _: errors.append(error))
        assert (producer.flush(HANG_SECONDS), any(errors)) == (0, False)

    send(b"a", b"b", b"c")
    consumer = Consumer(group)
    consumer.subscribe(["orders"])
    assert next_values(consumer, 2) == [b"a", b"b"]
    consumer.commit(asynchronous=False)
    consumer.close()

    assert "`flowstone topics undelete orders` brings it back until" in flowstone.run("topics delete orders").stderr
    broker.kill()
    broker.start()
    (listed,) = flowstone("topics undelete --list")
    assert (listed["topic"], listed["id"], listed["partitions"], listed["state"]) == ("orders", topic_id, 2, "kept")
    assert flowstone("topics undelete orders --dry-run")["bytes"] == listed["bytes"] > 0
    assert flowstone("topics list") == []
    assert flowstone("topics undelete orders")["id"] == topic_id

    assert flowstone("topics describe orders")[0]["configs"] == {"cleanup.policy": "compact"}
    until(lambda: len(producer.list_topics("orders", HANG_SECONDS).topics["orders"].partitions) == 2)
    send(b"d")
    consumer = Consumer(group)
    consumer.subscribe(["orders"])
    assert next_values(consumer, 2) == [b"c", b"d"]
    consumer.close()
    assert flowstone("topics undelete --list") == []
    broker.stop()
    lines = [json.loads(line) for file in tmp_path.glob("*") if file.is_file() for line in file.read_text().splitlines() if "undelete=" in line]
    assert len(lines) == 1
    assert f"undelete={topic_id}" in json.dumps(lines)


def test_an_undelete_says_what_is_missing(new_broker):
    broker = new_broker(settings=KEEP).start()
    flowstone = Command(broker.bootstrap, "--timeout", "60s")

    def create_and_delete(topic):
        topic_id = flowstone(f"topics create {topic}")["id"]
        flowstone.run(f"produce {topic}", f"{topic_id}\n")
        flowstone(f"topics delete {topic}")
        return topic_id

    first, second = create_and_delete("twice"), create_and_delete("twice")
    assert "Choose one with --id" in flowstone.fails("topics undelete twice", 1)
    flowstone(f"topics undelete twice --id {first}")
    assert flowstone.run("consume twice --from beginning --exit").stdout == f"{first}\n"
    assert "A new topic has the name" in flowstone.fails(f"topics undelete twice --id {second}", 4)

    create_and_delete("robbed")
    (segment,) = folders(broker, "robbed")[0].glob("*.log")
    segment.unlink()
    assert "No running broker has all records of partition 0" in flowstone.fails("topics undelete robbed", 4)

    create_and_delete("crowded")
    flowstone.run("configs set --brokers flowstone.undelete.free.percent=100").check_returncode()
    until(lambda: not folders(broker, "crowded"))
    assert "had less free disk space" in flowstone.fails("topics undelete crowded", 4)

    flowstone.run("configs set --brokers flowstone.undelete.ms=0").check_returncode()
    flowstone("topics create gone")
    assert flowstone.run("topics delete gone").stderr == ""
    assert "no such deleted topic is kept" in flowstone.fails("topics undelete gone", 1)
    assert flowstone("topics undelete --list") == []


def test_transactions_that_end_while_the_topic_is_deleted_keep_their_results(new_broker):
    broker = new_broker(settings=KEEP).start()
    flowstone = Command(broker.bootstrap, "--timeout", "60s")
    flowstone("topics create orders")
    producers = {name: begin(broker.bootstrap, name) for name in ("aborted", "committed", "open")}
    for name, producer in producers.items():
        write(producer, "orders", name)
    flowstone("topics delete orders")
    producers["aborted"].abort_transaction(HANG_SECONDS)
    producers["committed"].commit_transaction(HANG_SECONDS)
    assert [row["state"] for row in flowstone("transactions list")] == ["PrepareAbort", "PrepareCommit", "Ongoing"]
    assert "orders has open transactions" in flowstone.run("topics undelete orders").stderr
    producers["open"].commit_transaction(HANG_SECONDS)
    until(lambda: len(producers["aborted"].list_topics("orders", HANG_SECONDS).topics["orders"].partitions) == 1)
    producers["aborted"].begin_transaction()
    write(producers["aborted"], "orders", "next")
    producers["aborted"].commit_transaction(HANG_SECONDS)
    until(lambda: read(broker.bootstrap, "orders") == ["committed", "open", "next"], HANG_SECONDS)


def test_who_may_not_delete_a_topic_may_not_undelete_it(new_broker):
    acls = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "allow.everyone.if.no.acl.found": "true"}
    flowstone = Command(new_broker(settings=KEEP | acls).start().bootstrap, "--timeout", "60s")
    flowstone("topics create orders")
    flowstone("topics delete orders")
    flowstone("acls add --principal User:ANONYMOUS --operation Create --topic orders")
    flowstone("acls add --principal User:ANONYMOUS --operation Alter --cluster")
    assert "TOPIC_AUTHORIZATION_FAILED" in flowstone.run("topics undelete orders").stderr
    flowstone("acls add --principal User:ANONYMOUS --operation Delete --topic orders")
    flowstone("topics undelete orders")


@pytest.mark.whole
@pytest.mark.parametrize("end", ["stop", "kill"])
def test_a_broker_that_ends_while_it_closes_the_logs_loses_no_record(new_broker, end):
    broker = new_broker(settings=KEEP).start()
    flowstone = Command(broker.bootstrap, "--timeout", "120s")
    flowstone("topics create wide -p 300")
    producer = Producer({"bootstrap.servers": broker.bootstrap, "log_level": 0})
    for _ in range(3):
        for partition in range(300):
            producer.produce("wide", b"record", partition=partition)
        assert producer.flush(HANG_SECONDS) == 0
    admin = AdminClient({"bootstrap.servers": broker.bootstrap, "log_level": 0})
    admin.delete_topics(["wide"])["wide"].result()
    getattr(broker, end)()
    broker.start()
    flowstone("topics undelete wide")
    assert [partition["end"] for partition in flowstone("topics describe wide")[0]["partitions"]] == [3] * 300


@pytest.mark.whole
def test_a_crashed_broker_that_is_not_fenced_yet_only_delays_the_undelete(tmp_path):
    cluster = Cluster(tmp_path, settings=KEEP | {"flowstone.broker.disconnect.grace.ms": "60000"})
    try:
        cluster.start()
        flowstone = Command(cluster.brokers[1].bootstrap, "--timeout", "60s")
        flowstone("topics create orders")
        flowstone.run("produce orders", "record\n").check_returncode()
        cluster.brokers[0].kill()
        assert " until " in flowstone.run("topics delete orders").stderr
        flowstone("topics undelete orders")
        assert flowstone.run("consume orders --from beginning --exit").stdout == "record\n"
    finally:
        cluster.close()


@pytest.mark.whole
def test_a_broker_that_hangs_only_delays_the_undelete(tmp_path):
    cluster = Cluster(tmp_path, settings=KEEP | {"broker.session.timeout.ms": "6000"})
    try:
        cluster.start()
        flowstone = Command(cluster.brokers[1].bootstrap, "--timeout", "20s")
        flowstone("topics create orders")
        flowstone.run("produce orders", "record\n").check_returncode()
        flowstone("topics delete orders")
        cluster.brokers[0].pause()
        flowstone("topics undelete orders")
        assert flowstone.run("consume orders --from beginning --exit").stdout == "record\n"
    finally:
        cluster.close()
