"""Gives the variables and the hosts' answers to the rules in module_utils/flowstone. It runs on this computer, and changes nothing."""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]
from ansible import module_utils  # type: ignore[attr-defined]
from ansible.errors import AnsibleError  # type: ignore[import-not-found]
from ansible.module_utils.common.arg_spec import ArgumentSpecValidator  # type: ignore[import-not-found]
from ansible.plugins.action import ActionBase  # type: ignore[import-not-found]
from ansible.utils.display import Display  # type: ignore[import-not-found]

ROLE = Path(__file__).parents[1]
# Ansible gives a role's module_utils only to its modules.
module_utils.__path__.append(str(ROLE / "module_utils"))

from ansible.module_utils.flowstone import RefusalError, files, guard, inventory, migration, properties  # type: ignore[import-not-found]  # noqa: E402
from ansible.module_utils.flowstone.cluster import Cluster, Member  # type: ignore[import-not-found]  # noqa: E402
from ansible.module_utils.flowstone.secrets_dir import Secrets  # type: ignore[import-not-found]  # noqa: E402

# `upgrade` must work without the secrets that other variables may have.
OF_UPGRADE = ("flowstone_package", "flowstone_wait")
# The operator's templates are not in these variables of Ansible.
NOT_OF_THE_OPERATOR = ("hostvars", "vars", "groups", "ansible_facts")


class ActionModule(ActionBase):  # type: ignore[misc]
    """The option `step` names a method. The results of `inventory` and `files` have secrets, so their tasks need no_log."""

    _requires_connection = False

    def run(self, tmp: None = None, task_vars: Any = None) -> dict[str, Any]:  # noqa: ANN401
        """Ansible calls this."""
        super().run(tmp, task_vars)
        steps = {"inventory": self.inventory, "guard": self.guard, "files": self.files, "order": self.order}
        try:
            return steps[self._task.args["step"]](task_vars) | {"changed": False}
        except (RefusalError, OSError) as error:
            return {"failed": True, "msg": str(error)}

    def inventory(self, variables: Mapping[str, Any]) -> dict[str, Any]:
        """The host's variables. With no_log, a failure would not be shown, so `problems` has its reasons."""
        options = yaml.safe_load((ROLE / "meta/argument_specs.yml").read_text())["argument_specs"]["main"]["options"]
        is_upgrade = playbook_of(variables) == "upgrade"
        problems = inventory.slips({name: value for name, value in variables.items() if name not in NOT_OF_THE_OPERATOR}, options)
        try:
            values = {name: self.value_of(name, variables) for name in (OF_UPGRADE if is_upgrade else options)}
            typed = ArgumentSpecValidator(options).validate({name: value for name, value in values.items() if value not in (None, "")})
            if problems or typed.error_messages:
                return {"problems": problems + typed.error_messages}
            node = inventory.describe(dict.fromkeys(options) | typed.validated_parameters, variables.get("inventory_dir") or "")
            secrets = Secrets(node["secrets_dir"])
            users = ["admin", *node["users"]] if secrets.cluster_id else node["users"]
            passwords = {user: secrets.password(user) for user in users if secrets.has(f"clients/{user}.password")}
        except (RefusalError, OSError) as error:
            return {"problems": [*problems, str(error)]}
        # A host's own variables lack the role's defaults.
        own = variables["hostvars"][variables["inventory_hostname"]]
        given = [name.removeprefix(inventory.PREFIX) for name in values if name in own and values[name] not in (None, "", [], {})]
        sealed = {"sealed_passwords": seal(passwords), "sealed_config": seal(node["config"])}
        return {**node, **sealed, "problems": [], "given": given, "passwords": list(passwords)}

    def value_of(self, name: str, variables: Mapping[str, Any]) -> Any:  # noqa: ANN401
        """A variable after its templates, in plain types."""
        try:
            return plain(self._templar.template(variables[name]))
        except AnsibleError as error:
            raise RefusalError(f"{name}: {error}") from None

    def guard(self, variables: Mapping[str, Any]) -> dict[str, Any]:
        """Fails with all reasons against the playbook, or returns the host's plan."""
        cluster, member = cluster_of(variables)
        if cluster.playbook != "upgrade" and len(cluster.members) < len(variables["groups"]["flowstone"]):
            raise RefusalError("This playbook needs all hosts, so leave --limit out.")
        rules = migration if cluster.playbook in migration.PLAYBOOKS else guard
        reasons = list(rules.refusals(cluster, member))
        if reasons:
            raise RefusalError(" ".join(reasons))
        plan: dict[str, Any] = rules.plan(cluster, member)
        warnings = list(guard.warnings(cluster)) if member is cluster.reached[0] else []
        for warning in warnings + (plan.get("questions", []) if self._task.check_mode else []):
            Display().warning(warning)
        return plan

    def files(self, variables: Mapping[str, Any]) -> dict[str, Any]:
        """The node's files, once the secrets are created."""
        cluster, member = cluster_of(variables)
        adopted = [properties.decode(base64.b64decode(variables.get(it, {}).get("content", ""))) for it in ("flowstone_adopted", "flowstone_adopted_secrets")]
        wanted = files.compare(cluster, member, *adopted, plain(variables["flowstone_created"].get("stdout_lines", [])))
        return {**wanted, "sealed_texts": seal({name: wanted["texts"][name] for name in wanted["stale_config"]})}

    def order(self, variables: Mapping[str, Any]) -> dict[str, Any]:
        """The hosts that a migration switches."""
        cluster, _ = cluster_of(variables)
        told = (variables["hostvars"][it.name].get("flowstone_checked_kafka", {}).get("leader") for it in cluster.members)
        return {"hosts": migration.order(cluster, next(filter(None, told), cluster.answer.get("leader", "")))}


def playbook_of(variables: Mapping[str, Any]) -> str:
    """The playbook that the operator has run."""
    return str(variables["flowstone_playbook"])


def cluster_of(variables: Mapping[str, Any]) -> tuple[Cluster, Member]:
    """The cluster, and the host of this task."""
    members = []
    answer: dict[str, Any] = {}
    for name in variables["ansible_play_hosts_all"]:
        of_host = variables["hostvars"][name]
        found = plain(of_host["flowstone_found"])
        members.append(Member(name, plain(of_host["flowstone_node"]), {} if found.get("unreachable") else found))
        answer |= plain(of_host.get("flowstone_asked", {}).get("answer", {}))
    cluster = Cluster(playbook_of(variables), members, answer)
    return cluster, cluster.member(variables["inventory_hostname"])


def plain(value: Any) -> Any:  # noqa: ANN401
    """A value without Ansible's own types. Those of a vault become their text."""
    if isinstance(value, Mapping):
        return {str(key): plain(item) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [plain(item) for item in value]
    return value if value is None or isinstance(value, (bool, int, float)) else "".join(str(value))


def seal(secret: Mapping[str, object]) -> str:
    """For an option that module_utils/flowstone/module.py calls SEALED."""
    return base64.b64encode(json.dumps(secret).encode()).decode()
