"""Two sites in network namespaces, and a link between them that can be slow, cut and recorded.

The machine's own namespace gets no interface or route. The namespaces have no names and no way out, and end with their
last process. Creating them needs root, which may be that of a user namespace.
"""

import collections
import contextlib
import fcntl
import os
import select
import struct
import subprocess
import threading
import time
from collections.abc import Iterator

from harness.namespaces import enter, new_namespace, returning

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
# Large packets keep the cost of the relay low.
MTU = 60_000
QUEUED_PACKETS = 10_000
IDLE_SECONDS = 0.1


class Site:
    """A namespace with a loopback interface and one end of the link."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.namespace = new_namespace()
        with self.entered():
            self.device = os.open("/dev/net/tun", os.O_RDWR)
            fcntl.ioctl(self.device, TUNSETIFF, struct.pack("16sH22x", b"wan", IFF_TUN | IFF_NO_PI))
            for line in ("link set lo up", f"address add {address}/24 dev wan", f"link set wan mtu {MTU} txqueuelen {QUEUED_PACKETS} up"):
                subprocess.run(["ip", *line.split()], check=True)

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """The sockets, threads and processes that this thread creates meanwhile are in the site."""
        with returning():
            enter(self.namespace)
            yield


class Wan:
    """The sites `near` and `far`. While `is_cut` is set, all packets are lost, and no side is told."""

    def __init__(self, round_trip_seconds: float = 0, *, records: bool = False) -> None:
        self.near, self.far = Site("192.0.2.1"), Site("192.0.2.2")
        self.delay, self.records = round_trip_seconds / 2, records
        self.is_cut = self.is_closed = False
        self.recorded = bytearray()
        self.relay = threading.Thread(target=self.carry, daemon=True)
        self.relay.start()

    def carry(self) -> None:
        other = {self.near.device: self.far.device, self.far.device: self.near.device}
        on_the_way: collections.deque[tuple[float, int, bytes]] = collections.deque()
        while not self.is_closed:
            wait = max(0, on_the_way[0][0] - time.monotonic()) if on_the_way else IDLE_SECONDS
            for device in select.select(list(other), [], [], wait)[0]:
                on_the_way.append((time.monotonic() + self.delay, other[device], os.read(device, MTU)))
            while on_the_way and on_the_way[0][0] <= time.monotonic():
                _, device, packet = on_the_way.popleft()
                if not self.is_cut:
                    os.write(device, packet)
                if self.records:
                    self.recorded += packet

    def close(self) -> None:
        self.is_closed = True
        self.relay.join()
        for site in (self.near, self.far):
            os.close(site.device)
            os.close(site.namespace)
