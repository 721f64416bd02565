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
    # For `prepare`: what `check` has returned under this name.
    "defaults": {"type": "dict"},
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
    variables: dict[str, str] = {}
    if (private := directory / "usr/lib/flowstone").exists():
        config = directory / "openssl.cnf"
        host.must(str(private / "install-module"), str(private / "fips.so"), str(config))
        variables = {"OPENSSL_CONF": str(config)} if config.exists() else {"FLOWSTONE_FIPS_MODULE": host.read(directory / "fips-module").strip()}
    return str(directory / "usr/bin/flowstone"), variables


def check(asked: dict[str, Any]) -> dict[str, Any]:
    """The findings of `flowstone migration check` as lines, the defaults of this Kafka that Flowstone keeps, and the active controller."""
    running = kafka.Kafka(asked["unit"], asked["file"])
    text = running.text_for_flowstone(asked["changes"])
    program, variables = unpack(asked["package"], Path(asked["directory"]))
    variables |= running.variables(text) | running.jvm_variables()

    def run(*words: str) -> Any:  # noqa: ANN401
        script = f'set -a; [ ! -r {ETC}/upgrade.env ] || . {ETC}/upgrade.env; exec "$@" --json'
        return host.run("sh", "-c", script, "sh", program, *words, stdin=text, env=variables)

    # If this fails, the check says why.
    defaults = json.loads(run("migration", "defaults", "-c", "/dev/stdin").stdout or '{"keys": {}, "kafka_version": null}')
    text = running.text_for_flowstone(defaults["keys"] | asked["changes"])
    done = run("migration", "check", "-c", "/dev/stdin", *running.identity_options())
    if not done.stdout:
        raise RefusalError(f"`flowstone migration check` has failed. {host.complaint(done)}")
    findings = json.loads(done.stdout.replace("/dev/stdin", asked["file"]))
    lines = [f"{it['state']}, {it['check']}: {it['found'].rstrip('.')}. {it['advice']}".strip() for it in findings]
    lines += [f"ok, defaults: Flowstone gets {key}={value}, as this Kafka has by default." for key, value in defaults["keys"].items()]
    quorum = run("--node-config", "/dev/stdin", "cluster", "quorum")
    leader = str(json.loads(quorum.stdout)["leader"]) if quorum.returncode == 0 else ""
    return {"report": lines, "wrong": [line for line in lines if line.startswith("wrong")], "defaults": defaults, "leader": leader}


def take(asked: dict[str, Any]) -> dict[str, Any]:
    """Takes the step."""
    if asked["step"] == "check":
        return check(asked)
    if asked["step"] == "prepare":
        running, defaults = kafka.Kafka(asked["unit"], asked["file"]), asked["defaults"]
        return {"changed": kafka.prepare(running, defaults["keys"] | asked["changes"], defaults["kafka_version"])}
    with kafka.switch_lock(must_exist=False):
        (kafka.to_flowstone if asked["step"] == "to_flowstone" else kafka.to_kafka)(asked["seconds"])
    return {"changed": True}


if __name__ == "__main__":
    module.main(OPTIONS, take, has_check_mode=False)
