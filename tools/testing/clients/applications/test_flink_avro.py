"""Flink's format avro-confluent reads and writes with the broker's schema registry. Needs `setup.sh applications`."""

import json
import subprocess

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import SerializationContext
from harness.application import SECONDS_MAX
from harness.broker import Kafka, chosen
from harness.places import CLIENTS, free_port
from harness.tools import QUICK_START
from harness.until import HANG_SECONDS

pytestmark = [pytest.mark.jvm, pytest.mark.whole, pytest.mark.skipif(chosen() is Kafka, reason="Kafka has no schema registry")]
JARS = CLIENTS / "applications"


def record(name, /, *fields, **types):
    return {"type": "record", "name": name, "fields": [*({"name": key, "type": of} for key, of in types.items()), *fields]}


def test_flink_converts_a_value_with_a_reference(new_broker):
    address = f"127.0.0.1:{free_port()}"
    broker, url = new_broker(settings={"flowstone.registry.listener": address}).start(), f"http://{address}"
    registry = SchemaRegistryClient({"url": url, "timeout": HANG_SECONDS})
    customer, order = record("crm.Customer", name="string"), {"id": 7, "customer": {"name": "Ann"}}
    registry.register_schema("customer", Schema(json.dumps(customer), "AVRO"))
    old = Schema(json.dumps(record("shop.Order", id="int", customer="crm.Customer")), "AVRO", [SchemaReference("crm.Customer", "customer", 1)])
    written = AvroSerializer(registry, old)(order, SerializationContext("orders", "value"))

    new = record("shop.Order", {"name": "note", "type": ["null", "string"], "default": None}, id="long", customer=customer)
    command = ["java", *QUICK_START, "-cp", f"{JARS}:{JARS}/flink-avro/*", "FlinkAvro", url, "orders-value", json.dumps(new), written.hex()]
    done = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS_MAX, check=False)
    assert done.returncode == 0, done.stderr[-4000:]
    converted = bytes.fromhex(done.stdout)
    assert registry.get_versions("orders-value") == [1, 2]
    assert AvroDeserializer(registry)(converted, SerializationContext("orders", "value")) == order | {"note": None}

    client, errors = {"bootstrap.servers": broker.bootstrap, "log_level": 0}, []
    admin, producer = AdminClient(client), Producer(client | {"batch.num.messages": 1})
    admin.create_topics([NewTopic("orders", 1, 1, config={"flowstone.value.validation": "refuse"})])["orders"].result(HANG_SECONDS)
    for value in written, converted, converted[:-1]:
        producer.produce("orders", value, on_delivery=lambda error, _: errors.append(error and error.name()))
    assert producer.flush(HANG_SECONDS) == 0
    assert errors == [None, None, "INVALID_RECORD"]
