"""The page of the keyed rows: one HTML file that loads nothing else. Pure, except `main`.

`page.py A/results.json B/results.json > report.html` puts several runs on one page, such as those of two clusters.
"""

import json
import sys
from collections.abc import Iterable, Sequence
from html import escape
from pathlib import Path

import plots
import released
import scores
import search
from scores import Figure, Json, Result

STYLE = Path(__file__).with_name("page.css").read_text()
LIMITS = {
    "client": "The clients",
    "drive": "The drive",
    "network": "The network",
    "others": "Other processes",
    "compilers": "A cold JVM",
    "cap": "The rate limit",
    "broker": "The broker's CPU",
    "cluster": "The cluster",
    "pauses": "Waits in the broker",
    "failure": "An error",
}
METHOD = f"""
<h2>Method</h2>
<p><b>The load.</b> Idempotent producers write records of 1 KiB with random keys and <code>acks=all</code>, without compression. Consumers read them at the end
of the log, and check every offset. Both are <code>flowstone-blast</code>, which batches as Kafka's Java producer does, unless a row names another client.</p>
<p><b>Latency</b> lasts from the time at which a record was due until a consumer has it, so it includes the time that a stalled producer holds it back. It is
taken from records whose producer and consumer share a host, and so a clock. The OpenMessaging Benchmark counts from the real send time, so the same
percentile of its send delay is added. With several client hosts, it needs synchronised clocks.</p>
<p><b>The rate</b> doubles until it misses the bound twice, and the gap is narrowed to a tenth. The highest good rate must then hold for {search.HELD_STEPS}
times as long, or it is lowered. After each step, the page cache is written to the drives. The step counts only if they take it as fast as it was produced.</p>
<p><b>CPU time</b> is that of all brokers and controllers until the drives have the records. It includes the kernel's threads and interrupts on their hosts,
except in a container.</p>
<p><b>The killed broker</b> gets SIGKILL beside a light load, and is not the active controller. Its host closes its connections, which Flowstone notices.
If a whole host fails, both brokers wait for a timeout.</p>
"""


def render(documents: Sequence[Json]) -> str:
    results = scores.results_of(documents)
    title = "Flowstone and Apache Kafka" if scores.rivals_of(results) else "The highest rate within a latency bound"
    parts = [f"<h1>{title}</h1>", *(f'<p class="note">{escape(summary(document))}</p>' for document in documents)]
    for document in documents:
        parts += [warning("A round failed: {row}, {side}: {failure}".format(**failure)) for failure in document["failures"]]
    loads = scores.grouped(results, lambda it: it.samples[0]["title"])
    lacks = (f"{host['name']}: {lack}" for document in documents for host in document["hosts"] for lack in host.get("lacks", ()))
    parts += map(warning, dict.fromkeys(lacks))
    for load, of_load in loads.items():
        by_cores = scores.grouped(sorted(of_load, key=lambda it: it.samples[0]["cores"] or 0), lambda it: it.samples[0]["cores"])
        if len(by_cores) > 1:
            parts += [f"<h2>{escape(capital(load))}: the rate over the cores</h2>", legend(of_load), over_cores(by_cores)]
        for cores, own in by_cores.items():
            name = escape(capital(load) + ("" if cores is None else " on 1 core" if cores == 1 else f" on {cores} cores"))
            parts += [f"<h2>{name}</h2>" if len(loads) > 1 or len(by_cores) > 1 else f"<p><b>{name}.</b></p>", *section(own)]
    parts += ["<h2>The hosts</h2>", *map(hosts, documents), METHOD]
    head = f'<meta charset="utf-8"><meta name="viewport" content="width=device-width"><title>{title}</title><style>{STYLE}</style>'
    return f'<!doctype html>\n<html lang="en"><head>{head}</head><body>\n' + "\n".join(parts) + "</body></html>\n"


def summary(document: Json) -> str:
    def named(role: str) -> str:
        return ", ".join(host["name"] for host in document["hosts"] if role in host["roles"])

    brokers = next((f"Brokers on {named('brokers')}: {host['line']}. " for host in document["hosts"] if "brokers" in host["roles"]), "")
    return f"{brokers}Clients on {named('clients')}. {document['machine']['date'][:16]}."


def section(results: Sequence[Result]) -> list[str]:
    figures = scores.figures_of(results)
    rivals = scores.rivals_of(results)
    parts = [*map(warning, caveats(results, figures)), '<div class="cards">', *(card(*pair, figures) for pair in rivals), "</div>"]
    parts += [score_table(results, figures), f'<p class="note">{footnote(results)}</p>']
    if rivals:
        parts += ["<h2>Where Kafka wins</h2>", losses(results, figures)]
    curves = "A solid curve is the p99, and a dashed one the median. A cross is a rate that was not carried."
    parts += ["<h2>Latency and CPU time over the rate</h2>", legend(results), f'<p class="note">{curves}</p>']
    settings = scores.settings_of(results)
    for setting, found in settings.items():
        series = {it.colour: it.steps(setting) for it in results}
        charts = [plots.latency_over_rate(series, found["bound_ms"]), plots.cpu_over_rate(series)]
        parts += [f"<h3>{escape(found['title'])}</h3>", '<div class="charts">', *(f"<figure>{chart}</figure>" for chart in charts if chart), "</div>"]
    full = ([label(result), *(limits(result, setting) for setting in settings)] for result in results)
    parts += ["<h2>What was full</h2>", '<p class="note">At the lowest rate that missed.</p>']
    parts.append(table(["", *(escape(found["title"]) for found in settings.values())], full))
    return [*parts, "<h2>All settings and steps</h2>", *map(details, results)]


def caveats(results: Sequence[Result], figures: Sequence[Figure]) -> list[str]:
    kinds = {kind for result in results for setting in scores.settings_of(results) for kind in result.limits(setting)}
    found = []
    if any(figure.doubted for figure in figures):
        causes = ", ".join(LIMITS[kind][0].lower() + LIMITS[kind][1:] for kind in scores.OUTSIDE if kind in kinds)
        found.append(f"The figures with * are not what these servers can do. They were limited by: {causes}.")
    setup = results[0].samples[0]["searches"][0]["setup"]
    if {it["host"] for it in setup["brokers"]} & {it["host"] for it in setup["client_cpus"]}:
        found.append("The clients ran on the brokers' hosts. Flowstone answers such clients by another path than remote ones.")
    return found


def card(title: str, ours: Result, theirs: Result, figures: Sequence[Figure]) -> str:
    """Each factor is the range over the client settings, so no favourable one stands alone."""

    def pairs(key: str) -> list[tuple[float, float]]:
        values = [(it.value(ours), it.value(theirs)) for it in figures if it.key == key]
        return [(our, their) for our, their in values if our is not None and their]

    def factors(key: str, scale: int, form: str, unit: str) -> str:
        values = [scale * our / their for our, their in pairs(key)]
        mark = "*" if any(result in it.doubted for it in figures if it.key == key for result in (ours, theirs)) else ""
        return "&ndash;".join(dict.fromkeys(format(value, form) for value in (min(values), max(values)))) + unit + mark

    lines = [f"<b>{factors('rate', 1, '.1f', ' &times;')}</b>Kafka's sustained rate" if pairs("rate") else "Kafka met the bound at no rate"]
    if pairs("cpu"):
        lines.append(f"<b>{factors('cpu', 100, '.0f', ' %')}</b>of Kafka's CPU time")
    lines += [f"<b>{our:.1f} s</b>gap after a kill; Kafka: {their:.1f} s" for our, their in pairs("kill")]
    told = "".join(f"<p>{line}</p>" for line in lines)
    return f'<div class="card"><h3>{title}</h3><small>{escape(ours.name)}, over the settings below</small>{told}</div>'


def score_table(results: Sequence[Result], figures: Sequence[Figure]) -> str:
    heads = "".join(f"<th>{label(it)}<br><small>{escape(it.durability)}</small></th>" for it in results)
    notes = {found["title"]: load_of(found["setup"]) for found in scores.settings_of(results).values()} | {"Consumers catch up": backlog_of(results)}
    rows = [f"<tr><th></th>{heads}</tr>"]
    for group in dict.fromkeys(figure.group for figure in figures):
        rows.append(f'<tr class="group"><td colspan="{len(results) + 1}">{escape(group)} &ensp;<small>{escape(notes.get(group, ""))}</small></td></tr>')
        for figure in (it for it in figures if it.group == group):
            cells = "".join(score(figure, result, results) for result in results)
            rows.append(f"<tr><td>{escape(figure.title)} <small>{'&uarr;' if figure.more_is_better else '&darr;'}</small></td>{cells}</tr>")
    return '<div class="table"><table class="scores">' + "\n".join(rows) + "</table></div>"


def score(figure: Figure, result: Result, results: Sequence[Result]) -> str:
    if (value := figure.value(result)) is None:
        return "<td><small>&ndash;</small></td>"
    longest = max(figure.value(it) or 0 for it in results) or 1
    is_lost = any(figure.is_lost(ours, theirs) for _, ours, theirs in scores.rivals_of(results) if ours is result)
    rounds = figure.rounds[result]
    spread = f"<small>{min(rounds):,.{figure.digits}f} to {max(rounds):,.{figure.digits}f}</small>" if len(rounds) > 1 else ""
    bar = f'<div class="bar" style="width:{100 * value / longest:.0f}%;background:{result.colour}"></div>'
    text = f"<b>{value:,.{figure.digits}f}{'*' if result in figure.doubted else ''}</b> <small>{figure.unit}</small>"
    return f'<td class="{"lost" if is_lost else ""}">{text}{bar}{spread}</td>'


def load_of(setup: Json) -> str:
    return ", ".join([*setup["producer"][:2], f"{setup['partitions']} partitions", f"{setup['clients']} producers", *(["TLS"] if setup["has_tls"] else [])])


def backlog_of(results: Sequence[Result]) -> str:
    found = [it.samples[0]["catch_up"] for it in results if "catch_up" in it.samples[0]]
    if not found:
        return ""
    shares = ", ".join(f"{it['from_drives']:.0%}" for it in found)
    return f"a backlog of {found[0]['gb']:.2f} GB beside {found[0]['rate']:,} records/s. Read from the drives, by column: {shares}"


def footnote(results: Sequence[Result]) -> str:
    rounds = " or ".join(map(str, sorted({len(it.samples) for it in results})))
    figures = "Each figure is from one round." if rounds == "1" else f"Each figure is the median of {rounds} rounds."
    lost = " <mark>A shaded figure</mark> loses to Kafka with the same promise, or with its defaults." if scores.rivals_of(results) else ""
    return f"&uarr; More is better. &darr; Less is better. {figures} A dash is a rate that was not carried, or not measured.{lost}"


def losses(results: Sequence[Result], figures: Sequence[Figure]) -> str:
    rivals = scores.rivals_of(results)

    def cell(figure: Figure, ours: Result, theirs: Result) -> str:
        if not figure.is_lost(ours, theirs):
            return ""
        their, our = (f"{figure.value(it):,.{figure.digits}f}" for it in (theirs, ours))
        return f"<b>{their}</b> <small>against</small> {our} <small>{figure.unit}</small>"

    rows = [[f"{escape(it.title)}<br><small>{escape(it.group)}</small>", *(cell(it, ours, theirs) for _, ours, theirs in rivals)] for it in figures]
    lost = [row for row in rows if any(row[1:])]
    return table(["", *(title for title, _, _ in rivals)], lost) if lost else "<p>In no row of this run.</p>"


def limits(result: Result, setting: str) -> str:
    return "<br>".join(f"<b>{LIMITS[kind]}.</b> <small>{escape(evidence)}</small>" for kind, evidence in result.limits(setting).items())


def over_cores(by_cores: dict[int | None, list[Result]]) -> str:
    bars = {str(count): [plots.Bar(it.colour, [sample["rate"] for sample in it.samples]) for it in own] for count, own in by_cores.items()}
    return f"<figure>{plots.rate_over_cores(bars)}</figure>"


def details(result: Result) -> str:
    def cpus(places: Iterable[Json]) -> str:
        return "; ".join(f"{it['host']}: {','.join(map(str, it['cpus']))}" for it in places)

    setup = result.samples[0]["searches"][0]["setup"]
    lines = [setup["version"], f"Topic: {setup['replicas']} replicas, {', '.join(f'{key}={value}' for key, value in setup['topic'].items())}"]
    if brokers := setup["brokers"]:
        memory = f"{brokers[0]['memory_bytes'] / 2**30:.1f} GiB"
        is_limited = all(it["has_memory_limit"] for it in brokers)
        limit = "is the limit of a broker with its page cache" if is_limited else "sizes a broker. A host permits no limit, so its page cache comes on top"
        lines += [f"The brokers' CPUs: {cpus(brokers)}", f"Memory: {memory} {limit}"]
    parts = [
        "<ul>",
        *(f"<li>{escape(line)}</li>" for line in lines),
        "</ul>",
        *(f"<pre>{escape(setup[it])}</pre>" for it in ("command", "properties") if it in setup),
    ]
    for setting, found in scores.settings_of([result]).items():
        own = found["setup"]
        load = f"{own['clients']} producers and consumers of {own['client']} on the CPUs {cpus(own['client_cpus'])}, with {', '.join(own['producer'])}"
        parts += [f"<h3>{escape(found['title'])}</h3>", f"<p>{escape(load)}. The warm-up took {own['warm_up_seconds']:.0f} s.</p>", steps(result, setting)]
    return f"<details><summary>{label(result)}</summary>{''.join(parts)}</details>"


def steps(result: Result, setting: str) -> str:
    def shown(value: float | None, form: str) -> str:
        return "" if value is None else format(value, form)

    def cells(step: Json) -> list[str]:
        is_paced = step["rate"] > 0
        usages = step["usages"]
        latencies = [shown(step[key] if is_paced else None, ",.1f") for key in ("p50_ms", "p99_ms", "p999_ms")]
        times = [shown(step[key], ",.1f") for key in ("us_per_record", "machine_us_per_record")]
        busy = [shown(max((it[role] for it in usages if it[role] is not None), default=None), ".0%") for role in ("broker", "client")]
        drive = max((drive["mb_s"] for it in usages for drive in it["drives"]), default=None)
        link = max((it["network"]["mb_s"] for it in usages if it["network"]), default=None)
        rates = [f"{step['rate']:,}" if is_paced else "no limit", f"{search.sustained(step):,.0f}", f"{step['seconds']:.0f}"]
        return [*rates, *latencies, *times, *busy, shown(drive, ",.0f"), shown(link, ",.0f"), escape(search.remark(step))]

    heads = ["round", "records/s", "carried", "s", "p50 ms", "p99 ms", "p99.9 ms", "process µs/record", "with the kernel", "busiest broker"]
    heads += ["busiest client", "fullest drive MB/s", "fullest link MB/s", "remark"]
    rounds = enumerate(result.searches(setting), 1)
    return table(heads, ([str(number), *cells(step)] for number, found in rounds for step in filter(None, [*found["steps"], found["saturated"]])))


def hosts(document: Json) -> str:
    def drives(host: Json) -> str:
        bare = [f"A bare writer reaches {it['bare_mb_s']:,.0f} MB/s." if it["bare_mb_s"] else "" for it in host["drives"]]
        return "<br>".join(f"{speed} <small>{escape(it['file_system'])}</small>" for speed, it in zip(bare, host["drives"], strict=True))

    rows = ([escape(host["name"]), " and ".join(host["roles"]), escape(host["line"]), drives(host)] for host in document["hosts"])
    repeat = f"<p>This command repeats the run, with commit {escape(document['machine']['commit'])}:</p><pre>{escape(document['command'])}</pre>"
    return table(["host", "runs", "machine", "drives"], rows) + repeat


def capital(text: str) -> str:
    return text[0].upper() + text[1:]


def warning(text: str) -> str:
    return f'<p class="warning">{escape(text)}</p>'


def label(result: Result) -> str:
    return f'<span><i style="background:{result.colour}"></i>{escape(result.name)}</span>'


def legend(results: Sequence[Result]) -> str:
    return f'<p class="legend">{" ".join(dict.fromkeys(map(label, results)))}</p>'


def table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    body = "".join("<tr>" + "".join(f"<td>{cell}</td>" for cell in row) + "</tr>\n" for row in rows)
    return '<div class="table"><table><tr>' + "".join(f"<th>{head}</th>" for head in heads) + f"</tr>\n{body}</table></div>"


def main() -> None:
    try:
        documents = [released.as_current(json.loads(Path(path).read_text())) for path in sys.argv[1:]]
    except (OSError, ValueError) as error:
        sys.exit(f"page.py needs the results.json of each run: {error}")
    if not documents or not all(scores.results_of([document]) for document in documents):
        sys.exit("Each file must be a results.json with a keyed row: page.py A/results.json B/results.json > report.html")
    sys.stdout.buffer.write(render(documents).encode())


if __name__ == "__main__":
    main()
