"""What a broker sends to its bucket: credentials, headers, parts, and the GETs of a replay. All servers are on the loopback address."""

import os
import re

import pytest
from harness.broker import Kafka, chosen
from harness.command import Command
from harness.remote_reads import RangeStore, Reader, bucket_at
from harness.s3 import EXPIRING_RULE
from harness.tiered import MIB, Bucket, History, encrypted, properties_of
from harness.tiered_topic import Topic

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Apache Kafka needs a plugin")

CLASS = "rsm.config.storage.aws.credentials.provider.class"


def provider(name):
    return {CLASS: f"software.amazon.awssdk.auth.credentials.{name}CredentialsProvider"}


@pytest.fixture
def store(monkeypatch, tmp_path):
    for variable in [variable for variable in os.environ if variable.startswith("AWS_")]:
        monkeypatch.delenv(variable)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    with RangeStore() as store:
        yield store
        store.shutdown()


def test_writes_have_the_key_of_the_provider_class_and_the_kms_key(store, new_broker, monkeypatch, tmp_path):
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "variable")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
    monkeypatch.setenv("AWS_PROFILE", "tier\n")
    (tmp_path / ".aws").mkdir()
    (tmp_path / ".aws/credentials").write_text("[tier]\naws_access_key_id=profile\naws_secret_access_key=s\n[other]#\naws_access_key_id=other\n")
    settings = {key: value for key, value in bucket_at(store.port).items() if ".aws." not in key}
    broker = new_broker(settings=settings | provider("Profile") | {"flowstone.tiered.s3.sse.kms.key.id": "alias/tier"}).start()
    history = History(broker.bootstrap, "history")
    history.write(3 * MIB)
    history.wait_until_tiered()
    writes = [headers for method, _, headers in store.requests if method == "PUT"]
    assert {re.findall(r"Credential=(\w+)/", it["authorization"])[0] for it in writes} == {"profile"}
    assert {(it["x-amz-server-side-encryption"], it["x-amz-server-side-encryption-aws-kms-key-id"]) for it in writes} == {("aws:kms", "alias/tier")}

    for changes, refusal in (
        (provider("Container"), "ContainerCredentialsProvider finds no credentials"),
        (provider("EnvironmentVariable") | bucket_at(store.port), "also has an access key"),
        (provider("Process"), "Java classes cannot be loaded"),
    ):
        assert refusal in Command(None).run(f"info -c {properties_of(broker, changes)}").stderr


def test_settings_that_would_cost_records_secrets_or_speed_are_named(store, new_broker, tmp_path):
    settings = bucket_at(store.port) | encrypted(tmp_path, "a") | {"rsm.config.chunk.size": str(4 * MIB), "flowstone.memory.bytes": str(128 * MIB)}
    broker = new_broker(settings=settings).start()
    topic, config = Topic(broker, local_bytes=-2), f"-c {properties_of(broker)}"
    assert "rsm.config.chunk.size needs 256 MiB" in broker.log_tail(200)
    for mode in (0o640, 0o644):
        (tmp_path / "a.key").chmod(mode)
        assert (f"every user may read {tmp_path}/a.key" in Command(None).run(f"info {config}").stderr) == (mode == 0o644)
    assert "all records of t also stay on the brokers" in topic.flowstone.run("tiered status").stderr
    topic.set("local.retention.bytes=1")
    topic.write(broker, 2)
    topic.until_offloaded(broker)
    assert "stay on the brokers" not in topic.flowstone.run("tiered status").stderr
    aborts = "<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload>"
    aborting = f"<Rule><Status>Enabled</Status><Filter/>{aborts}</Rule>"
    for rules, expected in (("", "no lifecycle rule aborts"), (aborting + EXPIRING_RULE, '["old"] delete'), (aborting, None)):
        store.lifecycle_rules = rules
        found = [it["found"] for it in topic.flowstone(f"tiered verify {config}")["findings"] if it["check"] == "lifecycle"]
        assert [expected in it for it in found] == [True] * bool(expected), found


def test_a_replay_makes_large_gets_and_reads_nothing_twice(store, new_broker):
    broker = new_broker(settings=bucket_at(store.port) | {"flowstone.memory.bytes": str(512 * MIB), "flowstone.shards": "1"}).start()
    history = History(broker.bootstrap, "history", local_bytes=160 * MIB)
    history.write(42 * MIB)
    reader = Reader(broker.port)
    local = reader.replay("history")
    history.flowstone(f"configs set --topic history local.retention.bytes={MIB}")
    history.local_bytes_max = 40 * MIB
    history.wait_until_tiered()
    assert Reader(broker.port).replay("history") == local
    sizes = [len(part) for key, part in store.ranges if key.endswith(".log")]
    assert sum(sizes) == sum(len(store.objects[key]) for _, key in store.segments("history"))
    assert max(sizes) == 4 * MIB


@pytest.mark.whole
def test_a_large_segment_goes_up_in_parts(s3_server, new_broker, tmp_path):
    settings = Bucket(s3_server).settings | encrypted(tmp_path, "a") | {"rsm.config.storage.s3.multipart.upload.part.size": str(5 * MIB)}
    broker = new_broker(settings=settings).start()
    history = History(broker.bootstrap, "history", local_bytes=48 * MIB)
    history.write(14 * MIB)
    reader = Reader(broker.port)
    local = reader.replay("history")
    history.flowstone(f"configs set --topic history local.retention.bytes={MIB}")
    history.local_bytes_max = 12 * MIB
    history.wait_until_tiered()
    assert reader.replay("history") == local
    folder = f"history-{history.id}/0"
    (name,) = (name for name in s3_server.names(folder) if name.endswith(".log"))
    assert s3_server.part_count(f"{folder}/{name}") == 3
