"""Fails unless this host can connect to these ports. A node opens its ports at its start, before it finds the other nodes."""

from __future__ import annotations

import socket
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from ansible.module_utils.flowstone import RefusalError, module  # type: ignore[import-not-found]

CONNECT_SECONDS = 5
AT_ONCE = 32


def failure(address: str) -> str:
    """Empty if the connection works."""
    name, _, port = address.rpartition(":")
    try:
        socket.create_connection((name.strip("[]"), int(port)), CONNECT_SECONDS).close()
    except OSError as error:
        return f"{address} ({error.strerror or 'no answer'})"
    return ""


def reach(asked: dict[str, Any]) -> dict[str, Any]:
    """Tries all addresses."""
    with ThreadPoolExecutor(AT_ONCE) as pool:
        failures = list(filter(None, pool.map(failure, asked["addresses"])))
    if failures:
        raise RefusalError(f"This host cannot connect to {', '.join(failures)}. Open these ports in the firewalls, and repeat the playbook.")
    return {}


if __name__ == "__main__":
    module.main({"addresses": {"type": "list", "elements": "str", "required": True}}, reach)
