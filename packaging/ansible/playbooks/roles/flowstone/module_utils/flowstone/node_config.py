"""What the keys of a node say about its place in the cluster and on its host."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping

from .properties import items

ETC = "/etc/flowstone"
# flowstone_instance. The playbooks of a migration give it to each module in this variable.
INSTANCE = os.environ.get("FLOWSTONE_INSTANCE", "")
# The end of the names of the files that each node of a machine has for itself.
OWN = f".{INSTANCE}" if INSTANCE else ""
SECOND_SERVICE = "Give the second service of a machine its own host in the inventory, with flowstone_instance."
CONFIG = f"{ETC}/{INSTANCE or 'server'}.properties"
# The variables that Kafka's service had, for the service and the commands.
ENVIRONMENT = f"{ETC}/environment{OWN}"
# The first line of a file that the playbooks render as a whole.
HEADER = "# Ansible overwrites this file. Set keys in flowstone_config.\n"
# The keys that the playbooks read. None of them has a secret.
PUBLIC_KEYS = re.compile(
    r"(node|broker)\.id|process\.roles|broker\.rack|(advertised\.)?listeners|(metadata\.)?log\.dirs?|controller\.(quorum\..*|listener\.names)"
    r"|listener\.security\.protocol\.map|inter\.broker\.listener\.name|security\.inter\.broker\.protocol|.*sasl\.enabled\.mechanisms|super\.users"
    r"|remote\.log\.storage\.system\.enable|rsm\.config\.storage\.root|flowstone\.audit\.dir"
)
ALL_INTERFACES = ("", "0.0.0.0", "[::]")


class NodeConfig:
    """The keys of one node."""

    def __init__(self, keys: Mapping[str, str]) -> None:
        """A key that is missing has Kafka's default."""
        self.keys = {key: value.strip() for key, value in keys.items()}
        get = self.keys.get
        self.id = get("node.id") or get("broker.id") or ""
        self.roles = sorted(items(get("process.roles")))
        self.data_dirs = items(get("log.dirs") or get("log.dir") or "/tmp/kafka-logs")
        # The directory of the metadata log comes first.
        self.dirs = list(dict.fromkeys(items(get("metadata.log.dir")) + self.data_dirs))
        self.listeners = endpoints(get("listeners") or "PLAINTEXT://:9092")
        self.advertised = self.listeners | endpoints(get("advertised.listeners"))
        self.controller_names = items(get("controller.listener.names", "").upper())
        self.inter_broker_name = (get("inter.broker.listener.name") or get("security.inter.broker.protocol") or "PLAINTEXT").upper()
        self.static_voters = {voter.partition("@")[0]: voter.partition("@")[2] for voter in items(get("controller.quorum.voters"))}
        self.controllers = [*self.static_voters.values(), *items(get("controller.quorum.bootstrap.servers"))]

    def address(self, listener: str) -> str:
        """The HOST:PORT at which others reach a listener. Empty if the keys do not tell it."""
        if listener in self.controller_names[:1] and self.id in self.static_voters:
            return self.static_voters[self.id]
        host, port = self.advertised.get(listener, ("", ""))
        return "" if host in ALL_INTERFACES else f"{host}:{port}"

    @property
    def controller_address(self) -> str:
        """Where other nodes reach this controller."""
        return self.address(self.controller_names[0]) if self.controller_names and "controller" in self.roles else ""

    @property
    def hosts(self) -> dict[str, str]:
        """The host of each listener that names one."""
        return {name: address.rpartition(":")[0] for name in self.listeners if (address := self.address(name))}

    @property
    def host(self) -> str:
        """The host at which other nodes reach this one. A listener for clients may advertise a load balancer."""
        return next((self.hosts[name] for name in [self.inter_broker_name, *self.controller_names] if name in self.hosts), "")

    def protocol(self, listener: str) -> str:
        """The security protocol of a listener."""
        pairs = (pair.upper().partition(":") for pair in items(self.keys.get("listener.security.protocol.map")))
        return {name: protocol for name, _, protocol in pairs}.get(listener, listener)

    def of_listener(self, listener: str) -> dict[str, str]:
        """The keys as they apply to one listener."""
        prefix = f"listener.name.{listener.lower()}."
        return self.keys | {key.removeprefix(prefix): value for key, value in self.keys.items() if key.startswith(prefix)}

    def scram_mechanisms(self) -> dict[str, list[str]]:
        """The SCRAM mechanisms of each broker listener that has any."""
        names = [name for name in self.listeners if name not in self.controller_names and self.protocol(name).startswith("SASL")]
        enabled = {name: items(self.of_listener(name).get("sasl.enabled.mechanisms")) for name in names}
        scram = {name: [it for it in mechanisms if it.startswith("SCRAM")] for name, mechanisms in enabled.items()}
        return {name: mechanisms for name, mechanisms in scram.items() if mechanisms}

    def sandbox(self, files: list[str]) -> str:
        """The lines of [Service] with which the node reaches its directories, these files, and its variables."""
        writable = self.dirs + [self.keys[key] for key in ("flowstone.audit.dir", "rsm.config.storage.root") if self.keys.get(key)]
        lines = [f"EnvironmentFile=-{ENVIRONMENT}"]
        lines += [f"ReadWritePaths={json.dumps('-' + path.replace('%', '%%'), ensure_ascii=False)}" for path in writable]
        if any(path.startswith(("/home/", "/root/")) for path in writable + files):
            lines.append("ProtectHome=read-only")
        if any(path.startswith(("/tmp/", "/var/tmp/")) for path in writable + files):
            lines.append("PrivateTmp=false")
        return "".join(f"{line}\n" for line in lines)


def endpoints(value: str | None) -> dict[str, tuple[str, str]]:
    """The host and the port of each listener in a list. One that a config provider completes is left out."""
    found = (re.fullmatch(r"([\w-]+)://([^$]*):(\d+)", item) for item in items(value))
    return {it[1].upper(): (it[2], it[3]) for it in found if it}


def named_files(keys: Mapping[str, str]) -> list[tuple[str, str]]:
    """The files that a configuration names, each with its key. A keytab has the key `keytab`."""
    files = []
    for key, value in keys.items():
        if key.endswith((".location", ".file")) and value.strip() and "${" not in value:
            files.append((key, value.strip()))
        files += [(key, f"{path}/{name}" if kind.startswith("dir") else path) for kind, path, name in re.findall(r"\$\{(\w+):(/[^:}]*):([^}]*)}", value)]
        files += [("keytab", path) for path in re.findall(r'keyTab="([^"]+)"', value)]
    return files
