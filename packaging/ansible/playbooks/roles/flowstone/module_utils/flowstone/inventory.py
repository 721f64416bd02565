"""The variables of one host. meta/argument_specs.yml has their types."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Mapping
from typing import Any

from . import RefusalError

PREFIX = "flowstone_"
# For these keys, an empty value means "none", which is not the default. An empty value of another key removes the key.
EMPTY_HAS_MEANING = ("ssl.endpoint.identification.algorithm", "flowstone.metrics.listener", "log.cleanup.policy")
SECONDS = {"ms": 0.001, "": 1, "s": 1, "m": 60, "h": 3600, "d": 86400}


def slips(variables: Mapping[str, object], known: Collection[str]) -> list[str]:
    """The variables that were probably meant as another one. A variable that a template uses is the operator's own."""
    found = []
    for name in sorted(set(variables) - set(known)):
        meant = nearest(name, known)
        if re.fullmatch(r"[a-z]+(\.[a-z0-9]+)+", name):
            found.append(f"{name} is no variable. Put this key into flowstone_config.")
        elif meant and not any(re.search(rf"{{[{{%].*\b{re.escape(name)}\b", repr(value)) for value in variables.values()):
            found.append(f"{name} is no variable of these playbooks. Did you mean {meant}?")
    return found


def nearest(name: str, known: Collection[str]) -> str | None:
    """The known name that differs by a typo, or by the length of its last word."""
    typed = name.lower().replace("-", "_")
    for right in sorted(known, key=lambda right: distance(typed, right)):
        typos_max = 1 if len(right) <= len(PREFIX) + 5 else 2
        is_longer = typed.startswith(right) and typed.removeprefix(right).isalpha()
        is_shorter = right.startswith(typed) and len(typed) >= len(PREFIX) + 4 and "_" not in right.removeprefix(typed)
        if distance(typed, right) <= typos_max or is_longer or is_shorter:
            return right
    return None


def distance(one: str, other: str) -> int:
    """How many letters must be added, removed, replaced or swapped."""
    if abs(len(one) - len(other)) > 2:
        return max(len(one), len(other))
    rows = [list(range(len(other) + 1))]
    for i, letter in enumerate(one, 1):
        row = [i]
        for j, wanted in enumerate(other, 1):
            costs = [rows[-1][j] + 1, row[-1] + 1, rows[-1][j - 1] + (letter != wanted)]
            if i > 1 and j > 1 and letter == other[j - 2] and one[i - 2] == wanted:
                costs.append(rows[-2][j - 2] + 1)
            row.append(min(costs))
        rows.append(row)
    return rows[-1][-1]


def describe(values: Mapping[str, Any], directory: str) -> dict[str, Any]:
    """The typed variables of a host, without their prefix. Relative paths begin at `directory`."""

    def path(text: str) -> str:
        return os.path.join(directory, os.path.expanduser(text))

    node = {name.removeprefix(PREFIX): value for name, value in values.items()}
    for name in ("roles", "log_dirs", "lost", "only"):
        node[name] = [item.strip() for item in node[name] or [] if item.strip()]
    for name in ("tpm", "tune", "schema_registry", "confirm"):
        node[name] = bool(node[name])
    for name in ("node_id", "package", "rack", "remove", "kafka_unit", "kafka_config", "instance"):
        node[name] = text_of(name, node[name]) or ""
    if not re.fullmatch(r"(?!(server|secrets|users|mirror)$)[a-z0-9]*", node["instance"]):
        raise RefusalError("flowstone_instance must be a word of small letters and digits, such as controller, that no file in /etc/flowstone has as its name.")
    node["roles"].sort()
    node["package_is_file"] = node["package"].endswith((".deb", ".rpm"))
    node["package_is_fips"] = "flowstone-fips" in os.path.basename(node["package"])
    node["package"] = path(node["package"]) if node["package_is_file"] else node["package"]
    node["secrets_dir"] = path(node["secrets_dir"]) if node["secrets_dir"] else ""
    node["disks"] = node["disks"] or {}
    node["files"] = {target: path(source) for target, source in (node["files"] or {}).items()}
    node["users"] = {str(user): [acls] if isinstance(acls, str) else acls or [] for user, acls in (node["users"] or {}).items()}
    node["listeners"] = [it | {"name": it["name"].upper(), "host": it["host"] or node["host"]} for it in node["listeners"] or []]
    keys = metrics_keys(node["instance"], node.pop("metrics_password")) | (node["config"] or {}) | (node.pop("host_config") or {})
    node["config"] = {key: text_of(key, value) for key, value in keys.items()}
    # An unset environment variable gives an empty text too, so that is no decision to remove a key.
    node["emptied"] = [key for key, value in keys.items() if value == "" and node["config"][key] is None]
    node["wait_seconds"] = seconds(node["wait"] or "")
    return node


def metrics_keys(instance: str, password: str | None) -> dict[str, Any]:
    """The second node of a machine needs another port."""
    port = 9645 if instance else 9644
    if password:
        return {"flowstone.metrics.listener": f"0.0.0.0:{port}", "flowstone.metrics.password": password}
    return {"flowstone.metrics.listener": f"127.0.0.1:{port}"} if instance else {}


def text_of(key: str, value: object) -> str | None:
    """A value as it stands in server.properties. None if the key is to be absent."""
    if isinstance(value, Mapping):
        raise RefusalError(f"The value of {key} is a dictionary. Write each key in full, such as log.retention.hours.")
    if value is None or (value == "" and not key.endswith(EMPTY_HAS_MEANING)):
        return None
    if isinstance(value, bool):
        return str(value).lower()
    return ",".join(map(str, value)) if isinstance(value, list) else str(value)


def seconds(time: str) -> float:
    """The length of flowstone_wait."""
    found = re.fullmatch(r"(\d+(?:\.\d+)?)(ms|[smhd]?)", time.strip())
    if not found:
        raise RefusalError("flowstone_wait must be a time, such as 90s or 30m.")
    return float(found[1]) * SECONDS[found[2]]
