"""Java, librdkafka and franz-go with slow responses, in the faults and changes for which docs/differences.md lists a difference.

Each client has a program with its own topic and groups. It runs each line of its input in a thread, and prints `error ...` for each error that it gets.

| command | output |
|---|---|
| `send VALUE...`, to three partitions in turn | `sent LAST-VALUE` |
| `join NAME GROUP PROTOCOL regex-or-name [INSTANCE]` | `NAME assigned`, `GROUP read VALUE` |
| `leave NAME` | `NAME left` |
| `begin NAME TRANSACTIONAL-ID TIMEOUT-MS` | `NAME begun` |
| `commit NAME` | `NAME committed` or `NAME refused` |
"""

import subprocess
import sys
import time

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import NewPartitions
from harness.broker import Kafka, chosen
from harness.cluster import Cluster
from harness.command import PATIENT, Command
from harness.delay import Delay
from harness.places import CLIENTS, HERE, KAFKA_LIBS, free_port
from harness.tools import LOGGING, QUICK_START
from harness.transactions import read
from harness.until import HANG_SECONDS, until

GO = CLIENTS / "go" / "steered"
PROGRAMS = {
    "librdkafka": [sys.executable, HERE / "python" / "steered_client.py"],
    "java": ["java", *QUICK_START, LOGGING, "-cp", f"{KAFKA_LIBS}/*", HERE / "kafka" / "SteeredClient.java"],
    "franz-go": [GO],
}
GROUPS = "classic", "consumer", "share"
# As in Kafka, the upgrade of a group ends each waiting JoinGroup with this error. librdkafka reports the error, and joins again.
JOIN_ENDED_BY_UPGRADE = "JoinGroup failed: Broker: Group rebalance in progress"
SETTINGS = {
    "num.partitions": "3",
    "offsets.topic.replication.factor": "3",
    "transaction.state.log.replication.factor": "3",
    "share.coordinator.state.topic.replication.factor": "3",
}
pytestmark = [
    pytest.mark.whole,
    pytest.mark.jvm,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(chosen() is Kafka, reason="tries what Kafka does differently"),
    pytest.mark.skipif(not GO.exists(), reason="the Go clients are not built: tools/testing/clients/setup.sh go"),
]


class Clients:
    """All three programs, which get the same commands."""

    def __init__(self, folder, bootstrap):
        self.folder, self.processes, self.values = folder, [], []
        for name, program in PROGRAMS.items():
            with (folder / f"{name}.out").open("w") as out, (folder / f"{name}.log").open("w") as log:
                self.processes.append(subprocess.Popen([*program, bootstrap, name], stdin=subprocess.PIPE, stdout=out, stderr=log, text=True))

    def close(self):
        for process in self.processes:
            process.kill()
            process.communicate()

    def tell(self, *commands):
        for process in self.processes:
            print(*commands, sep="\n", file=process.stdin, flush=True)

    def printed(self):
        return {(name, line) for name in PROGRAMS for line in (self.folder / f"{name}.out").read_text().splitlines()}

    def errors(self):
        return sorted((name, line) for name, line in self.printed() if line.startswith("error"))

    def expect(self, *lines):
        wanted = {(name, line) for name in PROGRAMS for line in lines}
        try:
            until(lambda: wanted <= self.printed(), pause=0.3)
        except AssertionError:
            pytest.fail(f"not printed: {sorted(wanted - self.printed())}; errors: {self.errors()}")

    def send(self, step):
        self.values += [f"{step}-{number}" for number in range(9)]
        self.tell(f"send {' '.join(self.values[-9:])}")

    def expect_all_records(self):
        self.expect(f"sent {self.values[-1]}", *(f"{group} read {value}" for group in GROUPS for value in self.values))


def add_slow_listener(broker, delay):
    port = free_port()
    direct = f"listeners=PLAINTEXT://{broker.bootstrap}"
    text = broker.properties.read_text().replace(direct, f"{direct},SLOW://127.0.0.1:{port}\nadvertised.{direct},SLOW://{delay.bootstrap}")
    broker.properties.write_text(text.replace("protocol.map=", "protocol.map=SLOW:PLAINTEXT,"))
    delay.start(port)


def use_a_new_topic(clients):
    """Produce waits for the new logs, and their first batches must have sequence 0."""
    clients.send("new")
    clients.expect("sent new-8")
    clients.tell("join a classic classic name one", "join b consumer consumer regex one", "join c share share name")
    clients.tell("begin late late 30000", "begin fenced twice 600000")
    clients.expect("late begun", "fenced begun")
    clients.tell("begin successor twice 600000")
    clients.expect("successor begun")
    clients.expect_all_records()


def lose_responses_in_a_rebalance(clients, delays):
    """Fetch sessions and share sessions end with their connections. Heartbeats and joins of static members are repeated."""
    clients.tell("join d classic classic name two", "join e consumer consumer name two", "join f share share name")
    clients.send("cut")
    for round_trips in 5.5, 6.5, 7.5:
        time.sleep(round_trips * delays[0].seconds)
        for delay in delays:
            delay.cut()
    clients.expect("d assigned", "e assigned")
    clients.expect_all_records()


def restart_members_while_a_broker_hangs(clients, cluster):
    """OffsetFetch waits for the followers. A static member returns without its regular expression."""
    clients.tell("leave a", "leave b")
    clients.expect("a left", "b left")
    cluster.brokers[0].pause()
    clients.tell("join g classic classic name one", "join h consumer consumer name one")
    clients.send("hang")
    cluster.wait_for_other_leader("transactions", cluster.brokers[0])
    cluster.brokers[0].go_on()
    clients.expect("g assigned", "h assigned")
    clients.expect_all_records()


def kill_a_broker(clients, cluster):
    """The broker is fenced within a second, and leads again five seconds after it is in sync."""
    cluster.wait_until_whole()
    clients.send("kill")
    cluster.brokers[1].kill()
    clients.expect_all_records()
    cluster.brokers[1].start()
    until(lambda: cluster.brokers[1].number in cluster.leaders("transactions"), what="the preferred leader", pause=0.5)
    clients.send("back")
    clients.expect_all_records()


def add_a_partition_and_upgrade_a_group(clients, cluster, flowstone):
    """A throttled share group reads the new partition from offset 0. A member of the consumer protocol joins cooperative classic ones."""
    flowstone("quotas set --default-client-id consumer_byte_rate=2000")
    for name in PROGRAMS:
        flowstone(f"configs set --group {name}-share share.auto.offset.reset=latest")
        cluster.admin.create_partitions([NewPartitions(name, 4)])[name].result()
    until(lambda: all(len(cluster.leaders(name)) == 4 for name in PROGRAMS), what="the new partitions")
    producer = Producer(cluster.client)
    for name in PROGRAMS:
        producer.produce(name, "added", key=bytes(25_000), partition=3)
    assert producer.flush(HANG_SECONDS) == 0
    clients.tell("join i classic consumer name")
    clients.expect("i assigned", *(f"{group} read added" for group in GROUPS))
    clients.send("last")
    clients.expect_all_records()


def end_the_transactions(clients, cluster):
    """A commit after the timeout is refused. A fenced producer does not abort the transaction of its successor."""
    clients.tell("commit fenced")
    clients.expect("fenced refused")
    clients.tell("commit successor")
    clients.expect("successor committed")
    committed = sorted(f"{name}-successor" for name in PROGRAMS)
    until(lambda: sorted(read(cluster.bootstrap, "transactions")) == committed, what="the end of all transactions", pause=1)
    clients.tell("commit late")
    clients.expect("late refused")


@pytest.mark.parametrize("seconds", [0.3, 1.5])
def test_clients_with_slow_responses_miss_nothing(run_folder, name, request, seconds):
    cluster, delays = Cluster(run_folder / name, settings=SETTINGS), [Delay(seconds) for _ in range(3)]
    request.addfinalizer(cluster.close)
    for broker, delay in zip(cluster.brokers, delays, strict=True):
        add_slow_listener(broker, delay)
        request.addfinalizer(delay.close)
    cluster.start()
    cluster.create_topic("transactions", 3)
    flowstone = Command(cluster.bootstrap, *PATIENT)
    for topic in PROGRAMS:
        flowstone(f"configs set --group {topic}-share share.auto.offset.reset=earliest share.delivery.count.limit=10")
    clients = Clients(run_folder / name, ",".join(delay.bootstrap for delay in delays))
    request.addfinalizer(clients.close)

    use_a_new_topic(clients)
    lose_responses_in_a_rebalance(clients, delays)
    restart_members_while_a_broker_hangs(clients, cluster)
    kill_a_broker(clients, cluster)
    end_the_transactions(clients, cluster)
    assert clients.errors() == []
    add_a_partition_and_upgrade_a_group(clients, cluster, flowstone)
    for topic in PROGRAMS:
        assert [read(cluster.bootstrap, topic, partition) for partition in range(3)] == [clients.values[partition::3] for partition in range(3)]
    assert [line for _, line in clients.errors() if JOIN_ENDED_BY_UPGRADE not in line] == []
