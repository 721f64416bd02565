"""A store that is ahead of the log: restored disks, lost disks, clones and unclean elections. The store is a directory."""

import json
import shutil
import subprocess

import pytest
from harness import transactions
from harness.batch import batch
from harness.broker import Kafka, chosen, copy_of
from harness.command import PATIENT, Command
from harness.remote_reads import RangeStore, Reader, bucket_at
from harness.tiered import Directory, encrypted, properties_of
from harness.tiered_topic import Topic, is_refused, local
from harness.until import HANG_SECONDS, until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Apache Kafka needs a plugin")

NOT_LEADER_OR_FOLLOWER = 6


@pytest.fixture
def store(tmp_path):
    return Directory(tmp_path / "store")


def objects(topic):
    return {file.name for file in topic.folder.iterdir()}


def roll_back(broker, store, tmp_path):
    """Returns a topic whose stopped broker has the offsets below 3, while the store has those below 7."""
    topic = Topic(broker, store)
    topic.write(broker, 3)
    topic.until_offloaded(broker)
    broker.stop()
    copy = copy_of(broker.data, tmp_path / "copy")
    topic.write(broker.start(), 5)
    topic.until_offloaded(broker)
    broker.stop()
    shutil.rmtree(broker.data)
    copy.rename(broker.data)
    del topic.values[7:]
    return topic


def test_restored_disks_refuse_records_until_they_continue_behind_the_store(new_broker, store, tmp_path):
    broker = new_broker(settings=store.settings).start()
    topic = roll_back(broker, store, tmp_path)
    assert is_refused(broker.start())
    topic.until_problem("flowstone tiered restore t")
    assert "t-0 (broker 1: its log disagrees with tiered storage" in topic.flowstone.run("cluster health").stdout
    config = f"-c {properties_of(broker)}"
    topic.flowstone(f"tiered verify {config}", status=5)
    assert "--yes" in topic.flowstone.fails(f"tiered restore {config}", 1)
    assert [(it["action"], it["end"]) for it in topic.flowstone.changes(f"tiered restore {config} --yes")] == [("continue", 7)]
    topic.write(broker, 3)
    topic.until_offloaded(broker)
    topic.check(0)
    topic.until_no_problem()
    assert topic.flowstone.changes(f"tiered restore {config} --yes") == []
    topic.flowstone(f"tiered verify {config}")


def test_the_retention_of_restored_disks_deletes_nothing(new_broker, store, tmp_path):
    broker = new_broker(settings=store.settings).start()
    topic = roll_back(broker, store, tmp_path)
    assert is_refused(broker.start())
    topic.set("retention.ms=86400000")
    # The rules for topics do not apply to a restore.
    topic.flowstone("configs set --brokers flowstone.topic.rule.max.retention.ms=86400000")
    restored = topic.flowstone.run(f"tiered restore -c {properties_of(broker)} --yes")
    assert (restored.returncode, "It had retention.ms=86400000" in restored.stderr) == (0, True)
    until(lambda: topic.flowstone("topics describe t")[0]["configs"]["retention.ms"] == "-1", what="unlimited retention")


@pytest.mark.whole
@pytest.mark.parametrize("command", ["discard t --yes", "restore --yes", "verify --repair"])
def test_a_command_on_a_clone_leaves_the_store_to_the_running_original(new_broker, store, tmp_path, command):
    original = new_broker(settings=store.settings).start()
    topic = Topic(original, store)
    topic.write(original, 3)
    topic.until_offloaded(original)
    original.stop()
    clone = new_broker(settings=store.settings, data=copy_of(original.data, tmp_path / "copy"))
    topic.write(original.start(), 5)
    topic.until_offloaded(original)
    before = objects(topic)
    refusal = Command(clone.start().bootstrap).fails(f"tiered {command} -c {properties_of(clone)}", 1)
    assert (("flowstone tiered status" if "verify" in command else "still uses") in refusal, objects(topic)) == (True, before)
    topic.check(0)
    topic.until_no_problem()


@pytest.mark.parametrize("kept", ["log", pytest.param("store", marks=pytest.mark.whole)])
def test_records_that_reuse_offsets_during_an_outage_stay_until_the_operator_chooses(new_broker, store, tmp_path, kept):
    broker = new_broker(settings=store.settings).start()
    topic = roll_back(broker, store, tmp_path)
    of_store, before, count = list(topic.values), objects(topic), 6 if kept == "log" else 2
    del topic.values[3:]
    with store.outage():
        topic.write(broker.start(), count)
    topic.until_problem("flowstone tiered discard t")
    assert is_refused(broker)
    topic.check(0)
    config = f"-c {properties_of(broker)} --yes"
    assert "discard" in topic.flowstone.fails(f"tiered restore {config}", 1)
    assert (objects(topic), local(broker)) == (before, list(range(2, 3 + count)))
    if kept == "log":
        assert [it["start"] for it in topic.flowstone.changes(f"tiered discard t {config}")] == [3, 4, 5, 6]
    else:
        topic.values = of_store
    topic.flowstone(f"tiered restore {config}" + " --prefer-store" * (kept == "store"))
    topic.write(broker, 1)
    topic.until_offloaded(broker)
    topic.check(0)
    topic.until_no_problem()


@pytest.mark.whole
def test_a_start_marker_of_a_later_run_deletes_no_new_record(new_broker, store, tmp_path):
    broker = new_broker(settings=store.settings).start()
    topic = roll_back(broker, store, tmp_path)
    epoch = max(json.loads(max(topic.folder.glob("*.rsm-manifest")).read_text())["remoteLogSegmentMetadata"]["segmentLeaderEpochs"])
    for file in topic.folder.iterdir():
        file.unlink()
    (topic.folder / f"start-{7:020}-{epoch}").touch()
    with store.outage():
        del topic.values[3:]
        topic.write(broker.start(), 6)
    topic.until_problem("refuses records")
    assert topic.flowstone.run("consume t -p 0 --from 2 --exit").stdout.split() == topic.values[2:]


def test_a_partition_without_its_directory_continues_behind_the_store(new_broker, store):
    broker = new_broker(settings=store.settings).start()
    topic = Topic(broker, store)
    topic.write(broker, 5)
    topic.until_offloaded(broker)
    broker.stop()
    shutil.rmtree(broker.data / "t-0")
    del topic.values[4:]
    topic.write(broker.start(), 2)
    topic.until_offloaded(broker)
    topic.check(0)


def test_a_consumer_keeps_its_offset_while_an_empty_leader_reads_the_store(new_broker, request):
    server = RangeStore()
    request.addfinalizer(server.shutdown)
    broker = new_broker(settings=bucket_at(server.port)).start()
    topic = Topic(broker)
    topic.write(broker, 5)
    topic.until_offloaded(broker)
    broker.stop()
    shutil.rmtree(broker.data / "t-0")
    server.ranges.clear()
    with server.hanging(), Reader(broker.start().port) as reader:
        until(lambda: server.ranges, what="the leader's read of the last segment")
        assert reader.fetch("t", 2, wait_ms=0).error == NOT_LEADER_OR_FOLLOWER
    until(lambda: local(broker) == [4], what="the new log")
    topic.values.pop()
    topic.write(broker, 1)
    topic.check(0)


@pytest.mark.parametrize("is_stopped", [False, pytest.param(True, marks=pytest.mark.whole)])
def test_a_clone_neither_deletes_nor_adds_an_object(new_broker, store, tmp_path, is_stopped):
    original = new_broker(settings=store.settings).start()
    topic = Topic(original, store)
    topic.write(original, 4)
    topic.until_offloaded(original)
    before = objects(topic)
    original.stop() if is_stopped else original.pause()
    clone = new_broker(settings=store.settings, data=copy_of(original.data, tmp_path / "copy"))
    if is_stopped:
        claim = (store.root / "flowstone-brokers/fence").read_text()
        original.start()
        until(lambda: (store.root / "flowstone-brokers/fence").read_text() != claim, what="the original's claim")
    else:
        original.go_on()
    of_clone = Command(clone.start().bootstrap, *PATIENT)
    until(lambda: "give it a copy of the store" in of_clone.run("tiered status").stdout, what="the clone's problem", pause=0.2)
    for _ in range(2):
        topic.send(clone, batch([b"clone"], timestamp=topic.timestamp + 5))
    of_clone("topics trim t --all --yes")
    of_clone("topics delete t")
    topic.write(original, 2)
    topic.until_offloaded(original)
    assert (objects(topic) > before, topic.remote(), topic.markers()) == (True, [0, 1, 2, 3, 4], [])
    topic.check(0)
    topic.until_no_problem()


@pytest.mark.whole
def test_a_broker_that_starts_with_a_full_store_can_free_it(new_broker, store, request):
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m", "none", store.root], check=False).returncode:
        pytest.skip("a tmpfs cannot be mounted")
    request.addfinalizer(lambda: subprocess.run(["umount", "--lazy", store.root], check=True))
    broker = new_broker(settings=store.settings).start()
    topic = Topic(broker, store)
    topic.write(broker, 4)
    topic.until_offloaded(broker)
    broker.stop()
    with pytest.raises(OSError, match="No space"):
        (store.root / "ballast").write_bytes(bytes(1 << 20))
    broker.start()
    topic.until_problem("No space")
    topic.flowstone("topics trim t -p 0 --before 3 --yes")
    until(lambda: not topic.remote(), what="the deletions")
    topic.until_no_problem()


def test_deletions_free_a_bucket_that_refuses_even_their_markers(new_broker, request):
    server = RangeStore()
    request.addfinalizer(server.shutdown)
    broker = new_broker(settings=bucket_at(server.port)).start()
    topic, deleted = Topic(broker), Topic(broker, name="u")
    for it in (topic, deleted):
        it.write(broker, 4)
        it.until_offloaded(broker)
    server.refused_method = "PUT"
    topic.flowstone("topics trim t -p 0 --before 2 --yes")
    topic.flowstone("topics delete u")
    until(lambda: ([base for base, _ in server.segments("t")], server.segments("u")) == ([2], []), what="the deletions")
    server.refused_method = ""

    def names():
        return sorted(key.split("/")[2][:26] for key in list(server.objects) if key.startswith("t-") and f"/{2:020}-" not in key)

    until(lambda: names() == [f"start-{2:020}"], what="the marker")
    topic.check(2)


def test_a_new_cluster_serves_what_the_store_has_and_log_dump_needs_no_cluster(new_broker, store, tmp_path):
    settings = store.settings | encrypted(tmp_path, "a")
    lost = new_broker(settings=settings).start()
    topic = Topic(lost, store, "-p 3 -c max.message.bytes=54321 -c retention.ms=86400000")
    topic.write(lost, 3)
    topic.until_offloaded(lost)
    topic.flowstone("topics trim t -p 0 --before 1 --yes")
    producer = transactions.begin(lost.bootstrap, "a")
    for value, end in (("committed", producer.commit_transaction), ("aborted", producer.abort_transaction)):
        transactions.write(producer, "t", value)
        end(HANG_SECONDS)
        producer.begin_transaction()
    transactions.write(producer, "t", "its marker is lost")
    producer.commit_transaction(HANG_SECONDS)
    until(lambda: topic.flowstone("topics describe t")[0]["partitions"][0]["end"] == 9, what="the marker")
    topic.set("local.retention.ms=1")
    until(lambda: local(lost) == [9] and topic.markers() == [1], what="local retention")

    new = new_broker(settings=settings).start()
    flowstone, config = Command(new.bootstrap, *PATIENT), f"-c {properties_of(new)}"
    assert "still uses" in flowstone.fails(f"tiered restore {config} --yes", 1)
    lost.pause()
    shutil.rmtree(store.root / "flowstone-brokers")
    assert "--owner-is-stopped" in flowstone.fails(f"tiered restore {config} --yes", 1)
    lost.go_on()
    until((store.root / "flowstone-brokers/fence").exists, what="the fence")
    lost.kill()
    for file in topic.folder.glob(f"{8:020}-*"):
        file.unlink()
    wrong = properties_of(new, encrypted(tmp_path, "b"))
    assert 'key pair "a"' in flowstone.fails(f"tiered restore -c {wrong} --yes", 5)
    properties_of(new)
    offline = Command(None)
    for place in (f"{config} t-", f"{config} {topic.folder}", f"{config} {min(topic.folder.glob('*.log'))}"):
        dumped = offline.run(f"log dump -r {place}")
        assert (dumped.returncode, topic.values[1] in dumped.stdout) == (0, True), dumped.stderr
    assert "--config" in offline.run(f"log dump {topic.folder}").stdout

    rows = flowstone.changes(f"tiered restore {config} --yes")
    assert [(it["partition"], it["start"], it["end"]) for it in rows] == [(0, 1, 8), (1, 0, 0), (2, 0, 0)]
    configs = flowstone("topics describe t")[0]["configs"]
    assert (configs["max.message.bytes"], configs["retention.ms"]) == ("54321", "-1")
    # It gets the producer id of the lost cluster's transactions.
    producer = transactions.begin(new.bootstrap, "b")
    transactions.write(producer, "t", "new")
    producer.commit_transaction(HANG_SECONDS)
    until(lambda: transactions.read(new.bootstrap, "t") == [*topic.values[1:], "committed", "new"], what="all committed records")
    assert flowstone.run("consume t -p 0 --from 2 -n 1").stdout.split() == topic.values[2:]
    flowstone(f"tiered verify {config}")


@pytest.fixture
def site(new_site, store):
    return new_site(["broker,controller", "broker", "broker"], store.settings)


@pytest.mark.whole
def test_a_backup_of_the_metadata_finds_the_remote_records_again(new_site, store):
    site = new_site(["broker,controller"], store.settings)
    (host,) = site.brokers
    topic, backup, state = Topic(host, store), site.folder / "metadata.backup", site.folder / "node-1.state"
    topic.write(host, 5)
    topic.until_offloaded(host)
    topic.flowstone(f"metadata backup {backup}")
    host.lose_disk()
    host.format("--no-initial-controllers")
    topic.flowstone(f"metadata inspect -c {host.properties} {state}")
    topic.flowstone(f"metadata restore -c {host.properties} {backup} {state} --yes")
    del topic.values[4:]
    topic.write(host.start(), 1)
    topic.check(0)


@pytest.mark.whole
def test_a_broker_without_a_token_leaves_the_store_to_the_original(site, store):
    first, second, third = site.brokers
    topic, fence = Topic(first, store, "--replica-assignment 1"), store.root / "flowstone-brokers/fence"
    until(lambda: all((host.data / "flowstone-tiered-claims").exists() for host in site.brokers), what="the brokers' tokens")
    for host in (third, second, first):
        host.stop()
    # Another copy of the first two brokers has run since.
    token, process = f"{'A' * 21}Q", f"{'B' * 21}Q"
    fence.write_text(f"{token} {process} 500 held {'C' * 21}Q 1\n1 {process} {token}\n2 {process} {token}\n")
    site.start([first, second])
    third.start()
    until(lambda: topic.problems().count("give it a copy of the store") == 3, what="the problem of all brokers", pause=0.2)
    assert fence.read_text().startswith(token)


def elect_uncleanly(topic):
    until(lambda: topic.flowstone.run("partitions elect t --partition 0 --unclean --yes").returncode == 0, what="the election")


def fall_behind(site, store):
    """Returns a topic without a leader. Broker 3 has the offsets below 3, and the store has those below 6."""
    first, second, third = site.brokers
    topic = Topic(first, store, "--replica-assignment 2:3 -c min.insync.replicas=1")
    topic.write(second, 3)
    topic.until_offloaded(second, third)
    third.stop()
    topic.write(second, 4)
    topic.until_offloaded(second)
    second.stop()
    return topic


@pytest.mark.whole
def test_an_unclean_leader_keeps_the_records_that_the_store_has(site, store):
    _, second, third = site.brokers
    topic = fall_behind(site, store)
    third.start()
    elect_uncleanly(topic)
    del topic.values[6:]
    topic.write(third, 2)
    topic.check(0)
    topic.move_to(second.start())
    topic.check(0)


@pytest.mark.whole
@pytest.mark.parametrize("replicas", ["2", "2:3"])
def test_new_disks_continue_behind_the_store_after_an_unclean_election(site, store, replicas):
    first, *others = site.brokers
    hosts = others[: len(replicas.split(":"))]
    topic = Topic(first, store, f"--replica-assignment {replicas}")
    topic.write(hosts[0], 5)
    topic.until_offloaded(*hosts)
    topic.lose(1)
    for host in hosts:
        host.lose_disk()
    for host in hosts:
        host.format()
    site.start(hosts)
    until(lambda: any("partitions elect t --partition 0 --unclean" in host.log_tail(200) for host in hosts), what="the advice")
    assert all("delete the topic" not in host.log.read_text() for host in hosts)
    elect_uncleanly(topic)
    del topic.values[4:]
    topic.write(site.hosts[topic.flowstone("topics describe t")[0]["partitions"][0]["leader"]], 2)
    topic.until_offloaded(*hosts)
    topic.until_problem("the offsets 1 to 1")
    topic.flowstone("topics trim t --before 2 --yes")
    topic.check(2)


@pytest.mark.whole
def test_the_segments_of_a_lost_history_are_named_and_expire(site, store):
    first, second, third = site.brokers
    topic = fall_behind(site, store)
    with store.outage():
        third.start()
        elect_uncleanly(topic)
        del topic.values[3:]
        topic.write(third, 1)
    findings = topic.flowstone(f"tiered verify -c {first.properties}", status=5)["findings"]
    assert "foreign segments" in [it["check"] for it in findings]
    second.start()
    topic.set("retention.ms=1000")
    until(lambda: not topic.remote(), what="retention")


@pytest.mark.whole
def test_a_follower_with_fewer_local_records_downloads_them_when_tiering_ends(site, store):
    first, second, third = site.brokers
    topic = Topic(first, store, "--replica-assignment 2:3 -c min.insync.replicas=1")
    topic.write(second, 2)
    topic.until_offloaded(second, third)
    topic.flowstone("configs set --broker 3 log.local.retention.bytes=1")
    topic.flowstone("configs delete --topic t local.retention.bytes")
    producer = transactions.begin(first.bootstrap, "a")
    transactions.write(producer, "t", "aborted")
    producer.abort_transaction(HANG_SECONDS)
    until(lambda: topic.flowstone("topics describe t")[0]["partitions"][0]["end"] == 4, what="the marker")
    for value in (b"b", b"c"):
        topic.timestamp += 3_600_000 // 4
        topic.send(second, batch([value], timestamp=topic.timestamp))
    until(lambda: local(third) == [5], what="local retention")
    topic.set("remote.storage.enable=false remote.log.delete.on.disable=true")
    until(lambda: not topic.remote(), what="the deletion")
    second.stop()
    for _ in range(2):
        assert transactions.read(third.bootstrap, "t") == [topic.values[1], "b", "c"]
        third.stop()
        third.start()


@pytest.mark.whole
def test_three_replicas_come_back_from_the_store_alone(site, store):
    topic = Topic(site.brokers[0], store, "--replica-assignment 1:2:3")
    topic.write(site.brokers[0], 5)
    topic.until_offloaded(*site.brokers)
    for host in site.brokers:
        host.lose_disk()
    site.set_up(site.brokers)
    until(lambda: topic.flowstone.run("cluster health").returncode == 0 and "3" in topic.flowstone.run("tiered status").stdout, pause=0.2)
    topic.flowstone(f"tiered restore -c {site.brokers[0].properties} --yes")
    del topic.values[4:]
    [partition] = topic.flowstone("topics describe t")[0]["partitions"]
    topic.write(site.hosts[partition["leader"]], 2)
    topic.until_offloaded(*site.brokers)
    topic.move_to(site.hosts[partition["replicas"][-1]])
    topic.check(0)


@pytest.mark.whole
def test_a_second_directory_is_not_adopted_and_its_follower_uploads_the_missing_copies(site, store, tmp_path):
    first, second, _ = site.brokers
    other = Directory(tmp_path / "other")
    second.stop()
    second.configure(first.controller, other.settings)
    second.start()
    topic = Topic(first, store, "--replica-assignment 1:2", local_bytes=-2)
    topic.write(first, 1)
    until((store.root / "flowstone-cluster").exists, what="the cluster's object")
    assert "uses another store" in topic.flowstone.fails(f"tiered verify --adopt -c {second.properties}", 1)
    shutil.copy(store.root / "flowstone-cluster", other.root)
    topic.set("local.retention.bytes=1")
    topic.write(first, 3)
    topic.until_offloaded(first, second)
    assert "All brokers need the same store" in second.log.read_text()
    topic.move_to(second)
    topic.check(0)


def test_a_group_keeps_its_offset_in_a_written_partition_that_has_lost_its_directory(new_broker, store):
    broker = new_broker(settings=store.settings).start()
    topic = Topic(broker, store, "-p 1 -c flowstone.durability=written")
    topic.write(broker, 4)
    topic.until_offloaded(broker)
    topic.flowstone("groups reset-offsets reader --topic t --to-offset 2 --execute")
    broker.stop()
    (broker.data / ".kafka_cleanshutdown").unlink()
    shutil.rmtree(broker.data / "t-0")
    assert topic.send(broker.start(), batch([b"new"])) == 3
    assert topic.flowstone.run("consume t --group reader --exit").stdout.split() == [topic.values[2], "new"]
