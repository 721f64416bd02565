"""A real Prometheus reads a real node: each panel of the boards shows something, and each alert fires while its reason lasts."""

import os
import re
import resource
import signal
import socket
import subprocess
import threading
import time
import urllib.parse
import urllib.request
from contextlib import ExitStack, contextmanager
from pathlib import Path

import boards
import pytest
from confluent_kafka import AcknowledgeType, Producer, ShareConsumer
from folders import MONITORING
from harness import wire
from harness.places import free_port
from harness.tiered import MIB, Directory, History
from observed import PROMETHEUS, Node, Prometheus, hastened, until

DISK_MIB = 512
# The disk of this machine may be full or slow.
OF_THIS_MACHINE = {"FlowstoneDiskFilling", "FlowstoneDiskAlmostFull", "FlowstoneSlowDisk", "FlowstoneDiskHangs"}

pytestmark = [
    pytest.mark.whole,
    pytest.mark.timeout(600),
    pytest.mark.skipif(not PROMETHEUS.exists(), reason="needs Prometheus: tools/testing/clients/setup.sh promtool"),
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to mount a disk that can be full or broken"),
]


class Disk:
    """A small file system of its own."""

    def __init__(self, folder):
        self.file, self.folder = folder.with_suffix(".img"), folder
        self.folder.mkdir()
        with self.file.open("wb") as file:
            file.truncate(DISK_MIB << 20)
        subprocess.run(["mkfs.ext4", "-q", "-m", "0", self.file], check=True)
        self.mount()

    def mount(self):
        subprocess.run(["mount", "-o", "loop,errors=remount-ro", self.file, self.folder], check=True)

    def repair(self):
        """As after a disk was taken out and put in again."""
        subprocess.run(["umount", self.folder], check=True)
        subprocess.run(["e2fsck", "-fy", self.file], capture_output=True, check=False)
        self.mount()

    def break_down(self):
        """The kernel finds an error, and lets nobody write any more."""
        # The error aborts the file system's journal. A file that an earlier test has just deleted would come back.
        subprocess.run(["sync", "--file-system", self.folder], check=True)
        device = subprocess.run(["findmnt", "-no", "SOURCE", self.folder], capture_output=True, text=True, check=True).stdout.strip()
        Path("/sys/fs/ext4", Path(device).name, "trigger_fs_error").write_text("a test\n")

    @contextmanager
    def filled(self, share):
        """Another program's file takes so much of the disk."""
        space = os.statvfs(self.folder)
        other = self.folder / "other"
        size = int(space.f_blocks * space.f_frsize * share) - (space.f_blocks - space.f_bavail) * space.f_frsize
        with other.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, size)
        try:
            yield
        finally:
            other.unlink()


class Scene:
    """A node with two disks and one for its audit log, and a Prometheus."""

    def __init__(self, folder, cleanup):
        self.disks = []
        # The metadata log is on the first.
        for name in ("first", "second", "third"):
            self.disks.append(Disk(folder / name))
            cleanup.callback(subprocess.run, ["umount", folder / name], check=True)
        _, self.disk, self.audit = self.disks
        self.node = Node(folder, [disk.folder / "data" for disk in self.disks[:2]], audit=self.audit.folder / "audit")
        rules = [hastened(MONITORING / "alerts.yml", folder / "alerts.yml"), MONITORING / "kafka-names.yml", MONITORING / "confluent-names.yml"]
        self.prometheus = Prometheus(folder, [self.node], rules)
        cleanup.callback(self.node.kill)
        cleanup.callback(self.prometheus.kill)

    def start(self):
        self.node.serve()
        self.prometheus.start()
        self.node.run("topics", "create", "orders", "--partitions", "8")


@pytest.fixture(scope="module")
def scene(tmp_path_factory):
    with ExitStack() as cleanup:
        scene = Scene(tmp_path_factory.mktemp("live"), cleanup)
        scene.start()
        yield scene


@contextmanager
def always_undone(reason):
    """Runs the lines after the `yield` of a reason also when the test fails: the next test has the same scene."""
    reason.__enter__()
    try:
        yield
    finally:
        reason.__exit__(None, None, None)


@contextmanager
def repeated(do):
    """Does something again and again beside the test."""
    done = threading.Event()

    def work():
        while not done.is_set():
            do()

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


@contextmanager
def node_is_down(scene):
    scene.node.kill()
    yield
    scene.node.serve()


@contextmanager
def node_restarts(scene):
    def restart():
        scene.node.kill()
        scene.node.serve()
        began = time.time()
        until(lambda: scene.prometheus.shown(f"timestamp(process_start_time_seconds) > {began}"))

    with repeated(restart):
        yield


@contextmanager
def segment_is_damaged(scene):
    scene.node.run("topics", "create", "keyed", "--config", "segment.bytes=1048576")
    for _ in range(30):
        scene.node.run("produce", "keyed", "-K", ":", "--compression", "none", sent="k:" + "x" * 100_000 + "\n")
    first = min(file for disk in scene.disks for file in disk.folder.glob("data/keyed-0/*.log"))
    scene.node.process.terminate()
    scene.node.process.wait()
    with first.open("r+b") as file:
        file.seek(1000)
        file.write(b"damage")
    scene.node.serve()
    scene.node.run("configs", "set", "--topic", "keyed", "cleanup.policy=compact")
    yield
    scene.node.run("topics", "delete", "keyed")


@contextmanager
def group_has_stopped(scene):
    scene.node.run("produce", "orders", sent="x\n" * 10)
    scene.node.run("groups", "reset-offsets", "payments", "--topic", "orders", "--to-latest", "--execute")
    scene.node.run("produce", "orders", sent="x\n")
    yield
    scene.node.run("groups", "delete", "payments")


@contextmanager
def disk_is_broken(scene):
    scene.disk.break_down()
    scene.node.tries("produce", "orders", sent="".join(f"{number}\n" for number in range(1000)))
    yield
    scene.node.kill()
    scene.disk.repair()
    scene.node.serve()


@contextmanager
def audit_log_is_not_written(scene):
    scene.audit.break_down()
    with repeated(lambda: scene.node.run("configs", "set", "--topic", "orders", "retention.ms=86400000")):
        yield
    scene.node.kill()
    scene.audit.repair()
    scene.node.serve()


@contextmanager
def disk_is_full(scene):
    # The node itself takes the rest.
    with scene.disk.filled(0.99), repeated(lambda: scene.node.tries("produce", "orders", "--compression", "none", sent=("x" * 100_000 + "\n") * 10)):
        yield


@contextmanager
def disk_is_slow(scene):
    def stand_still():
        subprocess.run(["fsfreeze", "--freeze", scene.disk.folder], check=True)
        thaw = threading.Timer(2, lambda: subprocess.run(["fsfreeze", "--unfreeze", scene.disk.folder], check=True))
        thaw.start()
        # Only one: the alert looks at the mean, which quick commits in between would lower.
        scene.node.tries("produce", "orders", "--partition", partition, sent="x\n")
        thaw.join()

    partition = next(scene.disk.folder.glob("data/orders-*")).name.removeprefix("orders-")
    with repeated(stand_still):
        yield


@contextmanager
def disk_hangs(scene):
    partition = next(scene.disk.folder.glob("data/orders-*")).name.removeprefix("orders-")
    subprocess.run(["fsfreeze", "--freeze", scene.disk.folder], check=True)
    # The producer ends only when the disk goes on.
    with repeated(lambda: scene.node.tries("produce", "orders", "--partition", partition, sent="x\n")):
        try:
            yield
        finally:
            subprocess.run(["fsfreeze", "--unfreeze", scene.disk.folder], check=True)


@contextmanager
def group_is_behind(scene):
    scene.node.run("produce", "orders", sent="x\n" * 20_000)
    scene.node.run("consume", "orders", "--group", "billing", "--from", "beginning", "--count", "1")
    with repeated(lambda: scene.node.run("produce", "orders", sent="x\n" * 100)):
        yield
    scene.node.run("groups", "reset-offsets", "billing", "--topic", "orders", "--to-latest", "--execute")
    until(lambda: "FlowstoneConsumerLag" not in scene.prometheus.alerts("firing"))
    # It would fall behind again in other tests.
    scene.node.run("groups", "delete", "billing")


@contextmanager
def clients_take_all_files(scene):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    host, port = scene.node.broker.split(":")
    clients = [socket.create_connection((host, int(port))) for _ in range(Node.OPEN_FILES)]
    yield
    for client in clients:
        client.close()


@contextmanager
def certificate_ends(scene):
    scene.node.certify(days=13)
    yield
    scene.node.certify(days=15)


@contextmanager
def keystore_is_damaged(scene):
    scene.node.keystore.write_text("no keystore")
    scene.node.process.send_signal(signal.SIGHUP)
    yield
    scene.node.certify(days=15)


@contextmanager
def transaction_hangs(scene):
    """The coordinator loses its topic."""
    scene.node.run("topics", "create", "payments", "--partitions", "1")
    producer = Producer({"bootstrap.servers": scene.node.broker, "transactional.id": "lost", "transaction.timeout.ms": 30_000, "log_level": 0})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce("payments", "open")
    producer.flush()
    scene.node.run("topics", "delete", "__transaction_state")
    time.sleep(330)  # The metric counts a transaction 5 minutes after transaction.max.timeout.ms.
    yield
    scene.node.run("transactions", "abort", "--topic", "payments", "--partition", "0", "--start-offset", "0", "--yes")


@contextmanager
def transactional_ids_pile_up(scene):
    Producer({"bootstrap.servers": scene.node.broker, "transactional.id": "first", "transaction.timeout.ms": 30_000, "log_level": 0}).init_transactions()
    limit = until(lambda: scene.prometheus.shown('flowstone_coordinator_memory_limit_bytes{kind="transactions"}'))[0]["value"][1]
    with wire.Connection(int(scene.node.broker.rsplit(":", 1)[1]), 60) as connection:
        for number in range(int(0.7 * float(limit)) // 30_000):
            connection.ask(22, 0, wire.string(f"{number:030000}") + wire.int32(30_000))  # InitProducerId
    yield
    scene.node.run("topics", "delete", "__transaction_state")


@contextmanager
def batches_are_too_large(scene):
    def send():
        scene.node.tries("produce", "orders", "--compression", "none", sent="x" * 2000 + "\n")
        time.sleep(0.5)

    scene.node.run("configs", "set", "--topic", "orders", "max.message.bytes=1000")
    with repeated(send):
        yield
    scene.node.run("configs", "delete", "--topic", "orders", "max.message.bytes")


@contextmanager
def dynamic_config_is_ignored(scene):
    """It is valid only together with a key of the file, which is then emptied."""

    def restart(overrides):
        scene.node.kill()
        scene.node.configure({"max.connections.per.ip.overrides": overrides})
        scene.node.serve()

    restart("127.0.0.1:1000")
    scene.node.run("configs", "set", "--broker", "1", "max.connections.per.ip=0")
    restart("")
    yield
    scene.node.run("configs", "delete", "--broker", "1", "max.connections.per.ip")
    until(lambda: "per.ip" not in scene.node.run("configs", "describe", "--broker", "1"))
    restart("")


@contextmanager
def dead_letter_topic_is_missing(scene):
    """One record is rejected, so the counter begins at 1 and stays there."""
    scene.node.run("features", "upgrade", "share.version=2", "--yes")
    scene.node.run("configs", "set", "--group", "jobs", "share.auto.offset.reset=earliest", "errors.deadletterqueue.topic.name=dlq.jobs")
    scene.node.run("topics", "create", "jobs")
    scene.node.run("produce", "jobs", sent="x\n")
    member = ShareConsumer({"bootstrap.servers": scene.node.broker, "group.id": "jobs", "share.acknowledgement.mode": "explicit"})
    member.subscribe(["jobs"])
    for message in until(lambda: list(member.poll(0.1))):
        member.acknowledge(message, AcknowledgeType.REJECT)
    member.commit_sync()
    member.close()
    yield
    scene.node.run("topics", "delete", "jobs", "--yes")


# Each with what else fires for the same reason.
REASONS = {
    "FlowstoneDiskFilling": (lambda scene: scene.disk.filled(0.8), set()),
    "FlowstoneDiskAlmostFull": (lambda scene: scene.disk.filled(0.95), {"FlowstoneDiskFilling"}),
    "FlowstoneConsumerLag": (group_is_behind, {"FlowstoneConsumersStopped"}),
    "FlowstoneConsumersStopped": (group_has_stopped, set()),
    "FlowstoneDamagedSegment": (segment_is_damaged, {"FlowstoneUncleanablePartitions"}),
    "FlowstoneUncleanablePartitions": (segment_is_damaged, {"FlowstoneDamagedSegment"}),
    "FlowstoneHangingTransaction": (transaction_hangs, set()),
    "FlowstoneDeadLettersDropped": (dead_letter_topic_is_missing, set()),
    "FlowstoneCoordinatorMemory": (transactional_ids_pile_up, set()),
    "FlowstoneProduceFails": (disk_is_full, {"FlowstoneDiskFilling", "FlowstoneDiskAlmostFull", "FlowstoneOfflineReplicas"}),
    "FlowstoneBatchesRefused": (batches_are_too_large, {"FlowstoneProduceFails"}),
    "FlowstoneMetadataErrors": (dynamic_config_is_ignored, {"FlowstoneNodeDown", "FlowstoneNodeRestarts"}),
    "FlowstoneOpenFiles": (clients_take_all_files, set()),
    "FlowstoneSlowDisk": (disk_is_slow, set()),
    "FlowstoneDiskHangs": (disk_hangs, set()),
    "FlowstoneOfflineReplicas": (disk_is_full, {"FlowstoneDiskFilling", "FlowstoneDiskAlmostFull", "FlowstoneProduceFails"}),
    "FlowstoneOfflineLogDirectory": (disk_is_broken, {"FlowstoneOfflineReplicas", "FlowstoneProduceFails"}),
    "FlowstoneLoginsFail": (lambda scene: repeated(lambda: scene.node.asks_as_guest("wrong")), set()),
    "FlowstoneDenials": (lambda scene: repeated(lambda: scene.node.asks_as_guest(scene.node.PASSWORD)), set()),
    "FlowstoneCertificateRenewalFailed": (keystore_is_damaged, set()),
    "FlowstoneCertificateEnds": (certificate_ends, set()),
    "FlowstoneAuditIncomplete": (audit_log_is_not_written, set()),
    "FlowstoneNodeDown": (node_is_down, set()),
    "FlowstoneNodeRestarts": (node_restarts, {"FlowstoneNodeDown"}),
}
# What fires when one node of three goes. Its partitions have no leader, and lack a replica elsewhere.
WHEN_A_NODE_GOES = {
    "FlowstoneNodeDown",
    "FlowstoneVoterBehind",
    "FlowstoneBrokerFenced",
    "FlowstoneOfflinePartitions",
    "FlowstoneUnderReplicated",
    "FlowstoneUnderMinIsr",
}
OF_RACKS = {"FlowstoneEarlyIsrShrinks", "FlowstoneOneRack"}
OF_TIERING = {"FlowstoneTieredStoreFails", "FlowstoneTieredReadsFail", "FlowstoneTieredUploadLag"}
OF_OTHER_TESTS = OF_RACKS | OF_TIERING | {"FlowstoneNoActiveController", "FlowstoneUncleanLeaderElection", "FlowstoneLeaderImbalance", "FlowstoneNotScraped"}


@pytest.mark.parametrize("alert", REASONS)
def test_an_alert_fires_and_clears(scene, alert):
    reason, also = REASONS[alert]
    firing = lambda: scene.prometheus.alerts("firing")  # noqa: E731
    until(lambda: not scene.prometheus.alerts("firing", "pending"), firing)
    with always_undone(reason(scene)):
        until(lambda: alert in firing(), firing)
        assert firing() - also == {alert}
    until(lambda: alert not in firing(), firing)


@contextmanager
def load(scene):
    """A producer, a group that follows it, and requests that fail."""

    def work():
        scene.node.run("produce", "orders", sent="x\n" * 100)
        scene.node.run("consume", "orders", "--group", "shipping", "--from", "beginning", "--exit")
        scene.node.tries("topics", "describe", "nothing")

    with repeated(work):
        yield


def test_each_panel_shows_something_under_load(scene):
    shown = scene.prometheus.shown
    # Grafana asks for this to offer the choices.
    assert re.fullmatch(r"[\w-]{22}", until(lambda: shown('flowstone_cluster_info{job="flowstone"}'))[0]["metric"]["cluster_id"])
    queries = [query for _, panels in boards.BOARDS.values() for panel in panels if not panel.may_be_empty for query in panel.queries]

    def empty():
        return [query for query in queries if not shown(query)]

    with load(scene):
        until(lambda: not empty(), empty)


def test_a_metric_says_that_the_disks_are_plain(scene):
    found = until(lambda: scene.prometheus.shown("flowstone_dir_encrypted"))
    assert {series["metric"]["dir"]: series["value"][1] for series in found} == {str(disk.folder / "data"): "0" for disk in scene.disks[:2]}


# What Cruise Control's DefaultPrometheusQuerySupplier asks for, to know the load of partitions.
OF_CRUISE_CONTROL = [
    *(
        f'kafka_server_BrokerTopicMetrics_OneMinuteRate{{name="{name}",topic{sign}""}}'
        for name in ("BytesInPerSec", "BytesOutPerSec", "MessagesInPerSec", "TotalProduceRequestsPerSec", "TotalFetchRequestsPerSec")
        for sign in ("=", "!=")
    ),
    'kafka_server_BrokerTopicMetrics_OneMinuteRate{name="ReplicationBytesInPerSec",topic=""}',
    'kafka_server_BrokerTopicMetrics_OneMinuteRate{name="ReplicationBytesOutPerSec",topic=""}',
    'sum by (instance) (kafka_network_RequestMetrics_OneMinuteRate{name="RequestsPerSec",request="Produce"})',
    'sum by (instance) (kafka_network_RequestMetrics_OneMinuteRate{name="RequestsPerSec",request="FetchConsumer"})',
    'kafka_log_Log_Value{name="Size",topic!="",partition!=""}',
]


def test_cruise_control_finds_the_load(scene):
    def missing():
        return [query for query in OF_CRUISE_CONTROL if not scene.prometheus.shown(query)]

    with load(scene):
        until(lambda: not missing(), missing)
    # It knows a broker by the host in this label.
    assert all(series["metric"]["instance"] == scene.node.metrics for query in OF_CRUISE_CONTROL for series in scene.prometheus.shown(query))


def test_kafka_ui_finds_the_traffic_of_topics(scene):
    """By the rules of its WellKnownMetrics, in what Prometheus passes on."""
    match = urllib.parse.urlencode({"match[]": "kafka_server_BrokerTopicMetrics_FifteenMinuteRate"})

    def traffic():
        with urllib.request.urlopen(f"http://{scene.prometheus.address}/federate?{match}", timeout=60) as answer:
            lines = answer.read().decode().splitlines()
        series = [re.fullmatch(r"(\w+)\{(.*)\} (\S+) \d+", line) for line in lines if not line.startswith("#")]
        found = [(name, dict(re.findall(r'(\w+)="([^"]*)"', labels)), float(value)) for name, labels, value in (one.groups() for one in series)]
        rates = {(labels["name"], labels["topic"]): value for name, labels, value in found if name.endswith("FifteenMinuteRate") and "topic" in labels}
        return rates.get(("BytesInPerSec", "orders"), 0) > 0 and rates.get(("BytesOutPerSec", "orders"), 0) > 0

    with load(scene):
        until(traffic)


def test_each_rule_for_confluents_boards_records_something(scene):
    rules = re.findall(r"^ +- record: (\w+)\n((?: {8}.*\n)+)", (MONITORING / "confluent-names.yml").read_text(), re.M)
    # No client has a quota here.
    names = [name for name, rule in rules if "kafka_server_quota_" not in rule]
    assert len(names) > 30

    def missing():
        return [name for name in names if not scene.prometheus.shown(f'{name}{{job=~"kafka-broker|kafka-controller"}}')]

    with load(scene):
        until(lambda: not missing(), missing)


@pytest.fixture
def cluster(tmp_path, request):
    """Three nodes, each a broker and a controller. A parameter has more keys for each."""
    voters = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    nodes = [Node(tmp_path, [tmp_path / str(number)], number, voters) for number in (1, 2, 3)]
    prometheus = Prometheus(tmp_path, nodes, [hastened(MONITORING / "alerts.yml", tmp_path / "alerts.yml")])
    try:
        for node, keys in zip(nodes, getattr(request, "param", [{}] * 3), strict=True):
            node.configure({"auto.leader.rebalance.enable": "false"} | keys)
            node.start()
        for node in nodes:
            node.wait()
        prometheus.start()
        yield nodes, prometheus
    finally:
        for program in [prometheus, *nodes]:
            program.kill()


def test_alerts_of_a_cluster_fire_and_clear(cluster):
    nodes, prometheus = cluster

    def firing():
        return prometheus.alerts("firing") - OF_THIS_MACHINE

    nodes[0].run("topics", "create", "alone", "--replica-assignment", "2")
    nodes[0].run("topics", "create", "pair", "--replica-assignment", "1:2", "--config", "min.insync.replicas=2")
    nodes[1].kill()
    until(lambda: firing() >= WHEN_A_NODE_GOES, firing)
    assert firing() == WHEN_A_NODE_GOES
    nodes[0].run("topics", "delete", "pair")
    nodes[1].serve()
    until(lambda: not firing(), firing)

    # The replica on node 3 is out of sync when node 2 goes. One of three controllers is no majority.
    nodes[0].run("topics", "create", "unclean", "--replica-assignment", "2:3", "--config", "unclean.leader.election.enable=true")
    nodes[2].kill()
    until(lambda: "FlowstoneUnderReplicated" in firing(), firing)
    nodes[1].kill()
    until(lambda: "FlowstoneNoActiveController" in firing(), firing)
    nodes[2].serve()
    until(lambda: "FlowstoneUncleanLeaderElection" in firing(), firing)
    nodes[0].run("topics", "delete", "unclean")
    nodes[1].serve()
    until(lambda: not firing(), firing)


def test_an_alert_fires_until_the_preferred_leaders_are_elected(cluster):
    nodes, prometheus = cluster
    nodes[0].run("topics", "create", "pair", "--replica-assignment", "1:2")
    until(lambda: nodes[0].tries("partitions", "move", "pair", "--replicas", "2,1").returncode == 0)
    until(lambda: "FlowstoneLeaderImbalance" in prometheus.alerts("firing"))
    nodes[0].run("partitions", "elect")
    until(lambda: "FlowstoneLeaderImbalance" not in prometheus.alerts("firing"))


@pytest.mark.parametrize("cluster", [[{"broker.rack": rack, "broker.session.timeout.ms": "20000"} for rack in "abc"]], indirect=True)
def test_alerts_fire_for_a_silent_broker_in_another_rack(cluster):
    nodes, prometheus = cluster
    for topic, replicas in (("triple", "1:2:3"), ("pair", "1:3")):
        nodes[0].run("topics", "create", topic, "--replica-assignment", replicas)
    until(lambda: len(prometheus.shown("flowstone_silent_follower_removals_total")) == len(nodes))
    producer = Producer({"bootstrap.servers": nodes[0].broker, "log_level": 0})
    producer.produce("triple", "before")
    producer.flush()
    nodes[2].process.send_signal(signal.SIGSTOP)
    producer.produce("triple", "waits")
    for alert in sorted(OF_RACKS):
        until(lambda alert=alert: alert in prometheus.alerts("firing"))
    nodes[2].process.send_signal(signal.SIGCONT)
    until(lambda: not OF_RACKS & prometheus.alerts("firing"))


def test_an_alert_fires_if_no_node_is_scraped(tmp_path):
    prometheus = Prometheus(tmp_path, [], [hastened(MONITORING / "alerts.yml", tmp_path / "alerts.yml")])
    prometheus.start()
    try:
        until(lambda: prometheus.alerts("firing") == {"FlowstoneNotScraped"})
    finally:
        prometheus.kill()


def test_sums_over_all_nodes_count_each_partition_once(cluster):
    """Strimzi's boards add up these series."""
    nodes, prometheus = cluster

    def shows(wanted):
        def found():
            return {name: sum(float(series["value"][1]) for series in prometheus.shown(name)) for name in wanted}

        until(lambda: found() == wanted, found)

    nodes[0].run("topics", "create", "alone", "--replica-assignment", "2")
    nodes[0].run("topics", "create", "pairs", "--replica-assignment", "2:1,1:3")
    well = {
        "kafka_brokers": 3,
        "kafka_broker_info": 3,
        "kafka_topic_partitions": 3,
        "kafka_topic_partition_replicas": 5,
        "kafka_cluster_partition_replicascount": 5,
        "kafka_topic_partition_in_sync_replica": 5,
        "kafka_topic_partition_under_replicated_partition": 0,
        "kafka_topic_partition_leader_is_preferred": 3,
        "kafka_controller_kafkacontroller_offlinepartitionscount": 0,
    }
    shows(well)
    nodes[1].kill()
    shows(
        {
            "kafka_brokers": 2,
            "kafka_broker_info": 2,
            "kafka_topic_partitions": 3,
            "kafka_topic_partition_replicas": 5,
            'kafka_topic_partition_in_sync_replica{topic="pairs"}': 3,
            'kafka_topic_partition_under_replicated_partition{topic="pairs"}': 1,
            "kafka_topic_partition_leader_is_preferred": 1,
            "kafka_controller_kafkacontroller_offlinepartitionscount": 1,
        }
    )


def test_the_alerts_and_the_board_of_tiered_storage(tmp_path):
    node, store = Node(tmp_path, [tmp_path / "data"]), Directory(tmp_path / "store")
    prometheus = Prometheus(tmp_path, [node], [hastened(MONITORING / "alerts.yml", tmp_path / "alerts.yml")])

    def firing():
        return prometheus.alerts("firing") & OF_TIERING

    with ExitStack() as cleanup:
        cleanup.callback(node.kill)
        cleanup.callback(prometheus.kill)
        node.configure(store.settings)
        node.serve()
        prometheus.start()
        history = History(node.broker, "history")
        history.write(4 * MIB)
        history.wait_until_tiered()
        with store.outage():
            reader = subprocess.Popen([*history.flowstone.words, "consume", "history", "--from", "0", "--exit"], stdout=subprocess.DEVNULL)
            cleanup.enter_context(reader)
            cleanup.callback(reader.kill)
            history.write(3 * MIB)
            until(lambda: firing() == OF_TIERING, firing)
        until(lambda: not firing(), firing)
        assert [query for panel in boards.TIERED for query in panel.queries if not prometheus.shown(query)] == []
