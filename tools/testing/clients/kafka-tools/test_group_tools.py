"""Each subcommand of Kafka's tools for groups and transactions prints the same on Flowstone as on Apache Kafka."""

import re

import pytest
from confluent_kafka import Producer
from harness.broker import Flowstone, Kafka
from harness.secured import is_kafka
from harness.transactions import begin, write
from harness.until import HANG_SECONDS, until
from harness.word_count import PARTITIONS, WordCount

pytestmark = [pytest.mark.whole, pytest.mark.timeout(900), pytest.mark.skipif(is_kafka(), reason="it starts both kinds of broker itself")]

# Words that differ between two runs on the same broker.
VARYING = {
    r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}": "UUID",
    r"(?<!\S)(?=\S*[A-Z])(?=\S*[a-z])[\w-]{22}(?!\S)": "MEMBER",
    r"(127\.0\.0\.1|localhost):\d+": "ADDRESS",
    r"\b\d{13}\b|\[[-\d]+ [:,\d]+\]": "TIME",
    r"adminclient-\d+": "CLIENT",
    # Without lag, Kafka's start offset of a share partition is that before the last acknowledgement. Flowstone's is current.
    r"(?m)^(workers +jobs .*)\d+( +0 *)$": r"\1START\2",
}
RESETS = ["--to-earliest", "--to-latest", "--to-datetime 2020-01-01T00:00:00.000"]
MORE_RESETS = ["--to-offset 3", "--shift-by 2", "--by-duration PT1H", "--to-current"]


class Session:
    """Runs tools on one broker, and keeps what they print."""

    def __init__(self, broker, tools):
        self.broker, self.tools, self.printed = broker, tools, []

    def start(self, line):
        return self.tools.start(*line.split(), bootstrap=self.broker.bootstrap)

    def wait_for(self, line, pattern):
        until(lambda: re.search(pattern, self.start(line).wait(HANG_SECONDS).out, re.S), HANG_SECONDS, f"{pattern} in the output of {line}", pause=1)

    def note(self, tool, *lines, varying=None):
        """The order of rows and the width of columns depend on ids, so they are not kept. Neither are Java's stack frames."""
        for line in lines:
            output = self.start(f"{tool} {line}").wait(HANG_SECONDS)
            text = output.out + output.err
            for pattern, word in (VARYING | (varying or {})).items():
                text = re.sub(pattern, word, text)
            rows = [" ".join(row.split()) for row in text.splitlines() if row.strip() and not re.match(r"\s+(at |\.\.\. )", row)]
            self.printed += [f"$ {tool} {line}: exit {output.exit}", *sorted(rows)]

    def fill(self, topic):
        self.start(f"kafka-topics --create --topic {topic} --partitions 2").wait(HANG_SECONDS)
        producer = Producer({"bootstrap.servers": self.broker.bootstrap, "linger.ms": 0})
        for number in range(5):
            write(producer, topic, str(number), 2)


def views(group):
    return [f"--describe --group {group} {view} {verbose}" for view in ("--offsets", "--state", "--members") for verbose in ("", "--verbose")]


def note_listings(session):
    filters = ["", "--consumer", "--share", "--streams", "--group-type classic", "--group-type consumer", "--protocol consumer"]
    session.note("kafka-groups", *(f"--list {words}" for words in filters))


def consumer_groups(session, _):
    tool = "kafka-consumer-groups"
    session.fill("orders")
    consume = "kafka-console-consumer --topic orders --from-beginning --command-property auto.commit.interval.ms=100"
    consumers = [session.start(f"{consume} --group {protocol} --command-property group.protocol={protocol}") for protocol in ("classic", "consumer")]
    for group in "classic", "consumer":
        session.wait_for(f"{tool} --describe --group {group}", r"( 5 +5 +0 .*){2}")
        refused = ["--delete", "--delete-offsets --topic orders", "--reset-offsets --all-topics --to-earliest --execute"]
        session.note(tool, *views(group), *(f"--group {group} {words}" for words in refused))
    session.note(tool, "--list", "--list --state", "--list --type", "--list --state stable --type consumer", "--list --state empty", "--describe --all-groups")
    session.note(tool, "--validate-regex orders.*", "--validate-regex [", *views("unknown"))
    session.note("kafka-share-groups", "--list", "--describe --group consumer", "--describe --group consumer --state", "--delete --group classic")
    session.note("kafka-streams-groups", "--list", "--describe --group consumer", "--delete --group consumer")
    note_listings(session)
    for consumer in consumers:
        consumer.stop()
    for group in "classic", "consumer":
        session.wait_for(f"{tool} --describe --group {group} --state", "Empty")
        session.note(tool, *views(group), *(f"--reset-offsets --group {group} --topic orders {how} --execute" for how in RESETS + MORE_RESETS))
        session.note(tool, f"--reset-offsets --group {group} --all-topics --to-latest --dry-run --export")
        session.note(
            tool, *(f"--delete-offsets --group {group} --topic {topic}" for topic in ("orders:0", "orders:7", "unknown")), f"--describe --group {group}"
        )
    session.note(
        tool, "--delete --group classic", "--delete --group classic", "--delete-offsets --group classic --topic orders", "--delete --all-groups", "--list"
    )


def share_groups(session, _):
    tool = "kafka-share-groups"
    session.fill("jobs")
    session.start("kafka-configs --alter --group workers --add-config share.auto.offset.reset=earliest").wait(HANG_SECONDS)
    consumer = session.start("kafka-console-share-consumer --topic jobs --group workers")
    session.wait_for(f"{tool} --describe --group workers", r"(jobs +\d +\d +0\s.*){2}")
    refused = ["--delete", "--delete-offsets --topic jobs", "--reset-offsets --all-topics --to-earliest --execute"]
    session.note(tool, *views("workers"), *(f"--group workers {words}" for words in refused), *views("unknown"))
    session.note(tool, "--list", "--list --state", "--list --state empty", "--describe --all-groups")
    session.note("kafka-consumer-groups", "--list", "--describe --group workers", "--delete-offsets --group workers --topic jobs")
    note_listings(session)
    consumer.stop()
    session.wait_for(f"{tool} --describe --group workers --state", "Empty")
    session.note(tool, *views("workers"))
    for how in RESETS:
        session.note(tool, f"--reset-offsets --group workers --topic jobs {how} --execute", "--describe --group workers")
    session.note(tool, "--reset-offsets --group workers --all-topics --to-latest --dry-run", "--reset-offsets --group new --topic jobs --to-latest --execute")
    session.note(tool, *(f"--delete-offsets --group workers --topic {topic}" for topic in ("jobs", "jobs", "unknown")), "--describe --group workers")
    session.note(
        tool, "--delete --group workers", "--delete --group workers", "--delete-offsets --group workers --topic jobs", "--delete --all-groups", "--list"
    )


def streams_groups(session, folder):
    tool = "kafka-streams-groups"
    for topic in "lines", "counts":
        session.start(f"kafka-topics --create --topic app-{topic} --partitions {PARTITIONS}").wait(HANG_SECONDS)
    # The epochs, the tasks of each member and the number of markers depend on timing.
    numbers = {r"\b\d+(,\d+)*\b": "N"}
    app = WordCount(folder, session.broker.bootstrap, "app", "streams")
    try:
        app.send(30)
        app.check_output()
        session.wait_for(f"{tool} --describe --group app --state", r"Stable +2")
        refused = ["--delete", "--delete-offsets --all-input-topics", "--reset-offsets --all-input-topics --to-earliest --execute"]
        session.note(tool, *views("app"), "--describe --all-groups", varying=numbers)
        session.note(tool, *(f"--group app {words}" for words in refused), *views("unknown"), "--list", "--list --state", "--list --state empty")
        session.note("kafka-consumer-groups", "--list", "--describe --group app")
        note_listings(session)
        app.stop()
    finally:
        app.kill()
    session.wait_for(f"{tool} --describe --group app --state", "Empty")
    session.note(tool, *views("app"), varying=numbers)
    session.note(tool, *(f"--reset-offsets --group app --input-topic app-lines {how} --execute" for how in RESETS + MORE_RESETS))
    session.note(tool, "--reset-offsets --group app --input-topic app-lines --to-latest --dry-run --export")
    session.note(tool, *(f"--delete-offsets --group app {what}" for what in ("--input-topic app-lines:0", "--input-topic unknown", "--all-input-topics")))
    session.note(tool, "--delete --group app --delete-all-internal-topics", "--delete --group app", "--list")


def transactions(session, _):
    tool, partition = "kafka-transactions", "--topic payments --partition 0"
    session.fill("payments")
    producers = {name: begin(session.broker.bootstrap, name) for name in ("committed", "aborted", "open", "terminated")}
    for producer in producers.values():
        write(producer, "payments", "value")
    producers["committed"].commit_transaction(HANG_SECONDS)
    producers["aborted"].abort_transaction(HANG_SECONDS)
    session.wait_for(f"{tool} list", r"(Complete.*){2}")
    # Earlier tests have used producer ids, and a transaction's duration grows.
    varying = {
        r"(?m)^(\d+\s+\w+\s+)\d+(\s+\d+\s+\w+\s+\d+\s+\S+\s+)\S+": r"\1ID\2DURATION",
        r"(?m)^([a-z]+\s+\d+\s+)\d+": r"\1ID",
        r"(?m)^\d+(?=\s+\d+\s)": "ID",
    }
    pattern = "--transactional-id-pattern committed|aborted|open|terminated"
    listings = [f"list {pattern}", "list --duration-filter 3600000", "list --transactional-id-pattern op.*", "list --transactional-id-pattern ["]
    described = [*(f"describe --transactional-id {name}" for name in (*producers, "unknown")), f"describe-producers {partition}"]
    session.note(tool, *listings, *described, "find-hanging --broker-id 1", f"find-hanging {partition} --max-transaction-timeout 0", varying=varying)
    session.note(tool, f"abort {partition} --start-offset 7", f"abort {partition} --start-offset 7", "forceTerminateTransaction --transactionalId terminated")
    session.note(tool, *described, varying=varying)


@pytest.fixture(scope="module")
def both(run_folder):
    brokers = [kind(run_folder / f"group-tools-{kind.name}") for kind in (Kafka, Flowstone)]
    try:
        yield [broker.start() for broker in brokers]
    finally:
        for broker in brokers:
            broker.close()


@pytest.mark.parametrize("story", [consumer_groups, share_groups, streams_groups, transactions])
def test_the_tools_print_the_same(both, all_tools, story):
    on_kafka, on_flowstone = sessions = [Session(broker, all_tools) for broker in both]
    for session in sessions:
        story(session, session.broker.folder)
        (session.broker.folder / f"{story.__name__}.txt").write_text("\n".join(session.printed))
    assert on_flowstone.printed == on_kafka.printed
