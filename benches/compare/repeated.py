"""Loads that repeat one step, such as a request of a fixed size. They run in this process."""

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial

from clients import Refused
from harness.broker import Broker
from harness.wire import Connection
from paired import Counts, Driver, Load

# Does the work once, and checks the answer. Returns the bytes of the records that it has moved.
Step = Callable[[], int]
Connect = Callable[[], Connection]


class Repeated(Load):
    """A subclass prepares its step."""

    def step(self, connect: Connect, broker: Broker, topic: str) -> Step:
        raise NotImplementedError

    @contextmanager
    def driver(self, broker: Broker, topic: str) -> Iterator[Driver]:
        with ExitStack() as stack:
            yield Driver(partial(repeat, self.step(lambda: stack.enter_context(Connection(broker.port)), broker, topic)))


def repeat(step: Step, seconds: float) -> Counts:
    """A step counts as one request."""
    began = time.monotonic()
    steps, moved = 1, step()
    while (took := time.monotonic() - began) < seconds:
        moved += step()
        steps += 1
    return {"requests": steps, "bytes": moved, "seconds": took}


def require(error: int, what: str) -> None:
    if error:
        raise Refused(f"{what} was refused with error code {error}")
