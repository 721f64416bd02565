"""Empty servers n1.example.com and so on, and the administrator's computer that reaches them over SSH. Each is a `ScratchRoot`.

`ssh_hosts.py up FOLDER` boots them for trials by hand, and `ssh_hosts.py down FOLDER` removes them. Needs `setup.sh package-tests ansible`.
Their network is not connected to this machine's, and they cannot change this machine's kernel settings or disks.
"""

import argparse
import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType
from typing import Self

from folders import REPO
from quick_build import BUILD
from scratch_root import ScratchRoot

ANSIBLE = BUILD / "clients/ansible/bin"
LOGIN = BUILD / "tools/login"
USER, KEY, ADMINISTRATOR = "ops", "/root/.ssh/id_ed25519", 100
DEBIAN_PACKAGES = "systemd-sysv,dbus,iproute2,openssh-server,sudo,openssl,python3-apt,ansible-core"
# Runs its argument on the computer, in the administrator's directory and environment.
SHELL = f"cd /root/cluster; exec env -i HOME=/root LANG=C.UTF-8 TERM=dumb PATH={ANSIBLE}:/usr/sbin:/usr/bin bash -ec"

COMMON = f"""
[ -x /usr/sbin/sshd ] && [ -x /usr/bin/sudo ] || cp -r --preserve=mode {LOGIN}/usr {LOGIN}/etc /
# Without a network, the lists of packages only cost time.
rm -rf /var/lib/apt/lists/* /etc/apt/sources.list /etc/apt/sources.list.d/* /etc/apt/apt.conf.d/*
ip address add $ADDRESS/24 dev lan; ip link set lan up
"""
SERVER = f"""
useradd --create-home --shell /bin/bash --password '*' {USER}
id sshd || useradd --system sshd
echo '{USER} ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/{USER}
install -d -o {USER} /home/{USER}/.ssh; echo "$PUBLIC_KEY" >/home/{USER}/.ssh/authorized_keys
printf 'Subsystem sftp /usr/lib/openssh/sftp-server\\nHostKey /etc/ssh/host_key\\n' >/etc/ssh/sshd_config
ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/host_key
systemd-run --quiet --unit=login --property=RuntimeDirectory=sshd /usr/sbin/sshd -D
# The clock is this machine's, so a process only stands in for the time service.
cp /usr/bin/sleep /usr/local/sbin/chronyd; systemd-run --quiet --unit=clock /usr/local/sbin/chronyd infinity
# All hosts share this machine's memory.
mkdir -p /etc/systemd/system/flowstone.service.d
printf '[Service]\\nExecStart=\\nExecStart=/usr/bin/flowstoned --config /etc/flowstone/server.properties --set flowstone.memory.percent=2\\n' \\
  >/etc/systemd/system/flowstone.service.d/memory.conf
# The kernel's settings are read-only here. `host tune` gets copies, and one of them is wrong.
for file in /proc/sys/vm/swappiness /proc/sys/vm/zone_reclaim_mode /proc/sys/kernel/io_uring_* /sys/kernel/mm/transparent_hugepage/defrag \\
  /sys/block/nvme*/queue/scheduler /sys/devices/system/cpu/cpu*/cpufreq/scaling_governor; do
  [ -e $file ] || continue
  copy=$(mktemp -p /run); cat $file >$copy; chmod 644 $copy
  case $file in *zone_reclaim_mode) echo 1 >$copy ;; esac
  mount --bind $copy $file
done
"""
COMPUTER = f"""
mkdir -p /root/.ssh; mount -t tmpfs -o mode=700 none /root/.ssh
ssh-keygen -q -t ed25519 -N '' -f {KEY}
printf 'User {USER}\\nStrictHostKeyChecking accept-new\\nLogLevel ERROR\\nKexAlgorithms curve25519-sha256\\n' >/root/.ssh/config
mkdir /root/cluster
"""
# The end of a namespace's first process kills all others.
OWN_PROCESSES = ["unshare", "--pid", "--fork", "--mount-proc"]
UNTIL_TASK = r"""
exec 3< <("$@" 2>&1)
while read -r line <&3; do
  echo "$line"
  case $line in "TASK ["*) task=$line ;; changed:*) [[ $task != *": $0]"* ]] || exit 0 ;; esac
done
exit 1
"""


def killed_at(task: str) -> list[str]:
    """These words run the playbook that follows them, and kill it once this task has changed its first host."""
    return [*OWN_PROCESSES, "bash", "-c", UNTIL_TASK, task]


def debian(suite: str) -> Path:
    """The files of a small Debian with Ansible; made if they are not there. That needs mmdebstrap, and takes one or two minutes."""
    folder = BUILD / "tools" / f"debian-{suite}"
    if not folder.exists():
        new = folder.with_suffix(".new")
        shutil.rmtree(new, ignore_errors=True)
        subprocess.run(["mmdebstrap", "--quiet", "--variant=minbase", f"--include={DEBIAN_PACKAGES}", suite, new], stdin=subprocess.DEVNULL, check=True)
        new.rename(folder)
    return folder


def name(number: int) -> str:
    """The name of a server."""
    return f"n{number}.example.com"


def address(number: int) -> str:
    """An address that is reserved for documentation (RFC 5737)."""
    return f"198.51.100.{number}"


class Hosts:
    """The servers by their numbers, and the computer, as long as the `with` block lasts."""

    def __init__(self, folder: Path, count: int, options: Sequence[str] = (), system: Path | None = None) -> None:
        """Only the computer sees the repository and the build directory as they change. `options` are for each server's systemd-nspawn.

        With a `system`, all hosts have its files in place of this machine's, and the computer uses its Ansible.
        """
        hidden = [f"--tmpfs={ANSIBLE}"] if system else []
        self.computer = ScratchRoot(folder / "computer", ["--machine=computer", f"--bind-ro={REPO}", f"--bind-ro={BUILD}", *hidden], system)
        shared = [f"--bind-ro={LOGIN}", *options]
        self.servers = {number: ScratchRoot(folder / str(number), [f"--machine=n{number}", *shared], system) for number in range(1, count + 1)}

    def __enter__(self) -> Self:
        """Boots and connects them."""
        names = "".join(f"{address(number)} {name(number)} n{number}\n" for number in self.servers)
        common = f"printf '127.0.0.1 localhost computer\n{names}' >/etc/hosts\n{COMMON}"
        with ExitStack() as stack:
            stack.enter_context(self.computer).run(f"hostname computer; ip link add lan type bridge; ADDRESS={address(ADMINISTRATOR)}; {common}{COMPUTER}")
            key = self.computer.run(f"cat {KEY}.pub").strip()
            for number, server in self.servers.items():
                link = f"ip link add to{number} up master lan type veth peer name lan netns {stack.enter_context(server).init}"
                subprocess.run(["nsenter", "--target", self.computer.init, "--net", *link.split()], check=True)
                server.run(f"hostname n{number}; ADDRESS={address(number)} PUBLIC_KEY='{key}'; {common}{SERVER}")
            self.stack = stack.pop_all()
        return self

    def __exit__(self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None) -> None:
        """Ends all that runs on them, and forgets their files."""
        self.stack.close()

    def run(self, script: str) -> str:
        """What a script prints on the computer; an error if it fails."""
        return self.computer.run(f"{SHELL} {shlex.quote(script)}")


def keep(folder: Path, count: int) -> None:
    """Runs the hosts until SIGTERM. `up` waits for the end of the output."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    try:
        (folder / "pid").write_text(str(os.getpid()))
        with Hosts(folder, count) as hosts:
            enter = shlex.join(hosts.computer.enter(f'{SHELL} "${{1:-bash}}"'))
            (shell := folder / "shell").write_text(f'#!/bin/sh\nexec {enter} sh "$@"\n')
            shell.chmod(0o755)
            print(*(f"{name(number)} {address(number)}" for number in hosts.servers), sep="\n")
            print(f"Only the administrator's computer reaches them. `{shell} 'SCRIPT'` runs a script there, in /root/cluster, with Ansible.")
            print(f"There, ssh logs in as {USER}, with the key {KEY}. That user may use sudo.", flush=True)
            os.close(sys.stdout.fileno())
            signal.pause()
    finally:
        (folder / "pid").unlink()


def main() -> None:
    """Boots or removes the hosts."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=["up", "down", "keep"])
    parser.add_argument("folder", type=Path)
    parser.add_argument("--count", type=int, default=4, help="the number of servers")
    asked = parser.parse_args()
    folder, pid = asked.folder.resolve(), asked.folder / "pid"
    if asked.action == "keep":
        keep(folder, asked.count)
    elif asked.action == "down":
        os.kill(int(pid.read_text()), signal.SIGTERM)
        while pid.exists():
            time.sleep(0.1)
    elif pid.exists():
        sys.exit(f"{folder} has hosts already")
    else:
        folder.mkdir(parents=True, exist_ok=True)
        command = [sys.executable, __file__, "keep", str(folder), f"--count={asked.count}"]
        with (folder / "log").open("w") as log:
            keeper = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log, text=True, start_new_session=True)
        said = "".join(keeper.stdout or ())
        print(said, end="")
        sys.exit(None if said else (folder / "log").read_text())


if __name__ == "__main__":
    main()
