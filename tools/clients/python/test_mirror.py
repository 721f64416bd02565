"""`flowstone mirror` between two Flowstone clusters. kafka-tools/test_mirror_maker.py has Apache Kafka on one side."""

import json
import signal
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from harness import transactions
from harness.certificates import Authority
from harness.mirror import Mirror, Node, committed, produce
from harness.secured import is_kafka
from harness.until import until

pytestmark = pytest.mark.skipif(is_kafka(), reason="both clusters are Flowstone")
Sites = tuple[Node, Node]
NewMirror = Callable[[dict[str, str]], Mirror]


@pytest.fixture(scope="module")
def sites(run_folder: Path) -> Iterator[Sites]:
    """The link to the first has TLS and SASL. The link to the second is readable."""
    nodes = Node(run_folder / "mirror-a", Authority(run_folder / "mirror-ca")), Node(run_folder / "mirror-b")
    try:
        yield nodes[0].start(), nodes[1].start()
    finally:
        for node in nodes:
            node.close()


@pytest.fixture
def new_mirror(sites: Sites, run_folder: Path, name: str) -> Iterator[NewMirror]:
    """Makes a flow a->b for the topics that begin with the test's name."""
    made: list[Mirror] = []

    def make(keys: dict[str, str]) -> Mirror:
        common = {"a->b.enabled": "true", "topics": f"(a[.])?{name}(-.*)?", "group.id": name, "sync.group.offsets.interval.seconds": "1"}
        made.append(Mirror(run_folder / f"{name}-{len(made)}.properties", {"a": sites[0].client_keys, "b": sites[1].client_keys}, common | keys))
        return made[-1]

    yield make
    for mirror in made:
        mirror.stop(signal.SIGKILL)


def test_failover_and_return(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), copy = sites, f"a.{name}"
    mirror = new_mirror({"mode": "exact", "b->a.enabled": "true"})
    a.cli(f"topics create {name} --partitions 2 --config retention.ms=7200000")
    produce(a, name, ["deleted", "one"])
    a.cli(f"topics trim {name} --before 1 -p 0 --yes")
    producer = transactions.begin(a.bootstrap, name)
    transactions.write(producer, name, "aborted")
    producer.abort_transaction()
    producer.begin_transaction()
    transactions.write(producer, name, "two")
    producer.commit_transaction()
    assert [(row["state"], row["longest_cut_hours"]) for row in mirror.rows("plan")] == [("new", 2)]
    assert "no topic is a read-only mirror topic" in mirror.fails("promote --to b --all", 2)
    mirror.start()
    until(mirror.has_caught_up)
    assert transactions.read(b.bootstrap, copy) == ["one", "two"]
    assert [row["equal_records"] for row in mirror.rows("verify")] == [2, 0]
    assert "read-only mirror topic" in b.cli.fails(f"produce {copy}", 4, "local\n")
    assert "mirror promote" in b.cli.fails(f"configs delete --topic {copy} flowstone.mirror.state", 4)
    committed(a, f"{name}-readers", name, 2)
    until(lambda: committed(b, f"{name}-readers", copy) == 2)

    b.link.cut()
    produce(a, name, ["three"])
    b.link.restore()
    until(mirror.has_caught_up)
    assert [row["missing"] for row in mirror.rows(f"promote --to b {copy}")] == [0, 0]
    until(lambda: b.cli.run(f"produce {copy} -p 0", "four\n").returncode == 0)
    assert [row["state"] for row in mirror.rows("return --to a --all")] == ["mirrored"]
    assert mirror.stop() == 0
    mirror.start()
    until(lambda: transactions.read(a.bootstrap, name) == ["one", "two", "three", "four"])
    assert [row["equal_records"] for row in mirror.rows("verify")] == [4, 0]


def test_a_forced_promotion_forks(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), copy = sites, f"a.{name}"
    mirror = new_mirror({"mode": "exact", "b->a.enabled": "true"})
    a.cli(f"topics create {name}")
    produce(a, name, ["one"])
    producer = transactions.begin(a.bootstrap, name)
    transactions.write(producer, name, "open")
    mirror.start()
    until(mirror.has_caught_up)
    assert mirror.stop() == 0
    produce(a, name, ["not copied"])
    assert "lacks 1 offsets" in mirror.fails("promote --to b --all --wait 1ms", 1)
    assert [(row["promoted_at"], row["missing"]) for row in mirror.rows("promote --to b --all --force")] == [(2, 1)]
    until(lambda: b.cli.run(f"produce {copy}", "new\n").returncode == 0)
    assert transactions.read(b.bootstrap, copy) == ["one", "new"]
    assert [(row["state"], row["fork"], row["end"]) for row in mirror.rows("return --to a --all", 1)] == [("forked", 2, 3)]
    producer.abort_transaction()


@pytest.mark.parametrize("mode", ["exact", "copy"])
def test_no_secret_reaches_the_link(sites: Sites, new_mirror: NewMirror, name: str, mode: str) -> None:
    (a, b), rule = sites, "a->b.protect.r"
    mirror = new_mirror({"mode": mode, f"{rule}.topics": name, f"{rule}.format": "json", f"{rule}.keep": "id", "emit.heartbeats.enabled": "false"})
    for topic in (name, f"{name}-other"):
        a.cli(f"topics create {topic}")
    produce(a, name, [json.dumps({"id": 1, "card": "SECRET"})])
    produce(a, name, ['{"id": 2, "card": "SECRET"'])
    produce(a, f"{name}-other", ["plain"])
    assert [row["sample"] for row in mirror.rows("plan")] == ['{"id":1}', None]
    mirror.start()
    until(lambda: mirror.has_logged(f"{name}-0 is stopped") and mirror.metric("stopped") == 1)
    until(lambda: transactions.read(b.bootstrap, f"a.{name}-other") == ["plain"] and transactions.read(b.bootstrap, f"a.{name}"))
    assert [json.loads(value) for value in transactions.read(b.bootstrap, f"a.{name}")] == [{"id": 1}]
    assert any(b'"id"' in stream for stream in b.link.recorded())
    assert not any(b"SECRET" in stream for stream in b.link.recorded())
    assert not mirror.has_logged("SECRET")


@pytest.mark.parametrize("mode", ["exact", "copy"])
def test_a_gap_stops_the_partition(sites: Sites, new_mirror: NewMirror, name: str, mode: str) -> None:
    a, b = sites
    mirror = new_mirror({"mode": mode, "emit.heartbeats.enabled": "false"})
    a.cli(f"topics create {name}")
    produce(a, name, ["one"])
    mirror.start()
    until(mirror.has_caught_up)
    assert mirror.stop() == 0
    produce(a, name, ["lost", "two"])
    a.cli(f"topics trim {name} --before 2 --yes")
    mirror.start()
    until(lambda: mirror.has_logged("has deleted offsets 1 to 1"))
    assert [row["state"] for row in mirror.rows("status")] == ["gap"]
    assert mirror.stop() == 0
    mirror.start("--accept-gap")
    until(lambda: transactions.read(b.bootstrap, f"a.{name}") == ["one", "two"])
    assert mirror.stop() == 0
    a.cli(f"topics delete {name}")
    a.cli(f"topics create {name}")
    mirror.start()
    until(lambda: mirror.has_logged("deleted and created again"))


def test_mistakes_are_named_at_the_start(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    sites[0].cli(f"topics create {name}")
    assert "a->b.protct.r.keep: this key is unknown" in new_mirror({"a->b.protct.r.keep": "id"}).fails("run", 2)
    assert "same cluster id" in new_mirror({f"b.{key}": value for key, value in sites[0].client_keys.items()}).fails("run", 2)
    ring = {"b->a.enabled": "true", "replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy"}
    assert "copy it back under the same name" in new_mirror(ring).fails("run", 2)


@pytest.mark.whole
def test_a_standby_takes_over_after_a_kill(sites: Sites, new_mirror: NewMirror, name: str) -> None:
    (a, b), values = sites, [f"{number:0500}" for number in range(4000)]
    first, second = (new_mirror({"sync.group.offsets.enabled": "true"}) for _ in range(2))
    a.cli(f"topics create {name}")
    first.start()
    until(lambda: first.has_logged(f"copying {name}"))
    second.start()
    until(lambda: second.has_logged("standby"))
    produce(a, name, values[:3000], {"batch.size": 4000})
    first.stop(signal.SIGKILL)
    produce(a, name, values[3000:], {"compression.type": "zstd"})
    until(second.has_caught_up)
    assert transactions.read(b.bootstrap, f"a.{name}") == values
    committed(a, f"{name}-readers", name, 3900)
    until(lambda: committed(b, f"{name}-readers", f"a.{name}") > 0)
    offset = committed(b, f"{name}-readers", f"a.{name}")
    assert b.cli.run(f"consume a.{name} --from {offset} -n 1").stdout.strip() == values[3900]
