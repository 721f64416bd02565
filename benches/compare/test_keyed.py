"""The decisions of the keyed rows, with made-up machines and brokers: who gets which CPU, the search, the limit, and the page."""

import json
import runpy
from dataclasses import replace
from html.parser import HTMLParser
from pathlib import Path
from types import SimpleNamespace

import places  # noqa: F401 (makes tools/testing/clients/harness importable)

# isort: split
import agenda
import keyed
import nodes
import options
import page
import pytest
import released
import search
import stream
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


def server(name, cores=32, gib=256, drives=("/a", "/b")):
    return nodes.Machine(name, f"{name}.lan", [topology.Core(0, (cpu, cpu + cores)) for cpu in range(cores)], gib << 30, drives)


def keys_of(node, layout, **choices):
    return dict(line.split("=", 1) for line in nodes.properties(node, layout.nodes, **({"is_kafka": True, "has_tls": False} | choices)).splitlines())


def test_a_broker_gets_its_whole_host_and_listens_only_on_its_address():
    layout = nodes.lay_out([server(name) for name in "abcd"], [server("e", 4)], 3, None, None, 9000)
    assert (layout.cores, layout.client_cpus) == (128, {"e": list(range(8))})
    assert {(len(node.cpus), node.port, node.memory_bytes) for node in layout.nodes} == {(64, 9000, 32 << 30)}
    third, fourth = (keys_of(node, layout) for node in layout.nodes[2:])
    assert (third["listeners"], third["log.dirs"]) == ("BROKER://c.lan:9000,CONTROLLER://c.lan:9001", "/a/node-3/data,/b/node-3/data")
    assert (fourth["process.roles"], fourth["listeners"]) == ("broker", "BROKER://d.lan:9000")
    assert fourth["controller.quorum.voters"] == "1@a.lan:9001,2@b.lan:9001,3@c.lan:9001"
    assert [third[key] for key in ("num.network.threads", "num.io.threads", "num.replica.fetchers")] == ["32", "64", "16"]
    assert "-Xmx6144m" in nodes.commands(layout.nodes[0], None)[1]
    assert keys_of(layout.nodes[0], layout, is_kafka=False)["flowstone.memory.bytes"] == str((32 << 30) * 7 // 10)


def test_a_single_host_has_three_brokers_and_the_clients():
    host = replace(server("a", 4, 24, ["/größe"]), address="::1")
    layout = nodes.lay_out([host], [host], 3, None, None, 9000)
    assert [(node.cpus, node.port, node.memory_bytes >> 30) for node in layout.nodes] == [([0, 4], 9000, 2), ([1, 5], 9002, 2), ([2, 6], 9004, 2)]
    assert layout.client_cpus == {"a": [3, 7]}
    keys = keys_of(layout.nodes[1], layout, has_tls=True)
    assert (keys["advertised.listeners"], keys["listener.security.protocol.map"]) == ("BROKER://[::1]:9002", "BROKER:SSL,CONTROLLER:SSL")
    assert (keys["log.dirs"], keys["num.io.threads"]) == (r"/gr\u00f6\u00dfe/node-2/data", "8")
    for cores, memory_bytes in (4, None), (None, 9 << 30):
        with pytest.raises(ValueError, match="a has"):
            nodes.lay_out([host], [host], 3, cores, memory_bytes, 9000)


def step_of(rate, p99_ms, capacity=10**9):
    usages = (Usage("a", client=0.3, broker=0.95),)
    step = Step(rate, 10, min(rate, capacity), p99_ms / 5, p99_ms, p99_ms, rate > capacity, us_per_record=20, machine_us_per_record=25, usages=usages)
    return replace(step, limits=limits_of(usages, BOUND_MS, True))


def searched(knee, capacity, paused=(), rate_max=None):
    """The short steps with a broker that meets the bound up to `knee`, except in the steps with the numbers in `paused`."""
    steps = []
    while rate := search.next_rate(steps, 2000, BOUND_MS, rate_max):
        steps.append(step_of(rate, 10 * BOUND_MS, 0) if len(steps) in paused else step_of(rate, BOUND_MS * rate / knee, capacity))
        assert len(steps) < 40
    return steps


def held(steps, drive_rate=10**9):
    """Adds the long steps, in which the page cache cannot hide the speed of the drives."""
    while rate := search.next_held(steps, BOUND_MS):
        steps = [*steps, replace(step_of(rate, BOUND_MS), is_held=True, stored=drive_rate if rate > drive_rate else None)]
    return steps


def test_the_result_is_a_rate_that_the_drives_carry_for_long():
    short = searched(64_000, 100_000)
    assert [search.best(held(short, drive_rate), BOUND_MS).rate for drive_rate in (64_000, 60_000, 40_000)] == [64_000, 54_400, 32_000]
    assert search.best(short, BOUND_MS) is search.best(held(short, 1000), BOUND_MS) is None


@pytest.mark.parametrize(("knee", "kind"), [(64_000, "cap"), (4000, "broker")])
def test_no_step_exceeds_the_rate_limit(knee, kind):
    steps = held(searched(knee, 100_000, rate_max=5000))
    best = search.best(steps, BOUND_MS)
    assert (max(step.rate for step in steps), best.rate) == (5000, min(knee, 5000))
    assert [limit.kind for limit in search.limits_above(steps, best, BOUND_MS)] == [kind]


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


def test_the_consumers_can_fall_behind_within_any_step():
    assert [search.behind_seconds(*case) for case in ((10, 50), (10, 500), (0.6, 50), (10, 20_000))] == [1, 2, 0.3, 5]


def test_a_step_with_an_error_does_not_count():
    assert not Step(1000, p99_ms=1, failure="a replica has left the ISR").meets(BOUND_MS)


def test_quantiles_come_from_the_records_of_all_processes():
    def process(**answer):
        return SimpleNamespace(say=lambda _order: None, answer=lambda: answer | {"errors": 0})

    clients = stream.Clients(None, 2, {}, None)
    assert clients.groups_of({"d": [3, 4], "e": [7]}) == [("d", [3]), ("e", [7])]
    clients.processes = [process(end_to_end_us=[[1000, 980]]), process(end_to_end_us=[[1000, 5], [9000, 5], [70_000, 10]])]
    assert clients.latencies_ms(0.5, 0.99, 0.999) == [1, 9, 70]
    clients.processes = [process(end_to_end_us=[[2000, 100]], send_delay_us=[[0, 90], [500_000, 10]])]
    assert clients.latencies_ms(0.5, 0.99) == [2, 502], "a record that was sent late counts from when it was due"


IDLE = Usage("a", client=0.3, broker=0.4, broker_thread=0.5)
SSD = Drive("nvme0n1", mb_s=500, bare_mb_s=3000, busy=1.0, write_ms=0.2)
LAN = Network(mb_s=300, link=0.3, round_trip_ms=0.2, lost=0.0)
REMOTE = Usage("d", client=0.3, network=LAN)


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
    assert [limit.kind for limit in limits_of([usage], BOUND_MS, waits_for_flush)] == kinds.split()


def sample(cores, knee, gap_seconds=1, **usage):
    steps = held(searched(knee, 3000 + 2 * knee))
    steps = [replace(step, limits=limits_of([replace(step.usages[0], **usage)], BOUND_MS, True)) for step in steps]
    steps.append(Step(2 * max(step.rate for step in steps), failure="5 requests were refused"))
    load = {"client": "blast", "clients": 4, "client_cpus": [{"host": "d", "cpus": [1]}], "producer": ["linger.ms=5"], "partitions": 100, "has_tls": False}
    setup = load | {"version": "1.0", "replicas": 3, "topic": {}, "warm_up_seconds": 120, "brokers": [], "properties": "node.id=1"}
    found = keyed.outcome(steps, replace(steps[0], rate=search.UNLIMITED), BOUND_MS) | {"setting": "defaults", "title": "Defaults", "setup": setup}
    return keyed.sample("keyed records", cores, [found]) | {"kill": {"gap_seconds": gap_seconds}}


def document(*rows):
    entries = [{"side": side, "title": title, "durability": "flushed", "samples": samples} for side, title, samples in rows]
    hosts = [{"name": "<b>", "roles": ["brokers", "clients"], "line": "a machine", "drives": [{"file_system": "xfs", "bare_mb_s": None}]}]
    found = {"machine": {"date": "today", "commit": "1"}, "hosts": hosts, "command": "make bench", "rows": entries, "failures": []}
    return json.loads(json.dumps(found))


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
    one, two = parsed.text.split("Keyed records on ")[1:]
    assert "32,000 records/s8,000 to 64,000" in one
    assert "8.0 \N{MULTIPLICATION SIGN}Kafka's sustained rate" in one
    assert "128,000* records/s0 records/s" in two
    assert "They were limited by: the clients." in two
    assert "The broker's CPU. a: The broker's cores were 95% busy." in one
    assert "node.id=1" in one
    assert parsed.tags.count("svg") == 5, "the rate over the cores, and the latency and the CPU time for each number of cores"
    assert not {"script", "link", "img"} & set(parsed.tags)
    assert not {"src", "href"} & parsed.attributes


def test_the_page_names_each_row_in_which_kafka_wins():
    def losses(**sides):
        text = Parsed(document(*((side.replace("_", "-"), side, [found]) for side, found in sides.items()))).text
        return text.partition("Where Kafka wins")[2].partition("Latency and CPU time")[0]

    assert "In no row" in losses(flowstone=sample(1, 8000), kafka=sample(1, 8000))
    lost = losses(flowstone=sample(1, 8000), kafka_flush=sample(1, 4000, 0.5), flowstone_written=sample(1, 32_000), kafka=sample(1, 16_000))
    assert "within 50 msDefaults16,000 against 8,000 records/s\n" in lost
    assert "A broker is killed0.50 against 1.00 s\n" in lost
    assert "32,000" not in lost


def test_kafka_with_a_flush_does_not_choose_the_rate_at_which_costs_are_compared():
    sides = (("flowstone", 64_000), ("kafka", 16_000), ("kafka-flush", 1))
    text = Parsed(document(*((side, side, [sample(1, knee)]) for side, knee in sides))).text
    assert "CPU time/record at 32,000 records/s" in text
    assert "Kafka met the bound at no rate" in text


def test_two_runs_share_a_page_and_their_names_are_only_text():
    parsed = Parsed(*[document(("cluster", "<script>", [sample(None, knee)])) for knee in (4000, 16_000)])
    assert "<script>, run 1flushed<script>, run 2flushed" in parsed.text
    assert "4,000 records/s16,000 records/s" in parsed.text
    assert "Brokers on <b>" in parsed.text
    assert "script" not in parsed.tags


def test_a_run_of_version_0_4_0_shares_a_page_with_a_new_one():
    old = released.as_current(json.loads(Path(__file__).with_name("results-0.4.0.json").read_text()))
    parsed = Parsed(old, document(("flowstone", "Flowstone", [sample(1, 16_000)])))
    assert "Highest sustained rate, p99 within 50 ms ↑2,000 records/s" in parsed.text
    assert "Rate at saturation ↑9,000 records/s" in parsed.text
    assert "16,000 records/s" in parsed.text


@pytest.fixture
def chosen(monkeypatch):
    """The rows and the brokers of a command line, on a machine with eight cores."""
    monkeypatch.setattr("os.environ", {})
    monkeypatch.setattr(keyed, "CORES", [topology.Core(0, (cpu,)) for cpu in range(8)])
    main = runpy.run_path(str(Path(__file__).with_name("__main__.py")))

    def choose(words):
        given = options.options_of(words.split())
        return [row.name for row in main["rows_of"](given)], given.brokers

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
    assert [chosen(f"--hosts {hosts} --drives /only/there")[0] for hosts in ("a", "a,b", "a,b,c")] == [["keyed"], ["keyed"], ["keyed-rf3"]]


def test_the_default_run_on_hosts_has_four_sides_and_takes_about_an_hour(monkeypatch):
    monkeypatch.setattr("os.environ", {"HOSTS": "a, b, c", "CLIENTS": "d,e", "DRIVES": "/mnt/nvme"})
    main = runpy.run_path(str(Path(__file__).with_name("__main__.py")))
    given = options.options_of([])
    turns = main["turns_of"](given, main["rows_of"](given))
    assert [side.name for _, side, _ in turns] == ["flowstone", "flowstone-written", "kafka", "kafka-flush"]
    seconds = agenda.seconds_of_parts(given, turns)
    assert [name.split("/")[-1] for name in seconds] == ["defaults", "batched", "catch_up", "kill"] * 4
    assert 45 < sum(seconds.values()) / 60 < 75


@pytest.mark.parametrize(
    "words",
    [
        *("--cores 8", "--cores 0", "--p99-ms nan", "--drives /dev/null", "--brokers baseline", "--cluster a:1 --rows start"),
        *("--cluster a:1 --cluster-user u", "--cluster a:1 --hosts a", "--clients d", "--hosts a,ops@a", "--hosts a,,b", "--hosts a --drives relative"),
        *("--hosts a --rows start", "--hosts a,b --rows keyed-rf3", "--settings fast", "--tls yes", "--memory-gib 1", "--port 22"),
    ],
)
def test_wrong_options_are_refused(chosen, words):
    with pytest.raises(SystemExit, match="2"):
        chosen(words)


def test_the_page_names_what_a_host_lacked():
    found = document()
    found["hosts"][0]["lacks"] = ["io_uring is disabled."]
    assert "<b>: io_uring is disabled." in Parsed(found).text
