"""The page of the keyed rows: one HTML file that loads nothing else. Pure, except `main`.

`page.py A/results.json B/results.json > report.html` puts several runs on one page, such as those of two clusters.
"""

import json
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from html import escape
from itertools import cycle
from pathlib import Path
from statistics import median
from typing import Any, TypeVar

import plots

K = TypeVar("K")
Json = Mapping[str, Any]

COLOURS = {"flowstone": "#0b6e99", "kafka": "#d9822b"}
OTHER_COLOURS = ("#4d8f3a", "#7b52ab", "#8a4b08", "#c2477f", "#5f6b73", "#0f9d9a")
LIMITS = {
    "client": "the client",
    "drive": "the drive",
    "network": "the network",
    "others": "other processes",
    "compilers": "a cold JVM",
    "broker": "the broker's CPU",
    "cluster": "the cluster",
    "pauses": "waits in the broker",
    "failure": "an error",
}
# With these limits, a figure is not what the brokers' cores can carry.
OUTSIDE = ("client", "drive", "network", "others", "compilers")
STYLE = """
body { font: 15px/1.45 system-ui, sans-serif; color: #1d2226; background: #fff; max-width: 1080px; margin: 2em auto; padding: 0 1em }
h1 { font-size: 1.6em; margin-bottom: .2em } h2 { font-size: 1.25em; margin-top: 2em } h3 { font-size: 1em }
.note, small { color: #59636b } .table { overflow-x: auto } .warning { background: #fff4e0; border-left: 4px solid #d9822b; padding: .5em .8em }
table { border-collapse: collapse; width: 100%; margin: .8em 0; font-variant-numeric: tabular-nums }
th, td { text-align: left; vertical-align: top; padding: .3em .6em; border-bottom: 1px solid #e2e2e2 } th { font-size: .85em; vertical-align: bottom }
.charts { display: grid; grid-template-columns: repeat(auto-fill, minmax(min(420px, 100%), 1fr)); gap: 1em 2em } figure { margin: 0 }
figcaption { font-weight: 600 } i { display: inline-block; width: .8em; height: .8em; margin-right: .4em } .name { white-space: nowrap }
details { font-size: .9em; margin: .5em 0 } summary { cursor: pointer }
"""
METHOD = """
<h2>Method</h2>
<p>Idempotent producers write records of 1 KiB with random keys, <code>acks=all</code> and <code>linger.ms=1</code>. Consumers read them at the end of the log.
A record's latency lasts from the time at which it was due until a consumer has it, so it includes the time that a stalled producer holds it back.
The OpenMessaging Benchmark counts from the real send time, so the same percentile of its send delay is added. Only its consumers commit offsets.</p>
<p>The rate doubles until it misses the bound. The gap above the highest good rate is then halved until it is a tenth, and the rate above must miss twice.
Each step runs for half its time before it is measured. At saturation, the producers send as fast as the brokers answer.
Steps are short, so a broker that does not flush can exceed the speed of its drives.</p>
"""


@dataclass(frozen=True)
class Result:
    """All rounds of one broker with one number of cores."""

    name: str
    durability: str
    colour: str
    samples: Sequence[Json]

    @property
    def search(self) -> Json:
        search: Json = self.samples[0]["search"]
        return search

    @property
    def label(self) -> str:
        return f'<span class="name"><i style="background:{self.colour}"></i>{escape(self.name)}</span>'

    def values(self, key: str) -> list[float]:
        return [sample[key] for sample in self.samples if sample[key] is not None]

    def limits(self, step: str) -> dict[str, list[str]]:
        """The evidence of each round, by the kind of limit. `step` is `missed` or `saturated`."""
        found: dict[str, list[str]] = {}
        for sample in self.samples:
            for kind, evidence in limits_of(sample["search"][step]).items():
                found.setdefault(kind, []).append(evidence)
        return found

    @property
    def outside(self) -> list[str]:
        return [kind for kind in self.limits("missed") if kind in OUTSIDE]

    @property
    def mark(self) -> str:
        return "*" if self.outside else ""


def limits_of(step: Json | None) -> dict[str, str]:
    if step is None:
        return {}
    return {limit["kind"]: limit["evidence"] for limit in step["limits"]} | ({"failure": step["failure"]} if step["failure"] else {})


def results_of(documents: Sequence[Json]) -> list[Result]:
    colours: dict[str, str] = {}
    others = cycle(OTHER_COLOURS)
    results = []
    for number, document in enumerate(documents):
        for entry in document["rows"]:
            if samples := [sample for sample in entry["samples"] if "search" in sample]:
                is_ambiguous = any(other["title"] == entry["title"] for it in documents if it is not document for other in it["rows"])
                name = f"{entry['title']}, run {number + 1}" if is_ambiguous else entry["title"]
                if name not in colours:
                    usual = COLOURS.get(entry["side"])
                    colours[name] = usual if usual and usual not in colours.values() else next(others)
                results.append(Result(name, entry["durability"], colours[name], samples))
    return results


def render(documents: Sequence[Json]) -> str:
    parts = ["<h1>The highest rate within a latency bound</h1>"]
    for document in documents:
        host = "The clients' host" if document["options"].get("cluster") else "The machine"
        parts.append(f'<p class="note">{host}: {escape(document["machine"]["line"])}</p>')
        parts += [f'<p class="warning">A round failed: {escape("{row}, {side}: {failure}".format(**failure))}</p>' for failure in document["failures"]]
    for (title, bound_ms), results in grouped(results_of(documents), lambda it: (it.search["title"], it.search["bound_ms"])).items():
        parts += [f"<h2>{escape(title[0].upper() + title[1:])}</h2>", *section(sorted(results, key=lambda it: it.search["cores"] or 0), bound_ms)]
    head = f'<meta charset="utf-8"><meta name="viewport" content="width=device-width"><title>Flowstone benchmark</title><style>{STYLE}</style>'
    return f'<!doctype html>\n<html lang="en"><head>{head}</head><body>\n' + "\n".join(parts) + f"{METHOD}</body></html>\n"


def section(results: Sequence[Result], bound_ms: float) -> list[str]:
    by_cores = grouped(results, lambda it: it.search["cores"])
    cores, largest = list(by_cores.items())[-1]
    carried = [f"{escape(it.name)} carried <b>{median(it.values('rate')):,.0f}{it.mark}</b> records/s" for it in largest if median(it.values("rate"))]
    carried += [f"{escape(it.name)} met the bound at no rate" for it in largest if not median(it.values("rate"))]
    parts = [f"<p>Within a p99 of {bound_ms:g} ms{on(cores)}, {', and '.join(carried)}.</p>"]
    if outside := dict.fromkeys(LIMITS[kind] for it in results for kind in it.outside):
        parts.append(f'<p class="warning">The figures with * had a limit other than the brokers\' cores: {", ".join(outside)}.</p>')
    legend = {it.name: f"{it.label} <small>({escape(it.durability)})</small>" for it in results}
    rounds = " or ".join(map(str, sorted({len(it.samples) for it in results})))
    figures = "Each figure is from one round." if rounds == "1" else f"Each figure is the median of {rounds} rounds, with their range."
    curves = "A solid curve is the p99, and a dashed one the p50. A cross is a rate that was not carried."
    parts += [f"<p>{' &emsp; '.join(legend.values())}</p>", f'<p class="note">{figures} {curves}</p>', '<div class="charts">']
    bars = {str(count or "unknown"): [plots.Bar(it.colour, it.values("rate"), it.mark) for it in own] for count, own in by_cores.items()}
    parts.append(f"<figure><figcaption>The highest rate within the bound</figcaption>{plots.rate_over_cores(bars)}</figure>")
    for count, own in by_cores.items():
        series = {it.colour: [step for sample in it.samples for step in sample["search"]["steps"]] for it in own}
        parts.append(f"<figure><figcaption>Latency{on(count)}</figcaption>{plots.latency_over_rate(series, bound_ms)}</figure>")
    parts.append("</div>")
    heads = [
        "cores",
        "broker",
        "records/s within the bound",
        "p50; p99 ms",
        "the limit",
        "saturated: records/s",
        "saturated: CPU µs/record",
        "saturated: limit",
    ]
    return [*parts, table(heads, map(summary, results)), *map(details, results)]


def summary(result: Result) -> list[str]:
    def limits(step: str) -> str:
        found = result.limits(step)
        told = []
        for kind, rounds in found.items():
            share = f" in {len(rounds)} of {len(result.samples)} rounds" if len(rounds) < len(result.samples) else ""
            told.append(f"{LIMITS[kind]}{share}" + (f"<br><small>{escape(rounds[0])}</small>" if step == "missed" else ""))
        return "<br>".join(told)

    latency = "; ".join(f"{median(values):.1f}" for key in ("p50_ms", "p99_ms") if (values := result.values(key)))
    within = ranged(result.values("rate"), 0, result.mark)
    saturated = [ranged(result.values("saturated_rate"), 0), ranged(result.values("saturated_us"), 1), limits("saturated")]
    return [str(result.search["cores"] or ""), result.label, within, latency, limits("missed"), *saturated]


def details(result: Result) -> str:
    heads = ["round", "records/s", "carried", "s", "p50 ms", "p99 ms", "p99.9 ms", "CPU µs/record", "broker busy", "client busy", "drives MB/s", "remark"]
    rows = []
    for number, sample in enumerate(result.samples, 1):
        for step in filter(None, [*sample["search"]["steps"], sample["search"]["saturated"]]):
            usage = step["usage"] or {}
            is_paced = step["rate"] > 0
            latencies = [shown(step[key] if is_paced else None, ",.1f") for key in ("p50_ms", "p99_ms", "p999_ms")]
            drives_mb_s = sum(drive["mb_s"] for drive in usage["drives"]) if usage.get("drives") else None
            used = [shown(step["us_per_record"], ",.1f"), shown(usage.get("broker"), ".0%"), shown(usage.get("client"), ".0%"), shown(drives_mb_s, ",.0f")]
            remark = escape(step["failure"] or ("fell behind" if step["is_behind"] else ""))
            rate = f"{step['rate']:,}" if is_paced else "no limit"
            rows.append([str(number), rate, f"{step['carried']:,.0f}", f"{step['seconds']:.0f}", *latencies, *used, remark])
    title = f"{escape(result.name)}{on(result.search['cores'])}: the set-up, and each step"
    setup = "".join(f"<li>{escape(line)}</li>" for line in setup_of(result.search["setup"]))
    return f"<details><summary>{title}</summary><ul>{setup}</ul>{table(heads, rows)}</details>"


def setup_of(setup: Json) -> list[str]:
    def cpus(groups: Iterable[Sequence[int]]) -> str:
        return "; ".join(",".join(map(str, group)) for group in groups)

    told = [
        f"{setup['clients']} producers and as many consumers of {setup['client']} on the CPUs {cpus(setup['client_cpus'])}",
        f"{setup['partitions']} partitions with a replication factor of {setup['replicas']}",
        f"The warm-up took {setup['warm_up_seconds']:.0f} s",
    ]
    if "cluster" in setup:
        return [f"The cluster at {setup['cluster']}", *told]
    drives = [f"{it['device']} ({it['type']}, a bare writer reaches {shown(it['bare_mb_s'], ',.0f') or '?'} MB/s)" for it in setup["drives"]]
    settings = [f"{key}={value}" for key, value in setup["settings"].items()] + ([f"a heap of {setup['heap']}"] if setup["heap"] else [])
    return [f"{setup['version']} on the CPUs {cpus(setup['broker_cpus'])}, with {', '.join(settings)}", f"Drives: {', '.join(drives)}", *told]


def grouped(results: Iterable[Result], key: Callable[[Result], K]) -> dict[K, list[Result]]:
    groups: dict[K, list[Result]] = {}
    for result in results:
        groups.setdefault(key(result), []).append(result)
    return groups


def on(cores: int | None) -> str:
    return "" if cores is None else " on 1 core" if cores == 1 else f" on {cores} cores"


def shown(value: float | None, form: str) -> str:
    return "" if value is None else format(value, form)


def ranged(values: Sequence[float], digits: int, mark: str = "") -> str:
    if not values:
        return ""
    spread = f"<br><small>{min(values):,.{digits}f} to {max(values):,.{digits}f}</small>" if len(values) > 1 else ""
    return f"<b>{median(values):,.{digits}f}{mark}</b>{spread}"


def table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    body = "".join("<tr>" + "".join(f"<td>{cell}</td>" for cell in row) + "</tr>\n" for row in rows)
    return '<div class="table"><table><tr>' + "".join(f"<th>{head}</th>" for head in heads) + f"</tr>\n{body}</table></div>"


def main() -> None:
    try:
        documents = [json.loads(Path(path).read_text()) for path in sys.argv[1:]]
    except (OSError, ValueError) as error:
        sys.exit(f"page.py needs the results.json of each run: {error}")
    if not results_of(documents):
        sys.exit("Name at least one results.json with a keyed row: page.py A/results.json B/results.json > report.html")
    sys.stdout.buffer.write(render(documents).encode())


if __name__ == "__main__":
    main()
