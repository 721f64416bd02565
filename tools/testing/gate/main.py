"""Runs the named parts of the tests, or all of them. It needs only Python's standard library, since it installs the rest."""

import argparse
import os
import signal
import sys

import parts
from record import Record, commit_of
from run import BUILD, REPO, SKIPS_FAIL, Run

# With these variables, a pass says nothing about the whole tests of this code, so it goes into another record.
VARIANTS = ("QUICK", "BROKER", "FLOWSTONED")
RECORD = BUILD / ("-".join(["test-all", *(name.lower() for name in VARIANTS if os.environ.get(name))]) + ".jsonl")


def resume(run: Run, record: Record, estimates: dict[str, float]) -> None:
    print(record.status(estimates), flush=True)
    try:
        for name, estimate in estimates.items():
            record.commit = commit_of(REPO)
            if minutes := record.minutes_left(name, estimate):
                print(f"\n==== {name} on {record.commit}: about {minutes:.0f} min", flush=True)
            run.part(name, parts.ALL[name].steps)
    except KeyboardInterrupt:
        sys.exit("Interrupted. `make test-all` continues from here.")
    finally:
        print(f"\n{record.status(estimates)}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", default=list(parts.ALL), help=f"some of: {' '.join(parts.ALL)}")
    parser.add_argument("--keep-going", action="store_true", help="after a failure, run the other tests of the step and the other parts")
    parser.add_argument("--resume", action="store_true", help="keep going, record each result, and leave out the jobs that have passed")
    parser.add_argument("--again", action="append", default=[], metavar="PART", help="with --resume: forget the passes of this part, or of `all`")
    parser.add_argument("--status", action="store_true", help="only show what has passed and what is left")
    arguments = parser.parse_args()
    again = arguments.parts if "all" in arguments.again else arguments.again
    if unknown := [name for name in (*arguments.parts, *again) if name not in parts.ALL]:
        parser.error(f"there is no part {unknown[0]!r}; the parts are: {' '.join(parts.ALL)}")
    estimates = {name: parts.ALL[name].minutes for name in arguments.parts}
    record = Record(RECORD, commit_of(REPO), skips_fail=SKIPS_FAIL) if arguments.resume or arguments.status else None
    if record and arguments.status:
        print(record.status(estimates))
        return
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    run = Run(keep_going=arguments.keep_going or arguments.resume, record=record)
    if record:
        record.begin(arguments.parts, again)
        resume(run, record, estimates)
    else:
        for name in arguments.parts:
            if run.keep_going or not run.totals.failed:
                run.part(name, parts.ALL[name].steps)
    run.end()


if __name__ == "__main__":
    main()
