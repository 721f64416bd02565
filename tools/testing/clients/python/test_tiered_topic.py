"""A topic for which an Apache Kafka controller has stored `remote.storage.enable=true`."""

import struct

import pytest
from harness.batch import batch
from harness.broker import Kafka, chosen
from harness.command import Command
from harness.tiered import Bucket, properties_of
from harness.until import until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Apache Kafka serves tiered storage")


def append_topic_config(broker, *texts):
    """Appends a ConfigRecord with this topic, key and value to the metadata log of a stopped node."""
    segment = max((broker.data / "__cluster_metadata-0").glob("*.log"))
    raw, position = segment.read_bytes(), 0
    while position < len(raw):
        base, length, epoch, _, _, _, last = struct.unpack_from(">qiibIhi", raw, position)
        position += 12 + length
    record = bytes([1, 4, 0, 2]) + b"".join(bytes([len(text) + 1]) + text.encode() for text in texts) + b"\0"
    segment.write_bytes(raw + batch([record], base_offset=base + last + 1, leader_epoch=epoch))


def test_a_tiered_replica_stays_offline_until_tiering_is_turned_off(new_broker):
    broker = new_broker().start()
    flowstone = Command(broker.bootstrap, "--timeout", "120s")
    for topic in ("tiered", "local"):
        flowstone(f"topics create {topic} -p 1")
        assert flowstone.run(f"produce {topic}", "a\n").returncode == 0
    broker.stop()
    append_topic_config(broker, "tiered", "remote.storage.enable", "true")

    broker.start()
    assert flowstone.run("consume local --from beginning --exit").stdout == "a\n"
    assert Command(broker.bootstrap, "--timeout", "2s").run("produce tiered", "b\n").returncode != 0
    until(lambda: "partition is offline: the topic has remote.storage.enable=true" in broker.log_tail(200))
    assert "no leader answers" in flowstone.fails("tiered status", 1)

    flowstone("configs set --topic tiered remote.storage.enable=false remote.log.delete.on.disable=true")
    assert flowstone.run("consume tiered --from beginning --exit").stdout == "a\n"


@pytest.mark.whole
def test_an_empty_bucket_is_not_taken_for_the_store_of_an_older_topic(new_broker, s3_server):
    """The topic's segments may be under another prefix, or in the format of another plugin."""
    broker = new_broker().start()
    flowstone = Command(broker.bootstrap, "--timeout", "120s")
    flowstone("topics create tiered -p 1")
    broker.stop()
    append_topic_config(broker, "tiered", "remote.storage.enable", "true")
    broker.settings |= Bucket(s3_server).settings

    broker.start()
    until(lambda: "verify --adopt" in broker.log_tail(200) or s3_server.request("GET", "flowstone-cluster")[0] == 200)
    flowstone(f"tiered verify -c {properties_of(broker)}", status=1)
    assert flowstone("tiered status", status=1)["brokers"][0]["store"] == "failing"
    flowstone(f"tiered verify --adopt -c {properties_of(broker)}")
    until(lambda: flowstone.run("tiered status").returncode == 0)
