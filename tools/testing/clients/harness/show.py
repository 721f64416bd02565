"""What the shows (`make demo`, `make cluster`) have in common: how they print, and how they end."""

import signal
import sys
import time
from collections.abc import Callable


class Wrong(Exception):
    """Something is not as it should be; the message says what."""


def step(text: str) -> None:
    print(f"\n== {text}", flush=True)


def say(text: str) -> None:
    print(f"   {text}", flush=True)


def timed(call: Callable[[], object]) -> float:
    """How many seconds a call takes."""
    began = time.monotonic()
    call()
    return time.monotonic() - began


def end_cleanly_on_signals(name: str) -> None:
    """The first signal ends the program as an error does: what stands in `finally` is done. Later ones do not disturb that."""
    signals = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)

    def end(*_: object) -> None:
        for number in signals:
            signal.signal(number, signal.SIG_IGN)
        sys.exit(f"{name}: interrupted")

    for number in signals:
        signal.signal(number, end)
