"""The rows of the OpenMessaging Benchmark. `OMB=` names a checkout, whose framework and Kafka driver are compiled into the build folder."""

import contextlib
import json
import os
import shutil
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from statistics import mean
from typing import Any

import brokers
import measure
import nodes
import replicated
import secured
import stream
import topology
from clients import PATIENCE_SECONDS, ClientFailed
from connection import Host, Program
from facts import JAVA_MIN
from harness.places import CLIENTS, KAFKA_4_4_LIBS
from jit import Compilers
from places import BENCH, CLIENT_CPU, DATA, on_cpus

CHECKOUT = Path(os.environ["OMB"]).resolve() if os.environ.get("OMB") else None
MODULES = ("driver-api", "driver-kafka", "benchmark-framework")
WORKER = Path(__file__).with_name("OmbClients.java")
FOLDER = BENCH / "omb"
LOG = FOLDER / "omb.log"
RECORD_BYTES = 1024
PAYLOAD = f"{CHECKOUT}/payload/payload-1Kb.data"
JAVA = ["java", "-Xmx2G", "-XX:+UseG1GC"]
WARM_UP_MINUTES = {"flowstone": 2, "kafka": 3}
LOOK_SECONDS = 0.1
# Lines of its log. The warm-up also ends with the second one.
BEGUN, ENDED = "Starting benchmark traffic", "Aggregated Pub Latency"


@dataclass(frozen=True)
class Workload:
    """One topic with 100 partitions, four producers and four consumers."""

    records_s: int
    has_keys: bool = False
    has_tls: bool = False
    replicas: int = 1

    def run(self, bench: secured.Untyped, _row: object, side: brokers.Side) -> dict[str, Any]:
        """Measures one minute on fresh brokers. A quick run has no warm-up."""
        java = [*JAVA, "-cp", class_path(), "io.openmessaging.benchmark.Benchmark"]
        warm_up = 0 if bench.is_quick else WARM_UP_MINUTES[side.kind.name]
        result = FOLDER / "result.json"
        result.unlink(missing_ok=True)
        with self.brokers_of(side) as (pids, bootstrap), LOG.open("w") as log:
            # JSON is valid YAML.
            (FOLDER / "driver.yaml").write_text(json.dumps(driver(bootstrap, self.replicas, secured.TLS["ca"] if self.has_tls else None)))
            (FOLDER / "workload.yaml").write_text(json.dumps(self.workload(warm_up)))
            command = [*on_cpus(CLIENT_CPU), *java, "--drivers", "driver.yaml", "--output", str(result), "workload.yaml"]
            bench.feeder.fill()
            bench.feeder.order("give")
            process = subprocess.Popen(command, cwd=FOLDER, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
            try:
                bench.progress("warming up")
                wait_for(process, LOG, BEGUN)
                bench.progress("measuring")
                ours, compilers = [process.pid, *bench.feeder.pids], Compilers(pids, 1, 0)
                before = measure.look(pids, ours, DATA)
                wait_for(process, LOG, ENDED, after=BEGUN)
                spent = measure.between(before, measure.look(pids, ours, DATA))
                compilers.look()
                wait_for(process, result, "\n}")
            finally:
                process.kill()  # Its JVM does not always exit.
                process.wait()
        return figures(json.loads(result.read_text()), spent) | compilers.figures()

    @contextlib.contextmanager
    def brokers_of(self, side: brokers.Side) -> Iterator[tuple[list[int], str]]:
        """The processes of all nodes, and the address for clients."""
        if self.replicas > 1:
            with replicated.started(side) as cluster:
                yield cluster.pids, cluster.bootstrap
        else:
            with brokers.running((secured.new if self.has_tls else brokers.new)(brokers.as_packaged(side.kind))) as broker:
                yield broker.pids, (broker.tls if self.has_tls else broker).bootstrap

    def workload(self, warm_up_minutes: int) -> dict[str, object]:
        return {
            "name": "compare",
            "topics": 1,
            "partitionsPerTopic": 100,
            "keyDistributor": "RANDOM_NANO" if self.has_keys else "NO_KEY",
            "messageSize": RECORD_BYTES,
            "payloadFile": PAYLOAD,
            "subscriptionsPerTopic": 1,
            "consumerPerSubscription": 4,
            "producersPerTopic": 4,
            "producerRate": self.records_s,
            "warmupDurationMinutes": warm_up_minutes,
            "testDurationMinutes": 1,
        }


class Clients(stream.Clients):
    """The benchmark's Java producers and consumers, in one worker on each client host. Its JVM stays warm from one topic to the next."""

    name = "the OpenMessaging Benchmark"
    can_saturate = False
    has_jvm = True

    def groups_of(self, cpus: Mapping[str, Sequence[int]]) -> list[tuple[str, Sequence[int]]]:
        # A producer has two threads, and a consumer has one.
        return [(name, own[: 3 * self.count]) for name, own in cpus.items()][: self.count]

    def open(self, topic: str) -> None:
        if self.cluster.access.user:
            raise ClientFailed("the rows of the OpenMessaging Benchmark need a listener without SASL")
        if not self.processes:
            counts = [len(part) for part in topology.split(range(self.count), len(self.places))]
            self.processes = [self.start(host, cpus, count, topic) for (host, cpus), count in zip(self.places, counts, strict=True)]
        self.order(f"open {topic}")

    def start(self, host: Host, cpus: Sequence[int], count: int, topic: str) -> Program:
        ca = host.path(nodes.CA) if self.cluster.access.has_tls else None
        file = host.path(f"{topic}.yaml")
        host.append(file, json.dumps(driver(self.cluster.bootstrap, 1, ca, self.setting.keys)).encode())
        libraries = f"{host.path('omb/classes.jar')}:{host.path('omb/kafka')}/*:{host.path('omb/libraries')}/*"
        return host.start([*nodes.java(host.directories[0]), *JAVA[1:], "-cp", libraries, "OmbClients", file, host.path("omb/payload"), str(count)], cpus)

    def set_rate(self, rate: int) -> None:
        self.order(f"rate {rate / len(self.processes)}")

    def leave(self) -> None:
        self.order("leave")


def files() -> dict[str, Path]:
    """What a client host needs, by its path there."""
    class_path()
    jar = shutil.make_archive(str(FOLDER / "classes"), "zip", FOLDER / "classes")
    libraries = {f"omb/{name}/{jar.name}": jar for name, folder in (("kafka", KAFKA_4_4_LIBS), ("libraries", CLIENTS / "omb")) for jar in folder.glob("*.jar")}
    return libraries | {"omb/classes.jar": Path(jar), "omb/payload": Path(PAYLOAD)}


def driver(bootstrap: str, replicas: int, ca: Path | str | None, producer: Sequence[str] = ("linger.ms=1", "batch.size=131072")) -> dict[str, object]:
    tls = f"security.protocol=SSL\nssl.truststore.type=PEM\nssl.truststore.location={ca}\n"
    return {
        "name": "Kafka",
        "driverClass": "io.openmessaging.benchmark.driver.kafka.KafkaBenchmarkDriver",
        "replicationFactor": replicas,
        "topicConfig": f"min.insync.replicas={min(replicas, 2)}\n",
        "commonConfig": f"bootstrap.servers={bootstrap}\n" + (tls if ca else ""),
        "producerConfig": "".join(f"{line}\n" for line in ("acks=all", *producer)),
        "consumerConfig": "auto.offset.reset=earliest\nenable.auto.commit=false\nmax.partition.fetch.bytes=10485760\n",
    }


@cache
def class_path() -> str:
    """Compiles the checkout, with the Java client of Kafka 4.4."""
    if CHECKOUT is None or not all((CHECKOUT / module).is_dir() for module in MODULES):
        raise ClientFailed("OMB= must name a checkout of github.com/openmessaging/benchmark")
    classes, libraries = FOLDER / "classes", f"{KAFKA_4_4_LIBS}/*:{CLIENTS}/omb/*"
    shutil.rmtree(FOLDER, ignore_errors=True)
    shutil.copytree(CHECKOUT / "benchmark-framework/src/main/resources", classes)
    sources = [str(file) for module in MODULES for file in (CHECKOUT / module / "src/main/java").rglob("*.java")]
    lombok = ":".join(map(str, (CLIENTS / "omb").glob("lombok-*.jar")))
    command = [
        "javac",
        "-nowarn",
        # The client hosts may have an older Java than this machine.
        "--release",
        str(JAVA_MIN),
        "-encoding",
        "UTF-8",
        "-d",
        str(classes),
        "-cp",
        libraries,
        "-processorpath",
        lombok,
        *sources,
        str(WORKER),
    ]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise ClientFailed(f"{CHECKOUT} does not compile: {done.stderr}")
    return f"{classes}:{libraries}"


def wait_for(process: subprocess.Popen[bytes], file: Path, text: str, after: str = "") -> None:
    """Waits until the benchmark has written `text` into `file`, behind `after`."""
    until = time.monotonic() + PATIENCE_SECONDS
    while True:
        has_ended = process.poll() is not None or "Failed to run the workload" in LOG.read_text(errors="replace")
        written = file.read_text(errors="replace") if file.exists() else ""
        if after in written and text in written[written.index(after) :]:
            return
        if has_ended or time.monotonic() > until:
            raise ClientFailed(f"the benchmark has not written {text!r} into {file.name}: see {LOG}")
        time.sleep(LOOK_SECONDS)


def figures(result: dict[str, Any], spent: dict[str, Any]) -> dict[str, Any]:
    """The sample from the benchmark's result file, and from what the brokers spent meanwhile."""
    records_s, cores = mean(result["publishRate"]), spent["broker_cpu"] / spent["seconds"]
    if any(result["publishErrorRate"]) or not any(result["consumeRate"]):
        raise ClientFailed(f"the benchmark has counted errors, or has consumed nothing: see {LOG}")
    return {key: spent[key] for key in ("load", "foreign_cpu", "is_spoiled")} | {
        "us_per_record": cores * 1e6 / records_s,
        "records_s": records_s,
        "mb_s": records_s * RECORD_BYTES / 1e6,
        "cores": cores,
        "p50_ms": result["aggregatedEndToEndLatency50pct"],
        "p99_ms": result["aggregatedEndToEndLatency99pct"],
        "raw": spent | {"backlog": result["backlog"]},
    }
