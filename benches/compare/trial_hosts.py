"""Four hosts on this machine for trials of `make bench HOSTS=`: a, b, c and d. It needs root, and `setup.sh login network`.

Each has its own sshd, network namespace, processes, /tmp, home directories, and drive at /mnt. Their network is not connected to this machine's.
`trial_hosts.py COMMAND...` runs a command that reaches them, with SSH= set.
"""

import contextlib
import os
import shlex
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path

import places

# isort: split
from harness.namespaces import Network, address
from harness.places import BUILD
from harness.until import until

LOGIN = BUILD / "tools" / "login"
NUMBERS = {"a": 1, "b": 2, "c": 3, "d": 4}
# The last host's user is not root.
USERS = {"a": "root", "b": "root", "c": "root", "d": "ops"}
OPS = 4000
ACCOUNTS = f"root:*:0:0::/home/root:/bin/sh\nops:*:{OPS}:{OPS}::/home/ops:/bin/sh\nsshd:*:4001:4001::/run/sshd:/bin/false\n"
SSHD = "HostKey /run/keys/host\nAuthorizedKeysFile /run/keys/user.pub\nStrictModes no\nPidFile none\nKexAlgorithms curve25519-sha256\nLogLevel FATAL\n"
BOOT = """
mount -t tmpfs none /run; mkdir /run/sshd /run/keys; cp "$0"/../host "$0"/../user.pub "$0"/../sshd_config /run/keys; chmod 644 /run/keys/user.pub
mount --bind "$0"/../passwd /etc/passwd
cp -r "$1" /run/login
mount --bind "$0"/drive /mnt; mount --bind "$0"/home /run/login/usr/share; mount --bind "$0"/tmp /tmp; mount --bind /run/login/usr/share /home
eval "$2"
LD_LIBRARY_PATH=$(echo /run/login/usr/lib/*-linux-gnu) exec /run/login/usr/sbin/sshd -D -e -f /run/keys/sshd_config -o "ListenAddress $3"
"""


class TrialHosts:
    def __init__(self, folder: Path, network: Network) -> None:
        self.folder = folder
        self.network = network
        self.ssh = shlex.join(["ssh", "-F", str(folder / "ssh_config")])
        self.booted: dict[str, subprocess.Popen[bytes]] = {}

    def boot(self, name: str, script: str) -> None:
        own = self.folder / name
        for directory in "drive", "tmp", "home/root", "home/ops":
            (own / directory).mkdir(parents=True)
        (own / "tmp").chmod(0o1777)
        os.chown(own / "home/ops", OPS, OPS)
        isolated = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        command = [*self.network.words(NUMBERS[name]), *isolated, "sh", "-ec", BOOT, str(own), str(LOGIN), script, address(NUMBERS[name])]
        self.booted[name] = subprocess.Popen(command, stdin=subprocess.DEVNULL, start_new_session=True)

    def is_up(self, name: str) -> bool:
        assert self.booted[name].poll() is None, f"the sshd of {name} has ended"
        with socket.socket() as connection:
            return connection.connect_ex((address(NUMBERS[name]), 22)) == 0

    def processes(self, name: str) -> list[str]:
        """The names of a host's processes, without those of sshd."""
        namespace = os.readlink(f"/proc/{self.booted[name].pid}/ns/pid_for_children")
        names = []
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if os.readlink(process / "ns/pid") == namespace:
                    names.append((process / "comm").read_text().strip())
        return [name for name in names if not name.startswith("sshd")]

    def files(self, name: str) -> list[Path]:
        return [file for directory in ("drive", "tmp", "home/root", "home/ops") for file in (self.folder / name / directory).iterdir()]

    def close(self) -> None:
        for process in self.booted.values():
            process.kill()
            process.wait()


@contextlib.contextmanager
def booted(folder: Path, scripts: Mapping[str, str] | None = None) -> Iterator[TrialHosts]:
    """The calling thread moves into their network. A host runs its script before its sshd."""
    for key in "host", "user":
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / key], check=True)
    (folder / "passwd").write_text(ACCOUNTS)
    (folder / "sshd_config").write_text(SSHD)
    (folder / "known_hosts").write_text("* " + (folder / "host.pub").read_text())
    hosts = "".join(f"Host {name}\nHostName {address(number)}\nUser {USERS[name]}\n" for name, number in NUMBERS.items())
    (folder / "ssh_config").write_text(f'IdentityFile "{folder}/user"\nIdentityAgent none\nUserKnownHostsFile "{folder}/known_hosts"\n{hosts}')
    with contextlib.closing(Network(NUMBERS.values())) as network, contextlib.closing(TrialHosts(folder, network)) as trial:
        for name in NUMBERS:
            trial.boot(name, (scripts or {}).get(name, ""))
        until(lambda: all(map(trial.is_up, NUMBERS)), what="the start of each sshd")
        yield trial


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    places.BENCH.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=places.BENCH) as folder, booted(Path(folder)) as trial:
        sys.exit(subprocess.run(sys.argv[1:], env=os.environ | {"SSH": trial.ssh}, check=False).returncode)


if __name__ == "__main__":
    main()
