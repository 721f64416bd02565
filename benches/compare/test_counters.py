"""What the run concludes from the texts of a host's /proc."""

import math
import os
from pathlib import Path

import places  # noqa: F401 (makes tools/testing/clients/harness importable)

# isort: split
import counters
import facts
import pytest
import search
from counters import Watched

BROKER, CLIENT, OTHER = 10, 20, 30
WATCHED = Watched("a", brokers={BROKER: [0]}, clients={CLIENT: [1]}, drives={"259:0": 1000.0}, bits_s={"eth0": 10**9})


def stat(pid, name, parent, seconds):
    return f"{pid} ({name}) S {parent} {'0 ' * 9}{round(100 * seconds)} 0 0 0"


def reading(at, *, idle=(0, 0), broker=0, compiler=0, client=0, other=0, written_mb=0, sent_mb=0, second="kthreadd"):
    cpus = "".join(f"cpu{cpu} 0 0 0 {round(100 * seconds)} 0 0 0 0\n" for cpu, seconds in enumerate(idle))
    return counters.reading_of(
        {
            "/proc/uptime": f"{at} 0",
            "/proc/stat": f"cpu  0 0 0 0 0 0 0 0\n{cpus}ctxt 1\n",
            "/proc/diskstats": f"259 0 nvme0n1 0 0 0 0 {written_mb} 0 {written_mb * 10**6 // 512} 0 0 0 0\n",
            "/proc/net/dev": f"\n\n lo: {10**9 * at} 0 0 0 0 0 0 0 0\n eth0:0 0 0 0 0 0 0 0 {sent_mb * 10**6}\n",
            "/proc/net/snmp": "Tcp: InSegs OutSegs RetransSegs\nTcp: 1 1 0\n",
            "/proc/net/netstat": "",
            "/proc/self/stat": stat(99, "agent", 1, 100 * at),
            "/proc/77/stat": "",
            "/proc/2/stat": stat(2, second, 0, 0),
            f"/proc/{BROKER}/stat": stat(BROKER, "java", 1, broker),
            f"/proc/{BROKER}/task/11/stat": stat(11, "data-plane) (1", 1, broker - compiler),
            f"/proc/{BROKER}/task/12/stat": stat(12, "C2 CompilerThre", 1, compiler),
            f"/proc/{CLIENT}/stat": stat(CLIENT, "flowstone-blast", 1, client),
            f"/proc/{OTHER}/stat": stat(OTHER, "backup", 1, other),
        }
    )


# In ten seconds, the CPUs were busy for 12: 6 for the broker, 3 for the client, 1 for another process, and so 2 for the kernel.
LOADED = {"idle": (1, 7), "broker": 6, "client": 3, "other": 1, "written_mb": 3200, "sent_mb": 1000}


def test_the_usage_of_a_host():
    usage = counters.usage_of(WATCHED, [reading(0), reading(10, **LOADED)], 0.2)
    assert (usage.broker, usage.client, usage.others, usage.broker_thread) == pytest.approx((0.9, 0.3, 0.05, 0.6))
    assert (usage.drives[0].name, usage.drives[0].mb_s, usage.network.mb_s, usage.network.link) == ("nvme0n1", 320, 100, 0.8)
    assert not usage.is_compiling
    assert counters.usage_of(WATCHED, [reading(0), reading(10, **LOADED, compiler=1)], 0.2).is_compiling


def test_the_kernel_counts_for_the_broker_until_the_drive_has_the_records():
    written_back = LOADED | {"idle": (2, 9), "written_mb": 6400}
    spent = counters.spent_of(WATCHED, reading(0), reading(10, **LOADED), reading(12, **written_back))
    assert (spent.broker_seconds, spent.machine_seconds, spent.late_share) == pytest.approx((6, 9, 0.5))


def test_a_container_cannot_tell_the_kernel_from_its_neighbours():
    first, last = reading(0, second="sshd"), reading(10, **LOADED, second="sshd")
    assert counters.spent_of(WATCHED, first, last, last).machine_seconds == 6
    assert counters.usage_of(WATCHED, [first, last], 0).others == pytest.approx(0.15)


def test_a_rate_counts_only_if_the_drives_take_it_as_fast():
    """100,000 records in 10 s."""
    assert search.stored_rate(100_000, late_share=1, write_back_seconds=2.25) == 50_000, "all was in the page cache, beside a fast drive"
    assert search.stored_rate(100_000, late_share=0.5, write_back_seconds=10.25) == 5000, "the drive has half the speed of the load"
    assert search.stored_rate(100_000, late_share=0.01, write_back_seconds=3) == math.inf, "a slow flush of next to nothing"


def host_texts(kernel="6.12.0", disabled=0, locked="unlimited", capabilities="0", seccomp=0):
    return {
        "/proc/meminfo": "MemTotal: 67108864 kB",
        "/proc/self/status": f"Gid:\t5\t5\t5\t5\nGroups:\t7 8\nCapEff:\t{capabilities}\nSeccomp:\t{seccomp}\nSeccomp_filters:\t0",
        "/proc/self/limits": f"Max open files  1024  4096  files\nMax locked memory  65536  {locked}  bytes",
        "/proc/sys/kernel/osrelease": kernel,
        "/proc/sys/kernel/io_uring_disabled": f"{disabled}\n",
        "/proc/sys/kernel/io_uring_group": "-1\n",
    }


def test_a_host_that_slows_a_broker_is_recognised():
    root = "1ffffffffff"
    assert facts.lack_of_io_uring(host_texts()) is None
    assert facts.lack_of_io_uring(host_texts(disabled=1, capabilities=root)) is None
    assert facts.lack_of_io_uring(host_texts(disabled=1) | {"/proc/sys/kernel/io_uring_group": "8"}) is None
    assert "is disabled" in facts.lack_of_io_uring(host_texts(disabled=1))
    assert "is disabled" in facts.lack_of_io_uring(host_texts(disabled=2, capabilities=root))
    assert "older than 6.1" in facts.lack_of_io_uring(host_texts(kernel="5.15.0-91-generic"))
    assert "seccomp" in facts.lack_of_io_uring(host_texts(seccomp=2))
    assert facts.lack_of_locked_memory(host_texts()) is None
    assert facts.lack_of_locked_memory(host_texts(locked=8 << 20, capabilities=root)) is None
    assert "only 8.0 MiB" in facts.lack_of_locked_memory(host_texts(locked=8 << 20))
    assert facts.lack_of_java('openjdk version "25.0.1"') is None
    assert "Java 17" in facts.lack_of_java('openjdk version "17.0.9"')


def test_the_real_files_of_this_machine_are_understood():
    def texts(patterns):
        return {path: Path(path).read_text() for path in patterns if "*" not in path}

    assert counters.reading_of(texts([*counters.PATTERNS, f"/proc/{os.getpid()}/stat"])).processes[os.getpid()].parent == os.getppid()
    assert {cpu for core in facts.of(texts(facts.PATTERNS)).cores for cpu in core.cpus} == os.sched_getaffinity(0)


@pytest.mark.parametrize(
    ("words", "broker"),
    [
        ("/usr/bin/flowstoned --config x", "flowstoned"),
        ("/opt/jdk/bin/java -cp libs/* kafka.Kafka server.properties", "Kafka"),
        ("java org.apache.kafka.tools.TopicCommand", None),
        ("grep kafka.Kafka", None),
        ("less /usr/bin/flowstoned", None),
        ("", None),
    ],
)
def test_a_broker_is_known_by_its_command_line(words, broker):
    assert facts.broker_in(words.replace(" ", "\0")) == broker


def test_the_release_of_java():
    versions = ['openjdk version "17.0.15" 2025-04-15', 'java version "1.8.0_392"', 'openjdk version "25" 2025-09-16', ""]
    assert list(map(facts.java_release, versions)) == [17, 8, 25, 0]


def test_the_file_system_of_a_directory_is_the_latest_and_longest_mount():
    mounts = "/dev/a / ext4 rw 0 0\n/dev/b /mnt/x\\040y ext4 rw 0 0\n/dev/c /mnt/x\\040y xfs noatime 0 0\n/dev/d /mnt/x btrfs rw 0 0\n"
    assert facts.file_system(mounts, "/mnt/x y/bench") == "xfs on /dev/c (noatime)"
