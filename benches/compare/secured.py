"""The rows with TLS and logins. Their brokers have two more listeners, and both kinds get the same files and keys."""

import shutil
from dataclasses import dataclass, replace
from functools import cache
from typing import Any

import brokers
import steady
from clients import Blast, blast, fill
from confluent_kafka.admin import AdminClient, ScramCredentialInfo, ScramMechanism, UserScramCredentialUpsertion  # type: ignore[import-not-found]
from harness.certificates import Authority, Identity
from harness.places import free_port
from places import BENCH

FOLDER = BENCH / "certificates"
TLS = {"ca": FOLDER / "ca.pem"}
USER, PASSWORD = "bench", "secret-of-bench"
LOGIN: dict[str, object] = {**TLS, "user": USER, "password": PASSWORD}
# Connections that are being made at a time. Kafka's queue of new connections holds 50.
AT_ONCE = 32


@dataclass(frozen=True)
class Listener:
    """A broker as the clients of one listener see it."""

    bootstrap: str
    kind: brokers.Kind


@cache
def identity() -> Identity:
    shutil.rmtree(FOLDER, ignore_errors=True)
    return Authority(FOLDER).sign("broker", "/CN=broker", "IP:127.0.0.1")


def new(kind: brokers.Kind) -> object:
    """A broker, not started. Topics are made, filled and checked through its plaintext listener."""
    ports = {name: free_port() for name in ("PLAINTEXT", "SSL", "SASL_SSL", "CONTROLLER")}
    listeners = [f"{name}://127.0.0.1:{port}" for name, port in ports.items()]
    keys = identity().keys() | {
        "listeners": ",".join(listeners),
        "advertised.listeners": ",".join(listeners[:-1]),
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT",
        "controller.quorum.bootstrap.servers": f"127.0.0.1:{ports['CONTROLLER']}",
        "inter.broker.listener.name": "PLAINTEXT",
        "listener.name.sasl_ssl.sasl.enabled.mechanisms": "SCRAM-SHA-256",
        "listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config": "org.apache.kafka.common.security.scram.ScramLoginModule required;",
    }
    broker = brokers.new(replace(kind, settings=kind.settings | keys))
    broker.port = ports["PLAINTEXT"]
    broker.tls, broker.login = (Listener(f"127.0.0.1:{ports[name]}", kind) for name in ("SSL", "SASL_SSL"))
    return broker


# Brokers, rows and the bench are objects of files without types.
Untyped = Any


class Produce(steady.Produce):
    """Produces over TLS."""

    def start(self, broker: Untyped, topic: str) -> list[Blast]:
        return [Blast("produce", broker.tls, topic=topic, **TLS, **self.options)]


class Fetch(steady.Fetch):
    """Reads warm batches of one size over TLS."""

    def __init__(self, gb: float, batch_bytes: int) -> None:
        super().__init__(gb)
        self.batch_bytes = batch_bytes

    def prepare(self, broker: Untyped, topic: str) -> None:
        fill(broker, topic, self.bytes, in_flight=4, batch_bytes=self.batch_bytes)

    def start(self, broker: Untyped, topic: str) -> list[Blast]:
        return [Blast("fetch", broker.tls, topic=topic, connections=4, partition_bytes=1 << 20, **TLS)]


class Handshakes(steady.Load):
    """As many new connections as go."""

    partitions = 1

    def start(self, broker: Untyped, topic: str) -> list[Blast]:
        return [Blast("connect", broker.tls, at_once=AT_ONCE, **TLS)]


class LoggedIn(steady.Load):
    """Producers that have logged in, at a fixed rate."""

    def prepare(self, broker: Untyped, topic: str) -> None:
        admin = AdminClient({"bootstrap.servers": broker.bootstrap})
        wish = UserScramCredentialUpsertion(USER, ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4096), PASSWORD.encode())
        admin.alter_user_scram_credentials([wish])[USER].result(30)
        # It tries until the broker knows the user.
        blast("touch", broker.login, topic=topic, **LOGIN)

    def start(self, broker: Untyped, topic: str) -> list[Blast]:
        return [Blast("produce", broker.login, topic=topic, connections=4, in_flight=250, value_bytes=1024, rate=1000, **LOGIN)]


def login_storm(bench: Untyped, row: Untyped, side: brokers.Side, broker: Untyped, topic: str) -> dict[str, object]:
    """The latency of the row's producers beside 1,000 logins a second, and then alone."""
    steady.create(broker, topic, row.load.partitions, side)
    row.load.prepare(broker, topic)
    bench.feeder.fill()
    bench.feeder.order("rest")
    seconds = row.seconds / 2 if bench.is_quick else row.seconds
    clients = row.load.start(broker, topic)
    try:
        # The storm gives way on the CPU that both clients share, so that the broker is what is measured.
        clients.append(Blast("connect", broker.login, nice=True, at_once=AT_ONCE, rate=1000, **LOGIN))
        bench.progress("warming up")
        bench.sleep(seconds)
        bench.progress("beside the storm")
        before = clients[1].ask()
        beside = steady.window(bench, broker, clients, seconds)
        clients[1].stop()
        bench.progress("alone")
        bench.sleep(steady.WINDOW_SECONDS)
        alone = steady.window(bench, broker, clients[:1], seconds)
        clients[0].stop()
    finally:
        for client in clients:
            client.close()
    blast("delete", broker, topic=topic)
    after = beside["others"][0]
    sample: dict[str, object] = steady.figures(beside)
    return sample | {
        "p99_factor": beside["latency_us"]["p99"] / alone["latency_us"]["p99"],
        "p99_alone_ms": alone["latency_us"]["p99"] / 1000,
        "logins_s": (after["requests"] - before["requests"]) / (after["seconds"] - before["seconds"]),
        "is_spoiled": beside["is_spoiled"] or alone["is_spoiled"],
        "foreign_cpu": beside["foreign_cpu"] + alone["foreign_cpu"],
        "raw": {"beside": beside, "alone": alone},
    }
