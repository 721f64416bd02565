"""Asks the cluster of this host's broker for its nodes, users and ACLs, and tries the users' passwords. It changes nothing.

A cluster that does not answer must not prevent its own repair, so the result is then empty.
"""

from __future__ import annotations

import re
from typing import Any

from ansible.module_utils.flowstone import grants, host, module, properties  # type: ignore[import-not-found]
from ansible.module_utils.flowstone.node_config import CONFIG, NodeConfig  # type: ignore[import-not-found]

OPTIONS = {
    "passwords": module.SEALED,
    # flowstone_users, and whether a host has recorded ACLs that it may no longer list.
    "users": {"type": "dict", "default": {}},
    "has_grants": {"type": "bool", "default": False},
}
CLIENT_KEYS = re.compile(r"config\.providers.*|ssl\.(keystore|truststore|key)\..*")


def ask(asked: dict[str, Any]) -> dict[str, Any]:
    """Node ids are texts, as in server.properties."""
    quorum = host.ask("cluster", "quorum")
    brokers = quorum and host.ask("cluster", "brokers")
    if not brokers:
        return {"answer": {}}
    credentials = host.ask("users", "list") or []
    config = NodeConfig(properties.parse(host.read(CONFIG)))
    logins = {user: logs_in(config, user, password, credentials) for user, password in asked["passwords"].items()}
    answer: dict[str, Any] = {
        "leader": str(quorum["leader"]),
        "voters": {str(it["node"]): it["address"] or "" for it in quorum["replicas"] if it["role"] != "observer"},
        "brokers": {str(it["broker"]): f"{it['host']}:{it['port']}" for it in brokers},
        "fenced": [str(it["broker"]) for it in brokers if it.get("fenced")],
        "users": sorted({it["user"] for it in credentials}),
        "tried": [user for user, works in logins.items() if works is not None],
        "refused": [user for user, works in logins.items() if works is False],
    }
    if asked["has_grants"]:
        acls = host.ask("acls", "list")
        answer |= {"acls": acls, "listed_acls": None if acls is None else grants.listed_acls(asked["users"])}
    minimum = host.ask("configs", "describe", "--brokers", "min.insync.replicas") or []
    return {"answer": answer | {"min_insync_replicas": next((int(it["value"]) for it in minimum), 0)}}


def logs_in(config: NodeConfig, user: str, password: str, credentials: list[dict[str, Any]]) -> bool | None:
    """Whether this broker accepts a password. None if that is not known."""
    known = [it["mechanism"] for it in credentials if it["user"] == user]
    usable = [(name, it) for name, mechanisms in config.scram_mechanisms().items() for it in mechanisms if it in known and config.address(name)]
    if not usable:
        return None
    listener, mechanism = usable[0]
    quoted = re.sub(r'([\\"])', r"\\\1", password)
    keys = {key: value for key, value in config.of_listener(listener).items() if CLIENT_KEYS.fullmatch(key)}
    keys |= {
        "security.protocol": config.protocol(listener),
        "sasl.mechanism": mechanism,
        "sasl.jaas.config": f'org.apache.kafka.common.security.scram.ScramLoginModule required username="{user}" password="{quoted}";',
    }
    text = "".join(properties.line(key, value) for key, value in keys.items())
    done = host.flowstone(["-b", config.address(listener), "--command-config", "/dev/stdin", "cluster", "api-versions"], text, is_local=True)
    if done.returncode == 0:
        return True
    return False if re.search("invalid credentials|SASL_AUTHENTICATION_FAILED", done.stderr) else None


if __name__ == "__main__":
    module.main(OPTIONS, ask)
