"""A Docker daemon of the tests' own. It has its own network, mounts, processes and socket."""

import contextlib
import hashlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from harness import cgroups
from harness.places import BUILD, FLOWSTONED, REPO
from harness.until import HANG_SECONDS, until

TOOLS = BUILD / "tools"
# Docker's current default. The daemon of Debian 12 has an older one, which allows io_uring.
SECCOMP = TOOLS / "docker" / "seccomp.json"
PATH = f"{TOOLS}/docker/usr/bin:{TOOLS}/docker/usr/sbin:{TOOLS}/kubernetes/bin:{os.environ['PATH']}:/usr/sbin"


class Docker:
    """Runs commands in the daemon's network, where its published ports are."""

    def __init__(self, folder: Path, pid: int) -> None:
        self.folder = folder
        self.enter = ["nsenter", f"--target={pid}", "--net", "--mount"]
        self.env = {"PATH": PATH, "HOME": str(folder), "DOCKER_HOST": f"unix://{folder}/socket"}

    def run(self, *words: str | Path, stdin: str = "", seconds: int = 2 * HANG_SECONDS) -> subprocess.CompletedProcess[str]:
        """The exit status and the output of a command."""
        return subprocess.run([*self.enter, *words], input=stdin, env=self.env, capture_output=True, text=True, timeout=seconds, check=False)

    def output(self, *words: str | Path, stdin: str = "") -> str:
        """What a command prints. It must succeed."""
        done = self.run(*words, stdin=stdin)
        assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout.strip()

    def __call__(self, line: str, *words: str | Path, stdin: str = "") -> str:
        """The same for `docker`."""
        return self.output("docker", *line.split(), *words, stdin=stdin)

    @contextlib.contextmanager
    def server(self, *words: str | Path) -> Iterator[None]:
        """Runs a server, with its output in a file."""
        with (self.folder / f"{words[0]}.log").open("w") as log, subprocess.Popen([*self.enter, *words], env=self.env, stdout=log, stderr=log) as process:
            try:
                yield
            finally:
                process.kill()

    def log(self, container: str) -> str:
        """Both outputs of a container."""
        done = self.run("docker", "logs", container)
        return done.stdout + done.stderr

    def is_running(self, container: str) -> bool:
        """Whether its process runs."""
        return self("inspect -f {{.State.Running}}", container) == "true"

    def wait_until_ready(self, container: str, starts: int = 1) -> None:
        """Fails at once if the container ends."""
        until(lambda: self.log(container).count("Kafka Server started") >= starts or not self.is_running(container), pause=0.3)
        assert self.is_running(container), self.log(container)

    def clear(self) -> None:
        """Prints the logs of all containers, and removes them with their volumes and networks."""
        for container in self("ps -a --format {{.Names}}").split():
            print(f"{container}:\n{self.log(container)[-3000:]}")
            self("rm -f -v", container)
        self("volume prune -f")
        self("network prune -f")


def debian(packages: str) -> Path:
    """Debian 12 with these packages, separated by commas, as a tar file. It is made once."""
    file = TOOLS / f"debian-{hashlib.sha256(packages.encode()).hexdigest()[:12]}.tar"
    if not file.exists():
        new = file.with_suffix(".new.tar")
        subprocess.run(["mmdebstrap", "--quiet", "--variant=minbase", f"--include={packages}", "bookworm", new], stdin=subprocess.DEVNULL, check=True)
        new.rename(file)
    return file


@contextlib.contextmanager
def daemon() -> Iterator[Docker]:
    """The daemon, with the image `flowstone` of the programs under test."""
    cgroups.allow_containers(cgroups.TREE)
    # The path of a socket must be short.
    folder = Path(tempfile.mkdtemp(prefix="flowstone-docker-", dir="/var/tmp"))
    settings = {"hosts": [f"unix://{folder}/socket"], "data-root": f"{folder}/data", "deprecated-key-path": f"{folder}/key.json"}
    isolation = {"iptables": False, "ip-masq": False, "dns": ["127.0.0.1"], "cgroup-parent": folder.name, "exec-opts": ["native.cgroupdriver=cgroupfs"]}
    (folder / "daemon.json").write_text(json.dumps({**settings, **isolation, "seccomp-profile": str(SECCOMP)}))
    # The daemon gets a /proc of its own processes. Other commands enter the outer mounts, which hide this machine's /run.
    script = 'mount -t tmpfs none /run && ip link set lo up && exec unshare --pid --kill-child unshare --mount-proc tini -- dockerd --config-file "$0"'
    with (folder / "daemon.log").open("w") as log:
        process = subprocess.Popen(["unshare", "--net", "--mount", "sh", "-c", script, folder / "daemon.json"], env={"PATH": PATH}, stdout=log, stderr=log)
    try:
        subprocess.run([sys.executable, REPO / "packaging/build_image.py", "--binaries", FLOWSTONED.parent, "--out", folder / "image.tar"], check=True)
        docker = Docker(folder, process.pid)
        until(lambda: process.poll() is not None or docker.run("docker", "version").returncode == 0, pause=0.3)
        assert process.poll() is None, (folder / "daemon.log").read_text()
        docker("load -i", folder / "image.tar")
        yield docker
    finally:
        process.kill()
        process.wait()
        for cgroup in list(cgroups.TREE.rglob(folder.name)):
            with contextlib.suppress(OSError):
                cgroup.rmdir()
        shutil.rmtree(folder, ignore_errors=True)
