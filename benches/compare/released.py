"""Reads the results.json of version 0.4.0, which has one host and one client setting. Pure."""

from dataclasses import asdict

import producers
import search
from scores import Json

HOST = "the host of the run"
SETTING = producers.SETTINGS["linger-1"]


def as_current(document: Json) -> Json:
    """A document that has hosts is returned unchanged."""
    if "hosts" in document or "rows" not in document:
        return document
    rows = [entry | {"samples": [sample_of(it) for it in entry["samples"] if "search" in it]} for entry in document["rows"]]
    roles = ["clients"] if document["options"].get("cluster") else ["brokers", "clients"]
    host = {"name": HOST, "roles": roles, "line": document["machine"]["line"], "drives": []}
    command = f"make bench ROWS={','.join(document['options']['rows'])}"
    return {**document, "rows": rows, "hosts": [host], "command": command}


def sample_of(sample: Json) -> Json:
    old = sample["search"]
    steps = list(map(step_of, old["steps"]))
    found = {
        "setting": SETTING.name,
        "title": SETTING.title,
        "bound_ms": old["bound_ms"],
        "steps": steps,
        "best": next((step for step in steps if step["rate"] == sample["rate"]), None),
        "saturated": step_of(old["saturated"]) if sample["saturated_rate"] else None,
        "limits": old["missed"]["limits"],
        "setup": setup_of(old["setup"]),
    }
    return {**sample, "title": old["title"], "cores": old["cores"], "searches": [found]}


def step_of(old: Json) -> Json:
    usages = [old["usage"] | {"network": None}] if old["usage"] else []
    return {**asdict(search.Step(old["rate"])), **old, "usages": usages}


def setup_of(old: Json) -> Json:
    client_cpus = [{"host": HOST, "cpus": cpus} for cpus in old["client_cpus"]]
    found = {**old, "client_cpus": client_cpus, "producer": SETTING.keys[:1], "topic": {}, "has_tls": False, "brokers": []}
    if "cluster" in old:
        return found | {"version": f"The cluster at {old['cluster']}"}
    return found | {"properties": "\n".join(f"{key}={value}" for key, value in old["settings"].items())}
