"""A large tiered topic under faults, and how soon new replicas and restarted brokers serve it.

TIERED_MB is the size of the topic; a fiftieth of it is the local retention. TIERED_SEGMENTS and TIERED_PARTITIONS are for the start.
With `-s`, the tests print their times.
"""

import json
import os
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest
from harness.batch import batch
from harness.broker import Kafka, chosen
from harness.cluster import Cluster
from harness.tiered import MIB, Bucket, Directory, History, encrypted, finding
from harness.until import HANG_SECONDS, until

SIZE = int(os.environ.get("TIERED_MB", "200")) * 10**6
LOCAL_BYTES = max(MIB, SIZE // 50)
SEGMENTS, PARTITIONS = int(os.environ.get("TIERED_SEGMENTS", "2000")), int(os.environ.get("TIERED_PARTITIONS", "10"))

pytestmark = [pytest.mark.whole, pytest.mark.timeout(3600), pytest.mark.skipif(chosen() is Kafka, reason="Apache Kafka needs a plugin")]


@pytest.fixture
def store(request, run_folder, name):
    """Its files stay only after a failure."""
    failed = request.session.testsfailed
    server = "minio" if request.param == "minio" else "seaweed"
    made = Directory(run_folder / f"store-{name}") if request.param == "directory" else Bucket(request.getfixturevalue(server))
    made.settings |= encrypted(run_folder, name) if request.param == "encrypted" else {}
    yield made
    if request.session.testsfailed == failed:
        shutil.rmtree(made.root if isinstance(made, Directory) else made.server.folder, ignore_errors=True)


@contextmanager
def running(folder, settings):
    """A cluster, whose files stay only after a failure."""
    with closing(Cluster(folder, settings=settings | {"flowstone.memory.bytes": str(512 * MIB), "auto.leader.rebalance.enable": "false"})) as cluster:
        cluster.start()
        yield cluster
        assert all(node.alive() for node in cluster.nodes.values()), cluster.warnings()
    shutil.rmtree(folder)


@contextmanager
def timed(what, limit=float("inf")):
    began = time.monotonic()
    yield
    seconds = time.monotonic() - began
    print(f"{what}: {seconds:.2f} s", flush=True)
    assert seconds < limit, what


def lead(cluster, history, number):
    """Makes the preferred replica the leader of partition 0."""
    until(lambda: history.flowstone.run(f"partitions elect {history.topic} --yes") and cluster.leaders(history.topic)[0] == number, pause=0.5)


@pytest.mark.jvm
@pytest.mark.parametrize("store", ["seaweedfs", "minio", "directory", "encrypted"], indirect=True)
def test_every_record_is_read_after_kills_outages_and_a_reassignment(store, run_folder, name):
    with running(run_folder / name, store.settings) as cluster:
        history, step = History(cluster.bootstrap, name, 2, LOCAL_BYTES), SIZE // 10
        with timed("writes, while each broker is killed"):
            for broker in cluster.brokers:
                history.send(step)
                broker.kill()
                history.write(step)
                broker.start()
                until(cluster.replicated)
        with timed("writes during an outage"), store.outage():
            history.write(step)
            until(lambda: finding(history.flowstone, "tiered store")["state"] == "wrong", pause=1)
        with timed("writes during a reassignment"):
            history.flowstone(f"partitions move {name} --replicas 4,5 --wait --yes")
            history.send(step)
            history.flowstone(f"partitions move {name} --replicas 6,4,5 --yes")
            history.write(step)
            until(cluster.replicated)
        with timed("writes during an outage in which a leader is killed"), store.outage():
            history.send(step // 2)
            leader = cluster.leader(name, 0)
            leader.kill()
            history.write(step // 2)
            leader.start()
        with timed("the last uploads"):
            until(cluster.replicated)
            lead(cluster, history, 6)
            history.wait_until_tiered()
        assert sum(row["remote_bytes"] for row in history.describe()) > SIZE - 2 * history.local_bytes_max
        for client in ("flowstone", "librdkafka", "java"):
            with timed(f"{client} reads {SIZE // 10**6} MB"):
                history.check(client)
        until(lambda: all(int(min(log.glob("*.log")).stem) > 0 for node in cluster.brokers for log in node.data.glob(f"{name}-?")))
        with timed("a search for clear records"):
            assert history.has_clear_record(store) == ("rsm.config.encryption.enabled" not in store.settings)


@pytest.mark.timing
@pytest.mark.parametrize("store", ["seaweedfs"], indirect=True)
def test_a_new_replica_is_in_sync_within_five_seconds(store, run_folder, name):
    with running(run_folder / name, store.settings | {"min.insync.replicas": "1"}) as cluster:
        history = History(cluster.bootstrap, name, 1, LOCAL_BYTES, "--replica-assignment 4")
        history.write(SIZE)
        history.wait_until_tiered()
        for number, skips in ((5, "false"), (6, "true")):
            history.flowstone(f"configs set --broker {number} follower.fetch.last.tiered.offset.enable={skips}")
            with timed(f"a new replica of {SIZE // 10**6} MB, follower.fetch.last.tiered.offset.enable={skips}", 5):
                history.flowstone(f"partitions move {name} --replicas {number},4 --yes")
                until(lambda new=number: new in cluster.metadata(name).topics[name].partitions[0].isrs, pause=0.02)
        lead(cluster, history, 6)
        history.check()


def split_into_records(server, folder, count):
    """Replaces the remote segments of a partition by one for each record. That saves the broker as many rolls."""
    first = min(server.names(folder)).removesuffix(".indexes")
    indexes, manifest = (server.filer("GET", f"{folder}/{first}.{part}")[1] for part in ("indexes", "rsm-manifest"))
    fields = json.loads(manifest)
    metadata, fields["segmentIndexes"]["offset"]["size"] = fields["remoteLogSegmentMetadata"], 0
    assert server.filer("DELETE", f"{folder}?recursive=true")[0] < 300
    for offset in range(count):
        log = batch([b"%d" % offset], base_offset=offset, leader_epoch=0, timestamp=metadata["maxTimestampMs"])
        metadata |= {"startOffset": offset, "endOffset": offset, "segmentLeaderEpochs": {"0": offset}}
        fields["chunkIndex"] |= {"originalFileSize": len(log), "finalTransformedChunkSize": len(log)}
        for part, content in (("log", log), ("indexes", indexes), ("rsm-manifest", json.dumps(fields).encode())):
            assert server.filer("PUT", f"{folder}/{offset:020}{first[20:]}.{part}?saveInside=true", content)[0] < 300


@pytest.mark.timing
@pytest.mark.parametrize("store", ["seaweedfs"], indirect=True)
def test_the_first_record_from_a_bucket_comes_within_two_seconds_of_a_start(store, new_broker, name):
    broker, each = new_broker(settings=store.settings).start(), SEGMENTS // PARTITIONS
    history = History(broker.bootstrap, name, PARTITIONS, options=f"-p {PARTITIONS} --config local.retention.ms=1")
    for partition in history.partitions:
        for _ in range(each):
            history.producer.produce(name, "replaced", partition=partition)
        assert history.producer.flush(HANG_SECONDS) == 0
    until(lambda: all(row["local_start"] == each for row in history.describe()), pause=0.5)
    broker.stop()
    with timed(f"writing {SEGMENTS} segments in {PARTITIONS} partitions"), ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda partition: split_into_records(store.server, f"{name}-{history.id}/{partition}", each), history.partitions))
    seconds = {}
    for offset in (0, each // 2, each - 1):
        for cache in broker.data.glob("*/flowstone-remote"):
            cache.unlink()
        began = time.monotonic()
        broker.start()
        assert history.flowstone.run(f"consume {name} -p {PARTITIONS - 1} --from {offset} -n 1").stdout == f"{offset}\n"
        seconds[offset] = round(time.monotonic() - began, 2)
        broker.stop()
    print(f"seconds from a start without cached manifests to the record at each offset: {seconds}")
    assert max(seconds.values()) < 2
