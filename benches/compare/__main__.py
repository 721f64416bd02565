"""`make bench`: Flowstone beside Apache Kafka on this machine, row by row. `--help` says the rest."""

import argparse
import contextlib
import fcntl
import json
import os
import resource
import shutil
import signal
import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path

import places  # First: it makes tools/testing/clients/harness importable.
import drives
import flame
import keyed
import omb
import page
import report
import topology
from brokers import SIDES, as_packaged, running
from clients import Feeder
from description import described
from harness import aiven
from rows import ROWS

# The tour of five minutes.
QUICK_ROWS = ["produce-16k", "one-record", "fetch-warm", "latency-1k", "start", "kill-active"]
QUICK_SIDES = ["flowstone", "kafka"]
DISK_BYTES_MIN = 40e9  # A warm-up's most, and a window at 2 GB/s.
KEYED_DISK_BYTES_MIN = 10e9  # The keyed rows delete their topic before a drive is full.
SPOILED_MAX = 2  # Rounds of a row and side that are repeated because somebody else used the machine.


class Bench:
    """What all rows share: how long, how often, the feeder, and the terminal."""

    def __init__(self, options):
        self.options = options
        self.is_quick = options.quick
        self.rounds = options.rounds
        self.seconds = 4 if options.quick else 6
        self.spoiled_max = 0 if options.keep_spoiled else SPOILED_MAX
        self.warm_windows_max = 14  # A broker that has not settled after 20 s goes on as it is, and its row says so.
        self.compile_seconds_max = 0 if options.quick else 120  # A JVM whose compilers are busy gets so long.
        self.feeder = Feeder(options.feed_mib << 20)
        self.began = time.monotonic()
        self.title = ""

    def sleep(self, seconds):
        time.sleep(seconds)

    def progress(self, text):
        """What is done now, on one line that the next overwrites; nothing where nobody looks."""
        if sys.stderr.isatty():
            print(f"\r\x1b[K{self.clock()} {self.title}: {text}", end="", file=sys.stderr, flush=True)

    def say(self, text):
        if sys.stderr.isatty():
            print("\r\x1b[K", end="", file=sys.stderr, flush=True)
        print(f"{self.clock()} {text}", flush=True)

    def clock(self):
        seconds = int(time.monotonic() - self.began)
        return f"[{seconds // 60:02}:{seconds % 60:02}]"


def one(bench, row, side, results):
    """One round of a row on one side; repeated where it was spoiled."""
    for attempt in range(bench.spoiled_max + 1):
        bench.title = f"{row.name}, {side.title}, round {results.rounds_of(row, side) + 1} of {min(bench.rounds, row.rounds_max)}"
        bench.progress("begins")
        try:
            found = sample_of(bench, row, side)
        except Exception as failure:  # Whatever it was: the other rows are still to come, and the table says what failed.
            results.failed(row, side, failure)
            bench.say(f"{bench.title}: FAILED: {results.failures[-1]['failure']}")
            return
        found["is_kept"] = not found["is_spoiled"] or attempt == bench.spoiled_max
        found["resident_mib"] = found["resident"] / 2**20 if "resident" in found else None
        results.add(row, side, found)
        bench.say(f"{bench.title}: {report.short(row, found)}")
        if found["is_kept"]:
            return


def in_turn(number, things):
    """Every other round the other way, so that a drift of the machine favours nobody."""
    return things if number % 2 == 0 else list(reversed(things))


def sample_of(bench, row, side):
    """Runs a row on a fresh broker. A row without a load starts its brokers itself."""
    if not row.load:
        return row.run(bench, row, side)
    drive = drives.mounted(places.DATA, row.drive_ms) if row.drive_ms else contextlib.nullcontext()
    with drive, running(row.new(as_packaged(side.kind))) as broker:
        return row.run(bench, row, side, broker, row.name)


def options_of(arguments):
    names = [row.name for row in ROWS]
    parser = argparse.ArgumentParser(prog="make bench", description="Flowstone beside Apache Kafka. Rows: " + ", ".join(names))
    parser.add_argument("--rows", default=os.environ.get("ROWS"), help="some of them, by comma (ROWS=)")
    parser.add_argument("--brokers", default=os.environ.get("BROKERS"), help="sides, by comma (BROKERS=): " + ", ".join(SIDES))
    parser.add_argument("--rounds", type=int, default=int(os.environ.get("ROUNDS") or 0), help="rounds of every row (ROUNDS=)")
    parser.add_argument("--quick", action="store_true", help="one short round")
    parser.add_argument("--feed-mib", type=int, default=int(os.environ.get("FEED_MIB") or 1 << 20), help="most memory that is kept touched; 0: none (FEED_MIB=)")
    keep = bool(os.environ.get("KEEP_SPOILED"))
    parser.add_argument("--keep-spoiled", action="store_true", default=keep, help="repeat no round because others used the machine; they are marked (KEEP_SPOILED=1)")
    parser.add_argument("--flame", metavar="ROW", choices=names, help="no figures: a flame graph of Flowstone under this row's load")
    add_keyed_options(parser)
    options = parser.parse_args(arguments)
    check_keyed_options(parser, options)
    options.rounds = options.rounds or (1 if options.quick else 3)
    checkouts = {"omb": omb.CHECKOUT, "tiered": aiven.CHECKOUT, "drive": not drives.missing()}
    possible = [name for name in names if checkouts.get(name.split("-")[0], True)]
    usual = ["keyed-rf3"] if options.cluster else ["keyed"] if options.cores or options.drives else QUICK_ROWS if options.quick else possible
    options.rows = options.rows.split(",") if options.rows else usual
    sides = [name for name in SIDES if name != "cluster" and (name != "baseline" or options.baseline)]
    usual = ["cluster"] if options.cluster else [name for name in sides if name in (*QUICK_SIDES, "baseline")] if options.quick else sides
    options.brokers = options.brokers.split(",") if options.brokers else usual
    for given, known in ((options.rows, names), (options.brokers, SIDES)):
        for name in given:
            if name not in known:
                parser.error(f"{name!r} is none of {', '.join(known)}")
    if has_drives(options) and drives.missing():
        parser.error(f"the rows drive-* need {drives.missing()}")
    searches = [row.name for row in ROWS if isinstance(row.run, keyed.Search)]
    if options.cluster and (options.brokers != ["cluster"] or not set(options.rows) <= set(searches)):
        parser.error(f"with MEASURE_CLUSTER=, leave out BROKERS=, and choose among the rows {', '.join(searches)}")
    for name, option in ("cluster", "MEASURE_CLUSTER"), ("baseline", "BASELINE"):
        if name in options.brokers and not getattr(options, name):
            parser.error(f"the broker {name} needs {option}=")
    return options


def has_drives(options):
    return any(name.startswith("drive-") for name in options.rows)


def add_keyed_options(parser):
    def count(text):
        if int(text) < 1:
            raise ValueError(text)
        return int(text)

    def positive(text):
        if not 0 < float(text) < float("inf"):
            raise ValueError(text)
        return float(text)

    def counts(text):
        return sorted({count(word) for word in text.split(",")})

    def path(text):
        if not text or not os.path.exists(text):
            raise argparse.ArgumentTypeError(f"{text!r} does not exist")
        return os.path.abspath(text)

    group = parser.add_argument_group("the keyed rows")
    for flag, variable, kind, default, text in (
        ("--cores", "CORES", counts, None, "the numbers of cores for the brokers, by comma"),
        ("--drives", "DRIVES", lambda text: [os.path.realpath(path(word)) for word in text.split(",")], None, "a directory on each drive, by comma"),
        ("--p99-ms", "P99_MS", positive, 50, "the bound; 50 by default"),
        ("--step-seconds", "STEP_SECONDS", positive, None, "how long a rate is measured; 10 by default"),
        ("--warm-up-seconds", "WARM_UP_SECONDS", positive, None, "a fixed warm-up, in place of the wait for a JVM's compilers"),
        ("--producers", "PRODUCERS", count, None, "the number of producers, and of consumers"),
        ("--partitions", "PARTITIONS", count, None, "the number of partitions"),
        ("--baseline", "BASELINE", path, None, "another flowstoned to measure too, with its flowstone beside it"),
        ("--cluster", "MEASURE_CLUSTER", str, None, "the bootstrap servers of a running cluster, which the run will saturate"),
        ("--cluster-title", "CLUSTER_TITLE", str, None, "its name on the page"),
        ("--cluster-ca", "CLUSTER_CA", path, None, "for TLS: the PEM file of its CA"),
        ("--cluster-user", "CLUSTER_USER", str, None, "for SCRAM-SHA-256: the user"),
        ("--cluster-password-file", "CLUSTER_PASSWORD_FILE", path, None, "a file with that user's password"),
    ):
        group.add_argument(flag, type=kind, default=os.environ.get(variable) or default, metavar="X", help=f"{text} ({variable}=)")


def check_keyed_options(parser, options):
    options.step_seconds = options.step_seconds or (3 if options.quick else 10)
    options.warm_up_seconds = options.warm_up_seconds or (1 if options.quick else None)
    most = topology.counts_max(len(keyed.CORES))
    if options.cluster and (options.drives or len(options.cores or ()) > 1):
        parser.error("a running cluster has its own drives and cores: leave out DRIVES=, and give CORES= one number at most")
    if not options.cluster and max(options.cores or [1]) > most:
        parser.error(f"CORES= may be at most {most} here: there are {len(keyed.CORES)} physical cores, and the clients need one")
    if bool(options.cluster_user) != bool(options.cluster_password_file):
        parser.error("CLUSTER_USER= and CLUSTER_PASSWORD_FILE= need each other")
    for drive in options.drives or ():
        if not os.path.isdir(drive) or not os.access(drive, os.W_OK):
            parser.error(f"DRIVES=: {drive} must be a directory that you may write to")


def rows_of(options):
    """The chosen rows. A search becomes a row for each number of cores."""
    chosen = [row for row in ROWS if row.name in options.rows]
    return [one for row in chosen for one in (row.run.for_each_count(row, options) if isinstance(row.run, keyed.Search) else [row])]


def check_space(options):
    needs = {} if options.cluster else dict.fromkeys(options.drives or [places.BENCH], KEYED_DISK_BYTES_MIN)
    if any("keyed" not in name and not name.startswith(("drive-", "machine-", "registry-")) for name in options.rows):
        needs[places.BENCH] = DISK_BYTES_MIN
    for folder, needed in needs.items():
        if shutil.disk_usage(folder).free < needed:
            sys.exit(f"{folder} needs {needed / 1e9:.0f} GB free: a row may write that much; FLOWSTONE_BUILD= or DRIVES= chooses another place")


def save(results, folder):
    """Writes what there is so far. Returns the page's path, if a row is on it."""
    document = results.document()
    (folder / "results.json").write_text(json.dumps(document, indent=1))
    if not page.results_of([document]):
        return None
    (folder / "report.html").write_text(page.render([document]), encoding="utf-8")
    return folder / "report.html"


def draw(folder):
    """Charts beside the results, by the Python that has matplotlib."""
    python = places.CLIENTS / "charts" / "bin" / "python"
    if python.exists():
        subprocess.run([python, Path(__file__).with_name("charts.py"), folder / "results.json"], check=False)
    else:
        print("No charts: tools/testing/clients/setup.sh charts brings matplotlib")


def main():
    options = options_of(sys.argv[1:])
    for needed in (places.BLAST, *([] if options.cluster else [places.FLOWSTONED]), *([places.FAULTS] if has_drives(options) else [])):
        if not needed.exists():
            sys.exit(f"{needed} is missing: run `make bench`, which builds it")
    if has_drives(options):
        drives.make_mounts_private()
    # One at a time: both would use the same CPUs and the same data folder.
    places.BENCH.mkdir(parents=True, exist_ok=True)
    lock = (places.BENCH / "lock").open("w")
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        sys.exit(f"another comparison runs in {places.BENCH}: wait for it")
    check_space(options)
    if options.baseline:
        SIDES["baseline"] = replace(SIDES["baseline"], kind=replace(SIDES["baseline"].kind, daemon=Path(options.baseline)))
    if options.cluster:
        SIDES["cluster"] = replace(SIDES["cluster"], title=options.cluster_title or options.cluster)
    # Kafka opens three files a partition, so ten thousand of them need more than the usual limit.
    _soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    folder = places.BENCH / time.strftime("%Y%m%d-%H%M%S")
    folder.mkdir(parents=True, exist_ok=True)
    # Told to end, we end what we started, as after ctrl-C.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    bench = Bench(options)
    results = report.Results(described(), options)
    if options.flame:
        bench.say(flame.draw(bench, next(row for row in ROWS if row.name == options.flame)))
        bench.feeder.close()
        return
    rows = rows_of(options)
    bench.say(results.machine["line"])
    if results.machine["congestion_control"].startswith("bbr") and not options.cluster:
        bench.say("Flowstone avoids BBR for local clients and Kafka does not, which favours Flowstone. benches/README.md says how to compare without BBR.")
    try:
        for row in rows:
            for number in range(min(bench.rounds, row.rounds_max)):
                for side in in_turn(number, [SIDES[name] for name in row.sides if name in options.brokers]):
                    one(bench, row, side, results)
            if isinstance(row.run, keyed.Search) and row is not rows[-1] and (written := save(results, folder)):
                bench.say(f"The page so far: {written}")
    except KeyboardInterrupt:
        bench.say("interrupted: what there is so far follows")
    finally:
        bench.feeder.close()
        written = save(results, folder)
    table = report.table(results, rows)
    (folder / "table.txt").write_text(results.machine["line"] + "\n" + table)
    (folder / "table.md").write_text(report.markdown(results, rows))
    print(table, end="")
    print(f"\nEvery sample: {folder}/results.json; the table: table.txt, and table.md for the docs")
    if written:
        print(f"The page with the charts: {written}")
    if any("keyed" not in name for name in options.rows):
        draw(folder)
    sys.exit(1 if results.failures else 0)


if __name__ == "__main__":
    main()
