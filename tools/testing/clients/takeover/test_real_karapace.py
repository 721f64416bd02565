"""The brokers take over from a running Karapace, and give `_schemas` back. Confluent's serializers keep their ids.

Python's serializer posts descriptors, of which Karapace stores only a part. Go's serializer posts text.
"""

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from confluent_kafka import Producer
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from harness import karapace as installation
from harness.broker import Broker, Kafka, chosen
from harness.command import PATIENT, Command
from harness.places import CLIENTS, free_port
from harness.until import HANG_SECONDS

pytestmark = [
    pytest.mark.whole,
    pytest.mark.skipif(chosen() is Kafka, reason="Kafka has no schema registry"),
    pytest.mark.skipif(installation.CHECKOUT is None, reason=installation.NEEDED),
]

GO_SERIALIZER = CLIENTS / "takeover" / "serializer"
OWNER = "configs set --topic _schemas flowstone.registry.owner"
PROTO3 = 'syntax = "proto3"; package shop;'
IMPORTED = {
    "rules.proto": f"""{PROTO3} import "google/protobuf/descriptor.proto"; option go_package = "shop/rules";
        message Rule {{ int32 min = 1; repeated string tags = 2; }}
        extend google.protobuf.FieldOptions {{ Rule rule = 50001; bool secret = 50002; }}
        extend google.protobuf.MessageOptions {{ string owner = 50001; }}""",
    "customer.proto": f"{PROTO3} message Customer {{ string name = 1 [deprecated = true]; }}",
}
# The next version has a further field in the place of MORE.
FILES = {
    "plain": f"{PROTO3} message Plain {{ int64 id = 1; optional string note = 2; oneof paid {{ string card = 3; bool cash = 4; }} MORE }}",
    "maps": f"""{PROTO3} message Maps {{ message Item {{ map<int32, bool> flags = 1; }}
        map<string, string> labels = 1; map<string, Item> items_by_sku = 2; message Last {{}} Last last = 3; MORE }}""",
    "options": f"""{PROTO3} option optimize_for = CODE_SIZE; option go_package = "shop/options"; option java_multiple_files = true;
        option java_package = "com.shop"; option php_namespace = "Shop\\\\V1";
        message Options {{ option deprecated = true; reserved 8, 10 to 12; reserved "old";
            string id = 1 [json_name = "ID"]; repeated int32 marks = 2 [packed = false, deprecated = true]; State state = 3; MORE }}
        enum State {{ reserved 5; NEW = 0; LOST = 1 [deprecated = true]; }}""",
    "custom": f"""{PROTO3} import "rules.proto";
        message Custom {{ option (owner) = "sales"; string card = 1 [(secret) = true, (rule) = {{ min: 1, tags: ["a", "b"] }}]; MORE }}""",
    "service": f"{PROTO3} message Call {{ string id = 1; MORE }} service Shop {{ rpc Put(stream Call) returns (Call) {{ option deprecated = true; }} }}",
    "imports": f"""{PROTO3} import "customer.proto"; import "google/protobuf/timestamp.proto";
        message Order {{ Customer customer = 1; google.protobuf.Timestamp at = 2; map<string, Customer> contacts = 3; MORE }}""",
    # Karapace cannot read its own text of an optional field of proto2.
    "legacy": """syntax = "proto2"; package shop;
        message Legacy { repeated int32 sizes = 1 [packed = true]; extensions 100 to 199; MORE } message Part { required int32 id = 1 [default = 7]; }""",
}


class Producers:
    """A producer in each language for each file. Both languages share the subjects of the imported files."""

    def __init__(self, folder: Path, more: str) -> None:
        self.folder = folder
        folder.mkdir()
        for name, text in IMPORTED.items():
            (folder / name).write_text(text)
        for name, text in FILES.items():
            (folder / f"{name}.proto").write_text(text.replace("MORE", more))

    def go(self, name: str, *arguments: str) -> bytes:
        done = subprocess.run([GO_SERIALIZER, self.folder, f"{name}.proto", *arguments], capture_output=True, check=False)
        assert done.returncode == 0, f"{name}: {done.stderr.decode()}"
        return done.stdout

    def message_class(self, name: str) -> type:
        pool = descriptor_pool.DescriptorPool()
        for file in descriptor_pb2.FileDescriptorSet.FromString(self.go(name)).file:
            described = pool.AddSerializedFile(file.SerializeToString())
        return message_factory.GetMessageClass(next(iter(described.message_types_by_name.values())))

    def python(self, name: str, url: str, settings: dict[str, object], topic: str = "", **fields: object) -> bytes:
        message = self.message_class(name)(**fields)
        serializer = ProtobufSerializer(type(message), SchemaRegistryClient({"url": url, "timeout": HANG_SECONDS}), settings)
        return serializer(message, SerializationContext(topic or f"python-{name}", "value"))

    def python_ids(self, url: str, **settings: object) -> dict[str, int]:
        return {name: int.from_bytes(self.python(name, url, {key.replace("_", "."): it for key, it in settings.items()})[1:5]) for name in FILES}

    def go_ids(self, url: str, mode: str) -> dict[str, int]:
        return {name: int.from_bytes(self.go(name, url, f"go-{name}", mode)[1:5]) for name in FILES}

    def ids(self, url: str) -> tuple[dict[str, int], dict[str, int]]:
        """Registers each schema. A producer that only looks its schema up must get the same id."""
        ids = self.python_ids(url), self.go_ids(url, "register")
        assert (self.python_ids(url, auto_register_schemas=False), self.go_ids(url, "look-up")) == ids
        return ids


def test_every_id_is_equal_after_the_takeover_and_after_the_way_back(new_broker: Callable[..., Broker], tmp_path: Path, request: pytest.FixtureRequest) -> None:
    if not GO_SERIALIZER.exists():
        pytest.skip("the Go serializer is not built: tools/testing/clients/setup.sh takeover")
    address = f"127.0.0.1:{free_port()}"
    url = f"http://{address}"
    broker = new_broker(settings={"flowstone.registry.listener": address}).start()
    flowstone = Command(broker.bootstrap, *PATIENT)
    karapace = installation.Karapace(broker.bootstrap, tmp_path / "karapace.log", "FULL_TRANSITIVE")
    request.addfinalizer(karapace.stop)
    karapace.start()
    first = Producers(tmp_path / "first", "")
    ids = first.ids(karapace.url)

    def problems(status: int) -> dict[str, list[str]]:
        found: dict[str, list[str]] = {}
        for it in flowstone("registry check", status=status)["checks"]:
            if it["state"] != "ok":
                found.setdefault(it["check"], []).append(it["found"])
        return found

    assert list(problems(1)) == ["default-level"]
    level = flowstone(f"schemas compatibility --schema-registry {karapace.url}")["compatibility"]
    flowstone(f"schemas compatibility --schema-registry {karapace.url} --set {level}")
    assert problems(0) == {}
    assert first.ids(url) == ids

    karapace.stop()
    flowstone(f"{OWNER}=true")
    assert flowstone(f"schemas compatibility --schema-registry {url}")["compatibility"] == "FULL_TRANSITIVE"
    assert first.ids(url) == ids
    value = first.python("maps", url, {}, labels={"a": "b"})
    flowstone("topics create python-maps -p 1")
    producer = Producer({"bootstrap.servers": broker.bootstrap})
    producer.produce("python-maps", value)
    assert producer.flush(HANG_SECONDS) == 0
    assert flowstone.run(f"consume python-maps --from beginning -e --decode --schema-registry {url}").stdout == '{"labels":{"a":"b"}}\n'
    reader = ProtobufDeserializer(first.message_class("maps"), {}, SchemaRegistryClient({"url": url}))
    assert dict(reader(value, SerializationContext("python-maps", "value")).labels) == {"a": "b"}

    second = Producers(tmp_path / "second", "repeated string added = 20;")
    next_ids = second.ids(url)
    assert min(it for of_language in next_ids for it in of_language.values()) > max(it for of_language in ids for it in of_language.values())
    assert first.ids(url) == ids
    # A subject that begins after the takeover has the whole file.
    whole_id = int.from_bytes(second.python("maps", url, {}, topic="new")[1:5])
    named = problems(0)
    assert list(named) == ["back-protobuf"]
    assert [it.split(":")[0] for it in named["back-protobuf"] if "subject go-" not in it] == ["subject new-value version 1"]

    flowstone(f"{OWNER}=false")
    karapace.start()
    assert (first.ids(karapace.url), second.ids(karapace.url)) == (ids, next_ids)
    flowstone(f"schemas delete new-value 1 --yes --schema-registry {karapace.url}")
    assert int.from_bytes(second.python("maps", karapace.url, {}, topic="new")[1:5]) != whole_id
    assert "map<string, string>" in SchemaRegistryClient({"url": karapace.url}).get_schema(whole_id).schema_str
