"""Takes back the logins and the ACLs that the operator has agreed to, and returns the record of what stays granted."""

from __future__ import annotations

from typing import Any

from ansible.module_utils.flowstone import grants, module  # type: ignore[import-not-found]

OPTIONS = {
    # `grants` of the plan in guard.py.
    "plan": {"type": "dict", "required": True},
    "users": {"type": "dict", "required": True},
}


def revoke(asked: dict[str, Any]) -> dict[str, Any]:
    """It runs after the additions, so that a changed rule leaves no gap."""
    plan = asked["plan"]
    grants.revoke(plan["revoked"])
    return {"changed": any(plan["revoked"].values()), "record": grants.next_record(plan["record"], plan["logins"], asked["users"])}


if __name__ == "__main__":
    module.main(OPTIONS, revoke, has_check_mode=False)
