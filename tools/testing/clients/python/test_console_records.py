"""The console's search and its pages of records show what a topic has, or say what they lack."""

import json
import re
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from urllib.parse import quote

import pytest
from confluent_kafka import Producer
from harness.broker import Broker
from harness.command import PATIENT, Command
from harness.console import console, get, link, rows, shows, text_of
from harness.groups import fill
from harness.until import HANG_SECONDS, eventually, until


@pytest.fixture
def flowstone(broker: Broker, name: str) -> Command:
    """The command. The topic `name` has one partition."""
    flowstone = Command(broker.bootstrap, *PATIENT)
    flowstone(f"topics create {name} -p 1")
    return flowstone


@pytest.fixture
def url(flowstone: Command) -> Iterator[str]:
    with console(flowstone) as url:
        yield url


def values(page: str) -> list[str]:
    return [row["Value"] for row in rows(page, "records")]


def whole(url: str) -> str:
    """A page for which the broker has answered in time."""
    return str(until(lambda: (page := get(url)[1]) and "finding wrong" not in page and "leaders do not answer" not in page and page))


def test_a_range_of_times_has_the_records_behind_a_later_one(broker: Broker, name: str, flowstone: Command, url: str) -> None:
    ages = [90, 50, -30, *[40, 10, 45] * 40, 70]
    fill(broker.bootstrap, name, ages)
    found: list[str] = []
    following = f"search?name={name}&from=-1h&until=-30m"
    while following:
        page = whole(url + following)
        found += values(page)
        following = link(page, "Continue")
        assert ("The search is complete" in page, "The search is not complete" in page) == (not following, bool(following))
    assert found == [str(number) for number, age in enumerate(ages) if 30 < age < 60]
    assert flowstone.run(f"consume {name} --from -1h --until -30m").stdout.split() == ["1"], "`--until` stops at the first later record"


def test_a_search_says_that_records_were_deleted_under_it(broker: Broker, name: str, flowstone: Command, url: str) -> None:
    fill(broker.bootstrap, name, [0] * 80)
    first = shows(f"{url}search?name={name}&text=", "<b>50 matches", "It has yet to read 30 offsets")
    flowstone(f"topics trim {name} --partition 0 --before 79 --yes")
    page = shows(f"{url}{link(first, 'Continue')}", "Records were deleted before the search reached them", "</b> in 1 record (")
    assert "The search is complete" not in page


def test_a_match_is_marked_and_may_be_in_any_case(name: str, flowstone: Command, url: str) -> None:
    assert flowstone.run(f"produce {name}", "an Order\n").returncode == 0
    shows(f"{url}search?name={name}&text=order", "<b>0 matches")
    shows(f"{url}search?name={name}&text=order&case=any&until=now", "an <mark>Order</mark>")
    shows(f"{url}topics?filter={name.upper()}", f"<mark>{name}</mark>")
    for page in "topic", "group":
        assert "you may" not in shows(f"{url}{page}s?filter=absent", f"No {page} has <code>absent</code> in its name")


def test_a_wrong_input_names_its_field(name: str, url: str) -> None:
    tomorrow = datetime.fromtimestamp(time.time() + 86_400, UTC).date()
    for page, message in {
        f"search?name={name}&from={tomorrow}&until=now": "From is not before Until",
        f"search?name={name}&until=noon": "Until: noon is not a time",
        f"records?topic={name}&offset=12o": "Offset: 12o is not a whole number",
        f"records?topic={name}&offset=-1": "Offset: -1 is not a whole number",
        f"records?topic={name}&partition=abc": "Partition: abc is not a whole number",
        f"records?topic={name}&partition=1": f"Partition: topic {name} has no partition 1",
        "records": "Topic is missing",
        "broker?id=99": "Id: the cluster has no broker 99",
        "topics?broker=x": "Broker: x is not a whole number",
        "topics?page=x": "Page: x is not a whole number",
        "groups?sort=x": "Sort: x is no order",
        f"group?name={name}": f"group {name}: GROUP_ID_NOT_FOUND",
    }.items():
        until(lambda page=page, message=message: (answer := get(url + page))[0] == 400 and message in answer[1] and "<table" not in answer[1], what=message)


def test_a_link_to_a_deleted_record_shows_no_other_record(broker: Broker, name: str, flowstone: Command, url: str) -> None:
    fill(broker.bootstrap, name, [0] * 10)
    flowstone(f"topics trim {name} --partition 0 --before 5 --yes")
    records = f"{url}records?topic={name}"
    assert values(shows(f"{records}&offset=3&single=1", "Offset 3 has no record. Retention or a trim has deleted it.")) == []
    assert values(shows(f"{records}&offset=3", "Offset 3 has no record", "<table")) == list("56789")
    assert values(shows(f"{records}&offset=10&single=1", "The partition ends before it")) == []


def test_earlier_steps_over_the_gaps_of_compaction(new_broker: Callable[..., Broker]) -> None:
    broker = new_broker(settings={"log.cleaner.backoff.ms": "100"}).start()
    flowstone = Command(broker.bootstrap, *PATIENT)
    flowstone("topics create state -p 1 -c cleanup.policy=compact -c segment.ms=100 -c min.cleanable.dirty.ratio=0")
    kept = range(0, 6_000, 100)
    assert flowstone.run("produce state -K :", "".join(f"{at if at in kept else 'same'}:{at}\n" for at in range(6_000))).returncode == 0

    def is_compacted() -> bool:
        assert flowstone.run("produce state -K :", "same:last\n").returncode == 0
        return "5999" not in flowstone.run("consume state --from beginning --exit").stdout.split()

    eventually(is_compacted)
    with console(flowstone) as url:
        page = whole(f"{url}records?topic=state&offset=5500")
        for expected in kept[30:55], kept[5:30], kept[:5]:
            page = whole(f"{url}{link(page, 'Earlier')}")
            assert values(page) == [str(it) for it in expected]
        assert link(page, "Earlier") is None
        assert len(values(whole(f"{url}records?topic=state"))) == 25
        assert values(shows(f"{url}records?topic=state&offset=101&single=1", "Offset 101 has no record. Compaction has removed it")) == []


def test_the_page_of_a_record_has_all_its_headers(broker: Broker, name: str, url: str) -> None:
    headers = [(f"h{number}", "v") for number in range(30)] + [("trace", "at Shop.pay " * 500 + "END")]
    producer = Producer({"bootstrap.servers": broker.bootstrap})
    producer.produce(name, "dead letter", headers=headers)
    assert producer.flush(HANG_SECONDS) == 0
    single = link(shows(f"{url}records?topic={name}", "11 more headers"), "11 more headers")
    assert "".join(f"{key}={value}" for key, value in headers) in text_of(whole(f"{url}{single}"))


def test_each_page_has_its_own_title(name: str, url: str) -> None:
    pages = [f"{page}?name={name}" for page in ("topic", "search", "clients", "configs", "topic-schemas")] + [f"records?topic={name}"]
    titles = {re.findall("<title>(.*)</title>", get(url + page)[1])[0] for page in pages}
    assert [name in title for title in titles] == [True] * len(pages)


def test_a_json_value_is_found_in_any_case(name: str, flowstone: Command, url: str) -> None:
    assert flowstone.run(f"produce {name}", json.dumps({"City": "K\u00d6LN"}) + "\n").returncode == 0
    shows(f"{url}search?name={name}&case=any&text={quote('k\u00f6ln')}", "<b>1 match")
