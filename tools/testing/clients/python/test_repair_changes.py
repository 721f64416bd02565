"""A repair of the metadata after topics, configs and users have changed: nothing is lost, exposed or revived."""

import json
import shutil
import time

import pytest
from harness.broker import BrokerDied, Kafka, chosen
from harness.command import PATIENT, Command
from harness.places import free_port
from harness.site import METADATA, Site
from harness.until import until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="the commands are Flowstone's")

SINGLE = ["broker,controller"]
PAIR = ["broker,controller", "broker"]
SCRAM_MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule"
SETTINGS = {
    "log.retention.check.interval.ms": "100",
    "broker.session.timeout.ms": "3000",
    "flowstone.undelete.free.percent": "0",
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
}


class Cluster:
    def __init__(self, site):
        self.site, self.first, self.last = site, site.brokers[0], site.brokers[-1]
        self.flowstone = Command(self.first.bootstrap, *PATIENT)
        self.backup = site.folder / "metadata.backup"

    def start(self):
        self.site.start([host for host in self.site.brokers if not host.alive()])
        self.flowstone("cluster health --wait")

    def stop(self, *, loses_metadata=False):
        for host in reversed(self.site.brokers):
            assert not host.alive() or host.stop() == 0
            if loses_metadata:
                shutil.rmtree(host.data / METADATA)

    def back_up(self):
        self.flowstone(f"metadata backup {self.backup}")

    def inspect(self, *hosts):
        for host in hosts or self.site.brokers:
            self.flowstone(f"metadata inspect -c {host.properties} {host.folder}/state")

    def line(self, command, options=""):
        states = " ".join(map(str, self.site.folder.glob("node-*/state")))
        return f"metadata {command} -c {self.first.properties} {self.backup if command == 'restore' else ''} {states} --yes {options}"

    def repair(self, command, options=""):
        self.inspect()
        plan = self.flowstone(self.line(command, options))
        self.start()
        return plan

    def write(self, topic, *values, age_days=0):
        timestamp = int(time.time() - age_days * 86400) * 1000
        lines = [json.dumps({"key": value, "value": value, "timestamp": timestamp}) + "\n" for value in values]
        self.flowstone.run(f"produce {topic} -f json", "".join(lines)).check_returncode()

    def read(self, topic):
        return self.flowstone.run(f"consume {topic} --from beginning --exit").stdout.split()

    def damage(self, text):
        """Flips a bit in the metadata record with this text."""
        (segment,) = (self.first.data / METADATA).glob("*.log")
        content = bytearray(segment.read_bytes())
        content[content.index(text)] ^= 1
        segment.write_bytes(content)


@pytest.fixture
def start(run_folder, name):
    sites = []

    def make(roles):
        sites.append(Site(run_folder / name, None, roles, SETTINGS))
        sites[0].set_up(sites[0].brokers)
        cluster = Cluster(sites[0])
        cluster.flowstone(f"topics create orders -p 1 -r {len(roles)}")
        return cluster, cluster.flowstone

    yield make
    for site in sites:
        site.close()


def rows(table, *columns):
    return [tuple(row[column] for column in columns) for row in table]


def test_changes_after_a_damaged_record_survive(start):
    cluster, flowstone = start(SINGLE)
    flowstone("users set reader", "secret")
    flowstone("quotas set --user damaged producer_byte_rate=1000000")
    flowstone("configs set --topic orders retention.ms=-1")
    # An order to delete remote records may be outdated, so it alone does not survive.
    flowstone("configs set --topic orders remote.log.delete.on.disable=true")
    flowstone("users delete reader --yes")
    cluster.write("orders", "old", age_days=30)
    cluster.stop()
    cluster.damage(b"damaged")
    cluster.repair("recover")
    assert (flowstone("topics describe orders")[0]["configs"], flowstone("users list")) == ({"retention.ms": "-1"}, [])
    assert cluster.read("orders") == ["old"]


def test_a_damaged_last_batch_is_not_taken_for_a_torn_write(start):
    cluster, flowstone = start(SINGLE)
    flowstone("users set reader", "secret")
    flowstone("users delete reader --yes")
    cluster.first.kill()
    (segment,) = (cluster.first.data / METADATA).glob("*.log")
    content = segment.read_bytes()
    segment.write_bytes(content[: content.rindex(b"reader")].ljust(len(content), b"\0"))
    cluster.inspect()
    assert rows(flowstone(cluster.line("recover"))["differences"], "name", "change") == [("reader", "unverified")]


def test_a_controller_does_not_truncate_its_damaged_metadata_log(start):
    cluster, _ = start(SINGLE)
    cluster.stop()
    cluster.damage(b"orders")
    for advice in ("is damaged", "must not truncate"):
        with pytest.raises(BrokerDied):
            cluster.first.start()
        said = cluster.first.log_tail(1)
        assert (advice in said, "flowstone metadata recover" in said, "create an empty file" in said) == (True, True, False), said
        (cluster.first.data / METADATA / "flowstone-cut-allowed").touch()
    cluster.repair("recover")


def test_an_old_retention_deletes_nothing_before_the_confirmation(start):
    cluster, flowstone = start(SINGLE)
    flowstone("topics create expires -p 1")
    cluster.back_up()
    for topic in ("orders", "expires"):
        flowstone(f"configs set --topic {topic} retention.ms=-1")
        cluster.write(topic, "a", "b", age_days=30)
    cluster.stop(loses_metadata=True)
    plan = cluster.repair("restore")
    # Retention has run when it has removed the segment of a trimmed topic.
    flowstone("topics create trimmed -p 1 -c segment.ms=1")
    for age_days in (1, 0):
        cluster.write("trimmed", "a", age_days=age_days)
    flowstone("topics trim trimmed --before 1 --yes")
    until(lambda: not (cluster.first.data / "trimmed-0" / f"{0:020}.log").exists())
    assert cluster.read("expires") == ["a", "b"]
    assert rows(plan["deletions"], "topic", "retention_ms", "expired") == [("expires", "604800000", 2), ("orders", "604800000", 2)]
    assert "flowstone metadata confirm" in flowstone.run("doctor").stdout
    assert "flowstone metadata confirm" in cluster.first.log.read_text()

    flowstone("configs set --topic orders retention.ms=-1")
    assert "nothing was changed" in flowstone.fails("metadata confirm", 1)
    assert rows(flowstone("metadata confirm --yes")["deletions"], "topic", "too_old") == [("expires", 2)]
    until(lambda: cluster.read("expires") == [])
    assert (cluster.read("orders"), flowstone("metadata confirm")["was_pending"]) == (["a", "b"], False)


def only_the_last_broker_has_a_record(cluster):
    """Its state file is from before that record. The first broker has a copy of its own directory from that time."""
    cluster.write("orders", "both")
    cluster.stop()
    cluster.inspect(cluster.last)
    shutil.copytree(cluster.first.data, cluster.first.folder / "copy")
    cluster.start()
    cluster.write("orders", "latest")
    cluster.stop()


def lose_the_latest_run(host):
    shutil.rmtree(host.data)
    (host.folder / "copy").rename(host.data)


@pytest.mark.whole
def test_an_old_state_file_is_refused_by_the_plan_or_by_its_broker(start):
    cluster, flowstone = start(PAIR)
    only_the_last_broker_has_a_record(cluster)
    cluster.inspect(cluster.first)
    assert "add --without 2" in flowstone.fails(cluster.line("recover"), 1)

    lose_the_latest_run(cluster.first)
    cluster.inspect(cluster.first)
    flowstone(cluster.line("recover"))
    cluster.first.start()
    with pytest.raises(BrokerDied):
        cluster.last.start()
    assert "outdated state file" in cluster.last.log_tail()
    cluster.stop()
    cluster.repair("recover")
    assert cluster.read("orders") == ["both", "latest"]


def test_a_broker_saves_what_it_truncates(start):
    cluster, flowstone = start(PAIR)
    only_the_last_broker_has_a_record(cluster)
    lose_the_latest_run(cluster.first)
    (cluster.last.folder / "state").unlink()
    impatient = Command(cluster.first.bootstrap, "--timeout", "1s")
    cluster.inspect(cluster.first)
    flowstone(cluster.line("recover", "--without 2"))
    cluster.first.start()
    until(lambda: "add --without 2" in impatient.run("metadata confirm --yes").stderr, what="the refusal")
    cluster.start()
    (saved,) = cluster.last.data.glob("orders-0.*-stray/*.log")
    assert (b"latest" in saved.read_bytes(), b"both" in saved.read_bytes(), cluster.read("orders")) == (True, False, ["both"])
    flowstone.run(f"log dump {saved}").check_returncode()


@pytest.mark.parametrize("is_longer", [False, pytest.param(True, marks=pytest.mark.whole)])
def test_trimmed_records_stay_deleted(start, is_longer):
    """The last broker misses the trim. If its log is longer, it must lead."""
    cluster, flowstone = start(PAIR)
    cluster.write("orders", "erased", "kept")
    cluster.back_up()
    if is_longer:
        cluster.stop()
        shutil.copytree(cluster.first.data, cluster.first.folder / "copy")
        cluster.start()
        cluster.write("orders", "latest")
        cluster.stop()
        lose_the_latest_run(cluster.first)
        cluster.first.start()
    else:
        assert cluster.last.stop() == 0
    until(lambda: flowstone.run("topics trim orders --before 1 --yes").returncode == 0)
    cluster.stop(loses_metadata=is_longer)
    cluster.inspect()
    line = cluster.line("restore" if is_longer else "recover")
    plan = flowstone(line)
    assert rows(plan["plan"], "topic", "item", "after") == [("orders", "log start of partition 0", "1")]
    if is_longer:
        flowstone(line.replace(str(cluster.first.properties), str(cluster.last.properties)))
    cluster.start()
    assert cluster.read("orders") == ["kept", *["latest"] * is_longer]


def delete_while_the_last_broker_is_down(cluster):
    cluster.write("orders", "deleted")
    cluster.flowstone("topics create other -p 1 -r 1")
    cluster.back_up()
    assert cluster.last.stop() == 0
    cluster.flowstone("topics delete orders")
    until(lambda: not (cluster.first.data / "orders-0").exists())


@pytest.mark.whole
def test_the_operator_chooses_between_a_deleted_topic_and_the_live_one(start):
    cluster, flowstone = start(PAIR)
    delete_while_the_last_broker_is_down(cluster)
    live = flowstone("topics create orders -p 1 -r 1")["id"]
    cluster.write("orders", "live")
    cluster.stop(loses_metadata=True)
    cluster.inspect()
    assert live in flowstone.fails(cluster.line("restore"), 1)
    cluster.repair("restore", f"--topic orders={live}")
    assert cluster.read("orders") == ["live"]


@pytest.mark.parametrize("loses_metadata", [False, pytest.param(True, marks=pytest.mark.whole)])
def test_a_deleted_topic_stays_deleted(start, loses_metadata):
    cluster, flowstone = start(PAIR)
    delete_while_the_last_broker_is_down(cluster)
    cluster.stop(loses_metadata=loses_metadata)
    if loses_metadata:
        cluster.inspect()
        assert "--topic NAME=none" in flowstone.fails(cluster.line("restore"), 1)
    plan = cluster.repair("restore", "--topic orders=none" if loses_metadata else "")
    assert "orders" not in json.dumps(flowstone("topics list"))
    assert rows(plan["topics"], "topic", "change") == [("orders", "deleted")]


def test_a_restore_keeps_the_latest_users_and_shows_the_acls(start):
    cluster, flowstone = start(SINGLE)
    for user in ("reader", "shop"):
        flowstone(f"users set {user}", "secret")
        flowstone(f"acls add --principal User:{user} --operation Read --topic orders")
    cluster.back_up()
    flowstone("users set nodes", "secret")
    flowstone("users delete reader --yes")
    flowstone("acls remove --principal User:reader --principal User:shop --yes")
    cluster.stop()
    plan = cluster.repair("restore")
    assert (rows(flowstone("users list"), "user"), rows(flowstone("acls list"), "principal")) == ([("nodes",), ("shop",)], [("User:shop",)])
    kept = [(name, "not-restored") for name in ("nodes", "reader", "User:reader")]
    assert rows(plan["differences"], "name", "change") == [*kept, ("User:shop", "added")]
    assert ("User:reader", "Allow Read on Topic:Literal:orders from *") in rows(flowstone(f"metadata show {cluster.backup}"), "name", "key")


def test_a_restore_does_not_lose_the_user_of_the_brokers(start):
    cluster, flowstone = start(PAIR)
    cluster.back_up()
    flowstone("users set nodes", "secret")
    cluster.stop(loses_metadata=True)
    scram = {
        "security.inter.broker.protocol": "SASL_PLAINTEXT",
        "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512",
        "sasl.mechanism.inter.broker.protocol": "SCRAM-SHA-512",
        "listener.name.sasl_plaintext.scram-sha-512.sasl.jaas.config": f'{SCRAM_MODULE} required username="nodes" password="secret";',
        "super.users": "User:ANONYMOUS;User:nodes",
    }
    for host in cluster.site.brokers:
        host.configure(cluster.first.controller, SETTINGS | scram)
        host.properties.write_text(host.properties.read_text().replace("listeners=", f"listeners=SASL_PLAINTEXT://127.0.0.1:{free_port()},"))
    cluster.inspect()
    assert 'SCRAM users ["nodes"]' in flowstone.fails(cluster.line("restore"), 1)
    assert rows(cluster.repair("restore", "--node-users")["differences"], "name", "change") == [("nodes", "added")]
    cluster.write("orders", "replicated")


@pytest.mark.parametrize("command", ["recover", "restore"])
def test_a_kept_topic_can_be_undeleted_after_a_repair(start, command):
    cluster, flowstone = start(SINGLE)
    cluster.back_up()
    flowstone("configs set --brokers flowstone.undelete.ms=1h")
    cluster.write("orders", "a", "b")
    flowstone("topics delete orders")
    flowstone("topics undelete orders --dry-run")
    cluster.stop(loses_metadata=command == "restore")
    plan = cluster.repair(command)
    flowstone("topics undelete orders")
    assert (cluster.read("orders"), rows(plan["topics"], "topic", "change")) == (["a", "b"], [("orders", "kept")])


def test_the_confirmation_shows_the_retention_of_each_broker(start):
    cluster, flowstone = start(PAIR)
    flowstone("configs set --brokers flowstone.repair.pending=true")
    cluster.write("orders", "a", "b", age_days=2)
    for short, long in ((1, 2), (2, 1)):
        flowstone(f"configs set --broker {short} log.retention.ms=3600000")
        flowstone(f"configs set --broker {long} log.retention.ms=-1")
        expected = [("orders", "3600000", 2, [short])]
        until(lambda it=expected: rows(flowstone("metadata confirm --dry-run")["deletions"], "topic", "retention_ms", "too_old", "brokers") == it)
