"""A server to install packages on: a virtual machine with Debian, an empty NVMe disk, a TPM, and one port that this machine reaches.

Needs root, QEMU, swtpm and mmdebstrap. The processor is emulated, so it works everywhere and says nothing about speed.
"""

import base64
import hashlib
import os
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterable
from pathlib import Path
from types import TracebackType
from typing import Self

PACKAGES = "systemd-sysv,udev,dbus,kmod,initramfs-tools,linux-image-cloud-amd64,cryptsetup,xfsprogs,tpm2-tools,tar,openssh-server,openssl,python3-apt"
# Runs each line that comes from outside as a script, and answers with its exit status and what it printed.
AGENT = """\
#!/bin/bash
stty raw -echo </dev/ttyS1
exec 3<>/dev/ttyS1
echo hello >&3
while read -r script <&3; do
	base64 -d <<<"$script" >/run/script
	status=0
	sh -e /run/script </dev/null >/run/said 2>&1 3>&- || status=$?
	echo "$status $(base64 -w 0 /run/said)" >&3
done
"""
FILES = {
    "etc/fstab": "/dev/vda / ext4 defaults 0 1\n",
    "etc/hostname": "server\n",
    "etc/hosts": "127.0.0.1 localhost server\n",
    "etc/systemd/network/all.network": "[Match]\nName=e*\n[Network]\nDHCP=yes\n",
    "etc/systemd/system/agent.service": "[Unit]\nAfter=multi-user.target\n[Service]\nWorkingDirectory=/root\nExecStart=/usr/local/sbin/agent\n",
    "usr/local/sbin/agent": AGENT,
}
# Nobody logs in, and nothing may take time from the tests.
MASKED = (
    "getty.target",
    "serial-getty@ttyS0.service",
    "ssh.service",
    "apt-daily.timer",
    "apt-daily-upgrade.timer",
    "e2scrub_all.timer",
    "e2scrub_reap.service",
)
IMAGE_MIB = 3000
DISK_BYTES = 8 << 30
# More than a busy machine takes to boot, or for one script.
PATIENCE = int(os.environ.get("PATIENCE", "900"))


def image(tools: Path) -> Path:
    """The folder with the system's disk, its kernel and its initrd; made if it is not there. That takes one or two minutes."""
    recipe = hashlib.sha256(repr((PACKAGES, FILES, MASKED, IMAGE_MIB)).encode()).hexdigest()
    folder = tools / f"machine-{recipe[:12]}"
    if folder.exists():
        return folder
    new = folder.with_suffix(".new")
    shutil.rmtree(new, ignore_errors=True)
    root = new / "root"
    new.mkdir(parents=True)
    # A strong compression of the initrd would take longer than all its starts.
    quick = 'mkdir -p "$1/etc/initramfs-tools/conf.d"; printf "COMPRESS=gzip\\nCOMPRESSLEVEL=1\\n" >"$1/etc/initramfs-tools/conf.d/quick"'
    command = ["mmdebstrap", "--quiet", "--variant=minbase", f"--include={PACKAGES}", f"--setup-hook={quick}", "bookworm", str(root)]
    subprocess.run(command, stdin=subprocess.DEVNULL, check=True)
    for path, text in FILES.items():
        (root / path).write_text(text)
    (root / "usr/local/sbin/agent").chmod(0o755)
    wants = root / "etc/systemd/system/default.target.wants"
    wants.mkdir()
    (wants / "agent.service").symlink_to("../agent.service")
    for command in (["enable", "systemd-networkd"], ["mask", *MASKED]):
        subprocess.run(["systemctl", f"--root={root}", "--quiet", *command], check=True)
    for name in ("vmlinuz", "initrd.img"):
        shutil.copyfile(root / name, new / name)
    subprocess.run(["mke2fs", "-q", "-t", "ext4", "-d", root, new / "disk", f"{IMAGE_MIB}M"], check=True)
    shutil.rmtree(root)
    return new.rename(folder)


class Machine:
    """The machine, as long as the `with` block lasts."""

    def __init__(self, image: Path, folder: Path, files: Iterable[Path], port: int) -> None:
        """`files` are in /root. What listens on `port` there is reached on the same port of 127.0.0.1 here."""
        self.image, self.folder, self.files, self.port = image, folder, list(files), port
        self.started: list[subprocess.Popen[bytes]] = []

    def __enter__(self) -> Self:
        """Boots it, and unpacks the files."""
        # Paths of sockets must be short.
        self.sockets = Path(tempfile.mkdtemp(prefix="machine"))
        try:
            self.boot()
            self.run("tar -xf /dev/vdb -C /root")
        except BaseException:
            self.__exit__(None, None, None)
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None) -> None:
        """Cuts its power, and forgets its disks."""
        for process in reversed(self.started):
            process.kill()
            process.wait()
        shutil.rmtree(self.sockets)

    def start(self, name: str, *command: str | Path) -> None:
        """Starts a program that ends with the machine."""
        with (self.folder / f"{name}.log").open("wb") as log:
            words = [str(word) for word in command]
            # Changes of the system's disk go into a file there.
            env = os.environ | {"TMPDIR": str(self.folder)}
            self.started.append(subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=env))

    def boot(self) -> None:
        """Switches it on for the first time."""
        tpm, control = self.sockets / "tpm", self.sockets / "control"
        (self.folder / "tpm").mkdir()
        self.start("tpm", "swtpm", "socket", "--tpm2", "--tpmstate", f"dir={self.folder / 'tpm'}", "--ctrl", f"type=unixio,path={tpm}")
        with (self.folder / "nvme").open("wb") as disk:
            disk.truncate(DISK_BYTES)
        files = self.folder / "files.tar"
        for file in self.files:
            # Hard links or copies, under one folder.
            shutil.copyfile(file, self.sockets / file.name)
        names = [file.name for file in self.files]
        subprocess.run(["tar", "-cf", files, "-C", self.sockets, *names], check=True)
        for name in names:
            (self.sockets / name).unlink()
        self.wait_for(tpm)
        drives = {
            f"file={self.image / 'disk'},snapshot=on,cache=unsafe": "virtio-blk-pci",
            f"file={files},readonly=on": "virtio-blk-pci",
            f"file={self.folder / 'nvme'},discard=unmap": "nvme,serial=1,logical_block_size=4096,physical_block_size=4096",
        }
        words = ["-nodefaults", "-display", "none", "-machine", "q35", "-accel", "tcg,thread=multi", "-cpu", "max", "-smp", "2", "-m", "2048"]
        words += ["-kernel", str(self.image / "vmlinuz"), "-initrd", str(self.image / "initrd.img")]
        # A busy machine is late with the ticks that the kernel counts at its start. After a panic it starts again.
        words += ["-append", "root=/dev/vda rw console=ttyS0 no_timer_check panic=-1 systemd.default_device_timeout_sec=1800"]
        for number, (drive, device) in enumerate(drives.items()):
            words += ["-drive", f"{drive},format=raw,if=none,id=drive{number}", "-device", f"{device},drive=drive{number}"]
        words += ["-chardev", f"socket,id=tpm,path={tpm}", "-tpmdev", "emulator,id=tpm0,chardev=tpm", "-device", "tpm-tis,tpmdev=tpm0"]
        # Nothing outside of the machine can be reached from it.
        words += ["-netdev", f"user,id=net,restrict=on,hostfwd=tcp:127.0.0.1:{self.port}-:{self.port}", "-device", "virtio-net-pci,netdev=net"]
        words += ["-device", "virtio-rng-pci", "-serial", f"file:{self.folder / 'console.log'}"]
        words += ["-chardev", f"socket,id=control,path={control},server=on,wait=off", "-serial", "chardev:control"]
        self.start("qemu", "qemu-system-x86_64", *words)
        self.wait_for(control)
        connection = socket.socket(socket.AF_UNIX)
        connection.settimeout(PATIENCE)
        connection.connect(str(control))
        self.control = connection.makefile("rwb", buffering=0)
        self.wait_until_up()

    def wait_for(self, path: Path) -> None:
        """Waits until a program that was started last has made its socket."""
        until = time.monotonic() + PATIENCE
        while not path.exists():
            if self.started[-1].poll() is not None or time.monotonic() > until:
                raise RuntimeError(f"a program does not start: see the logs in {self.folder}")
            time.sleep(0.1)

    def wait_until_up(self) -> None:
        """Waits until its agent says hello."""
        while (line := self.control.readline()).strip() != b"hello":
            if not line:
                raise RuntimeError(f"the machine is off: see {self.folder}/console.log")

    def restart(self) -> None:
        """Restarts it in order."""
        self.control.write(base64.b64encode(b"systemctl reboot") + b"\n")
        self.wait_until_up()

    def run(self, script: str) -> str:
        """What a shell script prints in it; an error if it fails."""
        self.control.write(base64.b64encode(script.encode()) + b"\n")
        status, _, said = self.control.readline().partition(b" ")
        text = base64.b64decode(said).decode(errors="replace")
        if status != b"0":
            raise AssertionError(f"{script}\nended with {status.decode()}:\n{text}")
        return text
