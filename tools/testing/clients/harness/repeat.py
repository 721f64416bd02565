"""A step of a load, repeated in the background."""

import threading
from collections.abc import Callable
from concurrent.futures import Future

from harness.until import HANG_SECONDS, until


class Repeat:
    """Calls `step` with 0, 1, 2 and so on, within a `with` block. An error of a step is raised at the end of the block."""

    def __init__(self, step: Callable[[int], object], pause_seconds: float = 0.1) -> None:
        self.step, self.pause_seconds, self.done = step, pause_seconds, 0
        self.stops = threading.Event()
        self.end: Future[None] = Future()

    def __enter__(self) -> Repeat:
        threading.Thread(target=self.run, daemon=True).start()  # A client that hangs must not keep pytest from ending.
        return self

    def __exit__(self, *_: object) -> None:
        self.stops.set()
        self.end.result(HANG_SECONDS)

    def run(self) -> None:
        try:
            while not self.stops.wait(self.pause_seconds):
                self.step(self.done)
                self.done += 1
            self.end.set_result(None)
        except Exception as error:  # noqa: BLE001 (raised in the test's thread)
            self.end.set_exception(error)

    def wait_for_step(self) -> None:
        """Waits until a step has begun and ended."""
        goal = self.done + 2
        until(lambda: self.end.result() if self.end.done() else self.done >= goal, what="a step of the load")
