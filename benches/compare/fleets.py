"""The hosts of a run: it connects to them, checks them, and copies the programs. Every problem of every host is named before a load begins."""

import contextlib
import json
import os
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import facts
import nodes
from clients import ClientFailed
from connection import Host, HostError, HostLost, Login, in_parallel
from harness.certificates import Authority
from places import BENCH, BLAST

# A step deletes its topic before a drive is full.
FREE_BYTES_MIN = 10e9


class Unfit(Exception):
    """The hosts cannot run the comparison. Each argument is one reason."""


@dataclass(frozen=True)
class Needs:
    """What a run asks of its hosts. A host may be in both lists."""

    brokers: Sequence[Login]  # Empty for a running cluster.
    clients: Sequence[Login]
    drives: Sequence[str]  # Without them, the brokers use the home directory.
    ssh: str
    ports: Sequence[int]  # Of each host of brokers.
    daemons: Sequence[Path]
    broker_jars: Sequence[Path]
    client_files: Mapping[str, Path]  # By their paths on the host.
    has_java_clients: bool
    has_tls: bool
    bare_seconds: float


@dataclass
class Drive:
    directory: str
    device: str  # MAJOR:MINOR
    file_system: str
    free_bytes: int
    bare_mb_s: float | None = None


@dataclass
class Server:
    """A host with what is known about it."""

    host: Host
    facts: facts.Facts
    drives: list[Drive]
    java: str = ""
    versions: dict[Path, str] = field(default_factory=dict)  # Of each daemon.


class Fleet:
    def __init__(self, needs: Needs) -> None:
        self.needs = needs
        self.hosts: list[Host] = []
        self.servers: dict[str, Server] = {}

    @property
    def brokers(self) -> list[Server]:
        return [self.servers[login.name] for login in self.needs.brokers]

    @property
    def clients(self) -> list[Server]:
        return [self.servers[login.name] for login in self.needs.clients]

    def lacks(self, server: Server) -> list[str]:
        """What slows a side of this run on a host."""
        of_flowstone = server.facts.lacks if self.needs.daemons else []
        of_kafka = facts.lack_of_java(server.java) if self.needs.broker_jars else None
        return [lack for lack in (*of_flowstone, of_kafka) if lack and self.has_brokers(server.host)]

    def require_connections(self) -> None:
        for host in self.hosts:
            if host.is_lost:
                raise host.loss()

    def on_each(self, hosts: Sequence[Host], step: Callable[[Host], list[str]]) -> list[str]:
        """The problems that a step finds or meets."""

        def problems(host: Host) -> list[str]:
            try:
                return [f"{host.name}: {problem}" for problem in step(host)]
            except (HostLost, HostError, ClientFailed) as failure:
                return [str(failure)]

        return [problem for found in in_parallel(problems, hosts) for problem in found]

    def has_brokers(self, host: Host) -> bool:
        return any(login.name == host.name for login in self.needs.brokers)

    def has_clients(self, host: Host) -> bool:
        return any(login.name == host.name for login in self.needs.clients)

    def connect(self) -> None:
        for login in {login.name: login for login in (*self.needs.clients, *self.needs.brokers)}.values():
            self.hosts.append(Host(login, self.needs.ssh))
        if problems := self.on_each(self.hosts, self.check) + self.check_ports():
            raise Unfit(*problems)

    def check(self, host: Host) -> list[str]:
        home = "." if host.login.target else str(BENCH)
        host.start_agent((self.has_brokers(host) and self.needs.drives) or [home], BLAST)
        texts = host.read(*facts.PATTERNS)
        drives = [Drive(it, file_system=facts.file_system(texts["/proc/self/mounts"], it), **host.send("drive", path=it).result()) for it in host.directories]
        server = self.servers[host.name] = Server(host, facts.of(texts), drives if self.has_brokers(host) else [])
        problems = [
            f"{os.path.dirname(drive.directory)} has {drive.free_bytes / 1e9:.1f} GB free, and needs {FREE_BYTES_MIN / 1e9:.0f}. DRIVES= names another place."
            for drive in server.drives
            if drive.free_bytes < FREE_BYTES_MIN
        ]
        # On this machine, the page names other processes as a limit instead.
        if host.login.target:
            problems += [f"a broker runs there: {broker}. Stop it, or use another host." for broker in server.facts.brokers]
        if (self.has_brokers(host) and self.needs.broker_jars) or (self.has_clients(host) and self.needs.has_java_clients):
            server.java = java_version(host)
            if facts.java_release(server.java) < facts.JAVA_MIN:
                problems.append(f"Kafka needs Java {facts.JAVA_MIN} or newer in the PATH of a login without a terminal. Found: {server.java or 'none'}.")
        return problems

    def check_ports(self) -> list[str]:
        """Each host of brokers listens for a moment, and every host connects to it."""
        reached = [server.host for server in self.servers.values() if not server.host.is_lost]
        listeners = {}

        def listen(host: Host) -> list[str]:
            listener = host.start_blast("listen", *(nodes.endpoint(host.address, port) for port in self.needs.ports))
            listener.ask()
            listeners[host] = listener
            return []

        def reach(host: Host) -> list[str]:
            # Clients do not use the controllers' ports.
            ports = self.needs.ports if self.has_brokers(host) else self.needs.ports[::2]
            targets = [(other.name, nodes.endpoint(other.address, port)) for other in listeners for port in ports]
            caller = host.start_blast("reach", *(address for _, address in targets))
            handshakes = caller.ask()["handshakes"]
            caller.kill()
            advice = "Open the port. BENCH_PORT= chooses other ports, and HOSTS=NAME=ADDRESS another address."
            return [f"cannot reach {name} at {at}: {it['error']}. {advice}" for (name, at), it in zip(targets, handshakes, strict=True) if "error" in it]

        problems = self.on_each([host for host in reached if self.has_brokers(host)], listen) + self.on_each(reached, reach)
        for listener in listeners.values():
            listener.kill()
        return problems

    def equip(self) -> None:
        """Copies the programs, and measures the drives."""
        files = self.tls_files() if self.needs.has_tls else {}
        if problems := self.on_each(self.hosts, lambda host: self.equip_host(self.servers[host.name], files)):
            raise Unfit(*problems)

    def tls_files(self) -> dict[str, Path]:
        folder = BENCH / "certificates-of-hosts"
        shutil.rmtree(folder, ignore_errors=True)
        authority = Authority(folder, "Benchmark CA")
        names = ",".join(nodes.alternative_name(server.host.address) for server in self.brokers)
        return {nodes.CA: authority.certificate, nodes.KEYSTORE: authority.sign("broker", "/CN=broker", names).keystore}

    def equip_host(self, server: Server, tls: Mapping[str, Path]) -> list[str]:
        host = server.host
        files = dict(tls) | (dict(self.needs.client_files) if self.has_clients(host) else {})
        daemons = self.needs.daemons if self.has_brokers(host) else []
        if self.has_brokers(host):
            files |= {f"{nodes.JARS}/{jar.name}": jar for jar in self.needs.broker_jars}
        for daemon in daemons:
            files |= {f"{nodes.programs_of(daemon)}/flowstoned": daemon, f"{nodes.programs_of(daemon)}/flowstone": daemon.with_name("flowstone")}
        for name, file in files.items():
            host.append(host.path(name), file.read_bytes())
        for daemon in daemons:
            server.versions[daemon] = host.run(host.path(f"{nodes.programs_of(daemon)}/flowstoned"), "--version").splitlines()[0]
        for drive in server.drives:
            # A file system may lack direct I/O.
            with contextlib.suppress(ClientFailed):
                drive.bare_mb_s = json.loads(host.start_blast("bare", drive.directory, f"--seconds={self.needs.bare_seconds}").output())["mb_s"]
        return []

    def close(self) -> list[str]:
        """Returns the hosts that have made a directory, and have not confirmed its removal."""
        for host in self.hosts:
            host.close()
        return [host.name for host in self.hosts if not host.wait_until_clean() and host.agent_pid]


def java_version(host: Host) -> str:
    java = host.start([*nodes.java(host.directories[0]), "-version"])
    try:
        java.output()
    except ClientFailed:
        return ""
    return next((line for line in java.errors().splitlines() if " version " in line), "")


@contextlib.contextmanager
def opened(needs: Needs, say: Callable[[str], None]) -> Iterator[Fleet]:
    fleet = Fleet(needs)
    try:
        say("Checking the hosts")
        fleet.connect()
        for name, server in fleet.servers.items():
            say(f"{name} ({server.host.address}): {server.facts.line}")
            for lack in fleet.lacks(server):
                say(f"WARNING: {name}: {lack}")
        say("Copying the programs, and measuring the drives")
        fleet.equip()
        yield fleet
    finally:
        if unconfirmed := fleet.close():
            say(f"No confirmation from {', '.join(unconfirmed)}. Such a host ends its processes and removes its data by itself within a minute.")
        elif any(host.login.target for host in fleet.hosts):
            say("No process and no data of this run are left on the hosts")
