"""The decisions of the keyed rows, with made-up machines and brokers: who gets which CPU, the search, the limit, and the page."""

import json
import runpy
from dataclasses import replace
from html.parser import HTMLParser
from pathlib import Path
from types import SimpleNamespace

import places  # noqa: F401 (makes tools/testing/clients/harness importable)

# isort: split
import brokers
import keyed
import page
import pytest
import search
import stepper
import topology
from limits import Drive, Network, Usage, limits_of
from search import Step

BOUND_MS = 50
# The numbers of a core's two CPUs, and its NUMA node.
LAYOUTS = {
    "siblings far apart": lambda core: ((core, core + 64), core // 32),
    "siblings side by side": lambda core: ((2 * core, 2 * core + 1), core // 32),
    "nodes in turn": lambda core: ((core, core + 64), core % 2),
}


def sysfs_of(folder, cores):
    for cpus, node in cores:
        for cpu in cpus:
            (folder / f"cpu{cpu}/topology").mkdir(parents=True)
            (folder / f"cpu{cpu}/node{node}").mkdir()
            (folder / f"cpu{cpu}/topology/thread_siblings_list").write_text(",".join(map(str, cpus)) + "\n")
    return folder


@pytest.mark.parametrize("layout", LAYOUTS.values(), ids=LAYOUTS)
def test_a_server_with_smt_and_two_numa_nodes_is_divided_by_whole_cores(tmp_path, layout):
    cores = topology.read(range(128), sysfs_of(tmp_path, map(layout, range(64))))
    core_of = {cpu: core for core in range(64) for cpu in layout(core)[0]}
    assert topology.counts(len(cores), 1) == [1, 2, 4, 8, 16, 32, 48]
    assert topology.counts(len(cores), 3) == [1, 3, 6, 12, 24, 48]
    for broker_count, count in [(1, count) for count in (1, 2, 32, 48, 63)] + [(3, count) for count in (3, 24, 48)]:
        allotment = topology.allot(cores, count, broker_count)
        groups = [*allotment.brokers, allotment.clients]
        assert sorted(cpu for cpus in groups for cpu in cpus) == list(range(128)), "each CPU has one user"
        for cpus in groups:
            half = len(cpus) // 2
            assert [core_of[cpu] for cpu in cpus[:half]] == [core_of[cpu] for cpu in cpus[half:]], "siblings stay together, and come last"
        for cpus in allotment.brokers:
            assert len(cpus) == 2 * count // broker_count
            assert len({layout(core_of[cpu])[1] for cpu in cpus}) == (1 if len(cpus) <= 64 else 2), "a broker spans nodes only if it must"
        assert layout(core_of[allotment.clients[0]])[1] == 1


def test_only_the_allowed_cpus_are_used(tmp_path):
    sysfs = sysfs_of(tmp_path, map(LAYOUTS["siblings far apart"], range(64)))
    assert topology.allot(topology.read([40, 104, 41, 2], sysfs), 2, 1) == topology.Allotment([[2, 40, 104]], [41])


def test_small_machines(tmp_path):
    assert [topology.counts(cores, 1) for cores in (1, 2, 4, 8)] == [[1], [1], [1, 2, 3], [1, 2, 4, 6]]
    assert [topology.counts(cores, 3) for cores in (2, 4)] == [[1], [1, 3]]
    assert topology.allot(topology.read([0, 1], tmp_path), 1, 3) == topology.Allotment([[0]] * 3, [1]), "sysfs tells nothing"
    one_core = sysfs_of(tmp_path, [((0, 1), 0)])
    assert topology.allot(topology.read([0, 1], one_core), 1, 1) == topology.Allotment([[0]], [1])
    assert topology.allot(topology.read([0], one_core), 1, 1) == topology.Allotment([[0]], [0])


def test_drives_are_divided_or_shared():
    assert [topology.split(drives, 3) for drives in ("a", "ab", "abcdef")] == [[["a"]] * 3, [["a"], ["b"], ["a"]], ["ab", "cd", "ef"]]


def test_both_brokers_are_sized_for_their_cpus():
    def sized(side, cpu_count):
        return keyed.sized(brokers.SIDES[side].kind, range(cpu_count), [Path("/a"), Path("/b")], 1, 128 << 30)

    threads = ("num.network.threads", "num.io.threads", "num.replica.fetchers")
    assert [sized("kafka", 1).settings[key] for key in threads] == ["3", "8", "1"], "Kafka's defaults"
    assert [sized("kafka", 64).settings[key] for key in threads] == ["32", "64", "16"]
    assert (sized("kafka", 64).heap, sized("flowstone", 64).settings["flowstone.shards"]) == ("6144M", "64")
    for side in "flowstone", "kafka":
        assert (sized(side, 64).cpu_list, sized(side, 64).settings["log.dirs"]) == (list(range(64)), "/a,/b")


def searched(knee, capacity, paused=()):
    """The steps with a broker that meets the bound up to `knee`, except in the steps with the numbers in `paused`."""
    steps = []
    while rate := search.next_rate(steps, 2000, BOUND_MS):
        is_paused = len(steps) in paused
        p99_ms = 10 * BOUND_MS if is_paused else BOUND_MS * rate / knee
        usage = Usage(client=0.3, broker=0.95)
        steps.append(Step(rate, 10, min(rate, capacity), p99_ms / 5, p99_ms, p99_ms, is_paused or rate > capacity, None, 20, usage, limits_of(usage, 50, True)))
        assert len(steps) < 40
    return steps


@pytest.mark.parametrize("knee", [600, 1999, 2000, 6100, 60_000, 127_999, 9_000_000])
def test_the_search_ends_within_a_tenth_below_the_highest_rate(knee):
    for capacity in knee, 20 * knee:
        steps = searched(knee, capacity)
        good, missed = search.bracket(steps, BOUND_MS)
        assert good.rate <= knee < missed.rate <= 1.1 * good.rate
        assert [step.rate for step in steps].count(missed.rate) == 2
        assert max(step.rate for step in steps) > capacity, "the curve has its end"


def test_one_pause_does_not_change_the_result():
    usual = searched(60_000, 100_000)
    for number in range(len(usual)):
        good, _ = search.bracket(searched(60_000, 100_000, paused={number}), BOUND_MS)
        assert good.rate == search.bracket(usual, BOUND_MS)[0].rate


def test_the_overload_comes_after_the_result():
    rates = [step.rate for step in searched(60_000, 300_000)]
    assert rates[-3:] == [128_000, 256_000, 512_000]
    assert max(rates[:-3]) == 64_000


def test_a_broker_may_meet_the_bound_at_no_rate():
    good, missed = search.bracket(searched(1, 10_000), BOUND_MS)
    assert (good, missed.rate) == (None, 500)


def test_a_step_with_an_error_does_not_count():
    assert not Step(1000, p99_ms=1, failure="a replica has left the ISR").meets(BOUND_MS)


def test_quantiles_come_from_the_records_of_all_processes():
    def process(**answer):
        return SimpleNamespace(ask=lambda _order: answer)

    clients = stepper.Clients(2, [0, 1], stepper.Access())
    clients.processes = [process(end_to_end_us=[[1000, 980]]), process(end_to_end_us=[[1000, 5], [9000, 5], [70_000, 10]])]
    assert clients.latencies_ms(0.5, 0.99, 0.999) == [1, 9, 70]
    clients.processes = [process(end_to_end_us=[[2000, 100]], send_delay_us=[[0, 90], [500_000, 10]])]
    assert clients.latencies_ms(0.5, 0.99) == [2, 502], "a record that was sent late counts from when it was due"


IDLE = Usage(client=0.3, broker=0.4, broker_thread=0.5)
SSD = Drive("nvme0n1", mb_s=500, bare_mb_s=3000, busy=1.0, write_ms=0.2)
LAN = Network(link=0.3, round_trip_ms=0.2, lost=0.0)
REMOTE = Usage(client=0.3, network=LAN)


@pytest.mark.parametrize(
    ("usage", "waits_for_flush", "kinds"),
    [
        (replace(IDLE, broker=0.97, drives=(SSD,)), True, "broker"),
        (replace(IDLE, broker_thread=0.99), True, "broker"),
        (replace(IDLE, client=0.98), True, "client"),
        (replace(IDLE, client=0.98, broker=0.9), True, "client broker"),
        (replace(IDLE, drives=(SSD,)), True, "pauses"),
        (replace(IDLE, drives=(SSD, replace(SSD, mb_s=2800))), False, "drive"),
        (replace(IDLE, drives=(replace(SSD, write_ms=30, busy=0.2, bare_mb_s=None),)), True, "drive"),
        (replace(IDLE, drives=(replace(SSD, write_ms=30, busy=0.2),)), False, "pauses"),
        (replace(IDLE, drives=(replace(SSD, write_ms=30),)), False, "drive"),
        (replace(IDLE, others=0.2), True, "others"),
        (replace(IDLE, broker=1.0, is_compiling=True), False, "compilers broker"),
        (REMOTE, False, "cluster"),
        (replace(REMOTE, client=0.9), False, "client"),
        (replace(REMOTE, network=replace(LAN, link=0.95)), False, "network"),
        (replace(REMOTE, network=replace(LAN, link=None, round_trip_ms=40)), False, "network"),
        (replace(REMOTE, network=replace(LAN, lost=0.02)), False, "network"),
    ],
)
def test_the_limit(usage, waits_for_flush, kinds):
    assert [limit.kind for limit in limits_of(usage, BOUND_MS, waits_for_flush)] == kinds.split()


def sample(cores, knee, **usage):
    steps = [replace(step, limits=limits_of(replace(step.usage, **usage), BOUND_MS, True)) for step in searched(knee, 3000 + 2 * knee)]
    steps.append(Step(2 * steps[-1].rate + 10**3, failure="5 requests were refused"))
    setup = {"cluster": "a:9092", "client": "blast", "clients": 4, "client_cpus": [[1]], "partitions": 100, "replicas": 1, "warm_up_seconds": 120}
    return keyed.Search("keyed records", 1, cores=cores).sample(steps, replace(steps[0], rate=search.UNLIMITED), BOUND_MS, setup)


def document(*rows):
    entries = [{"side": side, "title": title, "durability": "flushed", "samples": samples} for side, title, samples in rows]
    return json.loads(json.dumps({"machine": {"line": "a machine"}, "options": {}, "rows": entries, "failures": []}))


class Parsed(HTMLParser):
    def __init__(self, *documents):
        super().__init__()
        self.tags = []
        self.attributes = set()
        self.text = ""
        self.feed(page.render(documents))

    def handle_starttag(self, tag, attrs):
        self.tags.append(tag)
        self.attributes |= {name for name, _ in attrs}

    def handle_data(self, data):
        self.text += data


def test_the_page_has_the_median_the_charts_and_the_limit_and_loads_nothing():
    parsed = Parsed(
        document(
            ("flowstone", "Flowstone", [sample(1, knee) for knee in (8000, 64_000, 32_000)]),
            ("flowstone", "Flowstone", [sample(2, 128_000, client=0.99)]),
            ("kafka", "Kafka", [sample(1, 4000)]),
            ("kafka", "Kafka", [sample(2, 1)]),
            ("kafka", "Kafka", [{"cpu_per_gb": 1}]),
        )
    )
    assert "Within a p99 of 50 ms on 2 cores, Flowstone carried 128,000* records/s, and Kafka met the bound at no rate." in parsed.text
    assert "32,0008,000 to 64,000" in parsed.text
    assert "other than the brokers' cores: the client." in parsed.text
    assert parsed.tags.count("svg") == 3, "the rate over the cores, and the latency for each number of cores"
    assert not {"script", "link", "img"} & set(parsed.tags)
    assert not {"src", "href"} & parsed.attributes


def test_two_runs_share_a_page_and_their_names_are_only_text():
    parsed = Parsed(*[document(("cluster", "<script>", [sample(None, knee)])) for knee in (4000, 16_000)])
    assert "<script>, run 1 carried 4,000 records/s, and <script>, run 2 carried 16,000" in parsed.text
    assert "script" not in parsed.tags


@pytest.fixture
def chosen(monkeypatch):
    """The rows and the brokers of a command line, on a machine with eight cores."""
    monkeypatch.setattr("os.environ", {})
    monkeypatch.setattr(keyed, "CORES", [topology.Core(0, (cpu,)) for cpu in range(8)])
    main = runpy.run_path(str(Path(__file__).with_name("__main__.py")))

    def choose(words):
        options = main["options_of"](words.split())
        return [row.name for row in main["rows_of"](options)], options.brokers

    return choose


def test_the_options_choose_the_rows(chosen):
    rows, sides = chosen("")
    assert {"keyed-c1", "keyed-c6", "keyed-rf3-c6"} <= set(rows)
    assert chosen("--rows keyed")[0] == ["keyed-c1", "keyed-c2", "keyed-c4", "keyed-c6"]
    assert "produce-16k" in rows
    assert not {"baseline", "cluster"} & set(sides)
    assert chosen("--rows produce-16k --brokers kafka") == (["produce-16k"], ["kafka"])
    assert chosen("--cores 4,1")[0] == ["keyed-c1", "keyed-c4"]
    assert chosen("--cluster a:9092") == (["keyed-rf3"], ["cluster"])


@pytest.mark.parametrize(
    "words",
    ["--cores 8", "--cores 0", "--p99-ms nan", "--drives /dev/null", "--brokers baseline", "--cluster a:1 --rows start", "--cluster a:1 --cluster-user u"],
)
def test_wrong_options_are_refused(chosen, words):
    with pytest.raises(SystemExit, match="2"):
        chosen(words)
