"""Runs the commands of a page of the manual as they are printed, on the nodes of a site."""

import os
import re
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness.cluster import CLUSTER_ID
from harness.places import FLOWSTONE, REPO
from harness.site import Host, Site

# The log directory in the manual's server.properties.
LOG_DIR = "/var/lib/flowstone/disk1/data"


def procedures(page: str) -> dict[str, list[list[str]]]:
    """The lines of each code block, by the heading above the block."""
    parts = re.split(r"^#+ (.*)\n", (REPO / "docs" / page).read_text(), flags=re.M)
    blocks = {
        heading: [block.splitlines() for block in re.findall(r"^```\n(.*?)^```$", text, re.M | re.S)]
        for heading, text in zip(parts[1::2], parts[2::2], strict=True)
    }
    return {heading: found for heading, found in blocks.items() if found}


class Operator:
    """Types command lines, and answers each question with yes. Only host names and the log directory are replaced, and all run as this user.

    The comment `# on PLACE` names the nodes on which a line runs. Each node has a working directory with its server.properties.
    """

    def __init__(self, site: Site, **places: list[Host]) -> None:
        self.site = site
        running = [host for host in site.hosts.values() if host.data.exists() or host in places.get("each_node_with_a_new_disk", [])]
        self.places = {"each_node": running, "each_controller": site.controllers} | places

    def run(self, lines: list[str]) -> str:
        """What the commands print."""
        printed = ""
        for line in lines:
            command, _, place = (part.strip() for part in line.removeprefix("sudo -u flowstone ").partition("# on "))
            hosts = self.places[place.replace(" ", "_")] if place else []
            if command == "systemctl start flowstone":
                self.site.start(hosts)
            elif command == "systemctl stop flowstone":
                with ThreadPoolExecutor() as pool:
                    assert set(pool.map(Host.stop, [host for host in hosts if host.alive()])) <= {0}
            elif place:
                printed += "".join(self.shell(command.replace(LOG_DIR, str(host.data)), host.folder) for host in hosts)
            else:
                printed += self.shell(command, self.site.folder)
        return printed

    def copy_to_controllers(self, *files: Path) -> None:
        """Copies these files, and the state file of each node, to each controller."""
        states = [host.folder / f"node-{host.number}.state" for host in self.places["each_node"]]
        for host in self.places["each_controller"]:
            for file in (*files, *states):
                if file.parent != host.folder:
                    shutil.copy(file, host.folder)

    def addressed(self, command: str) -> str:
        return re.sub(r"\b[bc](\d):909[23]\b", lambda name: self.site.hosts[int(name[1])].bootstrap, command)

    def start(self, command: str, folder: Path) -> subprocess.CompletedProcess[str]:
        env = os.environ | {"CLUSTER": CLUSTER_ID, "PATH": f"{FLOWSTONE.parent}:{os.environ['PATH']}"}
        return subprocess.run(["sh", "-c", self.addressed(command)], cwd=folder, env=env, input="y\n", capture_output=True, text=True, check=False)

    def shell(self, command: str, folder: Path) -> str:
        done = self.start(command, folder)
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return done.stderr + done.stdout
