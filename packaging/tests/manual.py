"""The steps of docs/install.md and docs/servers.md, as they stand there, on the hosts of ssh_hosts.py. Those have no disk to prepare."""

import json
import os
import re
import shlex
import shutil
from pathlib import Path

import pytest  # type: ignore[import-not-found]
from folders import REPO
from observed import PROMETHEUS, until
from quick_build import packages
from ssh_hosts import ANSIBLE, Hosts, name

PAGES = "".join((REPO / "docs" / page).read_text() for page in ("install.md", "servers.md"))
# The inventory of install.md names it.
VERSION = "0.6.0"

needs_hosts = pytest.mark.skipif(
    os.geteuid() != 0 or not shutil.which("systemd-nspawn") or not PROMETHEUS.exists() or not ANSIBLE.exists(),
    reason="needs root, systemd-nspawn, Prometheus and Ansible",
)


def block(*words: str) -> str:
    """The one block of code that has these words."""
    (found,) = (text for text in re.findall(r"^```\w*\n(.*?)^```", PAGES, re.M | re.S) if all(word in text for word in words))
    return str(found)


def of_host(number: int, script: str) -> str:
    """A step of the first two hosts, with the name, the id and the rack of another. No host has an encrypted disk."""
    script = script.replace("flowstone.data.encryption=required\n", "")
    lines = [line if line.startswith("controller.quorum") else re.sub(r"\bn[12]\.", f"n{number}.", line) for line in script.splitlines(keepends=True)]
    return re.sub(r"(node\.id=|broker\.rack=|quorum add )\w", rf"\g<1>{number}", "".join(lines))


def over_ssh(number: int, script: str) -> str:
    """The command with which the administrator runs a script on a server."""
    return f"ssh {name(number)} {shlex.quote(f'bash -ec {shlex.quote(script)}')}"


def install_the_command(hosts: Hosts, deb: Path | None = None) -> None:
    """Steps 1 and 2, with the package of this source or with another one."""
    deb = deb or packages(VERSION)["flowstone.deb"]
    hosts.run(f"cp {deb} .\n" + block("systemctl disable").replace("flowstone_*", deb.name.split("_")[0] + "_*"))


def connect(hosts: Hosts) -> None:
    """Step 5."""
    assert "\nhello\n" in hosts.run(block("FLOWSTONE_COMMAND_CONFIG") + "flowstone consume orders --from beginning --exit")


def monitor(hosts: Hosts, count: int) -> None:
    """Step 6. Prometheus scrapes so many nodes."""
    promtool = PROMETHEUS.with_name("promtool")
    hosts.run(f"mkdir watch; cp -r /usr/share/flowstone/monitoring secrets/prometheus watch; printf %s {shlex.quote(block('scrape_configs'))} >watch/config")
    hosts.run(f"{promtool} check config watch/config; systemd-run --same-dir --unit=watch {PROMETHEUS} --config.file=watch/config")
    until(lambda: hosts.run(f"{promtool} query instant http://127.0.0.1:9090 flowstone_cluster_info || true").count('job="flowstone"') == count)
    hosts.run("systemctl stop watch")


def warnings(hosts: Hosts, number: int) -> set[str]:
    """Step 7: the checks that do not pass, apart from those of this machine's hardware and limits and of the hosts' missing disks."""
    findings = json.loads(hosts.run(over_ssh(number, block("--readiness").strip() + " --json 2>/dev/null || true")))
    assert {"certificates", "metrics", "access control"} <= {it["check"] for it in findings if it["state"] == "ok"}, findings
    hardware = {"disk encryption", "drive cache", "file system", "clock source", "memory", "NUMA nodes", "open files"}
    hardware |= {"network queues", "network interrupts"}
    return {it["check"] for it in findings if it["state"] in ("wrong", "warning")} - hardware
