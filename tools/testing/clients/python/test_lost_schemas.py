"""No id is given out again when `_schemas` is lost, and the manual's procedure brings the schemas back."""

import json
import os
import re
import shutil
import subprocess
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from harness.broker import Broker, Kafka, chosen
from harness.command import PATIENT, Command
from harness.places import FLOWSTONE, REPO, free_port
from harness.until import HANG_SECONDS, until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Kafka has no schema registry")


class Registry:
    """A broker with a registry."""

    def __init__(self, new_broker: Callable[..., Broker]) -> None:
        address = f"127.0.0.1:{free_port()}"
        self.url = f"http://{address}"
        self.broker = new_broker(settings={"flowstone.registry.listener": address}).start()
        self.flowstone = Command(self.broker.bootstrap, *PATIENT)

    def ask(self, method: str, path: str, body: object = None) -> Any:
        request = urllib.request.Request(
            self.url + path, None if body is None else json.dumps(body).encode(), {"Content-Type": "application/json"}, method=method
        )
        with urllib.request.urlopen(request, timeout=HANG_SECONDS) as response:
            return json.load(response)

    def register(self, subject: str, name: str, *references: dict[str, object]) -> int:
        fields = [{"name": "part", "type": it["name"]} for it in references]
        schema = json.dumps({"type": "record", "name": "R" if name.islower() else name, "doc": name, "fields": fields})
        return int(self.ask("POST", f"/subjects/{subject}/versions", {"schema": schema, "references": references})["id"])


@pytest.mark.parametrize("loss", ["topic", "directory", "newest records"])
def test_no_id_is_given_out_again(new_broker: Callable[..., Broker], loss: str, tmp_path: Path) -> None:
    registry = Registry(new_broker)
    broker = registry.broker
    assert registry.register("a", "A") == 1
    broker.stop()
    [directory] = broker.data.rglob("_schemas-0")
    shutil.copytree(directory, tmp_path / "older")
    broker.start()
    assert [registry.register(":.x:b", "B"), registry.register("c", "C")] == [2, 3]
    if loss == "topic":
        registry.flowstone("configs set --topic _schemas flowstone.registry.owner=false")
        registry.flowstone("topics delete _schemas --yes")
    broker.stop()
    if loss != "topic":
        shutil.rmtree(directory)
    if loss == "newest records":
        shutil.copytree(tmp_path / "older", directory)
        (directory / "flowstone-cut-allowed").touch()
    broker.start()
    first = registry.register("d", "D")
    assert (first > 3, registry.register(":.y:e", "E")) == (True, first + 1)
    assert "_schemas may have lost schemas" in broker.log.read_text()


@pytest.mark.jvm
def test_the_highest_id_outlasts_a_run_of_kafka(new_broker: Callable[..., Broker]) -> None:
    registry = Registry(new_broker)
    broker = registry.broker
    assert [registry.register("a", "A"), registry.register("b", "B")] == [1, 2]
    broker.stop()
    kafka = new_broker(kind=Kafka, data=broker.data).start()
    Command(kafka.bootstrap, *PATIENT)("topics delete _schemas --yes")
    kafka.stop()
    broker.start()
    assert registry.register("c", "C") > 2


def test_the_procedure_of_the_manual(new_broker: Callable[..., Broker], tmp_path: Path) -> None:
    registry = Registry(new_broker)
    registry.register("z-part", "Part")
    registry.register("a-whole", "Whole", {"name": "Part", "subject": "z-part", "version": 1})
    for subject, name in ("orders-value", "first"), ("orders-value", "second"), (":.x:other", "Other"), ("gone", "Gone"):
        highest = registry.register(subject, name)
    for path in "orders-value/versions/2", "gone", "gone?permanent=true":
        registry.ask("DELETE", f"/subjects/{path}")
    everything = "/schemas?deleted=true&subjectPrefix=:*:"
    before = registry.ask("GET", everything)
    assert [(it["subject"], it["version"]) for it in before if it.get("deleted")] == [("orders-value", 2)]

    section = (REPO / "docs/schema-registry.md").read_text().split("## Lost schemas")[1].split("\n## ")[0]
    script = "".join(re.findall(r"(?s)```\n(.*?)```", section))
    environment = {
        "PATH": f"{FLOWSTONE.parent}:{os.environ['PATH']}",
        "FLOWSTONE_BOOTSTRAP": registry.broker.bootstrap,
        "FLOWSTONE_SCHEMA_REGISTRY": registry.url,
    }
    subprocess.run(["bash", "-euo", "pipefail", "-c", script], cwd=tmp_path, env=environment, check=True)

    until(lambda: registry.ask("GET", everything) == before, what="the same schemas")
    assert registry.ask("GET", "/subjects/orders-value/versions/latest")["version"] == 1
    assert registry.register("new", "New") > highest
