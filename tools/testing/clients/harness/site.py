"""Flowstone nodes with dynamic voters, set up and repaired by the commands of docs/cluster.md and docs/repair*.md."""

import json
import shutil
import subprocess
import urllib.request
from pathlib import Path

from harness import broker as brokers
from harness.cluster import CLUSTER_ID, WHOLE_SECONDS_MAX
from harness.places import FLOWSTONE, free_port
from harness.tools import Tools
from harness.until import HANG_SECONDS, until

METADATA = "__cluster_metadata-0"
SETTINGS = {"flowstone.shards": "1", "flowstone.memory.bytes": str(128 << 20), "broker.heartbeat.interval.ms": "500"}


def flowstone(*words: str) -> str:
    """What the tool prints."""
    done = subprocess.run([str(FLOWSTONE), *words], capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


class Host(brokers.Broker):
    """One node. A node that is only a controller answers at its controller listener."""

    def __init__(self, folder: Path, number: int, roles: str) -> None:
        super().__init__(folder, SETTINGS)
        self.number, self.roles, self.metrics_port = number, roles, free_port()
        self.controller_port = self.port if roles == "controller" else free_port()
        self.controller = f"127.0.0.1:{self.controller_port}"
        self.properties = folder / "server.properties"

    def configure(self, controllers: str, settings: dict[str, str]) -> None:
        listeners = {"broker": f"PLAINTEXT://{self.bootstrap}", "controller": f"CONTROLLER://{self.controller}"}
        keys = self.settings | {
            "process.roles": self.roles,
            "node.id": str(self.number),
            "listeners": ",".join(listeners[role] for role in self.roles.split(",")),
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.bootstrap.servers": controllers,
            "log.dirs": str(self.data),
            "flowstone.metrics.listener": f"127.0.0.1:{self.metrics_port}",
        }
        self.properties.write_text("".join(f"{key}={value}\n" for key, value in (keys | settings).items()))

    def format(self, *words: str, cluster_id: str = CLUSTER_ID) -> None:
        flowstone("format", "-t", cluster_id, "-c", str(self.properties), *words)

    def lose_disk(self) -> None:
        self.kill()
        shutil.rmtree(self.data)

    def metrics(self) -> dict[str, float]:
        """Each series, with its labels."""
        with urllib.request.urlopen(f"http://127.0.0.1:{self.metrics_port}/metrics", timeout=HANG_SECONDS) as page:
            lines = [line.rpartition(" ") for line in page.read().decode().splitlines() if not line.startswith("#")]
        return {series: float(value) for series, _, value in lines}

    def command(self) -> list[str]:
        command: list[str] = brokers.flowstone_command(self.properties)
        return command


class Site:
    """Nodes with these roles, numbered from 1. They are configured, and neither formatted nor started."""

    def __init__(self, folder: Path, tools: Tools | None, roles: list[str], settings: dict[str, str] | None = None) -> None:
        self.folder, self.tools = folder, tools
        self.hosts = {number: Host(folder / f"node-{number}", number, role) for number, role in enumerate(roles, 1)}
        self.controllers = [host for host in self.hosts.values() if "controller" in host.roles]
        self.brokers = [host for host in self.hosts.values() if "broker" in host.roles]
        for host in self.hosts.values():
            host.configure(",".join(controller.controller for controller in self.controllers), settings or {})
        self.initial = ",".join(f"{host.number}@{host.controller}:{flowstone('random-uuid').strip()}" for host in self.controllers)

    def set_up(self, hosts: list[Host]) -> None:
        """Formats and starts a new cluster."""
        for host in hosts:
            host.format(*(["--initial-controllers", self.initial] if host in self.controllers else []))
        self.start(hosts)

    def start(self, hosts: list[Host]) -> None:
        for host in hosts:
            host.launch()
        for host in hosts:
            host.wait_for_answer()

    def close(self) -> None:
        for host in self.hosts.values():
            if host.alive():
                host.kill()

    def tool(self, name: str, *words: str, stdin: str = "") -> str:
        """What a tool of Apache Kafka prints, asked through the brokers that run."""
        assert self.tools is not None, "the site was made without tools"
        bootstrap = ",".join(host.bootstrap for host in self.brokers if host.alive())
        printed: str = self.tools.run(name, *words, bootstrap=bootstrap, stdin=stdin).out
        return printed

    def quorum(self) -> list[tuple[int, str, str]]:
        """The node id, the directory id and the status of each replica of the metadata log."""
        rows = [row.split() for row in self.tool("kafka-metadata-quorum", "describe", "--replication").splitlines()[1:]]
        return [(int(row[0]), row[1], row[-1]) for row in rows]

    def voters(self) -> dict[int, str]:
        """The directory id of each voter."""
        return {number: directory for number, directory, status in self.quorum() if status != "Observer"}

    def active_controller(self) -> Host:
        return next(self.hosts[number] for number, _, status in self.quorum() if status == "Leader")

    def add_controller(self, host: Host, cluster_id: str = CLUSTER_ID) -> None:
        host.format("--no-initial-controllers", cluster_id=cluster_id)
        host.start()
        until(lambda: any((number, status) == (host.number, "Observer") for number, _, status in self.quorum()), what="the new observer")
        self.tool("kafka-metadata-quorum", "--command-config", str(host.properties), "add-controller")

    def reassign(self, plan: dict[tuple[str, int], list[int]]) -> None:
        """Moves partitions, and waits until that is done."""
        file = self.folder / "plan.json"
        partitions = [{"topic": topic, "partition": index, "replicas": replicas} for (topic, index), replicas in plan.items()]
        file.write_text(json.dumps({"version": 1, "partitions": partitions}))
        words = ("kafka-reassign-partitions", "--reassignment-json-file", str(file))
        self.tool(*words, "--execute")
        until(lambda: self.tool(*words, "--verify").count("is completed") == len(plan), WHOLE_SECONDS_MAX, "the end of the reassignment")

    def wait_until_whole(self) -> None:
        until(lambda: not self.tool("kafka-topics", "--describe", "--under-replicated-partitions").strip(), WHOLE_SECONDS_MAX, "that every replica is in sync")
