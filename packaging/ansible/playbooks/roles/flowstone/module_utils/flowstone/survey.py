"""The state of a host. It has no secret, because `ansible-playbook -v` prints it."""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import socket
import stat
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from . import RefusalError, grants, host, kafka, properties
from .certificates import issued_at
from .node_config import CONFIG, ENVIRONMENT, ETC, HEADER, PUBLIC_KEYS, SECOND_SERVICE, NodeConfig, named_files

HIDDEN = "(hidden)"
FILES = ("server.properties", "secrets.properties", "users.properties", "node.pem", "ca.pem")


def survey(asked: Mapping[str, Any]) -> dict[str, Any]:
    """`asked` has the options of library/flowstone_survey.py."""
    with kafka.switch_lock(must_exist=True):
        of_kafka, kafka_text = kafka_state(asked["kafka_unit"], asked["kafka_config"], asked["is_going_back"])
    text = kafka_text or host.read(CONFIG)
    keys = properties.parse(text)
    config = NodeConfig(keys)
    is_rendered = text.startswith(HEADER)
    service = host.unit()
    # A node that still looks for the quorum has served nobody, and could not answer can-stop.
    is_running = service["ActiveState"] == "active" and service["StatusText"] != "waits for other controllers"
    return software() | {
        "is_running": is_running,
        "is_serving_broker": is_running and "broker" in config.roles,
        "is_stopped": service["ActiveState"] == "inactive",
        "is_enabled": service["UnitFileState"] == "enabled",
        "is_outdated": is_outdated(service, config, asked["files"]),
        "user": service["User"] or "flowstone",
        "group": service["Group"] or "flowstone",
        "kafka": of_kafka,
        # Two hosts of the inventory may be one machine.
        "machine": [socket.gethostname(), *(host.read(path).strip() for path in ("/etc/machine-id", "/proc/sys/kernel/random/boot_id"))],
        "config_file": CONFIG,
        "granted": grants.of_host(),
        "is_rendered": is_rendered,
        "config": {key: value if is_rendered or PUBLIC_KEYS.fullmatch(key) else HIDDEN for key, value in keys.items()},
        "started_with": list(keys) if is_running else started_with(config),
        "files": needed_files(keys),
        "login": login(keys),
        "metrics_password": metrics_password(keys),
        "sums": {name: host.checksum(f"{ETC}/{name}") for name in FILES if os.path.isfile(f"{ETC}/{name}")},
        "issued": {name: issued_at(Path(ETC, name)) for name in ("ca.pem", "node.pem")},
        "unresolved": [name for name in asked["names"] if not resolves(name)],
        # Those of the present configuration come first.
        "formatted": {path: identity(path) for path in (config.dirs if keys else []) + asked["log_dirs"] if os.path.isfile(f"{path}/meta.properties")},
        "disks": disks(asked["disks"]),
    }


def software() -> dict[str, bool]:
    """The packages and the tools."""
    listed = host.run("dpkg-query", "--show", "--showformat", "${Package} ${Status}\n", "flowstone", "flowstone-fips").stdout

    def has(package: str) -> bool:
        return bool(re.search(rf"^{package} \w+ ok installed", listed, re.MULTILINE)) or host.run("rpm", "--query", package).returncode == 0

    is_fips = has("flowstone-fips")
    systemd = re.search(r"\d+", host.run("systemctl", "--version").stdout)
    return {
        "is_installed": is_fips or has("flowstone"),
        "is_fips": is_fips,
        "is_held": "hold ok installed" in listed,
        "has_instances": bool(host.run("systemctl", "list-units", "--plain", "--no-legend", "--state=active,activating", "flowstone@*.service").stdout),
        "has_disk_tools": all(map(shutil.which, ("cryptsetup", "mkfs.xfs", "systemd-cryptenroll", "tpm2"))),
        "has_apt": bool(shutil.which("apt-get")),
        "has_openssl": bool(shutil.which("openssl")),
        # These systems have systemd-cryptenroll in a package of its own.
        "has_split_cryptsetup": systemd is not None and int(systemd[0]) >= 256,
    }


def kafka_state(unit: str, file: str, is_going_back: bool) -> tuple[dict[str, Any], str]:
    """How far the host is migrated, and the file of a Kafka that runs."""
    noted = kafka.record()
    unit = unit or noted.get("unit", "")
    state = {"runs": kafka.runs(unit), "is_prepared": bool(noted), "is_replaced": kafka.REPLACED.exists(), "problem": ""}
    state["is_done"] = host.read(kafka.REPLACED) == kafka.DONE and not state["runs"]
    state["way_back"] = kafka.way_back(noted) if noted and is_going_back and not state["runs"] else {"problems": [], "overrides": [], "losses": []}
    if not state["runs"]:
        if noted and not state["is_replaced"] and host.checksum(noted["file"]) != noted["sum"]:
            state["problem"] = f"{noted['file']} has changed, and {unit} does not run. Start it."
        return state, ""
    try:
        text = kafka.Kafka(unit, file or noted.get("file", "")).text
    except RefusalError as problem:
        return state | {"problem": str(problem)}, ""
    prepared, running = (NodeConfig(properties.parse(it)).id for it in (host.read(CONFIG), text))
    if noted and prepared != running:
        state["problem"] = f"{CONFIG} is for node {prepared}, and {unit} runs node {running}. {SECOND_SERVICE}"
    return state, text


def is_outdated(service: Mapping[str, str], config: NodeConfig, files: list[str]) -> bool:
    """An interrupted run may have replaced the program or a file, or formatted a directory, without a restart."""
    if service["MainPID"] in ("", "0"):
        return False
    try:
        if not os.path.samefile(f"/proc/{service['MainPID']}/exe", "/usr/bin/flowstoned"):
            return True
    except OSError:
        return True
    started = int(host.must("date", "--date", service["ExecMainStartTimestamp"], "+%s"))
    read_at_start = [CONFIG, f"{ETC}/secrets.properties", *files, *(f"{path}/meta.properties" for path in config.dirs)]
    return any(int(os.stat(path).st_mtime) > started for path in read_at_start if os.path.exists(path))


def started_with(config: NodeConfig) -> list[str]:
    """The keys with which a stopped node has served. A key that has prevented its start is not among them."""
    if host.STARTED_WITH.exists():
        return host.read(host.STARTED_WITH).splitlines()
    return list(config.keys) if any(Path(config.dirs[0], "__cluster_metadata-0").glob("*.log")) else []


def needed_files(keys: Mapping[str, str]) -> list[tuple[str, str]]:
    """The files that the node reads besides server.properties."""
    jaas = {"jaas": host.read(keys.get("flowstone.jaas.file", "").strip())}
    named = [*named_files(keys), *named_files(jaas), ("", ENVIRONMENT), ("", f"{ETC}/upgrade.env")]
    return [(key, path) for key, path in named if os.path.isabs(path) and os.path.isfile(path) and os.path.getsize(path) > 0]


def login(keys: Mapping[str, str]) -> str:
    """The checksum of the user and the password in users.properties with which the node logs in."""
    user = re.search(r"users\.properties:([^}]*)}", keys.get("listener.name.controller.scram-sha-512.sasl.jaas.config", ""))
    password = properties.parse(host.read(f"{ETC}/users.properties")).get(user[1]) if user else None
    return hashlib.sha256(f"{user[1]}={password}".encode()).hexdigest() if user and password else ""


def metrics_password(keys: Mapping[str, str]) -> str:
    """The checksum of the metrics' password, if the node reads the line that create-secrets writes."""
    if not keys.get("flowstone.metrics.password", "").strip().endswith(f":{ETC}/secrets.properties:metrics}}"):
        return ""
    password = properties.parse(host.read(f"{ETC}/secrets.properties")).get("metrics")
    return hashlib.sha256(password.encode()).hexdigest() if password else ""


def resolves(name: str) -> bool:
    """Whether this host finds an address for a name."""
    try:
        return bool(socket.getaddrinfo(name, None))
    except (OSError, UnicodeError):
        return False


def identity(directory: str) -> dict[str, str]:
    """Whose a formatted directory is. One that began with ZooKeeper has broker.id."""
    meta = properties.parse(host.read(f"{directory}/meta.properties"))
    return {"cluster": meta.get("cluster.id", ""), "node": meta.get("node.id") or meta.get("broker.id", ""), "id": meta.get("directory.id", "")}


def disks(devices: Mapping[str, str]) -> dict[str, list[str]]:
    """The disks of flowstone_disks by their states. An empty disk has none."""
    states: dict[str, list[str]] = {state: [] for state in ("mounted", "locked", "missing", "encrypted", "unusable")}
    for name, device in devices.items():
        if host.run("mountpoint", "--quiet", f"/var/lib/flowstone/{name}").returncode == 0:
            states["mounted"].append(name)
        elif re.search(rf"^{re.escape(name)} ", host.read("/etc/crypttab"), re.MULTILINE):
            states["locked"].append(name)
        elif not os.path.exists(device) or not stat.S_ISBLK(os.stat(device).st_mode):
            states["missing"].append(device)
        elif signatures := host.must("wipefs", "--no-act", device):
            states["encrypted" if "crypto_LUKS" in signatures else "unusable"].append(device)
    return states | {"recovery_keys": [name for name in devices if os.path.exists(f"/run/flowstone-{name}.key")]}
