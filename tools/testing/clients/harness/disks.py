"""File systems of a test's own, which can be frozen or slow. They need root."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness.places import BUILD


@contextmanager
def mounted(folder: Path, size: int) -> Iterator[None]:
    """A new ext4 in a sparse file, with a copy of what the folder has."""
    image = folder.with_suffix(".img")
    with image.open("wb") as file:
        file.truncate(size)
    subprocess.run(["mkfs.ext4", "-q", "-d", folder, image], check=True)
    subprocess.run(["mount", "-o", "loop", image, folder], check=True)
    try:
        (folder / "lost+found").rmdir()
        yield
    finally:
        subprocess.run(["umount", "--lazy", folder], check=True)


@contextmanager
def frozen(mount: Path) -> Iterator[None]:
    """Every write waits, also one to the page cache."""
    assert mount.is_mount(), f"{mount} has no file system of its own"
    subprocess.run(["fsfreeze", "--freeze", mount], check=True)
    try:
        yield
    finally:
        subprocess.run(["fsfreeze", "--unfreeze", mount], check=True)


class SlowDisk:
    """An ext4 at `mount`, on the device of `flowstone-faults disk`."""

    def __init__(self, folder: Path) -> None:
        self.process = subprocess.Popen([BUILD / "seeds" / "flowstone-faults", "disk", folder], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self.process.stdout is not None
        line = self.process.stdout.readline().strip()
        assert line, "flowstone-faults could not make a disk"
        self.mount = Path(line)

    def close(self) -> None:
        self.process.communicate()
        # The mount below the loop device stays if the kernel was late to release the device.
        subprocess.run(["umount", "--quiet", "--lazy", self.mount.with_name("fuse")], check=False)

    @contextmanager
    def writes_take(self, seconds: float) -> Iterator[None]:
        print(round(seconds * 1000), file=self.process.stdin, flush=True)
        try:
            yield
        finally:
            print(0, file=self.process.stdin, flush=True)
