"""`flowstone console` shows the cluster, and only to those who may see it."""

import html
import json
import os
import re
import shutil
import signal
import subprocess
import time
from contextlib import ExitStack
from urllib.parse import quote, urljoin

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from harness import browser
from harness.broker import Kafka, chosen
from harness.command import Command
from harness.console import console, get, link, shows
from harness.dev_cluster import dev_cluster
from harness.mirror import Mirror
from harness.site import Site
from harness.until import until

MARKUP = "<script>document.title='run'</script><img src=x onerror=\"document.title='run'\">"
ESCAPED = "&lt;script&gt;document.title='run'&lt;/script&gt;&lt;img src=x"
HOUR_MS = 3_600_000

needs_chromium = pytest.mark.skipif(not shutil.which("chromium"), reason="needs `setup.sh chromium`")


@pytest.fixture
def marked(broker, name):
    """The console, a topic and a group. The group has read one of three records. The next one is two hours old."""
    flowstone, group = Command(broker.bootstrap), f"{name}{MARKUP}\u202e"
    flowstone(f"topics create {name} -p 2 --timeout 60s")
    producer = Producer({"bootstrap.servers": broker.bootstrap})
    for hours in (3, 2, 1):
        producer.produce(name, MARKUP, MARKUP, partition=0, headers={MARKUP: b"\xff"}, timestamp=int(time.time() * 1000) - hours * HOUR_MS)
    assert producer.flush(120) == 0
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": group})
    consumer.commit(offsets=[TopicPartition(name, 0, 1)], asynchronous=False)
    consumer.close()
    with console(flowstone) as url:
        yield url, name, group


def pages(url, topic, group):
    names = [f"groups?filter={topic}", f"group?name={quote(group)}", f"records?topic={topic}", f"topics?filter={quote(MARKUP)}"]
    return [url + it for it in [*names, f"search?name={topic}&text=onerror", f"clients?name={topic}"]]


def test_pages_show_lag_in_time_and_markup_as_text(marked):
    url, topic, group = marked
    shows(url, "Brokers that serve", "1 of 1")
    shows(f"{url}topics?filter={topic}", f"topic?name={topic}", "in sync")
    shows(f"{url}topic?name={topic}", f"records?topic={topic}&amp;partition=1")
    shows(f"{url}groups?filter={topic}", "No consumers", ">2 h ")
    assert shows(f"{url}records?topic={topic}&offset=1", "0xff").count(ESCAPED) == 6
    for page in pages(url, topic, group):
        assert "<script" not in shows(page, ESCAPED)
    for page in [url, *pages(url, topic, group)]:
        assert "\u202e" not in shows(page)
    shows(f"{url}groups?filter={topic}", r"\u{202e}")
    shows(f"{url}topic?name=missing", "UNKNOWN_TOPIC_OR_PARTITION")
    assert get(f"{url}other")[0] == 404


@pytest.mark.skipif(chosen() is Kafka, reason="Apache Kafka does not tell its counters")
def test_the_first_page_shows_the_traffic_and_the_busiest_topics(new_broker):
    flowstone = Command(new_broker().start().bootstrap, "--timeout", "120s")
    for topic in ("idle", "written", "read"):
        flowstone(f"topics create {topic}")
    assert flowstone.run("produce read", ("x" * 10_000 + "\n") * 100).returncode == 0

    def busiest():
        assert flowstone.run("produce written", "a\n").returncode == 0
        assert flowstone.run("consume read --from beginning -n 100").returncode == 0
        rows = re.findall(r'<td><a href="topic\?name=(\w+)">\w+</a></td>((?:<td class="n">[^<]*</td>){4})', get(url)[1])
        has_traffic = [(topic, [it not in ("0/s", "0 B/s", "\u2013") for it in re.findall(r'"n">([^<]*)', cells)]) for topic, cells in rows]
        return has_traffic == [("read", [False, False, True, True]), ("written", [True, True, False, False])]

    with console(flowstone) as url:
        until(busiest)


def test_a_topic_has_a_search_and_effective_configs(marked):
    url, topic, _ = marked
    for query, count in {f"key={quote(MARKUP)}": 3, "key=script": 0, "text=Script": 0, "from=-150m": 2, "from=-150m&until=-90m": 1, "from=-1m": 0}.items():
        shows(f"{url}search?name={topic}&{query}", f"<b>{count} match", "The search is complete")
    shows(f"{url}search?name={topic}&from=noon", "noon is not a time")
    shows(f"{url}search?name={topic}&text=&next=x", "This link is damaged")
    shows(f"{url}configs?name={topic}", "retention.ms", "default")
    shows(f"{url}broker?id=1", "process.roles")


def test_the_search_finds_json_as_the_page_shows_it(broker, name):
    flowstone = Command(broker.bootstrap, "--timeout", "60s")
    flowstone(f"topics create {name} -p 1")
    record = {"value": json.dumps({"city": "K\u00f6ln", "id": 4711}, separators=(",", ":")), "headers": [{"name": "trace", "value": "a7"}]}
    assert flowstone.run(f"produce {name} -f json", json.dumps(record)).returncode == 0
    with console(flowstone) as url:
        for text, count in {"K\u00f6ln": 1, r"K\u00f6ln": 1, '"id": 4711': 1, "trace=a7": 1, "47 11": 0}.items():
            assert f"<b>{count} match" in shows(f"{url}search?name={name}&text={quote(text)}", "The search is complete"), text
        shows(f"{url}records?topic={name}", "K\u00f6ln")


def test_a_container_may_serve_the_token_without_tls(broker):
    flowstone = Command(broker.bootstrap)
    with console(flowstone, "--allow-plaintext", listen="0.0.0.0:0") as url:
        assert url.startswith("http://localhost:")
        shows(url, "Brokers that serve")
        assert get(url.rsplit("/", 2)[0])[0] == 403
    assert "cannot be used with" in flowstone.fails("console --allow-plaintext --tls-config b", 2)


def test_the_token_is_needed_and_other_addresses_need_tls(broker):
    flowstone = Command(broker.bootstrap)
    with console(flowstone) as url:
        root = url.rsplit("/", 2)[0]
        assert [get(other)[0] for other in (root, f"{root}/topics", f"{root}//topics", f"{url[:-2]}/")] == [403] * 4
    assert "needs --tls-config" in flowstone.fails("console --listen 0.0.0.0:0", 2)
    assert "needs --command-config" in flowstone.fails("console --tls-config tls.properties", 2)


def in_browser(page, folder, *options):
    """The document, once Chromium has loaded the page."""
    words = ["chromium", *browser.options(folder), *options, "--dump-dom", page]
    return subprocess.run(words, capture_output=True, text=True, check=True).stdout


def load_seconds(page, folder):
    """The document, and the time from the start of the navigation to the end of the load event, by Chromium's trace."""
    trace = folder / "trace.json"
    document = in_browser(page, folder, "--trace-startup=blink.user_timing", "--trace-startup-format=json", f"--trace-startup-file={trace}")
    events = json.loads(trace.read_text())["traceEvents"]
    start = next(it["ts"] for it in events if it["name"] == "navigationStart" and it["args"].get("data", {}).get("documentLoaderURL") == page)
    return document, (max(it["ts"] for it in events if it["name"] == "loadEventEnd") - start) / 1e6


@pytest.mark.whole
@needs_chromium
def test_a_browser_runs_no_markup(marked, tmp_path):
    for page in (marked[0], *pages(*marked)):
        document = in_browser(page, tmp_path)
        assert " - Flowstone</title>" in document
        assert "&lt;script&gt;" in document
        assert "<img" not in document.replace('value="<', "")


@pytest.mark.whole
@needs_chromium
def test_a_browser_searches_a_million_records(new_broker, tmp_path):
    broker = new_broker().start()
    flowstone = Command(broker.bootstrap)
    flowstone("topics create orders -p 6 --timeout 60s")
    note, marked = json.dumps(MARKUP), range(7, 1_000_000, 16_000)
    lines = "".join(f'order-{at}|{{"id":{at},"note":{note if at in marked else "null"}}}\n' for at in range(1_000_000))
    subprocess.run(["kcat", "-b", broker.bootstrap, "-P", "-t", "orders", "-K", "|"], input=lines, text=True, check=True)
    with console(flowstone) as url:
        found, links = [], [f"search?name=orders&text={quote('<script>')}"]
        while links:
            document = in_browser(url + html.unescape(links[0]), tmp_path)
            assert " - Flowstone</title>" in document
            assert "<img" not in document
            found += map(int, re.findall(r'\n  "id": (\d+),\n  "note": "<mark>&lt;script', document))
            links = re.findall(r'href="([^"]+)">Continue', document)
        assert "The search is complete" in document
        assert sorted(found) == list(marked)


@pytest.mark.whole
@pytest.mark.skipif(chosen() is Kafka, reason="the cluster is Flowstone's")
def test_a_move_and_the_acls_of_a_topic_are_shown(tmp_path):
    acls = ["--set=authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer", "--set=super.users=User:ANONYMOUS"]
    with dev_cluster(tmp_path, *acls) as (addresses, _), console(flowstone := Command(addresses, "--timeout", "120s")) as url:
        flowstone("topics create orders --replica-assignment 1")
        assert flowstone.run("produce orders", ("x" * 10_000 + "\n") * 2000).returncode == 0
        flowstone("acls add --principal User:other --operation Read --topic ord")
        flowstone("acls add --principal User:shop --operation Read --topic ord --prefixed")
        assert "User:other" not in shows(f"{url}clients?name=orders", "User:shop", "flowstone-cli")
        flowstone("partitions move orders --replicas 2 --throttle 10kB --yes")
        shows(f"{url}moves", "Moves in progress: 1", "<td>1</td><td>2</td>", " of 20.0 MB", ">10.0 kB/s<", 'http-equiv="refresh"')
        until(lambda: re.search(r'B/s</td><td class="n">10.0 kB/s', get(f"{url}moves")[1]), what="the rate")
        assert "down or slow" not in shows(url, "A move copies them to new replicas")


@pytest.mark.skipif(chosen() is Kafka, reason="the cluster is Flowstone's")
def test_an_outage_names_all_brokers_and_no_other_address(tmp_path):
    with ExitStack() as stack:
        with dev_cluster(tmp_path) as (addresses, _):
            url = stack.enter_context(console(Command(addresses.split(",")[0])))
            opened = link(shows(url, "3 of 3"), r"Show the checks that pass: \d+")
            shows(urljoin(url, opened), "leaders: each partition has one", 'http-equiv="refresh"')
        assert "-b HOST" not in shows(url, *addresses.split(","), "Start the brokers")


@pytest.mark.timing
@pytest.mark.skipif(chosen() is Kafka, reason="the cluster is Flowstone's")
@pytest.mark.parametrize("paused", [[1], [2], [3], [1, 2]])
def test_the_first_page_takes_under_three_seconds_with_paused_brokers(tmp_path, paused):
    with dev_cluster(tmp_path) as (addresses, _), console(flowstone := Command(addresses)) as url:
        flowstone("topics create orders -p 3")
        flowstone.run("produce orders", "a\nb\n")
        flowstone.run("consume orders --group billing --from beginning -n 1")
        shows(url, "3 of 3", '<a href="group?name=billing">')
        pids = [int((tmp_path / f"node{node}/pid").read_text()) for node in paused]
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        try:
            for _ in range(5):
                began = time.monotonic()
                assert f"{3 - len(paused)} of 3" in get(url)[1]
                took = time.monotonic() - began
                print(f"{took:.2f} s")
                assert took < 3
            # A new console knows only its bootstrap broker.
            running = next(it for node, it in enumerate(addresses.split(","), 1) if node not in paused)
            with console(Command(running)) as new:
                began = time.monotonic()
                assert f"{3 - len(paused)} of 3" in get(new)[1]
                assert time.monotonic() - began < 3
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)


@pytest.mark.whole
@pytest.mark.skipif(chosen() is Kafka, reason="the nodes of a site are Flowstone's")
def test_the_first_page_names_a_lost_broker_and_a_lost_quorum(run_folder, name):
    site = Site(run_folder / name, None, ["controller", "broker", "broker"])
    try:
        site.set_up(list(site.hosts.values()))
        flowstone = Command(site.hosts[3].bootstrap)
        until(lambda: flowstone.run("topics create orders --replica-assignment 2,3 --if-not-exists").returncode == 0)
        with console(flowstone) as url:
            shows(url, "2 of 2")
            site.hosts[3].kill()
            shows(url, '"broker?id=3">broker 3</a> is fenced', '"topic?name=orders">orders-1<', "1 of 2")
            site.hosts[1].kill()
            shows(url, "no controller is active")
    finally:
        site.close()


@pytest.mark.skipif(chosen() is Kafka, reason="the mirror's target is Flowstone")
def test_the_page_of_mirrors_shows_what_is_not_copied_yet(broker, new_broker, name, tmp_path):
    source, target = Command(broker.bootstrap), new_broker().start()
    source(f"topics create {name} -p 2 --timeout 60s")
    assert source.run(f"produce {name} --timeout 60s", "a\nb\nc\n").returncode == 0
    clusters = {"a": {"bootstrap.servers": broker.bootstrap}, "b": {"bootstrap.servers": target.bootstrap}}
    mirror = Mirror(tmp_path / "mm2.properties", clusters, {"a->b.enabled": "true", "a->b.topics": name})
    with console(source, "--mirror-config", str(mirror.file)) as url:
        shows(f"{url}mirrors?filter={name}", f"<td>a-&gt;b</td><td><mark>{name}</mark></td>", ">new<", "<b>3</b>")
        mirror.file.unlink()
        shows(f"{url}mirrors", "mm2.properties", "finding wrong")
    assert "cannot be used with" in source.fails("console --mirror-config a --tls-config b", 2)


@pytest.mark.timing
@pytest.mark.timeout(600)
@needs_chromium
def test_pages_of_10_000_partitions_take_under_two_seconds_in_a_browser(new_broker, tmp_path):
    flowstone = Command(new_broker().start().bootstrap, "--timeout", "300s")
    for number in range(10):
        flowstone(f"topics create wide-{number} -p 1000")
    until(lambda: sum(row["partitions"] for row in flowstone("cluster log-dirs")) == 10_000, 300)
    flowstone("groups reset-offsets reader --topic wide-9 --to-offset 0 --execute")
    with_offsets = sum(row["partitions"] for row in flowstone("cluster log-dirs"))
    with console(flowstone) as url:
        pages = {"": f"{with_offsets:,}", "topics": "wide-9", "topic?name=wide-9&page=10": "901 to 1,000", "groups": "Lag in time"}
        for page, text in pages.items():
            document, took = load_seconds(url + page, tmp_path)
            assert text in document
            print(f"/{page}: {took:.2f} s")
            assert took < 2, page
