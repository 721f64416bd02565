"""Which remote segments count as copies of local ones."""

from contextlib import closing

import pytest
from harness.broker import Kafka, chosen
from harness.cluster import Cluster
from harness.command import PATIENT, Command
from harness.tiered import MIB, Bucket, Directory, History, encrypted, properties_of
from harness.until import until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Apache Kafka needs a plugin")


def test_a_local_segment_stays_while_its_copy_cannot_be_decrypted(new_broker, tmp_path):
    store = Directory(tmp_path / "store")
    broker = new_broker(settings=store.settings | encrypted(tmp_path, "a")).start()
    history = History(broker.bootstrap, "t")
    history.flowstone("configs set --topic t local.retention.bytes=-2")
    history.write(3 * MIB)
    until(lambda: list(store.root.rglob("*.rsm-manifest")), what="an upload")
    broker.stop()
    broker.settings |= encrypted(tmp_path, "b")
    broker.start()
    history.flowstone(f"configs set --topic t local.retention.bytes={MIB}")
    until(lambda: "add that pair" in broker.log_tail() or history.describe()[0]["local_start"], what="local retention")
    assert history.describe()[0]["local_start"] == 0
    until(lambda: history.flowstone.run("tiered status").returncode, what="the problem in the status", pause=0.3)
    assert "add that pair" in history.flowstone("tiered status", status=1)["brokers"][0]["problem"]
    broker.stop()
    broker.settings |= encrypted(tmp_path, "a", "b")
    broker.start()
    history.wait_until_tiered()
    history.check()


@pytest.mark.whole
def test_a_restored_topic_with_high_offsets_has_no_hole_and_uploads_each_segment_once(new_broker, tmp_path):
    store, start = Directory(tmp_path / "store"), 1 << 32
    broker = new_broker(settings=store.settings | dict.fromkeys(("remote.log.manager.task.interval.ms", "log.retention.check.interval.ms"), "3600000")).start()
    flowstone, home = Command(broker.bootstrap, *PATIENT), broker.data / "t-0"
    history = History(broker.bootstrap, "t")
    until((home / "partition.metadata").exists, what="the log")
    broker.stop()
    for file in home.glob("0*"):
        file.unlink()
    (home / f"{start:020}.log").touch()
    broker.start()
    flowstone(f"topics trim t -p 0 --before {start} --yes")
    flowstone.run("produce t", "a\n")
    flowstone("configs set --topic t segment.ms=1 local.retention.bytes=1")
    flowstone.fails(f"backup run {tmp_path}/backup --once", 0)
    flowstone("topics delete t")
    flowstone.fails(f"backup restore {tmp_path}/backup t", 0)
    broker.stop()
    broker.settings |= store.settings
    broker.start()
    flowstone.run("produce t", "b\n")

    def is_tiered():
        uploads = [(file.parent, file.name[:20]) for file in store.root.rglob("*.rsm-manifest")]
        assert len(uploads) == len(set(uploads))
        return history.describe()[0]["local_start"] > start

    until(is_tiered, what="local retention", pause=0.2)
    broker.stop()
    broker.start()
    for offset in ("beginning", start - 1):
        assert flowstone.run(f"consume t -p 0 --from {offset} --exit").stdout == "a\nb\n"
    flowstone(f"tiered verify -c {properties_of(broker)}")


@pytest.mark.whole
def test_a_broker_with_another_prefix_starts_no_second_store(seaweed, tmp_path):
    with closing(Cluster(tmp_path / "cluster", settings=Bucket(seaweed).settings)) as cluster:
        odd = cluster.brokers[-1]
        odd.settings["rsm.config.key.prefix"] = "other/"
        odd.configure(kafka=False)
        cluster.start()
        flowstone = History(cluster.bootstrap, "t").flowstone

        def is_claimed(prefix):
            return seaweed.filer("GET", f"{prefix}flowstone-cluster")[0] == 200

        until(lambda: is_claimed(""), what="the cluster's object")
        until(lambda: "lacks the object" in odd.log_tail(200) or is_claimed("other/"), what="the broker's first calls")
        assert not is_claimed("other/")
        assert flowstone("tiered status", status=1)["brokers"][-1]["store"] == "failing"
