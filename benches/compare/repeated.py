"""Loads that repeat one step on one connection, such as a request of a fixed size. They run on a thread of this process."""

import os
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import ExitStack

import steady
from harness.broker import Broker
from harness.wire import Connection
from places import CLIENT_CPU

# Does the work once, and checks the answer. Returns the bytes of the records that it has moved.
Step = Callable[[], int]


class Repeater:
    """Repeats a step, and tells its counts as `flowstone-blast` does. A step counts as one request."""

    pid = None

    def __init__(self, step: Step, resources: ExitStack) -> None:
        self.resources = resources
        self.steps = 0
        self.bytes = 0
        self.began = time.monotonic()
        self.is_stopping = threading.Event()
        self.outcome: Future[None] = Future()
        threading.Thread(target=self.repeat, args=(step,), daemon=True).start()

    def repeat(self, step: Step) -> None:
        os.sched_setaffinity(0, [CLIENT_CPU])
        try:
            while not self.is_stopping.is_set():
                self.bytes += step()
                self.steps += 1
        except Exception as failure:  # noqa: BLE001 (the next call of `ask` raises it)
            self.outcome.set_exception(failure)
        else:
            self.outcome.set_result(None)

    def ask(self) -> dict[str, object]:
        if self.outcome.done():
            self.outcome.result()
        return {"seconds": time.monotonic() - self.began, "requests": self.steps, "records": 0, "bytes": self.bytes, "latency_us": {}}

    def stop(self) -> dict[str, object]:
        self.is_stopping.set()
        self.outcome.result()
        return self.ask()

    def close(self) -> None:
        self.is_stopping.set()
        self.resources.close()


class Repeated(steady.Load):
    """A subclass prepares its step."""

    partitions = 1

    def step(self, connect: Callable[[], Connection], broker: Broker, topic: str) -> Step:
        raise NotImplementedError

    def start(self, broker: Broker, topic: str) -> list[Repeater]:
        with ExitStack() as resources:
            step = self.step(lambda: resources.enter_context(Connection(broker.port)), broker, topic)
            return [Repeater(step, resources.pop_all())]
