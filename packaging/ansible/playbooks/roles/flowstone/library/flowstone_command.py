"""Runs `flowstone` with the node's variables and credentials. A failure has the command's own words."""

from __future__ import annotations

import json
import shlex
from typing import Any

from ansible.module_utils.flowstone import host, module  # type: ignore[import-not-found]

OPTIONS = {
    "words": {"required": True},
    # A task that sets it needs no_log.
    "stdin": {"default": ""},
    # Whether the command concerns only this host's files.
    "is_local": {"type": "bool", "default": False},
    # The command reads PATH.new in place of each of these paths.
    "staged": {"type": "list", "elements": "str", "default": []},
    # For --check, if the command has no --dry-run.
    "is_skipped": {"type": "bool", "default": False},
    # The command is ended after this time.
    "seconds": {"type": "float"},
    # It follows the command's own words in a failure.
    "advice": {"default": ""},
}


def run(asked: dict[str, Any]) -> dict[str, Any]:
    """With --json, the result has the output as `json`."""
    words = shlex.split(asked["words"])
    if asked["is_skipped"]:
        return {}
    done = host.flowstone(words, asked["stdin"], asked["is_local"], asked["seconds"], asked["staged"])
    if done.returncode != 0:
        return {"failed": True, "msg": f"{host.complaint(done)} {asked['advice']}".strip(), "has_output": bool(done.stdout)}
    return {"json": json.loads(done.stdout)} if "--json" in words else {}


if __name__ == "__main__":
    module.main(OPTIONS, run)
