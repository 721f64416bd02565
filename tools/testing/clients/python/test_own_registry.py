"""The brokers' schema registry, with Confluent's serializers, the commands and the console."""

import json
import struct

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format
from harness.broker import Flowstone, Kafka, chosen
from harness.command import PATIENT, Command
from harness.console import console, get, shows
from harness.places import free_port
from harness.until import HANG_SECONDS

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Apache Kafka has no schema registry")

ORDER = {"id": 7, "customer": {"name": "K\u00f6ln"}}
# What protoc makes of the files. The entry of the map comes before Item, so it counts for Item's index.
CUSTOMER_PROTO = """name: "customer.proto" package: "crm" syntax: "proto3"
message_type { name: "Customer" field { name: "name" number: 1 label: LABEL_OPTIONAL type: TYPE_STRING } }"""
ORDER_PROTO = """name: "order.proto" package: "shop" syntax: "proto3" dependency: "customer.proto"
message_type {
  name: "Order"
  field { name: "labels" number: 1 label: LABEL_REPEATED type: TYPE_MESSAGE type_name: ".shop.Order.LabelsEntry" }
  field { name: "item" number: 2 label: LABEL_OPTIONAL type: TYPE_MESSAGE type_name: ".shop.Order.Item" }
  nested_type {
    name: "LabelsEntry" options { map_entry: true }
    field { name: "key" number: 1 label: LABEL_OPTIONAL type: TYPE_STRING }
    field { name: "value" number: 2 label: LABEL_OPTIONAL type: TYPE_STRING }
  }
  nested_type {
    name: "Item"
    field { name: "id" number: 1 label: LABEL_OPTIONAL type: TYPE_INT32 }
    field { name: "customer" number: 2 label: LABEL_OPTIONAL type: TYPE_MESSAGE type_name: ".crm.Customer" }
  }
}"""


def record(name, /, *fields, **types):
    return json.dumps({"type": "record", "name": name, "fields": [*({"name": key, "type": of} for key, of in types.items()), *fields]})


class Served:
    """A broker with a registry, and its clients."""

    def __init__(self, folder):
        address = f"127.0.0.1:{free_port()}"
        self.broker, self.url = Flowstone(folder, settings={"flowstone.registry.listener": address}).start(), f"http://{address}"
        (folder / "client").write_text(f"schema.registry.url={self.url}\n")
        self.flowstone = Command(self.broker.bootstrap, "--command-config", str(folder / "client"), *PATIENT)

    def client(self):
        """It has no schema in its cache."""
        return SchemaRegistryClient({"url": self.url, "timeout": HANG_SECONDS})

    def write(self, topic, values):
        self.flowstone(f"topics create {topic} -p 1")
        producer = Producer({"bootstrap.servers": self.broker.bootstrap})
        for value in values:
            producer.produce(topic, value)
        assert producer.flush(HANG_SECONDS) == 0

    def read(self, topic, count):
        consumer = Consumer({"bootstrap.servers": self.broker.bootstrap, "group.id": topic, "enable.auto.commit": False, "fetch.wait.max.ms": 10})
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        records = consumer.consume(count, HANG_SECONDS)
        consumer.close()
        return [it.value() for it in records]

    def copy(self, topic, written):
        """Decodes the records, and encodes them again behind themselves. Returns their JSON, and the new bytes, which must be the same."""
        self.write(topic, written)
        lines = self.flowstone.run(f"consume {topic} --from beginning -e --decode -f json").stdout
        assert self.flowstone(f"produce {topic} --encode -f json", lines)["records"] == len(written)
        return [json.loads(it)["value"] for it in lines.splitlines()], self.read(topic, 2 * len(written))[len(written) :]


@pytest.fixture(scope="module")
def served(run_folder):
    served = Served(run_folder / "own-registry")
    yield served
    served.broker.close()


def test_avro_with_a_reference(served, name):
    client, context = served.client(), SerializationContext(name, "value")
    client.register_schema("crm/customer", Schema(record("crm.Customer", name="string"), "AVRO"))
    schema = Schema(record("shop.Order", id="long", customer=["null", "crm.Customer"]), "AVRO", [SchemaReference("crm.Customer", "crm/customer", 1)])
    written = AvroSerializer(client, schema)(ORDER, context)
    assert served.copy(name, [written, None]) == ([ORDER, None], [written, None])
    assert AvroDeserializer(served.client())(written, context) == ORDER


def test_json_schema_with_a_reference(served, name):
    client, context = served.client(), SerializationContext(name, "value")
    client.register_schema("customer.json", Schema(json.dumps({"type": "object", "required": ["name"]}), "JSON"))
    text = json.dumps({"title": "Order", "type": "object", "properties": {"customer": {"$ref": "customer.json"}}})
    written = JSONSerializer(Schema(text, "JSON", [SchemaReference("customer.json", "customer.json", 1)]), client)(ORDER, context)
    decoded, [encoded] = served.copy(name, [written])
    read = JSONDeserializer(None, schema_registry_client=served.client())
    assert [*decoded, read(written, context), read(encoded, context)] == 3 * [ORDER]
    assert "customer" in served.flowstone.fails(f"produce {name} --encode", 2, '{"customer":{}}')


def test_protobuf_with_a_reference_and_a_nested_message_after_a_map(served, name):
    pool, context = descriptor_pool.DescriptorPool(), SerializationContext(name, "value")
    for text in CUSTOMER_PROTO, ORDER_PROTO:
        pool.AddSerializedFile(text_format.Parse(text, descriptor_pb2.FileDescriptorProto()).SerializeToString())
    order, item = (message_factory.GetMessageClass(pool.FindMessageTypeByName(it)) for it in ("shop.Order", "shop.Order.Item"))
    values = [{"labels": {"a": "b"}, "item": ORDER}, ORDER]
    messages = [order(**values[0]), item(**values[1])]
    written = [ProtobufSerializer(type(it), served.client())(it, context) for it in messages]
    assert served.copy(name, written) == (values, written)
    assert [ProtobufDeserializer(type(it), {}, served.client())(value, context) for it, value in zip(messages, written, strict=True)] == messages
    served.flowstone(f"produce {name} --encode --message shop.Order.Item", json.dumps(ORDER))
    assert served.read(name, 5)[-1] == written[1]
    # The text that the registry prints is the same schema as the descriptor.
    text = served.flowstone.run(f"schemas show {name}-value").stdout
    assert served.flowstone(f"schemas register {name}-value - -r customer.proto=customer.proto", text)["new"] is False


def test_keys_are_encoded_and_a_line_that_does_not_fit_is_named(served, name):
    flowstone = served.flowstone
    flowstone(f"topics create {name} -p 1")
    assert f"subject {name}-value: error 40401" in flowstone.fails(f"produce {name} --encode", 4)
    flowstone(f"schemas register {name}-value -", record("V", amount="int"))
    flowstone(f"schemas register {name}-key -", record("K", id="int"))
    lines = '{"id":1}:{"amount":2}\n{"id":1}:null\nnull:{"amount":3}\n'
    error = flowstone.fails(f"produce {name} --encode -K :", 2, lines + '\n{"id":2}:{"amount":"x"}\n')
    assert f"3 records are stored in {name}: line 5: the value does not fit {name}-value version 1" in error
    assert "amount" in error
    assert flowstone.run(f"consume {name} --from beginning -e --decode -K :").stdout == lines


@pytest.mark.parametrize("form", ["", "-f json"])
def test_decoded_values_keep_their_branches_and_nulls(served, name, form):
    # Only `-f json` has a place for the name of one of two like records.
    events = [json.loads(record("Opened", id="int")), json.loads(record("Closed", id="int") if form else record("Closed", at="int"))]
    id_ = served.flowstone(f"schemas register {name}-value -", json.dumps(["null", "float", "double", "string", "bytes", *events]))["id"]
    values = [b"\0", b"\4" + struct.pack("<d", 0.1), b"\6\x08/w==", b"\x08\2\xff", b"\x0a\2", b"\x0c\2"]
    written = [b"\0" + id_.to_bytes(4) + it for it in values] + [None]
    served.write(name, written)
    lines = served.flowstone.run(f"consume {name} --from beginning -e --decode {form}").stdout
    served.flowstone(f"produce {name} --encode {form}", lines)
    assert served.read(name, 2 * len(written)) == 2 * written


def test_one_of_two_like_records_is_printed_bare_and_never_guessed(served, name):
    events = [json.loads(record(it, id="int")) for it in ("Opened", "Closed")]
    id_ = served.flowstone(f"schemas register {name}-value -", json.dumps(events))["id"]
    served.write(name, [b"\0" + id_.to_bytes(4) + b"\2\2"])
    line = served.flowstone.run(f"consume {name} --from beginning -e --decode").stdout
    assert line == '{"id":1}\n'
    assert "fits both Opened and Closed" in served.flowstone.fails(f"produce {name} --encode", 2, line)


def test_avros_json_encoding_needs_its_option(served, name):
    flowstone, line = served.flowstone, '{"amount":{"bytes":"09"}}'
    flowstone(f"topics create {name} -p 1")
    flowstone(f"schemas register {name}-value -", record("P", amount=["null", {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}]))
    assert "--avro-json" in flowstone.fails(f"produce {name} --encode", 2, line)
    flowstone(f"produce {name} --encode --avro-json", line)
    assert flowstone.run(f"consume {name} --from beginning -e --decode").stdout == '{"amount":"123.45"}\n'


def test_a_subject_is_registered_checked_compared_and_deleted(served, name, tmp_path):
    flowstone, file = served.flowstone, tmp_path / "order.avsc"
    file.write_text(record("Order", id="long") + "\r\n", encoding="utf-16")
    assert "first version" in flowstone.run(f"schemas check {name} {file}").stdout
    first = flowstone(f"schemas register {name} {file}")
    assert flowstone(f"schemas register {name} {file}") == first | {"version": 1, "new": False}

    file.write_text(record("Order", id="long", note="string"))
    assert "note" in str(flowstone(f"schemas check {name} {file}", status=1)["messages"])
    assert "error 409" in flowstone.fails(f"schemas register {name} {file}", 4)
    assert flowstone(f"schemas compatibility {name}") == {"subject": name, "compatibility": "BACKWARD", "inherited": True}
    assert flowstone(f"schemas compatibility {name} --set forward") == {"subject": name, "compatibility": "FORWARD", "inherited": False}
    assert flowstone(f"schemas check {name} {file}")["compatible"]
    assert flowstone(f"schemas mode {name} --set READONLY")["mode"] == "READONLY"
    assert "error 42205" in flowstone.fails(f"schemas register {name} {file}", 4)
    assert flowstone(f"schemas mode {name} --unset")["mode"] == "READWRITE"
    assert flowstone(f"schemas register {name} {file}")["version"] == 2

    difference = flowstone(f"schemas diff {name}")
    assert "note" in "".join(it for it in difference["lines"] if it.startswith("+"))
    assert (len(difference["backward_incompatibilities"]), difference["forward_incompatibilities"]) == (1, [])
    assert [(it["subject"], it["version"]) for it in flowstone(f"schemas list {name} --long")] == [(name, 2)]

    assert "--yes" in flowstone.fails(f"schemas delete {name} 1", 1)
    flowstone(f"schemas delete {name} 1 --yes")
    assert [(it["version"], it["deleted"]) for it in flowstone(f"schemas versions {name}")] == [(1, True), (2, False)]
    assert flowstone(f"schemas show --id {first['id']}")["version"] == 1
    assert len(flowstone.changes(f"schemas delete {name} --permanent --yes")) == 2
    assert flowstone(f"schemas list {name} --deleted") == []


def test_the_console_shows_subjects_as_text(served, name):
    flowstone, markup = served.flowstone, "<img/src=x>"
    flowstone(f"topics create {name} -p 1 -c flowstone.value.validation=report")
    for subject, fields in (f"{name}-value", []), (f"{name}-value", [markup]), (markup, [markup]):
        flowstone(f"schemas register {subject} -", record("Shown", *({"name": "a", "type": "string", "default": it} for it in fields)))
    with console(flowstone) as url:
        pages = [
            shows(f"{url}schemas?filter=img", "&lt;<mark>img</mark>"),
            shows(f"{url}topic-schemas?name={name}", f'href="subject?name={name}-value"', "reports invalid values"),
            shows(f"{url}subject?name={name}-value", "<ins", "version 2 can read records of version 1", "&lt;img", "reports invalid values"),
            shows(f"{url}subject?name=%3Cimg/src%3Dx%3E", f'href="topic-schemas?name={name}"'),
        ]
        assert "<img" not in "".join(pages)
        assert get(f"{url}subject?name=none")[0] == 400
        flowstone(f"schemas register {name}-com.acme.Paid -", record("Paid"))
        for page in "schemas?filter=acme.paid", f"subject?name={name}-com.acme.Paid":
            shows(url + page, f'href="topic-schemas?name={name}"')


def test_a_topic_of_another_registry_is_checked_taken_over_and_given_back(tmp_path, request):
    served = Served(tmp_path)
    request.addfinalizer(served.broker.close)
    flowstone, owner = served.flowstone, "configs set --topic _schemas flowstone.registry.owner"

    def line(subject, id_, schema, version=1):
        key = {"keytype": "SCHEMA", "subject": subject, "version": version, "magic": 1}
        return json.dumps({"key": key, "value": {"subject": subject, "version": version, "id": id_, "schema": schema, "deleted": False}}) + "\n"

    def problems(status):
        return {it["check"]: it for it in flowstone("registry check", status=status)["checks"] if it["state"] != "ok"}

    assert not flowstone("registry check")["exists"]
    flowstone("topics create _schemas -p 1")
    flowstone("produce _schemas -f json", line("a", 41, '"int"') + line("b", 42, "{"))
    found = problems(1)
    assert sorted(found) == ["default-level", "refused-version", "topic config", "unreadable-schema"]
    flowstone(found["topic config"]["advice"].split("`")[1].removeprefix("flowstone "))
    level = {"key": {"keytype": "CONFIG", "subject": None, "magic": 0}, "value": {"compatibilityLevel": "FULL"}}
    flowstone("produce _schemas -f json", line("b", 41, '"int"', version=2) + json.dumps(level))
    assert sorted(problems(0)) == ["unreadable-schema"]
    assert flowstone("schemas show a")["id"] == 41
    assert "error 42205" in flowstone.fails("schemas register c -", 4, '"long"')

    flowstone(flowstone("registry check")["next"].split("\n  flowstone ")[1])
    assert flowstone("schemas register c -", '"long"')["id"] == 43
    assert flowstone("registry check")["owner"]
    flowstone.fails("produce _schemas -f json", 4, line("d", 43, '"float"'))
    flowstone(f"{owner}=false")
    flowstone("produce _schemas -f json", line("d", 43, '"float"'))
    assert "duplicate-id" in problems(1)
