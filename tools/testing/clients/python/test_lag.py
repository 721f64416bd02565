"""`flowstone groups`, the console and `doctor` tell the same lag, and its cause."""

import json
import re
import resource
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import pytest
from confluent_kafka import AcknowledgeType, Consumer, Producer, ShareConsumer, TopicPartition
from harness import wire
from harness.broker import Broker, Kafka, chosen
from harness.command import PATIENT, Command
from harness.console import console, get, rows, shows, text_of
from harness.groups import commit, fill, member
from harness.site import Site
from harness.transactions import begin, write
from harness.until import HANG_SECONDS, eventually, until
from harness.wire import array, int32, int64, string

only_flowstone = pytest.mark.skipif(chosen() is Kafka, reason="Apache Kafka does not tell it")
UNKNOWN = "\u2013"


class Scene:
    """A topic with two partitions, the command and the console. Each group's name begins with that of the topic."""

    def __init__(self, broker: Broker, topic: str, url: str) -> None:
        self.bootstrap, self.topic, self.url = broker.bootstrap, topic, url
        self.flowstone = Command(broker.bootstrap, *PATIENT)
        self.flowstone(f"topics create {topic} -p 2")

    def listed(self, group: str) -> dict[str, Any]:
        (row,) = self.flowstone(f"groups list ^{group}$")
        return dict(row)

    def check(self, group: str, lag: int | None, hours: int | None, cause: str, partitions: list[tuple[int | None, int | None]]) -> None:
        """Asks everybody. `partitions` has the committed offset and the lag of each."""
        listed, described = self.listed(group), self.flowstone(f"groups describe {group}")
        for answer in listed, described:
            seconds = answer["lag_seconds"]
            assert (answer["lag"], seconds and seconds // 3600, answer["cause"]) == (lag, hours, cause)
        assert [(row["committed"], row["lag"]) for row in described["offsets"]] == partitions

        def number(value: int | None) -> str:
            return UNKNOWN if value is None else f"{value:,}"

        def is_listed(page: str) -> bool:
            """The console gives a busy broker little time, so a page may lack a figure."""
            found = [row for row in rows(get(self.url + page)[1], "groups") if row["Group"] == group]
            age = {None: UNKNOWN, 0: "0 s"}.get(hours, f"{hours} h")
            return [(row["Lag in records"], row["Lag in time"][: len(age)], row["Cause"]) for row in found] == [(number(lag), age, cause)]

        def is_described() -> bool:
            found = sorted(rows(get(f"{self.url}group?name={group}")[1], "progress"), key=lambda row: row["Partition"])
            wanted = [(number(row["committed"]), number(row["lag"]), row["cause"]) for row in described["offsets"]]
            return [(row["Committed"], row["Lag in records"], row["Cause"]) for row in found] == wanted

        until(lambda: is_listed(f"groups?filter={group}"))
        until(lambda: is_listed(f"clients?name={self.topic}"))
        until(is_described)


@pytest.fixture
def scene(broker: Broker, name: str) -> Iterator[Scene]:
    with console(Command(broker.bootstrap)) as url:
        yield Scene(broker, name, url)


def finding(flowstone: Command) -> str:
    """What `doctor` says of the groups."""
    findings = json.loads(flowstone.run("doctor --root /no-host --json").stdout)
    return " ".join(it["found"] for it in findings if it["check"] == "consumer groups")


@pytest.mark.parametrize("codec", ["none", "zstd"])
def test_the_age_is_that_of_the_next_record_within_its_batch(scene: Scene, name: str, codec: str) -> None:
    fill(scene.bootstrap, name, [190, 130, 70] + [0] * 200, compression_type=codec, linger_ms="1000")
    commit(scene.bootstrap, name, name, {0: 1})
    scene.check(name, 202, 2, "no member", [(1, 202)])


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_partition_without_a_commit_counts(scene: Scene, name: str, protocol: str) -> None:
    fill(scene.bootstrap, name, [70] * 30)
    fill(scene.bootstrap, name, [130] * 8_125, partition=1)
    with closing(member(scene.bootstrap, name, [name], {"group.protocol": protocol})) as consumer:
        consumer.commit(offsets=[TopicPartition(name, 0, 11)], asynchronous=False)
        scene.check(name, 8_144, 2, f"no commit in {name}-1", [(11, 19), (None, 8_125)])
        assert scene.listed(name)["behind"]
    until(lambda: scene.listed(name)["members"] == 0)
    scene.check(name, 8_144, 2, f"no member; no commit in {name}-1", [(11, 19), (None, 8_125)])


def test_deleted_records_are_no_lag(scene: Scene, name: str) -> None:
    fill(scene.bootstrap, name, [130] * 3_900 + [70] * 100)
    commit(scene.bootstrap, name, name, {0: 10})
    scene.flowstone(f"topics trim {name} --partition 0 --before 3900 --yes")
    scene.check(name, 100, 1, "3890 records deleted unread; no member", [(10, 100)])


def test_an_offset_beyond_the_end_is_no_lag_of_0(scene: Scene, name: str) -> None:
    fill(scene.bootstrap, name, [70] * 5)
    commit(scene.bootstrap, name, name, {0: 9_000, 1: 0})
    scene.check(name, None, None, f"offset beyond the end of {name}-0", [(9_000, None), (0, 0)])
    assert "lag unknown, offset beyond the end" in scene.flowstone.run(f"groups describe {name}").stdout


def test_an_open_transaction_is_a_cause_and_a_marker_is_no_record(scene: Scene, name: str) -> None:
    producer = begin(scene.bootstrap, name)
    write(producer, name, "read")
    producer.commit_transaction(HANG_SECONDS)
    commit(scene.bootstrap, name, name, {0: 1})
    until(lambda: scene.listed(name)["lag"] == 1, what="the marker")
    scene.check(name, 1, 0, "", [(1, 1)])
    producer.begin_transaction()
    producer.produce(name, "open", partition=0, timestamp=int(time.time() - 4_000) * 1000)
    assert producer.flush(HANG_SECONDS) == 0
    with closing(member(scene.bootstrap, name, [name])):
        scene.check(name, 2, 1, f"open transaction in {name}-0", [(1, 2), (None, 0)])
    producer.abort_transaction(HANG_SECONDS)


def test_a_share_group_has_members_partitions_and_a_lag(scene: Scene, name: str) -> None:
    scene.flowstone(f"configs set --group {name} share.auto.offset.reset=earliest")
    for partition in 0, 1:
        fill(scene.bootstrap, name, [70], partition=partition)
    with closing(ShareConsumer({"bootstrap.servers": scene.bootstrap, "group.id": name, "share.acknowledgement.mode": "explicit"})) as consumer:
        consumer.subscribe([name])
        accepted = 0
        while accepted < 2:
            for message in until(lambda: list(consumer.poll(0.1))):
                consumer.acknowledge(message, AcknowledgeType.ACCEPT)
                accepted += 1
        consumer.commit_sync()
        until(lambda: [row["Partitions"] for row in rows(get(f"{scene.url}group?name={name}")[1], "members")] == ["2"])
    until(lambda: scene.listed(name)["members"] == 0)
    fill(scene.bootstrap, name, [130] * 1_598, partition=1)
    until(lambda: scene.listed(name)["lag"] == 1_598)
    # Apache Kafka may keep a finished record as the start offset.
    starts = [row["committed"] for row in scene.flowstone(f"groups describe {name}")["offsets"]] if chosen() is Kafka else [1, 1]
    scene.check(name, 1_598, 2, "no member", list(zip(starts, [0, 1_598], strict=True)))


def test_the_worst_group_comes_first_and_filters_select(scene: Scene, name: str) -> None:
    scene.flowstone(f"topics create {name}-other -p 1")
    fill(scene.bootstrap, name, [70] * 50)
    fill(scene.bootstrap, f"{name}-other", [130] * 7)
    for group, offset in {"a": 50, "b": 45, "c": 10}.items():
        commit(scene.bootstrap, f"{name}-{group}", name, {0: offset})
    commit(scene.bootstrap, f"{name}-b", f"{name}-other", {0: 0})

    def listed(words: str) -> list[tuple[str, int]]:
        return [(row["group"].removeprefix(f"{name}-"), row["lag"]) for row in scene.flowstone(f"groups list {words}")]

    def shown(query: str) -> str:
        return "".join(row["Group"][-1] for row in rows(get(f"{scene.url}groups?filter={name.upper()}-&{query}")[1], "groups"))

    for order, expected in {"lag": "cba", "time": "bca", "name": "abc"}.items():
        assert listed(f"^{name}- --sort {order}") == [(it, {"a": 0, "b": 12, "c": 40}[it]) for it in expected]
        until(lambda order=order, expected=expected: shown(f"sort={order}") == expected)
    assert listed(f"^{name}-[ab]$") == [("b", 12), ("a", 0)]
    assert listed(f"--topic {name}-other") == [("b", 7)]
    assert "UNKNOWN_TOPIC_OR_PARTITION" in scene.flowstone.fails(f"groups list --topic {name}-absent", 4)
    assert "unclosed group" in scene.flowstone.fails("groups list (", 2)


def test_members_with_one_client_id_and_host_differ(scene: Scene, name: str) -> None:
    with closing(member(scene.bootstrap, name, [name], {"group.instance.id": "pod-7"})):
        (told,) = scene.flowstone(f"groups describe {name} --members")
        page = shows(f"{scene.url}group?name={name}", "pod-7")
    assert [(row["Member id"], row["Instance id"]) for row in rows(page, "members")] == [(told["member"], "pod-7")]
    assert [row["Member"] for row in rows(page, "progress")] == ["pod-7"] * 2


def test_a_reset_takes_a_time_span_and_says_that_a_group_is_new(scene: Scene, name: str) -> None:
    fill(scene.bootstrap, name, [130, 70, 30, 10])
    for option, is_new in ("--to-time=-1h", True), ("--to-time -1h", False):
        done = scene.flowstone.run(f"groups reset-offsets {name} --topic {name}:0 {option} --execute --json")
        assert ([row["new"] for row in json.loads(done.stdout)], "does not exist, so a reset creates it" in done.stderr) == ([2], is_new)


@only_flowstone
def test_a_quota_is_named(new_broker: Callable[[], Broker]) -> None:
    bootstrap = new_broker().start().bootstrap
    flowstone = Command(bootstrap, *PATIENT)
    flowstone("topics create orders -p 1")
    flowstone("quotas set --client-id slow consumer_byte_rate=1000")
    fill(bootstrap, "orders", [0] * 50_000, batch_size="2000")
    with closing(member(bootstrap, "billing", ["orders"], {"client.id": "slow"})), closing(member(bootstrap, "free", ["orders"])):
        cause = "a quota throttles slow (User:ANONYMOUS)"
        eventually(lambda: cause in flowstone("groups describe billing")["cause"])
        eventually(lambda: cause in finding(flowstone))
        assert flowstone("groups describe free")["causes"] == ["no_commit"]


@only_flowstone
@pytest.mark.parametrize("seconds", [2, pytest.param(120, marks=pytest.mark.whole)])
def test_a_member_that_commits_the_same_offset_does_not_advance(new_broker: Callable[[], Broker], seconds: int) -> None:
    bootstrap = new_broker().start().bootstrap
    flowstone = Command(bootstrap, *PATIENT)
    flowstone("topics create orders -p 1")
    fill(bootstrap, "orders", [7] * 20)

    def unchanged_after_commit(consumer: Consumer) -> int:
        consumer.commit(offsets=[TopicPartition("orders", 0, 1)], asynchronous=False)
        return int(flowstone("groups describe billing")["offsets"][0]["unchanged_seconds"])

    with closing(member(bootstrap, "billing", ["orders"])) as consumer:
        until(lambda: unchanged_after_commit(consumer) >= seconds, seconds + HANG_SECONDS, pause=seconds / 10)
        if seconds == 120:
            assert finding(flowstone) == "billing: 19 records behind, 1 consumer (no advance in orders-0)"


@only_flowstone
def test_asking_is_no_traffic_and_takes_few_requests(new_site: Callable[..., Site]) -> None:
    host = new_site(["broker,controller"], {}).hosts[1]
    flowstone = Command(host.bootstrap, *PATIENT)
    flowstone("topics create orders -p 3")
    for partition in range(3):
        fill(host.bootstrap, "orders", [70] * 30, partition)
    commit(host.bootstrap, "group-0", "orders", {0: 0})
    with wire.Connection(host.port) as connection:
        for number in range(30):
            commit_raw(connection, f"group-{number}", "orders", dict.fromkeys(range(3), number))

    def requests() -> dict[str, float]:
        found = ((re.search(r'requests_total\{request="(\w+)"', series), count) for series, count in host.metrics().items())
        counts = dict.fromkeys(["ListGroups", "OffsetFetch", "ListOffsets"], 0.0)
        for name, count in found:
            if name and name[1] in counts:
                counts[name[1]] += count
        return counts

    before = requests()
    assert [(row["lag"], row["lag_seconds"] // 3600) for row in flowstone("groups list")] == [(3 * left, 1) for left in range(30, 0, -1)]
    assert {name: count - before[name] for name, count in requests().items()} == {"ListGroups": 1, "OffsetFetch": 1, "ListOffsets": 3}
    assert finding(flowstone).startswith("group-0: 90 records behind, without consumers, group-1: 87")
    with console(flowstone) as url:
        for page in "groups", "group?name=group-7", "clients?name=orders":
            shows(url + page, ">1 h ")
        assert "group-0: 90 records behind, without consumers" in text_of(shows(url, "group-0"))
    assert [row["role"] for row in flowstone("who orders")] == ["producer"]
    assert sum(count for series, count in host.metrics().items() if "bytesout_total" in series and '"orders"' in series) == 0


@only_flowstone
def test_a_lost_coordinator_is_named(new_site: Callable[..., Site]) -> None:
    site = new_site(["broker,controller", "broker"], {"offsets.topic.num.partitions": "2", "offsets.topic.replication.factor": "1"})
    flowstone = Command(site.hosts[1].bootstrap, *PATIENT)
    until(lambda: sum(not row["fenced"] for row in flowstone("cluster brokers")) == 2)
    flowstone("topics create orders --replica-assignment 2,1")
    for group in "ab":
        commit(site.hosts[1].bootstrap, group, "orders", {0: 0, 1: 0})
    fill(site.hosts[1].bootstrap, "orders", [0] * 19, partition=1)
    coordinators = {row["coordinator"]: row["group"] for row in flowstone("groups list")}
    site.hosts[2].stop()
    impatient = Command(site.hosts[1].bootstrap, "--timeout", "1s")
    done = eventually(lambda: (done := impatient.run("groups list --json")).returncode == 4 and "COORDINATOR_NOT" in done.stderr and done.stdout and done)
    assert "the groups of broker 2 are missing from the list" in done.stderr
    assert "the lag does not include orders-0" in done.stderr
    assert [(row["group"], row["lag"], row["lag_is_exact"]) for row in json.loads(done.stdout)] == [(coordinators[1], 19, False)]
    with console(flowstone) as url:
        shows(f"{url}groups", "Incomplete", "the groups of broker 2 are missing", "\u2265 19")
        assert "No group" not in shows(f"{url}groups?filter={coordinators[2]}", "the groups of broker 2 are missing")
        assert [get(url + page)[0] for page in ("groups", f"group?name={coordinators[2]}")] == [502, 502]
        assert "all keep up" not in shows(f"{url}?checks=1", "the groups of broker 2 are missing")


@only_flowstone
def test_the_console_names_coordinators_that_die_with_the_quorum(new_site: Callable[..., Site]) -> None:
    site = new_site(["broker,controller"] * 3, {"offsets.topic.num.partitions": "3"})
    flowstone = Command(site.hosts[1].bootstrap, *PATIENT)
    flowstone("cluster health --wait")
    flowstone("topics create orders -p 1")
    commit(site.hosts[1].bootstrap, "billing", "orders", {0: 0})
    (coordinator,) = [row["coordinator"] for row in flowstone("groups list")]
    survivor = coordinator % 3 + 1
    with console(Command(site.hosts[survivor].bootstrap)) as url:
        shows(f"{url}groups", "billing")
        # Both stop at once, so that no election comes between.
        lost = [host for number, host in site.hosts.items() if number != survivor]
        for host in lost:
            host.pause()
        for host in lost:
            host.kill()
        assert "There is no group" not in shows(f"{url}groups", f"the groups of broker {coordinator} are missing")
        assert [get(url + page)[0] for page in ("groups", "group?name=billing")] == [502, 502]


def commit_raw(connection: wire.Connection, group: str, topic: str, offsets: dict[int, int]) -> None:
    """OffsetCommit v2, which costs no client for each group. It waits while the coordinator loads."""
    partitions = array([int32(index) + int64(offset) + string("") for index, offset in offsets.items()])

    def is_committed() -> bool:
        reply = connection.ask(8, 2, string(group) + int32(-1) + string("") + int64(-1) + array([string(topic) + partitions]))
        ((_, answers),) = reply.array(lambda: (reply.string(), reply.array(lambda: (reply.int32(), reply.int16()))))
        return all(error == 0 for _, error in answers)

    until(is_committed, what=f"the commit of {group}")


@only_flowstone
@pytest.mark.timing
@pytest.mark.timeout(1800)
def test_the_lags_of_2_000_groups_with_30_000_partitions_take_under_three_seconds(new_broker: Callable[..., Broker]) -> None:
    broker = new_broker(settings={"flowstone.memory.bytes": str(2 << 30)}).start()
    flowstone = Command(broker.bootstrap, "--timeout", "600s")
    producer = Producer({"bootstrap.servers": broker.bootstrap, "message.timeout.ms": 600_000})
    for topic in range(100):
        flowstone(f"topics create t{topic} -p 300")
        for partition in range(300):
            producer.produce(f"t{topic}", "waits", partition=partition)
        assert producer.flush(600) == 0
    commit(broker.bootstrap, "g0", "t0", {0: 0})
    with wire.Connection(broker.port) as connection:
        for group in range(2_000):
            topic, part = divmod(group, 20)
            commit_raw(connection, f"g{group}", f"t{topic}", dict.fromkeys(range(15 * part, 15 * part + 15), 0))

    def cpu_seconds() -> tuple[float, float]:
        return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]), broker.cpu_seconds()

    before, began = cpu_seconds(), time.monotonic()
    groups = Command(broker.bootstrap)("groups list")
    took = time.monotonic() - began
    command, of_broker = (after - first for first, after in zip(before, cpu_seconds(), strict=True))
    print(f"{took:.2f} s, with {command:.2f} s of CPU in the command and {of_broker:.2f} s in the broker")
    # Removing so many files can take minutes, which would count for the first test of the next run.
    broker.kill()
    shutil.rmtree(broker.data)
    assert [(row["lag"], row["lag_is_exact"], row["lag_seconds"] is not None) for row in groups] == [(15, True, True)] * 2_000
    assert took < 3
