"""The keys and the files that a node is to have."""

from __future__ import annotations

import hashlib
import re
from pathlib import Path
from typing import Any

from . import properties
from .cluster import Cluster, Member
from .node_config import ALL_INTERFACES, ETC, HEADER, NodeConfig

SECURED = Path(__file__).parents[2] / "files/secured.properties"
# The values of these keys go into secrets.properties, so that --diff can show server.properties.
SECRET_KEYS = re.compile(r"password|passphrase|secret|jaas\.config|keystore\.key|access\.key|session\.token|s3\.proxy")
# The files of a host in the secrets.
OF_SECRETS = ("ca.pem", "node.pem", "users.properties", "secrets.properties")
Changes = dict[str, "str | None"]


def secured_lines(member: Member) -> list[str]:
    """files/secured.properties, with the user as which the node logs in."""
    return [re.sub(r'(?<=[":])nodes(?=["}])', member.wanted.node_user, line) for line in SECURED.read_text().rstrip().splitlines()]


def replication_keys(brokers: int) -> dict[str, str]:
    """The keys for so many brokers."""
    replicas = min(3, brokers)
    factors = ("default", "offsets.topic", "transaction.state.log", "share.coordinator.state.topic")
    minima = ("min.insync.replicas", "transaction.state.log.min.isr", "share.coordinator.state.topic.min.isr")
    return {f"{name}.replication.factor": str(replicas) for name in factors} | dict.fromkeys(minima, str(max(1, replicas - 1)))


def own_keys(cluster: Cluster, member: Member) -> Changes:
    """The keys of a rendered file that other variables than flowstone_config decide."""
    ports = {"broker": ("SASL_SSL", 9092), "controller": ("CONTROLLER", 9093)}
    listeners = [(ports[role][0], member.host, ports[role][1]) for role in member.roles]
    listeners += [(it["name"], it["host"], it["port"]) for it in member.wanted.listeners if "broker" in member.roles]
    return {
        "node.id": member.id,
        "process.roles": ",".join(member.roles),
        "broker.rack": member.wanted.rack or None,
        "listeners": ",".join(f"{name}://:{port}" for name, _, port in listeners),
        "advertised.listeners": ",".join(f"{name}://{host}:{port}" for name, host, port in listeners),
        "controller.quorum.bootstrap.servers": ",".join(f"{host}:9093" for host in sorted((it.host for it in cluster.controllers), key=str.lower)),
        "log.dirs": ",".join(member.data_dirs),
    }


def listener_keys(cluster: Cluster, member: Member) -> Changes:
    """The protocols of flowstone_listeners, and the login with which brokers can use these listeners."""
    protocols = {it["name"]: it["protocol"] for other in cluster.brokers for it in other.wanted.listeners}
    if not protocols:
        return {}
    secured = properties.parse("\n".join(secured_lines(member)))
    keys: Changes = {"listener.security.protocol.map": ",".join([secured["listener.security.protocol.map"], *map(":".join, sorted(protocols.items()))])}
    for it in member.wanted.listeners:
        if it["protocol"].startswith("SASL") and "broker" in member.roles:
            keys[f"listener.name.{it['name'].lower()}.scram-sha-512.sasl.jaas.config"] = secured["listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config"]
    return keys


def inventory_keys(member: Member, super_users: list[str]) -> Changes:
    """The keys of flowstone_config and of the switches. super.users only adds, because the nodes must stay super users."""
    keys: Changes = {}
    if member.wanted.disks:
        keys["flowstone.data.encryption"] = "required"
    if member.wanted.schema_registry and "broker" in member.roles:
        keys["flowstone.registry.listener"] = "0.0.0.0:8081"
    keys |= member.wanted.config
    added = [user.strip() for user in (keys.pop("super.users", None) or "").split(";") if user.strip()]
    if added:
        keys["super.users"] = ";".join(dict.fromkeys(super_users + added))
    return keys


def rendered_keys(cluster: Cluster, member: Member) -> Changes:
    """The keys that follow the secured configuration, and replace its lines."""
    super_users = [f"User:{user}" for user in [*cluster.secrets.logins, "admin"]]
    small = replication_keys(len(cluster.brokers)) if len(cluster.brokers) < 3 else {}
    defaults: Changes = {"super.users": ";".join(dict.fromkeys(super_users)), **small}
    return own_keys(cluster, member) | defaults | listener_keys(cluster, member) | inventory_keys(member, super_users)


def render(cluster: Cluster, member: Member) -> tuple[str, str, str]:
    """server.properties, its lines for secrets.properties, and one file that needs no other, for a check."""
    keys = rendered_keys(cluster, member)
    secured = "".join(f"{line}\n" for line in secured_lines(member) if line.split("=")[0] not in keys)
    public = f"{HEADER}{secured}\n"
    whole = re.sub(r"\$\{[^}]*}", "any", public)
    secret = ""
    for key, value in sorted(keys.items(), key=lambda it: it[0].lower()):
        if value is None:
            continue
        line = key + "=" + value.replace("\\", "\\\\").replace("\n", "\\n").replace("\r", "\\r") + "\n"
        whole += re.sub(r"\$\{file:/etc/flowstone/users\.properties:[^}]*}", "any", line)
        if SECRET_KEYS.search(key) and "${" not in value:
            secret += line
            public += f"{key}=${{file:{ETC}/secrets.properties:{key}}}\n"
        else:
            public += line
    return public, secret, whole


def keys_of_new_node(member: Member, model: NodeConfig) -> Changes:
    """What a new node of an adopted cluster has differently from the node whose file it begins with."""
    names = [name for name in model.listeners if ("controller" if name in model.controller_names else "broker") in member.roles]
    bound = {name: host if host in ALL_INTERFACES else member.host for name, (host, _) in model.listeners.items()}
    keys: Changes = {
        "node.id": member.id,
        "process.roles": ",".join(member.roles),
        "listeners": ",".join(f"{name}://{bound[name]}:{model.listeners[name][1]}" for name in names),
        "advertised.listeners": ",".join(f"{name}://{member.host}:{model.advertised[name][1]}" for name in names),
    }
    keys |= dict.fromkeys(("broker.id", "broker.rack", "cordoned.log.dirs", "controller.quorum.auto.join.enable"))
    if member.data_dirs != model.data_dirs:
        keys["metadata.log.dir"] = None
    return keys


def adopted_changes(cluster: Cluster, member: Member) -> Changes:
    """The keys that are set in the file of an adopted node."""
    base = (member.model or member).now
    keys = keys_of_new_node(member, base) if member.model else {}
    if member.wanted.rack:
        keys["broker.rack"] = member.wanted.rack
    if member.data_dirs != base.data_dirs:
        keys["log.dirs"] = ",".join(member.data_dirs)
    named = [it for it in cluster.controllers if it.is_reached and it.is_given("roles")]
    addresses = [NodeConfig(applied(it.model.now, keys_of_new_node(it, it.model.now))) if it.model else it.now for it in named]
    added = [it.controller_address for it in addresses if it.controller_address not in ["", *base.controllers]]
    if added and not base.static_voters:
        keys["controller.quorum.bootstrap.servers"] = ",".join(base.controllers + added)
    return keys | inventory_keys(member, [user.strip() for user in base.keys.get("super.users", "").split(";") if user.strip()])


def applied(config: NodeConfig, changes: Changes) -> dict[str, str]:
    """The keys after these changes."""
    return {key: value for key, value in {**config.keys, **changes}.items() if value is not None}


def next_config(cluster: Cluster, member: Member) -> NodeConfig:
    """The keys that a node is to have. Those of an adopted node lack the values that the survey hides."""
    if cluster.is_adopted:
        return NodeConfig(applied((member.model or member).now, adopted_changes(cluster, member)))
    return NodeConfig(properties.parse(render(cluster, member)[0]))


def files_of_model(cluster: Cluster, member: Member) -> list[tuple[str, str]]:
    """The files that a new node of an adopted cluster needs, and that nothing else provides, each with its key."""
    provided = [*member.wanted.files, *(f"{ETC}/{name}" for name in OF_SECRETS if cluster.uses_secrets)]
    named = member.model.found.files if member.model else []
    return [(key, path) for key, path in named if key not in member.wanted.config and path not in provided]


def compare(cluster: Cluster, member: Member, adopted_text: str, adopted_secrets: str, created: list[str]) -> dict[str, Any]:
    """The texts of a node's files, and the names of those that differ on its host. `created` has the files that create-secrets has written.

    `adopted_secrets` is the secrets.properties of an adopted node that reads the password of its metrics there.
    """
    secrets = cluster.secrets
    names = OF_SECRETS if cluster.uses_secrets else ()
    texts = {name: secrets.text(f"hosts/{member.host}/{name}") for name in names}
    changed_keys = []
    if cluster.is_adopted:
        whole = properties.edit(adopted_text, adopted_changes(cluster, member))
        changed_keys = sorted({key for key, _ in properties.parse(whole).items() ^ properties.parse(adopted_text).items()})
        # Only the node knows what else its secrets.properties has.
        texts = {name: text for name, text in texts.items() if name != "secrets.properties" or name not in member.found.sums}
        edited = properties.edit(adopted_secrets, {"metrics": secrets.metrics_password()})
        texts |= {"secrets.properties": edited} if adopted_secrets and edited != adopted_secrets else {}
        texts |= {"server.properties": whole} if whole != adopted_text or member.model else {}
    else:
        texts["server.properties"], secret, whole = render(cluster, member)
        texts["secrets.properties"] = f"{texts['secrets.properties'].rstrip()}\n{secret}"
    # With --check, the files that create-secrets names are not written.
    is_new = {name: f"{secrets.directory}/hosts/{member.host}/{name}" in created for name in texts}
    stale = [name for name, text in texts.items() if is_new[name] or hashlib.sha256(text.encode()).hexdigest() != member.found.sums.get(name)]
    passwords = {user: secrets.password(user) for user in ["admin", *member.wanted.users]} | secrets.logins
    return {
        "texts": texts,
        "stale": stale,
        "stale_config": [name for name in ("secrets.properties", "server.properties") if name in stale],
        "changed_keys": changed_keys,
        "whole": whole,
        "passwords": passwords,
        "cluster_id": cluster.id,
    }
