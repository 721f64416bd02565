"""The administrator of the hosts of ssh_hosts.py, with the collection as the package ships it."""

import json
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import manual
from folders import TESTS
from manual import block, over_ssh
from ssh_hosts import OWN_PROCESSES, SHELL, Hosts, killed_at, name

ADMIN = "flowstone --command-config secrets/clients/admin.properties"
PROCESS = "systemctl show --value -p InvocationID flowstone"


class Fleet:
    """The administrator's directory, with everything that Ansible has printed."""

    def __init__(self, hosts: Hosts, deb: Path | None = None) -> None:
        """It begins with the inventory of docs/install.md, without disks. `deb` replaces that page's package, also on the computer."""
        self.hosts, self.run, self.said = hosts, hosts.run, ""
        self.install, self.options = block("ansible-playbook").strip(), "-vvv --diff"
        # The longest wait of the application in each step, in seconds.
        self.gaps: dict[str, float] = {}
        manual.install_the_command(hosts, deb)
        inventory = re.sub(".*flowstone_disks.*\n", "", block("flowstone_node_id"))
        self.write(re.sub(r"\S+\.deb", deb.name, inventory) if deb else inventory)

    def write(self, inventory: str) -> None:
        """Replaces the inventory."""
        self.inventory = inventory
        self.run(f"printf %s {shlex.quote(inventory)} >inventory.yml")

    def add_host(self, number: int, more: str = "") -> None:
        """Adds a host to the inventory."""
        self.write(self.inventory.replace("  vars:", f"    {name(number)}: {{flowstone_node_id: {number}, flowstone_rack: a{more}}}\n  vars:"))

    def command(self, playbook: str) -> str:
        """The command line for a playbook and its options."""
        return f"{self.install.removesuffix('install')}{playbook} {self.options}"

    def play(self, playbook: str) -> set[str]:
        """The names of the tasks that have changed something."""
        said = self.run(self.command(playbook))
        self.said += said
        return {task.split("]")[0] for task in said.split("TASK [flowstone : ")[1:] if "\nchanged: " in task}

    def kill(self, playbook: str, task: str) -> None:
        """Runs a playbook until this task has changed its first host."""
        self.said += self.run(f"{shlex.join(killed_at(task))} {self.command(playbook)}")

    def kill_when(self, playbook: str, number: int, script: str) -> None:
        """Runs a playbook until this script has ended on a server."""
        # ssh would make a shared output non-blocking, which Ansible refuses.
        both = f"{self.command(playbook)} & {over_ssh(number, script)} &>/dev/null & wait -n -p ended; [ $ended = $! ]"
        self.said += self.run(shlex.join([*OWN_PROCESSES, "bash", "-c", both]))

    def failure(self, playbook: str) -> str:
        """What a playbook prints that must fail."""
        said = self.run(f"if {self.command(playbook)}; then exit 1; fi")
        self.said += said
        return said

    def refusal(self, playbook: str) -> str:
        """The same for one that must change nothing."""
        said = self.failure(playbook)
        assert "\nchanged: " not in said
        return said

    def each(self, script: str, numbers: Sequence[int] = (1, 2, 3)) -> list[str]:
        """What a script prints on these servers."""
        return [self.hosts.servers[number].run(script) for number in numbers]

    def ask(self, command: str) -> Any:  # noqa: ANN401
        """The JSON of a command of the administrator."""
        return json.loads(self.run(f"{ADMIN} {command} --json 2>said || {{ cat said; exit 1; }}"))

    def voters(self) -> dict[int, str]:
        """The voters with their directory ids."""
        return {it["node"]: it["directory"] for it in self.ask("cluster quorum")["replicas"] if it["role"] != "observer"}

    def secrets(self) -> list[str]:
        """The generated passwords, and a line of each private key."""
        return re.findall(r"\b[0-9a-f]{48}\b", self.run("grep -r . secrets")) + self.run("sed -s -n 2p secrets/ca.key secrets/hosts/*/node.pem").split()

    @contextmanager
    def load(self, step: str, client: str = "steady_client.py") -> Iterator[None]:
        """An application writes meanwhile, and loses nothing. `pytest -s` shows its longest wait."""
        command = self.hosts.computer.enter(f"{SHELL} '{sys.executable} {TESTS}/{client}'")
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            assert process.stdout is not None
            print(file=process.stdin, flush=True)
            process.stdout.readline()
            yield
            wait, records = process.communicate("\n")[0].split("\n", 1)
        assert process.returncode == 0
        self.gaps[step] = float(wait)
        print(f"\n{step}: the longest wait of {records.strip()} was {wait} s")
