"""`make bench`: Flowstone beside Apache Kafka on this machine or on other hosts, row by row. `--help` says the rest."""

import contextlib
import fcntl
import json
import resource
import shutil
import signal
import sys
import time
from dataclasses import replace
from pathlib import Path

import places  # First: it makes tools/testing/clients/harness importable.
import agenda
import drives
import flame
import fleets
import keyed
import omb
import page
import paired
import report
import resume
import scores
from brokers import SIDES, as_packaged, running
from clients import ClientFailed, Feeder
from connection import HostLost
from description import described
from options import SEARCHES, has_drives, options_of
from rows import ROWS

DISK_BYTES_MIN = 40e9  # A warm-up's most, and a window at 2 GB/s.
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
        self.feeder = Feeder(0 if options.hosts or options.cluster else options.feed_mib << 20)
        self.kept = paired.Kept()  # The brokers of the wide rows.
        self.began = time.monotonic()
        self.title = ""
        self.round = 0
        self.fleet = None  # The hosts of the keyed rows.
        self.parts = None  # Their parts that are done.
        self.seconds_of_parts = {}

    def seconds_left(self):
        return sum(seconds for name, seconds in self.seconds_of_parts.items() if name not in self.parts.done)

    def begin_part(self, name, title):
        self.title = title
        number = list(self.seconds_of_parts).index(name) + 1
        self.say(f"Part {number} of {len(self.seconds_of_parts)}, about {agenda.duration(self.seconds_left())} left. {title}")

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
        bench.title = title_of(bench, row, side, results)
        bench.progress("begins")
        try:
            found = sample_of(bench, row, side)
        except HostLost:
            raise
        except Exception as failure:  # Whatever it was: the other rows are still to come, and the table says what failed.
            note_failure(bench, row, side, results, failure)
            return
        if failure := found.pop("failure", None):  # Of a later part. The page has the earlier ones.
            note_failure(bench, row, side, results, failure)
        if note(bench, row, side, results, found, attempt):
            return


def together(bench, row, sides, results):
    """All rounds of a paired row on all its sides. A spoiled round is repeated for all of them."""
    bench.title = row.name
    try:
        with paired.prepared(bench, row, sides) as measure:
            for _ in range(min(bench.rounds, row.rounds_max)):
                for attempt in range(bench.spoiled_max + 1):
                    if all([note(bench, row, side, results, found, attempt) for side, found in zip(sides, measure(), strict=True)]):
                        break
    except paired.SideFailed as failed:
        note_failure(bench, row, failed.side, results, failed.__cause__)
        bench.kept.remove(failed.side)
    except Exception as failure:  # Of no side in particular.
        note_failure(bench, row, sides[0], results, failure)
        bench.kept.close()


def title_of(bench, row, side, results):
    return f"{row.name}, {side.title}, round {results.rounds_of(row, side) + 1} of {min(bench.rounds, row.rounds_max)}"


def note(bench, row, side, results, found, attempt):
    """Adds a sample. Returns whether it counts."""
    found["is_kept"] = not found["is_spoiled"] or attempt == bench.spoiled_max
    found["resident_mib"] = found["resident"] / 2**20 if "resident" in found else None
    bench.say(f"{title_of(bench, row, side, results)}: {report.short(row, found)}")
    results.add(row, side, found)
    return found["is_kept"]


def note_failure(bench, row, side, results, failure):
    results.failed(row, side, failure)
    bench.say(f"{title_of(bench, row, side, results)}: FAILED: {results.failures[-1]['failure']}")


def sample_of(bench, row, side):
    """Runs a row on a fresh broker. A row without a load starts its brokers itself."""
    bench.kept.close()
    if not row.load:
        return row.run(bench, row, side)
    drive = drives.mounted(places.DATA, row.drive_ms) if row.drive_ms else contextlib.nullcontext()
    with drive, running(row.new(as_packaged(side.kind))) as broker:
        return row.run(bench, row, side, broker, row.name)


def rows_of(options):
    """The chosen rows. A search becomes a row for each number of cores."""
    chosen = [row for row in ROWS if row.name in options.rows]
    return [one for row in chosen for one in (row.run.for_each_count(row, options) if isinstance(row.run, keyed.Search) else [row])]


def save(results, rows, folder):
    """Writes what there is so far. Returns the page's path, if a row is on it."""
    document = results.document()
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "results.json").write_text(json.dumps(document, indent=1))
    (folder / "table.txt").write_text(results.machine["line"] + "\n" + report.table(results, rows))
    (folder / "table.md").write_text(report.markdown(results, rows))
    if not scores.results_of([document]):
        return None
    (folder / "report.html").write_text(page.render([document]), encoding="utf-8")
    return folder / "report.html"


def sides_of(options, row):
    return [SIDES[name] for name in row.sides if name in options.brokers]


def turns_of(options, rows):
    """Each row with each of its sides and the number of the round, in the order of the run."""
    return [(row, side, number) for row in rows for number in range(min(options.rounds, row.rounds_max)) for side in paired.in_turn(number, sides_of(options, row))]


def check_machine(options, daemons):
    beside = [daemon.with_name("flowstone") for daemon in daemons]
    for needed in (places.BLAST, *daemons, *beside, *([places.FAULTS] if has_drives(options) else [])):
        if not needed.exists():
            sys.exit(f"{needed} is missing: run `make bench`, which builds it")
    places.BENCH.mkdir(parents=True, exist_ok=True)
    needs_disk = any(name not in SEARCHES and not name.startswith(("drive-", "machine-", "registry-")) for name in options.rows)
    if needs_disk and shutil.disk_usage(places.BENCH).free < DISK_BYTES_MIN:
        sys.exit(f"{places.BENCH} needs {DISK_BYTES_MIN / 1e9:.0f} GB free: a row may write that much; BENCH_DIR= chooses another place")


def open_hosts(bench, turns, results, stack):
    """Prints the plan of the keyed rows, and prepares their hosts."""
    options = bench.options
    needs = agenda.needs_of(options, turns)
    bench.seconds_of_parts = agenda.seconds_of_parts(options, turns)
    for line in agenda.plan(options, needs, turns, bench.seconds_left()):
        bench.say(line)
    if done := len(bench.parts.done.keys() & bench.seconds_of_parts.keys()):
        bench.say(f"This continues the run in {bench.parts.folder}: {done} of {len(bench.seconds_of_parts)} parts are done. AGAIN=1 begins anew")
    bench.fleet = stack.enter_context(fleets.opened(needs, bench.say))
    for row, _side, _number in turns:
        try:
            keyed.lay_out(bench.fleet, row.run, options)
        except ValueError as error:
            raise fleets.Unfit(str(error)) from None
    results.of_hosts = {"hosts": agenda.hosts_of(bench.fleet), "command": agenda.command()}


def run(bench, rows, results):
    """Returns the exit status, or None after ctrl-C. The results are saved after each step."""
    options, folder = bench.options, bench.parts.folder
    searches = turns_of(options, [row for row in rows if isinstance(row.run, keyed.Search)])
    try:
        with contextlib.ExitStack() as stack:
            stack.callback(bench.kept.close)
            if searches:
                open_hosts(bench, searches, results, stack)
            for row in rows:
                if row.is_paired and (sides := sides_of(options, row)):
                    together(bench, row, sides, results)
                    save(results, rows, folder)
                    continue
                for turn in turns_of(options, [row]):
                    _, side, bench.round = turn
                    one(bench, row, side, results)
                    if (written := save(results, rows, folder)) and turn in searches[:-1]:
                        bench.say(f"The page so far: {written}")
    except KeyboardInterrupt:
        bench.say("interrupted: what there is so far follows")
        return None
    except (fleets.Unfit, ClientFailed) as unfit:
        sys.exit("\n".join(["The run cannot begin:", *(f"  {reason}" for reason in unfit.args)]))
    except HostLost as loss:
        bench.say(f"FAILED: {loss}")
        return 1
    return 1 if results.failures else 0


def main():
    options = options_of(sys.argv[1:])
    if options.baseline:
        SIDES["baseline"] = replace(SIDES["baseline"], kind=replace(SIDES["baseline"].kind, daemon=Path(options.baseline)))
    if options.cluster:
        SIDES["cluster"] = replace(SIDES["cluster"], title=options.cluster_title or options.cluster)
    daemons = sorted({SIDES[name].kind.daemon for name in options.brokers if SIDES[name].kind.name == "flowstone"})
    check_machine(options, daemons)
    if has_drives(options):
        drives.make_mounts_private()
    # One at a time: both would use the same CPUs and the same data folder.
    lock = (places.BENCH / "lock").open("w")
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        sys.exit(f"another comparison runs in {places.BENCH}: wait for it")
    # A row may have ten thousand connections.
    _soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    # Told to end, we end what we started, as after ctrl-C.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    bench = Bench(options)
    results = report.Results(described(), options)
    if options.flame:
        bench.say(flame.draw(bench, next(row for row in ROWS if row.name == options.flame)))
        bench.feeder.close()
        return
    key = resume.fingerprint(vars(options) | {"again": None, "ssh": None, "omb": omb.CHECKOUT}, [places.BLAST, *daemons])
    bench.parts = resume.Parts(places.BENCH, key, may_continue=not options.again)
    folder = bench.parts.folder
    rows = rows_of(options)
    if not options.hosts:
        bench.say(results.machine["line"])
    if results.machine["congestion_control"].startswith("bbr") and not options.cluster and not options.hosts:
        bench.say("Flowstone avoids BBR for local clients and Kafka does not, which favours Flowstone. benches/README.md says how to compare without BBR.")
    try:
        status = run(bench, rows, results)
    finally:
        bench.feeder.close()
    written = save(results, rows, folder)
    if not options.hosts or results.failures:
        print(report.table(results, rows), end="")
    print(f"\nEvery sample: {folder}/results.json; the table: table.txt, and table.md for the docs")
    if written:
        print(f"The page: {written}")
    if status == 0:
        bench.parts.finish()
    elif bench.parts.done:
        print("The same command continues the keyed rows of this run")
    sys.exit(1 if results.failures else status)


if __name__ == "__main__":
    main()
