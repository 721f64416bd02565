"""The two measurements besides the search: consumers that catch up, and a broker that is killed."""

import time
from collections.abc import Mapping
from typing import Any

from deployed import Deployed
from search import UNLIMITED
from stepper import Stepper, new_topic_name

VALUE_BYTES = 1024
POLL_SECONDS = 0.2
PROBE_PARTITIONS = 12
QUIET_SECONDS = 2


def catch_up(stepper: Stepper, backlog: int) -> dict[str, Any]:
    """The consumers pause until they are so many records behind. Then they read, while the producers go on at the first rate."""
    clients, plan = stepper.clients, stepper.plan
    stepper.replace_topic()
    stepper.progress(f"writing a backlog of {backlog * VALUE_BYTES / 1e9:.1f} GB")
    first, _ = clients.order("pause")
    clients.set_rate(plan.rate_max or UNLIMITED)
    while clients.order()[0] < first + backlog:
        time.sleep(POLL_SECONDS)
    clients.set_rate(0)
    clients.await_acknowledgements()
    stepper.cluster.write_back()
    stepper.progress("catching up")
    clients.latencies_ms()
    measuring = stepper.meter()
    clients.set_rate(plan.first_rate)
    began = time.monotonic()
    due, before = clients.order("resume")
    records = stepper.drain(due) - before
    seconds = time.monotonic() - began
    clients.set_rate(0)
    measuring.end_load()
    stepper.drain()
    (p99_ms,) = clients.latencies_ms(0.99, kinds=["acknowledged_us"])
    read_bytes = sum(spent.read_bytes for spent in measuring.finish().values())
    size = max(1, records) * VALUE_BYTES
    return {"gb": size / 1e9, "mb_s": size / 1e6 / seconds, "from_drives": min(1, read_bytes / size), "rate": plan.first_rate, "producer_p99_ms": p99_ms}


def kill(cluster: Deployed, replicas: int, configs: Mapping[str, str]) -> dict[str, Any]:
    """SIGKILL of a broker that is not the active controller. The figure is the longest time between two acknowledgements of a partition."""
    topic = new_topic_name()
    cluster.create_topic(topic, max(PROBE_PARTITIONS, len(cluster.brokers)), replicas, configs)
    probe = cluster.client(cluster.fleet.clients[0].host, "probe", f"--topic={topic}")

    def await_acknowledgements() -> float:
        """Until each partition has one that is well after this call. Returns the longest gap."""
        began = time.monotonic()
        gaps = []

        def has_all() -> bool:
            since = time.monotonic() - began
            answer = probe.ask()
            gaps.append(answer["gap_seconds"])
            return bool(answer["waiting_seconds"] < since - QUIET_SECONDS)

        cluster.wait_until(has_all, "an acknowledgement of each partition")
        return float(max(gaps))

    await_acknowledgements()
    active = cluster.ask("controller")["id"]
    victim = next(broker for broker in cluster.brokers if broker.node.number != active)
    cluster.brokers.remove(victim)
    probe.ask()
    victim.program.kill()
    gap_seconds = await_acknowledgements()
    probe.kill()
    return {"gap_seconds": gap_seconds, "host": victim.node.machine.name}
