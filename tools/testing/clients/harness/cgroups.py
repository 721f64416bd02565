"""Cgroups below that of the tests: for Docker's containers, and a memory cgroup (version 1) for one node. They need root."""

import contextlib
import errno
import os
from pathlib import Path

from harness.until import until

TREE = Path("/sys/fs/cgroup")
ROOT = TREE / "memory"


def allow_containers(tree: Path) -> None:
    """Lets Docker start containers if the tests themselves run in a container with cgroup version 2.

    A cgroup that has processes cannot pass its controllers to its children. So the container's processes move into a child, under the same limits.
    The root cgroup of a host is exempt from that rule. It has no file cgroup.type, and neither has version 1: there, nothing is changed.
    """
    if not (tree / "cgroup.type").exists():
        return
    child = tree / "flowstone-tests"
    controllers = " ".join(f"+{name}" for name in (tree / "cgroup.controllers").read_text().split())

    def is_passed_on() -> bool:
        for pid in (tree / "cgroup.procs").read_text().split():
            child.mkdir(exist_ok=True)
            with contextlib.suppress(ProcessLookupError):
                (child / "cgroup.procs").write_text(pid)
        try:
            (tree / "cgroup.subtree_control").write_text(controllers)
        except OSError as error:
            # A process has started another one before it was moved.
            if error.errno == errno.EBUSY:
                return False
            raise
        return True

    until(is_passed_on, what=f"{tree} without processes")


def has_memory_cgroups() -> bool:
    return os.geteuid() == 0 and (ROOT / "cgroup.procs").exists()


class MemoryCgroup:
    """The kernel kills its process above `limit` bytes. Version 1 counts sockets apart, so `used` adds them."""

    def __init__(self, name: str, limit: int) -> None:
        own = next(line.split(":")[2] for line in Path("/proc/self/cgroup").read_text().splitlines() if line.split(":")[1] == "memory")
        self.folder = ROOT / own.lstrip("/") / f"flowstone-{os.getpid()}-{name}"
        self.folder.mkdir()
        (self.folder / "memory.limit_in_bytes").write_text(str(limit))
        # Sockets are counted only once they have a limit. This one is never reached, so the kernel does not do the node's work.
        (self.folder / "memory.kmem.tcp.limit_in_bytes").write_text(str(1 << 40))

    def close(self) -> None:
        """Its process must have ended."""
        self.folder.rmdir()

    def inside(self, command: list[str]) -> list[str]:
        """The command that runs this one in the cgroup."""
        return ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(self.folder / "cgroup.procs"), *command]

    def used(self) -> tuple[int, int]:
        """The bytes of the process that the kernel cannot evict, and those of its sockets."""
        counts = dict(line.split() for line in (self.folder / "memory.stat").read_text().splitlines())
        return int(counts["rss"]) + int(counts["shmem"]), int((self.folder / "memory.kmem.tcp.usage_in_bytes").read_text())
