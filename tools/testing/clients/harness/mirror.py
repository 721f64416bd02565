"""Two sites and `flowstone mirror` between them."""

import contextlib
import json
import signal
import socket
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition  # type: ignore[import-not-found]

from harness import broker as brokers
from harness.capture import Recorder
from harness.certificates import Authority
from harness.command import PATIENT, Command
from harness.places import FLOWSTONE, free_port
from harness.secured import HOSTS

PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"


class Link(Recorder):
    """The way to a site. It records all bytes, and can be cut."""

    def __init__(self, target: int) -> None:
        self.is_cut = False
        self.clients: list[socket.socket] = []
        super().__init__(target)

    def serve(self, client: socket.socket) -> None:
        self.clients.append(client)
        if self.is_cut:
            client.close()
        else:
            super().serve(client)

    @contextlib.contextmanager
    def cut(self) -> Iterator[None]:
        self.is_cut = True
        for client in self.clients:
            with contextlib.suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)
        try:
            yield
        finally:
            self.is_cut = False


class Node(brokers.Broker):
    """A Flowstone cluster of one node. The mirror reaches it at `host`, or else through `link`. An authority adds TLS and SASL."""

    def __init__(self, folder: Path, authority: Authority | None = None, host: str | None = None) -> None:
        super().__init__(folder)
        remote, controller = free_port(), free_port()
        own = f"{host or '127.0.0.1'}:{remote}"
        if not host:
            self.link = Link(remote)
        advertised = own if host else f"127.0.0.1:{self.link.port}"
        self.cli = Command(self.bootstrap, *PATIENT)
        self.client_keys = {"bootstrap.servers": advertised}
        keys = {
            "listeners": f"PLAINTEXT://{self.bootstrap},LINK://{own},CONTROLLER://127.0.0.1:{controller}",
            "advertised.listeners": f"PLAINTEXT://{self.bootstrap},LINK://{advertised},CONTROLLER://127.0.0.1:{controller}",
            "listener.security.protocol.map": f"PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,LINK:{'SASL_SSL' if authority else 'PLAINTEXT'}",
            "flowstone.shards": "1",
        }
        if authority:
            keys |= authority.sign(folder.name, "/O=Acme/CN=broker", f"IP:{host}" if host else HOSTS).keys()
            keys |= {"sasl.enabled.mechanisms": "PLAIN", "listener.name.link.plain.sasl.jaas.config": f'{PLAIN} user_mirror="secret";'}
            self.client_keys |= {
                "security.protocol": "SASL_SSL",
                "ssl.truststore.type": "PEM",
                "ssl.truststore.location": str(authority.certificate),
                "sasl.mechanism": "PLAIN",
                "sasl.jaas.config": f'{PLAIN} username="mirror" password="secret";',
            }
        self.properties = folder / "server.properties"
        self.properties.write_text(brokers.server_properties(self, controller, self.settings | brokers.FLOWSTONE_ALONE | keys))
        cluster_id = self.cli.run("random-uuid").stdout.strip()
        subprocess.run([FLOWSTONE, "format", f"--cluster-id={cluster_id}", "-c", self.properties, "--standalone"], check=True, capture_output=True)

    def command(self) -> list[str]:
        words: list[str] = brokers.flowstone_command(self.properties)
        return words

    def close(self) -> None:
        super().close()
        with contextlib.suppress(OSError, AttributeError):
            self.link.close()


class Mirror:
    """A properties file, the commands on it, and one process of `flowstone mirror run`."""

    def __init__(self, file: Path, clusters: dict[str, dict[str, str]], keys: dict[str, str]) -> None:
        self.file, self.log, self.port = file, file.with_suffix(".log"), free_port()
        own = {f"{alias}.{key}": value for alias, client in clusters.items() for key, value in client.items()}
        file.write_text("".join(f"{key} = {value}\n" for key, value in ({"clusters": ", ".join(clusters)} | own | keys).items()))
        self.cli = Command(None, "mirror")
        self.process: subprocess.Popen[bytes] | None = None
        # The length of the log when the process has started.
        self.log_start = 0

    def start(self, *options: str, program: Path = FLOWSTONE) -> None:
        words = [str(program), "mirror", "run", "-c", str(self.file), "--metrics", f"127.0.0.1:{self.port}", *options]
        with self.log.open("ab") as log:
            self.log_start = log.tell()
            self.process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def stop(self, how: signal.Signals = signal.SIGTERM) -> int | None:
        """Ends the process, if it runs, and returns its exit status."""
        if self.process is None:
            return None
        self.process.send_signal(how)
        return self.process.wait(brokers.STOP_SECONDS_MAX)

    def rows(self, line: str, status: int = 0) -> list[dict[str, str | int | None]]:
        """What a command prints."""
        rows: list[dict[str, str | int | None]] = self.cli(f"{line} -c {self.file}", status=status)
        return rows

    def fails(self, line: str, status: int) -> str:
        """The message of a command that fails."""
        return self.cli.fails(f"{line} -c {self.file}", status)

    def status(self, options: str = "") -> list[dict[str, str | int | None]]:
        """The rows of `status`. It must fail if one of them needs an operator."""
        done = self.cli.run(f"status {options} -c {self.file} --json")
        assert done.stdout, done.stderr
        rows: list[dict[str, str | int | None]] = json.loads(done.stdout)
        is_faulty = any(row["state"] in ("stopped", "gap", "ahead", "forked", "refused") for row in rows)
        assert done.returncode in ((1,) if is_faulty else (0, 1)), done.stderr
        return rows

    def has_caught_up(self) -> bool:
        # `status` costs a process and a survey of both clusters, so it waits until the mirror copies.
        if self.process and self.process.poll() is None and b": copying " not in self.log.read_bytes()[self.log_start :]:
            return False
        rows = [row for row in self.status() if row["lag"] is not None and "heartbeats" not in str(row["topic"])]
        return bool(rows) and all(row["state"] == "mirrored" and row["lag"] == 0 for row in rows)

    def has_logged(self, text: str) -> bool:
        return text in self.log.read_text()

    def lines(self, name: str) -> list[str]:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.port}/metrics", timeout=60) as page:
            return [line for line in page.read().decode().splitlines() if line.startswith(f"flowstone_mirror_{name}{{")]

    def metric(self, name: str) -> float:
        """The sum of a metric over all its labels."""
        return sum(float(line.rsplit(" ", 1)[1]) for line in self.lines(name))

    def series(self, name: str, topic: str) -> int:
        """How many partitions of a topic have a metric."""
        return sum(f'topic="{topic}"' in line for line in self.lines(name))


def produce(node: brokers.Broker, topic: str, values: list[str], settings: dict[str, str | int] | None = None) -> None:
    """Writes to partition 0."""
    producer = Producer({"bootstrap.servers": node.bootstrap, "enable.idempotence": True, **(settings or {})})
    for value in values:
        producer.produce(topic, value, partition=0)
    if producer.flush(120):
        raise AssertionError(f"records for {topic} were not written")


def committed(node: brokers.Broker, group: str, topic: str, offset: int | None = None) -> int:
    """A group's offset in partition 0, after a commit of `offset`."""
    consumer = Consumer({"bootstrap.servers": node.bootstrap, "group.id": group})
    try:
        if offset is not None:
            consumer.commit(offsets=[TopicPartition(topic, 0, offset)], asynchronous=False)
        return int(consumer.committed([TopicPartition(topic, 0)], 120)[0].offset)
    finally:
        consumer.close()
