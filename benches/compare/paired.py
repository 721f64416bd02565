"""The method of the wide rows: the brokers of all sides run at once, and get the load in turns, in short windows.

So a change of the machine's speed hits all sides alike, and a JVM warms up once for all rounds of a row.
A broker's CPU time counts for the whole round, also in the windows of the others. Otherwise the work that it defers would be free.
"""

import os
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from typing import ClassVar

import brokers
import jit
import measure
import steady
import stored
from brokers import Kind, Side
from clients import Blast, blast
from harness.broker import Broker
from harness.until import until
from places import CLIENT_CPU, CPUS, DATA
from secured import Untyped

# A JVM that has just started may warm up for so much longer.
NEW_JVM_SECONDS = 40
WARM_UP_WINDOW_SECONDS = 1
WARM_UP_WINDOWS_MIN = 2
# The compilers must be quiet for so many windows.
QUIET_WINDOWS = 3
# A warm-up replaces its topic at this size.
TOPIC_BYTES_MAX = 3e9

# The `requests`, `records` and `bytes` of a window, and its `seconds`.
Counts = Mapping[str, float]
Sample = dict[str, object]


@dataclass(frozen=True)
class Driver:
    """A load that is ready. `run` sends it for about so many seconds, and waits for the last response."""

    run: Callable[[float], Counts]
    pids: Sequence[int] = ()  # Of the clients that outlive a window.


class Load:
    """The work of a row."""

    partitions = 1
    config: Mapping[str, str] = {}  # Of its topic.
    writes: ClassVar[bool] = False
    windows: ClassVar[int] = 4  # Of each side in a round.
    window_seconds: ClassVar[float] = 0.4
    warm_up_seconds_max: ClassVar[float] = 20

    def create(self, broker: Broker, topic: str, side: Side) -> None:
        steady.create(broker, topic, self.partitions, replace(side, topic={**side.topic, **self.config}))

    def driver(self, broker: Broker, topic: str) -> AbstractContextManager[Driver]:
        raise NotImplementedError

    @contextmanager
    def opened(self, broker: Broker, side: Side) -> Iterator[Driver]:
        """On a topic of its own."""
        topic = f"wide{time.monotonic_ns()}"
        self.create(broker, topic, side)
        with self.driver(broker, topic) as driver:
            yield driver
        blast("delete", broker, topic=topic)


class Restarted(Load):
    """The load of one `flowstone-blast`, which starts anew for each window. The windows are longer, so that its connections weigh little."""

    windows = 2
    window_seconds = 1
    warm_up_seconds_max = 30

    def __init__(self, load: steady.Load) -> None:
        self.load = load
        self.partitions = load.partitions

    def driver(self, broker: Broker, topic: str) -> AbstractContextManager[Driver]:
        def run(seconds: float) -> Counts:
            client: Blast = self.load.start(broker, topic)[0]
            with closing(client):
                client.ask()
                time.sleep(seconds)
                counts = client.stop()
            return {key: counts[key] for key in ("requests", "records", "bytes", "seconds")}

        return nullcontext(Driver(run))


class SideFailed(Exception):
    """Its cause is the failure."""

    def __init__(self, side: Side) -> None:
        super().__init__(side.title)
        self.side = side


@contextmanager
def blamed(side: Side) -> Iterator[None]:
    try:
        yield
    except Exception as failure:
        raise SideFailed(side) from failure


@dataclass
class Running:
    """The broker of one side."""

    side: Side
    broker: Broker
    stack: ExitStack
    is_new: bool = True


@dataclass
class Kept:
    """The brokers of the last row. The next row uses those that are of its making."""

    new: Callable[[Kind], Broker] | None = None
    running: dict[str, Running] = field(default_factory=dict)

    def of(self, new: Callable[[Kind], Broker], sides: Sequence[Side]) -> list[Running]:
        for own in list(self.running.values()):
            if new is not self.new or own.side not in sides:
                self.remove(own.side)
        self.new = new
        for side in sides:
            if side.name not in self.running:
                with blamed(side), ExitStack() as stack:
                    broker = stack.enter_context(brokers.running(new(replace(brokers.as_packaged(side.kind), folder=DATA / side.name))))
                    jit.unpin(broker.pids)
                    self.running[side.name] = Running(side, broker, stack.pop_all())
        return [self.running[side.name] for side in sides]

    def remove(self, side: Side) -> None:
        if own := self.running.pop(side.name, None):
            own.stack.close()

    def close(self) -> None:
        for own in list(self.running.values()):
            self.remove(own.side)


def in_turn[T](number: int, things: Sequence[T]) -> Sequence[T]:
    """Every other time the other way, so that a drift of the machine favours nobody."""
    return things if number % 2 == 0 else things[::-1]


@contextmanager
def warmed(bench: Untyped, load: Load, own: Running) -> Iterator[Driver]:
    """Sends the load until the compilers of a JVM are quiet, or until its time is over."""
    seconds_max = bench.options.warm_up_seconds or load.warm_up_seconds_max + NEW_JVM_SECONDS * own.is_new
    own.is_new = False
    with ExitStack() as stack:
        with blamed(own.side):
            bench.progress(f"preparing {own.side.title}")
            driver = stack.enter_context(load.opened(own.broker, own.side))
            bench.progress(f"warming up {own.side.title}")
            compilers = jit.Compilers(own.broker.pids, QUIET_WINDOWS, seconds_max)
            until_at_least = time.monotonic() + min(seconds_max, WARM_UP_WINDOWS_MIN * WARM_UP_WINDOW_SECONDS)
            moved = 0.0
            while time.monotonic() < until_at_least or compilers.are_awaited():
                if load.writes and moved > TOPIC_BYTES_MAX:
                    stack.close()
                    driver, moved = stack.enter_context(load.opened(own.broker, own.side)), 0
                moved += driver.run(WARM_UP_WINDOW_SECONDS)["bytes"]
                compilers.look()
            until(lambda: not any(own.broker.data.glob("*-delete")), what="the removal of deleted topics")
        yield driver
        with blamed(own.side):
            stack.close()


@contextmanager
def prepared(bench: Untyped, row: Untyped, sides: Sequence[Side]) -> Iterator[Callable[[], list[Sample]]]:
    """Gives a function that measures a round, and returns a sample for each side."""
    bench.feeder.order("give")
    bench.progress("starting the brokers")
    running = bench.kept.of(row.new, sides)
    with ExitStack() as stack:
        os.sched_setaffinity(0, [CLIENT_CPU])
        stack.callback(os.sched_setaffinity, 0, CPUS)
        # The JVMs first: their compilers can finish while the others warm up.
        drivers = {own.side.name: stack.enter_context(warmed(bench, row.load, own)) for own in sorted(running, key=lambda it: it.side.kind.name != "kafka")}
        stored.write_back(DATA)
        bench.feeder.fill()
        bench.progress("measuring")
        yield lambda: measured(bench, row.load, [(own, drivers[own.side.name]) for own in running])


def measured(bench: Untyped, load: Load, pairs: Sequence[tuple[Running, Driver]]) -> list[Sample]:
    """One round."""
    pids = [pid for own, _ in pairs for pid in own.broker.pids]
    clients = [*bench.feeder.pids, *(pid for _, driver in pairs for pid in driver.pids)]
    counts: dict[str, Counter[str]] = {own.side.name: Counter() for own, _ in pairs}
    before, ended = measure.look(pids, clients, DATA), measure.cpu_of_ended_children()
    watches = [jit.Stopwatch(own.broker.pids) for own, _ in pairs]
    for number in range(1 if bench.is_quick else load.windows):
        for own, driver in in_turn(number, pairs):
            with blamed(own.side):
                read = measure.disk(DATA)["read"]
                counts[own.side.name].update({**driver.run(load.window_seconds), "read": measure.disk(DATA)["read"] - read})
            if load.writes:
                # The next side would wait for these pages.
                stored.write_back(DATA)
    times = [watch.read() for watch in watches]
    spent = measure.between(before, measure.look(pids, clients, DATA), ended=measure.cpu_of_ended_children() - ended)
    of_machine = {key: spent[key] for key in ("load", "steal", "foreign_cpu", "is_spoiled")}
    return [
        figures(counts[own.side.name], cpu) | of_machine | {"resident": measure.resident(own.broker.pids)[0]}
        for (own, _), cpu in zip(pairs, times, strict=True)
    ]


def figures(counts: Mapping[str, float], cpu: jit.Times) -> Sample:
    def per(amount: float, key: str) -> float | None:
        return amount / counts[key] if counts[key] else None

    return cpu.figures() | {
        "us_per_request": per(cpu.work * 1e6, "requests"),
        "us_per_record": per(cpu.work * 1e6, "records"),
        "cpu_per_gb": per(cpu.work * 1e9, "bytes"),
        "drive_percent": per(counts["read"] * 100, "bytes"),
        "requests_s": per(counts["requests"], "seconds") or None,
        "records_s": per(counts["records"], "seconds") or None,
        "mb_s": per(counts["bytes"] / 1e6, "seconds") or None,
        "raw": {"counts": dict(counts), "broker_cpu": cpu.work},
    }
