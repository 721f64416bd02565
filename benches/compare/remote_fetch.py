"""The row of a fetch across network namespaces. A broker may answer a client on its own host by another path than one on another host."""

import contextlib
from dataclasses import replace
from typing import Any

import brokers
import steady
from harness.namespaces import CLIENTS, Network, address, enter, returning
from harness.places import free_port
from secured import Listener, Untyped

CONSUMERS = 1
PORT = 9092


class Fetch(steady.Fetch):
    """Its consumers run in another namespace than the broker. The topic is filled and checked beside the broker."""

    def __init__(self, gb: float, network: Network) -> None:
        super().__init__(gb)
        self.network = network

    def start(self, broker: Untyped, topic: str) -> Untyped:
        with returning():
            enter(self.network.hosts[CONSUMERS])
            return super().start(Listener(f"{address(CLIENTS)}:{PORT}", broker.kind), topic)


def run(bench: Untyped, row: Untyped, side: brokers.Side) -> dict[str, Any]:
    """This process and the broker enter the namespace with the bridge."""
    with contextlib.closing(Network([CONSUMERS])) as network:
        local, controller = (f"127.0.0.1:{free_port()}" for _ in range(2))
        listeners = f"PLAINTEXT://{local},REMOTE://{address(CLIENTS)}:{PORT}"
        keys = {
            "listeners": f"{listeners},CONTROLLER://{controller}",
            "advertised.listeners": listeners,
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,REMOTE:PLAINTEXT,CONTROLLER:PLAINTEXT",
            "controller.quorum.bootstrap.servers": controller,
            "inter.broker.listener.name": "PLAINTEXT",
        }
        broker = brokers.new(brokers.as_packaged(replace(side.kind, settings=side.kind.settings | keys)))
        broker.port = int(local.rpartition(":")[2])
        with brokers.running(broker):
            sample: dict[str, Any] = steady.run(bench, replace(row, load=Fetch(2, network)), side, broker, row.name)
            return sample
