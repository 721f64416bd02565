"""kafka-reassign-partitions moves replicas between log directories, and kafka-log-dirs shows it."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from harness.broker import Broker, Flowstone, Kafka
from harness.tools import Tools
from harness.until import until

RECORDS = 8000
SLOWLY = ("--replica-alter-log-dirs-throttle", 1000)


class Disks:
    """One node with three log directories, and Apache Kafka's tools."""

    def __init__(self, new_broker: Callable[..., Broker], folder: Path, tools: Tools, **kind: object) -> None:
        self.dirs, self.tools = [folder / name for name in "abc"], tools
        self.node = new_broker(data=self.dirs[0], settings={"log.dirs": ",".join(map(str, self.dirs))}, **kind)
        self.node.start()

    def tool(self, name: str, *words: object, fails: bool = False) -> str:
        output = self.tools.run(name, *words, bootstrap=self.node.bootstrap, fails=fails)
        return str(output.out + output.err)

    def reassign(self, topic: str, to: Path, *words: object, fails: bool = False) -> str:
        plan = self.node.folder / "plan.json"
        plan.write_text(json.dumps({"version": 1, "partitions": [{"topic": topic, "partition": 0, "replicas": [1], "log_dirs": [str(to)]}]}))
        return self.tool("kafka-reassign-partitions", "--reassignment-json-file", plan, *words, fails=fails)

    def replicas(self, topic: str) -> dict[Path, dict[str, Any]]:
        """What kafka-log-dirs says of partition 0, by directory."""
        printed = self.tool("kafka-log-dirs", "--describe", "--topic-list", topic)
        described = json.loads(next(line for line in printed.splitlines() if line.startswith("{")))
        return {Path(dir["logDir"]): replica for dir in described["brokers"][0]["logDirs"] for replica in dir["partitions"]}

    def fill(self, topic: str) -> tuple[Path, Path, Path]:
        """Makes a topic with several segments. Returns its directory, and the two others."""
        self.tool("kafka-topics", "--create", "--topic", topic, "--config", "segment.bytes=1048576")
        self.tool(*load(topic, -1))
        (own,) = self.replicas(topic)
        one, other = (dir for dir in self.dirs if dir != own)
        return own, one, other

    def places(self, topic: str) -> dict[Path, bool]:
        """Whether the replica in each directory is a future one."""
        return {dir: replica["isFuture"] for dir, replica in self.replicas(topic).items()}

    def unthrottle(self) -> None:
        self.tool("kafka-configs", "--alter", "--broker", 1, "--delete-config", "replica.alter.log.dirs.io.max.bytes.per.second")

    def wait_until_in(self, topic: str, dir: Path) -> None:
        until(lambda: self.places(topic) == {dir: False}, 90, f"the move to {dir}")

        def copies() -> list[Path]:
            return [path for at in self.dirs for path in at.glob(f"{topic}-0*") if not path.name.endswith("-delete")]

        until(lambda: copies() == [dir / f"{topic}-0"], 30, "one copy")

    def check_records(self, topic: str, count: int) -> None:
        assert f"{topic}:0:{count}\n" in self.tool("kafka-get-offsets", "--topic", topic)
        read = self.tools.run("kafka-console-consumer", "--topic", topic, "--from-beginning", "--max-messages", count, bootstrap=self.node.bootstrap)
        assert len(read.lines) == count


def load(topic: str, per_second: int) -> list[Any]:
    return ["kafka-producer-perf-test", "--topic", topic, "--record-size", 1000, "--num-records", RECORDS, "--throughput", per_second]


@pytest.mark.whole
def test_a_replica_moves_while_it_is_written(new_broker: Callable[..., Broker], all_tools: Tools, tmp_path: Path) -> None:
    disks = Disks(new_broker, tmp_path, all_tools)
    own, one, other = disks.fill("t")
    assert "LogDirNotFoundException" in disks.reassign("t", tmp_path / "none", "--execute", fails=True)
    disks.reassign("t", one, "--execute", *SLOWLY)
    seen = disks.replicas("t")
    assert disks.places("t") == {own: False, one: True}
    assert 0 < seen[one]["offsetLag"] <= RECORDS
    assert seen[one]["size"] < seen[own]["size"]
    assert "is still in progress" in disks.reassign("t", one, "--verify")
    disks.reassign("t", other, "--execute", "--additional")
    assert disks.places("t") == {own: False, other: True}
    disks.reassign("t", own, "--execute", "--additional")
    disks.wait_until_in("t", own)
    disks.reassign("t", one, "--execute", "--additional")
    producer = all_tools.start(*load("t", 1000), bootstrap=disks.node.bootstrap)
    disks.unthrottle()
    disks.wait_until_in("t", one)
    assert f"{RECORDS} records sent" in producer.wait(90).out
    assert "Reassignment of replica t-0-1 completed successfully" in disks.reassign("t", one, "--verify")
    disks.node.kill()
    disks.node.start()
    disks.check_records("t", 2 * RECORDS)
    disks.wait_until_in("t", one)


@pytest.mark.whole
@pytest.mark.parametrize("first", [Flowstone, Kafka])
def test_the_other_broker_completes_a_move(new_broker: Callable[..., Broker], all_tools: Tools, tmp_path: Path, first: type[Broker]) -> None:
    disks = Disks(new_broker, tmp_path, all_tools, kind=first)
    own, one, _ = disks.fill("t")
    disks.reassign("t", one, "--execute", *SLOWLY)
    until(lambda: disks.replicas("t")[one]["size"] > 0, 60, "the first bytes of the copy")
    assert disks.places("t") == {own: False, one: True}
    disks.node.stop()
    second = {"kind": Kafka} if first is Flowstone else {"kind": Flowstone, "properties": True}
    disks = Disks(new_broker, tmp_path, all_tools, **second)
    disks.unthrottle()
    disks.wait_until_in("t", one)
    disks.check_records("t", RECORDS)
