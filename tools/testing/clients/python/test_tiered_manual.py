"""The steps of docs/tiered.md, as they are written, against real S3 servers."""

import asyncio
import os
import re
import ssl
import subprocess
import threading
import zlib
from contextlib import closing, suppress

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition
from harness import s3, transactions
from harness.broker import Flowstone
from harness.certificates import Authority
from harness.cluster import CLUSTER_ID
from harness.command import PATIENT, Command
from harness.places import FLOWSTONE, REPO
from harness.site import Site
from harness.tiered import Bucket, encrypted, finding
from harness.until import HANG_SECONDS, until

# How much the lost cluster has tiered. MEGABYTES=1000 takes some minutes.
MEGABYTES = int(os.environ.get("MEGABYTES", "24"))


def with_tls(port, identity):
    """The port of a TLS server that passes all bytes on."""

    async def copy(reader, writer):
        with suppress(OSError), closing(writer):
            while data := await reader.read(1 << 16):
                writer.write(data)

    async def serve(requests, client):
        responses, server = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(copy(requests, server), copy(responses, client))

    context, loop = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), asyncio.new_event_loop()
    context.load_cert_chain(identity.certificate, identity.key)
    listener = loop.run_until_complete(asyncio.start_server(serve, "127.0.0.1", 0, ssl=context))
    threading.Thread(target=loop.run_forever, daemon=True).start()
    return listener.sockets[0].getsockname()[1]


@pytest.mark.whole
def test_the_page_leads_from_a_bucket_to_a_tiered_topic(s3_server, new_broker):
    broker = new_broker(Flowstone, properties=True)
    folder, flowstone = broker.folder, Command(broker.bootstrap, *PATIENT)
    authority = Authority(folder / "ca")
    endpoint = f"url=https://127.0.0.1:{with_tls(s3_server.port, authority.sign('s3', '/CN=s3', 'IP:127.0.0.1'))}"
    page = (REPO / "docs/tiered.md").read_text().replace("/etc/flowstone", str(folder)).replace("name=history", f"name={s3.BUCKET}")
    page, endpoints = re.subn(r"url=\S+", endpoint, page.replace("= KEY", f"= {s3.ACCESS_KEY}"))
    assert endpoints == 1
    settings, (credentials,), (keys, produce, read, existing, monitor) = (re.findall(rf"```{it}\n(.*?)```", page, re.S) for it in ("properties", "ini", "sh"))

    def run(lines):
        variables = {"PATH": f"{FLOWSTONE.parent}:{os.environ['PATH']}", "FLOWSTONE_BOOTSTRAP": broker.bootstrap}
        done = subprocess.run(["sh", "-ec", lines], env=os.environ | variables, capture_output=True, text=True, check=False)
        print(lines, done.stdout, done.stderr, sep="")
        assert done.returncode == 0
        return done.stdout

    broker.properties.write_text("".join([broker.properties.read_text(), *settings, f"flowstone.tiered.s3.ca.location={authority.certificate}\n"]))
    (folder / "s3.credentials").write_text(credentials)
    run(f"{keys}flowstone format --standalone -t {CLUSTER_ID} -c {broker.properties}\nflowstone info -c {broker.properties}\n")
    broker.start()
    run(produce)
    until(lambda: "SignatureDoesNotMatch" in finding(flowstone, "tiered store")["found"], pause=1)
    (folder / "s3.credentials").write_text(credentials.replace("SECRET", s3.SECRET_KEY))
    until(lambda: flowstone("topics describe trial")[0]["partitions"][0]["local_start"], pause=1)
    assert re.search(r"LOCAL START.*\n0{999}1\n$", run(read), re.S)
    flowstone("topics create orders")
    run(existing + monitor)
    for configs in re.findall(r"\| `(remote\.\S+=\S+ .*)` \|", page):
        flowstone(f"configs set --topic trial {configs}")
    until(lambda: flowstone("topics describe trial")[0]["partitions"][0]["start"], pause=1)
    assert s3.SECRET_KEY not in broker.log.read_text()


def write_transactions(bootstrap):
    """Writes a megabyte in each transaction, and aborts every third. Returns the checksums of the committed records by their place."""
    producer, committed = transactions.begin(bootstrap, "a"), {}

    def keep(error, record):
        assert error is None
        committed[record.partition(), record.offset()] = zlib.crc32(record.value())

    for number in range(MEGABYTES):
        is_aborted = number % 3 == 1
        for index in range(100):
            producer.produce("t", os.urandom(10_000), partition=index % 3, **({} if is_aborted else {"on_delivery": keep}))
        assert producer.flush(HANG_SECONDS) == 0
        (producer.abort_transaction if is_aborted else producer.commit_transaction)(HANG_SECONDS)
        producer.begin_transaction()
    return committed


def read_committed(bootstrap):
    settings = {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True, "isolation.level": "read_committed"}
    found, ended = {}, set()
    with closing(Consumer({"bootstrap.servers": bootstrap, **settings})) as consumer:
        consumer.assign([TopicPartition("t", index, OFFSET_BEGINNING) for index in range(3)])
        while len(ended) < 3:
            record = consumer.poll(HANG_SECONDS)
            assert record is not None
            if record.error() is None:
                found[record.partition(), record.offset()] = zlib.crc32(record.value())
            else:
                assert record.error().code() == KafkaError._PARTITION_EOF
                ended.add(record.partition())
    return found


@pytest.mark.whole
def test_the_page_leads_from_the_bucket_alone_to_all_committed_records(s3_server, tmp_path):
    settings, roles = Bucket(s3_server).settings | encrypted(tmp_path, "a"), ["broker,controller"] * 3
    with closing(Site(tmp_path / "lost", None, roles, settings)) as lost:
        lost.set_up(lost.brokers)
        bootstrap = lost.brokers[0].bootstrap
        flowstone = Command(bootstrap, *PATIENT)
        flowstone(f"topics create t -p 3 -r 3 -c remote.storage.enable=true -c segment.bytes={max(1, MEGABYTES // 32) << 20} -c local.retention.bytes=1")
        committed = write_transactions(bootstrap)

        def partitions():
            return flowstone("topics describe t")[0]["partitions"]

        until(lambda: sum(it["end"] for it in partitions()) == MEGABYTES * 103, what="the last markers")
        flowstone("configs set --topic t local.retention.ms=1")
        until(lambda: all(it["local_start"] == it["end"] for it in partitions()), HANG_SECONDS + MEGABYTES, "the uploads", pause=1)
        for host in lost.brokers:
            host.lose_disk()
    with closing(Site(tmp_path / "new", None, roles, settings)) as new:
        cluster_id = Command(None).run("random-uuid").stdout.strip()
        for host in new.brokers:
            host.format("--initial-controllers", new.initial, cluster_id=cluster_id)
        new.start(new.brokers)
        first = new.brokers[0]
        flowstone = Command(first.bootstrap, *PATIENT)
        until(lambda: flowstone.run("tiered status --json").stdout.count('"problem"') == 3, what="all brokers")
        (words,) = re.findall(r"^sudo -u flowstone flowstone (.*) /etc/\S+$", (REPO / "docs/tiered.md").read_text(), re.M)
        flowstone(f"{words} {first.properties} --yes")
        assert read_committed(first.bootstrap) == committed
        assert [len(it["replicas"]) for it in flowstone("topics describe t")[0]["partitions"]] == [3] * 3
        flowstone(f"tiered verify -c {first.properties}")
