"""Java applications as child processes, such as a worker of Kafka Connect."""

import json
import subprocess
import urllib.request
from pathlib import Path

from harness.places import KAFKA_LIBS, free_port
from harness.tools import LOGGING, QUICK_START
from harness.until import until

# A wait for an application that takes longer hangs.
SECONDS_MAX = 240


class Application:
    """A JVM that keeps its log and its temporary files in `folder`."""

    def __init__(self, folder: Path, class_path: str, *words: str | Path) -> None:
        self.folder, self.log = folder, folder / "application.log"
        self.command = ["java", "-Xmx768m", *QUICK_START, LOGGING, f"-Djava.io.tmpdir={folder}", "-cp", class_path, *words]

    def start(self, *words: str) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([*self.command, *words], cwd=self.folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def check(self) -> None:
        """Fails if the process has ended."""
        assert self.process.poll() is None, self.log.read_text()[-8000:]

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


class ConnectWorker(Application):
    """A distributed worker with exactly-once sources. `connectors` is their class path."""

    def __init__(self, folder: Path, bootstrap: str, connectors: str) -> None:
        file = folder / "worker.properties"
        super().__init__(folder, f"{KAFKA_LIBS}/*:{connectors}", "org.apache.kafka.connect.cli.ConnectDistributed", file)
        self.url = f"http://127.0.0.1:{free_port()}"
        settings = {
            "bootstrap.servers": bootstrap,
            "listeners": self.url,
            "group.id": "connect",
            "key.converter": "org.apache.kafka.connect.storage.StringConverter",
            "value.converter": "org.apache.kafka.connect.storage.StringConverter",
            "exactly.once.source.support": "enabled",
            "plugin.discovery": "service_load",
            "offset.storage.partitions": 1,
            "status.storage.partitions": 1,
            "session.timeout.ms": 6000,
            "heartbeat.interval.ms": 1000,
            "scheduled.rebalance.max.delay.ms": 0,
        }
        for store in ("config", "offset", "status"):
            settings |= {f"{store}.storage.topic": f"connect-{store}", f"{store}.storage.replication.factor": 3}
        file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))

    def add_source(self, name: str, config: dict[str, str]) -> None:
        body = json.dumps(config | {"exactly.once.support": "required"}).encode()
        request = urllib.request.Request(f"{self.url}/connectors/{name}/config", body, {"Content-Type": "application/json"}, method="PUT")

        def is_taken() -> bool:
            self.check()
            try:
                with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=SECONDS_MAX):
                    return True
            except OSError:
                return False

        until(is_taken, SECONDS_MAX, "that the worker takes the connector", pause=0.5)
