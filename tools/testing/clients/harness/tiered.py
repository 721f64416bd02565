"""Tiered storage: stores that fail on command, and records that are cheap to write and to compare.

The `settings` of a store go to a broker or to a cluster: `new_broker(settings=store.settings | encrypted(folder, "a"))`.
"""

import json
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from confluent_kafka import Producer  # type: ignore[import-not-found]

from harness import s3
from harness.broker import Broker, server_properties
from harness.command import PATIENT, Command
from harness.places import HERE, KAFKA_LIBS, free_port
from harness.until import HANG_SECONDS, until

MIB = 1 << 20
TIERED = {"remote.log.storage.system.enable": "true", "remote.log.manager.task.interval.ms": "500", "log.retention.check.interval.ms": "200"}
# Each record has this text.
CLEAR = b'"Package": '


class Directory:
    """A store in a new directory."""

    def __init__(self, root: Path) -> None:
        root.mkdir(parents=True)
        self.root = root
        self.settings = TIERED | {"rsm.config.storage.root": str(root)}

    @contextmanager
    def outage(self) -> Iterator[None]:
        """Leaves an empty mount point. Nothing may be written into it."""
        away = self.root.rename(self.root.with_suffix(".away"))
        self.root.mkdir()
        try:
            yield
        finally:
            away.rename(self.root)

    def objects(self, partition: str) -> Iterator[bytes]:
        """The content of each object below TOPIC-ID/PARTITION."""
        return (file.read_bytes() for file in (self.root / partition).iterdir() if file.suffix != ".tmp")


class Bucket:
    """A store in the bucket of a real S3 server."""

    def __init__(self, server: s3.Seaweed | s3.Minio) -> None:
        self.server = server
        self.settings = TIERED | {
            "rsm.config.storage.s3.bucket.name": s3.BUCKET,
            "rsm.config.storage.s3.endpoint.url": f"http://127.0.0.1:{server.port}",
            "rsm.config.storage.aws.access.key.id": s3.ACCESS_KEY,
            "rsm.config.storage.aws.secret.access.key": s3.SECRET_KEY,
        }

    @contextmanager
    def outage(self) -> Iterator[None]:
        """The server hangs."""
        self.server.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.server.process.send_signal(signal.SIGCONT)

    def objects(self, partition: str) -> Iterator[bytes]:
        """The content of each object below TOPIC-ID/PARTITION."""
        return (self.server.request("GET", f"{partition}/{name}")[1] for name in self.server.names(partition))


def encrypted(folder: Path, *pairs: str) -> dict[str, str]:
    """The settings for these key pairs, of which the last encrypts. Missing pairs are made."""
    keys = {"enabled": "true", "key.pair.id": pairs[-1], "key.pairs": ",".join(pairs)}
    for pair in pairs:
        private, public = folder / f"{pair}.key", folder / f"{pair}.pub"
        if not private.exists():
            subprocess.run(["openssl", "genrsa", "-out", private, "2048"], check=True, capture_output=True)
            subprocess.run(["openssl", "pkey", "-in", private, "-pubout", "-out", public], check=True)
        keys |= {f"key.pairs.{pair}.private.key.file": str(private), f"key.pairs.{pair}.public.key.file": str(public)}
    return {f"rsm.config.encryption.{key}": value for key, value in keys.items()}


def properties_of(broker: Broker, changes: dict[str, str] | None = None) -> Path:
    """A file with the settings of a `flowstoned dev`, for `flowstone tiered`."""
    file: Path = broker.folder / "tool.properties"
    file.write_text(server_properties(broker, free_port(), broker.settings | (changes or {})))
    return file


class History:
    """A new tiered topic. Its records are the descriptions of this host's Debian packages, as JSON, in numbered rounds."""

    def __init__(self, bootstrap: str, topic: str, partitions: int = 1, local_bytes: int = MIB, options: str = "") -> None:
        self.bootstrap, self.topic, self.partitions, self.rounds = bootstrap, topic, range(partitions), 0
        self.flowstone = Command(bootstrap, *PATIENT)
        segment_bytes = max(MIB, local_bytes // 4)
        self.local_bytes_max = local_bytes + segment_bytes
        configs = f"--config remote.storage.enable=true --config local.retention.bytes={local_bytes} --config segment.bytes={segment_bytes}"
        self.id = self.flowstone(f"topics create {topic} {options or f'-p {partitions}'} {configs}")["id"]
        packages = Path("/var/lib/dpkg/status").read_text(errors="replace").replace("\n ", " ").strip().split("\n\n")
        fields = [dict(line.split(":", 1) for line in package.split("\n")) for package in packages[:500]]
        self.lines = b"".join(json.dumps({"round": "\0"} | package).encode() + b"\n" for package in fields).split(b"\\u0000")
        self.errors: list[object] = []
        settings = {"enable.idempotence": True, "delivery.report.only.error": True, "on_delivery": lambda error, _: self.errors.append(error)}
        self.producer = Producer({"bootstrap.servers": bootstrap, "batch.size": MIB // 4, "reconnect.backoff.max.ms": 500, "log_level": 0} | settings)

    def round(self, partition: int, number: int) -> bytes:
        """The values of one round, one in each line."""
        return f"{partition}-{number}".encode().join(self.lines)

    def send(self, size: int) -> None:
        """Sends at least so many bytes. The last ones are still on their way when it returns."""
        while size > 0:
            for partition in self.partitions:
                until(lambda: self.producer.poll(0) >= 0 and len(self.producer) < 30_000, what="room in the producer", pause=0.005)
                values = self.round(partition, self.rounds)
                size -= len(values)
                for value in values.split(b"\n")[:-1]:
                    self.producer.produce(self.topic, value, None, partition)
            self.rounds += 1

    def write(self, size: int) -> None:
        """Sends, and waits for all acknowledgements."""
        self.send(size)
        assert (self.producer.flush(HANG_SECONDS), self.errors[:1]) == (0, [])

    def describe(self) -> list[dict[str, Any]]:
        """The rows of `topics describe`."""
        rows: list[dict[str, Any]] = self.flowstone(f"topics describe {self.topic}")[0]["partitions"]
        return rows

    def wait_until_tiered(self) -> None:
        """Until the leaders have only their local retention."""

        def is_tiered(row: dict[str, Any]) -> bool:
            return bool(row["local_start"] and row["remote_bytes"] and row["local_bytes"] <= self.local_bytes_max)

        until(lambda: all(map(is_tiered, self.describe())), what="the local retention", pause=0.3)

    def check(self, client: str = "flowstone") -> None:
        """Compares all that `flowstone`, `librdkafka` or `java` reads with what was written."""
        jars = ":".join(str(jar) for name in ("kafka-clients", "slf4j-api") for jar in KAFKA_LIBS.glob(f"{name}-*.jar"))
        for partition in self.partitions:
            place = [self.bootstrap, self.topic, str(partition)]
            words = {
                "flowstone": [*self.flowstone.words, *f"consume {self.topic} -p {partition} --from 0 --exit".split()],
                "librdkafka": "kcat -CeqE -b {} -t {} -p {} -o 0 -X auto.offset.reset=error -X queued.max.messages.kbytes=262144".format(*place).split(),
                "java": ["java", "-Xmx256m", "-XX:+UseSerialGC", "-cp", jars, str(HERE / "kafka/tiered/Values.java"), *place],
            }[client]
            with subprocess.Popen(words, stdout=subprocess.PIPE, pipesize=MIB) as reader:
                try:
                    assert reader.stdout is not None
                    for number in range(self.rounds):
                        written = self.round(partition, number)
                        read = reader.stdout.read(len(written))
                        assert read == written, f"{client} differs in round {partition}-{number}: {len(read)} bytes, {read[:80]!r}"
                    assert (reader.stdout.read(80), reader.wait()) == (b"", 0), f"{client} does not end with partition {partition}"
                finally:
                    reader.kill()

    def has_clear_record(self, store: Directory | Bucket) -> bool:
        """Whether an object of the topic shows a record."""
        return any(CLEAR in content for partition in self.partitions for content in store.objects(f"{self.topic}-{self.id}/{partition}"))


def finding(flowstone: Command, check: str) -> dict[str, str]:
    """One row of `flowstone doctor`."""
    rows: list[dict[str, str]] = json.loads(flowstone.run("doctor --json").stdout)
    return next(row for row in rows if row["check"] == check)
