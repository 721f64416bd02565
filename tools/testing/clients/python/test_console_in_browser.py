"""A person's way through the console in Chromium. The screenshots stay in `screenshots/` of the run's folder."""

import json
import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest
from confluent_kafka import Producer, TopicPartition
from harness.broker import Broker
from harness.browser import Browser, browser
from harness.command import PATIENT, Command
from harness.console import console, shows
from harness.groups import commit, fill, member
from harness.until import HANG_SECONDS, until

TOPIC = "payments.card-authorizations.v2"
GROUP = "billing-invoice-writer"
SCREENS = {"desktop": (1280, 800), "phone": (390, 844)}
# The links in tables that take more than one line.
BROKEN_NAMES = "[...document.querySelectorAll('td a')].filter(it => it.offsetHeight > 30).map(it => it.textContent)"
VALUE_WIDTH = "document.querySelector('td[data-title=Value]').getBoundingClientRect().width"


def walk(tab: Browser, url: str, look: Callable[[str, str], None]) -> None:
    """From the overview to a lagging group, to its next record, and to a search."""
    tab.open(url)
    look("overview", f"{GROUP}: 8131 records behind")
    tab.follow("//a[starts-with(., 'Show the checks')]")
    tab.follow("//nav/a[.='Groups']")
    look("groups", "deleted unread")
    tab.follow("//th/a[.='Group']")
    tab.type("filter", "BILLING")
    tab.follow("//button")
    assert "sort=name" in tab.evaluate("location.search")
    tab.follow(f"//td/a[.='{GROUP}']")
    look("group", f"no commit in {TOPIC}-1")
    tab.follow("(//a[@title='Show the next records'])[last()]")
    look("records", "more headers")
    assert tab.evaluate(VALUE_WIDTH) > 300
    tab.follow("//a[contains(., 'more headers')]")
    look("record", "the last frame")
    tab.follow("//h1/a")
    look("topic", "Size of one replica")
    tab.follow("//a[.='Search']")
    tab.type("text", "declined")
    tab.type("until", "noon")
    tab.follow("//button")
    look("wrong-input", "Until: noon is not a time")
    tab.type("until", "now")
    tab.follow("//button")
    look("search", "2 matches")
    assert tab.evaluate("[...document.querySelectorAll('mark')].map(it => it.textContent)") == ["declined"] * 2


@pytest.mark.whole
@pytest.mark.skipif(not shutil.which("chromedriver"), reason="needs `setup.sh chromium`")
def test_a_person_finds_a_lag_and_its_record_on_a_desktop_and_on_a_phone(new_broker: Callable[[], Broker], run_folder: Path, tmp_path: Path) -> None:
    bootstrap = new_broker().start().bootstrap
    flowstone = Command(bootstrap, *PATIENT)
    flowstone(f"topics create {TOPIC} -p 2")
    producer = Producer({"bootstrap.servers": bootstrap})
    headers = [("exception", "at com.acme.Billing.charge(Billing.java:71) " * 80 + "the last frame")] + [(f"retry-{it}", "503") for it in range(22)]
    for number in range(8):
        value = json.dumps({"id": number, "customer": "Anna K\u00f6hler", "state": "declined" if number in (2, 5) else "paid"})
        producer.produce(TOPIC, value, f"order-{number}", partition=0, headers=headers if number == 2 else [])
    assert producer.flush(HANG_SECONDS) == 0
    fill(bootstrap, TOPIC, [7] * 8_135, partition=1)
    flowstone(f"topics trim {TOPIC} --partition 1 --before 10 --yes")
    for group, offsets in {"fraud-detection": {0: 8, 1: 8_135}, "nightly-export": {1: 3}, "restored": {0: 900}}.items():
        commit(bootstrap, group, TOPIC, offsets)
    screenshots = run_folder / "screenshots"
    screenshots.mkdir(exist_ok=True)
    with closing(member(bootstrap, GROUP, [TOPIC])) as consumer, console(flowstone) as url, browser(tmp_path) as tab:
        consumer.commit(offsets=[TopicPartition(TOPIC, 0, 2)], asynchronous=False)
        shows(url, "<polyline")
        for screen, (width, height) in SCREENS.items():

            def look(title: str, text: str, screen: str = screen, width: int = width) -> None:
                until(lambda: text in tab.evaluate("document.body.innerText") or tab.open(tab.evaluate("location.href")), what=text)
                tab.screenshot(screenshots / f"{screen}-{title}.png")
                assert tab.evaluate("Math.max(document.documentElement.scrollWidth, document.querySelector('main').scrollWidth)") <= width, title
                assert tab.evaluate(BROKEN_NAMES) == [], title

            tab.resize(width, height, is_phone=screen == "phone")
            walk(tab, url, look)
