"""Tools that own all configs of a resource leave Flowstone's own state alone, and find no drift in it."""

import json
import os
import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ConfigSource  # type: ignore[import-not-found]
from harness import transactions
from harness.broker import Flowstone
from harness.command import PATIENT, Command
from harness.mirror import Mirror, produce
from harness.secured import is_kafka
from harness.until import HANG_SECONDS, eventually

pytestmark = [pytest.mark.skipif(is_kafka(), reason="the state is Flowstone's"), pytest.mark.filterwarnings("ignore:alter_configs has been deprecated")]
OWNER = "flowstone.registry.owner"
Topics = dict[str, dict[str, str]]


class Site(Flowstone):
    def __init__(self, folder: Path) -> None:
        super().__init__(folder, settings={"flowstone.shards": "1"})
        self.cli = Command(self.bootstrap, *PATIENT)

    def state(self, topic: str) -> dict[str, str]:
        return {key: value for key, value in self.cli(f"topics describe {topic}")[0]["configs"].items() if key.startswith("flowstone.")}


def set_configs(admin: AdminClient, kind: str, name: str, source: ConfigSource) -> dict[str, str]:
    (future,) = admin.describe_configs([ConfigResource(kind, name)]).values()
    return {key: it.value for key, it in future.result(HANG_SECONDS).items() if it.source == source.value}


def change(admin: AdminClient, kind: str, name: str, values: dict[str, str | None]) -> None:
    """IncrementalAlterConfigs. `None` deletes a key."""
    entries = [ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET if value else AlterConfigOpType.DELETE) for key, value in values.items()]
    (future,) = admin.incremental_alter_configs([ConfigResource(kind, name, incremental_configs=entries)]).values()
    future.result(HANG_SECONDS)


def drifted(admin: AdminClient, topics: Topics) -> Topics:
    """The configs of each topic that has other ones than it should."""
    found = {name: set_configs(admin, "topic", name, ConfigSource.DYNAMIC_TOPIC_CONFIG) for name in topics}
    return {name: configs for name, configs in found.items() if configs != topics[name]}


def replace_all(site: Site, topics: Topics) -> bool:
    """The requests of Terraform's provider."""
    admin = AdminClient({"bootstrap.servers": site.bootstrap})
    names = drifted(admin, topics)
    for name in names:
        (future,) = admin.alter_configs([ConfigResource("topic", name, set_config=topics[name])]).values()
        future.result(HANG_SECONDS)
    return bool(names)


def delete_undeclared(site: Site, topics: Topics) -> bool:
    """The requests of Strimzi's topic operator."""
    admin = AdminClient({"bootstrap.servers": site.bootstrap})
    found = drifted(admin, topics)
    for name, configs in found.items():
        change(admin, "topic", name, dict.fromkeys(configs) | topics[name])
    return bool(found)


def ansible(site: Site, topics: Topics) -> bool:
    """The module `kafka_topics` itself."""
    checkout = Path(os.environ["ANSIBLE_KAFKA_ADMIN"])
    declared = [{"name": name, "partitions": 1, "replica_factor": 1, "options": configs} for name, configs in topics.items()]
    task = {"kafka_topics": {"bootstrap_servers": site.bootstrap, "api_version": "4.0.0", "topics": declared}}
    playbook = site.folder / "playbook.yml"
    playbook.write_text(json.dumps([{"hosts": "localhost", "gather_facts": False, "tasks": [task]}]))
    paths = {"ANSIBLE_LIBRARY": checkout / "library", "ANSIBLE_MODULE_UTILS": checkout / "module_utils", "ANSIBLE_HOME": site.folder / "ansible"}
    env = os.environ | {key: str(path) for key, path in paths.items()} | {"LC_ALL": "C.UTF-8"}
    done = subprocess.run([checkout / "venv/bin/ansible-playbook", playbook], env=env, input="", capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return "changed=0" not in done.stdout


@pytest.fixture
def sites(run_folder: Path, name: str) -> Iterator[tuple[Site, Site, Mirror]]:
    a, b = (Site(run_folder / f"{name}-{alias}") for alias in "ab")
    keys = {"a->b.enabled": "true", "b->a.enabled": "true", "mode": "exact", "refresh.topics.interval.seconds": "1"}
    keys["replication.policy.class"] = "org.apache.kafka.connect.mirror.IdentityReplicationPolicy"
    mirror = Mirror(run_folder / f"{name}.properties", {"a": {"bootstrap.servers": a.bootstrap}, "b": {"bootstrap.servers": b.bootstrap}}, keys)
    try:
        yield a.start(), b.start(), mirror
    finally:
        mirror.stop(signal.SIGKILL)
        a.close()
        b.close()


NEEDS_COLLECTION = pytest.mark.skipif("ANSIBLE_KAFKA_ADMIN" not in os.environ, reason="ANSIBLE_KAFKA_ADMIN names no checkout of the collection")


@pytest.mark.parametrize(
    "tool", [replace_all, pytest.param(delete_undeclared, marks=pytest.mark.whole), pytest.param(ansible, marks=[pytest.mark.whole, NEEDS_COLLECTION])]
)
def test_a_tool_runs_in_both_sites_through_a_failover_and_a_failback(sites: tuple[Site, Site, Mirror], tool: Callable[[Site, Topics], bool]) -> None:
    a, b, mirror = sites
    topics = {"orders": {"retention.ms": "259200000"}, "_schemas": {"cleanup.policy": "compact"}}
    a.cli("topics create orders -p 1 -c retention.ms=259200000")
    a.cli(f"topics create _schemas -p 1 -c cleanup.policy=compact -c {OWNER}=true")

    def run_everywhere() -> None:
        before = [site.state(topic) for site in (a, b) for topic in topics]
        assert [tool(site, topics) for site in (a, b)] == [False, False]
        assert [site.state(topic) for site in (a, b) for topic in topics] == before

    def change_everywhere() -> None:
        """The mirror is stopped, or it would make the tool's change in the copy first."""
        before = [site.state(topic) for site in (a, b) for topic in topics]
        for configs in topics.values():
            configs["segment.ms"] = str(int(configs.get("segment.ms", "86400000")) + 1)
        assert [tool(site, topics) for site in (a, b)] == [True, True]
        assert [site.state(topic) for site in (a, b) for topic in topics] == before
        run_everywhere()

    for source, target, alias, other in ((a, b, "b", "a"), (b, a, "a", "b")):
        produce(source, "orders", [f"before {alias}"])
        mirror.start()
        eventually(mirror.has_caught_up)
        mirror.stop()
        run_everywhere()
        mirror.rows(f"promote --to {alias} --all")
        change_everywhere()
        assert "read-only" in source.cli.fails("produce orders", 4, "late\n")
        assert target.state("_schemas")[OWNER] == "true"
        mirror.rows(f"return --to {other} --all")
    change_everywhere()
    assert transactions.read(a.bootstrap, "orders") == ["before b", "before a"]


def test_only_flowstone_sees_and_deletes_its_state(new_broker: Callable[..., Flowstone]) -> None:
    broker = new_broker().start()
    flowstone, admin = Command(broker.bootstrap, *PATIENT), AdminClient({"bootstrap.servers": broker.bootstrap})
    flowstone("topics create _schemas -p 1 -c cleanup.policy=compact")
    node = str(admin.list_topics(timeout=HANG_SECONDS).controller_id)
    for kind, name, option, key, source in (
        ("topic", "_schemas", "--topic _schemas", OWNER, ConfigSource.DYNAMIC_TOPIC_CONFIG),
        ("broker", node, f"--broker {node}", "flowstone.drained", ConfigSource.DYNAMIC_BROKER_CONFIG),
        ("broker", node, f"--broker {node}", "flowstone.repair.pending", ConfigSource.DYNAMIC_BROKER_CONFIG),
    ):
        change(admin, kind, name, {key: "true"})
        change(admin, kind, name, {key: None})
        assert key not in set_configs(admin, kind, name, source)
        assert set_configs(admin, kind, name, ConfigSource.DEFAULT_CONFIG)[key] == "true"
        assert key in [row["key"] for row in flowstone(f"configs describe {option}")]
        flowstone(f"configs delete {option} {key}")
        assert key not in [row["key"] for row in flowstone(f"configs describe {option}")]
