"""The options of `make bench`. Each is also a variable of the environment, which is how make passes it on."""

import argparse
import os
import shlex
from collections.abc import Callable, Sequence

import drives
import keyed
import nodes
import omb
import producers
import topology
from brokers import SIDES
from connection import Login
from harness import aiven
from rows import ROWS, WIDE

# The tour of five minutes.
QUICK_ROWS = ["produce-16k", "one-record", "fetch-warm", "latency-1k", "start"]
QUICK_SIDES = ["flowstone", "kafka"]
SEARCHES = {row.name: row.run for row in ROWS if isinstance(row.run, keyed.Search)}
MEMORY_GIB_MIN = nodes.MEMORY_BYTES_MIN / 2**30


def count(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def positive(text: str) -> float:
    if not 0 < float(text) < float("inf"):
        raise ValueError(text)
    return float(text)


def words(text: str) -> list[str]:
    return [word.strip() for word in text.split(",")]


def counts(text: str) -> list[int]:
    return sorted(set(map(count, words(text))))


def path(text: str) -> str:
    if not text or not os.path.exists(text):
        raise argparse.ArgumentTypeError(f"{text!r} does not exist")
    return os.path.abspath(text)


def logins(text: str) -> list[str]:
    try:
        names = [Login.parse(word).name for word in words(text)]
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    if len(set(names)) < len(names):
        raise argparse.ArgumentTypeError(f"{text!r} names a host twice")
    return words(text)


def settings(text: str) -> list[str]:
    names = list(producers.SETTINGS) if text == "all" else list(dict.fromkeys(words(text)))
    if not set(names) <= producers.SETTINGS.keys():
        raise argparse.ArgumentTypeError(f"choose among {', '.join(producers.SETTINGS)}, or all")
    return names


def switch(text: str) -> bool:
    if text not in ("0", "1"):
        raise argparse.ArgumentTypeError(f"{text!r} is neither 0 nor 1")
    return text == "1"


def command(text: str) -> str:
    if not shlex.split(text):
        raise ValueError(text)
    return text


KEYED_OPTIONS: Sequence[tuple[str, str, Callable[[str], object], object, str]] = (
    ("--hosts", "HOSTS", logins, None, "the brokers' hosts, by comma, each [USER@]HOST[=ADDRESS]; this machine by default"),
    ("--clients", "CLIENTS", logins, None, "the clients' hosts; those of the brokers by default"),
    ("--drives", "DRIVES", words, None, "a directory on each drive of the brokers' hosts, by comma"),
    ("--ssh", "SSH", command, "ssh", "the command that reaches the hosts, with its options"),
    ("--port", "BENCH_PORT", count, 19192, "the first port of the brokers; 19192 by default"),
    ("--tls", "TLS", switch, False, "1 for TLS on all listeners"),
    ("--settings", "SETTINGS", settings, list(producers.USUAL), f"client settings, by comma, or all: {', '.join(producers.SETTINGS)}"),
    ("--cores", "CORES", counts, None, "the numbers of cores of all brokers together, by comma"),
    ("--memory-gib", "MEMORY_GIB", positive, None, "the memory of each broker"),
    ("--p99-ms", "P99_MS", positive, 50, "the bound; 50 by default"),
    ("--rate-max", "RATE_MAX", count, None, "the most records a second that are sent"),
    ("--step-seconds", "STEP_SECONDS", positive, None, "how long a rate is measured; 10 by default"),
    ("--warm-up-seconds", "WARM_UP_SECONDS", positive, None, "a fixed warm-up, in place of the wait for a JVM's compilers"),
    ("--producers", "PRODUCERS", count, None, "the number of producers, and of consumers"),
    ("--partitions", "PARTITIONS", count, None, "the number of partitions"),
    ("--again", "AGAIN", switch, False, "1 begins anew, and does not continue an interrupted run"),
    ("--baseline", "BASELINE", path, None, "another flowstoned to measure too, with its flowstone beside it"),
    ("--cluster", "MEASURE_CLUSTER", str, None, "the bootstrap servers of a running cluster, which the run will saturate"),
    ("--cluster-title", "CLUSTER_TITLE", str, None, "its name on the page"),
    ("--cluster-ca", "CLUSTER_CA", path, None, "for TLS: the PEM file of its CA"),
    ("--cluster-user", "CLUSTER_USER", str, None, "for SCRAM-SHA-256: the user"),
    ("--cluster-password-file", "CLUSTER_PASSWORD_FILE", path, None, "a file with that user's password"),
)


def parser_of() -> argparse.ArgumentParser:
    names = [row.name for row in ROWS]
    parser = argparse.ArgumentParser(prog="make bench", description="Flowstone beside Apache Kafka. Rows: " + ", ".join(names))
    variable = os.environ.get
    parser.add_argument("--rows", type=words, default=variable("ROWS") or None, help="some of them, by comma; wide names one of each kind of work (ROWS=)")
    parser.add_argument("--brokers", type=words, default=variable("BROKERS") or None, help="sides, by comma (BROKERS=): " + ", ".join(SIDES))
    parser.add_argument("--rounds", type=int, default=variable("ROUNDS") or 0, help="rounds of every row (ROUNDS=)")
    parser.add_argument("--quick", action="store_true", help="one short round")
    parser.add_argument("--feed-mib", type=int, default=variable("FEED_MIB") or 1 << 20, help="most memory that is kept touched; 0: none (FEED_MIB=)")
    keep = "repeat no round because others used the machine; they are marked (KEEP_SPOILED=1)"
    parser.add_argument("--keep-spoiled", action="store_true", default=bool(variable("KEEP_SPOILED")), help=keep)
    parser.add_argument("--flame", metavar="ROW", choices=names, help="no figures: a flame graph of Flowstone under this row's load")
    group = parser.add_argument_group("the keyed rows")
    for flag, name, kind, default, text in KEYED_OPTIONS:
        group.add_argument(flag, type=kind, default=variable(name) or default, metavar="X", help=f"{text} ({name}=)")
    return parser


def options_of(arguments: Sequence[str]) -> argparse.Namespace:
    parser = parser_of()
    options = parser.parse_args(arguments)
    options.step_seconds = options.step_seconds or (3 if options.quick else 10)
    options.warm_up_seconds = options.warm_up_seconds or (1 if options.quick else None)
    options.rounds = options.rounds or (1 if options.quick or options.hosts or options.rows == ["wide"] else 3)
    options.rows = [row for name in options.rows or usual_rows(options) for row in (WIDE if name == "wide" else [name])]
    options.brokers = options.brokers or usual_sides(options)
    if options.drives and not options.hosts:
        options.drives = [drive and os.path.realpath(drive) for drive in options.drives]
    if problem := problem_of_choice(options) or problem_of_hosts(options) or problem_of_cluster(options):
        parser.error(problem)
    return options


def usual_rows(options: argparse.Namespace) -> list[str]:
    if options.cluster or len(options.hosts or ()) >= SEARCHES["keyed-rf3"].replicas:
        return ["keyed-rf3"]
    if options.hosts or options.cores or options.drives:
        return ["keyed"]
    needs = {"omb-": omb.CHECKOUT, "tiered-": aiven.CHECKOUT, "drive-": not drives.missing(), "fetch-remote": os.geteuid() == 0}
    needs["wide-behind"] = "wide-behind" in WIDE
    return QUICK_ROWS if options.quick else [row.name for row in ROWS if all(is_there for name, is_there in needs.items() if row.name.startswith(name))]


def usual_sides(options: argparse.Namespace) -> list[str]:
    sides = [name for name in SIDES if name != "cluster" and (name != "baseline" or options.baseline)]
    return ["cluster"] if options.cluster else [name for name in sides if name in (*QUICK_SIDES, "baseline")] if options.quick else sides


def has_drives(options: argparse.Namespace) -> bool:
    return any(name.startswith("drive-") for name in options.rows)


def problem_of_choice(options: argparse.Namespace) -> str | None:
    for given, known in ((options.rows, [row.name for row in ROWS]), (options.brokers, list(SIDES))):
        for name in given:
            if name not in known:
                return f"{name!r} is none of {', '.join(known)}"
    if has_drives(options) and drives.missing():
        return f"the rows drive-* need {drives.missing()}"
    for name, option in ("cluster", "MEASURE_CLUSTER"), ("baseline", "BASELINE"):
        if name in options.brokers and not getattr(options, name):
            return f"the broker {name} needs {option}="
    return None


def problem_of_hosts(options: argparse.Namespace) -> str | None:
    if options.memory_gib and options.memory_gib < MEMORY_GIB_MIN:
        return f"MEMORY_GIB= must be at least {MEMORY_GIB_MIN}"
    if not 1024 <= options.port <= 65_000:
        return "BENCH_PORT= must be from 1024 to 65000"
    if len(set(options.drives or ())) < len(options.drives or ()):
        return "DRIVES= names a directory twice"
    if options.hosts:
        if not set(options.rows) <= SEARCHES.keys():
            return f"with HOSTS=, choose among the rows {', '.join(SEARCHES)}"
        if any(1 < len(options.hosts) < SEARCHES[name].replicas for name in options.rows):
            return "three replicas need three hosts, or a single one. ROWS=keyed has one replica"
        return next((f"DRIVES=: {drive!r} must be an absolute path on the hosts" for drive in options.drives or () if not drive.startswith("/")), None)
    if options.clients and not options.cluster:
        return "CLIENTS= needs HOSTS= or MEASURE_CLUSTER="
    most = topology.counts_max(len(keyed.CORES))
    if not options.cluster and max(options.cores or [1]) > most:
        return f"CORES= may be at most {most} here: there are {len(keyed.CORES)} physical cores, and the clients need one"
    unusable = [drive for drive in options.drives or () if not os.path.isdir(drive) or not os.access(drive, os.W_OK)]
    return f"DRIVES=: {unusable[0]!r} must be a directory that you may write to" if unusable else None


def problem_of_cluster(options: argparse.Namespace) -> str | None:
    if bool(options.cluster_user) != bool(options.cluster_password_file):
        return "CLUSTER_USER= and CLUSTER_PASSWORD_FILE= need each other"
    if not options.cluster:
        return None
    if options.hosts or options.drives or options.tls or len(options.cores or ()) > 1:
        return "a running cluster has its own hosts, drives and listeners: leave out HOSTS=, DRIVES= and TLS=, and give CORES= one number at most"
    if options.brokers != ["cluster"] or not set(options.rows) <= SEARCHES.keys():
        return f"with MEASURE_CLUSTER=, leave out BROKERS=, and choose among the rows {', '.join(SEARCHES)}"
    return None
