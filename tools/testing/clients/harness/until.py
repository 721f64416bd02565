"""Waiting for what takes its time."""

import time

# A wait that takes longer hangs. Tests that are not marked `timing` have no shorter limit on real time.
HANG_SECONDS = 120
HANG_MS = HANG_SECONDS * 1000


def until(true, seconds=HANG_SECONDS, what="it", pause=0.05):
    """Calls `true` until it returns something true, and returns that; fails after `seconds`."""
    deadline = time.monotonic() + seconds
    while True:
        result = true()
        if result:
            return result
        if time.monotonic() > deadline:
            raise AssertionError(f"{what} did not come true within {seconds} s; last: {result!r}")
        time.sleep(pause)


def eventually(true, seconds=HANG_SECONDS):
    """The same for a check that starts a process or a client, and so costs more than a longer pause."""
    return until(true, seconds, pause=0.3)
