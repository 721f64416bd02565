"""A network of a test's own: a namespace for each host, and a bridge in the namespace of the clients. It needs root, iproute2 and nftables.

The calling thread moves to the clients, with the threads and processes that it starts. The machine's own namespace gets no interface and no rule.
"""

import ctypes
import os
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

CLIENTS = 100
CLONE_NEWNET = 0x40000000
OWN_NAMESPACE = "/proc/thread-self/ns/net"
LIBC = ctypes.CDLL(None, use_errno=True)


def address(host: int) -> str:
    """An address that is reserved for documentation (RFC 5737)."""
    return f"198.51.100.{host}"


def checked(result: int) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), f"a network namespace needs root: {os.strerror(ctypes.get_errno())}")


def enter(namespace: int) -> None:
    checked(LIBC.setns(namespace, CLONE_NEWNET))


@contextmanager
def returning() -> Iterator[None]:
    """Moves the thread back into its namespace at the end."""
    with open(OWN_NAMESPACE, "rb") as before:
        try:
            yield
        finally:
            enter(before.fileno())


def new_namespace() -> int:
    with returning():
        checked(LIBC.unshare(CLONE_NEWNET))
        return os.open(OWN_NAMESPACE, os.O_RDONLY)


class Network:
    """Hosts with numbers below CLIENTS. The kernel removes each namespace with its last process."""

    def __init__(self, hosts: Iterable[int]) -> None:
        self.home = os.open(OWN_NAMESPACE, os.O_RDONLY)
        self.hosts = {host: new_namespace() for host in (CLIENTS, *hosts)}
        self.run(CLIENTS, "ip link add lan type bridge")
        for host in self.hosts:
            if host != CLIENTS:
                self.run(CLIENTS, f"ip link add to{host} up master lan type veth peer name lan netns {self.path(host)}")
            self.run(host, f"ip address add {address(host)}/24 dev lan", "ip link set lan up", "ip link set lo up")
            self.run(host, "nft add table ip faults ; add chain ip faults arriving { type filter hook input priority 0 ; }")
        enter(self.hosts[CLIENTS])

    def close(self) -> None:
        enter(self.home)
        for namespace in (self.home, *self.hosts.values()):
            os.close(namespace)

    def path(self, host: int) -> str:
        return f"/proc/{os.getpid()}/fd/{self.hosts[host]}"

    def words(self, host: int) -> list[str]:
        """They start a program on a host."""
        return ["nsenter", f"--net={self.path(host)}"]

    def run(self, host: int, *commands: str) -> None:
        for command in commands:
            subprocess.run([*self.words(host), *command.split()], check=True)

    @contextmanager
    def dropped(self, senders: list[int], receivers: list[int]) -> Iterator[None]:
        """Packets are lost in this direction."""
        for host in receivers:
            self.run(host, f"nft add rule ip faults arriving ip saddr {{ {','.join(map(address, senders))} }} drop")
        try:
            yield
        finally:
            for host in receivers:
                self.run(host, "nft flush chain ip faults arriving")

    @contextmanager
    def cut(self, these: list[int], those: list[int]) -> Iterator[None]:
        with self.dropped(these, those), self.dropped(those, these):
            yield

    @contextmanager
    def throttled(self, one: int, other: int, kbit: int) -> Iterator[None]:
        """The packets between two hosts take a narrow link of their own."""
        self.run(one, f"ip link add narrow type veth peer name narrow netns {self.path(other)}")
        for host in (one, other):
            self.run(host, "ip link set narrow up", f"tc qdisc add dev narrow root tbf rate {kbit}kbit burst 16kb latency 200ms")
        for host, peer in ((one, other), (other, one)):
            self.run(host, f"ip route add {address(peer)}/32 dev narrow src {address(host)}")
        try:
            yield
        finally:
            self.run(one, "ip link delete narrow")
