"""Topics that check their records against the schema registry (docs/schema-registry.md)."""

import json
import urllib.request

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from harness.broker import Kafka, chosen
from harness.places import free_port
from harness.until import HANG_SECONDS

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Kafka has no schema registry")

NOTE = {"type": "object", "properties": {"note": {"type": "string"}}}


def register(port, subject, schema):
    """Returns the bytes before each value."""
    body = json.dumps({"schemaType": "JSON", "schema": json.dumps(schema)}).encode()
    request = urllib.request.Request(f"http://127.0.0.1:{port}/subjects/{subject}/versions", body, {"Content-Type": "application/json"})
    with urllib.request.urlopen(request, timeout=HANG_SECONDS) as response:
        return b"\0" + json.load(response)["id"].to_bytes(4)


def produce(broker, topic, *values, **settings):
    """Sends each value as a batch of its own. Returns the names of the errors."""
    errors = []
    producer = Producer({"bootstrap.servers": broker.bootstrap, "log_level": 0, "batch.num.messages": 1} | settings)
    for value in values:
        producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error and error.name()))
    assert producer.flush(HANG_SECONDS) == 0
    return errors


def test_a_topic_reports_or_refuses_what_does_not_fit(new_broker):
    port, metrics = free_port(), free_port()
    broker = new_broker(settings={"flowstone.registry.listener": f"127.0.0.1:{port}", "flowstone.metrics.listener": f"127.0.0.1:{metrics}"})
    broker.start()
    admin = AdminClient({"bootstrap.servers": broker.bootstrap, "log_level": 0})
    topics = [NewTopic(mode, 1, 1, config={"flowstone.value.validation": mode}) for mode in ("report", "refuse")]
    for created in admin.create_topics(topics).values():
        created.result(HANG_SECONDS)
    assert produce(broker, "refuse", b"\0\0\0\0\1{}") == ["INVALID_RECORD"], "there is no schema yet"

    framing = register(port, "refuse-value", NOTE)
    assert register(port, "report-value", NOTE) == framing
    good, large, bad = (framing + json.dumps({"note": note}).encode() for note in ("a", "a" * 500_000, 987654321))
    assert produce(broker, "report", good, bad, b"plain") == [None] * 3
    for codec in "none", "zstd":
        assert produce(broker, "refuse", good, bad, None, large, **{"compression.type": codec}) == [None, "INVALID_RECORD", None, None]
    with urllib.request.urlopen(f"http://127.0.0.1:{metrics}/metrics", timeout=HANG_SECONDS) as response:
        page = response.read().decode()
    assert 'flowstone_topic_invalid_records_total{topic="report"} 2\n' in page
    assert 'flowstone_topic_invalid_records_total{topic="refuse"} 3\n' in page
    log = broker.log.read_text()
    assert "accepted a batch" in log
    assert "field note" in log
    assert "987654321" not in log

    # A broker without the REST API reads the schemas for the first batch that needs them.
    broker.stop()
    broker.settings["flowstone.registry.listener"] = ""
    broker.start()
    numbered = [framing + json.dumps({"note": f"after {number}"}).encode() for number in range(20)]
    assert produce(broker, "refuse", *numbered, bad, **{"enable.idempotence": True}) == [None] * 20 + ["INVALID_RECORD"]
