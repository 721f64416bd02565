"""`flowstone tiered status`, `verify` and `export` against a store that the test damages."""

import contextlib
import os
import subprocess

import pytest
from harness.broker import Flowstone, Kafka, chosen
from harness.command import PATIENT, Command
from harness.places import free_port
from harness.tiered import MIB, Bucket, Directory, History, encrypted, properties_of
from harness.until import until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Apache Kafka needs a plugin for tiered storage")

STOP_UPLOADS = "configs set --topic orders remote.log.copy.disable=true local.retention.ms=-2 local.retention.bytes=-2"
METADATA_TOPIC = {"rlmm.config.remote.log.metadata.topic.num.partitions": "2", "rlmm.config.remote.log.metadata.topic.replication.factor": "1"}


class Site:
    """A broker whose topic has segments in two leader epochs: first in clear, then encrypted. All are uploaded."""

    def __init__(self, broker):
        self.broker = broker.start()
        assert Command(broker.bootstrap, *PATIENT)("tiered status")["brokers"][0]["store"] == "not tried"
        history = History(broker.bootstrap, "orders")
        self.flowstone = history.flowstone
        for _ in range(2):
            if history.rounds:
                broker.stop()
                broker.settings |= encrypted(broker.folder, "a")
                broker.start()
            history.write(3 * MIB)
            history.wait_until_tiered()
            until(self.is_uploaded, what="the last upload")

    def is_uploaded(self):
        active = max(int(file.stem) for file in (self.broker.data / "orders-0").glob("*.log"))
        return self.flowstone("tiered status")["partitions"][0]["tiered_end"] == active

    def line(self, words, settings=None):
        return f"tiered {words} -c {properties_of(self.broker, METADATA_TOPIC | (settings or {}))}"

    def verify(self, status, options="", settings=None):
        """The text of each finding that is not ok."""
        findings = self.flowstone(self.line(f"verify {options}", settings), status=status)["findings"]
        return {it["check"]: it["found"] for it in findings if it["state"] != "ok"}


@pytest.fixture(scope="module")
def store(run_folder):
    return Directory(run_folder / "tiered-commands-store")


@pytest.fixture(scope="module")
def site(run_folder, store):
    with contextlib.closing(Flowstone(run_folder / "tiered-commands", settings=store.settings)) as broker:
        yield Site(broker)


def segments(store):
    return sorted(store.root.glob("orders-*/0/*.log"))


@contextlib.contextmanager
def changed(file, change=None):
    """Changes or removes a file for a while."""
    content = file.read_bytes()
    file.unlink()
    if change:
        file.write_bytes(change(content))
    try:
        yield
    finally:
        file.write_bytes(content)


def flip(content):
    return content[:-20] + bytes([content[-20] ^ 1]) + content[-19:]


def test_a_sound_store_passes(site, store):
    report, status = site.flowstone(site.line("verify")), site.flowstone("tiered status orders")
    assert [(it["check"], it["state"]) for it in report["findings"]] == [("owner", "ok")]
    assert [it["key_pair"] for it in report["keys"] if it["segments"]] == [None, "a"]
    assert report["partitions"][0]["segments"] == len(segments(store))
    [broker], [row] = status["brokers"], status["partitions"]
    assert (broker["store"], broker["encrypted"]) == ("ok", True)
    assert row["start"] < row["local_start"] <= row["tiered_end"] <= row["end"]


@pytest.mark.parametrize("suffix", [".log", ".indexes", ".rsm-manifest"])
def test_a_missing_or_short_object_is_a_hole(site, store, suffix):
    lost, following = segments(store)[1:3]
    file = lost.with_suffix(suffix)
    for change, check in ((None, "incomplete segment"), (lambda content: content[:-1], "damaged segment")):
        with changed(file, change):
            found = site.verify(5, "--quick")
        assert file.name in found[check]
        assert f"offsets {int(lost.name[:20])} to {int(following.name[:20]) - 1}" in found["hole"]


@pytest.mark.parametrize(("segment", "suffix"), [(0, ".log"), (0, ".indexes"), (-1, ".log"), (-1, ".indexes")])
def test_one_changed_bit_is_found(site, store, segment, suffix):
    file = segments(store)[segment].with_suffix(suffix)
    with changed(file, flip):
        assert file.name in site.verify(5)["damaged segment"]


def test_a_segment_of_another_history_fills_no_hole(site, store):
    with changed(segments(store)[0].with_suffix(".rsm-manifest"), lambda content: content.replace(b'{"0":', b'{"77":')):
        assert list(site.verify(5, "--quick")) == ["hole"]


def test_missing_and_replaced_keys_are_named(site, tmp_path):
    keys = encrypted(tmp_path, "a")
    assert 'key pair "a" does not decrypt' in site.verify(5, "--quick", keys)["key"]
    assert 'key pair "a"; add' in site.verify(5, "--quick", encrypted(tmp_path, "b"))["key"]


def test_unknown_objects_are_named_and_kept(site, store):
    stray = store.root / "gone-AAAAAAAAAAAAAAAAAAAD6A/0" / segments(store)[0].name
    stray.parent.mkdir(parents=True)
    stray.write_text("x")
    assert site.verify(0, "--quick")["unknown prefix"].startswith("gone-AAAAAAAAAAAAAAAAAAAD6A/ ")
    stray.unlink()


def test_an_empty_mount_point_neither_passes_nor_is_adopted(site, tmp_path):
    elsewhere = {"rsm.config.storage.root": str(tmp_path)}
    assert set(site.verify(5, "--adopt", elsewhere)) == {"hole", "owner"}
    assert "mounted" in site.flowstone.fails(site.line("export", elsewhere), 1)
    assert list(tmp_path.iterdir()) == []
    reader, closed = os.pipe()
    os.close(reader)
    assert subprocess.run([*site.flowstone.words, *site.line("verify", elsewhere).split()], stdout=closed, check=False).returncode == 5
    os.close(closed)
    (tmp_path / "flowstone-cluster").write_text("another\n")
    assert "does not name the cluster" in site.flowstone.fails(site.line("verify --adopt", elsewhere), 1)


def test_only_adopt_writes_the_object_of_the_cluster(site, store):
    with changed(store.root / "flowstone-cluster"):
        assert list(site.verify(1, "--quick")) == ["owner"]
        assert site.verify(0, "--quick --adopt") == site.verify(0, "--quick") == {}
    until(lambda: site.flowstone.run("tiered status").returncode == 0)


def test_wrong_arguments_do_not_pass(site):
    site.flowstone("topics create local")
    assert "remote.storage.enable" in site.flowstone.fails(site.line("verify local"), 2)
    site.flowstone.fails(site.line("verify absent"), 4)
    url = {"backend.class": "io.aiven.kafka.tieredstorage.storage.s3.S3Storage", "s3.bucket.name": "s3://history"}
    url |= {"s3.endpoint.url": f"http://127.0.0.1:{free_port()}", "aws.access.key.id": "id", "aws.secret.access.key": "secret"}
    assert "only the bucket's name" in site.flowstone.fails(site.line("verify", {f"rsm.config.storage.{key}": it for key, it in url.items()}), 1)
    site.flowstone.fails(site.line("verify", {"remote.log.storage.system.enable": "false"}), 2)
    Command(f"127.0.0.1:{free_port()}", "--timeout", "200ms").fails(site.line("verify"), 3)


def test_a_key_pair_counts_while_its_topic_can_be_undeleted(new_broker, tmp_path):
    keeping = {"flowstone.undelete.ms": "86400000", "flowstone.undelete.free.percent": "0"}
    broker = new_broker(settings=Directory(tmp_path / "store").settings | encrypted(tmp_path, "a") | keeping).start()
    history = History(broker.bootstrap, "t")
    history.write(3 * MIB)
    history.wait_until_tiered()
    history.flowstone("topics delete t")
    [pair] = history.flowstone(f"tiered verify --quick -c {properties_of(broker)}")["keys"]
    assert pair["segments"] > 0


def test_an_export_writes_only_the_difference(site, store):
    def export():
        [row] = site.flowstone(site.line("export"))
        return row["added"], row["removed"]

    assert "remote.log.copy.disable=true" in site.flowstone.fails(site.line("export"), 1)
    site.flowstone(STOP_UPLOADS)
    first, second, *others = segments(store)
    with changed(second):
        assert "incomplete" in site.flowstone.fails(site.line("export"), 5)
    assert (export(), export()) == ((2 + len(others), 0), (0, 0))
    site.flowstone(f"topics trim orders --before {int(second.name[:20])} --yes")
    until(lambda: not list(first.parent.glob(f"{first.stem}.*")), what="the deletion")
    assert (export(), export()) == ((0, 1), (0, 0))
    assert site.verify(0, "--quick") == {}


@pytest.mark.whole
def test_a_bucket_passes_only_if_it_can_be_read(new_broker, s3_server):
    site = Site(new_broker(settings=Bucket(s3_server).settings))
    assert site.verify(0, "orders") == {"lifecycle": "no lifecycle rule aborts incomplete multipart uploads"}
    for wrong in ("aws.secret.access.key", "s3.bucket.name"):
        assert site.flowstone.run(site.line("verify", {f"rsm.config.storage.{wrong}": "wrong"})).returncode in (1, 5)
