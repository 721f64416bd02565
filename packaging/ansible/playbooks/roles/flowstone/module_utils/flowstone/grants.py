"""The logins and the ACLs that flowstone_users has granted, so that a later run takes back those, and no others.

Each host keeps the record, because an adopted cluster may have no secrets. The record with the highest serial number counts.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from . import RefusalError, host
from .node_config import ETC

RECORD = Path(ETC, "granted.json")
# An ACL is a row of `flowstone acls list --json`.
Acl = dict[str, str]
RESOURCE_OPTIONS = {
    "Topic": "--topic",
    "Group": "--group",
    "TransactionalId": "--transactional-id",
    "DelegationToken": "--delegation-token",
    "User": "--token-owner",
}


def empty() -> dict[str, Any]:
    """The record of a cluster that has got nothing."""
    return {"serial": 0, "logins": [], "acls": []}


def of_host() -> dict[str, Any]:
    """The record of this host."""
    return dict(json.loads(host.read(RECORD) or "{}")) or empty()


def newest(records: Iterable[dict[str, Any]]) -> dict[str, Any]:
    """A host that was unreachable has an older one."""
    return max(records, key=lambda record: int(record["serial"]), default=empty())


def listed_acls(users: Mapping[str, Sequence[str]]) -> list[Acl] | None:
    """The ACLs of the cluster that flowstone_users lists. None if the cluster does not tell."""
    listed: list[Acl] = []
    for user, lines in users.items():
        for words in map(shlex.split, lines):
            # Without --host, an addition means the host *, and a removal means each host.
            has_host = any(word.partition("=")[0] == "--host" for word in words)
            found = host.ask("acls", "remove", "--principal", f"User:{user}", *words, *([] if has_host else ["--host", "*"]), "--dry-run")
            if found is None:
                return None
            listed += found["changes"]
    return listed


def stale(record: Mapping[str, Any], users: Sequence[str], answer: Mapping[str, Any]) -> dict[str, Any]:
    """What was granted, still exists, and is no longer in the inventory. `answer` is from library/flowstone_ask.py."""
    logins = [user for user in record["logins"] if user in answer.get("users", []) and user not in users]
    is_known = answer.get("listed_acls") is not None
    acls = [acl for acl in record["acls"] if is_known and acl in answer["acls"] and acl not in answer["listed_acls"]]
    return {"logins": logins, "acls": acls}


def text_of(acl: Acl) -> str:
    """An ACL for a question."""
    name = acl["name"] + ("*" if acl["pattern"] == "Prefixed" else "")
    return f"{acl['permission']} {acl['operation']} on {acl['resource']} {name} for {acl['principal']}"


def options_of(acl: Acl) -> list[str]:
    """The options of `flowstone acls remove` for exactly this ACL."""
    resource = "--cluster" if acl["resource"] == "Cluster" else f"{RESOURCE_OPTIONS[acl['resource']]}={acl['name']}"
    switches = [switch for switch, is_set in (("--prefixed", acl["pattern"] == "Prefixed"), ("--deny", acl["permission"] == "Deny")) if is_set]
    return [f"--principal={acl['principal']}", f"--host={acl['host']}", f"--operation={acl['operation']}", resource, *switches]


def revoke(revoked: Mapping[str, Any]) -> None:
    """The rights go first, because an open connection outlasts its user's login."""
    acls = sorted(revoked["acls"], key=lambda acl: acl["permission"] == "Deny")
    commands = [["acls", "remove", *options_of(acl)] for acl in acls] + [["users", "delete", user] for user in revoked["logins"]]
    for words in commands:
        done = host.flowstone([*words, "--yes"])
        if done.returncode != 0:
            raise RefusalError(host.complaint(done))


def next_record(record: Mapping[str, Any], logins: Sequence[str], users: Mapping[str, Sequence[str]]) -> dict[str, Any]:
    """The record after a run. What the run could not ask about stays in it, as long as it exists."""
    if not (users or record["logins"] or record["acls"]):
        return dict(record)
    credentials, acls, listed = host.ask("users", "list"), host.ask("acls", "list"), listed_acls(users)
    # A cluster without SCRAM or without an authorizer refuses to list them.
    kept = {
        "logins": sorted(user for user in {*record["logins"], *logins} if credentials is None or user in [it["user"] for it in credentials]),
        "acls": record["acls"] if acls is None else [acl for acl in acls if acl in record["acls"] or acl in (listed or [])],
    }
    is_same = all(record[name] == items for name, items in kept.items())
    return dict(record) if is_same else {"serial": record["serial"] + 1, **kept}
