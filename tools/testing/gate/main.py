"""Runs the named parts of the tests, or all of them. It needs only Python's standard library, since it installs the rest."""

import argparse
import contextlib
import signal

import parts
from run import Run, StepFailed


def main() -> None:
    known = parts.ALL | {"audit": parts.audit}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", default=list(parts.ALL), help=f"some of: {' '.join(known)}")
    parser.add_argument("--keep-going", action="store_true", help="after a failure, run the other tests of the step and the other parts")
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.parts if name not in known]:
        parser.error(f"there is no part {unknown[0]!r}; the parts are: {' '.join(known)}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    run = Run(keep_going=arguments.keep_going)
    for name in arguments.parts:
        with contextlib.suppress(StepFailed):
            known[name](run)
        if run.totals.failed and not run.keep_going:
            break
    run.end()


if __name__ == "__main__":
    main()
