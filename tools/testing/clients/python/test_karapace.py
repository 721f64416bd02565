"""The registry takes over the records that Karapace wrote (golden/README.md)."""

import json
import urllib.error
import urllib.request

import pytest
from confluent_kafka import Producer
from harness.broker import Kafka, chosen
from harness.command import PATIENT, Command
from harness.places import HERE, free_port
from harness.until import HANG_SECONDS, until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Kafka has no schema registry")

# The id of each live version, as Karapace served it.
IDS = {
    "address.json": {1: 12},
    "again-value": {2: 18},
    "carts-value": {1: 9},
    "copies-value": {1: 3},
    "crm.Customer": {1: 6},
    "crm/customer.proto": {1: 8},
    "invoices-value": {1: 7},
    "legacy-value": {1: 11},
    "notes-value": {3: 15, 4: 16},
    "orders-key": {1: 1},
    "orders-value": {1: 3, 2: 4, 3: 5},
    "refunds-key": {1: 2},
    "sums-value": {1: 10},
}
SOFT_DELETED_IDS, PERMANENTLY_DELETED_IDS = [13, 17], [14, 19]


def test_every_id_stays(new_broker):
    address = f"127.0.0.1:{free_port()}"
    broker = new_broker(settings={"flowstone.registry.listener": address}).start()
    flowstone = Command(broker.bootstrap, *PATIENT)
    flowstone("topics create _schemas -p 1 --config cleanup.policy=compact")
    producer = Producer({"bootstrap.servers": broker.bootstrap, "enable.idempotence": True})
    for line in (HERE / "python" / "golden" / "karapace-6.2.tsv").read_bytes().splitlines():
        key, _, value = line.partition(b"\t")
        producer.produce("_schemas", value, key)
    assert producer.flush(HANG_SECONDS) == 0

    def ask(*parts, body=None):
        """The response, or its error code."""
        url = f"http://{address}/" + "/".join(str(it).replace("/", "%2F") for it in parts)
        request = urllib.request.Request(url, body and json.dumps(body).encode(), {"Content-Type": "application/json"})
        try:
            with urllib.request.urlopen(request, timeout=HANG_SECONDS) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            return json.load(error)["error_code"]

    assert ask("subjects") == list(IDS)
    assert [ask("config"), ask("config", "notes-value")] == [{"compatibilityLevel": it} for it in ("FULL", "NONE")]
    assert ask("config", "orders-value") == 40408
    assert all("schema" in ask("schemas", "ids", it) for it in SOFT_DELETED_IDS)
    assert [ask("schemas", "ids", it) for it in PERMANENTLY_DELETED_IDS] == [40403, 40403]
    assert ask("subjects", "crm.Customer", "versions", 1, "referencedby") == [7]
    assert ask("subjects", "new", "versions", body={"schema": '"int"'}) == 42205

    flowstone("configs set --topic _schemas flowstone.registry.owner=true")
    new = until(lambda: (it := ask("subjects", "new", "versions", body={"schema": '"int"'})) != 42205 and it, what="the takeover")
    assert new == {"id": max(PERMANENTLY_DELETED_IDS) + 1}
    for subject, ids in IDS.items():
        for version, id_ in ids.items():
            served = ask("subjects", subject, "versions", version)
            posted = {name: served[name] for name in ("schema", "schemaType", "references") if name in served}
            assert served["id"] == id_
            assert ask("subjects", f"{subject}?normalize=true", body=posted) == served
            assert ask("subjects", subject, "versions", body=posted) == {"id": id_}
        assert ask("subjects", subject, "versions") == list(ids)

    # Karapace has sorted the members of what its client posted.
    text = '{"type":"object","title":"A","properties":{"zip":{"type":"string"},"city":{"type":"string"}},"required":["zip","city"]}'
    assert ask("subjects", "address.json", "versions", body={"schemaType": "JSON", "schema": text}) == {"id": 12}
