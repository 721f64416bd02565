"""Times the command `flowstone`: its records beside kcat, and its lists and checks in a cluster with many partitions."""

import json
import random
import shutil
import time
import urllib.request
from dataclasses import replace

import brokers
import starts
import steady
import wide
from brokers import Side
from clients import ClientFailed, blast, whole_run
from harness import wire
from harness.broker import Broker
from harness.places import free_port
from harness.until import until
from harness.wire import array, int16, int32, int64, string
from places import DATA
from secured import Untyped

RECORDS = 1_000_000
# The lines repeat after so many.
DISTINCT_RECORDS = 10_000
TOPICS = 300
PARTITIONS = 100
# The exit status of `doctor` if it has findings, as it has on a host of a benchmark.
HAS_FINDINGS = 1


def flowstone(side: Side, broker: Broker, line: str) -> list[str]:
    return [str(side.kind.daemon.with_name("flowstone")), "-b", broker.bootstrap, *line.split()]


def cpu_seconds(command: list[str], source: str, target: str) -> float:
    """Runs a command that reads one file and writes another."""
    seconds: float = whole_run(["sh", "-c", 'from=$1; to=$2; shift 2; exec "$@" < "$from" > "$to"', "sh", source, target, *command], "command.log")[1]
    return seconds


def records(bench: Untyped, row: object, side: Side) -> Untyped:
    """Each program writes the same JSON lines to a topic of its own, and reads them back. Both use idempotence and no compression."""
    if not shutil.which("kcat"):
        raise ClientFailed("kcat is missing: run `tools/testing/clients/setup.sh kcat`")
    count = RECORDS // (10 if bench.is_quick else 1)
    noise = random.Random(0)
    figures = {}
    with brokers.running(brokers.new(side.kind)) as broker:
        lines = DATA / "lines"
        copy = DATA / "copy"
        lines.write_bytes(b"".join(wide.event(noise) + b"\n" for _ in range(DISTINCT_RECORDS)) * (count // DISTINCT_RECORDS))
        kcat = ["kcat", "-b", broker.bootstrap, "-t", "kcat", "-q"]
        programs = {
            "ours": (flowstone(side, broker, "produce ours --compression none"), flowstone(side, broker, "consume ours --from beginning --exit")),
            "kcat": ([*kcat, "-P", "-X", "enable.idempotence=true"], [*kcat, "-C", "-e"]),
        }
        for name, (producer, consumer) in programs.items():
            bench.progress(name)
            blast("create", broker, topic=name, partitions=1)
            figures[f"{name}_produce_us"] = cpu_seconds(producer, str(lines), str(copy)) * 1e6 / count
            figures[f"{name}_consume_us"] = cpu_seconds(consumer, "/dev/null", str(copy)) * 1e6 / count
            if copy.read_bytes() != lines.read_bytes():
                raise ClientFailed(f"{name} has not read the lines that it has written")
    return starts.told(figures)


def commit_all(broker: Broker, group: str, topics: list[str]) -> None:
    offsets = array(string(topic) + array(int32(index) + int64(0) + string("") for index in range(PARTITIONS)) for topic in topics)
    accepted = array(string(topic) + array(int32(index) + int16(0) for index in range(PARTITIONS)) for topic in topics)
    with wire.Connection(broker.port) as connection:
        connection.ask(wire.FIND_COORDINATOR, 0, string(group))
        until(lambda: connection.ask(wire.OFFSET_COMMIT, 2, string(group) + int32(-1) + string("") + int64(-1) + offsets).raw[4:] == accepted, what="a commit")


def many_partitions(bench: Untyped, row: object, side: Side) -> Untyped:
    """One group has an offset for each partition."""
    port = free_port()
    topics = [f"topic-{number}" for number in range(TOPICS // (10 if bench.is_quick else 1))]
    figures = {}
    with brokers.running(brokers.new(replace(side.kind, settings=side.kind.settings | {"flowstone.metrics.listener": f"127.0.0.1:{port}"}))) as broker:
        for topic in topics:
            bench.progress(f"creating {topic}")
            steady.create(broker, topic, PARTITIONS, side)
        commit_all(broker, "all", topics)
        for key, line in ("list", "topics list"), ("describe", "groups describe all"):
            figures[f"{key}_seconds"], _, printed = whole_run(flowstone(side, broker, line), "command.log")
            if topics[-1] not in printed:
                raise ClientFailed(f"`{line}` lacks {topics[-1]}")
        doctor = ["sh", "-c", f'"$@" || [ $? = {HAS_FINDINGS} ]', "sh", *flowstone(side, broker, "doctor --json")]
        figures["doctor_seconds"], _, printed = whole_run(doctor, "command.log")
        json.loads(printed)
        began = time.monotonic()
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as page:
            page.read()
        figures["scrape_seconds"] = time.monotonic() - began
    return starts.told(figures)
