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
    "/proc/self/mounts",
    "/proc/diskstats",
    "/proc/sys/kernel/osrelease",
    "/proc/sys/net/ipv4/tcp_congestion_control",
    "/proc/*/cmdline",
    "/sys/class/net/*/speed",
    *topology.PATTERNS,
)
BROKER_PROGRAMS = ("flowstoned", "redpanda")
BROKER_CLASSES = ("kafka.Kafka", "io.confluent.support.metrics.SupportedKafka")
JAVA_MIN = 17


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
        memory_bytes=int(field(texts["/proc/meminfo"], "MemTotal").split()[0]) << 10,
        kernel=texts["/proc/sys/kernel/osrelease"].strip(),
        congestion_control=texts.get("/proc/sys/net/ipv4/tcp_congestion_control", "unknown").strip(),
        bits_s={name: int(speed) * 1_000_000 for name, speed in speeds.items() if speed.isdigit() and int(speed)},
        brokers=[f"{name} (process {path.split('/')[2]})" for path, text in texts.items() if path.endswith("/cmdline") and (name := broker_in(text))],
    )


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
