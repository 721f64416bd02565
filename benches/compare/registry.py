"""The rows of the schema registry: a start with many schemas, lookups, and the validation of whole values."""

import contextlib
import http.client
import io
import json
import random
import socket
import time
import urllib.request
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import brokers
import fastavro  # type: ignore[import-not-found]
import measure
import starts
from brokers import Side
from clients import ClientFailed, blast
from confluent_kafka import Producer  # type: ignore[import-not-found]
from harness.places import free_port
from harness.until import until
from secured import Untyped

SCHEMAS = 100_000
CONNECTIONS = 16
LOOKUP_SECONDS = 3
# So much is produced for each format, with and without validation.
VALIDATED_BYTES = 200e6

Sample = dict[str, Any]
Fields = dict[str, str | int]


@contextlib.contextmanager
def with_registry(side: Side, settings: dict[str, str] | None = None) -> Iterator[tuple[Untyped, int]]:
    """A running broker, and the port of its registry."""
    port = free_port()
    kind = replace(side.kind, settings=side.kind.settings | (settings or {}) | {"flowstone.registry.listener": f"127.0.0.1:{port}"})
    with brokers.running(brokers.new(kind)) as broker:
        yield broker, port


def call(port: int, path: str, body: object = None) -> Untyped:
    """The JSON of a response with status 200. Otherwise None."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as connection, contextlib.suppress(ConnectionError):
        connection.request("POST" if body else "GET", path, json.dumps(body) if body else None, {"Content-Type": "application/json"})
        response = connection.getresponse()
        return json.load(response) if response.status == http.HTTPStatus.OK else None
    return None


def send(broker: Untyped, topic: str, records: Iterator[tuple[bytes | None, bytes]]) -> None:
    errors: list[object] = []
    producer = Producer({"bootstrap.servers": broker.bootstrap, "batch.size": 64 << 10, "delivery.report.only.error": True})
    for key, value in records:
        while len(producer) > SCHEMAS / 2:
            producer.poll(0.001)
        producer.produce(topic, value, key, on_delivery=lambda error, _: errors.append(error))
    if producer.flush(starts.PATIENCE_SECONDS) or errors:
        raise ClientFailed(f"records for {topic} were refused: {errors[:1]}")


def stored_schema(number: int) -> str:
    fields = [{"name": f"field_{at}", "type": ["null", "string"], "default": None} for at in range(9)]
    return json.dumps({"type": "record", "name": f"Event{number}", "namespace": "com.example", "fields": fields}, separators=(",", ":"))


def schema_record(number: int) -> tuple[bytes, bytes]:
    """As Confluent's registry writes it. Each subject has five versions."""
    version = {"subject": f"topic-{number // 5}-value", "version": number % 5 + 1}
    key, value = {"keytype": "SCHEMA", **version, "magic": 1}, version | {"id": number + 1, "schema": stored_schema(number), "deleted": False}
    return json.dumps(key, separators=(",", ":")).encode(), json.dumps(value).encode()


def lookups_per_cpu_second(broker: Untyped, port: int) -> float:
    """Random schemas by their ids. Each connection has one request in flight."""
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_connection(("127.0.0.1", port))) for _ in range(CONNECTIONS)]
        count, before, end = 0, measure.cpu_of(*broker.pids), time.monotonic() + LOOKUP_SECONDS
        while time.monotonic() < end:
            for it in sockets:
                it.sendall(f"GET /schemas/ids/{random.randint(1, SCHEMAS)} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
            for it in sockets:
                response = it.recv(65536)
                while response and not response.endswith(b"}"):
                    response += it.recv(65536)
                if not response.startswith(b"HTTP/1.1 200"):
                    raise ClientFailed(f"a lookup has failed: {response!r}")
            count += CONNECTIONS
        return float(count / (measure.cpu_of(*broker.pids) - before))


def table_bytes(metrics_port: int) -> float:
    with urllib.request.urlopen(f"http://127.0.0.1:{metrics_port}/metrics") as page:
        return next(float(line.split()[1]) for line in page if line.startswith(b"flowstone_registry_table_bytes"))


def many_schemas(bench: Untyped, _row: object, side: Side) -> Sample:
    """The growth of the whole process against an empty registry includes the cached records of `_schemas`."""
    metrics_port = free_port()
    with with_registry(side, {"flowstone.metrics.listener": f"127.0.0.1:{metrics_port}"}) as (broker, port):
        blast("create", broker, topic="_schemas", partitions=1, config="cleanup.policy=compact")
        until(lambda: call(port, "/subjects") == [])
        empty = measure.resident(broker.pids)[0]
        bench.progress("writing")
        send(broker, "_schemas", map(schema_record, range(SCHEMAS)))
        broker.stop()
        began = starts.launch(broker)
        while not call(port, f"/schemas/ids/{SCHEMAS}"):
            if not broker.alive() or time.monotonic() - began > starts.PATIENCE_SECONDS:
                raise ClientFailed(f"the registry does not serve its last schema:\n{broker.log_tail()}")
            time.sleep(0.005)
        seconds, text_bytes = time.monotonic() - began, sum(len(stored_schema(number)) for number in range(SCHEMAS))
        bench.sleep(starts.SETTLE_SECONDS)
        memory = {"table_times": table_bytes(metrics_port) / text_bytes, "process_times": (measure.resident(broker.pids)[0] - empty) / text_bytes}
        sample: Sample = starts.told(memory | {"start_seconds": seconds, "lookups_s": lookups_per_cpu_second(broker, port)})
        return sample


def varint(number: int) -> bytes:
    return bytes([number & 0x7F | 0x80]) + varint(number >> 7) if number > 0x7F else bytes([number])


def delimited(number: int, content: bytes) -> bytes:
    return varint(number << 3 | 2) + varint(len(content)) + content


def protobuf_of(fields: Fields) -> bytes:
    values = enumerate(fields.values(), 1)
    return b"".join(varint(number << 3) + varint(it) if isinstance(it, int) else delimited(number, it.encode()) for number, it in values)


def orders() -> dict[str, tuple[str, bytes]]:
    """The schema of each format, and an order of about 1 KiB in it. Each item has four short fields."""
    item: Fields = {"sku": "SKU-000123456", "name": "A short name of the article", "quantity": 3, "cents": 129_900}
    head: Fields = {"id": "7d444840-9dc0-11d1-b245-5ffdce74fad2", "time": 1_798_900_000_000}

    def types(fields: Fields, of_number: str) -> dict[str, str]:
        return {name: of_number if isinstance(it, int) else "string" for name, it in fields.items()}

    def record(name: str, fields: dict[str, Any]) -> dict[str, Any]:
        return {"type": "record", "name": name, "fields": [{"name": field, "type": it} for field, it in fields.items()]}

    def message(name: str, fields: dict[str, str]) -> str:
        return f"message {name} {{ {' '.join(f'{it} {field} = {at};' for at, (field, it) in enumerate(fields.items(), 1))} }}"

    def closed(fields: Fields, **more: object) -> dict[str, Any]:
        properties = {name: {"type": it} for name, it in types(fields, "integer").items()} | more
        return {"type": "object", "properties": properties, "required": list(properties), "additionalProperties": False}

    avro, avro_value = record("Order", types(head, "long") | {"items": {"type": "array", "items": record("Item", types(item, "long"))}}), io.BytesIO()
    fastavro.schemaless_writer(avro_value, avro, {**head, "items": [item] * 21})
    proto = f'syntax = "proto3"; {message("Order", types(head, "int64") | {"items": "repeated Item"})} {message("Item", types(item, "int64"))}'
    json_value = json.dumps({**head, "items": [item] * 11}, separators=(",", ":"))
    return {
        "AVRO": (json.dumps(avro), avro_value.getvalue()),
        "PROTOBUF": (proto, b"\0" + protobuf_of(head) + delimited(3, protobuf_of(item)) * 19),
        "JSON": (json.dumps(closed(head, items={"type": "array", "items": closed(item)})), json_value.encode()),
    }


def user_seconds(broker: Untyped) -> float:
    """Validation runs in user space. The kernel's time for the same bytes varies by more than the whole validation takes."""
    return float(int(measure.fields_of(broker.process.pid)[11]) / measure.TICK)


def send_orders(broker: Untyped, port: int, name: str, mode: str, total_bytes: float) -> float:
    """Sends orders in the format `name` to a new topic with this mode of validation. Returns the broker's user CPU time for them."""
    (schema, payload), topic = orders()[name], f"{name}-{mode}"
    blast("create", broker, topic=topic, partitions=1, config=f"flowstone.value.validation={mode}")
    value = b"\0" + call(port, f"/subjects/{topic}-value/versions", {"schemaType": name, "schema": schema})["id"].to_bytes(4) + payload
    before = user_seconds(broker)
    send(broker, topic, ((None, it) for it in [value] * int(total_bytes / len(payload))))
    return user_seconds(broker) - before


def validation(bench: Untyped, _row: object, side: Side) -> Sample:
    """The bytes of values for each second of user CPU time that `refuse` adds to the broker."""
    figures = {}
    with with_registry(side) as (broker, port):
        for name in orders():
            bench.progress(name)
            without, validated = (send_orders(broker, port, name, mode, VALIDATED_BYTES) for mode in ("off", "refuse"))
            figures[f"{name.lower()}_mb_s"] = VALIDATED_BYTES / 1e6 / max(validated - without, 0.01)
    sample: Sample = starts.told(figures)
    return sample
