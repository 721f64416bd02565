"""The cluster as a playbook sees it: the inventory, the secrets, and what the hosts and a running broker have told.

The playbooks render each server.properties of a cluster that `install` has founded. Any other cluster is *adopted*: each node keeps its
file, which also tells its id, its roles and its directories, and only the inventory's keys are set in it.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any

from . import RefusalError
from .node_config import NodeConfig
from .secrets_dir import Secrets


class Member:
    """One host of the inventory."""

    def __init__(self, name: str, wanted: Mapping[str, Any], found: Mapping[str, Any]) -> None:
        """`wanted` is from inventory.py, and `found` from library/flowstone_survey.py. That is empty for an unreachable host."""
        self.name = name
        self.wanted = SimpleNamespace(**wanted)
        self.found = SimpleNamespace(**found)
        self.is_reached = bool(found)
        # Why the survey has failed on a host that answers.
        self.failure: str = (found.get("msg") or "The survey has failed.") if found.get("failed") else ""
        self.is_running: bool = found.get("is_running", False)
        self.formatted: dict[str, dict[str, str]] = found.get("formatted", {})
        # The keys that the host has now.
        self.now = NodeConfig(found.get("config", {}))
        self.id: str = wanted["node_id"]
        self.roles: list[str] = wanted["roles"]
        self.host: str = wanted["host"]
        self.data_dirs: list[str] = wanted["log_dirs"]
        # In an adopted cluster, the node whose file a new node begins with.
        self.model: Member | None = None

    def is_given(self, *names: str) -> bool:
        """Whether the inventory sets one of these variables, which have no prefix here."""
        return any(name in self.wanted.given for name in names)

    def take_defaults_from(self, config: NodeConfig, secrets: Secrets) -> None:
        """Completes the inventory with a node's keys. A host keeps the name under which the secrets have its certificate."""
        certified = next((host for host in config.hosts.values() if secrets.has(f"hosts/{host}/node.pem")), "")
        self.id = self.id or config.id
        self.roles = self.roles if self.is_given("roles") else config.roles
        self.host = self.host if self.is_given("host") else certified or config.host or self.host
        self.data_dirs = self.data_dirs if self.is_given("log_dirs", "disks") else config.data_dirs


class Cluster:
    """All hosts of a run."""

    def __init__(self, playbook: str, members: list[Member], answer: Mapping[str, Any]) -> None:
        """`answer` is from library/flowstone_ask.py. It is empty if no broker has answered."""
        failures = [f"The state of {it.name} cannot be read: {it.failure}" for it in members if it.failure]
        # `upgrade` judges each host by itself.
        if failures and playbook != "upgrade":
            raise RefusalError(" ".join(failures))
        self.playbook = playbook
        self.members = members
        self.reached = [it for it in members if it.is_reached]
        self.unreachable = [it.name for it in members if not it.is_reached]
        self.with_data = [it for it in members if it.formatted]
        self.has_answered = bool(answer)
        # Node ids with their addresses.
        self.voters: dict[str, str] = answer.get("voters", {})
        self.registered: dict[str, str] = {**self.voters, **answer.get("brokers", {})}
        self.fenced: list[str] = answer.get("fenced", [])
        self.answer = answer
        self.secrets = Secrets(members[0].wanted.secrets_dir)
        self.is_adopted = bool(self.with_data) and not any(it.found.is_rendered for it in self.with_data)
        # Whether the certificates and the nodes' passwords are those of create-secrets.
        self.uses_secrets = bool(self.secrets.cluster_id) or not self.is_adopted
        if self.is_adopted:
            for member in members:
                self.adopt(member)
        self.brokers = [it for it in members if "broker" in it.roles]
        self.controllers = [it for it in members if "controller" in it.roles]

    def adopt(self, member: Member) -> None:
        """Completes a member of an adopted cluster."""
        if member.formatted or (member.now.id == member.id and member.now.controllers == self.with_data[0].now.controllers):
            member.take_defaults_from(member.now, self.secrets)
            return
        if not member.is_reached and not member.id:
            member.id = next((node for node, address in self.registered.items() if address.rpartition(":")[0] == member.host), "")
        if not member.is_given("roles"):
            # A host that replaces a node has that node's roles.
            known = {"broker": self.answer.get("brokers", {}), "controller": self.voters}
            member.roles = [role for role, ids in known.items() if member.id in ids] or ["broker"]
        models = [it for it in self.with_data if set(member.roles) <= set(it.now.roles)]
        member.model = min(models, key=lambda it: len(it.now.roles), default=None)
        if member.model and not member.is_given("log_dirs", "disks"):
            member.data_dirs = member.model.now.data_dirs

    @property
    def id(self) -> str:
        """The cluster's id. Empty before the secrets of a new cluster are created."""
        return self.secrets.cluster_id if self.uses_secrets else next(iter(self.with_data[0].formatted.values()))["cluster"]

    @property
    def founder(self) -> Member | None:
        """One controller founds the cluster as its only voter, and all others join. So a new and a replaced node take the same path."""
        return self.controllers[0] if self.playbook == "install" and self.controllers and not self.with_data else None

    @property
    def broker(self) -> Member | None:
        """Commands for the whole cluster run on this host."""
        staying = [it for it in self.brokers if it.is_reached and it.name != it.wanted.remove]
        return min(staying, key=lambda it: not it.is_running, default=None)

    def member(self, name: str) -> Member:
        """The host with this name in the inventory."""
        return next(it for it in self.members if it.name == name)
