"""A cluster under test: one that the run forms on its hosts, or a running one of which only the addresses are known."""

import contextlib
import json
import shlex
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import facts
import nodes
from brokers import TOUCH_BEGINS_SECONDS
from clients import ClientFailed
from connection import Host, HostError, HostLost, Program, in_parallel
from fleets import Fleet
from harness.until import HANG_SECONDS

POLL_SECONDS = 0.5
PASSWORD_FILE = "password"
CGROUPS = "/sys/fs/cgroup"


@dataclass(frozen=True)
class Access:
    """How clients reach a secured cluster. The files are on their hosts."""

    has_tls: bool = False
    user: str | None = None

    def words(self, host: Host) -> list[str]:
        tls = [f"--ca={host.path(nodes.CA)}"] if self.has_tls else []
        return tls + ([f"--user={self.user}", f"--password-file={host.path(PASSWORD_FILE)}"] if self.user else [])


@dataclass(frozen=True)
class Broker:
    node: nodes.Node
    program: Program
    has_memory_limit: bool


@dataclass
class Deployed:
    fleet: Fleet
    bootstrap: str
    access: Access
    brokers: list[Broker] = field(default_factory=list)  # None of a running cluster.

    def client(self, host: Host, what: str, *words: str, cpus: Sequence[int] = ()) -> Program:
        return host.start_blast(what, f"--address={self.bootstrap}", *self.access.words(host), *words, cpus=cpus)

    def ask(self, what: str, *words: str) -> dict[str, Any]:
        """The first client host asks, because this machine may reach the hosts only through SSH."""
        answer: dict[str, Any] = json.loads(self.client(self.fleet.clients[0].host, what, *words).output() or "{}")
        return answer

    def status(self, topic: str = "flowstone-bench") -> dict[str, Any]:
        return self.ask("status", f"--topic={topic}")

    def wait_until(self, condition: Callable[[], bool], what: str) -> None:
        """A question may fail meanwhile."""
        deadline = time.monotonic() + HANG_SECONDS
        while True:
            self.require_brokers()
            why = ""
            try:
                if condition():
                    return
            except ClientFailed as failure:
                why = f": {failure}"
            if time.monotonic() > deadline:
                raise ClientFailed(f"waited {HANG_SECONDS} s for {what}{why}")
            time.sleep(POLL_SECONDS)

    def require_brokers(self) -> None:
        self.fleet.require_connections()
        for broker in self.brokers:
            if broker.program.status is not None:
                raise broker.program.failure()

    def create_topic(self, name: str, partitions: int, replicas: int, configs: Mapping[str, str]) -> None:
        """Returns when all replicas are in sync."""
        if (count := len(self.status()["brokers"])) < replicas:
            raise ClientFailed(f"this row needs {replicas} brokers, and the cluster has {count}. ROWS=keyed has one replica")
        pairs = (f"--config={key}={value}" for key, value in configs.items())
        self.ask("create", f"--topic={name}", f"--partitions={partitions}", f"--replicas={replicas}", *pairs)
        self.wait_until(lambda: self.is_whole(name, replicas), f"a leader for each partition of {name}")

    def is_whole(self, topic: str, replicas: int) -> bool:
        status = self.status(topic)
        return bool(status["is_served"] and status["isr_min"] == replicas)

    def delete_topic(self, name: str) -> None:
        """Returns when its space is free."""

        def is_gone() -> bool:
            return not any(it.program.host.read(*(f"{folder}/{name}-*" for folder in it.node.log_dirs)) for it in self.brokers)

        self.ask("delete", f"--topic={name}")
        self.wait_until(is_gone, f"the deletion of {name}")

    def write_back(self) -> dict[str, float]:
        """Returns once the drives have all records, with the seconds that each host needed."""
        servers = self.fleet.brokers
        writers = {server.host.name: server.host.start_blast("write-back", *server.host.directories) for server in servers}
        return {name: json.loads(writer.output())["seconds"] for name, writer in writers.items()}


@contextlib.contextmanager
def formed(fleet: Fleet, layout: nodes.Layout, daemon: Path | None, logs: Path) -> Iterator[Deployed]:
    """A fresh cluster of this Flowstone, or else of Kafka. In the end, the directory `logs` gets the end of each broker's log."""
    bootstrap = ",".join(nodes.endpoint(node.machine.address, node.port) for node in layout.nodes)
    cluster = Deployed(fleet, bootstrap, Access(fleet.needs.has_tls))
    hosts = {node.number: fleet.servers[node.machine.name].host for node in layout.nodes}

    def prepare(node: nodes.Node) -> None:
        host = hosts[node.number]
        properties = nodes.properties(node, layout.nodes, is_kafka=not daemon, has_tls=fleet.needs.has_tls)
        host.append(f"{node.folders[0]}/server.properties", properties.encode())
        host.append(f"{node.folders[0]}/log4j2.properties", nodes.LOG4J.encode())
        host.run(*nodes.commands(node, daemon)[0])

    def remove() -> None:
        in_parallel(lambda broker: broker.program.kill(), cluster.brokers)
        with contextlib.suppress(HostLost):
            for broker in cluster.brokers:
                logs.mkdir(parents=True, exist_ok=True)
                (logs / f"node-{broker.node.number}.log").write_text("\n".join([broker.program.errors(), *broker.program.lines, ""]), encoding="utf-8")
            in_parallel(lambda node: hosts[node.number].run("rm", "-rf", *node.folders), layout.nodes)

    try:
        in_parallel(prepare, layout.nodes)
        for node in layout.nodes:
            cluster.brokers.append(start(hosts[node.number], node, nodes.commands(node, daemon)[1]))
        cluster.wait_until(lambda: len(cluster.status()["brokers"]) == len(layout.nodes), "the brokers' registration")
        if daemon:
            in_parallel(await_memory, cluster.brokers)
        yield cluster
    except Exception:
        remove()
        raise
    # After ctrl-C, the end of the connections removes all.
    remove()


def start(host: Host, node: nodes.Node, command: Sequence[str]) -> Broker:
    """Limits the memory of the broker and its page cache, if the host permits that."""
    if cgroup := own_cgroup(host, node):
        return Broker(node, host.start(command, node.cpus, cgroup), has_memory_limit=True)
    scope = systemd_scope(host, node)
    return Broker(node, host.start([*scope, *command], node.cpus), has_memory_limit=bool(scope))


def own_cgroup(host: Host, node: nodes.Node) -> str | None:
    """Only root may make one."""
    controllers = f"{CGROUPS}/cgroup.subtree_control"
    found = host.read(controllers, f"{CGROUPS}/memory/memory.limit_in_bytes")
    if not found or "memory" not in found.get(controllers, "memory").split():
        return None
    parent, file = (CGROUPS, "memory.max") if controllers in found else (f"{CGROUPS}/memory", "memory.limit_in_bytes")
    cgroup = f"{parent}/{host.cgroup}-{node.number}"
    try:
        host.append(f"{cgroup}/{file}", str(node.memory_bytes).encode())
    except HostError:
        return None
    return cgroup


def systemd_scope(host: Host, node: nodes.Node) -> list[str]:
    """The words that start a program in a scope of the user's systemd. That accepts a limit also where it cannot enforce one, so a trial reads the limit."""
    limit = node.memory_bytes >> 20 << 20
    words = ["systemd-run", "--user", "--scope", "--quiet", "--collect", f"--property=MemoryMax={limit}"]
    trial = f'IFS=: read -r _ _ own </proc/self/cgroup && cat {shlex.quote(CGROUPS)}"$own"/memory.max'
    with contextlib.suppress(ClientFailed):
        if host.run(*words, "sh", "-c", trial) == str(limit):
            return words
    return []


def await_memory(broker: Broker) -> None:
    """Flowstone touches the memory of its cache after the start."""
    path = f"/proc/{broker.program.pid}/status"
    time.sleep(TOUCH_BEGINS_SECONDS)
    before = 0
    while (resident := int(facts.field(broker.program.host.read(path).get(path, ""), "VmRSS").rstrip("kB") or 0)) > before + 1024:
        before = resident
        time.sleep(POLL_SECONDS)
