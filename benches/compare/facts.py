"""What a host is, from the texts of its /proc and /sys. Pure."""

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass

import topology

PATTERNS = (
    "/proc/cpuinfo",
    "/proc/meminfo",
    "/proc/self/status",
    "/proc/self/limits",
    "/proc/self/mounts",
    "/proc/diskstats",
    "/proc/sys/kernel/osrelease",
    "/proc/sys/kernel/io_uring_*",
    "/proc/sys/net/ipv4/tcp_congestion_control",
    "/proc/*/cmdline",
    "/sys/class/net/*/speed",
    *topology.PATTERNS,
)
BROKER_PROGRAMS = ("flowstoned", "redpanda")
BROKER_CLASSES = ("kafka.Kafka", "io.confluent.support.metrics.SupportedKafka")
JAVA_MIN = 17
# The published figures have Kafka on this release.
JAVA_PUBLISHED = 25
IO_URING_KERNEL_MIN = (6, 1)
# The numbers of capabilities (capabilities(7)).
CAP_IPC_LOCK = 14
CAP_SYS_ADMIN = 21
# Up to one in so many bytes of a broker's memory is locked while it is sent without a copy.
LOCKED_SHARE = 8


@dataclass(frozen=True)
class Facts:
    cpu: str
    cores: list[topology.Core]
    is_virtual: bool
    memory_bytes: int
    kernel: str
    congestion_control: str
    bits_s: dict[str, int]  # Of each network interface that tells its speed.
    brokers: list[str]  # Those that run there.
    lacks: list[str]  # What makes Flowstone slower there, with the remedies.

    @property
    def line(self) -> str:
        size = f"{len(self.cores)} cores, {len(topology.cpus_of(self.cores))} CPUs, {self.memory_bytes / 2**30:.1f} GiB"
        return f"{self.cpu}{', virtual' if self.is_virtual else ''}, {size}, Linux {self.kernel}, TCP {self.congestion_control}"


def of(texts: Mapping[str, str]) -> Facts:
    speeds = {path.split("/")[4]: text.strip() for path, text in texts.items() if path.endswith("/speed")}
    return Facts(
        cpu=field(texts["/proc/cpuinfo"], "model name") or "an unknown CPU",
        cores=topology.cores_of(cpu_list(field(texts["/proc/self/status"], "Cpus_allowed_list")), texts),
        is_virtual="hypervisor" in field(texts["/proc/cpuinfo"], "flags").split(),
        memory_bytes=memory_bytes(texts),
        kernel=texts["/proc/sys/kernel/osrelease"].strip(),
        congestion_control=texts.get("/proc/sys/net/ipv4/tcp_congestion_control", "unknown").strip(),
        bits_s={name: int(speed) * 1_000_000 for name, speed in speeds.items() if speed.isdigit() and int(speed)},
        brokers=[f"{name} (process {path.split('/')[2]})" for path, text in texts.items() if path.endswith("/cmdline") and (name := broker_in(text))],
        lacks=[lack for lack in (lack_of_io_uring(texts), lack_of_locked_memory(texts)) if lack],
    )


def has_capability(texts: Mapping[str, str], number: int) -> bool:
    return bool(int(field(texts["/proc/self/status"], "CapEff"), 16) >> number & 1)


def lack_of_io_uring(texts: Mapping[str, str]) -> str | None:
    status = texts["/proc/self/status"]
    release = texts["/proc/sys/kernel/osrelease"].strip()
    disabled = texts.get("/proc/sys/kernel/io_uring_disabled", "0").strip()
    groups = [*field(status, "Gid").split()[-1:], *field(status, "Groups").split()]
    is_exempt = has_capability(texts, CAP_SYS_ADMIN) or texts.get("/proc/sys/kernel/io_uring_group", "").strip() in groups
    if tuple(map(int, re.findall(r"\d+", release)[:2])) < IO_URING_KERNEL_MIN:
        return f"Linux {release} is older than 6.1, so Flowstone may run on epoll, which is slower. Install a newer kernel."
    if disabled == "2" or (disabled == "1" and not is_exempt):
        return "io_uring is disabled, so Flowstone runs on epoll, which is slower. Run `sysctl kernel.io_uring_disabled=0`."
    if field(status, "Seccomp:") not in ("", "0"):
        return "A seccomp filter may forbid io_uring. Flowstone then runs on epoll, which is slower, and says so in its log."
    return None


def lack_of_locked_memory(texts: Mapping[str, str]) -> str | None:
    """The brokers get the hard limit."""
    hard = re.search(r"^Max locked memory +\S+ +(\d+)", texts["/proc/self/limits"], re.MULTILINE)
    if not hard or has_capability(texts, CAP_IPC_LOCK) or int(hard[1]) >= memory_bytes(texts) // LOCKED_SHARE:
        return None
    remedy = "Set memlock to unlimited in /etc/security/limits.conf, as the packages do for their service."
    return f"The login may lock only {int(hard[1]) / 2**20:,.1f} MiB of memory, so Flowstone copies records that it would send without a copy. {remedy}"


def lack_of_java(version: str) -> str | None:
    release = java_release(version)
    return f"Kafka runs on Java {release}, and may be faster on Java {JAVA_PUBLISHED}, which the published figures have." if release < JAVA_PUBLISHED else None


def memory_bytes(texts: Mapping[str, str]) -> int:
    return int(field(texts["/proc/meminfo"], "MemTotal").split()[0]) << 10


def field(text: str, name: str) -> str:
    return next((line.partition(":")[2].strip() for line in text.splitlines() if line.startswith(name)), "")


def cpu_list(text: str) -> list[int]:
    """0-2,8 as [0, 1, 2, 8]."""
    ranges = (part.split("-") for part in text.split(","))
    return [cpu for ends in ranges for cpu in range(int(ends[0]), int(ends[-1]) + 1)]


def broker_in(command_line: str) -> str | None:
    words = command_line.split("\0")
    program = os.path.basename(words[0])
    if program in BROKER_PROGRAMS:
        return program
    return "Kafka" if program == "java" and set(words) & set(BROKER_CLASSES) else None


def java_release(version: str) -> int:
    """From what `java -version` prints. Java 8 calls itself 1.8."""
    found = re.search(r'version "(?:1\.)?(\d+)', version)
    return int(found[1]) if found else 0


def file_system(mounts: str, directory: str) -> str:
    """The device, the type and the options of the mount that holds a directory."""
    lines = ([word.replace("\\040", " ") for word in line.split()] for line in reversed(mounts.splitlines()))
    device, _, kind, options = max((words for words in lines if os.path.commonpath([words[1], directory]) == words[1]), key=lambda words: len(words[1]))[:4]
    return f"{kind} on {device} ({options})"
