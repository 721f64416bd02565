"""Decides which nodes `migrate` and `migrate_back` switch, in which order, and whether they may."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from .cluster import Cluster, Member
from .guard import FIXED_KEYS, about_emptied_keys, of_package
from .node_config import SECOND_SERVICE

PLAYBOOKS = ("migrate", "migrate_back")


def is_due(cluster: Cluster, member: Member) -> bool:
    """Whether the run switches this node. A node that remove_node has disabled stays out of the cluster."""
    kafka = member.found.kafka
    if member.wanted.only and member.name not in member.wanted.only:
        return False
    if cluster.playbook == "migrate":
        return not kafka["is_done"] and not is_added(member)
    is_removed = kafka["is_done"] and not member.found.is_enabled and not member.is_running
    return bool(kafka["is_prepared"] and not kafka["runs"] and not is_removed)


def is_added(member: Member) -> bool:
    """Whether the host has a node that these playbooks have not migrated."""
    return bool(member.formatted) and not member.found.kafka["runs"] and not member.found.kafka["is_prepared"]


def refusals(cluster: Cluster, member: Member) -> Iterator[str]:
    """Why the playbook must not go on."""
    wanted, kafka = member.wanted, member.found.kafka
    if cluster.unreachable:
        yield f"{', '.join(cluster.unreachable)} is unreachable. A migration needs all hosts."
    unknown = [name for name in wanted.only if name not in [it.name for it in cluster.members]]
    if unknown:
        yield f"flowstone_only names {', '.join(unknown)}, which the inventory lacks."
    if len({meta["cluster"] for it in cluster.with_data for meta in it.formatted.values()}) > 1:
        yield "The hosts have data of several clusters. Give each cluster its own inventory."
    twins = [it.name for it in cluster.reached if (it.found.machine, it.wanted.instance) == (member.found.machine, wanted.instance)]
    if len(twins) > 1:
        yield f"{' and '.join(twins)} are one machine. {SECOND_SERVICE}"
    if cluster.playbook == "migrate_back":
        if is_added(member) and member.is_running and (not wanted.only or member.name in wanted.only):
            yield "The playbook migrate has not replaced a Kafka on this host. Run remove_node for the host first."
        if is_due(cluster, member):
            yield from kafka["way_back"]["problems"]
            yield from of_fenced(cluster, member)
        return
    if not is_due(cluster, member):
        return
    if not wanted.kafka_unit or not wanted.kafka_config:
        yield "The inventory needs flowstone_kafka_unit and flowstone_kafka_config."
    elif kafka["problem"]:
        yield kafka["problem"]
    elif not kafka["runs"] and not kafka["is_prepared"]:
        yield f"{wanted.kafka_unit} does not run. Start it, or correct flowstone_kafka_unit."
    elif kafka["runs"] and member.is_running:
        yield "Flowstone runs beside Kafka. Stop it first."
    fixed = [key for key in wanted.config if key in FIXED_KEYS]
    if fixed:
        yield f"flowstone_config cannot have {', '.join(fixed)}. The node keeps what Kafka has."
    yield from of_package(member)
    if member.found.is_installed and member.found.is_fips != wanted.package_is_fips:
        yield "The host has the other one of the packages flowstone and flowstone-fips. Remove it, or correct flowstone_package."


def of_fenced(cluster: Cluster, member: Member) -> Iterator[str]:
    """A broker is back on Kafka once `cluster health` passes, which a fenced broker prevents."""
    for node in cluster.fenced:
        is_started = any(it.id == node and is_due(cluster, it) for it in cluster.reached)
        if not is_started and "broker" in member.roles:
            yield f"Broker {node} is fenced, so the cluster cannot become healthy. Start it. If it is retired, run `flowstone cluster decommission {node}`."


def questions(cluster: Cluster, member: Member) -> Iterator[str]:
    """What may be a slip, or needs steps that the playbooks do not take."""
    keys = member.now.keys
    if cluster.playbook == "migrate":
        # super.users only adds.
        yield from about_emptied_keys(member, [key for key in keys if key != "super.users"])
        if keys.get("remote.log.storage.system.enable", "").lower() == "true":
            yield f"{member.name} has tiered storage. Follow migration.md in the manual first, up to `tiered verify --adopt`."
    yield from member.found.kafka["way_back"]["losses"]
    if overrides := member.found.kafka["way_back"]["overrides"]:
        yield (
            f"On {member.name}, a script or a variable gave Kafka --override for {', '.join(overrides)}, and Flowstone has another value. "
            "Remove that first, because a shorter retention deletes records."
        )


def plan(cluster: Cluster, member: Member) -> dict[str, Any]:
    """What the tasks need to know about this node."""
    due = is_due(cluster, member)
    return {
        "is_due": due,
        "questions": list(questions(cluster, member)) if due else [],
        "cleans_up": member is cleaner(cluster),
        "shares_machines": any(it.wanted.instance for it in cluster.members),
        "unreachable_hosts": [],
        "stop_seconds": member.wanted.wait_seconds,
    }


def cleaner(cluster: Cluster) -> Member | None:
    """The broker that removes Flowstone's configs from the cluster. None unless this run leaves no node on Flowstone."""
    staying = [it for it in cluster.reached if not is_due(cluster, it)]
    if cluster.playbook != "migrate_back" or any(it.is_running for it in staying):
        return None
    on_kafka = [it for it in cluster.reached if it not in staying or it.found.kafka["runs"]]
    return next((it for it in on_kafka if it.found.kafka["is_prepared"] and "broker" in it.now.roles), None)


def order(cluster: Cluster, leader: str) -> list[str]:
    """A node that is down comes first, because no other may stop before it runs. The active controller comes last, so that it changes once."""

    def rank(member: Member) -> tuple[bool, bool, bool]:
        return member.is_running or member.found.kafka["runs"], "controller" in member.now.roles, member.now.id == leader

    return [it.name for it in sorted(cluster.reached, key=rank) if is_due(cluster, it)]
