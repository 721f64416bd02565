"""Renames each PATH.new to PATH, and writes the configuration that belongs to these files. Each former file stays as PATH.TIME."""

from __future__ import annotations

import grp
import os
import time
from pathlib import Path
from typing import Any

from ansible.module_utils.flowstone import host, module  # type: ignore[import-not-found]
from ansible.module_utils.flowstone.node_config import ETC  # type: ignore[import-not-found]

OPTIONS = {
    "staged": {"type": "list", "elements": "str", "required": True},
    # The files in /etc/flowstone by their names.
    "texts": module.SEALED,
}


def replace(asked: dict[str, Any]) -> dict[str, Any]:
    """All backups exist before the first file changes."""
    texts = {f"{ETC}/{name}": text for name, text in asked["texts"].items()}
    differing = [path for path in asked["staged"] if host.checksum(path) != host.checksum(f"{path}.new")]
    now = time.strftime("%Y%m%dT%H%M%S")
    for path in filter(os.path.exists, [*differing, *texts]):
        host.must("cp", "--preserve", "--", path, f"{path}.{now}")
    for path in asked["staged"]:
        # If the playbook is killed before the restart, the next run sees that the file is newer than the process.
        os.utime(f"{path}.new")
        host.must("sync", "--", f"{path}.new")
    for path, text in texts.items():
        host.write(path, text.encode(), 0o640, (0, grp.getgrnam("flowstone").gr_gid))
    for path in asked["staged"]:
        os.replace(f"{path}.new", path)
        host.flush_names(Path(path).parent)
    return {"changed": True}


if __name__ == "__main__":
    module.main(OPTIONS, replace, has_check_mode=False)
