"""Says what held a rate back: the client, a drive, the network, or the broker. Pure."""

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
    link: float | None  # The fuller direction of this host's fullest interface, as a share of its speed.
    round_trip_ms: float  # The median, to the kernel of the most distant broker.
    lost: float  # The share of TCP segments that were sent again or came out of order.


@dataclass(frozen=True)
class Usage:
    """What one step used. A CPU's figure is its busy share, from 0 to 1."""

    client: float
    others: float = 0.0  # Other processes and the hypervisor, as a share of the machine.
    broker: float | None = None  # The cores of the busiest broker. Unknown for a cluster on other hosts.
    broker_thread: float = 0.0
    is_compiling: bool = False
    drives: tuple[Drive, ...] = ()
    network: Network | None = None


@dataclass(frozen=True)
class Limit:
    kind: str  # client, drive, network, others, compilers, broker, cluster or pauses
    evidence: str


def limits_of(usage: Usage, bound_ms: float, waits_for_flush: bool) -> list[Limit]:
    """Everything that was at its limit in a step that missed the bound or had no rate limit. Never empty."""
    found = []
    if usage.client >= FULL:
        found.append(Limit("client", f"A core of the client was {usage.client:.0%} busy, so the brokers may carry more."))
    found += [Limit("drive", evidence) for drive in usage.drives if (evidence := of_drive(drive, bound_ms, waits_for_flush))]
    if usage.network and (evidence := of_network(usage.network, bound_ms)):
        found.append(Limit("network", evidence))
    if usage.others >= OTHERS_SHARE:
        found.append(Limit("others", f"Other processes or the hypervisor took {usage.others:.0%} of the machine."))
    if usage.is_compiling:
        found.append(Limit("compilers", "The broker's JVM was still compiling, so a warmer one may carry more."))
    if usage.broker is None:
        return found or [Limit("cluster", "The client and its network were not full. This host cannot see the brokers' CPUs, drives and links.")]
    if usage.broker >= FULL:
        found.append(Limit("broker", f"The broker's cores were {usage.broker:.0%} busy."))
    elif usage.broker_thread >= FULL:
        found.append(Limit("broker", f"One thread of the broker was {usage.broker_thread:.0%} busy, and its cores {usage.broker:.0%}."))
    return found or [Limit("pauses", f"Nothing was full: the broker's cores were {usage.broker:.0%} busy. The records waited for pauses or round trips.")]


def of_drive(drive: Drive, bound_ms: float, waits_for_flush: bool) -> str | None:
    if drive.bare_mb_s and drive.mb_s >= FULL * drive.bare_mb_s:
        return f"{drive.name} moved {drive.mb_s:,.0f} MB/s, and a bare writer reaches {drive.bare_mb_s:,.0f}."
    # A broker that acknowledges from the page cache waits for slow writes only if the drive never catches up.
    if drive.write_ms >= SLOW * bound_ms and (waits_for_flush or drive.busy >= FULL):
        return f"A write to {drive.name} took {drive.write_ms:,.0f} ms in the slowest second."
    return None


def of_network(network: Network, bound_ms: float) -> str | None:
    if network.link and network.link >= FULL:
        return f"The client's network interface ran at {network.link:.0%} of its speed."
    if network.round_trip_ms >= SLOW * bound_ms:
        return f"A round trip to a broker's host took {network.round_trip_ms:,.0f} ms."
    if network.lost >= LOST_SHARE:
        return f"{network.lost:.1%} of the TCP segments were sent again or came out of order."
    return None
