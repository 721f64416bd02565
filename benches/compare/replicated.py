"""Three controllers and three brokers on this machine, for the rows that are not keyed."""

import contextlib
import shutil
from collections.abc import Iterator, Sequence
from dataclasses import replace

from brokers import Kind, Side
from harness.cluster import Cluster, Node
from harness.places import KAFKA_4_4_LIBS, free_port
from places import BROKER_CPU, DATA

HEAP = "768M"  # Six JVMs share the machine.


class Member(Node):
    """A node with the program, the CPUs and the settings of its kind."""

    def __init__(self, kind: Kind, number: int, role: str, port: int, voters: str) -> None:
        self.kind = kind
        is_kafka = kind.name == "kafka"
        own = {} if is_kafka else {"flowstone.shards": "1", "flowstone.cpus": ",".join(map(str, kind.cpu_list))}
        folder = kind.folder / f"node-{number}"
        super().__init__(folder, number, role, port, voters, own | kind.settings, kafka=is_kafka, daemon=kind.daemon, security=None, libs=KAFKA_4_4_LIBS)

    def command(self) -> list[str]:
        command: list[str] = self.kind.command(super().command())
        return command


class Members(Cluster):
    """A broker of each kind, and a controller with default settings on the CPUs of each broker."""

    def __init__(self, kinds: Sequence[Kind]) -> None:
        roles = [("controller", replace(kind, heap=HEAP, settings={})) for kind in kinds] + [("broker", kind) for kind in kinds]
        ports = [free_port() for _ in roles]
        voters = ",".join(f"{number}@127.0.0.1:{port}" for number, port in enumerate(ports[: len(kinds)], 1))
        self.adopt({number: Member(kind, number, role, ports[number - 1], voters) for number, (role, kind) in enumerate(roles, 1)})


@contextlib.contextmanager
def running(kinds: Sequence[Kind]) -> Iterator[Cluster]:
    """A fresh cluster with a broker of each kind."""
    shutil.rmtree(DATA, ignore_errors=True)
    cluster = Members(kinds)
    try:
        cluster.start()
        for kind, node in zip(kinds, cluster.brokers, strict=True):
            kind.await_memory(node.pids)
        yield cluster
    finally:
        cluster.close()
        shutil.rmtree(DATA, ignore_errors=True)


def started(side: Side, cpus: Sequence[int] = (BROKER_CPU,), of_flowstone: dict[str, str] | None = None) -> contextlib.AbstractContextManager[Cluster]:
    """Three brokers that share these CPUs. They have the settings of the side, and Flowstone's also `of_flowstone`."""
    settings = side.kind.settings | ({} if side.kind.name == "kafka" else of_flowstone or {})
    return running([replace(side.kind, pinned=tuple(cpus), heap=HEAP, settings=settings)] * 3)
