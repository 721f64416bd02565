"""The steps of a migration on one host: `check`, `prepare`, `to_flowstone` and `to_kafka`. Only `check` changes nothing."""

from __future__ import annotations

import json
import shlex
from pathlib import Path
from typing import Any

from ansible.module_utils.flowstone import RefusalError, host, kafka, module  # type: ignore[import-not-found]
from ansible.module_utils.flowstone.node_config import ETC  # type: ignore[import-not-found]

OPTIONS = {
    "step": {"required": True, "choices": ["check", "prepare", "to_flowstone", "to_kafka"]},
    "unit": {},
    "file": {},
    "changes": module.SEALED,
    # For `check`: the package, and an empty directory in which a file of it lies, or into which it is downloaded.
    "package": {},
    "directory": {},
    "seconds": {"type": "float"},
}


def unpack(package: str, directory: Path) -> tuple[str, dict[str, str]]:
    """The package's command with its variables, without an installation."""
    if not any(directory.iterdir()):
        download = "apt-get download" if host.run("apt-get", "--version").returncode == 0 else "dnf download"
        host.must("sh", "-c", f"cd {shlex.quote(str(directory))} && {download} {shlex.quote(package)}")
    file = next(directory.iterdir())
    extract = 'dpkg-deb --extract "$1" .' if file.suffix == ".deb" else 'rpm2archive - <"$1" | tar -xz'
    host.must("sh", "-c", f'cd "$0" && {extract}', str(directory), str(file))
    variables = {}
    if (private := directory / "usr/lib/flowstone").exists():
        variables["OPENSSL_CONF"] = str(directory / "openssl.cnf")
        host.must(str(private / "install-module"), str(private / "fips.so"), variables["OPENSSL_CONF"])
    return str(directory / "usr/bin/flowstone"), variables


def check(asked: dict[str, Any]) -> dict[str, Any]:
    """The findings of `flowstone migration check` as lines, and the active controller."""
    running = kafka.Kafka(asked["unit"], asked["file"])
    text = running.text_for_flowstone(asked["changes"])
    program, variables = unpack(asked["package"], Path(asked["directory"]))
    variables |= running.variables(text)

    def run(*words: str) -> Any:  # noqa: ANN401
        script = f'set -a; [ ! -r {ETC}/upgrade.env ] || . {ETC}/upgrade.env; exec "$@" --json'
        return host.run("sh", "-c", script, "sh", program, *words, stdin=text, env=variables)

    done = run("migration", "check", "-c", "/dev/stdin")
    if not done.stdout:
        raise RefusalError(f"`flowstone migration check` has failed. {host.complaint(done)}")
    findings = json.loads(done.stdout.replace("/dev/stdin", asked["file"]))
    lines = [f"{it['state']}, {it['check']}: {it['found'].rstrip('.')}. {it['advice']}".strip() for it in findings]
    quorum = run("--node-config", "/dev/stdin", "cluster", "quorum")
    leader = str(json.loads(quorum.stdout)["leader"]) if quorum.returncode == 0 else ""
    return {"report": lines, "wrong": [line for line in lines if line.startswith("wrong")], "leader": leader}


def take(asked: dict[str, Any]) -> dict[str, Any]:
    """Takes the step."""
    if asked["step"] == "check":
        return check(asked)
    if asked["step"] == "prepare":
        return {"changed": kafka.prepare(kafka.Kafka(asked["unit"], asked["file"]), asked["changes"])}
    with kafka.switch_lock(must_exist=False):
        (kafka.to_flowstone if asked["step"] == "to_flowstone" else kafka.to_kafka)(asked["seconds"])
    return {"changed": True}


if __name__ == "__main__":
    module.main(OPTIONS, take, has_check_mode=False)
