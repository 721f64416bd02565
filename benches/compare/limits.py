"""Says what held a rate back: the client, a drive, the network, or the broker. Pure."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

# A CPU, drive or link that is used so much makes work wait.
FULL = 0.85
# A drive or a network that takes this part of the p99 bound is a limit: a record passes it several times.
SLOW = 0.25
# TCP loses so many segments only on a full or faulty path.
LOST_SHARE = 0.005
OTHERS_SHARE = 0.05


@dataclass(frozen=True)
class Drive:
    name: str
    mb_s: float  # Read and written.
    bare_mb_s: float | None  # Of a bare writer with large writes.
    busy: float  # The share of the time with a request in flight. An SSD is at 1 long before it is full.
    write_ms: float  # The mean time of a write, in the slowest second.


@dataclass(frozen=True)
class Network:
    mb_s: float  # The fuller direction of the fullest interface.
    link: float | None  # The same as a share of its speed.
    round_trip_ms: float  # The median, from a client host to the kernel of the most distant broker.
    lost: float  # The share of TCP segments that were sent again or came out of order.


@dataclass(frozen=True)
class Usage:
    """What one step used of one host. A CPU's figure is its busy share, from 0 to 1, and None without such a process."""

    host: str
    client: float | None = None
    others: float = 0.0  # Other processes and the hypervisor, as a share of the machine.
    broker: float | None = None  # The cores of the busiest broker.
    broker_thread: float = 0.0
    is_compiling: bool = False
    drives: tuple[Drive, ...] = ()
    network: Network | None = None


@dataclass(frozen=True)
class Limit:
    kind: str  # client, drive, network, others, compilers, broker, cluster or pauses
    evidence: str


def limits_of(usages: Sequence[Usage], bound_ms: float, waits_for_flush: bool) -> list[Limit]:
    """Everything that was at its limit in a step that missed the bound or had no rate limit. Never empty."""
    found = [Limit(it.kind, f"{usage.host}: {it.evidence}") for usage in usages for it in of_host(usage, bound_ms, waits_for_flush)]
    busy = [usage.broker for usage in usages if usage.broker is not None]
    if not busy:
        return found or [Limit("cluster", "The clients and their network were not full. The run cannot see the brokers' CPUs, drives and links.")]
    return found or [Limit("pauses", f"Nothing was full: a broker's cores were at most {max(busy):.0%} busy. The records waited for pauses or round trips.")]


def of_host(usage: Usage, bound_ms: float, waits_for_flush: bool) -> Iterator[Limit]:
    if usage.client and usage.client >= FULL:
        yield Limit("client", f"A core of the clients was {usage.client:.0%} busy, so the brokers may carry more.")
    yield from (Limit("drive", evidence) for drive in usage.drives if (evidence := of_drive(drive, bound_ms, waits_for_flush)))
    if usage.network and (evidence := of_network(usage.network, bound_ms)):
        yield Limit("network", evidence)
    if usage.others >= OTHERS_SHARE:
        yield Limit("others", f"Other processes or the hypervisor took {usage.others:.0%} of the machine.")
    if usage.is_compiling:
        yield Limit("compilers", "The JVM was still compiling, so a warmer one may carry more.")
    if usage.broker and usage.broker >= FULL:
        yield Limit("broker", f"The broker's cores were {usage.broker:.0%} busy.")
    elif usage.broker_thread >= FULL:
        yield Limit("broker", f"One thread of the broker was {usage.broker_thread:.0%} busy, and its cores {usage.broker:.0%}.")


def of_drive(drive: Drive, bound_ms: float, waits_for_flush: bool) -> str | None:
    if drive.bare_mb_s and drive.mb_s >= FULL * drive.bare_mb_s:
        return f"{drive.name} moved {drive.mb_s:,.0f} MB/s, and a bare writer reaches {drive.bare_mb_s:,.0f}."
    # A broker that acknowledges from the page cache waits for slow writes only if the drive never catches up.
    if drive.write_ms >= SLOW * bound_ms and (waits_for_flush or drive.busy >= FULL):
        return f"A write to {drive.name} took {drive.write_ms:,.0f} ms in the slowest second."
    return None


def of_network(network: Network, bound_ms: float) -> str | None:
    if network.link and network.link >= FULL:
        return f"The network interface ran at {network.link:.0%} of its speed."
    if network.round_trip_ms >= SLOW * bound_ms:
        return f"A round trip to a broker's host took {network.round_trip_ms:,.0f} ms."
    if network.lost >= LOST_SHARE:
        return f"{network.lost:.1%} of the TCP segments were sent again or came out of order."
    return None
