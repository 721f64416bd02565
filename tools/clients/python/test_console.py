"""`flowstone console` shows the cluster, and only to those who may see it."""

import shutil
import subprocess
import time
from urllib.parse import quote

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from harness.broker import Kafka, chosen
from harness.command import Command
from harness.console import console, get
from harness.site import Site
from harness.until import until

MARKUP = "<script>document.title='run'</script><img src=x onerror=\"document.title='run'\">"
ESCAPED = "&lt;script&gt;document.title='run'&lt;/script&gt;&lt;img src=x"
HOUR_MS = 3_600_000


@pytest.fixture
def marked(broker, name):
    """The console, a topic and a group. The group has read one of three records. The next one is two hours old."""
    flowstone, group = Command(broker.bootstrap), f"{name}{MARKUP}"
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


def shows(url, *texts):
    """Waits for a page with these texts: the console gives a busy broker two seconds."""
    return until(lambda: (page := get(url)[1]) and all(text in page for text in texts) and page, what=f"{texts} at {url}")


def pages(url, topic, group):
    return [f"{url}groups?filter={topic}", f"{url}group?name={quote(group)}", f"{url}records?topic={topic}", f"{url}topics?filter={quote(MARKUP)}"]


def test_pages_show_lag_in_time_and_markup_as_text(marked):
    url, topic, group = marked
    shows(url, "Brokers that serve", "1 of 1")
    shows(f"{url}topics?filter={topic}", f"topic?name={topic}", "in sync")
    shows(f"{url}topic?name={topic}", f"records?topic={topic}&amp;partition=1")
    shows(f"{url}groups?filter={topic}", "No consumers", ">2 h ")
    assert shows(f"{url}records?topic={topic}&offset=1", r"\xff").count(ESCAPED) == 6
    for page in pages(url, topic, group):
        assert "<script" not in shows(page, ESCAPED)
    shows(f"{url}topic?name=missing", "UNKNOWN_TOPIC_OR_PARTITION")
    assert get(f"{url}other")[0] == 404


def test_the_token_is_needed_and_other_addresses_need_tls(broker):
    flowstone = Command(broker.bootstrap)
    with console(flowstone) as url:
        root = url.rsplit("/", 2)[0]
        assert [get(other)[0] for other in (root, f"{root}/topics", f"{root}//topics", f"{url[:-2]}/")] == [403] * 4
    assert "needs --tls-config" in flowstone.fails("console --listen 0.0.0.0:0", 2)
    assert "needs --command-config" in flowstone.fails("console --tls-config tls.properties", 2)


@pytest.mark.whole
@pytest.mark.skipif(not shutil.which("chromium"), reason="needs Debian's package chromium")
def test_a_browser_runs_no_markup(marked, tmp_path):
    quiet = ["--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-quic", "--disable-gpu"]
    as_root = ["--no-sandbox"] if tmp_path.stat().st_uid == 0 else []
    for page in pages(*marked)[1:3]:
        words = ["chromium", "--headless", *quiet, *as_root, f"--user-data-dir={tmp_path}", "--dump-dom", page]
        document = subprocess.run(words, capture_output=True, text=True, check=True).stdout
        assert " - Flowstone</title>" in document
        assert "&lt;script&gt;" in document
        assert "<img" not in document.replace('value="<', "")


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
            shows(url, "broker 3 is fenced", "orders-1", "1 of 2")
            site.hosts[1].kill()
            shows(url, "no controller is active")
    finally:
        site.close()


@pytest.mark.timing
@pytest.mark.timeout(600)
def test_pages_of_10_000_partitions_take_under_two_seconds(new_broker):
    flowstone = Command(new_broker().start().bootstrap, "--timeout", "300s")
    for number in range(10):
        flowstone(f"topics create wide-{number} -p 1000")
    until(lambda: sum(row["partitions"] for row in flowstone("cluster log-dirs")) == 10_000, 300)
    with console(flowstone) as url:
        for page in ("", "topics", "topic?name=wide-9&page=10", "groups"):
            began = time.monotonic()
            assert get(url + page)[0] == 200
            took = time.monotonic() - began
            print(f"/{page}: {took:.2f} s")
            assert took < 2, page
