"""A system to install packages in: this machine's own files under a systemd of its own, with all changes in memory and no network but a loopback.

Needs root and systemd-nspawn. It boots in a second. What runs in it ends with it.
"""

import os
import subprocess
import time
import uuid
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import Self

SET_UP = r"""
set -e
mount -t tmpfs none "$1"
cd "$1"
shift
mkdir upper work root
mount -t overlay overlay -o "lowerdir=$SYSTEM,upperdir=upper,workdir=work" root
# Installing a package would index all manual pages of this machine, and images of containers forbid packages to start services.
rm -f root/var/lib/man-db/auto-update root/usr/sbin/policy-rc.d
for cgroup in $CGROUPS; do mkdir "$cgroup"; echo $$ >"$cgroup/cgroup.procs"; done
# nspawn keeps files there, and a kill would leave them behind.
mount -t tmpfs none /run
exec systemd-nspawn --quiet --directory root --register=no --keep-unit --link-journal=no --private-network --boot --console=pipe "$@" systemd.unit=basic.target
"""
# More than a busy machine takes.
PATIENCE = int(os.environ.get("PATIENCE", "900"))


def new_cgroups() -> list[Path]:
    """A path below this process's cgroup, in each hierarchy that systemd manages. In one cgroup, two systems would stop each other's services."""
    name, base = f"scratch-{uuid.uuid4().hex}", Path("/sys/fs/cgroup")
    mounts = {"name=systemd": base / "systemd", "": base if (base / "cgroup.procs").exists() else base / "unified"}
    own = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    return [mounts[kind] / path[1:] / name for _, kind, path in own if kind in mounts and mounts[kind].exists()]


class ScratchRoot:
    """The system, as long as the `with` block lasts."""

    def __init__(self, folder: Path, options: Sequence[str] = (), system: Path | None = None) -> None:
        """`folder` is where its files are mounted; nobody else sees them. `options` are for systemd-nspawn. `system` replaces this machine's files."""
        self.folder, self.options, self.cgroups = folder, options, new_cgroups()
        self.system = system or Path("/")
        self.init = ""

    def __enter__(self) -> Self:
        """Boots it."""
        self.folder.mkdir(parents=True, exist_ok=True)
        command = ["unshare", "--mount", "bash", "-c", SET_UP, "bash", str(self.folder), *self.options]
        env = os.environ | {"CGROUPS": " ".join(map(str, self.cgroups)), "SYSTEM": str(self.system)}
        self.process = subprocess.Popen(command, env=env, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        until = time.monotonic() + PATIENCE
        while time.monotonic() < until and self.process.poll() is None:
            time.sleep(0.1)
            self.init = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().strip()
            if self.init and subprocess.run(self.enter("systemctl is-system-running"), capture_output=True, check=False).returncode == 0:
                return self
        self.__exit__(None, None, None)
        said = self.process.stdout.read().decode() if self.process.stdout else ""
        raise RuntimeError(f"the scratch system does not boot: {said}")

    def __exit__(self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None) -> None:
        """Ends all that runs in it, and forgets its files."""
        if self.init:
            subprocess.run(["kill", "-KILL", self.init], capture_output=True, check=False)
        else:
            self.process.kill()
        self.process.wait()
        for cgroup in self.cgroups:
            for path, _, _ in os.walk(cgroup, topdown=False):
                os.rmdir(path)

    def enter(self, script: str) -> list[str]:
        """The command that runs a shell script in it."""
        return ["nsenter", "--target", self.init, "--all", "sh", "-ec", script]

    def run(self, script: str) -> str:
        """What a shell script prints in it; an error if it fails."""
        done = subprocess.run(self.enter(script), stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=PATIENCE, check=False)
        if done.returncode != 0:
            raise AssertionError(f"{script}\nended with {done.returncode}:\n{done.stdout}{done.stderr}")
        return done.stdout + done.stderr

    def copy_in(self, file: Path) -> str:
        """Copies a file into it; returns its path there."""
        path = f"/root/{file.name}"
        subprocess.run(self.enter(f"cat >{path}"), stdin=file.open("rb"), check=True)
        return path
