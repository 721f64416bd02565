"""The figures of the page, from the documents of results.json, and those in which Kafka wins. Pure."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import cycle
from statistics import median
from typing import Any

import search

Json = Mapping[str, Any]

# In the order of the columns, so that the sides with the same promise are neighbours.
COLOURS = {"flowstone": "#0b5f8a", "kafka-flush": "#9a4d0b", "flowstone-written": "#3fa9dc", "kafka": "#ec9433"}
OTHER_COLOURS = ("#4d8f3a", "#7b52ab", "#c2477f", "#5f6b73", "#0f9d9a")
RIVALS = {
    "Both flush before they acknowledge": ("flowstone", "kafka-flush"),
    "Neither flushes": ("flowstone-written", "kafka"),
    "The defaults: only Flowstone flushes": ("flowstone", "kafka"),
}
# With these limits, a rate is not what the servers can carry.
OUTSIDE = ("client", "others", "compilers", "cap")
# These also falsify latencies and CPU times.
DISTURBING = ("others", "compilers")


@dataclass(frozen=True, eq=False)
class Result:
    """All rounds of one side with one number of cores."""

    side: str
    name: str
    durability: str
    colour: str
    samples: Sequence[Json]

    def searches(self, setting: str) -> list[Json]:
        """That of each round."""
        return [found for sample in self.samples for found in sample["searches"] if found["setting"] == setting]

    def steps(self, setting: str) -> list[Json]:
        return [step for found in self.searches(setting) for step in found["steps"]]

    def limits(self, setting: str) -> dict[str, str]:
        """The first evidence for each kind of limit."""
        limits: dict[str, str] = {}
        for limit in (limit for found in self.searches(setting) for limit in found["limits"]):
            limits.setdefault(limit["kind"], limit["evidence"])
        return limits


@dataclass(frozen=True)
class Figure:
    """One row of the table."""

    key: str
    group: str
    title: str
    unit: str
    digits: int
    more_is_better: bool
    rounds: Mapping[Result, Sequence[float]]
    doubted: Sequence[Result] = ()  # These had a limit of OUTSIDE that changes the figure.

    def value(self, result: Result) -> float | None:
        return round(median(self.rounds[result]), self.digits) if self.rounds[result] else None

    def is_lost(self, ours: Result, theirs: Result) -> bool:
        our, their = self.value(ours), self.value(theirs)
        return our is not None and their is not None and (their > our if self.more_is_better else their < our)


def results_of(documents: Sequence[Json]) -> list[Result]:
    colours: dict[str, str] = {}
    others = cycle(OTHER_COLOURS)
    results = []
    for number, document in enumerate(documents):
        for entry in document["rows"]:
            if samples := [sample for sample in entry["samples"] if "searches" in sample]:
                is_ambiguous = any(other["title"] == entry["title"] for it in documents if it is not document for other in it["rows"])
                name = f"{entry['title']}, run {number + 1}" if is_ambiguous else entry["title"]
                if name not in colours:
                    usual = COLOURS.get(entry["side"])
                    colours[name] = usual if usual and usual not in colours.values() else next(others)
                results.append(Result(entry["side"], name, entry["durability"], colours[name], samples))
    return sorted(results, key=lambda it: list(COLOURS).index(it.side) if it.side in COLOURS else len(COLOURS))


def grouped[K](results: Iterable[Result], key: Callable[[Result], K]) -> dict[K, list[Result]]:
    groups: dict[K, list[Result]] = {}
    for result in results:
        groups.setdefault(key(result), []).append(result)
    return groups


def settings_of(results: Sequence[Result]) -> dict[str, Json]:
    """A search of each client setting, by the setting's name."""
    return {found["setting"]: found for result in results for found in result.samples[0]["searches"]}


def rivals_of(results: Sequence[Result]) -> list[tuple[str, Result, Result]]:
    return [(title, our, their) for title, (ours, theirs) in RIVALS.items() for our in results if our.side == ours for their in results if their.side == theirs]


def figures_of(results: Sequence[Result]) -> list[Figure]:
    figures = [figure for setting, found in settings_of(results).items() for figure in of_setting(results, setting, found)]
    return [figure for figure in [*figures, *of_incidents(results)] if any(figure.rounds.values())]


def common_rates(results: Sequence[Result], setting: str) -> list[int]:
    """The rates that all sides have carried, from the lowest. Kafka with a flush may carry so little that it would leave the others nearly idle."""
    measured = [result for result in results if result.searches(setting)]
    deciding = [result for result in measured if result.side != "kafka-flush"] if any(it.side == "kafka" for it in measured) else measured
    rates = [{step["rate"] for step in result.steps(setting) if not search.remark(step)} for result in deciding]
    return sorted(set.intersection(*rates))


def of_setting(results: Sequence[Result], setting: str, example: Json) -> Iterator[Figure]:
    group = example["title"]

    def of_searches(value: Callable[[Json], float | None]) -> dict[Result, list[float]]:
        return {result: [it for it in map(value, result.searches(setting)) if it is not None] for result in results}

    def at(rate: int, key: str) -> dict[Result, list[float]]:
        steps = {result: [step for step in result.steps(setting) if step["rate"] == rate and not search.remark(step)] for result in results}
        return {result: [median(values)] if (values := [it[key] for it in own if it[key] is not None]) else [] for result, own in steps.items()}

    def figure(key: str, title: str, unit: str, rounds: Mapping[Result, Sequence[float]]) -> Figure:
        is_rate = unit == "records/s"
        doubted = [result for result in results if set(result.limits(setting)) & set(OUTSIDE if is_rate else DISTURBING)]
        return Figure(key, group, title, unit, 0 if is_rate else 1, is_rate, rounds, doubted)

    sustained = of_searches(lambda it: it["best"]["rate"] if it["best"] else 0)
    yield figure("rate", f"Highest sustained rate, p99 within {example['bound_ms']:g} ms", "records/s", sustained)
    yield figure("saturated", "Rate at saturation", "records/s", of_searches(lambda it: it["saturated"] and search.sustained(it["saturated"])))
    if rates := common_rates(results, setting):
        yield figure("p50", f"Median latency at {rates[0]:,} records/s", "ms", at(rates[0], "p50_ms"))
        yield figure("p99", f"p99 latency at {rates[-1]:,} records/s", "ms", at(rates[-1], "p99_ms"))
        yield figure("cpu", f"CPU time/record at {rates[-1]:,} records/s", "µs", at(rates[-1], "machine_us_per_record"))
    yield figure("cpu", "CPU time/record at saturation", "µs", of_searches(lambda it: it["saturated"] and it["saturated"]["machine_us_per_record"]))


def of_incidents(results: Sequence[Result]) -> Iterator[Figure]:
    def of(incident: str, key: str) -> dict[Result, list[float]]:
        return {result: [sample[incident][key] for sample in result.samples if incident in sample] for result in results}

    yield Figure("catch_up", "Consumers catch up", "Speed of the consumers", "MB/s", 0, True, of("catch_up", "mb_s"))
    yield Figure("catch_up_p99", "Consumers catch up", "The producers' p99 meanwhile", "ms", 1, False, of("catch_up", "producer_p99_ms"))
    yield Figure("kill", "A broker is killed", "Longest gap between acknowledgements", "s", 2, False, of("kill", "gap_seconds"))
