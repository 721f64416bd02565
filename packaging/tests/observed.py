"""A real node that a real Prometheus reads, for the tests of alerts and boards."""

import json
import re
import signal
import subprocess
import time
import urllib.parse
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

from harness.places import BUILD, FLOWSTONE, FLOWSTONED, free_port
from harness.until import HANG_SECONDS

PROMETHEUS = BUILD / "tools" / "prometheus" / "usr" / "bin" / "prometheus"
CLUSTER = "MkU3OEVBNTcwNTJENDM2Qg"


def until[T](look: Callable[[], T], why: Callable[[], object] = lambda: "") -> T:
    """Waits for a result that is neither empty nor an error, and gives it."""
    end = time.monotonic() + HANG_SECONDS
    while True:
        try:
            if found := look():
                return found
        except OSError:
            pass  # It does not listen yet.
        if time.monotonic() > end:
            raise AssertionError(f"in vain: {why()}")
        time.sleep(0.3)


class Program:
    """A program that can be started again. What it prints is in a file."""

    def __init__(self, log: Path, *words: str | Path) -> None:
        """Does not start it yet."""
        self.log, self.words = log, [str(word) for word in words]
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Starts it, in place of a process that still runs."""
        self.kill()
        with self.log.open("ab") as out:
            self.process = subprocess.Popen(self.words, stdin=subprocess.DEVNULL, stdout=out, stderr=out)

    def kill(self) -> None:
        """Ends it at once."""
        if self.process:
            self.process.kill()
            self.process.wait()


class Node(Program):
    """One node, broker and controller, with its log directories."""

    # So few that a test can use them up.
    OPEN_FILES = 1024
    # A user that may do nothing.
    PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"
    PASSWORD = "guest-secret"

    def __init__(self, folder: Path, dirs: list[Path], number: int = 1, voters: list[str] | None = None, audit: Path | None = None) -> None:
        """Formats the directories. `voters` are the addresses of all controllers, that of node 1 first. The audit log is in `audit`."""
        self.broker, self.metrics, self.logins, tls = (f"127.0.0.1:{free_port()}" for _ in range(4))
        self.config, self.keystore = folder / f"{number}.properties", folder / f"{number}.pem"
        voters = voters or [f"127.0.0.1:{free_port()}"]
        keys = {
            "process.roles": "broker,controller",
            "node.id": number,
            "controller.quorum.voters": ",".join(f"{voter}@{address}" for voter, address in enumerate(voters, 1)),
            "listeners": f"PLAINTEXT://{self.broker},LOGIN://{self.logins},SSL://{tls},CONTROLLER://{voters[number - 1]}",
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,LOGIN:SASL_PLAINTEXT,SSL:SSL,CONTROLLER:PLAINTEXT",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": self.keystore,
            "inter.broker.listener.name": "PLAINTEXT",
            "controller.listener.names": "CONTROLLER",
            "listener.name.login.sasl.enabled.mechanisms": "PLAIN",
            "listener.name.login.plain.sasl.jaas.config": f'{self.PLAIN} user_guest="{self.PASSWORD}";',
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:ANONYMOUS",
            "flowstone.audit.dir": audit or "",
            "log.dirs": ",".join(map(str, dirs)),
            "broker.session.timeout.ms": 3000,
            "broker.heartbeat.interval.ms": 500,
            "offsets.topic.num.partitions": 2,
            "offsets.topic.replication.factor": 1,
            "transaction.state.log.num.partitions": 1,
            "transaction.state.log.replication.factor": 1,
            "transaction.state.log.min.isr": 1,
            "share.coordinator.state.topic.num.partitions": 1,
            "share.coordinator.state.topic.replication.factor": 1,
            "share.coordinator.state.topic.min.isr": 1,
            "transaction.max.timeout.ms": 30_000,
            "flowstone.metrics.listener": self.metrics,
            "flowstone.shards": 1,
        }
        self.config.write_text("".join(f"{key}={value}\n" for key, value in keys.items()))
        limit = f"--nofile={self.OPEN_FILES}:{self.OPEN_FILES}"
        super().__init__(folder / f"{number}.log", "prlimit", limit, FLOWSTONED, "--config", self.config)
        self.certify(days=365)
        self.run("format", "-t", CLUSTER, "-c", str(self.config))

    def certify(self, days: int) -> None:
        """Gives it a new certificate that ends in so many days. If it runs, it reads that at once."""
        words = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost -days {days} -keyout -"
        self.keystore.write_bytes(subprocess.run(words.split(), capture_output=True, check=True).stdout)
        self.keystore.chmod(0o600)
        if self.process:
            self.process.send_signal(signal.SIGHUP)

    def configure(self, keys: dict[str, str]) -> None:
        """Changes keys in its file."""
        before = dict(line.split("=", 1) for line in self.config.read_text().splitlines())
        self.config.write_text("".join(f"{key}={value}\n" for key, value in (before | keys).items()))

    def serve(self) -> None:
        """Starts it, and waits until it serves."""
        self.start()
        self.wait()

    def wait(self) -> None:
        """Waits until it serves."""
        until(lambda: urllib.request.urlopen(f"http://{self.metrics}/readyz", timeout=HANG_SECONDS).status == 200, self.log.read_text)

    def run(self, *words: str, sent: str = "") -> str:
        """What the command `flowstone` prints; an error if it fails."""
        done = self.tries(*words, sent=sent)
        if done.returncode != 0:
            raise AssertionError(f"{words}: {done.stderr}")
        return done.stdout

    def as_guest(self, password: str = PASSWORD) -> list[str]:
        """The words with which the command `flowstone` logs in."""
        config = self.log.with_suffix(".guest")
        line = f'{self.PLAIN} username="guest" password="{password}";'
        config.write_text(f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={line}\n")
        return ["-b", self.logins, "--command-config", str(config)]

    def asks_as_guest(self, password: str) -> None:
        """A client that logs in, and wants to create a topic."""
        self.tries(*self.as_guest(password), "topics", "create", "mine")

    def tries(self, *words: str, sent: str = "") -> subprocess.CompletedProcess[str]:
        """Runs the command `flowstone`, which may fail."""
        bootstrap = [] if "-b" in words else ["-b", self.broker]
        command = [str(FLOWSTONE), *bootstrap, *words]
        return subprocess.run(command, input=sent, capture_output=True, text=True, check=False)


class Prometheus(Program):
    """Prometheus, which reads nodes each second."""

    def __init__(self, folder: Path, nodes: list[Node], rules: list[Path]) -> None:
        """Does not start it yet."""
        config = folder / "prometheus.yml"
        job = {"job_name": "flowstone", "static_configs": [{"targets": [node.metrics for node in nodes]}]}
        every = {"scrape_interval": "1s", "evaluation_interval": "1s"}
        config.write_text(json.dumps({"global": every, "rule_files": list(map(str, rules)), "scrape_configs": [job]}))
        self.address = f"127.0.0.1:{free_port()}"
        words = [f"--config.file={config}", f"--storage.tsdb.path={folder / 'series'}", f"--web.listen-address={self.address}"]
        super().__init__(folder / "prometheus.log", PROMETHEUS, *words)

    def ask(self, path: str, **values: str) -> dict[str, Any]:
        """The data of an answer."""
        with urllib.request.urlopen(f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(values)}", timeout=HANG_SECONDS) as answer:
            return dict(json.load(answer)["data"])

    def shown(self, query: str) -> list[dict[str, Any]]:
        """What a panel with this query shows now."""
        return list(self.ask("query", query=query.replace("$__rate_interval", "1m").replace("$instance", ".*"))["result"])

    def summaries(self) -> list[str]:
        """The name and the summary of each alert that fires."""
        return [f"{it['labels']['alertname']}: {it['annotations']['summary']}" for it in self.ask("alerts")["alerts"] if it["state"] == "firing"]

    def alerts(self, *states: str) -> set[str]:
        """The alerts in one of these states."""
        rules = [rule for group in self.ask("rules")["groups"] for rule in group["rules"] if rule["type"] == "alerting"]
        broken = [rule["name"] for rule in rules if rule["health"] == "err"]
        if broken:
            raise AssertionError(f"rules that Prometheus cannot evaluate: {broken}")
        return {rule["name"] for rule in rules if rule["state"] in states}


def hastened(rules: Path, to: Path) -> Path:
    """The same rules with seconds for minutes, so that a test need not wait for long."""
    text = re.sub(r"(for: |\[|offset )(\d+)m\b", r"\1\2s", rules.read_text())
    to.write_text(text)
    return to
