"""A key of the file that the cluster's metadata overrides says so at the start."""

import pytest
from harness.broker import Kafka, chosen
from harness.command import PATIENT, Command
from harness.until import until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Kafka does not warn")


def test_each_overridden_key_is_named_with_the_value_in_force(new_broker):
    broker = new_broker(settings={"log.retention.hours": "1", "message.max.bytes": "2000000", "log.segment.bytes": "3000000"}).start()
    flowstone = Command(broker.bootstrap, *PATIENT)
    for line in (
        "configs set --brokers log.retention.ms=7 log.segment.bytes=3000000",
        "configs set --broker 1 message.max.bytes=4000000",
        "topics create orders",
        "groups reset-offsets billing --topic orders --to-earliest --execute",
    ):
        assert flowstone.run(line).returncode == 0
    broker.stop()
    assert "has no effect" not in broker.log.read_text()

    broker.settings |= {"min.insync.replicas": "2", "offsets.topic.replication.factor": "3", "offsets.topic.num.partitions": "9"}
    broker.start()
    warnings = [
        "min.insync.replicas=2 has no effect, because the cluster's dynamic default is 1",
        "log.retention.hours=1 has no effect, because the cluster's dynamic default is 7",
        "message.max.bytes=2000000 has no effect, because its dynamic config is 4000000",
        "offsets.topic.replication.factor=3 has no effect, because __consumer_offsets exists with 1",
        "offsets.topic.num.partitions=9 has no effect, because __consumer_offsets exists with 4",
    ]
    until(lambda: broker.log.read_text().count("has no effect") >= len(warnings))
    broker.stop()
    log = broker.log.read_text()
    assert ([it for it in warnings if it not in log], log.count("has no effect")) == ([], len(warnings))
